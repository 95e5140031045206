//! Corruption below the durable end. It becomes an unreadable range, or the end of the log is set
//! aside. Also tests other disk errors: a full disk, a failed sync, a missing index.

use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs};
use varve_storage::config::{LogConfig, ShardId};
use varve_storage::{
    AppendError, AppendOrigin, Disk, DiskFile, LogShard, OpenMode, ReadError, RecoveryReport,
    Severity, SimDisk, check,
};

use crate::fixture::files::{content, first_dir, segments};
use crate::fixture::shard::append_batch;
use crate::fixture::{Destroy, Fixture, batch, partition, read_all, tiny_config, tiny_options};
use crate::repair::repair;

fn open(disk: &SimDisk) -> (LogShard<SimDisk>, RecoveryReport) {
    let now = TimestampMs(20_000);
    LogShard::open(disk.clone(), ShardId(0), tiny_options(), now).unwrap()
}

/// The disk after a power failure that the last marks have survived. They are not synced.
fn with_marks(fixture: &Fixture) -> SimDisk {
    let disk = fixture.disk.after_kill();
    for path in disk.files().iter().filter(|path| path.contains("/journal-")) {
        disk.open(path, OpenMode::Write).unwrap().sync().unwrap();
    }
    disk.after_power_cut(2)
}

#[test]
fn a_flipped_bit_in_the_open_segment_is_reported_and_kept() {
    let fixture = Fixture::filled();
    let disk = fixture.disk.after_power_cut(1);
    let last = segments(&disk).pop().unwrap();
    // The checkpoint covers this data, so a restart does not read it. Reads detect the wrong CRC,
    // and so does the check.
    disk.flip_bit(&last, 4096 + 200, 3);
    let report = check(&disk, 1, |_| {}).unwrap();
    assert!(!report.is_intact(), "{report:?}");
    assert!(report.problems.iter().any(|p| p.severity() == Severity::Corruption && p.path == last));
}

/// The last flushes are in the journal, after the checkpoint.
#[test]
fn corruption_after_the_checkpoint_is_set_aside() {
    let mut fixture = Fixture::with_log(5);
    fixture.options.journal_append_bytes_max = 0;
    fixture.reopen().unwrap();
    for _ in 0..6 {
        fixture.write(0, 10, 100, None);
    }
    let disk = with_marks(&fixture);
    let path = segments(&disk).pop().unwrap();
    disk.flip_bit(&path, 4096 + 2_500, 5);
    let (_, report) = open(&disk.after_kill());
    assert_eq!((report.corrupt.len(), report.corrupt[0].corrupt_from), (1, Offset(20)));
    // A power failure may interrupt the start at any point.
    for nth in 0.. {
        let disk = disk.after_kill();
        disk.power_cut_at_sync(nth);
        let now = TimestampMs(20_000);
        let is_complete = LogShard::open(disk.clone(), ShardId(0), tiny_options(), now).is_ok();
        let disk = disk.after_power_cut(nth);
        let (mut shard, _) = open(&disk);
        let log = shard.log_mut(&partition(0)).unwrap();
        assert_eq!((log.log_end(), log.has_unreadable_range()), (Offset(20), false), "{nth}");
        assert_eq!(log.doubt(), Some(varve_storage::Doubt::Damaged), "{nth}");
        let items = varve_storage::list_set_aside(&disk).unwrap();
        assert!(items.iter().any(|item| item.bytes > 4096 + 4_000), "{nth}: {items:?}");
        log.set_config(tiny_config());
        let epoch = LeaderEpoch(9);
        let origin = AppendOrigin::Client;
        shard.append(&partition(0), &batch(1, 1, 10, None), epoch, origin, None, now).unwrap();
        assert_eq!(read_all(&shard.log(&partition(0)).unwrap().reader()).len(), 3);
        if is_complete {
            break;
        }
    }
}

/// Regression: only a mark had the generation of the lost segment. The start used it again for the
/// segment that cuts the log, and failed.
#[test]
fn a_start_cuts_a_log_whose_truncation_is_lost() {
    let mut fixture = Fixture::with_log(5);
    fixture.options.journal_append_bytes_max = 0;
    fixture.options.checkpoint_interval_ms = 60_000;
    fixture.reopen().unwrap();
    fixture.append(0, 10, 100, None).unwrap();
    fixture.truncate(0, 0).unwrap();
    for _ in 0..3 {
        fixture.write(0, 10, 100, None);
    }
    let disk = with_marks(&fixture);
    disk.flip_bit(&segments(&disk)[0], 35, 0);
    let (shard, report) = open(&disk);
    assert_eq!((shard.log(&partition(0)).unwrap().log_end(), report.corrupt.len()), (Offset(0), 1));
}

