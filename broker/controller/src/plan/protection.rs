//! The settings `deletion.protection` and `read.only`, as far as the controller enforces them.

use varve_metadata::record::MetadataRecord;
use varve_metadata::topic_config::{
    BACKUP_ENABLE, DELETION_PROTECTION, READ_ONLY, REMOTE_COPY_DISABLE, REMOTE_ENABLE,
    RETENTION_PAUSED, StaticConfig, TopicValues, UNDO_RETENTION,
};
use varve_metadata::{MetadataImage, TopicImage};

use super::configs::{ConfigError, ConfigResource};
use super::topics::{CLEANUP_POLICY, COMPACT};

/// The limits by which each cleanup policy removes records. A negative value is no limit.
const LIMITS: [(&str, [&str; 2]); 2] = [
    ("delete", ["retention.ms", "retention.bytes"]),
    (COMPACT, ["min.compaction.lag.ms", "delete.retention.ms"]),
];

/// A request that replaces all settings leaves these unless it names them, because Kafka's tools do not know them.
pub(super) const SAFEGUARDS: [&str; 3] = [DELETION_PROTECTION, READ_ONLY, RETENTION_PAUSED];

/// Rejects `records`, which change the settings of `resource`, if a protected topic would keep fewer
/// records on any broker. The protection before the change counts, so lifting it is a step of its own.
pub(super) fn check_protection(
    image: &MetadataImage,
    fixed: &StaticConfig,
    resource: &ConfigResource,
    records: &[MetadataRecord],
) -> Result<(), ConfigError> {
    let mut protected: Vec<&TopicImage> = match resource {
        ConfigResource::Topic(name) => {
            image.topic(name).map(|topic| &**topic).into_iter().collect()
        }
        _ => image.topics().map(|topic| &**topic).collect(),
    };
    protected.retain(|topic| topic.is_protected());
    if protected.is_empty() {
        return Ok(());
    }
    let mut next = image.clone();
    next.apply_all(records).expect("planned records fit the image");
    let with_own_values = (image.brokers().map(|broker| broker.id))
        .filter(|id| image.broker_configs(*id).or(next.broker_configs(*id)).is_some());
    for broker in with_own_values.map(Some).chain([None]) {
        for topic in &protected {
            let changed = next.topic_by_id(topic.id).expect("settings remove no topic");
            let before = image.config_layers(broker, fixed).topic_values(&topic.configs);
            let after = next.config_layers(broker, fixed).topic_values(&changed.configs);
            if let Some(setting) = destructive_setting(&before, &after) {
                return Err(ConfigError::Protected { topic: topic.name.to_string(), setting });
            }
        }
    }
    Ok(())
}

/// The first setting whose new value can remove records that the old one keeps.
fn destructive_setting(before: &TopicValues<'_>, after: &TopicValues<'_>) -> Option<&'static str> {
    if LIMITS.iter().any(|(policy, _)| before.has_policy(policy) != after.has_policy(policy)) {
        return Some(CLEANUP_POLICY);
    }
    let mut copies = [REMOTE_ENABLE, BACKUP_ENABLE].into_iter();
    if let Some(name) = copies.find(|name| before.boolean(name) && !after.boolean(name)) {
        return Some(name);
    }
    let is_halted = |values: &TopicValues<'_>| {
        values.boolean(REMOTE_ENABLE) && values.boolean(REMOTE_COPY_DISABLE)
    };
    if is_halted(after) && !is_halted(before) {
        return Some(REMOTE_COPY_DISABLE);
    }
    let limit = |values: &TopicValues<'_>, name: &str| {
        u64::try_from(values.integer(name)).unwrap_or(u64::MAX)
    };
    (LIMITS.into_iter().filter(|(policy, _)| after.has_policy(policy)))
        .flat_map(|(_, names)| names)
        .chain([UNDO_RETENTION])
        .find(|name| limit(after, name) < limit(before, name))
}
