//! Asks the controller to drop operations before they take what other topics need: bytes or inodes
//! of the disk, or memory.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use varve_controller::{DiskRoom, choose_excess_operations};
use varve_metadata::MetadataImage;
use varve_partition::shard::Partitions;
use varve_protocol::backoff::Backoff;
use varve_protocol::history::{DropReason, OperationId};
use varve_protocol::messages::alter_history::HistoryEdit;
use varve_protocol::vocabulary::MonotonicMs;
use varve_runtime::clock;
use varve_runtime::vitals::{low_inodes, low_space_bytes};
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::{DiskSpace, Inodes, PROBE_BYTES_MAX};

use super::group_room::choose_for_groups;
use super::holdings::{Holding, Holdings, live_memory_bytes};
use super::scope::Undo;
use crate::failures::Failure;
use crate::runner::{EachBroker, Job, Progress};

/// The measurements from which the rate of writes is estimated.
const SAMPLES_MAX: usize = 10;
/// The disk must have room for this many times what was written during those measurements.
const RATE_MARGIN: u64 = 4;
/// How long the space of dropped records counts as free before the disk shows it.
const DELETION_MS: i64 = 3_000;
/// Writes must fail for this long before anything is dropped. Another program may need the space only
/// for a moment.
const GRACE_MS: i64 = 5_000;
/// If writes fail again within this time after a drop, the shortage is not a passing one.
const RELAPSE_MS: i64 = 60_000;
/// Kept data may use this fraction of the memory, minus what the other topics use.
const MEMORY_DIVISOR: u64 = 8;
/// It may always use this fraction.
const MEMORY_DIVISOR_MAX: u64 = 32;

pub(crate) struct KeepRoom {
    undo: Arc<Undo>,
    bytes: ByteWatch,
    inodes: InodeWatch,
    failures: FailureWatch,
    /// The next operation and the number of partitions at the last check of the memory.
    checked_for_memory: Option<(OperationId, usize)>,
    step_count: usize,
}

impl Job for KeepRoom {
    type Scope = Undo;
    type Place = EachBroker;
    const ACTIVITY: &'static str = "give up the data that it keeps for an undo, to make room";
    /// The free space is measured as often.
    const INTERVAL: Duration = Duration::from_millis(500);
    const BACKOFF: Backoff = Backoff::new(Self::INTERVAL, Self::INTERVAL);

    fn start(undo: Arc<Undo>, _: EachBroker) -> Self {
        let (bytes, inodes, failures) = Default::default();
        Self { undo, bytes, inodes, failures, checked_for_memory: None, step_count: 0 }
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        let undo = Arc::clone(&self.undo);
        let image = undo.metadata.image();
        let kept = Kept { undo: &undo, image: &image, holdings: OnceLock::new() };
        let memory = self.check_memory(&kept).await;
        memory.and(self.check_disk(&kept).await).map(|()| Progress::Idle)
    }
}

impl KeepRoom {
    async fn check_memory(&mut self, kept: &Kept<'_>) -> Result<(), Failure> {
        let Kept { undo, image, .. } = *kept;
        let reason = || DropReason::Memory { broker: undo.metadata.broker_id() };
        let changes = Some((image.history().next_id(), image.stored_partition_count()));
        let is_full_check = self.step_count.is_multiple_of(SAMPLES_MAX);
        self.step_count += 1;
        let mut result = Ok(false);
        if is_full_check {
            undo.vitals.on_kept_measured(kept.of(|holding| holding.record_bytes).values().sum());
            result = kept.request_drop(choose_for_groups(undo, image), reason()).await;
        }
        if is_full_check || self.checked_for_memory != changes {
            kept.request_drop(choose_for_memory(kept), reason()).await?;
        }
        self.checked_for_memory = changes;
        result.map(drop)
    }

    async fn check_disk(&mut self, kept: &Kept<'_>) -> Result<(), Failure> {
        let disk = kept.undo.vitals.disk();
        if disk.total_bytes == 0 || sabotage::is_on(Sabotage::KeepUntilFull) {
            return Ok(());
        }
        if disk.is_exhausted {
            self.bytes = ByteWatch::default();
            self.inodes = InodeWatch::default();
            return self.failures.on_exhausted(kept).await;
        }
        self.failures.on_room();
        self.bytes.check(kept, disk.figures()).await?;
        match disk.inodes {
            Some(figures) => self.inodes.check(kept, figures).await,
            None => Ok(()),
        }
    }
}

