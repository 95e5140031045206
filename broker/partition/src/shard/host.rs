//! The interface through which the metadata creates and deletes the logs of this broker.

use std::future::Future;
use std::pin::Pin;

use varve_metadata::topic_config::PartitionConfig;
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::vocabulary::TopicIdPartition;
use varve_replication::RemovalCause;

use crate::shard::PartitionRole;

/// A future that a [`PartitionHost`] returns.
pub type HostFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The result for each log of a call, in the order of the call.
pub type HostResults<'a> = HostFuture<'a, Vec<Result<(), HostError>>>;

/// A partition that this broker no longer replicates.
#[derive(Clone, Debug)]
pub struct RemovedReplica {
    pub partition: TopicIdPartition,
    pub cause: RemovalCause,
    /// The uploaded records, which the other replicas need not have.
    pub remote: RemoteLog,
}

impl RemovedReplica {
    #[cfg(test)]
    pub(crate) fn of_deleted_topic(partition: TopicIdPartition) -> Self {
        Self { partition, cause: RemovalCause::TopicDeleted, remote: RemoteLog::default() }
    }
}

/// The owner of the logs of this broker.
pub trait PartitionHost: Send + Sync + 'static {
    /// Creates logs. Returns one result per log, in order. An existing log gets the settings. On
    /// success the partition accepts reads and writes.
    fn create(&self, logs: Vec<HostedLog>) -> HostResults<'_>;

    /// Deletes logs. Sets aside those that may have the last copy of a record, and keeps them if that
    /// fails. A log that does not exist is no error.
    fn delete(&self, replicas: Vec<RemovedReplica>) -> HostResults<'_>;

    /// Reports logs that should exist at the start, but do not. They are in doubt once they are
    /// created.
    fn report_missing(&self, partitions: Vec<TopicIdPartition>) -> HostResults<'_>;

    /// Reports that every log of the metadata exists, for the first time since the start. Later
    /// logs are new, and cannot have lost records.
    fn report_complete(&self) -> HostFuture<'_, ()>;

    /// Changes the settings of logs.
    fn set_config(&self, configs: Vec<(TopicIdPartition, PartitionConfig)>) -> HostResults<'_>;

    /// Sets the roles of partitions with a replica on this broker: whether it leads, or which
    /// broker it follows. A role that is older than the current one is ignored.
    fn set_roles(&self, roles: Vec<PartitionRole>) -> HostResults<'_>;

    /// All logs that exist.
    fn list(&self) -> Vec<TopicIdPartition>;
}

/// A log that this broker is to hold.
#[derive(Debug, Clone, PartialEq)]
pub struct HostedLog {
    pub partition: TopicIdPartition,
    pub config: PartitionConfig,
}

/// Why a log could not be created, deleted or configured. The host has logged the details.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HostError(pub String);
