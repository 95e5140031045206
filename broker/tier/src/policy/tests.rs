//! Scripts of one leader, whose log has the offsets 0 to 19. The bucket has the first ten.

use varve_protocol::messages::commit_remote_logs::RemoteKind;
use varve_protocol::vocabulary::{PartitionIndex, TopicId, TopicIdPartition};

use super::*;
use crate::format::Extent;

const WAIT_MS: i64 = 1_000;
const EPOCH: LeaderEpoch = LeaderEpoch(3);
const BACKUP: RemoteKind = RemoteKind::Backup { has_only_copies: true, is_exact: true };
const COPY: RemoteKind = RemoteKind::Copy { has_only_copies: true };

fn rules(purpose: Purpose) -> Rules {
    Rules {
        now: TimestampMs(0),
        wait_ms_max: Some(WAIT_MS),
        retention: None,
        limits: [None; 2],
        merge: MergeLimits::default(),
        purpose,
        is_compacted: purpose == Purpose::Copy,
        may_skip_corrupt: true,
    }
}

fn log(kind: RemoteKind) -> LogFacts {
    let end_epoch = Some(EPOCH);
    LogFacts {
        pointer: RemoteLog {
            kind,
            end: Offset(10),
            end_epoch,
            size_bytes: 100,
            ..Default::default()
        },
        stable_end: Offset(15),
        high_watermark: Offset(18),
        log_end: Offset(20),
        is_high_watermark_current: true,
        epoch_at_pointer: end_epoch,
        size_bytes: 200,
        ..LogFacts::default()
    }
}

fn changed(mut facts: LogFacts, change: impl FnOnce(&mut LogFacts)) -> LogFacts {
    change(&mut facts);
    facts
}

fn at(facts: &LogFacts) -> RemotePartition {
    let name = TopicIdPartition { topic_id: TopicId(1), partition: PartitionIndex(0) };
    RemotePartition { name, leader_epoch: EPOCH, log: facts.pointer }
}

fn visit(state: &mut UploadState, facts: &LogFacts, rules: Rules, now_ms: i64) -> Option<Task> {
    let now = MonotonicMs(now_ms);
    state.on_visit(facts.pointer.end, facts.pointer.end < facts.stable_end, now);
    state.choose_task(at(facts), facts, rules, false, now)
}

#[test]
fn records_wait_for_the_interval_or_for_a_full_segment() {
    let facts = log(RemoteKind::Tier);
    let rules = rules(Purpose::Tier);
    let mut state = UploadState::default();
    assert!(visit(&mut state, &facts, rules, 5).is_none());
    assert!(visit(&mut state, &facts, rules, 4 + WAIT_MS).is_none());
    for now_ms in [5 + WAIT_MS, 6 + WAIT_MS] {
        assert!(visit(&mut state, &facts, rules, now_ms).unwrap().uploads);
        assert_eq!(state.due_since(), Some(MonotonicMs(5 + WAIT_MS)));
    }
    let new_leader = changed(facts, |facts| facts.is_high_watermark_current = false);
    assert!(visit(&mut state, &new_leader, rules, 2 * WAIT_MS).is_none());
    assert!(visit(&mut state, &facts, Rules { wait_ms_max: None, ..rules }, 2 * WAIT_MS).is_none());

    let later = changed(facts, |facts| facts.pointer.end = Offset(12));
    assert!(visit(&mut state, &later, rules, 3 * WAIT_MS).is_none());
    assert!(state.choose_task(at(&later), &later, rules, true, MonotonicMs(3 * WAIT_MS)).is_some());
}

#[test]
fn a_request_is_complete_when_the_bucket_has_the_log_end_of_its_time() {
    let mut facts = log(BACKUP);
    let rules = rules(Purpose::Backup);
    let mut state = UploadState::default();
    assert!(state.on_request(1, &at(&facts), &facts, &rules).is_none());
    assert!(visit(&mut state, &facts, rules, 0).unwrap().uploads);
    // An open transaction holds the upload back.
    facts.pointer.end = Offset(15);
    assert!(state.on_request(1, &at(&facts), &facts, &rules).is_none());
    assert!(visit(&mut state, &facts, rules, 0).is_none());
    let mirror = changed(facts, |facts| facts.is_mirror = true);
    assert!(UploadState::default().on_request(1, &at(&mirror), &mirror, &rules).is_some());

    facts.pointer.end = Offset(20);
    facts.log_end = Offset(30);
    assert_eq!(state.on_request(1, &at(&facts), &facts, &rules).unwrap().request, 1);
    let diverged = changed(facts, |facts| facts.epoch_at_pointer = Some(LeaderEpoch(4)));
    assert!(state.on_request(1, &at(&diverged), &diverged, &rules).is_none());
    state.on_reported(1);
    assert!(state.on_request(1, &at(&facts), &facts, &rules).is_none());
}

