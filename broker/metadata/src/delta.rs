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
    /// Topics that clients see now and did not before: new ones, and deleted ones that have returned.
    pub topics_created: BTreeSet<TopicId>,
    /// Deleted topics, as clients saw them last. They may be kept for an undo, or have returned since.
    pub topics_removed: Vec<Arc<TopicImage>>,
    /// Topics that are no longer stored, in their last state.
    pub topics_dropped: Vec<Arc<TopicImage>>,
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

    pub(crate) fn on_topic_removed(&mut self, topic: Arc<TopicImage>) {
        if !self.topics_created.remove(&topic.id) {
            self.topics_removed.push(topic);
        }
    }

    pub(crate) fn on_partition_changed(&mut self, name: TopicIdPartition) {
        if !self.partitions_created.contains(&name) {
            self.partitions_changed.insert(name);
        }
    }
}
