//! Retention removes records only by the configured settings of their log.

use varve_protocol::vocabulary::{LeaderEpoch, LogPart, Retention, TimestampMs};
use varve_storage::config::{CleanupPolicy, LogConfig, ShardId};
use varve_storage::{AppendBatchesError, AppendError, AppendOrigin, LogShard, SimDisk};

use crate::fixture::files::segments;
use crate::fixture::shard::{append_batch, maintain};
use crate::fixture::{DESTROY, Destroy, batch_at, partition, read_all, tiny_config, tiny_options};

const DAY_MS: i64 = 24 * 60 * 60 * 1000;
const NOW_MS: i64 = 20_000 * DAY_MS;

fn open(disk: &SimDisk) -> LogShard<SimDisk> {
    open_at(disk, NOW_MS)
}

fn open_at(disk: &SimDisk, now_ms: i64) -> LogShard<SimDisk> {
    let (shard, report) =
        LogShard::open(disk.clone(), ShardId(0), tiny_options(), TimestampMs(now_ms)).unwrap();
    assert!(report.corrupt.is_empty(), "{report:?}");
    shard
}

fn append(shard: &mut LogShard<SimDisk>, timestamp: i64, now_ms: i64) {
    let batch = batch_at(1, 2, 2_000, None, timestamp);
    let _ = append_batch(shard, 0, &batch, TimestampMs(now_ms)).unwrap();
    let _ = shard.take_flush().map(|job| shard.finish_flush(job.run()).unwrap());
}

/// A log with `count` batches that have this timestamp.
fn filled(config: LogConfig, count: usize, timestamp: i64) -> (SimDisk, LogShard<SimDisk>) {
    let disk = SimDisk::new(1);
    let mut shard = open(&disk);
    let _ = shard.create_log(partition(0), config).unwrap();
    for _ in 0..count {
        append(&mut shard, timestamp, NOW_MS);
    }
    (disk, shard)
}

fn size(shard: &LogShard<SimDisk>) -> u64 {
    shard.log(&partition(0)).unwrap().size_bytes()
}

fn log_start(shard: &LogShard<SimDisk>) -> i64 {
    shard.log(&partition(0)).unwrap().log_start().0
}

/// Regression: until the metadata had provided a log's settings, a restarted broker used the
/// default retention of seven days. It deleted old records of topics without a retention limit.
#[test]
fn a_log_without_settings_keeps_everything() {
    let keeps = LogConfig { retention_ms: -1, ..tiny_config() };
    let (disk, mut shard) = filled(keeps.clone(), 12, NOW_MS - 30 * DAY_MS);
    shard.close().unwrap();

    let mut shard = open(&disk);
    assert_eq!(shard.log(&partition(0)).unwrap().config(), None);
    for minute in 0..60 {
        maintain(&mut shard, NOW_MS + minute * 60_000);
        assert_eq!(log_start(&shard), 0);
    }
    let batch = batch_at(1, 2, 10, None, NOW_MS);
    let epoch = LeaderEpoch(0);
    let now = TimestampMs(NOW_MS);
    let appended = shard.append(&partition(0), &batch, epoch, AppendOrigin::Client, None, now);
    assert_eq!(appended, Err(AppendError::NotConfigured));
    let appended = shard.append_batches(&partition(0), &batch.bytes, now);
    assert_eq!(appended, Err(AppendBatchesError::NotConfigured));

    shard.log_mut(&partition(0)).unwrap().set_config(keeps.clone());
    maintain(&mut shard, NOW_MS + DAY_MS);
    assert_eq!(log_start(&shard), 0);
    let expires = LogConfig { retention_ms: 7 * DAY_MS, ..keeps };
    shard.log_mut(&partition(0)).unwrap().set_config(expires);
    maintain(&mut shard, NOW_MS + DAY_MS);
    assert!(log_start(&shard) > 0);
}

