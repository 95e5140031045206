//! Records that must not exist. Either no client sent them to this partition before they were read,
//! or their producer received an error which says that they were not written (Jepsen's
//! aborted read, G1a).

use std::collections::BTreeSet;

use crate::checker::anomaly::{Anomaly, Kind};
use crate::checker::event::{Event, Line, PartitionName};
use crate::checker::ledger::{Content, Ledger, WriteOutcome, format_value};

pub(in crate::checker) fn find(lines: &[Line], ledger: &Ledger) -> Vec<Anomaly> {
    let mut found = Vec::new();
    let mut reported: BTreeSet<(&PartitionName, i64, Content)> = BTreeSet::new();
    for line in lines {
        let Event::Poll { found: partitions, .. } = &line.event else { continue };
        for partition in partitions {
            for (offset, content) in &partition.records {
                if let Some((kind, message)) =
                    check_record(&partition.at, *offset, *content, line, ledger)
                    && reported.insert((&partition.at, *offset, *content))
                {
                    found.push(Anomaly::new(kind, &partition.at, message));
                }
            }
        }
    }
    found
}

/// What is wrong with one record of a poll.
fn check_record(
    at: &PartitionName,
    offset: i64,
    content: Content,
    line: &Line,
    ledger: &Ledger,
) -> Option<(Kind, String)> {
    let process = line.process;
    let Some(value) = content else {
        let message = format!("process {process} read something at {offset} that no client wrote");
        return Some((Kind::Phantom, message));
    };
    let what = format!("process {process} read {} at {offset}", format_value(value));
    let Some(sent) = ledger.sent.get(&value) else {
        return Some((Kind::Phantom, format!("{what}, which no client sent")));
    };
    if sent.at != *at {
        return Some((Kind::Phantom, format!("{what}, which was sent to {}", sent.at)));
    }
    if sent.ns > line.ns {
        return Some((Kind::Phantom, format!("{what}, before it was sent")));
    }
    if sent.outcome == WriteOutcome::Failed {
        return Some((Kind::Aborted, format!("{what}, although its write had failed")));
    }
    None
}
