//! Invariants that must hold after every step. Each has its own file, which names its source. An
//! invariant is a value that receives what was observed, and returns a violation if there is one.

mod acknowledged;
mod bucket;
mod caching;
mod committed;
mod committed_offsets;
mod compaction;
mod consumed;
mod deletion_rules;
mod durable;
mod ejection;
mod election_safety;
mod epochs;
mod fencing;
mod generations;
mod groups;
mod handovers;
mod high_watermark;
mod history;
mod in_sync_writes;
mod last_stable;
mod leaders;
mod log_start;
mod membership;
mod monotonic;
mod moves;
mod quorum_commit;
mod quorum_log;

mod records;
mod replica_log;
mod seen;
mod settings;
pub mod spurious;
pub mod stable_reads;
mod state_machine;
mod strong_isr;
mod transactions;
mod truncation;
mod violation;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use varve_metadata::PartitionImage;
use varve_metadata::topic_config::REMOTE_SKIP_DAMAGED;
use varve_partition::shard::ReplicaRole;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset, TopicId, TopicIdPartition};
use varve_replication::quorum::QuorumStatus;
use varve_storage::{Disk, SimDisk};

pub use acknowledged::{Acknowledged, Demand, Sent};
pub use committed::Committed;
pub use compaction::Compaction;
pub use consumed::Consumed;
pub use deletion_rules::DeletionRules;
use deletion_rules::{Allowance, StartCause};
pub use groups::{Asked, Groups};
pub use handovers::Handovers;
use history::{History, Transition, visible_start};
pub use in_sync_writes::{InSyncWrites, PlainWrite};
pub use membership::Newest;
pub use records::PRODUCER_IDS_FROM;
use replica_log::Records;
pub use replica_log::{BatchMark, Replicas};
pub use seen::Seen;
use seen::SeenReplica;
pub use settings::undo_retention_ms;
pub use transactions::{TransactionalRecord, Transactions};
pub use violation::{CheckResult, Violation};
pub use violation::{is_about_lost_records, is_about_quorum, violated};

use super::coverage::{Branch, Coverage};
use crate::bucket::SimBucket;
use crate::durable_log::DurableLogState;
use crate::handle::{ClusterHandle, id_of};
use crate::process::{Process, ReplicaView};

/// The logs of topics whose names begin with this are not checked. Arbitrary requests may destroy
/// their records.
pub const SCRATCH_PREFIX: &str = "scratch";

/// The versions of a broker's state that were checked last. Unchanged state is not checked again.
#[derive(Debug, Default)]
struct LastSeen {
    run: u64,
    durable_log: u64,
    shard: u64,
    status: Option<Arc<QuorumStatus>>,
    published: u64,
    /// The partitions with a log, unless the invariants may have seen others since.
    partitions: Option<Vec<TopicIdPartition>>,
    /// The versions of the views.
    replicas: BTreeMap<TopicIdPartition, u64>,
}

