//! The plan of a run: its limits, its faults and its load.

use std::path::PathBuf;

use clap::ValueEnum;
use clap::builder::{PossibleValuesParser, TypedValueParser};

use crate::bed::fault::Fault;

#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    /// Runs one round for each of six faults, which takes about a minute.
    #[arg(long)]
    short: bool,
    /// The maximum number of rounds.
    #[arg(long, default_value_t = 66, default_value_if("short", "true", "6"))]
    pub(super) rounds: u32,
    /// The maximum duration. A round that has started is completed.
    #[arg(long, default_value_t = 60)]
    pub(super) minutes: u64,
    /// The kinds of faults; by default all. Each occurs once before any of them occurs again.
    #[arg(long, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// The number of brokers in a cluster, all of them voters. Partitions have three replicas.
    #[arg(long, default_value_t = 3)]
    #[arg(value_parser = PossibleValuesParser::new(["3", "5"]).try_map(|text| text.parse::<u8>()))]
    pub(super) brokers: u8,
    /// The number of rounds for each cluster.
    #[arg(long, alias = "rounds-of-life", default_value_t = 11)]
    pub(super) rounds_per_cluster: u32,
    /// Records per second of each producer.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) rate: u64,
    /// Tiers the topics to MinIO, which must be installed, and adds its faults.
    #[arg(long)]
    pub(super) tiered: bool,
    /// Appends each round to this file as a line of JSON.
    #[arg(long)]
    pub(super) log: Option<PathBuf>,
    /// Keeps the histories of successful cluster runs too.
    #[arg(long)]
    pub keep: bool,
    #[arg(long = "without-librdkafka", action = clap::ArgAction::SetFalse)]
    pub with_librdkafka: bool,
}

impl Plan {
    pub(super) fn faults(&self) -> Vec<Fault> {
        let faults = match &self.faults[..] {
            [] if self.short => &Fault::SHORT,
            [] => Fault::value_variants(),
            named => named,
        };
        faults.iter().copied().filter(|it| self.tiered || !it.needs_store()).collect()
    }
}
