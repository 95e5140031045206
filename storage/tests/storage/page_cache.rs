//! What the page cache contains: the newest data, and data that a consumer is about to read.

use std::cell::Cell;

use varve_protocol::vocabulary::{Offset, TimestampMs};
use varve_storage::config::{LogConfig, ShardId, ShardOptions};
use varve_storage::{
    Disk, DiskFault, DiskFile, LogReader, LogShard, OpenMode, ReadError, RealDisk, SimDisk,
};

use crate::fixture::files::{content, segments};
use crate::fixture::shard::{append_batch, flush, maintain, run_prompt_jobs};
use crate::fixture::{batch, partition};

const NOW: TimestampMs = TimestampMs(1_000_000);

/// The limit with which logs without consumers keep this much in the page cache.
const fn limit_for(unread_bytes: u64) -> u64 {
    8 * unread_bytes
}

fn open(disk: &SimDisk, options: ShardOptions) -> LogShard<SimDisk> {
    let options = ShardOptions { journal_file_bytes: 1 << 20, ..options };
    LogShard::open(disk.clone(), ShardId(0), options, NOW).unwrap().0
}

fn append(shard: &mut LogShard<impl Disk>, number: i32, bytes: usize) {
    let _ = append_batch(shard, number, &batch(1, 1, bytes, None), NOW).unwrap();
    flush(shard);
}

/// A shard whose log has twelve batches of 1 MB, of which only the last is recent.
fn with_backlog(disk: &SimDisk) -> LogShard<SimDisk> {
    let mut shard = open(disk, ShardOptions { hot_bytes: 1 << 20, ..ShardOptions::default() });
    let _ = shard.create_log(partition(0), LogConfig::default()).unwrap();
    for _ in 0..12 {
        append(&mut shard, 0, 1_000_000);
    }
    shard
}

/// Regression: the kernel's read-ahead filled the queue of the volume, and commits took 400 ms.
#[test]
fn old_records_are_loaded_in_pieces_while_records_are_committed() {
    let disk = SimDisk::new(1);
    let reader = with_backlog(&disk).log(&partition(0)).unwrap().reader();
    let _ = reader.read(Offset(11), 1 << 20, reader.log_end(), true).unwrap();
    assert_eq!(disk.counts().loads, 0, "recent records take no turn");
    let _ = reader.read(Offset(0), 4_000_000, reader.log_end(), true).unwrap();
    let counts = disk.counts();
    assert_eq!((counts.sequential_hints, counts.loads), (0, 7));
    assert_eq!(counts.bytes_loaded, 7 * (512 << 10) - 4_096);
}

#[test]
fn a_consumer_that_catches_up_on_a_quiet_disk_reads_ahead() {
    let disk = SimDisk::new(1);
    let mut shard = with_backlog(&disk);
    maintain(&mut shard, NOW.0 + 10_000);
    let reader = shard.log(&partition(0)).unwrap().reader();
    let is_sequential = |from: i64, max_bytes: usize| {
        let before = disk.counts().sequential_hints;
        let _ = reader.read(Offset(from), max_bytes, reader.log_end(), true).unwrap();
        disk.counts().sequential_hints > before
    };
    assert!(is_sequential(0, 1 << 20));
    assert!(!is_sequential(0, 10_000), "a short read");
    assert!(!is_sequential(11, 1 << 20), "recent data is in the page cache");
}

/// Reads a log of 12 MB in order after a restart. Returns whether its start is in the page cache
/// afterwards.
fn is_cached_after_catching_up(page_cache_bytes_max: u64, segment_bytes: u32) -> bool {
    let disk = SimDisk::new(1);
    let mut shard = open(&disk, ShardOptions::default());
    let config = LogConfig { segment_bytes, ..LogConfig::default() };
    let _ = shard.create_log(partition(0), config).unwrap();
    for _ in 0..12 {
        append(&mut shard, 0, 1_000_000);
    }
    shard.close().unwrap();
    let options = ShardOptions { page_cache_bytes_max, hot_bytes: 0, ..ShardOptions::default() };
    let shard = open(&disk, options);
    // From now on, only the page cache has this sector of the first batch.
    disk.inject_fault(&segments(&disk)[0], DiskFault::LostWrite { sector: 100 }, false);
    let reader = shard.log(&partition(0)).unwrap().reader();
    let read = |from| reader.read(Offset(from), 1, reader.log_end(), true);
    assert!((0..12).all(|from| read(from).is_ok()));
    read(0).is_ok()
}

#[test]
fn a_consumer_that_catches_up_releases_what_it_has_read_of_a_large_log() {
    for segment_bytes in [1 << 30, 4 << 20] {
        assert!(!is_cached_after_catching_up(16 << 20, segment_bytes));
        assert!(is_cached_after_catching_up(64 << 20, segment_bytes), "the log is small");
        assert!(is_cached_after_catching_up(0, segment_bytes), "the kernel decides");
    }
}