/// The last flush gets its mark without another append or a checkpoint.
#[test]
fn corruption_of_the_last_flush_is_not_taken_for_a_torn_write() {
    let mut fixture = Fixture::with_log(5);
    fixture.options.journal_append_bytes_max = 0;
    fixture.options.checkpoint_interval_ms = 60_000;
    fixture.reopen().unwrap();
    fixture.write(0, 10, 100, None);
    fixture.maintain(1_000).unwrap();
    fixture.flush().unwrap();
    let disk = with_marks(&fixture);
    disk.flip_bit(&segments(&disk)[0], 4096 + 500, 5);
    let (_, report) = open(&disk);
    assert_eq!((report.corrupt.len(), report.torn_tails), (1, 0), "{report:?}");
}

/// Two segments after the checkpoint. One flush has synced their 14 batches, and has a mark. Also
/// returns the range of the third batch.
fn marked_flush(producer: i64, value_bytes: usize) -> (SimDisk, std::ops::Range<usize>) {
    let mut fixture = Fixture::with_log(5);
    fixture.shard().close().unwrap();
    let mut ends = Vec::new();
    for index in 0..14 {
        fixture.append(0, 10, if index == 2 { value_bytes } else { 100 }, Some(producer)).unwrap();
        let size = fixture.shard().log(&partition(0)).unwrap().size_bytes();
        ends.push(4096 + usize::try_from(size).unwrap());
    }
    fixture.flush().unwrap();
    // The next flush writes the mark.
    fixture.write(0, 1, 10, None);
    (fixture.disk.after_kill(), ends[1]..ends[2])
}

/// A misdirected write leaves a valid batch with the expected position, offset and epoch.
#[test]
fn a_batch_of_another_log_after_the_checkpoint_is_corruption() {
    let (intact, _) = marked_flush(7, 100);
    assert!(open(&intact.after_kill()).1.corrupt.is_empty());
    let path = &segments(&intact)[0];
    for value_bytes in [80, 100, 120] {
        let (other, third) = marked_flush(8, value_bytes);
        let disk = intact.after_kill();
        let file = disk.open(path, OpenMode::Write).unwrap();
        file.write_at(third.start as u64, &[&content(&other, path)[third]]).unwrap();
        let (shard, _) = open(&disk);
        let log = shard.log(&partition(0)).unwrap();
        assert_eq!(log.log_end(), Offset(20), "{value_bytes}");
        assert_eq!(log.doubt(), Some(varve_storage::Doubt::Damaged), "{value_bytes}");
    }
}

#[test]
fn a_flipped_bit_costs_no_earlier_batch_of_its_flush() {
    let (intact, third) = marked_flush(7, 100);
    // The length, the CRC and a record.
    for byte in [11, 18, 500] {
        let disk = intact.after_kill();
        disk.flip_bit(&segments(&disk)[0], third.start as u64 + byte, 0);
        assert_eq!(open(&disk).0.log(&partition(0)).unwrap().log_end(), Offset(20), "{byte}");
    }
}

#[test]
fn missing_and_swapped_segments_are_corruption() {
    let fixture = Fixture::filled();
    let paths = segments(&fixture.disk);
    assert!(paths.len() >= 3, "{paths:?}");
    let whole = read_all(&fixture.reader(0));
    for lost in [0..1, 1..2, 0..2, 1..paths.len(), 0..paths.len()] {
        let disk = fixture.disk.after_kill();
        paths[lost.clone()].iter().for_each(|path| disk.remove(path).unwrap());
        for _ in 0..2 {
            let (shard, report) = open(&disk);
            let log = shard.log(&partition(0)).unwrap();
            assert_eq!((log.log_start(), log.log_end()), (Offset(0), Offset(400)), "{lost:?}");
            let read = |offset| log.reader().read(offset, 1, Offset(400), true);
            let first = log.first_unreadable(Offset(0)).unwrap();
            assert_eq!(report.corrupt[0].corrupt_from, first);
            assert!(matches!(read(first), Err(ReadError::Corrupt(_))), "{lost:?}");
            assert_eq!(read(Offset(399)).is_ok(), lost.end < paths.len(), "{lost:?}");
        }
        assert!(repair(&mut open(&disk).0, &whole).unwrap() > 0);
        let (shard, report) = open(&disk.after_power_cut(1));
        assert_eq!(report.corrupt, [], "{lost:?}");
        assert!(read_all(&shard.log(&partition(0)).unwrap().reader()) == whole, "{lost:?}");
        assert!(check(&disk, 1, |_| {}).unwrap().is_intact(), "{lost:?}");
    }
    let swapped = fixture.disk.after_kill();
    let bytes = content(&swapped, &paths[0]);
    swapped.open(&paths[1], OpenMode::Replace).unwrap().write_at(0, &[&bytes]).unwrap();
    let (_, report) = open(&swapped);
    assert_eq!(report.corrupt.len(), 1, "{report:?}");
    assert!(report.corrupt[0].reason.contains("another partition or offset"), "{report:?}");
}

