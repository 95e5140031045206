//! Appends batches: checks them, assigns offsets, writes them to the active segment, and publishes
//! them to readers.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use varve_protocol::records::{
    BatchHeader, EndTransactionMarker, HEADER_BYTES, TimestampType, ValidatedBatch,
};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs};

use super::{ActiveSegment, AppendError, Log, NextCommit, PendingBatches, RolledSegment};
use crate::config::LogConfig;
use crate::disk::{AppendOrigin, Disk, DiskFile, is_full};
use crate::format::scan::{ScannedBatch, headers_crc_append};
use crate::format::segment_header::{HEADER_PAGE_BYTES, JUMP_POSITION, Seal, written_ms};
use crate::producers::{
    SequenceError, SequenceOutcome, TransactionCheck, TransactionError, marker_in,
};
use crate::sabotage::{self, Sabotage};

/// Space is allocated in multiples of this.
const BLOCK_BYTES: u64 = 4096;

/// The result of an append. The batch is not durable yet: see `LogShard::finish_commit`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appended {
    /// Offset of the first record.
    pub base_offset: Offset,
    /// Offset of the last record.
    pub last_offset: Offset,
    /// The timestamp of all records, if the topic uses `LogAppendTime`.
    pub log_append_time: Option<TimestampMs>,
    /// The first offset of the log.
    pub log_start: Offset,
    /// The batch was appended earlier, and these are its offsets. It is durable once the log's
    /// durable end is past them.
    pub duplicate: bool,
}

/// A batch with its final offsets and leader epoch.
struct StampedBatch {
    head: [u8; HEADER_BYTES],
    header: BatchHeader,
    log_append_time: Option<TimestampMs>,
}

impl<D: Disk> Log<D> {
    /// Appends a batch. Readers see it at once. It is durable after the next commit.
    pub(crate) fn append(
        &mut self,
        batch: &ValidatedBatch,
        leader_epoch: LeaderEpoch,
        (origin, transaction): (AppendOrigin, Option<TransactionCheck>),
        now: TimestampMs,
    ) -> Result<Appended, AppendError> {
        self.context.disk().latch().check()?;
        let config = Arc::clone(self.config().ok_or(AppendError::NotConfigured)?);
        let log_start = self.log_start();
        let is_space_low = self.context.disk().space_guard().refuses(origin);
        let marker = marker_in(&batch.header, &batch.bytes);
        if origin != AppendOrigin::Follower {
            let outcome = self.producers.validate(&batch.header, transaction);
            // The limits may have changed since the first attempt. A producer that is told that
            // its batch was not written would write the records again.
            if !matches!(outcome, Ok(SequenceOutcome::Duplicate(_))) {
                check_limits(batch, &config, origin, now)?;
            }
            match outcome {
                Ok(SequenceOutcome::Append) => {}
                Ok(SequenceOutcome::Duplicate(first)) => {
                    return Ok(Appended {
                        base_offset: Offset(first.base_offset),
                        last_offset: Offset(first.last_offset),
                        log_append_time: append_time(&config, TimestampMs(first.timestamp)),
                        log_start,
                        duplicate: true,
                    });
                }
                Err(SequenceError::OutOfOrder { expected, found }) => {
                    return Err(AppendError::OutOfOrderSequence { expected, found });
                }
                Err(SequenceError::Reused) => {
                    return Err(AppendError::UnknownProducer { found: batch.header.base_sequence });
                }
                Err(SequenceError::OldEpoch { current, found }) => {
                    return Err(AppendError::InvalidProducerEpoch { current, found });
                }
            }
            self.check_transaction(&batch.header, marker, (origin, transaction))?;
            if self.producers.lacks_first_batch(&batch.header, self.log_end()) {
                return Err(AppendError::UnknownProducer { found: batch.header.base_sequence });
            }
        }
        // Checked after the sequences, because a duplicate needs no space.
        if is_space_low {
            return Err(AppendError::SpaceLow);
        }
        if origin != AppendOrigin::Follower {
            self.limit_cleaned_end()?;
        }
        let stamped = self.stamp(batch, &config, (leader_epoch, origin), now)?;
        self.write((batch, marker), &stamped, &config, now)?;
        let header = &stamped.header;
        Ok(Appended {
            base_offset: header.base_offset,
            last_offset: header.last_offset(),
            log_append_time: stamped.log_append_time,
            log_start,
            duplicate: false,
        })
    }