/// All invariants with their state.
#[derive(Debug, Default)]
pub struct Invariants {
    /// The durable state that each broker's metadata log has reported.
    durable_logs: BTreeMap<BrokerId, DurableLogState>,
    last_seen: BTreeMap<BrokerId, LastSeen>,
    scratch_topics: BTreeSet<TopicId>,
    /// Whether the metadata has violated an invariant. All others rest on it.
    has_ended: bool,
    /// The partitions whose committed records are unknown: they were written in another cluster, or their history may
    /// have two branches after a violation. Only the invariants of a single replica still apply.
    without_history: BTreeSet<TopicIdPartition>,
    /// The partitions of mirrors that keep their history, by topic and index. No rule here explains a gap, or a
    /// deletion by the source, so these must have neither.
    pub plain_mirrors: &'static [(&'static str, i32)],
    /// All partitions that have had a replica. A recovery can bring back those of a deleted topic.
    replicated: BTreeSet<TopicIdPartition>,
    /// The partitions that have had an unclean election.
    unclean: BTreeSet<TopicIdPartition>,
    /// The violations of partitions, until [`Self::take_violations`].
    violations: Vec<(TopicIdPartition, Violation)>,
    elections: election_safety::ElectionSafety,
    quorum: quorum_commit::QuorumCommit,
    monotonic: monotonic::Monotonic,
    states: state_machine::StateMachine,
    /// The newest metadata of any broker.
    pub newest: Newest,
    /// The partitions whose replicas have changed since the last check of `strong_isr`.
    changed: BTreeSet<TopicIdPartition>,
    /// The contents of all replicas.
    pub replicas: Replicas,
    /// The committed records, which no replica may lose or contradict.
    pub committed: Committed,
    leaders: leaders::Leaders,
    high_watermarks: high_watermark::HighWatermarks,
    last_stable: last_stable::LastStable,
    log_starts: log_start::LogStarts,
    /// What must survive in logs whose topics use `write.caching` at times.
    caching: caching::Caching,
    /// The original contents of compacted logs.
    pub compaction: Compaction,
    /// The rules that allow deletions.
    pub deletion_rules: DeletionRules,
    /// What may justify the drop of an operation.
    pub(crate) history: History,
    /// The acknowledgements that producers received.
    pub acknowledged: Acknowledged,
    pub handovers: Handovers,
    pub in_sync_writes: InSyncWrites,
    /// The responses that group members received.
    pub groups: Groups,
    /// By partition: the records that the consumers of the client crate received.
    pub consumed: BTreeMap<i32, Consumed>,
    /// The transactions, and what consumers see of them.
    pub transactions: Transactions,
}

impl Invariants {
    /// Invariants that check nothing.
    pub(crate) fn ended() -> Self {
        Self { has_ended: true, ..Self::default() }
    }

    /// The invariants of a cluster that was recovered from the loss of its quorum. Its partitions may have lost records.
    #[must_use]
    pub fn after_recovery(before: &Self) -> Self {
        let topics = before.newest.image.stored_topics();
        let known = topics
            .flat_map(|topic| topic.topic_id_partitions())
            .chain(before.replicated.iter().copied());
        let mut invariants = Self { without_history: known.collect(), ..Self::default() };
        invariants.acknowledged.count = before.acknowledged.count;
        invariants.history = before.history.clone();
        invariants
    }

