//! The boundaries of a pointer into the bucket.

use varve_protocol::messages::commit_remote_logs::{ObjectId, RemoteKind, RemoteLog};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs};

pub(super) fn pointer() -> RemoteLog {
    RemoteLog {
        kind: RemoteKind::Tier,
        manifest: ObjectId { version: 2, nonce: 1 },
        log_start: Offset(10),
        end: Offset(100),
        end_epoch: Some(LeaderEpoch(0)),
        size_bytes: 900,
        lost_start: Offset(40),
        lost_end: Offset(60),
        marker_count: 2,
        replaced_at: TimestampMs(5),
    }
}

#[test]
fn replicas_keep_the_records_that_the_bucket_has_lost() {
    for (local_start, end) in [(9, 10), (10, 10), (11, 40), (59, 40), (60, 100)] {
        assert_eq!(pointer().deletable_end(Offset(local_start)), Offset(end), "{local_start}");
    }
    assert_eq!(pointer().starting_at(Offset(60)).deletable_end(Offset(0)), Offset(100));
    assert_eq!(RemoteLog { end: Offset(50), ..pointer() }.lost(), Offset(40)..Offset(50));
}

#[test]
fn the_start_only_rises_and_the_end_is_exclusive() {
    let log = pointer();
    let kind = RemoteKind::None { has_only_copies: false };
    let empty = RemoteLog { kind, log_start: log.end, size_bytes: 0, marker_count: 0, ..log };
    let end = Offset(101);
    let beyond = RemoteLog { manifest: log.manifest, log_start: end, end, ..RemoteLog::default() };
    let last = RemoteLog { log_start: Offset(99), ..log };
    for (start, expected) in [(9, log), (99, last), (100, empty), (101, beyond)] {
        assert_eq!(log.starting_at(Offset(start)), expected);
    }
    for (offset, expected) in [(9, false), (10, true), (99, true), (100, false)] {
        assert_eq!(log.contains(Offset(offset)), expected, "{offset}");
    }
    for (log, local_start, first) in [(last, 150, 99), (empty, 150, 150), (empty, 0, 100)] {
        assert_eq!(log.first_offset(Offset(local_start)), Offset(first));
    }
    assert_eq!(log.committed_end(), Offset(102));
}

#[test]
fn only_a_backup_keeps_its_kind_beyond_its_end() {
    let none = |has_only_copies| RemoteKind::None { has_only_copies };
    let copy = RemoteKind::Copy { has_only_copies: true };
    let backup = |is_exact| RemoteKind::Backup { has_only_copies: true, is_exact };
    for (kind, at_end, beyond) in [
        (RemoteKind::Tier, none(false), none(false)),
        (copy, copy, none(true)),
        (backup(true), backup(true), backup(false)),
    ] {
        let log = RemoteLog { kind, ..pointer() };
        let kinds = [99, 100, 101].map(|start| log.starting_at(Offset(start)).kind);
        assert_eq!(kinds, [kind, at_end, beyond]);
    }
}

#[test]
fn only_a_restore_reads_a_copy() {
    let log = pointer();
    let copy = log.into_copy();
    assert_eq!(log.served(), log);
    assert_eq!(copy.required(), copy);
    assert_eq!(copy.into_backup().required(), copy.served());
    assert_eq!(copy.served().log_start..copy.served().end, Offset(10)..Offset(10));
    assert_eq!([log.first_loaded(), copy.first_loaded()], [Offset(100), Offset(10)]);
    assert!(!RemoteLog { end_epoch: None, ..log }.is_abandoned());
    assert!(!copy.completes_producers(Offset(11), Offset(100)));
}

#[test]
fn a_manifest_completes_producers_only_without_a_gap() {
    for (known, local_start, expected) in [(11, 100, true), (10, 100, false), (11, 101, false)] {
        assert_eq!(pointer().completes_producers(Offset(known), Offset(local_start)), expected);
    }
    assert!(!pointer().starting_at(Offset(100)).completes_producers(Offset(101), Offset(100)));
}
