//! Passes produced batches on to their leader, for clients that would lose them after
//! NOT_LEADER_OR_FOLLOWER.
//!
//! A client with `acks=0` sees no error. KafkaJS repeats a failed request, but skips the brokers that
//! have already responded, so also the new leader. Such a request stays in memory until it has its
//! results, and its appends outlast this broker's leadership. NOT_LEADER_OR_FOLLOWER then means that
//! the leader's log lacks the batch for certain, so the batch can be sent there. An unknown outcome is
//! REQUEST_TIMED_OUT, and is never repeated.
//!
//! **Order.** A connection finishes its requests one after the other, so batches that are sent in
//! [`RelayedProduce::finish`] keep their order. [`Routes`] decides whether a later request may start
//! before that.

use std::collections::BTreeMap;
use std::iter::repeat;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use varve_cluster::forward::{decode_frame, encode_frame};
use varve_partition::leadership::LeaderHints;
use varve_partition::shard::HANDOVER_RELAY_PAUSE_MS;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::ForwardRequest;
use varve_protocol::messages::produce::{
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, ProduceResponse,
    TopicProduceData,
};
use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::{Acks, BrokerId, LeaderEpoch, PartitionIndex, TopicIdPartition};
use varve_runtime::clock;
use varve_sabotage::{self as sabotage, Sabotage};

use super::produce::{self, StartedProduce, parts};
use crate::broker::Broker;
use crate::broker::relay_links::{RelayLinks, SentRequest};
use crate::handlers::RequestContext;

/// The newest version of Produce that KafkaJS uses. Clients with a newer one find the leader themselves.
const VERSION_MAX: i16 = 7;
/// How long a batch waits between its attempts, in all. It outlasts the pause of a handover.
const BACKOFF_TOTAL_MAX: Duration =
    Duration::from_millis(HANDOVER_RELAY_PAUSE_MS.unsigned_abs() + 3_000);
const BACKOFF_MIN: Duration = Duration::from_millis(2);
const BACKOFF_MAX: Duration = Duration::from_millis(100);
/// The leader's own timeout comes first, so that a slow partition closes no connection to it.
const RESPONSE_MARGIN: Duration = Duration::from_secs(5);
/// A connection sends the batches of further partitions one request at a time.
const ROUTES_MAX: usize = 1_024;

/// Whether the batches of this request are passed on if another broker leads. A batch with a producer
/// ID never is, because its sequence could overtake an earlier one.
pub(crate) fn is_needed(
    broker: &Broker,
    context: &RequestContext,
    request: &ProduceRequest,
) -> bool {
    let has_producer =
        |batch: &Bytes| BatchHeader::parse(batch).is_ok_and(|header| header.has_producer());
    (request.acks == 0 || context.api_version <= VERSION_MAX)
        && broker.relays.is_some()
        && !context.is_overdue
        && !produce::batches(request).any(has_producer)
}

/// A request for which [`is_needed`] holds.
pub(crate) struct RelayedProduce {
    request: ProduceRequest,
    routes: Routes,
    began: Instant,
    /// The attempt at this broker. `None` if it must wait until all earlier requests have finished.
    local: Option<StartedProduce>,
    /// The batches that were passed on at the start.
    sent: Vec<(Vec<Batch>, SentRequest)>,
    is_blocked: bool,
    /// The batch is a part of a split one, whose turn for memory it uses.
    is_part: bool,
}

/// One batch of the request. Its result has the same position in the response.
#[derive(Clone, Copy)]
struct Batch {
    topic: usize,
    position: usize,
    partition: TopicIdPartition,
    /// When the batch was selected.
    leadership: Option<Leadership>,
}

type Leadership = (BrokerId, LeaderEpoch);

/// One result for each batch, or none if no leader has received the batches.
type Results = Vec<PartitionProduceResponse>;

impl RelayedProduce {
    pub(crate) fn new(request: ProduceRequest, routes: Routes) -> Self {
        let began = clock::now();
        let sent = Vec::new();
        Self { request, routes, began, local: None, sent, is_blocked: true, is_part: false }
    }

