//! One replica of a partition in any role.
//!
//! ```text
//!             on_assignment (another leader epoch)
//!   ┌───────────────────────┬────────────────────────┐
//!   ▼                       ▼                        ▼
//! Offline ◄────────────► Follower ◄──────────────► Leader
//! ```
//! The log's positions are kept when the role changes. The progress of other replicas, and whether
//! this log was confirmed by the leader, belong to one leader epoch.

use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, MonotonicMs, Offset};

use crate::assignment::Assignment;
use crate::follower::FollowerReplica;
use crate::leader::{Durability, Effect, LeaderOptions, LeaderReplica};
use crate::positions::Positions;

/// Settings that do not depend on the partition's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaSettings {
    pub broker: BrokerId,
    /// When records count as durable.
    pub durability: Durability,
    /// A follower that has not been caught up for this long leaves the ISR
    /// (`replica.lag.time.max.ms`).
    pub lag_ms_max: i64,
}

#[derive(Debug)]
pub struct Replica {
    settings: ReplicaSettings,
    /// Of the last assignment; −1 before the first.
    leader_epoch: LeaderEpoch,
    /// Of the last assignment; −1 before the first.
    partition_epoch: i32,
    role: Role,
}

/// The role of a replica.
#[derive(Debug)]
pub enum Role {
    /// It leads the partition.
    Leader(Box<LeaderReplica>),
    /// It follows the leader.
    Follower(FollowerReplica),
    /// There is no known leader. The log stays as it is.
    Offline(Positions),
}

/// The effect of new partition metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleChange {
    /// None: it is older than the known one.
    Stale,
    /// The role and its epoch stay. Replicas, ISR or settings may have changed.
    Unchanged,
    /// This replica leads in a new epoch. The owner records the epoch in its log.
    BecameLeader,
    /// This replica follows a leader.
    BecameFollower,
    /// There is no leader.
    NoLeader,
}

impl Replica {
    /// A replica whose log was recovered or created, before there is metadata.
    ///
    /// # Panics
    /// If the positions are not in order.
    #[must_use]
    pub fn new(settings: ReplicaSettings, positions: Positions) -> Self {
        positions.check();
        Self {
            settings,
            leader_epoch: LeaderEpoch(-1),
            partition_epoch: -1,
            role: Role::Offline(positions),
        }
    }

    #[must_use]
    pub fn role(&self) -> &Role {
        &self.role
    }

