//! Changing configuration values of topics, groups and brokers.

use varve_metadata::record::{
    BucketRecord, ClusterSettingsRecord, ConfigRecord, ConfigTarget, Cut, GroupConfigRecord,
    MetadataRecord,
};
use varve_metadata::topic_config::{
    AlterError, BACKUP_DEFAULT, BACKUP_ENABLE, ConfigEdit, ConfigLayers, ConfigMap, ConfigScope,
    MAINTENANCE, MIN_INSYNC_REPLICAS, READ_ONLY, REMOTE_ENABLE, REMOTE_URL, StaticConfig,
    UNDO_RETENTION, alter_broker_configs, alter_group_configs, alter_topic_configs, broker_config,
};
use varve_metadata::{
    CONSUMER_OFFSETS, InvalidTopicName, MetadataImage, PartitionImage, TRANSACTION_STATE,
    TopicImage, check_topic_name,
};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::mirror::mirrored_settings;
use varve_protocol::vocabulary::BrokerId;

use super::broker_state::plan_maintenance;
use super::partition_changes::apply_topic_rules;
use super::pointers::{plan_backup_pointers, plan_empty_pointers, plan_end_of_tiering};
use super::protection::{SAFEGUARDS, check_protection};
use super::topics::{CLEANUP_POLICY, COMPACT};

const GROUP_NAME_BYTES_MAX: usize = 1_024;
/// Users whose names agree in this many bytes have one share of the settings of groups.
const OWNER_BYTES_MAX: usize = 128;
const DELETE_ON_DISABLE: &str = "remote.log.delete.on.disable";

/// What a configuration value belongs to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConfigResource {
    /// A topic, by name.
    Topic(String),
    /// A group, which need not exist.
    Group(String),
    Broker(BrokerId),
    /// The default of all brokers.
    Cluster,
}

impl ConfigResource {
    /// Its own values. `None` if it has none.
    #[must_use]
    pub fn values<'a>(&self, image: &'a MetadataImage) -> Option<&'a ConfigMap> {
        match self {
            Self::Topic(name) => image.topic(name).map(|topic| &topic.configs),
            Self::Group(name) => Some(image.group_values(name).overrides),
            Self::Broker(id) => image.broker_configs(*id),
            Self::Cluster => Some(image.cluster_configs()),
        }
    }
}

/// A request for other configuration values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigChange {
    pub resource: ConfigResource,
    pub edits: ConfigEdits,
    /// The user or address that asks. The settings of a group are charged to it.
    pub owner: String,
}

/// Edits of one resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigEdits {
    /// These keys; all others stay (KIP-339).
    Incremental(Vec<ConfigEdit>),
    /// These keys and values; all others return to their defaults, except the protection of a topic. A null value is rejected.
    Replace(Vec<(String, Option<String>)>),
}

/// Why a resource's configuration stays as it is.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The topic's name breaks Kafka's rules.
    #[error(transparent)]
    InvalidName(#[from] InvalidTopicName),
    /// There is no such topic.
    #[error("The topic '{0}' does not exist.")]
    UnknownTopic(String),
    /// There is no such broker.
    #[error("No broker with id {0} found.")]
    UnknownBroker(BrokerId),
    /// The topic's name is empty.
    #[error("Default topic resources are not allowed.")]
    DefaultTopic,
    /// Only a single broker can be in maintenance by order.
    #[error("{MAINTENANCE} is set for one broker, not for all of them.")]
    MaintenanceOfAll,
    /// All brokers must use the same value.
    #[error("{0} cannot be set for one broker. Set it for all brokers.")]
    NotForOneBroker(String),
    /// The setting applies only when an internal topic is created.
    #[error("{0} cannot change: the topic already exists with {1} partition(s).")]
    FixedPartitionCount(String, i32),
    #[error("A group with settings needs a name of 1 to {GROUP_NAME_BYTES_MAX} bytes.")]
    InvalidGroupName,
    #[error(
        "{REMOTE_URL} cannot change while topic {0} is tiered or being restored. Keep the bucket at its former place, or turn tiering off for \
         all topics that are not internal, which deletes uploaded records. If the topic is deleted, run varve purge --topic {0}."
    )]
    BucketInUse(String),
    #[error(
        "log.cleanup.policy cannot change, because the topic {0} uses it and is or was tiered. Set cleanup.policy for that topic first."
    )]
    PolicyInUse(String),
    #[error(
        "Compaction cannot be turned on for a topic that was tiered, because some replicas may lack its older records. Copy its records to a new topic."
    )]
    CompactionAfterTiering,
    /// A topic with `deletion.protection` would keep fewer records.
    #[error(
        "This would change {setting} of the topic {topic}, which is protected against deletion. First set deletion.protection=false \
         for it. To change only a default, first give the topic its own value."
    )]
    Protected { topic: String, setting: &'static str },
    #[error("Topic {topic} is a mirror, and has the {setting} of its source. Change it there.")]
    Mirror { topic: String, setting: String },
    #[error("A mirror cannot be tiered. It is in the backups, unless backup.enable is false.")]
    TieredMirror,
    #[error("Topic {0} is a mirror, and read.only would not stop its copy. Promote it first.")]
    ReadOnlyMirror(String),
    /// An edit is rejected.
    #[error(transparent)]
    Rejected(#[from] AlterError),
    /// The metadata log did not take the change.
    #[error("{1}")]
    Unavailable(ErrorCode, String),
}

impl ConfigError {
    /// The Kafka error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::InvalidName(_) => ErrorCode::InvalidTopicException,
            Self::UnknownTopic(_) => ErrorCode::UnknownTopicOrPartition,
            Self::UnknownBroker(_)
            | Self::DefaultTopic
            | Self::InvalidGroupName
            | Self::MaintenanceOfAll
            | Self::BucketInUse(_)
            | Self::PolicyInUse(_)
            | Self::FixedPartitionCount(..)
            | Self::NotForOneBroker(_) => ErrorCode::InvalidRequest,
            Self::CompactionAfterTiering => ErrorCode::InvalidConfig,
            Self::Protected { .. }
            | Self::Mirror { .. }
            | Self::TieredMirror
            | Self::ReadOnlyMirror(_) => ErrorCode::PolicyViolation,
            Self::Rejected(error) => error.code(),
            Self::Unavailable(code, _) => *code,
        }
    }
}