    /// Checks a broker after a step, with the states
    /// of its replicas during the step.
    ///
    /// # Errors
    /// The first violation in the metadata. [`Self::take_violations`] returns those of partitions.
    pub(crate) fn after_step(
        &mut self,
        id: BrokerId,
        run: u64,
        cluster: &ClusterHandle,
        broker: &Process,
        mut role_views: Vec<(TopicIdPartition, ReplicaView)>,
        coverage: &mut Coverage,
    ) -> CheckResult {
        if self.has_ended {
            return Ok(());
        }
        self.receive_changes(cluster);
        let (metadata, last_seen) = (broker.metadata(), self.last_seen.entry(id).or_default());
        let (durable_log_version, shard_version) =
            (broker.durable_log_version(), broker.shard_version());
        let is_new_run = last_seen.run != run;
        let durable_log = (is_new_run || last_seen.durable_log != durable_log_version)
            .then(|| broker.durable_log());
        let reads_shard = is_new_run || last_seen.shard != shard_version;
        let is_status_known =
            last_seen.status.as_ref().is_some_and(|known| Arc::ptr_eq(known, &metadata.status));
        let is_metadata_new =
            is_new_run || !is_status_known || last_seen.published != metadata.published;
        if is_metadata_new {
            last_seen.status = Some(Arc::clone(&metadata.status));
        }
        (last_seen.run, last_seen.durable_log, last_seen.shard) =
            (run, durable_log_version, shard_version);
        last_seen.published = metadata.published;
        if is_metadata_new {
            // The rules for a replica also depend on the metadata, so all replicas are checked
            // again.
            last_seen.replicas.clear();
            let scratch =
                metadata.image.stored_topics().filter(|it| it.name.starts_with(SCRATCH_PREFIX));
            self.scratch_topics.extend(scratch.map(|topic| topic.id));
            for topic in metadata.image.stored_topics().filter(|topic| topic.source.is_some()) {
                let is_plain = |tp: &TopicIdPartition| {
                    self.plain_mirrors.contains(&(&*topic.name, tp.partition.0))
                };
                self.without_history.extend(topic.topic_id_partitions().filter(|tp| !is_plain(tp)));
            }
        }
        let reads_shard = reads_shard && shard_version > 0;
        let partitions = reads_shard.then(|| broker.partitions());
        let mut replicas = Vec::new();
        for (tp, version) in partitions.iter().flatten() {
            if last_seen.replicas.insert(*tp, *version) != Some(*version) {
                replicas.extend(broker.replica(tp).map(|view| (*tp, view)));
            }
        }
        for views in [&mut role_views, &mut replicas] {
            views.retain(|(tp, _)| !self.scratch_topics.contains(&tp.topic_id));
        }
        let partitions = partitions.map(|all| all.into_iter().map(|(tp, _)| tp).collect());
        if is_new_run || !role_views.is_empty() {
            last_seen.partitions = None;
        }
        let partitions = partitions.filter(|all| last_seen.partitions.as_ref() != Some(all));
        if partitions.is_some() {
            last_seen.partitions.clone_from(&partitions);
        }
        let seen = Seen {
            id,
            run,
            wall_ms: cluster.wall_ms() + cluster.simulation().wall_skew_ms(cluster.index(id)),
            metadata,
            has_cluster_time: broker.has_cluster_time(),
            in_effect: broker.images_in_effect(),
            is_metadata_new,
            durable_log,
            role_views,
            partitions,
            replicas,
        };
        let records = |tp: &TopicIdPartition, from: Offset| broker.readable_records(tp, from);
        self.check(seen, &records, cluster.bucket(), coverage)
            .inspect_err(|_| self.has_ended = true)
    }

    /// Notes the changed clocks and the DeleteRecords requests since the last step.
    fn receive_changes(&mut self, cluster: &ClusterHandle) {
        for (machine, skew_ms) in cluster.simulation().take_clock_changes() {
            self.deletion_rules.on_clock_set(id_of(machine), skew_ms);
        }
        for topic in cluster.take_deletions() {
            for deletion in topic.partitions {
                // -1 stands for the high watermark at the time when the request arrives.
                let before = if deletion.offset == -1 { i64::MAX } else { deletion.offset };
                self.deletion_rules.on_requested_by_name(
                    &topic.name,
                    deletion.partition_index,
                    before,
                );
            }
        }
    }

