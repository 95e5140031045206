//! Values that were acknowledged before the last complete read of all partitions, and that no poll
//! ever returned.

use crate::checker::anomaly::{Anomaly, Kind};
use crate::checker::event::{Event, Line};
use crate::checker::ledger::{Ledger, format_value};

pub(in crate::checker) fn find(lines: &[Line], ledger: &Ledger) -> Vec<Anomaly> {
    let drained = lines.iter().rev().find(|line| matches!(line.event, Event::Drained { .. }));
    let Some(drained) = drained else { return Vec::new() };
    let mut found = Vec::new();
    for (value, sent) in &ledger.sent {
        if sent.acked_ns.is_none_or(|ns| ns > drained.ns) {
            continue;
        }
        if !ledger.is_read(*value) {
            let message = format!("{} was acknowledged and never read", format_value(*value));
            found.push(Anomaly::new(Kind::Unseen, &sent.at, message));
        }
    }
    found
}
