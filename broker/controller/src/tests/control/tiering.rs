//! Commits of pointers, and the offsets that a bucket has lost.

use std::ops::Range;

use varve_metadata::MetadataImage;
use varve_metadata::record::{BucketRecord, RemoteLogRecord};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::commit_remote_logs::{ObjectId, RemoteCommit, RemoteKind, RemoteLog};
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TimestampMs};

use super::remote_log::pointer;
use super::{TOPIC, apply, epoch, name, partition, submit, topic_config, world};
use crate::{CommitRemoteLogs, SetLostOffsets};

/// Regression: a slow audit erased the damage that a verification had found meanwhile.
#[test]
fn an_audit_clears_only_the_range_that_it_has_verified() {
    let mut image = world(&[&[1, 2, 3]], &[("remote.storage.enable", "true")]);
    let log = RemoteLog {
        kind: RemoteKind::Tier,
        manifest: ObjectId { version: 1, nonce: 1 },
        end: Offset(100),
        ..RemoteLog::default()
    };
    apply(
        &mut image,
        &[RemoteLogRecord { topic_id: TOPIC, partition: PartitionIndex(0), log }.into()],
    );
    let offsets = |range: Range<i64>| Offset(range.start)..Offset(range.end);
    for (verified, lost, expected) in [
        (0..0, 10..20, 10..20),
        (0..0, 50..60, 10..60),
        (10..20, 0..0, 10..60),
        (10..60, 50..60, 50..60),
        (50..55, 30..40, 30..60),
        (30..60, 0..0, 0..0),
    ] {
        submit(
            &mut image,
            SetLostOffsets {
                name: name(0),
                replaced_at: log.replaced_at,
                verified: offsets(verified),
                lost: offsets(lost),
            },
        );
        assert_eq!(partition(&image, 0).remote.lost(), offsets(expected));
    }
}

#[test]
fn an_audit_of_replaced_segments_changes_nothing() {
    let mut image = tiered();
    let audit = SetLostOffsets {
        name: name(0),
        replaced_at: TimestampMs(4),
        verified: pointer().lost(),
        lost: Offset(0)..Offset(0),
    };
    submit(&mut image, audit);
    assert_eq!(partition(&image, 0).remote, pointer());
}

#[test]
fn a_commit_advances_the_pointer_and_clears_only_repaired_damage() {
    let check = |log, expected| check_commit(tiered(), commit(log), expected);
    let intact = |log| RemoteLog { lost_start: Offset(0), lost_end: Offset(0), ..log };
    let old = pointer();
    let new = upload();
    check(new, Ok(new));
    check(intact(new), Ok(new));
    check(RemoteLog { log_start: Offset(9), ..new }, Ok(new));
    check(RemoteLog { end: Offset(99), ..new }, Err(ErrorCode::InvalidRequest));
    check(new.into_copy(), Err(ErrorCode::InvalidUpdateVersion));
    for version in [1, 2, 4] {
        let manifest = ObjectId { version, nonce: 9 };
        check(RemoteLog { manifest, ..new }, Err(ErrorCode::InvalidUpdateVersion));
    }

    let replaced = RemoteLog { replaced_at: TimestampMs(6), ..new };
    check(replaced, Ok(intact(replaced)));
    check(RemoteLog { lost_start: Offset(41), ..replaced }, Ok(replaced));
    check(RemoteLog { lost_end: Offset(59), ..replaced }, Ok(replaced));

    // Without a new manifest, the end and the lost range stay.
    let log_start = Offset(20);
    check(RemoteLog::default().starting_at(log_start), Ok(RemoteLog { log_start, ..old }));
    let resized = RemoteLog { manifest: old.manifest, size_bytes: 1, ..intact(replaced) };
    check(resized, Ok(RemoteLog { size_bytes: 1, ..old }));
}

#[test]
fn a_repeated_commit_does_not_restore_an_abandoned_copy() {
    let mut image = tiered();
    apply(&mut image, &[topic_config("cleanup.policy", "compact")]);
    let copy = upload().into_copy();
    let abandoned = RemoteLog { end_epoch: None, ..copy };
    for (log, expected) in [(copy, copy), (abandoned, abandoned), (copy, abandoned)] {
        assert_eq!(submit(&mut image, commit(log)), [Ok(())]);
        assert_eq!(partition(&image, 0).remote, expected);
    }
}

#[test]
fn only_the_current_leader_commits() {
    let image = tiered();
    for (id, registered, leader_epoch, error) in [
        (1, 2, 0, ErrorCode::StaleBrokerEpoch),
        (2, 2, 0, ErrorCode::NotLeaderOrFollower),
        (1, 1, -1, ErrorCode::NotLeaderOrFollower),
        (1, 1, 1, ErrorCode::NotLeaderOrFollower),
    ] {
        for mut request in [upload(), RemoteLog::default()].map(commit) {
            request.leader = BrokerId(id);
            request.epoch = Some(epoch(&image, registered));
            request.commits[0].leader_epoch = LeaderEpoch(leader_epoch);
            check_commit(image.clone(), request, Err(error));
        }
    }
}

#[test]
fn an_upload_fails_after_its_topic_or_bucket_has_changed() {
    let unusable = BucketRecord { problem: "taken".to_owned(), ..tiered().bucket().clone() };
    for (record, error) in [
        (topic_config("remote.storage.enable", "false"), ErrorCode::InvalidRequest),
        (topic_config("cleanup.policy", "compact"), ErrorCode::InvalidUpdateVersion),
        (unusable.into(), ErrorCode::InvalidUpdateVersion),
    ] {
        let mut image = tiered();
        apply(&mut image, &[record]);
        check_commit(image, commit(upload()), Err(error));
    }
}

/// A cluster that owns a bucket, with one partition at [`pointer()`].
pub(super) fn tiered() -> MetadataImage {
    let mut image = world(&[&[1, 2, 3]], &[("remote.storage.enable", "true")]);
    let bucket = BucketRecord { owned_url: "s3://a".to_owned(), ..BucketRecord::default() };
    let log = RemoteLogRecord { topic_id: TOPIC, partition: PartitionIndex(0), log: pointer() };
    apply(&mut image, &[bucket.into(), log.into()]);
    image
}

fn upload() -> RemoteLog {
    RemoteLog { manifest: ObjectId { version: 3, nonce: 1 }, end: Offset(200), ..pointer() }
}

fn commit(log: RemoteLog) -> CommitRemoteLogs {
    let leader_epoch = LeaderEpoch(0);
    let commit = RemoteCommit {
        topic_id: TOPIC,
        partition: PartitionIndex(0),
        leader_epoch,
        log,
        lacks_former_records: false,
    };
    let epoch = Some(epoch(&tiered(), 1));
    CommitRemoteLogs { leader: BrokerId(1), epoch, commits: vec![commit] }
}

#[track_caller]
fn check_commit(
    mut image: MetadataImage,
    request: CommitRemoteLogs,
    expected: Result<RemoteLog, ErrorCode>,
) {
    assert_eq!(submit(&mut image, request.clone()), [expected.map(|_| ())], "{request:?}");
    assert_eq!(partition(&image, 0).remote, expected.unwrap_or(pointer()), "{request:?}");
}
