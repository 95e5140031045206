//! Uploads the records of the partitions that this broker leads, and applies retention to the bucket.
//!
//! ```text
//! idle ── due ──► job: retention, read, PUT ──► commit, with those of other partitions ──► idle
//! ```
//!
//! A partition has one job at a time. It remembers nothing that matters: each job starts from the pointer.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture, select_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::MissedTickBehavior;
use varve_metadata::topic_config::{
    REMOTE_DOWNLOAD_RATE, REMOTE_SKIP_DAMAGED, REMOTE_UPLOAD_INTERVAL, REMOTE_UPLOAD_RATE,
};
use varve_metadata::{MetadataImage, PartitionImage, TopicImage};
use varve_partition::shard::PartitionHandle;
use varve_protocol::ErrorCode;
use varve_protocol::backoff::{Backoff, Jitter};
use varve_protocol::condition::BucketActivity;
use varve_protocol::messages::commit_remote_logs::{CompletedUpload, RemoteCommit, RemoteLog};
use varve_protocol::vocabulary::{LeaderEpoch, MonotonicMs, Offset, TimestampMs, TopicIdPartition};
use varve_runtime::{clock, spawn};
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::ReadError;
use varve_tier::backups::OwnerError;
use varve_tier::{NewSegment, RemoteError, RemotePartition, Retention, RetentionPlan, Upload};

use super::backups::check_newest_backup;
use super::commits::{commit, report_uploads};
use super::turns::UploadTurn;
use crate::broker::Broker;
use crate::remote::{Failure, Tier};

const TICK: Duration = Duration::from_millis(250);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(8));
/// A broker with many replicas visits them less often than each tick.
const VISITS_PER_MS_MAX: usize = 20;
/// The completed uploads in one request to the controller.
const REPORTED_MAX: usize = 10_000;
const JOBS_MAX: usize = 32;
/// The other jobs are left to tiered topics, whose disks fill while they wait.
const BACKUP_JOBS_MAX: usize = JOBS_MAX / 2;
/// The segments that one job writes in parallel.
const SEGMENTS_MAX: usize = 4;
/// A short `local.retention.ms` makes uploads due earlier, but not more often than this.
const LOCAL_RETENTION_WAIT_MS_MIN: i64 = 5_000;
/// A record that compaction has removed leaves the copy after this time.
const COPY_AGE_MS_MAX: i64 = 24 * 3_600_000;
/// Records are given up only after they have been unreadable for this long, because an error of a disk can pass.
const UNREADABLE_MS_MIN: i64 = 60_000;

/// What the settings of a topic demand now.
#[derive(Clone, Copy, Debug)]
struct Rules {
    now: TimestampMs,
    /// `None` if nothing is uploaded.
    wait_ms_max: Option<i64>,
    /// `None` while cleanup is paused.
    retention: Option<Retention>,
    /// `retention.ms` and `retention.bytes`.
    limits: [Option<u64>; 2],
    purpose: Purpose,
    is_compacted: bool,
    /// Whether the topic itself has that setting, and not just by a default.
    may_skip_corrupt: bool,
}

/// Why a topic is uploaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// The bucket serves the older records, and retention applies to it.
    Tier,
    /// The topic is tiered and compacted. Its replicas apply retention, and the copy follows their start.
    Copy,
    /// Like a copy, for a topic that is not tiered. It also follows a leader that has lost records.
    Backup,
}

impl Rules {
    fn is_copied(&self) -> bool {
        self.purpose != Purpose::Tier
    }
}

/// The last request for uploads that this broker has seen as the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Request {
    number: u64,
    epoch: LeaderEpoch,
    /// The log end at that time. All records that were acknowledged before the request are below it.
    end: Offset,
}

/// What one job does.
#[derive(Clone, Copy, Debug)]
struct Job {
    at: RemotePartition,
    rules: Rules,
    uploads: bool,
}