/// Only its source decides which records a mirror loses. A tiered topic could not follow it to another cleanup policy.
fn check_mirror(
    topic: &TopicImage,
    changes: &[(String, Option<String>)],
) -> Result<(), ConfigError> {
    let changes = changes.iter().filter(|(name, value)| topic.configs.get(name) != value.as_ref());
    for (name, value) in changes.filter(|_| topic.is_mirror()) {
        if name == REMOTE_ENABLE && value.as_deref() == Some("true") {
            return Err(ConfigError::TieredMirror);
        }
        // A promotion in a third cluster would take it for a fence.
        if name == READ_ONLY && value.as_deref() == Some("true") {
            return Err(ConfigError::ReadOnlyMirror(topic.name.to_string()));
        }
        if mirrored_settings().any(|key| key == name) {
            return Err(ConfigError::Mirror {
                topic: topic.name.to_string(),
                setting: name.clone(),
            });
        }
    }
    Ok(())
}

/// Plans a change of one resource's configuration.
///
/// # Errors
/// [`ConfigError`] when the resource does not exist or an edit is rejected.
pub fn plan_config_change(
    image: &MetadataImage,
    fixed: &StaticConfig,
    change: &ConfigChange,
) -> Result<Vec<MetadataRecord>, ConfigError> {
    let empty = ConfigMap::new();
    let mut effects = Vec::new();
    let (target, changes) = match &change.resource {
        ConfigResource::Topic(name) => {
            if name.is_empty() {
                return Err(ConfigError::DefaultTopic);
            }
            check_topic_name(name)?;
            let topic = image.topic(name).ok_or_else(|| ConfigError::UnknownTopic(name.clone()))?;
            let edits = edits_of(&change.edits, &topic.configs);
            let layers = image.config_layers(None, fixed);
            let changes = alter_topic_configs(&topic.configs, &edits, &layers)?;
            for (name, value) in changes.iter().filter(|_| topic.is_internal) {
                if name == CLEANUP_POLICY && value.as_deref() != Some(COMPACT) {
                    return Err(AlterError::NotCompacted.into());
                }
            }
            if !topic.is_internal {
                image.check_setting_room(&topic.configs, &changes)?;
            }
            check_mirror(topic, &changes)?;
            check_policy(topic, &changes, &layers)?;
            let is_switched = changes.iter().any(|(name, _)| name == REMOTE_ENABLE);
            if is_switched && topic.is_tiered() {
                effects.extend(plan_end_of_tiering(topic));
            } else if is_switched
                && topic.configs.contains_key(DELETE_ON_DISABLE)
                && edits.iter().all(|edit| edit.name != DELETE_ON_DISABLE)
            {
                // An earlier confirmation does not cover the records that are uploaded from now on.
                let target = ConfigTarget::Topic(topic.id);
                let name = DELETE_ON_DISABLE.to_owned();
                effects.push(ConfigRecord { target, name, value: None }.into());
            }
            (ConfigTarget::Topic(topic.id), changes)
        }
        ConfigResource::Group(group) => return plan_group_change(image, group, change),
        ConfigResource::Broker(id) => {
            image.broker(*id).ok_or(ConfigError::UnknownBroker(*id))?;
            let current = image.broker_configs(*id).unwrap_or(&empty);
            let changes = alter_broker_configs(current, &edits_of(&change.edits, current))?;
            let is_rejected = |(name, value): &&(String, Option<String>)| {
                value.is_some() && is_same_on_all_brokers(name)
            };
            if let Some((name, _)) = changes.iter().find(is_rejected) {
                return Err(ConfigError::NotForOneBroker(name.clone()));
            }
            (ConfigTarget::Broker(*id), changes)
        }
        ConfigResource::Cluster => {
            let current = image.cluster_configs();
            let changes = alter_broker_configs(current, &edits_of(&change.edits, current))?;
            if sets(&changes, MAINTENANCE) {
                return Err(ConfigError::MaintenanceOfAll);
            }
            check_partition_counts(image, &changes)?;
            effects.extend(plan_other_bucket(image, &changes)?);
            (ConfigTarget::Cluster, changes)
        }
    };
    check_default_policy(image, &changes)?;
    let record = |(name, value)| MetadataRecord::Config(ConfigRecord { target, name, value });
    let records: Vec<_> = changes.into_iter().map(record).chain(effects).collect();
    check_protection(image, fixed, &change.resource, &records)?;
    Ok(records)
}

