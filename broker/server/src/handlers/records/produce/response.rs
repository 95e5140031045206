//! Waits for the queued batches of a request, counts their results, and creates the response.

use std::fmt::Display;
use std::time::Instant;

use varve_partition::leadership::LeaderHints;
use varve_partition::shard::error_codes::produce_error;
use varve_partition::shard::{AppendResponse, PartitionHandle, ProduceError};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::produce::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse,
    ProduceResponse, TopicProduceResponse,
};
use varve_protocol::vocabulary::{LeaderEpoch, TopicId, TopicIdPartition};
use varve_runtime::clock;
use varve_storage::AppendError;

use super::validation::PartitionError;
use crate::broker::Broker;
use crate::handlers::RequestContext;
use crate::handlers::transactions::{NotAppended, StartedBatches};

/// The first version with topic IDs.
pub(super) const TOPIC_ID_VERSION_MIN: i16 = 13;

/// A request whose batches are queued in their shards.
pub(crate) struct StartedProduce {
    pub(super) topics: Vec<(String, TopicId)>,
    pub(super) targets: Vec<Target>,
    pub(super) batches: StartedBatches,
    pub(super) began: Instant,
}

/// One partition of the request.
pub(super) struct Target {
    pub(super) topic: usize,
    pub(super) index: i32,
    /// `None` if the topic is unknown.
    pub(super) partition: Option<TopicIdPartition>,
    pub(super) state: TargetState,
}

pub(super) enum TargetState {
    Rejected(PartitionError),
    /// The batch was appended in parts, and its result is already counted.
    Finished(ErrorCode),
    /// The batch was queued in its shard.
    Started {
        handle: PartitionHandle,
        /// The leader epoch before the batch was queued.
        epoch: LeaderEpoch,
        bytes: usize,
        records: i32,
    },
}

impl StartedProduce {
    /// Whether a shard has no room for its batches yet, or the transaction coordinator must verify
    /// them. Later requests of the same connection must then wait, because they could overtake this
    /// one.
    pub(crate) fn is_blocked(&self) -> bool {
        self.batches.is_blocked()
    }

