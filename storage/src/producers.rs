//! The state of a log's idempotent producers: the epoch and the last five batches of each.
//!
//! A repeated batch gets its original offsets instead of being appended again. A batch
//! after a gap is rejected. The rules are those of Kafka (KIP-98, KIP-360): a new epoch starts with
//! sequence 0, and after sequence 2³¹−1 comes 0. An unknown producer starts with sequence 0 too
//! (compare KAFKA-15591), unless the log may have forgotten it. With `transaction.version` 2, a
//! transaction always starts with sequence 0.
//!
//! The state results from applying all batches in order. So it can be rebuilt from a snapshot and
//! the later batches. It is never rebuilt from the existing segments alone, because retention may
//! have removed a batch that a producer repeats.
//!
//! A transaction is part of the state of its producer, because a producer has at most one in a log.
//! The state also contains the aborted transactions of one segment: the last one with a batch. The
//! snapshot at the end of a segment therefore contains what readers of the segment need.

mod changes;
mod encoding;
mod history;
mod table;
mod transactions;

use std::num::NonZeroU64;
use std::ops::Range;

use varve_protocol::records::{BatchHeader, EndTransactionMarker};
use varve_protocol::vocabulary::{Offset, ProducerEpoch, ProducerId, TopicIdPartition};
use varve_sabotage::{self as sabotage, Sabotage};

use crate::disk::DiskFile;
use crate::format::scan::{ScanError, ScannedBatch};
use crate::format::segment_header::HEADER_PAGE_BYTES;
pub(crate) use changes::ChangedRange;
pub use history::ProducerHistory;
use table::ProducerTable;
pub use table::{ProducerAccount, ProducerGrowth};
use transactions::{
    ABORTED_IN_SEGMENT_MAX, UnknownTransactions, UnstableTransactions, read_marker,
};
pub use transactions::{AbortedTransaction, TransactionCheck};
pub(crate) use transactions::{SegmentTransactions, marker_in};

/// The number of batches that are remembered for each producer. A client has at most this many in
/// flight.
pub const BATCHES_RETAINED: usize = 5;

const NO_EPOCH: i16 = -1;
/// A state with more producers than this is stored in a snapshot file instead of the checkpoint.
const INLINE_PRODUCERS_MAX: usize = 16;
/// The same limit for aborted transactions.
const INLINE_ABORTED_MAX: usize = 64;
/// An eviction makes room for this fraction of a log's limit for producers.
const EVICTED_DIVISOR: usize = 16;

/// A batch that a producer may send again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct BatchMetadata {
    pub(crate) base_sequence: i32,
    pub(crate) last_sequence: i32,
    pub(crate) base_offset: i64,
    pub(crate) last_offset: i64,
    pub(crate) timestamp: i64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct ProducerEntry {
    epoch: i16,
    /// The first `count` elements are the remembered batches, oldest first.
    batches: [BatchMetadata; BATCHES_RETAINED],
    count: u8,
    /// The broker's time of the producer's last write.
    last_write_ms: i64,
    /// The latest timestamp in the producer's last batch or marker. It is equal on all replicas.
    last_timestamp: i64,
    /// The first offset of the producer's open transaction; −1 if there is none.
    open_transaction: i64,
    last_marker: Option<LastMarker>,
}

/// The last marker of a producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LastMarker {
    offset: i64,
    /// The epoch of the transaction coordinator that wrote the marker.
    coordinator_epoch: i32,
    /// See [`EndTransactionMarker::number`].
    number: Option<NonZeroU64>,
    /// The first offset of the transaction that it ended, or of an earlier one of the same producer
    /// whose marker may not be committed yet; −1 if there is none. After a restart, only this shows
    /// which completed transactions are unstable.
    first_offset: i64,
}

impl ProducerEntry {
    fn new(last_write_ms: i64) -> Self {
        Self {
            epoch: NO_EPOCH,
            batches: [BatchMetadata::default(); BATCHES_RETAINED],
            count: 0,
            last_write_ms,
            last_timestamp: -1,
            open_transaction: -1,
            last_marker: None,
        }
    }

