//! The sizes and the traffic of the partitions, and the space of the brokers, as heartbeats report
//! them. They are only in the controller's memory.

use std::collections::BTreeMap;

use varve_metadata::{MetadataImage, PartitionImage, TopicImage};
use varve_protocol::messages::broker_heartbeat::{HealthReport, LogSize};
use varve_protocol::vocabulary::{BrokerId, MonotonicMs, Offset, PartitionIndex, TopicIdPartition};

/// Traffic is an average over about this time, so that a burst moves nothing.
const TRAFFIC_WINDOW_MS: i64 = 300_000;

/// The latest reports.
#[derive(Clone, Debug, Default)]
pub struct Loads {
    /// Whether the controller cannot use the bucket. A new replica could not serve uploaded records then.
    pub is_bucket_failing: bool,
    disks: BTreeMap<BrokerId, Space>,
    partitions: BTreeMap<TopicIdPartition, PartitionLoad>,
}

/// The file system of a broker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    pub(crate) free_bytes: u64,
    pub(crate) total_bytes: u64,
    /// What the broker frees if it needs the room, by dropping operations.
    pub(crate) kept_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PartitionLoad {
    pub(crate) bytes: u64,
    /// The rate of appended records.
    pub(crate) bytes_per_second: f64,
    log_start: i64,
    log_end: i64,
    first_at: MonotonicMs,
    last_at: MonotonicMs,
}

impl Loads {
    /// Takes the reports of an accepted heartbeat.
    pub fn on_heartbeat(
        &mut self,
        broker: BrokerId,
        health: &HealthReport,
        logs: &[LogSize],
        now: MonotonicMs,
    ) {
        let HealthReport { free_bytes, total_bytes, kept_bytes, .. } = *health;
        if total_bytes > 0 {
            self.disks.insert(broker, Space { free_bytes, total_bytes, kept_bytes });
        }
        for log in logs {
            let partition = PartitionIndex(log.partition);
            let load =
                self.partitions.entry(TopicIdPartition { topic_id: log.topic_id, partition });
            let LogSize { bytes, log_start, log_end, .. } = *log;
            let first = PartitionLoad {
                bytes,
                bytes_per_second: 0.0,
                log_start,
                log_end,
                first_at: now,
                last_at: now,
            };
            load.or_insert(first).on_report(log, now);
        }
    }

    /// Forgets deleted partitions and removed brokers.
    pub fn retain(&mut self, image: &MetadataImage) {
        self.disks.retain(|id, _| image.broker(*id).is_some());
        self.partitions.retain(|name, _| image.partition(name).is_some());
    }

    /// Whether the leaders have reported all their logs.
    #[must_use]
    pub fn is_complete(&self, image: &MetadataImage) -> bool {
        image.topics().all(|topic| {
            let mut partitions = topic.topic_id_partitions().zip(&topic.partitions);
            partitions.all(|(name, partition)| {
                partition.leader.is_none() || self.partitions.contains_key(&name)
            })
        })
    }

    /// Whether a leader has reported the log to this controller.
    #[must_use]
    pub fn has_report(&self, name: &TopicIdPartition) -> bool {
        self.partitions.contains_key(name)
    }

    /// About the size of one replica of a topic, in both tiers.
    #[must_use]
    pub fn topic_bytes(&self, topic: &TopicImage) -> u64 {
        let bytes = |(name, partition): (TopicIdPartition, &PartitionImage)| {
            let local = self.partition(&name).map_or(0, |load| load.copied_bytes(partition));
            local.saturating_add(partition.remote.served().size_bytes)
        };
        topic.topic_id_partitions().zip(&topic.partitions).map(bytes).fold(0, u64::saturating_add)
    }

    pub(crate) fn space(&self, broker: BrokerId) -> Option<Space> {
        self.disks.get(&broker).copied()
    }

    pub(crate) fn partition(&self, name: &TopicIdPartition) -> Option<&PartitionLoad> {
        self.partitions.get(name)
    }
}

impl PartitionLoad {
    /// Estimates what a new replica copies. It skips the records that it can read from the bucket.
    pub(crate) fn copied_bytes(&self, partition: &PartitionImage) -> u64 {
        let from = partition.remote.served().deletable_end(Offset(self.log_start)).0;
        if from <= self.log_start {
            return self.bytes;
        }
        let share = self.log_end.saturating_sub(from).max(0) as f64
            / self.log_end.saturating_sub(self.log_start).max(1) as f64;
        (self.bytes as f64 * share) as u64
    }

    /// Offsets are the same on all replicas, so a change of the leader does not disturb the rate.
    fn on_report(&mut self, log: &LogSize, now: MonotonicMs) {
        self.bytes = log.bytes;
        self.log_start = log.log_start;
        let passed_ms = now - self.last_at;
        if passed_ms <= 0 {
            return;
        }
        let record_bytes =
            log.bytes as f64 / log.log_end.saturating_sub(log.log_start).max(1) as f64;
        let appended = log.log_end.saturating_sub(self.log_end).max(0) as f64 * record_bytes;
        let rate = appended * 1_000.0 / passed_ms as f64;
        let window_ms = (now - self.first_at).min(TRAFFIC_WINDOW_MS).max(passed_ms);
        self.bytes_per_second +=
            (rate - self.bytes_per_second) * passed_ms as f64 / window_ms as f64;
        self.log_end = log.log_end;
        self.last_at = now;
    }
}
