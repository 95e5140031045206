//! ManageDeadLetters (varve's own API): the failed records that a share group keeps in one partition.

use std::sync::Arc;

use varve_partition::leadership::leader_partition;
use varve_protocol::acl::Operation;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::describe_events::AdminEvent;
use varve_protocol::messages::manage_dead_letters::{DeadLetterAction, DeadLetterRange};
use varve_protocol::messages::{ManageDeadLettersRequest, ManageDeadLettersResponse};
use varve_protocol::vocabulary::{PartitionIndex, TopicIdPartition};

use super::share_fetch::STORE_TIMEOUT;
use crate::broker::Broker;
use crate::handlers::admin_events::{self, add_events};
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for ManageDeadLettersRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        match manage(broker, context, &self).await {
            Ok(ranges) => {
                let event = event_of(&self, &ranges);
                context.remotely(add_events(broker, context, event.as_slice())).await;
                ManageDeadLettersResponse { ranges, ..Default::default() }
            }
            Err(error) => {
                context.note_error(error);
                ManageDeadLettersResponse { error_code: error.code(), ..Default::default() }
            }
        }
    }
}

/// `None` if the request has changed nothing.
fn event_of(request: &ManageDeadLettersRequest, ranges: &[DeadLetterRange]) -> Option<AdminEvent> {
    let verb = match request.action {
        DeadLetterAction::List => return None,
        DeadLetterAction::Retry => "retried",
        DeadLetterAction::Discard => "discarded",
    };
    let count: i64 = ranges.iter().map(DeadLetterRange::count).sum();
    let change = format!("dead letters of {}/{} {verb}: {count}", request.topic, request.partition);
    (count > 0).then(|| AdminEvent {
        other_topic: Some(request.topic.clone()),
        ..AdminEvent::new(admin_events::group(&request.group_id), change)
    })
}

async fn manage(
    broker: &Broker,
    context: &RequestContext,
    request: &ManageDeadLettersRequest,
) -> Result<Vec<DeadLetterRange>, ErrorCode> {
    let log = {
        let image = broker.metadata.load();
        let topic = context.gate.topic(&image, Operation::Read, &request.topic);
        let topic_id = topic.map_err(|denial| denial.code)?.id;
        let name = TopicIdPartition { topic_id, partition: PartitionIndex(request.partition) };
        leader_partition(&image, &broker.partitions, &name, -1)?
    };
    // Without a coordinator, the window would wait to be opened.
    broker.groups.coordinator_of(&request.group_id).ok_or(ErrorCode::CoordinatorNotAvailable)?;
    let owner = context.gate.caller.owner();
    let managing =
        broker.shares.manage_dead_letters(&request.group_id, log, &owner, request.action);
    match context.remotely(tokio::time::timeout(STORE_TIMEOUT, managing)).await {
        // The group does not exist, or has not read this partition.
        Ok(Err(ErrorCode::UnknownTopicOrPartition)) => Ok(Vec::new()),
        Ok(managed) => managed,
        Err(_) => Err(ErrorCode::RequestTimedOut),
    }
}
