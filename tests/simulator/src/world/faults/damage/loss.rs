//! The losses that no design can prevent, and what must hold after them.
//!
//! A topic tolerates one damaged disk less than its `min.insync.replicas`, and the quorum tolerates
//! a minority. A violation is excused in only two cases:
//!
//! - More disks are damaged than that, and no intact disk is sure to have everything.
//! - A disk has returned to an earlier state without a trace, and no broker that has the newer
//!   records or entries can be reached.
//!
//! The history of that partition then has two branches, so its invariants end. Those of the others continue, unless
//! metadata is lost. Faults and clients end, and the brokers run for some more seconds.
//! They must not panic, their in-sync replicas must
//! agree, and they must keep the last copy of each record.

use varve_protocol::vocabulary::Acks;
use varve_protocol::vocabulary::{BrokerId, TimestampMs, TopicIdPartition};
use varve_test::coverage::Branch;
use varve_test::invariants::{
    CheckResult, Violation, is_about_lost_records, is_about_quorum, violated,
};
use varve_test::simulation::WALL_MS;

use super::Aftermath;
use crate::world::connections::Route;
use crate::world::workloads::operations::anonymous_batch;
use crate::world::{Event, World, index_of};

/// How long the brokers run after a loss.
const AFTERMATH_US: u64 = 8_000_000;
/// A broker that has been reachable for this time has told the others what it has.
const REACHABLE_US: u64 = 3_000_000;

impl World {
    /// Notes whether the damage exceeds what the cluster must survive. That stays so until all disks
    /// are repaired.
    pub(super) fn note_exposure(&mut self) {
        let is_damaged = |id: &BrokerId| self.damages.has(index_of(*id));
        let has_no_intact_candidate = |tp: &TopicIdPartition| {
            let partition = self.invariants.newest.image.partition(tp);
            partition.is_some_and(|it| it.isr.iter().chain(&it.elr).all(is_damaged))
        };
        let is_exposed = self.is_beyond_promise()
            && (self.is_quorum_exposed()
                || self.clients.all_partitions().iter().any(has_no_intact_candidate));
        self.damages.is_exposed |= is_exposed;
    }

    /// Whether more disks are damaged than the topics tolerate.
    pub(super) fn is_beyond_promise(&self) -> bool {
        self.damages.disks.len() >= self.profile.min_insync
    }

    /// Whether a majority of the voters has a damaged disk.
    fn is_quorum_exposed(&self) -> bool {
        let voters = usize::try_from(self.profile.voters).expect("voters are few");
        2 * self.damages.disks.range(..voters).count() > voters
    }

    /// Whether the cluster need not recover.
    pub(crate) fn may_stop(&self) -> bool {
        self.damages.is_exposed
    }

    /// Returns the violation, unless it shows a loss of metadata that no design can prevent.
    pub(crate) fn excuse_lost_metadata(&mut self, violation: Violation) -> CheckResult {
        self.note_exposure();
        let reason = self.why_metadata_is_lost().filter(|_| is_about_quorum(&violation));
        self.excuse(violation, reason)
    }

    /// Returns the violation, unless it shows a loss in this partition that no design can prevent.
    pub(crate) fn excuse_lost_records(
        &mut self,
        tp: TopicIdPartition,
        violation: Violation,
    ) -> CheckResult {
        self.note_exposure();
        let reason = self.why_records_are_lost(tp).filter(|_| is_about_lost_records(&violation));
        self.excuse(violation, reason)
    }

    fn excuse(&mut self, violation: Violation, reason: Option<Branch>) -> CheckResult {
        let Some(reason) = reason else { return Err(violation) };
        self.coverage.hit(reason);
        self.trace.line(self.now_us, format_args!("EXCUSED, {}: {violation:?}", reason.name()));
        let has_lost_metadata = is_about_quorum(&violation);
        if let Some(aftermath) = &mut self.damages.aftermath {
            aftermath.has_lost_metadata |= has_lost_metadata;
            return Ok(());
        }
        self.add_last_copies();
        let (until_us, has_writes) = (self.now_us + AFTERMATH_US, self.random.one_in(2));
        self.damages.aftermath = Some(Aftermath { until_us, has_writes, has_lost_metadata });
        self.after(0, Event::Heal);
        Ok(())
    }

