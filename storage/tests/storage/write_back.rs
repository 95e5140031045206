//! The write-back of appended data starts before a checkpoint syncs it.

use varve_protocol::vocabulary::TimestampMs;
use varve_storage::config::{LogConfig, ShardId, ShardOptions};
use varve_storage::{LogShard, SimDisk};

use crate::fixture::shard::{append_batch, flush, maintain, run_prompt_jobs};
use crate::fixture::{batch, partition};

const NOW: TimestampMs = TimestampMs(1_000_000);
/// The approximate size of one append.
const APPEND_BYTES: usize = 8 << 10;

fn append_without_flush(shard: &mut LogShard<SimDisk>, number: i32, bytes: usize) {
    let _ = append_batch(shard, number, &batch(1, 1, bytes, None), NOW).unwrap();
}

fn append(shard: &mut LogShard<SimDisk>, number: i32) {
    append_without_flush(shard, number, APPEND_BYTES);
    flush(shard);
}

fn shard_with(disk: &SimDisk, logs: i32) -> LogShard<SimDisk> {
    let options = ShardOptions { journal_file_bytes: 8 << 20, ..ShardOptions::default() };
    let (mut shard, _) = LogShard::open(disk.clone(), ShardId(0), options, NOW).unwrap();
    for number in 0..logs {
        let _ = shard.create_log(partition(number), LogConfig::default()).unwrap();
    }
    shard
}

/// Regression: all small appends stayed in the page cache until the next checkpoint. Its sync kept
/// the disk busy and delayed flushes.
#[test]
fn a_busy_log_leaves_little_to_the_checkpoint() {
    let disk = SimDisk::new(1);
    let mut shard = shard_with(&disk, 1);
    for _ in 0..400 {
        append(&mut shard, 0);
        run_prompt_jobs(&mut shard);
    }
    let appended = 400 * APPEND_BYTES as u64;
    let started = disk.counts().bytes_written_back;
    assert!(started + (300 << 10) > appended, "{started} of {appended} bytes");
}

#[test]
fn logs_with_few_bytes_take_turns() {
    let disk = SimDisk::new(1);
    let mut shard = shard_with(&disk, 50);
    for number in 0..50 {
        append(&mut shard, number);
    }
    assert!(shard.take_prompt_job().is_none());
    let mut before = 0;
    for turn in 1..=5 {
        maintain(&mut shard, NOW.0);
        let started = disk.counts().bytes_written_back;
        // The last page of each log is left out.
        let least = 10 * (APPEND_BYTES as u64 - 4_096);
        assert!((least..4 * least).contains(&(started - before)), "turn {turn}: {started} bytes");
        before = started;
    }
}

/// The flush syncs the segment, so an early write-back would only be additional work.
#[test]
fn large_appends_are_not_written_back_early() {
    let disk = SimDisk::new(1);
    let mut shard = shard_with(&disk, 1);
    for _ in 0..10 {
        for _ in 0..8 {
            append_without_flush(&mut shard, 0, 100 << 10);
            assert!(shard.take_prompt_job().is_none());
        }
        flush(&mut shard);
        assert!(shard.take_prompt_job().is_none());
    }
    // Small appends use the journal again.
    for _ in 0..40 {
        append(&mut shard, 0);
    }
    assert!(shard.take_prompt_job().is_some());
}
