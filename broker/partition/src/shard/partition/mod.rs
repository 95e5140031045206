//! The state of one partition in its shard: this broker's replica, and the appends that wait for
//! the high watermark.
//!
//! The storage of the shard owns the log. This module decides when an appended batch is
//! acknowledged. The steps are the same for any number of replicas: appended → durable → high
//! watermark → response.

mod candidacy;
mod rejections;
mod repair;
mod waiting;

use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, MonotonicMs, Offset, Tiering};
use varve_replication::{
    AckRule, Assignment, Durability, Effect, FollowerReplica, LeaderReplica, Positions, Replica,
    ReplicaSettings, Role, RoleChange,
};
use varve_storage::config::LogConfig;

use crate::shard::{PartitionRole, ReplicaRole, RoleView};

pub(crate) use candidacy::{Candidacy, StoredLog};
pub(crate) use rejections::Rejections;
pub(crate) use rejections::is_retriable;
pub(crate) use repair::{CopyRequest, Repair};
pub(crate) use waiting::{Waiting, WaitingAppend};

/// A partition that has a replica on this broker.
#[derive(Debug)]
pub struct Partition {
    replica: Replica,
    pub(crate) waiting: Waiting,
    pub(crate) rejections: Rejections,
    pub(crate) candidacy: Candidacy,
    pub(crate) tiering: Tiering,
    /// Present while the log has an unreadable range.
    pub(crate) repair: Option<Repair>,
    /// The leader in the latest metadata.
    leader: Option<BrokerId>,
    /// The ISR in the latest metadata or in the controller's latest response.
    isr: Vec<BrokerId>,
    /// All replicas in the latest metadata.
    replicas: Vec<BrokerId>,
    /// The pointer in the latest metadata.
    remote: RemoteLog,
}

/// The offsets of a log when its partition is created.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecoveredLog {
    pub(crate) log_start: Offset,
    /// The last known high watermark. `Partition::new` limits it to the durable end.
    pub(crate) high_watermark: Offset,
    pub(crate) durable_end: Offset,
    pub(crate) log_end: Offset,
    /// The highest leader epoch that the log knows; -1 if there is none.
    pub(crate) newest_epoch: LeaderEpoch,
}

impl Partition {
    /// Creates the state for a log. The partition neither leads nor follows until the metadata
    /// assigns a role. `config` is `None` until the settings of the log are known. If the log has
    /// open transactions, call [`Self::on_first_unstable`] next.
    pub(crate) fn new(
        broker: BrokerId,
        lag_ms_max: i64,
        config: Option<&LogConfig>,
        log: RecoveredLog,
    ) -> Self {
        let high_watermark = log.high_watermark.min(log.durable_end).max(log.log_start);
        let positions = Positions {
            log_start: log.log_start,
            last_stable: high_watermark,
            high_watermark,
            durable_end: log.durable_end.max(high_watermark),
            log_end: log.log_end,
        };
        let durability = config.map_or(Durability::Disk, durability_of);
        let settings = ReplicaSettings { broker, durability, lag_ms_max };
        Self {
            replica: Replica::new(settings, positions),
            waiting: Waiting::default(),
            rejections: Rejections::default(),
            candidacy: Candidacy::new(broker, log.newest_epoch),
            tiering: Tiering::Off,
            repair: None,
            leader: None,
            isr: Vec::new(),
            replicas: Vec::new(),
            remote: RemoteLog::default(),
        }
    }

    /// Applies the role that the metadata assigns.
    pub(crate) fn on_role(&mut self, role: PartitionRole, now: MonotonicMs) -> RoleChange {
        let leader = role.leader;
        let isr = role.isr.clone();
        let remote = role.remote;
        let replicas = role.replicas.iter().map(|replica| replica.id).collect();
        let candidacy = self.candidacy.with_role(&role, now);
        let change = self.replica.on_assignment(assignment(role), now);
        if change != RoleChange::Stale {
            self.leader = leader;
            self.isr = isr;
            self.replicas = replicas;
            self.candidacy = candidacy;
            self.remote = remote;
            if let Some(leader) = self.leader_mut() {
                leader.on_remote_start(remote.served().has_records().then_some(remote.log_start));
            }
        }
        change
    }

    /// The role to publish.
    pub fn view(&self) -> RoleView {
        let (name, epoch_start) = match self.replica.role() {
            Role::Leader(leader) => (ReplicaRole::Leader, leader.epoch_start()),
            Role::Follower(_) => (ReplicaRole::Follower, Offset(0)),
            Role::Offline(_) => (ReplicaRole::Offline, Offset(0)),
        };
        RoleView {
            name,
            leader: self.leader,
            leader_epoch: self.replica.leader_epoch(),
            partition_epoch: self.replica.partition_epoch(),
            isr: self.isr.clone(),
            epoch_start,
            may_be_replaced: self.leader().is_some_and(LeaderReplica::may_be_replaced),
            pointer: self.remote,
        }
    }

