//! Decides what the controller does with the bucket next: backups, cuts, audits and garbage.
//!
//! A [`Schedule`] lasts for one term of a controller. It sends no request and reads no clock. The jobs
//! of the broker ask it for their next step, and report the result.
//!
//! ```text
//! cut        begun ─► offsets uploaded ─► records uploaded ─► committed, for the next backup
//! backup     due by time, a request, an erasure or a loss ─► written
//!              ├─► audit     partitions with lost objects; all after a problem or a request
//!              └─► garbage   after every `backups_kept`th one: listed ─► planned ─► deleted
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use varve_metadata::record::{BucketRecord, Cut};
use varve_protocol::messages::commit_remote_logs::{CompletedUpload, ObjectId, RemoteLog};
use varve_protocol::vocabulary::{MonotonicMs, TimestampMs, TopicIdPartition};

use crate::backups::{Collection, collects_after};
use crate::format::Backup;

/// Every so many collections and audits also list the partitions that have not changed.
const FULL_EVERY: u64 = 24;
/// The partitions in one step of an audit or a collection.
const STEP_PARTITIONS_MAX: usize = 32;
/// A cut is late only when it has run for this long, whatever the upload interval is.
const LATE_MS_MIN: i64 = 60_000;

/// What a controller knows about its work on the bucket.
#[derive(Debug)]
pub struct Schedule {
    backups_kept: u64,
    /// Backups follow each other without a pause until one has this sequence.
    wanted_sequence: u64,
    /// The highest sequence that this controller has written.
    written_sequence: u64,
    /// The time of the newest backup, once this controller has written one or has found a sufficient one.
    written_at: Option<TimestampMs>,
    /// The same, once it has found any.
    newest_at: Option<TimestampMs>,
    has_failed_probe: bool,
    /// The number of a lost newest backup, and of the one that the bucket has instead.
    loss: Option<(u64, u64)>,
    /// The same as `wanted_sequence`, for the numbers of cuts.
    wanted_cut: u64,
    cut: Option<RunningCut>,
    audit: Audit,
    garbage: Garbage,
    /// The rule of each partition's last collection.
    collected: BTreeMap<TopicIdPartition, Collection>,
}

/// The metadata and the time for one decision.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    pub now: TimestampMs,
    pub bucket: &'a BucketRecord,
    /// The configured bucket.
    pub url: &'a str,
    pub backup_interval_ms: i64,
    pub upload_interval_ms: i64,
}

/// What follows a look at the newest backup in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupStep {
    /// An earlier controller has written a recent one.
    Skip,
    /// Write the backup with this number. Its sequence must exceed `newest_sequence`.
    Write { number: u64, newest_sequence: u64 },
    /// Check that no other cluster has objects there, and write the first backup.
    Claim,
    /// The bucket has lost all backups. Only an operator may accept that.
    Refuse,
}

/// The uploads that a cut waits for.
#[derive(Clone, Debug, PartialEq)]
pub enum CutStage {
    /// The resulting pointers of the offsets topic are the offsets of the cut.
    Offsets { number: u64, began_at: TimestampMs },
    /// A consumer commits an offset after its results are acknowledged. So these uploads have the
    /// results of all input that the offsets skip.
    Records(Cut),
}

/// The partitions of one step of an audit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditStep {
    pub partitions: Vec<TopicIdPartition>,
    generation: u64,
}

/// The result for one partition of an [`AuditStep`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audited {
    /// The objects of this manifest were listed.
    Listed(ObjectId),
    /// The partition has no objects any more, or the listing was too late to prove anything.
    Skipped,
    Failed,
}

/// The next step of a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GarbageStep {
    /// Let the backups before this one expire, and find the rule for each partition. If `listed` is
    /// `None`, list the partitions first.
    Plan {
        number: u64,
        listed: Option<BTreeSet<TopicIdPartition>>,
    },
    Delete(Vec<Collection>),
}

