//! Scripted tests of a follower whose log has several epochs.

use super::*;

/// A log that starts at offset `start`. Each epoch is `(epoch, end)`.
struct Log {
    start: i64,
    epochs: Vec<(i32, i64)>,
}

impl Log {
    fn end(&self) -> Offset {
        Offset(self.epochs.last().map_or(self.start, |(_, end)| *end))
    }

    fn end_of(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let known = self.epochs.iter().rev().find(|(known, _)| *known <= epoch.0)?;
        Some((LeaderEpoch(known.0), Offset(known.1)))
    }
}

fn follower(log: &Log, high_watermark: i64) -> FollowerReplica {
    let positions = Positions::recovered(Offset(log.start), Offset(high_watermark), log.end());
    FollowerReplica::new(BrokerId(2), LeaderEpoch(9), positions)
}

#[track_caller]
fn check(
    log: &Log,
    response: LeaderResponse,
    expected: Result<FollowerStep, &str>,
) -> FollowerReplica {
    let mut follower = follower(log, log.start);
    let found =
        follower.on_leader_response(LeaderEpoch(9), log.end(), response, |epoch| log.end_of(epoch));
    assert_eq!(found.map_err(|error| error.to_string()), expected.map_err(str::to_owned));
    follower
}

fn records(high_watermark: i64, log_start: i64) -> LeaderResponse {
    let high_watermark = Offset(high_watermark);
    let log_start = Offset(log_start);
    LeaderResponse::Records { epoch_start: Offset(0), high_watermark, log_start }
}

fn diverging(epoch: i32, end: i64) -> LeaderResponse {
    LeaderResponse::Diverging { epoch: LeaderEpoch(epoch), end_offset: Offset(end) }
}

#[test]
fn it_truncates_where_the_logs_diverge() {
    let log = Log { start: 0, epochs: vec![(1, 10), (3, 20), (5, 30)] };
    let to = |end| Ok(FollowerStep::TruncateTo(Offset(end)));
    // The leader has epoch 5, but it ends earlier there.
    check(&log, diverging(5, 25), to(25));
    // The leader does not have epoch 5. Its epoch 3 is longer than the follower's, or shorter.
    check(&log, diverging(3, 28), to(20));
    check(&log, diverging(3, 15), to(15));
    // The leader has epoch 4, which the follower does not have. The previous epoch is compared
    // next.
    check(&log, diverging(4, 22), to(20));
    // The leader has no epoch that is as old as the follower's.
    check(&log, diverging(0, 4), to(4));
    let error = "the leader requests an invalid truncation to 30: the log is 0..30";
    check(&log, diverging(5, 30), Err(error));
}

#[test]
fn it_resets_to_the_leaders_log_start() {
    let log = Log { start: 5, epochs: vec![(1, 10)] };
    let out_of_range = |start| LeaderResponse::OutOfRange { log_start: Offset(start) };
    check(&log, out_of_range(40), Ok(FollowerStep::ResetTo(Offset(40))));
    let error = "the leader requests an invalid truncation to 7: the log is 5..10";
    check(&log, out_of_range(7), Err(error));
    let empty = Log { start: 50, epochs: Vec::new() };
    check(&empty, out_of_range(7), Ok(FollowerStep::ResetTo(Offset(7))));
}

/// A follower restarts with records that were never committed. The leader has already deleted the
/// committed records at these offsets, up to the end of the follower's log. Its response does not
/// confirm the follower's log. A log that ends at or before the leader's log start is dropped.
#[test]
fn a_log_before_the_leaders_start_is_reset() {
    let log = Log { start: 0, epochs: vec![(1, 14)] };

    let mut follower = check(&log, records(23, 14), Ok(FollowerStep::ResetTo(Offset(14))));
    assert_eq!(follower.positions().high_watermark, Offset(0));
    assert!(!follower.is_reconciled());
    // The fetch offset is the same as before, and the leader may have no records to return.
    follower.on_reset_to_leader(Offset(14));
    assert!(follower.is_reconciled());
    assert_eq!(*follower.positions(), Positions::recovered(Offset(14), Offset(14), Offset(14)));
    // The leader still has a part of this log.
    check(&log, records(23, 13), Ok(FollowerStep::Append));
    // An empty log is not dropped.
    let empty = Log { start: 14, epochs: Vec::new() };
    check(&empty, records(23, 14), Ok(FollowerStep::Append));
}

/// A broker led without appending records. As a follower it drops that epoch, which removes no
/// records. It must keep the high watermark that the leader has sent, because the leader does not
/// send it again.
#[test]
fn a_truncation_without_effect_keeps_the_leaders_positions() {
    let log = Log { start: 0, epochs: Vec::new() };
    let mut follower = check(&log, records(43, 0), Ok(FollowerStep::Append));
    follower.on_truncated(Offset(0));
    follower.on_appended(Offset(43));
    follower.on_durable(Offset(43));
    assert_eq!(follower.positions().high_watermark, Offset(43));
}

#[test]
fn other_epochs_and_positions_change_nothing() {
    let log = Log { start: 0, epochs: vec![(1, 10)] };
    let mut follower = follower(&log, 0);
    let response = records(10, 0);
    let rejected = follower.on_leader_response(LeaderEpoch(8), Offset(10), response, |_| None);
    assert!(matches!(rejected, Err(LeaderResponseError::EpochMismatch { .. })));
    let rejected = follower.on_leader_response(LeaderEpoch(9), Offset(9), response, |_| None);
    assert!(matches!(rejected, Err(LeaderResponseError::OffsetMismatch { .. })));
    assert!(!follower.is_reconciled());
    assert_eq!(follower.poll_high_watermark(), None);
}

#[test]
fn the_high_watermark_is_the_leaders_as_far_as_it_is_durable_here() {
    let log = Log { start: 0, epochs: vec![(1, 10)] };
    let mut follower = follower(&log, 4);

    follower.on_leader_response(LeaderEpoch(9), Offset(10), records(15, 0), |_| None).unwrap();
    assert!(follower.is_reconciled());
    assert_eq!(follower.poll_high_watermark(), Some(Offset(10)));
    follower.on_appended(Offset(20));
    assert_eq!(follower.poll_high_watermark(), None);
    follower.on_durable(Offset(14));
    assert_eq!(follower.poll_high_watermark(), Some(Offset(14)));
    follower.on_durable(Offset(20));
    assert_eq!(follower.poll_high_watermark(), Some(Offset(15)));
    // A new leader with a lower high watermark does not lower the follower's. A higher log start
    // raises it.
    follower.on_leader_response(LeaderEpoch(9), Offset(20), records(3, 0), |_| None).unwrap();
    assert_eq!(follower.poll_high_watermark(), None);
    follower.on_leader_response(LeaderEpoch(9), Offset(20), records(3, 18), |_| None).unwrap();
    assert_eq!(follower.poll_high_watermark(), Some(Offset(18)));
    follower.on_log_start(Offset(18));
    follower.on_truncated(Offset(18));
    assert_eq!(follower.positions().log_end, Offset(18));
    follower.on_reset(Offset(40));
    assert_eq!(follower.positions().log_start, Offset(40));
}