#[test]
fn a_truncation_within_a_missing_segment_keeps_the_range_before_it() {
    let fixture = Fixture::filled();
    let whole = read_all(&fixture.reader(0));
    for end in [0, 30] {
        let disk = fixture.disk.after_kill();
        disk.remove(&segments(&disk)[0]).unwrap();
        let (mut shard, _) = open(&disk);
        let log = shard.log_mut(&partition(0)).unwrap();
        assert_eq!(log.destroy_from(Offset(end), TimestampMs(30_000)), Ok(Offset(end)));
        assert_eq!(log.has_unreadable_range(), end > 0);
        for mut shard in [open(&disk.after_power_cut(1)).0, shard] {
            repair(&mut shard, &whole).unwrap();
            let left = read_all(&shard.log(&partition(0)).unwrap().reader());
            assert_eq!(left, whole[..usize::try_from(end / 10).unwrap()]);
        }
    }
}

/// Restores the files of a directory that are missing.
fn bring_back(dir: &str, from: &SimDisk, to: &SimDisk) {
    for entry in from.list(dir).unwrap() {
        let path = format!("{dir}/{}", entry.name);
        if to.open(&path, OpenMode::Read).is_err() {
            let bytes = content(from, &path);
            to.open(&path, OpenMode::CreateNew).unwrap().write_at(0, &[&bytes]).unwrap();
        }
    }
}

/// Regression: a log whose directory was missing started again at offset 0, without any report.
#[test]
fn a_missing_directory_is_an_unreadable_range_until_its_files_are_back_or_given_up() {
    let fixture = Fixture::filled();
    let disk = fixture.disk.after_kill();
    let dir = first_dir(&disk);
    disk.remove(&dir).unwrap();
    for start in 0..3 {
        assert!(!check(&disk, 1, |_| {}).unwrap().is_intact(), "start {start}");
        let (shard, _) = open(&disk);
        let log = shard.log(&partition(0)).unwrap();
        let found = (log.log_start(), log.log_end(), log.first_unreadable(Offset(0)));
        assert_eq!(found, (Offset(0), Offset(400), Some(Offset(0))), "start {start}");
    }
    let given_up = disk.after_kill();
    bring_back(&dir, &fixture.disk, &disk);
    let (shard, report) = open(&disk);
    assert_eq!(report.corrupt, []);
    assert_eq!(read_all(&shard.log(&partition(0)).unwrap().reader()).len(), 40);
    let (mut shard, _) = open(&given_up);
    shard.log_mut(&partition(0)).unwrap().destroy_before(Offset(400)).unwrap();
    assert_eq!(repair(&mut shard, &[]), Ok(0));
    let (shard, report) = open(&given_up.after_power_cut(1));
    assert_eq!(report.corrupt, []);
    assert_eq!(shard.log(&partition(0)).unwrap().log_start(), Offset(400));
}

/// Regression: the journal restored a later segment as the first one of the log. The log then began
/// there, and its replica joined the in-sync set without the earlier records.
#[test]
fn a_segment_from_the_journal_does_not_move_the_log_start() {
    let mut fixture = Fixture::with_log(5);
    for number in 0..40 {
        fixture.write(0, 10, 60, None);
        let disk = fixture.disk.after_kill();
        disk.remove(&first_dir(&disk)).unwrap();
        let (shard, _) = open(&disk);
        assert_eq!(shard.log(&partition(0)).unwrap().log_start(), Offset(0), "batch {number}");
        if number % 3 == 0 {
            fixture.maintain(10_000).unwrap();
        }
    }
    assert!(segments(&fixture.disk).len() > 1);
}

