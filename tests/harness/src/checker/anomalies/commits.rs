//! Checks committed offsets. Each group and partition is a register whose values only
//! increase. A consumer that fetches the committed offset, or resumes reading there, finds at least
//! the highest offset that was acknowledged or found before. It finds at most the highest offset
//! that a commit requested.
//!
//! Values increase because members commit what they have read, and start to read at the committed
//! offset. The broker must reject a commit of a member that is no longer in the group, so that it
//! cannot reset the register either.

use std::collections::{BTreeMap, BTreeSet};

use crate::checker::anomaly::{Anomaly, Kind};
use crate::checker::event::{Event, Line, PartitionName};
use crate::checker::ledger::Ledger;

/// The committed offset of a group for a partition.
type Register = (String, PartitionName);

/// A value that a process found in a register, between two times.
struct Observation {
    register: Register,
    process: u32,
    /// The offset that was found; −1 if nothing is committed.
    offset: i64,
    /// The lowest committed offset that explains the observation. If a member resumed reading,
    /// there may be no record at the committed offset itself.
    offset_min: i64,
    since_ns: u64,
    until_ns: u64,
    /// Whether the value is inferred from where reading resumed. In that case, no committed offset
    /// looks like the start of the log.
    is_resumption: bool,
}

pub(in crate::checker) fn find(lines: &[Line], ledger: &Ledger) -> Vec<Anomaly> {
    let mut sent: BTreeMap<Register, Vec<(u64, i64)>> = BTreeMap::new();
    let mut acked: BTreeMap<Register, Vec<(u64, i64)>> = BTreeMap::new();
    for line in lines {
        match &line.event {
            Event::CommitSent { group, at, offset } => {
                sent.entry((group.clone(), at.clone())).or_default().push((line.ns, *offset));
            }
            Event::CommitAcked { group, at, offset } => {
                acked.entry((group.clone(), at.clone())).or_default().push((line.ns, *offset));
            }
            _ => {}
        }
    }
    let mut observations = observations(lines, ledger);
    observations.sort_by_key(|observation| observation.until_ns);
    // A value that was found once must remain, even if its commit was never acknowledged.
    for observation in &observations {
        if !observation.is_resumption || observation.offset_min > 0 {
            let known = acked.entry(observation.register.clone()).or_default();
            known.push((observation.until_ns, observation.offset_min));
        }
    }
    let acked: BTreeMap<_, _> =
        acked.into_iter().map(|(at, known)| (at, Rising::of(known))).collect();
    let sent: BTreeMap<_, _> =
        sent.into_iter().map(|(at, known)| (at, Rising::of(known))).collect();
    let mut anomalies = Vec::new();
    for observation in &observations {
        let Observation {
            register,
            process,
            offset,
            offset_min,
            since_ns,
            until_ns,
            is_resumption,
        } = observation;
        let (group, at) = register;
        let least = acked.get(register).and_then(|known| known.before(*since_ns)).unwrap_or(-1);
        // A consumer that finds no committed offset starts at the beginning of the log.
        let none = if *is_resumption { 0 } else { -1 };
        let most = sent.get(register).and_then(|known| known.before(*until_ns)).unwrap_or(-1);
        let what = if *is_resumption { "went on at" } else { "found" };
        let what = format!("process {process} of group {group} {what} {offset}");
        if *offset < least {
            let message = format!("{what}, although {least} had been committed");
            anomalies.push(Anomaly::new(Kind::CommitBack, at, message));
        } else if *offset_min > most.max(none) {
            let message = format!("{what}, at most {most} had been sent");
            anomalies.push(Anomaly::new(Kind::CommitInvented, at, message));
        }
    }
    anomalies
}

/// The offset after the last known record below `offset`, or 0 if there is none.
fn end_of_previous_record(at: &PartitionName, offset: i64, ledger: &Ledger) -> i64 {
    let order = ledger.logs.get(at).map(|log| log.order.as_slice()).unwrap_or_default();
    let below = order.partition_point(|known| *known < offset);
    below.checked_sub(1).map_or(0, |index| order[index] + 1)
}

/// Values by time. Each entry has the highest value so far.
struct Rising(Vec<(u64, i64)>);

impl Rising {
    fn of(mut values: Vec<(u64, i64)>) -> Self {
        values.sort_unstable();
        let mut highest = i64::MIN;
        for (_, value) in &mut values {
            highest = highest.max(*value);
            *value = highest;
        }
        Self(values)
    }

    /// The highest value before a time.
    fn before(&self, ns: u64) -> Option<i64> {
        let count = self.0.partition_point(|(at, _)| *at < ns);
        count.checked_sub(1).map(|index| self.0[index].1)
    }
}

fn observations(lines: &[Line], ledger: &Ledger) -> Vec<Observation> {
    let mut found = Vec::new();
    let mut group_of: BTreeMap<u32, &str> = BTreeMap::new();
    // For each partition that a member was assigned: the earliest time at which it may have fetched
    // the committed offset.
    let mut due: BTreeMap<(u32, &PartitionName), u64> = BTreeMap::new();
    let mut last_ns: BTreeMap<u32, u64> = BTreeMap::new();
    for line in lines {
        let process = line.process;
        match &line.event {
            Event::CommitFetched { group, at, offset, since_ns } => found.push(Observation {
                register: (group.clone(), at.clone()),
                process,
                offset: *offset,
                offset_min: *offset,
                since_ns: *since_ns,
                until_ns: line.ns,
                is_resumption: false,
            }),
            Event::Subscribe { group } => {
                group_of.insert(process, group);
            }
            Event::Assigned { partitions } => {
                let since = last_ns.get(&process).copied().unwrap_or(line.ns);
                due.extend(partitions.iter().map(|at| ((process, at), since)));
            }
            Event::Revoked { partitions } => {
                let lost: BTreeSet<&PartitionName> = partitions.iter().collect();
                due.retain(|(of, at), _| *of != process || !lost.contains(at));
            }
            Event::Poll { found: partitions, .. } => {
                for partition in partitions {
                    let first = partition.records.first().map(|(offset, _)| *offset);
                    let begun = first.zip(due.remove(&(process, &partition.at)));
                    let Some((offset, since_ns)) = begun else { continue };
                    let Some(group) = group_of.get(&process) else { continue };
                    found.push(Observation {
                        register: ((*group).to_owned(), partition.at.clone()),
                        process,
                        offset,
                        offset_min: end_of_previous_record(&partition.at, offset, ledger),
                        since_ns,
                        until_ns: line.ns,
                        is_resumption: true,
                    });
                }
            }
            _ => {}
        }
        // The fetch happened after the last time that the member processed group events. Only later
        // events limit its time.
        if matches!(line.event, Event::Poll { .. } | Event::Open { .. } | Event::Subscribe { .. }) {
            last_ns.insert(process, line.ns);
        }
    }
    found
}
