//! The command line of the comparison.

use std::path::PathBuf;

use crate::Failure;

/// The tests, in the order in which they run.
pub(crate) const TESTS: [&str; 15] = [
    "idle",
    "throughput",
    "cached",
    "small",
    "single",
    "fixed",
    "fixed-cached",
    "paced",
    "e2e",
    "many",
    "catch-up",
    "restart",
    "failover",
    LIMITED,
    TRANSACTIONS,
];

/// The tests of a short run.
const SHORT_TESTS: [&str; 2] = ["throughput", "paced"];

/// The test in which the memory of each broker is limited.
pub(crate) const LIMITED: &str = "limited";

/// The test that always has at least three brokers.
pub(crate) const TRANSACTIONS: &str = "transactions";

const USAGE: &str = "options:
  --short                less time at the cost of accuracy; without --only, two tests
  --only TEST,...        only these tests
  --nodes N              the number of brokers, and of replicas for every topic (1)
  --rounds N             how often each test runs on each side (3)
  --seconds N            the duration of each measurement (10)
  --warm N               the duration of full load before the first measurement (20)
  --pause N              the seconds without load before each test, in which the disk recovers (10)
  --kills N              how often the leader is killed in each round (3)
  --restart-gigabytes N  what is stored before the restart (5)
  --memory-limit-mib N   the memory of each broker in the test limited (1024)
  --catch-up-rate N      records per second in the test catch-up (half of what each side reaches)
  --set KEY=VALUE        a setting of varve's brokers; may be repeated
  --no-kafka             only varve
  --folder DIR           the data folder of the brokers (target/compare)
  --page FILE            the HTML page (target/compare.html)
  --varve FILE           the varve binary (target/release/varve)";

/// The options of the comparison.
#[derive(Clone)]
pub(crate) struct Arguments {
    /// The `varve` binary, as a release build.
    pub(crate) varve: PathBuf,
    /// Settings of varve's brokers, as `KEY=VALUE`.
    pub(crate) settings: Vec<String>,
    /// The duration of each measurement, in seconds.
    pub(crate) seconds: u64,
    /// The duration of full load before the first measurement, in seconds. It warms up the JVM.
    pub(crate) warm_seconds: u64,
    /// The time without load before each test, in seconds.
    pub(crate) pause_seconds: u64,
    /// The names of the tests to run, from [`TESTS`].
    pub(crate) only: Vec<String>,
    /// The data folder of the brokers. It must be on the disk to measure.
    pub(crate) folder: PathBuf,
    /// The number of brokers, and of replicas for every topic.
    pub(crate) nodes: u16,
    /// How often the leader is killed.
    pub(crate) kills: usize,
    /// The memory of each broker in the test [`LIMITED`], in MiB.
    pub(crate) memory_limit_mib: u64,
    /// The records per second of the producer in the test `catch-up`. `None`: half of what each
    /// side reaches.
    pub(crate) catch_up_rate: Option<u64>,
    /// Whether to include Apache Kafka.
    pub(crate) with_kafka: bool,
    /// The number of gigabytes that are stored before the restart.
    pub(crate) restart_gigabytes: u64,
    /// How often each test runs on each side.
    pub(crate) rounds: usize,
    /// The path of the HTML page.
    pub(crate) page: PathBuf,
}

impl Arguments {
    /// Reads the arguments.
    ///
    /// # Errors
    /// Names the argument that is unknown or lacks its value.
    pub(crate) fn parse(words: &[String]) -> Result<Arguments, Failure> {
        let is_short = words.iter().any(|word| word == "--short");
        let tests: &[&str] = if is_short { &SHORT_TESTS } else { &TESTS };
        let mut arguments = Arguments {
            varve: PathBuf::from("target/release/varve"),
            settings: Vec::new(),
            seconds: if is_short { 3 } else { 10 },
            warm_seconds: if is_short { 5 } else { 20 },
            pause_seconds: if is_short { 0 } else { 10 },
            only: tests.iter().map(ToString::to_string).collect(),
            folder: PathBuf::from("target/compare"),
            nodes: 1,
            kills: if is_short { 1 } else { 3 },
            memory_limit_mib: 1024,
            catch_up_rate: None,
            with_kafka: true,
            restart_gigabytes: if is_short { 1 } else { 5 },
            rounds: 3,
            page: PathBuf::from("target/compare.html"),
        };
        let mut words = words.iter().filter(|word| *word != "--short");
        while let Some(word) = words.next() {
            if word == "--no-kafka" {
                arguments.with_kafka = false;
                continue;
            }
            let invalid = || format!("unknown option {word}, or no value for it\n{USAGE}");
            let value = words.next().ok_or_else(invalid)?;
            match word.as_str() {
                "--varve" => arguments.varve = PathBuf::from(value),
                "--set" => arguments.settings.push(value.clone()),
                "--seconds" => arguments.seconds = value.parse()?,
                "--warm" => arguments.warm_seconds = value.parse()?,
                "--pause" => arguments.pause_seconds = value.parse()?,
                "--folder" => arguments.folder = PathBuf::from(value),
                "--restart-gigabytes" => arguments.restart_gigabytes = value.parse()?,
                "--memory-limit-mib" => arguments.memory_limit_mib = value.parse()?,
                "--catch-up-rate" => arguments.catch_up_rate = Some(value.parse()?),
                "--nodes" => arguments.nodes = value.parse()?,
                "--kills" => arguments.kills = value.parse()?,
                "--rounds" => arguments.rounds = value.parse()?,
                "--page" => arguments.page = PathBuf::from(value),
                "--only" => arguments.only = parse_tests(value)?,
                _ => return Err(invalid().into()),
            }
        }
        Ok(arguments)
    }

    /// Whether `test` is to run.
    pub(crate) fn has(&self, test: &str) -> bool {
        self.only.iter().any(|name| name == test)
    }
}

fn parse_tests(list: &str) -> Result<Vec<String>, Failure> {
    list.split(',')
        .map(|name| match TESTS.contains(&name) {
            true => Ok(name.to_owned()),
            false => Err(format!("no test {name}; there are {}", TESTS.join(", ")).into()),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Arguments, Failure> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        Arguments::parse(&words)
    }

    #[test]
    fn a_short_run_has_two_tests_unless_others_are_named() {
        let short = parse("--short").expect("it is known");
        assert_eq!(short.only, SHORT_TESTS);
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
