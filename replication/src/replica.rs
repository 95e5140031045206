//! The state machine of one replica: the only place that decides what a replica does.
//!
//! Each input is a method `on_*`. It changes the state, and perhaps the log. Then `settle` derives
//! from the new state what to delete, fetch, report and propose, and asserts the invariants. The
//! owner performs the resulting [`Action`]s. Only the appends of a leader skip `settle`.
//!
//! Two decisions are outside. The owner starts cleanup only while the broker has a metadata lease,
//! and the leader's upload job applies retention to the bucket.
//!
//! [`LeaderReplica`] computes the high watermark and the ISR. [`FollowerReplica`] compares epochs.
//! `evidence.rs` explains elections from reported logs. The bucket is known by its pointer
//! ([`RemoteLog`]):
//!
//! ```text
//! bucket   remote.log_start ─────────────── remote.end
//! log                        start ─────────────────────── high watermark ─── end
//! ```
//!
//! | term | meaning |
//! |---|---|
//! | `remote.served()` | The pointer, but empty for a copy. Only a load reads a copy. |
//! | `remote.required()` | The pointer, but empty for a backup. No leader loads a backup. |
//! | confirmed follower | The current leader has found its log to be a prefix of its own. |
//! | confirmed epoch | The last leader epoch whose start the log has reached. It ranks the log in elections. |
//! | doubt | The disk may have lost records. It ends when the replica is in sync. |
//! | undecided election | A better log can still take over. [`Assignment::elected_end`] is set until then. |

mod action;
mod input;
mod log;
mod repair;

use std::ops::Range;

use bytes::Bytes;
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::mirror::{MirrorCut, MirrorState};
use varve_protocol::vocabulary::{
    Acks, BrokerEpoch, BrokerId, Disposal, LeaderEpoch, LogPart, MonotonicMs, Offset, Proof,
    Retention, SetAsideReason, Tiering,
};
use varve_sabotage::{self as sabotage, Sabotage};

pub use self::action::{
    Action, AppendRejection, BucketRequest, ProgressReport, Proposal, ProposalKind,
};
pub use self::input::{
    Admission, AppendRequest, Awaited, Context, Copies, Decision, Deletion, DeletionError, Fetched,
    Loaded, Mirrored, Removal, RemovalCause, ReplicaRole, ReplicaSettings, ReplicateError,
    RoleView,
};
pub use self::log::{CopiedBatches, LogChange, LogError, LogFacts, ReplicaLog};
pub use self::repair::CopyRequest;
use self::repair::{CopyResult, Repair};
use crate::assignment::Assignment;
use crate::evidence::{Divergence, LogEnd, LogReport, LogState, choose_divergence};
use crate::fetch_position::FollowerPosition;
use crate::follower::{Comparison, FollowerReplica, FollowerStep, LeaderOffsets, LeaderResponse};
use crate::leader::{Durability, FollowerFetch, FollowerFetchError, LeaderOptions, LeaderReplica};
use crate::positions::Positions;

/// One replica of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Replica {
    settings: ReplicaSettings,
    /// The latest metadata. A leader can know a newer ISR from the controller's response.
    assignment: Assignment,
    role: Role,
    /// Whether this replica has been in the ISR since its broker started. Otherwise its disk may
    /// be an old copy.
    was_in_sync: bool,
    /// The highest leader epoch that the log had when it was opened or replaced. If the metadata
    /// has a lower one, the metadata is an old copy.
    newest_epoch: LeaderEpoch,
    /// Invariant: present exactly while the log has an unreadable range.
    repair: Option<Repair>,
    /// See [`RoleView::own_cut`]. Valid while it leads.
    own_cut: Offset,
    sent: Sent,
}

/// ```text
///              no leader            another broker leads
///   any role ─────────► Leaderless    any role ─────────► Follower
///
///              elected             the log continues the bucket
///   any role ─────────► Loading ──────────────────────────────► Leader
/// ```
/// Nearly always, `Loading` ends within the same input. The positions outlive a role. All other
/// state of a role belongs to one leader epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Role {
    /// Keeps its log, and reports it for an election unless it is in sync.
    Leaderless {
        positions: Positions,
        since: Option<MonotonicMs>,
    },
    Follower(FollowerReplica),
    /// Serves nobody. Consumers may have read the offsets below `uploaded_end`, so it continues
    /// after them, even if tiering is turned off while it waits.
    Loading {
        positions: Positions,
        uploaded_end: Offset,
    },
    Leader(Box<LeaderReplica>),
}

/// A reason not to lead: as a leader, the replica could not serve all requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Defect {
    /// The log cannot read some of its records.
    UnreadableRange,
    /// The log lacks the producers of uploaded batches, and so would not recognise their retries.
    UnknownProducers,
}

/// What the owner has already been told. An action follows only if something differs from this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Sent {
    high_watermark: Offset,
    last_stable: Offset,
    may_be_replaced: bool,
    is_under_min_in_sync: bool,
    progress: Option<ProgressReport>,
    bucket_requests: Vec<BucketRequest>,
    /// Whether the controller has been asked since the last tick or metadata. It keeps reports only
    /// in memory, and can accept later what it rejects now. So the replica repeats its requests.
    has_asked_controller: bool,
}

/// The inputs, which can change the log and add actions.
impl Replica {
    /// A replica whose log was recovered or created. It has no leader until it gets metadata.
    /// `high_watermark` is the last one that the log has stored.
    #[must_use]
    pub fn new(settings: ReplicaSettings, log: &dyn ReplicaLog, high_watermark: Offset) -> Self {
        let facts = log.facts();
        let mut replica = Self {
            settings,
            assignment: Assignment::default(),
            role: Role::Leaderless { positions: positions_of(&facts, high_watermark), since: None },
            was_in_sync: false,
            newest_epoch: newest_epoch(log),
            repair: facts.has_unreadable_range.then(Repair::default),
            own_cut: Offset(0),
            sent: Sent::default(),
        };
        replica.update_last_stable(&facts, log);
        replica.sent.high_watermark = replica.positions().high_watermark;
        replica.sent.last_stable = replica.positions().last_stable;
        replica
    }

    /// Applies metadata, unless it is older than the known one.
    pub fn on_assignment(&mut self, assignment: Assignment, cx: &mut Context<'_>) {
        if assignment.partition_epoch < self.assignment.partition_epoch
            || assignment.leader_epoch < self.assignment.leader_epoch
        {
            return;
        }
        self.follow_log(&cx.log.facts(), cx);
        let before = std::mem::replace(&mut self.assignment, assignment);
        self.choose_role(&before, cx);
        if self.is_in_sync() {
            self.was_in_sync = true;
            apply_or_retry(LogChange::ClearDoubt, cx);
        }
        self.sent.has_asked_controller = false;
        cx.actions.push(Action::PublishRole);
        self.settle(cx);
    }

    /// The settings of the topic have changed.
    pub fn on_settings(&mut self, settings: ReplicaSettings, cx: &mut Context<'_>) {
        self.settings = settings;
        if let Role::Leader(leader) = &mut self.role {
            leader.on_durability(settings.durability);
        }
        self.settle(cx);
    }

    /// Facts may have changed: by a flush, retention, compaction, damage or a repair.
    pub fn on_log_changed(&mut self, cx: &mut Context<'_>) {
        self.settle(cx);
    }

    /// Call this about twice a second, unless the replica [is settled](Self::is_settled).
    pub fn on_tick(&mut self, cx: &mut Context<'_>) {
        self.sent.has_asked_controller = false;
        if !self.is_in_sync() {
            // The leader may not have known this replica when it received the last report.
            self.sent.progress = None;
        }
        match &mut self.role {
            Role::Leader(leader) => leader.on_tick(cx.now),
            Role::Loading { .. } => self.lead_if_loaded(cx),
            Role::Follower(_) | Role::Leaderless { .. } => {}
        }
        self.settle(cx);
    }

