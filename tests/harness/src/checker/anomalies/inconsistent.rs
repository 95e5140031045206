//! Offsets at which different values were seen, by acknowledgements or by polls.

use crate::checker::anomaly::{Anomaly, Kind};
use crate::checker::ledger::{Ledger, format_value};

pub(in crate::checker) fn find(ledger: &Ledger) -> Vec<Anomaly> {
    let mut found = Vec::new();
    for (at, log) in &ledger.logs {
        for (offset, contents) in log.offsets.iter().filter(|(_, contents)| contents.len() > 1) {
            let contents: Vec<String> = contents
                .iter()
                .map(|content| content.map_or_else(|| "something else".to_owned(), format_value))
                .collect();
            let message = format!("at {offset} there are {}", contents.join(" and "));
            found.push(Anomaly::new(Kind::Inconsistent, at, message));
        }
    }
    found
}