    /// For each batch of the request: its error code if it is not queued, or 0.
    pub(in crate::handlers::records) fn rejections(&self) -> impl Iterator<Item = i16> + '_ {
        self.targets.iter().map(|target| match &target.state {
            TargetState::Rejected(rejection) => rejection.code.code(),
            TargetState::Finished(code) => code.code(),
            TargetState::Started { .. } => 0,
        })
    }

    /// Waits for the acknowledgements, and creates the response.
    pub(crate) async fn finish(self, broker: &Broker, context: &RequestContext) -> ProduceResponse {
        let mut appended = self.batches.wait(broker, context).await.into_iter();
        broker.throttle.on_acknowledged(clock::since(self.began));
        let mut responses: Vec<TopicProduceResponse> = Vec::with_capacity(self.topics.len());
        let is_by_id = context.api_version >= TOPIC_ID_VERSION_MIN;
        let mut names = Vec::with_capacity(self.topics.len());
        for (name, topic_id) in self.topics {
            names.push(name.clone());
            let name = if is_by_id { String::new() } else { name };
            let response = TopicProduceResponse { name, topic_id, ..Default::default() };
            responses.push(response);
        }
        let mut hints = LeaderHints::default();
        // A batch that may be passed on has not failed yet.
        let has_failed = |code: i16| {
            code != 0 && !(context.is_relayable && code == ErrorCode::NotLeaderOrFollower.code())
        };
        for target in self.targets {
            let mut response = match target.state {
                TargetState::Rejected(rejection) => {
                    if target.partition.is_some() && has_failed(rejection.code.code()) {
                        let series = broker.metrics.topics.topic(&names[target.topic]);
                        series.rejected(rejection.code.code());
                    }
                    if rejection.code == ErrorCode::MessageTooLarge {
                        let topic = &names[target.topic];
                        warn_of_limit(broker, context, topic, rejection.code, &rejection.message);
                    }
                    rejected(target.index, rejection)
                }
                TargetState::Finished(code) => {
                    rejected(target.index, PartitionError::new(code, ""))
                }
                TargetState::Started { handle, epoch, bytes, records } => {
                    let mut result = appended.next().expect("every started batch has a result");
                    match &result {
                        // The next leader may have the missing batches. The result can be old,
                        // and a broker that has been replaced since then has a lease again.
                        Err(NotAppended::Failed(ProduceError::Append(
                            AppendError::OutOfOrderSequence { .. }
                            | AppendError::UnknownProducer { .. },
                        ))) if !broker.has_latest(&handle) || handle.leader_epoch() != epoch => {
                            result = Err(NotAppended::Failed(ProduceError::NotLeader));
                        }
                        // See `relay` for the meaning of these two errors.
                        Err(NotAppended::Failed(ProduceError::Append(
                            AppendError::UnknownPartition,
                        ))) if context.is_relayable => {
                            result = Err(NotAppended::Failed(ProduceError::NotLeader));
                        }
                        Err(NotAppended::Failed(
                            ProduceError::Abandoned
                            | ProduceError::Deleted
                            | ProduceError::ShuttingDown,
                        )) if context.is_relayable => {
                            result = Err(NotAppended::Failed(ProduceError::TimedOut));
                        }
                        // This broker may have asked a former coordinator.
                        Err(NotAppended::Unverified(_)) if !broker.is_up_to_date() => {
                            result = Err(NotAppended::Failed(ProduceError::NotLeader));
                        }
                        Err(NotAppended::Failed(ProduceError::Append(
                            AppendError::DiskFull | AppendError::SpaceLow,
                        ))) => broker.metrics.storage.disk_full.increment(),
                        Err(NotAppended::Failed(
                            error @ (ProduceError::ProducerMemoryFull
                            | ProduceError::TooManyProducers),
                        )) => {
                            let topic = &names[target.topic];
                            warn_of_limit(broker, context, topic, produce_error(error), error);
                        }
                        Err(NotAppended::Outdated(producer_id)) => {
                            broker.verified_partitions.remove(&handle.partition(), *producer_id);
                        }
                        _ => {}
                    }
                    let response =
                        partition_response(target.index, result, context.api_version, &handle);
                    let series = handle.metrics(&broker.metrics, &names[target.topic]);
                    if response.error_code == 0 {
                        series.appended(bytes as u64, u64::try_from(records).unwrap_or(0));
                    } else if has_failed(response.error_code) {
                        series.rejected(response.error_code);
                    }
                    response
                }
            };
            if has_failed(response.error_code) {
                context.note_error(ErrorCode::from_code(response.error_code));
            }
            if LeaderHints::is_due(response.error_code)
                && let Some(partition) = target.partition
                && let Some((leader, epoch)) =
                    hints.note(&broker.metadata.load(), &broker.partitions, &partition)
            {
                response.current_leader =
                    LeaderIdAndEpoch { leader_id: leader.0, leader_epoch: epoch.0 };
            }
            responses[target.topic].partition_responses.push(response);
        }
        let image = broker.metadata.load();
        let endpoints = hints.endpoints(&image, context.listener());
        let node_endpoints = endpoints.map(|(id, endpoint, rack)| NodeEndpoint {
            node_id: id.0,
            host: endpoint.host.clone(),
            port: i32::from(endpoint.port),
            rack,
        });
        ProduceResponse {
            responses,
            node_endpoints: node_endpoints.collect(),
            ..ProduceResponse::default()
        }
    }
}

/// Logs the remedy for a limit. Most clients show only the error code, and with `acks=0` they get none.
pub(super) fn warn_of_limit(
    broker: &Broker,
    context: &RequestContext,
    topic: &str,
    code: ErrorCode,
    reason: &dyn Display,
) {
    if let Some(suppressed) = broker.produce_log_limit.check(&code, clock::monotonic()) {
        let owner = context.gate.caller.owner();
        tracing::warn!(topic, %owner, ?code, %reason, suppressed, "produced batch rejected");
    }
}

fn rejected(index: i32, rejection: PartitionError) -> PartitionProduceResponse {
    let per_record = |batch_index| BatchIndexAndErrorMessage {
        batch_index,
        batch_index_error_message: Some(rejection.message.clone()),
    };
    PartitionProduceResponse {
        index,
        error_code: rejection.code.code(),
        base_offset: -1,
        record_errors: rejection.records.iter().copied().map(per_record).collect(),
        error_message: Some(rejection.message),
        ..PartitionProduceResponse::default()
    }
}

fn partition_response(
    index: i32,
    result: Result<AppendResponse, NotAppended>,
    version: i16,
    handle: &PartitionHandle,
) -> PartitionProduceResponse {
    match result {
        Ok(response) => PartitionProduceResponse {
            index,
            base_offset: response.base_offset.0,
            log_append_time_ms: response.log_append_time.map_or(-1, |time| time.0),
            log_start_offset: handle.first_offset().0,
            ..PartitionProduceResponse::default()
        },
        Err(error) => PartitionProduceResponse {
            index,
            error_code: error.code(version).code(),
            base_offset: -1,
            log_start_offset: handle.first_offset().0,
            error_message: Some(error.to_string()),
            ..PartitionProduceResponse::default()
        },
    }
}
