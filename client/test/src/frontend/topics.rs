//! Looks up the topics and partitions of requests.

use std::sync::Arc;

use varve_broker::coordinator::groups::CommitOffset;
use varve_broker::metadata::{MetadataImage, TopicImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{PartitionIndex, TopicId, TopicIdPartition};

/// A topic, by its id if the request names one.
pub(super) fn topic<'a>(
    image: &'a MetadataImage,
    name: &str,
    id: TopicId,
) -> Result<&'a Arc<TopicImage>, ErrorCode> {
    match id {
        TopicId::ZERO => image.topic(name).ok_or(ErrorCode::UnknownTopicOrPartition),
        id => image.topic_by_id(id).ok_or(ErrorCode::UnknownTopicId),
    }
}

/// A partition's name, if there is one.
pub(super) fn partition(topic: &TopicImage, index: i32) -> Result<TopicIdPartition, ErrorCode> {
    let partition = PartitionIndex(index);
    topic.partition(partition).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    Ok(TopicIdPartition { topic_id: topic.id, partition })
}

/// The offset that a group commits for a partition, if the partition exists.
pub(super) fn offset_to_commit(
    topic: Result<&Arc<TopicImage>, ErrorCode>,
    index: i32,
    (offset, leader_epoch): (i64, i32),
    metadata: Option<String>,
) -> Result<CommitOffset, ErrorCode> {
    let topic = topic?;
    let topic_id = partition(topic, index)?.topic_id;
    Ok(CommitOffset {
        topic: topic.name.to_string(),
        topic_id,
        partition: index,
        offset,
        leader_epoch,
        metadata: metadata.unwrap_or_default(),
    })
}
