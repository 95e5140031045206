//! Measures the memory of compaction in a separate process.

use std::process::Command;

use varve_protocol::records::{
    BatchBuilder, Batches, Compression, NewRecord, ValidationLimits, validate_batch,
};
use varve_protocol::vocabulary::{LeaderEpoch, TimestampMs};
use varve_storage::config::{CleanupPolicy, CompactionMemory, LogConfig, ShardId, ShardOptions};
use varve_storage::{AppendOrigin, LogShard, RealDisk};

use crate::fixture::partition;
use crate::fixture::shard::{flush, run_prompt_jobs};

/// The memory that a process needs besides compaction: buffers, indexes, and the allocator's
/// overhead.
const AROUND_BYTES: u64 = 6 << 20;
const RECORDS_A_BATCH: u64 = 500;

/// The number of records and keys, and the memory limit.
struct Measured {
    records: u64,
    keys: u64,
    memory_bytes: u64,
}

/// Regression: compaction had no memory limit. It used 779 MiB for a segment with 128 MiB of
/// records. In this test the keys do not fit into memory at once.
#[test]
fn compaction_keeps_within_its_memory() {
    check(&Measured { records: 250_000, keys: 75_000, memory_bytes: 4 << 20 });
}

#[test]
#[ignore = "takes a minute and 1 GB of disk"]
fn ten_million_records_over_a_million_keys_take_128_mib() {
    check(&Measured { records: 10_000_000, keys: 1_000_000, memory_bytes: 128 << 20 });
}

#[track_caller]
fn check(measured: &Measured) {
    let Measured { records, keys, memory_bytes } = measured;
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["compaction_memory::measured_process", "--exact", "--ignored", "--nocapture"])
        .env("VARVE_COMPACTION", format!("{records} {keys} {memory_bytes}"))
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    let taken = text.lines().find_map(|line| line.split_once("bytes taken: "));
    let taken: u64 = taken.unwrap().1.parse().unwrap();
    println!("{records} records, {keys} keys: {taken} bytes");
    assert!(taken <= memory_bytes + AROUND_BYTES, "{taken} bytes");
}

#[test]
#[ignore = "the process that the others measure"]
fn measured_process() {
    let text = std::env::var("VARVE_COMPACTION").expect("the measuring test says what to do");
    let numbers: Vec<u64> = text.split(' ').map(|number| number.parse().unwrap()).collect();
    let [records, keys, memory_bytes] = numbers[..] else { panic!("{text}") };
    let dir = tempfile::tempdir().unwrap();
    let options = ShardOptions {
        compaction_memory: CompactionMemory::new(memory_bytes),
        ..ShardOptions::default()
    };
    let config = LogConfig {
        cleanup: CleanupPolicy::COMPACT,
        segment_bytes: 128 << 20,
        min_cleanable_dirty_ratio: 0.01,
        ..LogConfig::default()
    };
    let mut now = 1_000_000;
    let disk = RealDisk::open(dir.path()).unwrap();
    let (mut shard, _) = LogShard::open(disk, ShardId(0), options, TimestampMs(now)).unwrap();
    let tp = partition(0);
    let _ = shard.create_log(tp, config.clone()).unwrap();
    let append = |shard: &mut LogShard<RealDisk>, first: u64| {
        let mut builder = BatchBuilder::new(Compression::None);
        for number in first..first + RECORDS_A_BATCH {
            let key = (number % keys).to_be_bytes();
            let value = [7; 80];
            let record = NewRecord { key: Some(&key), value: Some(&value), ..NewRecord::default() };
            builder.push(record).unwrap();
        }
        let limits = ValidationLimits::default();
        let batch = validate_batch(builder.build().unwrap(), &limits).unwrap();
        let epoch = LeaderEpoch(0);
        let origin = AppendOrigin::Coordinator;
        let _ = shard.append(&tp, &batch, epoch, origin, None, TimestampMs(now)).unwrap();
        flush(shard);
    };
    for first in (0..records).step_by(usize::try_from(RECORDS_A_BATCH).unwrap()) {
        append(&mut shard, first);
    }
    // The next append closes the last segment.
    shard.log_mut(&tp).unwrap().set_config(LogConfig { segment_bytes: 1 << 20, ..config });
    append(&mut shard, 0);
    let before = status("VmRSS:");
    std::fs::write("/proc/self/clear_refs", "5").unwrap();
    let mut quiet = 0;
    while quiet < 3 {
        now += 11_000;
        let mut has_compacted = false;
        for job in shard.maintain(TimestampMs(now)) {
            let done = job.run();
            has_compacted |= done.tally().compaction_runs > 0;
            shard.finish_maintenance(done).unwrap();
        }
        run_prompt_jobs(&mut shard);
        quiet = if has_compacted { 0 } else { quiet + 1 };
    }
    println!("\nbytes taken: {}", status("VmHWM:") - before);
    let reader = shard.log(&tp).unwrap().reader();
    let mut from = reader.log_start();
    let mut found = 0;
    while from < reader.log_end() {
        let read = reader.read(from, 1 << 20, reader.log_end(), true).unwrap();
        for slice in &read.slices {
            let batches = Batches::new(slice.bytes().unwrap());
            let count = |batch: Result<varve_protocol::records::RecordBatch, _>| {
                u64::try_from(batch.unwrap().header().record_count).unwrap()
            };
            found += batches.map(count).sum::<u64>();
        }
        from = read.next_offset;
    }
    // The active segment is not compacted.
    assert_eq!(found, keys + RECORDS_A_BATCH);
}

/// The value of a line in `/proc/self/status`, in bytes.
fn status(name: &str) -> u64 {
    let text = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    let kib: u64 = line.trim().strip_suffix(" kB").unwrap().parse().unwrap();
    kib << 10
}
