//! Counts the unread records in this broker's logs.
//!
//! Owners take turns, and each has its own limits. So a user with too many positions leaves only its
//! own lag unknown.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use varve_budget::{Budget, Charge, Owner};
use varve_cluster::metadata_log::MetadataHandle;
use varve_partition::shard::{PartitionHandle, Partitions};
use varve_protocol::messages::CountUnreadRequest;
use varve_protocol::messages::count_unread::{PositionOwner, ReadPosition, Unread};
use varve_protocol::vocabulary::{
    MonotonicMs, Now, Offset, PartitionIndex, TimestampMs, TopicIdPartition,
};
use varve_runtime::fair_semaphore::FairSemaphore;
use varve_runtime::{clock, spawn};
use varve_storage::{Backlog, LogConfig};

/// After this time, the remaining positions of a request get only what the offsets show.
const SCAN_TIMEOUT: Duration = Duration::from_millis(1_500);
/// A turn ends with the first position that is finished after this time.
const TURN_DURATION: Duration = Duration::from_millis(5);
/// The headers that are read for one position, and for all positions of an owner in a request.
const POSITION_BATCHES_MAX: usize = 2_048;
const OWNER_BATCHES_MAX: usize = 200_000;
/// A scan is repeated after this time, because compaction may have removed its first record.
const REFRESH_MS: i64 = 300_000;
/// A scan that nobody has asked for in this time is forgotten.
const UNUSED_MS_MAX: i64 = 60_000;
const SCANS_MAX: usize = 100_000;

#[derive(Debug)]
pub(crate) struct UnreadCounter {
    /// Its only permit is held while the logs are read, so a hung disk blocks only one thread.
    turns: FairSemaphore,
    /// Only the holder of the permit locks it.
    scans: Arc<Mutex<Scans>>,
}

/// The offsets of idle groups do not change, so their scans can be used again.
#[derive(Debug)]
struct Scans {
    known: BTreeMap<ReadPosition, Scan>,
    /// Counts the entries of `known`.
    budget: Budget,
    swept_at: MonotonicMs,
}

#[derive(Debug)]
struct Scan {
    backlog: Backlog,
    log_start: Offset,
    read_at: MonotonicMs,
    used_at: MonotonicMs,
    _charge: Charge,
}

/// What one owner may still read for a request.
#[derive(Clone, Debug)]
struct Allowance {
    owner: Owner,
    batches_left: usize,
}

impl UnreadCounter {
    /// Remembers the scans of at most `positions_max` positions.
    pub(crate) fn new(positions_max: usize) -> Self {
        let scans = Scans {
            known: BTreeMap::new(),
            budget: Budget::new(positions_max.min(SCANS_MAX) as u64),
            swept_at: MonotonicMs::default(),
        };
        Self { turns: FairSemaphore::with_owner_limit(1, 1), scans: Arc::new(Mutex::new(scans)) }
    }

    /// One result for each position. It is unknown if this broker has no replica.
    pub(crate) async fn count(
        &self,
        logs: &Partitions,
        metadata: &MetadataHandle,
        request: CountUnreadRequest,
    ) -> Vec<Unread> {
        let mut counts = Vec::new();
        for (owner, positions) in split_by_owner(request) {
            counts.push(self.count_for(owner, logs, metadata, positions.into()));
        }
        join_all(counts).await.concat()
    }

    async fn count_for(
        &self,
        owner: Owner,
        logs: &Partitions,
        metadata: &MetadataHandle,
        positions: Arc<[ReadPosition]>,
    ) -> Vec<Unread> {
        let mut results: Vec<Unread> = Vec::with_capacity(positions.len());
        let scanning = async {
            let mut allowance = Allowance { owner, batches_left: OWNER_BATCHES_MAX };
            while results.len() < positions.len() {
                let turn = self.turns.acquire(&allowance.owner).await;
                let scans = Arc::clone(&self.scans);
                let logs = logs.clone();
                let metadata = metadata.clone();
                let positions = Arc::clone(&positions);
                let first = results.len();
                let counting = spawn::blocking(move || {
                    let _turn = turn;
                    let found = scans.lock().count_some(
                        &logs,
                        &metadata,
                        &positions[first..],
                        &mut allowance,
                    );
                    (found, allowance)
                });
                let (found, left) = counting.await;
                results.extend(found);
                allowance = left;
            }
        };
        let _ = tokio::time::timeout(SCAN_TIMEOUT, scanning).await;
        for position in &positions[results.len()..] {
            let unread = log_of(logs, position).map(|log| by_offsets(&log, position));
            results.push(unread.unwrap_or_default());
        }
        results
    }
}

