//! Uploads the records of the partitions that this broker leads, and applies retention to the bucket.
//!
//! ```text
//! idle ── due ──► job: retention, read, PUT ──► commit, with those of other partitions ──► idle
//! ```
//!
//! A partition has one job at a time. It remembers nothing that matters: each job starts from the pointer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::{OnceCell, Semaphore, SemaphorePermit};
use tokio::time::MissedTickBehavior;
use varve_metadata::topic_config::{CLEANUP_PAUSED, REMOTE_COPY_DISABLE, REMOTE_UPLOAD_INTERVAL};
use varve_metadata::{MetadataImage, TopicImage};
use varve_partition::shard::PartitionHandle;
use varve_protocol::backoff::{Backoff, Jitter};
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::vocabulary::{MonotonicMs, Offset, TimestampMs, TopicIdPartition};
use varve_replication::sabotage::{self, Sabotage};
use varve_runtime::{clock, spawn};
use varve_storage::ReadError;
use varve_tier::backups::OwnerError;
use varve_tier::{NewSegment, RemoteError, RemotePartition, Retention, RetentionPlan};

use super::commits::commit;
use crate::broker::Broker;
use crate::remote::Tier;

pub(super) const ACTIVITY: &str = "upload records";
const TICK: Duration = Duration::from_millis(250);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(8));
const JOBS_MAX: usize = 32;
/// The segments that one job writes in parallel.
const SEGMENTS_MAX: usize = 4;
/// A short `local.retention.ms` makes uploads due earlier, but not more often than this.
const LOCAL_RETENTION_WAIT_MS_MIN: i64 = 5_000;

/// What the settings of a topic demand now.
#[derive(Clone, Copy, Debug)]
struct Rules {
    /// `None` if nothing is uploaded.
    wait_ms_max: Option<i64>,
    /// `None` while cleanup is paused.
    retention: Option<Retention>,
}

/// What this broker knows about one of its tiered replicas.
#[derive(Debug, Default)]
struct Progress {
    /// Since when records have waited, if the remote log still ends at this offset. Followers know it
    /// too, so that changes of the leader do not delay an upload.
    waiting_since: Option<(Offset, MonotonicMs)>,
    due_since: Option<MonotonicMs>,
    /// The result of the last job. It stays valid until the pointer moves.
    planned: Option<RetentionPlan>,
    is_busy: bool,
    failures: u32,
    retry_at: MonotonicMs,
    error: Option<String>,
}

#[derive(Debug, thiserror::Error)]
enum JobError {
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error(transparent)]
    Owner(#[from] OwnerError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("{0}")]
    NotOwned(String),
}

#[expect(clippy::large_enum_variant, reason = "each is handled at once")]
enum Event {
    /// A job has ended with the pointer that it started from, and the next one.
    Job(RemotePartition, Result<RetentionPlan, JobError>),
    Committed(Vec<(TopicIdPartition, Option<String>)>),
}

/// What the jobs share.
struct Uploader {
    broker: Arc<Broker>,
    tier: Arc<Tier>,
    jobs: Semaphore,
    /// One permit for each KiB of segments in memory.
    memory: Semaphore,
    /// Set once this broker has seen that its bucket is the one that the controller owns.
    is_verified: OnceCell<()>,
}

pub(super) async fn run(broker: Arc<Broker>, tier: Arc<Tier>) {
    let memory = Semaphore::new(broker.remote.limits.upload_bytes_max.div_ceil(1_024));
    let uploader = Uploader {
        broker,
        tier,
        jobs: Semaphore::new(JOBS_MAX),
        memory,
        is_verified: OnceCell::new(),
    };
    let (mut partitions, mut commits) =
        (BTreeMap::<TopicIdPartition, Progress>::new(), Vec::<RemotePartition>::new());
    let mut running = FuturesUnordered::<BoxFuture<'_, Event>>::new();
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let ended = tokio::select! {
            biased;
            _ = ticks.tick() => {
                running.extend(uploader.start_jobs(&mut partitions));
                running.extend((!commits.is_empty()).then(|| uploader.commit(std::mem::take(&mut commits))));
                continue;
            }
            Some(event) = running.next() => match event {
                Event::Committed(results) => results,
                Event::Job(at, Err(error)) => vec![(at.name, Some(error.to_string()))],
                Event::Job(at, Ok(plan)) => {
                    partitions.entry(at.name).or_default().planned = Some(plan);
                    if plan.log != at.log {
                        commits.push(RemotePartition { log: plan.log, ..at });
                        continue;
                    }
                    vec![(at.name, None)]
                }
            },
        };
        for (name, error) in ended {
            let it = partitions.entry(name).or_default();
            it.failures = if error.is_some() { it.failures.saturating_add(1) } else { 0 };
            let backoff = if error.is_some() {
                BACKOFF.delay_after(it.failures, Jitter::NONE)
            } else {
                Duration::ZERO
            };
            (it.is_busy, it.error, it.retry_at) =
                (false, error, clock::monotonic().after(backoff.as_millis() as i64));
        }
    }
}