    /// Applies a batch of this producer. The caller ends the transaction of a marker.
    fn apply(&mut self, header: &BatchHeader, now_ms: i64, unstable: &mut UnstableTransactions) {
        if header.producer_epoch.0 > self.epoch {
            self.epoch = header.producer_epoch.0;
            self.count = 0;
        }
        self.last_write_ms = self.last_write_ms.max(now_ms);
        self.last_timestamp = header.max_timestamp.0;
        if header.attributes.is_control() {
            return;
        }
        if header.attributes.is_transactional() && self.open_transaction < 0 {
            self.open_transaction = header.base_offset.0;
            unstable.begin(header.base_offset.0);
        }
        self.add_batch(BatchMetadata {
            base_sequence: header.base_sequence,
            last_sequence: header.last_sequence(),
            base_offset: header.base_offset.0,
            last_offset: header.last_offset().0,
            timestamp: header.max_timestamp.0,
        });
    }

    fn summary(&self, producer_id: ProducerId) -> ProducerSummary {
        ProducerSummary {
            producer_id,
            epoch: ProducerEpoch(self.epoch),
            last_sequence: self.batches().last().map_or(-1, |batch| batch.last_sequence),
            last_write_ms: self.last_write_ms,
            last_timestamp: self.last_timestamp,
            open_transaction: (self.open_transaction >= 0).then_some(Offset(self.open_transaction)),
            coordinator_epoch: self.last_marker.map(|last| last.coordinator_epoch),
        }
    }

    fn batches(&self) -> &[BatchMetadata] {
        &self.batches[..usize::from(self.count)]
    }

    /// Nobody waits for a retry from an ended transaction.
    fn may_repeat_batch(&self) -> bool {
        let marker_offset = self.last_marker.map(|marker| marker.offset);
        self.batches().last().map(|batch| batch.last_offset) > marker_offset
    }

    fn add_batch(&mut self, batch: BatchMetadata) {
        let count = usize::from(self.count);
        if count == BATCHES_RETAINED {
            self.batches.rotate_left(1);
            self.batches[count - 1] = batch;
        } else {
            self.batches[count] = batch;
            self.count += 1;
        }
    }
}

/// The open transactions, and the completed ones whose markers may not be committed. Those of one
/// producer count as one, which its last marker has ended.
fn unstable_transactions(producers: &ProducerTable) -> UnstableTransactions {
    let mut unstable = UnstableTransactions::default();
    let open = producers.values().map(|entry| entry.open_transaction);
    open.filter(|first_offset| *first_offset >= 0).for_each(|first| unstable.begin(first));
    let markers = producers.values().filter_map(|entry| entry.last_marker);
    let mut markers: Vec<_> = markers.filter(|last| last.first_offset >= 0).collect();
    markers.sort_unstable_by_key(|last| last.offset);
    markers.iter().for_each(|last| unstable.complete(last.first_offset, last.offset));
    unstable
}

/// Why a producer's batch is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SequenceError {
    /// The sequence does not follow the last one.
    OutOfOrder { expected: i32, found: i32 },
    /// A newer epoch of the producer has already written.
    OldEpoch { current: i16, found: i16 },
    /// The sequence is that of a batch whose transaction has ended.
    Reused,
}

/// Why a batch does not fit the transaction of its producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransactionError {
    /// It is not known that the batch belongs to an ongoing transaction.
    NotVerified,
    /// The producer has an open transaction, but the batch is not transactional.
    Mismatch,
    /// A newer transaction coordinator has already written a marker.
    CoordinatorFenced { current: i32, found: i32 },
    /// The marker belongs to an earlier transaction than the open one.
    OldMarker { current: i16, found: i16 },
}

/// The result of checking a producer's batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SequenceOutcome {
    Append,
    Duplicate(BatchMetadata),
}

/// A producer, as shown by `DescribeProducers` and `varve storage dump`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProducerSummary {
    pub producer_id: ProducerId,
    /// Its newest epoch.
    pub epoch: ProducerEpoch,
    /// Its last sequence; −1 if it has written nothing in this epoch.
    pub last_sequence: i32,
    /// The broker's time of its last write.
    pub last_write_ms: i64,
    /// The latest timestamp in its last batch or marker.
    pub last_timestamp: i64,
    /// The first offset of its open transaction.
    pub open_transaction: Option<Offset>,
    /// The epoch of the transaction coordinator that wrote its last marker.
    pub coordinator_epoch: Option<i32>,
}

