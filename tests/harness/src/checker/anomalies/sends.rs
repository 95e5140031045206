//! The records of one producer in one partition must be in the order in which they were sent (A9),
//! despite retries and leader changes.

use std::collections::BTreeMap;

use crate::checker::anomaly::{Anomaly, Kind};
use crate::checker::event::{At, Event, Line};
use crate::checker::ledger::{Ledger, format_value};

pub(in crate::checker) fn find(lines: &[Line], ledger: &Ledger) -> Vec<Anomaly> {
    let mut anomalies = Vec::new();
    let mut before: BTreeMap<(u32, &At), (usize, u64)> = BTreeMap::new();
    for line in lines {
        let Event::Send { at, value, .. } = &line.event else { continue };
        // A value that never appeared has no position in the order.
        let place = ledger.logs.get(at).and_then(|log| log.place(*value));
        let Some(place) = place else { continue };
        if let Some((earlier, former)) = before.insert((line.process, at), (place, *value))
            && place < earlier
        {
            let words = format!(
                "{} precedes {}, which was sent first",
                format_value(*value),
                format_value(former)
            );
            anomalies.push(Anomaly::new(Kind::Reordered, at, words));
        }
    }
    anomalies
}
