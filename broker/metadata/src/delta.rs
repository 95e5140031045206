//! What a batch of metadata records changed, for the subscribers of the image.

use std::collections::BTreeSet;
use std::sync::Arc;

use varve_protocol::vocabulary::{BrokerId, TopicId, TopicIdPartition};

use super::topic_image::TopicImage;

/// The differences between two images. What was created and removed within one batch is in
/// neither list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Delta {
    /// Brokers that registered, changed their state, or were removed.
    pub brokers: BTreeSet<BrokerId>,
    /// Those of them that have another rack now, were ejected, or have returned from an ejection.
    pub brokers_changed_for_leaders: BTreeSet<BrokerId>,
    /// Topics that exist now and did not before.
    pub topics_created: BTreeSet<TopicId>,
    /// Deleted topics, in their last state.
    pub topics_removed: Vec<Arc<TopicImage>>,
    /// Partitions that exist now and did not before, those of new topics too.
    pub partitions_created: BTreeSet<TopicIdPartition>,
    /// Partitions that existed and have another leader, other replicas or other in-sync replicas.
    pub partitions_changed: BTreeSet<TopicIdPartition>,
    /// Topics that existed and have other configuration values.
    pub topic_configs_changed: BTreeSet<TopicId>,
    /// Whether a broker's or the cluster's dynamic values changed, which are defaults of topics.
    pub broker_configs_changed: bool,
}

impl Delta {
    /// Whether nothing changed that a follower of the image could see.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