    fn check_transaction(
        &self,
        header: &BatchHeader,
        marker: Option<EndTransactionMarker>,
        (origin, transaction): (AppendOrigin, Option<TransactionCheck>),
    ) -> Result<(), TransactionError> {
        match (origin, marker) {
            (AppendOrigin::Leader, _) => self.producers.check_records(header, transaction),
            (AppendOrigin::Coordinator, Some(marker)) => {
                self.producers.check_marker(header, marker, false)
            }
            (AppendOrigin::MarkerInNewEpoch, Some(marker)) => {
                self.producers.check_marker(header, marker, true)
            }
            (_, None) if transaction.is_some() => self.producers.check_records(header, transaction),
            _ => Ok(()),
        }
    }

    fn stamp(
        &self,
        batch: &ValidatedBatch,
        config: &LogConfig,
        (leader_epoch, origin): (LeaderEpoch, AppendOrigin),
        now: TimestampMs,
    ) -> Result<StampedBatch, AppendError> {
        let log_end = self.log_end();
        let (head, found, log_append_time) = if origin == AppendOrigin::Follower {
            let found = batch.header.base_offset;
            if !may_follow(&batch.header, log_end) {
                return Err(AppendError::OffsetGap { expected: log_end, found });
            }
            (batch.header.encode(), batch.header.partition_leader_epoch, None)
        } else {
            let time = append_time(config, now);
            (batch.stamped_header(log_end, leader_epoch, time), leader_epoch, time)
        };
        let latest = self.shared.epochs.read().latest();
        if let Some(latest) = latest
            && found < latest.epoch
        {
            return Err(AppendError::StaleLeaderEpoch { latest: latest.epoch, found });
        }
        let header = BatchHeader::parse(&head).expect("a stamped header is a header");
        Ok(StampedBatch { head, header, log_append_time })
    }

    fn write(
        &mut self,
        (batch, marker): (&ValidatedBatch, Option<EndTransactionMarker>),
        stamped: &StampedBatch,
        config: &LogConfig,
        now: TimestampMs,
    ) -> Result<(), AppendError> {
        let size = batch.bytes.len();
        assert!(size == stamped.header.size());
        if self.must_roll(0, &stamped.header, config, now.0) {
            self.roll(now.0)?;
        }
        let position = self.active.segment.end_position();
        let end = position + size as u64;
        self.allocate_to(end, config)?;
        let records = batch.bytes.slice(HEADER_BYTES..);
        let file = self.active.segment.file().map_err(|error| self.failed("open", &error))?;
        let noted = self.write_jumps(&file, std::iter::once(&stamped.header));
        if let Err(error) = noted.and_then(|()| file.write_at(position, &[&stamped.head, &records]))
        {
            return Err(self.undo_write(end, &error));
        }
        let scanned = ScannedBatch { position, header: stamped.header };
        self.note_appended((&scanned, marker), &stamped.head, config, now);
        let written = PendingBatches {
            segment: Arc::clone(&self.active.segment),
            position,
            next_offset: stamped.header.next_offset().0,
            head: Bytes::copy_from_slice(&stamped.head),
            records,
        };
        self.keep_for_commit(written, config);
        Ok(())
    }

