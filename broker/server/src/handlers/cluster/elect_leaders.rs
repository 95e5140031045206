//! ElectLeaders (API 43): elects partition leaders on request (KIP-460). An unclean election
//! happens only through this request, or if the topic's configuration enables it.

use std::sync::Arc;
use std::time::Duration;

use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::{ChangeError, ElectLeaders, Election, ElectionError, check_item_count};
use varve_metadata::{MetadataImage, PartitionImage, TopicImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PartitionResult, ReplicaElectionResult,
};
use varve_protocol::vocabulary::{PartitionIndex, TopicIdPartition};

use crate::broker::Broker;
use crate::handlers::message::message;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// Well below the timeouts of clients, and of brokers that forward the request.
const HANDOVER_WAIT: Duration = Duration::from_secs(2);

impl Handler for ElectLeadersRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let response = context.remotely(respond(&context.metadata(broker), self)).await;
        let results = response.replica_election_results.iter();
        let codes = results.flat_map(|topic| &topic.partition_result).map(|one| one.error_code);
        context.note_codes(std::iter::once(response.error_code).chain(codes));
        response
    }
}

pub(crate) async fn respond(
    metadata: &MetadataHandle,
    request: ElectLeadersRequest,
) -> ElectLeadersResponse {
    let election = match request.election_type {
        0 => Election::Preferred,
        1 => Election::Unclean,
        _ => return rejected(&request, ErrorCode::InvalidRequest, "Unknown election type."),
    };
    let image = metadata.image();
    let wanted: Vec<(String, Vec<i32>)> = match &request.topic_partitions {
        Some(topics) => {
            let named = topics.iter().map(|topic| (topic.topic.clone(), topic.partitions.clone()));
            named.collect()
        }
        None => {
            let all = |topic: &&Arc<TopicImage>| (0..topic.partition_count()).collect();
            let topics = image.topics_by_name();
            topics.iter().map(|topic| (topic.name.to_string(), all(topic))).collect()
        }
    };
    // If the request is for all partitions, the response omits those that need no election.
    let is_of_all = request.topic_partitions.is_none();
    match elect(metadata, &image, election, wanted, is_of_all).await {
        Ok(response) => response,
        Err(error) => rejected(&request, error.code(), &error.to_string()),
    }
}

async fn elect(
    metadata: &MetadataHandle,
    image: &MetadataImage,
    election: Election,
    wanted: Vec<(String, Vec<i32>)>,
    is_of_all: bool,
) -> Result<ElectLeadersResponse, ChangeError> {
    check_item_count(image, wanted.iter().map(|(_, partitions)| partitions.len()).sum())?;
    let name_of = |topic: &str, partition: i32| {
        let topic = image.topic(topic)?;
        let partition = PartitionIndex(partition);
        topic.partition(partition)?;
        Some(TopicIdPartition { topic_id: topic.id, partition })
    };
    let names: Vec<_> = wanted
        .iter()
        .flat_map(|(topic, partitions)| partitions.iter().map(|index| name_of(topic, *index)))
        .collect();
    let known: Vec<_> = names.iter().copied().flatten().collect();
    let outcomes = match known.is_empty() {
        true => Vec::new(),
        false => metadata.submit(ElectLeaders { election, partitions: known.clone() }).await?,
    };
    // Tools read the new leaders right after the response. A slow handover continues without the request.
    let _ = tokio::time::timeout(HANDOVER_WAIT, wait_for_handovers(metadata, known.clone())).await;
    let newest = metadata.image();
    let mut outcomes = outcomes.into_iter().zip(known).map(|(outcome, name)| {
        let partition = newest.partition(&name).filter(|_| election == Election::Preferred);
        outcome.and_then(|()| partition.map_or(Ok(()), check_preferred))
    });
    let mut names = names.into_iter();
    let mut results = Vec::new();
    for (topic, partitions) in wanted {
        let mut partition_result = Vec::new();
        for partition in partitions {
            let is_known = names.next().flatten().is_some();
            let unknown =
                || Err(ElectionError::UnknownPartition { topic: topic.clone(), partition });
            let outcome = if is_known { outcomes.next() } else { None }.unwrap_or_else(unknown);
            if !(is_of_all && outcome == Err(ElectionError::NotNeeded)) {
                partition_result.push(result(partition, outcome));
            }
        }
        if !(is_of_all && partition_result.is_empty()) {
            results.push(ReplicaElectionResult { topic, partition_result });
        }
    }
    Ok(ElectLeadersResponse {
        replica_election_results: results,
        ..ElectLeadersResponse::default()
    })
}

async fn wait_for_handovers(metadata: &MetadataHandle, mut names: Vec<TopicIdPartition>) {
    loop {
        let seen = metadata.applied_index();
        let image = metadata.image();
        names.retain(|name| {
            image.partition(name).is_some_and(|partition| partition.is_handover_due)
        });
        if names.is_empty() {
            return;
        }
        metadata.wait_applied(seen + 1).await;
    }
}

fn check_preferred(partition: &PartitionImage) -> Result<(), ElectionError> {
    match partition.replicas.first().filter(|id| partition.leader != Some(**id)) {
        None => Ok(()),
        Some(_) if partition.is_handover_due => Err(ElectionError::HandoverPending),
        Some(preferred) => Err(ElectionError::PreferredNotAvailable(*preferred)),
    }
}

fn result(partition_id: i32, outcome: Result<(), ElectionError>) -> PartitionResult {
    let done = PartitionResult { partition_id, ..PartitionResult::default() };
    match outcome {
        Ok(()) => done,
        Err(error) => PartitionResult {
            error_code: error.code().code(),
            error_message: message(&error),
            ..done
        },
    }
}

/// Rejects the whole request. Version 0 has no error for the whole response, so every partition has
/// one too.
fn rejected(request: &ElectLeadersRequest, code: ErrorCode, words: &str) -> ElectLeadersResponse {
    let partition = |partition_id: &i32| PartitionResult {
        partition_id: *partition_id,
        error_code: code.code(),
        error_message: Some(words.to_owned()),
    };
    let topics = request.topic_partitions.iter().flatten();
    let topics = topics.map(|topic| ReplicaElectionResult {
        topic: topic.topic.clone(),
        partition_result: topic.partitions.iter().map(partition).collect(),
    });
    ElectLeadersResponse {
        error_code: code.code(),
        replica_election_results: topics.collect(),
        ..ElectLeadersResponse::default()
    }
}
