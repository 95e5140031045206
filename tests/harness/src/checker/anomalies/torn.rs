//! Transactions of which readers received only a part, although they have read every partition to
//! its end after the transaction. If its process does not know the outcome, either all of its
//! values or none must appear.

use crate::checker::anomaly::{Anomaly, Kind};
use crate::checker::event::TransactionOutcome;
use crate::checker::ledger::{Ledger, format_value};
use crate::checker::transaction::Transaction;

pub(in crate::checker) fn find(transactions: &[Transaction<'_>], ledger: &Ledger) -> Vec<Anomaly> {
    let mut anomalies = Vec::new();
    for transaction in transactions {
        // Reads of aborted transactions are anomalies of another kind.
        if transaction.outcome == TransactionOutcome::Aborted
            || !ledger.is_before_complete_read(transaction)
        {
            continue;
        }
        let (read, missing): (Vec<u64>, Vec<u64>) =
            transaction.values().partition(|value| ledger.is_read(*value));
        let (Some(read), Some(first)) = (read.first(), missing.first()) else { continue };
        let message = format!(
            "{} was read, but {} other values of its transaction were not: {} is the first",
            format_value(*read),
            missing.len(),
            format_value(*first)
        );
        anomalies.push(Anomaly::new(Kind::Torn, &ledger.sent[first].at, message));
    }
    anomalies
}