/// All producers of one log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ProducerStates {
    producers: ProducerTable,
    /// Invariant: `producers` contains the producer of every batch from offset 0 up to this one. It
    /// advances only with a batch that starts here. So it stays behind the log end for ever once a
    /// producer was removed, or a batch was never applied, for whatever reason. A negative value is
    /// the negated [`Self::start`].
    complete_end: i64,
    unstable: UnstableTransactions,
    /// `aborted` contains all markers from this offset on.
    aborted_from: i64,
    /// The aborted transactions whose markers are in the last segment with a batch, in the order of
    /// the markers.
    aborted: Vec<AbortedTransaction>,
    /// Some batches could not be applied. Such states are never stored.
    unknown: Option<UnknownTransactions>,
}

impl ProducerStates {
    /// The states of a log that begins at this offset, and has no snapshot there.
    pub(crate) fn starting_at(offset: i64) -> Self {
        Self { complete_end: -offset, ..Self::default() }
    }

    /// The states were built without the batches before this offset, or without some of them.
    pub(crate) fn start(&self) -> i64 {
        self.complete_end.min(0).saturating_neg()
    }

    pub(crate) fn len(&self) -> usize {
        self.producers.len()
    }

    /// Whether a batch cannot be the first of its producer, and this log has never had another one.
    /// The earlier batches were then rejected or lost, and this one must not overtake them.
    pub(crate) fn lacks_first_batch(&self, header: &BatchHeader, log_end: Offset) -> bool {
        self.complete_end == log_end.0
            && header.base_sequence > 0
            && header.has_producer()
            && !self.producers.contains(header.producer_id.0)
    }

    /// Checks the epoch and the sequence of a batch. Batches without a producer id are always
    /// accepted. Batches of coordinators have no sequence.
    pub(crate) fn validate(
        &self,
        header: &BatchHeader,
        check: Option<TransactionCheck>,
    ) -> Result<SequenceOutcome, SequenceError> {
        if !header.has_producer() {
            return Ok(SequenceOutcome::Append);
        }
        let Some(entry) = self.producers.get(header.producer_id.0) else {
            return check_first(header, check);
        };
        if sabotage::is_on(Sabotage::NoDedup) {
            return Ok(SequenceOutcome::Append);
        }
        let epoch = header.producer_epoch.0;
        if epoch < entry.epoch {
            return Err(SequenceError::OldEpoch { current: entry.epoch, found: epoch });
        }
        if header.attributes.is_control() || header.base_sequence < 0 {
            return Ok(SequenceOutcome::Append);
        }
        let found = header.base_sequence;
        if epoch > entry.epoch {
            if found != 0 && entry.epoch != NO_EPOCH {
                return Err(SequenceError::OutOfOrder { expected: 0, found });
            }
            return Ok(SequenceOutcome::Append);
        }
        let window = if sabotage::is_on(Sabotage::DedupWindowOfOne) { 1 } else { usize::MAX };
        let repeated = entry.batches().iter().rev().take(window).find(|batch| {
            batch.base_sequence == found && batch.last_sequence == header.last_sequence()
        });
        if let Some(batch) = repeated {
            // Nobody waits for a retry from an ended transaction. librdkafka uses the sequences of
            // unacknowledged records again after an abort, so these can be new records.
            if header.attributes.is_transactional()
                && entry.last_marker.is_some_and(|marker| marker.offset > batch.last_offset)
            {
                return Err(SequenceError::Reused);
            }
            return Ok(SequenceOutcome::Duplicate(*batch));
        }
        let expected = match entry.batches().last() {
            Some(last) => next_sequence(last.last_sequence),
            None if entry.epoch == NO_EPOCH => return Ok(SequenceOutcome::Append),
            // The epoch began with a marker, unless this log lacks the records before that marker.
            None if entry.last_marker.is_none_or(|marker| {
                marker.first_offset >= 0 || marker.offset < self.complete_end
            }) =>
            {
                0
            }
            None => return check_first(header, check),
        };
        if found != expected {
            return Err(SequenceError::OutOfOrder { expected, found });
        }
        Ok(SequenceOutcome::Append)
    }

