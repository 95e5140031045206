//! Tests of a full disk: which operations it rejects, how space is freed, and how a start handles
//! it.

use std::io::ErrorKind;

use varve_protocol::vocabulary::{Offset, TimestampMs};
use varve_storage::{
    AppendError, AppendOrigin, Disk, LogConfig, LogSetError, OpenMode, SpaceLimits, TruncateError,
};

use crate::fixture::shard::append_batch;
use crate::fixture::{Destroy, Fixture, batch, partition};

/// Journal entries that were found at a start are neither overwritten nor followed by new ones
/// before a checkpoint covers them. So a power failure loses no acknowledged records, and leaves
/// nothing that looks like corruption.
#[test]
fn the_journal_is_kept_until_a_checkpoint_covers_it() {
    for seed in 0..12 {
        let mut fixture = Fixture::with_log(seed);
        for round in 0..12 + seed {
            // Large appends go directly to the segment, and leave marks in the journal.
            let size = if round % 4 == 3 { 1_100 } else { 90 };
            fixture.write(0, 2, size, Some(7));
        }
        fixture.disk = fixture.disk.after_kill();
        fixture.disk.set_capacity(Some(fixture.disk.bytes_used()));
        fixture.reopen().unwrap();
        fixture.check("after the kill");
        fixture.adopt();
        fixture.disk.set_capacity(None);
        // More data than both journal files can contain, without maintenance.
        for round in 0..seed * 60 {
            fixture.append(0, 1, 60, Some(7)).unwrap();
            if round % 2 == 0 {
                fixture.flush().unwrap();
            }
        }
        let written = fixture.disk.clone();
        let models = fixture.logs.clone();
        for image in 0..8 {
            fixture.disk = written.after_power_cut(seed * 100 + image);
            fixture.logs = models.clone();
            fixture.reopen().unwrap();
            fixture.check(&format!("seed {seed}, image {image}"));
        }
        // After a checkpoint, the journal is used again.
        fixture.adopt();
        fixture.maintain(10_000).unwrap();
        fixture.write(0, 1, 60, Some(7));
        fixture.check("after the checkpoint");
    }
}

/// A power cut can remove a segment, or space that was allocated for it. A start then needs this space
/// again for the records in the journal, and takes it from the reserve.
#[test]
fn the_journal_is_replayed_on_a_full_disk() {
    let limits = SpaceLimits { free_bytes_min: 16 << 10, reserve_bytes: 64 << 10 };
    for seed in 0..40 {
        let mut fixture = Fixture::with_log(seed);
        for _ in 0..8 {
            fixture.write(0, 1, 90, Some(7));
        }
        fixture.disk = fixture.disk.after_power_cut(seed);
        let guard = fixture.disk.space_guard().clone();
        let _ = guard.open(&fixture.disk, limits).unwrap();
        fixture.disk.set_capacity(Some(fixture.disk.bytes_used()));
        fixture.reopen().unwrap();
        fixture.check(&format!("seed {seed}"));
    }
}

/// Regression: DeleteRecords writes a small file. On a full disk this failed the data directory
/// until the broker was restarted.
#[test]
fn delete_records_without_room_is_rejected_and_can_be_repeated() {
    let mut fixture = Fixture::filled();
    fixture.disk.set_capacity(Some(fixture.disk.bytes_used()));
    let log = fixture.shard().log_mut(&partition(0)).unwrap();
    assert_eq!(log.destroy_before(Offset(150)), Err(TruncateError::DiskFull));
    assert_eq!(log.log_start(), Offset(0), "a rejected deletion has moved the start");
    assert_eq!(fixture.shard().failure(), None);
    fixture.disk.set_capacity(None);
    let log = fixture.shard().log_mut(&partition(0)).unwrap();
    assert_eq!(log.destroy_before(Offset(150)), Ok(Offset(150)));
}

/// Regression: the files of a deleted log were removed only after a checkpoint, for which a full
/// disk has no space. Later, when there was space again, no checkpoint was taken.
#[test]
fn a_deleted_log_gives_its_space_back_without_a_checkpoint() {
    let mut fixture = Fixture::filled();
    let before = fixture.disk.bytes_used();
    fixture.disk.set_capacity(Some(before));
    fixture.delete(0).unwrap();
    for _ in 0..3 {
        fixture.maintain(1_000).unwrap();
    }
    let used = fixture.disk.bytes_used();
    assert!(used + (20 << 10) < before, "{used} of {before} bytes are still used");
    fixture.reopen().unwrap();
    fixture.check("after the deletion");
}

