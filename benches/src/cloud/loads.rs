//! The tests of the measurement on cloud volumes. Records have 1 KiB.

/// Each record goes to another partition, as with keys.
pub(super) const SPREAD: (&str, &str) = ("sticky.partitioning.linger.ms", "0");

/// What a producer sends to a topic with three replicas.
#[derive(Clone, Copy)]
pub(super) struct Load {
    /// Also the name of the topic.
    pub(super) name: &'static str,
    pub(super) partitions: i32,
    /// Records per second. `None` means as fast as possible.
    pub(super) rate: Option<u64>,
    pub(super) linger_ms: u64,
    /// Those of librdkafka.
    pub(super) properties: &'static [(&'static str, &'static str)],
    pub(super) background: Option<Background>,
}

/// What uses the volumes beside a load.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Background {
    /// Three consumers read records that are not in the page cache.
    ColdReaders,
    /// A partition moves to another broker.
    Move,
    /// A broker starts, and copies the records that it has missed.
    Restart,
    Compaction,
}

const FULL: Load = Load {
    name: "",
    partitions: 100,
    rate: None,
    linger_ms: 50,
    properties: &[],
    background: None,
};
const LIGHT: Load = Load { partitions: 6, rate: Some(5_000), linger_ms: 5, ..FULL };

pub(super) const LOADS: [Load; 11] = [
    Load { name: "single", rate: Some(100), linger_ms: 0, ..LIGHT },
    Load { name: "typical", partitions: 30, properties: &[("batch.size", "16384")], ..LIGHT },
    Load { name: "keyed", partitions: 300, rate: Some(500), properties: &[SPREAD], ..LIGHT },
    Load {
        name: "large",
        partitions: 100,
        rate: Some(25_000),
        properties: &[("batch.size", "131072"), ("sticky.partitioning.linger.ms", "4")],
        ..LIGHT
    },
    Load { name: "full-small", properties: &[("batch.size", "32768"), SPREAD], ..FULL },
    Load { name: "full-wide", properties: &[("batch.size", "100000"), SPREAD], ..FULL },
    Load { name: "full-large", partitions: 6, linger_ms: 5, ..FULL },
    Load { name: "backlog", background: Some(Background::ColdReaders), ..LIGHT },
    Load { name: "move", background: Some(Background::Move), ..LIGHT },
    Load { name: "compaction", background: Some(Background::Compaction), ..LIGHT },
    Load { name: "restart", background: Some(Background::Restart), ..LIGHT },
];
