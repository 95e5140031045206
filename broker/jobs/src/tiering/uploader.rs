//! Performs one task of a leader: applies retention to the bucket, reads records, and writes their objects.

use std::ops::Range;
use std::sync::Arc;

use futures_util::future::OptionFuture;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use varve_metadata::topic_config::{REMOTE_SKIP_DAMAGED, REMOTE_UPLOAD_INTERVAL, RETENTION_PAUSED};
use varve_metadata::{MetadataImage, TopicImage};
use varve_partition::shard::PartitionHandle;
use varve_protocol::ErrorCode;
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::vocabulary::{Offset, TimestampMs, TopicIdPartition};
use varve_runtime::spawn;
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::ReadError;
use varve_tier::backups::OwnerError;
use varve_tier::policy::{LogFacts, Purpose, Rules, Task};
use varve_tier::{
    MergeLimits, NewSegment, RemoteError, RemotePartition, Retention, RetentionPlan, Upload,
};

use super::backups::check_newest_backup;
use super::scope::{OpenBucket, Tiering};

const TASKS_MAX: usize = 32;
/// The other tasks are left to tiered topics, whose disks fill while they wait.
const BACKUP_TASKS_MAX: usize = TASKS_MAX / 2;
/// The segments that one task writes in parallel.
const SEGMENTS_MAX: usize = 4;
/// A short `local.retention.ms` makes uploads due earlier, but not more often than this.
const LOCAL_RETENTION_WAIT_MS_MIN: i64 = 5_000;

/// What the tasks share.
pub(super) struct Uploader {
    pub(super) bucket: Arc<OpenBucket>,
    tasks: Semaphore,
    /// A backup takes one of these before it waits for `tasks`.
    backup_tasks: Semaphore,
    /// Whether this broker has seen that its bucket is the one that the controller owns. Held during that check,
    /// which downloads a backup.
    is_verified: Mutex<bool>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum TaskError {
    #[error("the retention settings may have changed during the upload; it is repeated")]
    RetentionChanged,
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error(transparent)]
    Owner(#[from] OwnerError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(
        "{0}; if no replica repairs it, see \"Corrupt records that are not uploaded\" in docs/tasks/recovery/damaged-bucket.md"
    )]
    Unreadable(ReadError),
    #[error(
        "{0}; if no replica repairs it, see \"Corrupt records of a compacted topic\" in docs/tasks/recovery/damaged-bucket.md"
    )]
    UnreadableCompacted(ReadError),
    #[error("{0}")]
    NotOwned(String),
    #[error("{0} was compacted during its upload")]
    Overtaken(TopicIdPartition),
    #[error("the readable records of {0} end before its backup does, so the backup stays as it is")]
    Shorter(TopicIdPartition),
    #[error("the log of {0} starts after its uploaded records, and cleanup is paused")]
    Paused(TopicIdPartition),
    #[error(
        "its settings or the owner of the bucket have changed during the upload; it is repeated"
    )]
    Outdated,
    #[error("the controller has not confirmed an upload: {}", .0.message())]
    Unconfirmed(ErrorCode),
}

impl TaskError {
    /// The settings or the records of a user can cause the others again and again.
    pub(super) fn is_fault(&self) -> bool {
        !matches!(
            self,
            Self::RetentionChanged
                | Self::Read(ReadError::OutOfRange { .. })
                | Self::Overtaken(_)
                | Self::Paused(_)
                | Self::Outdated
        )
    }
}

/// What a task has prepared for its commit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outcome {
    pub(super) plan: RetentionPlan,
    /// See `RemoteCommit::lacks_former_records`.
    pub(super) lacks_former_records: bool,
}

impl Outcome {
    /// A pointer that retention has not seen.
    fn of_log(log: RemoteLog) -> Self {
        Self::of_plan(RetentionPlan { log, first: None })
    }

    fn of_plan(plan: RetentionPlan) -> Self {
        Self { plan, lacks_former_records: false }
    }
}

impl Uploader {
    pub(super) fn new(bucket: Arc<OpenBucket>) -> Self {
        let limits = bucket.tiering.remote.limits;
        assert!(
            limits.segment_bytes_max <= limits.upload_bytes_max,
            "a segment can get its memory"
        );
        Self {
            bucket,
            tasks: Semaphore::new(TASKS_MAX),
            backup_tasks: Semaphore::new(BACKUP_TASKS_MAX),
            is_verified: Mutex::new(false),
        }
    }

