//! Metrics that are read at each scrape instead of being counted: offsets, sizes, disk space.

use std::collections::BTreeMap;
use std::path::Path;

use varve_controller::overview::{BrokerStatus, ClusterOverview, PartitionState};
use varve_protocol::vocabulary::Offset;
use varve_runtime::metrics::{Exposition, Kind};
use varve_runtime::vitals::{DiskState, SpaceLevel};

use super::Detail;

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
    /// The size of the batches in the bucket.
    pub remote_bytes: u64,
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

/// All values that are read at a scrape.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gauges {
    /// The partitions that this broker hosts.
    pub partitions: Vec<PartitionGauges>,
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
            Detail::Topics => self.write_topics(out),
            Detail::Partitions => {
                self.write_partitions(out);
                self.write_followers(out);
            }
        }
    }

    fn write_topics(&self, out: &mut Exposition) {
        let mut topics: BTreeMap<&str, (u64, u64, u64)> = BTreeMap::new();
        for partition in &self.partitions {
            let (count, bytes, remote_bytes) = topics.entry(&partition.topic).or_default();
            *count += 1;
            *bytes += partition.size_bytes;
            *remote_bytes += if partition.is_leader { partition.remote_bytes } else { 0 };
        }
        out.family("varve_topic_partitions", Kind::Gauge, "Replicas of the topic on this broker.");
        for (topic, (count, ..)) in &topics {
            out.count("varve_topic_partitions", &[("topic", topic)], *count);
        }
        out.family("varve_topic_size_bytes", Kind::Gauge, "Size of these replicas. Leaders also report what is in the bucket, as the tier remote.");
        for (topic, (_, bytes, remote_bytes)) in &topics {
            out.count("varve_topic_size_bytes", &[("topic", topic), ("tier", "local")], *bytes);
            if *remote_bytes > 0 {
                out.count(
                    "varve_topic_size_bytes",
                    &[("topic", topic), ("tier", "remote")],
                    *remote_bytes,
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
}

/// Writes the number of brokers and partitions by state, according to this broker's metadata.
pub fn write_cluster(overview: &ClusterOverview, out: &mut Exposition) {
    let name = "varve_cluster_brokers";
    out.family(name, Kind::Gauge, "Registered brokers of the cluster by state.");
    for status in BrokerStatus::ALL {
        let count = overview.brokers.iter().filter(|broker| broker.status() == status).count();
        out.count(name, &[("state", status.name())], count as u64);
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
pub fn write_disk(data_dir: &Path, disk: DiskState, kept_bytes: u64, out: &mut Exposition) {
    let dir = data_dir.display().to_string();
    let labels = [("dir", dir.as_str())];
    let alert = "0 if there is enough space, 1 if it is low, 2 while the broker rejects records.";
    let level = match disk.space {
        SpaceLevel::Enough => 0,
        SpaceLevel::Low => 1,
        SpaceLevel::Full => 2,
    };
    for (name, help, value) in [
        (
            "varve_disk_free_bytes",
            "Free space of the file system with the data directory.",
            disk.free_bytes,
        ),
        (
            "varve_disk_total_bytes",
            "Size of the file system with the data directory.",
            disk.total_bytes,
        ),
    ] {
        out.family(name, Kind::Gauge, help);
        // Otherwise the broker has not measured the file system.
        if disk.total_bytes > 0 {
            out.count(name, &labels, value);
        }
    }
    for (name, help, value) in [
        (
            "varve_disk_kept_bytes",
            "Records that are kept only for an undo. They go before the space is low.",
            kept_bytes,
        ),
        ("varve_disk_space_alert", alert, level),
        (
            "varve_unreadable_logs",
            "Logs with records that cannot be read and are not repaired yet.",
            disk.unreadable_logs,
        ),
        (
            "varve_set_aside_items",
            "Items that the broker has set aside instead of deleting them, except torn ends.",
            disk.set_aside.items,
        ),
        (
            "varve_set_aside_bytes",
            "Size of the items that are set aside, except torn ends.",
            disk.set_aside.bytes,
        ),
    ] {
        out.family(name, Kind::Gauge, help);
        out.count(name, &labels, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gauges() -> Gauges {
        let partition = |partition, log_start, high_watermark| PartitionGauges {
            remote_bytes: 0,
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
        Gauges {
            partitions: vec![
                partition(0, Offset(0), Offset(10)),
                partition(1, Offset(5), Offset(7)),
            ],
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
    fn a_disk_that_is_not_measured_has_no_free_space_of_0() {
        let mut out = Exposition::default();
        write_disk(Path::new("data"), DiskState::default(), 0, &mut out);
        assert!(!out.into_text().contains("\nvarve_disk_free_bytes{"));
    }

    #[test]
    fn topics_are_summed() {
        check(
            Detail::Topics,
            &[
                "varve_topic_partitions{topic=\"orders\"} 2",
                "varve_topic_size_bytes{topic=\"orders\",tier=\"local\"} 200",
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
            ],
        );
    }
}
