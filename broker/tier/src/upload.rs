//! Adds records to a remote log, and chooses what retention removes from it.
//!
//! A remote segment is a range of offsets, not a copy of a file. Replicas roll their files at different
//! offsets, so copies would overlap after a failover.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};
use futures_util::future::try_join_all;
use varve_protocol::messages::commit_remote_logs::{ObjectId, RemoteKind, RemoteLog};
use varve_protocol::records::{BatchError, BatchHeader, Batches, patch_producer};
use varve_protocol::vocabulary::{Offset, ProducerId, TimestampMs, TopicIdPartition};
use varve_runtime::random;
use varve_storage::{AbortedTransaction, Disk, LogReader, ProducerHistory, ReadError};

use crate::backups::OwnerError;
use crate::bucket::PutMode;
use crate::copy::BucketCopy;
use crate::download::{CHECKS_MAX, decode_producers, empty_batch, without_batches_before};
use crate::format::{
    AbortedEntry, BlockEntry, EpochStart, Extent, Index, MANIFEST, Manifest, OpenTransaction, PAGE,
    SEGMENT, Sealed, from_offset, object_path,
};
use crate::merge::MergeLimits;
use crate::store::{RemoteError, RemotePartition, Store, TierLimits};
use crate::transfers::TransferMemory;

/// The corrupt offsets that one segment stands for.
const SKIPPED_MAX: usize = 100_000;
/// Marks the producer IDs in a restored topic. No producer has such an ID.
const RESTORED_PRODUCER: i64 = 1 << 62;

/// A segment in memory, before its upload.
#[derive(Debug)]
pub struct NewSegment {
    pub(crate) batches: Bytes,
    pub(crate) extent: Extent,
    pub(crate) index: Index,
    epochs: Vec<EpochStart>,
    /// For each transactional producer in it: the transaction that is open at its end.
    open: BTreeMap<ProducerId, Option<OpenTransaction>>,
    producers: ProducerHistory,
}

impl NewSegment {
    /// Reads and verifies the first batches of a range, which must end at or below the last stable offset.
    /// `None` if the range has no whole batch. Waits for the disk.
    ///
    /// # Errors
    /// Those of the reader. A log that starts later by now gives [`ReadError::OutOfRange`].
    pub fn read<D: Disk>(
        reader: &LogReader<D>,
        offsets: std::ops::Range<Offset>,
        limits: &TierLimits,
        now: TimestampMs,
    ) -> Result<Option<Self>, ReadError> {
        reader.read_consistently(|| Self::read_once(reader, offsets.clone(), limits, now))
    }

    fn read_once<D: Disk>(
        reader: &LogReader<D>,
        offsets: std::ops::Range<Offset>,
        limits: &TierLimits,
        now: TimestampMs,
    ) -> Result<Option<Self>, ReadError> {
        let mut parts = Vec::new();
        let mut size = 0;
        let mut end = offsets.start;
        while end < offsets.end && size < limits.segment_bytes_max {
            let read =
                match reader.read(end, limits.segment_bytes_max - size, offsets.end, size == 0) {
                    // The next segment begins with the error.
                    Err(ReadError::Corrupt(_)) if size > 0 => break,
                    read => read?,
                };
            if read.len == 0 {
                break;
            }
            size += read.len;
            end = read.next_offset;
            parts.push(read);
        }
        let mut batches = BytesMut::zeroed(size);
        let mut rest = &mut batches[..];
        for read in parts {
            let (part, later) = rest.split_at_mut(read.len);
            read.copy_into(part)
                .map_err(|source| ReadError::Io { partition: reader.partition(), source })?;
            rest = later;
        }
        let aborted = reader.aborted_transactions(offsets.start, end)?;
        // The log forgets aborted transactions below its start.
        let log_start = reader.log_start();
        if log_start > offsets.start {
            return Err(ReadError::OutOfRange {
                offset: offsets.start,
                log_start,
                log_end: reader.log_end(),
            });
        }
        let built =
            Self::build(batches.freeze(), offsets.start, &aborted, limits.block_bytes_max, now);
        built.map_err(|source| ReadError::Batch { offset: offsets.start, source })
    }

