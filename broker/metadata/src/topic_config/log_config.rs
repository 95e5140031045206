//! Converts the configuration of a topic to the settings of its logs.

use varve_protocol::records::Compression;
use varve_storage::{CleanupPolicy, LogConfig, TimestampType};

use super::ConfigMap;
use super::broker::{CLEANUP_PAUSED, COMPACTION_BACKOFF};
use super::describe::ConfigLayers;
use super::topic::INTERNAL_SEGMENT_BYTES;
use super::topic_values::TopicValues;

impl ConfigLayers<'_> {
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
        let is_uploaded = values.boolean(super::REMOTE_ENABLE);
        let compact = values.has_policy("compact");
        let is_tiered = is_uploaded && !compact;
        let is_upload_disabled = values.boolean(super::REMOTE_COPY_DISABLE);
        // -2 stands for the limit of the whole log, and -1 for none.
        let retention = |total: &'static str, local: &str| match (
            unless_paused(total, -1),
            values.integer(local),
        ) {
            (total, local) if !is_tiered || is_upload_disabled || is_paused || local < 0 => total,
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
            is_tiered,
            is_copied: is_uploaded && compact && !is_upload_disabled,
            is_upload_disabled,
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
            index_interval_bytes: values.unsigned("index.interval.bytes"),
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
            write_caching: values.boolean("write.caching"),
            producer_expiration_ms: self.broker_integer("producer.id.expiration.ms"),
            ..LogConfig::default()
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