    /// Tells the log what retention and compaction may do. Call this before they run, if the
    /// replica has had any other input since the last call.
    pub fn on_maintenance(&self, cx: &mut Context<'_>) {
        let facts = cx.log.facts();
        let remote = self.assignment.remote;
        let high_watermark = self.positions().high_watermark;
        let deletable_end = match sabotage::is_on(Sabotage::DeleteBeforeUpload) {
            true => high_watermark,
            false => self.deletable_end().max(facts.start),
        };
        // Only the leader deletes the last copy of a record. Followers take its log start.
        let may_delete = self.leader().is_some() || sabotage::is_on(Sabotage::RetainOnFollowers);
        // Retention waits for the repair of a missing segment only if another copy can exist.
        let is_beyond_repair =
            facts.has_unreadable_range && self.is_only_copy() && !remote.required().has_records();
        let delete =
            if is_beyond_repair { Retention::DeleteWithMissing } else { Retention::Delete };
        let (limit, retention) = match self.settings.tiering {
            Tiering::Tiered => (deletable_end, Retention::Report),
            Tiering::ReadOnly if remote.served().has_records() => {
                (deletable_end, Retention::DeleteWithMissing)
            }
            Tiering::Off | Tiering::Copied | Tiering::ReadOnly => {
                (high_watermark, if may_delete { delete } else { Retention::Keep })
            }
        };
        // The source of a mirror may have turned compaction off before it took the later records.
        let mirror = self.assignment.mirror.filter(|mirror| mirror.cut.is_none());
        let limit = match mirror.filter(|_| self.settings.is_compacted) {
            Some(mirror) => limit.min(mirror.policy_end),
            None => limit,
        };
        apply_or_retry(LogChange::SetCleanup { high_watermark, limit, retention }, cx);

        // Tombstones stay until every replica has applied them, and the copy in the bucket has them.
        let Some(leader) = self.leader() else { return };
        let mut cleaned_end = leader.compacted_end_of_all(self.compacted_end(cx.log));
        if (self.settings.tiering == Tiering::Copied || remote.is_backup())
            && !sabotage::is_on(Sabotage::CopyWithoutTombstones)
        {
            cleaned_end = cleaned_end.min(remote.end);
        }
        if cleaned_end > facts.cleaned_end
            && cx.log.apply(LogChange::SetCleanedEnd(cleaned_end)).is_ok()
        {
            cx.actions.push(Action::PublishStart);
        }
    }

    /// Decides whether the owner may append a batch. It then calls [`Self::on_appended`].
    ///
    /// # Errors
    /// [`AppendRejection`].
    pub fn on_append_request(
        &mut self,
        request: AppendRequest,
        cx: &mut Context<'_>,
    ) -> Result<Admission, AppendRejection> {
        let leader = self.leader().ok_or(AppendRejection::NotLeader)?;
        let epoch = leader.epoch();
        if request.epoch.is_some_and(|required| required != epoch) || leader.pauses(request, cx.now)
        {
            return Err(AppendRejection::NotLeader);
        }
        if let Some(mirror) = &self.assignment.mirror {
            self.check_promotion(mirror, request)?;
        }
        let awaits = match request.acks {
            Acks::All => Some(Awaited::Commit),
            Acks::Leader if leader.is_handing_over() => Some(Awaited::Commit),
            Acks::Leader if sabotage::is_on(Sabotage::AcknowledgeAlone) => None,
            Acks::None if !request.is_relayable || sabotage::is_on(Sabotage::ForgetAfterAppend) => {
                None
            }
            Acks::Leader | Acks::None => Some(Awaited::InSyncSet),
        };
        if awaits == Some(Awaited::Commit) && leader.is_under_min_in_sync() {
            return Err(AppendRejection::NotEnoughReplicas);
        }
        if request.has_producer && self.waits_for_producers(request.is_from_client, cx.log) {
            // Another replica may know them, and the bucket may be unavailable.
            self.withdraw(cx);
            self.settle(cx);
            return Err(AppendRejection::LoadingProducers);
        }
        Ok(Admission { epoch, awaits })
    }

    /// The owner has appended an admitted batch.
    ///
    /// # Panics
    /// If this replica does not lead.
    pub fn on_appended(&mut self, log_end: Offset, cx: &mut Context<'_>) {
        let Role::Leader(leader) = &mut self.role else { panic!("only a leader admits batches") };
        leader.on_appended(log_end, cx.now);
        // Only with write caching does an append commit anything.
        if leader.positions().high_watermark != self.sent.high_watermark {
            self.publish_commit(&cx.log.facts(), cx);
        }
    }

    /// Appends the batches of a source to the leader of its mirror.
    ///
    /// # Errors
    /// [`ReplicateError::RoleChanged`] after an election or a halt. On a full disk, the log may have
    /// some of the batches.
    pub fn on_mirrored(
        &mut self,
        mirrored: &Mirrored,
        cx: &mut Context<'_>,
    ) -> Result<(), ReplicateError> {
        let is_following = self.assignment.mirror.is_some_and(|mirror| mirror.is_following());
        let leader = self
            .leader_of(mirrored.epoch)
            .filter(|leader| is_following && leader.positions().log_end == mirrored.offset)
            .ok_or(ReplicateError::RoleChanged)?;
        let result = cx.log.apply(LogChange::Append(&mirrored.batches));
        leader.on_appended(cx.log.facts().end, cx.now);
        self.settle(cx);
        Ok(result?)
    }

    /// A follower has reported its progress. It counts only for the leader of that epoch.
    ///
    /// # Errors
    /// [`FollowerFetchError`].
    pub fn on_progress(
        &mut self,
        follower: BrokerId,
        broker_epoch: BrokerEpoch,
        report: ProgressReport,
        cx: &mut Context<'_>,
    ) -> Result<(), FollowerFetchError> {
        let ProgressReport { leader_epoch, log_start, durable_end, log_end, compacted_end } =
            report;
        let Some(leader) = self.leader_of(leader_epoch) else { return Ok(()) };
        let fetch = FollowerFetch { follower, broker_epoch, log_end, durable_end, log_start };
        let result = leader.on_fetch(fetch, cx.now);
        leader.on_compacted(follower, compacted_end);
        self.settle(cx);
        result
    }

    /// The controller has decided. Only a leader waits for that; others wait for the metadata.
    pub fn on_decision(&mut self, proposal: &Proposal, decision: Decision, cx: &mut Context<'_>) {
        let broker = self.settings.broker;
        let Some(leader) = self.leader_of(proposal.leader_epoch) else { return };
        match decision {
            Decision::Committed { isr, partition_epoch } => {
                if isr.contains(&broker)
                    && leader.on_isr_committed(isr.into_iter().collect(), partition_epoch).is_ok()
                {
                    cx.actions.push(Action::PublishRole);
                }
            }
            // A newer proposal may be pending, and the replicas that it adds may be committed.
            Decision::Rejected if proposal.partition_epoch != leader.isr().partition_epoch() => {}
            Decision::Rejected => leader.on_isr_rejected(cx.now),
        }
        self.settle(cx);
    }

    /// Applies a leader's response. Returns the position of the next fetch.
    ///
    /// # Errors
    /// [`ReplicateError`]. On a full disk, the log may have some of the batches.
    pub fn on_fetched(
        &mut self,
        fetched: &Fetched,
        cx: &mut Context<'_>,
    ) -> Result<FollowerPosition, ReplicateError> {
        if self.follower().is_none_or(|follower| follower.epoch() != fetched.epoch) {
            return Err(ReplicateError::RoleChanged);
        }
        // Otherwise the log has changed since the fetch.
        if fetched.offset == self.positions().log_end {
            let result = self.follow(fetched, cx);
            self.settle(cx);
            result?;
        }
        Ok(self.fetch_position(cx.log))
    }

    /// Another replica has responded to [`Action::FetchCopies`]. `None` if it is unreachable.
    pub fn on_copies(
        &mut self,
        request: CopyRequest,
        copies: Option<&Copies>,
        cx: &mut Context<'_>,
    ) {
        // A log that may be an old copy could need the tombstones that the source has removed.
        // It waits until `may_lack_tombstones` has checked it.
        let is_checked =
            self.is_in_sync() || self.follower().is_some_and(FollowerReplica::is_confirmed);
        let Some(repair) = self.repair.as_mut().filter(|repair| repair.awaits(request)) else {
            return;
        };
        let result = copies.map_or(CopyResult::Unreachable, |copies| {
            let is_usable = !copies.batches.is_empty()
                && (is_checked || cx.log.compacted_end() >= copies.cleaned_end)
                && cx.log.apply(LogChange::AddCopies(request.offset, &copies.batches)).is_ok();
            if is_usable { CopyResult::Usable } else { CopyResult::Unusable }
        });
        repair.on_response(result, cx.now);
        self.settle(cx);
    }

