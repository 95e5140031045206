//! A log on a simulated disk and its handles, for tests that need no running shard.

use bytes::Bytes;
use tokio::sync::mpsc;
use varve_protocol::records::{BatchBuilder, Compression, NewRecord, patch_base_offset_and_epoch};
use varve_protocol::vocabulary::{
    LeaderEpoch, Offset, PartitionIndex, TimestampMs, TopicId, TopicIdPartition,
};
use varve_replication::{Positions, ReplicaRole, RoleView};
use varve_runtime::fair_semaphore::FairSemaphore;
use varve_storage::{AnyDisk, LogConfig, LogShard, ShardId, ShardOptions, SimDisk};

use super::handle::{PartitionHandle, Partitions, ShardQueue};

pub(crate) const TP: TopicIdPartition =
    TopicIdPartition { topic_id: TopicId(1), partition: PartitionIndex(0) };
pub(super) const NOW: TimestampMs = TimestampMs(1_000);

/// Offsets 0..2 have epoch 0, and 2..4 have epoch 3. None is durable.
pub(crate) fn open(disk: SimDisk) -> LogShard<AnyDisk> {
    let options = ShardOptions {
        journal_file_bytes: 16 << 10,
        journal_append_bytes_max: 1 << 10,
        checkpoint_bytes_max: 8 << 10,
        allocation_step_bytes_max: 8 << 10,
        ..ShardOptions::default()
    };
    let (mut logs, _) = LogShard::open(AnyDisk::Sim(disk), ShardId(0), options, NOW).unwrap();
    logs.create_log(TP, LogConfig::default()).unwrap();
    for (offset, epoch) in (0..).zip([0, 0, 3, 3]) {
        logs.append_batches(&TP, &batch(offset, epoch), NOW).unwrap();
    }
    logs
}

pub(crate) fn batch(offset: i64, epoch: i32) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(NewRecord { timestamp: NOW, value: Some(b"v"), ..NewRecord::default() }).unwrap();
    let mut bytes = builder.build().unwrap().to_vec();
    patch_base_offset_and_epoch(&mut bytes, Offset(offset), LeaderEpoch(epoch)).unwrap();
    bytes.into()
}

/// This broker leads in epoch 3, and the high watermark is 1. Commands to the shard are dropped.
pub(crate) fn lead(logs: &LogShard<AnyDisk>) -> Partitions {
    let (queue, _) = mpsc::channel(1);
    let partitions = Partitions::new(vec![queue.clone()], Vec::new());
    let role = RoleView {
        name: ReplicaRole::Leader,
        leader_epoch: LeaderEpoch(3),
        epoch_start: Offset(2),
        ..RoleView::default()
    };
    let positions = Positions::recovered(Offset(0), Offset(1), Offset(4));
    let failed_reads = partitions.failed_reads().clone();
    let queue = ShardQueue { queue, queue_capacity: FairSemaphore::new(1), shard: 0, failed_reads };
    let reader = logs.log(&TP).unwrap().reader();
    partitions.insert(PartitionHandle::new(reader, role, &positions, None, queue));
    partitions
}
