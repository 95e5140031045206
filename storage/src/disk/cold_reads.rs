//! Keeps reads of old records from delaying commits on the same disk.
//!
//! A disk serves its queue in order, so a commit waits for all reads before it. The kernel's
//! read-ahead puts megabytes there for each file, and a cloud volume needs 8 ms for one. So while
//! records are being committed, the kernel reads nothing ahead. The readers of a disk instead take
//! turns to load one piece each.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;

use super::file::{DiskFile, ReadPattern};

/// A commit waits for at most this much. A smaller piece would leave a fast volume idle.
const PIECE_BYTES: u64 = 512 << 10;
/// Reads are paced for this long after a commit.
const PACED_MS: i64 = 10_000;

/// The turns of the readers of one disk. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct ColdReads(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// The latest time on the clock of a shard. These clocks start together, and never go back.
    now_ms: AtomicI64,
    paced_until_ms: AtomicI64,
    /// Held while one piece is loaded.
    turn: Mutex<()>,
}

/// Loads one file into the page cache for a reader that goes through it in order.
#[derive(Debug)]
pub(crate) struct ReadAhead<'a> {
    shared: &'a Shared,
    loaded_end: u64,
    /// The end of the data.
    end: u64,
}

impl ColdReads {
    pub(crate) fn on_commit(&self, now_ms: i64) {
        self.0.paced_until_ms.fetch_max(now_ms.saturating_add(PACED_MS), Ordering::Relaxed);
    }

    pub(crate) fn on_tick(&self, now_ms: i64) {
        self.0.now_ms.fetch_max(now_ms, Ordering::Relaxed);
    }

    /// Prepares a file for reads below `end`. Call it before the first one, which could start the
    /// kernel's read-ahead. Without recent commits, it leaves `pattern` to the kernel and returns `None`.
    pub(crate) fn begin(
        &self,
        file: &impl DiskFile,
        end: u64,
        pattern: ReadPattern,
    ) -> Option<ReadAhead<'_>> {
        let shared = &*self.0;
        let is_paced =
            shared.now_ms.load(Ordering::Relaxed) < shared.paced_until_ms.load(Ordering::Relaxed);
        file.advise(if is_paced { ReadPattern::Random } else { pattern });
        is_paced.then_some(ReadAhead { shared, loaded_end: 0, end })
    }
}

impl ReadAhead<'_> {
    /// Loads the range, and the rest of its last piece. Waits for the disk, and for other readers.
    pub(crate) fn load(&mut self, file: &impl DiskFile, range: Range<u64>) {
        self.loaded_end = self.loaded_end.max(range.start);
        while self.loaded_end < range.end.min(self.end) {
            // All readers use the same pieces, so that short reads do not cause small operations.
            let piece_end = (self.loaded_end + 1).next_multiple_of(PIECE_BYTES).min(self.end);
            let turn = self.shared.turn.lock();
            file.load(self.loaded_end, piece_end);
            parking_lot::MutexGuard::unlock_fair(turn);
            self.loaded_end = piece_end;
        }
    }
}