/// Regression: after a start, the active segments of all logs stayed in the page cache.
#[test]
fn scrubbing_releases_data_from_before_the_start() {
    for (page_cache_bytes_max, is_released) in [(64 << 20, true), (0, false)] {
        let disk = SimDisk::new(1);
        let options = ShardOptions { page_cache_bytes_max, ..ShardOptions::default() };
        let mut shard = open(&disk, options.clone());
        let _ = shard.create_log(partition(0), LogConfig::default()).unwrap();
        append(&mut shard, 0, 500_000);
        shard.close().unwrap();
        let mut shard = open(&disk, options);
        shard.log_mut(&partition(0)).unwrap().set_config(LogConfig::default());
        append(&mut shard, 0, 300_000);
        lose_synced_data(&disk);
        let reader = shard.log(&partition(0)).unwrap().reader();
        assert!(reader.scrub(Offset(0), 1 << 20).unwrap().is_some());
        assert_eq!(cached_bytes(&disk) / 100_000, if is_released { 3 } else { 8 });
        assert_eq!([0, 1].map(|offset| reader.is_hot(Offset(offset))), [!is_released, true]);
    }
}

/// Regression: maintenance allocated space for eight more seconds of appends. On tmpfs, this is
/// memory.
#[test]
fn a_fast_log_on_tmpfs_allocates_little_ahead() {
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    let disk = RealDisk::open(dir.path()).unwrap();
    let options = ShardOptions { journal_file_bytes: 1 << 20, ..ShardOptions::default() };
    let mut shard = LogShard::open(disk.clone(), ShardId(0), options, NOW).unwrap().0;
    let _ = shard.create_log(partition(0), LogConfig::default()).unwrap();
    for _ in 0..6 {
        append(&mut shard, 0, 1_000_000);
    }
    maintain(&mut shard, NOW.0);
    let allocated = disk.open(&segments(&disk)[0], OpenMode::Read).unwrap().len().unwrap();
    assert!(allocated < 8_000_000, "{allocated} bytes");
}

/// Loses all synced data of the segments on the disk. Reads return it as long as it is in the page
/// cache.
fn lose_synced_data(disk: &SimDisk) {
    for path in segments(disk) {
        for sector in disk.synced_sectors(&path) {
            disk.inject_fault(&path, DiskFault::LostWrite { sector }, false);
        }
    }
}

/// The data of all segments that is in the page cache, after [`lose_synced_data`].
fn cached_bytes(disk: &SimDisk) -> usize {
    let mut sectors = 0;
    for path in segments(disk) {
        let content = content(disk, &path);
        sectors +=
            content.chunks(512).filter(|sector| sector.iter().any(|byte| *byte != 0)).count();
    }
    sectors * 512
}

/// Appends 384 KiB to four logs, with segments of this size. The flushes sync the segments.
fn fill(disk: &SimDisk, page_cache_bytes_max: u64, segment_bytes: u32) -> LogShard<SimDisk> {
    let options =
        ShardOptions { page_cache_bytes_max, journal_append_bytes_max: 0, ..Default::default() };
    let mut shard = open(disk, options);
    for number in 0..4 {
        let config = LogConfig { segment_bytes, ..LogConfig::default() };
        let _ = shard.create_log(partition(number), config).unwrap();
    }
    for number in 0..128 {
        append(&mut shard, number % 4, 3 << 10);
        lose_synced_data(disk);
        run_prompt_jobs(&mut shard);
    }
    shard
}

#[test]
fn the_page_cache_contains_the_newest_data_of_all_logs() {
    const WINDOW: usize = 64 << 10;
    for segment_bytes in [1 << 30, 10 << 10] {
        let disk = SimDisk::new(1);
        let shard = fill(&disk, limit_for(WINDOW as u64), segment_bytes);
        // The header and the last page of a segment are not released. The newest few kilobytes of
        // each log are not counted yet.
        let extra = segments(&disk).len() * (5 << 10) + (32 << 10);
        let cached = cached_bytes(&disk);
        assert!((WINDOW / 2..WINDOW + extra).contains(&cached), "{cached} bytes");
        for number in 0..4 {
            let reader = shard.log(&partition(number)).unwrap().reader();
            let first = Offset(0);
            let last = Offset(reader.log_end().0 - 1);
            let end = reader.log_end();
            assert!(reader.is_hot(last) && reader.read(last, 1, end, true).is_ok());
            // Followers receive recent data unchecked, but not released data.
            assert!(!reader.is_hot(first));
            let read = reader.read_for_replication(first, 1, end, true);
            assert!(matches!(read, Err(ReadError::Corrupt(_))), "{read:?}");
        }
    }
}

