//! Produce (API 0): validates batches, appends them through their shards, and returns the results.
//!
//! [`try_start`] runs on a network worker and never waits. It validates every batch and queues the
//! valid ones. Requests that decompress to more than a few megabytes take turns. Meanwhile another
//! thread runs the other tasks of the worker, for example heartbeats between brokers. A batch is not copied: it stays a
//! slice of the request's frame until the log has written it. `produced_batches` verifies
//! transactional batches first.
//!
//! `validation` checks a batch, and `response` reports the results.

pub(super) mod parts;
mod response;
mod validation;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use varve_partition::shard::AppendOptions;
use varve_protocol::acl::{Operation, Resource};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use varve_protocol::quota::QuotaKey;
use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::{Acks, PartitionIndex, TopicIdPartition};
use varve_runtime::{clock, spawn};
use varve_sabotage::{self as sabotage, Sabotage};
use varve_security::Denial;
use varve_storage::AppendOrigin;

pub(crate) use self::response::StartedProduce;
use self::response::{TOPIC_ID_VERSION_MIN, Target, TargetState};
pub(super) use self::validation::batches;
use self::validation::{
    Effort, FREE_BYTES, LARGE_REQUEST_BYTES, ORDINARY_BATCH_BYTES_MAX, PartitionError,
    ProduceValidator, QUICK_FREE_BYTES, shared_limits,
};
use crate::broker::Broker;
use crate::handlers::RequestContext;
use crate::handlers::transactions::ProducedBatches;

/// Kafka ignores the timeout of a request with `acks=1`, so its client may have set none.
const LEADER_ACKS_TIMEOUT_MIN: Duration = Duration::from_secs(30);
/// The same for `acks=0`. It is the default of `delivery.timeout.ms` in Kafka's producer.
const NO_ACKS_TIMEOUT: Duration = Duration::from_secs(120);

/// Validates the batches and queues the valid ones. Returns `None` if the request must wait for its turn.
pub(crate) fn try_start(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &ProduceRequest,
) -> Option<StartedProduce> {
    let is_large =
        batches(request).map(|records| records.len()).sum::<usize>() >= LARGE_REQUEST_BYTES;
    let limits = shared_limits(request, QUICK_FREE_BYTES);
    let quick = ProduceValidator {
        broker,
        context,
        limits,
        effort: if is_large { Effort::None } else { Effort::Quick },
        is_part: false,
    };
    start(&quick, request).or_else(|| {
        let _turn = broker.long_validations.try_acquire(&context.gate.caller.owner())?;
        start_with_free_memory(broker, context, request)
    })
}

/// Like [`try_start`], in turn with the other users that decompress much.
pub(crate) async fn start_in_turn(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &ProduceRequest,
) -> StartedProduce {
    let owner = context.gate.caller.owner();
    {
        let _turn = broker.long_validations.acquire(&owner).await;
        if let Some(started) =
            charge_time(context, || start_with_free_memory(broker, context, request))
        {
            return started;
        }
    }
    if request.acks == 0 {
        return Box::pin(parts::append(broker, context, request)).await;
    }
    // No request waits for memory while it has a processor, so ordinary ones can pass.
    let _memory = broker.large_expansions.acquire(&owner).await;
    let _turn = broker.long_validations.acquire(&owner).await;
    charge_time(context, || start_slowly(broker, context, request, Effort::Full))
        .expect("a full effort rejects what is too costly")
}

pub(super) fn charge_time<T>(context: &RequestContext, work: impl FnOnce() -> T) -> T {
    let began = clock::now();
    let result = work();
    context.charge(QuotaKey::RequestPercentage, 100.0 * clock::since(began).as_secs_f64());
    result
}

/// Returns `None` if the request expands unusually, and no turn for memory is free. It takes a free
/// turn first, so that a request is rarely decompressed twice. With `acks=0` it takes none, because
/// a full effort can reject valid batches.
fn start_with_free_memory(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &ProduceRequest,
) -> Option<StartedProduce> {
    let memory = match request.acks {
        0 => None,
        _ => broker.large_expansions.try_acquire(&context.gate.caller.owner()),
    };
    let effort = if memory.is_some() { Effort::Full } else { Effort::Ordinary };
    start_slowly(broker, context, request, effort)
}

