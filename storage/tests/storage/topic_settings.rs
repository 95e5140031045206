//! Tests topic settings at their limits. A client that may change a topic must not be able to crash
//! the broker.

use varve_protocol::records::EndTransactionMarker;
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs};
use varve_storage::config::{LogConfig, ShardId, ShardOptions};
use varve_storage::{AppendOrigin, LogShard, SimDisk};

use crate::fixture::shard::{append_batch, maintain};
use crate::fixture::{
    Fixture, Random, batch, marker, partition, run, tiny_config, tiny_options, transactional_batch,
    verified_from,
};

/// Returns the usual value or one of the limits.
fn choose<T: Copy>(random: &mut Random, usual: T, bounds: [T; 2]) -> T {
    match random.below(4) {
        0 => bounds[0],
        1 => bounds[1],
        _ => usual,
    }
}

/// Draws all settings that determine when and where a log writes, within the range that a client
/// may set.
fn draw_config(random: &mut Random) -> LogConfig {
    let usual = tiny_config();
    LogConfig {
        // The minimum of `internal.segment.bytes` is 1,024.
        segment_bytes: choose(random, usual.segment_bytes, [1_024, i32::MAX.unsigned_abs()]),
        segment_ms: choose(random, usual.segment_ms, [1, i64::MAX]),
        segment_index_bytes: choose(
            random,
            usual.segment_index_bytes,
            [4, i32::MAX.unsigned_abs()],
        ),
        index_interval_bytes: choose(
            random,
            usual.index_interval_bytes,
            [0, i32::MAX.unsigned_abs()],
        ),
        retention_ms: choose(random, usual.retention_ms, [0, i64::MAX]),
        retention_bytes: choose(random, usual.retention_bytes, [0, i64::MAX]),
        min_compaction_lag_ms: choose(random, 0, [0, i64::MAX]),
        max_compaction_lag_ms: choose(random, i64::MAX, [1, i64::MAX]),
        message_timestamp_before_max_ms: choose(random, i64::MAX, [0, i64::MAX]),
        ..usual
    }
}

/// Draws journal sizes, from too small for one flush to larger than all flushes together.
fn draw_options(random: &mut Random) -> ShardOptions {
    ShardOptions {
        journal_file_bytes: 4_096 << random.below(5),
        journal_append_bytes_max: usize::try_from(64 << random.below(8)).unwrap(),
        small_flush_bytes_max: usize::try_from(256 << random.below(8)).unwrap(),
        segments_max: choose(random, usize::MAX, [0, 20]),
        index_bytes_max: choose(random, usize::MAX, [0, 100]),
        ..tiny_options()
    }
}

/// Regression: many logs close a segment with every batch, while checkpoints process the closed
/// segments. The journal's space was estimated from the segments that no checkpoint had processed
/// yet, and the actual entries were larger.
#[test]
fn logs_that_close_many_segments_at_once_fit_into_the_journal() {
    for seed in 0..50 {
        let mut random = Random(seed);
        let options = draw_options(&mut random);
        let mut now = TimestampMs(1_000_000);
        let disk = SimDisk::new(seed);
        let (mut shard, _) = LogShard::open(disk, ShardId(0), options, now).unwrap();
        let logs = 1 + i32::try_from(random.below(12)).unwrap();
        for number in 0..logs {
            let config = LogConfig { segment_ms: 1, ..draw_config(&mut random) };
            let _ = shard.create_log(partition(number), config).unwrap();
        }
        for _ in 0..30 {
            for _ in 0..random.below(40) {
                now.0 += 1;
                let tp = partition(i32::try_from(random.below(logs as u64)).unwrap());
                let batch = batch(random.next(), 1, 8, None);
                let epoch = LeaderEpoch(0);
                let origin = AppendOrigin::Coordinator;
                let _ = shard.append(&tp, &batch, epoch, origin, None, now).unwrap();
                if random.below(10) == 0 {
                    maintain(&mut shard, now.0);
                }
            }
            now.0 += i64::try_from(random.below(5_000)).unwrap();
            if let Some(job) = shard.take_flush() {
                let _ = shard.finish_flush(job.run()).unwrap();
            }
        }
        for number in 0..logs {
            let log = shard.log(&partition(number)).unwrap();
            assert_eq!(log.durable_end(), log.log_end(), "seed {seed}");
        }
    }
}

