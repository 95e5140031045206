//! The transactions in a log: which of them are open, and which were aborted.
//!
//! A transaction coordinator ends a transaction in a log with a marker, which is a control batch.
//! Until then the transaction is open. Here are only values and their rules. The state of each
//! producer is in [`crate::producers`]. Source: KIP-98, and KIP-890 for [`TransactionCheck`].

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use varve_protocol::records::{BatchHeader, DecompressLimits, EndTransactionMarker, RecordBatch};
use varve_protocol::vocabulary::{Offset, ProducerId};

use crate::disk::DiskFile;
use crate::format::scan::{ScanError, ScannedBatch};

/// A segment is closed when it has this many markers of aborted transactions. This limits the size
/// of producer snapshots.
pub(crate) const ABORTED_IN_SEGMENT_MAX: usize = 1 << 16;
/// A larger control batch is not a marker.
const MARKER_BYTES_MAX: usize = 1024;

/// The transaction coordinator has confirmed that a batch belongs to an ongoing transaction.
///
/// The log accepts the batch if the transaction is open there. Otherwise the transaction may have
/// ended since the confirmation, and the batch would stay in an open transaction forever. So the
/// log accepts it only if the producer's last marker is older than the confirmation (KIP-890).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransactionCheck {
    /// The log end before the coordinator was asked.
    pub verified_from: Offset,
    /// The coordinator has at least this epoch. A marker with a higher one shows that it was
    /// replaced, and may not know that the transaction has ended.
    pub coordinator_epoch: i32,
    /// Whether the producer's first batch in the log must have sequence 0. It does if producers get
    /// a new epoch for each transaction (`transaction.version` 2). Otherwise an earlier batch was
    /// rejected, and the producer repeats it.
    pub starts_at_zero: bool,
}

/// An aborted transaction. `read_committed` consumers skip its records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AbortedTransaction {
    /// The producer of the transaction.
    pub producer_id: ProducerId,
    /// The offset of its first record.
    pub first_offset: Offset,
    /// The offset of its marker.
    pub last_offset: Offset,
}

/// The part of a log in which unreadable batches may hide the start or the end of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UnknownTransactions {
    /// The start of the first gap, or of the oldest transaction that was open there.
    pub(crate) first_offset: i64,
    /// The first gap in the batches that were applied.
    pub(crate) gap_start: i64,
    pub(crate) gap_end: i64,
    /// The end of the last gap. Later records belong to transactions with a later marker.
    pub(crate) end_offset: i64,
}

/// The transactions that limit the last stable offset.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct UnstableTransactions {
    /// The first offsets of all open transactions.
    open: BTreeSet<i64>,
    /// The markers of completed transactions that may not be committed yet, and the first offset of
    /// each transaction. A transaction is missing if a later marker ends one that began earlier.
    ///
    /// Invariant: markers and first offsets strictly increase.
    completed: VecDeque<(i64, i64)>,
}

impl UnstableTransactions {
    pub(crate) fn begin(&mut self, first_offset: i64) {
        self.open.insert(first_offset);
    }

    /// Removes an open transaction that needs no marker.
    pub(crate) fn forget(&mut self, first_offset: i64) {
        self.open.remove(&first_offset);
    }

    /// The marker at offset `marker` has ended a transaction. Markers are added in order.
    pub(crate) fn complete(&mut self, first_offset: i64, marker: i64) {
        self.open.remove(&first_offset);
        // While an earlier marker is not committed, this one is not committed either.
        add_ended(&mut self.completed, marker, first_offset);
    }

    /// The first offset of the oldest transaction without a marker below `high_watermark`.
    pub(crate) fn first_offset(&self, high_watermark: i64) -> Option<i64> {
        let committed = self.completed.partition_point(|(marker, _)| *marker < high_watermark);
        let completed = self.completed.get(committed).map(|(_, first)| *first);
        completed.into_iter().chain(self.first_open()).min()
    }

    /// Whether the marker at offset `marker` may not be committed yet. Also `false` if a later one,
    /// which is not committed either, ended a transaction that began earlier: that transaction
    /// limits the last stable offset.
    pub(crate) fn is_uncommitted(&self, marker: i64) -> bool {
        self.completed.front().is_some_and(|(earliest, _)| *earliest <= marker)
    }

