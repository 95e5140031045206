//! The shard of a stepped broker, and its interface for the metadata publisher.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use varve_protocol::vocabulary::{BrokerId, PartitionIndex, TopicIdPartition};
use varve_storage::{
    CommitJob, Corruption, LogConfig, LogSetError, LogShard, MaintenanceJob, ReadError, SimDisk,
};

use super::view::ReplicaView;
use crate::cluster_clock::ClusterClock;
use crate::coordinator::AppendId;
use crate::metadata::{HostError, HostFuture, HostedLog, PartitionHost};
use crate::shard::{Command, CoreSettings, Effect, NewLog, Now, Outcome, PartitionRole, ShardCore};

/// The bytes per read when scanning for corruption.
const SCRUB_BYTES: usize = 1 << 20;

/// The receiver of a shard's response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// The publisher, which changes logs and roles.
    Host,
    /// A producer.
    Client(u64),
    /// The fetcher of records from this leader.
    Fetcher(BrokerId, Vec<TopicIdPartition>),
    /// The group coordinator of a partition, with the IDs in the append.
    Coordinator(PartitionIndex, Vec<AppendId>),
    /// The same for a transaction coordinator.
    Transactions(PartitionIndex, Vec<AppendId>),
    /// A task of this broker.
    Task(u64),
    /// The client that has requested the deletion of records.
    Deleter(u64),
}

pub(super) type ShardEffect = Effect<Token>;

/// The shard. The broker and the publisher share it.
#[derive(Clone, Debug)]
pub(super) struct SteppedShard {
    /// Protects the whole state. Only one thread steps a broker.
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    core: ShardCore<SimDisk, Token>,
    now: Now,
    effects: Vec<ShardEffect>,
    /// Grows with every call that can change the core.
    version: u64,
    /// The `version` at which the log of each partition was created.
    created_versions: BTreeMap<TopicIdPartition, u64>,
    /// The state of replicas right after each role change.
    role_views: Vec<(TopicIdPartition, ReplicaView)>,
}

impl State {
    /// Logs from an earlier run have the version 0.
    fn created_version(&self, tp: &TopicIdPartition) -> u64 {
        self.created_versions.get(tp).copied().unwrap_or(0)
    }

    fn view(&self, tp: &TopicIdPartition) -> Option<ReplicaView> {
        ReplicaView::of(&self.core, tp, self.created_version(tp))
    }
}

impl SteppedShard {
    pub(super) fn new(settings: CoreSettings, logs: LogShard<SimDisk>, now: Now) -> Self {
        let core = ShardCore::new(settings, logs);
        Self {
            state: Arc::new(Mutex::new(State {
                core,
                now,
                effects: Vec::new(),
                version: 1,
                created_versions: BTreeMap::new(),
                role_views: Vec::new(),
            })),
        }
    }

    pub(super) fn set_now(&self, now: Now) {
        self.state.lock().now = now;
    }

    pub(super) fn command(&self, command: Command<Token>) {
        let mut state = self.state.lock();
        state.version += 1;
        let now = state.now;
        state.core.on_command(command, now);
    }

    pub(super) fn tick(&self) {
        let mut state = self.state.lock();
        state.version += 1;
        let now = state.now;
        state.core.on_tick(now);
    }

    pub(super) fn poll_commit(&self) -> Option<CommitJob<SimDisk>> {
        self.state.lock().core.poll_commit()
    }

    pub(super) fn poll_maintenance(&self, clock: &ClusterClock) -> Vec<MaintenanceJob<SimDisk>> {
        let mut state = self.state.lock();
        state.version += 1;
        let now = state.now;
        state.core.set_clock_trusted(clock.is_trusted(now.wall, now.monotonic_ms), now);
        state.core.poll_maintenance(now)
    }

    pub(super) fn with<T>(&self, act: impl FnOnce(&mut ShardCore<SimDisk, Token>) -> T) -> T {
        act(&mut self.state.lock().core)
    }

    /// Scans all logs for corruption, like the task in `broker::scrub`.
    pub(super) fn scrub(&self) {
        let state = self.state.lock();
        let tps: Vec<_> = state.core.partitions().collect();
        let found = tps.iter().filter_map(|tp| corruption_of(&state.core, tp));
        let found: Vec<_> = found.collect();
        drop(state);
        self.report_corruption(found);
    }

    /// Reports corruption that a reader has found.
    pub(super) fn report_corruption(&self, found: Vec<Corruption>) {
        for corruption in found {
            self.command(Command::ReportCorruption { corruption: Box::new(corruption) });
        }
    }

    /// Returns the result of a commit or a maintenance job to the core.
    pub(super) fn on_done<T>(&self, take: impl FnOnce(&mut ShardCore<SimDisk, Token>) -> T) -> T {
        let mut state = self.state.lock();
        state.version += 1;
        take(&mut state.core)
    }

    pub(super) fn version(&self) -> u64 {
        self.state.lock().version
    }

    /// The state of a replica.
    pub(super) fn replica(&self, tp: &TopicIdPartition) -> Option<ReplicaView> {
        self.state.lock().view(tp)
    }

