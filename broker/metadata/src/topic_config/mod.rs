//! The configuration of topics, groups and brokers, with Kafka's names.
//!
//! Each resource type has one table. It defines the name, type, default, valid values and
//! documentation of each key, and whether the key has an effect. Parsing, describing, changing and
//! the conversion to log settings use these tables. This module does no I/O: the metadata image
//! stores the overrides, and the handlers process the requests.
//!
//! The layers, the strongest first: the topic's own value, the broker's dynamic value, the
//! cluster's dynamic default, the broker's configuration file, the built-in default (KIP-226).
//! For the settings of the whole cluster, stored values take the place of the file. Groups have the
//! same layers, but their defaults are settings of the whole cluster.

mod alter;
mod broker;
mod cluster_settings;
mod definition;
mod describe;
mod group;
mod log_config;
mod min_in_sync;
mod offset_reset;
mod renamed;
mod static_config;
mod topic;
mod topic_values;
mod value;

#[cfg(test)]
mod tests;

pub(crate) use alter::SETTING_BYTES_MAX;
pub use alter::{
    AlterError, AlterOperation, ConfigEdit, alter_broker_configs, alter_group_configs,
    alter_topic_configs,
};
pub use broker::{
    BALANCER_DELAY, BALANCER_ENABLE, BROKER_CONFIGS, CLEANUP_PAUSED, EJECTION_ENABLE,
    EJECTION_ROUND_TRIP, EJECTION_SYNC, FOLLOWER_THROTTLE, LEADER_THROTTLE, MAINTENANCE,
    MOVE_THROTTLE_ENABLE, REMOTE_BACKUP_INTERVAL, REMOTE_DOWNLOAD_RATE, REMOTE_UPLOAD_INTERVAL,
    REMOTE_UPLOAD_RATE, REMOTE_URL, REPLACEMENT_DELAY, SESSION_TIMEOUT, VOTER_COUNT, VOTERS_AUTO,
    broker_config, is_cluster_setting,
};
pub use cluster_settings::IgnoredSetting;
pub use definition::{ConfigDefinition, ConfigKind, ConfigScope, Support, Validator};
pub use describe::{ConfigEntry, ConfigLayers, ConfigSource, ConfigSynonym};
pub use group::{GROUP_CONFIGS, GroupValues, group_config};
pub use log_config::PartitionConfig;
pub use min_in_sync::{MIN_INSYNC_REPLICAS, MinInSync};
pub use offset_reset::OffsetReset;
pub use renamed::present_name;
pub(crate) use renamed::{with_present_names, with_stored_names};
pub use static_config::StaticConfig;
pub use topic::{
    BACKUP_DEFAULT, BACKUP_ENABLE, DELETION_PROTECTION, INTERNAL_SEGMENT_BYTES, READ_ONLY,
    REMOTE_COPY_DISABLE, REMOTE_ENABLE, REMOTE_SKIP_DAMAGED, RETENTION_PAUSED, TOPIC_CONFIGS,
    UNDO_RETENTION, topic_config,
};
pub use topic_values::TopicValues;
pub use value::{ConfigValue, InvalidValue, is_bucket_url};

/// The overrides of one resource: values by name.
pub type ConfigMap = std::collections::BTreeMap<String, String>;