/// Appends one batch of 16 KiB to log 0, which has a consumer, and then 40 to log 1. The limit is
/// 256 KiB. Returns how many batches of each log are in the page cache afterwards.
fn cached_batches(after_append: impl Fn(&LogReader<SimDisk>)) -> [usize; 2] {
    let options = ShardOptions {
        page_cache_bytes_max: 256 << 10,
        journal_append_bytes_max: 0,
        ..ShardOptions::default()
    };
    let mut shard = open(&SimDisk::new(1), options);
    let readers = [0, 1].map(|number| {
        let _ = shard.create_log(partition(number), LogConfig::default()).unwrap();
        shard.log(&partition(number)).unwrap().reader()
    });
    consume(&readers[0], 0);
    append(&mut shard, 0, 16 << 10);
    for _ in 0..40 {
        append(&mut shard, 1, 16 << 10);
        run_prompt_jobs(&mut shard);
        after_append(&readers[1]);
    }
    readers.map(|log| (0..log.log_end().0).filter(|offset| log.is_hot(Offset(*offset))).count())
}

fn consume(log: &LogReader<SimDisk>, from: i64) {
    assert!(log.read(Offset(from), 1, log.log_end(), true).is_ok());
}

fn follow(log: &LogReader<SimDisk>, from: i64) {
    assert!(log.read_for_replication(Offset(from.max(0)), 1, log.log_end(), true).is_ok());
}

#[test]
fn a_log_without_consumers_does_not_displace_other_data() {
    assert_eq!(cached_batches(|_| {}), [1, 1]);
    assert_eq!(cached_batches(|log| assert!(log.scrub(Offset(0), 1).is_ok())), [1, 1]);
    assert_eq!(cached_batches(|log| follow(log, log.log_end().0 - 1)), [1, 1]);
    let check = |log: &LogReader<SimDisk>| {
        let last = Offset(log.log_end().0 - 1);
        assert!(log.read_checked_for_replication(last, 1, log.log_end(), true).is_ok());
    };
    assert_eq!(cached_batches(check), [1, 1]);
}

#[test]
fn consumers_and_lagging_followers_keep_data_in_the_page_cache() {
    let [other, read] = cached_batches(|log| consume(log, log.log_end().0 - 1));
    assert!(other == 0 && read >= 12, "{other} and {read} batches");
    let behind = Cell::new(0);
    cached_batches(|log| {
        let from = log.log_end().0 - 6;
        behind.set(behind.get() + usize::from(from >= 0 && !log.is_hot(Offset(from))));
        follow(log, from);
    });
    assert!((1..20).contains(&behind.get()), "{} of 35 reads from the disk", behind.get());
}

#[test]
fn a_log_stops_displacing_other_data_after_its_consumer_has_left() {
    let consume_once = |log: &LogReader<SimDisk>| {
        if log.log_end() == Offset(1) {
            consume(log, 0);
        }
    };
    assert_eq!(cached_batches(consume_once)[1], 1);
}

#[test]
fn without_a_limit_nothing_is_released() {
    let disk = SimDisk::new(1);
    let shard = fill(&disk, 0, 1 << 30);
    assert!(cached_bytes(&disk) > 384 << 10);
    assert!(shard.log(&partition(0)).unwrap().reader().is_hot(Offset(0)));
}

/// Regression: while old data waited for its sync, newer data was released instead, before anybody
/// could read it.
#[test]
fn unsynced_data_does_not_displace_newer_data() {
    let disk = SimDisk::new(1);
    let options = ShardOptions {
        page_cache_bytes_max: limit_for(64 << 10),
        journal_append_bytes_max: 8 << 10,
        ..ShardOptions::default()
    };
    let mut shard = open(&disk, options);
    for number in 0..2 {
        let _ = shard.create_log(partition(number), LogConfig::default()).unwrap();
    }
    // The flushes write these to the journal, and do not sync the segment.
    for _ in 0..32 {
        append(&mut shard, 0, 3 << 10);
    }
    let reader = shard.log(&partition(1)).unwrap().reader();
    for last in 0..16 {
        append(&mut shard, 1, 16 << 10);
        run_prompt_jobs(&mut shard);
        assert!(reader.is_hot(Offset(last)), "offset {last}");
    }
    assert!(!reader.is_hot(Offset(0)));
}

/// Small appends are synced by the next checkpoint only.
#[test]
fn journalled_data_is_released_after_the_checkpoint() {
    let disk = SimDisk::new(1);
    let mut shard = open(
        &disk,
        ShardOptions { page_cache_bytes_max: limit_for(32 << 10), ..ShardOptions::default() },
    );
    let _ = shard.create_log(partition(0), LogConfig::default()).unwrap();
    let reader = shard.log(&partition(0)).unwrap().reader();
    for _ in 0..64 {
        append(&mut shard, 0, 3 << 10);
        run_prompt_jobs(&mut shard);
    }
    assert!(reader.is_hot(Offset(0)));
    for turn in 1..4 {
        maintain(&mut shard, NOW.0 + turn * 20_000);
    }
    assert!(!reader.is_hot(Offset(0)));
    assert!(reader.is_hot(Offset(63)));
    assert!(reader.read(Offset(0), 1 << 20, reader.log_end(), true).is_ok());
}