    pub(crate) fn remote(&self) -> &RemoteLog {
        &self.remote
    }

    /// The start of the leader, if this follower has to move to it. While the bucket has records, that start is only
    /// the leader's local one, and the pointer has the real one.
    pub(crate) fn pending_log_start(&self) -> Option<Offset> {
        self.follower()?.pending_log_start().filter(|_| !self.remote.served().has_records())
    }

    pub fn positions(&self) -> &Positions {
        self.replica.positions()
    }

    pub(crate) fn high_watermark(&self) -> Offset {
        self.positions().high_watermark
    }

    pub fn leader(&self) -> Option<&LeaderReplica> {
        match self.replica.role() {
            Role::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    pub(crate) fn leader_mut(&mut self) -> Option<&mut LeaderReplica> {
        self.replica.leader_mut()
    }

    pub fn follower(&self) -> Option<&FollowerReplica> {
        match self.replica.role() {
            Role::Follower(follower) => Some(follower),
            _ => None,
        }
    }

    pub(crate) fn follower_mut(&mut self) -> Option<&mut FollowerReplica> {
        self.replica.follower_mut()
    }

    /// Whether a broker is in the committed ISR.
    pub(crate) fn is_in_sync(&self, broker: BrokerId) -> bool {
        self.isr.contains(&broker)
    }

    /// Whether the partition has other replicas.
    pub(crate) fn has_followers(&self) -> bool {
        self.replicas.len() > 1
    }

    /// All replicas, including this one.
    pub(crate) fn replicas(&self) -> &[BrokerId] {
        &self.replicas
    }

    /// Applies an ISR that the controller committed. Returns whether it was accepted; an outdated
    /// one is not.
    pub(crate) fn on_isr_committed(&mut self, isr: Vec<BrokerId>, partition_epoch: i32) -> bool {
        let Some(leader) = self.replica.leader_mut() else { return false };
        let committed = leader.on_isr_committed(isr.iter().copied().collect(), partition_epoch);
        if committed.is_ok() {
            self.isr = isr;
        }
        committed.is_ok()
    }

    pub(crate) fn on_durable(&mut self, durable_end: Offset) {
        self.replica.on_durable(durable_end);
    }

    /// See [`Replica::on_first_unstable`].
    pub(crate) fn on_first_unstable(&mut self, first_unstable: Option<Offset>) {
        self.replica.on_first_unstable(first_unstable);
    }

    pub(crate) fn on_log_start(&mut self, log_start: Offset) {
        self.replica.on_log_start(log_start);
    }

    pub(crate) fn on_config(&mut self, config: &LogConfig) {
        self.replica.on_durability(durability_of(config));
    }

    /// Advances the clock. Returns whether this broker leads the partition and has effects to
    /// perform.
    pub(crate) fn on_tick(&mut self, now: MonotonicMs) -> bool {
        self.replica.on_tick(now);
        self.replica.leader_mut().is_some_and(|leader| leader.has_effects())
    }

    /// Whether the periodic checks of the shard have nothing to do, however much time passes, until
    /// the partition changes. `broker` is this broker.
    pub(crate) fn is_settled(&self, broker: BrokerId) -> bool {
        let is_replica_settled = match self.replica.role() {
            Role::Leader(leader) => leader.is_settled(),
            Role::Follower(_) => self.pending_log_start().is_none() && self.is_in_sync(broker),
            Role::Offline(_) => true,
        };
        is_replica_settled && self.repair.is_none() && !self.candidacy.is_election_due()
    }

    /// What this replica fetches instead of its log end, during a repair.
    pub(crate) fn copy_request(&self) -> Option<CopyRequest> {
        self.repair.as_ref()?.request()
    }

    /// Whether this replica may fetch from another one.
    pub(crate) fn is_fetching(&self) -> bool {
        self.follower().is_some() || self.copy_request().is_some()
    }

    /// Returns the next action that the replica requests.
    pub(crate) fn poll_effect(&mut self) -> Option<Effect> {
        self.replica.poll_effect()
    }
}

fn durability_of(config: &LogConfig) -> Durability {
    if config.write_caching { Durability::PageCache } else { Durability::Disk }
}

fn assignment(role: PartitionRole) -> Assignment {
    Assignment {
        leader: role.leader,
        leader_epoch: role.leader_epoch,
        partition_epoch: role.partition_epoch,
        replicas: role.replicas.into_iter().map(|replica| (replica.id, replica.rack)).collect(),
        isr: role.isr.into_iter().collect(),
        ejected: role.ejected.into_iter().collect(),
        is_handover_due: role.is_handover_due,
        rule: AckRule {
            replicas_min: role.min_insync_replicas,
            domains_min: role.min_insync_domains,
        },
    }
}
