//! This broker's access to the bucket of the cluster. Its thread starts when a bucket is first needed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use varve_cluster::metadata_log::MetadataHandle;
use varve_metadata::MetadataImage;
use varve_metadata::topic_config::REMOTE_URL;
use varve_partition::consumer_fetch::read::ReadTurns;
use varve_partition::reader::ReadResources;
use varve_protocol::codec::Text;
use varve_protocol::condition::{BucketActivity, Condition};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{MonotonicMs, Offset, PartitionIndex, TopicIdPartition};
use varve_runtime::fair_semaphore::FairSemaphore;
use varve_runtime::memory::MemoryBudget;
use varve_runtime::metrics::{Exposition, Gauge, Kind, seconds};
use varve_runtime::spawn::Thread;
use varve_runtime::{ThreadKind, clock, with_environment};
use varve_tier::{Bucket, RemoteReader, Store, TierLimits, TierMetrics, open_bucket};

use crate::tiering::{Cuts, TopicRestores, UploadTurns};

/// How long the failure to open a bucket is remembered.
const REOPEN_BACKOFF_MS: i64 = 5_000;
/// Each can hold a whole backup, and the image in it.
const INSPECTIONS_MAX: usize = 2;
/// A failure is a warning once it has lasted this long.
const WARNING_DELAY_MS: i64 = 10_000;
/// The damaged partitions that get their own warning.
const NAMED_LOSSES_MAX: usize = 10;

pub(crate) type Restoring = Shared<BoxFuture<'static, Result<(), (ErrorCode, String)>>>;

#[derive(Debug)]
pub(crate) struct RemoteStorage {
    metadata: MetadataHandle,
    pub(crate) limits: TierLimits,
    /// For the records in responses.
    memory: MemoryBudget,
    /// For the local part of searches by time.
    searches: FairSemaphore,
    read_turns: ReadTurns,
    /// For the requests that read a backup or verify objects.
    pub(crate) inspections: FairSemaphore,
    /// Replaces the bucket of every URL.
    simulated: Option<Arc<dyn Bucket>>,
    metrics: Arc<TierMetrics>,
    /// Of the partitions that this broker leads: what waits for its upload, and for how long it is overdue.
    pub(crate) lag_bytes: Gauge,
    pub(crate) overdue_ms: Gauge,
    /// While this broker is the controller: the time since the last backup.
    pub(crate) backup_age_ms: Gauge,
    /// The controller writes backups without a pause until one has the wanted sequence.
    pub(crate) wanted_sequence: AtomicU64,
    pub(crate) written_sequence: AtomicU64,
    /// Whether the controller has to list the objects of all partitions again, and whether it has done so.
    pub(crate) wants_audit: AtomicBool,
    pub(crate) is_audited: AtomicBool,
    /// Whether the controller's last look for the newest backup has failed.
    pub(crate) has_failed_probe: AtomicBool,
    /// The restore that runs, or whose result no request has taken. Held for a copy.
    pub(crate) restoring: Mutex<Option<Restoring>>,
    pub(crate) topic_restores: TopicRestores,
    pub(crate) cuts: Cuts,
    pub(crate) upload_turns: UploadTurns,
    /// Held for a copy, or while a bucket is opened, which sends no request.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    thread: Option<Thread>,
    opened: Option<(String, Result<Arc<Tier>, String>, MonotonicMs)>,
    /// The last result of [`RemoteStorage::open_again`].
    recent: Option<(String, Arc<dyn Bucket>, MonotonicMs)>,
    /// By activity: since when it has failed, and the last reason.
    failures: BTreeMap<BucketActivity, (MonotonicMs, Condition)>,
}

/// Why an activity has failed. The name of a topic is a field, so that it can be hidden.
#[derive(Debug)]
pub(crate) struct Failure {
    partition: Option<(String, PartitionIndex)>,
    error: Text,
}

impl Failure {
    /// Every user who may describe the cluster sees `error`, so it must not name a topic.
    pub(crate) fn of_cluster(error: impl ToString) -> Self {
        Self { partition: None, error: Text::new(error) }
    }

