//! The cache of downloaded blocks, as a plain value. Memory is reserved before a download starts. A slot has the
//! adjacent blocks of one download.
//!
//! Old records are mostly read once. So a block is evicted as soon as somebody needs its memory, but not
//! before its reader has had it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use varve_protocol::vocabulary::{LeaderEpoch, MonotonicMs, Offset, TopicIdPartition};
use varve_storage::AbortedTransaction;

use crate::format::BlockEntry;

/// A block that nobody has touched for this long has lost its reader.
const ABANDONED_MS: i64 = 5_000;
/// The same for a block that no reader has waited for. A window is only as large as its reader needs.
const UNUSED_AHEAD_MS: i64 = 1_000;
/// Each block counts as at least this share of the cache, which limits their number.
const BLOCKS_MAX: usize = 8_192;

pub(crate) type LogKey = (TopicIdPartition, LeaderEpoch);

/// Verified batches, and the aborted transactions among them.
#[derive(Debug)]
pub(crate) struct Block {
    pub(crate) bytes: Bytes,
    pub(crate) aborted: Vec<AbortedTransaction>,
}

#[derive(Debug)]
pub(crate) struct Slot {
    pub(crate) end: Offset,
    /// `None` during the download.
    pub(crate) block: Option<Arc<Block>>,
    pub(crate) block_count: usize,
    /// The offset after the last read, and its position. The next read need not search from the start.
    pub(crate) cursor: (Offset, usize),
    /// How many blocks were requested together with it.
    pub(crate) window: usize,
    /// Whether a reader has waited for it.
    pub(crate) is_awaited: bool,
    pub(crate) progress: Progress,
    pub(crate) used_at: MonotonicMs,
    bytes: usize,
}

/// How far a reader has come in a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Progress {
    Unread,
    Begun,
    Finished,
}

/// Why a block is downloaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// A reader waits for it.
    Demand,
    /// A reader is expected. It gets only half of the cache.
    Ahead,
}

#[derive(Debug)]
pub(crate) struct Blocks {
    /// By the first offset.
    slots: BTreeMap<(LogKey, Offset), Slot>,
    /// Invariant: the sum of `slots`. At most `bytes_max`, unless there is only one slot.
    bytes: usize,
    bytes_max: usize,
}

impl Blocks {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { slots: BTreeMap::new(), bytes: 0, bytes_max }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn find(&mut self, log: LogKey, offset: Offset) -> Option<&mut Slot> {
        let (_, slot) =
            self.slots.range_mut((log, Offset(i64::MIN))..=(log, offset)).next_back()?;
        (offset < slot.end).then_some(slot)
    }

    /// Adds the slot for a download, if there is room for it.
    pub(crate) fn reserve(
        &mut self,
        log: LogKey,
        entries: &[BlockEntry],
        need: Need,
        window: usize,
        now: MonotonicMs,
    ) -> bool {
        let offsets = offsets_of(entries);
        let bytes = usize::try_from(entries.iter().map(|entry| entry.size_bytes).sum::<u64>())
            .unwrap_or(usize::MAX)
            .max(self.bytes_max / BLOCKS_MAX);
        let (least, kept_max) = match need {
            Need::Demand => (Progress::Begun, self.bytes_max.max(bytes)),
            Need::Ahead => (Progress::Finished, self.bytes_max / 2),
        };
        let is_spare = |slot: &Slot| {
            let idle_ms_max = if slot.is_awaited { ABANDONED_MS } else { UNUSED_AHEAD_MS };
            slot.block.is_some() && (slot.progress >= least || now - slot.used_at >= idle_ms_max)
        };
        let mut spare: Vec<_> = self.slots.iter().filter(|(_, slot)| is_spare(slot)).collect();
        if self.bytes - spare.iter().map(|(_, slot)| slot.bytes).sum::<usize>() + bytes > kept_max {
            return false;
        }
        // Blocks that a reader is in go last.
        spare.sort_by_key(|(_, slot)| (slot.progress == Progress::Begun, slot.used_at));
        for key in spare.into_iter().map(|(key, _)| *key).collect::<Vec<_>>() {
            if self.bytes + bytes > self.bytes_max {
                self.remove(key.0, key.1);
            }
        }
        // After tiering was turned off and on, the same offsets are in other blocks.
        let covered = self.slots.extract_if((log, offsets.start)..(log, offsets.end), |_, _| true);
        self.bytes -= covered.map(|(_, slot)| slot.bytes).sum::<usize>();
        let slot = Slot {
            end: offsets.end,
            block: None,
            block_count: entries.len(),
            cursor: (offsets.start, 0),
            window,
            is_awaited: need == Need::Demand,
            progress: Progress::Unread,
            used_at: now,
            bytes,
        };
        self.slots.insert((log, offsets.start), slot);
        self.bytes += bytes;
        assert!(
            self.bytes <= self.bytes_max || self.slots.len() == 1,
            "the cache stays within its budget"
        );
        true
    }

    /// Fills the slot of a download, or frees it after a failure.
    pub(crate) fn finish(
        &mut self,
        log: LogKey,
        entries: &[BlockEntry],
        block: Option<Block>,
        now: MonotonicMs,
    ) {
        let offsets = offsets_of(entries);
        let slot = self
            .slots
            .get_mut(&(log, offsets.start))
            .filter(|slot| slot.end == offsets.end && slot.block.is_none());
        match (slot, block) {
            (Some(slot), Some(block)) => {
                slot.block = Some(Arc::new(block));
                slot.used_at = now;
            }
            (Some(_), None) => self.remove(log, offsets.start),
            (None, _) => {}
        }
    }

    fn remove(&mut self, log: LogKey, start: Offset) {
        self.bytes -= self.slots.remove(&(log, start)).map_or(0, |slot| slot.bytes);
    }
}

pub(crate) fn offsets_of(entries: &[BlockEntry]) -> Range<Offset> {
    entries[0].start..entries[entries.len() - 1].end
}
