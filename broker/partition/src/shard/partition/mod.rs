//! One partition in its shard: the replica, and the state of its producers' requests.

mod rejections;
mod waiting;

use varve_protocol::vocabulary::Offset;
use varve_replication::Replica;

pub(crate) use rejections::{RejectedBatch, Rejections, is_retriable, rejection_budget};
pub(crate) use waiting::{Waiting, WaitingAppend};

/// A partition that has a replica on this broker.
#[derive(Debug)]
pub(crate) struct Partition {
    pub(crate) replica: Replica,
    pub(crate) waiting: Waiting,
    pub(crate) rejections: Rejections,
    /// The end of the records that this process has acknowledged with `acks=1`. 0 once they are committed.
    pub(crate) acknowledged_end: Offset,
}
