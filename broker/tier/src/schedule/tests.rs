//! Scripts of a controller's term, with three kept backups.

use varve_protocol::vocabulary::{Offset, PartitionIndex, TopicId};

use super::*;

const URL: &str = "s3://bucket";
const KEPT: u64 = 3;
const NOW: TimestampMs = TimestampMs(1_000_000);
const BACKUP_MS: i64 = 1_000;
const UPLOAD_MS: i64 = 100_000;

/// The cluster has written backup 7, with the sequence 20.
fn bucket() -> BucketRecord {
    BucketRecord { sequence: 20, owned_url: URL.to_owned(), newest_backup: 7, ..Default::default() }
}

fn troubled() -> BucketRecord {
    BucketRecord { problem: "empty".to_owned(), ..bucket() }
}

fn facts(bucket: &BucketRecord) -> Facts<'_> {
    Facts {
        now: NOW,
        bucket,
        url: URL,
        backup_interval_ms: BACKUP_MS,
        upload_interval_ms: UPLOAD_MS,
    }
}

fn ago(ms: i64) -> TimestampMs {
    TimestampMs(NOW.0 - ms)
}

fn name(number: i32) -> TopicIdPartition {
    TopicIdPartition { topic_id: TopicId(1), partition: PartitionIndex(number) }
}

fn pointer(version: u64) -> RemoteLog {
    RemoteLog { manifest: ObjectId { version, nonce: 0 }, end: Offset(10), ..Default::default() }
}

/// Runs one step of an audit, in which the partitions in `failing` fail. Returns its partitions.
fn audit(
    schedule: &mut Schedule,
    sequence: u64,
    pointers: &[RemoteLog],
    failing: &[i32],
) -> Option<Vec<i32>> {
    let step = schedule.choose_audit(sequence, (0..).map(name).zip(pointers.iter().copied()))?;
    let result = |name: &TopicIdPartition| match failing.contains(&name.partition.0) {
        true => (*name, Audited::Failed),
        false => (*name, Audited::Listed(pointers[name.partition.0 as usize].manifest)),
    };
    schedule.on_audited(&step, step.partitions.iter().map(result));
    Some(step.partitions.iter().map(|name| name.partition.0).collect())
}

fn audited() -> Schedule {
    let mut schedule = Schedule::new(KEPT);
    assert_eq!(audit(&mut schedule, 20, &[], &[]), Some(Vec::new()));
    assert!(schedule.is_audited());
    schedule
}

#[test]
fn the_next_backup_follows_the_newest_one_in_the_bucket() {
    let write = |number, newest_sequence| BackupStep::Write { number, newest_sequence };
    for (number, sequence, age_ms, expected, is_audited) in [
        (7, 20, 0, BackupStep::Skip, true),
        (7, 19, BACKUP_MS - 1, BackupStep::Skip, true),
        (7, 20, BACKUP_MS, write(8, 20), true),
        (7, 20, -1, write(8, 20), true),
        // The controller then finds that the bucket is ahead of its metadata.
        (7, 21, 0, write(8, 21), true),
        // An earlier controller has not committed the number.
        (8, 20, 0, write(9, 20), true),
        // Backup 7 is lost, and 8 may be. No collection comes before three new ones.
        (6, 19, 0, write(10, 19), false),
        (u64::MAX, 20, 0, write(u64::MAX, 20), true),
    ] {
        let mut schedule = audited();
        let newest = Backup { number, sequence, written_at: ago(age_ms), ..Default::default() };
        assert!(schedule.is_backup_due(&facts(&bucket())));
        assert_eq!(schedule.choose_backup(&facts(&bucket()), Some(&newest), true), expected);
        assert_eq!(schedule.is_backup_due(&facts(&bucket())), expected != BackupStep::Skip);
        assert_eq!(schedule.is_audited(), is_audited, "backup {number}");
        assert_eq!(schedule.newest_at(), Some(ago(age_ms)));
    }
    for (newest_backup, expected) in [(8, 10), (9, 13)] {
        assert_eq!(number_after_loss(&BucketRecord { newest_backup, ..bucket() }, KEPT), expected);
    }
}

#[test]
fn only_a_bucket_that_was_never_used_may_be_empty() {
    let mut schedule = Schedule::new(KEPT);
    assert_eq!(schedule.choose_backup(&facts(&bucket()), None, false), BackupStep::Claim);
    assert_eq!(schedule.choose_backup(&facts(&bucket()), None, true), BackupStep::Refuse);
}