    /// Stores a part of a split batch at whichever broker leads. The connection is blocked meanwhile.
    pub(super) fn store_part<'a>(
        broker: &'a Arc<Broker>,
        context: &'a RequestContext,
        request: ProduceRequest,
    ) -> BoxFuture<'a, ProduceResponse> {
        let part = Self { is_part: true, ..Self::new(request, Routes::default()) };
        Box::pin(part.finish(broker, context))
    }

    /// Sends all batches that cannot overtake an earlier one of their connection.
    pub(crate) fn start(&mut self, broker: &Arc<Broker>, context: &RequestContext) {
        if !self.routes.are_current(|| self.select(broker, repeat(true))) {
            return;
        }
        let Some(local) = produce::try_start(broker, context, &self.request) else { return };
        self.is_blocked = local.is_blocked();
        let misdirected = self.select(broker, local.rejections().map(is_misdirected));
        self.local = Some(local);
        for (leader, batches) in by_leader(misdirected) {
            let sent = leader.filter(|_| self.routes.are_confirmed(&batches)).and_then(|leader| {
                let owner = context.gate.caller.owner();
                let request = self.envelope(context, &batches)?;
                self.links(broker).try_send(
                    leader,
                    &owner,
                    &request,
                    self.timeout() + RESPONSE_MARGIN,
                )
            });
            match sent {
                Some(sent) => self.sent.push((batches, sent)),
                None => self.is_blocked = true,
            }
        }
    }

    /// Whether later requests of the connection must wait, because they could overtake this one.
    pub(crate) fn is_blocked(&self) -> bool {
        self.is_blocked && !sabotage::is_on(Sabotage::RelayOutOfOrder)
    }

    /// Waits until each batch has a result of its leader, or no leader can be reached in time.
    pub(crate) async fn finish(
        mut self,
        broker: &Arc<Broker>,
        context: &RequestContext,
    ) -> ProduceResponse {
        let local = match self.local.take() {
            Some(local) => local,
            None => self.start_here(broker, context, &self.request).await,
        };
        let mut response = local.finish(broker, context).await;
        for (batches, sent) in std::mem::take(&mut self.sent) {
            let results = context.remotely(receive(broker, context, sent, &batches)).await;
            merge(&mut response, &batches, results);
        }
        let mut stored = Vec::new();
        if codes(&response).any(is_misdirected) {
            stored = Box::pin(self.retry(broker, context, &mut response)).await;
        }
        if self.is_blocked {
            self.routes.on_drained(broker, stored);
        }
        context.note_codes(codes(&response));
        response
    }

    /// Sends the rejected batches to their leaders. Returns those that a leader has stored.
    async fn retry(
        &self,
        broker: &Arc<Broker>,
        context: &RequestContext,
        response: &mut ProduceResponse,
    ) -> Vec<Batch> {
        let mut stored = Vec::new();
        let mut backoff = BACKOFF_MIN;
        let mut backoff_total = Duration::ZERO;
        loop {
            let batches = self.select(broker, codes(response).map(is_misdirected));
            if batches.is_empty() {
                return stored;
            }
            if backoff_total >= BACKOFF_TOTAL_MAX || clock::since(self.began) >= self.timeout() {
                if self.request.acks == 0 {
                    self.routes.on_no_leader();
                }
                return stored;
            }
            self.routes.on_retry(&batches);
            let groups = by_leader(batches);
            let mut attempts = Vec::new();
            for (leader, batches) in &groups {
                attempts.push(self.attempt(broker, context, *leader, batches));
            }
            for (batches, results) in groups.values().zip(join_all(attempts).await) {
                let outcomes = batches.iter().zip(&results);
                stored.extend(
                    outcomes.filter(|(_, result)| result.error_code == 0).map(|(batch, _)| *batch),
                );
                merge(response, batches, results);
            }
            if self.routes.is_closing() {
                return stored;
            }
            if codes(response).any(is_misdirected) {
                tokio::time::sleep(backoff).await;
                backoff_total += backoff;
                backoff = BACKOFF_MAX.min(2 * backoff);
            }
        }
    }

    async fn attempt(
        &self,
        broker: &Arc<Broker>,
        context: &RequestContext,
        leader: Option<BrokerId>,
        batches: &[Batch],
    ) -> Results {
        let Some(leader) = leader else { return Results::new() };
        if leader == broker.metadata.broker_id() {
            let started = self.start_here(broker, context, &self.part(batches)).await;
            return results_of(started.finish(broker, context).await);
        }
        let Some(request) = self.envelope(context, batches) else { return Results::new() };
        let owner = context.gate.caller.owner();
        match self
            .links(broker)
            .send(leader, &owner, &request, self.timeout() + RESPONSE_MARGIN)
            .await
        {
            Some(sent) => context.remotely(receive(broker, context, sent, batches)).await,
            None => Results::new(),
        }
    }

    async fn start_here(
        &self,
        broker: &Arc<Broker>,
        context: &RequestContext,
        request: &ProduceRequest,
    ) -> StartedProduce {
        if self.is_part {
            return Box::pin(parts::start_part(broker, context, request)).await;
        }
        match produce::charge_time(context, || produce::try_start(broker, context, request)) {
            Some(started) => started,
            None => Box::pin(produce::start_in_turn(broker, context, request)).await,
        }
    }

    /// The batches for which `flags` is true, and that may be passed on. A client that gets responses
    /// has a reason to send a batch here only if this broker has led its partition.
    fn select(&self, broker: &Broker, mut flags: impl Iterator<Item = bool>) -> Vec<Batch> {
        let mut batches = Vec::new();
        for (topic, data) in self.request.topic_data.iter().enumerate() {
            for (position, batch) in data.partition_data.iter().enumerate() {
                if flags.next() != Some(true) || sabotage::is_on(Sabotage::RelayNothing) {
                    continue;
                }
                let topic_id = broker.metadata.load().topic_id(&data.name).unwrap_or(data.topic_id);
                let partition =
                    TopicIdPartition { topic_id, partition: PartitionIndex(batch.index) };
                if self.request.acks == 0 || broker.partitions.has_led(&partition) {
                    let leadership = leadership_of(broker, &partition);
                    batches.push(Batch { topic, position, partition, leadership });
                }
            }
        }
        batches
    }

    /// The request with only these batches.
    fn part(&self, batches: &[Batch]) -> ProduceRequest {
        let topic_data = batches.chunk_by(|one, next| one.topic == next.topic).map(|batches| {
            let data = &self.request.topic_data[batches[0].topic];
            let selected = batches.iter().map(|batch| &data.partition_data[batch.position]);
            let partition_data: Vec<PartitionProduceData> = selected.cloned().collect();
            TopicProduceData { name: data.name.clone(), topic_id: data.topic_id, partition_data }
        });
        let ProduceRequest { acks, timeout_ms, .. } = self.request;
        ProduceRequest {
            transactional_id: None,
            acks,
            timeout_ms,
            topic_data: topic_data.collect(),
        }
    }

    fn envelope(&self, context: &RequestContext, batches: &[Batch]) -> Option<ForwardRequest> {
        let client_id = Some(context.client_id.clone());
        let frame = encode_frame(&self.part(batches), context.api_version, client_id)?;
        Some(ForwardRequest { frame, is_relayed: true, ..context.gate.caller.envelope() })
    }

    fn links<'a>(&self, broker: &'a Broker) -> &'a RelayLinks {
        let relays = broker.relays.as_ref().expect("only a broker with peers passes batches on");
        if self.is_part { &relays.parts } else { &relays.batches }
    }

    fn timeout(&self) -> Duration {
        let acks = Acks::from_wire(self.request.acks).unwrap_or(Acks::All);
        produce::append_timeout(acks, self.request.timeout_ms)
    }
}

