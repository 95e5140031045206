//! Reads remote logs by offset, by time and by epoch.
//!
//! A read never waits. It returns what the cache has, or starts a download and wakes the caller later. So
//! a fetch can return its other partitions, and the download continues for the next fetch.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use varve_budget::Owner;
use varve_protocol::messages::commit_remote_logs::ObjectId;
use varve_protocol::records::{BatchError, BatchHeader, Batches, RecordBatch};
use varve_protocol::vocabulary::{LeaderEpoch, MonotonicMs, Offset, TimestampMs, TopicIdPartition};
use varve_runtime::fair_semaphore::FairSemaphore;
use varve_runtime::memory::MemoryBudget;
use varve_runtime::{Executor, clock, spawn};
use varve_storage::{AbortedTransaction, TimestampOffset, first_record_at, max_timestamp_of};

use crate::blocks::{Block, Blocks, LogKey, Need, Progress, offsets_of};
use crate::format::{BlockEntry, Index, directory_of, from_offset};
use crate::store::{RemoteError, RemotePartition, Store};

/// The offsets that are being looked up, or whose failure waits for its reader. Further readers ask again.
const DEMANDS_MAX: usize = 4_096;
/// How long a failure waits for its reader.
const FAILURE_KEPT_MS: i64 = 30_000;
/// The blocks that a read-ahead gets with one request. Stores charge for each request, in money and in time.
const REQUEST_BLOCKS_MAX: usize = 8;
/// A window has at least this many requests, so that some run while the reader consumes another.
const WINDOW_REQUESTS_MIN: usize = 4;
/// The factor by which a window grows when its reader has had to wait.
const WINDOW_GROWTH: usize = 4;
/// How long free memory waits for readers that were woken, and may have left.
const TURN_MS_MAX: usize = 100;
/// How often a download checks whether the cache has room.
const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// The shortest time between two log lines about damaged objects.
const LOG_INTERVAL_MS: i64 = 5_000;
/// The pause before a block that seems corrupt or missing is requested for the second time.
const RECHECK_BACKOFF: Duration = Duration::from_millis(100);

/// Whole batches of a remote log.
#[derive(Debug, Default)]
pub struct RemoteRecords {
    /// They count against the budget of the reader until they are dropped.
    pub batches: Bytes,
    /// The aborted transactions that overlap the batches, by their first offset.
    pub aborted: Vec<AbortedTransaction>,
    pub next_offset: Offset,
}

/// The remote logs that one broker reads.
#[derive(Debug)]
pub struct RemoteReader {
    store: Arc<Store>,
    /// Runs the downloads.
    executor: Arc<dyn Executor>,
    /// For the records that callers hold. While it is full, reads wait.
    memory: MemoryBudget,
    /// Held for a lookup or a change, but not while records are copied.
    state: Mutex<State>,
    searches: FairSemaphore,
}

#[derive(Debug)]
struct State {
    blocks: Blocks,
    demands: BTreeSet<(LogKey, Offset)>,
    /// The demands that wait for room in the cache, by their start. So one that needed a lookup overtakes later ones.
    /// Invariant: the first one is notified, or checks for room.
    queue: BTreeMap<(MonotonicMs, LogKey, Offset), Arc<Notify>>,
    failures: BTreeMap<(LogKey, Offset), (RemoteError, MonotonicMs)>,
    /// Invariant: each log waits in the `shortage`, or has a running demand or download, whose end wakes them.
    wakers: BTreeMap<LogKey, Vec<Waker>>,
    /// Invariant: while it exists, a task gives turns.
    shortage: Option<Shortage>,
    logged_at: Option<MonotonicMs>,
}

/// While readers wait for memory, each log reads once in a round. Otherwise a client with many connections, or one that
/// has just freed memory, would take it all.
#[derive(Debug, Default)]
struct Shortage {
    waiting: BTreeSet<LogKey>,
    /// Their readers were woken, and have not come yet.
    called: BTreeSet<LogKey>,
    /// They have read in this round.
    served: BTreeSet<LogKey>,
}

