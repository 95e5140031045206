//! Corruption below the durable end. The data is kept and reported, but not served and never
//! truncated. Also tests other disk errors: a full disk, a failed sync, a missing index.

use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs};
use varve_storage::config::{LogConfig, ShardId};
use varve_storage::{
    AppendError, AppendOrigin, Disk, DiskFile, LogShard, OpenMode, ReadError, RecoveryReport,
    Severity, SimDisk, TruncateError, check,
};

use crate::world::{World, batch, partition, read_all, tiny_config, tiny_options};

fn open(disk: &SimDisk) -> (LogShard<SimDisk>, RecoveryReport) {
    let now = TimestampMs(20_000);
    LogShard::open(disk.clone(), ShardId(0), tiny_options(), now).unwrap()
}

fn world() -> World {
    let mut world = World::open(SimDisk::new(5), tiny_options()).unwrap();
    world.create(0).unwrap();
    world
}

fn segment_paths(disk: &SimDisk) -> Vec<String> {
    let dir = format!("p/{}", disk.list("p").unwrap()[0].name);
    let names = disk.list(&dir).unwrap().into_iter().map(|entry| entry.name);
    names.filter(|name| name.ends_with(".log")).map(|name| format!("{dir}/{name}")).collect()
}

#[test]
fn a_flipped_bit_in_the_open_segment_is_reported_and_kept() {
    let world = World::filled();
    let disk = world.disk.after_power_cut(1);
    let last = segment_paths(&disk).pop().unwrap();
    // The checkpoint covers this data, so a restart does not read it. Reads detect the wrong CRC,
    // and so does the check.
    disk.flip_bit(&last, 4096 + 200, 3);
    let report = check(&disk, 1, |_| {}).unwrap();
    assert!(!report.is_intact(), "{report:?}");
    assert!(report.problems.iter().any(|p| p.severity() == Severity::Corruption && p.path == last));
}

/// The last commits are in the journal, after the checkpoint.
#[test]
fn corruption_after_the_checkpoint_stops_the_log_and_stays() {
    let mut world = world();
    world.options.journal_append_bytes_max = 0;
    world.reopen().unwrap();
    for _ in 0..6 {
        world.append(0, 10, 100, None).unwrap();
        world.commit().unwrap();
    }
    let disk = world.disk.after_power_cut(2);
    let path = segment_paths(&disk).pop().unwrap();
    disk.flip_bit(&path, 4096 + 2_500, 5);
    let image = disk.after_kill();
    for round in 0..3 {
        let (mut shard, report) = open(&disk);
        assert_eq!(report.corrupt.len(), 1, "round {round}");
        let log = shard.log(&partition(0)).unwrap();
        let corrupt_from = log.corrupt_from().unwrap();
        assert_eq!(corrupt_from, Offset(20), "{report:?}");
        let reader = log.reader();
        let read = reader.read(Offset(0), 1 << 20, reader.log_end(), true).unwrap();
        assert_eq!(read.next_offset, corrupt_from);
        let refused = reader.read(corrupt_from, 1 << 20, reader.log_end(), true);
        assert!(matches!(refused, Err(ReadError::CorruptLog { .. })), "{refused:?}");
        let (epoch, now) = (LeaderEpoch(9), TimestampMs(30_000));
        let origin = AppendOrigin::Leader;
        let appended =
            shard.append(&partition(0), &batch(1, 1, 10, None), epoch, origin, None, now);
        assert!(matches!(appended, Err(AppendError::Corrupt { .. })), "{appended:?}");
        shard.close().unwrap();
        // The data is unchanged.
        let before = image.open(&path, OpenMode::Read).unwrap().map(0, 8_192).unwrap();
        let after = disk.open(&path, OpenMode::Read).unwrap().map(0, 8_192).unwrap();
        assert!(before[4096..] == after[4096..]);
    }
    // From there on, the records can be copied from another replica.
    let (mut shard, _) = open(&disk);
    let now = TimestampMs(30_000);
    let log = shard.log_mut(&partition(0)).unwrap();
    assert_eq!(log.truncate_to(Offset(20), now).unwrap(), Offset(20));
    assert_eq!(log.corrupt_from(), None);
    let (shard, report) = open(&disk.after_power_cut(3));
    assert_eq!(report.corrupt, []);
    assert_eq!(read_all(&shard.log(&partition(0)).unwrap().reader()).len(), 2);
}

