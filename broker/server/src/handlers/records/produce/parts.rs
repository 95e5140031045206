//! Appends a request with `acks=0` that expands unusually, one part at a time.
//!
//! Its producer never learns of a rejection, so it can neither repeat a batch nor split it. The
//! broker does both instead. Each batch takes its own turns, as if it were a request. A batch that
//! expands too much is stored as several smaller ones, so that no reader needs more memory. If the
//! leader changes meanwhile, the remaining parts are passed on.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::produce::{
    PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
};
use varve_protocol::quota::QuotaKey;
use varve_protocol::records::{BatchError, BatchSplitter, SplitLimits};
use varve_runtime::spawn;

use super::response::{StartedProduce, Target, TargetState, warn_of_limit};
use super::validation::{
    DECOMPRESSED_BYTES_MAX, Effort, FREE_BYTES, ProduceValidator, broker_expansion_limit,
    shared_limits,
};
use super::{charge_time, start, start_slowly};
use crate::broker::Broker;
use crate::handlers::RequestContext;
use crate::handlers::records::relay::RelayedProduce;

/// The records of a part, without compression. A part of a batch that expands to four times as
/// much is smaller than that batch, even if the producer has used a higher level.
const PART_BYTES_MAX: usize = 4 << 20;

/// Appends all batches of the request, and waits for them. The result only has their error codes.
pub(super) async fn append(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &ProduceRequest,
) -> StartedProduce {
    let nothing = ProduceRequest::default();
    let mut started = start_slowly(broker, context, &nothing, Effort::Quick)
        .expect("a request without batches costs nothing");
    let mut seen = BTreeSet::new();
    for (position, topic) in request.topic_data.iter().enumerate() {
        started.topics.push((topic.name.clone(), topic.topic_id));
        for PartitionProduceData { index, records } in &topic.partition_data {
            let index = *index;
            let code = if seen.insert((&topic.name, topic.topic_id, index)) {
                let appender = Appender { broker, context, request, topic, index };
                appender.append(records.clone().unwrap_or_default()).await
            } else {
                ErrorCode::InvalidRequest
            };
            let state = TargetState::Finished(code);
            started.targets.push(Target { topic: position, index, partition: None, state });
        }
    }
    started
}

/// Appends to one partition of the request.
struct Appender<'a> {
    broker: &'a Arc<Broker>,
    context: &'a RequestContext,
    request: &'a ProduceRequest,
    topic: &'a TopicProduceData,
    index: i32,
}

impl Appender<'_> {
    async fn append(&self, batch: Bytes) -> ErrorCode {
        let memory = self.broker.large_expansions.acquire(&self.context.gate.caller.owner()).await;
        // This also checks the rights of the client, before any work for a split.
        let Self { broker, context, .. } = *self;
        let whole = self.request_of(batch.clone());
        let started =
            in_turn(broker, context, || start_fully(broker, context, &whole, false)).await;
        let is_too_costly = started.targets.iter().any(
            |target| matches!(&target.state, TargetState::Rejected(error) if error.is_too_costly),
        );
        if !is_too_costly {
            drop(memory);
            return self.finish(started).await;
        }
        self.append_parts(&batch).await.unwrap_or_else(|error| {
            let code = ErrorCode::MessageTooLarge;
            let reason = format!(
                "failed to split a batch with acks=0: {error}; send smaller records, or raise \
                 storage.compaction_bytes_max of the brokers"
            );
            let (topic, _) = &started.topics[0];
            warn_of_limit(self.broker, self.context, topic, code, &reason);
            self.broker.metrics.topics.topic(topic).rejected(code.code());
            code
        })
    }

    /// Stops at the first part that is rejected.
    async fn append_parts(&self, batch: &Bytes) -> Result<ErrorCode, BatchError> {
        let limits = SplitLimits {
            part_bytes_max: PART_BYTES_MAX,
            record_bytes_max: broker_expansion_limit(self.broker),
            batch_bytes_max: DECOMPRESSED_BYTES_MAX,
        };
        let Self { broker, context, .. } = *self;
        let mut splitter = in_turn(broker, context, || BatchSplitter::new(batch, limits)).await?;
        // The parts together can be larger than the batch, which the quota has already counted.
        let mut prepaid_bytes = batch.len();
        let mut is_first = true;
        while let Some(part) = in_turn(broker, context, || splitter.next_part()).await? {
            let extra_bytes = part.len().saturating_sub(prepaid_bytes);
            prepaid_bytes = prepaid_bytes.saturating_sub(part.len());
            self.context.charge(QuotaKey::ProducerByteRate, extra_bytes as f64);
            let request = self.request_of(part);
            // Until a part is stored, the caller can pass the whole batch on.
            let code = if is_first || !context.is_relayable {
                self.finish(start_part(broker, context, &request).await).await
            } else {
                code_of(&RelayedProduce::store_part(broker, context, request).await)
            };
            match code {
                ErrorCode::None => is_first = false,
                // To pass the whole batch on would repeat the earlier parts.
                ErrorCode::NotLeaderOrFollower if !is_first => {
                    return Ok(ErrorCode::RequestTimedOut);
                }
                code => return Ok(code),
            }
        }
        Ok(ErrorCode::None)
    }

    async fn finish(&self, started: StartedProduce) -> ErrorCode {
        code_of(&started.finish(self.broker, self.context).await)
    }

    fn request_of(&self, batch: Bytes) -> ProduceRequest {
        let topic = TopicProduceData {
            name: self.topic.name.clone(),
            topic_id: self.topic.topic_id,
            partition_data: vec![PartitionProduceData { index: self.index, records: Some(batch) }],
        };
        ProduceRequest {
            transactional_id: self.request.transactional_id.clone(),
            acks: self.request.acks,
            timeout_ms: self.request.timeout_ms,
            topic_data: vec![topic],
        }
    }
}

/// Validates and queues a request with one part. The caller has a turn for memory.
pub(in crate::handlers::records) async fn start_part(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &ProduceRequest,
) -> StartedProduce {
    in_turn(broker, context, || start_fully(broker, context, request, true)).await
}

fn start_fully(
    broker: &Broker,
    context: &RequestContext,
    request: &ProduceRequest,
    is_part: bool,
) -> StartedProduce {
    let limits = shared_limits(request, FREE_BYTES);
    let validator = ProduceValidator { broker, context, limits, effort: Effort::Full, is_part };
    start(&validator, request).expect("a full effort rejects what is too costly")
}

/// Other users get the processor between two calls.
async fn in_turn<T>(broker: &Broker, context: &RequestContext, work: impl FnOnce() -> T) -> T {
    let _turn = broker.long_validations.acquire(&context.gate.caller.owner()).await;
    charge_time(context, || spawn::long_work(work))
}

fn code_of(response: &ProduceResponse) -> ErrorCode {
    ErrorCode::from_code(response.responses[0].partition_responses[0].error_code)
}
