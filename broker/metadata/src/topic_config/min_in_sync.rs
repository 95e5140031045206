//! How many replicas must be in sync for a write with `acks=all`.
//!
//! The controller, the leaders and DescribeConfigs all use this rule.

/// The name of the key, for topics and for the cluster.
pub const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";

/// The `min.insync.replicas` and `min.insync.domains` of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MinInSync {
    /// `None` if neither the topic nor the cluster sets it.
    pub(super) replicas: Option<usize>,
    pub(super) domains: usize,
}

impl MinInSync {
    /// The minimum number of in-sync replicas of a partition with this
    /// [replication factor](crate::PartitionImage::replication_factor).
    ///
    /// Unless it is set, a record needs two copies wherever one more replica can then still fail.
    #[must_use]
    pub fn replicas(self, replication_factor: usize) -> usize {
        self.replicas.unwrap_or(Self::default_replicas(replication_factor))
    }

    /// The minimum number of failure domains with an in-sync replica.
    #[must_use]
    pub fn domains(self) -> usize {
        self.domains
    }

    pub(super) fn default_replicas(replication_factor: usize) -> usize {
        if replication_factor >= 3 { 2 } else { 1 }
    }
}
