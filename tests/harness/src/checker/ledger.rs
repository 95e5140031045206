//! What a history says about each value and each offset, collected once for all checks.
//!
//! As in Jepsen's workload, the *order* of a partition is the list of its known offsets without
//! gaps. An offset is known from acknowledgements and polls. Distances are counted in that order,
//! so that offsets without a client record (control records, a compacted log) are not an anomaly.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use crate::checker::event::{Event, Line, PartitionName, TransactionOutcome};
use crate::checker::transaction::Transaction;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    /// Unknown: the value may or may not be written.
    Open,
    /// Acknowledged, with the offset if the response has one.
    Acked(Option<i64>),
    /// Certainly not written.
    Failed,
}

/// A value that was sent.
#[derive(Clone, Debug)]
pub(super) struct Sent {
    pub(super) at: PartitionName,
    /// The earliest time at which it may have been sent.
    pub(super) ns: u64,
    /// When it was acknowledged.
    pub(super) acked_ns: Option<u64>,
    /// What became of it.
    pub(super) outcome: WriteOutcome,
}

/// The value at an offset, or `None` if no client could have written the record.
pub(super) type Content = Option<u64>;

/// A partition, as acknowledgements and polls show it.
#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    /// The values that were seen at each known offset. Without anomalies, there is one value for
    /// each.
    pub(super) offsets: BTreeMap<i64, BTreeSet<Content>>,
    /// The known offsets.
    pub(super) order: Vec<i64>,
    /// The positions of each value in `order`.
    pub(super) positions: HashMap<u64, Vec<usize>>,
    /// The values that some poll returned.
    pub(super) read: HashSet<u64>,
}

impl Log {
    /// The first position of a value in the order.
    pub(super) fn position(&self, value: u64) -> Option<usize> {
        self.positions.get(&value).and_then(|positions| positions.first().copied())
    }

    /// The position of an offset in the order.
    pub(super) fn index(&self, offset: i64) -> Option<usize> {
        self.order.binary_search(&offset).ok()
    }
}

/// Everything that is known about values and offsets.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    /// Every value that was sent.
    pub(super) sent: BTreeMap<u64, Sent>,
    /// Every partition that was written to or read.
    pub(super) logs: BTreeMap<PartitionName, Log>,
    /// When the last complete read of all partitions started.
    complete_read_ns: Option<u64>,
}

impl Ledger {
    /// Collects the information from the lines.
    pub(super) fn of(lines: &[Line], transactions: &[Transaction<'_>]) -> Self {
        let mut ledger = Self { complete_read_ns: last_complete_read(lines), ..Self::default() };
        let transactional: HashSet<u64> =
            transactions.iter().flat_map(Transaction::values).collect();
        for line in lines {
            match &line.event {
                Event::Send { at, value, since_ns } => {
                    let sent = Sent {
                        at: at.clone(),
                        ns: since_ns.unwrap_or(line.ns),
                        acked_ns: None,
                        outcome: WriteOutcome::Open,
                    };
                    ledger.sent.insert(*value, sent);
                }
                // The outcome of the transaction decides whether the value is written.
                Event::Acked { value, offset } if !transactional.contains(value) => {
                    ledger.acked(*value, *offset, line.ns);
                }
                Event::Failed { value, .. } => ledger.failed(*value),
                Event::Poll { found, .. } => {
                    for found in found {
                        let log = ledger.logs.entry(found.at.clone()).or_default();
                        for (offset, value) in &found.records {
                            log.offsets.entry(*offset).or_default().insert(*value);
                            log.read.extend(value);
                        }
                    }
                }
                _ => {}
            }
        }
        for transaction in transactions {
            ledger.add_outcome(transaction);
        }
        for log in ledger.logs.values_mut() {
            log.order = log.offsets.keys().copied().collect();
            for (position, values) in log.offsets.values().enumerate() {
                for value in values.iter().flatten() {
                    log.positions.entry(*value).or_default().push(position);
                }
            }
        }
        ledger
    }

    fn acked(&mut self, value: u64, offset: Option<i64>, ns: u64) {
        let Some(sent) = self.sent.get_mut(&value) else { return };
        sent.outcome = WriteOutcome::Acked(offset);
        sent.acked_ns = Some(ns);
        if let Some(offset) = offset {
            let log = self.logs.entry(sent.at.clone()).or_default();
            log.offsets.entry(offset).or_default().insert(Some(value));
        }
    }

    fn failed(&mut self, value: u64) {
        if let Some(sent) = self.sent.get_mut(&value) {
            sent.outcome = WriteOutcome::Failed;
        }
    }

    /// Applies the outcome of a transaction to its values.
    fn add_outcome(&mut self, transaction: &Transaction<'_>) {
        for (value, offset) in &transaction.sends {
            match (transaction.outcome, transaction.ended_ns) {
                (TransactionOutcome::Committed, Some(ns)) => self.acked(*value, *offset, ns),
                (TransactionOutcome::Aborted, _) => self.failed(*value),
                _ => {}
            }
        }
    }

    /// The outcome of a transaction. If its process does not know it, what readers received shows
    /// it: after the end of the transaction, a complete read contains its values, or they never
    /// appear.
    pub(super) fn outcome(&self, transaction: &Transaction<'_>) -> TransactionOutcome {
        if transaction.outcome != TransactionOutcome::Unknown {
            transaction.outcome
        } else if transaction.values().any(|value| self.is_read(value)) {
            TransactionOutcome::Committed
        } else if !transaction.sends.is_empty() && self.is_before_complete_read(transaction) {
            TransactionOutcome::Aborted
        } else {
            TransactionOutcome::Unknown
        }
    }

    /// Whether the last complete read of all partitions started after the transaction had ended.
    pub(super) fn is_before_complete_read(&self, transaction: &Transaction<'_>) -> bool {
        let times = transaction.ended_ns.zip(self.complete_read_ns);
        times.is_some_and(|(ended_ns, read_ns)| ended_ns <= read_ns)
    }

    /// Whether some poll returned this value from the partition that it was sent to.
    pub(super) fn is_read(&self, value: u64) -> bool {
        let log = self.sent.get(&value).and_then(|sent| self.logs.get(&sent.at));
        log.is_some_and(|log| log.read.contains(&value))
    }

    /// The acknowledged values of a partition, in order of value.
    pub(super) fn acknowledged(&self, at: &PartitionName) -> impl Iterator<Item = u64> {
        let of_partition = move |(value, sent): (&u64, &Sent)| {
            (sent.at == *at && matches!(sent.outcome, WriteOutcome::Acked(_))).then_some(*value)
        };
        self.sent.iter().filter_map(of_partition)
    }
}

/// When the last complete read of all partitions started.
fn last_complete_read(lines: &[Line]) -> Option<u64> {
    let drained = lines.iter().rev().find(|line| matches!(line.event, Event::Drained { .. }))?;
    let mut of_reader = lines.iter().filter(|line| line.process == drained.process);
    let started = of_reader.find(|line| matches!(line.event, Event::AssignFromStart { .. }))?;
    Some(started.ns)
}

/// Formats a value as the number of its process, and its own number in that process.
pub(super) fn format_value(value: u64) -> String {
    format!("{}.{}", value >> 40, value & ((1 << 40) - 1))
}
