//! All coordinators of one kind on this broker.
//!
//! The internal topic is created when a client first needs it. Each of its partitions that this
//! broker leads has a [`CoordinatorShard`]. Coordinators follow the leaders in the metadata, so a
//! coordinator fails over together with its partition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Semaphore, broadcast};
use varve_budget::Owner;
use varve_cluster::metadata_log::{MetadataHandle, MetadataUpdate};
use varve_coordinator::{StateMachine, Token, partition_of};
use varve_metadata::TopicImage;
use varve_partition::shard::Partitions;
use varve_protocol::codec::Text;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{
    BrokerId, LeaderEpoch, Now, PartitionIndex, TopicId, TopicIdPartition,
};
use varve_runtime::clock;
use varve_runtime::spawn::Tasks;

use super::kind::CoordinatorKind;
use super::shard::{CoordinatorContext, CoordinatorShard, LOADS_MAX};
use super::write_rates::{SWEEP_INTERVAL_MS, WriteRates};

/// The coordinators of one kind. Clones share the same state.
#[derive(Debug)]
pub(crate) struct CoordinatorRuntime<K: CoordinatorKind> {
    shared: Arc<RuntimeState<K>>,
}

impl<K: CoordinatorKind> Clone for CoordinatorRuntime<K> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

#[derive(Debug)]
struct RuntimeState<K: CoordinatorKind> {
    context: Arc<CoordinatorContext<K>>,
    /// The coordinators by partition of the current topic. Written when the metadata changes.
    coordinators: RwLock<BTreeMap<PartitionIndex, Arc<CoordinatorShard<K>>>>,
    /// Set by [`CoordinatorRuntime::close`]. No coordinator starts after that.
    is_closed: AtomicBool,
    /// One task per coordinator, and one that follows the metadata. A panic in one ends the
    /// process. Otherwise timers would never fire, and requests would never get a response.
    tasks: Mutex<Tasks>,
}

impl<K: CoordinatorKind> CoordinatorRuntime<K> {
    /// Starts the coordinators of the partitions that this broker leads, and follows the metadata
    /// until [`CoordinatorRuntime::close`].
    pub(crate) fn start(kind: K, metadata: MetadataHandle, partitions: Partitions) -> Self {
        let context = CoordinatorContext {
            kind,
            metadata,
            partitions,
            usage: Mutex::default(),
            writes: Mutex::default(),
            loads: Semaphore::new(LOADS_MAX),
        };
        let runtime = Self {
            shared: Arc::new(RuntimeState {
                context: Arc::new(context),
                coordinators: RwLock::new(BTreeMap::new()),
                is_closed: AtomicBool::new(false),
                tasks: Mutex::new(Tasks::new()),
            }),
        };
        let updates = runtime.metadata().subscribe();
        runtime.follow();
        let follower = follow_metadata(Arc::downgrade(&runtime.shared), updates);
        runtime.shared.tasks.lock().spawn_critical(K::TASK, follower);
        runtime
    }

    pub(crate) fn metadata(&self) -> &MetadataHandle {
        &self.shared.context.metadata
    }

    fn on_update(&self, update: &MetadataUpdate) {
        self.follow();
        if update.delta.broker_configs_changed {
            self.follow_settings();
        }
        let delta = &update.delta;
        let gone = delta.topics_removed.iter().chain(&delta.topics_dropped);
        let gone: Vec<_> = gone.map(|topic| (topic.name.to_string(), topic.id)).collect();
        // A topic that has returned has no new partitions.
        let has_returned = delta.topics_created.iter().any(|id| {
            let first = TopicIdPartition { topic_id: *id, partition: PartitionIndex(0) };
            !delta.partitions_created.contains(&first)
        });
        if has_returned || !gone.is_empty() {
            for coordinator in self.coordinators() {
                coordinator.step(|machine, now| machine.on_topics_deleted(now, &gone));
            }
        }
    }

