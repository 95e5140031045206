//! Records about partitions.

use varve_protocol::codec::{NEVER, message};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{
    BrokerId, LeaderEpoch, PartitionIndex, TopicId, TopicIdPartition,
};
use varve_replication::Recovery;

use super::kind::RecordKind;
use crate::delta::Delta;
use crate::image::{ApplyError, MetadataImage};
use crate::topic_image::PartitionImage;

message! {
    #[derive(Eq)]
    pub struct PartitionRecord, versions 0..=0, flexible NEVER {
        topic_id: TopicId = TopicId::ZERO, 0..;
        /// Its number, the next one of the topic.
        partition: PartitionIndex = PartitionIndex(0), 0..;
        /// The replicas; the first one is the preferred leader.
        replicas: Vec<BrokerId> = Vec::new(), 0..;
        /// The replicas in sync.
        isr: Vec<BrokerId> = Vec::new(), 0..;
        /// The leader; none while no eligible replica is alive.
        leader: Option<BrokerId> = None, 0..;
        leader_epoch: LeaderEpoch = LeaderEpoch(0), 0..;
        /// Grows with every change of this partition.
        partition_epoch: i32 = 0, 0..;
        /// Replicas that are out of sync and still hold all that is committed (KIP-966).
        elr: Vec<BrokerId> = Vec::new(), 0..;
        /// Those of `replicas` that a reassignment is adding.
        adding: Vec<BrokerId> = Vec::new(), 0..;
        /// Those of `replicas` that a reassignment will remove.
        removing: Vec<BrokerId> = Vec::new(), 0..;
        /// The last election of a leader that may lack committed records; only in snapshots.
        recovery: Option<Recovery> = None, 0..;
        /// Whether a user has chosen the replicas.
        is_pinned: bool = false, 0..;
        /// See [`PartitionImage::chosen_replicas`].
        chosen_replicas: Vec<BrokerId> = Vec::new(), 0..;
        /// See [`PartitionImage::is_handover_due`].
        is_handover_due: bool = false, 0..;
    }
}

impl RecordKind for PartitionRecord {
    const KIND: i16 = 4;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let name = TopicIdPartition { topic_id: self.topic_id, partition: self.partition };
        let topic = image.topic_mut(self.topic_id, "partition")?;
        let partition_count = topic.partitions.len();
        if self.partition != PartitionIndex(topic.partition_count()) {
            return Err(ApplyError::PartitionOutOfOrder { found: name, partition_count });
        }
        topic.partitions.push(PartitionImage {
            replicas: self.replicas.clone(),
            isr: self.isr.clone(),
            leader: self.leader,
            leader_epoch: self.leader_epoch,
            partition_epoch: self.partition_epoch,
            elr: self.elr.clone(),
            adding: self.adding.clone(),
            removing: self.removing.clone(),
            recovery: self.recovery,
            is_pinned: self.is_pinned,
            chosen_replicas: self.chosen_replicas.clone(),
            is_handover_due: self.is_handover_due,
            remote: Default::default(),
            trims: Vec::new(),
            mirror: None,
        });
        image.partition_count += 1;
        delta.partitions_created.insert(name);
        Ok(())
    }
}

message! {
    /// A partition has changed. Fields that are `None` stay the same.
    #[derive(Eq)]
    pub struct PartitionChangeRecord, versions 0..=0, flexible NEVER {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: PartitionIndex = PartitionIndex(0), 0..;
        /// The new leader, which also starts a new leader epoch; `Some(None)` for no leader.
        leader: Option<Option<BrokerId>> = None, 0..;
        /// The new in-sync replicas.
        isr: Option<Vec<BrokerId>> = None, 0..;
        replicas: Option<Vec<BrokerId>> = None, 0..;
        /// The new eligible leader replicas.
        elr: Option<Vec<BrokerId>> = None, 0..;
        /// The replicas that a reassignment is adding.
        adding: Option<Vec<BrokerId>> = None, 0..;
        /// The replicas that a reassignment will remove.
        removing: Option<Vec<BrokerId>> = None, 0..;
        /// The last election of a leader that may lack committed records.
        recovery: Option<Recovery> = None, 0..;
        /// Whether a user has chosen the replicas.
        is_pinned: Option<bool> = None, 0..;
        /// See [`PartitionImage::chosen_replicas`].
        chosen_replicas: Option<Vec<BrokerId>> = None, 0..;
        /// See [`PartitionImage::is_handover_due`].
        is_handover_due: Option<bool> = None, 0..;
    }
}

impl PartitionChangeRecord {
    /// A record that changes nothing yet.
    #[must_use]
    pub fn new(topic_id: TopicId, partition: PartitionIndex) -> Self {
        Self { topic_id, partition, ..Self::default() }
    }

    /// Whether it changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::new(self.topic_id, self.partition)
    }
}

impl RecordKind for PartitionChangeRecord {
    const KIND: i16 = 5;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let name = TopicIdPartition { topic_id: self.topic_id, partition: self.partition };
        let topic = image.topic_mut(self.topic_id, "partition change")?;
        let index = usize::try_from(self.partition.0).ok();
        let Some(partition) = index.and_then(|index| topic.partitions.get_mut(index)) else {
            return Err(ApplyError::UnknownPartition(name));
        };
        if let Some(leader) = self.leader {
            partition.leader = leader;
            partition.leader_epoch = LeaderEpoch(partition.leader_epoch.0.saturating_add(1));
        }
        for (known, new) in [
            (&mut partition.replicas, &self.replicas),
            (&mut partition.isr, &self.isr),
            (&mut partition.elr, &self.elr),
            (&mut partition.adding, &self.adding),
            (&mut partition.removing, &self.removing),
            (&mut partition.chosen_replicas, &self.chosen_replicas),
        ] {
            if let Some(new) = new {
                known.clone_from(new);
            }
        }
        partition.recovery = self.recovery.or(partition.recovery);
        partition.is_pinned = self.is_pinned.unwrap_or(partition.is_pinned);
        partition.is_handover_due = self.is_handover_due.unwrap_or(partition.is_handover_due);
        partition.partition_epoch = partition.partition_epoch.saturating_add(1);
        delta.on_partition_changed(name);
        Ok(())
    }
}
