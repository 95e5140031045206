//! The state machine with which the leader of one partition follows its source.
//!
//! A mirror never truncates on the word of its source. It halts instead. A plain fetch notices neither
//! an unclean election nor a recreated topic, so three checks precede it: of the IDs, of the last
//! epoch (KIP-320), and of the last records. They hold for one leader of the source, on one connection.

use bytes::Bytes;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::fetch::PartitionData;
use varve_protocol::mirror::{HaltReason, MirrorReport, MirrorSource, MirrorState};
use varve_protocol::records::{BatchError, Batches, DecompressLimits, RecordBatch};
use varve_protocol::vocabulary::{LeaderEpoch, MonotonicMs, Offset, PartitionIndex, TopicId};
use varve_sabotage::{self as sabotage, Sabotage};

use crate::batches::{BatchFault, OFFSET_MAX, contradicts, convert};
use crate::source::{Failure, Located};

/// A broker of the source can have old metadata, for example during its start. A partition halts only
/// once all answers have lacked its topic or its epoch for this long. It copies nothing meanwhile.
const DOUBT_MS_MAX: i64 = 30_000;
/// How long a trim waits for the offsets of groups. Otherwise stalled rounds would end all retention.
/// A later trim begins to wait when the one before it is applied.
const TRIM_DELAY_MS_MAX: i64 = 1_800_000;

/// One partition of a mirror, within one leader epoch of this cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionMirror {
    phase: Phase,
    /// Since when the metadata of the source contradicts the mirror.
    doubted_since: Option<MonotonicMs>,
    /// The first offset of the source in its last responses. No CRC covers it.
    source_starts: [Offset; 3],
    /// The oldest trim that waits, and since when.
    waiting_trim: Option<(Offset, MonotonicMs)>,
}

/// ```text
///            on_metadata            on_positions             on_fetched
///  Locating ────────────► Checking ─────────────► Comparing ───────────► Following
///      ▲                                                                     │
///      └──────────────── a failure, or another leader ───────────────────────┘
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    #[default]
    Locating,
    Checking(Leader),
    /// The fetch includes the last offset of the mirror.
    Comparing(Leader),
    Following(Leader),
}

/// The leader of a partition at the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    pub broker: i32,
    /// Each request has it, so that it fails after an election.
    pub epoch: LeaderEpoch,
    pub topic_id: TopicId,
}

/// What this cluster has of the partition.
#[derive(Clone, Copy, Debug)]
pub struct Local<'a> {
    pub source: &'a MirrorSource,
    pub state: MirrorState,
    pub partition: PartitionIndex,
    pub partition_count: i32,
    pub leader_epoch: LeaderEpoch,
    pub first_offset: Offset,
    pub high_watermark: Offset,
    pub log_end: Offset,
    /// Then the leader fetches nothing, and no trim waits.
    pub is_space_low: bool,
}

/// What the leader does after an input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Continue,
    /// Commit these in the metadata. Then repeat the input.
    Commit(Vec<MirrorReport>),
    Append(Bytes),
    /// Commit the halt. The failure has the details.
    Halt(HaltReason, Option<Failure>),
    /// Call [`PartitionMirror::reset`], and wait.
    Retry(Failure),
}

impl Phase {
    #[must_use]
    pub fn leader(self) -> Option<Leader> {
        match self {
            Self::Locating => None,
            Self::Checking(leader) | Self::Comparing(leader) | Self::Following(leader) => {
                Some(leader)
            }
        }
    }
}

impl PartitionMirror {
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// After any failure, and when the connection to the leader has ended.
    pub fn reset(&mut self) {
        self.phase = Phase::Locating;
    }