/// The last commit gets its mark without another append or a checkpoint.
#[test]
fn corruption_of_the_last_commit_is_not_taken_for_a_torn_write() {
    let mut world = world();
    world.options.journal_append_bytes_max = 0;
    world.options.checkpoint_interval_ms = 60_000;
    world.reopen().unwrap();
    world.append(0, 10, 100, None).unwrap();
    world.commit().unwrap();
    world.maintain(1_000).unwrap();
    world.commit().unwrap();
    let disk = world.disk.after_power_cut(2);
    disk.flip_bit(&segment_paths(&disk)[0], 4096 + 500, 5);
    let (_, report) = open(&disk);
    assert_eq!((report.corrupt.len(), report.torn_tails), (1, 0), "{report:?}");
}

#[test]
fn missing_and_swapped_segments_are_corruption() {
    let world = World::filled();
    let paths = segment_paths(&world.disk);
    assert!(paths.len() >= 3, "{paths:?}");
    let missing = world.disk.after_kill();
    missing.remove(&paths[1]).unwrap();
    let (shard, report) = open(&missing);
    assert_eq!(report.corrupt.len(), 1);
    let reader = shard.log(&partition(0)).unwrap().reader();
    assert!(reader.read(Offset(0), 1 << 20, reader.log_end(), true).is_ok());
    let corrupt_from = reader.corrupt_from().unwrap();
    let refused = reader.read(corrupt_from, 1 << 20, reader.log_end(), true);
    assert!(matches!(refused, Err(ReadError::CorruptLog { .. })));
    // A follower that is behind can still copy the later segments, and then take over.
    let last = Offset(399);
    assert!(reader.read(last, 1, reader.log_end(), true).is_err());
    assert!(reader.read_for_follower(last, 1, reader.log_end(), true).is_ok());
    assert!(reader.read_for_follower(corrupt_from, 1, reader.log_end(), true).is_err());
    let swapped = world.disk.after_kill();
    let bytes = swapped.open(&paths[0], OpenMode::Read).unwrap();
    let bytes = bytes.map(0, usize::try_from(bytes.len().unwrap()).unwrap()).unwrap();
    swapped.open(&paths[1], OpenMode::Replace).unwrap().write_at(0, &[&bytes]).unwrap();
    let (_, report) = open(&swapped);
    assert_eq!(report.corrupt.len(), 1, "{report:?}");
    assert!(report.corrupt[0].reason.contains("another partition or offset"), "{report:?}");
}

/// A log that has lost its first segment cannot be truncated to an offset before the first
/// remaining one, because that would leave a gap in a log that counts as complete. It must be
/// filled again from its start.
#[test]
fn a_log_without_its_first_segment_is_not_truncated() {
    let world = World::filled();
    let paths = segment_paths(&world.disk);
    for lost in [&paths[..1], &paths[..]] {
        let disk = world.disk.after_kill();
        for path in lost {
            disk.remove(path).unwrap();
        }
        let (mut shard, report) = open(&disk);
        assert_eq!(report.corrupt.len(), 1, "{report:?}");
        let log = shard.log_mut(&partition(0)).unwrap();
        assert_eq!((log.log_start(), log.corrupt_from()), (Offset(0), Some(Offset(0))));
        let now = TimestampMs(30_000);
        let cut = log.truncate_to(Offset(0), now);
        assert_eq!(cut, Err(TruncateError::Corrupt { offset: Offset(0) }));
        assert_eq!(log.corrupt_from(), Some(Offset(0)));
        log.reset_to(Offset(0), now).unwrap();
        let ends = (log.log_start(), log.log_end(), log.corrupt_from());
        assert_eq!(ends, (Offset(0), Offset(0), None));
        let (_, report) = open(&disk.after_power_cut(1));
        assert_eq!(report.corrupt, []);
    }
}

/// Restores the files of a directory that are missing.
fn bring_back(dir: &str, from: &SimDisk, to: &SimDisk) {
    for entry in from.list(dir).unwrap() {
        let path = format!("{dir}/{}", entry.name);
        if to.open(&path, OpenMode::Read).is_err() {
            let file = from.open(&path, OpenMode::Read).unwrap();
            let bytes = file.map(0, usize::try_from(file.len().unwrap()).unwrap()).unwrap();
            to.open(&path, OpenMode::CreateNew).unwrap().write_at(0, &[&bytes]).unwrap();
        }
    }
}

