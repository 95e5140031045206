//! Records about topics.

use std::sync::Arc;

use varve_protocol::codec::{NEVER, message};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::TopicId;

use super::kind::RecordKind;
use crate::delta::Delta;
use crate::image::{ApplyError, MetadataImage};

message! {
    #[derive(Eq)]
    pub struct TopicRecord, versions 0..=0, flexible NEVER {
        /// Its id, never used again.
        id: TopicId = TopicId::ZERO, 0..;
        /// Its name, valid by Kafka's rules.
        name: String = String::new(), 0..;
        /// Whether only brokers write to it.
        is_internal: bool = false, 0..;
    }
}

impl RecordKind for TopicRecord {
    const KIND: i16 = 3;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let Self { id, name, is_internal } = self;
        image.add_topic(*id, name, *is_internal)?;
        image.topics_created = image.topics_created.saturating_add(1);
        delta.topics_created.insert(*id);
        Ok(())
    }
}

message! {
    /// A topic is gone for good, with its partitions and its configuration.
    #[derive(Copy, Eq)]
    pub struct RemoveTopicRecord, versions 0..=0, flexible NEVER {
        id: TopicId = TopicId::ZERO, 0..;
    }
}

impl RecordKind for RemoveTopicRecord {
    const KIND: i16 = 6;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let Self { id: topic_id } = *self;
        let topic = image.remove_topic(topic_id);
        let topic = topic.ok_or(ApplyError::UnknownTopic { record: "remove topic", topic_id })?;
        let mut is_new = true;
        for partition in topic.topic_id_partitions() {
            is_new &= delta.partitions_created.remove(&partition);
            delta.partitions_changed.remove(&partition);
        }
        delta.topic_configs_changed.remove(&topic_id);
        if topic.deleted_by.is_none() {
            delta.on_topic_removed(Arc::clone(&topic));
        }
        delta.topics_dropped.extend((!is_new).then_some(topic));
        Ok(())
    }
}

message! {
    /// How many topics were ever created.
    #[derive(Copy, Eq)]
    pub struct TopicsCreatedRecord, versions 0..=0, flexible NEVER {
        count: u64 = 0, 0..;
    }
}

impl RecordKind for TopicsCreatedRecord {
    const KIND: i16 = 9;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        image.topics_created = image.topics_created.max(self.count);
        Ok(())
    }
}