#[test]
fn a_request_a_loss_or_a_problem_makes_a_backup_due() {
    let mut schedule = Schedule::new(KEPT);
    schedule.on_backup_written(&bucket(), 20, NOW);
    assert_eq!(schedule.newest_at(), Some(NOW));
    assert!(!schedule.is_backup_due(&facts(&bucket())));
    assert!(schedule.is_backup_due(&facts(&troubled())));
    assert!(schedule.is_backup_due(&Facts { url: "s3://other", ..facts(&bucket()) }));

    schedule.want_backup(22);
    schedule.want_backup(21);
    for sequence in [21, 22] {
        assert!(schedule.is_backup_due(&facts(&bucket())) && !schedule.has_written(22));
        schedule.on_backup_written(&bucket(), sequence, NOW);
    }
    assert!(schedule.has_written(22));

    let bucket = BucketRecord { sequence: 22, ..bucket() };
    for (is_missing, has_failed, is_due) in
        [(None, true, false), (Some(false), false, false), (Some(true), true, true)]
    {
        schedule.on_probed(&bucket, is_missing);
        assert_eq!(schedule.has_failed_probe(), has_failed);
        assert_eq!(schedule.is_backup_due(&facts(&bucket)), is_due, "{is_missing:?}");
    }
}

#[test]
fn a_problem_starts_an_audit_when_it_begins_and_when_it_ends() {
    for (before, is_new) in [(bucket(), true), (troubled(), false)] {
        let mut schedule = audited();
        schedule.on_collection_due(9, None);
        schedule.on_backup_refused(&before);
        assert_eq!(schedule.is_audited(), !is_new);
        assert_eq!(schedule.has_garbage(), !is_new);
        let mut schedule = audited();
        schedule.on_backup_written(&before, 21, NOW);
        assert_eq!(schedule.is_audited(), is_new);
    }
}

#[test]
fn another_bucket_inherits_only_the_requests() {
    let mut schedule = audited();
    schedule.on_backup_written(&bucket(), 20, NOW);
    schedule.on_collection_due(9, None);
    schedule.want_backup(21);
    schedule.want_cut(1);
    let step = schedule.choose_audit(21, std::iter::empty()).unwrap();
    schedule.on_bucket_replaced();
    assert_eq!((schedule.newest_at(), garbage(&schedule)), (None, None));
    assert!(schedule.has_written(20));
    schedule.on_backup_written(&bucket(), 20, NOW);
    assert!(schedule.is_backup_due(&facts(&bucket())));
    let recent = BucketRecord { cut: Cut { began_at: NOW, ..Cut::default() }, ..bucket() };
    assert!(schedule.begin_cut(&facts(&recent), MonotonicMs(0)));
    schedule.choose_audit(21, std::iter::empty()).unwrap();
    schedule.on_audited(&step, []);
    assert!(!schedule.is_audited());
}

#[test]
fn a_cut_is_due_by_time_or_by_request_in_a_usable_bucket() {
    for (record, age_ms, wanted, is_due) in [
        (bucket(), UPLOAD_MS - 1, 4, false),
        (bucket(), UPLOAD_MS, 4, true),
        (bucket(), 0, 5, true),
        (troubled(), UPLOAD_MS, 5, false),
    ] {
        let cut = Cut { number: 4, began_at: ago(age_ms), ..Cut::default() };
        let record = BucketRecord { cut, ..record };
        let mut schedule = Schedule::new(KEPT);
        schedule.want_cut(wanted);
        schedule.want_cut(0);
        assert_eq!(schedule.begin_cut(&facts(&record), MonotonicMs(0)), is_due);
        assert!(!schedule.begin_cut(&facts(&record), MonotonicMs(0)), "one cut runs at a time");
        schedule.end_cut();
        assert_eq!(schedule.begin_cut(&facts(&record), MonotonicMs(0)), is_due);
    }
}