    pub(crate) fn of_partition(
        topic: &str,
        partition: PartitionIndex,
        error: impl ToString,
    ) -> Self {
        Self { partition: Some((topic.to_owned(), partition)), error: Text::new(error) }
    }

    /// Like [`Self::of_partition`]. A topic that `image` lacks has no name.
    pub(crate) fn of_stored(
        image: &MetadataImage,
        name: TopicIdPartition,
        error: impl ToString,
    ) -> Self {
        let topic = image.stored_topic(name.topic_id);
        let partition = topic.map(|topic| (topic.name.to_string(), name.partition));
        Self { partition, error: Text::new(error) }
    }

    fn into_condition(self, activity: BucketActivity) -> Condition {
        let error = self.error;
        match self.partition {
            Some((topic, partition)) => {
                Condition::PartitionBucketFailure { activity, topic, partition, error }
            }
            None => Condition::BucketFailure { activity, error },
        }
    }
}

/// An open bucket.
#[derive(Debug)]
pub(crate) struct Tier {
    pub(crate) url: String,
    pub(crate) store: Arc<Store>,
    reader: Arc<RemoteReader>,
}

impl Tier {
    /// Runs a task on the thread of the bucket, so that TLS and checksums delay no client. The task ends
    /// when the result is dropped.
    pub(crate) fn run<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        task: F,
    ) -> impl Future<Output = T> + use<T, F> {
        varve_runtime::spawn::run_on(self.reader.executor(), "remote request", task)
    }
}

impl RemoteStorage {
    pub(crate) fn new(
        metadata: MetadataHandle,
        limits: TierLimits,
        memory: MemoryBudget,
        simulated: Option<Arc<dyn Bucket>>,
    ) -> Self {
        let (metrics, state, [lag_bytes, overdue_ms, backup_age_ms]) = Default::default();
        let (restoring, [wanted_sequence, written_sequence]) = Default::default();
        let [wants_audit, is_audited, has_failed_probe] = Default::default();
        Self {
            metadata,
            limits,
            memory,
            searches: FairSemaphore::new(limits.searches_max),
            read_turns: ReadTurns::new(with_environment(|environment| {
                environment.resources().processors
            })),
            inspections: FairSemaphore::new(INSPECTIONS_MAX),
            simulated,
            metrics,
            lag_bytes,
            overdue_ms,
            backup_age_ms,
            wanted_sequence,
            written_sequence,
            restoring,
            topic_restores: TopicRestores::default(),
            cuts: Cuts::default(),
            upload_turns: UploadTurns::default(),
            wants_audit,
            is_audited,
            has_failed_probe,
            state,
        }
    }

    pub(crate) fn url(&self) -> Option<String> {
        let image = self.metadata.committed();
        self.metadata.layers(&image).broker_value(REMOTE_URL).map(|(url, _)| url.to_owned())
    }

    /// The bucket of the cluster. `None` if there is none, or if it cannot be opened.
    pub(crate) fn tier(&self) -> Option<Arc<Tier>> {
        let url = self.url()?;
        let now = clock::monotonic();
        let mut state = self.state.lock();
        if let Some((known, opened, at)) = &state.opened
            && *known == url
            && (opened.is_ok() || now - *at < REOPEN_BACKOFF_MS)
        {
            return opened.clone().ok();
        }
        let opened = self.open_with(&mut state, &url);
        state.opened = Some((url, opened.clone(), now));
        drop(state);
        self.note(BucketActivity::Open, opened.as_ref().map(drop).map_err(Failure::of_cluster));
        opened.ok()
    }

    /// Opens a bucket for one test.
    pub(crate) fn open(&self, url: &str) -> Result<Arc<Tier>, String> {
        self.open_with(&mut self.state.lock(), url)
    }

    /// Opens a bucket with empty caches. Requests that follow each other share connections and credentials.
    pub(crate) fn open_again(&self, url: &str) -> Result<Arc<Tier>, String> {
        let state = &mut *self.state.lock();
        let now = clock::monotonic();
        let bucket = match state
            .recent
            .take()
            .filter(|(known, _, at)| known == url && now - *at < REOPEN_BACKOFF_MS)
        {
            Some((_, bucket, _)) => bucket,
            None => self.connect(url)?,
        };
        state.recent = Some((url.to_owned(), Arc::clone(&bucket), now));
        self.tier_of(state, url, bucket)
    }

