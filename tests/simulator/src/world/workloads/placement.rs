//! An operator drains brokers and changes replication factors, while the controller balances and
//! replaces brokers after short delays. After the faults, the cluster must become balanced, and then
//! stay still.

mod operator;

use varve_protocol::vocabulary::BrokerId;

#[derive(Debug, Default)]
pub(crate) struct Placement {
    /// The replicas that the operator has chosen for all partitions of the pinned topic.
    pinned_on: Vec<BrokerId>,
    /// When the cluster was first found balanced, and the number of moves until then.
    balanced: Option<(u64, u64)>,
    /// The numbers of replicas of the topic, of brokers that are not drained, and of pinned partitions.
    requested: (Option<usize>, usize, usize),
    /// The replicas that the internal topics lacked at the last check.
    lacking_count: usize,
}
