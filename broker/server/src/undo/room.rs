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

/// The latest measurements of a size.
#[derive(Default)]
struct Samples(VecDeque<u64>);

impl Samples {
    fn add(&mut self, bytes: u64) {
        if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(bytes);
    }

    /// How much the last one would exceed the first one if `freed_bytes` had stayed.
    fn growth(&self, freed_bytes: u64) -> u64 {
        let ends = self.0.front().zip(self.0.back());
        ends.map_or(0, |(first, last)| (last + freed_bytes).saturating_sub(*first))
    }

    /// The sum of all decreases, whatever the increases between them are.
    fn decreases(&self) -> u64 {
        let pairs = self.0.iter().zip(self.0.iter().skip(1));
        pairs.map(|(before, after)| before.saturating_sub(*after)).sum()
    }
}

pub(super) async fn run(broker: &Broker) {
    let metadata = &broker.metadata;
    let mut free = Samples::default();
    // The size of the logs without routine trims, while space is short.
    let mut lasting = Samples::default();
    // The size of the other kept records then. Their end must not hide the growth of the logs.
    let mut droppable = Samples::default();
    let mut total_bytes = 0;
    let mut expected: Option<(u64, MonotonicMs)> = None;
    for tick in (0..SAMPLES_MAX).cycle() {
        sleep(TICK).await;
        if tick == 0 {
            let kept = kept_bytes(&metadata.image(), &broker.partitions);
            broker.vitals.on_kept_measured(kept.values().sum());
        }
        let disk = broker.vitals.disk();
        let space = DiskSpace { free_bytes: disk.free_bytes, total_bytes: disk.total_bytes };
        if space.total_bytes == 0 || sabotage::is_on(Sabotage::KeepUntilFull) {
            continue;
        }
        // A disk that shrinks loses free space without any write.
        if std::mem::replace(&mut total_bytes, space.total_bytes) != space.total_bytes {
            free = Samples::default();
        }
        free.add(space.free_bytes);
        let low_bytes = low_space_bytes(space, broker.config.storage.free_bytes_min.0);
        expected = expected.filter(|(_, since)| clock::monotonic() - *since < DELETION_MS);
        let free_bytes = space.free_bytes.max(expected.map_or(0, |(free_bytes, _)| free_bytes));
        let room_for = |growth_bytes: u64| DiskRoom {
            free_bytes,
            wanted_bytes: (low_bytes / 2)
                .saturating_mul(3)
                .saturating_add(growth_bytes.saturating_mul(RATE_MARGIN)),
        };
        let room = room_for(free.decreases());
        if room.free_bytes >= room.wanted_bytes {
            lasting = Samples::default();
            droppable = Samples::default();
            continue;
        }
        let image = metadata.image();
        let kept = kept_bytes(&image, &broker.partitions);
        let mut operations = room.choose_drops(&image, &kept);
        let is_routine = |id: &OperationId| {
            image.history().get(*id).is_some_and(|operation| operation.is_routine)
        };
        // What routine trims hide or have just freed is no growth, so it costs no other operation its place.
        let routine_bytes: u64 =
            kept.iter().filter(|(id, _)| is_routine(id)).map(|(_, bytes)| bytes).sum();
        droppable.add(kept.values().sum::<u64>() - routine_bytes);
        lasting.add(log_bytes(&image, &broker.partitions).saturating_sub(routine_bytes));
        let growth_bytes = lasting.growth(droppable.decreases());
        let needed = room_for(growth_bytes).choose_drops(&image, &kept);
        if !sabotage::is_on(Sabotage::DropOldestFirst) {
            operations.retain(|id| is_routine(id) || needed.contains(id));
        }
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

fn log_bytes(image: &MetadataImage, partitions: &Partitions) -> u64 {
    let names = image.stored_topics().flat_map(|topic| topic.topic_id_partitions());
    names.filter_map(|name| partitions.get(&name)).map(|log| log.reader().size_bytes()).sum()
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
