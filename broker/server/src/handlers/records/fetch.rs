//! Fetch (API 1): resolves the fetch session, reads the partitions, and waits until there are
//! enough records.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use varve_metadata::MetadataImage;
use varve_partition::consumer_fetch::read::{self, Bounds, Target};
use varve_partition::consumer_fetch::session::{
    MarkedPartition, PartitionKey, ReadConditions, RequestSession, RequestedPartition,
    SessionRequest, TopicKey,
};
use varve_partition::leadership::{LeaderHints, hosted_partition};
use varve_partition::shard::{PartitionHandle, ReplicaRole};
use varve_protocol::acl::Operation;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, FetchableTopicResponse,
    LeaderIdAndEpoch, NodeEndpoint, PartitionData,
};
use varve_protocol::quota::QuotaKey;
use varve_protocol::records::{BatchHeader, Compression, HEADER_BYTES};
use varve_protocol::vocabulary::{
    BrokerId, IsolationLevel, Offset, PartitionIndex, TopicId, TopicIdPartition,
};
use varve_protocol::wire::RecordSet;
use varve_runtime::{clock, random};
use varve_sabotage::{self as sabotage, Sabotage};
use varve_security::Gate;

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// Memory per partition until the response is written, without its records.
const PARTITION_BYTES: usize = 1_024;
/// Memory for an aborted transaction in a response, and for its encoding.
const ABORTED_BYTES: usize = 33;
/// The first version with fetch sessions.
const SESSION_VERSION_MIN: i16 = 7;
/// The first version whose clients support zstd.
const ZSTD_VERSION_MIN: i16 = 10;
/// The first version with topic IDs.
const TOPIC_ID_VERSION_MIN: i16 = 13;