/// Where the batches of one connection have gone. Clones share the state.
///
/// A batch is passed on at once only on a confirmed route: its leader has stored an earlier batch of the
/// partition, while the connection had no other request. That leader then stores all batches until it hands
/// over. Any other batch that needs passing on blocks the connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Routes(Arc<Mutex<RouteTable>>);

/// Locked for the partitions of one request.
#[derive(Debug, Default)]
struct RouteTable {
    confirmed: BTreeMap<TopicIdPartition, Leadership>,
    /// Whether a batch was sent again since the connection last had only one request. Later
    /// requests may need that too.
    has_retried: bool,
    /// A batch with `acks=0` has found no leader, so the connection closes after the requests that
    /// have arrived. They get one attempt, because a wait would cost other partitions their batches.
    is_closing: bool,
}

impl Routes {
    /// Whether these batches would take the same way as the pending ones.
    fn are_current(&self, batches: impl FnOnce() -> Vec<Batch>) -> bool {
        let table = self.0.lock();
        let is_current = |batch: &Batch| {
            let route = table.confirmed.get(&batch.partition);
            route.is_none_or(|route| Some(*route) == batch.leadership)
        };
        let keeps_order =
            !table.has_retried && (table.confirmed.is_empty() || batches().iter().all(is_current));
        keeps_order || sabotage::is_on(Sabotage::RelayOutOfOrder)
    }

