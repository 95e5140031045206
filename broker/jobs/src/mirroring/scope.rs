//! What the jobs of mirrors share: for all sources, and for each one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use varve_cluster::controller_client::ControllerClient;
use varve_cluster::lease::Lease;
use varve_cluster::metadata_log::MetadataHandle;
use varve_config::BrokerConfig;
use varve_groups::coordinator::groups::GroupCoordinator;
use varve_mirror::{Failure, Lag, Source};
use varve_partition::shard::{PartitionHandle, Partitions};
use varve_protocol::codec::Text;
use varve_protocol::messages::describe_mirrors::{
    MirrorFailure, MirrorProgress, OFFSETS_AGE_MS_MAX, SyncProgress,
};
use varve_protocol::vocabulary::{MonotonicMs, Offset, TopicId, TopicIdPartition};
use varve_runtime::clock;
use varve_runtime::token_bucket::TokenBucket;
use varve_runtime::vitals::Vitals;
use varve_security::Security;

use super::sources::Sources;
use crate::remote::RemoteStorage;
use crate::runner::{Runner, Scope};

/// A look for mirrors reads all topics, so changes of the metadata wait this long for the next one.
pub(super) const SCAN_INTERVAL: Duration = Duration::from_millis(200);
/// How often the file of the source is read.
const FILE_CHECK_INTERVAL_MS: i64 = 5_000;
/// A topic with a rate limit can make up for a pause of this length, such as a round trip.
const BURST_SECONDS: f64 = 0.5;

/// What the handlers and the jobs of mirrors share.
#[derive(Debug)]
pub struct Mirroring {
    pub(crate) config: Arc<BrokerConfig>,
    pub(crate) metadata: MetadataHandle,
    pub(crate) controller: ControllerClient,
    pub(crate) lease: Arc<Lease>,
    pub(crate) partitions: Partitions,
    pub(crate) vitals: Arc<Vitals>,
    pub(crate) groups: GroupCoordinator,
    pub(crate) security: Arc<Security>,
    pub(crate) remote: Arc<RemoteStorage>,
    pub(crate) runner: Arc<Runner>,
    pub sources: Sources,
    pub(crate) state: MirroringState,
}