impl Uploader {
    /// Visits all tiered replicas, and returns the jobs that are due.
    fn start_jobs(
        &self,
        partitions: &mut BTreeMap<TopicIdPartition, Progress>,
    ) -> Vec<BoxFuture<'_, Event>> {
        let (broker, image, now) = (&self.broker, self.broker.metadata.image(), clock::monotonic());
        let is_space_low = broker.metrics.storage.disk_space_alert.value() > 0;
        let (mut jobs, mut lag_bytes, mut before) = (Vec::new(), 0, std::mem::take(partitions));
        for topic in image.topics().filter(|it| it.is_tiered()) {
            let rules = self.rules(&image, topic, is_space_low);
            for handle in
                topic.topic_id_partitions().filter_map(|name| broker.partitions.get(&name))
            {
                let at = handle.remote();
                let it = partitions
                    .entry(at.name)
                    .or_insert(before.remove(&at.name).unwrap_or_default());
                let local_start = if is_space_low && at.log.has_records() {
                    at.log.deletable_end(handle.log_start())
                } else {
                    at.log.log_start
                };
                if local_start > handle.log_start() {
                    handle.delete_locally(local_start);
                }
                let (from, end) = (at.log.end.max(handle.log_start()), stable_end(&handle));
                it.waiting_since = it
                    .waiting_since
                    .filter(|it| it.0 == at.log.end)
                    .or(Some((at.log.end, now)))
                    .filter(|_| from < end);
                if !handle.is_leader() {
                    (it.due_since, it.error) = (None, None);
                    continue;
                }
                let waiting_bytes = bytes_between(&handle, from, end);
                let is_full = waiting_bytes >= broker.remote.limits.segment_bytes_max;
                let is_due = rules
                    .wait_ms_max
                    .zip(it.waiting_since)
                    .is_some_and(|(wait_ms, (_, since))| is_full || now - since >= wait_ms);
                it.due_since = it
                    .due_since
                    .filter(|_| it.failures > 0 || it.is_busy)
                    .or(Some(now))
                    .filter(|_| is_due);
                lag_bytes += rules.wait_ms_max.map_or(0, |_| waiting_bytes as u64);
                // An estimate could be too high, and would then delete too much.
                let local_bytes = handle.reader().segment_bytes_from(at.log.end);
                let retention = rules.retention.map(|it| Retention {
                    remote_bytes_max: it
                        .remote_bytes_max
                        .map(|all| all.saturating_sub(local_bytes)),
                    ..it
                });
                if !is_due && !it.needs_retention(&at.log, retention, from) {
                    it.error = None;
                } else if !it.is_busy && it.retry_at <= now {
                    it.is_busy = true;
                    let job = async move {
                        Event::Job(at, self.run_job(&handle, at, retention, is_due).await)
                    };
                    jobs.push(Box::pin(job) as BoxFuture<'_, Event>);
                }
            }
        }
        let overdue_ms =
            partitions.values().filter_map(|it| it.due_since).min().map_or(0, |since| now - since);
        broker.remote.lag_bytes.set(lag_bytes);
        broker.remote.overdue_ms.set(overdue_ms.unsigned_abs());
        broker.remote.note(
            ACTIVITY,
            partitions.values().find_map(|it| it.error.as_ref()).map_or(Ok(()), Err),
        );
        // Their topics may become tiered again before their jobs end.
        partitions.extend(before.into_iter().filter(|(_, it)| it.is_busy));
        jobs
    }

    fn rules(&self, image: &MetadataImage, topic: &TopicImage, is_space_low: bool) -> Rules {
        let (layers, now) = (self.broker.metadata.layers(image), clock::both());
        let values = layers.topic_values(&topic.configs);
        let limit = |name: &str| {
            u64::try_from(values.integer(name)).ok().filter(|_| values.has_policy("delete"))
        };
        let local_ms =
            [limit("local.retention.ms"), limit("retention.ms")].into_iter().flatten().min();
        let local_ms =
            local_ms.map_or(i64::MAX, |ms| ms.cast_signed().max(LOCAL_RETENTION_WAIT_MS_MIN));
        let local_ms = if is_space_low { LOCAL_RETENTION_WAIT_MS_MIN } else { local_ms };
        let retention_ms =
            limit("retention.ms").filter(|_| self.broker.metadata.clock().is_trusted(now));
        let retention = Retention {
            oldest: retention_ms.map(|ms| TimestampMs(now.wall.0.saturating_sub(ms.cast_signed()))),
            remote_bytes_max: limit("retention.bytes"),
        };
        Rules {
            wait_ms_max: (!values.boolean(REMOTE_COPY_DISABLE))
                .then(|| layers.broker_integer(REMOTE_UPLOAD_INTERVAL).min(local_ms)),
            retention: (!self.broker.is_cleanup_paused && !layers.broker_boolean(CLEANUP_PAUSED))
                .then_some(retention),
        }
    }

