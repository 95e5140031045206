//! Converts the configuration of a topic to the settings of its logs.

use std::sync::Arc;

use varve_protocol::history::RetentionLimits;
use varve_protocol::records::Compression;
use varve_protocol::vocabulary::Tiering;
use varve_storage::{CleanupPolicy, LogConfig, TimestampType};

use super::ConfigMap;
use super::broker::{CLEANUP_PAUSED, COMPACTION_BACKOFF};
use super::describe::ConfigLayers;
use super::topic::{INTERNAL_SEGMENT_BYTES, RETENTION_PAUSED};
use super::topic_values::TopicValues;

/// Kafka allows 0. The index is in memory here, and a denser one makes no read faster.
const INDEX_INTERVAL_BYTES_MIN: u32 = 1 << 10;

/// The settings of a replica. They change together, because the retention of `log` is the local one
/// with [`Tiering::Tiered`].
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PartitionConfig {
    pub log: Arc<LogConfig>,
    pub tiering: Tiering,
}

impl From<LogConfig> for PartitionConfig {
    fn from(log: LogConfig) -> Self {
        Self { log: Arc::new(log), tiering: Tiering::Off }
    }
}

impl ConfigLayers<'_> {
    /// Returns the settings for the replicas of a topic with these overrides.
    #[must_use]
    pub fn partition_config(&self, overrides: &ConfigMap) -> PartitionConfig {
        PartitionConfig {
            log: Arc::new(self.log_config(overrides)),
            tiering: self.topic_values(overrides).tiering(),
        }
    }

    /// Returns the log settings of a topic with these overrides. All layers are included.
    #[must_use]
    pub fn log_config(&self, overrides: &ConfigMap) -> LogConfig {
        let values = self.topic_values(overrides);
        let segment_bytes = if overrides.contains_key(INTERNAL_SEGMENT_BYTES) {
            values.unsigned(INTERNAL_SEGMENT_BYTES)
        } else {
            values.unsigned("segment.bytes")
        };

        let (compression, compression_level) = compression(&values);
        let is_log_append_time = values.text("message.timestamp.type") == "LogAppendTime";
        let is_paused = self.broker_boolean(CLEANUP_PAUSED);
        let unless_paused = |name, never| if is_paused { never } else { values.integer(name) };
        let compact = values.has_policy("compact");
        let tiering = values.tiering();
        // The bucket has what the replicas of a tiered topic delete.
        let keeps_all =
            is_paused || (values.boolean(RETENTION_PAUSED) && tiering != Tiering::Tiered);
        // -2 stands for the limit of the whole log, and -1 for none.
        let retention = |total: &'static str, local: &str| match (
            if keeps_all { -1 } else { values.integer(total) },
            values.integer(local),
        ) {
            (total, local) if tiering != Tiering::Tiered || is_paused || local < 0 => total,
            (total, local) => {
                if total < 0 {
                    local
                } else {
                    local.min(total)
                }
            }
        };
        LogConfig {
            segment_bytes,
            segment_ms: values.integer("segment.ms"),
            segment_index_bytes: values.unsigned("segment.index.bytes"),
            retention_ms: retention("retention.ms", "local.retention.ms"),
            retention_bytes: retention("retention.bytes", "local.retention.bytes"),
            cleanup: CleanupPolicy { delete: values.has_policy("delete"), compact },
            min_cleanable_dirty_ratio: values.double("min.cleanable.dirty.ratio"),
            delete_retention_ms: values.integer("delete.retention.ms"),
            min_compaction_lag_ms: unless_paused("min.compaction.lag.ms", i64::MAX),
            max_compaction_lag_ms: unless_paused("max.compaction.lag.ms", i64::MAX),
            max_message_bytes: values.unsigned("max.message.bytes"),
            index_interval_bytes: values
                .unsigned("index.interval.bytes")
                .max(INDEX_INTERVAL_BYTES_MIN),
            message_timestamp_type: if is_log_append_time {
                TimestampType::LogAppendTime
            } else {
                TimestampType::CreateTime
            },
            message_timestamp_before_max_ms: values.integer("message.timestamp.before.max.ms"),
            message_timestamp_after_max_ms: values.integer("message.timestamp.after.max.ms"),
            retention_check_ms: self.broker_integer("log.retention.check.interval.ms"),
            compaction_backoff_ms: self.broker_integer(COMPACTION_BACKOFF),
            compression,
            compression_level,
            is_read_only: values.boolean(super::READ_ONLY),
            write_caching: values.boolean("write.caching"),
            producer_expiration_ms: self.broker_integer("producer.id.expiration.ms"),
            ..LogConfig::default()
        }
    }
}

impl TopicValues<'_> {
    /// What retention keeps of each partition, in both tiers together.
    #[must_use]
    pub fn retention_limits(&self) -> RetentionLimits {
        let deletes = self.has_policy("delete") && !self.boolean(RETENTION_PAUSED);
        let limit = |name| if deletes { self.integer(name).max(-1) } else { -1 };
        RetentionLimits { ms: limit("retention.ms"), bytes: limit("retention.bytes") }
    }

    /// How the partitions of the topic use the bucket.
    #[must_use]
    pub fn tiering(&self) -> Tiering {
        if !self.boolean(super::REMOTE_ENABLE) {
            return Tiering::Off;
        }
        match (self.has_policy("compact"), self.boolean(super::REMOTE_COPY_DISABLE)) {
            (false, false) => Tiering::Tiered,
            (false, true) => Tiering::ReadOnly,
            (true, false) => Tiering::Copied,
            (true, true) => Tiering::Off,
        }
    }
}

/// The codec of stored batches, and its level if that is not the default level. `None` keeps the
/// producer's codec.
fn compression(values: &TopicValues<'_>) -> (Option<Compression>, Option<i32>) {
    let level = |name: &str, default: i64| {
        let level = values.integer(name);
        i32::try_from(level).ok().filter(|_| level != default)
    };
    match values.text("compression.type").as_str() {
        "uncompressed" => (Some(Compression::None), None),
        "gzip" => (Some(Compression::Gzip), level("compression.gzip.level", -1)),
        "snappy" => (Some(Compression::Snappy), None),
        "lz4" => (Some(Compression::Lz4), None),
        "zstd" => (Some(Compression::Zstd), level("compression.zstd.level", 3)),
        _ => (None, None),
    }
}