impl RemoteReader {
    #[must_use]
    pub fn new(store: Arc<Store>, executor: Arc<dyn Executor>, memory: MemoryBudget) -> Self {
        let (demands, queue, failures, wakers) = Default::default();
        let state = State {
            blocks: Blocks::new(store.limits.cache_bytes_max),
            demands,
            queue,
            failures,
            wakers,
            shortage: None,
            logged_at: None,
        };
        let searches = FairSemaphore::new(store.limits.searches_max);
        Self { store, executor, memory, state: Mutex::new(state), searches }
    }

    /// Runs the requests to the bucket.
    #[must_use]
    pub fn executor(&self) -> &dyn Executor {
        &*self.executor
    }

    /// The downloads that have failed after their readers have left.
    #[must_use]
    pub fn unclaimed_failures(&self) -> Vec<(TopicIdPartition, Offset)> {
        let now = clock::monotonic();
        let state = self.state.lock();
        let recent = state.failures.iter().filter(|(_, (_, at))| now - *at < FAILURE_KEPT_MS);
        recent.map(|(((name, _), offset), _)| (*name, *offset)).collect()
    }

    #[must_use]
    pub fn cached_bytes(&self) -> usize {
        self.state.lock().blocks.bytes()
    }

    /// The size that one response should have. It shrinks while clients hold earlier ones, so that all get a turn.
    #[must_use]
    pub fn response_bytes_max(&self) -> usize {
        usize::try_from(self.free_bytes() / 4).unwrap_or(usize::MAX)
    }

    fn free_bytes(&self) -> u64 {
        self.memory.bytes_max().saturating_sub(self.memory.held_bytes())
    }

    /// Returns the batch with the first offset and later ones that start within `offsets`, up to `bytes_max`.
    /// With `at_least_one`, the first batch may be larger. The pointer must contain the first offset.
    ///
    /// # Errors
    /// A failed download, once. The next call starts another.
    pub fn poll_read(
        self: &Arc<Self>,
        at: &RemotePartition,
        offsets: Range<Offset>,
        bytes_max: usize,
        at_least_one: bool,
        waker: &Waker,
    ) -> Poll<Result<RemoteRecords, RemoteError>> {
        let log = key_of(at);
        let now = clock::monotonic();
        let mut state = self.state.lock();
        let is_served = state.shortage.as_mut().is_some_and(|shortage| {
            shortage.called.remove(&log);
            shortage.served.contains(&log)
        });
        if is_served || self.free_bytes() == 0 {
            self.wait_for_memory(&mut state, log, waker);
            return Poll::Pending;
        }
        let mut read = RemoteRecords { next_offset: offsets.start, ..Default::default() };
        let mut parts = Vec::new();
        let mut size = 0;
        let mut ahead = None;
        let mut is_found = false;
        while let Some(slot) = state.blocks.find(log, read.next_offset)
            && let Some(block) = slot.block.clone()
        {
            let room = bytes_max.saturating_sub(size);
            let position = if slot.cursor.0 <= read.next_offset { slot.cursor.1 } else { 0 };
            let (part, end) = cut(
                &block.bytes,
                position,
                read.next_offset..offsets.end,
                room,
                at_least_one && size == 0,
            );
            is_found = true;
            slot.used_at = now;
            if part.is_empty() {
                break;
            }
            let overlaps = |transaction: &&AbortedTransaction| {
                transaction.first_offset < end && transaction.last_offset >= read.next_offset
            };
            read.aborted.extend(block.aborted.iter().filter(overlaps));
            size += part.len();
            read.next_offset = end;
            slot.cursor = (end, part.end);
            parts.push((block.bytes.slice(part), block.bytes.len() as u64));
            let progress = if end < slot.end { Progress::Begun } else { Progress::Finished };
            if std::mem::replace(&mut slot.progress, progress) < progress
                && progress == Progress::Finished
            {
                let window =
                    if slot.is_awaited { WINDOW_GROWTH * slot.window } else { slot.window };
                ahead = Some((end, window.min(self.store.limits.read_ahead_blocks_max)));
            }
            if progress == Progress::Begun {
                break;
            }
        }
        if !is_found {
            return self
                .demand(&mut state, at, offsets.start, waker)
                .map_or(Poll::Pending, |error| Poll::Ready(Err(error)));
        }
        if let Some(shortage) = state.shortage.as_mut().filter(|_| size > 0) {
            shortage.served.insert(log);
        }
        // A slice saves a copy, but keeps its whole slot in memory. So it needs enough free memory.
        let shared =
            parts.first().filter(|(_, kept)| parts.len() == 1 && *kept <= self.free_bytes() / 3);
        let permit = self.memory.hold(shared.map_or(size as u64, |(_, kept)| *kept));
        drop(state);
        if let Some((from, window)) = ahead {
            self.executor
                .spawn("read-ahead", Box::pin(Arc::clone(self).read_ahead(*at, from, window)));
        }
        let copy =
            || Bytes::from(parts.iter().map(|part| &part.0[..]).collect::<Vec<_>>().concat());
        let batches = permit.with_bytes(shared.map_or_else(copy, |part| part.0.clone()));
        read.aborted.sort_unstable_by_key(|transaction| {
            (transaction.first_offset, transaction.last_offset)
        });
        read.aborted.dedup();
        Poll::Ready(Ok(RemoteRecords { batches, ..read }))
    }