    /// A segment without records, for the corrupt ones at the start of a range. `None` if the first one is
    /// readable, or if the log may list an abort marker among them: without that marker, consumers would hide its
    /// producer's later records. Waits for the disk.
    #[must_use]
    pub fn skip<D: Disk>(
        reader: &LogReader<D>,
        offsets: std::ops::Range<Offset>,
        now: TimestampMs,
    ) -> Option<Self> {
        // The size in a corrupt header is not reliable, so each offset is tried.
        let is_corrupt = |offset: &i64| {
            matches!(reader.read(Offset(*offset), 0, offsets.end, true), Err(ReadError::Corrupt(_)))
        };
        let last = Offset(
            (offsets.start.0..offsets.end.0).take(SKIPPED_MAX).take_while(is_corrupt).last()?,
        );
        if reader.lists_abort_marker(offsets.start..last + 1).ok()? {
            return None;
        }
        let batch = empty_batch(last + 1, reader.epoch_at(last)?);
        Self::build(batch, offsets.start, &[], usize::MAX, now).expect("the batch is new")
    }

    /// A segment of batches from `start` on. `aborted` has the aborted transactions that overlap them.
    /// `None` without batches.
    ///
    /// # Errors
    /// If a batch is corrupt. They are another copy than the one that a reader has checked.
    pub fn build(
        batches: Bytes,
        start: Offset,
        aborted: &[AbortedTransaction],
        block_bytes_max: usize,
        now: TimestampMs,
    ) -> Result<Option<Self>, BatchError> {
        let mut extent =
            Extent { start, end: start, newest: TimestampMs(i64::MIN), ..Extent::default() };
        let mut blocks = Vec::<BlockEntry>::new();
        let mut epochs = Vec::new();
        let mut open = BTreeMap::new();
        let mut producers = ProducerHistory::default();
        for batch in Batches::new(batches.clone()) {
            let batch = batch?;
            batch.check_crc()?;
            let header = batch.header();
            let size = batch.bytes().len() as u64;
            if blocks.last().is_none_or(|block| block.size_bytes + size > block_bytes_max as u64) {
                blocks.push(BlockEntry {
                    start: extent.end,
                    position: extent.size_bytes,
                    ..BlockEntry::default()
                });
            }
            add_epoch(
                &mut epochs,
                EpochStart { epoch: header.partition_leader_epoch, start: extent.end },
            );
            producers.apply(header, batch.bytes(), now);
            if header.attributes.is_transactional() {
                let producer_id = header.producer_id;
                let producer_epoch = header.producer_epoch;
                let transaction = OpenTransaction { producer_id, producer_epoch, is_commit: true };
                open.insert(producer_id, (!header.attributes.is_control()).then_some(transaction));
            }
            let block = blocks.last_mut().expect("one was just added");
            block.end = header.next_offset();
            block.size_bytes += size;
            block.crc =
                crc32c::crc32c_append(block.crc.cast_unsigned(), batch.bytes()).cast_signed();
            if header.record_count > 0 {
                block.max_timestamp = block.max_timestamp.max(header.max_timestamp);
            }
            extent.end = block.end;
            extent.size_bytes += size;
            extent.max_timestamp = extent.max_timestamp.max(block.max_timestamp);
            extent.newest = extent.newest.max(if header.max_timestamp.0 < 0 {
                now
            } else {
                header.max_timestamp
            });
        }
        for abort in aborted.iter().filter(|transaction| {
            transaction.first_offset < extent.end && extent.end <= transaction.last_offset
        }) {
            if let Some(Some(transaction)) = open.get_mut(&abort.producer_id) {
                transaction.is_commit = false;
            }
        }
        let entry = |transaction: &AbortedTransaction| AbortedEntry {
            producer_id: transaction.producer_id,
            first_offset: transaction.first_offset,
            marker_offset: transaction.last_offset,
        };
        let index =
            Index { blocks, aborted: aborted.iter().map(entry).collect(), ..Index::default() };
        Ok((!batches.is_empty()).then_some(Self {
            batches,
            extent,
            index,
            epochs,
            open,
            producers,
        }))
    }