    /// Whether the log has records of the producer in this epoch or a newer one, and the batch is
    /// not out of order.
    pub(crate) fn continues(&self, header: &BatchHeader) -> bool {
        let Some(entry) = self.producers.get(header.producer_id.0) else { return false };
        let epoch = header.producer_epoch.0;
        let has_records = epoch == entry.epoch && !entry.batches().is_empty();
        let is_out_of_order =
            matches!(self.validate(header, None), Err(SequenceError::OutOfOrder { .. }));
        epoch < entry.epoch || (has_records && !is_out_of_order)
    }

    /// Checks whether a client's batch fits the transaction of its producer.
    pub(crate) fn check_records(
        &self,
        header: &BatchHeader,
        check: Option<TransactionCheck>,
    ) -> Result<(), TransactionError> {
        let entry = self.producers.get(header.producer_id.0);
        let entry = entry.as_deref();
        let open = entry.filter(|entry| entry.open_transaction >= 0);
        if !header.attributes.is_transactional() {
            return if open.is_some() { Err(TransactionError::Mismatch) } else { Ok(()) };
        }
        let check = check.filter(|_| header.has_producer()).ok_or(TransactionError::NotVerified)?;
        let continues = open.is_some_and(|open| open.epoch == header.producer_epoch.0);
        let last_marker = entry.and_then(|entry| entry.last_marker);
        let is_current = last_marker.is_none_or(|last| {
            last.offset < check.verified_from.0 && last.coordinator_epoch <= check.coordinator_epoch
        });
        if continues || is_current { Ok(()) } else { Err(TransactionError::NotVerified) }
    }

    /// Checks a coordinator's marker. With `is_in_new_epoch`, it must have a higher epoch than the
    /// transaction that it ends. Otherwise it is a late repetition of an earlier marker.
    /// If the producer keeps its epoch, the number of the marker shows that.
    pub(crate) fn check_marker(
        &self,
        header: &BatchHeader,
        marker: EndTransactionMarker,
        is_in_new_epoch: bool,
    ) -> Result<(), TransactionError> {
        let Some(entry) = self.producers.get(header.producer_id.0) else { return Ok(()) };
        let found = marker.coordinator_epoch;
        if let Some(LastMarker { coordinator_epoch: current, .. }) = entry.last_marker
            && found < current
        {
            return Err(TransactionError::CoordinatorFenced { current, found });
        }
        let current = entry.epoch;
        let found = header.producer_epoch.0;
        let is_open = entry.open_transaction >= 0;
        // A later coordinator repeats a marker only if the next transaction has not begun.
        let last =
            entry.last_marker.filter(|last| last.coordinator_epoch == marker.coordinator_epoch);
        let numbers = marker.number.zip(last.and_then(|last| last.number));
        let has_old_number = numbers
            .is_some_and(|(found, last)| found < last || (found == last && is_open))
            && !sabotage::is_on(Sabotage::IgnoreMarkerNumbers);
        if has_old_number || (is_in_new_epoch && is_open && found <= current) {
            return Err(TransactionError::OldMarker { current, found });
        }
        Ok(())
    }

    /// Whether the producer of a batch has an open transaction.
    pub(crate) fn has_open_transaction(&self, header: &BatchHeader) -> bool {
        self.producers.get(header.producer_id.0).is_some_and(|entry| entry.open_transaction >= 0)
    }

    /// Whether a stored batch only continues what its producer was doing. A corrupt header of such a
    /// batch cannot begin or end a transaction.
    pub(crate) fn is_expected(&self, header: &BatchHeader) -> bool {
        let attributes = header.attributes;
        let entry = self.producers.get(header.producer_id.0);
        let is_same_kind = |entry: &ProducerEntry| match attributes.is_transactional() {
            true => entry.open_transaction >= 0,
            false => entry.open_transaction < 0 && entry.last_marker.is_none(),
        };
        // A marker that has lost its flag has no sequence.
        let is_next = header.base_sequence >= 0 && self.continues(header);
        let is_plain = !header.has_producer() && !attributes.is_transactional();
        !attributes.is_control()
            && (is_plain || (is_next && entry.as_deref().is_some_and(is_same_kind)))
    }