    /// Like [`Self::poll_read`], but waits, and returns at least one batch.
    ///
    /// # Errors
    /// A failed download.
    pub async fn read(
        self: &Arc<Self>,
        at: &RemotePartition,
        from: Offset,
        bytes_max: usize,
    ) -> Result<RemoteRecords, RemoteError> {
        loop {
            let polled = std::future::poll_fn(|context| {
                self.poll_read(at, from..at.log.end, bytes_max, true, context.waker())
            });
            // Nobody wakes a reader beyond the limit of demands.
            if let Ok(read) = tokio::time::timeout(Duration::from_secs(1), polled).await {
                return read;
            }
        }
    }

    /// Starts the download for an offset, unless it runs already or has failed.
    fn demand(
        self: &Arc<Self>,
        state: &mut State,
        at: &RemotePartition,
        offset: Offset,
        waker: &Waker,
    ) -> Option<RemoteError> {
        let log = key_of(at);
        let now = clock::monotonic();
        state.failures.retain(|_, (_, at)| now - *at < FAILURE_KEPT_MS);
        if let Some((error, _)) = state.failures.remove(&(log, offset)) {
            return Some(error);
        }
        if let Some(slot) = state.blocks.find(log, offset) {
            slot.is_awaited = true;
        } else if !state.demands.contains(&(log, offset)) {
            if state.demands.len() + state.failures.len() >= DEMANDS_MAX {
                return None;
            }
            state.demands.insert((log, offset));
            self.executor.spawn("remote read", Box::pin(Arc::clone(self).meet_demand(*at, offset)));
        }
        state.add_waker(log, waker);
        None
    }

    fn wait_for_memory(self: &Arc<Self>, state: &mut State, log: LogKey, waker: &Waker) {
        if state.shortage.is_none() {
            self.executor.spawn("remote read", Box::pin(Arc::clone(self).give_turns()));
        }
        state.shortage.get_or_insert_default().waiting.insert(log);
        state.add_waker(log, waker);
    }

    /// Wakes the logs whose turn it is, until the shortage ends. The listener closes slow connections while this waits
    /// for their memory.
    async fn give_turns(self: Arc<Self>) {
        loop {
            self.memory.room().await;
            let called = {
                let shortage = &mut self.state.lock().shortage;
                let Some(called) = shortage.as_mut().and_then(Shortage::call_next) else {
                    *shortage = None;
                    return;
                };
                called
            };
            called.into_iter().for_each(|log| wake(self.state.lock(), log));
            for _ in 0..TURN_MS_MAX {
                tokio::time::sleep(Duration::from_millis(1)).await;
                if self
                    .state
                    .lock()
                    .shortage
                    .as_ref()
                    .is_none_or(|shortage| shortage.called.is_empty())
                {
                    break;
                }
            }
        }
    }

