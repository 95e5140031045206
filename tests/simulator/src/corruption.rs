//! Silent disk corruption: a bit is flipped, or a write is lost or goes to the wrong place.
//!
//! Only one log is corrupt at a time, and all other replicas must be complete, because no broker
//! can repair the corruption of the last good copy. Until the log is repaired, the only other
//! faults are a crash of that process or machine.

use varve_broker::simulation::SimulatedBroker;
use varve_protocol::vocabulary::TopicIdPartition;
use varve_storage::{Disk, DiskFault};

use super::corrupt_log::CorruptLog;
use super::coverage::Branch;
use super::invariants::{CheckResult, violated};
use super::world::{Event, FaultStep, World, index_of};

const CHECK_INTERVAL_US: u64 = 100_000;
/// How long a fault waits for a healthy cluster, and how often.
const WAIT_US: u64 = 20_000;
const WAITS_MAX: u32 = 100;
/// After this many checks, no part of the file is in the page cache.
const CHECKS_CACHED: u64 = 20;
/// From then on, every tenth check reads the whole log.
const CHECKS_APART: u64 = 10;
/// The number of sectors in the header page of a segment.
const HEADER_SECTORS: u64 = 8;
/// The limit from the check that finds the corruption until the log is repaired.
const REPAIR_US_MAX: u64 = 60_000_000;

impl World {
    /// Corrupts a log, as soon as other replicas have a good copy.
    pub(super) fn inject_disk_fault_when_healthy(&mut self, index: usize, waited: u32) {
        if self.corrupt_log.is_some() || self.is_healed {
            return;
        }
        let tps = self.clients.tps();
        let tp = tps.iter().copied().find(|tp| self.is_held_by_all(*tp, index));
        match tp.filter(|_| self.is_healthy()) {
            Some(tp) => self.inject_fault(index, tp),
            None if waited < WAITS_MAX => {
                self.after(WAIT_US, Event::FaultStep(FaultStep::DiskFault(index, waited + 1)));
            }
            None => {}
        }
    }

    fn inject_fault(&mut self, index: usize, tp: TopicIdPartition) {
        let machine = &self.machines[index];
        let dir = format!("p/{:032x}-{}", tp.topic_id.0, tp.partition.0);
        let entries = machine.disk.list(&dir).expect("a replica has a directory");
        let names = entries.iter().filter_map(|entry| entry.name.strip_suffix(".log"));
        let segments: Vec<(String, i64)> = names
            .filter_map(|name| Some((format!("{dir}/{name}.log"), name.parse().ok()?)))
            .collect();
        // No replica could read what a leader, or a future leader, appends after the corruption.
        let partition = self.invariants.newest.image.partition(&tp);
        let may_lead = partition.is_none_or(|partition| {
            partition.leader == Some(machine.id) || partition.replicas.first() == Some(&machine.id)
        });
        let last = segments.iter().map(|(_, base)| *base).max();
        // Deleted records are not read either, unless a crash undoes the deletion.
        let start = self.invariants.replicas.get(tp, machine.id).map_or(0, |log| log.start);
        let may_be_corrupt =
            |(_, base): &&(_, i64)| *base >= start && (!may_lead || Some(*base) != last);
        let segments: Vec<_> = segments.iter().filter(may_be_corrupt).collect();
        if segments.is_empty() {
            return;
        }
        let (path, _) = segments[self.random.index(segments.len())];
        let sectors = machine.disk.synced_sectors(path);
        if sectors.is_empty() {
            return;
        }
        let sector = sectors[self.random.index(sectors.len())];
        let other = sectors[self.random.index(sectors.len())];
        let fault = match self.random.index(3) {
            0 => DiskFault::LostWrite { sector },
            1 if other != sector => DiskFault::MisplacedWrite { from: other, to: sector },
            _ => DiskFault::FlippedBit { sector, bit: self.random.draw() },
        };
        let is_seen = self.random.one_in(2);
        machine.disk.inject_fault(path, fault, is_seen);
        let id = machine.id;
        self.trace.line(self.now_us, format_args!("{id}'s disk: {fault:?} in {path}, {is_seen}"));
        self.trace.note(&[sector, u64::from(is_seen)]);
        self.coverage.hit(Branch::CorruptLog);
        self.invariants.replicas.on_disk_fault(tp, id);
        self.machines[index].has_disk_fault = true;
        let since_us = self.now_us;
        let place = (path.clone(), sector);
        self.corrupt_log = Some(CorruptLog {
            machine: index,
            tp,
            dir,
            place,
            since_us,
            checks: 0,
            uncached_in: None,
            has_left_isr: false,
        });
        self.after(CHECK_INTERVAL_US, Event::CheckRepair);
    }