    /// The state of a replica, or `None` if it is the same as `known`.
    pub(super) fn changed_replica(
        &self,
        tp: &TopicIdPartition,
        known: Option<&ReplicaView>,
    ) -> Option<ReplicaView> {
        let state = self.state.lock();
        let is_unchanged =
            |known: &ReplicaView| known.is_unchanged(&state.core, tp, state.created_version(tp));
        if known.is_some_and(is_unchanged) { None } else { state.view(tp) }
    }

    /// Returns the state of replicas right after each role change since the last call.
    pub(super) fn take_role_views(&self) -> Vec<(TopicIdPartition, ReplicaView)> {
        std::mem::take(&mut self.state.lock().role_views)
    }

    /// Returns the effects that the shard requests, in order.
    pub(super) fn take_effects(&self) -> Vec<ShardEffect> {
        let mut state = self.state.lock();
        let mut effects = std::mem::take(&mut state.effects);
        effects.extend(state.core.take_effects());
        effects
    }

    /// Executes a change, and returns its result. Keeps all other effects for later.
    fn change(&self, command: Command<Token>) -> Vec<Result<(), HostError>> {
        let mut state = self.state.lock();
        state.version += 1;
        let now = state.now;
        let before: Vec<_> = state.core.take_effects().collect();
        state.effects.extend(before);
        state.core.on_command(command, now);
        let mut changed = Vec::new();
        let effects: Vec<_> = state.core.take_effects().collect();
        for effect in effects {
            match effect {
                Effect::Answer { to: Token::Host, outcome: Outcome::LogsChanged(results) } => {
                    changed = results;
                }
                other => state.effects.push(other),
            }
        }
        let to_host =
            |result: Result<(), LogSetError>| result.map_err(|error| HostError(error.to_string()));
        changed.into_iter().map(to_host).collect()
    }
}

/// Returns the first corruption in a log.
fn corruption_of(core: &ShardCore<SimDisk, Token>, tp: &TopicIdPartition) -> Option<Corruption> {
    let reader = core.reader(tp)?;
    let mut from = reader.log_start();
    loop {
        match reader.scrub(from, SCRUB_BYTES) {
            Ok(Some((next, _))) => from = next,
            Ok(None) => return None,
            Err(ReadError::Corrupt(corruption)) => return Some(*corruption),
            // The simulator detects a failed disk itself.
            Err(_) => return None,
        }
    }
}

impl PartitionHost for SteppedShard {
    fn create(&self, logs: Vec<HostedLog>) -> HostFuture<'_, Vec<Result<(), HostError>>> {
        {
            let mut state = self.state.lock();
            let (born, known) = (state.version + 1, state.core.partitions().collect::<Vec<_>>());
            let new = logs.iter().map(|log| log.partition).filter(|tp| !known.contains(tp));
            state.created_versions.extend(new.map(|tp| (tp, born)));
        }
        let new = |log: HostedLog| NewLog { partition: log.partition, config: log.config.into() };
        let logs = logs.into_iter().map(new).collect();
        Box::pin(async move { self.change(Command::Create { logs, answer: Token::Host }) })
    }

    fn delete(
        &self,
        partitions: Vec<TopicIdPartition>,
    ) -> HostFuture<'_, Vec<Result<(), HostError>>> {
        Box::pin(async move { self.change(Command::Delete { partitions, answer: Token::Host }) })
    }

    fn set_aside(
        &self,
        partitions: Vec<TopicIdPartition>,
    ) -> HostFuture<'_, Vec<Result<(), HostError>>> {
        Box::pin(async move { self.change(Command::SetAside { partitions, answer: Token::Host }) })
    }

    fn report_missing(
        &self,
        partitions: Vec<TopicIdPartition>,
    ) -> HostFuture<'_, Vec<Result<(), HostError>>> {
        Box::pin(
            async move { self.change(Command::ReportMissing { partitions, answer: Token::Host }) },
        )
    }

    fn report_complete(&self) -> HostFuture<'_, ()> {
        Box::pin(async move { self.command(Command::ReportComplete) })
    }

    fn set_config(
        &self,
        configs: Vec<(TopicIdPartition, LogConfig)>,
    ) -> HostFuture<'_, Vec<Result<(), HostError>>> {
        let configs = configs.into_iter().map(|(name, config)| (name, config.into())).collect();
        Box::pin(async move { self.change(Command::SetConfig { configs, answer: Token::Host }) })
    }

    fn set_roles(&self, roles: Vec<PartitionRole>) -> HostFuture<'_, Vec<Result<(), HostError>>> {
        Box::pin(async move {
            let names: Vec<_> = roles.iter().map(|role| role.partition).collect();
            let changed = self.change(Command::SetRoles { roles, answer: Token::Host });
            let mut state = self.state.lock();
            let role_views = names.iter().filter_map(|tp| Some((*tp, state.view(tp)?)));
            let role_views: Vec<_> = role_views.collect();
            state.role_views.extend(role_views);
            changed
        })
    }

    fn list(&self) -> Vec<TopicIdPartition> {
        self.state.lock().core.partitions().collect()
    }
}
