//! Scenarios with real brokers on loopback, in which processes are killed, paused and shut down. Their
//! clients retry until they succeed, so their histories must be [complete](Progress::Complete).

pub mod crash;
pub mod exactly_once;
pub mod failover;
pub mod hostile;
mod leader_fault;
pub mod queue;

use std::time::Duration;

use crate::checker::{CheckReport, PartitionName, Progress, check_history};
use crate::clients::{ClientContext, Clients, read_everything};
use crate::clock::retry;
pub use leader_fault::LeaderFault;

/// A scenario fails after this time without progress.
const STUCK_LIMIT: Duration = Duration::from_secs(60);
/// Two of three replicas must have a record before it is acknowledged, and retention never deletes
/// records.
const TOPIC_CONFIGS: [(&str, &str); 2] = [("min.insync.replicas", "2"), ("retention.ms", "-1")];

/// Ends the producers after all their records have a result.
fn finish_producers(producers: Clients) {
    producers.hold(STUCK_LIMIT).expect("the producers get their results");
    producers.finish();
}

/// Reads all partitions to their ends, and waits until `reader` has done so too. Returns the ends.
fn drain(context: &ClientContext, reader: Option<&str>) -> Vec<(PartitionName, i64)> {
    let ends = read_everything(context, STUCK_LIMIT).expect("all partitions can be read");
    if let Some(reader) = reader {
        retry(STUCK_LIMIT, || context.recorder.has_read(reader, &ends)).expect("the reader ends");
    }
    ends
}

/// Checks the history so far, and prints the report.
fn check(context: &ClientContext) -> CheckReport {
    let report = context.recorder.with_lines(|lines| check_history(lines, Progress::Complete));
    let report = report.unwrap_or_else(|error| panic!("the history cannot be checked: {error}"));
    println!("{report}");
    report
}

/// Prints and returns the median and the maximum.
fn print_times(what: &str, times: &[Duration]) -> (Duration, Duration) {
    let mut sorted = times.to_vec();
    sorted.sort();
    let (Some(median), Some(longest)) = (sorted.get(sorted.len() / 2), sorted.last()) else {
        return Default::default();
    };
    println!("{what}: p50 {median:.1?}, max {longest:.1?}");
    (*median, *longest)
}