    fn are_confirmed(&self, batches: &[Batch]) -> bool {
        let table = self.0.lock();
        batches.iter().all(|batch| table.confirmed.contains_key(&batch.partition))
    }

    fn on_retry(&self, batches: &[Batch]) {
        let mut table = self.0.lock();
        table.has_retried = true;
        for batch in batches {
            table.confirmed.remove(&batch.partition);
        }
    }

    fn on_no_leader(&self) {
        self.0.lock().is_closing = true;
    }

    fn is_closing(&self) -> bool {
        self.0.lock().is_closing
    }

    /// The only request of the connection has finished.
    fn on_drained(&self, broker: &Broker, stored: Vec<Batch>) {
        let mut table = self.0.lock();
        table.has_retried = false;
        table.confirmed.retain(|partition, route| leadership_of(broker, partition) == Some(*route));
        for Batch { partition, leadership, .. } in stored {
            if let Some(route @ (leader, _)) = leadership
                && leader != broker.metadata.broker_id()
                && table.confirmed.len() < ROUTES_MAX
            {
                table.confirmed.insert(partition, route);
            }
        }
    }
}

async fn receive(
    broker: &Broker,
    context: &RequestContext,
    sent: SentRequest,
    batches: &[Batch],
) -> Results {
    let fail = |code: ErrorCode, message: &str| -> Results {
        let result = |batch: &Batch| PartitionProduceResponse {
            index: batch.partition.partition.0,
            error_code: code.code(),
            base_offset: -1,
            error_message: Some(message.to_owned()),
            ..PartitionProduceResponse::default()
        };
        batches.iter().map(result).collect()
    };
    let frame = match sent.await {
        Some(response) if is_misdirected(response.error_code) => return Results::new(),
        Some(response) if response.error_code != 0 => {
            let message = "this broker does not lead the partition, and the release of its leader \
                           takes no batches from other brokers";
            return fail(ErrorCode::LeaderNotAvailable, message);
        }
        Some(response) => {
            let throttle_ms = u64::try_from(response.throttle_time_ms).unwrap_or(0);
            context.throttle(Duration::from_millis(throttle_ms));
            response.frame
        }
        None => None,
    };
    let response =
        frame.and_then(|frame| decode_frame::<ProduceRequest>(frame, context.api_version));
    let Some(results) = response.map(results_of).filter(|results| results.len() == batches.len())
    else {
        let message = "the batch was passed on to its leader, which has not responded";
        return fail(ErrorCode::RequestTimedOut, message);
    };
    let stored_count = results.iter().filter(|result| result.error_code == 0).count();
    broker.metrics.storage.relayed_batches.add(stored_count as u64);
    results
}

fn leadership_of(broker: &Broker, partition: &TopicIdPartition) -> Option<Leadership> {
    LeaderHints::default().note(&broker.metadata.load(), &broker.partitions, partition)
}

/// Keeps the order of the batches.
fn by_leader(batches: Vec<Batch>) -> BTreeMap<Option<BrokerId>, Vec<Batch>> {
    let mut groups = BTreeMap::<_, Vec<Batch>>::new();
    for batch in batches {
        groups.entry(batch.leadership.map(|(leader, _)| leader)).or_default().push(batch);
    }
    groups
}

fn is_misdirected(code: i16) -> bool {
    code == ErrorCode::NotLeaderOrFollower.code()
}

/// The error codes of all batches, in their order.
fn codes(response: &ProduceResponse) -> impl Iterator<Item = i16> + '_ {
    let results = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    results.map(|result| result.error_code)
}

fn results_of(response: ProduceResponse) -> Results {
    response.responses.into_iter().flat_map(|topic| topic.partition_responses).collect()
}

fn merge(response: &mut ProduceResponse, batches: &[Batch], results: Results) {
    for (batch, result) in batches.iter().zip(results) {
        response.responses[batch.topic].partition_responses[batch.position] = result;
    }
}