    /// A task can wait and upload for minutes. It deletes records only if the settings are the same after that.
    pub(super) async fn run(
        &self,
        handle: &PartitionHandle,
        task: Task,
    ) -> Result<Outcome, TaskError> {
        let mut outcome = self.retain_and_upload(handle, task).await?;
        let plan = &mut outcome.plan;
        task.check_result(&plan.log);
        if log_facts(handle, task.at.log, &task.rules).is_loaded(&task.rules) {
            plan.log = plan.log.into_backup();
        }
        if task.rules.retention.is_none()
            || task.rules.limits == [None; 2]
            || plan.log.log_start <= task.at.log.log_start
        {
            return Ok(outcome);
        }
        let image = self.tiering().metadata.image();
        let rules = image
            .stored_topic(task.at.name.topic_id)
            .map(|topic| rules_of(self.tiering(), &image, topic, false));
        let is_in_force = rules
            .is_some_and(|rules| rules.retention.is_some() && rules.limits == task.rules.limits);
        if is_in_force { Ok(outcome) } else { Err(TaskError::RetentionChanged) }
    }

    async fn retain_and_upload(
        &self,
        handle: &PartitionHandle,
        Task { mut at, rules, uploads }: Task,
    ) -> Result<Outcome, TaskError> {
        let is_backup = rules.purpose == Purpose::Backup;
        let _backup_turn = OptionFuture::from(is_backup.then(|| self.backup_tasks.acquire())).await;
        let _turn = self.tasks.acquire().await;
        self.check_owner().await?;
        // Records below the local start were uploaded, unless retention or a user has deleted them before.
        // Earlier ones are deleted too, then. Old metadata also looks like this, and pauses the cleanup.
        let local_start = handle.log_start();
        // Read in this order: a newer pointer can have allowed a local deletion.
        if handle.pointer().log.manifest != at.log.manifest {
            return Ok(Outcome::of_log(at.log));
        }
        if local_start > at.log.end && at.log.has_records() && rules.retention.is_none() {
            return Err(TaskError::Paused(at.name));
        }
        if local_start > at.log.end || rules.is_copied() || at.log.is_copy() {
            at.log = at.log.starting_at(local_start);
        }
        let store = &self.bucket.tier.store;
        if uploads && log_facts(handle, at.log, &rules).becomes_tier(&rules) {
            let log = store.plan_retention(&at, Retention::default()).await?.log;
            return Ok(Outcome::of_log(log.into_tier()));
        }
        // Any prefix of such records is a correct copy.
        let is_plain = !rules.is_copied()
            || (!rules.is_compacted && handle.reader().compacted_end() <= at.log.end);
        if uploads
            && log_facts(handle, at.log, &rules).must_replace(&rules)
            && (at.log.has_records() || !is_plain)
        {
            return self.replace(handle, &at, rules).await;
        }
        // A backup only follows the start of the log, which needs no manifest.
        let plan = match at.log.is_backup() {
            true => RetentionPlan { log: at.log, first: None },
            false => store.plan_retention(&at, rules.retention.unwrap_or_default()).await?,
        };
        if rules.retention.is_none() {
            assert_eq!(plan.log.log_start, at.log.log_start, "paused cleanup deletes nothing");
        }
        at.log = plan.log;
        if !uploads {
            return Ok(Outcome::of_plan(plan));
        }
        let upload =
            match log_facts(handle, at.log, &rules).must_replace(&rules) && !at.log.has_records() {
                true => store.replace_log(&at, rules.now),
                false if at.log.is_backup() => {
                    let exact = store.plan_retention(&at, Retention::default()).await?.log;
                    store.continue_log(&RemotePartition { log: exact, ..at }).await?
                }
                false => store.continue_log(&at).await?,
            };
        let log = match is_plain {
            true => self.upload_some(handle, upload, &at, rules).await?,
            false => self.upload_all(handle, upload, Some(at.log.end), rules).await?,
        };
        Ok(Outcome::of_plan(RetentionPlan { log: log.unwrap_or(plan.log), ..plan }))
    }

