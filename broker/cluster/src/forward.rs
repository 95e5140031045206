//! Forwards requests that only the controller can decide: those of clients (KIP-590) and the
//! broker's own.
//!
//! A client's request is forwarded unchanged, with its header. The response is returned once this
//! broker's own metadata contains the change, so that the client's next request sees it. If no
//! controller is known or the connection breaks, the request is sent again. If the change was made
//! already, the response says so.
//!
//! All requests share one connection to the controller, which responds in their order. So users
//! take turns before it, and the controller has only a few requests of each broker in memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::Instant;
use varve_budget::Owner;
use varve_controller::{ChangeError, CreatedTopic, NewTopic, ProducerIdBlock, TopicError};
use varve_metadata::topic_config::ConfigMap;
use varve_net::listener::Response;
use varve_net::peers::{PeerError, Peers};
use varve_partition::shard::HostFuture;
use varve_protocol::condition::Condition;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::Actor;
use varve_protocol::messages::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreatableTopicResult,
};
use varve_protocol::messages::describe_configs::{BROKER_RESOURCE, DescribeConfigsResource};
use varve_protocol::messages::{
    AllocateProducerIdsRequest, CreateTopicsRequest, DescribeConfigsRequest, DescribeQuorumRequest,
    ForwardRequest, ForwardResponse,
};
use varve_protocol::vocabulary::{BrokerId, ProducerId};
use varve_protocol::wire::{
    EncodedFrame, FramePiece, Message, Reader, Request, RequestHeader, ResponseHeader,
    encode_request,
};
use varve_runtime::clock;
use varve_runtime::fair_semaphore::{FairSemaphore, Permit};

use crate::metadata_log::{ControllerGateway, MetadataHandle};

/// How long a request waits until a controller is known.
const CONTROLLER_WAIT_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit for a forwarded request, over all controllers that it is sent to. It may wait as long
/// for its turn.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(30);
/// The backoff before the next attempt, if a controller did not respond or no longer is one.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);
/// How long a response waits for this broker's metadata.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a health check waits for the warnings of another broker.
const CONDITIONS_TIMEOUT: Duration = Duration::from_millis(300);
/// The requests of clients that a broker forwards at once: for all users, and for one of them. The
/// rest of the 64 requests of a connection is for the broker's own.
const FORWARDS_MAX: usize = 48;
const USER_FORWARDS_MAX: usize = 16;
/// Larger requests count towards [`LARGE_FORWARDS_MAX`] instead.
const SMALL_FORWARD_BYTES_MAX: usize = 16 << 10;
/// The large requests that a broker forwards at once. One user gets only one of these turns.
const LARGE_FORWARDS_MAX: usize = 2;

/// Forwards requests to the controller. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Forwarder {
    peers: Peers,
    metadata: MetadataHandle,
    turns: ForwardTurns,
    catch_up: Arc<SharedCheck>,
}

/// Why a request could not be forwarded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ForwardError {
    /// This broker has become the controller and decides itself.
    #[error("this broker is the controller")]
    LocalController,
    /// There was no controller, or no response, within the limit.
    #[error("no controller responded")]
    NoController,
    /// The request could not be encoded.
    #[error(transparent)]
    Peer(PeerError),
}

impl Forwarder {
    pub fn new(peers: Peers, metadata: MetadataHandle) -> Forwarder {
        let turns = ForwardTurns::new();
        Forwarder { peers, metadata, turns, catch_up: Arc::default() }
    }

    /// Waits until a client may forward a request of this size. `None` after `FORWARD_TIMEOUT`.
    pub async fn turn(&self, owner: &Owner, bytes: usize) -> Option<Permit> {
        self.turns.acquire(owner, bytes).await
    }

    /// Waits until this broker's metadata has every change that the controller has confirmed so far,
    /// such as a grant through another broker. Returns whether it has.
    ///
    /// However many callers wait, the controller has one request of this broker for them.
    pub async fn catch_up(&self) -> bool {
        self.catch_up.run(self.catch_up_alone()).await
    }