/// Regression: a log whose directory was missing started again at offset 0, without any report.
#[test]
fn a_missing_directory_is_corruption_until_its_files_are_back_or_given_up() {
    // The last records are in the segment at the last checkpoint, or only in the journal.
    for journalled in [0, 1, 3] {
        let mut world = World::filled();
        for _ in 0..journalled {
            world.append(0, 10, 60, Some(7)).unwrap();
            world.commit().unwrap();
        }
        let (end, batches) = (Offset(world.logs[&0].end), world.logs[&0].batches.len());
        let whole = world.disk.after_kill();
        let disk = world.disk.after_kill();
        let dir = format!("p/{}", disk.list("p").unwrap()[0].name);
        disk.remove(&dir).unwrap();
        assert!(!check(&disk, 1, |_| {}).unwrap().is_intact());
        for start in 0..3 {
            let (mut shard, report) = open(&disk);
            assert_eq!(report.corrupt.len(), 1, "start {start}");
            let log = shard.log(&partition(0)).unwrap();
            let found = (log.log_start(), log.log_end(), log.corrupt_from());
            assert_eq!(found, (Offset(0), end, Some(Offset(0))), "start {start}");
            let (epoch, now, origin) = (LeaderEpoch(9), TimestampMs(1), AppendOrigin::Leader);
            let appended =
                shard.append(&partition(0), &batch(1, 1, 10, None), epoch, origin, None, now);
            assert!(matches!(appended, Err(AppendError::Corrupt { .. })), "{appended:?}");
            shard.close().unwrap();
            assert!(!check(&disk, 1, |_| {}).unwrap().is_intact());
        }
        let given_up = disk.after_kill();
        bring_back(&dir, &whole, &disk);
        let (shard, report) = open(&disk);
        assert_eq!(report.corrupt, []);
        assert_eq!(read_all(&shard.log(&partition(0)).unwrap().reader()).len(), batches);
        let (mut shard, _) = open(&given_up);
        let log = shard.log_mut(&partition(0)).unwrap();
        log.reset_to(end, TimestampMs(1)).unwrap();
        let (shard, report) = open(&given_up.after_power_cut(1));
        assert_eq!(report.corrupt, []);
        assert_eq!(shard.log(&partition(0)).unwrap().log_start(), end);
    }
}

/// If a log had no records, nothing is lost with its directory. It continues at the same offset.
#[test]
fn an_empty_log_goes_on_without_its_directory() {
    let mut world = World::filled();
    world.advance_start(0, 400).unwrap();
    world.config.retention_ms = 0;
    let config = world.config.clone();
    world.shard().log_mut(&partition(0)).unwrap().set_config(config);
    for _ in 0..4 {
        world.maintain(10_000).unwrap();
    }
    let disk = world.disk.after_kill();
    let dir = format!("p/{}", disk.list("p").unwrap()[0].name);
    disk.remove(&dir).unwrap();
    let (shard, report) = open(&disk);
    assert_eq!(report.corrupt, []);
    let log = shard.log(&partition(0)).unwrap();
    assert_eq!((log.log_start(), log.log_end()), (Offset(400), Offset(400)));
}

/// The journal has an entry with the maximum sequence and a valid CRC. The start reports
/// corruption, and does not count on from this sequence.
#[test]
fn a_journal_without_a_valid_end_is_corrupt() {
    let mut world = world();
    for _ in 0..4 {
        world.append(0, 2, 50, None).unwrap();
        world.commit().unwrap();
    }
    let disk = world.disk.after_power_cut(4);
    let files = (0..2).map(|number| format!("shard-0/journal-{number}"));
    let mut files = files.map(|path| disk.open(&path, OpenMode::Write).unwrap());
    let file = files.find(|file| file.has_data_from(4_096).unwrap()).unwrap();
    let header = file.map(4_096, 12).unwrap();
    let field = |at: usize| u32::from_be_bytes(header[at..at + 4].try_into().unwrap());
    assert_eq!(&header[..4], b"VRVJ");
    // FORMAT.md: the sequence is at byte 24. The CRC at byte 8 covers everything after it.
    file.write_at(4_096 + 24, &[&u64::MAX.to_be_bytes()]).unwrap();
    let end = 80 + usize::try_from(field(4)).unwrap();
    let covered = file.map(4_096 + 12, end - 12).unwrap();
    file.write_at(4_096 + 8, &[&crc32c::crc32c(&covered).to_be_bytes()]).unwrap();
    assert!(!check(&disk, 1, |_| {}).is_ok_and(|report| report.is_intact()));
    assert_eq!(open(&disk).1.damage.len(), 1);
}

#[test]
fn a_corrupt_or_missing_index_is_built_again() {
    let world = World::filled();
    for removes in [false, true] {
        let disk = world.disk.after_kill();
        for path in segment_paths(&disk) {
            let index = path.replace(".log", ".index");
            if disk.open(&index, OpenMode::Read).is_err() {
                continue;
            }
            if removes {
                disk.remove(&index).unwrap();
            } else {
                disk.flip_bit(&index, 45, 1);
            }
        }
        let (shard, _) = open(&disk);
        let reader = shard.log(&partition(0)).unwrap().reader();
        for offset in (0..400).step_by(7) {
            let read = reader.read(Offset(offset), 1, Offset(400), true).unwrap();
            assert_eq!(read.first_batch, Some(Offset(offset / 10 * 10)));
            assert_eq!(read.next_offset, Offset(offset / 10 * 10 + 10));
        }
    }
}

