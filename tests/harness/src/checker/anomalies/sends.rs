//! The records of one producer in one partition must be in the order in which they were sent,
//! despite retries and leader changes.

use std::collections::BTreeMap;

use crate::checker::anomaly::{Anomaly, Kind};
use crate::checker::event::{Event, Line, PartitionName};
use crate::checker::ledger::{Ledger, format_value};

pub(in crate::checker) fn find(lines: &[Line], ledger: &Ledger) -> Vec<Anomaly> {
    let mut anomalies = Vec::new();
    let mut before: BTreeMap<(u32, &PartitionName), (usize, u64)> = BTreeMap::new();
    for line in lines {
        let Event::Send { at, value, .. } = &line.event else { continue };
        // A value that never appeared has no position in the order.
        let position = ledger.logs.get(at).and_then(|log| log.position(*value));
        let Some(position) = position else { continue };
        if let Some((earlier, former)) = before.insert((line.process, at), (position, *value))
            && position < earlier
        {
            let message = format!(
                "{} precedes {}, which was sent first",
                format_value(*value),
                format_value(former)
            );
            anomalies.push(Anomaly::new(Kind::Reordered, at, message));
        }
    }
    anomalies
}