/// What the broker keeps at one step. It is measured when it is first needed.
struct Kept<'a> {
    undo: &'a Undo,
    image: &'a MetadataImage,
    holdings: OnceLock<Holdings>,
}

impl Kept<'_> {
    fn of(&self, resource: fn(&Holding) -> u64) -> BTreeMap<OperationId, u64> {
        let measure = || Holdings::measure(self.image, &self.undo.partitions);
        self.holdings.get_or_init(measure).of(resource)
    }

    /// Returns whether operations were dropped.
    async fn request_drop(
        &self,
        operations: Vec<OperationId>,
        reason: DropReason,
    ) -> Result<bool, Failure> {
        if operations.is_empty() {
            return Ok(false);
        }
        let edit = HistoryEdit::Drop { operations, reason };
        self.undo.edit_history(edit).await.map(|()| true)
    }

    async fn free_disk(&self, operations: Vec<OperationId>) -> Result<bool, Failure> {
        let id = self.undo.metadata.broker_id();
        self.request_drop(operations, DropReason::DiskSpace { broker: id }).await
    }
}

/// The operations that exceed the memory for kept data. There is then room for a tenth more.
fn choose_for_memory(kept: &Kept<'_>) -> Vec<OperationId> {
    let total_bytes = kept.undo.config.memory.bytes_max.0;
    if total_bytes == 0 {
        return Vec::new();
    }
    let held = kept.of(|holding| holding.memory_bytes);
    let held_bytes: u64 = held.values().sum();
    if held_bytes <= total_bytes / MEMORY_DIVISOR_MAX {
        return Vec::new();
    }
    let live_bytes = live_memory_bytes(kept.image, kept.undo.metadata.broker_id());
    let left_bytes = (total_bytes / MEMORY_DIVISOR).saturating_sub(live_bytes);
    let room_bytes = left_bytes.max(total_bytes / MEMORY_DIVISOR_MAX);
    if held_bytes <= room_bytes {
        return Vec::new();
    }
    choose_excess_operations(kept.image, &held, room_bytes / 10 * 9)
}

/// Keeps bytes free, by the figures of the file system.
#[derive(Default)]
struct ByteWatch {
    free: FreeAmount,
    total_bytes: u64,
    /// The size of the logs without routine trims, while space is short.
    lasting: Samples,
    /// The size of the other kept records then. Their end must not hide the growth of the logs.
    droppable: Samples,
}

impl ByteWatch {
    async fn check(&mut self, kept: &Kept<'_>, space: DiskSpace) -> Result<(), Failure> {
        let Kept { undo, image, .. } = *kept;
        // A disk that shrinks loses free space without any write.
        if std::mem::replace(&mut self.total_bytes, space.total_bytes) != space.total_bytes {
            self.free.samples = Samples::default();
        }
        let free = self.free.on_measured(space.free_bytes);
        let low_bytes = low_space_bytes(space, undo.config.storage.free_bytes_min.0);
        let room_for = |growth| DiskRoom { free, wanted: wanted_room(low_bytes, growth) };
        let room = room_for(self.free.samples.decreases());
        if room.free >= room.wanted {
            self.lasting = Samples::default();
            self.droppable = Samples::default();
            return Ok(());
        }
        let held = kept.of(|holding| holding.disk_bytes);
        let mut operations = room.choose_drops(image, &held);
        let is_routine = |id: &OperationId| {
            image.history().get(*id).is_some_and(|operation| operation.is_routine)
        };
        // What routine trims hide or have just freed is no growth, so it costs no other operation its place.
        let records = kept.of(|holding| holding.record_bytes);
        let routine_bytes: u64 =
            records.iter().filter(|(id, _)| is_routine(id)).map(|(_, bytes)| bytes).sum();
        self.droppable.add(records.values().sum::<u64>() - routine_bytes);
        self.lasting.add(log_bytes(image, &undo.partitions).saturating_sub(routine_bytes));
        let growth_bytes = self.lasting.growth(self.droppable.decreases());
        let needed = room_for(growth_bytes).choose_drops(image, &held);
        if !sabotage::is_on(Sabotage::DropOldestFirst) {
            operations.retain(|id| is_routine(id) || needed.contains(id));
        }
        let freed_bytes: u64 = operations.iter().map(|id| held[id]).sum();
        if kept.free_disk(operations).await? {
            self.free.expect(free + freed_bytes);
        }
        Ok(())
    }
}