    async fn catch_up_alone(&self) -> bool {
        let Some(request) = own_request(&DescribeQuorumRequest::default()) else { return false };
        self.forward_to_controller(&request).await.is_ok_and(|response| {
            let index = u64::try_from(response.applied_index);
            response.error_code == 0
                && index.is_ok_and(|index| self.metadata.applied_index() >= index)
        })
    }

    /// The connections to other brokers.
    pub const fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Forwards a client's request to the controller. Returns the response, and how long the
    /// client's connection is muted after it.
    ///
    /// # Errors
    /// [`ForwardError`].
    pub async fn forward(&self, request: &ForwardRequest) -> Result<Response, ForwardError> {
        let forwarded = self.forward_to_controller(request).await?;
        // Without a frame, the controller would have closed the client's connection.
        client_response(forwarded).ok_or(ForwardError::NoController)
    }

    pub async fn forward_to_controller(
        &self,
        request: &ForwardRequest,
    ) -> Result<ForwardResponse, ForwardError> {
        let is_done =
            |response: &ForwardResponse| response.error_code != ErrorCode::NotController.code();
        let response = self.send_until_done(request, is_done).await?;
        let index = u64::try_from(response.applied_index).unwrap_or(0);
        // If this broker's metadata lags that far behind, the response is sent anyway: the change
        // was made.
        let _ = tokio::time::timeout(APPLY_TIMEOUT, self.metadata.wait_applied(index)).await;
        Ok(response)
    }

    /// Sends a request to the controller until a response satisfies `is_done`.
    pub async fn send_until_done<R: Request>(
        &self,
        request: &R,
        is_done: impl Fn(&R::Response) -> bool,
    ) -> Result<R::Response, ForwardError> {
        let deadline = Instant::from(clock::now()) + FORWARD_TIMEOUT;
        let mut controllers = self.metadata.watch_controller();
        loop {
            let left = deadline.saturating_duration_since(Instant::from(clock::now()));
            if left.is_zero() {
                return Err(ForwardError::NoController);
            }
            let known = controllers.wait_for(Option::is_some);
            let controller =
                match tokio::time::timeout(CONTROLLER_WAIT_TIMEOUT.min(left), known).await {
                    Ok(Ok(known)) => known.expect("waited for"),
                    _ => return Err(ForwardError::NoController),
                };
            if controller == self.metadata.broker_id() {
                return Err(ForwardError::LocalController);
            }
            match self.send_to_broker(controller, request, left, &mut controllers).await {
                Some(Ok(response)) if is_done(&response) => return Ok(response),
                Some(Err(error @ (PeerError::Encode(_) | PeerError::Decode { .. }))) => {
                    return Err(ForwardError::Peer(error));
                }
                Some(Err(error)) => tracing::debug!(
                    %controller, %error,
                    "request to the controller failed, retrying"
                ),
                Some(Ok(_)) => {}
                // Another broker has become the controller. Ask that one at once.
                None => continue,
            }
            if let Ok(Err(_)) = tokio::time::timeout(RETRY_BACKOFF, controllers.changed()).await {
                // The broker is shutting down.
                return Err(ForwardError::NoController);
            }
        }
    }

    /// Sends a request to the controller without a retry. `None` if there is no response.
    pub async fn send_once<R: Request>(&self, request: &R) -> Option<R::Response> {
        let mut controllers = self.metadata.watch_controller();
        let controller = controllers.borrow().filter(|id| *id != self.metadata.broker_id())?;
        self.send_to_broker(controller, request, FORWARD_TIMEOUT, &mut controllers).await?.ok()
    }

    /// Sends a request to one broker; none if it ceases to be the controller before it responds.
    async fn send_to_broker<R: Request>(
        &self,
        controller: BrokerId,
        request: &R,
        timeout: Duration,
        controllers: &mut watch::Receiver<Option<BrokerId>>,
    ) -> Option<Result<R::Response, PeerError>> {
        tokio::select! {
            biased;
            responded = self.peers.request(controller, request, timeout) => Some(responded),
            () = replaced(controller, controllers) => None,
        }
    }

