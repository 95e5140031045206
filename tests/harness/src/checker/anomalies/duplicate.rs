//! Values that exist at more than one offset of their partition. All producers of a history
//! are idempotent and send each value once.

use crate::checker::anomaly::{Anomaly, Kind};
use crate::checker::ledger::{Ledger, format_value};

pub(in crate::checker) fn find(ledger: &Ledger) -> Vec<Anomaly> {
    let mut found = Vec::new();
    for (at, log) in &ledger.logs {
        let mut twice: Vec<_> =
            log.positions.iter().filter(|(_, positions)| positions.len() > 1).collect();
        twice.sort();
        for (value, positions) in twice {
            let offsets: Vec<String> =
                positions.iter().map(|position| log.order[*position].to_string()).collect();
            let message = format!("{} stands at {}", format_value(*value), offsets.join(" and "));
            found.push(Anomaly::new(Kind::Duplicate, at, message));
        }
    }
    found
}