    /// The result of [`BucketRequest::Copies`].
    pub fn on_bucket_copies(&mut self, offset: Offset, batches: &Bytes, cx: &mut Context<'_>) {
        apply_or_retry(LogChange::AddCopies(offset, batches), cx);
        self.settle(cx);
    }

    /// The result of [`BucketRequest::Find`]: deletes the local copies of these offsets.
    pub fn on_found_in_bucket(&mut self, found: Range<Offset>, cx: &mut Context<'_>) {
        let facts = cx.log.facts();
        // The log and the pointer may have changed since the request.
        if found.contains(&facts.start)
            && let Some(before) = self.unwanted_end(&facts).map(|end| end.min(found.end))
        {
            let part = if facts.is_space_low {
                LogPart::Before(before)
            } else {
                LogPart::Expired { before }
            };
            apply_or_retry(LogChange::Remove(part, Disposal::Destroy(Proof::VerifiedInBucket)), cx);
        }
        self.settle(cx);
    }

    /// A part of the result of [`BucketRequest::Load`]. The replica leads as soon as its log lacks
    /// nothing. After a crash before that, the log is still too short, and it starts again.
    ///
    /// # Errors
    /// [`ReplicateError`]. On a full disk, the log may have some of the batches.
    pub fn on_loaded(
        &mut self,
        loaded: &Loaded,
        cx: &mut Context<'_>,
    ) -> Result<(), ReplicateError> {
        if !self.sent.bucket_requests.contains(&BucketRequest::Load(loaded.epoch)) {
            return Err(ReplicateError::RoleChanged);
        }
        let result = self.load(loaded, cx);
        self.reload_positions(cx);
        self.lead_if_loaded(cx);
        self.settle(cx);
        Ok(result?)
    }

    /// DeleteRecords: moves the leader's log start to `before`, or to the high watermark. Durable
    /// on return. The response waits for [`Self::deletion_result`].
    ///
    /// # Errors
    /// [`DeletionError`].
    pub fn on_delete_records(
        &mut self,
        before: Option<Offset>,
        cx: &mut Context<'_>,
    ) -> Result<Deletion, DeletionError> {
        let epoch = self.leader().ok_or(DeletionError::NotLeader)?.epoch();
        let high_watermark = self.positions().high_watermark;
        let offset = before.unwrap_or(high_watermark);
        if offset > high_watermark {
            return Err(DeletionError::OutOfRange { offset, high_watermark });
        }
        cx.log.apply(LogChange::Remove(
            LogPart::Before(offset),
            Disposal::Destroy(Proof::DeletedByPolicy),
        ))?;
        self.settle(cx);
        // Each replica of a tiered log has its own start.
        let log_start =
            if self.settings.tiering.is_tiered() { offset } else { self.positions().log_start };
        Ok(Deletion { epoch, log_start })
    }
}

/// What the owner can read between two inputs.
impl Replica {
    #[must_use]
    pub fn settings(&self) -> ReplicaSettings {
        self.settings
    }

    #[must_use]
    pub fn positions(&self) -> &Positions {
        match &self.role {
            Role::Leader(leader) => leader.positions(),
            Role::Follower(follower) => follower.positions(),
            Role::Leaderless { positions, .. } | Role::Loading { positions, .. } => positions,
        }
    }

    /// The state of the leader, if this replica serves as one.
    #[must_use]
    pub fn leader(&self) -> Option<&LeaderReplica> {
        if let Role::Leader(leader) = &self.role { Some(leader) } else { None }
    }

    #[must_use]
    pub fn follower(&self) -> Option<&FollowerReplica> {
        if let Role::Follower(follower) = &self.role { Some(follower) } else { None }
    }

    /// Whether the partition has other replicas.
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        self.assignment.replicas.len() > 1
    }

    /// The role to publish.
    #[must_use]
    pub fn view(&self) -> RoleView {
        let Assignment {
            leader,
            leader_epoch,
            partition_epoch,
            remote,
            hidden_end,
            mut mirror,
            ..
        } = self.assignment;
        if let Some(cut) = mirror.as_mut().and_then(|mirror| mirror.cut.as_mut()) {
            cut.offset.take_if(|offset| self.leader().is_some() && *offset != self.own_cut);
        }
        let isr = match self.leader().map(LeaderReplica::isr) {
            Some(isr) => {
                self.assignment.brokers().filter(|id| isr.members().contains(id)).collect()
            }
            None => self.assignment.isr.clone(),
        };
        RoleView {
            name: match self.role {
                Role::Leader(_) => ReplicaRole::Leader,
                Role::Follower(_) => ReplicaRole::Follower,
                Role::Loading { .. } => ReplicaRole::Loading,
                Role::Leaderless { .. } => ReplicaRole::Leaderless,
            },
            leader,
            leader_epoch,
            partition_epoch,
            isr,
            epoch_start: self.leader().map_or(Offset(0), LeaderReplica::epoch_start),
            may_be_replaced: self.sent.may_be_replaced,
            pointer: remote,
            hidden_end,
            mirror,
            own_cut: self.own_cut,
        }
    }

    /// A promoted partition takes records once the metadata has its cut, and no transaction of the source is open.
    fn check_promotion(
        &self,
        mirror: &MirrorState,
        request: AppendRequest,
    ) -> Result<(), AppendRejection> {
        if sabotage::is_on(Sabotage::WriteToMirror) {
            return Ok(());
        }
        let cut = mirror.cut.ok_or(AppendRejection::Mirror)?;
        let is_stable = self.positions().last_stable >= self.own_cut
            || sabotage::is_on(Sabotage::KeepSourceTransactions);
        // Of the markers, only those that abort the source's transactions name a leader epoch.
        let is_abort = !request.is_from_client && request.epoch.is_some();
        let is_admitted = is_abort || (cut.offset == Some(self.own_cut) && is_stable);
        is_admitted.then_some(()).ok_or(AppendRejection::Promoting)
    }

    /// The appends that wait for `awaited` have succeeded up to this offset. A former leader learns
    /// that from its successor. Use it after the actions of the last input, which have a leader's commits.
    #[must_use]
    pub fn reached_end(&self, awaited: Awaited) -> Option<Offset> {
        let high_watermark = self.positions().high_watermark;
        match (self.leader(), awaited) {
            (Some(leader), Awaited::InSyncSet) => Some(leader.in_sync_end()),
            (None, Awaited::InSyncSet) => Some(high_watermark),
            (Some(_), Awaited::Commit) => None,
            (None, Awaited::Commit) => {
                let in_sync = self.assignment.isr.iter().copied();
                self.assignment.satisfies_min_isr(in_sync).then_some(high_watermark)
            }
        }
    }

    /// The new log start, once no later leader can return the deleted records. `None` until then.
    #[must_use]
    pub fn deletion_result(&self, deletion: Deletion) -> Option<Result<Offset, DeletionError>> {
        let Some(leader) = self.leader().filter(|leader| leader.epoch() == deletion.epoch) else {
            return Some(Err(DeletionError::NotLeader));
        };
        leader
            .is_log_start_replicated(deletion.log_start)
            .then_some(Ok(leader.positions().log_start))
    }

    /// Whether ticks have nothing to do, however much time passes, until there is another input.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let is_role_settled = match &self.role {
            Role::Leader(leader) => leader.is_settled(),
            Role::Follower(_) => self.is_in_sync(),
            Role::Loading { .. } => false,
            Role::Leaderless { .. } => true,
        };
        is_role_settled
            && self.repair.is_none()
            && !self.sent.has_asked_controller
            && self.pending_start().is_none()
    }

    fn is_in_sync(&self) -> bool {
        self.assignment.isr.contains(&self.settings.broker)
    }

    /// Whether it has left the ISR, and the partition has committed nothing since (KIP-966).
    fn is_eligible(&self) -> bool {
        self.assignment.elr.contains(&self.settings.broker)
    }

    /// Whether all other replicas are being added, and are not in sync. They cannot pass a gap in
    /// this log, so nothing may wait for a repair from them.
    fn is_only_copy(&self) -> bool {
        let Assignment { adding, isr, .. } = &self.assignment;
        let complete =
            self.assignment.brokers().filter(|id| !adding.contains(id) || isr.contains(id));
        complete.eq([self.settings.broker])
    }

    fn compacted_end(&self, log: &dyn ReplicaLog) -> Offset {
        if self.settings.is_compacted { log.compacted_end() } else { Offset(0) }
    }

    fn leader_of(&mut self, epoch: LeaderEpoch) -> Option<&mut LeaderReplica> {
        match &mut self.role {
            Role::Leader(leader) if leader.epoch() == epoch => Some(leader),
            _ => None,
        }
    }

    fn following(&mut self) -> &mut FollowerReplica {
        let Role::Follower(follower) = &mut self.role else { panic!("only a follower fetches") };
        follower
    }
}