    #[must_use]
    pub fn end(&self) -> Offset {
        self.extent.end
    }
}

fn add_epoch(epochs: &mut Vec<EpochStart>, next: EpochStart) {
    if epochs.last().is_none_or(|last| last.epoch < next.epoch) {
        epochs.push(next);
    }
}

/// What a topic keeps in both tiers together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// A segment expires if its time is before this.
    pub oldest: Option<TimestampMs>,
    /// `retention.bytes`, without the records that wait for their upload.
    pub remote_bytes_max: Option<u64>,
}

impl Retention {
    /// Whether the first segment of a remote log of this size is removed.
    #[must_use]
    pub fn removes(&self, first: &Extent, size_bytes: u64) -> bool {
        self.oldest.is_some_and(|oldest| first.newest < oldest)
            || self
                .remote_bytes_max
                .is_some_and(|kept| size_bytes.saturating_sub(first.size_bytes) >= kept)
    }
}

/// A remote log after retention.
#[derive(Clone, Copy, Debug)]
pub struct RetentionPlan {
    /// The pointer to commit, with its exact size.
    pub log: RemoteLog,
    /// The oldest segment that stays. `None` if there is none, or if it is in the next page.
    pub first: Option<Extent>,
}

impl Store {
    /// Applies retention to at most one page. That only moves the start, and writes nothing.
    ///
    /// # Errors
    /// If the manifest or the first page cannot be read.
    pub async fn plan_retention(
        &self,
        at: &RemotePartition,
        retention: Retention,
    ) -> Result<RetentionPlan, RemoteError> {
        let mut log = at.log;
        if !log.has_records() {
            return Ok(RetentionPlan { log, first: None });
        }
        let manifest = self.manifest(at).await?;
        let oldest = self.segments_from(at, log.log_start).await?;
        let listed_end = oldest.last().map_or(log.end, |segment| segment.end);
        let later = [&manifest.pages, &manifest.segments]
            .into_iter()
            .flat_map(|extents| from_offset(extents, listed_end));
        log.size_bytes = oldest.iter().chain(later).map(|extent| extent.size_bytes).sum();
        for first in oldest {
            if !retention.removes(&first, log.size_bytes) {
                return Ok(RetentionPlan { log, first: Some(first) });
            }
            log = RemoteLog { size_bytes: log.size_bytes - first.size_bytes, ..log }
                .starting_at(first.end);
        }
        Ok(RetentionPlan { log, first: None })
    }

    /// Begins an upload that adds segments to the end of a remote log.
    ///
    /// # Errors
    /// If the manifest cannot be read.
    pub async fn continue_log(&self, at: &RemotePartition) -> Result<Upload<'_>, RemoteError> {
        let start = at.log.log_start;
        let old = self.manifest(at).await?;
        let first_epoch =
            old.epochs.partition_point(|epoch| epoch.start <= start).saturating_sub(1);
        let next = Manifest {
            pages: from_offset(&old.pages, start).to_vec(),
            segments: from_offset(&old.segments, start).to_vec(),
            epochs: old.epochs[first_epoch..].to_vec(),
            open: old.open.clone(),
            cleaned_end: old.cleaned_end,
            ..Manifest::default()
        };
        let producers = decode_producers(at, &old)?;
        let RemotePartition { name, log, .. } = *at;
        Ok(Upload {
            store: self,
            name,
            log,
            start: log.end,
            continues_exact: log.is_exact(),
            next,
            producers,
            written: Vec::new(),
        })
    }

    /// Begins an upload that replaces all segments, from the start of the pointer on. Replacing only some could
    /// drop a tombstone, and keep the value that it has deleted.
    #[must_use]
    pub fn replace_log(&self, at: &RemotePartition, now: TimestampMs) -> Upload<'_> {
        let replaced_at = now.max(TimestampMs(at.log.replaced_at.0.saturating_add(1)));
        let RemoteLog { manifest, lost_start, lost_end, .. } = at.log;
        let empty = RemoteLog { manifest, ..RemoteLog::default() };
        // The controller clears the lost range only if the commit names it.
        let log =
            RemoteLog { replaced_at, lost_start, lost_end, ..empty.starting_at(at.log.log_start) };
        let (next, producers) = Default::default();
        let start = log.end;
        Upload {
            store: self,
            name: at.name,
            log,
            start,
            continues_exact: false,
            next,
            producers,
            written: Vec::new(),
        }
    }

    /// Begins an upload that replaces the first lost segment and all later ones. The log must not be compacted. The
    /// upload must reach the present end, because it keeps the transactions that are open there.
    ///
    /// # Errors
    /// If the manifest or the page of that segment cannot be read.
    pub async fn replace_lost(
        &self,
        at: &RemotePartition,
        now: TimestampMs,
    ) -> Result<Upload<'_>, RemoteError> {
        let Upload { mut next, producers, .. } = self.continue_log(at).await?;
        let lost = at.log.lost().start;
        if let Some(page) = from_offset(&next.pages, lost).first() {
            let page = self.page(&at.name, page).await?;
            next.segments = from_offset(&page.segments, at.log.log_start).to_vec();
        }
        next.pages.retain(|page| page.end <= lost);
        next.segments.retain(|segment| segment.end <= lost);
        let mut upload = self.replace_log(at, now);
        for kept in next.pages.iter().chain(&next.segments) {
            upload.log.end = kept.end;
            upload.log.size_bytes += kept.size_bytes;
        }
        next.epochs.retain(|epoch| epoch.start < upload.log.end);
        Ok(Upload { start: upload.log.end, next, producers, ..upload })
    }
}

