//! DescribeProducers (API 61; KIP-664): returns the idempotent producers of partitions. Followers
//! respond too.

use std::collections::HashSet;
use std::sync::Arc;

use varve_metadata::check_topic_name;
use varve_partition::leadership::hosted_partition;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, PartitionResponse, ProducerState,
    TopicResponse,
};
use varve_protocol::vocabulary::{PartitionIndex, TopicIdPartition};
use varve_storage::ProducerSummary;

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for DescribeProducersRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let mut topics = Vec::with_capacity(self.topics.len());
        // Describe each partition only once, because its producers are about a thousand times larger
        // than its number.
        let mut seen = HashSet::new();
        for topic in self.topics {
            let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
            for partition_index in topic.partition_indexes {
                if !seen.insert((topic.name.clone(), partition_index)) {
                    continue;
                }
                let found =
                    find(broker, &topic.name, partition_index).await.and_then(|producers| {
                        let reserved =
                            context.reserve(broker, 2 * size_of_val(producers.as_slice()));
                        reserved.map(|()| producers)
                    });
                let response = match found {
                    Ok(producers) => PartitionResponse {
                        partition_index,
                        active_producers: producers.iter().map(state).collect(),
                        ..PartitionResponse::default()
                    },
                    Err(code) => {
                        context.note_error(code);
                        PartitionResponse {
                            partition_index,
                            error_code: code.code(),
                            ..PartitionResponse::default()
                        }
                    }
                };
                partitions.push(response);
            }
            topics.push(TopicResponse { name: topic.name, partitions });
        }
        DescribeProducersResponse { topics, ..DescribeProducersResponse::default() }
    }
}

async fn find(
    broker: &Broker,
    topic: &str,
    partition: i32,
) -> Result<Vec<ProducerSummary>, ErrorCode> {
    let handle = {
        let image = broker.metadata.load();
        let topic_id = image.topic_id(topic).ok_or_else(|| unknown_topic(topic))?;
        let name = TopicIdPartition { topic_id, partition: PartitionIndex(partition) };
        hosted_partition(&image, &broker.partitions, &name)?
    };
    // If no shard responds, this broker no longer has the partition.
    handle.producers().await.ok_or(ErrorCode::NotLeaderOrFollower)
}

/// The error code for a name without a topic.
fn unknown_topic(name: &str) -> ErrorCode {
    match check_topic_name(name) {
        Ok(()) => ErrorCode::UnknownTopicOrPartition,
        Err(_) => ErrorCode::InvalidTopicException,
    }
}

fn state(producer: &ProducerSummary) -> ProducerState {
    ProducerState {
        producer_id: producer.producer_id.0,
        producer_epoch: i32::from(producer.epoch.0),
        last_sequence: producer.last_sequence,
        last_timestamp: producer.last_timestamp,
        coordinator_epoch: producer.coordinator_epoch.unwrap_or(-1),
        current_txn_start_offset: producer.open_transaction.map_or(-1, |offset| offset.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_have_their_own_code() {
        assert_eq!(unknown_topic("missing"), ErrorCode::UnknownTopicOrPartition);
        assert_eq!(unknown_topic("a b"), ErrorCode::InvalidTopicException);
        assert_eq!(unknown_topic(""), ErrorCode::InvalidTopicException);
    }
}