impl Handler for FetchRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(mut self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let is_replica = self.replica_id >= 0 || self.replica_state.replica_id >= 0;
        let version = context.api_version;
        let wait = context.fetch_wait(self.max_wait_ms);
        let bytes_min = usize::try_from(self.min_bytes).unwrap_or(0);
        let Some(isolation) = IsolationLevel::from_wire(self.isolation_level) else {
            return reject(context, version, self);
        };
        if context.is_overdue {
            return throttled(context, &self);
        }
        let bounds = Bounds {
            bytes_max: context.fetch_bytes_max(self.max_bytes),
            is_read_committed: isolation == IsolationLevel::ReadCommitted
                && !sabotage::is_on(Sabotage::IgnoreIsolationLevel),
            allows_follower: !self.rack_id.is_empty(),
            has_lease: broker.is_up_to_date(),
        };
        let rack = std::mem::take(&mut self.rack_id);
        let conditions = ReadConditions {
            is_read_committed: bounds.is_read_committed,
            rack: rack.clone(),
            // Read this before the image. If the metadata changes in between, the next fetch reads all
            // partitions again.
            metadata_index: broker.metadata.applied_index(),
        };
        let session = session_request(context, self, conditions);
        let resolved = broker.fetch_sessions.resolve(session, clock::monotonic());
        let (session, partitions) = match resolved {
            Ok(resolved) => resolved,
            Err(code) => {
                context.note_error(code);
                return FetchResponse { error_code: code.code(), ..FetchResponse::default() };
            }
        };
        // A small request can read many partitions through its session. The session copies the
        // rack.
        let held_bytes = partitions.iter().map(bytes_of).sum::<usize>() + 2 * rack.len();
        context.hold_only(&broker.memory, held_bytes);
        let owner = context.gate.caller.owner();
        let read = |partitions| {
            let targets =
                find_targets(broker, &context.gate, &session, partitions, is_replica, &rack);
            read::read(targets, bounds, &broker.remote, &owner)
        };
        let until = WaitUntil { bytes_min, timeout: wait, broker, bounds, held_bytes };
        let outcomes = read_until(context, &session, partitions, read, until).await;
        let mut results = Vec::with_capacity(outcomes.len());
        let mut hints = LeaderHints::default();
        for (target, mut data) in outcomes {
            // Do not return OFFSET_OUT_OF_RANGE if this broker may lack records: a partitioned leader
            // does not know what its successor has appended, and a follower may lag. The client would
            // reset its position.
            if is_past_end(&data, &target)
                && !target.partition.as_ref().is_ok_and(|handle| broker.has_latest(handle))
            {
                data = read::rejected(ErrorCode::NotLeaderOrFollower);
            }
            // For the same reason, do not confirm that the client has reached the end.
            if confirms_end(&data, &target, bounds)
                && !target.partition.as_ref().is_ok_and(|handle| knows_end(broker, handle))
            {
                data = read::rejected(ErrorCode::NotLeaderOrFollower);
            }
            if version < ZSTD_VERSION_MIN {
                reject_zstd(&mut data);
            }
            let aborted_count = data.aborted_transactions.as_ref().map_or(0, Vec::len);
            if aborted_count > 0 && context.reserve(broker, aborted_count * ABORTED_BYTES).is_err()
            {
                // The next fetch waits for memory, and returns them.
                drop_records(&mut data);
            }
            let key = &target.marked.key;
            data.partition_index = key.partition;
            if LeaderHints::is_due(data.error_code) {
                add_current_leader(broker, &context.gate, key, &mut data, &mut hints);
            }
            if data.error_code != 0 {
                context.note_error(ErrorCode::from_code(data.error_code));
            } else {
                count_bytes_out(broker, key, &target, data.records.len());
            }
            results.push((target.marked, data));
        }
        let bytes: usize = results.iter().map(|(_, data)| data.records.len()).sum();
        context.charge(QuotaKey::ConsumerByteRate, bytes as f64);
        let draw = || random::number() as i32;
        let now = clock::monotonic();
        let (session_id, changed) = broker.fetch_sessions.finish(session, results, now, draw);
        let image = broker.metadata.load();
        let endpoints = hints.endpoints(&image, context.listener());
        let node_endpoints = endpoints.map(|(id, endpoint, rack)| NodeEndpoint {
            node_id: id.0,
            host: endpoint.host.clone(),
            port: i32::from(endpoint.port),
            rack,
        });
        let node_endpoints = node_endpoints.collect();
        let responses = by_topic(changed);
        FetchResponse { session_id, responses, node_endpoints, ..FetchResponse::default() }
    }
}

fn drop_records(data: &mut PartitionData) {
    data.records = RecordSet::default();
    if let Some(aborted) = &mut data.aborted_transactions {
        *aborted = Vec::new();
    }
}

/// The memory for a partition. A request can have far longer names than any topic.
fn bytes_of(marked: &MarkedPartition) -> usize {
    match &marked.key.topic {
        TopicKey::Name(name) => PARTITION_BYTES.max(name.len()),
        TopicKey::Id(_) => PARTITION_BYTES,
    }
}

/// Finds partitions on this broker, and watches them.
fn find_targets(
    broker: &Broker,
    gate: &Gate,
    session: &RequestSession,
    partitions: Vec<MarkedPartition>,
    is_replica: bool,
    rack: &str,
) -> Vec<Target> {
    let image = broker.metadata.load();
    let target = |marked: MarkedPartition| {
        let key = &marked.key;
        let slot = marked.slot;
        let partition = if is_replica {
            // Followers use a separate listener, so a replica ID on this listener is not trusted.
            Err(ErrorCode::ClusterAuthorizationFailed)
        } else {
            find(gate, &image, key)
                .and_then(|name| hosted_partition(&image, &broker.partitions, &name))
                .and_then(|handle| {
                    // Only a client with a rack may read from a follower. The leader has more than
                    // one that is out of sync.
                    let own = broker.metadata.broker_id();
                    let is_behind = !rack.is_empty() && !handle.role().isr.contains(&own);
                    if is_behind { Err(ErrorCode::NotLeaderOrFollower) } else { Ok(handle) }
                })
        };
        if let Ok(handle) = &partition {
            session.keep_watch(slot, handle.watch(session.waiter(), slot));
        }
        let nearest = partition.as_ref().ok().and_then(|handle| nearest(&image, handle, rack));
        Target { marked, partition, nearest }
    };
    partitions.into_iter().map(target).collect()
}