    /// Asks another broker for its conditions. `None` if it does not respond in time.
    pub async fn conditions_of(&self, broker: BrokerId) -> Option<Vec<Condition>> {
        let resource = DescribeConfigsResource {
            resource_type: BROKER_RESOURCE,
            resource_name: broker.to_string(),
            // No key has this name. An empty list would request all keys.
            configuration_keys: Some(vec![String::new()]),
        };
        let request = DescribeConfigsRequest {
            resources: vec![resource],
            include_conditions: true,
            ..Default::default()
        };
        let forwarded =
            self.peers.request(broker, &own_request(&request)?, CONDITIONS_TIMEOUT).await;
        Some(own_response::<DescribeConfigsRequest>(forwarded.ok()?)?.conditions)
    }

    async fn create(
        &self,
        topics: Vec<NewTopic>,
        caused_by: Actor,
    ) -> Result<Vec<Result<CreatedTopic, TopicError>>, ChangeError> {
        let names: Vec<String> = topics.iter().map(|topic| topic.name.clone()).collect();
        let topics = topics.into_iter().map(creatable).collect();
        let request = CreateTopicsRequest { topics, ..CreateTopicsRequest::default() };
        let request = own_request(&request).ok_or(ChangeError::NotController)?;
        let request = ForwardRequest { caused_by, ..request };
        let forwarded =
            self.forward_to_controller(&request).await.map_err(|_| ChangeError::NotController)?;
        let response =
            own_response::<CreateTopicsRequest>(forwarded).ok_or(ChangeError::NotController)?;
        let mut results: Vec<Result<CreatedTopic, TopicError>> = Vec::new();
        for name in names {
            let found = response.topics.iter().find(|topic| topic.name == name);
            results.push(found.map_or(Err(TopicError::UnknownTopic), result));
        }
        Ok(results)
    }

    async fn allocate(&self) -> Result<ProducerIdBlock, ChangeError> {
        let broker_id = self.metadata.broker_id().0;
        let request = AllocateProducerIdsRequest { broker_id, broker_epoch: self.peers.epoch() };
        let not_controller = ErrorCode::NotController.code();
        let asked =
            self.send_until_done(&request, |response| response.error_code != not_controller).await;
        let response = asked.ok().filter(|response| response.error_code == 0);
        let response = response.ok_or(ChangeError::NotController)?;
        let start = response.producer_id_start;
        let end = start + i64::from(response.producer_id_len);
        Ok(ProducerIdBlock { start: ProducerId(start), end: ProducerId(end) })
    }
}

impl ControllerGateway for Forwarder {
    fn create_topics(
        &self,
        topics: Vec<NewTopic>,
        caused_by: Actor,
    ) -> HostFuture<'_, Result<Vec<Result<CreatedTopic, TopicError>>, ChangeError>> {
        Box::pin(self.create(topics, caused_by))
    }

    fn allocate_producer_ids(&self) -> HostFuture<'_, Result<ProducerIdBlock, ChangeError>> {
        Box::pin(self.allocate())
    }
}

/// Waits until another broker is the controller, or none has been for [`CONTROLLER_WAIT_TIMEOUT`].
/// During an election, the old controller may still respond.
async fn replaced(controller: BrokerId, controllers: &mut watch::Receiver<Option<BrokerId>>) {
    loop {
        if controllers.wait_for(|now| *now != Some(controller)).await.is_err() {
            // The broker is shutting down, which also ends the request.
            return std::future::pending().await;
        }
        let elected = controllers.wait_for(Option::is_some);
        let elected = tokio::time::timeout(CONTROLLER_WAIT_TIMEOUT, elected).await;
        if !matches!(elected, Ok(Ok(now)) if *now == Some(controller)) {
            return;
        }
    }
}

#[derive(Clone, Debug)]
struct ForwardTurns {
    small: FairSemaphore,
    large: FairSemaphore,
}