    /// The batches in `gap` could not be applied. `first_open` is [`Self::first_open`] at its start.
    pub(crate) fn note_gap(&mut self, gap: Range<i64>, first_open: Option<i64>, log_start: i64) {
        if gap.end <= log_start {
            // Like a replica that has copied the log from its start.
            *self = Self::starting_at(gap.end);
            return;
        }
        self.complete_end = self.complete_end.min(-gap.end);
        let gap_start = gap.start;
        let gap_end = gap.end;
        let first_offset = first_open.map_or(gap_start, |first| first.min(gap_start));
        let new = UnknownTransactions { first_offset, gap_start, gap_end, end_offset: gap_end };
        let known = self.unknown.unwrap_or(new);
        let first = if known.gap_start < gap_start { known } else { new };
        self.unknown = Some(UnknownTransactions {
            first_offset: known.first_offset.min(first_offset),
            end_offset: known.end_offset.max(gap_end),
            ..first
        });
    }

    pub(crate) fn unknown(&self) -> Option<UnknownTransactions> {
        self.unknown
    }

    /// The first offset of the oldest open transaction.
    pub(crate) fn first_open(&self) -> Option<i64> {
        self.unstable.first_open()
    }

    /// The snapshot file for these states. `None` if they are not complete.
    pub(crate) fn snapshot(
        &self,
        tp: &TopicIdPartition,
        offset: i64,
        generation: u32,
    ) -> Option<Vec<u8>> {
        self.unknown.is_none().then(|| self.encode_snapshot(tp, offset, generation))
    }

    /// Updates the state with a batch of a segment file. `base_offset` is that of the segment.
    ///
    /// # Errors
    /// As [`read_marker`]. Nothing has changed then.
    pub(crate) fn apply_stored<F: DiskFile>(
        &mut self,
        file: &F,
        base_offset: i64,
        batch: &ScannedBatch,
        now_ms: i64,
    ) -> Result<(), ScanError> {
        let marker = read_marker(file, batch)?;
        self.begin_segment_with(batch, base_offset);
        self.apply(&batch.header, marker, now_ms);
        Ok(())
    }

    /// If the next batch is the first of its segment, forgets the aborted transactions of the
    /// previous one. Not earlier: a snapshot at the end of a segment must contain them, even if it
    /// is written after the next segment was created.
    pub(crate) fn begin_segment_with(&mut self, batch: &ScannedBatch, base_offset: i64) {
        if batch.position == u64::from(HEADER_PAGE_BYTES) {
            self.aborted_from = base_offset;
            self.aborted = Vec::new();
        }
    }

    /// Updates the state with an appended batch. The header has the final offsets. Returns the
    /// transaction that the batch has aborted.
    pub(crate) fn apply(
        &mut self,
        header: &BatchHeader,
        marker: Option<EndTransactionMarker>,
        now_ms: i64,
    ) -> Option<AbortedTransaction> {
        if header.base_offset.0 == self.complete_end {
            self.complete_end = header.next_offset().0;
        }
        if !header.has_producer() {
            return None;
        }
        if let Some(entry) = self.producers.get_mut(header.producer_id.0) {
            entry.apply(header, now_ms, &mut self.unstable);
        } else {
            let mut entry = ProducerEntry::new(now_ms);
            entry.apply(header, now_ms, &mut self.unstable);
            self.producers.insert(header.producer_id.0, entry);
        }
        if header.attributes.is_control() {
            return self.end_transaction(header, marker?);
        }
        None
    }

    fn end_transaction(
        &mut self,
        header: &BatchHeader,
        marker: EndTransactionMarker,
    ) -> Option<AbortedTransaction> {
        let entry = self.producers.get_mut(header.producer_id.0)?;
        let first_offset = std::mem::replace(&mut entry.open_transaction, -1);
        let last_offset = header.last_offset();
        let earlier = entry.last_marker.filter(|last| last.first_offset >= 0);
        let uncommitted = earlier.filter(|last| self.unstable.is_uncommitted(last.offset));
        entry.last_marker = Some(LastMarker {
            offset: last_offset.0,
            coordinator_epoch: marker.coordinator_epoch,
            number: marker.number,
            first_offset: uncommitted.map_or(first_offset, |earlier| earlier.first_offset),
        });
        if first_offset < 0 {
            return None;
        }
        self.unstable.complete(first_offset, last_offset.0);
        if marker.is_commit || sabotage::is_on(Sabotage::ForgetAbortedTransactions) {
            return None;
        }
        let producer_id = header.producer_id;
        let first_offset = Offset(first_offset);
        let aborted = AbortedTransaction { producer_id, first_offset, last_offset };
        self.aborted.push(aborted);
        Some(aborted)
    }

