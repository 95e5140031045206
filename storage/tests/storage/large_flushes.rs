//! What a flush writes to the journal, and what it syncs in its segments.

use varve_protocol::vocabulary::{Offset, TimestampMs};
use varve_storage::config::{LogConfig, ShardId, ShardOptions};
use varve_storage::{LogShard, SimDisk};

use crate::fixture::shard::{append_batch, flush};
use crate::fixture::{batch, partition};

const NOW: TimestampMs = TimestampMs(1_000_000);
const KIB: usize = 1 << 10;

fn open(disk: &SimDisk) -> LogShard<SimDisk> {
    let options = ShardOptions { journal_file_bytes: 1 << 20, ..ShardOptions::default() };
    LogShard::open(disk.clone(), ShardId(0), options, NOW).unwrap().0
}

/// A shard with one log for each size, and a batch of that size in it that is not flushed.
fn with_batches(disk: &SimDisk, sizes: &[usize]) -> LogShard<SimDisk> {
    let mut shard = open(disk);
    for (number, bytes) in (0..).zip(sizes) {
        let _ = shard.create_log(partition(number), LogConfig::default()).unwrap();
        let _ = append_batch(&mut shard, number, &batch(1, 1, *bytes, None), NOW).unwrap();
    }
    shard
}

fn synced_segment_count(sizes: &[usize]) -> usize {
    with_batches(&SimDisk::new(1), sizes).take_flush().unwrap().synced_segment_count()
}

/// Regression: batches of 32 KiB were written twice, also while the volume was the limit.
#[test]
fn a_large_flush_journals_only_small_appends() {
    assert_eq!(synced_segment_count(&[32 * KIB; 10]), 0);
    assert_eq!(synced_segment_count(&[32 * KIB, 100 * KIB]), 1);
    assert_eq!(synced_segment_count(&[[32 * KIB; 20], [8 * KIB; 20]].concat()), 20);
}

/// Regression: the disk received the next segment only after the sync of the previous one.
#[test]
fn all_writes_start_before_the_first_sync() {
    let disk = SimDisk::new(1);
    let job = with_batches(&disk, &[100 * KIB; 5]).take_flush().unwrap();
    disk.fail_sync_at(0);
    assert!(!job.run().is_ok());
    assert!(disk.counts().bytes_written_back >= 500 << 10);
}

#[test]
fn all_logs_of_a_large_flush_survive_a_power_cut() {
    let disk = SimDisk::new(1);
    let mut shard = with_batches(&disk, &[[30 * KIB; 20], [KIB + 1; 20]].concat());
    flush(&mut shard);
    // This write of the journal begins within a sector.
    let _ = append_batch(&mut shard, 39, &batch(1, 1, KIB, None), NOW).unwrap();
    flush(&mut shard);
    let recovered = open(&disk.after_power_cut(1));
    for log in shard.logs() {
        let end = recovered.log(&log.partition()).map_or(Offset(0), |log| log.log_end());
        assert_eq!(end, log.log_end(), "lost records");
    }
}

/// Regression: the second flush found no start of its sector, and panicked.
#[test]
fn a_flush_after_a_failed_write_fails_too() {
    let disk = SimDisk::new(1);
    let mut shard = with_batches(&disk, &[KIB + 1]);
    let job = shard.take_flush().unwrap();
    let _ = append_batch(&mut shard, 0, &batch(1, 1, KIB, None), NOW).unwrap();
    disk.fail_write_at(0);
    assert!(shard.finish_flush(job.run()).is_err());
    assert!(!shard.take_flush().unwrap().run().is_ok());
}
