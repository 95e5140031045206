//! Produce (API 0): validates batches, appends them through their shards, and returns the results.
//!
//! [`try_start`] runs on a network worker and never waits. It validates every batch and queues the
//! valid ones. Requests that decompress to more than a few megabytes take turns. Meanwhile another
//! thread runs the other tasks of the worker, for example heartbeats between brokers. A batch is not copied: it stays a
//! slice of the request's frame until the log has written it. `produced_batches` verifies
//! transactional batches first.

pub(super) mod parts;

use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use varve_metadata::TopicImage;
use varve_partition::leadership::{LeaderHints, leader_partition};
use varve_partition::shard::error_codes::{batch_error, produce_error};
use varve_partition::shard::{AppendOptions, AppendResponse, PartitionHandle, ProduceError};
use varve_protocol::acl::{Operation, Resource};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::produce::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceData,
    PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceData,
    TopicProduceResponse,
};
use varve_protocol::quota::QuotaKey;
use varve_protocol::records::{
    BatchError, BatchHeader, BatchOrigin, Compression, DecompressError, DecompressLimits,
    TimestampType, ValidatedBatch, ValidationLimits, validate_batch,
};
use varve_protocol::vocabulary::{
    Acks, LeaderEpoch, PartitionIndex, TimestampMs, TopicId, TopicIdPartition,
};
use varve_runtime::metrics::CrcSource;
use varve_runtime::{clock, spawn};
use varve_sabotage::{self as sabotage, Sabotage};
use varve_security::Denial;
use varve_storage::config::{CompactionMemory, LogConfig};
use varve_storage::{AppendError, AppendOrigin};

use crate::broker::Broker;
use crate::handlers::RequestContext;
use crate::handlers::transactions::{NotAppended, ProducedBatches, StartedBatches};

/// The first version whose clients support zstd.
const ZSTD_VERSION_MIN: i16 = 7;
/// The first version with topic IDs.
const TOPIC_ID_VERSION_MIN: i16 = 13;
/// Kafka's admin client may write to internal topics.
const ADMIN_CLIENT_ID: &str = "__admin_client";
/// A request with at least this many bytes of records can keep a network worker busy for long, if
/// they are compressed. Smaller ones are faster without a change of threads.
const LARGE_REQUEST_BYTES: usize = 128 << 10;
/// All batches of a request together may decompress to this many times its size, plus free bytes.
const BYTES_PER_REQUEST_BYTE: usize = 32;
/// The free bytes of a request without a turn for memory.
const QUICK_FREE_BYTES: usize = 1 << 20;
/// What a batch may expand to without a turn for memory: as much as a whole small request. Clients
/// send at most 1 MiB by default.
const ORDINARY_BATCH_BYTES_MAX: usize =
    LARGE_REQUEST_BYTES * BYTES_PER_REQUEST_BYTE + QUICK_FREE_BYTES;
/// The free bytes of a request with a turn for memory.
const FREE_BYTES: usize = 256 << 20;
/// A request that has decompressed to this size begins no further batch. Kafka has no limit.
const DECOMPRESSED_BYTES_MAX: usize = 1 << 30;

/// Kafka ignores the timeout of a request with `acks=1`, so its client may have set none.
const LEADER_ACKS_TIMEOUT_MIN: Duration = Duration::from_secs(30);
/// The same for `acks=0`. It is the default of `delivery.timeout.ms` in Kafka's producer.
const NO_ACKS_TIMEOUT: Duration = Duration::from_secs(120);

/// Why a batch is rejected before it is appended.
#[derive(Clone)]
struct PartitionError {
    code: ErrorCode,
    message: String,
    /// The indexes of the invalid records, if the error concerns single records.
    records: Vec<i32>,
    /// The batch has exceeded the limits for decompression.
    is_too_costly: bool,
}

impl From<Denial> for PartitionError {
    fn from(Denial { code, message }: Denial) -> Self {
        let is_unknown =
            matches!(code, ErrorCode::UnknownTopicId | ErrorCode::UnknownTopicOrPartition);
        Self::new(
            code,
            message.unwrap_or_else(|| {
                if is_unknown { "unknown topic" } else { code.message() }.to_owned()
            }),
        )
    }
}

impl From<BatchError> for PartitionError {
    fn from(error: BatchError) -> Self {
        Self::new(batch_error(&error), error.to_string())
    }
}

impl PartitionError {
    fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), records: Vec::new(), is_too_costly: false }
    }
}

