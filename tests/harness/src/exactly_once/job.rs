//! The topics of a run, and the job of its copiers.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The test writes numbers to this topic.
pub(super) const INPUT: &str = "input";
pub(super) const INPUT_PARTITIONS: i32 = 6;
/// The copiers write a copy of each number to this topic.
pub(super) const OUTPUT: &str = "output";
pub(super) const OUTPUT_PARTITIONS: i32 = 3;
/// A compacted topic, which refuses records without a key.
pub(super) const REFUSING: &str = "refusing";

/// The cluster aborts transactions that are open for longer.
pub(super) const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Shorter than the time between two kills. Otherwise, the group would wait for a killed member
/// again after each failover of its coordinator.
const SESSION_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a transaction stays open after its records were sent, so that kills interrupt some.
const OPEN_TIME: Duration = Duration::from_millis(50);
/// The copiers abort each transaction whose number is a multiple of this.
const ABORT_EVERY: u32 = 20;

/// What a copier does. Its process receives this as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Job {
    pub(super) bootstrap: String,
    pub(super) group: String,
    pub(super) input: String,
    pub(super) output: String,
    pub(super) output_partitions: i32,
    pub(super) refusing: String,
    pub(super) session_timeout_ms: u64,
    pub(super) transaction_timeout_ms: u64,
    pub(super) open_ms: u64,
    pub(super) abort_every: u32,
}

impl Job {
    pub(super) fn new(bootstrap: &str) -> Self {
        let milliseconds = |time: Duration| u64::try_from(time.as_millis()).expect("it is short");
        Self {
            bootstrap: bootstrap.to_owned(),
            group: "copiers".to_owned(),
            input: INPUT.to_owned(),
            output: OUTPUT.to_owned(),
            output_partitions: OUTPUT_PARTITIONS,
            refusing: REFUSING.to_owned(),
            session_timeout_ms: milliseconds(SESSION_TIMEOUT),
            transaction_timeout_ms: milliseconds(TRANSACTION_TIMEOUT),
            open_ms: milliseconds(OPEN_TIME),
            abort_every: ABORT_EVERY,
        }
    }
}

/// The partition of a number. All partitions take turns.
pub(super) fn partition_of(number: u64, partitions: i32) -> i32 {
    let partition = number % u64::from(partitions.unsigned_abs());
    i32::try_from(partition).expect("it is below the number of partitions")
}
