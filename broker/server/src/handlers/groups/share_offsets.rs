//! DescribeShareGroupOffsets, AlterShareGroupOffsets and DeleteShareGroupOffsets (APIs 90 to 92): the
//! start offsets and the lag of share groups (KIP-932, KIP-1226).

use std::sync::Arc;

use crate::handlers::record_offsets;
use varve_budget::Owner;
use varve_protocol::acl::{Operation, Resource};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::alter_share_group_offsets::{
    AlteredSharePartition, AlteredShareTopic, NewShareOffset,
};
use varve_protocol::messages::delete_share_group_offsets::DeletedShareTopic;
use varve_protocol::messages::describe_lag::GroupLag;
use varve_protocol::messages::describe_share_group_offsets::{
    RequestedShareTopic, ShareGroupOffsets, SharePartitionOffset, ShareTopicOffsets,
};
use varve_protocol::messages::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse, DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse,
};
use varve_protocol::vocabulary::{PartitionIndex, TopicId, TopicIdPartition};

use crate::broker::Broker;
use crate::handlers::repeats::retain_first;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for DescribeShareGroupOffsetsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(mut self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        retain_first(&mut self.groups, |group| group.group_id.clone());
        let mut groups = Vec::new();
        for group in self.groups {
            let caller = context.gate.caller.owner();
            let (lag, error) =
                match context.remotely(measure(broker, &group.group_id, caller)).await {
                    Ok(lag) => (Some(lag), ErrorCode::None),
                    // As for a consumer group, one that does not exist has no offsets.
                    Err(ErrorCode::GroupIdNotFound) => (Some(GroupLag::default()), ErrorCode::None),
                    Err(error) => (None, error),
                };
            let topics =
                lag.map(|lag| describe(broker, context, &lag, group.topics)).unwrap_or_default();
            groups.push(ShareGroupOffsets {
                group_id: group.group_id,
                topics,
                error_code: error.code(),
                error_message: None,
            });
        }
        context.note_codes(groups.iter().map(|group| group.error_code));
        DescribeShareGroupOffsetsResponse { groups, ..Default::default() }
    }
}

async fn measure(broker: &Broker, group_id: &str, caller: Owner) -> Result<GroupLag, ErrorCode> {
    let is_shared =
        broker.groups.read_durable(group_id, |core| core.share_group(group_id).map(drop));
    is_shared.await.map_err(|error| super::or_not_found(broker, error))?;
    broker.lease.guard(broker.lag.measure(group_id, caller)).await
}

fn describe(
    broker: &Broker,
    context: &RequestContext,
    lag: &GroupLag,
    wanted: Option<Vec<RequestedShareTopic>>,
) -> Vec<ShareTopicOffsets> {
    let image = broker.metadata.committed();
    let all = || {
        let shown = lag
            .topics
            .iter()
            .filter(|topic| context.gate.shows(Operation::Describe, Resource::topic(&topic.topic)));
        let topics = shown.map(|topic| RequestedShareTopic {
            topic_name: topic.topic.clone(),
            partitions: topic.partitions.iter().map(|partition| partition.partition).collect(),
        });
        topics.collect()
    };
    let describe = |RequestedShareTopic { topic_name, partitions }| {
        let denial = context
            .gate
            .check(Operation::Describe, Resource::topic(&topic_name))
            .err()
            .map(|denial| denial.code);
        let topic = image.topic(&topic_name).filter(|_| denial.is_none());
        let partition = |partition_index| {
            let found = topic
                .and(lag.partition(&topic_name, partition_index))
                .filter(|partition| partition.committed >= 0);
            let known = found.filter(|partition| partition.unread.high_watermark >= 0);
            SharePartitionOffset {
                partition_index,
                start_offset: found.map_or(-1, |partition| partition.committed),
                leader_epoch: topic
                    .and_then(|topic| topic.partition(PartitionIndex(partition_index)))
                    .map_or(0, |partition| partition.leader_epoch.0),
                lag: known.map_or(-1, |partition| {
                    // The leader finishes deleted records only when a member fetches.
                    let stored = partition.unread.high_watermark - partition.unread.log_start
                        + i64::from(partition.failed);
                    (partition.unread.high_watermark - partition.committed - partition.finished)
                        .min(stored)
                        .max(0)
                }),
                error_code: denial.map_or(0, ErrorCode::code),
                error_message: None,
            }
        };
        let partitions = partitions.into_iter().map(partition).collect();
        ShareTopicOffsets {
            topic_id: topic.map_or(TopicId::ZERO, |topic| topic.id),
            topic_name,
            partitions,
        }
    };
    wanted.unwrap_or_else(all).into_iter().map(describe).collect()
}

impl Handler for AlterShareGroupOffsetsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let image = broker.metadata.committed();
        let mut starts = Vec::new();
        let mut responses = Vec::new();
        for requested in self.topics {
            let topic = context
                .gate
                .topic(&image, Operation::Read, &requested.topic_name)
                .map_err(|error| error.code);
            let partitions = requested.partitions.into_iter().map(
                |NewShareOffset { partition_index, start_offset }| {
                    let partition = PartitionIndex(partition_index);
                    let error = match topic {
                        Err(error) => error,
                        Ok(topic) if topic.partition(partition).is_none() => {
                            ErrorCode::UnknownTopicOrPartition
                        }
                        Ok(_) if start_offset < 0 => ErrorCode::InvalidRequest,
                        Ok(topic) => {
                            starts.push((
                                TopicIdPartition { topic_id: topic.id, partition },
                                start_offset,
                            ));
                            ErrorCode::None
                        }
                    };
                    AlteredSharePartition {
                        partition_index,
                        error_code: error.code(),
                        error_message: None,
                    }
                },
            );
            let partitions = partitions.collect();
            let topic_id = topic.map_or(TopicId::ZERO, |topic| topic.id);
            responses.push(AlteredShareTopic {
                topic_name: requested.topic_name,
                topic_id,
                partitions,
            });
        }
        starts.sort_by_key(|(partition, _)| *partition);
        let resetting = async {
            broker.groups.ensure().await?;
            record_offsets(broker, context, &self.group_id, |core, _| {
                core.plan_reset_windows(&self.group_id, &starts)
            })
            .await?;
            broker.groups.reset_windows(&context.gate.caller.owner(), &self.group_id, &starts).await
        };
        match context.remotely(resetting).await {
            Ok(()) => AlterShareGroupOffsetsResponse { responses, ..Default::default() },
            Err(error) => {
                context.note_error(error);
                AlterShareGroupOffsetsResponse { error_code: error.code(), ..Default::default() }
            }
        }
    }
}

impl Handler for DeleteShareGroupOffsetsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let image = broker.metadata.committed();
        let responses = self.topics.into_iter().map(|requested| {
            let (topic_id, error) =
                match context.gate.topic(&image, Operation::Read, &requested.topic_name) {
                    Ok(topic) => (topic.id, ErrorCode::None),
                    Err(denial) => (TopicId::ZERO, denial.code),
                };
            DeletedShareTopic {
                topic_name: requested.topic_name,
                topic_id,
                error_code: error.code(),
                error_message: None,
            }
        });
        let responses: Vec<_> = responses.collect();
        let mut topics: Vec<_> = responses
            .iter()
            .filter(|response| response.error_code == 0)
            .map(|response| response.topic_id)
            .collect();
        topics.sort_unstable();
        let deleting = async {
            record_offsets(broker, context, &self.group_id, |core, _| {
                core.plan_delete_windows(&self.group_id, &topics)
            })
            .await?;
            broker.groups.delete_windows(&self.group_id, &topics).await
        };
        match context.remotely(deleting).await {
            Ok(()) => DeleteShareGroupOffsetsResponse { responses, ..Default::default() },
            Err(error) => {
                let error = super::or_not_found(broker, error);
                context.note_error(error);
                DeleteShareGroupOffsetsResponse { error_code: error.code(), ..Default::default() }
            }
        }
    }
}
