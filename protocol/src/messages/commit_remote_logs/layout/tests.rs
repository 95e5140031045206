use bytes::Bytes;

use super::*;

/// The fields of [`pointer()`] before `is_copy`.
const POSITIONS: &str = "0000000000000002 0000000000000001 00 000000000000000a 0000000000000064 \
    00000007 0000000000000384 0000000000000028 000000000000003c 00000002";

#[test]
fn each_kind_has_the_bytes_of_the_released_versions() {
    for (kind, is_copy, tags) in [
        (RemoteKind::Tier, "00", "00"),
        (RemoteKind::Copy { has_only_copies: false }, "01", "00"),
        (RemoteKind::Copy { has_only_copies: true }, "01", "01 010101"),
        (backup(false, false), "01", "01 000101"),
        (backup(true, false), "01", "02 000101 010101"),
        (backup(false, true), "01", "02 000101 020101"),
        (backup(true, true), "01", "03 000101 010101 020101"),
    ] {
        check_bytes(&pointer(kind), &format!("{POSITIONS} {is_copy} 0000000000000005 {tags}"));
    }
    let empty = "0000000000000000 0000000000000000 00 0000000000000000 0000000000000000 \
        ffffffff 0000000000000000 0000000000000000 0000000000000000 00000000 00 0000000000000000";
    check_bytes(&RemoteLog::default(), &format!("{empty} 00"));
    check_bytes(&RemoteLog::default().with_only_copies(true), &format!("{empty} 01 010101"));
}

#[test]
fn a_commit_has_its_flag_among_those_of_the_pointer() {
    let commit = RemoteCommit {
        topic_id: TopicId(9),
        partition: PartitionIndex(3),
        leader_epoch: LeaderEpoch(8),
        log: pointer(backup(false, false)),
        lacks_former_records: true,
    };
    let head = "00000000000000000000000000000009 00000003 00000008";
    check_bytes(&commit, &format!("{head} {POSITIONS} 01 0000000000000005 02 000101 030101 00"));
}

#[test]
fn all_that_released_versions_store_keeps_its_bytes() {
    let is_stored = |layout: &LogLayout| {
        let is_tier = !layout.is_copy && layout.log_start < layout.end;
        (layout.is_copy || !layout.is_backup)
            && (layout.is_backup || !layout.is_exact)
            && (!is_tier || !layout.has_only_copies)
            && !layout.lacks_former_records
    };
    let stored: Vec<_> = all_layouts().into_iter().filter(is_stored).collect();
    assert_eq!(stored.len(), 45);
    for layout in stored {
        let log: RemoteLog = decode(encode(&layout));
        assert_eq!(encode(&log), encode(&layout), "{layout:?}");
        assert_eq!(log.is_abandoned(), layout.is_copy && layout.end_epoch == NO_EPOCH);
        // The metadata must be the same in memory and after a restart.
        for start in [99, 100, 101] {
            let later = log.starting_at(Offset(start));
            assert_eq!(decode::<RemoteLog>(encode(&later)), later, "{layout:?} at {start}");
        }
    }
}

#[test]
fn any_flags_decode_to_a_commit_that_survives_a_round_trip() {
    for log in all_layouts() {
        let commit: RemoteCommit = decode(encode(&CommitLayout { log, ..CommitLayout::default() }));
        assert_eq!(decode::<RemoteCommit>(encode(&commit)), commit, "{log:?}");
        assert_eq!(commit.lacks_former_records, log.lacks_former_records);
        assert_eq!(commit.log.is_backup(), log.is_backup);
        assert_eq!(commit.log.is_copy(), log.is_copy || log.is_backup);
    }
}

#[test]
fn a_truncated_pointer_is_an_error() {
    let bytes = encode(&pointer(backup(true, true)));
    for length in 0..bytes.len() {
        assert!(RemoteLog::decode(&mut Reader::new(bytes.slice(..length)), 0, true).is_err());
    }
}

fn backup(has_only_copies: bool, is_exact: bool) -> RemoteKind {
    RemoteKind::Backup { has_only_copies, is_exact }
}

fn pointer(kind: RemoteKind) -> RemoteLog {
    RemoteLog {
        kind,
        manifest: ObjectId { version: 2, nonce: 1 },
        log_start: Offset(10),
        end: Offset(100),
        end_epoch: Some(LeaderEpoch(7)),
        size_bytes: 900,
        lost_start: Offset(40),
        lost_end: Offset(60),
        marker_count: 2,
        replaced_at: TimestampMs(5),
    }
}

/// All combinations of the flags, with and without records, and with and without an epoch.
fn all_layouts() -> Vec<LogLayout> {
    let mut layouts = Vec::new();
    for flags in 0..32 {
        for log_start in [Offset(10), Offset(100)] {
            for end_epoch in [NO_EPOCH, LeaderEpoch(0), LeaderEpoch(7)] {
                layouts.push(LogLayout {
                    log_start,
                    end_epoch,
                    is_copy: flags & 1 != 0,
                    is_backup: flags & 2 != 0,
                    has_only_copies: flags & 4 != 0,
                    is_exact: flags & 8 != 0,
                    lacks_former_records: flags & 16 != 0,
                    ..LogLayout::of(&pointer(RemoteKind::Tier))
                });
            }
        }
    }
    layouts
}

#[track_caller]
fn check_bytes<T: Field + PartialEq + std::fmt::Debug>(value: &T, expected: &str) {
    let bytes = encode(value);
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, expected.replace(' ', ""), "{value:?}");
    assert_eq!(decode::<T>(bytes), *value);
}

fn encode(value: &impl Field) -> Bytes {
    let mut writer = Writer::new();
    value.encode(&mut writer, 0, true).unwrap();
    writer.into_bytes()
}

fn decode<T: Field>(bytes: Bytes) -> T {
    let mut reader = Reader::new(bytes);
    let value = T::decode(&mut reader, 0, true).unwrap();
    assert_eq!(reader.remaining(), 0);
    value
}
