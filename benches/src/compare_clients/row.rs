//! The rows of the comparison: what is measured for each client.

use std::collections::BTreeMap;
use std::fmt;

use super::arguments::Arguments;
use super::job::{Job, Workload};

/// The rows of a short run.
const SHORT: [&str; 3] =
    ["produce/100p/100B/plain", "consume/100p/100B/plain", "latency/100p/100B/plain"];

/// One kind of work, with one size of topic and records.
pub(crate) struct Row {
    pub(crate) workload: Workload,
    pub(crate) partitions: usize,
    record_bytes: usize,
    /// The value of `compression.type`.
    compression: &'static str,
}

/// Its name, for example `produce/100p/1024B/lz4`.
impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Row { workload, partitions, record_bytes, compression } = self;
        let workload = match workload {
            Workload::Produce => "produce",
            Workload::Consume => "consume",
            Workload::Latency => "latency",
            Workload::EndToEnd => "end-to-end",
            Workload::Idle => return write!(f, "idle/{partitions}p"),
        };
        let codec = if *compression == "none" { "plain" } else { *compression };
        write!(f, "{workload}/{partitions}p/{record_bytes}B/{codec}")
    }
}

impl Row {
    pub(crate) fn selected(arguments: &Arguments) -> Vec<Row> {
        let is_selected = |row: &Row| {
            let name = row.to_string();
            let filters = &arguments.rows;
            match filters.is_empty() {
                true => !arguments.is_short || SHORT.contains(&name.as_str()),
                false => filters.iter().any(|filter| name.contains(filter)),
            }
        };
        Row::all().into_iter().filter(is_selected).collect()
    }

    fn all() -> Vec<Row> {
        let mut rows = Vec::new();
        for workload in
            [Workload::Produce, Workload::Consume, Workload::Latency, Workload::EndToEnd]
        {
            // Compression makes no difference to single records.
            let is_bulk = matches!(workload, Workload::Produce | Workload::Consume);
            let compressions: &[_] = if is_bulk { &["none", "lz4"] } else { &["none"] };
            for partitions in [1, 100, 5_000] {
                for record_bytes in [100, 1_024] {
                    rows.extend(compressions.iter().map(|&compression| Row {
                        workload,
                        partitions,
                        record_bytes,
                        compression,
                    }));
                }
            }
        }
        rows.push(Row {
            workload: Workload::Idle,
            partitions: 1_000,
            record_bytes: 0,
            compression: "none",
        });
        rows
    }

    /// The number of records to measure, and that of records before the measurement.
    fn record_counts(&self, is_short: bool) -> (usize, usize) {
        let count = match self.workload {
            Workload::Idle => return (0, 0),
            Workload::Latency | Workload::EndToEnd => return (1_000, 1_000),
            _ if self.partitions == 5_000 || self.record_bytes > 100 => 300_000,
            _ => 2_000_000,
        };
        let count = if is_short { count / 4 } else { count };
        (count, count / 2)
    }

    /// The job for this row. It is the same for all clients.
    pub(crate) fn job(&self, arguments: &Arguments, bootstrap: &str, topic: &str) -> Job {
        let (records, warm_up) = self.record_counts(arguments.is_short);
        // Single records gain nothing from a linger.
        let is_single = matches!(self.workload, Workload::Latency | Workload::EndToEnd);
        let mut properties: BTreeMap<String, String> = [
            ("bootstrap.servers", bootstrap),
            ("acks", "all"),
            ("enable.idempotence", "true"),
            ("linger.ms", if is_single { "0" } else { "5" }),
            ("compression.type", self.compression),
            ("auto.offset.reset", "earliest"),
            ("enable.auto.commit", "false"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
        properties.extend(arguments.properties.clone());
        Job {
            workload: self.workload,
            topic: topic.to_owned(),
            partitions: self.partitions,
            records,
            warm_up,
            record_bytes: self.record_bytes,
            keys: arguments.keys,
            properties,
        }
    }
}
