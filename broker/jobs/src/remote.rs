//! This broker's access to the bucket of the cluster. Its thread starts when a bucket is first needed.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use varve_cluster::metadata_log::MetadataHandle;
use varve_metadata::topic_config::REMOTE_URL;
use varve_partition::consumer_fetch::read::ReadTurns;
use varve_partition::reader::ReadResources;
use varve_protocol::vocabulary::MonotonicMs;
use varve_runtime::fair_semaphore::FairSemaphore;
use varve_runtime::memory::MemoryBudget;
use varve_runtime::spawn::Thread;
use varve_runtime::{Executor, ThreadKind, clock, with_environment};
use varve_tier::{
    Bucket, RemoteReader, Store, TierLimits, TierMetrics, TransferMemory, open_bucket,
};

/// How long the failure to open a bucket is remembered.
const REOPEN_BACKOFF_MS: i64 = 5_000;
/// Each can hold a whole backup, and the image in it.
const INSPECTIONS_MAX: usize = 2;

#[derive(Debug)]
pub struct RemoteStorage {
    metadata: MetadataHandle,
    pub limits: TierLimits,
    /// For the records in responses.
    memory: MemoryBudget,
    /// For the local part of searches by time.
    searches: FairSemaphore,
    read_turns: ReadTurns,
    /// For the requests that read a backup or verify objects.
    pub inspections: FairSemaphore,
    /// For uploads, loads, restores and verifications.
    pub(crate) transfers: TransferMemory,
    simulated: Option<SimulatedBuckets>,
    pub metrics: Arc<TierMetrics>,
    /// Held for a copy, or while a bucket is opened, which sends no request.
    state: Mutex<State>,
}

/// Replaces all real stores.
#[derive(Clone, Debug)]
pub struct SimulatedBuckets {
    pub by_url: BTreeMap<String, Arc<dyn Bucket>>,
    /// For all other URLs.
    pub default: Arc<dyn Bucket>,
}

#[derive(Debug, Default)]
struct State {
    thread: Option<Thread>,
    opened: Option<(String, Result<Arc<Tier>, String>, MonotonicMs)>,
    /// The last result of [`RemoteStorage::open_again`].
    recent: Option<(String, Arc<dyn Bucket>, MonotonicMs)>,
}

/// An open bucket.
#[derive(Debug)]
pub struct Tier {
    pub url: String,
    pub store: Arc<Store>,
    reader: Arc<RemoteReader>,
}

impl Tier {
    /// Runs a task on the thread of the bucket, so that TLS and checksums delay no client. The task ends
    /// when the result is dropped.
    pub fn run<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        task: F,
    ) -> impl Future<Output = T> + use<T, F> {
        varve_runtime::spawn::run_on(self.executor(), "remote request", task)
    }

    pub fn executor(&self) -> &dyn Executor {
        self.reader.executor()
    }
}

impl RemoteStorage {
    pub fn new(
        metadata: MetadataHandle,
        limits: TierLimits,
        memory: MemoryBudget,
        simulated: Option<SimulatedBuckets>,
    ) -> Self {
        Self {
            metadata,
            limits,
            memory,
            searches: FairSemaphore::new(limits.searches_max),
            read_turns: ReadTurns::new(with_environment(|environment| {
                environment.resources().processors
            })),
            inspections: FairSemaphore::new(INSPECTIONS_MAX),
            transfers: TransferMemory::new(limits.upload_bytes_max),
            simulated,
            metrics: Arc::default(),
            state: Mutex::default(),
        }
    }

    pub fn url(&self) -> Option<String> {
        let image = self.metadata.committed();
        self.metadata.layers(&image).broker_value(REMOTE_URL).map(|(url, _)| url.to_owned())
    }

    /// The bucket of the cluster. `None` if there is none, or if it cannot be opened.
    pub fn tier(&self) -> Option<Arc<Tier>> {
        self.open_own()?.ok()
    }

    /// Like [`Self::tier`], with the error.
    pub(crate) fn open_own(&self) -> Option<Result<Arc<Tier>, String>> {
        let url = self.url()?;
        let now = clock::monotonic();
        let mut state = self.state.lock();
        if let Some((known, opened, at)) = &state.opened
            && *known == url
            && (opened.is_ok() || now - *at < REOPEN_BACKOFF_MS)
        {
            return Some(opened.clone());
        }
        let opened = self.open_with(&mut state, &url);
        state.opened = Some((url, opened.clone(), now));
        Some(opened)
    }

    /// Opens a bucket for one test.
    pub fn open(&self, url: &str) -> Result<Arc<Tier>, String> {
        self.open_with(&mut self.state.lock(), url)
    }

    /// Opens a bucket with empty caches. Requests that follow each other share connections and credentials.
    pub fn open_again(&self, url: &str) -> Result<Arc<Tier>, String> {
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
        match &self.simulated {
            Some(buckets) => Ok(Arc::clone(buckets.by_url.get(url).unwrap_or(&buckets.default))),
            None => open_bucket(url).map_err(|error| error.to_string()),
        }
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

    pub(crate) fn cached_bytes(&self) -> usize {
        let state = self.state.lock();
        let tier = state.opened.as_ref().and_then(|(_, opened, _)| opened.as_ref().ok());
        tier.map_or(0, |tier| tier.reader.cached_bytes())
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
