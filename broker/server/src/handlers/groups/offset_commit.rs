//! OffsetCommit (API 8): commits a group's offsets. They are durable before the response is sent.

use std::sync::Arc;

use crate::handlers::record_offsets;
use varve_coordinator::groups::mirror_epoch;
use varve_coordinator::groups::{Commit, CommitOffset};
use varve_metadata::{MetadataImage, TopicImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::offset_commit::{
    ADMIN_GENERATION, OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitResponse,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use varve_protocol::vocabulary::{Offset, PartitionIndex, TopicId};

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// The first version with a separate error code for groups that do not exist.
const NOT_FOUND_VERSION_MIN: i16 = 9;

impl Handler for OffsetCommitRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let image = broker.metadata.committed();
        let metadata_bytes_max = broker.groups.offset_metadata_bytes_max();
        let (offsets, mut rejections) = split_rejected(&image, metadata_bytes_max, &self);
        let requested = commit_of(context, &self, offsets);
        let error = if requested.offsets.is_empty() {
            let checked =
                broker.groups.plan(&self.group_id, |core, _| Ok(core.lacks_member_of(&requested)));
            if checked.await == Ok(true) { ErrorCode::UnknownMemberId } else { ErrorCode::None }
        } else {
            context.remotely(commit(broker, context, requested)).await
        };
        // Kafka reports the partition first. But aiokafka then repeats the commit without end, instead
        // of joining again, until an empty group accepts its positions in a deleted topic.
        if error == ErrorCode::UnknownMemberId {
            for rejection in &mut rejections {
                rejection.take_if(|code| *code == ErrorCode::UnknownTopicOrPartition);
            }
        }
        context.note_error_or_none(error);
        context.note_codes(rejections.iter().flatten().map(|error| error.code()));
        // All offsets that were not rejected share the result of the commit.
        let mut rejections = rejections.into_iter();
        let mut respond = |partition: OffsetCommitRequestPartition| OffsetCommitResponsePartition {
            partition_index: partition.partition_index,
            error_code: rejections.next().flatten().unwrap_or(error).code(),
        };
        let mut topics = Vec::with_capacity(self.topics.len());
        for topic in self.topics {
            let partitions = topic.partitions.into_iter().map(&mut respond).collect();
            topics.push(OffsetCommitResponseTopic {
                name: topic.name,
                topic_id: topic.topic_id,
                partitions,
            });
        }
        OffsetCommitResponse { topics, ..Default::default() }
    }
}

/// Separates the offsets for the coordinator from those that are rejected. The errors have the
/// order of the request.
fn split_rejected(
    image: &MetadataImage,
    metadata_bytes_max: usize,
    request: &OffsetCommitRequest,
) -> (Vec<CommitOffset>, Vec<Option<ErrorCode>>) {
    let mut offsets = Vec::new();
    let mut rejections = Vec::new();
    for topic in &request.topics {
        let known = find_topic(image, &topic.name, topic.topic_id);
        for partition in &topic.partitions {
            match accept(known, partition, metadata_bytes_max) {
                Ok(topic) => {
                    rejections.push(None);
                    offsets.push(CommitOffset {
                        topic: topic.name.to_string(),
                        topic_id: topic.id,
                        partition: partition.partition_index,
                        offset: Offset(partition.committed_offset),
                        leader_epoch: partition.committed_leader_epoch,
                        metadata: partition.committed_metadata.clone().unwrap_or_default(),
                        mirror_epoch: mirror_epoch(topic, partition.partition_index),
                    });
                }
                Err(error) => rejections.push(Some(error)),
            }
        }
    }
    (offsets, rejections)
}

/// Finds the topic of a commit. A request has either its name or its ID, depending on its version.
pub(crate) fn find_topic<'a>(
    image: &'a MetadataImage,
    name: &str,
    id: TopicId,
) -> Result<&'a TopicImage, ErrorCode> {
    let topic = if id == TopicId::ZERO {
        image.topic(name).ok_or(ErrorCode::UnknownTopicOrPartition)?
    } else {
        image.topic_by_id(id).ok_or(ErrorCode::UnknownTopicId)?
    };
    Ok(&**topic)
}

fn accept<'a>(
    topic: Result<&'a TopicImage, ErrorCode>,
    partition: &OffsetCommitRequestPartition,
    metadata_bytes_max: usize,
) -> Result<&'a TopicImage, ErrorCode> {
    let topic = topic?;
    let index = PartitionIndex(partition.partition_index);
    topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let metadata = partition.committed_metadata.as_deref().unwrap_or_default();
    if metadata.len() > metadata_bytes_max {
        return Err(ErrorCode::OffsetMetadataTooLarge);
    }
    Ok(topic)
}

fn commit_of(
    context: &RequestContext,
    request: &OffsetCommitRequest,
    offsets: Vec<CommitOffset>,
) -> Commit {
    Commit {
        owner: context.gate.caller.owner(),
        group_id: request.group_id.clone(),
        member_id: request.member_id.clone(),
        instance_id: request.group_instance_id.clone(),
        generation: request.generation_id_or_member_epoch,
        offsets,
        retention_ms: (request.retention_time_ms >= 0).then_some(request.retention_time_ms),
        knows_member_epochs: context.api_version >= NOT_FOUND_VERSION_MIN,
    }
}

async fn commit(broker: &Arc<Broker>, context: &RequestContext, commit: Commit) -> ErrorCode {
    if let Err(error) = broker.groups.ensure().await {
        return error;
    }
    if commit.generation < 0 {
        // The IDs of Java's admin clients are `adminclient-N` by default.
        let is_admin =
            commit.generation == ADMIN_GENERATION || context.client_id.contains("adminclient");
        let recorded = record_offsets(broker, context, &commit.group_id, |core, _| {
            core.plan_commit(&commit, is_admin)
        });
        if let Err(error) = recorded.await {
            return error;
        }
    }
    broker.groups.commit(commit).await.err().unwrap_or(ErrorCode::None)
}
