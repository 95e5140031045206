//! Requests that concern configuration values.

use std::collections::BTreeMap;

use varve_metadata::MetadataImage;
use varve_metadata::record::{ConfigTarget, FormerRetentionRecord, MetadataRecord};
use varve_metadata::topic_config::{ConfigLayers, UNDO_RETENTION};
use varve_protocol::history::{Action, SettingChange, SettingsTarget};
use varve_protocol::vocabulary::TopicId;
use varve_sabotage::{self as sabotage, Sabotage};

use super::undo::RETENTION_SETTINGS;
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
    let Some(action) = action_of(planning.image, resource, records) else {
        return planning.apply(records.to_vec());
    };
    // While a copy of the image exists, each change copies the parts that it touches.
    let has_topics = planning.image.topics_of(&action).next().is_some();
    let before = has_topics.then(|| planning.image.clone());
    let operation = planning.record(action.clone());
    planning.apply(records.to_vec());
    let operation = operation.filter(|_| !sabotage::is_on(Sabotage::ForgetFormerRetention));
    let Some((operation, before)) = operation.zip(before) else { return };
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

/// Gives new topics the retentions that they would have had before the operations that have changed a default.
pub(super) fn keep_former_defaults(planning: &mut Planning<'_>, new_topics: &[TopicId]) {
    let image = planning.image.clone();
    // The defaults of the cluster and of single brokers, from the present ones back in time.
    let mut defaults = BTreeMap::from([(None, image.cluster_configs().clone())]);
    let mut records = Vec::new();
    for operation in image.history().iter().rev() {
        let Action::ChangeSettings { target, changes } = &operation.action else { continue };
        let broker = match target {
            SettingsTarget::Cluster => None,
            SettingsTarget::Broker { id } => Some(*id),
            _ => continue,
        };
        if !changes.iter().any(|change| RETENTION_SETTINGS.contains(&change.name.as_str())) {
            continue;
        }
        let present = image.config_layers(broker, planning.fixed());
        let values = defaults.entry(broker).or_insert_with(|| present.broker.clone());
        let newer = values.clone();
        for SettingChange { name, old, .. } in changes {
            match old {
                Some(old) => values.insert(name.clone(), old.clone()),
                None => values.remove(name),
            };
        }
        let [before, after] = [&*values, &newer].map(|values| match broker {
            Some(_) => ConfigLayers { broker: values, ..present },
            None => ConfigLayers { cluster: values, ..present },
        });
        let topics = new_topics.iter().filter_map(|id| image.stored_topic(*id));
        for topic in topics.filter(|_| operation.is_kept()) {
            let limits = before.topic_values(&topic.configs).retention_limits();
            let loses = |layers: &ConfigLayers<'_>| {
                !layers.topic_values(&topic.configs).retention_limits().covers(limits)
            };
            let keeps = present.topic_values(&topic.configs).integer(UNDO_RETENTION) > 0;
            if keeps && loses(&after) && loses(&present) {
                let operation = operation.id;
                records.push(FormerRetentionRecord { topic_id: topic.id, operation, limits });
            }
        }
    }
    planning.apply(records.into_iter().rev().map(MetadataRecord::from).collect());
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