    /// Removes producers that have not written for `expiration_ms`. If more than `producers_max`
    /// remain, removes the least recently used ones. Producers with an open transaction stay, and do
    /// not count.
    pub(crate) fn expire(&mut self, now_ms: i64, expiration_ms: i64, producers_max: usize) {
        let count = self.producers.len();
        self.producers.expire(now_ms, expiration_ms);
        if self.producers.len() < count {
            self.complete_end = self.complete_end.min(0);
        }
        self.bound(producers_max);
    }

    pub(crate) fn set_last_writes(&mut self, now_ms: i64) {
        self.producers.set_last_writes(now_ms);
    }

    /// The oldest time of a last write, among the producers without an open transaction.
    pub(crate) fn oldest_write_ms(&self) -> Option<i64> {
        self.producers.oldest_write_ms()
    }

    /// Limits the number of producers without an open transaction. Removes a sixteenth at once, so
    /// that the search for the least recently used ones is rarely necessary.
    pub(crate) fn bound(&mut self, producers_max: usize) {
        let count = self.evictable_count();
        if count <= producers_max {
            return;
        }
        let keep = producers_max - producers_max / EVICTED_DIVISOR;
        self.evict(count - keep, None);
    }

    /// Removes up to `count` producers without an open transaction, the least recently used first.
    /// Stops at one that has written since `protected_since_ms`.
    pub(crate) fn evict(&mut self, count: usize, protected_since_ms: Option<i64>) {
        // Offsets are the same on all replicas. A replica that has just copied the log has one time for all.
        let mut by_age: Vec<_> = self
            .producers
            .iter()
            .filter(|(_, entry)| entry.open_transaction < 0)
            .map(|(producer, entry)| (entry.last_offset(), producer, entry.last_write_ms))
            .collect();
        by_age.sort_unstable();
        for (_, producer, last_write_ms) in by_age.into_iter().take(count) {
            if protected_since_ms.is_some_and(|since_ms| last_write_ms >= since_ms) {
                break;
            }
            self.producers.remove(producer);
            self.complete_end = self.complete_end.min(0);
        }
    }

    /// If producers with an open transaction counted, every append would search while there are
    /// many.
    pub(crate) fn evictable_count(&self) -> usize {
        self.producers.len().saturating_sub(self.unstable.open_count())
    }

    /// Whether half of the room that an eviction makes is used.
    pub(crate) fn is_eviction_near(&self, producers_max: usize) -> bool {
        self.evictable_count() >= producers_max - producers_max / EVICTED_DIVISOR / 2
    }

    /// Whether the next eviction removes a producer that has written since then, and may repeat a batch.
    pub(crate) fn evicts_active(&self, producers_max: usize, since_ms: i64) -> bool {
        self.producers.has_active_among_oldest(producers_max / EVICTED_DIVISOR + 1, since_ms)
    }

    /// What a client's batch adds. `None` if nothing, as for a duplicate or a batch out of order.
    pub(crate) fn growth(&self, header: &BatchHeader) -> Option<ProducerGrowth> {
        if !header.has_producer() {
            return None;
        }
        let is_transactional = header.attributes.is_transactional();
        let growth = self.producers.growth(header.producer_id.0, is_transactional)?;
        (self.validate(header, None) == Ok(SequenceOutcome::Append)).then_some(growth)
    }

    pub(crate) fn assign(&mut self, producer: ProducerId, account: ProducerAccount) {
        self.producers.assign(producer.0, account);
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.producers.bytes()
    }

    pub(crate) fn account_bytes(&self, account: ProducerAccount) -> u64 {
        self.producers.account_bytes(account)
    }

