//! What a replica reads from its log, and how it changes it.
//!
//! A change is synchronous and can fail. As an [`Action`](super::Action), each one would need a
//! state that waits for its result. So a replica calls the log through a trait.

use std::ops::Range;

use bytes::Bytes;
use thiserror::Error;
use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::{Disposal, LeaderEpoch, LogPart, Offset, Retention};

use crate::evidence::LogState;

/// The log of one replica. It decides nothing.
pub trait ReplicaLog {
    fn facts(&self) -> LogFacts;

    /// [`LogFacts::transactions_unknown_from`]. Appends call it, so a stored log overrides it.
    fn transactions_unknown_from(&self) -> Option<Offset> {
        self.facts().transactions_unknown_from
    }

    /// [`LogFacts::producers_start`]. Appends call it, so a stored log overrides it.
    fn producers_start(&self) -> Offset {
        self.facts().producers_start
    }

    /// The leader epochs and their first offsets, oldest first. The last one may have no records.
    fn epochs(&self) -> Vec<(LeaderEpoch, Offset)>;

    /// The last epoch that starts at or before `offset`.
    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch>;

    /// The largest epoch that is at most `epoch`, and its end (KIP-279).
    fn end_of_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)>;

    /// The start of the oldest transaction that has no marker below `high_watermark`.
    fn first_unstable(&self, high_watermark: Offset) -> Option<Offset>;

    /// The first offset from `from` on that may be unreadable.
    fn first_unreadable(&self, from: Offset) -> Option<Offset>;

    /// The offsets at which unreadable ranges wait for [`LogChange::AddCopies`].
    fn wanted_copies(&self) -> Vec<Offset>;

    /// The log needs no tombstones and markers below this offset.
    fn compacted_end(&self) -> Offset;

    /// Whether `epoch`, which starts at `start`, is durably confirmed or needs no confirmation.
    /// Otherwise a flush stores it, provided that the log is durable up to `start`.
    fn confirm_epoch(&mut self, epoch: LeaderEpoch, start: Offset) -> bool;

    /// Performs a change.
    ///
    /// # Errors
    /// [`LogError`]. The facts show how much of the change has happened.
    fn apply(&mut self, change: LogChange<'_>) -> Result<(), LogError>;
}

/// The facts that are cheap enough to read after each input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LogFacts {
    pub start: Offset,
    pub durable_end: Offset,
    pub end: Offset,
    /// `Intact`, `TornEnd` or `Damaged`. A log with an unreadable range is damaged.
    pub state: LogState,
    pub confirmed_epoch: Option<LeaderEpoch>,
    pub has_unreadable_range: bool,
    /// From here on, an unreadable range may hide the start or the end of a transaction.
    pub transactions_unknown_from: Option<Offset>,
    /// The log knows the producers of all batches from here on.
    pub producers_start: Offset,
    /// All replicas have compacted their logs up to here, so tombstones below it may be gone.
    pub cleaned_end: Offset,
    /// The end of the segments that retention has chosen.
    pub expired_end: Offset,
    /// Whether the disk is nearly full.
    pub is_space_low: bool,
}

impl LogFacts {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }
}

/// Everything that a replica does to its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogChange<'a> {
    /// Appends batches with their offsets and epochs. They are durable after the next flush.
    Append(&'a Bytes),
    /// Destroys records, or sets them aside.
    Remove(LogPart, Disposal),
    /// Starts a leader epoch at the log end.
    BeginEpoch(LeaderEpoch),
    /// Continues after the offsets that the start has cut off, so that none is used twice.
    SkipLostOffsets(LeaderEpoch),
    /// Makes the state `Damaged`. Durable on return.
    RaiseDoubt,
    /// Makes the state `Intact`, unless a range is unreadable.
    ClearDoubt,
    /// Durable on return.
    SetCleanedEnd(Offset),
    /// Gives an empty log the leader's state of the producers. Durable on return.
    InstallProducers(&'a Bytes),
    /// Offers batches for the unreadable range at an offset. Fails if they do not fit it.
    AddCopies(Offset, &'a Bytes),
    /// Retention and compaction stay below `limit`. A later checkpoint stores the high watermark.
    SetCleanup { high_watermark: Offset, limit: Offset, retention: Retention },
}

/// Why a log has not performed a change.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LogError {
    #[error("the disk is full")]
    DiskFull,
    /// A write or sync has failed. The log accepts no more changes.
    #[error("the log directory has failed")]
    DirectoryFailed,
    #[error("a batch has an older leader epoch than the log")]
    StaleEpoch,
    #[error("corrupt records: {0}")]
    Corrupt(String),
    /// The offsets or batches do not fit this log.
    #[error("{0}")]
    Mismatch(String),
}

/// Batches from a leader or from the bucket. The log verifies them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopiedBatches {
    pub bytes: Bytes,
    /// The offsets of the first batch.
    pub first: Option<Range<Offset>>,
    /// The highest leader epoch of a batch.
    pub newest_epoch: Option<LeaderEpoch>,
}

impl From<Bytes> for CopiedBatches {
    fn from(bytes: Bytes) -> Self {
        let mut first = None;
        let mut newest_epoch = None;
        let mut rest = &bytes[..];
        while let Ok(header) = BatchHeader::parse(rest) {
            first.get_or_insert_with(|| header.base_offset..header.next_offset());
            newest_epoch = newest_epoch.max(Some(header.partition_leader_epoch));
            rest = rest.get(header.size()..).unwrap_or_default();
        }
        Self { bytes, first, newest_epoch }
    }
}