    /// The number of open transactions.
    pub(crate) fn open_count(&self) -> usize {
        self.open.len()
    }

    /// The first offset of the oldest open transaction.
    pub(crate) fn first_open(&self) -> Option<i64> {
        self.open.first().copied()
    }

    /// Forgets markers below the high watermark, because it never moves back.
    pub(crate) fn on_high_watermark(&mut self, high_watermark: i64) {
        while self.completed.front().is_some_and(|(marker, _)| *marker < high_watermark) {
            self.completed.pop_front();
        }
    }
}

/// Adds a marker and the first offset of its transaction. Removes the earlier markers whose
/// transactions began later, so that both offsets strictly increase.
fn add_ended(ended: &mut VecDeque<(i64, i64)>, marker: i64, first_offset: i64) {
    while ended.back().is_some_and(|(_, first)| *first >= first_offset) {
        ended.pop_back();
    }
    ended.push_back((marker, first_offset));
}

/// The transactions of a segment, for readers.
#[derive(Debug, Default)]
pub(crate) struct SegmentTransactions {
    /// The aborted transactions with a marker in the segment, in the order of their markers. There
    /// may be some of earlier segments too.
    aborted: Vec<AbortedTransaction>,
    /// The marker and the first offset of those that began before all later ones in `aborted`. They
    /// show where a search can end.
    earliest: VecDeque<(i64, i64)>,
    /// The first offset of the oldest transaction that was open at the end of the segment. Only
    /// valid once the segment is closed.
    pub(crate) first_open: Option<i64>,
    pub(crate) unknown: Option<UnknownTransactions>,
}

impl SegmentTransactions {
    /// `aborted` is in the order of the markers.
    pub(crate) fn new(
        aborted: impl IntoIterator<Item = AbortedTransaction>,
        first_open: Option<i64>,
    ) -> Self {
        let mut transactions = Self { first_open, ..Self::default() };
        aborted.into_iter().for_each(|aborted| transactions.add_aborted(aborted));
        transactions
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.aborted.capacity() * size_of::<AbortedTransaction>()
            + self.earliest.capacity() * size_of::<(i64, i64)>()
    }

    /// Adds a transaction whose marker comes after all others.
    pub(crate) fn add_aborted(&mut self, aborted: AbortedTransaction) {
        add_ended(&mut self.earliest, aborted.last_offset.0, aborted.first_offset.0);
        self.aborted.push(aborted);
    }

    /// Adds transactions whose markers come before all others.
    pub(crate) fn with_earlier(self, earlier: impl Iterator<Item = AbortedTransaction>) -> Self {
        Self { unknown: self.unknown, ..Self::new(earlier.chain(self.aborted), self.first_open) }
    }

    /// The aborted transactions that overlap `range` and whose marker is within `segment`.
    pub(crate) fn aborted_within(
        &self,
        segment: Range<i64>,
        range: Range<i64>,
    ) -> impl Iterator<Item = AbortedTransaction> {
        let least = segment.start.max(range.start);
        let first = self.aborted.partition_point(|aborted| aborted.last_offset.0 < least);
        // After the last marker that ends a transaction from before the end of the range, there is
        // nothing to find.
        let begun = self.earliest.partition_point(|(_, first)| *first < range.end);
        let last = begun.checked_sub(1).map(|last| self.earliest[last].0);
        let later = self.aborted[first..].iter().copied().take_while(move |aborted| {
            aborted.last_offset.0 < segment.end
                && last.is_some_and(|last| aborted.last_offset.0 <= last)
        });
        later.filter(move |aborted| aborted.first_offset.0 < range.end)
    }

    /// Whether no later segment has the marker of a transaction that began below `offset`.
    pub(crate) fn ends_all_below(&self, offset: i64) -> bool {
        self.first_open.is_none_or(|first| first >= offset)
    }
}

/// The marker in a control batch. `None` for all other batches. `batch` begins with the batch.
pub(crate) fn marker_in(header: &BatchHeader, batch: &Bytes) -> Option<EndTransactionMarker> {
    if !may_be_marker(header) {
        return None;
    }
    parse_marker(&RecordBatch::parse(batch).ok()?)
}