/// Runs random operations with changing settings, and a power failure at the end.
#[test]
fn logs_stay_correct_with_any_settings() {
    for seed in 0..50 {
        let mut random = Random(seed);
        let options = draw_options(&mut random);
        let mut fixture = Fixture::open(SimDisk::new(seed), options).unwrap();
        for _ in 0..6 {
            // The largest batch of the workload fits, and retention is off, because the model does
            // not support it.
            let config = draw_config(&mut random);
            let segment_bytes = config.segment_bytes.max(8 << 10);
            fixture.config =
                LogConfig { segment_bytes, retention_ms: -1, retention_bytes: -1, ..config };
            let config = fixture.config.clone();
            let tps: Vec<_> = fixture.shard().logs().map(|log| log.partition()).collect();
            for tp in tps {
                fixture.shard().log_mut(&tp).unwrap().set_config(config.clone());
            }
            run(&mut fixture, &mut random, 60).unwrap();
            fixture.check(&format!("seed {seed}"));
        }
        fixture.restart_after_power_cut(seed);
        fixture.check(&format!("seed {seed}, after a power cut"));
    }
}

/// Regression: the retry was rejected as too large. The producer split the batch, and wrote its
/// records a second time.
#[test]
fn a_retry_is_recognised_after_the_size_limit_was_lowered() {
    let mut fixture = Fixture::with_log(1);
    let shard = fixture.shard();
    let tp = partition(0);
    let append = |shard: &mut LogShard<SimDisk>, sequence| {
        let batch = batch(1, 10, 60, Some((7, 0, sequence)));
        append_batch(shard, 0, &batch, TimestampMs(1_000)).ok().map(|appended| appended.duplicate)
    };
    assert_eq!(append(shard, 0), Some(false));
    shard.log_mut(&tp).unwrap().set_config(LogConfig { max_message_bytes: 100, ..tiny_config() });
    assert_eq!((append(shard, 0), append(shard, 10)), (Some(true), None));
}

/// Appends a batch of about 100 bytes in each millisecond, and returns the time afterwards.
fn append_small(shard: &mut LogShard<SimDisk>, number: i32, count: i64, from_ms: i64) -> i64 {
    for now_ms in from_ms..from_ms + count {
        let origin = AppendOrigin::Coordinator;
        let batch = batch(1, 1, 8, None);
        let now = TimestampMs(now_ms);
        let _ =
            shard.append(&partition(number), &batch, LeaderEpoch(0), origin, None, now).unwrap();
    }
    from_ms + count
}

fn segment_count(shard: &LogShard<SimDisk>, number: i32) -> usize {
    shard.log(&partition(number)).unwrap().reader().segment_count()
}

/// Regression: `segment.ms=1` gave each batch a segment, until the broker had no memory left.
#[test]
fn a_shard_with_too_many_segments_closes_no_small_ones() {
    let options = ShardOptions { segments_max: 20, ..tiny_options() };
    let (mut shard, _) =
        LogShard::open(SimDisk::new(1), ShardId(0), options, TimestampMs(1)).unwrap();
    let mut now_ms = 1;
    for number in 0..2 {
        let config = LogConfig { segment_ms: 1, ..tiny_config() };
        let _ = shard.create_log(partition(number), config).unwrap();
        now_ms = append_small(&mut shard, number, 300, now_ms);
    }
    assert!(shard.has_too_many_segments());
    assert_eq!(segment_count(&shard, 0), 21);
    assert_eq!(segment_count(&shard, 1), 4, "each log has a reserve");
}