#[test]
fn an_upload_replaces_only_what_it_cannot_continue() {
    type Change = fn(&mut LogFacts);
    let cases: [(Purpose, RemoteKind, Change, bool); 12] = [
        (Purpose::Tier, RemoteKind::Tier, |_| (), false),
        (Purpose::Tier, COPY, |_| (), true),
        (Purpose::Tier, RemoteKind::Tier, |facts| facts.pointer.lost_end = Offset(5), true),
        // The log no longer has the lost records.
        (
            Purpose::Tier,
            RemoteKind::Tier,
            |facts| (facts.pointer.lost_end, facts.log_start) = (Offset(5), Offset(1)),
            false,
        ),
        (Purpose::Copy, COPY, |facts| facts.cleaned_end = Offset(10), false),
        (Purpose::Copy, COPY, |facts| facts.cleaned_end = Offset(11), true),
        (Purpose::Copy, COPY, |facts| facts.size_bytes = 50, false),
        (Purpose::Copy, COPY, |facts| facts.size_bytes = 49, true),
        (
            Purpose::Copy,
            COPY,
            |facts| (facts.size_bytes, facts.pointer.replaced_at.0) = (99, -COPY_AGE_MS_MAX),
            true,
        ),
        (Purpose::Backup, BACKUP, |facts| facts.size_bytes = 0, false),
        (Purpose::Backup, BACKUP, |facts| facts.log_end = Offset(9), true),
        (Purpose::Backup, BACKUP, |facts| facts.epoch_at_pointer = Some(LeaderEpoch(4)), true),
    ];
    for (number, (purpose, kind, change, expected)) in cases.into_iter().enumerate() {
        assert_eq!(changed(log(kind), change).must_replace(&rules(purpose)), expected, "{number}");
    }
}

#[test]
fn a_backup_becomes_a_tier_and_a_restored_copy_a_backup_once_the_replicas_have_its_records() {
    let behind = |facts: &mut LogFacts| facts.high_watermark = Offset(9);
    let tier = rules(Purpose::Tier);
    assert!(log(BACKUP).becomes_tier(&tier));
    assert!(!changed(log(BACKUP), behind).becomes_tier(&tier));
    assert!(!changed(log(BACKUP), |facts| facts.compacted_end = Offset(1)).becomes_tier(&tier));
    let backup = rules(Purpose::Backup);
    assert!(!visit(&mut UploadState::default(), &log(COPY), backup, 0).unwrap().uploads);
    assert!(!changed(log(COPY), behind).is_loaded(&backup));
    assert!(!log(BACKUP).is_loaded(&backup));
}

#[test]
fn retention_needs_a_task_only_if_it_may_remove_the_first_segment() {
    let retention = Retention { oldest: None, remote_bytes_max: Some(100) };
    let rules = Rules { retention: Some(retention), wait_ms_max: None, ..rules(Purpose::Tier) };
    let mut facts = log(RemoteKind::Tier);
    let mut state = UploadState::default();
    assert!(visit(&mut state, &facts, rules, 0).is_some());
    let first = Some(Extent { size_bytes: 40, ..Extent::default() });
    state.on_planned(RetentionPlan { log: facts.pointer, first });
    facts.bytes_after_pointer = 39;
    assert!(visit(&mut state, &facts, rules, 0).is_none());
    facts.bytes_after_pointer = 40;
    assert!(visit(&mut state, &facts, rules, 0).is_some());
    assert!(visit(&mut state, &facts, Rules { retention: None, ..rules }, 0).is_none());
}

#[test]
fn corrupt_records_are_skipped_only_after_a_minute() {
    let facts = log(RemoteKind::Tier);
    let rules = Rules { wait_ms_max: Some(0), ..rules(Purpose::Tier) };
    let mut state = UploadState::default();
    for (now_ms, may_skip) in
        [(0, false), (UNREADABLE_MS_MIN - 1, false), (UNREADABLE_MS_MIN, true)]
    {
        state.on_unreadable(facts.pointer.end, MonotonicMs(now_ms));
        assert_eq!(
            visit(&mut state, &facts, rules, now_ms).unwrap().rules.may_skip_corrupt,
            may_skip
        );
    }
}