    /// The leader state, if it leads.
    pub fn leader_mut(&mut self) -> Option<&mut LeaderReplica> {
        match &mut self.role {
            Role::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    /// The follower state, if it follows.
    pub fn follower_mut(&mut self) -> Option<&mut FollowerReplica> {
        match &mut self.role {
            Role::Follower(follower) => Some(follower),
            _ => None,
        }
    }

    /// The epoch of the last known leader.
    #[must_use]
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    /// The partition epoch of the last metadata.
    #[must_use]
    pub fn partition_epoch(&self) -> i32 {
        self.partition_epoch
    }

    /// The positions of the log.
    #[must_use]
    pub fn positions(&self) -> &Positions {
        match &self.role {
            Role::Leader(leader) => leader.positions(),
            Role::Follower(follower) => follower.positions(),
            Role::Offline(positions) => positions,
        }
    }

    /// Applies new partition metadata. If it names this broker as the leader but not as in sync, it
    /// is invalid, and the partition has no leader here.
    pub fn on_assignment(&mut self, assignment: Assignment, now: MonotonicMs) -> RoleChange {
        let epoch = assignment.leader_epoch;
        let partition_epoch = assignment.partition_epoch;
        if partition_epoch < self.partition_epoch || epoch < self.leader_epoch {
            return RoleChange::Stale;
        }
        let broker = self.settings.broker;
        let is_same_epoch = epoch == self.leader_epoch;
        self.leader_epoch = epoch;
        self.partition_epoch = partition_epoch;
        let may_lead =
            assignment.isr.contains(&broker) && assignment.replicas.contains_key(&broker);
        match (assignment.leader, &mut self.role) {
            (Some(id), Role::Leader(leader)) if id == broker && is_same_epoch && may_lead => {
                leader.on_assignment(assignment, now);
                RoleChange::Unchanged
            }
            (Some(id), Role::Follower(follower)) if id == follower.leader() && is_same_epoch => {
                RoleChange::Unchanged
            }
            (None, Role::Offline(_)) => RoleChange::Unchanged,
            (Some(id), _) if id == broker && may_lead => {
                let options = LeaderOptions {
                    broker,
                    assignment,
                    durability: self.settings.durability,
                    lag_ms_max: self.settings.lag_ms_max,
                };
                let leader = LeaderReplica::new(options, self.synced_positions(), now);
                self.role = Role::Leader(Box::new(leader));
                RoleChange::BecameLeader
            }
            (Some(id), _) if id != broker => {
                let positions = self.synced_positions();
                self.role = Role::Follower(FollowerReplica::new(id, epoch, positions));
                RoleChange::BecameFollower
            }
            (None | Some(_), _) => {
                self.role = Role::Offline(self.synced_positions());
                RoleChange::NoLeader
            }
        }
    }

    pub fn poll_effect(&mut self) -> Option<Effect> {
        match &mut self.role {
            Role::Leader(leader) => leader.poll_effect(),
            Role::Follower(follower) => {
                follower.poll_high_watermark().map(Effect::AdvanceHighWatermark)
            }
            Role::Offline(_) => None,
        }
    }

    /// The log is on stable storage up to this offset.
    ///
    /// # Panics
    /// If the offset is past the log end.
    pub fn on_durable(&mut self, durable_end: Offset) {
        match &mut self.role {
            Role::Leader(leader) => leader.on_durable(durable_end),
            Role::Follower(follower) => follower.on_durable(durable_end),
            Role::Offline(positions) => {
                assert!(durable_end <= positions.log_end, "what is durable was appended before");
                positions.durable_end = positions.durable_end.max(durable_end);
            }
        }
    }

    /// The log start has moved. A start above the known high watermark comes from a leader, so
    /// records below it are committed.
    ///
    /// # Panics
    /// If the start is past the durable end.
    pub fn on_log_start(&mut self, log_start: Offset) {
        let log_start = log_start.max(self.positions().log_start);
        match &mut self.role {
            Role::Leader(leader) => leader.on_log_start(log_start),
            Role::Follower(follower) => follower.on_log_start(log_start),
            Role::Offline(positions) => {
                positions.set_log_start(log_start);
                positions.high_watermark = positions.high_watermark.max(log_start);
                positions.check();
            }
        }
    }

    /// Recalculates the last stable offset. `first_unstable` is the first offset of the oldest
    /// transaction that has no marker below the current high watermark. The owner calls this
    /// whenever the high watermark has moved. Until then the last stable offset stays where it is,
    /// because appends cannot lower it.
    pub fn on_first_unstable(&mut self, first_unstable: Option<Offset>) {
        match &mut self.role {
            Role::Leader(leader) => leader.on_first_unstable(first_unstable),
            Role::Follower(follower) => follower.on_first_unstable(first_unstable),
            Role::Offline(positions) => positions.set_first_unstable(first_unstable),
        }
    }

    /// The topic's settings have changed.
    pub fn on_durability(&mut self, durability: Durability) {
        self.settings.durability = durability;
        if let Role::Leader(leader) = &mut self.role {
            leader.on_durability(durability);
        }
    }

    /// Advances the clock.
    pub fn on_tick(&mut self, now: MonotonicMs) {
        if let Role::Leader(leader) = &mut self.role {
            leader.on_tick(now);
        }
    }

    /// The positions for the next role. Records that are only in the page cache do not count as
    /// durable any more.
    fn synced_positions(&self) -> Positions {
        let mut positions = *self.positions();
        if let Role::Leader(leader) = &self.role {
            positions.durable_end = leader.synced_end().max(positions.high_watermark);
        }
        positions
    }
}

#[cfg(test)]
mod tests;