    fn check(
        &mut self,
        seen: Seen,
        records: Records<'_>,
        bucket: &SimBucket,
        coverage: &mut Coverage,
    ) -> CheckResult {
        if let Some(durable_log) = &seen.durable_log {
            if self.monotonic.is_new_run(seen.id, seen.run) {
                self.on_reopened_metadata(seen.id, durable_log)?;
            }
            self.monotonic.on_vote(seen.id, durable_log, coverage)?;
            self.quorum.on_log(seen.id, durable_log, self.durable_logs.get(&seen.id), coverage)?;
            self.durable_logs.insert(seen.id, durable_log.clone());
        }
        self.deletion_rules.on_time(&seen);
        let mut is_changed = false;
        if seen.is_metadata_new || seen.durable_log.is_some() {
            self.monotonic.on_status(&seen)?;
            self.elections.on_status(&seen, coverage)?;
            self.quorum.on_status(&seen, &self.durable_logs)?;
            self.states.on_image(&seen)?;
            let old = Arc::clone(&self.newest.image);
            is_changed = self.newest.on_image(&seen, coverage)?;
            if is_changed {
                self.handovers.on_image(&old, &self.newest.image, &self.replicas, coverage)?;
                let new = Arc::clone(&self.newest.image);
                let change = Transition { old: &old, new: &new };
                self.deletion_rules.on_newest(&seen);
                self.history.check(change, self.deletion_rules.latest_ms(), coverage)?;
                self.check_pointers(change, bucket, coverage);
            }
        }
        if is_changed {
            self.compaction.on_image(&self.newest.image);
            self.caching.on_image(&self.newest.image);
            self.in_sync_writes.on_image(&self.newest);
        }
        self.compaction.on_time(&seen);
        // A leader may commit records right before it is deposed, when it learns that a replica
        // without them has left the ISR. A role change does not modify records, so the records from
        // before the step are still valid.
        for (tp, view) in &seen.role_views {
            self.check_alone(SeenReplica { seen: &seen, tp: *tp, view });
            self.check_partition(*tp, |this| {
                this.check_role(SeenReplica { seen: &seen, tp: *tp, view })
            });
        }
        if let Some(tps) = &seen.partitions {
            self.replicated.extend(tps);
            for tp in self.replicas.retain(seen.id, tps) {
                coverage.hit(Branch::ReplicaDeleted);
                self.changed.insert(tp);
            }
            self.high_watermarks.retain(seen.id, tps);
            self.log_starts.retain(seen.id, tps);
            self.deletion_rules.retain(seen.id, tps);
        }
        for (tp, view) in &seen.replicas {
            let replica = SeenReplica { seen: &seen, tp: *tp, view };
            self.check_alone(replica);
            self.check_partition(*tp, |this| match this.caching.is_cached(*tp) {
                true => this.caching.check(replica, records, coverage),
                false => this.check_replica(replica, records, coverage),
            });
        }
        let views = seen.role_views.iter().chain(&seen.replicas);
        self.changed.extend(views.map(|(tp, _)| *tp));
        if is_changed || !seen.replicas.is_empty() {
            let mut changed = std::mem::take(&mut self.changed);
            if is_changed {
                changed.extend(self.committed.partitions());
            }
            changed.retain(|tp| self.has_history(*tp));
            for tp in changed {
                self.check_partition(tp, |this| {
                    strong_isr::check(&this.newest, &this.replicas, &this.committed, tp)
                });
            }
        }
        Ok(())
    }

    /// The invariants that need no history.
    fn check_alone(&mut self, replica @ SeenReplica { seen, tp, view }: SeenReplica<'_>) {
        let checked = self
            .leaders
            .check(seen, tp, view)
            .and_then(|()| self.last_stable.check(seen, tp, view))
            .and_then(|()| bucket::check_leader(replica));
        self.violations.extend(checked.err().map(|violation| (tp, violation)));
    }

    /// Compares the newest metadata with the previous one.
    fn check_pointers(
        &mut self,
        change: Transition<'_>,
        bucket: &SimBucket,
        coverage: &mut Coverage,
    ) {
        let Transition { old, new } = change;
        for topic in new.stored_topics().filter(|topic| !topic.name.starts_with(SCRATCH_PREFIX)) {
            for (tp, now) in topic.topic_id_partitions().zip(&topic.partitions) {
                self.deletion_rules.on_uploaded(tp, &now.remote);
                let Some(before) = old.partition(&tp) else {
                    if now.remote.end.0 > 0 {
                        self.end_history(tp);
                    }
                    continue;
                };
                if now.leader.is_some_and(|leader| before.is_unclean_election(leader, now.recovery))
                {
                    self.unclean.insert(tp);
                }
                let is_uploaded = topic.is_tiered() || now.remote.is_backup();
                if before.remote != now.remote && is_uploaded && self.has_history(tp) {
                    if settings::values(new, topic).boolean(REMOTE_SKIP_DAMAGED) {
                        // The operator has given up records.
                        self.end_history(tp);
                    }
                    self.check_partition(tp, |this| {
                        let is_compacted = this.compaction.is_compacted(tp);
                        bucket::check_upload(
                            tp,
                            &before.remote,
                            now,
                            is_compacted,
                            &this.committed,
                            bucket,
                            coverage,
                        )
                    });
                }
                // Turning tiering off deletes the uploaded records.
                if topic.is_tiered() || !before.remote.served().has_records() {
                    self.check_stored_start(change, tp, before, now);
                }
                self.check_trims(change, tp, before, now, coverage);
            }
        }
    }