    /// Passes the current settings of the cluster to all coordinators.
    fn follow_settings(&self) {
        let image = self.metadata().image();
        let settings = self.metadata().layers(&image);
        for coordinator in self.coordinators() {
            coordinator.step(|machine, _| machine.on_cluster_settings(&settings));
        }
    }

    /// Starts and stops coordinators to match the metadata. Repeated calls have no effect.
    fn follow(&self) {
        let me = self.metadata().broker_id();
        let mut coordinators = self.shared.coordinators.write();
        // Read under the lock, so that an older image never overwrites a newer one.
        let image = self.metadata().image();
        let topic = image.topic(K::TOPIC.name());
        let topic_id = topic.map_or(TopicId::ZERO, |topic| topic.id);
        if self.shared.is_closed.load(Ordering::SeqCst) {
            return;
        }
        coordinators.retain(|_, coordinator| {
            let stays = coordinator.partition.topic_id == topic_id;
            if !stays {
                coordinator.close();
            }
            stays
        });
        let Some(topic) = topic else { return };
        self.scale_budgets(topic);
        for (name, partition) in topic.topic_id_partitions().zip(&topic.partitions) {
            if partition.leader == Some(me) {
                let coordinator = coordinators
                    .entry(name.partition)
                    .or_insert_with(|| self.start_coordinator(name));
                coordinator.on_elected(partition.leader_epoch);
            } else if let Some(coordinator) = coordinators.get(&name.partition) {
                coordinator.on_resigned();
            }
        }
        coordinators.values().for_each(|coordinator| coordinator.follow_metadata());
    }

    /// A broker that leads more than its part of the topic has more of the state, too.
    fn scale_budgets(&self, topic: &TopicImage) {
        let me = Some(self.metadata().broker_id());
        let partitions = topic.partitions.iter();
        let led_count = partitions.clone().filter(|partition| partition.leader == me).count();
        let brokers: BTreeSet<_> = partitions.flat_map(|partition| &partition.replicas).collect();
        let usual_count = topic.partitions.len().div_ceil(brokers.len().max(1));
        for budget in self.shared.context.kind.budgets() {
            budget.scale(led_count as u64, usual_count as u64);
        }
    }

    fn start_coordinator(&self, partition: TopicIdPartition) -> Arc<CoordinatorShard<K>> {
        let coordinator = CoordinatorShard::new(partition, Arc::clone(&self.shared.context));
        let mut tasks = self.shared.tasks.lock();
        tasks.spawn_critical(K::TASK, Arc::clone(&coordinator).run());
        coordinator
    }

    fn coordinators(&self) -> Vec<Arc<CoordinatorShard<K>>> {
        self.shared.coordinators.read().values().cloned().collect()
    }

    /// Creates the internal topic if it does not exist. Returns its number of partitions.
    ///
    /// # Errors
    /// COORDINATOR_NOT_AVAILABLE when the topic cannot be created now.
    pub(crate) async fn ensure(&self) -> Result<i32, ErrorCode> {
        let count = self.partition_count();
        if let Some(count) = count
            && !self.shared.coordinators.read().is_empty()
        {
            return Ok(count);
        }
        match self.metadata().ensure_internal_topic(K::TOPIC).await {
            Ok(topic) => {
                if self.shared.coordinators.read().is_empty() {
                    self.follow();
                }
                Ok(topic.partition_count())
            }
            Err(error) => {
                let topic = K::TOPIC.name();
                tracing::warn!(topic, %error, "failed to create internal topic");
                Err(ErrorCode::CoordinatorNotAvailable)
            }
        }
    }

    fn partition_count(&self) -> Option<i32> {
        let image = self.metadata().load();
        let count = image.topic(K::TOPIC.name()).map(|topic| topic.partition_count());
        count.filter(|count| *count > 0)
    }

    /// The coordinator of an ID, such as a group ID.
    async fn coordinator(&self, id: &str) -> Result<Arc<CoordinatorShard<K>>, ErrorCode> {
        let count = self.partition_count().ok_or(ErrorCode::CoordinatorNotAvailable)?;
        self.coordinator_of(PartitionIndex(partition_of(id, count))).await
    }