    async fn meet_demand(self: Arc<Self>, at: RemotePartition, offset: Offset) {
        let mut result = self.download_demanded(&at, offset).await;
        // Clients give up after CORRUPT_MESSAGE, and the damage may have happened on the way.
        if result.as_ref().is_err_and(RemoteError::is_damage) {
            tokio::time::sleep(RECHECK_BACKOFF).await;
            result = self.download_demanded(&at, offset).await;
        }
        let log = key_of(&at);
        let mut state = self.state.lock();
        state.demands.remove(&(log, offset));
        if let Err(error) = result {
            self.store.metrics.damaged_reads.add(error.is_damage().into());
            if error.is_damage()
                && state.logged_at.is_none_or(|at| clock::monotonic() - at >= LOG_INTERVAL_MS)
            {
                state.logged_at = Some(clock::monotonic());
                tracing::error!(partition = %at.name, %offset, %error, "failed to read records from the bucket");
            }
            state.failures.insert((log, offset), (error, clock::monotonic()));
        }
        wake(state, log);
    }

    async fn download_demanded(
        &self,
        at: &RemotePartition,
        offset: Offset,
    ) -> Result<(), RemoteError> {
        let log = key_of(at);
        let demanded_at = clock::monotonic();
        let segment = self.store.segments_from(at, offset).await?[0];
        let index = self.store.index(&at.name, &segment).await?;
        let lacks = || {
            RemoteError::corrupt(&directory_of(&at.name), format!("no block has offset {offset}"))
        };
        let entries = index.blocks_from(offset).get(..1).ok_or_else(lacks)?;
        let place = (demanded_at, log, offset);
        let turn = Arc::new(Notify::new());
        self.state.lock().queue.insert(place, Arc::clone(&turn));
        loop {
            if self.state.lock().queue.keys().next() != Some(&place) {
                turn.notified().await;
                continue;
            }
            {
                let State { blocks, queue, .. } = &mut *self.state.lock();
                let is_cached = blocks.find(log, offset).is_some();
                if is_cached || blocks.reserve(log, entries, Need::Demand, 1, clock::monotonic()) {
                    queue.remove(&place);
                    queue.values().next().inspect(|next| next.notify_one());
                    if is_cached {
                        return Ok(());
                    }
                    break;
                }
            }
            tokio::time::sleep(ROOM_CHECK_INTERVAL).await;
        }
        self.download(at, segment.id, &index, entries).await
    }

    /// Starts the downloads of the next `window` blocks. After an error, the reader demands them itself.
    async fn read_ahead(self: Arc<Self>, at: RemotePartition, mut from: Offset, window: usize) {
        let log = key_of(&at);
        let mut count = 0;
        while count < window && at.log.contains(from) {
            if let Some(slot) = self.state.lock().blocks.find(log, from) {
                from = slot.end;
                count += slot.block_count;
                slot.window = slot.window.max(window);
                continue;
            }
            let Ok(segments) = self.store.segments_from(&at, from).await else { return };
            let Ok(index) = self.store.index(&at.name, &segments[0]).await else { return };
            let State { blocks, queue, .. } = &mut *self.state.lock();
            if blocks.find(log, from).is_some() {
                continue;
            }
            let wanted = window.div_ceil(WINDOW_REQUESTS_MIN).min(REQUEST_BLOCKS_MAX);
            let entries = index.blocks_from(from).iter().take(wanted).copied();
            let entries: Vec<_> =
                entries.take_while(|entry| blocks.find(log, entry.start).is_none()).collect();
            if entries.is_empty()
                || !queue.is_empty()
                || !blocks.reserve(log, &entries, Need::Ahead, window, clock::monotonic())
            {
                return;
            }
            if let Some(next) = segments.get(1).copied()
                && entries[0] == index.blocks[0]
                && entries.len() < index.blocks.len()
            {
                // Otherwise the window would shrink by a round trip at the end of each segment.
                let store = Arc::clone(&self.store);
                self.executor.spawn(
                    "read-ahead",
                    Box::pin(async move { drop(store.index(&at.name, &next).await) }),
                );
            }
            let reader = Arc::clone(&self);
            let id = segments[0].id;
            let download = async move { drop(reader.download(&at, id, &index, &entries).await) };
            self.executor.spawn("read-ahead", Box::pin(download));
        }
    }

