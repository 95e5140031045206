//! CreatePartitions (API 37): adds partitions to topics.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::{CreatePartitions, NewPartitions, TopicError};
use varve_protocol::messages::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopicResult,
};

use crate::broker::Broker;
use crate::handlers::message::message;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for CreatePartitionsRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let response = context.remotely(respond(&context.metadata(broker), self)).await;
        context.note_codes(response.results.iter().map(|topic| topic.error_code));
        response
    }
}

pub(crate) async fn respond(
    metadata: &MetadataHandle,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let mut counts: HashMap<String, usize> = HashMap::new();
    for topic in &request.topics {
        *counts.entry(topic.name.clone()).or_default() += 1;
    }
    let mut results = Vec::new();
    let mut reported = HashSet::new();
    let mut additions = Vec::new();
    for topic in request.topics {
        if counts.get(&topic.name).is_some_and(|count| *count > 1) {
            if reported.insert(topic.name.clone()) {
                results.push(result(topic.name, Err(TopicError::DuplicateName)));
            }
            continue;
        }
        let assignments = topic.assignments.map(|assignments| {
            assignments.into_iter().map(|assignment| assignment.broker_ids).collect()
        });
        additions.push(NewPartitions { name: topic.name, count: topic.count, assignments });
    }
    let names: Vec<_> = additions.iter().map(|addition| addition.name.clone()).collect();
    let outcomes = if request.timeout_ms <= 0 {
        names.iter().map(|_| Err(TopicError::TimedOut)).collect()
    } else if names.is_empty() {
        Vec::new()
    } else {
        let change = CreatePartitions { topics: additions, validate_only: request.validate_only };
        match metadata.submit(change).await {
            Ok(outcomes) => outcomes,
            Err(error) => {
                let rejected = |_| Err(TopicError::Unavailable(error.code(), error.to_string()));
                names.iter().map(rejected).collect()
            }
        }
    };
    results.extend(
        names.into_iter().zip(outcomes).map(|(name, outcome)| result(name, outcome.map(|_| ()))),
    );
    CreatePartitionsResponse { results, ..CreatePartitionsResponse::default() }
}

fn result(name: String, outcome: Result<(), TopicError>) -> CreatePartitionsTopicResult {
    let done = CreatePartitionsTopicResult { name, ..CreatePartitionsTopicResult::default() };
    match outcome {
        Ok(()) => done,
        // If the topic is unknown, Kafka returns no message. The client creates its own.
        Err(error) => CreatePartitionsTopicResult {
            error_code: error.code().code(),
            error_message: message(&error).filter(|_| error != TopicError::UnknownTopic),
            ..done
        },
    }
}
