//! Records that were read before the commit of their transaction was requested. Consumers with
//! `read_committed` receive them only after the commit. This also covers transactions that read
//! their own records, which Jepsen calls precommitted reads.

use std::collections::HashMap;

use crate::checker::anomaly::{Anomaly, Kind};
use crate::checker::event::{Event, Line, TransactionOutcome};
use crate::checker::ledger::format_value;
use crate::checker::transaction::Transaction;

pub(in crate::checker) fn find(lines: &[Line], transactions: &[Transaction<'_>]) -> Vec<Anomaly> {
    // When the commit of each value was requested.
    let mut requested: HashMap<u64, u64> = HashMap::new();
    for transaction in transactions {
        // Reads of aborted transactions are anomalies of another kind.
        if transaction.outcome != TransactionOutcome::Aborted
            && let Some(ns) = transaction.requested_ns
        {
            requested.extend(transaction.values().map(|value| (value, ns)));
        }
    }
    let mut anomalies = Vec::new();
    for line in lines {
        let Event::Poll { found, .. } = &line.event else { continue };
        for found in found {
            for value in found.records.iter().filter_map(|(_, value)| *value) {
                if requested.get(&value).is_some_and(|ns| line.ns < *ns) {
                    // Each value is reported once.
                    requested.remove(&value);
                    let message = format!(
                        "process {} read {} before its transaction was committed",
                        line.process,
                        format_value(value)
                    );
                    anomalies.push(Anomaly::new(Kind::Uncommitted, &found.at, message));
                }
            }
        }
    }
    anomalies
}