#[derive(Debug, Default)]
pub(crate) struct MirroringState {
    /// The partitions that the jobs have. Held for one entry.
    pub(super) statuses: Mutex<BTreeMap<TopicIdPartition, Status>>,
    /// By source, while this broker is the controller. Held for one entry.
    pub(super) syncs: Mutex<BTreeMap<String, SyncStatus>>,
    /// Rises whenever a round of offsets that a client has requested may store them. A round holds
    /// the lock from its decision until its edits are applied, so that the next decision sees them.
    pub(super) requested_rounds: tokio::sync::Mutex<u64>,
    /// The sources that have a thread. They share the memory.
    pub(super) source_count: AtomicUsize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Status {
    pub(super) lag: Lag,
    /// The time of the first failed attempt, and the last cause.
    pub(super) failure: Option<(MonotonicMs, Text)>,
    /// The same for the verification.
    pub(super) unchecked: Option<(MonotonicMs, Text)>,
}

#[derive(Debug, Default)]
pub(super) struct SyncStatus {
    /// When the last complete round of offsets began, or else the first one. `None` if no mirror follows.
    pub(super) offsets_read_at: Option<MonotonicMs>,
    /// Whether a round of this term is complete.
    pub(super) has_copied: bool,
    /// For each activity: the time of its first failed attempt, and the last cause.
    pub(super) failures: BTreeMap<&'static str, Option<(MonotonicMs, Text)>>,
    pub(super) conflicts: Vec<String>,
}

impl SyncStatus {
    fn progress(&self, now: MonotonicMs) -> SyncProgress {
        let failure = |(since, text): &(MonotonicMs, Text)| MirrorFailure {
            age_ms: now - *since,
            text: text.clone(),
        };
        let age_ms = self.offsets_read_at.map(|at| now - at);
        let is_known = |age_ms: &i64| self.has_copied || *age_ms >= OFFSETS_AGE_MS_MAX;
        SyncProgress {
            offsets_age_ms: age_ms.filter(is_known).unwrap_or(-1),
            failures: self.failures.values().flatten().map(failure).collect(),
            conflicts: self.conflicts.clone(),
        }
    }
}

/// Updates a field of [`Status`] after an attempt to do `activity`.
pub(super) fn note_result(
    known: &mut Option<(MonotonicMs, Text)>,
    activity: &str,
    result: &Result<(), Failure>,
) {
    let since = known.take().map_or_else(clock::monotonic, |(since, _)| since);
    let text = |failure| Text::new(format_args!("failed to {activity}: {failure}"));
    *known = result.as_ref().err().map(|failure| (since, text(failure)));
}

/// What the jobs of one source share.
pub(crate) struct Following {
    pub(super) mirroring: Arc<Mirroring>,
    pub(super) name: String,
    /// Held while a job connects.
    client: tokio::sync::Mutex<SourceClient>,
    /// The topics that this broker leads partitions of. Held for one entry, or for a scan.
    pub(super) topics: Mutex<BTreeMap<TopicId, LedTopic>>,
}

#[derive(Default)]
struct SourceClient {
    connected: Option<(String, Source)>,
    /// Counts the connected clients.
    generation: u64,
    checked_at: Option<MonotonicMs>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct LedTopic {
    /// The part of the topic's limit for the partitions that this broker leads. 0 is no limit.
    pub(super) bytes_per_second: u64,
    /// The size of a response is known only afterwards, so the next fetch pays for it.
    pub(super) fetched: TokenBucket,
}

impl LedTopic {
    /// How long the rate limit delays the next fetch.
    pub(super) fn wait_ms(&self, now: MonotonicMs) -> i64 {
        if self.fetched.is_full(now) {
            return 0;
        }
        self.fetched.wait_ms(self.bytes_per_second as f64 * BURST_SECONDS, now) as i64
    }
}

impl Scope for Mirroring {}
impl Scope for Following {}

impl Mirroring {
    /// The memory for the fetches from one source. Its verification gets as much again.
    pub(super) fn bytes_max(&self) -> usize {
        self.config.memory.mirror_bytes_max().as_usize()
            / self.state.source_count.load(Ordering::Relaxed).max(1)
    }

    /// `None` unless this broker is the controller.
    pub fn sync_progress(&self, source: &str) -> Option<SyncProgress> {
        Some(self.state.syncs.lock().get(source)?.progress(clock::monotonic()))
    }

    /// For a partition that this broker leads.
    pub fn progress(&self, handle: &PartitionHandle) -> MirrorProgress {
        let status =
            self.state.statuses.lock().get(&handle.partition()).cloned().unwrap_or_default();
        let end = handle.high_watermark();
        let now = clock::monotonic();
        let failure = status.failure.or(status.unchecked);
        MirrorProgress {
            start: handle.first_offset(),
            end,
            source_end: status.lag.source_end().unwrap_or(Offset(-1)),
            lag_ms: status.lag.complete_at(end).map_or(-1, |at| now - at),
            failure: failure.map(|(since, text)| MirrorFailure { age_ms: now - since, text }),
        }
    }
}

impl Following {
    pub(super) fn new(mirroring: Arc<Mirroring>, name: String) -> Self {
        Self { mirroring, name, client: tokio::sync::Mutex::default(), topics: Mutex::default() }
    }

    /// The source, and a number that changes with its settings.
    pub(super) async fn source(&self) -> Result<(Source, u64), Failure> {
        let client = &mut *self.client.lock().await;
        let now = clock::monotonic();
        if client.connected.is_none()
            || client.checked_at.is_none_or(|at| now - at >= FILE_CHECK_INTERVAL_MS)
        {
            let known = client.connected.take();
            let file = self.mirroring.sources.read(&self.name).await?;
            client.checked_at = Some(now);
            client.connected = known.filter(|(text, _)| *text == file.text);
            if client.connected.is_none() {
                client.connected = Some((file.text, file.settings.connect().await?));
                client.generation += 1;
            }
        }
        let (_, source) = client.connected.as_ref().expect("it has just connected");
        Ok((source.clone(), client.generation))
    }

    /// A client stays with its first cluster, so only a new one can learn the ID of another.
    pub(super) async fn disconnect(&self) {
        self.client.lock().await.connected = None;
    }
}
