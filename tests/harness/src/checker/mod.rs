//! The checker of histories. It implements the analysis of Jepsen's Kafka workload
//! (`jepsen/tests/kafka.clj`) for what clients did and saw, and adds some stronger checks.
//!
//! ```text
//! clients ─ events ─► file (header, numbered lines, trailer with checksum) ─► lines ─► sound? ─► ledger ─► anomalies, report
//! ```
//! The checker rejects a history that is not complete and valid: a corrupt or truncated file, clients
//! that do not record what they sent, or no complete read at the end. Each file in `anomalies`
//! implements one check, and [`Kind`] describes the kinds of anomalies.
//!
//! Some anomalies of transactions are normal in Kafka, because transactions do not isolate writers
//! from one another. [`Kind::is_allowed`] lists them. The report counts them, but they do not fail
//! the history. As in Jepsen's workload, cycles consist of writes before writes, and of reads of
//! writes. A reader that has not yet received a later write is no anomaly, because consumers read
//! logs at their own pace.

mod anomalies;
mod anomaly;
mod event;
pub mod file;
mod graph;
mod lag;
mod ledger;
mod report;
#[cfg(test)]
mod script;
mod transaction;
mod validity;

pub use anomaly::{Anomaly, Kind, Progress};
pub use event::{Event, Found, Line, PartitionName, Seen, TransactionOutcome};
pub use lag::Lag;
pub use report::{CheckReport, Counts};
pub use transaction::aborted_values;
pub use validity::InvalidHistory;

use std::path::Path;

use anomalies::{
    commits, corrupt, cycles, duplicate, ends, incomplete, inconsistent, inputs, lost, phantom,
    polls, realtime, sends, torn, uncommitted, undelivered, unseen, vanished,
};
use ledger::Ledger;

/// The number of bits for the counter in a value. The bits above contain the process.
const COUNTER_BITS: u32 = 40;

/// Value number `count` of a process. It is unique in its history.
///
/// # Panics
/// If `count` is 2⁴⁰ or more, or `process` is 2²⁴ or more.
pub fn value(process: u32, count: u64) -> u64 {
    assert!(count >> COUNTER_BITS == 0 && u64::from(process) >> (64 - COUNTER_BITS) == 0);
    u64::from(process) << COUNTER_BITS | count
}

/// The process that sent a value.
pub fn process_of(value: u64) -> u32 {
    u32::try_from(value >> COUNTER_BITS).unwrap_or(u32::MAX)
}

/// Checks a history.
///
/// # Errors
/// Why it cannot be checked.
pub fn check_history(lines: &[Line], progress: Progress) -> Result<CheckReport, InvalidHistory> {
    validity::check(lines)?;
    let transactions = transaction::collect(lines);
    let ledger = Ledger::of(lines, &transactions);
    let found = [
        lost::find(&ledger),
        unseen::find(lines, &ledger),
        vanished::find(lines, &ledger),
        duplicate::find(&ledger),
        phantom::find(lines, &ledger),
        corrupt::find(lines),
        inconsistent::find(&ledger),
        polls::find(lines, &ledger),
        sends::find(lines, &ledger),
        realtime::find(lines, &ledger),
        commits::find(lines, &ledger),
        undelivered::find(lines, &ledger),
        ends::find(lines, &ledger),
        uncommitted::find(lines, &transactions),
        torn::find(&transactions, &ledger),
        inputs::find(&transactions, &ledger),
        cycles::find(&transactions, &ledger),
        match progress {
            Progress::Partial => Vec::new(),
            Progress::Complete => incomplete::find(lines, &transactions, &ledger),
        },
    ];
    let is_allowed = |anomaly: &Anomaly| anomaly.kind.is_allowed();
    let (allowed, anomalies) = found.concat().into_iter().partition(is_allowed);
    Ok(CheckReport {
        counts: Counts::of(lines),
        worst_lag: lag::worst(lines, &ledger),
        anomalies,
        allowed,
    })
}

/// Reads a history from its file and checks it.
///
/// # Errors
/// Why it cannot be read or checked.
pub fn check_file(path: &Path, progress: Progress) -> Result<CheckReport, String> {
    let recorded = file::read(path).map_err(|error| error.to_string())?;
    check_history(&recorded.lines, progress).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests;