/// If a full disk has postponed a checkpoint, it is taken as soon as there is space.
#[test]
fn a_postponed_checkpoint_is_made_up_for() {
    let mut fixture = Fixture::filled();
    fixture.write(0, 1, 60, Some(7));
    fixture.disk.set_capacity(Some(fixture.disk.bytes_used()));
    fixture.maintain(10_000).unwrap();
    fixture.disk.set_capacity(None);
    let syncs = fixture.disk.counts().syncs;
    for _ in 0..3 {
        fixture.maintain(1_000).unwrap();
    }
    assert!(fixture.disk.counts().syncs > syncs, "no checkpoint was written");
}

fn directory(number: i32) -> String {
    let tp = partition(number);
    format!("p/{:032x}-{}", tp.topic_id.0, tp.partition.0)
}

/// Regression: the creation of a log failed on a full disk and left an empty directory. The next
/// start treated it as a log, and had no space for its segment.
#[test]
fn a_rejected_log_leaves_nothing_that_stops_a_start() {
    let mut fixture = Fixture::filled();
    fixture.disk.set_capacity(Some(fixture.disk.bytes_used()));
    let config = fixture.config.clone();
    let rejected = fixture.shard().create_log(partition(1), config).map(|_| ());
    assert_eq!(rejected, Err(LogSetError::DiskFull));
    assert_eq!(
        fixture.disk.list(&directory(1)).map_err(|error| error.kind()),
        Err(ErrorKind::NotFound)
    );
    fixture.reopen().unwrap();
    fixture.check("after the rejection");
}

/// A start on a full disk removes all leftovers of a log whose creation was interrupted.
#[test]
fn half_made_logs_do_not_stop_a_start() {
    for files in
        [&[][..], &["00000000000000000000.log"], &["partition.state.new", "segment.prepared"]]
    {
        let mut fixture = Fixture::filled();
        let dir = directory(2);
        fixture.disk.create_dir(&dir).unwrap();
        for file in files {
            let _ = fixture.disk.open(&format!("{dir}/{file}"), OpenMode::CreateNew).unwrap();
        }
        fixture.disk.set_capacity(Some(fixture.disk.bytes_used()));
        fixture.reopen().unwrap();
        assert!(fixture.shard().log(&partition(2)).is_none());
        assert!(fixture.disk.list(&dir).is_err(), "{files:?} are still there");
        fixture.check("with a log that was never made");
    }
}

/// With a reserve, every operation that frees space works on a completely full disk, even for the
/// active segment. Afterwards the log accepts records again without a restart.
#[test]
fn space_can_be_freed_on_a_full_disk() {
    for way in ["delete the log", "delete records", "lower the retention"] {
        let mut fixture = Fixture::filled();
        fixture.create(1).unwrap();
        let limits = SpaceLimits { free_bytes_min: 16 << 10, reserve_bytes: 32 << 10 };
        let guard = fixture.disk.space_guard().clone();
        let _ = guard.open(&fixture.disk, limits).unwrap();
        let full = fixture.disk.bytes_used();
        fixture.disk.set_capacity(Some(full));
        let _ = guard.measure(&fixture.disk).unwrap();
        let config = fixture.config.clone();
        let now = TimestampMs(fixture.now);
        let append =
            |fixture: &mut Fixture| append_batch(fixture.shard(), 1, &batch(1, 1, 60, None), now);
        assert_eq!(append(&mut fixture), Err(AppendError::SpaceLow));
        match way {
            "delete the log" => fixture.delete(0).unwrap(),
            "delete records" => fixture.advance_start(0, 390).unwrap(),
            _ => {
                let config = LogConfig { retention_ms: 10, ..config };
                fixture.shard().log_mut(&partition(0)).unwrap().set_config(config);
            }
        }
        let mut turns = 0;
        while guard.refuses(AppendOrigin::Client) {
            turns += 1;
            assert!(
                turns <= 6,
                "{way}: {} of {full} bytes are still used",
                fixture.disk.bytes_used()
            );
            fixture.maintain(1_000).unwrap();
            let _ = guard.measure(&fixture.disk).unwrap();
        }
        append(&mut fixture).unwrap();
        assert_eq!(fixture.shard().failure(), None);
        assert!(fixture.disk.list("").unwrap().iter().any(|entry| entry.name == "reserve"));
    }
}