/// The marker in a control batch of a segment file. `None` for all other batches.
///
/// # Errors
/// [`ScanError::Corrupt`] if the control batch is corrupt.
pub(crate) fn read_marker<F: DiskFile>(
    file: &F,
    scanned: &ScannedBatch,
) -> Result<Option<EndTransactionMarker>, ScanError> {
    if !may_be_marker(&scanned.header) {
        return Ok(None);
    }
    let mut bytes = vec![0; scanned.header.size()];
    file.read_at(scanned.position, &mut bytes)?;
    match RecordBatch::parse(&Bytes::from(bytes)) {
        Ok(batch) if batch.check_crc().is_ok() => Ok(parse_marker(&batch)),
        _ => Err(ScanError::Corrupt { position: scanned.position }),
    }
}

fn may_be_marker(header: &BatchHeader) -> bool {
    header.attributes.is_control() && header.size() <= MARKER_BYTES_MAX
}

fn parse_marker(batch: &RecordBatch) -> Option<EndTransactionMarker> {
    let limits = DecompressLimits { output_max: MARKER_BYTES_MAX, ..DecompressLimits::STORED };
    let record = batch.records(&limits).ok()?.next()?.ok()?;
    EndTransactionMarker::parse(&record).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each transaction has a first offset and, if it is completed, the offset of its marker.
    #[track_caller]
    fn check_first(
        transactions: &[(i64, Option<i64>)],
        high_watermark: i64,
        expected: Option<i64>,
    ) {
        let mut unstable = UnstableTransactions::default();
        transactions.iter().for_each(|(first, _)| unstable.begin(*first));
        let ended = transactions.iter().filter_map(|(first, marker)| Some(((*marker)?, *first)));
        let ended: std::collections::BTreeMap<i64, i64> = ended.collect();
        ended.iter().for_each(|(marker, first)| unstable.complete(*first, *marker));
        assert_eq!(unstable.first_offset(high_watermark), expected);
        unstable.on_high_watermark(high_watermark);
        assert_eq!(unstable.first_offset(high_watermark), expected);
    }

    #[test]
    fn a_transaction_is_unstable_until_its_marker_is_committed() {
        check_first(&[], 9, None);
        check_first(&[(3, None), (5, None)], 9, Some(3));
        check_first(&[(3, Some(7)), (5, None)], 7, Some(3));
        check_first(&[(3, Some(7)), (5, None)], 8, Some(5));
        check_first(&[(3, Some(7)), (5, Some(6))], 6, Some(3));
        check_first(&[(3, Some(6)), (5, Some(8))], 7, Some(5));
        check_first(&[(3, Some(6)), (5, Some(8)), (4, Some(9))], 7, Some(4));
        check_first(&[(3, Some(6)), (5, Some(8))], 9, None);
    }

    #[test]
    fn aborted_transactions_are_found_by_overlap() {
        let aborted = |first: i64, last: i64| AbortedTransaction {
            producer_id: ProducerId(1),
            first_offset: Offset(first),
            last_offset: Offset(last),
        };
        let ended = [aborted(2, 8), aborted(10, 14), aborted(12, 20)];
        let transactions = SegmentTransactions::new(ended, Some(18));
        let markers = |segment, range| -> Vec<i64> {
            transactions.aborted_within(segment, range).map(|found| found.last_offset.0).collect()
        };
        assert_eq!(markers(0..30, 0..30), [8, 14, 20]);
        assert_eq!(markers(0..30, 8..12), [8, 14]);
        assert_eq!(markers(0..30, 9..10), [0; 0]);
        assert_eq!(markers(0..30, 15..16), [20]);
        // The marker at offset 8 is in an earlier segment, the one at 20 in a later one.
        assert_eq!(markers(10..20, 0..30), [14]);
        assert!(transactions.ends_all_below(18));
        assert!(!transactions.ends_all_below(19));
        // A long transaction ends after others that began later.
        let ended = [aborted(20, 21), aborted(22, 23), aborted(3, 24), aborted(25, 26)];
        let transactions =
            SegmentTransactions::new(ended, None).with_earlier([aborted(1, 2)].into_iter());
        let found: Vec<i64> =
            transactions.aborted_within(0..30, 2..10).map(|found| found.last_offset.0).collect();
        assert_eq!(found, [2, 24]);
    }
}
