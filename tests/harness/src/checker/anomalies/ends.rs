//! The end offset of a partition, as leaders report it. It never goes back, and it is
//! higher than every offset that was acknowledged before the request.

use std::collections::BTreeMap;

use crate::checker::anomaly::{Anomaly, Kind};
use crate::checker::event::{Event, Line, PartitionName};
use crate::checker::ledger::{Ledger, WriteOutcome};

pub(in crate::checker) fn find(lines: &[Line], ledger: &Ledger) -> Vec<Anomaly> {
    // End offsets that were known at a given time.
    let mut known: BTreeMap<&PartitionName, Vec<(u64, i64)>> = BTreeMap::new();
    for sent in ledger.sent.values() {
        if let (WriteOutcome::Acked(Some(offset)), Some(ns)) = (sent.outcome, sent.acked_ns) {
            known.entry(&sent.at).or_default().push((ns, offset + 1));
        }
    }
    for line in lines {
        match &line.event {
            Event::EndFetched { at, end, .. } => {
                known.entry(at).or_default().push((line.ns, *end));
            }
            Event::Poll { found, .. } => {
                for found in found {
                    let last = found.records.last().map(|(offset, _)| (line.ns, offset + 1));
                    known.entry(&found.at).or_default().extend(last);
                }
            }
            _ => {}
        }
    }
    for known in known.values_mut() {
        known.sort_unstable();
        let mut highest = 0;
        for (_, end) in known {
            highest = highest.max(*end);
            *end = highest;
        }
    }
    let mut anomalies = Vec::new();
    for line in lines {
        let Event::EndFetched { at, end, since_ns } = &line.event else { continue };
        let Some(known) = known.get(at) else { continue };
        let count = known.partition_point(|(ns, _)| ns < since_ns);
        let least = count.checked_sub(1).map_or(0, |index| known[index].1);
        if *end < least {
            let message =
                format!("process {} got the end {end} after {least} was known", line.process);
            anomalies.push(Anomaly::new(Kind::EndBack, at, message));
        }
    }
    anomalies
}