/// What follows from the state, whatever the input was.
impl Replica {
    fn settle(&mut self, cx: &mut Context<'_>) {
        let mut facts = cx.log.facts();
        self.follow_log(&facts, cx);
        self.confirm_own_epoch(cx);
        if let Some(start) = self.pending_start() {
            apply_or_retry(
                LogChange::Remove(
                    LogPart::Before(start),
                    Disposal::Destroy(Proof::DeletedByPolicy),
                ),
                cx,
            );
            facts = cx.log.facts();
            self.follow_log(&facts, cx);
        }
        self.publish_commit(&facts, cx);
        self.repair(&facts, cx);
        self.report_progress(&facts, cx);
        self.ask_controller(&facts, cx);
        self.send_leader_proposal(cx);
        self.use_bucket(&facts, cx);
        self.check(&facts);
    }

    /// Takes the positions that the log moves by itself.
    fn follow_log(&mut self, facts: &LogFacts, cx: &mut Context<'_>) {
        if facts.start > self.positions().log_start {
            cx.actions.push(Action::PublishStart);
        }
        match &mut self.role {
            Role::Leader(leader) => {
                leader.on_durable(facts.durable_end);
                leader.on_log_start(facts.start);
            }
            Role::Follower(follower) => follower.on_log(facts.start, facts.durable_end, facts.end),
            Role::Leaderless { positions, .. } | Role::Loading { positions, .. } => {
                *positions = positions_of(facts, positions.high_watermark);
            }
        }
    }

    /// A leader commits records only after it has stored its epoch as confirmed. It stores no epoch
    /// of an undecided election.
    fn confirm_own_epoch(&mut self, cx: &mut Context<'_>) {
        if let Role::Leader(leader) = &mut self.role
            && leader.is_epoch_unconfirmed()
            && self.assignment.elected_end().is_none()
            && cx.log.confirm_epoch(leader.epoch(), leader.epoch_start())
        {
            leader.on_epoch_confirmed();
        }
    }

    /// The next log start, if this log has committed records that the partition has deleted.
    fn pending_start(&self) -> Option<Offset> {
        let remote = self.assignment.remote.served();
        // While the bucket has records, the leader's start is only its local one.
        let follower = self.follower().filter(|_| !remote.has_records());
        let deleted_end =
            follower.map_or(Offset(0), FollowerReplica::leader_log_start).max(remote.log_start);
        let positions = self.positions();
        Some(deleted_end.min(positions.high_watermark)).filter(|start| *start > positions.log_start)
    }

    fn publish_commit(&mut self, facts: &LogFacts, cx: &mut Context<'_>) {
        self.update_last_stable(facts, cx.log);
        let Positions { high_watermark, last_stable, .. } = *self.positions();
        let has_moved = update(&mut self.sent.high_watermark, high_watermark);
        if update(&mut self.sent.last_stable, last_stable) || has_moved {
            cx.actions.push(Action::PublishCommit { high_watermark, last_stable });
        }
        if let Some(leader) = self.leader().filter(|_| has_moved) {
            let result = match leader.is_under_min_in_sync() {
                true => Err(AppendRejection::NotEnoughReplicasAfterAppend),
                false => Ok(()),
            };
            cx.actions.push(Action::CompleteAppends { end: high_watermark, result });
        }
    }

    fn update_last_stable(&mut self, facts: &LogFacts, log: &dyn ReplicaLog) {
        let high_watermark = self.positions().high_watermark;
        let mut first = log.first_unstable(high_watermark);
        let is_alone = self.is_only_copy();
        if let Some(unknown) = facts.transactions_unknown_from {
            // An unreadable range may hide an open transaction, so consumers wait for the repair.
            // The only replica cannot wait. Its reads fail within that range.
            if !is_alone {
                first = Some(first.map_or(unknown, |open| open.min(unknown)));
            }
            // Uploaded records are stable, and reads that depend on the range go to the bucket.
            // All other reads need the markers in this log.
            let remote = self.assignment.remote.served();
            if high_watermark >= remote.committed_end() {
                first = first.map(|first| first.max(remote.end));
            }
        }
        match &mut self.role {
            Role::Leader(leader) => {
                leader.on_first_unstable(first);
                let is_proven = !is_alone || facts.transactions_unknown_from.is_none();
                if facts.has_unreadable_range && is_proven {
                    leader.keep_last_stable();
                }
            }
            Role::Follower(follower) => follower.on_first_unstable(first),
            Role::Leaderless { positions, .. } | Role::Loading { positions, .. } => {
                positions.set_first_unstable(first)
            }
        }
    }

    /// Asks the other replicas for unreadable records. A repair removes nothing, so it runs in
    /// every role, and does not wait until the replica has left the ISR.
    fn repair(&mut self, facts: &LogFacts, cx: &mut Context<'_>) {
        if !facts.has_unreadable_range {
            cx.actions.extend(self.repair.take().map(|_| Action::NoteRepaired));
            return;
        }
        let sources = self.assignment.brokers().filter(|id| *id != self.settings.broker).collect();
        let request = self.repair.get_or_insert_default().poll_request(
            &cx.log.wanted_copies(),
            sources,
            cx.now,
        );
        cx.actions.extend(request.map(Action::FetchCopies));
    }

    /// Whether the log could take a retry for a new batch, until a repair or the bucket completes
    /// its producers. The only replica cannot wait for a repair. Coordinators use no sequences.
    ///
    /// Each idempotent append calls this, so it reads all facts only if producers are missing.
    fn waits_for_producers(&self, is_from_client: bool, log: &dyn ReplicaLog) -> bool {
        let remote = &self.assignment.remote;
        let waits_for_repair = log.transactions_unknown_from().is_some() && !self.is_only_copy();
        let may_need_bucket = remote.has_records() && remote.log_start < log.producers_start();
        (is_from_client && waits_for_repair)
            || (may_need_bucket && lacks_producers(&log.facts(), remote))
    }

    fn defects(&self, facts: &LogFacts) -> impl Iterator<Item = Defect> + use<> {
        let found = [
            facts.has_unreadable_range.then_some(Defect::UnreadableRange),
            lacks_producers(facts, &self.assignment.remote).then_some(Defect::UnknownProducers),
        ];
        found.into_iter().flatten()
    }