/// Adds the current leader of a partition to its response, if it is known (KIP-951).
fn add_current_leader(
    broker: &Broker,
    gate: &Gate,
    key: &PartitionKey,
    data: &mut PartitionData,
    hints: &mut LeaderHints,
) {
    let image = broker.metadata.load();
    let Ok(name) = find(gate, &image, key) else { return };
    if let Some((leader, epoch)) = hints.note(&image, &broker.partitions, &name) {
        data.current_leader = LeaderIdAndEpoch { leader_id: leader.0, leader_epoch: epoch.0 };
    }
}

/// Adds the size of the returned records to the metrics of their topic.
fn count_bytes_out(broker: &Broker, key: &PartitionKey, target: &Target, size: usize) {
    if size > 0
        && let Ok(handle) = &target.partition
        && let Some(series) = handle.known_metrics(&broker.metrics, || topic_name(broker, key))
    {
        series.bytes_out.add(size as u64);
    }
}

/// Whether the response is OFFSET_OUT_OF_RANGE for an offset that is not before the log start.
fn is_past_end(data: &PartitionData, target: &Target) -> bool {
    let Ok(handle) = &target.partition else { return false };
    data.error_code == ErrorCode::OffsetOutOfRange.code()
        && target.marked.requested.fetch_offset >= handle.first_offset()
}

/// Whether the response tells the client that no further record can be read.
fn confirms_end(data: &PartitionData, target: &Target, bounds: Bounds) -> bool {
    let end = if bounds.is_read_committed { data.last_stable_offset } else { data.high_watermark };
    data.error_code == 0
        && data.diverging_epoch.epoch < 0
        && data.records.is_empty()
        && target.marked.requested.fetch_offset.0 >= end
}

/// Whether no record can have been committed without this replica. A follower that is fenced leaves
/// the in-sync set, so it needs the lease too.
fn knows_end(broker: &Broker, handle: &PartitionHandle) -> bool {
    match handle.role().name {
        ReplicaRole::Follower => broker.is_up_to_date(),
        _ => broker.has_latest(handle),
    }
}

/// Returns an in-sync replica in the client's rack, if this broker leads the partition from another
/// rack (KIP-392).
fn nearest(image: &MetadataImage, handle: &PartitionHandle, rack: &str) -> Option<BrokerId> {
    if rack.is_empty() {
        return None;
    }
    let role = handle.role();
    let is_near = |id: &BrokerId| {
        let broker = image.broker(*id).filter(|broker| !broker.is_fenced);
        broker.is_some_and(|broker| broker.rack.as_deref() == Some(rack))
    };
    if role.name != ReplicaRole::Leader || role.leader.is_some_and(|leader| is_near(&leader)) {
        return None;
    }
    role.isr.iter().copied().find(is_near)
}

/// A response without partitions, as Kafka sends above a quota. The request has not updated the
/// session, so the client must begin a new one.
fn throttled(context: &RequestContext, request: &FetchRequest) -> FetchResponse {
    context.charge(QuotaKey::ConsumerByteRate, 0.0);
    let is_incremental = context.api_version >= SESSION_VERSION_MIN && request.session_epoch > 0;
    let code = if is_incremental { ErrorCode::InvalidFetchSessionEpoch } else { ErrorCode::None };
    FetchResponse { error_code: code.code(), ..FetchResponse::default() }
}

/// Rejects an invalid request with an error for every partition, as Kafka does.
fn reject(context: &RequestContext, version: i16, request: FetchRequest) -> FetchResponse {
    let code = ErrorCode::UnknownServerError;
    context.note_error(code);
    let partition = |partition: FetchPartition| PartitionData {
        partition_index: partition.partition,
        ..read::rejected(code)
    };
    let topic = |topic: FetchTopic| FetchableTopicResponse {
        topic: topic.topic,
        topic_id: topic.topic_id,
        partitions: topic.partitions.into_iter().map(partition).collect(),
    };
    let by_name = request.topics.into_iter().filter(|_| version < TOPIC_ID_VERSION_MIN);
    FetchResponse {
        error_code: code.code(),
        responses: by_name.map(topic).collect(),
        ..FetchResponse::default()
    }
}

