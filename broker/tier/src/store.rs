//! Reads and writes the objects of a bucket. Every request has a deadline, and everything that is read is
//! verified.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use varve_protocol::backoff::{Backoff, Jitter};
use varve_protocol::messages::commit_remote_logs::{ObjectId, RemoteCommit, RemoteLog};
use varve_protocol::vocabulary::{LeaderEpoch, MonotonicMs, Offset, TopicIdPartition};
use varve_runtime::metrics::Counter;
use varve_runtime::{clock, random};
use varve_sabotage::{self as sabotage, Sabotage};

use crate::bucket::{Bucket, BucketError, BucketFuture, OBJECT_BYTES_MAX, PutMode};
use crate::format::{
    BACKUPS, BlockEntry, Extent, Index, MANIFEST, Manifest, PAGE, SEGMENT, Sealed, from_offset,
    object_path,
};
use crate::ownership::Owner;
use crate::rate::Rate;

/// The manifests, pages and indexes that are downloaded at once. With fewer than the cache has blocks, partitions
/// that need a lookup would fall behind the others.
const LOOKUPS_MAX: usize = 256;
/// A request gets more time for each of its bytes, as if it ran at this rate.
const BYTES_PER_SECOND_MIN: u64 = 512 << 10;
/// How often the deadline of a request of unknown size doubles, once after each timeout.
const DOUBLINGS_MAX: u32 = 4;
const SLOW_PATHS_MAX: usize = 10_000;
/// After any error. A missing mount, for example, looks like damage.
const ATTEMPTS_MIN: u32 = 3;
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// How long a request is repeated while the store asks for fewer requests. A job then reports that, and continues.
const THROTTLED_TIME_MAX: Duration = Duration::from_secs(8);
/// The same for [`Store::patient`], after any error that may pass.
const PATIENCE: Duration = Duration::from_mins(3);
/// The memory of a cached list without its entries, and of one entry.
const LIST_BYTES: usize = 256;
const ENTRY_BYTES: usize = 64;
/// A broker allows one search in each tier for this much of its memory for downloads.
const BYTES_PER_SEARCH: usize = 32 << 20;

/// The sizes and times of tiering. A simulator makes them tiny.
#[derive(Clone, Copy, Debug)]
pub struct TierLimits {
    /// A segment or a block is larger only if it has a single batch.
    pub segment_bytes_max: usize,
    pub block_bytes_max: usize,
    /// The segments in a page.
    pub page_entries: usize,
    /// The memory for segments that are being uploaded.
    pub upload_bytes_max: usize,
    /// The memory for downloaded blocks.
    pub cache_bytes_max: usize,
    /// The memory for manifests, pages and indexes.
    pub list_bytes_max: usize,
    pub read_ahead_blocks_max: usize,
    /// The searches by time and builds of dead letters that decompress a batch at once, in each tier.
    pub searches_max: usize,
    /// The deadline of a small request.
    pub request_timeout: Duration,
    pub backups_kept: usize,
    /// How often the controller renews its mark in the bucket.
    pub mark_interval: Duration,
}

impl TierLimits {
    /// The defaults, with `bytes_max` of memory for uploads, and as much again for downloads.
    #[must_use]
    pub fn within(bytes_max: usize) -> Self {
        let default = Self::default();
        let list_bytes_max = bytes_max / 8;
        let cache_bytes_max = bytes_max - list_bytes_max;
        let cached_blocks = cache_bytes_max / default.block_bytes_max;
        Self {
            segment_bytes_max: default.segment_bytes_max.min(bytes_max / 2),
            upload_bytes_max: bytes_max,
            cache_bytes_max,
            list_bytes_max,
            read_ahead_blocks_max: default.read_ahead_blocks_max.min(cached_blocks / 2),
            searches_max: (bytes_max / BYTES_PER_SEARCH).clamp(2, default.searches_max),
            ..default
        }
    }
}

impl Default for TierLimits {
    fn default() -> Self {
        Self {
            segment_bytes_max: 32 << 20,
            block_bytes_max: 1 << 20,
            page_entries: 1_024,
            upload_bytes_max: 128 << 20,
            cache_bytes_max: 112 << 20,
            list_bytes_max: 16 << 20,
            read_ahead_blocks_max: 48,
            searches_max: 4,
            request_timeout: Duration::from_secs(20),
            backups_kept: 12,
            mark_interval: Duration::from_secs(10),
        }
    }
}