    /// Fills or frees the reserved slot of adjacent blocks.
    async fn download(
        &self,
        at: &RemotePartition,
        segment: ObjectId,
        index: &Index,
        entries: &[BlockEntry],
    ) -> Result<(), RemoteError> {
        let result = self.store.blocks(&at.name, segment, entries).await;
        let offsets = offsets_of(entries);
        let overlapping = index.aborted.iter().filter(|transaction| {
            transaction.first_offset < offsets.end && transaction.marker_offset >= offsets.start
        });
        let aborted = overlapping.map(|transaction| AbortedTransaction {
            producer_id: transaction.producer_id,
            first_offset: transaction.first_offset,
            last_offset: transaction.marker_offset,
        });
        let log = key_of(at);
        let mut state = self.state.lock();
        let block = result.clone().ok().map(|bytes| Block { bytes, aborted: aborted.collect() });
        state.blocks.finish(log, entries, block, clock::monotonic());
        wake(state, log);
        result.map(drop)
    }

    /// The first remote record whose timestamp is `timestamp` or later.
    ///
    /// # Errors
    /// If an object cannot be read.
    pub async fn offset_for_timestamp(
        self: &Arc<Self>,
        at: &RemotePartition,
        timestamp: TimestampMs,
        owner: &Owner,
    ) -> Result<Option<TimestampOffset>, RemoteError> {
        let manifest = self.store.manifest(at).await?;
        let mut from = at.log.log_start;
        loop {
            // Each step skips what has only earlier records: pages, then segments, then blocks.
            let mut extents = from_offset(&manifest.pages, from)
                .iter()
                .chain(from_offset(&manifest.segments, from));
            let Some(extent) = extents.find(|extent| extent.max_timestamp >= timestamp) else {
                return Ok(None);
            };
            from = from.max(extent.start);
            let segments = self.store.segments_from(at, from).await?;
            let Some(segment) = segments.iter().find(|segment| segment.max_timestamp >= timestamp)
            else {
                from = extent.end;
                continue;
            };
            let index = self.store.index(&at.name, segment).await?;
            for block in
                index.blocks_from(from).iter().filter(|block| block.max_timestamp >= timestamp)
            {
                let log = at.log;
                let search = move |batches: &[RecordBatch]| {
                    let late =
                        batches.iter().filter(|batch| batch.header().max_timestamp >= timestamp);
                    late.map(|batch| first_record_at(batch, timestamp, log.log_start, log.end.0))
                        .find_map(Result::transpose)
                        .transpose()
                };
                if let Some(found) = self.search_block(at, block, owner, search).await? {
                    return Ok(Some(found));
                }
            }
            from = segment.end;
        }
    }

    /// The latest timestamp of a remote record.
    ///
    /// # Errors
    /// If an object cannot be read.
    pub async fn max_timestamp(
        self: &Arc<Self>,
        at: &RemotePartition,
        owner: &Owner,
    ) -> Result<Option<TimestampMs>, RemoteError> {
        if !at.log.has_records() {
            return Ok(None);
        }
        // The first page, segment and block can have deleted records, so only their parts count.
        let manifest = self.store.manifest(at).await?;
        let start = at.log.log_start;
        let segments = self.store.segments_from(at, start).await?;
        let index = self.store.index(&at.name, &segments[0]).await?;
        let Some((block, blocks)) = index.blocks_from(start).split_first() else {
            return Ok(None);
        };
        let end = at.log.end;
        let search = move |batches: &[RecordBatch]| {
            batches
                .iter()
                .try_fold(None, |max, batch| Ok(max_timestamp_of(batch, start..end)?.max(max)))
        };
        let of_block = self.search_block(at, block, owner, search).await?;
        let extents = manifest
            .pages
            .iter()
            .chain(&manifest.segments)
            .chain(&segments)
            .filter(|extent| extent.start > start);
        let all = of_block
            .into_iter()
            .chain(blocks.iter().map(|block| block.max_timestamp))
            .chain(extents.map(|extent| extent.max_timestamp));
        Ok(all.max().filter(|timestamp| timestamp.0 > i64::MIN))
    }