/// The latest result for a partition.
struct ReadResult {
    target: Target,
    data: PartitionData,
    /// The size of the records. Stays the same when they are dropped during the wait.
    bytes: usize,
}

/// When a fetch stops waiting for records.
#[derive(Clone, Copy)]
struct WaitUntil<'a> {
    bytes_min: usize,
    timeout: Duration,
    broker: &'a Broker,
    bounds: Bounds,
    /// What the fetch is charged for.
    held_bytes: usize,
}

impl WaitUntil<'_> {
    /// How long the response should wait for the lease, without which it cannot confirm an end. A
    /// new controller interrupts the lease, and some clients rejoin their group after an error.
    fn lease_patience(&self, results: &BTreeMap<u64, ReadResult>) -> Option<Duration> {
        if self.broker.is_up_to_date() {
            return None;
        }
        let needs_lease =
            results.values().any(|result| confirms_end(&result.data, &result.target, self.bounds));
        let has_error = results.values().any(|result| result.data.error_code != 0);
        if needs_lease && !has_error {
            self.broker.lease.patience(clock::monotonic())
        } else {
            None
        }
    }
}

/// Reads until there are `bytes_min` bytes or an error, or until the time is over. After the first
/// pass, reads only partitions that have changed.
async fn read_until<F: Future<Output = read::Pass>>(
    context: &RequestContext,
    session: &RequestSession,
    mut partitions: Vec<MarkedPartition>,
    read: impl Fn(Vec<MarkedPartition>) -> F,
    mut until: WaitUntil<'_>,
) -> Vec<(Target, PartitionData)> {
    let memory = &until.broker.memory;
    let mut wait_began = None;
    let mut may_await_lease = true;
    let mut is_over = until.timeout.is_zero() || session.is_empty();
    let mut results: BTreeMap<u64, ReadResult> = BTreeMap::new();
    loop {
        let pass = read(partitions).await;
        for (target, data) in pass.partitions {
            let slot = target.marked.slot;
            let bytes = data.records.len();
            results.insert(slot, ReadResult { target, data, bytes });
        }
        if results.len() * PARTITION_BYTES > until.held_bytes {
            until.held_bytes = results.len() * PARTITION_BYTES;
            context.hold_only(memory, until.held_bytes);
        }
        let bytes = results.values().map(|result| result.bytes).sum::<usize>();
        is_over |= pass.is_urgent || bytes >= until.bytes_min;
        if is_over
            && may_await_lease
            && let Some(patience) = until.lease_patience(&results)
        {
            results.values_mut().for_each(|result| drop_records(&mut result.data));
            let waiting = context.remotely(async {
                tokio::select! {
                    biased;
                    () = until.broker.lease.wait_for_renewal() => false,
                    () = context.long_poll_over(memory, clock::now(), patience) => false,
                    () = session.waiter().woken() => !session.waiter().is_cancelled(),
                }
            });
            may_await_lease = waiting.await;
            partitions = session.take_changed();
            continue;
        }
        if is_over && bytes == pass.bytes {
            return results.into_values().map(|result| (result.target, result.data)).collect();
        }
        if is_over {
            // Read the dropped records again.
            let with_records = results.values().filter(|result| result.bytes > 0);
            partitions = with_records.map(|result| result.target.marked.clone()).collect();
            continue;
        }
        // Records keep their segment files open, so drop them during the wait.
        for result in results.values_mut() {
            drop_records(&mut result.data);
        }
        let began = *wait_began.get_or_insert_with(clock::now);
        let is_timeout = context.remotely(async {
            tokio::select! {
                biased;
                () = context.long_poll_over(memory, began, until.timeout) => true,
                () = session.waiter().woken() => session.waiter().is_cancelled(),
            }
        });
        is_over = is_timeout.await;
        partitions = session.take_changed();
    }
}

