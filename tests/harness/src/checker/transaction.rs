//! The transactions of a history. As in Jepsen's Kafka workload, a transaction is one operation of
//! a process: it consists of sends and polls, and has an outcome.

use std::collections::BTreeMap;

use crate::checker::event::{Event, Found, Line, TransactionOutcome};

/// A transaction, as its process recorded it.
#[derive(Clone, Debug, Default)]
pub(super) struct Transaction<'a> {
    /// The group whose offsets it commits.
    pub(super) group: Option<&'a str>,
    /// The values that it sent, with their offsets if they are known.
    pub(super) sends: Vec<(u64, Option<i64>)>,
    /// The records that it polled.
    pub(super) polls: Vec<&'a Found>,
    /// The outcome, as far as the process knows it.
    pub(super) outcome: TransactionOutcome,
    /// When the process requested the outcome. `None` if the transaction did not end.
    pub(super) requested_ns: Option<u64>,
    pub(super) ended_ns: Option<u64>,
}

impl Transaction<'_> {
    /// The values that it sent.
    pub(super) fn values(&self) -> impl Iterator<Item = u64> {
        self.sends.iter().map(|(value, _)| *value)
    }
}

/// The values that were acknowledged in transactions that their clients then aborted.
pub fn aborted_values(lines: &[Line]) -> Vec<u64> {
    let aborted = collect(lines).into_iter().filter(|it| it.outcome == TransactionOutcome::Aborted);
    aborted.flat_map(|it| it.sends).filter_map(|(value, offset)| offset.and(Some(value))).collect()
}

/// All transactions, in the order in which they began.
pub(super) fn collect(lines: &[Line]) -> Vec<Transaction<'_>> {
    let mut transactions: Vec<Transaction<'_>> = Vec::new();
    let mut open: BTreeMap<u32, usize> = BTreeMap::new();
    for line in lines {
        if let Event::BeginTransaction { group } = &line.event {
            open.insert(line.process, transactions.len());
            transactions.push(Transaction { group: group.as_deref(), ..Transaction::default() });
            continue;
        }
        let Some(index) = open.get(&line.process) else { continue };
        let transaction = &mut transactions[*index];
        match &line.event {
            Event::Send { value, .. } => transaction.sends.push((*value, None)),
            Event::Acked { value, offset } => {
                let sent = transaction.sends.iter_mut().find(|(sent, _)| sent == value);
                if let Some(sent) = sent {
                    sent.1 = *offset;
                }
            }
            // The transaction continues without this value.
            Event::Failed { value, .. } => transaction.sends.retain(|(sent, _)| sent != value),
            Event::Poll { found, .. } => transaction.polls.extend(found),
            Event::EndTransaction { since_ns, outcome } => {
                transaction.outcome = *outcome;
                transaction.requested_ns = Some(*since_ns);
                transaction.ended_ns = Some(line.ns);
                open.remove(&line.process);
            }
            _ => {}
        }
    }
    transactions
}
