//! Asks the controller to drop operations before their records take space that producers need.

use std::collections::{BTreeMap, VecDeque};

use tokio::time::sleep;
use varve_controller::DiskRoom;
use varve_metadata::MetadataImage;
use varve_partition::shard::Partitions;
use varve_protocol::history::{DropReason, OperationId};
use varve_protocol::messages::alter_history::HistoryEdit;
use varve_protocol::vocabulary::MonotonicMs;
use varve_runtime::clock;
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::DiskSpace;

use super::{TICK, send_edit};
use crate::broker::Broker;
use crate::lifecycle::low_space_bytes;

/// The measurements from which the rate of writes is estimated.
const SAMPLES_MAX: usize = 10;
/// The disk must have room for this many times the bytes that were written during those measurements.
const RATE_MARGIN: u64 = 4;
/// How long the space of dropped records counts as free before the disk shows it.
const DELETION_MS: i64 = 3_000;

pub(super) async fn run(broker: &Broker) {
    let metadata = &broker.metadata;
    let mut samples: VecDeque<u64> = VecDeque::new();
    let mut total_bytes = 0;
    let mut expected: Option<(u64, MonotonicMs)> = None;
    loop {
        sleep(TICK).await;
        let disk = broker.vitals.disk();
        let space = DiskSpace { free_bytes: disk.free_bytes, total_bytes: disk.total_bytes };
        if space.total_bytes == 0 || sabotage::is_on(Sabotage::KeepUntilFull) {
            continue;
        }
        // A disk that shrinks loses free space without any write.
        if std::mem::replace(&mut total_bytes, space.total_bytes) != space.total_bytes {
            samples.clear();
        }
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(space.free_bytes);
        let low_bytes = low_space_bytes(space, broker.config.storage.free_bytes_min.0);
        expected = expected.filter(|(_, since)| clock::monotonic() - *since < DELETION_MS);
        let free_bytes = space.free_bytes.max(expected.map_or(0, |(free_bytes, _)| free_bytes));
        let written_bytes = samples[0].saturating_sub(free_bytes);
        let room_for = |growth_bytes: u64| DiskRoom {
            free_bytes,
            wanted_bytes: (low_bytes / 2)
                .saturating_mul(3)
                .saturating_add(growth_bytes.saturating_mul(RATE_MARGIN)),
        };
        let room = room_for(written_bytes);
        if room.free_bytes >= room.wanted_bytes {
            continue;
        }
        let image = metadata.image();
        let kept = kept_bytes(&image, &broker.partitions);
        let mut operations = room.choose_drops(&image, &kept);
        // What routine trims give back is no growth, so it must not cost other operations their place.
        let is_routine = |id: &OperationId| {
            image.history().get(*id).is_some_and(|operation| operation.is_routine)
        };
        let routine_bytes: u64 =
            operations.iter().filter(|id| is_routine(id)).map(|id| kept[id]).sum();
        let needed =
            room_for(written_bytes.saturating_sub(routine_bytes)).choose_drops(&image, &kept);
        operations.retain(|id| is_routine(id) || needed.contains(id));
        if operations.is_empty() {
            continue;
        }
        let freed_bytes: u64 = operations.iter().map(|id| kept[id]).sum();
        let reason = DropReason::DiskSpace { broker: metadata.broker_id() };
        let edit = HistoryEdit::Drop { operations, reason };
        // After an error, the next tick tries again.
        if send_edit(metadata, broker.forwarder.as_deref(), edit).await.is_ok() {
            expected = Some((room.free_bytes + freed_bytes, clock::monotonic()));
        }
    }
}

/// About the bytes that this broker stores only for each operation.
pub(crate) fn kept_bytes(
    image: &MetadataImage,
    partitions: &Partitions,
) -> BTreeMap<OperationId, u64> {
    let mut kept: BTreeMap<OperationId, u64> = BTreeMap::new();
    if image.history().count() == 0 {
        return kept;
    }
    for topic in image.stored_topics() {
        for (name, partition) in topic.topic_id_partitions().zip(&topic.partitions) {
            let keeps_records = topic.deleted_by.is_some() || !partition.trims.is_empty();
            let Some(handle) = keeps_records.then(|| partitions.get(&name)).flatten() else {
                continue;
            };
            let log = handle.reader();
            // Each byte counts for the first operation whose end would free it.
            let mut left_bytes = log.size_bytes();
            for trim in &partition.trims {
                let later_bytes = log.bytes_from(trim.end).min(left_bytes);
                *kept.entry(trim.operation).or_default() += left_bytes - later_bytes;
                left_bytes = later_bytes;
            }
            if let Some(deletion) = topic.deleted_by {
                *kept.entry(deletion).or_default() += left_bytes;
            }
        }
    }
    kept
}
