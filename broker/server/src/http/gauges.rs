//! Metrics that are read at each scrape instead of being counted: offsets, sizes, consumer groups,
//! disk space.

use std::collections::BTreeMap;
use std::path::Path;

use varve_protocol::vocabulary::Offset;
use varve_runtime::metrics::{Exposition, Kind, StorageMetrics};

use super::Detail;
use crate::overview::{ClusterOverview, PartitionState};

/// The state of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionGauges {
    pub topic: String,
    pub partition: i32,
    /// The log start offset: the first offset that clients can read.
    pub log_start: Offset,
    /// The high watermark. Records below it are committed.
    pub high_watermark: Offset,
    /// The log end offset: the offset of the next record.
    pub log_end: Offset,
    /// The size of all segments, in bytes.
    pub size_bytes: u64,
    pub segments: u64,
    pub leader_epoch: i32,
    pub replicas: u64,
    /// The number of in-sync replicas.
    pub in_sync: u64,
    /// Whether this broker leads it.
    pub is_leader: bool,
    /// The followers, if this broker leads the partition.
    pub followers: Vec<FollowerGauge>,
}

/// A follower of a partition that this broker leads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FollowerGauge {
    pub broker: i32,
    /// The number of records that the follower has not replicated yet.
    pub lag: u64,
}

/// The state of one consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupGauges {
    pub group: String,
    /// The state, as named by Kafka.
    pub state: String,
    pub members: u64,
    /// The number of rebalances by cause.
    pub rebalances: Vec<(&'static str, u64)>,
    pub committed: Vec<CommittedGauge>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommittedGauge {
    pub topic: String,
    pub partition: i32,
    pub offset: Offset,
    /// The age of the oldest record that the group has not consumed yet, in milliseconds. 0 if the
    /// group has consumed everything, `None` if the age is unknown.
    pub behind_ms: Option<u64>,
}

/// All values that are read at a scrape.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gauges {
    /// The partitions that this broker hosts.
    pub partitions: Vec<PartitionGauges>,
    /// The groups that this broker coordinates.
    pub groups: Vec<GroupGauges>,
}

/// A metric family: its name, its help text, and the function that reads it from a partition.
type PartitionFamily = (&'static str, &'static str, fn(&PartitionGauges) -> i64);

const PARTITION_FAMILIES: [PartitionFamily; 9] = [
    ("varve_partition_log_start_offset", "First offset of the log.", |p| p.log_start.0),
    ("varve_partition_high_watermark", "High watermark: end of the committed records.", |p| {
        p.high_watermark.0
    }),
    ("varve_partition_log_end_offset", "Log end offset.", |p| p.log_end.0),
    ("varve_partition_size_bytes", "Size of the log segments.", |p| p.size_bytes.cast_signed()),
    ("varve_partition_segments", "Segments.", |p| p.segments.cast_signed()),
    ("varve_partition_leader_epoch", "Leader epoch.", |p| p.leader_epoch.into()),
    ("varve_partition_isr", "Number of in-sync replicas.", |p| p.in_sync.cast_signed()),
    ("varve_partition_leader", "1 if this broker is the leader of the partition.", |p| {
        p.is_leader.into()
    }),
    ("varve_partition_replicas", "Replicas.", |p| p.replicas.cast_signed()),
];

impl Gauges {
    /// Writes the metrics of one endpoint.
    pub fn write(&self, detail: Detail, out: &mut Exposition) {
        match detail {
            Detail::Topics => {
                self.write_topics(out);
                self.write_groups(out);
            }
            Detail::Partitions => {
                self.write_partitions(out);
                self.write_followers(out);
                self.write_committed(out);
            }
        }
    }

    fn write_topics(&self, out: &mut Exposition) {
        let mut topics: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        for partition in &self.partitions {
            let (count, bytes) = topics.entry(&partition.topic).or_default();
            *count += 1;
            *bytes += partition.size_bytes;
        }
        out.family("varve_topic_partitions", Kind::Gauge, "Partitions.");
        for (topic, (count, _)) in &topics {
            out.count("varve_topic_partitions", &[("topic", topic)], *count);
        }
        out.family("varve_topic_size_bytes", Kind::Gauge, "Size of the log segments.");
        for (topic, (_, bytes)) in &topics {
            out.count("varve_topic_size_bytes", &[("topic", topic), ("tier", "local")], *bytes);
        }
    }