#[test]
fn a_stage_of_a_cut_waits_for_each_upload_that_was_requested() {
    let report = |number, request| {
        [CompletedUpload { topic_id: TopicId(1), partition: PartitionIndex(number), request }]
    };
    let mut schedule = Schedule::new(KEPT);
    // It is about an earlier cut.
    schedule.on_uploads_completed(&report(1, 9));
    assert!(schedule.begin_cut(&facts(&bucket()), MonotonicMs(0)));
    assert_eq!(schedule.poll_cut(|_| true), None);
    schedule.on_uploads_completed(&report(0, 6));
    schedule.on_uploads_completed(&report(0, 4));
    let stage = CutStage::Offsets { number: 1, began_at: NOW };
    schedule.on_cut_stage(stage.clone(), (0..3).map(|number| (name(number), 5)).collect());
    schedule.on_uploads_completed(&report(1, 4));
    assert_eq!(schedule.poll_cut(|_| true), None);
    assert_eq!(schedule.awaited_uploads(), [name(1), name(2)]);
    schedule.on_uploads_completed(&report(1, 5));
    assert_eq!(schedule.poll_cut(|awaited| *awaited != name(2)), Some(stage));
    assert_eq!(schedule.poll_cut(|_| true), None);
}

#[test]
fn a_cut_is_late_after_a_minute_and_a_whole_interval() {
    for (last, running_ms, expected) in [
        (TimestampMs(0), UPLOAD_MS - 1, None),
        (TimestampMs(0), UPLOAD_MS, Some(UPLOAD_MS)),
        (ago(5 * UPLOAD_MS), LATE_MS_MIN - 1, None),
        (ago(5 * UPLOAD_MS), LATE_MS_MIN, Some(4 * UPLOAD_MS)),
    ] {
        let record = BucketRecord { cut: Cut { began_at: last, ..Cut::default() }, ..bucket() };
        let mut schedule = Schedule::new(KEPT);
        let now = MonotonicMs(7 + running_ms);
        assert_eq!(schedule.cut_late_ms(&facts(&record), now), None);
        assert!(schedule.begin_cut(&facts(&record), MonotonicMs(7)));
        assert_eq!(schedule.cut_late_ms(&facts(&record), now), expected);
    }
}

#[test]
fn an_audit_lists_lost_partitions_often_and_unchanged_ones_rarely() {
    let lost = RemoteLog { lost_end: Offset(5), ..pointer(1) };
    let mut pointers = [pointer(1), pointer(1), lost, RemoteLog::default()];
    let mut schedule = Schedule::new(KEPT);
    assert_eq!(audit(&mut schedule, 66, &pointers, &[]), Some(vec![0, 1, 2]));
    assert_eq!(audit(&mut schedule, 66, &pointers, &[]), None);
    pointers[1] = pointer(2);
    for (sequence, expected) in
        [(68, vec![2]), (69, vec![1, 2]), (71, vec![2]), (KEPT * FULL_EVERY, vec![0, 1, 2])]
    {
        assert_eq!(audit(&mut schedule, sequence, &pointers, &[]), Some(expected), "{sequence}");
    }
}

#[test]
fn an_audit_is_complete_only_after_each_partition_has_succeeded() {
    let pointers = [pointer(1); STEP_PARTITIONS_MAX + 1];
    let mut schedule = Schedule::new(KEPT);
    assert_eq!(audit(&mut schedule, 20, &pointers, &[5]).unwrap().len(), STEP_PARTITIONS_MAX);
    assert_eq!(audit(&mut schedule, 20, &pointers, &[]), Some(vec![0]));
    assert!(!schedule.is_audited());
    assert_eq!(audit(&mut schedule, 20, &pointers, &[]), Some(vec![5]));
    assert!(schedule.is_audited());

    schedule.want_audit();
    audit(&mut schedule, 20, &pointers, &[]);
    assert!(!schedule.is_audited());
}

#[test]
fn a_request_for_an_audit_never_sees_an_earlier_result() {
    let pointers = || [(name(0), pointer(1))].into_iter();
    let mut schedule = Schedule::new(KEPT);
    let early = schedule.choose_audit(20, pointers()).unwrap();
    schedule.want_audit();
    let late = schedule.choose_audit(20, pointers()).unwrap();
    schedule.on_audited(&early, [(name(0), Audited::Listed(pointer(1).manifest))]);
    assert!(!schedule.is_audited());
    schedule.on_audited(&late, [(name(0), Audited::Skipped)]);
    assert!(schedule.is_audited());
}

/// In a bucket that has all backups.
fn garbage(schedule: &Schedule) -> Option<GarbageStep> {
    let step = schedule.choose_garbage(&BucketRecord { newest_backup: u64::MAX, ..bucket() });
    assert_eq!(schedule.has_garbage(), step.is_some());
    step
}