fn session_request(
    context: &RequestContext,
    request: FetchRequest,
    conditions: ReadConditions,
) -> SessionRequest {
    let version = context.api_version;
    let uses_ids = version >= TOPIC_ID_VERSION_MIN;
    let key_of = |name: String, id: TopicId| {
        if uses_ids { TopicKey::Id(id) } else { TopicKey::Name(name.into()) }
    };
    let mut partitions = Vec::new();
    for topic in request.topics {
        let key = key_of(topic.topic, topic.topic_id);
        for partition in topic.partitions {
            let requested = RequestedPartition {
                fetch_offset: Offset(partition.fetch_offset),
                bytes_max: partition.partition_max_bytes,
                current_leader_epoch: partition.current_leader_epoch,
                last_fetched_epoch: partition.last_fetched_epoch,
            };
            let key = PartitionKey { topic: key.clone(), partition: partition.partition };
            partitions.push((key, requested));
        }
    }
    let mut forgotten = Vec::new();
    for topic in request.forgotten_topics_data {
        let key = key_of(topic.topic, topic.topic_id);
        for partition in topic.partitions {
            forgotten.push(PartitionKey { topic: key.clone(), partition });
        }
    }
    let has_sessions = version >= SESSION_VERSION_MIN;
    SessionRequest {
        id: request.session_id,
        epoch: if has_sessions { request.session_epoch } else { -1 },
        principal: context.gate.caller.principal.as_str().into(),
        owner: context.gate.caller.owner(),
        uses_ids,
        conditions,
        partitions,
        forgotten,
    }
}

/// Each read checks its partitions again. After any change of the metadata, a session reads all of them.
fn find(
    gate: &Gate,
    image: &MetadataImage,
    key: &PartitionKey,
) -> Result<TopicIdPartition, ErrorCode> {
    let topic = match &key.topic {
        TopicKey::Name(name) => gate.topic(image, Operation::Read, name),
        TopicKey::Id(id) => gate.topic_by_id(image, Operation::Read, *id),
    };
    Ok(TopicIdPartition {
        topic_id: topic.map_err(|denial| denial.code)?.id,
        partition: PartitionIndex(key.partition),
    })
}

fn topic_name(broker: &Broker, key: &PartitionKey) -> Option<Arc<str>> {
    match &key.topic {
        TopicKey::Name(name) => Some(Arc::clone(name)),
        TopicKey::Id(id) => Some(Arc::clone(&broker.metadata.load().topic_by_id(*id)?.name)),
    }
}

/// Clients with such an old version do not support zstd. Return an error instead of the records.
fn reject_zstd(data: &mut PartitionData) {
    let first = data.records.pieces.first().and_then(|piece| piece.to_bytes().ok());
    let header = first.filter(|bytes| bytes.len() >= HEADER_BYTES);
    let header = header.and_then(|bytes| BatchHeader::parse(&bytes).ok());
    if header.is_some_and(|header| header.compression() == Some(Compression::Zstd)) {
        data.records = RecordSet::default();
        data.error_code = ErrorCode::UnsupportedCompressionType.code();
    }
}

fn by_topic(partitions: Vec<(PartitionKey, PartitionData)>) -> Vec<FetchableTopicResponse> {
    let mut responses: Vec<FetchableTopicResponse> = Vec::new();
    let mut last: Option<TopicKey> = None;
    for (key, data) in partitions {
        if last.as_ref() != Some(&key.topic) {
            let (topic, topic_id) = match &key.topic {
                TopicKey::Name(name) => (name.to_string(), TopicId::ZERO),
                TopicKey::Id(id) => (String::new(), *id),
            };
            responses.push(FetchableTopicResponse { topic, topic_id, partitions: Vec::new() });
            last = Some(key.topic);
        }
        if let Some(response) = responses.last_mut() {
            response.partitions.push(data);
        }
    }
    responses
}
