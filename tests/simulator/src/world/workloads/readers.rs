//! Readers that ask any broker, even one that was deposed. At the end, they read everything.

mod requests;

use std::collections::BTreeMap;

use varve_protocol::vocabulary::TopicIdPartition;

#[derive(Debug, Default)]
pub(crate) struct Readers {
    positions: BTreeMap<TopicIdPartition, i64>,
    /// The committed ends that the last pass must reach. Empty before it.
    ends: BTreeMap<TopicIdPartition, i64>,
}
