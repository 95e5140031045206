//! ConsumerGroupHeartbeat, ConsumerGroupDescribe and ShareGroupHeartbeat (APIs 68, 69 and 76): the
//! group protocols of KIP-848 and KIP-932, which varve does not support yet.
//!
//! ApiVersions lists them, but the broker rejects them with UNSUPPORTED_VERSION, like a Kafka
//! broker that has them disabled. librdkafka then reports an error at once. If the API is not
//! listed, librdkafka waits forever.

use std::sync::Arc;

use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::consumer_group_describe::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DescribedConsumerGroup,
};
use varve_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
};

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

fn reject(context: &RequestContext) -> i16 {
    context.note_error(ErrorCode::UnsupportedVersion);
    ErrorCode::UnsupportedVersion.code()
}

impl Handler for ConsumerGroupHeartbeatRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, _broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let message = "the consumer group protocol of KIP-848 is not supported yet: set \
                       group.protocol=classic";
        ConsumerGroupHeartbeatResponse {
            error_code: reject(context),
            error_message: Some(message.to_owned()),
            ..ConsumerGroupHeartbeatResponse::default()
        }
    }
}

impl Handler for ConsumerGroupDescribeRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    /// ConsumerGroupDescribe. Clients send DescribeGroups after this response.
    async fn handle(self, _broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let rejected = |group_id| DescribedConsumerGroup {
            error_code: reject(context),
            group_id,
            ..DescribedConsumerGroup::default()
        };
        ConsumerGroupDescribeResponse {
            groups: self.group_ids.into_iter().map(rejected).collect(),
            ..ConsumerGroupDescribeResponse::default()
        }
    }
}

impl Handler for ShareGroupHeartbeatRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, _broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let message = "share groups are not supported yet: use a consumer group";
        ShareGroupHeartbeatResponse {
            error_code: reject(context),
            error_message: Some(message.to_owned()),
            ..ShareGroupHeartbeatResponse::default()
        }
    }
}