/// The requests of one broker.
#[derive(Debug, Default)]
pub struct TierMetrics {
    /// By [`Self::OPERATIONS`].
    pub requests: [Counter; 4],
    pub failures: [Counter; 4],
    pub uploaded_bytes: Counter,
    pub downloaded_bytes: Counter,
    /// Reads that have found an object corrupt or missing.
    pub damaged_reads: Counter,
}

impl TierMetrics {
    pub const OPERATIONS: [&str; 4] = ["put", "get", "list", "delete"];
}

#[derive(Clone, Copy)]
enum Operation {
    Put,
    Get,
    List,
    Delete,
}

/// The bytes that a request transfers. They determine its deadline.
#[derive(Clone, Copy)]
enum Size {
    Known(u64),
    /// It may be far larger, so the next request for the path gets more time after a timeout.
    Estimated(u64),
}

/// Why an object was not read or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemoteError {
    #[error("failed to {operation} {path} in the bucket: {source}")]
    Request { operation: &'static str, path: String, source: BucketError },
    #[error("object {path} in the bucket is corrupt: {reason}")]
    Corrupt { path: String, reason: String },
    /// It is no damage, so nothing skips or retires the backup.
    #[error(
        "backup {0} is from an earlier release, and needs a migration; run varve storage migrate --bucket URL, \
         with the URL of this bucket"
    )]
    NeedsMigration(u64),
    #[error("cluster {0} has taken the bucket over, so this cluster deletes nothing in it")]
    TakenOver(String),
}

impl RemoteError {
    #[must_use]
    pub fn is(&self, error: &BucketError) -> bool {
        matches!(self, Self::Request { source, .. } if source == error)
    }

    /// Whether the object is corrupt or missing, so that a retry is unlikely to help.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Corrupt { .. }) || self.is(&BucketError::NotFound)
    }

    /// Whether the same request may succeed later.
    #[must_use]
    pub fn may_pass(&self) -> bool {
        use BucketError::{Failed, Throttled, TimedOut};
        matches!(self, Self::Request { source: Failed(_) | Throttled(_) | TimedOut, .. })
    }

    fn unstable(path: &str) -> Self {
        let source = BucketError::Failed("two downloads returned different bytes".to_owned());
        Self::Request { operation: "get", path: path.to_owned(), source }
    }

    pub(crate) fn corrupt(path: &str, reason: impl Into<String>) -> Self {
        Self::Corrupt { path: path.to_owned(), reason: reason.into() }
    }
}

/// A partition, and its pointer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemotePartition {
    pub name: TopicIdPartition,
    /// Within one leader epoch, the record at an offset never changes.
    pub leader_epoch: LeaderEpoch,
    pub log: RemoteLog,
}

impl RemotePartition {
    /// The commit that moves the pointer to `log`, in this leader epoch.
    #[must_use]
    pub fn commit(&self, log: RemoteLog) -> RemoteCommit {
        RemoteCommit {
            topic_id: self.name.topic_id,
            partition: self.name.partition,
            leader_epoch: self.leader_epoch,
            log,
            lacks_former_records: false,
        }
    }
}

/// The objects of one bucket.
#[derive(Debug)]
pub struct Store {
    pub(crate) bucket: Arc<dyn Bucket>,
    pub(crate) limits: TierLimits,
    pub(crate) metrics: Arc<TierMetrics>,
    pub upload_rate: Arc<Rate>,
    pub download_rate: Arc<Rate>,
    is_patient: bool,
    /// Held for a lookup or an insertion.
    lists: Mutex<Lists>,
    pub(crate) lookups: Semaphore,
    /// Each running write holds a clone.
    writes: Arc<()>,
    /// How often the deadline for a path has doubled. Held for a lookup or an insertion.
    slow_paths: Mutex<BTreeMap<String, u32>>,
    /// By [`Operation`]: when the last request has ended, if that was a timeout. Held for one entry.
    timeouts: Mutex<[Option<MonotonicMs>; 4]>,
    /// The newest backup in the last listing.
    pub(crate) seen_backup: Mutex<Option<u64>>,
    pub(crate) owner: Owner,
    /// Whether [`Bucket::keeps_deleted`] rests on a response.
    pub(crate) has_deleted: AtomicBool,
}

