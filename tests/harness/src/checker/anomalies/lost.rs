//! Lost writes, in the definition of Jepsen's Kafka workload: an acknowledged value that no
//! poll ever returned, although a poll returned a value at the same or a later position.
//!
//! If a value was seen at several positions, the check uses the last one for the value that may be
//! lost, and the first one for the values that were read. This avoids false reports.

use std::collections::HashMap;

use crate::checker::anomaly::{Anomaly, Kind};
use crate::checker::ledger::{Ledger, format_value};

pub(in crate::checker) fn find(ledger: &Ledger) -> Vec<Anomaly> {
    let mut found = Vec::new();
    for (at, log) in &ledger.logs {
        let firsts = log.read.iter().filter_map(|value| log.position(*value));
        let Some(bound) = firsts.max() else { continue };
        let mut last: HashMap<u64, usize> = HashMap::new();
        for (value, positions) in &log.positions {
            last.extend(positions.last().map(|position| (*value, *position)));
        }
        for value in ledger.acknowledged(at) {
            let Some(&position) = last.get(&value) else { continue };
            if position <= bound && !log.read.contains(&value) {
                let message = format!(
                    "{} was acknowledged at {} and never read; reads got as far as {}",
                    format_value(value),
                    log.order[position],
                    log.order[bound],
                );
                found.push(Anomaly::new(Kind::Lost, at, message));
            }
        }
    }
    found
}