/// Regression: indexes stayed in memory, so a broker's memory grew with its disk.
#[test]
fn large_indexes_are_written_to_files_and_released() {
    let options = ShardOptions { index_bytes_max: 30_000, open_files_max: 100, ..tiny_options() };
    let interval_ms = options.checkpoint_interval_ms;
    let (mut shard, _) =
        LogShard::open(SimDisk::new(1), ShardId(0), options, TimestampMs(1)).unwrap();
    let mut now_ms = 1;
    for (number, count) in [(0, 1_000), (1, 1_500)] {
        let config = LogConfig { index_interval_bytes: 0, segment_bytes: 1 << 20, ..tiny_config() };
        let _ = shard.create_log(partition(number), config).unwrap();
        now_ms = append_small(&mut shard, number, count, now_ms);
    }
    assert!(shard.index_bytes() > 60_000);
    for _ in 0..3 {
        now_ms += interval_ms;
        maintain(&mut shard, now_ms);
    }
    assert_eq!([segment_count(&shard, 0), segment_count(&shard, 1)], [1, 2]);
    assert!(shard.index_bytes() < 30_000);
    let reader = shard.log(&partition(1)).unwrap().reader();
    assert_eq!(reader.read(Offset(700), 1, Offset(1_500), true).unwrap().next_offset, Offset(701));
}

/// Regression: after a start, an empty segment has the aborted transactions of the previous one. It
/// was closed for them, and the next segment got the same file.
#[test]
fn aborted_transactions_are_released_and_close_no_empty_segment() {
    let options = ShardOptions { index_bytes_max: 0, ..tiny_options() };
    let disk = SimDisk::new(1);
    let now = TimestampMs(1);
    let open = || LogShard::open(disk.clone(), ShardId(0), options.clone(), now).unwrap().0;
    let mut shard = open();
    let tp = partition(0);
    let _ = shard.create_log(tp, LogConfig { segment_bytes: 1 << 20, ..tiny_config() }).unwrap();
    let abort = EndTransactionMarker { is_commit: false, coordinator_epoch: 0, number: None };
    for sequence in 0..500 {
        let check = Some(verified_from(shard.log(&tp).unwrap().log_end()));
        let records = (transactional_batch(7, 0, sequence, now), AppendOrigin::Client);
        for (batch, origin) in [records, (marker(7, 0, abort, now), AppendOrigin::Coordinator)] {
            let _ = shard.append(&tp, &batch, LeaderEpoch(0), origin, check, now).unwrap();
        }
    }
    let interval_ms = options.checkpoint_interval_ms;
    (1..=3).for_each(|turn| maintain(&mut shard, now.0 + turn * interval_ms));
    assert_eq!((segment_count(&shard, 0), shard.index_bytes()), (2, 0));
    shard.close().unwrap();
    drop(shard);
    let mut shard = open();
    maintain(&mut shard, now.0 + interval_ms);
    assert_eq!(segment_count(&shard, 0), 2);
}

/// Regression: each tiny segment kept a snapshot of all producers in memory until the next checkpoint.
#[test]
fn snapshots_that_wait_for_a_checkpoint_keep_small_segments_open() {
    let (mut shard, _) =
        LogShard::open(SimDisk::new(1), ShardId(0), tiny_options(), TimestampMs(1)).unwrap();
    let _ = shard.create_log(partition(0), LogConfig { segment_ms: 1, ..tiny_config() }).unwrap();
    for producer in 1..=1_000 {
        let batch = batch(1, 1, 8, Some((producer, 0, 0)));
        let _ = append_batch(&mut shard, 0, &batch, TimestampMs(producer)).unwrap();
    }
    let count = segment_count(&shard, 0);
    assert!(count < 600, "{count} segments");
    maintain(&mut shard, 10_000);
    append_small(&mut shard, 0, 1, 10_000);
    assert_eq!(segment_count(&shard, 0), count + 1);
}