    /// Calls `search` with the batches of a block that are not deleted.
    async fn search_block<T: Send + 'static>(
        self: &Arc<Self>,
        at: &RemotePartition,
        block: &BlockEntry,
        owner: &Owner,
        search: impl FnOnce(&[RecordBatch]) -> Result<T, BatchError> + Send + 'static,
    ) -> Result<T, RemoteError> {
        let turn = self.searches.acquire(owner).await;
        let size = usize::try_from(block.size_bytes).unwrap_or(usize::MAX);
        let read = self.read(at, block.start.max(at.log.log_start), size).await?;
        // Decompression takes long, and this thread also runs the uploads.
        let found = spawn::blocking(move || {
            let _turn = turn;
            search(&Batches::new(read.batches).collect::<Result<Vec<_>, _>>()?)
        });
        found
            .await
            .map_err(|error| RemoteError::corrupt(&directory_of(&at.name), error.to_string()))
    }

    /// The largest epoch of a remote batch that is at most `epoch`, and where the next one starts, if that
    /// is in the bucket. For an epoch before all others, it is that epoch and the start of the log.
    ///
    /// # Errors
    /// If the manifest cannot be read.
    pub async fn end_of_epoch(
        &self,
        at: &RemotePartition,
        epoch: LeaderEpoch,
    ) -> Result<(LeaderEpoch, Option<Offset>), RemoteError> {
        let epochs = &self.store.manifest(at).await?.epochs;
        let live = &epochs
            [epochs.partition_point(|entry| entry.start <= at.log.log_start).saturating_sub(1)..];
        let (until, later) = live.split_at(live.partition_point(|entry| entry.epoch <= epoch));
        Ok((
            until.last().map_or(epoch, |entry| entry.epoch),
            later.first().map(|entry| entry.start.max(at.log.log_start)),
        ))
    }
}

impl Shortage {
    /// The waiting logs that may read now. `None` if no log waits.
    fn call_next(&mut self) -> Option<BTreeSet<LogKey>> {
        if self.waiting.is_subset(&self.served) {
            self.served.clear();
        }
        self.called = self.waiting.extract_if(.., |log| !self.served.contains(log)).collect();
        (!self.called.is_empty()).then(|| self.called.clone())
    }
}

impl State {
    fn add_waker(&mut self, log: LogKey, waker: &Waker) {
        let wakers = self.wakers.entry(log).or_default();
        if !wakers.iter().any(|other| other.will_wake(waker)) {
            wakers.push(waker.clone());
        }
    }
}

fn key_of(at: &RemotePartition) -> LogKey {
    (at.name, at.leader_epoch)
}

fn wake(mut state: parking_lot::MutexGuard<'_, State>, log: LogKey) {
    let wakers = state.wakers.remove(&log);
    drop(state);
    wakers.into_iter().flatten().for_each(Waker::wake);
}

/// The positions of the batches that overlap `offsets` and fit into `room`, and the offset after them. The search
/// starts at the batch at `position`.
fn cut(
    block: &[u8],
    position: usize,
    offsets: Range<Offset>,
    room: usize,
    at_least_one: bool,
) -> (Range<usize>, Offset) {
    let mut taken = position..position;
    let mut end = offsets.start;
    while let Some(header) = block.get(taken.end..).and_then(|rest| BatchHeader::parse(rest).ok()) {
        let next = taken.end + header.size();
        let fits = next - taken.start <= room || (at_least_one && taken.is_empty());
        if header.next_offset() <= offsets.start {
            taken = next..next;
        } else if fits
            && header.base_offset < offsets.end
            && offsets.start < offsets.end
            && next <= block.len()
        {
            taken.end = next;
            end = header.next_offset();
        } else {
            break;
        }
    }
    (taken, end)
}