fn plan_group_change(
    image: &MetadataImage,
    group: &str,
    change: &ConfigChange,
) -> Result<Vec<MetadataRecord>, ConfigError> {
    if !(1..=GROUP_NAME_BYTES_MAX).contains(&group.len()) {
        return Err(ConfigError::InvalidGroupName);
    }
    let current = image.group_values(group).overrides;
    let changes = alter_group_configs(current, &edits_of(&change.edits, current))?;
    let owner = &change.owner[..change.owner.floor_char_boundary(OWNER_BYTES_MAX)];
    image.check_group_setting_room(group, owner, &changes)?;
    let record = |(name, value)| {
        GroupConfigRecord { group: group.to_owned(), name, value, owner: owner.to_owned() }.into()
    };
    Ok(changes.into_iter().map(record).collect())
}

/// What follows from configuration values that were applied: maintenance begins or ends,
/// eligibility ends where fewer replicas commit, unclean elections take place, and excluded topics leave the bucket.
#[must_use]
pub fn plan_config_effects(
    image: &MetadataImage,
    fixed: &StaticConfig,
    applied: &[MetadataRecord],
) -> Vec<MetadataRecord> {
    let configs = applied.iter().filter_map(|record| match record {
        MetadataRecord::Config(config) => Some(config),
        _ => None,
    });
    let mut records = Vec::new();
    let mut changes_rules = false;
    let mut changes_backups = false;
    for config in configs {
        changes_backups |= [BACKUP_ENABLE, BACKUP_DEFAULT, REMOTE_ENABLE].contains(&&*config.name);
        changes_rules |= config.name == MIN_INSYNC_REPLICAS;
        if let (MAINTENANCE, ConfigTarget::Broker(id)) = (config.name.as_str(), config.target) {
            let in_maintenance = config.value.as_deref() == Some("true");
            records.extend(plan_maintenance(image, fixed, id, in_maintenance));
        }
    }
    if changes_backups {
        records.extend(plan_backup_pointers(image, fixed));
    }
    if changes_rules {
        records.extend(apply_topic_rules(image, fixed));
    }
    records
}

/// Stores the first values of the cluster's settings, unless the cluster has them.
#[must_use]
pub fn plan_cluster_settings(image: &MetadataImage, fixed: &StaticConfig) -> Vec<MetadataRecord> {
    match image.cluster_settings() {
        Some(_) => Vec::new(),
        None => vec![ClusterSettingsRecord { values: fixed.cluster_settings() }.into()],
    }
}

/// Whether one broker must not have its own value. This includes what an acknowledgement means: the
/// controller relies on it to elect leaders (KIP-966), and any broker can become the controller.
fn is_same_on_all_brokers(name: &str) -> bool {
    [MIN_INSYNC_REPLICAS, UNDO_RETENTION, "min.insync.domains", "write.caching"].contains(&name)
        || broker_config(name).is_some_and(|definition| definition.scope == ConfigScope::Cluster)
}