    /// The start of a pointer destroys records on all replicas.
    fn check_stored_start(
        &mut self,
        change: Transition<'_>,
        tp: TopicIdPartition,
        before: &PartitionImage,
        now: &PartitionImage,
    ) {
        let start = now.remote.log_start.0;
        if start > before.remote.log_start.0 {
            let is_released =
                self.history.may_destroy_at_once(tp.topic_id) || change.has_drop(tp.topic_id);
            let cause = if is_released { StartCause::Operation } else { StartCause::Retention };
            self.check_start(tp, start, cause);
            self.deletion_rules.on_remote_start(tp, start);
        }
    }

    fn check_trims(
        &mut self,
        change: Transition<'_>,
        tp: TopicIdPartition,
        before: &PartitionImage,
        now: &PartitionImage,
        coverage: &mut Coverage,
    ) {
        if now.hidden_end() > before.hidden_end() {
            coverage.hit(Branch::RecordsHidden);
            self.check_start(tp, now.hidden_end().0, StartCause::Operation);
            self.deletion_rules.on_hidden(tp, now.hidden_end().0);
        }
        if change.has_undo(before) {
            self.log_starts.on_undone(tp, visible_start(now).0);
        }
    }

    fn check_start(&mut self, tp: TopicIdPartition, start: i64, cause: StartCause) {
        if self.has_history(tp) {
            self.check_partition(tp, |this| {
                this.deletion_rules.check_start(tp, start, cause, &this.committed, &this.replicas)
            });
        }
    }

    /// Whether [`Self::committed`] has all committed records of a partition.
    #[must_use]
    pub fn has_history(&self, tp: TopicIdPartition) -> bool {
        !self.without_history.contains(&tp) && !self.caching.is_cached(tp)
    }

    /// Ends the invariants that compare a partition with its committed records.
    pub fn end_history(&mut self, tp: TopicIdPartition) {
        self.without_history.insert(tp);
    }

    /// Whether a violation shows a loss that a scripted test has caused. The simulator has stricter rules.
    ///
    /// docs/explanation/guarantees.md: "You give up the promise with `acks=1`,
    /// `min.insync.replicas=1`, `write.caching=true` or an unclean election."
    /// docs/explanation/guarantees.md: "Records that only these two disks had can be gone."
    pub(crate) fn is_unpromised_loss(&self, tp: TopicIdPartition, violation: &Violation) -> bool {
        let Some(partition) = self.newest.image.partition(&tp) else { return false };
        let damaged_count =
            partition.replicas.iter().filter(|id| self.replicas.is_damaged(**id)).count();
        let is_beyond =
            self.unclean.contains(&tp) || Some(damaged_count) >= self.newest.min_in_sync(tp);
        // An only replica stays in sync after a restart.
        let is_only_copy = partition.replicas.len() == 1 && violation.invariant == durable::NAME;
        is_beyond && (is_about_lost_records(violation) || is_only_copy)
    }

    /// The same for the metadata.
    ///
    /// docs/explanation/guarantees.md: "So the old machines of a majority of the voters can form a
    /// second cluster"
    pub(crate) fn is_unpromised_loss_of_metadata(&self, violation: &Violation) -> bool {
        is_about_quorum(violation) && self.quorum.has_lost_majority()
    }