/// Without the epochs, no copy could be verified.
#[test]
fn a_log_that_has_lost_its_first_segments_and_their_epochs_is_emptied() {
    let mut fixture = Fixture::filled();
    fixture.advance_start(0, 15).unwrap();
    fixture.maintain(10_000).unwrap();
    let disk = fixture.disk.after_kill();
    disk.remove(&first_dir(&disk)).unwrap();
    let (mut shard, report) = open(&disk);
    let log = shard.log_mut(&partition(0)).unwrap();
    assert_eq!((log.log_start(), log.log_end(), report.corrupt.len()), (Offset(15), Offset(15), 1));
    assert_eq!(log.skip_lost_offsets(LeaderEpoch(9), TimestampMs(30_000)), Ok(true));
    let (shard, _) = open(&disk.after_power_cut(1));
    let log = shard.log(&partition(0)).unwrap();
    assert_eq!((log.first_unreadable(Offset(0)), log.log_end()), (Some(Offset(15)), Offset(400)));
}

/// If a log had no records, nothing is lost with its directory. It continues at the same offset.
#[test]
fn an_empty_log_goes_on_without_its_directory() {
    let mut fixture = Fixture::filled();
    fixture.advance_start(0, 400).unwrap();
    fixture.configure(LogConfig { retention_ms: 0, ..fixture.config.clone() });
    for _ in 0..4 {
        fixture.maintain(10_000).unwrap();
    }
    let disk = fixture.disk.after_kill();
    let dir = first_dir(&disk);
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
    let mut fixture = Fixture::with_log(5);
    for _ in 0..4 {
        fixture.write(0, 2, 50, None);
    }
    let disk = fixture.disk.after_power_cut(4);
    let files = (0..2).map(|number| format!("shard-0/journal-{number}"));
    let mut files = files.map(|path| disk.open(&path, OpenMode::Write).unwrap());
    let file = files.find(|file| file.has_data_from(4_096 + 80).unwrap()).unwrap();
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
    let fixture = Fixture::filled();
    for removes in [false, true] {
        let disk = fixture.disk.after_kill();
        for path in segments(&disk) {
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
fn a_full_disk_rejects_appends_and_the_log_goes_on_when_there_is_room() {
    let mut fixture = Fixture::with_log(5);
    fixture.write(0, 2, 100, None);
    fixture.disk.set_capacity(Some(fixture.disk.bytes_used()));

    let large = batch(5, 4, 2_000, None);
    let now = TimestampMs(fixture.now);
    for _ in 0..3 {
        let rejected = append_batch(fixture.shard(), 0, &large, now);
        assert_eq!(rejected, Err(AppendError::DiskFull));
    }
    fixture.check("full");
    fixture.maintain(20_000).unwrap_or_else(|_| panic!("a full disk fails nothing"));
    fixture.disk.set_capacity(None);
    fixture.write(0, 4, 2_000, None);
    fixture.restart_after_power_cut(1);
    fixture.check("after");
}

#[test]
fn a_failed_sync_acknowledges_nothing_ever_again() {
    let mut fixture = Fixture::with_log(5);
    fixture.append(0, 2, 100, None).unwrap();
    fixture.take_flush();
    fixture.disk.fail_sync_at(0);
    fixture.run_flush();
    assert!(fixture.finish_flush().is_err());
    assert!(fixture.append(0, 1, 10, None).is_err());
    assert!(fixture.shard().take_flush().is_none());
    assert_eq!(fixture.shard().log(&partition(0)).unwrap().durable_end(), Offset(0));
    assert!(fixture.shard().failure().is_some());
}

/// If a deletion could not be written, a repeated request must not report success.
#[test]
fn a_failed_deletion_does_not_succeed_later() {
    let mut fixture = Fixture::with_log(5);
    fixture.write(0, 4, 100, None);
    fixture.disk.fail_sync_at(0);
    for _ in 0..2 {
        let log = fixture.shard().log_mut(&partition(0)).unwrap();
        assert!(log.destroy_before(Offset(3)).is_err());
    }
}

/// Regression: a search trusted the headers, and passed over records without an error.
#[test]
fn a_corrupt_header_gives_no_wrong_result_for_a_timestamp() {
    let mut fixture = Fixture::with_log(5);
    for now in [10_000, 10_010, 10_020] {
        fixture.now = now;
        fixture.append(0, 3, 80, None).unwrap();
    }
    fixture.flush().unwrap();
    let reader = fixture.reader(0);
    let path = segments(&fixture.disk).remove(0);
    // The base offset, and the latest timestamp.
    for (position, bit) in [(0, 7), (7, 6), (41, 5), (38, 0)] {
        fixture.disk.flip_bit(&path, 4096 + position, bit);
        fixture.disk.evict_all();
        let first = reader.offset_for_timestamp(TimestampMs(10_000), Offset(0)..Offset(9));
        assert!(matches!(first, Err(ReadError::Corrupt(_))), "{position}: {first:?}");
        match reader.max_timestamp(Offset(0)..Offset(6)) {
            Err(ReadError::Corrupt(_)) => {}
            max => {
                assert_eq!(max.unwrap().map(|record| record.offset), Some(Offset(3)), "{position}")
            }
        }
        fixture.disk.flip_bit(&path, 4096 + position, bit);
    }
}

/// Regression: the measurement of the lag decompressed a batch for each group and partition. It now
/// finds a whole batch, and reads a limited number of headers.
#[test]
fn headers_find_the_first_batch_at_or_after() {
    let mut fixture = Fixture::with_log(5);
    fixture.config =
        LogConfig { segment_bytes: 6 << 10, index_interval_bytes: 4096, ..tiny_config() };
    fixture.reopen().unwrap();
    for number in 0..60_i64 {
        fixture.now = 10_000 + number * 10;
        fixture.append(0, 3, 80, None).unwrap();
    }
    fixture.flush().unwrap();
    let reader = fixture.reader(0);
    let end = Offset(150);
    for timestamp in (9_999..10_610).map(TimestampMs) {
        let record = reader.offset_for_timestamp(timestamp, Offset(0)..end).unwrap();
        let expected = record.map_or(end, |record| Offset(record.offset.0 / 3 * 3));
        assert_eq!(reader.batch_for_timestamp(timestamp, end, 100).unwrap(), Some(expected));
    }
    assert_eq!(reader.batch_for_timestamp(TimestampMs(10_030), end, 2).unwrap(), None);
}

#[test]
fn timestamps_find_the_first_record_at_or_after() {
    let mut fixture = Fixture::with_log(5);
    fixture.config = LogConfig { segment_bytes: 6 << 10, ..tiny_config() };
    fixture.reopen().unwrap();
    for number in 0..60_i64 {
        fixture.now = 10_000 + number * 10;
        fixture.append(0, 3, 80, None).unwrap();
    }
    fixture.flush().unwrap();
    let reader = fixture.reader(0);
    let find = |timestamp| {
        let found =
            reader.offset_for_timestamp(TimestampMs(timestamp), Offset(0)..Offset(180)).unwrap();
        found.map(|found| (found.offset.0, found.timestamp.0))
    };
    assert_eq!(find(0), Some((0, 10_000)));
    for number in 0..60_i64 {
        assert_eq!(find(10_000 + number * 10), Some((number * 3, 10_000 + number * 10)));
        assert_eq!(find(9_995 + number * 10), Some((number * 3, 10_000 + number * 10)));
    }
    assert_eq!(find(10_591), None);
    let max = reader.max_timestamp(Offset(0)..Offset(180)).unwrap().unwrap();
    assert_eq!((max.offset, max.timestamp), (Offset(177), TimestampMs(10_590)));
    let max = reader.max_timestamp(Offset(0)..Offset(90)).unwrap().unwrap();
    assert_eq!((max.offset, max.timestamp), (Offset(87), TimestampMs(10_290)));
}

#[test]
fn retention_by_size_and_time_frees_the_disk() {
    let mut fixture = Fixture::filled();
    let before = fixture.disk.bytes_used();
    fixture.configure(LogConfig { retention_bytes: 8 << 10, ..fixture.config.clone() });
    for _ in 0..3 {
        fixture.maintain(10_000).unwrap();
    }
    let start = fixture.shard().log(&partition(0)).unwrap().log_start();
    assert!(start.0 > 100, "{start}");
    assert!(fixture.disk.bytes_used() < before - (12 << 10));
    fixture.check("by size");
    fixture.check_duplicates("by size");
    fixture.configure(LogConfig { retention_ms: 1_000, ..fixture.config.clone() });
    for _ in 0..4 {
        fixture.maintain(10_000).unwrap();
    }
    let log = fixture.shard().log(&partition(0)).unwrap();
    assert_eq!((log.log_start(), log.log_end()), (Offset(400), Offset(400)));
    fixture.check_duplicates("by time");
    fixture.restart_after_power_cut(1);
    fixture.check("after a restart");
    fixture.check_duplicates("after a restart");
}
