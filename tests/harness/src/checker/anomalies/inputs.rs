//! Exactly-once processing: a transaction reads records as a member of a group, and commits their
//! offsets together with its own records. Each record is therefore part of exactly one committed
//! transaction of the group.
//!
//! If a transaction commits offsets before the end of its records, the group processes some of them
//! again. If it commits offsets after the end, the group skips records.

use std::collections::{BTreeMap, BTreeSet};

use crate::checker::anomaly::{Anomaly, Kind};
use crate::checker::event::{PartitionName, TransactionOutcome};
use crate::checker::ledger::Ledger;
use crate::checker::transaction::Transaction;

/// The offsets of a partition that the transactions of a group processed.
#[derive(Default)]
struct Inputs {
    /// With the number of committed transactions.
    committed: BTreeMap<i64, usize>,
    /// The transaction may have been committed.
    unknown: BTreeSet<i64>,
}

pub(in crate::checker) fn find(transactions: &[Transaction<'_>], ledger: &Ledger) -> Vec<Anomaly> {
    let mut anomalies = Vec::new();
    for ((group, at), inputs) in collect(transactions, ledger) {
        for (offset, count) in inputs.committed.iter().filter(|(_, count)| **count > 1) {
            let message =
                format!("group {group} processed {offset} in {count} committed transactions");
            anomalies.push(Anomaly::new(Kind::ConsumedTwice, at, message));
        }
        let (Some(log), Some((last, _))) = (ledger.logs.get(at), inputs.committed.last_key_value())
        else {
            continue;
        };
        let is_missing = |offset: &&i64| {
            !inputs.committed.contains_key(offset) && !inputs.unknown.contains(offset)
        };
        for offset in log.order.iter().take_while(|offset| *offset < last).filter(is_missing) {
            let message =
                format!("group {group} has processed {last}, and {offset} in no transaction");
            anomalies.push(Anomaly::new(Kind::NeverConsumed, at, message));
        }
    }
    anomalies
}

fn collect<'a>(
    transactions: &[Transaction<'a>],
    ledger: &Ledger,
) -> BTreeMap<(&'a str, &'a PartitionName), Inputs> {
    let mut all: BTreeMap<(&str, &PartitionName), Inputs> = BTreeMap::new();
    for transaction in transactions {
        let Some(group) = transaction.group else { continue };
        let outcome = ledger.outcome(transaction);
        for found in &transaction.polls {
            let inputs = all.entry((group, &found.at)).or_default();
            let offsets = found.records.iter().map(|(offset, _)| *offset);
            match outcome {
                TransactionOutcome::Committed => {
                    offsets.for_each(|offset| *inputs.committed.entry(offset).or_default() += 1);
                }
                TransactionOutcome::Unknown => inputs.unknown.extend(offsets),
                TransactionOutcome::Aborted => {}
            }
        }
    }
    all
}