    fn connect(&self, url: &str) -> Result<Arc<dyn Bucket>, String> {
        self.simulated
            .clone()
            .map_or_else(|| open_bucket(url), Ok)
            .map_err(|error| error.to_string())
    }

    fn open_with(&self, state: &mut State, url: &str) -> Result<Arc<Tier>, String> {
        self.tier_of(state, url, self.connect(url)?)
    }

    fn tier_of(
        &self,
        state: &mut State,
        url: &str,
        bucket: Arc<dyn Bucket>,
    ) -> Result<Arc<Tier>, String> {
        let executor = match &state.thread {
            Some(thread) => thread.executor(),
            None => state
                .thread
                .insert(
                    Thread::start("remote", ThreadKind::Network)
                        .map_err(|error| error.to_string())?,
                )
                .executor(),
        };
        let store = Arc::new(Store::new(bucket, self.limits, Arc::clone(&self.metrics)));
        let reader = Arc::new(RemoteReader::new(Arc::clone(&store), executor, self.memory.clone()));
        Ok(Arc::new(Tier { url: url.to_owned(), store, reader }))
    }

    /// Records the result of an activity, and logs the start and the end of its failures.
    pub(crate) fn note(&self, activity: BucketActivity, result: Result<(), Failure>) {
        let failures = &mut self.state.lock().failures;
        match (result, failures.remove(&activity)) {
            (Ok(()), None) => {}
            (Ok(()), Some(_)) => {
                tracing::info!(activity = activity.name(), "use of the bucket resumed")
            }
            (Err(failure), earlier) => {
                if earlier.is_none() {
                    let partition =
                        failure.partition.as_ref().map(|(topic, index)| format!("{topic}/{index}"));
                    let error = failure.error.to_string();
                    tracing::warn!(
                        activity = activity.name(),
                        partition,
                        error,
                        "failed to use the bucket, retrying"
                    );
                }
                let since = earlier.map_or_else(clock::monotonic, |(since, _)| since);
                failures.insert(activity, (since, failure.into_condition(activity)));
            }
        }
    }

    /// Forgets the failure of an activity that this broker no longer has.
    pub(crate) fn end(&self, activity: BucketActivity) {
        self.state.lock().failures.remove(&activity);
    }

    /// On the controller: whether the bucket as a whole cannot be used.
    pub(crate) fn is_failing(&self) -> bool {
        self.has_failed_probe.load(Ordering::Relaxed)
            || !self.metadata.committed().bucket().problem.is_empty()
            || self.state.lock().failures.contains_key(&BucketActivity::Open)
    }

    /// The activities that fail now, and why.
    pub(crate) fn failures(&self) -> Vec<Condition> {
        self.state.lock().failures.values().map(|(_, failure)| failure.clone()).collect()
    }

    pub(crate) fn conditions(&self) -> Vec<Condition> {
        let image = self.metadata.committed();
        let problem = &image.bucket().problem;
        let is_unusable = self.metadata.is_controller() && !problem.is_empty();
        let mut conditions = Vec::from_iter(
            is_unusable.then(|| Condition::BucketUnusable { reason: Text::new(problem) }),
        );
        let now = clock::monotonic();
        for (activity, (since, failure)) in &self.state.lock().failures {
            let is_explained = is_unusable && needs_ownership(*activity);
            if now - *since >= WARNING_DELAY_MS && !is_explained {
                conditions.push(failure.clone());
            }
        }
        conditions.extend(self.cuts.conditions(&self.metadata));
        let losses = self.losses();
        let damaged_count = losses.len() as u64;
        for (topic, partition, lost) in losses.into_iter().take(NAMED_LOSSES_MAX) {
            conditions.push(Condition::BucketDamage {
                topic,
                partition,
                start: lost.start,
                last: Offset(lost.end.0 - 1),
                damaged_count,
            });
        }
        conditions
    }