    /// Uploads the records of a pointer again. The pointer stays if the log has no records.
    async fn replace(
        &self,
        handle: &PartitionHandle,
        at: &RemotePartition,
        rules: Rules,
    ) -> Result<Outcome, TaskError> {
        let store = &self.bucket.tier.store;
        let upload =
            match handle.log_start() <= at.log.log_start || at.log.is_copy() || rules.is_copied() {
                true => store.replace_log(at, rules.now),
                false => store.replace_lost(at, rules.now).await?,
            };
        let intact_end = rules.is_copied().then(|| handle.reader().compacted_end());
        let log = match self.upload_all(handle, upload, intact_end, rules).await {
            // If the corrupt records are already uploaded, the newer ones can still be appended.
            Err(error @ TaskError::UnreadableCompacted(_))
                if log_facts(handle, at.log, &rules).can_continue_copy() =>
            {
                let upload = store.continue_log(at).await?;
                Some(self.upload_all(handle, upload, Some(at.log.end), rules).await?.ok_or(error)?)
            }
            log => log?,
        };
        if let Some(log) = log.filter(|_| at.log.is_backup()) {
            if log_facts(handle, at.log, &rules).has_diverged() {
                tracing::warn!(
                    partition = %at.name, old_end = %at.log.end, end = %log.end,
                    "replacing a backup whose last records the log has lost, older backups still have them"
                );
                return Ok(Outcome { lacks_former_records: true, ..Outcome::of_log(log) });
            } else if log.end < at.log.end {
                return Err(TaskError::Shorter(at.name));
            }
        }
        Ok(Outcome::of_log(log.unwrap_or(at.log)))
    }

    /// Uploads the next few segments. `None` if there is nothing to upload.
    async fn upload_some(
        &self,
        handle: &PartitionHandle,
        mut upload: Upload<'_>,
        at: &RemotePartition,
        rules: Rules,
    ) -> Result<Option<RemoteLog>, TaskError> {
        let offsets = at.log.end..stable_end(handle);
        let (segments, _memory) = match self.read_segments(handle, offsets.clone()).await {
            Err(error @ ReadError::Corrupt(_)) => {
                // Without its marker, a transaction would get the outcome of its producer's next one.
                let skipped = match upload.has_open_transactions() {
                    true => None,
                    false => self.skip_corrupt(handle, offsets, rules).await,
                };
                (vec![skipped.ok_or(TaskError::Unreadable(error))?], Vec::new())
            }
            read => read?,
        };
        if segments.is_empty() || handle.leader_epoch() != at.leader_epoch {
            return Ok(None);
        }
        if rules.is_copied() {
            // Compaction may have been turned on during the read.
            if handle.reader().compacted_end() > at.log.end {
                return Err(TaskError::Overtaken(at.name));
            }
            upload.mark_as_copy(handle.reader().cleaned_end());
        }
        upload.add_merging(segments, rules.merge, &self.tiering().remote.transfers).await?;
        Ok(Some(self.finish(handle, upload, rules).await?))
    }

    /// Gives up the corrupt records at the start of a range, if the operator allows it and no other replica can have them.
    async fn skip_corrupt(
        &self,
        handle: &PartitionHandle,
        offsets: Range<Offset>,
        rules: Rules,
    ) -> Option<NewSegment> {
        let partition = handle.partition();
        let start = offsets.start;
        let reader = handle.reader().clone();
        if !rules.may_skip_corrupt
            || self.tiering().metadata.image().partition(&partition)?.replicas.len() > 1
        {
            return None;
        }
        let now = self.tiering().metadata.now().wall;
        let segment = spawn::blocking(move || NewSegment::skip(&reader, offsets, now)).await?;
        tracing::error!(%partition, %start, end = %segment.end(), "skipped corrupt records in an upload, they are lost");
        Some(segment)
    }