    async fn run_job(
        &self,
        handle: &PartitionHandle,
        mut at: RemotePartition,
        retention: Option<Retention>,
        uploads: bool,
    ) -> Result<RetentionPlan, JobError> {
        let _turn = self.jobs.acquire().await;
        self.check_owner().await?;
        // Records below the local start were uploaded, unless retention or a user has deleted them before.
        // Earlier ones are deleted too, then. Old metadata also looks like this, and pauses the cleanup.
        let local_start = handle.log_start();
        if local_start > at.log.end {
            if at.log.has_records() && retention.is_none() {
                return Err(JobError::NotOwned(format!(
                    "the log of {} starts after its uploaded records, and cleanup is paused",
                    at.name
                )));
            }
            at.log = at.log.starting_at(local_start);
        }
        let plan = self.tier.store.plan_retention(&at, retention.unwrap_or_default()).await?;
        at.log = plan.log;
        let (segments, _memory) = if uploads {
            self.read_segments(handle, at.log.end).await?
        } else {
            Default::default()
        };
        if segments.is_empty() || handle.leader_epoch() != at.leader_epoch {
            return Ok(plan);
        }
        Ok(RetentionPlan { log: self.tier.store.upload(&at, segments).await?, ..plan })
    }

    /// A broker with another endpoint or an unshared directory would upload records that no other one can read.
    async fn check_owner(&self) -> Result<(), JobError> {
        let image = self.broker.metadata.image();
        if image.bucket().owned_url != self.tier.url {
            let problem = Some(image.bucket().problem.as_str()).filter(|it| !it.is_empty());
            return Err(JobError::NotOwned(
                problem.unwrap_or("the controller has not written a backup yet").to_owned(),
            ));
        }
        let verify = async || {
            self.tier
                .store
                .newest_own_backup(image.cluster_id())
                .await?
                .map(drop)
                .ok_or(OwnerError::Empty)
        };
        self.is_verified.get_or_try_init(verify).await?;
        Ok(())
    }

    /// Reads the next segment, and further full ones as long as there is memory for them.
    async fn read_segments(
        &self,
        handle: &PartitionHandle,
        mut from: Offset,
    ) -> Result<(Vec<NewSegment>, Vec<SemaphorePermit<'_>>), ReadError> {
        let (limits, end) = (self.broker.remote.limits, stable_end(handle));
        let (mut segments, mut permits) = (Vec::new(), Vec::new());
        while segments.len() < SEGMENTS_MAX && from < end {
            // The size is an estimate, so the read gets some more room.
            let waiting = bytes_between(handle, from, end);
            let size =
                (waiting + waiting / 4 + limits.block_bytes_max).min(limits.segment_bytes_max);
            let count = u32::try_from(size.div_ceil(1_024)).expect("a segment fits into memory");
            let permit = match segments.is_empty() {
                true => self.memory.acquire_many(count).await.ok(),
                false => self
                    .memory
                    .try_acquire_many(count)
                    .ok()
                    .filter(|_| waiting >= limits.segment_bytes_max),
            };
            let Some(permit) = permit else { break };
            let (reader, limits) = (
                handle.reader().clone(),
                varve_tier::TierLimits { segment_bytes_max: size, ..limits },
            );
            let read = spawn::blocking(move || {
                NewSegment::read(&reader, from..end, &limits, clock::wall())
            })
            .await;
            let Some(segment) = read.inspect_err(|error| handle.report(error))? else { break };
            from = segment.end();
            segments.push(segment);
            permits.push(permit);
        }
        Ok((segments, permits))
    }

    fn commit(&self, pointers: Vec<RemotePartition>) -> BoxFuture<'_, Event> {
        Box::pin(async move {
            let results = commit(&self.broker, &pointers).await;
            let explain = |code: varve_protocol::ErrorCode| {
                format!("the controller has not confirmed an upload: {}", code.message())
            };
            Event::Committed(
                pointers
                    .iter()
                    .zip(results)
                    .map(|(at, it)| (at.name, it.err().map(explain)))
                    .collect(),
            )
        })
    }
}

impl Progress {
    /// Whether retention may move the start. Only a job can tell, unless the last one has seen this pointer.
    fn needs_retention(
        &self,
        log: &RemoteLog,
        retention: Option<Retention>,
        upload_start: Offset,
    ) -> bool {
        let first = self.planned.filter(|it| it.log == *log).and_then(|it| it.first);
        let may_remove = |it: Retention| {
            upload_start > log.end || first.is_none_or(|first| it.removes(&first, log.size_bytes))
        };
        log.has_records() && retention.is_some_and(may_remove)
    }
}

/// The outcome of every transaction below it is known, and committed.
fn stable_end(handle: &PartitionHandle) -> Offset {
    if sabotage::is_on(Sabotage::UploadOpenTransactions) {
        handle.log_end()
    } else {
        handle.last_stable_offset()
    }
}

fn bytes_between(handle: &PartitionHandle, from: Offset, end: Offset) -> usize {
    if from >= end {
        return 0;
    }
    let bytes = handle.reader().bytes_from(from).saturating_sub(handle.reader().bytes_from(end));
    usize::try_from(bytes).unwrap_or(usize::MAX / 2)
}
