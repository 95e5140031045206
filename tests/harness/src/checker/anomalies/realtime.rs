//! Order in real time: a record that is sent after another one was acknowledged, or read by
//! any client, must come after it in the log.

use std::collections::BTreeMap;

use crate::checker::anomaly::{Anomaly, Kind};
use crate::checker::event::{Event, Line, PartitionName};
use crate::checker::ledger::{Ledger, format_value};

pub(in crate::checker) fn find(lines: &[Line], ledger: &Ledger) -> Vec<Anomaly> {
    let mut by_time: Vec<&Line> = lines.iter().collect();
    // Among events with the same time, a send comes first, because it may not depend on the others.
    by_time.sort_by_key(|line| match line.event {
        Event::Send { since_ns, .. } => (since_ns.unwrap_or(line.ns), false, line.n),
        _ => (line.ns, true, line.n),
    });
    let mut known: BTreeMap<&PartitionName, i64> = BTreeMap::new();
    let mut anomalies = Vec::new();
    for line in by_time {
        match &line.event {
            Event::Send { at, value, .. } => {
                let Some(log) = ledger.logs.get(at) else { continue };
                let Some(offset) = log.position(*value).map(|position| log.order[position]) else {
                    continue;
                };
                if let Some(known) = known.get(at).filter(|known| offset <= **known) {
                    let message = format!(
                        "{} stands at {offset}, although {known} was known when it was sent",
                        format_value(*value)
                    );
                    anomalies.push(Anomaly::new(Kind::Earlier, at, message));
                }
            }
            Event::Acked { value, offset: Some(offset) } => {
                if let Some(sent) = ledger.sent.get(value) {
                    let known = known.entry(&sent.at).or_insert(*offset);
                    *known = (*known).max(*offset);
                }
            }
            Event::Poll { found, .. } => {
                for found in found {
                    for (offset, _) in &found.records {
                        let known = known.entry(&found.at).or_insert(*offset);
                        *known = (*known).max(*offset);
                    }
                }
            }
            _ => {}
        }
    }
    anomalies
}
