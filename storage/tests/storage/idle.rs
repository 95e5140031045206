//! Measures the disk space, file descriptors and memory of idle partitions.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use varve_protocol::vocabulary::TimestampMs;
use varve_storage::config::{LogConfig, ShardId, ShardOptions};
use varve_storage::{LogShard, RealDisk};

use crate::fixture::shard::{append_batch, maintain};
use crate::fixture::{batch, partition};

const LOGS: i32 = 1_000;
const NOW: TimestampMs = TimestampMs(1_000_000);

/// The disk space of a directory and its content.
fn disk_bytes(path: &Path) -> u64 {
    let own = path.symlink_metadata().unwrap().blocks() * 512;
    if !path.is_dir() {
        return own;
    }
    let entries = std::fs::read_dir(path).unwrap();
    own + entries.map(|entry| disk_bytes(&entry.unwrap().path())).sum::<u64>()
}

fn open_files() -> usize {
    std::fs::read_dir("/proc/self/fd").unwrap().count()
}

fn settle(shard: &mut LogShard<RealDisk>, now: TimestampMs) {
    if let Some(job) = shard.take_flush() {
        let _ = shard.finish_flush(job.run()).unwrap();
    }
    maintain(shard, now.0);
}

#[test]
fn an_idle_partition_takes_at_most_16_kib_of_disk() {
    let dir = tempfile::tempdir().unwrap();
    let options = ShardOptions {
        journal_file_bytes: 1 << 20,
        open_files_max: 100,
        ..ShardOptions::default()
    };
    let disk = RealDisk::open(dir.path()).unwrap();
    let (mut shard, _) = LogShard::open(disk.clone(), ShardId(0), options.clone(), NOW).unwrap();
    for number in 0..LOGS {
        let _ = shard.create_log(partition(number), LogConfig::default()).unwrap();
        if number % 2 == 0 {
            let small = batch(1, 1, 500, Some((7, 0, 0)));
            let _ = append_batch(&mut shard, number, &small, NOW).unwrap();
        }
    }
    for turn in 1..4 {
        settle(&mut shard, TimestampMs(NOW.0 + turn * 20_000));
    }
    drop(shard);
    let (shard, report) = LogShard::open(disk, ShardId(0), options, NOW).unwrap();
    assert_eq!((report.logs, report.scanned_bytes), (1_000, 0));
    let mut total = 0;
    for entry in std::fs::read_dir(dir.path().join("p")).unwrap() {
        let bytes = disk_bytes(&entry.unwrap().path());
        assert!(bytes <= 16 << 10, "{bytes}");
        total += bytes;
    }
    println!("{} bytes of disk a partition", total / 1_000);
    // A start reads every log. The number of files that stay open is limited.
    assert!(open_files() < 300, "{}", open_files());
    drop(shard);
}
