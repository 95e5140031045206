//! Repairs a corrupt log with the records of another replica.
//!
//! ```text
//! Replace ─► done
//!    │ the leader has other batches
//!    ▼
//! FindLeaderEnd ─► CheckLeader ─► truncate, and fetch the rest again
//!    ▲
//!    └ recovery found that records are missing
//! ```
//! A follower fetches each corrupt range from the leader and overwrites it. Meanwhile it reports no
//! progress, so it cannot return to the ISR. If the leader's copy is corrupt too, the fetch fails and
//! is repeated. That leader then steps down, or fetches the range from each follower in turn.
//!
//! A truncation also deletes intact records, which may be the last copies. So a follower first reads
//! all of them from the leader. While that fails, it keeps its log unchanged.

use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset, TopicIdPartition};
use varve_storage::{Corruption, Disk, Log, ReadError, Replacement, TruncateError};

use super::position::fetch_position;
use super::truncation::{reset, truncate_corruption};
use super::{Now, ShardCore};
use crate::partition::{CorruptionRecord, Partition, RepairStep, Truncation};
use crate::shard::command::Effect;
use crate::shard::replica::{FetchPosition, Fetched, ReplicaAppendError};

/// The interval between two requests of a follower to leave the ISR. Also the time after which a
/// leader tries the next follower.
pub(super) const RETRY_MS: i64 = 2_000;

/// Reads one batch. Returns the corruption that prevents this, if any.
pub(super) fn corruption_at<D: Disk>(log: &Log<D>, offset: Offset) -> Option<Corruption> {
    let reader = log.reader();
    match reader.read(offset.max(reader.log_start()), 1, reader.log_end(), true) {
        Err(ReadError::Corrupt(corruption)) => Some(*corruption),
        _ => None,
    }
}

/// Starts the repair again in a new leader epoch. A follower that can be elected must wait.
pub(super) fn restart_repair<D: Disk>(log: &Log<D>, partition: &mut Partition, is_electable: bool) {
    let Some(record) = partition.corruption.as_mut() else { return };
    (record.step, record.source) = (None, None);
    if partition.follower().is_some() && !is_electable {
        choose_step(log, partition, log.log_start());
    }
}

/// Makes a leader fetch from the next follower. After the last one, it continues with the next
/// corrupt range, because no replica may have this one.
pub(super) fn try_next_follower<D: Disk>(
    log: &Log<D>,
    partition: &mut Partition,
    leader: BrokerId,
) {
    let followers: Vec<_> =
        partition.replicas().iter().filter(|id| **id != leader).copied().collect();
    let Some(record) = partition.corruption.as_mut() else { return };
    let next = followers.iter().skip_while(|id| Some(**id) != record.source).nth(1);
    record.source = next.or(followers.first()).copied();
    match &record.step {
        Some(_) if next.is_some() => {}
        Some(RepairStep::Replace { found, .. }) => {
            let after = found.offset + 1;
            choose_step(log, partition, after);
        }
        _ => choose_step(log, partition, log.log_start()),
    }
}

/// Chooses the next range that is still corrupt, preferably from `from` on. If there is none, the
/// repair ends.
fn choose_step<D: Disk>(log: &Log<D>, partition: &mut Partition, from: Offset) {
    let is_follower = partition.follower().is_some();
    let Some(record) = partition.corruption.as_mut() else { return };
    let before = record.step.take();
    while let Some(offset) = record.next_from(from) {
        record.remove(offset);
        let Some(found) = corruption_at(log, offset) else { continue };
        record.add(found.offset);
        let is_same =
            |step: &_| matches!(step, RepairStep::Replace { found: begun, .. } if *begun == found);
        let begun = before.filter(is_same);
        record.step = begun.or(Some(RepairStep::Replace { rest: found.clone(), found }));
        return;
    }
    match log.corrupt_from() {
        Some(from) if is_follower => {
            record.step = Some(RepairStep::FindLeaderEnd(Truncation { corruption: None, from }));
        }
        // Only another leader can supply the missing records.
        Some(_) => {}
        None => partition.corruption = None,
    }
}

impl<D: Disk, A> ShardCore<D, A> {
    /// Applies the response to a fetch during a repair. Returns the next position.
    pub(super) fn on_repair_response(
        &mut self,
        tp: &TopicIdPartition,
        (leader_epoch, fetch_offset): (LeaderEpoch, Offset),
        fetched: Fetched,
        now: Now,
    ) -> Result<FetchPosition, ReplicaAppendError> {
        let gone = ReplicaAppendError::NotFollower;
        let partition = self.partitions.get_mut(tp).ok_or(gone.clone())?;
        let log = self.logs.log_mut(tp).ok_or(gone.clone())?;
        let asked = fetch_position(partition, log).filter(|it| it.leader_epoch == leader_epoch);
        let asked = asked.ok_or(gone.clone())?;
        if asked.fetch_offset != fetch_offset {
            return Ok(asked);
        }
        if (Repair { log: &mut *log, partition: &mut *partition, now }).on_response(fetched)? {
            self.effects.push(Effect::CorruptionRepaired);
        }
        let position = fetch_position(partition, log);
        if partition.repair_step().is_none() {
            // A follower starts a new fetch session at its log end.
            self.effects.push(position.map_or(Effect::Unfollow { partition: *tp }, Effect::Follow));
        }
        self.advance(tp);
        position.ok_or(gone)
    }
}

/// A replica that processes one response. The methods return whether they have removed corruption.
struct Repair<'a, D: Disk> {
    log: &'a mut Log<D>,
    partition: &'a mut Partition,
    now: Now,
}

