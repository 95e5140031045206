//! The losses that no design can prevent, and what must hold after them.
//!
//! A topic tolerates one damaged disk less than its `min.insync.replicas`, and the quorum tolerates
//! a minority. A violation is excused in only two cases:
//!
//! - More disks are damaged than that, and no intact disk is sure to have everything.
//! - A disk has returned to an earlier state without a trace, and no broker that has the newer
//!   records or entries can be reached. A replaced process that continues has such a disk.
//!
//! The history of that partition then has two branches, so the checks that rest on it end. The faults end too. All
//! clients and all other checks continue, the cluster must recover, and it must keep the last copy of each record.
//! After a loss of metadata, only that last check remains, and brokers must not panic.

use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};
use varve_test::coverage::Branch;
use varve_test::invariants::{
    CheckResult, Violation, is_about_lost_records, is_about_quorum, violated,
};

use crate::world::{Event, World, index_of};

/// How long the brokers run after a loss of metadata.
const AFTERMATH_US: u64 = 8_000_000;
/// A broker that has been reachable for this time has told the others what it has.
const REACHABLE_US: u64 = 3_000_000;

impl World {
    /// Notes whether the damage exceeds what the cluster must survive. That stays so until all disks
    /// are repaired.
    pub(crate) fn note_exposure(&mut self) {
        if !self.is_beyond_promise() {
            return;
        }
        let is_damaged = |id: &BrokerId| self.damages.has(index_of(*id));
        let has_no_intact_candidate = |tp: &TopicIdPartition| {
            let partition = self.invariants.newest.image.partition(tp);
            partition.is_some_and(|it| it.isr.iter().chain(&it.elr).all(is_damaged))
        };
        let mut exposed = self.clients.all_partitions();
        exposed.retain(has_no_intact_candidate);
        self.damages.is_exposed |= self.is_quorum_exposed() || !exposed.is_empty();
        self.damages.exposed.extend(exposed);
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
        self.excuse(violation, reason)?;
        self.damages.metadata_lost_us = Some(self.now_us);
        Ok(())
    }

    /// Returns the violation, unless it shows a loss in this partition that no design can prevent.
    pub(crate) fn excuse_lost_records(
        &mut self,
        tp: TopicIdPartition,
        violation: Violation,
    ) -> CheckResult {
        self.note_exposure();
        let reason = self.why_records_are_lost(tp).filter(|_| is_about_lost_records(&violation));
        self.excuse(violation, reason)?;
        self.damages.has_lost_records = true;
        if let Some(topic) = self.invariants.newest.image.stored_topic(tp.topic_id) {
            self.features.on_lost(&topic.name);
        }
        Ok(())
    }

    /// Whether a partition that transactions or their offsets need has had an excused loss.
    pub(crate) fn has_lost_transactions(&self) -> bool {
        let administrator = &self.clients.administrator;
        let all = [
            &administrator.transaction_partitions,
            &administrator.coordinator_partitions,
            &administrator.group_partitions,
        ];
        all.into_iter().flatten().any(|tp| !self.invariants.has_history(*tp))
    }

    /// The end of the committed records. After a loss, only the leader shows it.
    pub(crate) fn committed_end(&self, tp: TopicIdPartition) -> i64 {
        if self.invariants.has_history(tp) {
            return self.invariants.committed.end(tp);
        }
        let leader =
            self.invariants.newest.image.partition(&tp).and_then(|partition| partition.leader);
        let view = leader.and_then(|id| self.machines[index_of(id)].broker.as_ref()?.replica(&tp));
        view.map_or(0, |view| view.positions.high_watermark.0)
    }

    fn excuse(&mut self, violation: Violation, reason: Option<Branch>) -> CheckResult {
        let Some(reason) = reason else { return Err(violation) };
        self.coverage.hit(reason);
        self.trace.line(self.now_us, format_args!("EXCUSED, {}: {violation:?}", reason.name()));
        if !self.damages.has_lost() {
            self.add_last_copies();
            self.after(0, Event::Heal);
        }
        Ok(())
    }

    fn why_metadata_is_lost(&self) -> Option<Branch> {
        let disks = &self.damages.disks;
        // An operator who marks a majority of the voters as restored accepts their logs.
        if self.is_quorum_exposed() && disks.values().any(|damage| damage.is_marked) {
            return Some(Branch::LossBeyondPromise);
        }
        let mut outdated = disks.iter().filter(|(_, damage)| damage.outdated_quorum_copies >= 2);
        let started_us = outdated.next().map(|(index, _)| self.machines[*index].started_us);
        let continued_us = self.damages.replaced.and_then(|replaced| replaced.continued_us);
        let returned_us = started_us.or(continued_us)?;
        let has_all = |id| self.invariants.has_all_metadata(id);
        let has_accomplice = started_us.is_some() && disks.len() > 1;
        let is_excused = has_accomplice || !self.is_reachable_since(returned_us, has_all);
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
        if self.damages.exposed.contains(&tp) || has_accomplice {
            return Some(Branch::LossBeyondPromise);
        }
        let has_all = |id| self.invariants.has_all_records(tp, id);
        let is_excused = hidden.is_some_and(|index| {
            !self.is_reachable_since(self.machines[index].started_us, has_all)
        });
        is_excused.then_some(Branch::UnrecognisedCopy)
    }

    /// Whether a broker with an intact disk that `has_all` has been reachable since an old disk has
    /// returned, or for [`REACHABLE_US`].
    fn is_reachable_since(&self, returned_us: u64, has_all: impl Fn(BrokerId) -> bool) -> bool {
        let since_us = self.now_us.saturating_sub(REACHABLE_US).max(returned_us);
        let is_connected =
            self.simulation.stalled_links().is_empty() && self.damages.disconnected_us < since_us;
        let intact = self.machines.iter().filter(|one| !self.damages.has(index_of(one.id)));
        let mut reachable = intact.filter(|machine| machine.has_worked_since(since_us));
        is_connected && reachable.any(|machine| has_all(machine.id))
    }

    /// Whether the brokers have run long enough after a loss of metadata.
    pub(crate) fn is_aftermath_over(&self) -> bool {
        self.damages.metadata_lost_us.is_some_and(|lost_us| self.now_us >= lost_us + AFTERMATH_US)
    }

    /// Checks that the in-sync replicas have the same records, as far as they can read them.
    pub(crate) fn compare_in_sync(&self, tp: &TopicIdPartition) -> CheckResult {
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