    fn why_metadata_is_lost(&self) -> Option<Branch> {
        let disks = &self.damages.disks;
        // An operator who marks a majority of the voters as restored accepts their logs.
        if self.is_quorum_exposed() && disks.values().any(|damage| damage.is_marked) {
            return Some(Branch::LossBeyondPromise);
        }
        let mut outdated = disks.iter().filter(|(_, damage)| damage.outdated_quorum_copies >= 2);
        let (index, _) = outdated.next()?;
        let has_all = |id| self.invariants.has_all_metadata(id);
        let is_excused = disks.len() > 1 || !self.is_reachable_from(*index, has_all);
        is_excused.then_some(Branch::UnrecognisedCopy)
    }

    fn why_records_are_lost(&self, tp: TopicIdPartition) -> Option<Branch> {
        let leader = self.invariants.incomplete_leader(tp)?;
        // An old copy that is the only candidate gives way to any better log, also an incomplete one.
        let elr = self.invariants.newest.image.partition(&tp).into_iter().flat_map(|it| &it.elr);
        let hides = |it: &usize| self.damages.disks.get(it).is_some_and(|it| it.may_hide_records);
        let hidden = [leader].iter().chain(elr).copied().map(index_of).find(hides);
        // Two damaged candidates suffice for an election, unless both know of their damage.
        let has_accomplice = self.damages.disks.len() > 1
            && self.damages.disks.values().any(|it| !it.is_recognisable);
        if self.damages.is_exposed || has_accomplice {
            return Some(Branch::LossBeyondPromise);
        }
        let has_all = |id| self.invariants.has_all_records(tp, id);
        let is_excused = hidden.is_some_and(|index| !self.is_reachable_from(index, has_all));
        is_excused.then_some(Branch::UnrecognisedCopy)
    }

    /// Whether a broker with an intact disk that `has_all` has been reachable since the broker of
    /// the damaged disk started, or for [`REACHABLE_US`].
    fn is_reachable_from(&self, damaged: usize, has_all: impl Fn(BrokerId) -> bool) -> bool {
        let since_us = self.now_us.saturating_sub(REACHABLE_US);
        let since_us = since_us.max(self.machines[damaged].started_us);
        let is_connected =
            self.simulation.stalled_links().is_empty() && self.damages.disconnected_us < since_us;
        let intact = self.machines.iter().filter(|one| !self.damages.has(index_of(one.id)));
        let mut reachable = intact.filter(|machine| machine.has_worked_since(since_us));
        is_connected && reachable.any(|machine| has_all(machine.id))
    }

    /// Takes the place of the check for a stable cluster after a loss. Returns whether the run has
    /// ended.
    pub(crate) fn check_aftermath(&mut self) -> Result<bool, Violation> {
        let Some(aftermath) = &self.damages.aftermath else { return Ok(false) };
        if self.now_us >= aftermath.until_us {
            if !aftermath.has_lost_metadata {
                self.clients.all_partitions().iter().try_for_each(|tp| self.compare_in_sync(tp))?;
            }
            self.check_last_copies()?;
            return Ok(true);
        }
        let has_writes = aftermath.has_writes;
        for tp in if has_writes { self.clients.tps() } else { Vec::new() } {
            let (index, batch) = (self.look_up(tp), anonymous_batch(100, TimestampMs(WALL_MS)));
            self.request(Route::to(index), &self.produce_request(tp, batch, Acks::All), |_, _| {
                Ok(())
            });
        }
        Ok(false)
    }

    /// Checks that the in-sync replicas have the same records, as far as they can read them.
    fn compare_in_sync(&self, tp: &TopicIdPartition) -> CheckResult {
        if self.invariants.compaction.is_compacted(*tp) {
            return Ok(());
        }
        let brokers = self.machines.iter().filter_map(|machine| machine.broker.as_ref());
        let newest = brokers.max_by_key(|broker| broker.metadata().status.applied);
        let image = newest.map(|broker| broker.metadata().image).unwrap_or_default();
        let Some(partition) = image.partition(tp) else { return Ok(()) };
        let in_sync = partition.isr.iter().filter_map(|id| {
            let broker = self.machines[index_of(*id)].broker.as_ref()?;
            let view = broker.replica(tp)?;
            let is_current = view.role.leader_epoch == partition.leader_epoch
                && (view.is_reconciled || view.isr.is_some());
            is_current.then_some((broker, view.log.0))
        });
        let in_sync: Vec<_> = in_sync.collect();
        let Some(start) = in_sync.iter().map(|(_, start)| *start).max() else { return Ok(()) };
        let mut logs: Vec<_> =
            in_sync.iter().map(|(broker, _)| broker.readable_records(tp, start).0).collect();
        logs.sort_by_key(|log| log.len());
        if logs.windows(2).all(|pair| pair[1].starts_with(&pair[0])) {
            return Ok(());
        }
        violated("in-sync replicas agree after a loss", format!("{tp}: {partition:?}"))
    }
}
