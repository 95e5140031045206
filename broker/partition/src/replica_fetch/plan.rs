//! The state of the partitions that one fetcher fetches, and the content of its next request.
//!
//! ```text
//! on_follow ─► unsent ── take_request ──► sent ── on_response ──► appending ── on_appended ──► unsent
//!                 ▲                        │                        │
//!                 │                        ▼ error                  ▼ error
//!                 └──── resume ───────── backing off ◄──────────────┘
//! ```
//!
//! The fetcher sends each position of a partition once, because the leader remembers it. After a
//! reconnect it sends all positions again. `on_follow` and `on_unfollow` replace the earlier state
//! of a partition, so responses to earlier requests no longer apply. To detect them, each request
//! has a number. A response is valid only for positions that were sent in its request or before.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use varve_protocol::backoff::{Backoff, Jitter};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::replica_fetch::{
    ForgottenPartition, ReplicaFetchPartition, ReplicaFetchedPartition,
};
use varve_protocol::vocabulary::{
    LeaderEpoch, MonotonicMs, Offset, PartitionIndex, TopicIdPartition,
};
use varve_replication::{Fetched, FollowerPosition, LeaderOffsets, LeaderResponse, ReplicateError};

use crate::shard::{FollowerProgress, ReplicaAppend};

/// The interval at which progress reports that may be lost are sent again.
const RESEND_INTERVAL_MS: i64 = 500;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The leader does not have the position yet.
    Unsent,
    /// The position was sent in the request with this number.
    Sent(u64),
    /// The shard is appending the response.
    Appending,
    /// The leader or the shard returned an error. The position is sent again after this time.
    BackingOff { until: MonotonicMs },
}

#[derive(Clone, Debug)]
struct PlannedFetch {
    position: FollowerPosition,
    stage: Stage,
    /// Whether the leader's session has the partition.
    is_known: bool,
    /// The number of consecutive errors from the leader or the shard.
    failures: u32,
    /// The leader's high watermark in the last response.
    high_watermark: Offset,
    /// The last progress that the shard reported for the leader.
    progress: Option<FollowerProgress>,
}

impl PlannedFetch {
    /// The last progress, if the leader's high watermark does not show that the leader has it.
    fn unacknowledged(&self) -> Option<FollowerProgress> {
        self.progress.filter(|progress| progress.report.durable_end > self.high_watermark)
    }
}

/// The partitions of one shard that follow one leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct FetchPlan {
    planned: BTreeMap<TopicIdPartition, PlannedFetch>,
    /// Partitions that the leader's session still has, but that are no longer followed or have a new
    /// start. The leader forgets them before it reads the positions of the same request.
    forgotten: BTreeSet<TopicIdPartition>,
    /// Invariant: the partitions in stage `Unsent`.
    unsent: BTreeSet<TopicIdPartition>,
    /// Invariant: the partitions in stage `BackingOff`, by the end of their backoff.
    backing_off: BTreeSet<(MonotonicMs, TopicIdPartition)>,
    /// All partitions for which [`PlannedFetch::unacknowledged`] returns progress, and maybe others.
    unacknowledged: BTreeSet<TopicIdPartition>,
    /// When [`Self::unacknowledged_progress`] last checked the partitions.
    resent_at: MonotonicMs,
}

impl FetchPlan {
    /// Whether no partition is followed.
    pub(crate) fn is_empty(&self) -> bool {
        self.planned.is_empty()
    }

    /// The shard follows a partition from this position.
    pub(crate) fn on_follow(&mut self, tp: TopicIdPartition, position: FollowerPosition) {
        // The leader confirms only once that the logs match, unless it has forgotten the partition.
        self.on_unfollow(&tp);
        let planned = PlannedFetch {
            position,
            stage: Stage::Unsent,
            is_known: false,
            failures: 0,
            high_watermark: Offset(-1),
            progress: None,
        };
        self.planned.insert(tp, planned);
        self.unsent.insert(tp);
    }