/// Manifests, pages and indexes. The oldest ones are evicted first.
#[derive(Debug, Default)]
struct Lists {
    by_id: BTreeMap<(TopicIdPartition, ObjectId), List>,
    order: VecDeque<(TopicIdPartition, ObjectId, usize)>,
    bytes: usize,
}

#[derive(Clone, Debug)]
enum List {
    Manifest(Arc<Manifest>),
    Index(Arc<Index>),
}

impl Store {
    #[must_use]
    pub fn new(bucket: Arc<dyn Bucket>, limits: TierLimits, metrics: Arc<TierMetrics>) -> Self {
        Self {
            bucket,
            limits,
            metrics,
            upload_rate: Arc::default(),
            download_rate: Arc::default(),
            is_patient: false,
            lists: Mutex::default(),
            lookups: Semaphore::new(LOOKUPS_MAX),
            writes: Arc::default(),
            slow_paths: Mutex::default(),
            timeouts: Mutex::default(),
            seen_backup: Mutex::default(),
            owner: Owner::default(),
            has_deleted: AtomicBool::new(false),
        }
    }

    /// The same bucket and rates, for long work that nobody repeats after a failure.
    #[must_use]
    pub fn patient(&self) -> Self {
        Self {
            upload_rate: Arc::clone(&self.upload_rate),
            download_rate: Arc::clone(&self.download_rate),
            is_patient: true,
            ..Self::new(Arc::clone(&self.bucket), self.limits, Arc::clone(&self.metrics))
        }
    }