#[derive(Debug)]
struct RunningCut {
    since: MonotonicMs,
    /// `None` until the controller has committed the beginning.
    stage: Option<CutStage>,
    /// The partitions that the stage waits for, and the request that each must complete.
    pending: BTreeMap<TopicIdPartition, u64>,
    /// The highest request that each leader has reported. A report can precede its entry in `pending`.
    completed: BTreeMap<TopicIdPartition, u64>,
}

#[derive(Debug, Default)]
struct Audit {
    /// Rises when the audit begins anew. Results of earlier steps then count for nothing.
    generation: u64,
    /// The manifests whose objects were listed.
    listed: BTreeMap<TopicIdPartition, ObjectId>,
    /// The sequence after which all due partitions were listed.
    done: Option<u64>,
    pass: Option<AuditPass>,
}

#[derive(Debug)]
struct AuditPass {
    sequence: u64,
    pending: Vec<TopicIdPartition>,
    has_failed: bool,
}

/// The collection that follows the last backup with one. It stays until it has succeeded.
#[derive(Debug, Default)]
enum Garbage {
    #[default]
    None,
    Unplanned {
        number: u64,
        /// The partitions that were in the bucket before the image of that backup was taken.
        listed: Option<BTreeSet<TopicIdPartition>>,
    },
    Planned(VecDeque<Collection>),
}

impl Facts<'_> {
    /// Whether the configured bucket has a backup of this cluster, and no known problem.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        self.bucket.usable_url() == Some(self.url)
    }

    /// A time in the future does not count, because a clock has jumped.
    fn is_within(&self, interval_ms: i64, at: TimestampMs) -> bool {
        (0..interval_ms).contains(&self.now.0.saturating_sub(at.0))
    }
}

/// The number of the first backup after the loss of the newest one. Lost backups may return, and must not be the
/// newest ones then. A full set of backups precedes the next collection.
#[must_use]
pub fn number_after_loss(bucket: &BucketRecord, backups_kept: u64) -> u64 {
    // A controller may have written one more, and failed before it has committed that number.
    (bucket.newest_backup + 1).next_multiple_of(backups_kept) + 1
}

impl Schedule {
    /// # Panics
    /// If no backup is kept.
    #[must_use]
    pub fn new(backups_kept: u64) -> Self {
        assert!(backups_kept > 0, "the newest backup is kept");
        Self {
            backups_kept,
            wanted_sequence: 0,
            written_sequence: 0,
            written_at: None,
            newest_at: None,
            has_failed_probe: false,
            loss: None,
            wanted_cut: 0,
            cut: None,
            audit: Audit::default(),
            garbage: Garbage::None,
            collected: BTreeMap::new(),
        }
    }

    /// Another bucket is configured. Only the requests stay.
    pub fn on_bucket_replaced(&mut self) {
        self.want_audit();
        *self = Self {
            wanted_sequence: self.wanted_sequence,
            written_sequence: self.written_sequence,
            wanted_cut: self.wanted_cut,
            audit: std::mem::take(&mut self.audit),
            ..Self::new(self.backups_kept)
        };
    }
}

/// Backups.
impl Schedule {
    pub fn want_backup(&mut self, sequence: u64) {
        self.wanted_sequence = self.wanted_sequence.max(sequence);
    }

    /// Whether this controller has written a backup with at least this sequence.
    #[must_use]
    pub fn has_written(&self, sequence: u64) -> bool {
        self.written_sequence >= sequence
    }

    /// The time of the newest backup, if this controller knows it.
    #[must_use]
    pub fn newest_at(&self) -> Option<TimestampMs> {
        self.newest_at
    }

    /// Whether the controller must look at the newest backup, and call [`Self::choose_backup`].
    #[must_use]
    pub fn is_backup_due(&self, facts: &Facts<'_>) -> bool {
        !self.written_at.is_some_and(|at| self.is_sufficient(facts, at))
    }