    /// Uploads up to the last stable offset, for one commit. `None` if there is nothing to upload.
    ///
    /// For a compacted log, the upload needs no tombstones below `intact_end`. Compaction continues meanwhile,
    /// and removes a record only for a stable successor. So the last pass must begin after the compacted part.
    async fn upload_all(
        &self,
        handle: &PartitionHandle,
        mut upload: Upload<'_>,
        intact_end: Option<Offset>,
        rules: Rules,
    ) -> Result<Option<RemoteLog>, TaskError> {
        let start = upload.end();
        let reader = handle.reader();
        let epoch = handle.leader_epoch();
        let overtaken = TaskError::Overtaken(handle.partition());
        loop {
            let pass = upload.end()..stable_end(handle);
            while upload.end() < pass.end {
                let (segments, _memory) =
                    match self.read_segments(handle, upload.end()..pass.end).await {
                        Err(error @ ReadError::Corrupt(_)) if intact_end.is_some() => {
                            return Err(TaskError::UnreadableCompacted(error));
                        }
                        read => read?,
                    };
                if segments.is_empty() || handle.leader_epoch() != epoch {
                    return Ok(None);
                }
                upload.add_merging(segments, rules.merge, &self.tiering().remote.transfers).await?;
            }
            match intact_end.is_some() && reader.compacted_end() > pass.start {
                true if pass.is_empty() => return Err(overtaken),
                true => {}
                false => break,
            }
        }
        if let Some(intact_end) = intact_end {
            let cleaned_end = reader.cleaned_end();
            if cleaned_end > intact_end && !sabotage::is_on(Sabotage::CopyWithoutTombstones) {
                return Err(overtaken);
            }
            upload.mark_as_copy(cleaned_end);
        }
        match upload.end() > start {
            true => Ok(Some(self.finish(handle, upload, rules).await?)),
            false => Ok(None),
        }
    }

    async fn finish(
        &self,
        handle: &PartitionHandle,
        mut upload: Upload<'_>,
        rules: Rules,
    ) -> Result<RemoteLog, OwnerError> {
        let is_whole = !rules.is_compacted && handle.reader().compacted_end() <= upload.start();
        if rules.purpose == Purpose::Backup {
            upload.mark_as_backup(is_whole);
        }
        let now = self.tiering().metadata.now();
        let config = handle.config().unwrap_or_default();
        let expiration_ms = match self.tiering().metadata.allows_expiry() {
            _ if sabotage::is_on(Sabotage::UploadWithoutProducers) => 0,
            true => config.producer_expiration_ms,
            false => i64::MAX,
        };
        upload.producers_mut().expire(now.wall, expiration_ms, config.producers_max);
        // A load adds no markers to a mirror, so the pointer must not count any.
        let markers_end = if handle.is_mirror() { Offset(0) } else { handle.high_watermark() };
        let log = upload.finish(markers_end).await;
        if log == Err(OwnerError::Empty) {
            *self.is_verified.lock().await = false;
        }
        log
    }

    /// A broker with another endpoint or an unshared directory would upload records that no other one can read.
    /// One with old metadata would upload before the controller has seen the newer backup.
    async fn check_owner(&self) -> Result<(), TaskError> {
        let image = self.tiering().metadata.image();
        if image.bucket().usable_url() != Some(&self.bucket.tier.url) {
            let problem =
                Some(image.bucket().problem.as_str()).filter(|problem| !problem.is_empty());
            return Err(TaskError::NotOwned(
                problem.unwrap_or("the controller has not written a backup yet").to_owned(),
            ));
        }
        let mut is_verified = self.is_verified.lock().await;
        if !*is_verified {
            check_newest_backup(self.tiering(), &self.bucket.tier).await?;
            *is_verified = true;
        }
        Ok(())
    }

    /// Reads the next segment, and further full ones as long as there is memory for them.
    async fn read_segments(
        &self,
        handle: &PartitionHandle,
        Range { start: mut from, end }: Range<Offset>,
    ) -> Result<(Vec<NewSegment>, Vec<SemaphorePermit<'_>>), ReadError> {
        let limits = self.tiering().remote.limits;
        let mut segments = Vec::new();
        let mut permits = Vec::new();
        while segments.len() < SEGMENTS_MAX && from < end {
            // The size is an estimate, so the read gets some more room.
            let waiting = bytes_between(handle, from, end);
            let size =
                (waiting + waiting / 4 + limits.block_bytes_max).min(limits.segment_bytes_max);
            let memory = &self.tiering().remote.transfers;
            let permit = match segments.is_empty() {
                true => Some(memory.take(size as u64).await),
                false => {
                    memory.try_take(size as u64).filter(|_| waiting >= limits.segment_bytes_max)
                }
            };
            let Some(permit) = permit else { break };
            let reader = handle.reader().clone();
            let limits = varve_tier::TierLimits { segment_bytes_max: size, ..limits };
            let now = self.tiering().metadata.now().wall;
            let partition = handle.partition();
            let task = move || NewSegment::read(&reader, from..end, &limits, now);
            let read = spawn::blocking(move || ReadError::catch_panic(partition, task)).await;
            let segment = match read.inspect_err(|error| handle.report(error)) {
                Ok(Some(segment)) => segment,
                Err(error) if segments.is_empty() => return Err(error),
                Ok(None) | Err(_) => break,
            };
            assert!(from < segment.end(), "a segment has offsets");
            assert!(segment.end() <= end, "an upload has only stable records");
            from = segment.end();
            segments.push(segment);
            permits.push(permit);
        }
        Ok((segments, permits))
    }

