//! Converts the configuration of a broker to Kafka's names.

use std::net::SocketAddr;

use varve_metadata::topic_config::StaticConfig;

use crate::cluster_keys::parse_setting;
use crate::schema::BrokerConfig;
use crate::value::DurationMs;

impl BrokerConfig {
    /// Returns the values by the names in the table of broker configurations. `bound` is the
    /// address on which the broker listens, `advertised` the address for clients.
    #[must_use]
    pub fn static_config(&self, bound: SocketAddr, advertised: &str) -> StaticConfig {
        let defaults = &self.topic_defaults;
        let groups = &self.groups;
        let transactions = &self.transactions;
        let limits = &self.limits;
        let protocol = self.listeners.kafka.security_protocol();
        let or_unlimited = |value: Option<u64>| match value {
            Some(value) => value.to_string(),
            None => "-1".to_owned(),
        };
        let long = |DurationMs(ms)| i64::try_from(ms).unwrap_or(i64::MAX).to_string();
        let id = self.node.id.to_string();
        // If the working directory is unknown, use the path as configured.
        let data_dir = std::path::absolute(&self.data_dir);
        let data_dir = data_dir.as_deref().unwrap_or(&self.data_dir).display().to_string();
        let mut fixed = StaticConfig::default();
        let values = [
            ("advertised.listeners", format!("{protocol}://{advertised}")),
            ("auto.create.topics.enable", self.auto_create_topics.to_string()),
            ("broker.id", id.clone()),
            ("connections.max.idle.ms", limits.connection_idle_ms.0.to_string()),
            ("delete.topic.enable", self.delete_topics.to_string()),
            ("fetch.max.bytes", limits.fetch_bytes_max.0.to_string()),
            ("group.initial.rebalance.delay.ms", groups.initial_rebalance_delay_ms.0.to_string()),
            ("group.max.session.timeout.ms", groups.session_timeout_max_ms.0.to_string()),
            ("group.max.size", groups.members_max.to_string()),
            ("group.min.session.timeout.ms", groups.session_timeout_min_ms.0.to_string()),
            ("listeners", format!("{protocol}://{bound}")),
            ("log.cleaner.backoff.ms", self.storage.maintenance_ms.0.to_string()),
            ("log.dir", data_dir.clone()),
            ("log.dirs", data_dir),
            ("log.retention.bytes", or_unlimited(defaults.retention_bytes.map(|size| size.0))),
            ("log.retention.check.interval.ms", self.storage.maintenance_ms.0.to_string()),
            ("log.retention.ms", or_unlimited(defaults.retention_ms.map(|time| time.0))),
            ("log.roll.ms", defaults.segment_ms.0.to_string()),
            ("log.segment.bytes", defaults.segment_bytes.0.to_string()),
            ("max.connections", limits.connections_max.to_string()),
            ("max.incremental.fetch.session.cache.slots", limits.fetch_sessions_max.to_string()),
            ("message.max.bytes", defaults.max_message_bytes.0.to_string()),
            ("node.id", id),
            ("num.partitions", self.num_partitions.to_string()),
            ("offset.metadata.max.bytes", groups.offset_metadata_bytes_max.0.to_string()),
            ("offsets.retention.ms", long(groups.offsets_retention_ms)),
            ("offsets.topic.num.partitions", groups.offsets_partitions.to_string()),
            ("producer.id.expiration.ms", long(limits.producer_id_expiration_ms)),
            ("replica.lag.time.max.ms", self.cluster.replica_lag_max_ms.0.to_string()),
            ("socket.request.max.bytes", limits.request_bytes_max.0.to_string()),
            ("transaction.max.timeout.ms", transactions.timeout_max_ms.0.to_string()),
            ("transaction.state.log.num.partitions", transactions.state_partitions.to_string()),
            ("transactional.id.expiration.ms", long(transactions.id_expiration_ms)),
            ("write.caching", defaults.write_caching.to_string()),
        ];
        for (name, value) in values {
            fixed.set(name, value);
        }
        if let Some(count) = defaults.min_insync_replicas {
            fixed.set("min.insync.replicas", count.0.to_string());
        }
        if let Some(count) = self.default_replication_factor {
            fixed.set("default.replication.factor", count.0.to_string());
        }
        if let Some(url) = &self.remote_storage_url {
            fixed.set("remote.storage.url", url.clone());
        }
        for (name, value) in self.cluster.settings.iter().flat_map(|item| parse_setting(item)) {
            fixed.set(name, value);
        }
        if let Some(rack) = &self.rack {
            fixed.set("broker.rack", rack.clone());
        }
        fixed
    }
}