fn live(number: i32, version: u64) -> Collection {
    Collection { name: name(number), oldest: Some(pointer(version)) }
}

fn deleted(number: i32) -> Collection {
    Collection { name: name(number), oldest: None }
}

/// Plans the collection after a backup, and lets it succeed. Returns what it has deleted.
fn collect(schedule: &mut Schedule, number: u64, plan: &[Collection]) -> Vec<Collection> {
    schedule.on_collection_due(number, Some(BTreeSet::new()));
    schedule.on_garbage_planned(number, plan.to_vec());
    let Some(GarbageStep::Delete(step)) = garbage(schedule) else { return Vec::new() };
    step.iter().for_each(|collection| schedule.on_collected(*collection, true));
    assert_eq!(garbage(schedule), None);
    step
}

/// Regression: after one failed deletion, nothing was collected until the next hour.
#[test]
fn a_failed_step_of_a_collection_is_repeated_after_the_others() {
    let mut schedule = Schedule::new(KEPT);
    assert_eq!(garbage(&schedule), None);
    let listed = Some(BTreeSet::from([name(0)]));
    schedule.on_collection_due(9, listed.clone());
    for _ in 0..2 {
        let expected = GarbageStep::Plan { number: 9, listed: listed.clone() };
        assert_eq!(garbage(&schedule), Some(expected));
    }
    let plan: Vec<_> = (0..=STEP_PARTITIONS_MAX as i32).map(deleted).collect();
    schedule.on_garbage_planned(9, plan.clone());
    let (last, first) = plan.split_last().unwrap();
    assert_eq!(garbage(&schedule), Some(GarbageStep::Delete(first.to_vec())));
    for collection in first.iter().rev() {
        schedule.on_collected(*collection, *collection != plan[1]);
    }
    assert_eq!(garbage(&schedule), Some(GarbageStep::Delete(vec![*last, plan[1]])));
}

#[test]
fn a_late_listing_deletes_no_partition_that_the_backups_lack() {
    let mut schedule = Schedule::new(KEPT);
    schedule.on_collection_due(9, None);
    schedule.on_garbage_planned(9, vec![live(0, 1), deleted(1)]);
    assert_eq!(garbage(&schedule), Some(GarbageStep::Delete(vec![live(0, 1)])));
}

#[test]
fn a_plan_counts_only_for_the_backup_that_it_was_made_for() {
    let mut schedule = Schedule::new(KEPT);
    schedule.on_collection_due(9, None);
    schedule.on_collection_due(12, Some(BTreeSet::new()));
    schedule.on_garbage_planned(9, vec![deleted(0)]);
    assert!(matches!(garbage(&schedule), Some(GarbageStep::Plan { number: 12, .. })));
}

#[test]
fn a_partition_is_collected_again_when_its_rule_changes_and_rarely_otherwise() {
    let mut schedule = Schedule::new(KEPT);
    let first = [live(0, 1), live(1, 1), deleted(2)];
    assert_eq!(collect(&mut schedule, 21, &first), first);
    let second = [live(0, 1), live(1, 2), deleted(2)];
    assert_eq!(collect(&mut schedule, 24, &second), second[1..]);
    assert_eq!(collect(&mut schedule, 27, &second[..2]), []);
    assert_eq!(collect(&mut schedule, KEPT * FULL_EVERY, &second), second);
}

#[test]
#[should_panic(expected = "restores know which backups are kept")]
fn no_collection_follows_other_backups() {
    Schedule::new(KEPT).on_collection_due(10, None);
}

#[test]
fn no_backups_expire_for_a_number_that_the_bucket_has_not_reached() {
    let mut schedule = Schedule::new(KEPT);
    schedule.on_collection_due(9, None);
    assert_eq!(schedule.choose_garbage(&bucket()), None);
    assert!(schedule.choose_garbage(&BucketRecord { newest_backup: 9, ..bucket() }).is_some());
}

#[test]
fn each_loss_of_backups_starts_one_audit() {
    let mut schedule = audited();
    for (number, is_new) in [(6, true), (6, false), (5, true)] {
        let newest = Backup { number, ..Default::default() };
        schedule.choose_backup(&facts(&bucket()), Some(&newest), true);
        assert_eq!(audit(&mut schedule, 20, &[], &[]).is_some(), is_new, "backup {number}");
    }
}
