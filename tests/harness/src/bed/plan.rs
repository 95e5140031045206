//! The plan of a run: its limits, its faults and its load.

use std::path::PathBuf;
use std::time::Duration;

use crate::bed::fault::Fault;

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The maximum number of rounds.
    pub rounds: u32,
    /// The maximum duration. A round that has started is completed.
    pub time: Duration,
    /// The kinds of faults. Each occurs once before any of them occurs again.
    pub faults: Vec<Fault>,
    /// The number of brokers in a cluster, all of them voters. Partitions have three replicas.
    pub brokers: u8,
    /// The number of rounds for each cluster.
    pub rounds_per_cluster: u32,
    /// Records per second of each producer.
    pub rate: u64,
    /// The seed for the choice of faults, victims and times.
    pub seed: u64,
    /// The folder for all files of the run.
    pub folder: PathBuf,
    /// The Python interpreter that has librdkafka, if there is one.
    pub python: Option<PathBuf>,
    /// Keeps the histories of successful cluster runs too.
    pub keep: bool,
}