/// Regression: a running round of compaction continued after the topic's policy had changed.
#[test]
fn compaction_ends_with_its_policy() {
    let compacts = LogConfig { cleanup: CleanupPolicy::COMPACT, ..tiny_config() };
    let (_, mut shard) = filled(compacts.clone(), 40, NOW_MS);
    let before = size(&shard);
    maintain(&mut shard, NOW_MS + 10_000);
    let jobs = shard.maintain(TimestampMs(NOW_MS + 11_000));
    let done: Vec<_> = jobs.into_iter().map(varve_storage::MaintenanceJob::run).collect();
    assert!(done.iter().any(|done| done.tally().compaction_runs > 0));
    let deletes = LogConfig { cleanup: CleanupPolicy::DELETE, ..compacts };
    shard.log_mut(&partition(0)).unwrap().set_config(deletes);
    for done in done {
        shard.finish_maintenance(done).unwrap();
    }
    for second in 12..20 {
        maintain(&mut shard, NOW_MS + second * 1_000);
    }
    assert_eq!(size(&shard), before);
}

/// Regression: retention treated the timestamp −1, which means "none", as 1970, and deleted such
/// records within seconds. Their age must count from the time of the append, also after a
/// restart.
#[test]
fn records_without_a_timestamp_are_as_old_as_their_append() {
    let config = LogConfig { retention_ms: 7 * DAY_MS, ..tiny_config() };
    let (disk, mut shard) = filled(config.clone(), 12, -1);
    for day in 0..=6 {
        maintain(&mut shard, NOW_MS + day * DAY_MS);
        maintain(&mut shard, NOW_MS + day * DAY_MS + 1);
        assert_eq!(log_start(&shard), 0, "after {day} days");
        shard.close().unwrap();
        shard = open_at(&disk, NOW_MS + day * DAY_MS);
        shard.log_mut(&partition(0)).unwrap().set_config(config.clone());
    }
    for minute in 1..4 {
        maintain(&mut shard, NOW_MS + 7 * DAY_MS + minute * 60_000);
    }
    assert_eq!(log_start(&shard), 24);
}

/// The age of a segment is that of its newest record, with or without a timestamp. An old timestamp
/// counts as it is.
#[test]
fn segments_with_and_without_timestamps() {
    const YEAR_1971: i64 = 400 * DAY_MS;
    let config = LogConfig { retention_ms: 7 * DAY_MS, ..tiny_config() };
    let (_, mut shard) = filled(config, 1, YEAR_1971);
    append(&mut shard, -1, NOW_MS);
    append(&mut shard, YEAR_1971, NOW_MS);
    for second in [0, 20, 40] {
        maintain(&mut shard, NOW_MS + second * 1_000);
    }
    assert_eq!(log_start(&shard), 0);
    let now_ms = NOW_MS + 8 * DAY_MS;
    for second in [0, 20, 40] {
        maintain(&mut shard, now_ms + second * 1_000);
    }
    assert_eq!(log_start(&shard), 6);
    append(&mut shard, YEAR_1971, now_ms);
    for second in [60, 80, 100] {
        maintain(&mut shard, now_ms + second * 1_000);
    }
    assert_eq!(log_start(&shard), 8);
}

#[test]
fn the_compaction_lag_holds_for_records_without_a_timestamp() {
    let config = LogConfig {
        cleanup: CleanupPolicy::COMPACT,
        min_compaction_lag_ms: DAY_MS,
        min_cleanable_dirty_ratio: 0.0,
        ..tiny_config()
    };
    let (_, mut shard) = filled(config, 12, -1);
    let before = size(&shard);
    for hour in 1..20 {
        maintain(&mut shard, NOW_MS + hour * 60 * 60 * 1000);
    }
    assert_eq!(size(&shard), before);
    for hour in 25..30 {
        maintain(&mut shard, NOW_MS + hour * 60 * 60 * 1000);
    }
    assert!(size(&shard) < before);
}