    /// A leader adds a follower to the ISR only by its progress. So a follower with a defect
    /// reports progress only while it is still in sync.
    fn report_progress(&mut self, facts: &LogFacts, cx: &mut Context<'_>) {
        let Role::Follower(follower) = &self.role else { return };
        let is_confirmed = follower.is_confirmed() || sabotage::is_on(Sabotage::CountUnreconciled);
        if !is_confirmed || (!self.is_in_sync() && self.defects(facts).next().is_some()) {
            self.sent.progress = None;
            return;
        }
        let Positions { log_start, durable_end, log_end, .. } = *follower.positions();
        let leader_epoch = follower.epoch();
        let compacted_end = self.compacted_end(cx.log);
        let report =
            ProgressReport { leader_epoch, log_start, durable_end, log_end, compacted_end };
        // Appended records are reported after their flush.
        if self.sent.progress.is_some_and(|sent| ProgressReport { log_end, ..sent } == report) {
            return;
        }
        // A log that reaches the start of the leader's epoch first stores that. While an election
        // is undecided, the log only equals the elected one.
        let epoch =
            self.assignment.elected_end().map_or(Some(leader_epoch), |elected| elected.epoch);
        let reached = epoch.filter(|_| durable_end >= follower.epoch_start());
        if reached.is_none_or(|epoch| cx.log.confirm_epoch(epoch, follower.epoch_start())) {
            self.sent.progress = Some(report);
            cx.actions.push(Action::ReportProgress(follower.leader(), report));
        }
    }

    fn ask_controller(&mut self, facts: &LogFacts, cx: &mut Context<'_>) {
        if self.sent.has_asked_controller {
            return;
        }
        if let Some(report) = self.log_report(facts, cx).filter(|_| self.is_flushed_enough(facts)) {
            self.sent.has_asked_controller = true;
            cx.actions.push(Action::ReportLog(self.assignment.leader_epoch, report));
            if let Some(repair) = &mut self.repair {
                repair.reported_end = Some(report.end.offset);
            }
        }
        let must_withdraw = |defect| match defect {
            Defect::UnreadableRange => true,
            // All replicas may lack them. A leader stays until it has to reject a batch.
            Defect::UnknownProducers => false,
        };
        if matches!(self.role, Role::Loading { .. }) && self.assignment.is_handover_due {
            // It has acknowledged nothing in this epoch.
            self.sent.has_asked_controller = true;
            self.propose(ProposalKind::Handover, cx);
        } else if self.is_in_sync() && self.defects(facts).any(must_withdraw) {
            self.sent.has_asked_controller = true;
            self.withdraw(cx);
        }
    }

    /// Asks to leave the ISR. The last member does so only if it cannot read uncommitted records,
    /// which blocks its followers. If it has reported them and was still elected, it waits until a
    /// follower has reached them. Otherwise it would be elected again.
    fn withdraw(&mut self, cx: &mut Context<'_>) {
        match &mut self.role {
            Role::Leader(leader) => {
                let reported_end = self.repair.as_ref().and_then(|repair| repair.reported_end);
                let is_blocking = cx
                    .log
                    .first_unreadable(leader.positions().high_watermark)
                    .is_some_and(|offset| {
                        leader.followers().any(|(_, follower)| {
                            reported_end != Some(offset) || follower.log_end() >= offset
                        })
                    });
                if let Some(repair) = self.repair.as_mut().filter(|_| is_blocking) {
                    repair.yielded_end = reported_end;
                }
                if leader.isr().members().len() > 1 || is_blocking {
                    leader.withdraw(cx.now);
                }
            }
            Role::Follower(_) => self.propose(ProposalKind::Withdrawal, cx),
            // A load replaces the log. Without a leader, no other replica is in sync.
            Role::Loading { .. } | Role::Leaderless { .. } => {}
        }
    }

    fn propose(&self, kind: ProposalKind, cx: &mut Context<'_>) {
        let Assignment { leader_epoch, partition_epoch, .. } = self.assignment;
        cx.actions.push(Action::Propose(Proposal { leader_epoch, partition_epoch, kind }));
    }

    fn send_leader_proposal(&mut self, cx: &mut Context<'_>) {
        // Handlers must know this before the controller can elect another leader.
        let may_be_replaced = self.leader().is_some_and(LeaderReplica::may_be_replaced);
        if update(&mut self.sent.may_be_replaced, may_be_replaced) {
            cx.actions.push(Action::PublishRole);
        }
        let Role::Leader(leader) = &mut self.role else { return };
        cx.actions.extend(leader.poll_proposal().map(Action::Propose));

        // Appends need not wait for their timeouts. The controller may still reject a proposal.
        let is_short = !leader.isr().is_pending() && leader.is_under_min_in_sync();
        if update(&mut self.sent.is_under_min_in_sync, is_short) && is_short {
            let result = Err(AppendRejection::NotEnoughReplicasAfterAppend);
            cx.actions.push(Action::CompleteAppends { end: leader.positions().log_end, result });
        }
    }

    fn use_bucket(&mut self, facts: &LogFacts, cx: &mut Context<'_>) {
        let Assignment { leader_epoch, remote, is_handover_due, .. } = &self.assignment;
        let mut requests = Vec::new();
        if matches!(self.role, Role::Loading { .. }) && needs_download(remote) && !is_handover_due {
            requests.push(BucketRequest::Load(*leader_epoch));
        }
        for defect in self.defects(facts) {
            match defect {
                Defect::UnreadableRange => {
                    // A copy is no source, because it has values that compaction has removed.
                    let mut wanted = cx.log.wanted_copies();
                    wanted.retain(|offset| {
                        remote.served().contains(*offset) && !remote.lost().contains(offset)
                    });
                    requests.extend(wanted.into_iter().map(BucketRequest::Copies));
                }
                // The leader sends them with its confirmation, and then they are durable at once.
                Defect::UnknownProducers
                    if facts.is_empty()
                        && self.follower().is_some_and(|follower| !follower.is_confirmed()) => {}
                Defect::UnknownProducers => requests.push(BucketRequest::Producers),
            }
        }
        requests.extend(self.unwanted_end(facts).map(BucketRequest::Find));
        if requests != self.sent.bucket_requests {
            self.sent.bucket_requests.clone_from(&requests);
            cx.actions.push(Action::UseBucket(requests));
        }
    }

    /// The end of the local copies to delete: the expired ones, or all on a nearly full disk.
    fn unwanted_end(&self, facts: &LogFacts) -> Option<Offset> {
        if !self.settings.tiering.is_tiered() {
            return None;
        }
        let end = match facts.is_space_low {
            true => self.deletable_end(),
            false if sabotage::is_on(Sabotage::DeleteBeforeUpload) => facts.expired_end,
            false => self.deletable_end().min(facts.expired_end),
        };
        (end > facts.start.max(self.assignment.remote.log_start)).then_some(end)
    }

    /// The end of the committed records that the bucket has, according to its pointer.
    fn deletable_end(&self) -> Offset {
        let positions = self.positions();
        self.assignment
            .remote
            .served()
            .deletable_end(positions.log_start)
            .min(positions.high_watermark)
    }

    fn check(&self, facts: &LogFacts) {
        let Assignment { leader, leader_epoch, .. } = self.assignment;
        let positions = self.positions();
        positions.check();
        assert_eq!(positions.log_start, facts.start, "the replica knows its log start");
        assert_eq!(positions.log_end, facts.end, "the replica knows its log end");
        assert_eq!(self.repair.is_some(), facts.has_unreadable_range, "damage has a repair");
        match &self.role {
            Role::Leader(own) => {
                assert!(self.is_elected(), "a leader is elected and in sync");
                assert_eq!(own.epoch(), leader_epoch, "a leader has one epoch");
                assert!(own.epoch_start() <= facts.end, "a leader never truncates");
            }
            Role::Loading { .. } => assert!(self.is_elected(), "only an elected replica loads"),
            Role::Follower(follower) => {
                assert_eq!(Some(follower.leader()), leader, "a follower has the elected leader");
                assert_eq!(follower.epoch(), leader_epoch, "a follower has one epoch");
            }
            Role::Leaderless { .. } => {
                assert!(!self.is_elected(), "an elected replica loads or leads")
            }
        }
    }
}

/// Changes of the role.
impl Replica {
    /// Metadata is invalid if its leader is not an in-sync replica. It then elects nobody here.
    fn is_elected(&self) -> bool {
        let broker = self.settings.broker;
        self.assignment.leader == Some(broker)
            && self.is_in_sync()
            && self.assignment.has_replica(broker)
    }