    fn write_groups(&self, out: &mut Exposition) {
        let ends: BTreeMap<(&str, i32), (Offset, Offset)> = self
            .partitions
            .iter()
            .map(|p| ((p.topic.as_str(), p.partition), (p.log_start, p.high_watermark)))
            .collect();
        out.family("varve_group_members", Kind::Gauge, "Members.");
        for group in &self.groups {
            out.count("varve_group_members", &[("group", &group.group)], group.members);
        }
        out.family("varve_group_state", Kind::Gauge, "1 for the current state of the group.");
        for group in &self.groups {
            out.count("varve_group_state", &[("group", &group.group), ("state", &group.state)], 1);
        }
        let name = "varve_group_rebalances_total";
        out.family(
            name,
            Kind::Counter,
            "Rebalances since this broker became the coordinator of the group, by reason.",
        );
        for group in &self.groups {
            for (reason, count) in &group.rebalances {
                out.count(name, &[("group", &group.group), ("reason", reason)], *count);
            }
        }
        let mut lags: BTreeMap<(&str, &str), Lag> = BTreeMap::new();
        for group in &self.groups {
            for committed in &group.committed {
                let at = (committed.topic.as_str(), committed.partition);
                let Some((start, end)) = ends.get(&at) else { continue };
                let lag = end.0.saturating_sub(committed.offset.max(*start).0).max(0);
                let sum = lags.entry((&group.group, &committed.topic)).or_default();
                sum.records += lag;
                sum.records_max = sum.records_max.max(lag);
                sum.behind_ms = sum.behind_ms.max(committed.behind_ms);
            }
        }
        let help = "Records that the group has not consumed, summed over all partitions.";
        out.family("varve_group_lag", Kind::Gauge, help);
        for ((group, topic), lag) in &lags {
            out.position("varve_group_lag", &[("group", group), ("topic", topic)], lag.records);
        }
        let help = "Records that the group has not consumed, in the partition with the largest \
                    lag.";
        out.family("varve_group_lag_max", Kind::Gauge, help);
        for ((group, topic), lag) in &lags {
            let labels = [("group", *group), ("topic", *topic)];
            out.position("varve_group_lag_max", &labels, lag.records_max);
        }
        let help = "Age of the oldest record that the group has not consumed.";
        out.family("varve_group_lag_seconds", Kind::Gauge, help);
        for ((group, topic), lag) in &lags {
            if let Some(behind_ms) = lag.behind_ms {
                let labels = [("group", *group), ("topic", *topic)];
                out.sample(
                    "varve_group_lag_seconds",
                    &labels,
                    varve_runtime::metrics::seconds(behind_ms),
                );
            }
        }
    }

    fn write_partitions(&self, out: &mut Exposition) {
        for (name, help, read) in PARTITION_FAMILIES {
            out.family(name, Kind::Gauge, help);
            for partition in &self.partitions {
                let number = partition.partition.to_string();
                let labels = [("topic", partition.topic.as_str()), ("partition", &number)];
                out.position(name, &labels, read(partition));
            }
        }
    }

    fn write_followers(&self, out: &mut Exposition) {
        let name = "varve_partition_follower_lag_messages";
        out.family(name, Kind::Gauge, "Records that the follower is behind the leader.");
        for partition in &self.partitions {
            let number = partition.partition.to_string();
            for follower in &partition.followers {
                let labels = [
                    ("topic", partition.topic.as_str()),
                    ("partition", &number),
                    ("follower", &follower.broker.to_string()),
                ];
                out.count(name, &labels, follower.lag);
            }
        }
    }

    fn write_committed(&self, out: &mut Exposition) {
        let name = "varve_group_committed_offset";
        out.family(name, Kind::Gauge, "Committed offset.");
        for group in &self.groups {
            for committed in &group.committed {
                let number = committed.partition.to_string();
                let labels = [
                    ("group", group.group.as_str()),
                    ("topic", &committed.topic),
                    ("partition", &number),
                ];
                out.position(name, &labels, committed.offset.0);
            }
        }
    }
}

#[derive(Default)]
struct Lag {
    records: i64,
    records_max: i64,
    behind_ms: Option<u64>,
}