    /// The violations of partitions since the last call.
    pub fn take_violations(&mut self) -> Vec<(TopicIdPartition, Violation)> {
        std::mem::take(&mut self.violations)
    }

    fn check_partition(
        &mut self,
        tp: TopicIdPartition,
        check: impl FnOnce(&mut Self) -> CheckResult,
    ) {
        if !self.without_history.contains(&tp)
            && let Err(violation) = check(self)
        {
            self.without_history.insert(tp);
            self.violations.push((tp, violation));
        }
    }

    fn check_role(
        &mut self,
        replica @ SeenReplica { seen, tp, view }: SeenReplica<'_>,
    ) -> CheckResult {
        if self.caching.is_cached(tp) {
            return Ok(());
        }

        self.high_watermarks.check(replica, &self.replicas, &self.newest)?;

        self.replicas.complete(tp, seen.id, view);
        self.committed.on_view(seen, tp, view, &mut self.replicas)
    }

    fn on_reopened_metadata(&mut self, id: BrokerId, durable_log: &DurableLogState) -> CheckResult {
        let Some(before) = self.durable_logs.get(&id) else { return Ok(()) };
        let checked = quorum_log::check(id, before, durable_log);
        if checked.is_err() && self.replicas.is_damaged(id) {
            self.quorum.lost_logs.entry(id).or_default().extend(self.durable_logs.remove(&id));
            self.monotonic.forget_votes(id);
            return Ok(());
        }
        checked
    }

    fn check_replica(
        &mut self,
        replica @ SeenReplica { seen, tp, view }: SeenReplica<'_>,
        records: Records<'_>,
        coverage: &mut Coverage,
    ) -> CheckResult {
        if view.role.name == ReplicaRole::Leader
            && view.log.0.0 > self.committed.end(tp)
            && self.replicas.get(tp, seen.id).is_some_and(|log| log.run == seen.run)
        {
            // One step can commit records and delete them.
            self.committed.on_view(seen, tp, view, &mut self.replicas)?;
        }
        let starts_earlier = self
            .replicas
            .get(tp, seen.id)
            .is_some_and(|log| log.run == seen.run && view.log.0.0 < log.start);
        let changed = self.replicas.on_view(
            replica,
            records,
            &self.committed,
            &mut self.compaction,
            coverage,
        )?;
        // A log on a damaged disk may lose records, and a log that may have missed tombstones or
        // lacks old records is emptied. Neither happens while it is in sync.
        let is_emptied =
            (self.compaction.is_compacted(tp) || starts_earlier) && view.log.0 == view.log.2;
        let is_excused =
            (self.replicas.is_damaged(seen.id) || is_emptied) && !self.newest.holds(tp, seen.id);
        let batches = self.replicas.batches(tp, seen.id);
        self.deletion_rules.on_batches(seen, &changed, batches);
        self.deletion_rules.check_timestamp(replica, batches.last())?;
        if !is_excused {
            durable::check(&changed, batches, coverage)?;
            truncation::check(&changed, view, &self.committed, &self.newest, coverage)?;
        }
        if self.replicas.get(tp, seen.id).is_some_and(|log| !log.has_derived) {
            epochs::check(&changed, batches, view, &self.compaction)?;
        }
        if self.replicas.is_damaged(seen.id) {
            self.log_starts.on_damaged_replica(tp, view);
        }
        self.log_starts.check(replica, &self.newest, &self.deletion_rules, coverage)?;

        let follows_requests = self.history.may_destroy_at_once(tp.topic_id);
        self.deletion_rules.check(
            replica,
            &self.committed,
            &self.compaction,
            Allowance { is_excused, follows_requests },
            coverage,
        )?;

        self.high_watermarks.check(replica, &self.replicas, &self.newest)?;

        self.committed.on_view(seen, tp, view, &mut self.replicas)
    }