    fn tiering(&self) -> &Tiering {
        &self.bucket.tiering
    }
}

/// What the settings of a topic demand now.
pub(super) fn rules_of(
    tiering: &Tiering,
    image: &MetadataImage,
    topic: &TopicImage,
    is_space_low: bool,
) -> Rules {
    let layers = tiering.metadata.layers(image);
    let now = tiering.metadata.now();
    let configs = topic.log_configs(&layers);
    let values = layers.topic_values(&configs);
    let is_compacted = values.has_policy("compact");
    let purpose = match (topic.is_tiered(), is_compacted) {
        (true, false) => Purpose::Tier,
        (true, true) => Purpose::Copy,
        (false, _) => Purpose::Backup,
    };
    let is_copied = purpose != Purpose::Tier;
    let limit = |name: &str| {
        u64::try_from(values.integer(name))
            .ok()
            .filter(|_| values.has_policy("delete") && !is_copied)
    };
    let local_ms = [limit("local.retention.ms"), limit("retention.ms")].into_iter().flatten().min();
    let local_ms =
        local_ms.map_or(i64::MAX, |ms| ms.cast_signed().max(LOCAL_RETENTION_WAIT_MS_MIN));
    let local_ms = if is_space_low && !is_copied { LOCAL_RETENTION_WAIT_MS_MIN } else { local_ms };
    let limit = |name: &str| limit(name).filter(|_| !values.boolean(RETENTION_PAUSED));
    let retention_ms = limit("retention.ms").filter(|_| tiering.metadata.allows_expiry());
    let retention = Retention {
        oldest: retention_ms.map(|ms| TimestampMs(now.wall.0.saturating_sub(ms.cast_signed()))),
        remote_bytes_max: limit("retention.bytes"),
    };
    Rules {
        now: now.wall,
        merge: MergeLimits::new(values.retention_limits(), &tiering.remote.limits),
        purpose,
        is_compacted,
        may_skip_corrupt: values.boolean(REMOTE_SKIP_DAMAGED),
        wait_ms_max: image
            .is_uploaded(topic, tiering.metadata.fixed())
            .then(|| layers.broker_integer(REMOTE_UPLOAD_INTERVAL).min(local_ms)),
        retention: tiering.cleanup.is_allowed(image).then_some(retention),
        limits: ["retention.ms", "retention.bytes"].map(limit),
    }
}

/// The log as it is now, beside this pointer.
pub(super) fn log_facts(handle: &PartitionHandle, pointer: RemoteLog, rules: &Rules) -> LogFacts {
    let reader = handle.reader();
    let is_compared = pointer.is_backup() && pointer.has_records();
    LogFacts {
        pointer,
        is_high_watermark_current: handle.is_high_watermark_current(),
        log_start: handle.log_start(),
        stable_end: stable_end(handle),
        high_watermark: handle.high_watermark(),
        log_end: handle.log_end(),
        compacted_end: reader.compacted_end(),
        cleaned_end: reader.cleaned_end(),
        epoch_at_pointer: if is_compared {
            reader.epoch_at(Offset(pointer.end.0 - 1))
        } else {
            None
        },
        size_bytes: if rules.is_compacted { reader.size_bytes() } else { 0 },
        bytes_after_pointer: reader.segment_bytes_from(pointer.end),
        is_mirror: handle.is_mirror(),
    }
}

/// The outcome of every transaction below it is known, and committed.
pub(super) fn stable_end(handle: &PartitionHandle) -> Offset {
    if sabotage::is_on(Sabotage::UploadOpenTransactions) {
        handle.log_end()
    } else {
        handle.stored_stable_offset()
    }
}

pub(super) fn bytes_between(handle: &PartitionHandle, from: Offset, end: Offset) -> usize {
    if from >= end {
        return 0;
    }
    let bytes = handle.reader().bytes_from(from).saturating_sub(handle.reader().bytes_from(end));
    usize::try_from(bytes).unwrap_or(usize::MAX / 2)
}