impl ForwardTurns {
    fn new() -> Self {
        Self {
            small: FairSemaphore::with_owner_limit(FORWARDS_MAX, USER_FORWARDS_MAX),
            large: FairSemaphore::with_owner_limit(LARGE_FORWARDS_MAX, 1),
        }
    }

    async fn acquire(&self, owner: &Owner, bytes: usize) -> Option<Permit> {
        let turns = if bytes <= SMALL_FORWARD_BYTES_MAX { &self.small } else { &self.large };
        match turns.try_acquire(owner) {
            Some(turn) => Some(turn),
            None => tokio::time::timeout(FORWARD_TIMEOUT, turns.acquire(owner)).await.ok(),
        }
    }
}

/// Runs one check at a time. Each caller gets the result of a check that began after its call.
#[derive(Debug, Default)]
struct SharedCheck {
    begun_count: AtomicU64,
    /// Held during a check.
    last: tokio::sync::Mutex<CompletedCheck>,
}

#[derive(Debug, Default)]
struct CompletedCheck {
    /// The first check has the number 1.
    number: u64,
    has_passed: bool,
}

impl SharedCheck {
    async fn run(&self, check: impl Future<Output = bool>) -> bool {
        let begun_before = self.begun_count.load(Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if last.number <= begun_before {
            let number = self.begun_count.fetch_add(1, Ordering::SeqCst) + 1;
            let has_passed = check.await;
            *last = CompletedCheck { number, has_passed };
        }
        last.has_passed
    }
}

const SIZE_BYTES: usize = 4;

/// The response to the client. `None` if the controller sent none.
fn client_response(forwarded: ForwardResponse) -> Option<Response> {
    let frame = framed(forwarded.frame?);
    let throttle_time_ms = u64::try_from(forwarded.throttle_time_ms).unwrap_or(0);
    Some(Response { frame, mute: Duration::from_millis(throttle_time_ms) })
}

/// Puts the size back in front of a frame.
pub fn framed(bytes: Bytes) -> EncodedFrame {
    let mut size = BytesMut::with_capacity(SIZE_BYTES);
    size.put_i32(i32::try_from(bytes.len()).expect("it came in a frame"));
    let len = SIZE_BYTES + bytes.len();
    let pieces = vec![FramePiece::Bytes(size.freeze()), FramePiece::Bytes(bytes)];
    EncodedFrame { pieces, len }
}

fn creatable(topic: NewTopic) -> CreatableTopic {
    let assignments = topic.assignments.into_iter().map(|assignment| CreatableReplicaAssignment {
        partition_index: assignment.partition,
        broker_ids: assignment.brokers,
    });
    let configs = topic.configs.into_iter();
    CreatableTopic {
        name: topic.name,
        num_partitions: topic.partition_count.unwrap_or(-1),
        replication_factor: topic.replication_factor.unwrap_or(-1),
        assignments: assignments.collect(),
        configs: configs.map(|(name, value)| CreatableTopicConfig { name, value }).collect(),
    }
}

/// Wraps a request of this broker, in the newest version.
pub fn own_request<R: Request>(request: &R) -> Option<ForwardRequest> {
    let frame = encode_frame(request, R::API.announced().max_version, None)?;
    Some(ForwardRequest { frame, ..ForwardRequest::default() })
}

/// Encodes a request for [`ForwardRequest::frame`].
pub fn encode_frame<R: Request>(
    request: &R,
    api_version: i16,
    client_id: Option<String>,
) -> Option<Bytes> {
    let header =
        RequestHeader { api_key: R::API.code(), api_version, correlation_id: 0, client_id };
    Some(encode_request(&header, request).ok()?.to_bytes().ok()?.slice(SIZE_BYTES..))
}

/// Unwraps the response to an [`own_request`].
pub fn own_response<R: Request>(forwarded: ForwardResponse) -> Option<R::Response> {
    decode_frame::<R>(forwarded.frame?, R::API.announced().max_version)
}

/// Decodes [`ForwardResponse::frame`].
pub fn decode_frame<R: Request>(frame: Bytes, version: i16) -> Option<R::Response> {
    let mut reader = Reader::new(frame);
    ResponseHeader::decode(&mut reader, R::API, version).ok()?;
    Message::decode(&mut reader, version).ok()
}

fn result(topic: &CreatableTopicResult) -> Result<CreatedTopic, TopicError> {
    let words = || topic.error_message.clone().unwrap_or_default();
    match ErrorCode::from_code(topic.error_code) {
        ErrorCode::None => Ok(CreatedTopic {
            id: topic.topic_id,
            partition_count: topic.num_partitions,
            replication_factor: topic.replication_factor,
            configs: ConfigMap::new(),
        }),
        ErrorCode::TopicAlreadyExists => Err(TopicError::Exists(topic.name.clone())),
        code => Err(TopicError::ByController { code, message: words() }),
    }
}

/// The controller's response to a forwarded request. `applied_index` is the last metadata log entry
/// that the controller has applied.
pub fn respond(applied_index: u64, response: Option<&Response>) -> ForwardResponse {
    let bytes = response.and_then(|response| response.frame.to_bytes().ok());
    let mute = response.map_or(Duration::ZERO, |response| response.mute);
    let code = if bytes.is_some() { ErrorCode::None } else { ErrorCode::UnknownServerError };
    ForwardResponse {
        error_code: code.code(),
        applied_index: i64::try_from(applied_index).unwrap_or(i64::MAX),
        frame: bytes.map(|bytes| bytes.slice(SIZE_BYTES.min(bytes.len())..)),
        throttle_time_ms: i32::try_from(mute.as_millis()).unwrap_or(i32::MAX),
    }
}

/// The response of a broker that is not the controller.
pub fn not_controller() -> ForwardResponse {
    ForwardResponse { error_code: ErrorCode::NotController.code(), ..ForwardResponse::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: one user held the only turn for large requests, and others waited without a
    /// limit.
    #[tokio::test(start_paused = true)]
    async fn one_user_leaves_a_turn_for_large_requests() {
        let turns = ForwardTurns::new();
        let first = Owner::parse("User:first");
        let held = turns.acquire(&first, 1 << 20).await;
        assert!(held.is_some());
        assert!(turns.acquire(&first, 1 << 20).await.is_none());
        assert!(turns.acquire(&Owner::parse("User:second"), 1 << 20).await.is_some());
    }

    /// Regression: a request for a controller that had just died waited 30 s for its successor,
    /// although no quorum was left.
    #[tokio::test(start_paused = true)]
    async fn request_ends_when_no_controller_is_elected() {
        let (controller, mut controllers) = watch::channel(Some(BrokerId(1)));
        let waiting = replaced(BrokerId(1), &mut controllers);
        let mut waiting = std::pin::pin!(waiting);
        assert!(tokio::time::timeout(FORWARD_TIMEOUT, &mut waiting).await.is_err());
        controller.send_replace(None);
        assert!(tokio::time::timeout(2 * CONTROLLER_WAIT_TIMEOUT, waiting).await.is_ok());
    }

    #[tokio::test]
    async fn callers_share_a_check_that_began_after_their_calls() {
        let shared = SharedCheck::default();
        let check = |result: bool| async move {
            tokio::task::yield_now().await;
            result
        };
        let results = tokio::join!(
            shared.run(check(false)),
            shared.run(check(true)),
            shared.run(check(true))
        );
        assert_eq!(results, (false, true, true));
        assert_eq!(shared.begun_count.load(Ordering::SeqCst), 2);
    }

    #[test]
    fn forwarded_response_mutes_the_client() {
        let response = |mute| Response { frame: framed(Bytes::from_static(b"response")), mute };
        for mute in [Duration::ZERO, Duration::from_millis(250)] {
            let received = client_response(respond(7, Some(&response(mute)))).unwrap();
            assert_eq!(received.mute, mute);
            assert_eq!(received.frame.to_bytes().unwrap(), b"\0\0\0\x08response"[..]);
        }
        assert!(client_response(respond(7, None)).is_none());
    }
}
