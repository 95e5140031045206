//! The command line of the comparison.

use std::path::PathBuf;

/// The tests, in the order in which they run.
pub(crate) const TESTS: [&str; 25] = [
    "idle",
    "throughput",
    "cached",
    "backlog",
    "small",
    "single",
    "fixed",
    "fixed-cached",
    "paced",
    "e2e",
    "many",
    "producers",
    "keys",
    "catch-up",
    "sustained",
    "queue",
    "idle-members",
    "large-group",
    "slow-disk",
    "rebalance",
    "restart",
    "failover",
    LIMITED,
    TRANSACTIONS,
    SECURE,
];

/// The tests in which both systems can run at the same time.
pub(crate) const FIXED_RATE_TESTS: [&str; 5] =
    ["fixed", "fixed-cached", "paced", "e2e", "sustained"];

/// The tests of a short run.
const SHORT_TESTS: [&str; 2] = ["throughput", "paced"];

/// The test in which the memory of each broker is limited.
pub(crate) const LIMITED: &str = "limited";

/// The test that always has at least three brokers.
pub(crate) const TRANSACTIONS: &str = "transactions";

/// The test with TLS and SCRAM.
pub(crate) const SECURE: &str = "secure";

/// Measures varve and Apache Kafka in turn.
#[derive(Clone, clap::Args)]
pub struct Arguments {
    /// Takes less time, and leaves Kafka cold; without --only, runs two tests.
    #[arg(long)]
    pub(crate) short: bool,
    /// The tests to run.
    #[arg(long, value_delimiter = ',', value_parser = TESTS, default_values = TESTS)]
    #[arg(default_values_if("short", "true", SHORT_TESTS))]
    pub(crate) only: Vec<String>,
    /// The number of brokers, and of replicas for every topic.
    #[arg(long, default_value_t = 1)]
    pub(crate) nodes: u16,
    /// How often each test runs on each side.
    #[arg(long, default_value_t = 3)]
    pub(crate) rounds: usize,
    /// The duration of each measurement.
    #[arg(long, default_value_t = 10, default_value_if("short", "true", "3"))]
    pub(crate) seconds: u64,
    /// The seconds after which the warm-up of a test ends, even if Kafka is not warm.
    #[arg(long = "warm-up-limit", default_value_t = 1200, default_value_if("short", "true", "0"))]
    pub(crate) warm_up_seconds_max: u64,
    /// The time without load before each measurement, in which the disk recovers.
    #[arg(long = "pause", default_value_t = 10, default_value_if("short", "true", "0"))]
    pub(crate) pause_seconds: u64,
    /// How often the leader is killed in each round.
    #[arg(long, default_value_t = 3, default_value_if("short", "true", "1"))]
    pub(crate) kills: usize,
    /// The duration of the test `sustained`.
    #[arg(long, default_value_t = 600, default_value_if("short", "true", "40"))]
    pub(crate) sustained_seconds: u64,
    /// Records per second in the test `sustained`.
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) sustained_rate: u64,
    /// Runs both systems at the same time. Only for tests with a fixed rate.
    #[arg(long)]
    pub(crate) together: bool,
    /// What is stored before the restart.
    #[arg(long, default_value_t = 5, default_value_if("short", "true", "1"))]
    pub(crate) restart_gigabytes: u64,
    /// The memory of each broker in the test `limited`.
    #[arg(long, default_value_t = 1024)]
    pub(crate) memory_limit_mib: u64,
    /// Records per second in the test `catch-up`; by default half of what each side reaches.
    #[arg(long)]
    pub(crate) catch_up_rate: Option<u64>,
    /// A setting of varve's brokers; may be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub(crate) settings: Vec<String>,
    /// Measures only varve.
    #[arg(long = "no-kafka", action = clap::ArgAction::SetFalse)]
    pub(crate) with_kafka: bool,
    /// The data folder of the brokers. It must be on the disk to measure.
    #[arg(long, default_value = "target/compare")]
    pub(crate) folder: PathBuf,
    /// The HTML page to write. A CSV file beside it gets the values of all rounds.
    #[arg(long, default_value = "target/compare.html")]
    pub(crate) page: PathBuf,
    /// The `varve` binary, as a release build.
    #[arg(long, default_value = "target/release/varve")]
    pub(crate) varve: PathBuf,
}

impl Arguments {
    /// Whether `test` is to run.
    pub(crate) fn has(&self, test: &str) -> bool {
        self.only.iter().any(|name| name == test)
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    fn parse(line: &str) -> Result<Arguments, clap::Error> {
        let command = Arguments::augment_args(Command::new("compare").no_binary_name(true));
        Arguments::from_arg_matches(&command.try_get_matches_from(line.split_whitespace())?)
    }

    #[test]
    fn a_short_run_has_two_tests_unless_others_are_named() {
        let short = parse("--short").expect("it is known");
        assert_eq!(short.only, SHORT_TESTS);
        assert_eq!(parse("").expect("it is known").only, TESTS);
        let one = parse("--only small --seconds 2 --short").expect("they are known");
        assert_eq!((one.only, one.seconds), (vec!["small".to_owned()], 2));
    }

    #[test]
    fn unknown_options_and_tests_are_errors() {
        assert!(parse("--fast 1").is_err());
        assert!(parse("--rounds").is_err());
        assert!(parse("--only fast").is_err());
    }
}