#[test]
fn a_full_disk_refuses_appends_and_the_log_goes_on_when_there_is_room() {
    let mut world = world();
    world.append(0, 2, 100, None).unwrap();
    world.commit().unwrap();
    world.disk.set_capacity(Some(world.disk.bytes_used()));
    let (tp, epoch, origin) = (partition(0), LeaderEpoch(0), AppendOrigin::Leader);
    let large = batch(5, 4, 2_000, None);
    let now = TimestampMs(world.now);
    for _ in 0..3 {
        let refused = world.shard().append(&tp, &large, epoch, origin, None, now);
        assert_eq!(refused, Err(AppendError::DiskFull));
    }
    world.check("full");
    world.maintain(20_000).unwrap_or_else(|_| panic!("a full disk fails nothing"));
    world.disk.set_capacity(None);
    world.append(0, 4, 2_000, None).unwrap();
    world.commit().unwrap();
    world.disk = world.disk.after_power_cut(1);
    world.reopen().unwrap();
    world.check("after");
}

#[test]
fn a_failed_sync_acknowledges_nothing_ever_again() {
    let mut world = world();
    world.append(0, 2, 100, None).unwrap();
    world.take_commit();
    world.disk.fail_sync_at(0);
    world.run_commit();
    assert!(world.finish_commit().is_err());
    assert!(world.append(0, 1, 10, None).is_err());
    assert!(world.shard().take_commit().is_none());
    assert_eq!(world.shard().log(&partition(0)).unwrap().durable_end(), Offset(0));
    assert!(world.shard().failure().is_some());
}

/// If a deletion could not be written, a repeated request must not report success.
#[test]
fn a_failed_deletion_is_not_answered_later() {
    let mut world = world();
    world.append(0, 4, 100, None).unwrap();
    world.commit().unwrap();
    world.disk.fail_sync_at(0);
    for _ in 0..2 {
        let log = world.shard().log_mut(&partition(0)).unwrap();
        assert!(log.advance_log_start(Offset(3)).is_err());
    }
}

#[test]
fn timestamps_find_the_first_record_at_or_after() {
    let mut world = world();
    world.config = LogConfig { segment_bytes: 6 << 10, ..tiny_config() };
    world.reopen().unwrap();
    for number in 0..60_i64 {
        world.now = 10_000 + number * 10;
        world.append(0, 3, 80, None).unwrap();
    }
    world.commit().unwrap();
    let reader = world.shard().log(&partition(0)).unwrap().reader();
    let find = |timestamp| {
        let found = reader.offset_for_timestamp(TimestampMs(timestamp), Offset(180)).unwrap();
        found.map(|found| (found.offset.0, found.timestamp.0))
    };
    assert_eq!(find(0), Some((0, 10_000)));
    for number in 0..60_i64 {
        assert_eq!(find(10_000 + number * 10), Some((number * 3, 10_000 + number * 10)));
        assert_eq!(find(9_995 + number * 10), Some((number * 3, 10_000 + number * 10)));
    }
    assert_eq!(find(10_591), None);
    let max = reader.max_timestamp(Offset(180)).unwrap().unwrap();
    assert_eq!((max.offset, max.timestamp), (Offset(177), TimestampMs(10_590)));
    let max = reader.max_timestamp(Offset(90)).unwrap().unwrap();
    assert_eq!((max.offset, max.timestamp), (Offset(87), TimestampMs(10_290)));
}

#[test]
fn retention_by_size_and_time_frees_the_disk() {
    let mut world = World::filled();
    let before = world.disk.bytes_used();
    world.config.retention_bytes = 8 << 10;
    let config = world.config.clone();
    world.shard().log_mut(&partition(0)).unwrap().set_config(config);
    for _ in 0..3 {
        world.maintain(10_000).unwrap();
    }
    let start = world.shard().log(&partition(0)).unwrap().log_start();
    assert!(start.0 > 100, "{start}");
    assert!(world.disk.bytes_used() < before - (12 << 10));
    world.check("by size");
    world.check_duplicates("by size");
    world.config.retention_ms = 1_000;
    let config = world.config.clone();
    world.shard().log_mut(&partition(0)).unwrap().set_config(config);
    for _ in 0..4 {
        world.maintain(10_000).unwrap();
    }
    let log = world.shard().log(&partition(0)).unwrap();
    assert_eq!((log.log_start(), log.log_end()), (Offset(400), Offset(400)));
    world.check_duplicates("by time");
    world.disk = world.disk.after_power_cut(1);
    world.reopen().unwrap();
    world.check("after a restart");
    world.check_duplicates("after a restart");
}
