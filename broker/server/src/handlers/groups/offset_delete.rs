//! OffsetDelete (API 47): deletes committed offsets (KIP-496).

use std::sync::Arc;

use crate::handlers::record_offsets;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestTopic, OffsetDeleteResponse,
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for OffsetDeleteRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let deleted = broker.lease.guard(delete(broker, context, &self.group_id, self.topics));
        match context.remotely(deleted).await {
            Ok(topics) => OffsetDeleteResponse { topics, ..Default::default() },
            Err(error) => OffsetDeleteResponse { error_code: error.code(), ..Default::default() },
        }
    }
}

async fn delete(
    broker: &Arc<Broker>,
    context: &RequestContext,
    group_id: &str,
    topics: Vec<OffsetDeleteRequestTopic>,
) -> Result<Vec<OffsetDeleteResponseTopic>, ErrorCode> {
    if group_id.is_empty() {
        return Err(ErrorCode::InvalidGroupId);
    }
    let image = broker.metadata.image();
    let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    let step = broker.groups.step(group_id, |core, _| {
        core.validate_delete_offsets(group_id)?;
        Ok(names.iter().map(|topic| core.is_subscribed(group_id, topic)).collect::<Vec<_>>())
    });
    let subscribed: Vec<bool> = match step.await {
        Err(error) if super::no_group_exists(broker, error) => {
            return Err(ErrorCode::GroupIdNotFound);
        }
        step => step.and_then(|subscribed| subscribed)?,
    };
    let mut to_delete = Vec::new();
    let mut results = Vec::with_capacity(topics.len());
    for (topic, is_subscribed) in topics.into_iter().zip(subscribed) {
        let error = if image.topic(&topic.name).is_none() {
            ErrorCode::UnknownTopicOrPartition
        } else if is_subscribed {
            ErrorCode::GroupSubscribedToTopic
        } else {
            let indexes = topic.partitions.iter().map(|partition| partition.partition_index);
            to_delete.extend(indexes.map(|index| (topic.name.clone(), index)));
            ErrorCode::None
        };
        let partitions = topic.partitions.iter().map(|partition| OffsetDeleteResponsePartition {
            partition_index: partition.partition_index,
            error_code: error.code(),
        });
        let partitions = partitions.collect();
        results.push(OffsetDeleteResponseTopic { name: topic.name, partitions });
    }
    // Otherwise each repetition of a partition would become a record.
    to_delete.sort_unstable();
    to_delete.dedup();
    record_offsets(broker, context, group_id, |core, _| {
        core.plan_delete_offsets(group_id, &to_delete)
    })
    .await?;
    broker.groups.delete_offsets(group_id, to_delete).await?;
    Ok(results)
}