    /// `newest` is this cluster's newest backup in the bucket. `has_used` says whether there must be one.
    pub fn choose_backup(
        &mut self,
        facts: &Facts<'_>,
        newest: Option<&Backup>,
        has_used: bool,
    ) -> BackupStep {
        self.newest_at = newest.map(|newest| newest.written_at);
        let Some(newest) = newest else {
            return if has_used { BackupStep::Refuse } else { BackupStep::Claim };
        };
        let known = facts.bucket;
        let newest_sequence = newest.sequence;
        if newest.number < known.newest_backup {
            // The audit must be able to end while the next backup fails.
            let loss = (known.newest_backup, newest.number);
            if self.loss.replace(loss) != Some(loss) {
                self.on_loss();
            }
            let number = number_after_loss(known, self.backups_kept);
            return BackupStep::Write { number, newest_sequence };
        }
        if newest.number == known.newest_backup
            && newest_sequence <= known.sequence
            && self.is_sufficient(facts, newest.written_at)
        {
            self.written_at = Some(newest.written_at);
            return BackupStep::Skip;
        }
        BackupStep::Write { number: newest.number.saturating_add(1), newest_sequence }
    }

    /// A backup is in the bucket, and the metadata has its number. `before` is from before the attempt.
    pub fn on_backup_written(&mut self, before: &BucketRecord, sequence: u64, at: TimestampMs) {
        self.written_sequence = self.written_sequence.max(sequence);
        self.written_at = Some(at);
        self.newest_at = Some(at);
        if !before.problem.is_empty() {
            self.want_audit();
        }
    }

    /// The bucket is empty, or belongs to another cluster.
    pub fn on_backup_refused(&mut self, before: &BucketRecord) {
        if before.problem.is_empty() {
            self.on_loss();
        }
    }

    /// The result of a look for the newest backup: whether it is missing, or `None` after an error.
    pub fn on_probed(&mut self, bucket: &BucketRecord, is_missing: Option<bool>) {
        self.has_failed_probe = is_missing != Some(false);
        if is_missing == Some(true) {
            self.want_backup(bucket.sequence + 1);
        }
    }

    #[must_use]
    pub fn has_failed_probe(&self) -> bool {
        self.has_failed_probe
    }

    /// The audit makes replicas keep their records. A collection would rest on backups that are gone.
    fn on_loss(&mut self) {
        self.want_audit();
        self.garbage = Garbage::None;
    }

    fn is_sufficient(&self, facts: &Facts<'_>, written_at: TimestampMs) -> bool {
        self.has_written(self.wanted_sequence)
            && facts.is_within(facts.backup_interval_ms, written_at)
            && facts.is_usable()
    }
}

/// Cuts.
impl Schedule {
    pub fn want_cut(&mut self, number: u64) {
        self.wanted_cut = self.wanted_cut.max(number);
    }

    /// Starts a cut if one is due and none runs. Returns whether it has.
    pub fn begin_cut(&mut self, facts: &Facts<'_>, now: MonotonicMs) -> bool {
        let last = &facts.bucket.cut;
        let is_sufficient = self.wanted_cut <= last.number
            && facts.is_within(facts.upload_interval_ms, last.began_at);
        if self.cut.is_some() || is_sufficient || !facts.is_usable() {
            return false;
        }
        let (pending, completed) = Default::default();
        self.cut = Some(RunningCut { since: now, stage: None, pending, completed });
        true
    }

    /// The controller has requested the uploads of a stage. `pending` has the request for each partition.
    pub fn on_cut_stage(&mut self, stage: CutStage, pending: BTreeMap<TopicIdPartition, u64>) {
        if let Some(cut) = &mut self.cut {
            cut.stage = Some(stage);
            cut.pending = pending;
        }
    }

    pub fn on_uploads_completed(&mut self, uploads: &[CompletedUpload]) {
        let Some(cut) = &mut self.cut else { return };
        for &CompletedUpload { topic_id, partition, request } in uploads {
            let known = cut.completed.entry(TopicIdPartition { topic_id, partition }).or_default();
            *known = request.max(*known);
        }
    }

