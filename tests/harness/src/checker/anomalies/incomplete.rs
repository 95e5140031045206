//! What is missing from a history whose clients must complete their work: acknowledgements, offsets,
//! and the records that a group never got to.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use crate::checker::anomaly::{Anomaly, Kind};
use crate::checker::event::{Event, Found, Line, PartitionName, TransactionOutcome};
use crate::checker::ledger::{Ledger, format_value};
use crate::checker::transaction::Transaction;

pub(in crate::checker) fn find(
    lines: &[Line],
    transactions: &[Transaction<'_>],
    ledger: &Ledger,
) -> Vec<Anomaly> {
    let transactional: HashSet<u64> = transactions.iter().flat_map(Transaction::values).collect();
    let mut anomalies = Vec::new();
    for (value, sent) in &ledger.sent {
        if sent.acked_ns.is_none() && !transactional.contains(value) {
            let message = format!("{} was never acknowledged", format_value(*value));
            anomalies.push(Anomaly::new(Kind::Unacknowledged, &sent.at, message));
        }
    }
    // Markers and aborted records have offsets too.
    let with_gaps: BTreeSet<&PartitionName> =
        transactional.iter().map(|value| &ledger.sent[value].at).collect();
    for (at, log) in ledger.logs.iter().filter(|(at, _)| !with_gaps.contains(at)) {
        if let Some((missing, _)) = (0..).zip(&log.order).find(|(due, offset)| due != *offset) {
            anomalies.push(Anomaly::new(Kind::OffsetGap, at, format!("no record at {missing}")));
        }
    }
    for (group, polls) in group_polls(lines, transactions, ledger) {
        anomalies.extend(unread(group, &polls, ledger));
    }
    anomalies
}

/// What the members of each group received, or processed in committed transactions.
fn group_polls<'a>(
    lines: &'a [Line],
    transactions: &[Transaction<'a>],
    ledger: &Ledger,
) -> BTreeMap<&'a str, Vec<&'a Found>> {
    let mut polls: BTreeMap<&str, Vec<&Found>> = BTreeMap::new();
    let mut group_of = BTreeMap::new();
    for line in lines {
        match (&line.event, group_of.get(&line.process)) {
            (Event::Subscribe { group }, _) => drop(group_of.insert(line.process, group.as_str())),
            (Event::Poll { found, .. }, Some(group)) => {
                polls.entry(group).or_default().extend(found)
            }
            _ => {}
        }
    }
    for transaction in transactions {
        if let Some(group) = transaction.group
            && ledger.outcome(transaction) == TransactionOutcome::Committed
        {
            polls.entry(group).or_default().extend(&transaction.polls);
        }
    }
    polls
}

/// The records that are not in `polls`, in all partitions of the topics that are.
fn unread(group: &str, polls: &[&Found], ledger: &Ledger) -> Vec<Anomaly> {
    let topics: BTreeSet<_> = polls.iter().map(|found| &found.at.topic).collect();
    let mut anomalies = Vec::new();
    for (at, log) in ledger.logs.iter().filter(|(at, _)| topics.contains(&at.topic)) {
        let records = polls.iter().filter(|found| found.at == *at).flat_map(|found| &found.records);
        let read: HashSet<i64> = records.map(|(offset, _)| *offset).collect();
        let mut missing = log.order.iter().filter(|offset| !read.contains(offset));
        if let Some(first) = missing.next() {
            let message = format!("group {group} missed {first} and {} more", missing.count());
            anomalies.push(Anomaly::new(Kind::Unread, at, message));
        }
    }
    anomalies
}