    /// Repeats a request that fails, with exponential backoff.
    pub(crate) async fn retry<T, F: Future<Output = Result<T, RemoteError>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T, RemoteError> {
        let mut backoff = RETRY_BACKOFF;
        let mut failing_since = None;
        loop {
            let error = match request().await {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            let since = *failing_since.get_or_insert_with(clock::now);
            if backoff.failures() + 1 >= ATTEMPTS_MIN
                && clock::since(since) >= self.patience(&error)
            {
                return Err(error);
            }
            let jitter = match error.may_pass() {
                true => Jitter(random::number() as f64 / u64::MAX as f64),
                false => Jitter::NONE,
            };
            tokio::time::sleep(backoff.next(jitter)).await;
        }
    }

    fn patience(&self, error: &RemoteError) -> Duration {
        match error {
            _ if self.is_patient && error.may_pass() => PATIENCE,
            RemoteError::Request { source: BucketError::Throttled(_), .. } => THROTTLED_TIME_MAX,
            _ => Duration::ZERO,
        }
    }

    pub(crate) async fn put(
        &self,
        path: &str,
        parts: Vec<Bytes>,
        mode: PutMode,
    ) -> Result<(), RemoteError> {
        let size: u64 = parts.iter().map(|part| part.len() as u64).sum();
        let request = match size > OBJECT_BYTES_MAX {
            true => Box::pin(std::future::ready(Err(BucketError::TooLarge(size)))),
            false => self.bucket.put(path, parts, mode),
        };
        // The running writes share one link.
        let write = Arc::clone(&self.writes);
        let write_count = Arc::strong_count(&write) as u64 - 1;
        let shared = Size::Known((size * write_count).min(OBJECT_BYTES_MAX));
        self.request(Operation::Put, path, shared, request).await?;
        self.metrics.uploaded_bytes.add(size);
        Ok(())
    }

    pub(crate) async fn get(
        &self,
        path: &str,
        range: Option<Range<u64>>,
    ) -> Result<Bytes, RemoteError> {
        let size = match &range {
            Some(range) => Size::Known(range.end - range.start),
            None if path.starts_with(BACKUPS) => Size::Estimated(0),
            // Manifests and pages have a limited number of segments.
            None => Size::Known(0),
        };
        let result = self.request(Operation::Get, path, size, self.bucket.get(path, range)).await;
        let bytes = result.map_err(|error| match error {
            RemoteError::Request { source: source @ BucketError::TooLarge(_), .. } => {
                RemoteError::corrupt(path, source.to_string())
            }
            error => error,
        })?;
        self.metrics.downloaded_bytes.add(bytes.len() as u64);
        Ok(bytes)
    }

    /// The first bytes of an object, where no checksum covers them.
    pub(crate) async fn get_twice(&self, path: &str, size: u64) -> Result<Bytes, RemoteError> {
        let bytes = self.get(path, Some(0..size)).await?;
        if bytes == self.get(path, Some(0..size)).await? {
            return Ok(bytes);
        }
        Err(RemoteError::unstable(path))
    }

    pub(crate) async fn check_exists(&self, path: &str) -> Result<(), RemoteError> {
        self.get(path, Some(0..1)).await.map(drop)
    }

    /// `expected` is about the number of names.
    pub(crate) async fn list(
        &self,
        directory: &str,
        expected: usize,
    ) -> Result<Vec<String>, RemoteError> {
        let bytes = expected as u64 * 1_024;
        // At most the backups of a day are kept, but garbage has no limit.
        let size = if directory == BACKUPS { Size::Known(bytes) } else { Size::Estimated(bytes) };
        let names =
            self.request(Operation::List, directory, size, self.bucket.list(directory)).await?;
        self.slow_paths.lock().remove(directory);
        Ok(names)
    }

    pub(crate) async fn delete(&self, path: &str) -> Result<(), RemoteError> {
        self.request(Operation::Delete, path, Size::Known(0), self.bucket.delete(path)).await?;
        self.has_deleted.store(true, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) async fn delete_unfinished(&self, directory: &str) -> Result<(), RemoteError> {
        let request = self.bucket.delete_unfinished(directory);
        self.request(Operation::Delete, directory, Size::Known(0), request).await
    }

    /// An operation whose last request has timed out, so recently that its retry may still wait.
    #[must_use]
    pub fn silent_operation(&self) -> Option<&'static str> {
        let age_ms_max = self.limits.request_timeout.as_millis() as i64 * 5 / 4;
        let now = clock::monotonic();
        let is_recent = |at: MonotonicMs| now - at <= age_ms_max;
        let index = self.timeouts.lock().iter().position(|at| at.is_some_and(is_recent))?;
        Some(TierMetrics::OPERATIONS[index])
    }

    async fn request<T>(
        &self,
        kind: Operation,
        path: &str,
        size: Size,
        request: BucketFuture<'_, T>,
    ) -> Result<T, RemoteError> {
        let (bytes, doublings) = match size {
            Size::Known(bytes) => (bytes, 0),
            Size::Estimated(bytes) => {
                (bytes, self.slow_paths.lock().get(path).copied().unwrap_or(0))
            }
        };
        let usual = self.limits.request_timeout + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        let timeout = usual * 2_u32.pow(doublings);
        self.metrics.requests[kind as usize].increment();
        let result =
            tokio::time::timeout(timeout, request).await.unwrap_or(Err(BucketError::TimedOut));
        let is_timeout = matches!(result, Err(BucketError::TimedOut));
        self.timeouts.lock()[kind as usize] = is_timeout.then(clock::monotonic);
        if matches!(size, Size::Estimated(_)) && is_timeout {
            self.double_deadline(path, doublings);
        }
        result.map_err(|source| {
            self.metrics.failures[kind as usize].add((source != BucketError::Exists).into());
            let operation = TierMetrics::OPERATIONS[kind as usize];
            RemoteError::Request { operation, path: path.to_owned(), source }
        })
    }

    fn double_deadline(&self, path: &str, doublings: u32) {
        let mut slow_paths = self.slow_paths.lock();
        if slow_paths.len() >= SLOW_PATHS_MAX {
            slow_paths.clear();
        }
        slow_paths.insert(path.to_owned(), (doublings + 1).min(DOUBLINGS_MAX));
    }

    /// The manifest of a pointer. It is empty if the pointer has no records.
    pub(crate) async fn manifest(
        &self,
        at: &RemotePartition,
    ) -> Result<Arc<Manifest>, RemoteError> {
        match at.log.has_records() {
            true => self.load_manifest(&at.name, at.log.manifest, MANIFEST).await,
            false => Ok(Arc::default()),
        }
    }

    pub(crate) async fn page(
        &self,
        name: &TopicIdPartition,
        page: &Extent,
    ) -> Result<Arc<Manifest>, RemoteError> {
        self.load_manifest(name, page.id, PAGE).await
    }

    pub(crate) async fn load_manifest(
        &self,
        name: &TopicIdPartition,
        id: ObjectId,
        kind: &str,
    ) -> Result<Arc<Manifest>, RemoteError> {
        if let Some(List::Manifest(known)) = self.cached(name, id) {
            return Ok(known);
        }
        let path = object_path(name, id, kind);
        let manifest: Manifest = self.look_up(&path, None).await?;
        if manifest.id != id {
            return Err(RemoteError::corrupt(&path, "it belongs to another name"));
        }
        let ranges = || manifest.pages.iter().chain(&manifest.segments);
        if let Some((_, next)) =
            ranges().zip(ranges().skip(1)).find(|(range, next)| range.end != next.start)
        {
            let reason = format!("it has a gap or an overlap at offset {}", next.start);
            return Err(RemoteError::corrupt(&path, reason));
        }
        Ok(self.keep_manifest(name, manifest))
    }

    pub(crate) async fn index(
        &self,
        name: &TopicIdPartition,
        segment: &Extent,
    ) -> Result<Arc<Index>, RemoteError> {
        if let Some(List::Index(known)) = self.cached(name, segment.id) {
            return Ok(known);
        }
        let index = Arc::new(self.download_index(name, segment).await?);
        self.keep(
            name,
            index.id,
            index.blocks.len() + index.aborted.len(),
            List::Index(Arc::clone(&index)),
        );
        Ok(index)
    }

    pub(crate) async fn download_index(
        &self,
        name: &TopicIdPartition,
        segment: &Extent,
    ) -> Result<Index, RemoteError> {
        let path = object_path(name, segment.id, SEGMENT);
        let range = segment.size_bytes..segment.size_bytes + segment.index_bytes;
        let index: Index = self.look_up(&path, Some(range)).await?;
        if index.id != segment.id {
            return Err(RemoteError::corrupt(&path, "it belongs to another name"));
        }
        Ok(index)
    }

    /// Does not use the cache.
    pub(crate) async fn look_up<T: Sealed>(
        &self,
        path: &str,
        range: Option<Range<u64>>,
    ) -> Result<T, RemoteError> {
        let _turn = self.lookups.acquire().await;
        download_verified(path, || self.get(path, range.clone()), T::open).await
    }

    /// Downloads adjacent blocks with one request, and verifies each.
    pub(crate) async fn blocks(
        &self,
        name: &TopicIdPartition,
        segment: ObjectId,
        blocks: &[BlockEntry],
    ) -> Result<Bytes, RemoteError> {
        let path = object_path(name, segment, SEGMENT);
        let start = blocks[0].position;
        let size: u64 = blocks.iter().map(|block| block.size_bytes).sum();
        let download = || async {
            self.download_rate.take(size).await;
            self.get(&path, Some(start..start + size)).await
        };
        download_verified(&path, download, |bytes| verify_blocks(bytes, blocks)).await
    }

    /// The segments from the one with `offset` on, up to the end of its page or of the manifest.
    pub(crate) async fn segments_from(
        &self,
        at: &RemotePartition,
        offset: Offset,
    ) -> Result<Vec<Extent>, RemoteError> {
        let mut list = self.manifest(at).await?;
        if let Some(page) = from_offset(&list.pages, offset).first().copied() {
            list = self.page(&at.name, &page).await?;
        }
        let segments = from_offset(&list.segments, offset);
        match segments.first() {
            Some(first) if first.start <= offset => Ok(segments.to_vec()),
            _ => Err(RemoteError::corrupt(
                &object_path(&at.name, at.log.manifest, MANIFEST),
                format!("it has no segment for offset {offset}"),
            )),
        }
    }

    /// The manifest of a pointer and its pages, with their paths, as far as the cache has them.
    #[must_use]
    pub fn cached_manifests(
        &self,
        name: &TopicIdPartition,
        log: &RemoteLog,
    ) -> Vec<(String, Arc<Manifest>)> {
        let cached = |id, kind| match self.cached(name, id)? {
            List::Manifest(manifest) => Some((object_path(name, id, kind), manifest)),
            List::Index(_) => None,
        };
        let Some(manifest) = cached(log.manifest, MANIFEST) else { return Vec::new() };
        let pages = from_offset(&manifest.1.pages, log.log_start).iter();
        pages.filter_map(|page| cached(page.id, PAGE)).chain([manifest.clone()]).collect()
    }

    /// Writes one of [`Self::cached_manifests`] again if it is missing or corrupt, and returns whether it was. An
    /// object never changes, so several brokers can do this at once.
    ///
    /// # Errors
    /// If a request fails several times.
    pub async fn put_back(&self, path: &str, manifest: &Manifest) -> Result<bool, RemoteError> {
        match self.retry(|| self.look_up::<Manifest>(path, None)).await {
            Ok(found) if found.id == manifest.id => return Ok(false),
            Err(error) if !error.is_damage() => return Err(error),
            _ => self.retry(|| self.put(path, vec![manifest.seal()], PutMode::Overwrite)).await?,
        }
        Ok(true)
    }

    fn cached(&self, name: &TopicIdPartition, id: ObjectId) -> Option<List> {
        self.lists.lock().by_id.get(&(*name, id)).cloned()
    }

    pub(crate) fn keep_manifest(
        &self,
        name: &TopicIdPartition,
        manifest: Manifest,
    ) -> Arc<Manifest> {
        let manifest_id = manifest.id;
        let entries = manifest.pages.len()
            + manifest.segments.len()
            + manifest.epochs.len()
            + manifest.open.len()
            + manifest.producers.len().div_ceil(ENTRY_BYTES);
        let manifest = Arc::new(manifest);
        self.keep(name, manifest_id, entries, List::Manifest(Arc::clone(&manifest)));
        manifest
    }

    fn keep(&self, name: &TopicIdPartition, id: ObjectId, entries: usize, list: List) {
        let lists = &mut *self.lists.lock();
        let bytes = LIST_BYTES + entries * ENTRY_BYTES;
        if lists.by_id.insert((*name, id), list).is_none() {
            lists.order.push_back((*name, id, bytes));
            lists.bytes += bytes;
        }
        while lists.bytes > self.limits.list_bytes_max
            && let Some((name, id, bytes)) = lists.order.pop_front()
        {
            lists.by_id.remove(&(name, id));
            lists.bytes -= bytes;
        }
    }
}

/// Downloads bytes and verifies them. An object never changes, so it is corrupt only if two downloads
/// return the same wrong bytes. If they differ, the request has failed.
pub(crate) async fn download_verified<T, F: Future<Output = Result<Bytes, RemoteError>>>(
    path: &str,
    download: impl Fn() -> F,
    verify: impl Fn(&Bytes) -> Result<T, String>,
) -> Result<T, RemoteError> {
    let mut previous = None;
    for _ in 0..2 {
        let bytes = download().await?;
        let reason = match verify(&bytes) {
            Ok(verified) => return Ok(verified),
            Err(reason) => reason,
        };
        // The caller has reserved memory for only one copy.
        let fingerprint = (bytes.len(), crc32c::crc32c(&bytes));
        if previous.replace(fingerprint) == Some(fingerprint) {
            return Err(RemoteError::corrupt(path, reason));
        }
    }
    Err(RemoteError::unstable(path))
}

pub(crate) fn verify_blocks(bytes: &Bytes, blocks: &[BlockEntry]) -> Result<Bytes, String> {
    let mut rest = &bytes[..];
    for block in blocks {
        let part = usize::try_from(block.size_bytes).ok().and_then(|size| rest.split_off(..size));
        if part.map(crc32c::crc32c) != Some(block.crc.cast_unsigned())
            && !sabotage::is_on(Sabotage::TrustBlocks)
        {
            let start = block.start;
            let end = block.end;
            return Err(format!("wrong checksum for the offsets from {start} to before {end}"));
        }
    }
    match rest.len() {
        0 => Ok(bytes.clone()),
        _ => Err("the store returned another range".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::backup_path;

    /// Regression: two faulty transfers of an intact object stopped a consumer with `CORRUPT_MESSAGE`.
    #[tokio::test]
    async fn an_object_is_corrupt_only_if_the_same_wrong_bytes_arrive_twice() {
        let intact = Manifest::default().seal();
        let short = intact.slice(..5);
        let zeroed = Bytes::from(vec![0; 5]);
        for (responses, is_damage) in [
            (vec![&intact], None),
            (vec![&short, &intact], None),
            (vec![&short, &zeroed], Some(false)),
            (vec![&short, &short], Some(true)),
        ] {
            let responses = Mutex::new(responses.into_iter().cloned());
            let download = || std::future::ready(Ok(responses.lock().next().unwrap()));
            let result = download_verified("object", download, Manifest::open).await;
            assert_eq!(result.err().as_ref().map(RemoteError::is_damage), is_damage);
        }
    }

    /// Regression: a backup that was too large to read stopped all later backups, and the restore of earlier ones.
    #[tokio::test]
    async fn an_object_that_is_too_large_is_not_written_and_counts_as_corrupt() {
        let directory = tempfile::tempdir().unwrap();
        let path = backup_path(1);
        let bucket = crate::open_bucket(&format!("file://{}", directory.path().display())).unwrap();
        let store = Store::new(bucket, TierLimits::default(), Arc::default());
        let parts = vec![Bytes::from(vec![0; 1 << 20]); 257];
        let refused = store.put(&path, parts, PutMode::Create).await.unwrap_err();
        assert!(refused.is(&BucketError::TooLarge(257 << 20)) && !refused.is_damage());
        store.put(&path, vec![Bytes::new()], PutMode::Create).await.unwrap();
        let file = std::fs::File::create(directory.path().join(&path)).unwrap();
        file.set_len(OBJECT_BYTES_MAX + 1).unwrap();
        assert!(store.backup(1).await.unwrap_err().is_damage());
    }

    /// Each request takes a minute.
    #[derive(Debug)]
    struct SlowBucket;

    fn after_a_minute<T: Default + Send + 'static>() -> BucketFuture<'static, T> {
        Box::pin(async {
            tokio::time::sleep(Duration::from_secs(60)).await;
            Ok(T::default())
        })
    }

    impl Bucket for SlowBucket {
        fn put<'a>(&'a self, _: &'a str, _: Vec<Bytes>, _: PutMode) -> BucketFuture<'a, ()> {
            after_a_minute()
        }

        fn get<'a>(&'a self, _: &'a str, _: Option<Range<u64>>) -> BucketFuture<'a, Bytes> {
            after_a_minute()
        }

        fn list<'a>(&'a self, _: &'a str) -> BucketFuture<'a, Vec<String>> {
            after_a_minute()
        }

        fn delete<'a>(&'a self, _: &'a str) -> BucketFuture<'a, ()> {
            after_a_minute()
        }
    }

    /// Regression: a large backup, a long listing and parallel uploads timed out in every attempt.
    #[tokio::test(start_paused = true)]
    async fn large_transfers_get_enough_time() {
        let store = Store::new(Arc::new(SlowBucket), TierLimits::default(), Arc::default());
        let path = backup_path(1);
        store.retry(|| store.get(&path, None)).await.unwrap();
        store.retry(|| store.list("garbage", 0)).await.unwrap();
        let part = Bytes::from(vec![0; 16 << 20]);
        let upload = || store.put("segment", vec![part.clone()], PutMode::Overwrite);
        let (first, second) = tokio::join!(store.retry(upload), store.retry(upload));
        assert!(first.is_ok() && second.is_ok());
    }

    /// Regression: the smallest broker decompressed eight stored batches at once.
    #[test]
    fn a_small_broker_runs_fewer_searches() {
        let count = |mib: usize| TierLimits::within(mib << 20).searches_max;
        assert_eq!([14, 64, 128].map(count), [2, 2, 4]);
    }
}