/// Pointers name objects in the present bucket. Backups and the copy of the offsets start again in the next one.
fn plan_other_bucket(
    image: &MetadataImage,
    changes: &[(String, Option<String>)],
) -> Result<Vec<MetadataRecord>, ConfigError> {
    if !changes.iter().any(|(name, _)| name == REMOTE_URL) {
        return Ok(Vec::new());
    }
    let old = image.bucket();
    let mut records = vec![
        BucketRecord {
            owned_url: String::new(),
            problem: String::new(),
            newest_backup: 0,
            // The next number rejects a running cut.
            begun_cut: old.begun_cut + u64::from(old.begun_cut > 0),
            cut: Cut::default(),
            held: Vec::new(),
            ..*old
        }
        .into(),
    ];
    for topic in image.stored_topics() {
        let is_required = |partition: &PartitionImage| partition.remote.required().has_records();
        if !topic.is_internal && (topic.is_tiered() || topic.partitions.iter().any(is_required)) {
            return Err(ConfigError::BucketInUse(topic.name.to_string()));
        }
        if topic.is_tiered() {
            let target = ConfigTarget::Topic(topic.id);
            records
                .push(ConfigRecord { target, name: REMOTE_ENABLE.to_owned(), value: None }.into());
        }
        if topic.is_tiered() || !old.owned_url.is_empty() {
            records.extend(plan_empty_pointers(topic));
        }
    }
    Ok(records)
}

/// Whether some replicas may lack records that others have, because those were uploaded. That lasts after tiering.
fn may_have_partial_replicas(topic: &TopicImage) -> bool {
    topic.partitions.iter().any(|partition| {
        // Turning tiering off also increments the manifest version, unless the records become a backup.
        let without_uploads = u64::from(!topic.is_tiered() && !partition.remote.is_backup());
        partition.replicas.len() > 1
            && !partition.remote.has_only_copies()
            && partition.remote.manifest.version > without_uploads
    })
}

/// Every replica of a compacted topic must have the whole log. Otherwise a new leader would remove keys, also from the backup.
fn check_policy(
    topic: &TopicImage,
    changes: &[(String, Option<String>)],
    layers: &ConfigLayers<'_>,
) -> Result<(), ConfigError> {
    let Some((name, value)) = changes.iter().find(|(name, _)| name == CLEANUP_POLICY) else {
        return Ok(());
    };
    let next: ConfigMap = value.iter().map(|value| (name.clone(), value.clone())).collect();
    let is_compacted = |configs: &ConfigMap| layers.topic_values(configs).has_policy(COMPACT);
    if is_compacted(&next) && !is_compacted(&topic.configs) && may_have_partial_replicas(topic) {
        return Err(ConfigError::CompactionAfterTiering);
    }
    Ok(())
}

/// The policy of a tiered topic decides whether its replicas keep all records.
fn check_default_policy(
    image: &MetadataImage,
    changes: &[(String, Option<String>)],
) -> Result<(), ConfigError> {
    if !changes.iter().any(|(name, _)| name == "log.cleanup.policy") {
        return Ok(());
    }
    let topic = image.stored_topics().find(|topic| {
        (topic.is_tiered() || may_have_partial_replicas(topic))
            && !topic.configs.contains_key(CLEANUP_POLICY)
    });
    topic.map_or(Ok(()), |topic| Err(ConfigError::PolicyInUse(topic.name.to_string())))
}

fn check_partition_counts(
    image: &MetadataImage,
    changes: &[(String, Option<String>)],
) -> Result<(), ConfigError> {
    for (name, value) in changes {
        let topic = match name.as_str() {
            "offsets.topic.num.partitions" => image.topic(CONSUMER_OFFSETS),
            "transaction.state.log.num.partitions" => image.topic(TRANSACTION_STATE),
            _ => None,
        };
        if let Some((topic, value)) = topic.zip(value.as_ref())
            && value.parse() != Ok(topic.partition_count())
        {
            return Err(ConfigError::FixedPartitionCount(name.clone(), topic.partition_count()));
        }
    }
    Ok(())
}

fn sets(changes: &[(String, Option<String>)], wanted: &str) -> bool {
    changes.iter().any(|(name, value)| name == wanted && value.is_some())
}

fn edits_of(edits: &ConfigEdits, current: &ConfigMap) -> Vec<ConfigEdit> {
    match edits {
        ConfigEdits::Incremental(edits) => edits.clone(),
        ConfigEdits::Replace(values) => {
            let gone = |name: &&String| {
                !values.iter().any(|(kept, _)| kept == *name)
                    && !SAFEGUARDS.contains(&name.as_str())
            };
            let removed = current.keys().filter(gone).map(|name| ConfigEdit::delete(name.as_str()));
            let set = values.iter().map(|(name, value)| ConfigEdit {
                value: value.clone(),
                ..ConfigEdit::set(name.as_str(), "")
            });
            set.chain(removed).collect()
        }
    }
}
