//! The purges that are not complete. The image and the record have the same fields.
//!
//! ```text
//! each leader erases its log ─► a round: each broker erases its files ─► the bucket ─► complete
//!             ▲                                    │
//!             └─────────── a new leader ───────────┘
//! ```
//!
//! Replicas copy their logs from leaders. So a broker that has erased its files gets no erased record
//! back, if all leaders have erased their logs before the round.

use std::collections::BTreeSet;

use varve_protocol::codec::{NEVER, message};
use varve_protocol::history::PendingErasure;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset, TopicId, TopicIdPartition};

use crate::image::MetadataImage;
use crate::topic_config::{REMOTE_URL, StaticConfig};
use crate::topic_image::PartitionImage;

message! {
    /// The erasure of one topic: all of it if the topic is not stored, and otherwise its oldest records.
    #[derive(Eq)]
    pub struct Erasure, versions 0..=0, flexible NEVER {
        topic_id: TopicId = TopicId::ZERO, 0..;
        /// That of the topic at the time of the purge.
        name: String = String::new(), 0..;
        /// Whether it stands for all topics with this name that only backups have. Its topic ID is then unused.
        is_by_name: bool = false, 0..;
        /// A random number. A confirmation counts only for its round.
        round: u64 = 0, 0..;
        /// In the order of the partitions of a stored topic.
        prefixes: Vec<ErasedPrefix> = Vec::new(), 0..;
        /// Those that have not confirmed this round.
        brokers: Vec<BrokerId> = Vec::new(), 0..;
        /// Whether the controller has erased the objects since the last confirmation of a broker.
        is_bucket_erased: bool = false, 0..;
        /// Removes the erasure from the image.
        is_complete: bool = false, 0..;
    }

    /// The records of a partition below `end`.
    #[derive(Copy, Eq)]
    pub struct ErasedPrefix, versions 0..=0, flexible NEVER {
        /// Invariant: at most the `log_start` in the pointer of the partition.
        end: Offset = Offset(0), 0..;
        /// The last epoch whose leader has erased its log. The first such leader raises `end` to its
        /// log start, because retention moves that start without the controller.
        leader_epoch: LeaderEpoch = ErasedPrefix::NO_LEADER, 0..;
    }
}

impl ErasedPrefix {
    pub const NO_LEADER: LeaderEpoch = LeaderEpoch(-1);

    /// Whether the present leader of the partition still has to erase its log.
    #[must_use]
    pub fn waits_for_leader(self, partition: &PartitionImage) -> bool {
        self.leader_epoch == Self::NO_LEADER
            || (self.end > Offset(0) && self.leader_epoch != partition.leader_epoch)
    }
}

impl Erasure {
    /// The partitions of a stored topic, with what is erased of each.
    pub fn partitions<'a>(
        &'a self,
        image: &'a MetadataImage,
    ) -> impl Iterator<Item = (TopicIdPartition, &'a PartitionImage, ErasedPrefix)> {
        let topic = image.stored_topic(self.topic_id).into_iter();
        topic
            .flat_map(|topic| topic.topic_id_partitions().zip(&topic.partitions))
            .zip(&self.prefixes)
            .map(|((name, partition), prefix)| (name, partition, *prefix))
    }

    /// Whether all records of the topic are erased.
    #[must_use]
    pub fn is_whole(&self, image: &MetadataImage) -> bool {
        image.stored_topic(self.topic_id).is_none()
    }
}

impl MetadataImage {
    /// What these erasures wait for. They do not wait for a broker that has left the cluster.
    pub fn pending_erasure<'a>(
        &self,
        erasures: impl IntoIterator<Item = &'a Erasure>,
        fixed: &StaticConfig,
    ) -> PendingErasure {
        let layers = self.config_layers(None, fixed);
        let has_bucket = layers.broker_value(REMOTE_URL).is_some_and(|(url, _)| !url.is_empty());
        let mut brokers = BTreeSet::new();
        let mut waits_for_bucket = false;
        for erasure in erasures {
            brokers.extend(erasure.brokers.iter().copied());
            for (_, partition, prefix) in erasure.partitions(self) {
                if prefix.waits_for_leader(partition) {
                    let candidates = || partition.replicas.to_vec();
                    brokers.extend(partition.leader.map_or_else(candidates, |leader| vec![leader]));
                }
            }
            waits_for_bucket |= has_bucket && !erasure.is_bucket_erased;
        }
        let brokers = brokers.into_iter().filter(|id| self.broker(*id).is_some()).collect();
        PendingErasure { brokers, waits_for_bucket }
    }
}