    /// Returns the stage once no partition that `is_awaited` lacks its upload.
    pub fn poll_cut(
        &mut self,
        mut is_awaited: impl FnMut(&TopicIdPartition) -> bool,
    ) -> Option<CutStage> {
        let RunningCut { stage, pending, completed, .. } = self.cut.as_mut()?;
        pending.retain(|name, request| {
            completed.get(name).is_none_or(|known| known < request) && is_awaited(name)
        });
        stage.take_if(|_| pending.is_empty())
    }

    /// The cut is committed, or has failed.
    pub fn end_cut(&mut self) {
        self.cut = None;
    }

    /// The partitions that the running cut waits for.
    #[must_use]
    pub fn awaited_uploads(&self) -> Vec<TopicIdPartition> {
        self.cut.iter().flat_map(|cut| cut.pending.keys().copied()).collect()
    }

    /// How long the running cut has been due. `None` unless it is a whole interval late.
    #[must_use]
    pub fn cut_late_ms(&self, facts: &Facts<'_>, now: MonotonicMs) -> Option<i64> {
        let running_ms = now - self.cut.as_ref()?.since;
        // Earlier controllers may have waited too.
        let late_ms = match facts.bucket.cut.began_at.0 {
            0 => running_ms,
            began_at => running_ms.max(facts.now.0 - began_at - facts.upload_interval_ms),
        };
        (running_ms >= LATE_MS_MIN && late_ms >= facts.upload_interval_ms).then_some(late_ms)
    }
}

/// Audits.
impl Schedule {
    /// All partitions are listed again. No result from before this call counts.
    pub fn want_audit(&mut self) {
        self.audit = Audit { generation: self.audit.generation + 1, ..Audit::default() };
    }

    /// Whether all partitions were listed since the last call of [`Self::want_audit`].
    #[must_use]
    pub fn is_audited(&self) -> bool {
        self.audit.done.is_some()
    }

    /// A partition that has lost objects is listed after each backup, and one that has changed as often
    /// as garbage is collected. `pointers` is read only when a pass begins.
    pub fn choose_audit(
        &mut self,
        sequence: u64,
        pointers: impl Iterator<Item = (TopicIdPartition, RemoteLog)>,
    ) -> Option<AuditStep> {
        if self.audit.pass.is_none() {
            let done = self.audit.done;
            if done == Some(sequence) {
                return None;
            }
            let has_begun =
                |period: u64| done.is_some_and(|done| done / period < sequence / period);
            if has_begun(self.backups_kept * FULL_EVERY) {
                self.want_audit();
            }
            self.audit.begin_pass(sequence, pointers, has_begun(self.backups_kept));
        }
        let pending = &mut self.audit.pass.as_mut()?.pending;
        let partitions = pending.split_off(pending.len().saturating_sub(STEP_PARTITIONS_MAX));
        Some(AuditStep { partitions, generation: self.audit.generation })
    }

    pub fn on_audited(
        &mut self,
        step: &AuditStep,
        results: impl IntoIterator<Item = (TopicIdPartition, Audited)>,
    ) {
        let audit = &mut self.audit;
        let is_current = audit.generation == step.generation;
        let Some(pass) = audit.pass.as_mut().filter(|_| is_current) else { return };
        for (name, result) in results {
            match result {
                Audited::Listed(manifest) => _ = audit.listed.insert(name, manifest),
                Audited::Skipped => {}
                Audited::Failed => pass.has_failed = true,
            }
        }
        if let Some(pass) = audit.pass.take_if(|pass| pass.pending.is_empty())
            && !pass.has_failed
        {
            audit.done = Some(pass.sequence);
        }
    }
}