/// Keeps inodes free, by the figures of the file system.
#[derive(Default)]
struct InodeWatch {
    free: FreeAmount,
}

impl InodeWatch {
    async fn check(&mut self, kept: &Kept<'_>, inodes: Inodes) -> Result<(), Failure> {
        let free = self.free.on_measured(inodes.free);
        // One request can create thousands of logs, which is no rate that lasts.
        let growth = self.free.samples.decreases().min(low_inodes(inodes));
        let room = DiskRoom { free, wanted: wanted_room(low_inodes(inodes), growth) };
        if room.free >= room.wanted {
            return Ok(());
        }
        let held = kept.of(|holding| holding.inodes);
        let operations = room.choose_drops(kept.image, &held);
        let freed: u64 = operations.iter().map(|id| held[id]).sum();
        if kept.free_disk(operations).await? {
            self.free.expect(free + freed);
        }
        Ok(())
    }
}

/// Drops operations while writes fail, although the file system reports free space.
///
/// Nothing shows how much is missing. So the first step drops one operation, and each further step
/// drops more, after a probe has had the time to succeed.
#[derive(Default)]
struct FailureWatch {
    /// When the wait for the next step began, and how long it is.
    wait: Option<(MonotonicMs, i64)>,
    steps: u32,
    last_drop: Option<MonotonicMs>,
}

impl FailureWatch {
    async fn on_exhausted(&mut self, kept: &Kept<'_>) -> Result<(), Failure> {
        let now = clock::monotonic();
        let is_relapse = self.last_drop.is_some_and(|last| now - last < RELAPSE_MS);
        let (since, wait_ms) =
            *self.wait.get_or_insert((now, if is_relapse { 0 } else { GRACE_MS }));
        if now - since < wait_ms {
            return Ok(());
        }
        let wanted = PROBE_BYTES_MAX.saturating_mul(2_u64.saturating_pow(self.steps));
        let held = kept.of(|holding| holding.disk_bytes);
        let mut operations = DiskRoom { free: 0, wanted }.choose_drops(kept.image, &held);
        operations.truncate(4_usize.saturating_pow(self.steps));
        if kept.free_disk(operations).await? {
            let now = clock::monotonic();
            self.wait = Some((now, DELETION_MS));
            self.steps += 1;
            self.last_drop = Some(now);
        }
        Ok(())
    }

    fn on_room(&mut self) {
        self.wait = None;
        self.steps = 0;
    }
}

/// One and a half times the amount that raises the alert, and room for the current writes.
fn wanted_room(low: u64, growth: u64) -> u64 {
    (low / 2).saturating_mul(3).saturating_add(growth.saturating_mul(RATE_MARGIN))
}

/// The free bytes or inodes of a disk.
#[derive(Default)]
struct FreeAmount {
    samples: Samples,
    /// What is free once the last drop has taken effect, and the time of that drop.
    expected: Option<(u64, MonotonicMs)>,
}

impl FreeAmount {
    /// Returns the free amount, with what the broker is about to delete.
    fn on_measured(&mut self, free: u64) -> u64 {
        self.samples.add(free);
        self.expected.take_if(|(_, since)| clock::monotonic() - *since >= DELETION_MS);
        self.expected.map_or(free, |(expected, _)| free.max(expected))
    }

    fn expect(&mut self, free: u64) {
        self.expected = Some((free, clock::monotonic()));
    }
}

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

fn log_bytes(image: &MetadataImage, partitions: &Partitions) -> u64 {
    let names = image.stored_topics().flat_map(|topic| topic.topic_id_partitions());
    names.filter_map(|name| partitions.get(&name)).map(|log| log.reader().size_bytes()).sum()
}
