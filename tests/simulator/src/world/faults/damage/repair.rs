//! Decides when a damaged disk is repaired, so that another one may be damaged.
//!
//! The simulator does not trust the broker's own view. A disk is repaired when a broker that has
//! read it from the start, without a page cache, is in sync and can read all its logs.

use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};
use varve_test::coverage::Branch;
use varve_test::process::Process;

use crate::world::{Event, World};

const CHECK_INTERVAL_US: u64 = 100_000;

impl World {
    pub(super) fn schedule_repair_check(&mut self, index: usize) {
        self.after(CHECK_INTERVAL_US, Event::CheckRepair(index));
    }

    pub(crate) fn check_repair(&mut self, index: usize) {
        if self.damages.has_lost_metadata() {
            return;
        }
        self.note_exposure();
        let (damage, machine) = (&self.damages.disks[&index], &self.machines[index]);
        let is_restarted = machine.run > damage.run;
        let is_due = is_restarted || self.now_us >= damage.cached_until_us;
        if !is_due || self.why_not_repaired(index).is_some() {
            return self.schedule_repair_check(index);
        }
        if !is_restarted {
            self.coverage.hit(Branch::RepairedWhileRunning);
            self.crash(index);
            return self.schedule_repair_check(index);
        }
        self.coverage.hit(Branch::DamageRepaired);
        self.trace.line(self.now_us, format_args!("REPAIRED {}", machine.id));
        self.invariants.on_repaired(machine.id);
        self.damages.disks.remove(&index);
        if self.damages.disks.is_empty() {
            self.damages.is_exposed = false;
            self.damages.exposed.clear();
            self.schedule_next_damage(0);
        }
    }

    /// Returns a disk that is not repaired yet, with the reason.
    pub(crate) fn unrepaired_disk(&self) -> Option<String> {
        let index = *self.damages.disks.keys().next()?;
        let why = self.why_not_repaired(index).unwrap_or_else(|| "it must restart".to_owned());
        Some(format!("the disk of {} is not repaired: {why}", self.machines[index].id))
    }

    /// Drops the page cache of a machine, and returns what its broker lacks.
    fn why_not_repaired(&self, index: usize) -> Option<String> {
        let machine = &self.machines[index];
        machine.disk.evict_all();
        let broker = machine.broker.as_ref().filter(|_| !machine.has_failed);
        let Some(broker) = broker.filter(|broker| broker.is_serving()) else {
            return Some("the broker does not serve".to_owned());
        };
        let metadata = broker.metadata();
        if metadata.published < self.invariants.newest.index || metadata.status.is_catching_up {
            return Some(format!("its metadata is behind: {:?}", metadata.status));
        }
        let tps = self.clients.all_partitions();
        tps.iter().find_map(|tp| self.why_incomplete(machine.id, broker, tp))
    }

    fn why_incomplete(
        &self,
        id: BrokerId,
        broker: &Process,
        tp: &TopicIdPartition,
    ) -> Option<String> {
        let partition = self.invariants.newest.image.partition(tp)?;
        if !partition.replicas.contains(&id) {
            return None;
        }
        let Some(view) = broker.replica(tp).filter(|_| partition.isr.contains(&id)) else {
            return Some(format!("{tp} is not in sync: {partition:?}, {:?}", broker.replica(tp)));
        };
        let is_whole = view.doubt.is_none() && broker.records(tp, view.log.0).is_some();
        (!is_whole).then(|| format!("{tp} is in doubt or cannot be read: {view:?}"))
    }
}