    /// Writes the jump sector, if the batches that are about to be appended change it.
    pub(super) fn write_jumps<'a>(
        &mut self,
        file: &D::File,
        headers: impl Iterator<Item = &'a BatchHeader> + Clone,
    ) -> io::Result<()> {
        let (log_end, latest) = (self.log_end(), self.latest_epoch());
        let ActiveSegment { segment, jumps, headers_crc, .. } = &mut self.active;
        let (mut position, mut crc) = (segment.end_position(), *headers_crc);
        let is_current = !jumps.truncate(position) && !jumps.is_empty();
        let latest = latest.filter(|latest| is_current && latest.start_offset < log_end);
        let mut expected = latest.map(|latest| (log_end, latest.epoch));
        // Most appends have no jump, so the checksum is extended only when one is found.
        let (mut earlier, mut covered) = (headers.clone(), None);
        for (number, header) in headers.enumerate() {
            if expected != Some((header.base_offset, header.partition_leader_epoch)) {
                for earlier in earlier.by_ref().take(number - covered.unwrap_or(0)) {
                    position += earlier.size() as u64;
                    crc = headers_crc_append(crc, &earlier.encode());
                }
                jumps.push(header, position, crc);
                covered = Some(number);
            }
            expected = Some((header.next_offset(), header.partition_leader_epoch));
        }
        covered.map_or(Ok(()), |_| file.write_at(JUMP_POSITION, &[&jumps.encode()]))
    }

    /// Publishes a batch that was written to the active segment, and updates the log's state.
    pub(super) fn note_appended(
        &mut self,
        (batch, marker): (&ScannedBatch, Option<EndTransactionMarker>),
        head: &[u8; HEADER_BYTES],
        config: &LogConfig,
        now: TimestampMs,
    ) {
        let header = &batch.header;
        self.active.headers_crc = headers_crc_append(self.active.headers_crc, head);
        self.active.segment.publish(batch, self.active.headers_crc, config.index_interval_bytes);
        self.active.segment.note_written(written_ms(header, now.0));
        self.active.first_append_ms.get_or_insert(now.0);
        self.producers.begin_segment_with(batch, self.active.segment.base_offset);
        // Readers need it before the last stable offset passes the transaction.
        if let Some(aborted) = self.producers.apply(header, marker, now.0) {
            self.active.segment.note_aborted(aborted);
        }
        self.producers.bound(config.producers_max);
        let epoch = header.partition_leader_epoch;
        if self.shared.epochs.read().latest().is_none_or(|latest| latest.epoch < epoch) {
            self.shared.epochs.write().assign(epoch, header.base_offset);
        }
        self.shared.log_end.store(header.next_offset().0, Ordering::Release);
        self.is_changed = true;
        self.appended_bytes += header.size() as u64;
    }

    pub(super) fn keep_for_commit(&mut self, written: PendingBatches<D>, config: &LogConfig) {
        if self.unsynced.last().is_none_or(|last| !Arc::ptr_eq(last, &self.active.segment)) {
            self.unsynced.push(Arc::clone(&self.active.segment));
        }
        if config.write_caching && !self.has_pending() {
            // With `write.caching`, records are acknowledged from the page cache. Maintenance syncs
            // them.
            self.cached_end =
                Some((Arc::clone(&self.active.segment), self.active.segment.end_position()));
            self.shared.durable_end.store(self.log_end().0, Ordering::Release);
            return;
        }
        // Earlier records may be in the page cache only. A journal entry for this batch would be
        // durable on its own, and a power failure could leave a gap before it. So the commit syncs
        // the segments, which covers both.
        let is_ignored = sabotage::is_on(Sabotage::JournalBehindCache);
        let must_sync = self.has_unsynced_cache() && !is_ignored;
        let (mut batches, bytes) = match std::mem::replace(&mut self.next_commit, NextCommit::Empty)
        {
            NextCommit::Empty => (Vec::new(), 0),
            NextCommit::Journal { batches, bytes } => (batches, bytes),
            NextCommit::Segments => {
                self.next_commit = NextCommit::Segments;
                return;
            }
        };
        let bytes = bytes + written.len();
        self.next_commit = if must_sync || bytes > self.context.options().journal_append_bytes_max {
            NextCommit::Segments
        } else {
            batches.push(written);
            NextCommit::Journal { batches, bytes }
        };
    }

    /// Whether the next commit has something to make durable.
    pub(crate) fn has_pending(&self) -> bool {
        !matches!(self.next_commit, NextCommit::Empty)
    }

    /// Handles a failed write up to `end`, which was never published. Its partial data must not be
    /// read as a batch later.
    pub(super) fn undo_write(&mut self, end: u64, error: &io::Error) -> AppendError {
        if !is_full(error) {
            return self.failed("write", error).into();
        }
        self.active.torn_end = end;
        self.erase_torn().err().unwrap_or(AppendError::DiskFull)
    }

    /// Erases the data that a failed write has left after the segment's end. On a full disk even
    /// that can fail. The next append then tries again before it writes.
    fn erase_torn(&mut self) -> Result<(), AppendError> {
        let position = self.active.segment.end_position();
        if self.active.torn_end <= position {
            return Ok(());
        }
        let file = self.active.segment.file().map_err(|error| self.failed("open", &error))?;
        let to = file.len().unwrap_or(self.active.torn_end).min(self.active.torn_end);
        match file.erase(position, to, false) {
            Ok(()) => {
                self.active.torn_end = 0;
                Ok(())
            }
            Err(error) if is_full(&error) => Err(AppendError::DiskFull),
            Err(error) => Err(self.failed("erase", &error).into()),
        }
    }

    /// Allocates space up to `end`. The step grows with the segment: an idle partition has one or
    /// two pages, a busy one gets megabytes at once. For fast logs, maintenance allocates space
    /// ahead.
    pub(super) fn allocate_to(&mut self, end: u64, config: &LogConfig) -> Result<(), AppendError> {
        self.erase_torn()?;
        if end <= self.active.allocated {
            return Ok(());
        }
        let step_max = u64::from(self.context.allocation_step_bytes_max());
        let used = self.active.segment.size_bytes();
        let limit = u64::from(config.segment_bytes_max()) + u64::from(HEADER_PAGE_BYTES);
        let limit = limit.next_multiple_of(BLOCK_BYTES);
        let exact = end.next_multiple_of(BLOCK_BYTES);
        let ahead = (end + used.min(step_max)).next_multiple_of(BLOCK_BYTES).min(limit).max(exact);
        let guard = self.context.disk().space_guard();
        let has_room = guard.has_room_for(ahead.saturating_sub(self.active.allocated));
        let requested = if has_room { ahead } else { exact };
        let file = self.active.segment.file().map_err(|error| self.failed("open", &error))?;
        let mut allocated = file.allocate(requested).map(|()| requested);
        if allocated.as_ref().is_err_and(is_full) && requested > exact {
            allocated = file.allocate(exact).map(|()| exact);
        }
        match allocated {
            Ok(allocated) => {
                let disk = self.context.disk();
                disk.space_guard()
                    .on_allocated(disk, allocated.saturating_sub(self.active.allocated));
                self.active.allocated = allocated;
                Ok(())
            }
            Err(error) if is_full(&error) => Err(AppendError::DiskFull),
            Err(error) => Err(self.failed("allocation", &error).into()),
        }
    }

    /// Whether a batch belongs in a new segment. `unwritten` is the size of earlier batches that
    /// are about to be written to the active segment.
    pub(super) fn must_roll(
        &self,
        unwritten: u64,
        header: &BatchHeader,
        config: &LogConfig,
        now_ms: i64,
    ) -> bool {
        let used = self.active.segment.size_bytes() + unwritten;
        if used == 0 {
            return false;
        }
        let size = used + header.size() as u64;
        let is_full = size > u64::from(config.segment_bytes_max());
        let span = header.next_offset().0 - self.active.segment.base_offset;
        let is_wide = span > i64::from(i32::MAX);
        let is_old = self
            .active
            .first_append_ms
            .is_some_and(|first| now_ms.saturating_sub(first) >= config.segment_ms);
        let is_index_full =
            self.active.segment.index_bytes() >= config.segment_index_bytes as usize;
        let is_unsafe = self.active.segment.may_hide_appends(self.log_start().0);
        is_full
            || is_wide
            || is_old
            || is_index_full
            || is_unsafe
            || self.producers.is_aborted_full()
    }

    /// Closes the active segment, and starts the next one at the log end.
    pub(crate) fn roll(&mut self, now_ms: i64) -> Result<(), AppendError> {
        let base_offset = self.log_end().0;
        let path = self.segment_path(base_offset);
        let created = self.create_segment(base_offset, now_ms, &path, self.is_reset);
        let (file, allocated) = match created {
            Ok(created) => created,
            Err(error) if is_full(&error) => return Err(AppendError::DiskFull),
            Err(error) => return Err(self.failed("new segment", &error).into()),
        };
        let old = Arc::clone(&self.active.segment);
        old.seal();
        old.set_first_append_ms(self.active.first_append_ms);
        // Before there is a next segment: it tells readers whether they need that one too.
        old.set_transactions(self.producers.segment_transactions());
        self.rolled.push(RolledSegment {
            seal: self.seal_of_active(),
            snapshot: self.producers.snapshot(&self.shared.tp, base_offset, self.generation),
            segment: old,
            is_truncated: false,
        });
        self.begin_segment(file, base_offset);
        self.active.allocated = allocated;
        self.is_changed = true;
        Ok(())
    }

    /// Like [`Self::roll`], for a segment that is closed in order to be deleted. On a full disk,
    /// the new segment uses the reserve.
    pub(crate) fn roll_to_delete(&mut self, now_ms: i64) -> Result<(), AppendError> {
        loop {
            let held_before = self.context.disk().space_guard().reserve_bytes();
            let rolled = self.roll(now_ms);
            let disk = self.context.disk();
            let is_full = rolled == Err(AppendError::DiskFull);
            if !is_full || !disk.space_guard().release_part(disk, held_before) {
                return rolled;
            }
        }
    }

    pub(super) fn seal_of_active(&self) -> Seal {
        let (end_position, next_offset) = self.active.segment.end();
        Seal {
            end_position,
            next_offset,
            max_timestamp: self.active.segment.max_timestamp(),
            first_append_ms: self.active.first_append_ms,
            headers_crc: self.active.headers_crc,
            newest_ms: self.active.segment.newest_ms(),
        }
    }

    /// Removes batches past a truncation offset from the next commit.
    pub(super) fn drop_pending_from(&mut self, offset: i64) {
        if let NextCommit::Journal { batches, bytes } = &mut self.next_commit {
            batches.retain(|batch| batch.next_offset <= offset);
            *bytes = batches.iter().map(PendingBatches::len).sum();
        }
    }
}