    /// The coordinator of a partition. Waits while it loads its log, up to a timeout.
    async fn coordinator_of(
        &self,
        partition: PartitionIndex,
    ) -> Result<Arc<CoordinatorShard<K>>, ErrorCode> {
        // Every item of a request passes here, so a request with many items yields to other tasks.
        tokio::task::coop::consume_budget().await;
        let (name, epoch) = {
            let image = self.metadata().committed();
            let topic = image.topic(K::TOPIC.name()).ok_or(ErrorCode::CoordinatorNotAvailable)?;
            let led = topic
                .partition(partition)
                .filter(|partition| partition.leader == Some(self.metadata().broker_id()));
            let name = TopicIdPartition { topic_id: topic.id, partition };
            (name, led.ok_or(ErrorCode::NotCoordinator)?.leader_epoch)
        };
        // A coordinator of an earlier epoch may have been replaced in between.
        let current = || {
            self.running_coordinator(name).filter(|coordinator| coordinator.epoch() >= Some(epoch))
        };
        if current().is_none() {
            // The published image may be newer than the one that the coordinators follow.
            self.follow();
        }
        let coordinator = current().ok_or(ErrorCode::NotCoordinator)?;
        coordinator.wait_until_loaded().await;
        Ok(coordinator)
    }

    fn running_coordinator(&self, name: TopicIdPartition) -> Option<Arc<CoordinatorShard<K>>> {
        let coordinators = self.shared.coordinators.read();
        coordinators
            .get(&name.partition)
            .filter(|coordinator| coordinator.partition == name)
            .cloned()
    }

    /// Calls the state machine of an ID with a request that has an immediate response.
    ///
    /// # Errors
    /// When this broker does not coordinate the ID.
    pub(crate) async fn step<T>(
        &self,
        id: &str,
        input: impl FnOnce(&mut K::Machine, Now) -> T,
    ) -> Result<T, ErrorCode> {
        Ok(self.coordinator(id).await?.step(input))
    }

    /// Calls the state machine of each partition once, with all `items` whose IDs belong to it.
    /// Does not wait for coordinators that are loading their logs. Ignores items that this broker
    /// does not coordinate.
    pub(crate) fn step_by_partition<T>(
        &self,
        items: impl IntoIterator<Item = T>,
        id_of: impl Fn(&T) -> &str,
        mut input: impl FnMut(&mut K::Machine, Vec<T>),
    ) {
        let Some(count) = self.partition_count() else { return };
        let mut by_partition: BTreeMap<PartitionIndex, Vec<T>> = BTreeMap::new();
        for item in items {
            let partition = PartitionIndex(partition_of(id_of(&item), count));
            by_partition.entry(partition).or_default().push(item);
        }
        for coordinator in self.coordinators() {
            if let Some(items) = by_partition.remove(&coordinator.partition.partition) {
                coordinator.step(|machine, _| input(machine, items));
            }
        }
    }

    /// The broker that coordinates an ID, according to this broker's metadata.
    pub(crate) fn leader_of(&self, id: &str) -> Option<BrokerId> {
        let image = self.metadata().committed();
        let topic = image.topic(K::TOPIC.name()).filter(|topic| topic.partition_count() > 0)?;
        topic.partition(PartitionIndex(partition_of(id, topic.partition_count())))?.leader
    }

    /// Calls the state machine of an ID with a request whose response follows later.
    ///
    /// # Errors
    /// When this broker does not coordinate the ID, or stops doing so.
    pub(crate) async fn ask(
        &self,
        id: &str,
        input: impl FnOnce(&mut K::Machine, Now, Token),
    ) -> Result<<K::Machine as StateMachine>::Response, ErrorCode> {
        self.coordinator(id).await?.ask(input).await
    }

