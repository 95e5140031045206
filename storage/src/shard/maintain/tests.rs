//! Which logs maintenance visits.

use varve_protocol::records::{
    BatchBuilder, Compression, NewRecord, ValidatedBatch, ValidationLimits, validate_batch,
};
use varve_protocol::vocabulary::{
    Disposal, LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, Proof, Retention,
    TopicId,
};

use super::*;
use crate::config::{CleanupPolicy, LogConfig, ShardId, ShardOptions};
use crate::disk::SimDisk;

const START_MS: i64 = 1_000_000;

fn tp(partition: i32) -> TopicIdPartition {
    TopicIdPartition { topic_id: TopicId(7), partition: PartitionIndex(partition) }
}

/// One record of an idempotent producer.
fn batch() -> ValidatedBatch {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.set_producer(ProducerId(5), ProducerEpoch(0), 0);
    let timestamp = TimestampMs(START_MS);
    builder.push(NewRecord { timestamp, value: Some(b"v"), ..NewRecord::default() }).unwrap();
    validate_batch(builder.build().unwrap(), &ValidationLimits::default()).unwrap()
}

/// A shard with three logs, after a checkpoint.
fn shard(config: &LogConfig) -> LogShard<SimDisk> {
    let options = ShardOptions::default();
    let start = TimestampMs(START_MS);
    let (mut shard, _) = LogShard::open(SimDisk::new(1), ShardId(0), options, start).unwrap();
    for partition in 0..3 {
        let _ = shard.create_log(tp(partition), config.clone()).unwrap();
    }
    let epoch = LeaderEpoch(0);
    let origin = AppendOrigin::Client;
    let _ = shard.append(&tp(1), &batch(), epoch, origin, None, start).unwrap();
    for second in [60, 61, 62] {
        maintain(&mut shard, second);
    }
    shard
}

fn maintain(shard: &mut LogShard<SimDisk>, second: i64) {
    if let Some(job) = shard.take_flush() {
        let _ = shard.finish_flush(job.run()).unwrap();
    }
    for job in shard.maintain(TimestampMs(START_MS + 1_000 * second)) {
        shard.finish_maintenance(job.run()).unwrap();
    }
}

/// The partitions that maintenance would visit at this time. It does not visit them later.
fn due(shard: &mut LogShard<SimDisk>, second: i64) -> Vec<i32> {
    shard.clock.advance(TimestampMs(START_MS + 1_000 * second));
    shard.take_due_logs().into_iter().map(|tp| tp.partition.0).collect()
}

#[test]
fn idle_logs_are_skipped() {
    let mut shard = shard(&LogConfig { retention_check_ms: 1_000, ..LogConfig::default() });
    assert!(due(&mut shard, 100).is_empty());
    shard.log_mut(&tp(2)).unwrap().set_cleanup(Offset(0), Retention::Delete);
    assert_eq!(due(&mut shard, 100), [2]);
    // The producer expires after a day, and the record after seven.
    assert!(due(&mut shard, 24 * 3_600 - 1).is_empty());
    assert_eq!(due(&mut shard, 24 * 3_600), [1]);
}

#[test]
fn producers_and_records_of_idle_logs_expire_in_time() {
    let mut shard = shard(&LogConfig {
        retention_check_ms: 1_000,
        producer_expiration_ms: 100_000,
        retention_ms: 200_000,
        ..LogConfig::default()
    });
    let state = |shard: &LogShard<SimDisk>| {
        let log = shard.log(&tp(1)).unwrap();
        (log.producers().len(), log.log_start().0)
    };
    maintain(&mut shard, 99);
    assert_eq!(state(&shard), (1, 0));
    maintain(&mut shard, 100);
    assert_eq!(state(&shard), (0, 0));
    maintain(&mut shard, 200);
    assert_eq!(state(&shard), (0, 0));
    // This closes the active segment, and the next turn removes it.
    maintain(&mut shard, 201);
    assert!(shard.logs_with_new_start().is_empty());
    maintain(&mut shard, 202);
    assert_eq!(state(&shard), (0, 1));
    assert_eq!(shard.logs_with_new_start(), [tp(1)]);
    maintain(&mut shard, 203);
    assert!(shard.logs_with_new_start().is_empty());
}

#[test]
fn cached_records_are_synced_without_another_append() {
    let mut shard = shard(&LogConfig { write_caching: true, ..LogConfig::default() });
    let epoch = LeaderEpoch(0);
    let origin = AppendOrigin::Client;
    let now = TimestampMs(START_MS);
    let _ = shard.append(&tp(0), &batch(), epoch, origin, None, now).unwrap();
    assert!(shard.log(&tp(0)).unwrap().unsynced().has_cached());
    maintain(&mut shard, 63);
    assert!(!shard.log(&tp(0)).unwrap().unsynced().has_cached());
    maintain(&mut shard, 64);
    assert!(shard.cached.is_empty());
}

#[test]
fn only_logs_with_compaction_are_searched_for_it() {
    let mut shard = shard(&LogConfig::default());
    let compacts = LogConfig { cleanup: CleanupPolicy::COMPACT, ..LogConfig::default() };
    let searched = |shard: &LogShard<SimDisk>| -> Vec<i32> {
        shard.compactions.compacted().iter().map(|tp| tp.partition.0).collect()
    };
    assert!(searched(&shard).is_empty());
    for partition in [0, 2] {
        shard.log_mut(&tp(partition)).unwrap().set_config(compacts.clone());
    }
    maintain(&mut shard, 63);
    assert_eq!(searched(&shard), [0, 2]);
    shard.log_mut(&tp(0)).unwrap().set_config(LogConfig::default());
    maintain(&mut shard, 64);
    assert_eq!(searched(&shard), [2]);
    let deleted = [(tp(2), Disposal::Destroy(Proof::DeletedByPolicy))];
    assert_eq!(shard.remove_logs(&deleted, TimestampMs(0)), [Ok(())]);
    maintain(&mut shard, 65);
    assert!(searched(&shard).is_empty());
}
