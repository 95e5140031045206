//! DescribeLag (varve's own API): returns how far groups are behind.

use std::sync::Arc;

use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::describe_lag::{GroupLag, TopicLag};
use varve_protocol::messages::{DescribeLagRequest, DescribeLagResponse};

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for DescribeLagRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let Some(name) = self.group else {
            if broker.has_lost_controller() {
                let error_code = ErrorCode::CoordinatorNotAvailable.code();
                return DescribeLagResponse { error_code, ..Default::default() };
            }
            let groups = broker.lag.latest().groups.iter().map(without_partitions).collect();
            return DescribeLagResponse { groups, ..Default::default() };
        };
        let caller = context.gate.caller.owner();
        match context.remotely(broker.lease.guard(broker.lag.measure(&name, caller))).await {
            Ok(mut group) => {
                if let Some((_, since_ms)) = broker.lag.latest().group(&name) {
                    group.history = broker.history.lock().lag(&name, since_ms);
                }
                DescribeLagResponse { groups: vec![group], ..Default::default() }
            }
            Err(code) => DescribeLagResponse { error_code: code.code(), ..Default::default() },
        }
    }
}

fn without_partitions(group: &GroupLag) -> GroupLag {
    let sum = |topic: &TopicLag| TopicLag {
        topic: topic.topic.clone(),
        partitions: Vec::new(),
        ..*topic
    };
    GroupLag {
        group: group.group.clone(),
        group_type: group.group_type.clone(),
        state: group.state.clone(),
        state_since_ms: group.state_since_ms,
        members: group.members,
        topics: group.topics.iter().map(sum).collect(),
        ..GroupLag::default()
    }
}
