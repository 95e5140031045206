//! The coordinators of one kind on a stepped broker.
//!
//! A broker runs each [`CoordinatorCore`] in a task. Here, the owner does what that task does: it
//! advances the clock, reads the log, and appends records.

use std::collections::BTreeMap;

use varve_coordinator::Millis;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{Acks, BrokerId, PartitionIndex, TopicIdPartition};
use varve_replication::sabotage::{self, Sabotage};
use varve_storage::ReadError;

use super::shard::{SteppedShard, Token};
use crate::coordinator::groups::partition_of;
use crate::coordinator::{AppendId, CoordinatorCore, LoadError, Now, StateMachine, is_live, load};
use crate::metadata::MetadataImage;
use crate::shard::error_codes::produce_error;
use crate::shard::{self, AppendItem, AppendResponse, Command, ProduceError, ReplicaRole};

/// The timeout for an append of a coordinator. Same as in `PartitionHandle::append_all`.
const APPEND_MS_MAX: i64 = 30_000;
/// The pause after a failed load. Same as in `CoordinatorShard`.
const LOAD_RETRY_MS: i64 = 5_000;

/// The coordinators by partition of their internal topic. `R` receives the answer to a request.
#[derive(Debug)]
pub(super) struct CoordinatorSet<M: StateMachine, R> {
    coordinators: BTreeMap<PartitionIndex, SteppedCoordinator<M, R>>,
    /// The number of partitions of the topic. 0 if it does not exist.
    count: i32,
}

impl<M: StateMachine, R> Default for CoordinatorSet<M, R> {
    fn default() -> Self {
        Self { coordinators: BTreeMap::new(), count: 0 }
    }
}

/// The coordinator of one partition.
#[derive(Debug)]
pub(super) struct SteppedCoordinator<M: StateMachine, R> {
    pub(super) partition: TopicIdPartition,
    pub(super) core: CoordinatorCore<M, R>,
    /// The time of the next attempt after a failed load.
    load_from: Millis,
}

impl<M: StateMachine, R> CoordinatorSet<M, R> {
    /// Elects and resigns the coordinators of a topic according to the metadata. Idempotent.
    pub(super) fn follow(
        &mut self,
        topic: &str,
        (own, image): (BrokerId, &MetadataImage),
        new_machine: impl Fn() -> M,
    ) {
        let Some(topic) = image.topic(topic) else { return };
        self.count = topic.partition_count();
        for (tp, partition) in topic.topic_id_partitions().zip(&topic.partitions) {
            if partition.leader == Some(own) {
                let new = || SteppedCoordinator {
                    partition: tp,
                    core: CoordinatorCore::new(new_machine()),
                    load_from: Millis(i64::MIN),
                };
                let coordinator = self.coordinators.entry(tp.partition).or_insert_with(new);
                coordinator.core.on_elected(partition.leader_epoch);
            } else if let Some(coordinator) = self.coordinators.get_mut(&tp.partition) {
                coordinator.core.on_resigned();
            }
        }
    }

    /// The coordinator of an ID, such as a group ID.
    pub(super) fn coordinator(
        &mut self,
        id: &str,
    ) -> Result<&mut SteppedCoordinator<M, R>, ErrorCode> {
        if self.count == 0 {
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        self.coordinator_of(PartitionIndex(partition_of(id, self.count)))
    }

    /// The coordinator of a partition.
    pub(super) fn coordinator_of(
        &mut self,
        partition: PartitionIndex,
    ) -> Result<&mut SteppedCoordinator<M, R>, ErrorCode> {
        self.coordinators.get_mut(&partition).ok_or(ErrorCode::NotCoordinator)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &SteppedCoordinator<M, R>> {
        self.coordinators.values()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut SteppedCoordinator<M, R>> {
        self.coordinators.values_mut()
    }

    /// The next deadline of any coordinator, by the monotonic clock.
    pub(super) fn next_due_ms(&self) -> Option<i64> {
        self.iter()
            .filter_map(|coordinator| coordinator.core.machine().next_deadline())
            .map(|at| at.0)
            .min()
    }

    /// Handles the result of an append.
    pub(super) fn on_appended(
        &mut self,
        partition: PartitionIndex,
        ids: &[AppendId],
        results: &[Result<AppendResponse, ProduceError>],
        now: Now,
    ) {
        if let Some(coordinator) = self.coordinators.get_mut(&partition) {
            let results = results.iter().map(|it| it.as_ref().map(|_| ()).map_err(produce_error));
            coordinator.core.on_appended(now, ids, &results.collect::<Vec<_>>());
        }
    }
}

impl<M: StateMachine, R> SteppedCoordinator<M, R> {
    /// Reads the log if an election requires it, and advances the time.
    pub(super) fn advance(&mut self, shard: &SteppedShard, image: &MetadataImage, now: Now) {
        self.load(shard, image, now);
        self.core.machine_mut().on_tick(now);
    }

    fn load(&mut self, shard: &SteppedShard, image: &MetadataImage, now: Now) {
        let Some(epoch) = self.core.epoch_to_load().filter(|_| now.monotonic >= self.load_from)
        else {
            return;
        };
        let tp = self.partition;
        let log = shard.with(|core| {
            let role = core.role(&tp)?;
            let end = core.high_watermark(&tp)?;
            let is_led = role.name == ReplicaRole::Leader && role.leader_epoch == epoch;
            let reader = core.reader(&tp)?;
            let is_current = end >= reader.log_end() || sabotage::is_on(Sabotage::LoadGroupsEarly);
            Some((reader, end)).filter(|_| is_led && is_current)
        });
        let Some((reader, end)) = log else { return };
        self.core.on_load_started();
        match load(&reader, end) {
            Ok(log) => self.core.on_loaded(now, log.replay, |name, id| is_live(image, name, id)),
            Err(error) => {
                if let LoadError::Read(ReadError::Corrupt(corruption)) = error {
                    shard.report_corruption(vec![*corruption]);
                }
                self.core.on_load_failed();
                self.load_from = now.monotonic.after(LOAD_RETRY_MS);
            }
        }
    }

    /// Starts the next append, if there is one. `answer` creates the receiver of its result.
    pub(super) fn start_append(
        &mut self,
        now: Now,
        answer: impl FnOnce(PartitionIndex, Vec<AppendId>) -> Token,
    ) -> Option<Command<Token>> {
        let (epoch, append) = self.core.start_append()?;
        let batches = append.build(now.wall).expect("the simulated clients send short texts");
        let items = batches.into_iter().map(|(batch, transaction)| AppendItem {
            partition: self.partition,
            batch,
            epoch: Some(epoch),
            transaction,
        });
        Some(Command::Append {
            items: items.collect(),
            origin: append.origin(),
            acks: Acks::All,
            deadline_ms: now.monotonic.0 + APPEND_MS_MAX,
            answer: answer(self.partition.partition, append.ids()),
        })
    }
}

/// Converts the time to the type that coordinators use.
pub(super) fn coordinator_now(now: shard::Now) -> Now {
    Now { monotonic: Millis(now.monotonic_ms), wall: now.wall }
}
