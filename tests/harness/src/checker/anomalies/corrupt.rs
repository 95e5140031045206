//! Corruption that clients detected: a wrong checksum, or a batch that cannot be read.

use crate::checker::anomaly::{Anomaly, Kind};
use crate::checker::event::{Event, Line};

pub(in crate::checker) fn find(lines: &[Line]) -> Vec<Anomaly> {
    let reported = lines.iter().filter_map(|line| match &line.event {
        Event::Corrupt { at, error } => Some(Anomaly {
            kind: Kind::Corrupt,
            at: at.clone(),
            message: format!("process {}: {error}", line.process),
        }),
        _ => None,
    });
    reported.collect()
}
