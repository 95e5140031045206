//! Help for unknown keys that users know from Kafka.
//!
//! The broker's file does not accept configuration of topics or of the whole cluster, because two
//! brokers could then have different values. The error message names the right key or command.

/// Returns what to do instead of setting `key`, if it is a Kafka key.
pub(super) fn advice(key: &str, value: &str) -> Option<String> {
    let kafka_name = key.replace('_', ".");
    let name = kafka_name.as_str();
    let ours = match name {
        "broker.id" | "node.id" => Some("node.id"),
        "broker.rack" => Some("rack"),
        "cluster.id" => Some("cluster.id"),
        "controller.quorum.voters" => Some("cluster.voters"),
        "replica.lag.time.max.ms" => Some("cluster.replica_lag_max_ms"),
        "log.dir" | "log.dirs" => Some("data_dir"),
        "listeners" | "port" | "host.name" => Some("listeners.kafka.bind"),
        "advertised.listeners" | "advertised.host.name" => Some("listeners.kafka.advertised"),
        "num.network.threads" | "num.io.threads" => Some("workers"),
        "auto.create.topics.enable" => Some("auto_create_topics"),
        "delete.topic.enable" => Some("delete_topics"),
        "num.partitions" => Some("num_partitions"),
        "default.replication.factor" => Some("default_replication_factor"),
        "socket.request.max.bytes" => Some("limits.request_bytes_max"),
        "fetch.max.bytes" => Some("limits.fetch_bytes_max"),
        "max.connections" => Some("limits.connections_max"),
        "connections.max.idle.ms" => Some("limits.connection_idle_ms"),
        "max.incremental.fetch.session.cache.slots" => Some("limits.fetch_sessions_max"),
        "producer.id.expiration.ms" => Some("limits.producer_id_expiration_ms"),
        "group.initial.rebalance.delay.ms" => Some("groups.initial_rebalance_delay_ms"),
        "group.min.session.timeout.ms" => Some("groups.session_timeout_min_ms"),
        "group.max.session.timeout.ms" => Some("groups.session_timeout_max_ms"),
        "group.max.size" => Some("groups.members_max"),
        "offsets.topic.num.partitions" => Some("groups.offsets_partitions"),
        "offset.metadata.max.bytes" => Some("groups.offset_metadata_bytes_max"),
        "transaction.max.timeout.ms" => Some("transactions.timeout_max_ms"),
        "transaction.state.log.num.partitions" => Some("transactions.state_partitions"),
        "transactional.id.expiration.ms" => Some("transactions.id_expiration_ms"),
        "log.cleaner.dedupe.buffer.size" => Some("storage.compaction_bytes_max"),
        "log.retention.check.interval.ms" | "log.cleaner.backoff.ms" => {
            Some("storage.maintenance_ms")
        }
        "message.max.bytes" => Some("topic_defaults.max_message_bytes"),
        "log.retention.ms" => Some("topic_defaults.retention_ms"),
        "log.retention.bytes" => Some("topic_defaults.retention_bytes"),
        "log.segment.bytes" => Some("topic_defaults.segment_bytes"),
        "log.roll.ms" => Some("topic_defaults.segment_ms"),
        _ => None,
    };
    if let Some(ours) = ours {
        return Some(format!("use `{ours}` instead of Kafka's `{name}`"));
    }
    if name == "offsets.retention.minutes" {
        return Some(
            "use `groups.offsets_retention_ms` instead of Kafka's `offsets.retention.minutes`"
                .to_owned(),
        );
    }
    if let Some(topic_key) = TOPIC_KEYS.iter().find(|topic_key| **topic_key == name) {
        return Some(format!(
            "this is a topic configuration: varve topic alter-config TOPIC --set \
             {topic_key}={value}"
        ));
    }
    let absent = ["zookeeper.", "controller.", "process.roles", "sasl.", "ssl.", "inter.broker."];
    if absent.iter().any(|prefix| name.starts_with(prefix)) {
        return Some(format!("remove it: varve has no equivalent of Kafka's `{name}`"));
    }
    None
}

/// The configuration keys of topics.
const TOPIC_KEYS: [&str; 27] = [
    "cleanup.policy",
    "compression.type",
    "delete.retention.ms",
    "file.delete.delay.ms",
    "flush.messages",
    "flush.ms",
    "index.interval.bytes",
    "local.retention.bytes",
    "local.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.type",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "min.insync.replicas",
    "preallocate",
    "remote.storage.enable",
    "retention.bytes",
    "retention.ms",
    "segment.bytes",
    "segment.index.bytes",
    "segment.jitter.ms",
    "segment.ms",
    "unclean.leader.election.enable",
    "write.caching",
];

/// The configuration keys of topics, as candidates for suggestions.
pub(super) fn topic_keys<'a>() -> impl Iterator<Item = &'a str> {
    TOPIC_KEYS.iter().copied()
}
