//! Keeps reads of old records from delaying commits on the same disk.
//!
//! A disk serves its queue in order, so a commit waits for all reads before it. The kernel's
//! read-ahead puts megabytes there for each file, and a cloud volume needs 8 ms for one. So while
//! records are being committed, the kernel reads nothing ahead. The readers of a disk instead take
//! turns to load one piece each.
//!
//! On a fast disk, the turns would halve the speed of the readers, and commits would gain nothing. So
//! they end for a while when they show that the disk is fast.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;

use super::file::{DiskFile, ReadPattern};

/// A commit waits for one piece, and for one of compaction. A smaller piece would leave a fast volume idle.
const PIECE_BYTES: u64 = 512 << 10;
/// Reads are paced for this long after a commit.
const PACED_MS: i64 = 10_000;
/// A disk is fast if it loads this much in turns.
const FAST_BYTES_PER_MS: u64 = 400_000;
/// A volume can exceed its limit for a moment, so its speed is measured over at least this time.
const MEASUREMENT_MS: u64 = 1_000;
/// After this time, the speed of a fast disk is measured again.
const FAST_MS: i64 = 30_000;

/// The turns of the readers of one disk. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct ColdReads(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// The latest time on the clock of a shard. These clocks never go back, but can start at different times.
    now_ms: AtomicI64,
    paced_until_ms: AtomicI64,
    fast_until_ms: AtomicI64,
    /// Held while one piece is loaded.
    turn: Mutex<Measurement>,
}

/// What the turns have read from the disk.
#[derive(Debug, Default)]
struct Measurement {
    since_ms: i64,
    bytes: u64,
}

impl Measurement {
    /// Adds a piece. Returns true if it ends a measurement, and the disk was fast.
    fn add(&mut self, bytes: u64, now_ms: i64) -> bool {
        let duration_ms = now_ms.abs_diff(self.since_ms);
        if duration_ms < MEASUREMENT_MS {
            self.bytes += bytes;
            return false;
        }
        let ended = std::mem::replace(self, Self { since_ms: now_ms, bytes });
        ended.bytes / duration_ms >= FAST_BYTES_PER_MS
    }
}

/// Loads one file into the page cache for a reader that goes through it in order.
#[derive(Debug)]
pub(crate) struct ReadAhead<'a> {
    shared: &'a Shared,
    takes_turns: bool,
    loaded_end: u64,
    /// The end of the data.
    end: u64,
}

impl ColdReads {
    pub(crate) fn on_commit(&self) {
        let now_ms = self.0.now_ms.load(Ordering::Relaxed);
        self.0.paced_until_ms.fetch_max(now_ms.saturating_add(PACED_MS), Ordering::Relaxed);
    }

    pub(crate) fn on_tick(&self, now_ms: i64) {
        self.0.now_ms.fetch_max(now_ms, Ordering::Relaxed);
    }

    /// Prepares a file for reads below `end`. Call it before the first one, which could start the
    /// kernel's read-ahead. Without recent commits, or on a fast disk, it leaves `pattern` to the kernel
    /// and returns `None`.
    pub(crate) fn begin(
        &self,
        file: &impl DiskFile,
        end: u64,
        pattern: ReadPattern,
    ) -> Option<ReadAhead<'_>> {
        let shared = &*self.0;
        let paced_ms = shared.fast_until_ms.load(Ordering::Relaxed)
            ..shared.paced_until_ms.load(Ordering::Relaxed);
        let is_paced = paced_ms.contains(&shared.now_ms.load(Ordering::Relaxed));
        file.advise(if is_paced { ReadPattern::Random } else { pattern });
        is_paced.then_some(ReadAhead { shared, takes_turns: true, loaded_end: 0, end })
    }
}

impl ReadAhead<'_> {
    /// For a thread with a low priority. Other readers would wait until it gets a processor.
    pub(crate) fn without_turns(self) -> Self {
        Self { takes_turns: false, ..self }
    }

    /// Loads the range, and the rest of its last piece. Waits for the disk, and for other readers.
    pub(crate) fn load(&mut self, file: &impl DiskFile, range: Range<u64>) {
        self.loaded_end = self.loaded_end.max(range.start);
        while self.loaded_end < range.end.min(self.end) {
            // All readers use the same pieces, so that short reads do not cause small operations.
            let piece_end = (self.loaded_end + 1).next_multiple_of(PIECE_BYTES).min(self.end);
            let turn = self.takes_turns.then(|| self.shared.turn.lock());
            let read_bytes = file.load(self.loaded_end, piece_end);
            if let Some(mut turn) = turn {
                let now_ms = self.shared.now_ms.load(Ordering::Relaxed);
                if turn.add(read_bytes, now_ms) {
                    self.shared
                        .fast_until_ms
                        .store(now_ms.saturating_add(FAST_MS), Ordering::Relaxed);
                }
                parking_lot::MutexGuard::unlock_fair(turn);
            }
            self.loaded_end = piece_end;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, OpenMode, SimDisk};

    /// Commits and reads for one second at each of these speeds. Returns in which seconds reads took turns.
    fn paced_seconds(megabytes_per_second: &[u64]) -> Vec<i64> {
        let file = SimDisk::new(1).open("segment", OpenMode::Replace).unwrap();
        let cold_reads = ColdReads::default();
        let mut paced = Vec::new();
        for (second, megabytes) in (0..).zip(megabytes_per_second) {
            cold_reads.on_tick(second * 1_000);
            cold_reads.on_commit();
            if let Some(mut read_ahead) = cold_reads.begin(&file, u64::MAX, ReadPattern::Normal) {
                read_ahead.load(&file, 0..megabytes * 1_000_000);
                paced.push(second);
            }
        }
        paced
    }

    /// Regression: on a disk of 1,100 MB/s, a consumer got 600 MB/s.
    #[test]
    fn a_fast_disk_takes_turns_only_to_measure_its_speed() {
        assert_eq!(paced_seconds(&[600; 35]), [0, 1, 31, 32]);
        assert_eq!(paced_seconds(&[131, 390, 131, 131]), [0, 1, 2, 3]);
    }
}