    pub(super) fn check_repair(&mut self) -> CheckResult {
        let Some(mut corrupt_log) = self.corrupt_log.take() else { return Ok(()) };
        let CorruptLog { machine: index, tp, since_us, .. } = corrupt_log;
        corrupt_log.checks += 1;
        let machine = &self.machines[index];
        let id = machine.id;
        // The header of a segment is read only at a start.
        let is_header = corrupt_log.place.1 < HEADER_SECTORS;
        let run = machine.run;
        let reads =
            corrupt_log.checks >= CHECKS_CACHED && corrupt_log.checks.is_multiple_of(CHECKS_APART);
        if reads && let Ok(entries) = machine.disk.list(&corrupt_log.dir) {
            for entry in entries.iter().filter(|entry| entry.name.ends_with(".log")) {
                machine.disk.evict(&format!("{}/{}", corrupt_log.dir, entry.name));
            }
            let is_first = corrupt_log.uncached_in.is_none();
            corrupt_log.uncached_in.get_or_insert(run);
            if is_first && is_header {
                self.corrupt_log = Some(corrupt_log);
                self.after(CHECK_INTERVAL_US, Event::CheckRepair);
                self.lose_power(index);
                return Ok(());
            }
        }
        let machine = &self.machines[index];
        let is_checked = !is_header || corrupt_log.uncached_in.is_some_and(|before| before < run);
        let newest = &self.invariants.newest;
        if !corrupt_log.has_left_isr && !newest.holds(tp, id) {
            corrupt_log.has_left_isr = true;
            self.coverage.hit(Branch::CorruptReplicaWithdrew);
        }
        // The replica may have been moved in the meantime.
        let is_gone = |broker: &SimulatedBroker| {
            let is_current = broker.is_serving() && newest.index == broker.metadata_version();
            is_current && broker.replica(&tp).is_none()
        };
        let is_whole = |broker: &SimulatedBroker| {
            let view = broker.replica(&tp);
            view.is_some_and(|view| broker.records(&tp, view.log.0).is_some())
        };
        let broker = machine.broker.as_ref();
        let is_synced = machine.disk.is_synced(&corrupt_log.place.0, corrupt_log.place.1);
        let was_read = reads && corrupt_log.checks > CHECKS_CACHED && is_synced && is_checked;
        if broker.is_some_and(is_gone) || (was_read && broker.is_some_and(is_whole)) {
            self.coverage.hit(Branch::CorruptionRepaired);
            self.trace.line(self.now_us, format_args!("{id}'s {tp} is repaired"));
            self.invariants.replicas.on_repaired(tp, id);
            self.machines[index].has_disk_fault = false;
            return Ok(());
        }
        let scrub_us = self.profile.scrub_ms.unsigned_abs() * 1_000;
        if self.now_us - since_us > 2 * scrub_us + REPAIR_US_MAX {
            let view = self.machines[index].broker.as_ref().and_then(|broker| broker.replica(&tp));
            let what =
                format!("{tp} on {id}, {} s later: {view:?}", (self.now_us - since_us) / 1_000_000);
            return violated("corrupt logs are repaired from another replica", what);
        }
        self.corrupt_log = Some(corrupt_log);
        self.after(CHECK_INTERVAL_US, Event::CheckRepair);
        Ok(())
    }

    /// Whether all brokers run, reach each other, and have working disks.
    fn is_healthy(&self) -> bool {
        let now_us = self.now_us;
        self.network.is_flowing()
            && self.machines.iter().all(|machine| {
                let runs = machine.broker.as_ref().is_some_and(SimulatedBroker::is_serving);
                runs && machine.paused_until_us <= now_us
                    && machine.slow_until_us <= now_us
                    && !machine.has_failed
                    && machine.disk.is_healthy()
            })
    }

    /// Whether all replicas of a partition, including that of this machine, are in sync and equal.
    fn is_held_by_all(&self, tp: TopicIdPartition, index: usize) -> bool {
        let Some(partition) = self.invariants.newest.image.partition(&tp) else { return false };
        let id = self.machines[index].id;
        let Some(own) = self.invariants.replicas.get(tp, id) else { return false };
        let (start, end) = (own.start, own.end());
        let is_whole = |other| {
            let log = self.invariants.replicas.get(tp, other);
            log.is_some_and(|log| (log.start, log.end(), log.durable) == (start, end, end))
        };
        let holds =
            |other: &_| self.machines[index_of(*other)].broker.is_some() && is_whole(*other);
        end > 0
            && partition.replicas.len() > 1
            && partition.isr.len() == partition.replicas.len()
            && partition.replicas.contains(&id)
            && !partition.is_reassigning()
            && partition.replicas.iter().all(holds)
    }
}
