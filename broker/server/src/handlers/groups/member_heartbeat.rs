//! ConsumerGroupHeartbeat and ShareGroupHeartbeat (APIs 68 and 76): a member joins, stays in or leaves
//! its group, and receives its partitions (KIP-848, KIP-932).

use std::sync::Arc;

use varve_coordinator::groups::{GroupType, HeartbeatResponse, MatchedRegex, MemberHeartbeat};
use varve_protocol::acl::{Operation, Resource};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::consumer_group_heartbeat::{
    ConsumerAssignment, ConsumerTopicPartitions,
};
use varve_protocol::messages::share_group_heartbeat::{ShareAssignment, ShareTopicPartitions};
use varve_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
};
use varve_protocol::vocabulary::{PartitionIndex, TopicId, TopicIdPartition};
use varve_runtime::spawn;

use crate::broker::Broker;
use crate::handlers::pattern::PatternTurn;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for ConsumerGroupHeartbeatRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(mut self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        if context.api_version == 0 && self.member_epoch == 0 && self.member_id.is_empty() {
            self.member_id = super::random_uuid().to_string();
        }
        let owned = self.topic_partitions.map(|topics| {
            let partitions =
                topics.into_iter().flat_map(|ConsumerTopicPartitions { topic_id, partitions }| {
                    partitions.into_iter().map(move |index| TopicIdPartition {
                        topic_id,
                        partition: PartitionIndex(index),
                    })
                });
            partitions.collect()
        });
        let beat = MemberHeartbeat {
            instance_id: self.instance_id,
            rack: self.rack_id,
            rebalance_timeout_ms: Some(self.rebalance_timeout_ms).filter(|ms| *ms != -1),
            topics: self.subscribed_topic_names,
            assignor: self.server_assignor,
            owned,
            ..MemberHeartbeat::new(
                GroupType::Consumer,
                self.group_id,
                self.member_id.clone(),
                self.member_epoch,
            )
        };
        let response = match self.subscribed_topic_regex {
            None => send(broker, context, beat).await,
            Some(text) => {
                match match_topics(broker, context, PatternTurn::wait(broker, context), text).await
                {
                    Ok(regex) => {
                        send(broker, context, MemberHeartbeat { regex: Some(regex), ..beat }).await
                    }
                    Err(rejection) => rejection,
                }
            }
        };
        context.note_error_or_none(response.error);
        let topic = |(topic_id, partitions)| ConsumerTopicPartitions { topic_id, partitions };
        ConsumerGroupHeartbeatResponse {
            error_code: response.error.code(),
            error_message: response.message,
            member_id: (response.error == ErrorCode::None).then_some(self.member_id),
            member_epoch: response.member_epoch,
            heartbeat_interval_ms: response.interval_ms,
            assignment: response.assignment.map(|partitions| ConsumerAssignment {
                topic_partitions: by_topic(partitions).map(topic).collect(),
            }),
            ..Default::default()
        }
    }
}

impl Handler for ShareGroupHeartbeatRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let beat = MemberHeartbeat::new(
            GroupType::Share,
            self.group_id,
            self.member_id.clone(),
            self.member_epoch,
        );
        let beat =
            MemberHeartbeat { rack: self.rack_id, topics: self.subscribed_topic_names, ..beat };
        let response = send(broker, context, beat).await;
        context.note_error_or_none(response.error);
        let topic = |(topic_id, partitions)| ShareTopicPartitions { topic_id, partitions };
        ShareGroupHeartbeatResponse {
            error_code: response.error.code(),
            error_message: response.message,
            member_id: (response.error == ErrorCode::None).then_some(self.member_id),
            member_epoch: response.member_epoch,
            heartbeat_interval_ms: response.interval_ms,
            assignment: response.assignment.map(|partitions| ShareAssignment {
                topic_partitions: by_topic(partitions).map(topic).collect(),
            }),
            ..Default::default()
        }
    }
}

async fn send(
    broker: &Arc<Broker>,
    context: &RequestContext,
    mut beat: MemberHeartbeat,
) -> HeartbeatResponse {
    // A client may send this request without FindCoordinator.
    if beat.epoch == 0
        && let Err(error) = broker.groups.ensure().await
    {
        return error.into();
    }
    beat.connection = context.watch_member(&beat.group_id, &beat.member_id);
    beat.setup_ms =
        context.connection.as_ref().map_or(0, |connection| connection.covered_setup_ms());
    beat.owner = context.gate.caller.owner();
    beat.client_id = context.client_id.clone();
    beat.client_host = context.client_host();
    let group_id = beat.group_id.clone();
    let member_id = beat.member_id.clone();
    let mut response = context.remotely(broker.groups.heartbeat(beat)).await;
    // A replaced coordinator would fence the member, or return partitions that have moved.
    if (response.error != ErrorCode::None || response.assignment.is_some())
        && !broker.has_latest_of_group(&group_id)
    {
        return ErrorCode::NotCoordinator.into();
    }
    if let Some(text) = response.stale_regex.take() {
        start_refresh(broker, context, Refresh { group_id, member_id, text });
    }
    response
}

/// An expression that must be matched again, with the rights of a member.
struct Refresh {
    group_id: String,
    member_id: String,
    text: String,
}

/// Matches an expression again. The heartbeat does not wait, because its deadline can be 100 ms. If
/// this fails, the coordinator asks again.
fn start_refresh(broker: &Arc<Broker>, context: &RequestContext, refresh: Refresh) {
    let Refresh { group_id, member_id, text } = refresh;
    let Some(turn) = PatternTurn::unless_busy(broker, context) else { return };
    let broker = Arc::clone(broker);
    let context = RequestContext::new(context.api_version, None, context.gate.fork());
    spawn::noncritical("pattern refresh", async move {
        let Ok(regex) = match_topics(&broker, &context, turn, text).await else { return };
        let matched = broker
            .groups
            .step(&group_id, |core, now| core.on_regex_matched(now, &group_id, &member_id, regex));
        let _ = matched.await;
    });
}

/// The topics that an expression matches, and that the client may describe.
async fn match_topics(
    broker: &Broker,
    context: &RequestContext,
    turn: impl Future<Output = PatternTurn>,
    text: String,
) -> Result<MatchedRegex, HeartbeatResponse> {
    if text.is_empty() {
        return Ok(MatchedRegex::default());
    }
    let turn = turn.await;
    let image = broker.metadata.committed();
    let shown: Vec<Arc<str>> = spawn::long_work(|| {
        let names = image.topics().map(|topic| &topic.name);
        let shown =
            names.filter(|name| context.gate.shows(Operation::Describe, Resource::topic(name)));
        shown.cloned().collect()
    });
    let Some(topics) = turn.select(text.clone(), shown, |name| name).await else {
        let message = "SubscribedTopicRegex is not a valid regular expression of RE2, is too long or too \
             complex, or has a Unicode class other than letters and digits. Simplify it, or subscribe to topics by name.";
        return Err(HeartbeatResponse::rejected(ErrorCode::InvalidRegularExpression, message));
    };
    let mut topics: Vec<_> = topics.iter().map(ToString::to_string).collect();
    topics.sort_unstable();
    Ok(MatchedRegex { text, topics, version: image.topics_created().cast_signed() })
}

fn by_topic(partitions: Vec<TopicIdPartition>) -> impl Iterator<Item = (TopicId, Vec<i32>)> {
    super::grouped(
        partitions.into_iter().map(|partition| (partition.topic_id, partition.partition.0)),
    )
}
