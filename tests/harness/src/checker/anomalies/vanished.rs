//! A record that a client has read must remain. A complete read of all partitions must
//! contain every value that an earlier poll returned, at the same offset, and every value that was
//! acknowledged.
//!
//! This is stronger than Jepsen's lost writes, where a value exists if any poll ever returned it.
//! It holds because varve returns only durable and replicated records to consumers, and because
//! nothing is deleted from the topics of a history.

use std::collections::{BTreeMap, HashSet};

use crate::checker::anomaly::{Anomaly, Kind};
use crate::checker::event::{Event, Line, PartitionName};
use crate::checker::ledger::{Ledger, WriteOutcome, format_value};

pub(in crate::checker) fn find(lines: &[Line], ledger: &Ledger) -> Vec<Anomaly> {
    let last = lines.iter().rposition(|line| matches!(line.event, Event::Drained { .. }));
    let Some(last) = last else { return Vec::new() };
    let reader = lines[last].process;
    let mut whole: HashSet<(&PartitionName, i64, u64)> = HashSet::new();
    let mut given: BTreeMap<(&PartitionName, i64, u64), u32> = BTreeMap::new();
    for line in &lines[..last] {
        let Event::Poll { found, .. } = &line.event else { continue };
        for found in found {
            for (offset, value) in &found.records {
                let Some(value) = value else { continue };
                if line.process == reader {
                    whole.insert((&found.at, *offset, *value));
                } else {
                    given.insert((&found.at, *offset, *value), line.process);
                }
            }
        }
    }
    let mut found = Vec::new();
    for ((at, offset, value), process) in given {
        if !whole.contains(&(at, offset, value)) {
            let message = format!(
                "{} was given to process {process} at {offset}, and is not there in the end",
                format_value(value)
            );
            found.push(Anomaly::new(Kind::Vanished, at, message));
        }
    }
    for (value, sent) in &ledger.sent {
        let WriteOutcome::Acked(Some(offset)) = sent.outcome else { continue };
        let is_before = sent.acked_ns.is_some_and(|ns| ns <= lines[last].ns);
        if is_before && !whole.contains(&(&sent.at, offset, *value)) {
            let message = format!(
                "{} was acknowledged at {offset}, and is not there in the end",
                format_value(*value)
            );
            found.push(Anomaly::new(Kind::Vanished, &sent.at, message));
        }
    }
    found
}