impl<D: Disk> Repair<'_, D> {
    fn on_response(&mut self, fetched: Fetched) -> Result<bool, ReplicaAppendError> {
        let Some(step) = self.partition.repair_step().cloned() else { return Ok(false) };
        match (step, fetched) {
            (RepairStep::Replace { found, rest }, fetched) => self.replace(found, rest, fetched),
            (RepairStep::FindLeaderEnd(truncation), Fetched::Diverging { end_offset, .. }) => {
                let from = truncation.from;
                self.check_leader(truncation, from, end_offset)
            }
            (
                RepairStep::CheckLeader { truncation, next, end },
                Fetched::Records { records, .. },
            ) => self.check_leader(truncation, end_of(&records).unwrap_or(next), end),
            // The leader has deleted the records. The follower does the same after the repair.
            (
                RepairStep::CheckLeader { truncation, next, end },
                Fetched::OutOfRange { log_start },
            ) if log_start > next => self.check_leader(truncation, log_start, end),
            // The response has only the leader's positions.
            (_, Fetched::Records { .. }) => Ok(false),
            (_, other) => {
                Err(ReplicaAppendError::Refused(format!("unexpected response {other:?}")))
            }
        }
    }

    fn set_step(&mut self, step: RepairStep) {
        self.partition.corruption.get_or_insert_default().step = Some(step);
    }

    fn replace(
        &mut self,
        found: Corruption,
        rest: Corruption,
        fetched: Fetched,
    ) -> Result<bool, ReplicaAppendError> {
        let offset = found.offset;
        let is_corrupt = |log: &Log<D>| corruption_at(log, offset).as_ref() == Some(&found);
        if !is_corrupt(self.log) {
            // Retention or compaction has removed the range, or moved it in its file.
            choose_step(self.log, self.partition, offset);
            return Ok(false);
        }
        let is_follower = self.partition.follower().is_some();
        let replacement = match fetched {
            // The records follow in a later response.
            Fetched::Records { records, high_watermark, .. }
                if records.is_empty() && (high_watermark > rest.offset || !is_follower) =>
            {
                return Ok(false);
            }
            // The leader has deleted the records. The follower does the same after the repair.
            Fetched::OutOfRange { log_start } if log_start > rest.offset && is_follower => {
                self.partition.corruption.iter_mut().for_each(|record| record.remove(offset));
                choose_step(self.log, self.partition, offset);
                return Ok(false);
            }
            Fetched::Records { records, .. } => {
                self.log.replace_corrupt_batches(&rest, &records)?
            }
            Fetched::OutOfRange { .. } | Fetched::Diverging { .. } => Replacement::Mismatch,
        };
        match (replacement, is_corrupt(self.log)) {
            (Replacement::Partial { offset: next, .. } | Replacement::Complete(next), false) => {
                let tp = self.log.partition();
                tracing::warn!(partition = %tp, %offset, "repaired corrupt records from another replica");
                // Corruption often covers several batches.
                self.on_progress().add(next);
                choose_step(self.log, self.partition, offset);
                return Ok(true);
            }
            (Replacement::Partial { offset, position }, true) => {
                let rest = Corruption { offset, position, ..rest };
                self.on_progress().step = Some(RepairStep::Replace { found, rest });
            }
            _ if is_follower => {
                // The truncation also removes earlier batches whose headers are not trustworthy.
                let truncation = Truncation { from: found.segment, corruption: Some(found) };
                self.set_step(RepairStep::FindLeaderEnd(truncation));
            }
            _ => return Err(ReplicaAppendError::Corrupt(offset)),
        }
        Ok(false)
    }

    /// A leader keeps fetching from a follower whose copies fit.
    fn on_progress(&mut self) -> &mut CorruptionRecord {
        let record = self.partition.corruption.get_or_insert_default();
        record.retry_ms = Some(self.now.monotonic_ms.saturating_add(RETRY_MS));
        record
    }

    /// The leader could read its records up to `next`. Truncates the log if that is all of them.
    fn check_leader(
        &mut self,
        truncation: Truncation,
        next: Offset,
        end: Offset,
    ) -> Result<bool, ReplicaAppendError> {
        if next < end {
            self.set_step(RepairStep::CheckLeader { truncation, next, end });
            return Ok(false);
        }
        let (log_start, corruption) = (self.log.log_start(), truncation.corruption.as_ref());
        if corruption.is_some_and(|it| corruption_at(self.log, it.offset).as_ref() != Some(it)) {
            // Retention or compaction has changed the segment in the meantime.
            choose_step(self.log, self.partition, log_start);
            return Ok(false);
        }
        match truncate_corruption(self.log, self.partition, corruption, self.now) {
            // Earlier records are corrupt too, so the follower must copy the whole log again.
            Err(TruncateError::Corrupt { .. }) if truncation.from > log_start => {
                return self.check_leader(
                    Truncation { from: log_start, ..truncation },
                    log_start,
                    end,
                );
            }
            Err(TruncateError::Corrupt { .. }) => reset(self.log, self.partition, self.now)?,
            truncated => truncated?,
        }
        tracing::warn!(
            partition = %self.log.partition(), log_end = %self.log.log_end(),
            "truncated log before corrupt records, fetching the rest from the leader"
        );
        choose_step(self.log, self.partition, log_start);
        Ok(true)
    }
}

/// The offset after the last batch. `None` if there is none.
fn end_of(mut records: &[u8]) -> Option<Offset> {
    let mut end = None;
    while let Ok(header) = BatchHeader::parse(records)
        && let Some(rest) = records.get(header.size()..)
    {
        (end, records) = (Some(header.next_offset()), rest);
    }
    end
}
