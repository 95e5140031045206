//! The worst realtime lag (Jepsen's definition): the age of the state that a poll returned,
//! measured from the start of the poll.
//!
//! The lag of a reader starts when any client knew of the next offset, from an acknowledgement or a
//! poll. The lag is a measurement and not an anomaly, because there is no guaranteed bound during
//! faults.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use crate::checker::event::{Event, Line, PartitionName};
use crate::checker::ledger::Ledger;

/// The worst lag of any poll.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Lag {
    pub lag: Duration,
    pub at: PartitionName,
    /// The process that polled.
    pub process: u32,
    /// The position of the process: the last offset that it read.
    pub offset: i64,
}

pub(in crate::checker) fn worst(lines: &[Line], ledger: &Ledger) -> Option<Lag> {
    let mut known: BTreeMap<&PartitionName, BTreeMap<i64, u64>> = BTreeMap::new();
    let mut learn = |at, offset: i64, ns: u64| {
        let first = known.entry(at).or_default().entry(offset).or_insert(ns);
        *first = (*first).min(ns);
    };
    for line in lines {
        match &line.event {
            Event::Acked { value, offset: Some(offset) } => {
                // The values of a transaction can be read after its commit.
                let sent = ledger.sent.get(value);
                if let Some((sent, ns)) = sent.and_then(|sent| Some((sent, sent.acked_ns?))) {
                    learn(&sent.at, *offset, ns);
                }
            }
            Event::Poll { found, .. } => {
                for found in found {
                    for (offset, _) in &found.records {
                        learn(&found.at, *offset, line.ns);
                    }
                }
            }
            _ => {}
        }
    }
    let expired: BTreeMap<&PartitionName, Expiries> =
        known.into_iter().map(|(at, firsts)| (at, Expiries::of(firsts))).collect();
    let mut positions: BTreeMap<(u32, &PartitionName), i64> = BTreeMap::new();
    let mut worst: Option<Lag> = None;
    for line in lines {
        let process = line.process;
        match &line.event {
            // A process with transactions polls only now and then.
            Event::AssignFromStart { .. }
            | Event::Subscribe { .. }
            | Event::BeginTransaction { .. } => {
                positions.retain(|(of, _), _| *of != process);
            }
            Event::Assigned { partitions } | Event::Revoked { partitions } => {
                positions.retain(|(of, at), _| *of != process || !partitions.contains(at));
            }
            Event::Poll { since_ns, found } => {
                for (&(_, at), &offset) in positions.iter().filter(|((of, _), _)| *of == process) {
                    let since = expired.get(at).and_then(|expired| expired.since(offset));
                    let lag = since.map_or(0, |since| since_ns.saturating_sub(since));
                    if worst.as_ref().is_none_or(|worst| Duration::from_nanos(lag) > worst.lag) {
                        let (lag, at) = (Duration::from_nanos(lag), at.clone());
                        worst = Some(Lag { lag, at, process, offset });
                    }
                }
                for found in found {
                    if let Some((offset, _)) = found.records.last() {
                        positions.insert((process, &found.at), *offset);
                    }
                }
            }
            _ => {}
        }
    }
    worst
}

/// For each offset, the time from which it was no longer the last one.
struct Expiries(Vec<(i64, u64)>);

impl Expiries {
    fn of(firsts: BTreeMap<i64, u64>) -> Self {
        let mut expiries: Vec<(i64, u64)> = firsts.into_iter().collect();
        // Iterates from the end, because a client that knows a later offset also knows that this
        // one is not the last.
        let mut earliest = u64::MAX;
        for (_, ns) in expiries.iter_mut().rev() {
            earliest = earliest.min(*ns);
            *ns = earliest;
        }
        Self(expiries)
    }

    /// The time from which an offset above this one was known.
    fn since(&self, offset: i64) -> Option<u64> {
        let index = self.0.partition_point(|(known, _)| *known <= offset);
        self.0.get(index).map(|(_, ns)| *ns)
    }
}