    /// Waits while too much has been written for the owner of an ID. `owner_of` finds that owner.
    ///
    /// A later commit of the same connection cannot overtake: a connection polls only its oldest request.
    pub(crate) async fn wait_to_write(&self, id: &str, owner_of: impl Fn(&K::Machine) -> Owner) {
        loop {
            let wait_ms = self.write_wait_ms(id, &owner_of).await;
            if wait_ms == 0 {
                return;
            }
            // The rate rises when a sweep releases the owner's debt.
            let sleep_ms = wait_ms.min(SWEEP_INTERVAL_MS);
            tokio::time::sleep(Duration::from_millis(sleep_ms.cast_unsigned())).await;
        }
    }

    /// How long the owner of an ID must wait before it writes. 0 if another broker coordinates the ID.
    pub(crate) async fn write_wait_ms(
        &self,
        id: &str,
        owner_of: impl FnOnce(&K::Machine) -> Owner,
    ) -> i64 {
        if !self.writes().lock().is_blocking(clock::monotonic()) {
            return 0;
        }
        let owner = self.step(id, |machine, _| owner_of(machine)).await;
        owner.map_or(0, |owner| self.writes().lock().wait_ms(&owner, clock::monotonic()))
    }

    pub(super) fn writes(&self) -> &Mutex<WriteRates> {
        &self.shared.context.writes
    }

    /// Calls the state machine of a partition with a request whose response follows later.
    ///
    /// # Errors
    /// When this broker does not lead the partition, or stops doing so.
    pub(crate) async fn ask_partition(
        &self,
        partition: PartitionIndex,
        input: impl FnOnce(&mut K::Machine, Now, Token),
    ) -> Result<<K::Machine as StateMachine>::Response, ErrorCode> {
        self.coordinator_of(partition).await?.ask(input).await
    }

    /// Calls `read` for every coordinator of this broker. Errors are those of coordinators that are
    /// not ready.
    pub(crate) fn each<T>(
        &self,
        mut read: impl FnMut(&K::Machine) -> T,
    ) -> Vec<Result<T, ErrorCode>> {
        let coordinators = self.coordinators();
        coordinators
            .iter()
            .map(|coordinator| {
                coordinator
                    .step(|machine, _| machine.phase().require_active().map(|()| read(machine)))
            })
            .collect()
    }

    /// The partitions whose coordinators have failed to load their logs, and why.
    pub(crate) fn failed_loads(&self) -> Vec<(TopicIdPartition, Text)> {
        let coordinators = self.coordinators().into_iter();
        coordinators
            .filter_map(|coordinator| Some((coordinator.partition, coordinator.load_error()?)))
            .collect()
    }

    /// Calls `read` for every coordinator that is ready, with its partition and leader epoch.
    pub(crate) fn each_active(
        &self,
        mut read: impl FnMut(TopicIdPartition, LeaderEpoch, &K::Machine),
    ) {
        for coordinator in self.coordinators() {
            let Some(epoch) = coordinator.epoch() else { continue };
            coordinator.step(|machine, _| {
                if machine.phase().require_active().is_ok() {
                    read(coordinator.partition, epoch, machine);
                }
            });
        }
    }

    /// Stops all coordinators. Pending requests receive NOT_COORDINATOR; running appends may or may
    /// not be stored.
    pub(crate) fn close(&self) {
        self.shared.is_closed.store(true, Ordering::SeqCst);
        for coordinator in std::mem::take(&mut *self.shared.coordinators.write()).into_values() {
            coordinator.close();
        }
    }
}

/// Follows the metadata until it ends or the coordinators are closed.
async fn follow_metadata<K: CoordinatorKind>(
    shared: Weak<RuntimeState<K>>,
    mut updates: broadcast::Receiver<Arc<MetadataUpdate>>,
) {
    loop {
        let update = updates.recv().await;
        let Some(shared) = shared.upgrade() else { return };
        let runtime = CoordinatorRuntime { shared };
        match update {
            Ok(update) => runtime.on_update(&update),
            // The current image contains the missed updates. The next expiry check finds topics that
            // were deleted in the meantime.
            Err(RecvError::Lagged(_)) => {
                runtime.follow();
                runtime.follow_settings();
            }
            Err(RecvError::Closed) => return,
        }
    }
}