impl Scans {
    /// The results for as many positions as fit into a turn, and for at least one.
    fn count_some(
        &mut self,
        logs: &Partitions,
        metadata: &MetadataHandle,
        positions: &[ReadPosition],
        allowance: &mut Allowance,
    ) -> Vec<Unread> {
        let began = clock::now();
        let now = clock::both();
        if now.monotonic - self.swept_at > UNUSED_MS_MAX {
            self.known.retain(|_, scan| now.monotonic - scan.used_at < UNUSED_MS_MAX);
            self.swept_at = now.monotonic;
        }
        let mut results = Vec::new();
        for position in positions {
            let log = log_of(logs, position);
            let unread = log.map(|log| self.count(&log, metadata, position, now, allowance));
            results.push(unread.unwrap_or_default());
            if clock::since(began) >= TURN_DURATION {
                break;
            }
        }
        results
    }

    fn count(
        &mut self,
        log: &PartitionHandle,
        metadata: &MetadataHandle,
        position: &ReadPosition,
        now: Now,
        allowance: &mut Allowance,
    ) -> Unread {
        let unread = by_offsets(log, position);
        if unread.records == 0 {
            return unread;
        }
        let found = self.backlog(log, position, &unread, now.monotonic, allowance);
        let Some(backlog) = found else { return unread };
        let records = backlog.records(Offset(unread.high_watermark));
        let age_ms = backlog.first_timestamp.map(|time| now.wall.0.saturating_sub(time.0).max(0));
        let time_to_loss_ms = visible_config(log, metadata)
            .filter(|_| !log.tiering().is_tiered())
            .and_then(|config| log.reader().time_to_loss_ms(&backlog, &config, now.wall));
        Unread {
            records,
            first_offset: backlog.first_offset.map_or(-1, |offset| offset.0),
            age_ms: if records == 0 { 0 } else { age_ms.unwrap_or(-1) },
            time_to_loss_ms: time_to_loss_ms.unwrap_or(-1),
            ..unread
        }
    }

    /// `None` if the log cannot be read.
    fn backlog(
        &mut self,
        log: &PartitionHandle,
        position: &ReadPosition,
        unread: &Unread,
        now: MonotonicMs,
        allowance: &mut Allowance,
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
        let batches_max = allowance.batches_left.clamp(2, POSITION_BATCHES_MAX);
        let backlog = reader.backlog(from, end, batches_max).ok()?;
        allowance.batches_left = allowance.batches_left.saturating_sub(backlog.batch_count);
        self.known.remove(position);
        if let Ok(charge) = self.budget.take(&allowance.owner, 1) {
            let scan = Scan { backlog, log_start, read_at: now, used_at: now, _charge: charge };
            self.known.insert(*position, scan);
        }
        Some(backlog)
    }
}

/// The request for positions that are sorted by their owners.
pub(super) fn request_for(positions: &[(Owner, ReadPosition)]) -> CountUnreadRequest {
    let owners = positions.chunk_by(|left, right| left.0 == right.0).map(|run| PositionOwner {
        owner: run[0].0.to_string(),
        count: i32::try_from(run.len()).unwrap_or(i32::MAX),
    });
    CountUnreadRequest {
        positions: positions.iter().map(|(_, position)| *position).collect(),
        owners: owners.collect(),
    }
}

/// Keeps the order of the positions.
fn split_by_owner(request: CountUnreadRequest) -> Vec<(Owner, Vec<ReadPosition>)> {
    let mut positions = request.positions.into_iter();
    let mut lists = Vec::new();
    for run in request.owners {
        let count = usize::try_from(run.count).unwrap_or(0);
        lists.push((Owner::parse(&run.owner), positions.by_ref().take(count).collect()));
    }
    lists.push((Owner::Unknown, positions.collect()));
    lists
}

/// The settings by which clients lose records. A log keeps more while a shorter retention can be undone.
fn visible_config(log: &PartitionHandle, metadata: &MetadataHandle) -> Option<Arc<LogConfig>> {
    let image = metadata.image();
    let topic = image.stored_topic(log.partition().topic_id)?;
    match topic.former_retentions.is_empty() {
        true => log.config(),
        false => Some(Arc::new(metadata.layers(&image).log_config(&topic.configs))),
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a leader did not know the owners, so the positions of one user took all its time.
    #[test]
    fn a_leader_finds_the_owner_of_each_position() {
        let at = |offset| ReadPosition { offset, ..ReadPosition::default() };
        let address = Owner::parse("fd00::");
        let user = Owner::parse("User:billing");
        let positions = [(address.clone(), at(2)), (address.clone(), at(3)), (user.clone(), at(1))];
        let mut request = request_for(&positions);
        request.positions.push(at(4));
        assert_eq!(
            split_by_owner(request),
            [(address, vec![at(2), at(3)]), (user, vec![at(1)]), (Owner::Unknown, vec![at(4)])]
        );
    }
}