impl BucketCopy<'_> {
    /// Copies the records of `at` to the new partition `name`, and returns its pointer. The batches get other
    /// producer IDs: their producers may still run, and the new log would take their first batches for duplicates.
    ///
    /// # Errors
    /// If an object is missing or corrupt, or a request fails, several times.
    pub async fn copy_log(
        self,
        at: RemotePartition,
        name: TopicIdPartition,
        now: TimestampMs,
    ) -> Result<RemoteLog, OwnerError> {
        let Self { from, to, memory, copied_bytes } = self;
        let empty = RemoteLog::default().starting_at(at.log.log_start);
        if !at.log.has_records() {
            return Ok(empty);
        }
        let manifest = from.retry(|| from.manifest(&at)).await?;
        let mut upload = to.replace_log(&RemotePartition { name, log: empty, ..at }, now);
        if at.log.is_copy() {
            upload.mark_as_copy(manifest.cleaned_end);
        }
        while upload.end() < at.log.end {
            let extents = from.next_segments(&at, upload.end()).await?;
            let bytes: u64 = extents.iter().map(|extent| extent.size_bytes).sum();
            // The objects, and their changed copies.
            let _memory = memory.take(2 * bytes).await;
            let reads = extents.iter().map(|extent| from.read_for_copy(&at, extent, now));
            upload.add(try_join_all(reads.collect::<Vec<_>>()).await?).await?;
            upload.producers = ProducerHistory::default();
            copied_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        let renamed = |open: &OpenTransaction| OpenTransaction {
            producer_id: restored_producer(open.producer_id),
            ..*open
        };
        upload.next.open = manifest.open.iter().map(renamed).collect();
        upload.finish(at.log.committed_end()).await
    }
}

impl Store {
    /// A segment from the start of its pointer on, with the producer IDs of a restored topic.
    async fn read_for_copy(
        &self,
        at: &RemotePartition,
        extent: &Extent,
        now: TimestampMs,
    ) -> Result<NewSegment, RemoteError> {
        let start = extent.start.max(at.log.log_start);
        let whole = self.retry(|| self.whole_segment(&at.name, extent)).await?;
        let mut batches = without_batches_before(whole.batches, start).to_vec();
        let mut position = 0;
        while let Ok(header) = BatchHeader::parse(&batches[position..]) {
            let batch = &mut batches[position..position + header.size()];
            if header.producer_id.0 >= 0 {
                let id = restored_producer(header.producer_id);
                patch_producer(batch, id, header.producer_epoch, header.base_sequence)
                    .expect("it has a header");
            }
            position += header.size();
        }
        let renamed = |entry: &AbortedEntry| AbortedEntry {
            producer_id: restored_producer(entry.producer_id),
            ..*entry
        };
        let built = NewSegment::build(batches.into(), start, &[], self.limits.block_bytes_max, now);
        let path = || object_path(&at.name, extent.id, SEGMENT);
        let mut segment =
            built.map_err(|error| RemoteError::corrupt(&path(), error.to_string()))?.ok_or_else(
                || RemoteError::corrupt(&path(), format!("it has no batch for offset {start}")),
            )?;
        segment.index.aborted = whole.index.aborted.iter().map(renamed).collect();
        Ok(segment)
    }
}