    /// The first check.
    pub fn on_metadata(&mut self, local: &Local<'_>, located: &Located, now: MonotonicMs) -> Step {
        if located.cluster_id != local.source.cluster_id {
            return Step::Halt(HaltReason::OtherCluster, None);
        }
        let topic = match located.topic(&local.source.topic) {
            Ok(topic) => topic,
            Err(missing @ Failure::Rejected(ErrorCode::UnknownTopicOrPartition)) => {
                return self.doubt(HaltReason::TopicDeleted, missing, now);
            }
            Err(failure) => return Step::Retry(failure),
        };
        if !local.source.may_be_topic(topic.id) && !sabotage::is_on(Sabotage::FollowRecreatedTopic)
        {
            return Step::Halt(HaltReason::TopicRecreated, None);
        }
        let leader = usize::try_from(local.partition.0).ok().and_then(|at| topic.leaders.get(at));
        let Some(&leader) = leader else {
            let missing = Failure::Rejected(ErrorCode::UnknownTopicOrPartition);
            return self.doubt(HaltReason::TopicRecreated, missing, now);
        };
        if leader.broker < 0 && sabotage::is_on(Sabotage::HaltWithoutLeader) {
            return Step::Halt(HaltReason::Diverged, None);
        }
        if leader.broker < 0 {
            return Step::Retry(Failure::Rejected(ErrorCode::LeaderNotAvailable));
        }
        if (0..local.state.source_epoch.0).contains(&leader.epoch.0) && is_checked() {
            return self.doubt(HaltReason::Diverged, Failure::OlderEpoch(leader.epoch), now);
        }
        self.doubted_since = None;
        if self.phase.leader() != Some(leader) {
            self.phase = Phase::Checking(leader);
        }
        let count = i32::try_from(topic.leaders.len()).unwrap_or(i32::MAX);
        if count <= local.partition_count {
            return Step::Continue;
        }
        let epoch = topic.leaders.iter().map(|leader| leader.epoch).fold(leader.epoch, Ord::max);
        Step::Commit(vec![MirrorReport::Partitions { count, epoch }])
    }

    /// The epoch whose end [`Self::on_positions`] needs. `None` if the mirror has no batch of the source.
    #[must_use]
    pub fn epoch_to_check(local: &Local<'_>) -> Option<LeaderEpoch> {
        Some(local.state.source_epoch)
            .filter(|epoch| epoch.0 >= 0 && local.log_end > local.state.start)
    }

    /// The second check. `epoch_end` is the response for [`Self::epoch_to_check`], and `start` is the
    /// first offset of the source.
    pub fn on_positions(
        &mut self,
        local: &Local<'_>,
        epoch_end: Option<(LeaderEpoch, Offset)>,
        start: Offset,
    ) -> Step {
        let Phase::Checking(leader) = self.phase else { return Step::Continue };
        if let Some(wanted) = Self::epoch_to_check(local)
            && epoch_end.is_none_or(|(epoch, end)| epoch != wanted || end < local.log_end)
            && is_checked()
        {
            return Step::Halt(HaltReason::Diverged, None);
        }
        if start >= OFFSET_MAX {
            return Step::Retry(Failure::Incomplete);
        }
        self.note_start(start);
        if start > local.log_end {
            // The leader gives up its whole log, and nothing else confirms this start.
            let is_confirmed = self.source_starts.iter().all(|known| *known == start);
            let missed = MirrorReport::Missed { start: local.log_end, end: start };
            return if is_confirmed { Step::Commit(vec![missed]) } else { Step::Continue };
        }
        self.phase = match start.max(local.first_offset) < local.log_end {
            true => Phase::Comparing(leader),
            false => Phase::Following(leader),
        };
        Step::Continue
    }

    /// `None` until the first two checks have passed.
    #[must_use]
    pub fn fetch_offset(&self, local: &Local<'_>) -> Option<Offset> {
        match self.phase {
            Phase::Locating | Phase::Checking(_) => None,
            Phase::Comparing(_) => Some(Offset(local.log_end.0 - 1)),
            Phase::Following(_) => Some(local.log_end),
        }
    }

