//! A log may have more segments than the process may open files.

use varve_protocol::vocabulary::{Offset, TimestampMs};
use varve_storage::config::{CleanupPolicy, LogConfig, ShardId, ShardOptions};
use varve_storage::{Disk, LogShard, SimDisk, check};

use crate::fixture::shard::{append_batch, maintain};
use crate::fixture::{batch, partition, read_all, tiny_config, tiny_options};

const SEGMENTS: usize = 600;
const OPEN_FILES_MAX: usize = 128;
const NOW: TimestampMs = TimestampMs(1_000_000);

fn config() -> LogConfig {
    LogConfig { segment_bytes: 400, ..tiny_config() }
}

fn open(disk: &SimDisk) -> LogShard<SimDisk> {
    let options = ShardOptions { open_files_max: 16, slice_files_max: 8, ..tiny_options() };
    let (mut shard, report) = LogShard::open(disk.clone(), ShardId(0), options, NOW).unwrap();
    assert!(report.corrupt.is_empty(), "{report:?}");
    if let Some(log) = shard.log_mut(&partition(0)) {
        log.set_config(config());
    }
    shard
}

/// A disk with a log of many segments, with one batch each.
fn filled() -> SimDisk {
    let disk = SimDisk::new(1);
    let mut shard = open(&disk);
    let _ = shard.create_log(partition(0), config()).unwrap();
    for number in 0..SEGMENTS as u64 {
        let _ = append_batch(&mut shard, 0, &batch(number, 1, 250, None), NOW).unwrap();
        let _ = shard.take_flush().map(|job| shard.finish_flush(job.run()).unwrap());
        if number % 10 == 0 {
            maintain(&mut shard, NOW.0);
        }
    }
    shard.close().unwrap();
    assert_eq!(shard.log(&partition(0)).unwrap().reader().segment_count(), SEGMENTS);
    let disk = disk.after_kill();
    disk.set_open_files_max(Some(OPEN_FILES_MAX));
    disk
}

/// Regression: a start opened all segments of a log at once, and failed with "Too many open files".
#[test]
fn a_log_of_many_segments_is_opened_checked_read_and_compacted() {
    let disk = filled();
    assert!(check(&disk, 1, |_| {}).unwrap().is_intact());
    let shard = open(&disk);
    let read =
        |shard: &LogShard<SimDisk>| read_all(&shard.log(&partition(0)).unwrap().reader()).len();
    assert_eq!(read(&shard), SEGMENTS);
    drop(shard);
    // Without a checkpoint, the start reads every batch and syncs every file.
    disk.remove("shard-0/checkpoint").unwrap();
    disk.remove("shard-0/checkpoint-copy").unwrap();
    let mut shard = open(&disk);
    assert_eq!(read(&shard), SEGMENTS);
    let compacts = LogConfig { cleanup: CleanupPolicy::COMPACT, ..tiny_config() };
    shard.log_mut(&partition(0)).unwrap().set_config(compacts);
    for second in 1..60 {
        maintain(&mut shard, NOW.0 + second * 1_000);
    }
    assert!(read(&shard) < SEGMENTS / 10);
}

/// Regression: each slice kept its file open. One response that a client did not read used all
/// descriptors, and the next append failed the data directory.
#[test]
fn unsent_records_keep_a_limited_number_of_files_open() {
    let disk = filled();
    let shard = open(&disk);
    let reader = shard.log(&partition(0)).unwrap().reader();
    let read = |offset: usize| {
        let from = Offset(i64::try_from(offset).unwrap());
        reader.read(from, 1, reader.log_end(), true).unwrap().slices.remove(0)
    };
    let unsent: Vec<_> = (0..SEGMENTS).map(read).collect();
    for (offset, slice) in unsent.iter().enumerate() {
        assert_eq!(slice.bytes().unwrap(), read(offset).bytes().unwrap());
    }
}

#[test]
fn a_shard_closes_idle_files_when_descriptors_run_out() {
    let disk = filled();
    let shard = open(&disk);
    let reader = shard.log(&partition(0)).unwrap().reader();
    assert_eq!(read_all(&reader).len(), SEGMENTS);
    disk.set_open_files_max(Some(16));
    let first = reader.read(Offset(0), 1, reader.log_end(), true).unwrap();
    assert_eq!(first.next_offset, Offset(1));
}