    /// The disk of a broker is damaged. Until it is repaired, its own logs may lose data. The broker
    /// must notice that, unless the damage `may_be_hidden`.
    pub fn on_damaged(&mut self, id: BrokerId, may_be_hidden: bool) {
        self.replicas.on_damaged(id, may_be_hidden);
        self.caching.damaged.insert(id);
        self.history.on_damaged();
    }

    /// The disk of a broker is repaired.
    pub fn on_repaired(&mut self, id: BrokerId) {
        self.replicas.on_repaired(id);
        self.quorum.lost_logs.remove(&id);
        let last_seen = self.last_seen.entry(id).or_default();
        last_seen.replicas.clear();
        last_seen.partitions = None;
    }

    /// Whether a broker must not claim to have the latest records of a partition.
    #[must_use]
    pub fn is_deposed(&self, tp: TopicIdPartition, id: BrokerId) -> bool {
        self.newest.has_lost_lease(tp, id) || self.handovers.is_predecessor(tp, id)
    }

    /// Whether a broker's log has all committed records of a partition.
    #[must_use]
    pub fn has_all_records(&self, tp: TopicIdPartition, id: BrokerId) -> bool {
        strong_isr::has_all(self.replicas.get(tp, id), &self.committed, tp)
    }

    /// Whether a broker can show all committed entries of the metadata log to a voter.
    #[must_use]
    pub fn has_all_metadata(&self, id: BrokerId) -> bool {
        let status = self.last_seen.get(&id).and_then(|seen| seen.status.as_deref());
        let known = status.zip(self.durable_logs.get(&id));
        known.is_some_and(|(status, durable_log)| self.quorum.has_all(id, status, durable_log))
    }

    /// Returns the leader of a partition if it lacks committed records or a confirmed deletion, or has records
    /// which no replica can read.
    #[must_use]
    pub fn incomplete_leader(&self, tp: TopicIdPartition) -> Option<BrokerId> {
        self.newest.image.partition(&tp)?.leader.filter(|id| {
            let has_unknown_end = self.replicas.get(tp, *id).is_some_and(|log| log.has_unknown_end);
            has_unknown_end
                || !self.has_all_records(tp, *id)
                || self.log_starts.lacks_deletion(tp, *id)
        })
    }

    /// A broker has acknowledged a batch of a scripted test. A partition that has lost records on
    /// purpose has no history to compare it with.
    pub(crate) fn on_acknowledged(&mut self, sent: Sent, offset: Offset, demand: &Demand<'_>) {
        let is_observed = !self.has_ended && !self.scratch_topics.contains(&sent.tp.topic_id);
        if is_observed && self.has_history(sent.tp) {
            self.check_partition(sent.tp, |this| {
                this.acknowledged.on_response(sent, offset, &this.committed, &this.replicas, demand)
            });
        }
    }

    /// A leader of this epoch has confirmed that everything before this offset is deleted.
    pub fn on_deleted(&mut self, tp: TopicIdPartition, before: i64, epoch: LeaderEpoch) {
        self.log_starts.on_deleted(tp, before, epoch);
    }

    /// A write or sync of a broker has failed during a step. If the step was truncating uncommitted
    /// records, the log in memory is unchanged, but the one on the disk may be truncated.
    pub fn on_failed_disk(&mut self, id: BrokerId) {
        self.replicas.on_interrupted(id);
        self.caching.on_interrupted(id);
    }

    /// The process of a broker has ended. If the disk is off, that happened during a step.
    pub fn on_crash(&mut self, id: BrokerId, broker: &Process, disk: &SimDisk) {
        if broker.has_metadata() {
            self.durable_logs.insert(id, broker.durable_log());
        }
        if disk.latch().is_closed() {
            // Changes since the disk failure were neither durable nor acknowledged.
            self.log_starts.retain(id, &[]);
        }
        if disk.is_off() {
            self.replicas.on_interrupted(id);
            self.caching.on_interrupted(id);
        }
    }
}