    /// The shard no longer follows a partition.
    pub(crate) fn on_unfollow(&mut self, tp: &TopicIdPartition) {
        self.end_backoff(tp);
        self.unsent.remove(tp);
        if self.planned.remove(tp).is_some_and(|planned| planned.is_known) {
            self.forgotten.insert(*tp);
        }
    }

    /// Stores the progress that the shard reports. Returns whether to send it to the leader.
    pub(crate) fn on_progress(&mut self, progress: FollowerProgress) -> bool {
        let Some(planned) = self.planned.get_mut(&progress.partition) else { return false };
        if planned.position.leader_epoch != progress.report.leader_epoch {
            return false;
        }
        planned.progress = Some(progress);
        if planned.unacknowledged().is_some() {
            self.unacknowledged.insert(progress.partition);
        }
        true
    }

    /// Resets the state for a new connection, whose session at the leader is empty. Returns the
    /// progress to send again.
    pub(crate) fn on_connected(&mut self) -> Vec<FollowerProgress> {
        self.forgotten.clear();
        let mut progress = Vec::new();
        for (tp, planned) in &mut self.planned {
            planned.is_known = false;
            if matches!(planned.stage, Stage::Sent(_)) {
                planned.stage = Stage::Unsent;
                self.unsent.insert(*tp);
            }
            progress.extend(planned.progress);
        }
        progress
    }

    /// Whether there are changes to send to the leader.
    pub(crate) fn has_updates(&self) -> bool {
        !self.unsent.is_empty() || !self.forgotten.is_empty()
    }

    /// Takes the changes for the request with this number.
    pub(crate) fn take_request(
        &mut self,
        number: u64,
    ) -> (Vec<ReplicaFetchPartition>, Vec<ForgottenPartition>) {
        let mut partitions = Vec::with_capacity(self.unsent.len());
        for tp in std::mem::take(&mut self.unsent) {
            let planned = self.planned.get_mut(&tp).expect("what is unsent is followed");
            planned.stage = Stage::Sent(number);
            planned.is_known = true;
            partitions.push(ReplicaFetchPartition {
                topic_id: tp.topic_id,
                partition: tp.partition.0,
                leader_epoch: planned.position.leader_epoch.0,
                fetch_offset: planned.position.fetch_offset.0,
                last_fetched_epoch: planned.position.last_fetched_epoch.0,
            });
        }
        let forgotten = std::mem::take(&mut self.forgotten).into_iter();
        let forgotten = forgotten
            .map(|tp| ForgottenPartition { topic_id: tp.topic_id, partition: tp.partition.0 });
        (partitions, forgotten.collect())
    }

    /// Processes the response for one partition in the request with this number. Returns what the
    /// shard must append.
    pub(crate) fn on_response(
        &mut self,
        number: u64,
        response: ReplicaFetchedPartition,
        now: MonotonicMs,
    ) -> Option<ReplicaAppend> {
        let partition = PartitionIndex(response.partition);
        let tp = TopicIdPartition { topic_id: response.topic_id, partition };
        let planned = self.planned.get_mut(&tp)?;
        if !matches!(planned.stage, Stage::Sent(sent) if sent <= number) {
            return None;
        }
        let Some(append) = read_response(tp, planned.position, response) else {
            self.back_off(&tp, now);
            return None;
        };
        let mut has_only_positions = false;
        if let LeaderResponse::Records(leader) = append.fetched.response {
            has_only_positions = append.fetched.batches.bytes.is_empty();
            planned.high_watermark = leader.high_watermark;
            if planned.unacknowledged().is_some() {
                self.unacknowledged.insert(tp);
            }
        }

        // After a response with only positions, the leader's session still waits for records.
        if !has_only_positions {
            planned.stage = Stage::Appending;
        }
        Some(append)
    }

