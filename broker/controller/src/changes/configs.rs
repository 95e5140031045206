//! Requests that concern configuration values.

use varve_metadata::MetadataImage;
use varve_metadata::record::{ConfigTarget, FormerRetentionRecord, MetadataRecord};
use varve_metadata::topic_config::UNDO_RETENTION;
use varve_protocol::history::{Action, SettingChange, SettingsTarget};
use varve_sabotage::{self as sabotage, Sabotage};

use crate::change::{Change, ChangeError, check_item_count};
use crate::plan::{
    ConfigChange, ConfigError, ConfigResource, plan_config_change, plan_config_effects,
};
use crate::planning::Planning;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlterConfigs {
    pub changes: Vec<ConfigChange>,
    /// Only check the request.
    pub validate_only: bool,
}

impl Change for AlterConfigs {
    type Outcome = Vec<Result<(), ConfigError>>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        check_item_count(planning.image, self.changes.len())?;
        // The effects of all topics are planned together, because that visits every partition.
        let mut of_topics = Vec::new();
        let mut alter = |change: &ConfigChange| {
            let planned = plan_config_change(planning.image, planning.fixed(), change)?;
            if !self.validate_only {
                apply_operation(planning, &change.resource, &planned);
                if matches!(change.resource, ConfigResource::Topic(_)) {
                    of_topics.extend(planned);
                } else {
                    planning.apply(plan_config_effects(planning.image, planning.fixed(), &planned));
                }
            }
            Ok(())
        };
        let results = self.changes.iter().map(&mut alter).collect();
        planning.apply(plan_config_effects(planning.image, planning.fixed(), &of_topics));
        Ok(results)
    }
}

/// Applies the records that change the settings of a resource, and keeps what their undo needs.
fn apply_operation(
    planning: &mut Planning<'_>,
    resource: &ConfigResource,
    records: &[MetadataRecord],
) {
    let before = planning.image.clone();
    let Some(action) = action_of(&before, resource, records) else {
        return planning.apply(records.to_vec());
    };
    let operation = planning.record(action.clone());
    planning.apply(records.to_vec());
    let operation = operation.filter(|_| !sabotage::is_on(Sabotage::ForgetFormerRetention));
    let Some(operation) = operation else { return };
    let broker = if let ConfigResource::Broker(id) = resource { Some(*id) } else { None };
    let old_layers = before.config_layers(broker, planning.fixed());
    let after = planning.image.clone();
    let new_layers = after.config_layers(broker, planning.fixed());
    for (old, new) in before.topics_of(&action).zip(after.topics_of(&action)) {
        let limits = old_layers.topic_values(&old.configs).retention_limits();
        let values = new_layers.topic_values(&new.configs);
        if !values.retention_limits().covers(limits) && values.integer(UNDO_RETENTION) > 0 {
            let record = FormerRetentionRecord { topic_id: new.id, operation, limits };
            planning.apply(vec![record.into()]);
            planning.limit_operations_of(new.id);
        }
    }
}

/// `None` if the records change no value of the resource.
fn action_of(
    image: &MetadataImage,
    resource: &ConfigResource,
    records: &[MetadataRecord],
) -> Option<Action> {
    let (target, own) = match resource {
        ConfigResource::Topic(name) => {
            let id = image.topic_id(name)?;
            (SettingsTarget::Topic { id, name: name.clone() }, Some(ConfigTarget::Topic(id)))
        }
        ConfigResource::Group(name) => (SettingsTarget::Group { name: name.clone() }, None),
        ConfigResource::Broker(id) => {
            (SettingsTarget::Broker { id: *id }, Some(ConfigTarget::Broker(*id)))
        }
        ConfigResource::Cluster => (SettingsTarget::Cluster, Some(ConfigTarget::Cluster)),
    };
    let change = |record: &MetadataRecord| {
        let (name, new) = match record {
            MetadataRecord::Config(config) if Some(config.target) == own => {
                (&config.name, &config.value)
            }
            MetadataRecord::GroupConfig(config) => (&config.name, &config.value),
            _ => return None,
        };
        let old = resource.values(image).and_then(|values| values.get(name)).cloned();
        (old != *new).then(|| SettingChange { name: name.clone(), old, new: new.clone() })
    };
    let changes: Vec<_> = records.iter().filter_map(change).collect();
    (!changes.is_empty()).then_some(Action::ChangeSettings { target, changes })
}
