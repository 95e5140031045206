//! Shows the replicas of a shard to a simulator, which checks its invariants after each step.

use std::fmt::Debug;

use varve_protocol::vocabulary::TopicIdPartition;
use varve_replication::Replica;
use varve_storage::{AnyDisk, Doubt, LogReader, RecoveryReport};

use super::core::ShardCore;
use super::message::Responder;

/// Is called on the threads of the shards.
pub trait ShardObserver: Debug + Send + Sync {
    fn on_recovered(&self, report: &RecoveryReport);

    /// Replicas may have changed, and the shard now lets other tasks run.
    fn on_step(&self, shard: usize, replicas: Replicas<'_>);

    /// Called before and after these partitions receive their roles, and before they are deleted.
    /// Both hide what happened earlier in the same step.
    fn on_roles(&self, shard: usize, replicas: Replicas<'_>, partitions: &[TopicIdPartition]);
}

#[derive(Clone, Copy, Debug)]
pub struct Replicas<'a>(pub(super) &'a ShardCore<AnyDisk, Responder>);

impl<'a> Replicas<'a> {
    pub fn partitions(self) -> impl Iterator<Item = TopicIdPartition> + 'a {
        self.0.partitions()
    }

    #[must_use]
    pub fn get(self, partition: &TopicIdPartition) -> Option<(&'a Replica, LogReader<AnyDisk>)> {
        self.0.replica(partition).zip(self.0.reader(partition))
    }

    /// Why the log may lack records that the replica has confirmed.
    #[must_use]
    pub fn doubt(self, partition: &TopicIdPartition) -> Option<Doubt> {
        self.0.doubt(partition)
    }
}
