//! Counts the unread records in this broker's logs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use varve_partition::shard::{PartitionHandle, Partitions};
use varve_protocol::messages::count_unread::{ReadPosition, Unread};
use varve_protocol::vocabulary::{
    MonotonicMs, Now, Offset, PartitionIndex, TimestampMs, TopicIdPartition,
};
use varve_runtime::{clock, spawn};
use varve_storage::Backlog;

/// After this time, the disk counts as hung, and the result has only what the offsets show.
const SCAN_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The headers that are read for one position, and for all positions of a request.
const POSITION_BATCHES_MAX: usize = 2_048;
const REQUEST_BATCHES_MAX: usize = 200_000;
/// A scan is repeated after this time, because compaction may have removed its first record.
const REFRESH_MS: i64 = 300_000;
/// A scan that nobody has asked for in this time is forgotten.
const UNUSED_MS_MAX: i64 = 60_000;
const SCANS_MAX: usize = 100_000;

#[derive(Debug, Default)]
pub(crate) struct UnreadCounter {
    /// Held while the logs are read, so a hung disk blocks only one thread.
    scans: Arc<Mutex<Scans>>,
}

/// The offsets of idle groups do not change, so their scans can be used again.
#[derive(Debug, Default)]
struct Scans {
    known: BTreeMap<ReadPosition, Scan>,
    swept_at: MonotonicMs,
}

#[derive(Clone, Copy, Debug)]
struct Scan {
    backlog: Backlog,
    log_start: Offset,
    read_at: MonotonicMs,
    used_at: MonotonicMs,
}

impl UnreadCounter {
    /// One result for each position. It is unknown if this broker has no replica.
    pub(crate) async fn count(
        &self,
        logs: &Partitions,
        positions: Vec<ReadPosition>,
    ) -> Vec<Unread> {
        let positions = Arc::new(positions);
        let scanning = async {
            let mut scans = Arc::clone(&self.scans).lock_owned().await;
            let logs = logs.clone();
            let positions = Arc::clone(&positions);
            spawn::blocking(move || scans.count(&logs, &positions, clock::both())).await
        };
        tokio::time::timeout(SCAN_TIMEOUT, scanning).await.unwrap_or_else(|_| {
            let count = |position| log_of(logs, position).map(|log| by_offsets(&log, position));
            positions.iter().map(|position| count(position).unwrap_or_default()).collect()
        })
    }
}

impl Scans {
    fn count(&mut self, logs: &Partitions, positions: &[ReadPosition], now: Now) -> Vec<Unread> {
        if now.monotonic - self.swept_at > UNUSED_MS_MAX {
            self.known.retain(|_, scan| now.monotonic - scan.used_at < UNUSED_MS_MAX);
            self.swept_at = now.monotonic;
        }
        let mut batches_left = REQUEST_BATCHES_MAX;
        let count = |position| {
            let Some(log) = log_of(logs, position) else { return Unread::default() };
            let unread = by_offsets(&log, position);
            if unread.records == 0 {
                return unread;
            }
            let found = self.backlog(&log, position, &unread, now.monotonic, &mut batches_left);
            let Some(backlog) = found else { return unread };
            let records = backlog.records(Offset(unread.high_watermark));
            let age_ms =
                backlog.first_timestamp.map(|time| now.wall.0.saturating_sub(time.0).max(0));
            let time_to_loss_ms = log
                .config()
                .filter(|_| !log.tiering().is_tiered())
                .and_then(|config| log.reader().time_to_loss_ms(&backlog, &config, now.wall));
            Unread {
                records,
                first_offset: backlog.first_offset.map_or(-1, |offset| offset.0),
                age_ms: if records == 0 { 0 } else { age_ms.unwrap_or(-1) },
                time_to_loss_ms: time_to_loss_ms.unwrap_or(-1),
                ..unread
            }
        };
        positions.iter().map(count).collect()
    }

    /// `None` if the log cannot be read.
    fn backlog(
        &mut self,
        log: &PartitionHandle,
        position: &ReadPosition,
        unread: &Unread,
        now: MonotonicMs,
        batches_left: &mut usize,
    ) -> Option<Backlog> {
        let log_start = Offset(unread.log_start);
        let end = Offset(unread.high_watermark);
        let reader = log.reader();
        if let Some(scan) = self.known.get_mut(position)
            && now - scan.read_at < REFRESH_MS
            && scan.log_start == log_start
            && reader.is_current(&scan.backlog, end)
        {
            scan.used_at = now;
            return Some(scan.backlog);
        }
        let from = match position.offset {
            0.. => Offset(position.offset).max(log_start),
            _ => reader
                .batch_for_timestamp(TimestampMs(position.since_ms), end, POSITION_BATCHES_MAX)
                .ok()??,
        };
        // Two batches tell a consumer at a marker from one that is behind.
        let backlog =
            reader.backlog(from, end, (*batches_left).clamp(2, POSITION_BATCHES_MAX)).ok()?;
        *batches_left = batches_left.saturating_sub(backlog.batch_count);
        if self.known.len() < SCANS_MAX {
            self.known.insert(*position, Scan { backlog, log_start, read_at: now, used_at: now });
        }
        Some(backlog)
    }
}

fn log_of(logs: &Partitions, position: &ReadPosition) -> Option<PartitionHandle> {
    let partition = PartitionIndex(position.partition);
    logs.get(&TopicIdPartition { topic_id: position.topic_id, partition })
}

/// What the offsets show without the disk. Records that retention has deleted do not count.
fn by_offsets(log: &PartitionHandle, position: &ReadPosition) -> Unread {
    let log_start = log.first_offset().0;
    let last_stable = log.last_stable_offset().0;
    let high_watermark = log.high_watermark().0;
    let records = (high_watermark - position.offset.max(log_start)).max(0);
    Unread {
        records: if position.offset < 0 && records > 0 { -1 } else { records },
        age_ms: if records == 0 { 0 } else { -1 },
        log_start,
        last_stable,
        high_watermark,
        ..Unread::default()
    }
}
