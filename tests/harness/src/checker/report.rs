//! The report of the checker.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::checker::anomaly::{Anomaly, Kind};
use crate::checker::event::{Event, Line, TransactionOutcome};
use crate::checker::lag::Lag;

/// How many anomalies of one kind are printed. The JSON output has all of them.
const PRINTED_MAX: usize = 10;

/// The size of a history. A report over few events means little.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Counts {
    pub processes: usize,
    /// Values that were sent.
    pub sent: usize,
    /// Sent values that were acknowledged.
    pub acknowledged: usize,
    /// Sent values that were certainly not written.
    pub failed: usize,
    /// Sent values with an unknown outcome.
    pub unknown: usize,
    /// Polls that returned records.
    pub polls: usize,
    /// Records that polls returned.
    pub read: usize,
    /// Commits that were acknowledged.
    pub commits: usize,
    /// Assignments of partitions by a group.
    pub assignments: usize,
    /// Requests for committed offsets and end offsets.
    pub lookups: usize,
    /// Transactions that began.
    pub transactions: usize,
    /// Transactions that were committed, according to their clients.
    pub committed: usize,
    /// Transactions that were aborted, according to their clients.
    pub aborted: usize,
    /// Faults that started, by kind.
    pub faults: BTreeMap<String, usize>,
    /// Complete reads of all partitions.
    pub drained: usize,
}

impl Counts {
    pub(in crate::checker) fn of(lines: &[Line]) -> Self {
        let mut counts = Self::default();
        for line in lines {
            match &line.event {
                Event::Open { .. } => counts.processes += 1,
                Event::Send { .. } => counts.sent += 1,
                Event::Acked { .. } => counts.acknowledged += 1,
                Event::Failed { .. } => counts.failed += 1,
                Event::Poll { found, .. } => {
                    counts.polls += 1;
                    counts.read += found.iter().map(|found| found.records.len()).sum::<usize>();
                }
                Event::CommitAcked { .. } => counts.commits += 1,
                Event::Assigned { .. } => counts.assignments += 1,
                Event::CommitFetched { .. } | Event::EndFetched { .. } => counts.lookups += 1,
                Event::BeginTransaction { .. } => counts.transactions += 1,
                Event::EndTransaction { outcome, .. } => match outcome {
                    TransactionOutcome::Committed => counts.committed += 1,
                    TransactionOutcome::Aborted => counts.aborted += 1,
                    TransactionOutcome::Unknown => {}
                },
                Event::Fault { kind, begins: true, .. } => {
                    *counts.faults.entry(kind.clone()).or_default() += 1;
                }
                Event::Drained { .. } => counts.drained += 1,
                _ => {}
            }
        }
        counts.unknown = counts.sent - counts.acknowledged - counts.failed;
        counts
    }
}

/// The result of checking a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CheckReport {
    /// The size of the history.
    pub counts: Counts,
    /// The worst realtime lag, if there were polls.
    pub worst_lag: Option<Lag>,
    /// The anomalies. Empty if the history is correct.
    pub anomalies: Vec<Anomaly>,
    /// Anomalies that are [normal in Kafka](Kind::is_allowed).
    pub allowed: Vec<Anomaly>,
}

impl CheckReport {
    /// Whether there are no anomalies.
    pub fn has_passed(&self) -> bool {
        self.anomalies.is_empty()
    }

    /// The number of anomalies of each kind.
    pub fn by_kind(&self) -> BTreeMap<Kind, usize> {
        count_by_kind(&self.anomalies)
    }
}

fn count_by_kind(anomalies: &[Anomaly]) -> BTreeMap<Kind, usize> {
    let mut kinds = BTreeMap::new();
    for anomaly in anomalies {
        *kinds.entry(anomaly.kind).or_default() += 1;
    }
    kinds
}

/// Formats counts such as `2 lost, 1 torn`.
fn format_counts(kinds: &BTreeMap<Kind, usize>) -> String {
    let kinds = kinds.iter().map(|(kind, count)| format!("{count} {kind}"));
    kinds.collect::<Vec<_>>().join(", ")
}

impl fmt::Display for CheckReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = &self.counts;
        writeln!(
            f,
            "{} sent: {} acknowledged, {} failed, {} unknown; {} read in {} polls; {} commits, {} assignments, \
             {} offset lookups; {} processes, read whole {} times",
            counts.sent,
            counts.acknowledged,
            counts.failed,
            counts.unknown,
            counts.read,
            counts.polls,
            counts.commits,
            counts.assignments,
            counts.lookups,
            counts.processes,
            counts.drained,
        )?;
        if counts.transactions > 0 {
            let unknown = counts.transactions - counts.committed - counts.aborted;
            writeln!(
                f,
                "{} transactions: {} committed, {} aborted, {unknown} unknown",
                counts.transactions, counts.committed, counts.aborted,
            )?;
        }
        if !counts.faults.is_empty() {
            let faults = counts.faults.iter().map(|(kind, count)| format!("{kind} {count}"));
            writeln!(f, "faults: {}", faults.collect::<Vec<_>>().join(", "))?;
        }
        if let Some(Lag { lag, at, process, offset }) = &self.worst_lag {
            writeln!(
                f,
                "worst realtime lag: {lag:.1?} (process {process} behind {at} at {offset})"
            )?;
        }
        if !self.allowed.is_empty() {
            writeln!(f, "normal in Kafka: {}", format_counts(&count_by_kind(&self.allowed)))?;
        }
        if self.has_passed() {
            return write!(f, "PASSED: no anomalies");
        }
        let kinds = self.by_kind();
        for (&kind, &count) in &kinds {
            let of_kind = self.anomalies.iter().filter(|anomaly| anomaly.kind == kind);
            for anomaly in of_kind.take(PRINTED_MAX) {
                writeln!(f, "{anomaly}")?;
            }
            if count > PRINTED_MAX {
                writeln!(f, "{kind}: and {} more", count - PRINTED_MAX)?;
            }
        }
        write!(f, "FAILED: {}", format_counts(&kinds))
    }
}