    fn choose_role(&mut self, before: &Assignment, cx: &mut Context<'_>) {
        let Assignment { leader, leader_epoch, .. } = self.assignment;
        let is_same = (before.leader, before.leader_epoch) == (leader, leader_epoch);
        let is_elected = self.is_elected();
        let mut positions = *self.positions();
        let mut leaderless_since = None;
        let mut uploaded_end = Offset(0);
        match &mut self.role {
            Role::Leader(leader) if is_same && is_elected => {
                return leader.on_assignment(self.assignment.clone(), cx.now);
            }
            Role::Loading { .. } if is_same && is_elected => return self.lead_if_loaded(cx),
            Role::Follower(_) if is_same => return,
            // Records that are only in the page cache no longer count as durable.
            Role::Leader(leader) => {
                positions.durable_end = leader.synced_end().max(positions.high_watermark)
            }
            Role::Loading { uploaded_end: known, .. } => {
                uploaded_end = *known;
                // Its log has proved to be incomplete.
                self.was_in_sync = false;
            }
            Role::Follower(_) => cx.actions.push(Action::Unfollow),
            Role::Leaderless { since, .. } => leaderless_since = *since,
        }
        // Appends keep waiting only if the same log leads the next epoch.
        if self.leader().is_some()
            && (!is_elected || lacks_uploaded(cx.log, &self.assignment.remote))
        {
            cx.actions.push(Action::RejectAppends);
        }
        if is_elected {
            let starts_alone =
                self.leader().is_none() && before.replicas.len() <= 1 && !self.is_replicated();
            self.role = Role::Loading { positions, uploaded_end };
            // A mirror copies lost records again.
            let is_original =
                self.assignment.mirror.is_none_or(|mirror| mirror.cut_offset().is_some());
            if starts_alone && is_original && !lacks_uploaded(cx.log, &self.assignment.remote) {
                // No other replica has what the start has cut. On a full disk, the log continues at the cut.
                let _ = cx.log.apply(LogChange::SkipLostOffsets(leader_epoch));
                self.reload_positions(cx);
            }
            self.lead_if_loaded(cx);
        } else if let Some(leader) = leader.filter(|leader| *leader != self.settings.broker) {
            self.role = Role::Follower(FollowerReplica::new(leader, leader_epoch, positions));
            if sabotage::is_on(Sabotage::TruncateToHighWatermark) {
                let _ = self.truncate(
                    positions.high_watermark,
                    Disposal::Destroy(Proof::NeverCommitted),
                    cx,
                );
            }
            cx.actions.push(Action::Follow(leader, self.fetch_position(cx.log)));
        } else {
            let is_candidate = leader.is_none() && !self.is_in_sync();
            let since = is_candidate.then(|| leaderless_since.unwrap_or(cx.now));
            self.role = Role::Leaderless { positions, since };
        }
    }

    /// The bucket wins against a log that lacks uploaded records, because consumers have read them.
    /// That happens after a restore, after an unclean election, or with `write.caching`.
    fn lead_if_loaded(&mut self, cx: &mut Context<'_>) {
        let Role::Loading { positions, uploaded_end } = &mut self.role else {
            panic!("the replica is not loading")
        };
        let remote = self.assignment.remote.required();
        let is_behind = lacks_uploaded(cx.log, &remote);
        if is_behind {
            *uploaded_end = remote.end.max(*uploaded_end);
            if needs_download(&remote) {
                return;
            }
        }
        // No client could read new records at hidden offsets, and a source has none below its start.
        let mirror_start = self.assignment.mirror.map_or(Offset(0), |mirror| mirror.start);
        let start = (*uploaded_end).max(self.assignment.hidden_end).max(mirror_start);
        // After an error, the next tick tries again.
        if (is_behind || positions.log_end < start) && self.replace_log(start, cx).is_err() {
            return;
        }
        let ReplicaSettings { broker, lag_ms_max, durability, .. } = self.settings;
        let options =
            LeaderOptions { broker, assignment: self.assignment.clone(), durability, lag_ms_max };
        self.role = Role::Leader(Box::new(LeaderReplica::new(options, *self.positions(), cx.now)));
        cx.log
            .apply(LogChange::BeginEpoch(self.assignment.leader_epoch))
            .expect("it changes only memory");
        if let Some(cut) = self.assignment.mirror.and_then(|mirror| mirror.cut) {
            self.own_cut = find_cut(cut, &cx.log.epochs(), self.positions());
        }
        cx.actions.push(Action::PublishRole);
    }

    fn load(&mut self, loaded: &Loaded, cx: &mut Context<'_>) -> Result<(), LogError> {
        if let Some(cleaned_end) = loaded.cleaned_end {
            // DeleteRecords can move the start into a batch.
            let start = self.assignment.remote.first_loaded();
            self.replace_log(
                loaded.batches.first.as_ref().map_or(start, |first| first.start.min(start)),
                cx,
            )?;
            cx.log.apply(LogChange::SetCleanedEnd(cleaned_end))?;
        }
        cx.log.apply(LogChange::Append(&loaded.batches.bytes))
    }

    /// Sets the log of a loading replica aside, and begins an empty one.
    fn replace_log(&mut self, start: Offset, cx: &mut Context<'_>) -> Result<(), LogError> {
        // The uploaded state of the producers is older than what they have sent, and would reject
        // their next batches.
        let all = LogPart::All { start, expires_producers: true };
        cx.actions.push(Action::AbandonAppends);
        let result = cx
            .log
            .apply(LogChange::Remove(all, Disposal::SetAside(SetAsideReason::UncleanElection)));
        self.newest_epoch = newest_epoch(cx.log);
        self.reload_positions(cx);
        result
    }

    fn reload_positions(&mut self, cx: &Context<'_>) {
        let Role::Loading { positions, .. } = &mut self.role else {
            panic!("the replica is not loading")
        };
        *positions = positions_of(&cx.log.facts(), positions.high_watermark);
    }
}

/// Reports for elections.
impl Replica {
    /// Whether the partition has no leader, or an epoch that is too low for this log.
    fn needs_election(&self) -> bool {
        let has_metadata = !self.assignment.replicas.is_empty();
        matches!(self.role, Role::Leaderless { since: Some(_), .. })
            || (has_metadata && self.newest_epoch > self.assignment.leader_epoch)
    }

    /// The report for the controller: if an election is needed, or if this replica has missed an
    /// undecided one and has a better log than its winner.
    fn log_report(&self, facts: &LogFacts, cx: &Context<'_>) -> Option<LogReport> {
        let rival = match self.assignment.elected_end() {
            _ if self.needs_election() => None,
            Some(elected) if !self.is_in_sync() => Some(elected),
            _ => return None,
        };
        // No other replica may have the uncommitted records that this one cannot read.
        let unreadable = cx.log.first_unreadable(self.positions().high_watermark);
        let report = LogReport {
            end: self.ranked_end(facts, &cx.log.epochs(), unreadable.unwrap_or(facts.end)),
            state: if unreadable.is_some() {
                LogState::UnreadableEnd
            } else {
                self.log_state(facts)
            },
            newest_epoch: self.newest_epoch,
            waited_ms: match self.role {
                Role::Leaderless { since: Some(since), .. } => cx.now - since,
                _ => 0,
            },
        };
        rival.is_none_or(|elected| report.end.is_after(elected)).then_some(report)
    }

    /// The winner of an election is in sync at once, so it must have flushed all committed records. Only a
    /// candidate that has kept running knows that its unflushed records are not committed.
    fn is_flushed_enough(&self, facts: &LogFacts) -> bool {
        facts.durable_end == facts.end
            || self.settings.durability == Durability::PageCache
            || (self.is_eligible() && self.log_state(facts) == LogState::KeptRunning)
    }

    fn log_state(&self, facts: &LogFacts) -> LogState {
        match facts.state {
            LogState::Intact if self.was_in_sync => LogState::KeptRunning,
            state => state,
        }
    }