    /// The response to a fetch with `read_uncommitted`. For the third check, `last_batch` is the last
    /// one of the mirror while the phase is [`Phase::Comparing`].
    pub fn on_fetched(
        &mut self,
        local: &Local<'_>,
        data: &PartitionData,
        last_batch: Option<&RecordBatch>,
        limits: &DecompressLimits,
    ) -> Step {
        if data.error_code != 0 {
            return Step::Retry(Failure::Rejected(ErrorCode::from_code(data.error_code)));
        }
        let records = data.records.to_bytes().expect("a received record set is in memory");
        match (self.phase, last_batch) {
            (Phase::Following(_), _) => {}
            // A response can be full before this partition.
            (Phase::Comparing(_), _) if Batches::new(records.clone()).next().is_none() => {
                return Step::Continue;
            }
            (Phase::Comparing(leader), Some(own)) => {
                match contradicts(records.clone(), own, limits) {
                    Ok(true) if is_checked() => return Step::Halt(HaltReason::Diverged, None),
                    Ok(_) => self.phase = Phase::Following(leader),
                    Err(error) => return on_fault(error.into()),
                }
            }
            (Phase::Comparing(_), None) => return Step::Retry(Failure::UnreadableLastBatch),
            (Phase::Locating | Phase::Checking(_), _) => return Step::Continue,
        }
        let converted =
            convert(records, local.first_offset..local.log_end, local.leader_epoch, limits);
        if converted.bytes.is_empty() {
            return converted.fault.map_or(Step::Continue, on_fault);
        }
        // No CRC covers the epoch of a batch, and no report lowers it again.
        let current = self.phase.leader().map(|leader| leader.epoch).filter(|epoch| epoch.0 >= 0);
        if current.is_some() && converted.source_epoch > current {
            return Step::Retry(Failure::Incomplete);
        }
        // The next leader must know both, so they come before the batches.
        let mut reports = Vec::new();
        let MirrorState { source_epoch, gaps_end, verified_end, .. } = local.state;
        if let Some(epoch) = converted.source_epoch.filter(|epoch| *epoch > source_epoch) {
            reports.push(MirrorReport::SourceEpoch { epoch });
        }
        let has_gap = converted.has_gap && !sabotage::is_on(Sabotage::TrustGaps);
        if has_gap && (local.log_end < verified_end || converted.end > gaps_end) {
            // One report covers all that the source has now.
            let end = converted.end.max(Offset(data.high_watermark));
            reports.push(MirrorReport::Gaps { start: local.log_end, end });
        }
        if reports.is_empty() { Step::Append(converted.bytes) } else { Step::Commit(reports) }
    }

    /// Once for each response to a fetch.
    pub fn on_source_range(&mut self, start: Offset, high_watermark: Offset) {
        if start <= high_watermark {
            self.note_start(start);
        }
    }

    /// The offset below which the mirror deletes its records, because the source has done so.
    ///
    /// Kafka Streams trims its input once it has written the output. So a trim waits for
    /// [`MirrorState::trim_end`]. Otherwise a failover could lack both.
    pub fn trim_offset(&mut self, local: &Local<'_>, now: MonotonicMs) -> Option<Offset> {
        match self.phase {
            Phase::Following(_) => {}
            Phase::Comparing(_) if local.is_space_low => {}
            _ => return None,
        }
        // A trim has no undo, so two responses must allow it.
        let [.., previous, last] = self.source_starts;
        let wanted = previous.min(last).min(local.high_watermark);
        if wanted > local.first_offset && sabotage::is_on(Sabotage::TrimAllRecords) {
            return Some(local.high_watermark);
        }
        self.waiting_trim.take_if(|(start, _)| wanted.min(*start) <= local.first_offset);
        if wanted <= local.first_offset {
            return None;
        }
        let (oldest, since) = *self.waiting_trim.get_or_insert((wanted, now));
        let allowed = if local.is_space_low || sabotage::is_on(Sabotage::TrimBeforeOffsets) {
            wanted
        } else if now - since >= TRIM_DELAY_MS_MAX {
            oldest.max(local.state.trim_end)
        } else {
            local.state.trim_end
        };
        Some(wanted.min(allowed)).filter(|start| *start > local.first_offset)
    }

    fn note_start(&mut self, start: Offset) {
        let [_, previous, last] = self.source_starts;
        self.source_starts = [previous, last, start];
    }

    fn doubt(&mut self, reason: HaltReason, failure: Failure, now: MonotonicMs) -> Step {
        match now - *self.doubted_since.get_or_insert(now) >= DOUBT_MS_MAX {
            true => Step::Halt(reason, Some(failure)),
            false => Step::Retry(failure),
        }
    }
}

/// Whether epochs and records are compared. Only deliberate bugs turn that off.
fn is_checked() -> bool {
    ![Sabotage::FollowDivergedSource, Sabotage::FollowRecreatedTopic]
        .into_iter()
        .any(sabotage::is_on)
}

fn on_fault(fault: BatchFault) -> Step {
    let reason = match fault {
        // The link may have damaged it, and the source may repair it.
        BatchFault::Batch(BatchError::Crc { .. }) => return Step::Retry(Failure::Batch(fault)),
        BatchFault::Batch(BatchError::OldMagic { .. }) => HaltReason::OldFormat,
        _ => HaltReason::InvalidBatch,
    };
    Step::Halt(reason, Some(Failure::Batch(fault)))
}

#[cfg(test)]
mod tests;