/// Writes the number of brokers and partitions by state, according to this broker's metadata.
pub fn write_cluster(overview: &ClusterOverview, out: &mut Exposition) {
    let name = "varve_cluster_brokers";
    out.family(name, Kind::Gauge, "Registered brokers of the cluster by state.");
    for state in ["alive", "maintenance", "ejected", "down"] {
        let count = overview.brokers.iter().filter(|broker| broker.state() == state).count();
        out.count(name, &[("state", state)], count as u64);
    }
    let name = "varve_cluster_partitions";
    out.family(
        name,
        Kind::Gauge,
        "Partitions of the cluster by state; a partition can have several states.",
    );
    for (state, label) in PartitionState::ALL {
        out.count(name, &[("state", label)], overview.in_state(state).count() as u64);
    }
}

/// Writes the size and the free space of the data directory's file system, as last measured.
pub fn write_disk(data_dir: &Path, storage: &StorageMetrics, out: &mut Exposition) {
    let dir = data_dir.display().to_string();
    let labels = [("dir", dir.as_str())];
    let alert = "0 if there is enough space, 1 if it is low, 2 while the broker rejects records.";
    for (name, help, gauge) in [
        (
            "varve_disk_free_bytes",
            "Free space of the file system with the data directory.",
            &storage.disk_free_bytes,
        ),
        (
            "varve_disk_total_bytes",
            "Size of the file system with the data directory.",
            &storage.disk_total_bytes,
        ),
        ("varve_disk_space_alert", alert, &storage.disk_space_alert),
        (
            "varve_unreadable_logs",
            "Logs with records that cannot be read and are not repaired yet.",
            &storage.unreadable_logs,
        ),
        (
            "varve_set_aside_items",
            "Items that the broker has set aside instead of deleting them.",
            &storage.set_aside_items,
        ),
        (
            "varve_set_aside_bytes",
            "Size of the items that are set aside.",
            &storage.set_aside_bytes,
        ),
    ] {
        out.family(name, Kind::Gauge, help);
        out.count(name, &labels, gauge.value());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gauges() -> Gauges {
        let partition = |partition, log_start, high_watermark| PartitionGauges {
            topic: "orders".into(),
            partition,
            log_start,
            high_watermark,
            log_end: high_watermark,
            size_bytes: 100,
            segments: 1,
            leader_epoch: 0,
            replicas: 1,
            in_sync: 1,
            is_leader: true,
            followers: vec![FollowerGauge { broker: 2, lag: 3 }],
        };
        let committed = |partition, offset, behind_ms| CommittedGauge {
            topic: "orders".into(),
            partition,
            offset,
            behind_ms,
        };
        Gauges {
            partitions: vec![
                partition(0, Offset(0), Offset(10)),
                partition(1, Offset(5), Offset(7)),
            ],
            groups: vec![GroupGauges {
                group: "billing".into(),
                state: "Empty".into(),
                members: 0,
                rebalances: vec![("joined", 2)],
                // The second offset was committed before retention deleted the records after it.
                committed: vec![
                    committed(0, Offset(4), Some(1_500)),
                    committed(1, Offset(2), None),
                ],
            }],
        }
    }

    #[track_caller]
    fn check(detail: Detail, lines: &[&str]) {
        let mut out = Exposition::default();
        gauges().write(detail, &mut out);
        let text = out.into_text();
        for line in lines {
            assert!(text.lines().any(|found| found == *line), "no {line} in:\n{text}");
        }
    }

    #[test]
    fn topics_and_groups_are_summed() {
        check(
            Detail::Topics,
            &[
                "varve_topic_partitions{topic=\"orders\"} 2",
                "varve_topic_size_bytes{topic=\"orders\",tier=\"local\"} 200",
                "varve_group_members{group=\"billing\"} 0",
                "varve_group_state{group=\"billing\",state=\"Empty\"} 1",
                "varve_group_rebalances_total{group=\"billing\",reason=\"joined\"} 2",
                "varve_group_lag{group=\"billing\",topic=\"orders\"} 8",
                "varve_group_lag_max{group=\"billing\",topic=\"orders\"} 6",
                "varve_group_lag_seconds{group=\"billing\",topic=\"orders\"} 1.5",
            ],
        );
    }

    #[test]
    fn partition_gauges_are_reported_individually() {
        check(
            Detail::Partitions,
            &[
                "varve_partition_high_watermark{topic=\"orders\",partition=\"0\"} 10",
                "varve_partition_log_start_offset{topic=\"orders\",partition=\"1\"} 5",
                "varve_partition_follower_lag_messages{topic=\"orders\",partition=\"1\",follower=\"2\"} 3",
                "varve_group_committed_offset{group=\"billing\",topic=\"orders\",partition=\"0\"} 4",
            ],
        );
    }
}