    /// The end by which an election ranks the log. Nothing was committed since an undecided
    /// election, so later epochs do not count. They would only make its winner look better.
    fn ranked_end(
        &self,
        facts: &LogFacts,
        epochs: &[(LeaderEpoch, Offset)],
        readable_end: Offset,
    ) -> LogEnd {
        let undecided = self.assignment.recovery.filter(|recovery| recovery.log_end.is_some());
        let count = epochs
            .partition_point(|(epoch, _)| undecided.is_none_or(|recovery| *epoch < recovery.epoch));
        let (earlier, later) = epochs.split_at(count);
        let offset = later.first().map_or(readable_end, |(_, start)| readable_end.min(*start));
        // Only the records before `offset` count, because followers cannot reach a later epoch.
        // If they are all deleted, the epoch at the log start replaces theirs. It can be higher, so
        // it stops counting once this replica has withdrawn for a follower that reached `offset`.
        let yielded_end = self.repair.as_ref().and_then(|repair| repair.yielded_end);
        let uses_first_epoch = facts.is_empty() || (offset.0 > 0 && yielded_end != Some(offset));
        let last = earlier
            .iter()
            .rfind(|(_, start)| *start < offset || (uses_first_epoch && *start <= facts.start));
        // A damaged log may have lost the records that it had when it confirmed the epoch.
        let confirmed = facts.confirmed_epoch.filter(|_| facts.state != LogState::Damaged);
        LogEnd { epoch: last.and_then(|(epoch, _)| confirmed.max(Some(*epoch))), offset }
    }
}

/// How a follower copies the leader's log.
impl Replica {
    fn fetch_position(&self, log: &dyn ReplicaLog) -> FollowerPosition {
        let fetch_offset = self.positions().log_end;
        // The epoch of the last record. The leader could not compare an epoch without records.
        let last_fetched_epoch =
            log.epoch_at(Offset(fetch_offset.0 - 1)).unwrap_or(LeaderEpoch(-1));
        FollowerPosition {
            leader_epoch: self.assignment.leader_epoch,
            fetch_offset,
            last_fetched_epoch,
        }
    }

    fn follow(&mut self, fetched: &Fetched, cx: &mut Context<'_>) -> Result<(), ReplicateError> {
        // No CRC covers the epoch, and the log rejects only those that go back.
        if let Some(found) = fetched.batches.newest_epoch.filter(|found| *found > fetched.epoch) {
            let problem =
                format!("a batch has epoch {found}, but the leader has {}", fetched.epoch);
            return Err(LogError::Corrupt(problem).into());
        }
        // Before the response confirms the log: the replica could join the ISR without them.
        if !fetched.producers.is_empty() {
            cx.log.apply(LogChange::InstallProducers(&fetched.producers))?;
        }
        let facts = cx.log.facts();
        let remote = self.assignment.remote.served();
        let mut response = fetched.response;
        if let LeaderResponse::Records(leader) = &mut response
            && leader.log_start == facts.end
            && is_uploaded(cx.log, &remote)
        {
            // The pointer confirms this log, so it stays although the leader has none of its records.
            leader.log_start = facts.start;
        }
        match self.following().choose_step(response, |epoch| cx.log.end_of_epoch(epoch)) {
            FollowerStep::Invalid(asked) => Err(ReplicateError::InvalidTruncation {
                asked,
                log_start: facts.start,
                log_end: facts.end,
            }),
            FollowerStep::TruncateTo(end) => self.remove_diverged(end, &facts, cx),
            FollowerStep::ResetTo(start) => self.skip_to(start, &facts, cx),
            FollowerStep::Append(leader) => self.continue_log(leader, &fetched.batches, &facts, cx),
        }
    }

    /// The controller can elect a reported log, so that log must keep its end.
    fn require_no_report(&self, facts: &LogFacts, cx: &Context<'_>) -> Result<(), ReplicateError> {
        self.log_report(facts, cx).map_or(Ok(()), |_| Err(ReplicateError::ElectionPending))
    }

    /// The leader does not have the records from `end` on.
    fn remove_diverged(
        &mut self,
        end: Offset,
        facts: &LogFacts,
        cx: &mut Context<'_>,
    ) -> Result<(), ReplicateError> {
        self.require_no_report(facts, cx)?;
        let is_committed = end < self.positions().high_watermark;
        let disposal = match choose_divergence(
            cx.log.epoch_at(end),
            is_committed,
            facts.state,
            self.assignment.recovery,
        ) {
            Divergence::Keep => return Err(ReplicateError::LeaderLacksRecords(end)),
            Divergence::Truncate => Disposal::Destroy(Proof::NeverCommitted),
            Divergence::SetAside if facts.state == LogState::Intact => {
                Disposal::SetAside(SetAsideReason::UncleanElection)
            }
            Divergence::SetAside => Disposal::SetAside(SetAsideReason::Doubt),
        };
        Ok(self.truncate(end, disposal, cx)?)
    }

    /// The leader's log has no record before `start`, so this log begins again there.
    fn skip_to(
        &mut self,
        start: Offset,
        facts: &LogFacts,
        cx: &mut Context<'_>,
    ) -> Result<(), ReplicateError> {
        self.require_no_report(facts, cx)?;
        self.doubt_if_behind(start, facts, cx)?;
        let mut remote = self.assignment.remote.served();
        if self.settings.tiering == Tiering::Tiered {
            // The leader may have a newer pointer than this replica.
            remote.end = remote.end.max(start);
        }
        let disposal = match has_uploaded_records(facts, &remote) {
            true => Disposal::SetAside(SetAsideReason::Uploaded),
            false => Disposal::Destroy(Proof::DeletedByPolicy),
        };
        self.reset(start, disposal, cx)?;
        // An empty log cannot differ from the leader's. A tiered one still needs the producers.
        if !self.settings.tiering.is_tiered() {
            self.following().confirm();
        }
        Ok(())
    }

    /// The leader's log continues this one. The replica is confirmed only after all checks.
    fn continue_log(
        &mut self,
        leader: LeaderOffsets,
        batches: &CopiedBatches,
        facts: &LogFacts,
        cx: &mut Context<'_>,
    ) -> Result<(), ReplicateError> {
        self.doubt_if_behind(leader.high_watermark, facts, cx)?;
        // The leader has no progress of an unchecked replica, so it is not about to join the ISR.
        let may_start_again =
            self.following().comparison() == Comparison::Unchecked && !self.is_in_sync();
        if may_start_again && self.starts_too_late(leader, facts) {
            return self.copy_again(leader.log_start, leader, facts, cx);
        }
        if may_lack_tombstones(facts, leader.cleaned_end, may_start_again) {
            self.copy_again(facts.start, leader, facts, cx)?;
            self.following().on_leader_offsets(leader);
            return Ok(());
        }
        // This log gets all later tombstones. It keeps the earlier ones until it is compacted.
        if leader.cleaned_end > facts.cleaned_end && cx.log.compacted_end() >= leader.cleaned_end {
            apply_or_retry(LogChange::SetCleanedEnd(leader.cleaned_end), cx);
        }
        // DeleteRecords can move the leader's start into a batch. An empty log takes the whole
        // batch, and deletes its first records again once it is committed here.
        if let Some(first) = &batches.first
            && facts.is_empty()
            && first.start < facts.end
            && facts.end < first.end
        {
            self.reset(first.start, Disposal::Destroy(Proof::Empty), cx)?;
        }
        // Before the append: on a full disk, a later log start frees space.
        self.following().on_leader_offsets(leader);
        if batches.bytes.is_empty() {
            return Ok(());
        }
        // An epoch that this broker has led without records must not cover a gap of compaction.
        let end = self.positions().log_end;
        if batches.first.as_ref().is_some_and(|first| first.start > end)
            && cx.log.epochs().last().is_some_and(|(_, start)| *start == end)
        {
            self.truncate(end, Disposal::Destroy(Proof::Empty), cx)?;
        }
        match cx.log.apply(LogChange::Append(&batches.bytes)) {
            // This broker has led an epoch without records. The truncation removes that epoch.
            Err(LogError::StaleEpoch) => {
                self.truncate(end, Disposal::Destroy(Proof::Empty), cx)?;
                Ok(cx.log.apply(LogChange::Append(&batches.bytes))?)
            }
            result => Ok(result?),
        }
    }

    /// Whether this log lacks old records that the leader has and the bucket does not. As a leader,
    /// it would make the others delete them. An eligible replica with an intact log keeps that log:
    /// an earlier leader has deleted those records, and the newer ones may have no other good copy.
    fn starts_too_late(&self, leader: LeaderOffsets, facts: &LogFacts) -> bool {
        facts.start > leader.log_start.max(self.assignment.remote.served().end)
            && (!self.is_eligible() || facts.state == LogState::Damaged)
    }