/// One partition of the request.
struct Target {
    topic: usize,
    index: i32,
    /// `None` if the topic is unknown.
    partition: Option<TopicIdPartition>,
    state: TargetState,
}

enum TargetState {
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

/// A request whose batches are queued in their shards.
pub(crate) struct StartedProduce {
    topics: Vec<(String, TopicId)>,
    targets: Vec<Target>,
    batches: StartedBatches,
    began: Instant,
}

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

pub(super) fn batches(request: &ProduceRequest) -> impl Iterator<Item = &Bytes> {
    let partitions = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
    partitions.filter_map(|partition| partition.records.as_ref())
}

/// The limits that the batches of one request share.
struct SharedLimits {
    /// Limits the work.
    decompressed_left: Cell<usize>,
    /// The size of the batches that got another codec. They stay in memory until they are written.
    recompressed: Cell<usize>,
}

fn shared_limits(request: &ProduceRequest, free_bytes: usize) -> SharedLimits {
    let size: usize = batches(request).map(Bytes::len).sum();
    let allowed = size.saturating_mul(BYTES_PER_REQUEST_BYTE).saturating_add(free_bytes);
    SharedLimits {
        decompressed_left: Cell::new(allowed.min(DECOMPRESSED_BYTES_MAX)),
        recompressed: Cell::new(0),
    }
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

impl StartedProduce {
    /// Whether a shard has no room for its batches yet, or the transaction coordinator must verify
    /// them. Later requests of the same connection must then wait, because they could overtake this
    /// one.
    pub(crate) fn is_blocked(&self) -> bool {
        self.batches.is_blocked()
    }

    /// For each batch of the request: its error code if it is not queued, or 0.
    pub(super) fn rejections(&self) -> impl Iterator<Item = i16> + '_ {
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
fn warn_of_limit(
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

/// Validates batches before they are queued.
struct ProduceValidator<'a> {
    broker: &'a Broker,
    context: &'a RequestContext,
    limits: SharedLimits,
    effort: Effort,
    /// Whether the batch results from a split. One of its records may exceed the topic's limit for
    /// the expansion.
    is_part: bool,
}

/// How much a validator decompresses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effort {
    None,
    Quick,
    /// With a turn for a processor.
    Ordinary,
    /// With a turn for a processor, and one for memory.
    Full,
}

impl ProduceValidator<'_> {
    fn check(
        &self,
        request: &ProduceRequest,
        topic: &TopicImage,
        index: i32,
        records: Option<Bytes>,
    ) -> Result<(PartitionHandle, ValidatedBatch), PartitionError> {
        if Acks::from_wire(request.acks).is_none() {
            let message = format!("invalid acks {}, must be -1, 0 or 1", request.acks);
            return Err(PartitionError::new(ErrorCode::InvalidRequiredAcks, message));
        }
        if topic.is_internal && self.context.client_id != ADMIN_CLIENT_ID {
            let message = format!("clients cannot write to the internal topic {}", topic.name);
            return Err(PartitionError::new(ErrorCode::InvalidTopicException, message));
        }
        if topic.is_internal {
            self.context.gate.check(Operation::ClusterAction, Resource::CLUSTER)?;
        }
        let partition = PartitionIndex(index);
        let name = TopicIdPartition { topic_id: topic.id, partition };
        let image = self.broker.metadata.load();
        let handle = leader_partition(&image, &self.broker.partitions, &name, -1).map_err(
            |code| match code {
                ErrorCode::NotLeaderOrFollower => {
                    self.note_rejection(&name, records.as_deref());
                    PartitionError::new(code, "this broker does not lead the partition")
                }
                code => PartitionError::new(code, "unknown partition"),
            },
        )?;
        let config = handle.config().ok_or_else(|| {
            self.note_rejection(&name, records.as_deref());
            let message = "this broker is starting and has not loaded the topic's configuration \
                           yet";
            PartitionError::new(ErrorCode::NotLeaderOrFollower, message)
        })?;
        if self.context.is_overdue {
            self.note_rejection(&name, records.as_deref());
            let message = "the batch was not written, because the user is far above its quota \
                           producer_byte_rate; send it again, or raise the quota";
            return Err(PartitionError::new(ErrorCode::RequestTimedOut, message));
        }
        if self.effort == Effort::Full && self.limits.decompressed_left.get() == 0 {
            // The batch may be valid, so the error is retriable. Each request makes progress.
            self.note_rejection(&name, records.as_deref());
            let message = "the earlier batches of the request decompress to too many bytes; send \
                           this batch again, and use smaller requests";
            return Err(PartitionError::new(ErrorCode::RequestTimedOut, message));
        }
        let batch = self.validate(request, records.unwrap_or_default(), &config)?;
        if topic.is_internal && batch.header.attributes.is_transactional() {
            // The coordinator of the partition would not know these records when their marker comes.
            let message =
                format!("clients cannot write transactions to the internal topic {}", topic.name);
            return Err(PartitionError::new(ErrorCode::InvalidTopicException, message));
        }
        Ok((handle, batch))
    }

    /// Reports a retriable rejection to the shard, so that later batches cannot pass this one.
    fn note_rejection(&self, partition: &TopicIdPartition, records: Option<&[u8]>) {
        if let Some(handle) = self.broker.partitions.get(partition)
            && let Some(Ok(header)) = records.map(BatchHeader::parse)
        {
            handle.note_rejection(
                header,
                self.context.gate.caller.owner(),
                ProduceError::NotLeader,
            );
        }
    }

    fn validate(
        &self,
        request: &ProduceRequest,
        records: Bytes,
        config: &LogConfig,
    ) -> Result<ValidatedBatch, PartitionError> {
        // Compression at a high level takes a hundred times as long as decompression.
        let received = BatchHeader::parse(&records).ok().and_then(|header| header.compression());
        let is_recompressed = config.compression.is_some_and(|own| Some(own) != received);
        let is_compressed = received.is_some_and(|codec| codec != Compression::None);
        if (is_recompressed && matches!(self.effort, Effort::None | Effort::Quick))
            || (is_compressed && self.effort == Effort::None)
        {
            return Err(PartitionError {
                is_too_costly: true,
                ..PartitionError::new(ErrorCode::RequestTimedOut, "")
            });
        }
        if records.is_empty() {
            let message = "a partition needs exactly one record batch, found none";
            return Err(PartitionError::new(ErrorCode::InvalidRecord, message));
        }
        let batch = self.decode(records, is_compressed, config).map_err(|error| match error {
            BatchError::Decompress(DecompressError::TooLarge { .. }) => {
                self.expansion_error(config)
            }
            error => error.into(),
        })?;
        let is_old = self.context.api_version < ZSTD_VERSION_MIN;
        if is_old && batch.compression() == Compression::Zstd {
            let message = "zstd needs version 7 of Produce";
            return Err(PartitionError::new(ErrorCode::UnsupportedCompressionType, message));
        }
        if batch.header.attributes.is_transactional() {
            check_transactional(request, &batch)?;
        }
        check_records(&batch, config, self.broker)?;
        let batch = match config.compression {
            Some(compression) if compression != batch.compression() => {
                self.recompress(&batch, compression, config)?
            }
            _ => batch,
        };
        // As in Kafka, the limit applies to the stored size, not to the received size.
        let size = batch.bytes.len();
        let size_max = config.max_message_bytes as usize;
        if size > size_max {
            let message =
                format!("the batch has {size} bytes, more than max.message.bytes of {size_max}");
            return Err(PartitionError::new(ErrorCode::MessageTooLarge, message));
        }
        Ok(batch)
    }

    /// The size to which a stored batch may expand, and the keys that raise it. Every reader of the
    /// batch needs this memory, so the owner of a topic cannot exceed what the broker allows.
    fn expansion_limit(&self, config: &LogConfig) -> (usize, &'static str) {
        let of_broker = broker_expansion_limit(self.broker);
        let of_topic = if self.is_part {
            usize::MAX
        } else {
            (config.max_message_bytes as usize).max(CompactionMemory::EXPANDED_BYTES_MIN)
        };
        match of_topic.cmp(&of_broker) {
            Ordering::Less => (of_topic, "max.message.bytes of the topic"),
            Ordering::Equal => (of_topic, "max.message.bytes and storage.compaction_bytes_max"),
            Ordering::Greater => (of_broker, "storage.compaction_bytes_max of the brokers"),
        }
    }

    /// The size to which this validator expands a batch.
    fn batch_bytes_max(&self, config: &LogConfig) -> usize {
        let (bytes_max, _) = self.expansion_limit(config);
        if self.effort == Effort::Full {
            bytes_max
        } else {
            bytes_max.min(ORDINARY_BATCH_BYTES_MAX)
        }
    }

    fn expansion_error(&self, config: &LogConfig) -> PartitionError {
        let (bytes_max, keys) = self.expansion_limit(config);
        let message = format!(
            "the batch decompresses to more than {bytes_max} bytes; send smaller batches, or \
             raise {keys}"
        );
        PartitionError {
            is_too_costly: true,
            ..PartitionError::new(ErrorCode::MessageTooLarge, message)
        }
    }

    /// Validates the format of a batch, and charges its decompression to the request.
    fn decode(
        &self,
        records: Bytes,
        is_compressed: bool,
        config: &LogConfig,
    ) -> Result<ValidatedBatch, BatchError> {
        let left = self.limits.decompressed_left.get();
        let batch_max = self.batch_bytes_max(config);
        // With a full effort, only its own size rejects a batch finally.
        let output_max = if self.effort == Effort::Full { batch_max } else { batch_max.min(left) };
        let decompress = DecompressLimits { output_max, ..DecompressLimits::STORED };
        let limits = ValidationLimits { decompress, origin: BatchOrigin::Client };
        let validated = validate_batch(records, &limits);
        let used = match &validated {
            Err(BatchError::Crc { .. }) => {
                self.broker.metrics.storage.crc_failed(CrcSource::Produce, 1);
                0
            }
            _ if !is_compressed => 0,
            Ok(batch) => batch.expanded_bytes,
            // The fault may be in the last byte.
            Err(_) => output_max,
        };
        self.limits.decompressed_left.set(left.saturating_sub(used));
        validated
    }

    fn recompress(
        &self,
        batch: &ValidatedBatch,
        compression: Compression,
        config: &LogConfig,
    ) -> Result<ValidatedBatch, PartitionError> {
        // A batch that arrives without compression has not met this limit yet.
        if batch.expanded_bytes > self.batch_bytes_max(config) {
            return Err(self.expansion_error(config));
        }
        let held = self.limits.recompressed.get();
        if held >= self.broker.config.limits.request_bytes_max.as_usize() {
            let message = "with the compression.type of its topics, the request exceeds \
                           limits.request_bytes_max; send smaller requests";
            return Err(PartitionError::new(ErrorCode::MessageTooLarge, message));
        }
        let mut batch = batch.recompressed(compression, config.compression_level, &limits())?;
        self.limits.recompressed.set(held + batch.bytes.len());
        batch.bytes = self.broker.memory.requests.hold_bytes(batch.bytes);
        Ok(batch)
    }
}

/// The size to which a stored batch of any topic may expand.
fn broker_expansion_limit(broker: &Broker) -> usize {
    CompactionMemory::expanded_bytes_max(broker.config.storage.compaction_bytes_max.0)
}

fn check_transactional(
    request: &ProduceRequest,
    batch: &ValidatedBatch,
) -> Result<(), PartitionError> {
    if request.transactional_id.is_none() {
        let message = "transactional records need a transactional id";
        return Err(PartitionError::new(ErrorCode::TransactionalIdAuthorizationFailed, message));
    }
    if !batch.header.has_producer() {
        let message = "transactional records need a producer id";
        return Err(PartitionError::new(ErrorCode::InvalidRecord, message));
    }
    Ok(())
}

/// Checks the requirements of the topic for single records.
fn check_records(
    batch: &ValidatedBatch,
    config: &LogConfig,
    broker: &Broker,
) -> Result<(), PartitionError> {
    if config.cleanup.compact && batch.has_keyless {
        let message = "records of a compacted topic must have a key";
        let records = batch.keyless_indexes(&limits());
        return Err(PartitionError {
            records,
            ..PartitionError::new(ErrorCode::InvalidRecord, message)
        });
    }
    if config.message_timestamp_type == TimestampType::CreateTime {
        let range_at = |now: TimestampMs| {
            (
                TimestampMs(now.0.saturating_sub(config.message_timestamp_before_max_ms)),
                TimestampMs(now.0.saturating_add(config.message_timestamp_after_max_ms)),
            )
        };
        // The error is final, so both clocks must reject a record. After a machine was suspended, its
        // cluster time is the wrong one until the next heartbeat.
        let (least, most) = range_at(clock::wall());
        if batch.min_timestamp < least || batch.max_timestamp > most {
            let (least, most) = range_at(broker.metadata.now().wall);
            let records = batch.indexes_outside(&limits(), least, most);
            if !records.is_empty() {
                let message =
                    format!("a record's timestamp is outside the allowed range, {least} to {most}");
                return Err(PartitionError {
                    records,
                    ..PartitionError::new(ErrorCode::InvalidTimestamp, message)
                });
            }
        }
    }
    Ok(())
}

/// The limits for a batch that has passed validation.
fn limits() -> DecompressLimits {
    DecompressLimits::STORED
}
