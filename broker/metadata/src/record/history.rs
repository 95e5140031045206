//! Records about the operations that can be undone.

use varve_protocol::codec::{NEVER, message};
use varve_protocol::history::{AdminOperation, OperationId, RetentionLimits, Trim};
use varve_protocol::messages::describe_events::AdminEvent;
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{PartitionIndex, TopicId, TopicIdPartition};

use super::kind::RecordKind;
use crate::delta::Delta;
use crate::erasure::Erasure;
use crate::history::FormerRetention;
use crate::image::{ApplyError, MetadataImage};

message! {
    /// A topic was deleted, and is kept for an undo.
    #[derive(Copy, Eq)]
    pub struct HideTopicRecord, versions 0..=0, flexible NEVER {
        id: TopicId = TopicId::ZERO, 0..;
        operation: OperationId = OperationId(0), 0..;
    }

    /// A deleted topic has returned.
    #[derive(Eq)]
    pub struct RestoreTopicRecord, versions 0..=0, flexible NEVER {
        id: TopicId = TopicId::ZERO, 0..;
        name: String = String::new(), 0..;
    }

    /// Replaces what an operation hides of a partition.
    #[derive(Copy, Eq)]
    pub struct TrimRecord, versions 0..=0, flexible NEVER {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: PartitionIndex = PartitionIndex(0), 0..;
        trim: Trim = Trim::default(), 0..;
    }

    /// An operation has shortened the retention of a topic.
    #[derive(Copy, Eq)]
    pub struct FormerRetentionRecord, versions 0..=0, flexible NEVER {
        topic_id: TopicId = TopicId::ZERO, 0..;
        operation: OperationId = OperationId(0), 0..;
        /// Those before the operation.
        limits: RetentionLimits = RetentionLimits::default(), 0..;
    }

    /// A topic loses the trims and the former retention of an operation.
    #[derive(Copy, Eq)]
    pub struct ReleaseRecord, versions 0..=0, flexible NEVER {
        topic_id: TopicId = TopicId::ZERO, 0..;
        operation: OperationId = OperationId(0), 0..;
    }

    /// Removes operations from the history, and raises its counters. Topics keep nothing for them.
    #[derive(Eq)]
    pub struct HistoryRecord, versions 0..=0, flexible NEVER {
        removed: Vec<OperationId> = Vec::new(), 0..;
        /// Only in snapshots: the highest ID that an operation has had.
        last_id: OperationId = OperationId(0), 0..;
        /// Only in snapshots: the last operation before a grant that the history lacks.
        unlisted_grants_after: OperationId = OperationId(0), 0..;
    }
}

/// Adds an operation, or replaces the one with its ID.
impl RecordKind for AdminOperation {
    const KIND: i16 = 40;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        image.history.insert(self.clone());
        Ok(())
    }
}

impl RecordKind for AdminEvent {
    const KIND: i16 = 52;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::ADMIN_EVENTS];

    fn apply(&self, _: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        Ok(())
    }
}

impl RecordKind for HideTopicRecord {
    const KIND: i16 = 41;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let topic = image.hide_topic(self.id, self.operation)?;
        delta.on_topic_removed(topic);
        Ok(())
    }
}

impl RecordKind for RestoreTopicRecord {
    const KIND: i16 = 42;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        image.restore_topic(self.id, &self.name)?;
        // Groups match their regular expressions again when this rises.
        image.topics_created = image.topics_created.saturating_add(1);
        delta.topics_created.insert(self.id);
        delta.topic_configs_changed.insert(self.id);
        Ok(())
    }
}

impl RecordKind for TrimRecord {
    const KIND: i16 = 43;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let name = TopicIdPartition { topic_id: self.topic_id, partition: self.partition };
        let topic = image.topic_mut(self.topic_id, "trim")?;
        let index = usize::try_from(self.partition.0).ok();
        let partition = index.and_then(|index| topic.partitions.get_mut(index));
        let trims = &mut partition.ok_or(ApplyError::UnknownPartition(name))?.trims;
        match trims.binary_search_by_key(&self.trim.operation, |trim| trim.operation) {
            Ok(index) => trims[index] = self.trim,
            Err(index) => trims.insert(index, self.trim),
        }
        delta.on_partition_changed(name);
        Ok(())
    }
}

impl RecordKind for FormerRetentionRecord {
    const KIND: i16 = 44;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let Self { topic_id, operation, limits } = *self;
        let topic = image.topic_mut(topic_id, "former retention")?;
        topic.former_retentions.push(FormerRetention { operation, limits });
        delta.topic_configs_changed.insert(topic_id);
        Ok(())
    }
}

impl RecordKind for ReleaseRecord {
    const KIND: i16 = 45;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let Self { topic_id, operation } = *self;
        let topic = image.topic_mut(topic_id, "release")?;
        if topic.former_retention(operation).is_some() {
            topic.former_retentions.retain(|former| former.operation != operation);
            delta.topic_configs_changed.insert(topic_id);
        }
        let names: Vec<_> = topic.topic_id_partitions().collect();
        for (index, name) in names.into_iter().enumerate() {
            // Only a partition that changes is copied.
            if topic.partitions.get(index).and_then(|known| known.trim(operation)).is_some()
                && let Some(partition) = topic.partitions.get_mut(index)
            {
                partition.trims.retain(|trim| trim.operation != operation);
                delta.on_partition_changed(name);
            }
        }
        Ok(())
    }
}

impl RecordKind for HistoryRecord {
    const KIND: i16 = 46;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        let history = &mut image.history;
        self.removed.iter().for_each(|id| history.remove(*id));
        history.last_id = history.last_id.max(self.last_id);
        history.unlisted_grants_after =
            history.unlisted_grants_after.max(self.unlisted_grants_after);
        Ok(())
    }
}

/// Replaces the erasure of its topic.
impl RecordKind for Erasure {
    const KIND: i16 = 47;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        let erasures = &mut image.history.erasures;
        match self.is_complete {
            true => erasures.remove(&self.topic_id),
            false => erasures.insert(self.topic_id, self.clone()),
        };
        Ok(())
    }
}
