//! The identity of a log.

use varve_protocol::vocabulary::TopicIdPartition;

/// Identifies one log of a partition, as opposed to earlier and later ones. The result of a job
/// applies only to the log that it was created for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogId {
    pub(crate) tp: TopicIdPartition,
    /// The log's generation when it was created or opened. A shard uses each generation once.
    pub(crate) first_generation: u32,
}