/// What this broker knows about one of its replicas.
#[derive(Debug, Default)]
struct Progress {
    /// Since when records have waited, if the remote log still ends at this offset. Followers know it
    /// too, so that changes of the leader do not delay an upload.
    waiting_since: Option<(Offset, MonotonicMs)>,
    due_since: Option<MonotonicMs>,
    /// Since when the records after this end of the remote log have been unreadable.
    unreadable_since: Option<(Offset, MonotonicMs)>,
    requested: Option<Request>,
    /// The last request whose completion a controller has received.
    reported: u64,
    /// The result of the last job. It stays valid until the pointer moves.
    planned: Option<RetentionPlan>,
    /// While a job runs, or its result is being committed.
    turn: Option<UploadTurn>,
    failures: u32,
    retry_at: MonotonicMs,
    error: Option<String>,
}

#[derive(Debug, thiserror::Error)]
enum JobError {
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
}

/// What a job has prepared for its commit.
#[derive(Clone, Copy, Debug)]
struct Outcome {
    plan: RetentionPlan,
    /// See [`RemoteCommit::lacks_former_records`].
    lacks_former_records: bool,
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

/// The pointer that a job has started from, and the next one.
type JobResult = (RemotePartition, Result<Outcome, JobError>);

/// What the jobs share.
struct Uploader {
    broker: Arc<Broker>,
    tier: Arc<Tier>,
    jobs: Semaphore,
    /// A backup takes one of these before it waits for `jobs`.
    backup_jobs: Semaphore,
    /// One permit for each KiB of segments in memory.
    memory: Arc<Semaphore>,
    /// Whether this broker has seen that its bucket is the one that the controller owns. Held during that check,
    /// which downloads a backup.
    is_verified: Mutex<bool>,
}

pub(super) async fn run(broker: Arc<Broker>, tier: Arc<Tier>, memory: Arc<Semaphore>) {
    let limits = broker.remote.limits;
    assert!(limits.segment_bytes_max <= limits.upload_bytes_max, "a segment can get its memory");
    let uploader = Uploader {
        broker,
        tier,
        jobs: Semaphore::new(JOBS_MAX),
        backup_jobs: Semaphore::new(BACKUP_JOBS_MAX),
        memory,
        is_verified: Mutex::new(false),
    };
    let mut partitions = BTreeMap::<TopicIdPartition, Progress>::new();
    let mut commits = Vec::<RemoteCommit>::new();
    let mut running = FuturesUnordered::<BoxFuture<'_, JobResult>>::new();
    let mut committing = Vec::new();
    let mut reporting = None::<BoxFuture<'_, Vec<CompletedUpload>>>;
    let mut next_visit = clock::monotonic();
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let ended = tokio::select! {
            biased;
            _ = ticks.tick() => {
                if next_visit <= clock::monotonic() {
                    let mut completed = Vec::new();
                    running.extend(uploader.start_jobs(&mut partitions, &mut completed));
                    completed.truncate(REPORTED_MAX);
                    if reporting.is_none() && !completed.is_empty() {
                        reporting = Some(Box::pin(report_uploads(&uploader.broker, completed)));
                    }
                    next_visit = clock::monotonic().after((partitions.len() / VISITS_PER_MS_MAX) as i64);
                }
                committing.extend((!commits.is_empty()).then(|| uploader.commit(std::mem::take(&mut commits))));
                continue;
            }
            results = take_first_ready(&mut committing), if !committing.is_empty() => results,
            Some(received) = OptionFuture::from(reporting.as_mut()) => {
                reporting = None;
                for CompletedUpload { topic_id, partition, request } in received {
                    let name = TopicIdPartition { topic_id, partition };
                    partitions.entry(name).and_modify(|state| state.reported = request);
                }
                continue;
            }
            Some(event) = running.next() => match event {
                (at, Err(error)) => {
                    let since = &mut partitions.entry(at.name).or_default().unreadable_since;
                    if matches!(error, JobError::Unreadable(_)) {
                        *since = since.filter(|waiting| waiting.0 == at.log.end).or(Some((at.log.end, clock::monotonic())));
                    }
                    vec![(at.name, Some(error.to_string()))]
                }
                (at, Ok(Outcome { plan, lacks_former_records })) => {
                    partitions.entry(at.name).or_default().planned = Some(plan);
                    if plan.log != at.log {
                        commits.push(RemoteCommit { lacks_former_records, ..at.commit(plan.log) });
                        continue;
                    }
                    vec![(at.name, None)]
                }
            },
        };
        for (name, error) in ended {
            let state = partitions.entry(name).or_default();
            assert!(state.turn.is_some(), "a partition has one job at a time");
            state.failures = if error.is_some() { state.failures.saturating_add(1) } else { 0 };
            let backoff = if error.is_some() {
                BACKOFF.delay_after(state.failures, Jitter::NONE)
            } else {
                Duration::ZERO
            };
            state.turn = None;
            state.error = error;
            state.retry_at = clock::monotonic().after(backoff.as_millis() as i64);
        }
    }
}

