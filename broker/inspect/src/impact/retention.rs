//! Which limits of a topic become stricter with a change of settings.

use varve_client::{ConfigChange, ConfigEntry, ConfigOperation, ConfigResource, ConfigSource};
use varve_metadata::topic_config::{BACKUP_ENABLE, REMOTE_ENABLE, RETENTION_PAUSED, topic_config};

const POLICY: &str = "cleanup.policy";
const AGE: &str = "retention.ms";
const BYTES: &str = "retention.bytes";

/// The layers of a topic's setting, the strongest first.
const LAYERS: [ConfigSource; 5] = [
    ConfigSource::Topic,
    ConfigSource::DynamicBroker,
    ConfigSource::DynamicDefaultBroker,
    ConfigSource::StaticBroker,
    ConfigSource::Default,
];

/// The limits by which a topic removes records. The default has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Retention {
    pub(super) age_ms_max: Option<u64>,
    pub(super) bytes_max: Option<u64>,
    pub(super) compacts: bool,
    /// Records that are only in the bucket are not kept.
    pub(super) is_local_only: bool,
    /// The bucket keeps no records of the topic.
    pub(super) is_excluded: bool,
}

/// Whether a change of this setting of a topic or of the cluster can remove records.
#[must_use]
pub fn is_retention_setting(name: &str) -> bool {
    [POLICY, AGE, BYTES, RETENTION_PAUSED, REMOTE_ENABLE, BACKUP_ENABLE]
        .contains(&name.strip_prefix("log.").unwrap_or(name))
}

impl Retention {
    /// The limits that become stricter for the topic with these `entries`, if `resource` gets `changes`.
    pub(super) fn stricter(
        entries: &[ConfigEntry],
        resource: &ConfigResource,
        changes: &[ConfigChange],
    ) -> Self {
        let with = |changes| {
            Self::parse(|name| {
                value_after(entries.iter().find(|entry| entry.name == name)?, resource, changes)
            })
        };
        let before = with(&[]);
        let after = with(changes);
        let lower = |before: Option<u64>, after: Option<u64>| {
            after.filter(|after| before.is_none_or(|before| *after < before))
        };
        Self {
            age_ms_max: lower(before.age_ms_max, after.age_ms_max),
            bytes_max: lower(before.bytes_max, after.bytes_max),
            compacts: after.compacts && !before.compacts,
            is_local_only: after.is_local_only && !before.is_local_only,
            is_excluded: after.is_excluded && !before.is_excluded,
        }
    }

    fn parse(value: impl Fn(&str) -> Option<String>) -> Self {
        let policy = value(POLICY).unwrap_or_default();
        let has_policy = |name| items(&policy).any(|item| item == name);
        let is =
            |name, wanted| value(name).is_some_and(|text| text.trim().eq_ignore_ascii_case(wanted));
        let deletes = has_policy("delete") && !is(RETENTION_PAUSED, "true");
        // A negative value is no limit.
        let limit = |name| value(name)?.trim().parse().ok().filter(|_| deletes);
        let is_tiered = is(REMOTE_ENABLE, "true");
        Self {
            age_ms_max: limit(AGE),
            bytes_max: limit(BYTES),
            compacts: has_policy("compact"),
            is_local_only: !is_tiered,
            is_excluded: !is_tiered && is(BACKUP_ENABLE, "false"),
        }
    }
}

/// The effective value of a topic's setting after the changes.
fn value_after(
    entry: &ConfigEntry,
    resource: &ConfigResource,
    changes: &[ConfigChange],
) -> Option<String> {
    let definition = topic_config(&entry.name)?;
    let (layer, name) = match resource {
        ConfigResource::Topic(_) => (ConfigSource::Topic, Some(definition.name)),
        ConfigResource::Broker(_) => (ConfigSource::DynamicBroker, definition.synonym),
        _ => (ConfigSource::DynamicDefaultBroker, definition.synonym),
    };
    let current = entry.value.clone();
    let rank = |source| LAYERS.iter().position(|layer| *layer == source);
    let change = changes.iter().find(|change| Some(change.name.as_str()) == name);
    let Some(change) = change.filter(|_| rank(layer) <= rank(entry.source)) else { return current };
    let list = current.unwrap_or_default();
    match &change.operation {
        ConfigOperation::Set(value) => Some(value.clone()),
        ConfigOperation::Append(added) => Some(format!("{list},{added}")),
        ConfigOperation::Subtract(removed) => {
            let kept = items(&list).filter(|item| items(removed).all(|other| other != *item));
            Some(Vec::from_iter(kept).join(","))
        }
        ConfigOperation::Delete => {
            let weaker = entry.synonyms.iter().find(|synonym| rank(synonym.source) > rank(layer));
            weaker
                .and_then(|synonym| synonym.value.clone())
                .or(definition.default.map(str::to_owned))
        }
    }
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim)
}