    /// Processes the result of an append by the shard.
    pub(crate) fn on_appended(
        &mut self,
        tp: &TopicIdPartition,
        result: Result<FollowerPosition, ReplicateError>,
        now: MonotonicMs,
    ) {
        let Some(planned) = self.planned.get_mut(tp) else { return };
        if planned.stage != Stage::Appending {
            // The partition was followed again in the meantime, or the response had only positions.
            // After such a response, the position changes only if the shard has dropped the log.
            // The leader compares the position with its own log, so it must get the new one.
            match result {
                _ if !matches!(planned.stage, Stage::Sent(_)) => {}
                Ok(position)
                    if position.leader_epoch == planned.position.leader_epoch
                        && position != planned.position =>
                {
                    planned.position = position;
                    planned.stage = Stage::Unsent;
                    self.unsent.insert(*tp);
                }
                Ok(_) | Err(ReplicateError::RoleChanged) => {}
                Err(_) => {
                    // The leader repeats unchanged positions only for a partition that it has forgotten.
                    self.forgotten.insert(*tp);
                    self.back_off(tp, now);
                }
            }
            return;
        }
        match result {
            Ok(position) if position.leader_epoch == planned.position.leader_epoch => {
                planned.position = position;
                planned.failures = 0;
                planned.stage = Stage::Unsent;
                self.unsent.insert(*tp);
            }
            // The partition is fetched again when the shard calls `on_follow`.
            Ok(_) | Err(ReplicateError::RoleChanged) => {
                let is_known = planned.is_known;
                self.planned.remove(tp);
                if is_known {
                    self.forgotten.insert(*tp);
                }
            }
            Err(_) => self.back_off(tp, now),
        }
    }

    /// The progress to report again, because the leader's high watermark is below the durable end that this
    /// replica has reported. The report may have been lost with a connection. Reports are repeated after an
    /// empty fetch response, and at intervals after others.
    pub(crate) fn unacknowledged_progress(
        &mut self,
        had_nothing: bool,
        now: MonotonicMs,
    ) -> Vec<FollowerProgress> {
        if !had_nothing && now - self.resent_at < RESEND_INTERVAL_MS {
            return Vec::new();
        }
        self.resent_at = now;
        let mut pending = Vec::new();
        self.unacknowledged.retain(|tp| {
            let progress = self.planned.get(tp).and_then(PlannedFetch::unacknowledged);
            pending.extend(progress);
            progress.is_some()
        });
        pending
    }

    /// When the next backoff ends.
    pub(crate) fn next_resume(&self) -> Option<MonotonicMs> {
        self.backing_off.first().map(|(until, _)| *until)
    }

    /// Ends the backoffs whose time has passed.
    pub(crate) fn resume(&mut self, now: MonotonicMs) {
        while let Some(&(until, tp)) = self.backing_off.first()
            && until <= now
        {
            self.backing_off.pop_first();
            let planned = self.planned.get_mut(&tp).expect("a partition in backoff is followed");
            planned.stage = Stage::Unsent;
            self.unsent.insert(tp);
        }
    }

    fn back_off(&mut self, tp: &TopicIdPartition, now: MonotonicMs) {
        let planned = self.planned.get_mut(tp).expect("the caller found it");
        planned.failures = planned.failures.saturating_add(1);
        let delay = BACKOFF.delay_after(planned.failures, Jitter::NONE);
        let until = now.after(delay.as_millis() as i64);
        planned.stage = Stage::BackingOff { until };
        self.backing_off.insert((until, *tp));
    }

    fn end_backoff(&mut self, tp: &TopicIdPartition) {
        if let Some(PlannedFetch { stage: Stage::BackingOff { until }, .. }) = self.planned.get(tp)
        {
            self.backing_off.remove(&(*until, *tp));
        }
    }
}