/// Polls in a fixed order, unlike `FuturesUnordered`. Commits wait for the same `watch`, which wakes them in a random
/// order, so a simulation could not be replayed.
async fn take_first_ready<T>(futures: &mut Vec<BoxFuture<'_, T>>) -> T {
    let (output, index, _) = select_all(futures.iter_mut()).await;
    drop(futures.remove(index));
    output
}

impl Uploader {
    /// Visits all replicas that use the bucket, and returns the jobs that are due. Adds the requests that are
    /// complete but not reported to `completed`.
    fn start_jobs(
        &self,
        partitions: &mut BTreeMap<TopicIdPartition, Progress>,
        completed: &mut Vec<CompletedUpload>,
    ) -> Vec<BoxFuture<'_, JobResult>> {
        let broker = &self.broker;
        let image = self.broker.metadata.image();
        let now = clock::monotonic();
        let is_space_low = broker.vitals.is_space_low();
        let mut jobs = Vec::<BoxFuture<'_, _>>::new();
        let mut lag_bytes = 0;
        let mut before = std::mem::take(partitions);
        let mut upload_error = None;
        self.set_rates(&image);
        let own = broker.metadata.broker_id();
        let is_hosted = |topic: &TopicImage| {
            topic.partitions.iter().any(|partition| partition.replicas.contains(&own))
        };
        let hosted = image.stored_topics().filter(|topic| is_hosted(topic));
        for topic in hosted.filter(|topic| self.uses_bucket(&image, topic)) {
            let rules = self.rules(&image, topic, is_space_low);
            let request = image.bucket().upload_request(topic);
            for (name, known) in topic.topic_id_partitions().zip(&topic.partitions) {
                let Some(handle) = broker.partitions.get(&name) else { continue };
                let at = handle.pointer();
                let state = partitions
                    .entry(at.name)
                    .or_insert(before.remove(&at.name).unwrap_or_default());
                let waiting_bytes = state.note_waiting(&handle, &at.log, now);
                let named = |error| Failure::of_partition(&topic.name, at.name.partition, error);
                let may_start = state.turn.is_none() && state.retry_at <= now;
                if !handle.is_leader() {
                    state.due_since = None;
                    state.error = None;
                    continue;
                }
                // The log of an earlier leader can lack records that were acknowledged before the request.
                if at.leader_epoch >= known.leader_epoch {
                    completed.extend(state.on_request(request, &handle, &at, rules));
                }
                lag_bytes += rules.wait_ms_max.map_or(0, |_| waiting_bytes as u64);
                let is_full = waiting_bytes >= broker.remote.limits.segment_bytes_max;
                let Some(job) = state.choose_job(&handle, at, rules, is_full, now) else {
                    state.error = None;
                    continue;
                };
                let error = state.error.as_ref().filter(|_| topic.deleted_by.is_none());
                upload_error = upload_error.or_else(|| error.map(named));
                if may_start && let Some(turn) = broker.remote.upload_turns.try_take(at.name) {
                    state.turn = Some(turn);
                    jobs.push(Box::pin(async move { (at, self.run_job(&handle, job).await) }));
                }
            }
        }
        let overdue_ms = partitions
            .values()
            .filter_map(|state| state.due_since)
            .min()
            .map_or(0, |since| now - since);
        broker.remote.lag_bytes.set(lag_bytes);
        broker.remote.overdue_ms.set(overdue_ms.unsigned_abs());
        broker.remote.note(BucketActivity::Upload, upload_error.map_or(Ok(()), Err));
        // Their topics may become tiered again before their jobs end.
        partitions.extend(before.into_iter().filter(|(_, state)| state.turn.is_some()));
        jobs
    }

    /// A restored topic has copies, even if it is excluded from backups.
    fn uses_bucket(&self, image: &MetadataImage, topic: &TopicImage) -> bool {
        topic.is_tiered()
            || image.is_backed_up(topic, self.broker.metadata.fixed())
            || topic.partitions.iter().any(|partition: &PartitionImage| partition.remote.is_copy())
    }

    fn set_rates(&self, image: &MetadataImage) {
        let layers = self.broker.metadata.layers(image);
        let store = &self.tier.store;
        store.upload_rate.set(layers.broker_integer(REMOTE_UPLOAD_RATE).unsigned_abs());
        store.download_rate.set(layers.broker_integer(REMOTE_DOWNLOAD_RATE).unsigned_abs());
    }

    fn rules(&self, image: &MetadataImage, topic: &TopicImage, is_space_low: bool) -> Rules {
        let layers = self.broker.metadata.layers(image);
        let now = self.broker.metadata.now();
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
        let local_ms =
            [limit("local.retention.ms"), limit("retention.ms")].into_iter().flatten().min();
        let local_ms =
            local_ms.map_or(i64::MAX, |ms| ms.cast_signed().max(LOCAL_RETENTION_WAIT_MS_MIN));
        let local_ms =
            if is_space_low && !is_copied { LOCAL_RETENTION_WAIT_MS_MIN } else { local_ms };
        let retention_ms = limit("retention.ms").filter(|_| self.broker.metadata.allows_expiry());
        let retention = Retention {
            oldest: retention_ms.map(|ms| TimestampMs(now.wall.0.saturating_sub(ms.cast_signed()))),
            remote_bytes_max: limit("retention.bytes"),
        };
        Rules {
            now: now.wall,
            purpose,
            is_compacted,
            may_skip_corrupt: values.boolean(REMOTE_SKIP_DAMAGED),
            wait_ms_max: image
                .is_uploaded(topic, self.broker.metadata.fixed())
                .then(|| layers.broker_integer(REMOTE_UPLOAD_INTERVAL).min(local_ms)),
            retention: self.broker.may_clean_up(image).then_some(retention),
            limits: ["retention.ms", "retention.bytes"].map(limit),
        }
    }

    /// A job can wait and upload for minutes. It deletes records only if the settings are the same after that.
    async fn run_job(&self, handle: &PartitionHandle, job: Job) -> Result<Outcome, JobError> {
        let mut outcome = self.retain_and_upload(handle, job).await?;
        let plan = &mut outcome.plan;
        job.check_result(&plan.log);
        if is_loaded(handle, &job.at.log, job.rules) {
            plan.log = plan.log.into_backup();
        }
        if job.rules.retention.is_none()
            || job.rules.limits == [None; 2]
            || plan.log.log_start <= job.at.log.log_start
        {
            return Ok(outcome);
        }
        let image = self.broker.metadata.image();
        let rules =
            image.stored_topic(job.at.name.topic_id).map(|topic| self.rules(&image, topic, false));
        let is_in_force = rules
            .is_some_and(|rules| rules.retention.is_some() && rules.limits == job.rules.limits);
        if is_in_force { Ok(outcome) } else { Err(JobError::RetentionChanged) }
    }

    async fn retain_and_upload(
        &self,
        handle: &PartitionHandle,
        Job { mut at, rules, uploads }: Job,
    ) -> Result<Outcome, JobError> {
        let is_backup = rules.purpose == Purpose::Backup;
        let _backup_turn = OptionFuture::from(is_backup.then(|| self.backup_jobs.acquire())).await;
        let _turn = self.jobs.acquire().await;
        self.check_owner().await?;
        // Records below the local start were uploaded, unless retention or a user has deleted them before.
        // Earlier ones are deleted too, then. Old metadata also looks like this, and pauses the cleanup.
        let local_start = handle.log_start();
        // Read in this order: a newer pointer can have allowed a local deletion.
        if handle.pointer().log.manifest != at.log.manifest {
            return Ok(Outcome::of_log(at.log));
        }
        if local_start > at.log.end && at.log.has_records() && rules.retention.is_none() {
            return Err(JobError::NotOwned(format!(
                "the log of {} starts after its uploaded records, and cleanup is paused",
                at.name
            )));
        }
        if local_start > at.log.end || rules.is_copied() || at.log.is_copy() {
            at.log = at.log.starting_at(local_start);
        }
        let store = &self.tier.store;
        if uploads && becomes_tier(handle, &at.log, rules) {
            let log = store.plan_retention(&at, Retention::default()).await?.log;
            return Ok(Outcome::of_log(log.into_tier()));
        }
        // Any prefix of such records is a correct copy.
        let is_plain = !rules.is_copied()
            || (!rules.is_compacted && handle.reader().compacted_end() <= at.log.end);
        if uploads && must_replace(handle, &at.log, rules) && (at.log.has_records() || !is_plain) {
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
        let upload = match must_replace(handle, &at.log, rules) && !at.log.has_records() {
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
    ) -> Result<Outcome, JobError> {
        let store = &self.tier.store;
        let upload =
            match handle.log_start() <= at.log.log_start || at.log.is_copy() || rules.is_copied() {
                true => store.replace_log(at, rules.now),
                false => store.replace_lost(at, rules.now).await?,
            };
        let intact_end = rules.is_copied().then(|| handle.reader().compacted_end());
        let log = match self.upload_all(handle, upload, intact_end, rules).await {
            // If the corrupt records are already uploaded, the newer ones can still be appended.
            Err(error @ JobError::UnreadableCompacted(_)) if can_continue_copy(handle, &at.log) => {
                let upload = store.continue_log(at).await?;
                Some(self.upload_all(handle, upload, Some(at.log.end), rules).await?.ok_or(error)?)
            }
            log => log?,
        };
        if let Some(log) = log.filter(|_| at.log.is_backup()) {
            if has_diverged(handle, &at.log) {
                tracing::warn!(
                    partition = %at.name, old_end = %at.log.end, end = %log.end,
                    "replacing a backup whose last records the log has lost, older backups still have them"
                );
                return Ok(Outcome { lacks_former_records: true, ..Outcome::of_log(log) });
            } else if log.end < at.log.end {
                return Err(JobError::Shorter(at.name));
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
    ) -> Result<Option<RemoteLog>, JobError> {
        let offsets = at.log.end..stable_end(handle);
        let (segments, _memory) = match self.read_segments(handle, offsets.clone()).await {
            Err(error @ ReadError::Corrupt(_)) => {
                // Without its marker, a transaction would get the outcome of its producer's next one.
                let skipped = match upload.has_open_transactions() {
                    true => None,
                    false => self.skip_corrupt(handle, offsets, rules).await,
                };
                (vec![skipped.ok_or(JobError::Unreadable(error))?], Vec::new())
            }
            read => read?,
        };
        if segments.is_empty() || handle.leader_epoch() != at.leader_epoch {
            return Ok(None);
        }
        if rules.is_copied() {
            // Compaction may have been turned on during the read.
            if handle.reader().compacted_end() > at.log.end {
                return Err(JobError::Overtaken(at.name));
            }
            upload.mark_as_copy(handle.reader().cleaned_end());
        }
        upload.add(segments).await?;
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
            || self.broker.metadata.image().partition(&partition)?.replicas.len() > 1
        {
            return None;
        }
        let now = self.broker.metadata.now().wall;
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
    ) -> Result<Option<RemoteLog>, JobError> {
        let start = upload.end();
        let reader = handle.reader();
        let epoch = handle.leader_epoch();
        let overtaken = JobError::Overtaken(handle.partition());
        loop {
            let pass = upload.end()..stable_end(handle);
            while upload.end() < pass.end {
                let (segments, _memory) =
                    match self.read_segments(handle, upload.end()..pass.end).await {
                        Err(error @ ReadError::Corrupt(_)) if intact_end.is_some() => {
                            return Err(JobError::UnreadableCompacted(error));
                        }
                        read => read?,
                    };
                if segments.is_empty() || handle.leader_epoch() != epoch {
                    return Ok(None);
                }
                upload.add(segments).await?;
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
        let now = self.broker.metadata.now();
        let config = handle.config().unwrap_or_default();
        let expiration_ms = match self.broker.metadata.allows_expiry() {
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
    async fn check_owner(&self) -> Result<(), JobError> {
        let image = self.broker.metadata.image();
        if image.bucket().usable_url() != Some(&self.tier.url) {
            let problem =
                Some(image.bucket().problem.as_str()).filter(|problem| !problem.is_empty());
            return Err(JobError::NotOwned(
                problem.unwrap_or("the controller has not written a backup yet").to_owned(),
            ));
        }
        let mut is_verified = self.is_verified.lock().await;
        if !*is_verified {
            check_newest_backup(&self.broker, &self.tier).await?;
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
        let limits = self.broker.remote.limits;
        let mut segments = Vec::new();
        let mut permits = Vec::new();
        while segments.len() < SEGMENTS_MAX && from < end {
            // The size is an estimate, so the read gets some more room.
            let waiting = bytes_between(handle, from, end);
            let size =
                (waiting + waiting / 4 + limits.block_bytes_max).min(limits.segment_bytes_max);
            let count = self::permits(size);
            let permit = match segments.is_empty() {
                true => self.memory.acquire_many(count).await.ok(),
                false => self
                    .memory
                    .try_acquire_many(count)
                    .ok()
                    .filter(|_| waiting >= limits.segment_bytes_max),
            };
            let Some(permit) = permit else { break };
            let reader = handle.reader().clone();
            let limits = varve_tier::TierLimits { segment_bytes_max: size, ..limits };
            let now = self.broker.metadata.now().wall;
            let partition = handle.partition();
            let job = move || NewSegment::read(&reader, from..end, &limits, now);
            let read = spawn::blocking(move || ReadError::catch_panic(partition, job)).await;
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

    fn commit(
        &self,
        commits: Vec<RemoteCommit>,
    ) -> BoxFuture<'_, Vec<(TopicIdPartition, Option<String>)>> {
        Box::pin(async move {
            let results = commit(&self.broker, &commits).await;
            let explain = |code: ErrorCode| {
                let reason = match code {
                    ErrorCode::InvalidUpdateVersion => {
                        "its settings or the owner of the bucket have changed"
                    }
                    _ => code.message(),
                };
                format!("the controller has not confirmed an upload: {reason}")
            };
            let names = commits.iter().map(|&RemoteCommit { topic_id, partition, .. }| {
                TopicIdPartition { topic_id, partition }
            });
            names.zip(results).map(|(name, result)| (name, result.err().map(explain))).collect()
        })
    }
}

impl Job {
    /// Asserts that `next` can follow the pointer that the job has started from.
    fn check_result(&self, next: &RemoteLog) {
        let old = &self.at.log;
        assert!(next.log_start >= old.log_start, "deleted records stay deleted");
        assert!(next.log_start <= next.end, "a remote log does not end before its start");
        if next.manifest == old.manifest {
            assert_eq!(next.end, old.end.max(next.log_start), "new records need a new manifest");
            return;
        }
        assert!(self.uploads, "retention alone writes no manifest");
        // The rule for garbage depends on this.
        assert_eq!(next.manifest.version, old.manifest.version + 1, "versions are consecutive");
        if next.replaced_at == old.replaced_at {
            assert!(next.end > old.end, "an upload adds or replaces records");
        }
    }
}

impl Progress {
    /// Returns the size of the records that wait for their upload.
    fn note_waiting(
        &mut self,
        handle: &PartitionHandle,
        log: &RemoteLog,
        now: MonotonicMs,
    ) -> usize {
        let from = log.end.max(handle.log_start());
        let end = stable_end(handle);
        self.waiting_since = self
            .waiting_since
            .filter(|waiting| waiting.0 == log.end)
            .or(Some((log.end, now)))
            .filter(|_| from < end);
        if handle.is_leader() { bytes_between(handle, from, end) } else { 0 }
    }

    /// Notes the newest request, as the leader. Returns it if it is complete but not reported.
    fn on_request(
        &mut self,
        number: u64,
        handle: &PartitionHandle,
        at: &RemotePartition,
        rules: Rules,
    ) -> Option<CompletedUpload> {
        let known = self.requested.filter(|known| known.number == number);
        // A later epoch needs no further upload for a request that is complete.
        let known = known.filter(|known| known.epoch == at.leader_epoch || self.reported == number);
        let request = known.unwrap_or_else(|| Request {
            number,
            epoch: at.leader_epoch,
            // A transaction of another cluster may never end here, and must not delay the backups.
            end: if handle.is_mirror() { stable_end(handle) } else { handle.log_end() },
        });
        self.requested = (number > 0).then_some(request);
        let log = &at.log;
        let is_outdated = || {
            has_diverged(handle, log)
                || (!log.lost().is_empty() && must_replace(handle, log, rules))
        };
        let is_complete =
            || handle.log_start() >= request.end || (log.end >= request.end && !is_outdated());
        (self.reported < number && is_complete()).then_some(CompletedUpload {
            topic_id: at.name.topic_id,
            partition: at.name.partition,
            request: number,
        })
    }

    /// The job that a leader needs now. `is_full` says whether a full segment is waiting.
    fn choose_job(
        &mut self,
        handle: &PartitionHandle,
        at: RemotePartition,
        rules: Rules,
        is_full: bool,
        now: MonotonicMs,
    ) -> Option<Job> {
        let log = &at.log;
        let is_due = |wait_ms| {
            self.waiting_since.is_some_and(|(_, since)| is_full || now - since >= wait_ms)
                || self
                    .requested
                    .is_some_and(|request| log.end < request.end.min(stable_end(handle)))
                || (log.has_records() && must_replace(handle, log, rules))
        };
        // Before that, the last stable offset can be below the uploaded or the compacted records.
        let uploads = rules.wait_ms_max.is_some_and(is_due) && handle.is_high_watermark_current();
        self.due_since = self
            .due_since
            .filter(|_| self.failures > 0 || self.turn.is_some())
            .or(Some(now))
            .filter(|_| uploads);
        // An estimate could be too high, and would then delete too much.
        let local_bytes = handle.reader().segment_bytes_from(log.end);
        let retention = rules.retention.map(|retention| match log.is_copy() {
            // Tiering has just been turned on. The copy may have other records than the log.
            true => Retention::default(),
            false => Retention {
                remote_bytes_max: retention
                    .remote_bytes_max
                    .map(|all| all.saturating_sub(local_bytes)),
                ..retention
            },
        });
        let moves_start = match rules.is_copied() || log.is_copy() {
            true => log.has_records() && retention.is_some() && handle.log_start() > log.log_start,
            false => self.needs_retention(log, retention, handle.log_start()),
        };
        let is_lasting = |(end, since)| end == log.end && now - since >= UNREADABLE_MS_MIN;
        let may_skip_corrupt =
            rules.may_skip_corrupt && self.unreadable_since.is_some_and(is_lasting);
        let rules = Rules { retention, may_skip_corrupt, ..rules };
        (uploads || moves_start || is_loaded(handle, log, rules)).then_some(Job {
            at,
            rules,
            uploads,
        })
    }

    /// Whether retention may move the start. Only a job can tell, unless the last one has seen this pointer.
    fn needs_retention(
        &self,
        log: &RemoteLog,
        retention: Option<Retention>,
        local_start: Offset,
    ) -> bool {
        let first = self.planned.filter(|plan| plan.log == *log).and_then(|plan| plan.first);
        let may_remove = |retention: Retention| {
            local_start > log.end
                || first.is_none_or(|first| retention.removes(&first, log.size_bytes))
        };
        log.has_records() && retention.is_some_and(may_remove)
    }
}

/// Whether the next upload replaces lost objects, or an outdated copy.
fn must_replace(handle: &PartitionHandle, log: &RemoteLog, rules: Rules) -> bool {
    if !rules.is_copied() {
        return log.is_copy() || (!log.lost().is_empty() && handle.log_start() <= log.lost().start);
    }
    let is_old = || rules.now.0.saturating_sub(log.replaced_at.0) >= COPY_AGE_MS_MAX;
    let has_removed_records = || {
        let local_bytes = handle.reader().size_bytes();
        log.size_bytes > local_bytes && (log.size_bytes / 2 > local_bytes || is_old())
    };
    !can_continue_copy(handle, log)
        // Its epochs and open transactions may be those of another log.
        || (log.is_backup() && !log.has_records())
        || (rules.is_compacted && has_removed_records())
}

/// Whether the log lacks the last record of its backup, or has another one there.
fn has_diverged(handle: &PartitionHandle, log: &RemoteLog) -> bool {
    log.is_backup()
        && log.has_records()
        && handle.log_start() < log.end
        && (handle.log_end() < log.end
            || log.is_abandoned()
            || handle.reader().epoch_at(Offset(log.end.0 - 1)) != log.end_epoch)
}

/// Whether tiering has been turned on, and can continue the backup without another upload.
fn becomes_tier(handle: &PartitionHandle, log: &RemoteLog, rules: Rules) -> bool {
    rules.purpose == Purpose::Tier
        && log.can_become_tier()
        && !log.is_abandoned()
        && !has_diverged(handle, log)
        && handle.reader().compacted_end() <= log.log_start
        && handle.high_watermark() >= log.committed_end()
}

/// Whether the in-sync replicas have the records of a restored backup, so that no later leader has to load it.
fn is_loaded(handle: &PartitionHandle, log: &RemoteLog, rules: Rules) -> bool {
    rules.purpose == Purpose::Backup
        && log.is_copy()
        && !log.is_backup()
        && handle.high_watermark() >= log.committed_end()
}

/// Whether a copy stays correct if the later records are added to it.
fn can_continue_copy(handle: &PartitionHandle, log: &RemoteLog) -> bool {
    log.lost().is_empty()
        && log.is_copy()
        && !log.is_abandoned()
        && !has_diverged(handle, log)
        && (handle.reader().cleaned_end() <= log.end
            || sabotage::is_on(Sabotage::CopyWithoutTombstones))
}

/// Of [`Uploader::memory`].
pub(super) fn permits(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(1_024)).expect("it fits into memory")
}

/// The outcome of every transaction below it is known, and committed.
fn stable_end(handle: &PartitionHandle) -> Offset {
    if sabotage::is_on(Sabotage::UploadOpenTransactions) {
        handle.log_end()
    } else {
        handle.stored_stable_offset()
    }
}

fn bytes_between(handle: &PartitionHandle, from: Offset, end: Offset) -> usize {
    if from >= end {
        return 0;
    }
    let bytes = handle.reader().bytes_from(from).saturating_sub(handle.reader().bytes_from(end));
    usize::try_from(bytes).unwrap_or(usize::MAX / 2)
}