    /// An eligible replica had all committed records. If it lacks some, its disk is an old copy.
    fn doubt_if_behind(
        &self,
        committed_end: Offset,
        facts: &LogFacts,
        cx: &mut Context<'_>,
    ) -> Result<(), LogError> {
        if self.is_eligible()
            && !self.was_in_sync
            && facts.end < committed_end
            && facts.state != LogState::Damaged
        {
            cx.log.apply(LogChange::RaiseDoubt)?;
        }
        Ok(())
    }

    /// Sets the log aside, and copies the leader's from `start` on.
    fn copy_again(
        &mut self,
        start: Offset,
        leader: LeaderOffsets,
        facts: &LogFacts,
        cx: &mut Context<'_>,
    ) -> Result<(), ReplicateError> {
        self.require_no_report(facts, cx)?;
        if !facts.is_empty() {
            // The replica may be eligible, and must not lead with an empty log.
            cx.log.apply(LogChange::RaiseDoubt)?;
        }
        self.reset(start, Disposal::SetAside(SetAsideReason::Doubt), cx)?;
        Ok(cx.log.apply(LogChange::SetCleanedEnd(leader.cleaned_end))?)
    }

    fn reset(
        &mut self,
        start: Offset,
        disposal: Disposal,
        cx: &mut Context<'_>,
    ) -> Result<(), LogError> {
        cx.log
            .apply(LogChange::Remove(LogPart::All { start, expires_producers: false }, disposal))?;
        cx.actions.push(Action::AbandonAppends);
        self.following().on_reset(start);
        Ok(())
    }

    fn truncate(
        &mut self,
        end: Offset,
        disposal: Disposal,
        cx: &mut Context<'_>,
    ) -> Result<(), LogError> {
        cx.log.apply(LogChange::Remove(LogPart::From(end), disposal))?;
        let end = cx.log.facts().end;
        cx.actions.push(Action::ReturnAppends(end));
        self.following().on_truncated(end);
        Ok(())
    }
}

/// Decides what happens to the log of a replica that leaves its broker.
#[must_use]
pub fn choose_removal(cause: RemovalCause, remote: &RemoteLog, log: &dyn ReplicaLog) -> Removal {
    let facts = log.facts();
    let disposal = match cause {
        _ if facts.is_empty() => Disposal::Destroy(Proof::Empty),
        RemovalCause::TopicDeleted => Disposal::Destroy(Proof::DeletedByPolicy),
        RemovalCause::Unknown => Disposal::SetAside(SetAsideReason::UnknownLog),
        // It has never followed the winner, so it has not been compared with it.
        RemovalCause::Moved { election } if Some(newest_epoch(log)) < election => {
            Disposal::SetAside(SetAsideReason::UncleanElection)
        }
        RemovalCause::Moved { .. } => Disposal::Destroy(Proof::OnInSyncReplicas),
    };
    let keeps_uploaded =
        cause != RemovalCause::TopicDeleted && has_uploaded_records(&facts, remote);
    Removal { disposal, keeps_uploaded }
}

/// Whether a log could take the retry of a batch in `remote` for a new one.
#[must_use]
pub fn lacks_producers(facts: &LogFacts, remote: &RemoteLog) -> bool {
    remote.completes_producers(facts.producers_start, facts.start)
        && !sabotage::is_on(Sabotage::StartWithoutProducers)
}

/// Whether the log of a follower or that of its leader may have records whose tombstones the other
/// one has removed.
fn may_lack_tombstones(
    facts: &LogFacts,
    leader_cleaned_end: Offset,
    may_start_again: bool,
) -> bool {
    // Such a log lacks committed records, so it is not in sync.
    let is_too_short = facts.cleaned_end != leader_cleaned_end
        && facts.end < facts.cleaned_end.max(leader_cleaned_end);
    // It may have old copies of segments, and a repair could replace tombstones by gaps.
    let is_beyond_repair =
        facts.state == LogState::Damaged && facts.cleaned_end < leader_cleaned_end;
    is_too_short || (is_beyond_repair && may_start_again)
}

/// Whether a log does not reach the last uploaded record, or the markers of its transactions.
fn lacks_uploaded(log: &dyn ReplicaLog, remote: &RemoteLog) -> bool {
    let remote = remote.required();
    let facts = log.facts();
    if facts.start > remote.end || sabotage::is_on(Sabotage::IgnoreRemoteEnd) {
        return false;
    }
    let has_diverged = facts.start < remote.end
        && remote.end_epoch.is_some_and(|epoch| !has_last_epoch(log, remote.end, epoch));
    let needed_end = if sabotage::is_on(Sabotage::LeadWithoutMarkers) {
        remote.end
    } else {
        remote.committed_end()
    };
    facts.end < needed_end || has_diverged
}

/// Whether the last uploaded record can belong to this log, judged by its epoch.
///
/// A log that knows no epoch there, or a later start of the same epoch, is no proof of the opposite.
fn has_last_epoch(log: &dyn ReplicaLog, end: Offset, end_epoch: LeaderEpoch) -> bool {
    let own = log.epoch_at(Offset(end.0 - 1));
    if own >= Some(end_epoch) {
        return own == Some(end_epoch);
    }
    let next = log.epochs().into_iter().find(|(_, start)| *start >= end);
    next.is_some_and(|(epoch, _)| epoch == end_epoch || (own.is_none() && epoch > end_epoch))
}

/// Whether a log that continues the uploaded records needs more than their end.
fn needs_download(remote: &RemoteLog) -> bool {
    let remote = remote.required();
    remote.first_loaded() < remote.committed_end()
        && (remote.is_copy() || !sabotage::is_on(Sabotage::LeadWithoutMarkers))
}

/// Whether the bucket has the same records as this log. It does if the last records of both have
/// the same epoch.
fn is_uploaded(log: &dyn ReplicaLog, remote: &RemoteLog) -> bool {
    let last = Offset(log.facts().end.0 - 1);
    remote.contains(last) && remote.end_epoch.is_some_and(|epoch| log.epoch_at(last) == Some(epoch))
}

/// Whether a log has records that the bucket should have. It may be their last copy, so it stays
/// set aside until the broker has found them there.
fn has_uploaded_records(facts: &LogFacts, remote: &RemoteLog) -> bool {
    facts.start.max(remote.log_start) < facts.end.min(remote.end)
}

/// Where the records of the source end in the log of a new leader. A former leader can have committed
/// another cut, if it has not replicated a record after that.
fn find_cut(cut: MirrorCut, epochs: &[(LeaderEpoch, Offset)], positions: &Positions) -> Offset {
    let first_own = epochs.iter().find(|(epoch, _)| *epoch >= cut.epoch);
    let found = first_own.map_or(positions.log_end, |(_, start)| *start);
    // Without records of the source, the log no longer shows where they have ended.
    cut.offset.filter(|_| found <= positions.log_start).map_or(found, |known| known.min(found))
}

fn newest_epoch(log: &dyn ReplicaLog) -> LeaderEpoch {
    log.epoch_at(Offset(i64::MAX)).max(log.facts().confirmed_epoch).unwrap_or(LeaderEpoch(-1))
}

/// The positions of a replica that neither leads nor follows. Records below a log start are committed.
fn positions_of(facts: &LogFacts, high_watermark: Offset) -> Positions {
    let high_watermark = high_watermark.clamp(facts.start, facts.end);
    Positions {
        log_start: facts.start,
        last_stable: facts.start,
        high_watermark,
        durable_end: facts.durable_end.max(high_watermark),
        log_end: facts.end,
    }
}

/// For a change that nothing waits for. After a failure its cause remains, so it is repeated.
fn apply_or_retry(change: LogChange<'_>, cx: &mut Context<'_>) {
    let _ = cx.log.apply(change);
}

/// Stores a value, and returns whether it differs from the previous one.
fn update<T: Copy + PartialEq>(known: &mut T, value: T) -> bool {
    std::mem::replace(known, value) != value
}

#[cfg(test)]
mod tests;