    /// The offsets that the bucket lacks, by topic and partition. Only the controller reports them.
    fn losses(&self) -> Vec<(String, PartitionIndex, Range<Offset>)> {
        let image = self.metadata.committed();
        let topics = image.topics().filter(|_| self.metadata.is_controller());
        let partitions =
            topics.flat_map(|topic| (0..).zip(&topic.partitions).map(move |entry| (topic, entry)));
        let damaged = partitions.filter(|(_, (_, partition))| !partition.remote.lost().is_empty());
        damaged
            .map(|(topic, (number, partition))| {
                (topic.name.to_string(), PartitionIndex(number), partition.remote.lost())
            })
            .collect()
    }

    #[expect(clippy::disallowed_methods, reason = "exports metrics")]
    pub(crate) fn write_metrics(&self, out: &mut Exposition) {
        let metrics = &self.metrics;
        for (name, help, counters) in [
            ("varve_remote_requests_total", "Requests to the bucket.", &metrics.requests),
            (
                "varve_remote_request_failures_total",
                "Requests to the bucket that have failed or timed out.",
                &metrics.failures,
            ),
        ] {
            out.family(name, Kind::Counter, help);
            for (operation, counter) in TierMetrics::OPERATIONS.iter().zip(counters) {
                out.count(name, &[("operation", operation)], counter.value());
            }
        }
        let tier = self.state.lock().opened.as_ref().and_then(|(_, opened, _)| opened.clone().ok());
        let cached = tier.map_or(0, |tier| tier.reader.cached_bytes() as u64);
        for (name, kind, help, value) in [
            (
                "varve_remote_uploaded_bytes_total",
                Kind::Counter,
                "Bytes written to the bucket.",
                metrics.uploaded_bytes.value(),
            ),
            (
                "varve_remote_downloaded_bytes_total",
                Kind::Counter,
                "Bytes read from the bucket.",
                metrics.downloaded_bytes.value(),
            ),
            (
                "varve_remote_damaged_reads_total",
                Kind::Counter,
                "Reads that have found an object corrupt or missing.",
                metrics.damaged_reads.value(),
            ),
            ("varve_remote_cache_bytes", Kind::Gauge, "Memory used by downloaded records.", cached),
            (
                "varve_remote_upload_lag_bytes",
                Kind::Gauge,
                "Records of the partitions that this broker leads that wait for their upload.",
                self.lag_bytes.value(),
            ),
            (
                "varve_remote_damaged_partitions",
                Kind::Gauge,
                "On the controller: partitions that have lost objects in the bucket.",
                self.losses().len() as u64,
            ),
        ] {
            out.family(name, kind, help);
            out.count(name, &[], value);
        }
        let help = "The longest time for which an upload of this broker has been due.";
        out.one(
            "varve_remote_upload_overdue_seconds",
            Kind::Gauge,
            help,
            seconds(self.overdue_ms.value()),
        );
        let help = "On the controller: the time since the last backup of the metadata; 0 without a bucket.";
        out.one(
            "varve_remote_backup_age_seconds",
            Kind::Gauge,
            help,
            seconds(self.backup_age_ms.value()),
        );
        let help = "On the controller: how long the next cut of the backups has been due; 0 until it is a whole \
                    remote.upload.interval.ms late.";
        let late_ms = self.cuts.late_ms(&self.metadata).unwrap_or(0).unsigned_abs();
        out.one("varve_remote_backup_overdue_seconds", Kind::Gauge, help, seconds(late_ms));
    }
}

impl ReadResources for RemoteStorage {
    fn bucket(&self) -> Option<Arc<RemoteReader>> {
        self.tier().map(|tier| Arc::clone(&tier.reader))
    }

    fn searches(&self) -> &FairSemaphore {
        &self.searches
    }

    fn read_turns(&self) -> &ReadTurns {
        &self.read_turns
    }
}

/// Whether the activity always fails while the cluster does not own the bucket.
fn needs_ownership(activity: BucketActivity) -> bool {
    use BucketActivity::*;
    match activity {
        Upload | Backup | DeleteLocalCopies | DeleteSetAside | DeleteGarbage | RewriteManifests => {
            true
        }
        Open | Load | LoadProducers | Repair | Audit => false,
    }
}