fn restored_producer(id: ProducerId) -> ProducerId {
    ProducerId(id.0 | RESTORED_PRODUCER)
}

/// The next version of a remote log. Its objects are garbage unless its pointer is committed.
#[derive(Debug)]
pub struct Upload<'a> {
    store: &'a Store,
    name: TopicIdPartition,
    /// It has the old manifest until the end.
    log: RemoteLog,
    start: Offset,
    /// Whether the segments before `start` are an exact backup.
    continues_exact: bool,
    next: Manifest,
    producers: ProducerHistory,
    /// The paths of its objects.
    written: Vec<String>,
}

impl Upload<'_> {
    /// Where the next segment starts.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.log.end
    }

    /// Whether a transaction has records in the remote log, and its marker comes after the end.
    #[must_use]
    pub fn has_open_transactions(&self) -> bool {
        !self.next.open.is_empty()
    }

    /// Marks the upload as the copy of a compacted log. A new copy needs no tombstones or markers below `cleaned_end`.
    pub fn mark_as_copy(&mut self, cleaned_end: Offset) {
        // The older segments of a continued copy may still need them.
        if !self.log.is_copy() {
            self.next.cleaned_end = cleaned_end;
        }
        self.log = self.log.into_copy();
    }

    /// Marks the copy as a backup, after [`Self::mark_as_copy`]. `is_whole` says that the log has not compacted the
    /// added records. The backup is [exact](RemoteLog::is_exact) if that holds for all its uploads.
    pub fn mark_as_backup(&mut self, is_whole: bool) {
        let is_exact = is_whole && (self.continues_exact || self.start <= self.log.log_start);
        self.log.kind =
            RemoteKind::Backup { has_only_copies: self.log.has_only_copies(), is_exact };
    }

    /// The offset of the first added record.
    #[must_use]
    pub fn start(&self) -> Offset {
        self.start
    }

    /// The producers that the manifest gets.
    pub fn producers_mut(&mut self) -> &mut ProducerHistory {
        &mut self.producers
    }

    /// Like [`Self::add`], but a single small segment takes in its predecessors.
    ///
    /// # Errors
    /// As for [`Self::add`].
    pub async fn add_merging(
        &mut self,
        mut segments: Vec<NewSegment>,
        limits: MergeLimits,
        memory: &TransferMemory,
    ) -> Result<(), RemoteError> {
        let [new] = &mut segments[..] else { return self.add(segments).await };
        let earlier = limits.choose(&self.next.segments, &new.extent).to_vec();
        let earlier_bytes: u64 = earlier.iter().map(|extent| extent.size_bytes).sum();
        // A lost range would grow to the whole merged segment.
        let is_wanted = !earlier.is_empty() && self.log.lost().is_empty();
        // The downloads, and the merged copy of all batches.
        let bytes = 2 * earlier_bytes + new.extent.size_bytes;
        let permit = is_wanted.then(|| memory.try_take(bytes)).flatten();
        if permit.is_some() && self.store.merge(&self.name, &earlier, new).await {
            self.next.segments.truncate(self.next.segments.len() - earlier.len());
            self.log.end = earlier[0].start;
            self.log.size_bytes = self.log.size_bytes.saturating_sub(earlier_bytes);
        }
        self.add(segments).await
    }

    /// Writes segments in parallel.
    ///
    /// # Errors
    /// If a request fails several times. The upload must not continue then.
    ///
    /// # Panics
    /// Unless the segments continue the remote log without a gap.
    pub async fn add(&mut self, segments: Vec<NewSegment>) -> Result<(), RemoteError> {
        let mut objects = Vec::new();
        for NewSegment { batches, extent, index, epochs, open, producers } in segments {
            assert_eq!(extent.start, self.log.end, "remote segments have no gap and no overlap");
            let id = self.new_id();
            let next = &mut self.next;
            let index = Index { id, ..index }.seal();
            next.segments.push(Extent { id, index_bytes: index.len() as u64, ..extent });
            epochs.into_iter().for_each(|epoch| add_epoch(&mut next.epochs, epoch));
            next.open.retain(|transaction| !open.contains_key(&transaction.producer_id));
            next.open.extend(open.into_values().flatten());
            objects.push((object_path(&self.name, id, SEGMENT), vec![batches, index]));
            self.producers.merge(&producers);
            self.log.end = extent.end;
            self.log.size_bytes += extent.size_bytes;
        }
        let page_entries = self.store.limits.page_entries;
        while self.next.segments.len() >= page_entries {
            let segments = self.next.segments.drain(..page_entries).collect();
            let page = Manifest { id: self.new_id(), segments, ..Manifest::default() };
            self.next.pages.push(summarize(&page));
            objects.push((object_path(&self.name, page.id, PAGE), vec![page.seal()]));
        }
        self.written.extend(objects.iter().map(|(path, _)| path.clone()));
        let store = self.store;
        let put = |path: String, parts: Vec<Bytes>| async move {
            store.upload_rate.take(parts[0].len() as u64).await;
            store.retry(|| store.put(&path, parts.clone(), PutMode::Overwrite)).await
        };
        let requests: Vec<_> = objects.into_iter().map(|(path, parts)| put(path, parts)).collect();
        try_join_all(requests).await.map(drop)
    }

    /// Writes the manifest, and returns the pointer to commit. The partition has committed records up to
    /// `high_watermark`.
    ///
    /// # Errors
    /// If a request fails several times, or if the objects are not in the same place as the backups.
    pub async fn finish(mut self, high_watermark: Offset) -> Result<RemoteLog, OwnerError> {
        self.next.id = self.new_id();
        let Self { store, name, log, mut next, producers, mut written, .. } = self;
        if !log.is_copy() || log.is_exact() {
            next.producers = producers.encode(&name).into();
        }
        let path = object_path(&name, next.id, MANIFEST);
        let sealed = next.seal();
        store.retry(|| store.put(&path, vec![sealed.clone()], PutMode::Overwrite)).await?;
        written.push(path);
        // A missing mount accepts objects too. The first check fails while it is missing, the second after its return.
        store.check_not_empty().await?;
        for paths in written.chunks(CHECKS_MAX) {
            try_join_all(paths.iter().map(|path| store.retry(|| store.check_exists(path)))).await?;
        }
        // A count that is too high would make a leader set committed records aside.
        let room = usize::try_from(high_watermark.0 - log.end.0).unwrap_or(0);
        let marker_count = i32::try_from(next.open.len().min(room)).unwrap_or(i32::MAX);
        let end_epoch = next.epochs.last().map(|latest| latest.epoch).filter(|epoch| epoch.0 >= 0);
        let log = if log.is_copy() { log } else { log.into_tier() };
        Ok(RemoteLog {
            manifest: store.keep_manifest(&name, next).id,
            end_epoch,
            marker_count,
            ..log
        })
    }

    fn new_id(&self) -> ObjectId {
        ObjectId { version: self.log.manifest.version + 1, nonce: random::number() }
    }
}

pub(crate) fn summarize(page: &Manifest) -> Extent {
    let add = |all: Extent, extent: &Extent| Extent {
        end: extent.end,
        size_bytes: all.size_bytes + extent.size_bytes,
        max_timestamp: all.max_timestamp.max(extent.max_timestamp),
        newest: all.newest.max(extent.newest),
        ..all
    };
    page.segments[1..].iter().fold(Extent { id: page.id, index_bytes: 0, ..page.segments[0] }, add)
}