    /// See [`UnstableTransactions::first_offset`].
    pub(crate) fn first_unstable_offset(&self, high_watermark: Offset) -> Option<Offset> {
        self.unstable.first_offset(high_watermark.0).map(Offset)
    }

    /// See [`UnstableTransactions::on_high_watermark`].
    pub(crate) fn on_high_watermark(&mut self, high_watermark: Offset) {
        self.unstable.on_high_watermark(high_watermark.0);
    }

    /// The transactions of the last segment with a batch, at its end.
    pub(crate) fn segment_transactions(&self) -> SegmentTransactions {
        let mut transactions =
            SegmentTransactions::new(self.aborted.iter().copied(), self.unstable.first_open());
        transactions.unknown = self.unknown;
        transactions
    }

    /// The aborted transactions whose markers are in the last segment with a batch.
    pub(crate) fn aborted(&self) -> &[AbortedTransaction] {
        &self.aborted
    }

    /// [`Self::aborted`] contains all markers from this offset on.
    pub(crate) fn aborted_from(&self) -> i64 {
        self.aborted_from
    }

    /// Compaction has merged the last segment with others. `aborted` contains all markers from the
    /// base offset of the new segment on.
    pub(crate) fn set_aborted(&mut self, base_offset: i64, aborted: Vec<AbortedTransaction>) {
        self.aborted_from = base_offset;
        self.aborted = aborted;
    }

    /// Whether the segment must be closed, so that the next snapshot does not become too large.
    pub(crate) fn is_aborted_full(&self) -> bool {
        self.aborted.len() >= ABORTED_IN_SEGMENT_MAX
    }

    /// Whether the state is too large for the checkpoint. It is stored in a snapshot file then.
    pub(crate) fn needs_snapshot(&self) -> bool {
        self.producers.len() > INLINE_PRODUCERS_MAX || self.aborted.len() > INLINE_ABORTED_MAX
    }

    /// Forgets the open transactions of a snapshot at `offset`, if the log is compacted up to there.
    /// Their earlier batches are no longer transactional, and their markers may be gone. `segments`
    /// has the base offset and the first uncompacted offset of each segment.
    pub(crate) fn forget_compacted_transactions(
        &mut self,
        offset: i64,
        mut segments: impl Iterator<Item = (i64, Option<i64>)> + Clone,
    ) {
        let first_base = segments.clone().next().map(|(base_offset, _)| base_offset);
        let dirty_from = segments.find_map(|(_, dirty_from)| dirty_from);
        if dirty_from <= first_base || dirty_from < Some(offset) {
            return;
        }
        for entry in self.producers.open_mut() {
            self.unstable.forget(std::mem::replace(&mut entry.open_transaction, -1));
        }
    }

    /// The last offset of each producer's last batch, and of its last marker.
    pub(crate) fn last_offsets(&self) -> std::collections::BTreeSet<i64> {
        let last = self.producers.values().filter_map(|entry| entry.batches().last().copied());
        let markers = self.producers.values().filter_map(|entry| entry.last_marker);
        last.map(|batch| batch.last_offset).chain(markers.map(|marker| marker.offset)).collect()
    }

    pub(crate) fn summaries(&self) -> Vec<ProducerSummary> {
        self.producers.iter().map(|(producer, entry)| entry.summary(ProducerId(producer))).collect()
    }
}

/// Checks the first batch of a producer whose state may have expired. Any sequence is valid then,
/// unless each transaction has its own epoch.
fn check_first(
    header: &BatchHeader,
    check: Option<TransactionCheck>,
) -> Result<SequenceOutcome, SequenceError> {
    let found = header.base_sequence;
    let is_in_transaction = header.attributes.is_transactional() && !header.attributes.is_control();
    if is_in_transaction && found > 0 && check.is_some_and(|check| check.starts_at_zero) {
        return Err(SequenceError::OutOfOrder { expected: 0, found });
    }
    Ok(SequenceOutcome::Append)
}

/// The next sequence. 0 follows 2³¹−1.
fn next_sequence(sequence: i32) -> i32 {
    if sequence == i32::MAX { 0 } else { sequence + 1 }
}

#[cfg(test)]
mod tests;