fn start_slowly(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &ProduceRequest,
    effort: Effort,
) -> Option<StartedProduce> {
    let free_bytes = match effort {
        Effort::Full => FREE_BYTES,
        // The sender of a part holds a turn for memory, so the part must not wait for one here.
        _ if context.gate.caller.is_relayed => ORDINARY_BATCH_BYTES_MAX,
        _ => QUICK_FREE_BYTES,
    };
    let limits = shared_limits(request, free_bytes);
    let validator = ProduceValidator { broker, context, limits, effort, is_part: false };
    spawn::long_work(|| start(&validator, request))
}

/// The flag of a batch decides, not the field of the request (CVE-2018-17196).
fn check_transactional_id(
    context: &RequestContext,
    request: &ProduceRequest,
) -> Result<(), Denial> {
    let is_transactional = |batch: &Bytes| {
        BatchHeader::parse(batch).is_ok_and(|header| header.attributes.is_transactional())
    };
    match request.transactional_id.as_deref().filter(|_| batches(request).any(is_transactional)) {
        Some(id) => context.gate.check(Operation::Write, Resource::transactional_id(id)),
        None => Ok(()),
    }
}

/// Returns `None`, and queues nothing, if a batch needs more effort than the validator may make.
fn start(validator: &ProduceValidator<'_>, request: &ProduceRequest) -> Option<StartedProduce> {
    let ProduceValidator { broker, context, .. } = *validator;
    let ProduceRequest { transactional_id, timeout_ms, topic_data, .. } = request;
    let acks = Acks::from_wire(request.acks);
    let mut topics = Vec::with_capacity(topic_data.len());
    let mut targets = Vec::new();
    let mut batches = ProducedBatches::new(context.api_version, context.gate.caller.owner());
    let image = broker.metadata.load();
    let id_checked = check_transactional_id(context, request);
    let has_one_batch = matches!(&topic_data[..], [only] if only.partition_data.len() == 1);
    let mut seen = BTreeSet::new();
    for TopicProduceData { name, topic_id, partition_data } in topic_data {
        let found = id_checked.clone().and_then(|()| match context.api_version {
            TOPIC_ID_VERSION_MIN.. => context.gate.topic_by_id(&image, Operation::Write, *topic_id),
            _ => context.gate.topic(&image, Operation::Write, name),
        });
        let found = found.map_err(PartitionError::from);
        for PartitionProduceData { index, records } in partition_data {
            let index = *index;
            let checked = found.clone().and_then(|topic| {
                // One request could otherwise keep a shard busy for seconds.
                if !has_one_batch && !seen.insert((topic.id, index)) {
                    let message = "the request has an earlier batch for this partition";
                    return Err(PartitionError::new(ErrorCode::InvalidRequest, message));
                }
                validator.check(request, topic, index, records.clone())
            });
            if validator.effort != Effort::Full
                && checked.as_ref().is_err_and(|error| error.is_too_costly)
            {
                return None;
            }
            let checked = checked.map(|(handle, batch)| {
                let bytes = batch.bytes.len();
                let records = batch.header.record_count;
                let epoch = handle.leader_epoch();
                batches.push(&broker.verified_partitions, handle.clone(), batch);
                TargetState::Started { handle, epoch, bytes, records }
            });
            let state = checked.unwrap_or_else(TargetState::Rejected);
            let partition = found.as_ref().ok().map(|topic| TopicIdPartition {
                topic_id: topic.id,
                partition: PartitionIndex(index),
            });
            targets.push(Target { topic: topics.len(), index, partition, state });
        }
        // Metrics use the current name of the topic, not the requested one.
        topics.push((found.map_or(name.as_str(), |topic| &topic.name).to_owned(), *topic_id));
    }
    drop(image);
    let acks = acks.unwrap_or(Acks::All);
    let timeout = append_timeout(acks, *timeout_ms);
    let acks = match acks {
        Acks::All if sabotage::is_on(Sabotage::IgnoreAcks) => Acks::None,
        // A replaced leader that is alone in its ISR would acknowledge records without end.
        Acks::Leader if !broker.is_up_to_date() => Acks::All,
        acks => acks,
    };
    let options = AppendOptions {
        origin: AppendOrigin::Client,
        epoch: None,
        acks,
        timeout,
        is_relayable: context.is_relayable,
    };
    let batches = batches.start(transactional_id.clone(), options);
    Some(StartedProduce { topics, targets, batches, began: clock::now() })
}

/// How long a batch waits for the replicas, if its request has this timeout.
pub(super) fn append_timeout(acks: Acks, timeout_ms: i32) -> Duration {
    let requested = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
    match acks {
        Acks::All => requested,
        Acks::Leader => requested.max(LEADER_ACKS_TIMEOUT_MIN),
        Acks::None => NO_ACKS_TIMEOUT,
    }
}
