//! The settings of all groups, and the users that they are charged to.
//!
//! Every broker keeps them in memory until somebody deletes them. The settings of a group are
//! charged to the user who has changed them last.

use std::sync::Arc;

use imbl::OrdMap;
use varve_budget::leaves_reserve;

use crate::image::setting_size;
use crate::record::GroupConfigRecord;
use crate::topic_config::{AlterError, ConfigMap};

/// One user can give 10,000 groups four settings each. Kafka has no limit. It is the same for all
/// brokers, because any of them can become the controller.
pub(crate) const GROUP_SETTING_BYTES_MAX: u64 = 16 << 20;
/// The memory of a group without its strings. Most of it is one node of a `BTreeMap`.
const GROUP_OVERHEAD_BYTES: usize = 768;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct GroupSettings {
    by_group: OrdMap<Arc<str>, Arc<OwnedSettings>>,
    /// Invariant: the sums of [`group_size`] for `by_group`. No sum is 0.
    bytes_by_owner: OrdMap<Arc<str>, u64>,
    /// Invariant: the sum of `bytes_by_owner`.
    bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct OwnedSettings {
    owner: Arc<str>,
    /// Invariant: not empty.
    configs: ConfigMap,
}

impl GroupSettings {
    pub(crate) fn configs(&self, group: &str) -> Option<&ConfigMap> {
        self.by_group.get(group).map(|settings| &settings.configs)
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = &str> {
        self.by_group.keys().map(|group| &**group)
    }

    /// A change that does not enlarge the settings always fits.
    pub(crate) fn check_room(
        &self,
        group: &str,
        owner: &str,
        changes: &[(String, Option<String>)],
    ) -> Result<(), AlterError> {
        let old = self.by_group.get(group);
        let mut configs = old.map(|old| old.configs.clone()).unwrap_or_default();
        let old_bytes = group_size(group, &configs);
        for (name, value) in changes {
            set(&mut configs, name, value.as_deref());
        }
        let new_bytes = group_size(group, &configs);
        let is_own = old.is_some_and(|old| &*old.owner == owner);
        let own = self.held_by(owner) + new_bytes - if is_own { old_bytes } else { 0 };
        let held = self.bytes + new_bytes - old_bytes;
        let fits = new_bytes <= old_bytes || leaves_reserve(own, held, GROUP_SETTING_BYTES_MAX);
        if fits { Ok(()) } else { Err(AlterError::NoRoomForGroup) }
    }

    pub(crate) fn apply(&mut self, record: &GroupConfigRecord) {
        let group = record.group.as_str();
        let mut configs = ConfigMap::new();
        if let Some(old) = self.by_group.remove(group) {
            self.replace_charge(&old.owner, group_size(group, &old.configs), 0);
            configs = Arc::unwrap_or_clone(old).configs;
        }
        set(&mut configs, &record.name, record.value.as_deref());
        if !configs.is_empty() {
            let owner: Arc<str> = record.owner.as_str().into();
            self.replace_charge(&owner, 0, group_size(group, &configs));
            self.by_group.insert(group.into(), Arc::new(OwnedSettings { owner, configs }));
        }
    }

    /// Records that lead from no settings to these.
    pub(crate) fn records(&self) -> impl Iterator<Item = GroupConfigRecord> {
        self.by_group.iter().flat_map(|(group, settings)| {
            settings.configs.iter().map(move |(name, value)| GroupConfigRecord {
                group: group.to_string(),
                name: name.clone(),
                value: Some(value.clone()),
                owner: settings.owner.to_string(),
            })
        })
    }

    fn held_by(&self, owner: &str) -> u64 {
        self.bytes_by_owner.get(owner).copied().unwrap_or(0)
    }

    fn replace_charge(&mut self, owner: &Arc<str>, old: u64, new: u64) {
        self.bytes = self.bytes - old + new;
        match self.held_by(owner) - old + new {
            0 => self.bytes_by_owner.remove(&**owner),
            own => self.bytes_by_owner.insert(Arc::clone(owner), own),
        };
    }
}

fn set(configs: &mut ConfigMap, name: &str, value: Option<&str>) {
    match value {
        Some(value) => configs.insert(name.to_owned(), value.to_owned()),
        None => configs.remove(name),
    };
}

fn group_size(group: &str, configs: &ConfigMap) -> u64 {
    if configs.is_empty() {
        return 0;
    }
    // Each record of a snapshot repeats the group.
    let sizes = configs.iter().map(|(name, value)| group.len() + setting_size(name, Some(value)));
    (GROUP_OVERHEAD_BYTES + sizes.sum::<usize>()) as u64
}