/// Garbage.
impl Schedule {
    /// Whether backups expire after the one with this number. The partitions in the bucket are then
    /// listed before its image is taken.
    #[must_use]
    pub fn collects_after(&self, number: u64) -> bool {
        collects_after(number, self.backups_kept)
    }

    /// Such a backup is written. Its collection replaces an unfinished one. `listed` is `None` if the
    /// listing has failed.
    ///
    /// # Panics
    /// If no collection follows this backup. Its predecessors could then be in use by a restore.
    pub fn on_collection_due(&mut self, number: u64, listed: Option<BTreeSet<TopicIdPartition>>) {
        assert!(self.collects_after(number), "restores know which backups are kept");
        self.garbage = Garbage::Unplanned { number, listed };
    }

    #[must_use]
    pub fn has_garbage(&self) -> bool {
        match &self.garbage {
            Garbage::None => false,
            Garbage::Unplanned { .. } => true,
            Garbage::Planned(plan) => !plan.is_empty(),
        }
    }

    /// A step is returned again until its success is reported.
    #[must_use]
    pub fn choose_garbage(&self, bucket: &BucketRecord) -> Option<GarbageStep> {
        match &self.garbage {
            Garbage::None => None,
            // A job of the former bucket can report its backup late. That number would let all
            // backups of this bucket expire.
            Garbage::Unplanned { number, .. } if *number > bucket.newest_backup => None,
            Garbage::Unplanned { number, listed } => {
                Some(GarbageStep::Plan { number: *number, listed: listed.clone() })
            }
            Garbage::Planned(plan) => {
                let step: Vec<_> = plan.iter().take(STEP_PARTITIONS_MAX).copied().collect();
                (!step.is_empty()).then_some(GarbageStep::Delete(step))
            }
        }
    }

    /// The result of [`GarbageStep::Plan`] for the backup `planned`.
    pub fn on_garbage_planned(&mut self, planned: u64, mut plan: Vec<Collection>) {
        let Garbage::Unplanned { number, listed } = &self.garbage else { return };
        if *number != planned {
            return;
        }
        if listed.is_none() {
            // In a listing that is newer than the backup, a new topic looks like a deleted one.
            plan.retain(|collection| collection.oldest.is_some());
        }
        let is_full = (number / self.backups_kept).is_multiple_of(FULL_EVERY);
        let before = std::mem::take(&mut self.collected);
        let is_unchanged = |collection: &mut Collection| {
            !is_full
                && collection.oldest.is_some()
                && before.get(&collection.name) == Some(collection)
        };
        let unchanged = plan.extract_if(.., is_unchanged);
        self.collected = unchanged.map(|collection| (collection.name, collection)).collect();
        self.garbage = Garbage::Planned(plan.into());
    }

    /// The result for one partition of [`GarbageStep::Delete`]. After a failure, it follows all others.
    pub fn on_collected(&mut self, collection: Collection, has_succeeded: bool) {
        let Garbage::Planned(plan) = &mut self.garbage else { return };
        let Some(index) = plan.iter().position(|planned| *planned == collection) else { return };
        plan.remove(index);
        if has_succeeded {
            self.collected.insert(collection.name, collection);
        } else {
            plan.push_back(collection);
        }
    }
}

impl Audit {
    fn begin_pass(
        &mut self,
        sequence: u64,
        pointers: impl Iterator<Item = (TopicIdPartition, RemoteLog)>,
        lists_changed: bool,
    ) {
        let before = std::mem::take(&mut self.listed);
        let mut pending = Vec::new();
        for (name, log) in pointers.filter(|(_, log)| log.has_records()) {
            let stays = |manifest: &&ObjectId| {
                log.lost().is_empty() && (!lists_changed || log.manifest == **manifest)
            };
            match before.get(&name).filter(stays) {
                Some(manifest) => _ = self.listed.insert(name, *manifest),
                None => pending.push(name),
            }
        }
        self.pass = Some(AuditPass { sequence, pending, has_failed: false });
    }
}

#[cfg(test)]
mod tests;