/// Converts a response. `None` for an error after which the fetch must be retried later, unless the
/// metadata changes the role first.
pub(crate) fn read_response(
    partition: TopicIdPartition,
    position: FollowerPosition,
    received: ReplicaFetchedPartition,
) -> Option<ReplicaAppend> {
    let log_start = Offset(received.log_start);
    let response = match ErrorCode::from_code(received.error_code) {
        ErrorCode::OffsetOutOfRange => LeaderResponse::OutOfRange { log_start },
        ErrorCode::None if received.diverging.epoch >= 0 => LeaderResponse::Diverging {
            epoch: LeaderEpoch(received.diverging.epoch),
            end_offset: Offset(received.diverging.end_offset),
        },
        ErrorCode::None => LeaderResponse::Records(LeaderOffsets {
            high_watermark: Offset(received.high_watermark),
            log_start,
            epoch_start: Offset(received.epoch_start),
            cleaned_end: Offset(received.cleaned_end),
        }),
        _ => return None,
    };
    let fetched = Fetched {
        epoch: position.leader_epoch,
        offset: position.fetch_offset,
        response,
        // The records come from one frame, so they are in one piece, and this does not copy them.
        batches: received.records.to_bytes().ok()?.into(),
        producers: received.producers,
    };
    Some(ReplicaAppend {
        partition,
        fetched,
        offsets_checksum: u32::try_from(received.offsets_checksum).ok(),
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use varve_protocol::vocabulary::TopicId;
    use varve_protocol::wire::RecordSet;
    use varve_replication::{LogError, ProgressReport};

    use super::*;

    fn tp(partition: i32) -> TopicIdPartition {
        TopicIdPartition { topic_id: TopicId(1), partition: PartitionIndex(partition) }
    }

    fn at(offset: i64) -> FollowerPosition {
        FollowerPosition {
            leader_epoch: LeaderEpoch(1),
            fetch_offset: Offset(offset),
            last_fetched_epoch: LeaderEpoch(0),
        }
    }

    fn records(partition: i32) -> ReplicaFetchedPartition {
        ReplicaFetchedPartition {
            topic_id: TopicId(1),
            partition,
            high_watermark: 3,
            log_start: 0,
            records: RecordSet::from(Bytes::from_static(b"batch")),
            ..Default::default()
        }
    }

    fn rejection(partition: i32, code: ErrorCode) -> ReplicaFetchedPartition {
        ReplicaFetchedPartition { error_code: code.code(), ..records(partition) }
    }

    /// The request with this number as text: `partition@offset`, then a bar and the forgotten
    /// partitions.
    fn request(plan: &mut FetchPlan, number: u64) -> String {
        let (partitions, forgotten) = plan.take_request(number);
        let fetched =
            partitions.iter().map(|one| format!("{}@{}", one.partition, one.fetch_offset));
        let gone = forgotten.iter().map(|gone| gone.partition.to_string());
        let fetched: Vec<_> = fetched.collect();
        let gone: Vec<_> = gone.collect();
        format!("{}|{}", fetched.join(","), gone.join(","))
    }

    fn progress(partition: i32, end: i64) -> FollowerProgress {
        FollowerProgress {
            partition: tp(partition),
            report: ProgressReport {
                leader_epoch: LeaderEpoch(1),
                log_end: Offset(end),
                durable_end: Offset(end),
                log_start: Offset(0),
                compacted_end: Offset(0),
            },
        }
    }

    #[test]
    fn positions_are_sent_once() {
        let mut plan = FetchPlan::default();
        plan.on_follow(tp(0), at(5));
        plan.on_follow(tp(1), at(7));
        assert_eq!(request(&mut plan, 1), "0@5,1@7|");
        assert!(!plan.has_updates());
        let append = plan.on_response(1, records(0), MonotonicMs(0)).unwrap();
        assert_eq!(append.fetched.offset, Offset(5));
        assert!(!plan.has_updates(), "the response is with the shard");
        plan.on_appended(&tp(0), Ok(at(9)), MonotonicMs(0));
        assert_eq!(request(&mut plan, 2), "0@9|");
        plan.on_unfollow(&tp(1));
        assert_eq!(request(&mut plan, 3), "|1");
    }

    #[test]
    fn a_follow_or_unfollow_invalidates_pending_responses() {
        let mut plan = FetchPlan::default();
        plan.on_follow(tp(0), at(5));
        request(&mut plan, 1);
        plan.on_follow(tp(0), at(4));
        assert_eq!(request(&mut plan, 2), "0@4|0", "the session starts again");
        assert_eq!(plan.on_response(1, records(0), MonotonicMs(0)), None);
        assert!(plan.on_response(2, records(0), MonotonicMs(0)).is_some());
        plan.on_follow(tp(0), at(3));
        plan.on_appended(&tp(0), Ok(at(9)), MonotonicMs(0));
        assert_eq!(request(&mut plan, 3), "0@3|0");
        plan.on_unfollow(&tp(0));
        assert_eq!(plan.on_response(3, records(0), MonotonicMs(0)), None);
        plan.on_appended(&tp(0), Ok(at(9)), MonotonicMs(0));
        assert!(plan.is_empty());
    }

    #[test]
    fn a_new_connection_gets_all_positions_again() {
        let mut plan = FetchPlan::default();
        for partition in 0..3 {
            plan.on_follow(tp(partition), at(5));
        }
        request(&mut plan, 1);
        plan.on_response(1, records(1), MonotonicMs(0));
        plan.on_unfollow(&tp(2));
        let progress = progress(0, 5);
        assert!(plan.on_progress(progress));
        assert_eq!(plan.on_connected(), [progress]);
        assert_eq!(request(&mut plan, 2), "0@5|");
        plan.on_appended(&tp(1), Ok(at(8)), MonotonicMs(0));
        assert_eq!(request(&mut plan, 3), "1@8|");
    }

    #[test]
    fn progress_is_repeated_until_the_leader_has_it() {
        let mut plan = FetchPlan::default();
        for partition in 0..3 {
            plan.on_follow(tp(partition), at(3));
            assert!(plan.on_progress(progress(partition, 3)));
        }
        request(&mut plan, 1);
        // The leader's high watermark is 3.
        plan.on_response(1, records(0), MonotonicMs(0));
        plan.on_unfollow(&tp(1));
        for _ in 0..2 {
            assert_eq!(plan.unacknowledged_progress(true, MonotonicMs(0)), [progress(2, 3)]);
        }
        plan.on_progress(progress(0, 5));
        assert!(plan.unacknowledged_progress(false, MonotonicMs(499)).is_empty());
        let both = [progress(0, 5), progress(2, 3)];
        assert_eq!(plan.unacknowledged_progress(false, MonotonicMs(500)), both);
        // A new leader has not received anything.
        plan.on_follow(tp(2), at(3));
        assert_eq!(plan.unacknowledged_progress(true, MonotonicMs(501)), [progress(0, 5)]);
        plan.on_progress(progress(2, 3));
        assert_eq!(plan.unacknowledged_progress(true, MonotonicMs(502)), both);
    }

    #[test]
    fn repeated_errors_increase_the_backoff() {
        let mut plan = FetchPlan::default();
        plan.on_follow(tp(0), at(5));
        let mut now_ms = 0;
        for backoff_ms in [10, 20, 40, 80, 160, 320, 640, 1_000, 1_000] {
            plan.take_request(1);
            assert_eq!(
                plan.on_response(
                    1,
                    rejection(0, ErrorCode::UnknownLeaderEpoch),
                    MonotonicMs(now_ms)
                ),
                None
            );
            assert_eq!(plan.next_resume(), Some(MonotonicMs(now_ms + backoff_ms)));
            plan.resume(MonotonicMs(now_ms + backoff_ms - 1));
            assert!(!plan.has_updates());
            now_ms += backoff_ms;
            plan.resume(MonotonicMs(now_ms));
            assert!(plan.has_updates());
        }
        plan.take_request(1);
        let out =
            plan.on_response(1, rejection(0, ErrorCode::OffsetOutOfRange), MonotonicMs(0)).unwrap();
        assert_eq!(out.fetched.response, LeaderResponse::OutOfRange { log_start: Offset(0) });
        plan.on_appended(&tp(0), Err(LogError::DiskFull.into()), MonotonicMs(now_ms));
        assert_eq!(plan.next_resume(), Some(MonotonicMs(now_ms + 1_000)));
        plan.on_follow(tp(0), at(6));
        assert_eq!(plan.next_resume(), None);
        plan.take_request(2);
        plan.on_response(2, records(0), MonotonicMs(0));
        plan.on_appended(&tp(0), Err(ReplicateError::RoleChanged), MonotonicMs(0));
        assert!(plan.is_empty());
    }

    #[test]
    fn a_response_with_only_positions_needs_no_new_fetch() {
        let mut plan = FetchPlan::default();
        plan.on_follow(tp(0), at(5));
        plan.take_request(1);
        let updates = ReplicaFetchedPartition { records: RecordSet::default(), ..records(0) };
        assert!(plan.on_response(1, updates, MonotonicMs(0)).is_some());
        plan.on_appended(&tp(0), Ok(at(5)), MonotonicMs(0));
        assert!(!plan.has_updates());
        assert!(plan.on_response(2, records(0), MonotonicMs(0)).is_some());
    }

    /// Regression: after a full disk, the follower of an idle partition was never confirmed.
    #[test]
    fn positions_that_the_shard_cannot_apply_are_fetched_again() {
        let mut plan = FetchPlan::default();
        plan.on_follow(tp(0), at(5));
        plan.take_request(1);
        let updates = ReplicaFetchedPartition { records: RecordSet::default(), ..records(0) };
        plan.on_response(1, updates, MonotonicMs(0));
        plan.on_appended(&tp(0), Err(LogError::DiskFull.into()), MonotonicMs(0));
        plan.resume(MonotonicMs(10));
        assert_eq!(request(&mut plan, 2), "0@5|0");
    }

    /// A log that was dropped because it ended before the leader's log start has no last epoch.
    #[test]
    fn a_dropped_log_sends_its_new_position() {
        let mut plan = FetchPlan::default();
        plan.on_follow(tp(0), at(5));
        plan.take_request(1);
        let updates = ReplicaFetchedPartition { records: RecordSet::default(), ..records(0) };
        assert!(plan.on_response(1, updates, MonotonicMs(0)).is_some());
        let dropped = FollowerPosition { last_fetched_epoch: LeaderEpoch(-1), ..at(5) };
        plan.on_appended(&tp(0), Ok(dropped), MonotonicMs(0));
        assert_eq!(request(&mut plan, 2), "0@5|");
        assert!(plan.on_response(2, records(0), MonotonicMs(0)).is_some());
    }

    #[test]
    fn a_divergence_in_epoch_zero_reaches_the_shard_once() {
        let mut plan = FetchPlan::default();
        plan.on_follow(tp(0), at(5));
        let (sent, _) = plan.take_request(1);
        assert_eq!([sent[0].leader_epoch, sent[0].last_fetched_epoch], [1, 0]);
        let mut response = ReplicaFetchedPartition { records: RecordSet::default(), ..records(0) };
        response.diverging.epoch = 0;
        response.diverging.end_offset = 2;
        let append = plan.on_response(1, response, MonotonicMs(0)).unwrap();
        let diverging = LeaderResponse::Diverging { epoch: LeaderEpoch(0), end_offset: Offset(2) };
        assert_eq!(append.fetched.response, diverging);
        assert_eq!(plan.on_response(1, records(0), MonotonicMs(0)), None);
    }

    #[test]
    fn progress_and_positions_of_another_epoch_are_not_sent() {
        for leader_epoch in [0, 2].map(LeaderEpoch) {
            let mut plan = FetchPlan::default();
            plan.on_follow(tp(0), FollowerPosition { leader_epoch, ..at(5) });
            assert!(!plan.on_progress(progress(0, 5)));
            assert!(plan.on_connected().is_empty());
            plan.take_request(1);
            plan.on_appended(&tp(0), Ok(at(9)), MonotonicMs(0));
            assert!(!plan.has_updates());
            plan.on_response(1, records(0), MonotonicMs(0));
            plan.on_appended(&tp(0), Ok(at(9)), MonotonicMs(0));
            assert_eq!(request(&mut plan, 2), "|0");
        }
    }
}