/// The timestamp for a batch's records, if the topic uses `LogAppendTime`.
fn append_time(config: &LogConfig, time: TimestampMs) -> Option<TimestampMs> {
    (config.message_timestamp_type == TimestampType::LogAppendTime).then_some(time)
}

fn check_limits(
    batch: &ValidatedBatch,
    config: &LogConfig,
    origin: AppendOrigin,
    now: TimestampMs,
) -> Result<(), AppendError> {
    let size = batch.bytes.len();
    let size_max = config.max_message_bytes.min(config.segment_bytes) as usize;
    if size > size_max && origin == AppendOrigin::Leader {
        return Err(AppendError::TooLarge { size, size_max });
    }
    if config.cleanup.compact && batch.has_keyless && origin == AppendOrigin::Leader {
        return Err(AppendError::KeylessRecord);
    }
    let by_producer = config.message_timestamp_type == TimestampType::CreateTime;
    if by_producer && origin == AppendOrigin::Leader && !batch.header.attributes.is_control() {
        let before = now.0.saturating_sub(batch.min_timestamp.0);
        let after = batch.max_timestamp.0.saturating_sub(now.0);
        // −1 means that the record has no timestamp.
        let has_time = batch.min_timestamp.0 != -1;
        if has_time && before > config.message_timestamp_before_max_ms {
            return Err(AppendError::InvalidTimestamp { timestamp: batch.min_timestamp, now });
        }
        if after > config.message_timestamp_after_max_ms {
            return Err(AppendError::InvalidTimestamp { timestamp: batch.max_timestamp, now });
        }
    }
    Ok(())
}

/// Whether a batch can be the next one in a log. It must not start below the log end, and its
/// offsets must fit into a segment that starts at the log end.
pub(super) fn may_follow(header: &BatchHeader, log_end: Offset) -> bool {
    let reach = header.next_offset().0.checked_sub(log_end.0);
    header.last_offset_delta >= 0
        && header.base_offset >= log_end
        && header.next_offset() > header.last_offset()
        && reach.is_some_and(|reach| reach <= i64::from(i32::MAX))
}
