//! Checks whether a history can be checked. A complete file may still be invalid: its clients did
//! not record what they sent, their clocks went back, or no client read everything at the end. Such
//! a history gets no report.

use std::collections::{BTreeMap, BTreeSet};

use crate::checker::event::{Event, Line, TransactionOutcome};
use crate::checker::ledger::format_value;

/// Why a history cannot be checked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidHistory {
    /// The lines are not numbered from 0.
    #[error("line {0} has the wrong line number")]
    Number(u64),
    /// A process has events before it was opened or after its end, or was opened twice.
    #[error("line {line}: process {process} {what}")]
    Process { line: u64, process: u32, what: &'static str },
    #[error("line {line}: the clock of process {process} went back")]
    Clock { line: u64, process: u32 },
    /// A value was sent twice, so it is not clear which one was read.
    #[error("line {line}: {} is sent a second time", format_value(*value))]
    SentTwice { line: u64, value: u64 },
    /// A result for a value that this process did not send, or that already has a result.
    #[error("line {line}: a response for {}, which process {process} does not wait for", format_value(*value))]
    Response { line: u64, process: u32, value: u64 },
    /// Nothing was acknowledged, so nothing can be lost.
    #[error("nothing was acknowledged: there is nothing to check")]
    NothingAcknowledged,
    /// No client read everything at the end.
    #[error(
        "no client read every partition to its end after the last acknowledgement, so lost records \
         cannot be detected"
    )]
    NotDrained,
    /// The last complete read skipped something.
    #[error("the last read of {at} ends at {found}, but its leader reported {end}")]
    DrainedShort {
        at: String,
        /// Where the read ends.
        found: i64,
        /// The end offset that the leader reported.
        end: i64,
    },
}

pub(in crate::checker) fn check(lines: &[Line]) -> Result<(), InvalidHistory> {
    check_processes(lines)?;
    check_results(lines)?;
    check_drained(lines)
}

fn check_processes(lines: &[Line]) -> Result<(), InvalidHistory> {
    let mut last: BTreeMap<u32, u64> = BTreeMap::new();
    let mut retired: BTreeSet<u32> = BTreeSet::new();
    let mut in_transaction: BTreeSet<u32> = BTreeSet::new();
    for (due, line) in (0..).zip(lines) {
        let (n, process) = (line.n, line.process);
        if n != due {
            return Err(InvalidHistory::Number(n));
        }
        let wrong = |what| Err(InvalidHistory::Process { line: n, process, what });
        match (&line.event, last.insert(process, line.ns)) {
            (Event::Open { .. }, Some(_)) => return wrong("is opened twice"),
            (Event::Open { .. }, None) => {}
            (_, None) => return wrong("does something before it is opened"),
            (_, Some(before)) if line.ns < before => {
                return Err(InvalidHistory::Clock { line: n, process });
            }
            (_, Some(_)) => {}
        }
        if retired.contains(&process) {
            return wrong("does something after it has ended");
        }
        match line.event {
            Event::BeginTransaction { .. } if !in_transaction.insert(process) => {
                return wrong("begins a transaction before the previous one has ended");
            }
            Event::EndTransaction { .. } if !in_transaction.remove(&process) => {
                return wrong("ends a transaction that it did not begin");
            }
            Event::Retired => {
                retired.insert(process);
            }
            _ => {}
        }
    }
    Ok(())
}

fn check_results(lines: &[Line]) -> Result<(), InvalidHistory> {
    let mut waiting: BTreeMap<u64, u32> = BTreeMap::new();
    let mut sent: BTreeSet<u64> = BTreeSet::new();
    for line in lines {
        let (n, process) = (line.n, line.process);
        match line.event {
            Event::Send { value, .. } => {
                if !sent.insert(value) {
                    return Err(InvalidHistory::SentTwice { line: n, value });
                }
                waiting.insert(value, process);
            }
            Event::Acked { value, .. }
            | Event::Failed { value, .. }
            | Event::Unknown { value, .. }
                if waiting.remove(&value) != Some(process) =>
            {
                return Err(InvalidHistory::Response { line: n, process, value });
            }
            _ => {}
        }
    }
    Ok(())
}

/// The last complete read must start after all acknowledgements, and must have reached the ends
/// that it reports.
fn check_drained(lines: &[Line]) -> Result<(), InvalidHistory> {
    let is_ack = |line: &&Line| match line.event {
        Event::Acked { .. } => true,
        Event::EndTransaction { outcome, .. } => outcome == TransactionOutcome::Committed,
        _ => false,
    };
    let Some(last_ack) = lines.iter().filter(is_ack).map(|line| line.ns).max() else {
        return Err(InvalidHistory::NothingAcknowledged);
    };
    let last = lines.iter().rev().find_map(|line| match &line.event {
        Event::Drained { ends } => Some((line, ends)),
        _ => None,
    });
    let Some((drained, ends)) = last else { return Err(InvalidHistory::NotDrained) };
    let of_reader = lines.iter().filter(|line| line.process == drained.process);
    let begun = of_reader.clone().find(|line| matches!(line.event, Event::AssignFromStart { .. }));
    let Some(Line { event: Event::AssignFromStart { partitions }, ns: begun, .. }) = begun else {
        return Err(InvalidHistory::NotDrained);
    };
    let sent_to = lines.iter().filter_map(|line| match &line.event {
        Event::Send { at, .. } => Some(at),
        _ => None,
    });
    let is_reported =
        |at| partitions.contains(at) && ends.iter().any(|(reported, _)| reported == at);
    if *begun < last_ack || !sent_to.clone().all(is_reported) {
        return Err(InvalidHistory::NotDrained);
    }
    let mut read_to = BTreeMap::new();
    for line in of_reader.filter(|line| line.n < drained.n) {
        let Event::Poll { found, .. } = &line.event else { continue };
        for found in found {
            read_to.extend(found.records.last().map(|(offset, _)| (&found.at, offset + 1)));
        }
    }
    for (at, end) in ends {
        let found = read_to.get(at).copied().unwrap_or(0);
        if found < *end {
            return Err(InvalidHistory::DrainedShort { at: at.to_string(), found, end: *end });
        }
    }
    Ok(())
}