#[test]
fn retention_bytes_of_zero_empties_a_log() {
    let config = LogConfig { retention_bytes: 0, ..tiny_config() };
    let (_, mut shard) = filled(config, 1, NOW_MS);
    for second in 1..30 {
        maintain(&mut shard, NOW_MS + second * 1_000);
    }
    let log = shard.log(&partition(0)).unwrap();
    assert_eq!((log.log_start().0, log.log_end().0, log.size_bytes()), (2, 2, 0));
    append(&mut shard, NOW_MS, NOW_MS);
    assert_eq!(shard.log(&partition(0)).unwrap().log_end().0, 4);
}

/// Regression: retention removed segments although a full disk had prevented the write of
/// `partition.state` with the new log start. The next start reported the log as corrupt.
#[test]
fn a_full_disk_keeps_segments_until_the_log_start_is_durable() {
    let (disk, mut shard) = filled(tiny_config(), 20, NOW_MS);
    maintain(&mut shard, NOW_MS + 10_000);
    let before = segments(&disk).len();
    disk.set_capacity(Some(0));
    let by_size = LogConfig { retention_bytes: 10_000, ..tiny_config() };
    shard.log_mut(&partition(0)).unwrap().set_config(by_size.clone());
    for second in 11..15 {
        maintain(&mut shard, NOW_MS + second * 1_000);
    }
    let killed = disk.after_kill();
    killed.set_capacity(None);
    let mut after = open(&killed);
    assert_eq!(log_start(&after), 0);
    assert_eq!(read_all(&after.log(&partition(0)).unwrap().reader()).len(), 20);
    // There is space again.
    disk.set_capacity(None);
    for shard in [&mut shard, &mut after] {
        shard.log_mut(&partition(0)).unwrap().set_config(by_size.clone());
        for second in 30..34 {
            maintain(shard, NOW_MS + second * 1_000);
        }
        assert!(log_start(shard) > 0);
    }
    assert!(segments(&disk).len() < before / 2 && segments(&killed).len() < before / 2);
    assert!(log_start(&open(&disk.after_kill())) > 0);
}

/// Regression: retention had just moved the log start, but not made it durable. A DeleteRecords
/// request up to that offset succeeded at once, and a power failure restored the records.
#[test]
fn deleted_records_stay_deleted_beside_retention() {
    let (disk, mut shard) = filled(tiny_config(), 20, NOW_MS);
    maintain(&mut shard, NOW_MS + 10_000);
    let by_size = LogConfig { retention_bytes: 10_000, ..tiny_config() };
    shard.log_mut(&partition(0)).unwrap().set_config(by_size);
    // These jobs never run.
    let jobs = shard.maintain(TimestampMs(NOW_MS + 11_000));
    let start = shard.log(&partition(0)).unwrap().log_start();
    assert!(start.0 > 0);
    shard.log_mut(&partition(0)).unwrap().destroy_before(start).unwrap();
    drop(jobs);
    for seed in 0..8 {
        assert_eq!(log_start(&open(&disk.after_power_cut(seed))), start.0);
    }
}

#[test]
fn expired_segments_stay_until_the_owner_allows_their_removal() {
    let config = LogConfig { retention_ms: DAY_MS, ..tiny_config() };
    let (_, mut shard) = filled(config, 12, NOW_MS);
    let reader = shard.log(&partition(0)).unwrap().reader();
    let end = reader.log_end();
    let now_ms = NOW_MS + 2 * DAY_MS;
    for (retention, expired_end) in [(Retention::Keep, 0), (Retention::Report, end.0)] {
        shard.log_mut(&partition(0)).unwrap().set_cleanup(end, retention);
        for _ in 0..2 {
            shard.close().unwrap();
            maintain(&mut shard, now_ms);
        }
        assert_eq!((log_start(&shard), reader.expired_end().0), (0, expired_end));
    }
    let part = LogPart::Expired { before: reader.log_start() + 13 };
    shard.log_mut(&partition(0)).unwrap().remove(part, DESTROY, TimestampMs(now_ms)).unwrap();
    maintain(&mut shard, now_ms);
    assert!((1..13).contains(&log_start(&shard)));
}
