//! From a frame to its response: decodes a request, authorizes it, calls its handler and encodes
//! the response.
//!
//! Every API for clients in the table of [`varve_protocol::messages`] must have a [`Handler`].

use std::future::poll_fn;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use varve_budget::Owner;
use varve_cluster::forward::{self, ForwardError, Forwarder};
use varve_config::KafkaListenerConfig;
use varve_net::listener::{
    FrameStart, Handled, Peer, PeerCertificate, Response, ResponseFuture, Service, SessionEnd,
};
use varve_protocol::condition::BrokerFault;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{
    self, ApiVersionsRequest, ForwardRequest, ForwardResponse, ProduceRequest, ProduceResponse,
};
use varve_protocol::quota::QuotaKey;
use varve_protocol::wire::{
    ApiKey, DecodeError, EncodeError, EncodedFrame, Message, Reader, RequestHeader, encode_response,
};
use varve_runtime::clock;
use varve_runtime::memory::{Memory, Share};
use varve_runtime::metrics::{Phase, RejectReason, TransportKind, UserMetrics};
use varve_runtime::turns::CallQueue;
use varve_security::{Caller, Gate, Login, Principal, quota_client_id};

use super::cluster::api_versions;
use super::context::RequestContext;
use super::handler::{HandledBy, Handler};
use super::permissions::{Permissions, Verdict};
use super::quota_wait::QuotaWait;
use super::records::produce::{self, StartedProduce};
use super::records::relay::{self, RelayedProduce};
use super::session::Session;
use crate::broker::Broker;

/// The limit for the tagged fields of one request. Clients send a few at most.
const TAGS_MAX: usize = 10_000;
/// The memory for handling a request and for its response, per byte of the decoded arrays.
const HANDLED_FACTOR: usize = 4;
/// The memory for handling a request and for its response, per byte of its items.
const ITEM_FACTOR: usize = 2;
/// A request with items of this size is costly, whatever its API.
const COSTLY_ITEM_BYTES: usize = 256 << 10;

/// The size of a request that changes the metadata. It is enough to reassign 100,000 partitions.
const CHANGE_BYTES_MAX: usize = 4 << 20;

/// How long a request that only reads waits for a controller that does not respond. Later requests of the same
/// connection wait as long.
const CONTROLLER_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Handles the requests of one listener for clients.
pub(crate) struct ClientService {
    dispatcher: Dispatcher,
    name: Arc<str>,
    listener: KafkaListenerConfig,
}

struct Dispatcher {
    broker: Arc<Broker>,
}

/// A request whose header was read.
struct IncomingRequest {
    api: ApiKey,
    correlation_id: i32,
    context: RequestContext,
    body: Reader,
    began: Instant,
}

impl ClientService {
    pub(crate) fn new(broker: Arc<Broker>, name: &str, listener: KafkaListenerConfig) -> Self {
        Self { dispatcher: Dispatcher { broker }, name: name.into(), listener }
    }
}

impl Service for ClientService {
    type State = Session;

    fn connection_delay(&self, address: IpAddr) -> Option<Duration> {
        self.dispatcher.broker.security.connection_delay(address)
    }

    fn open(&self, peer: &Peer, certificate: PeerCertificate) -> Session {
        let anonymous = Caller::connected(
            &self.dispatcher.broker.security,
            Arc::clone(&self.name),
            peer.remote.ip(),
        );
        let connection = self.dispatcher.broker.connections.open(peer.order);
        if peer.transport != TransportKind::Tcp {
            connection.note_handshake();
        }
        let connection = Some(Arc::new(connection));
        let suspension = self.dispatcher.broker.suspension();
        let login = Login::new(&self.listener, anonymous, certificate);
        Session { connection, suspension, ..Session::new(login) }
    }

    fn owner(&self, _: &Peer, session: &Session) -> Option<Owner> {
        let login = session.login.lock();
        login.is_admitted().then(|| login.caller().owner())
    }

    fn share(&self, session: &Session) -> Share {
        let login = session.login.lock();
        login.caller().tenant.as_ref().map(|tenant| tenant.share.clone()).unwrap_or_default()
    }

    fn call_queue(&self, session: &Session) -> Arc<CallQueue> {
        let login = session.login.lock();
        let anonymous = &self.dispatcher.broker.security.tenants.anonymous;
        Arc::clone(&login.caller().tenant.as_ref().unwrap_or(anonymous).calls)
    }

    fn check(&self, session: &mut Session, has_responded: bool) -> Result<(), SessionEnd> {
        if has_responded && let Some(fault) = session.suspension {
            let message = format!("the broker has a {fault}");
            return Err(SessionEnd { reason: RejectReason::DiskFault, message });
        }
        let checked = session.login.lock().check(has_responded);
        checked.map_err(|message| SessionEnd { reason: RejectReason::Authentication, message })
    }

    fn mute_before(&self, session: &mut Session, frame: FrameStart<'_>) -> Option<Instant> {
        session.mute_before(&self.dispatcher.broker.security, frame)
    }

    fn on_abandoned(&self, session: &mut Session) {
        session.quota_wait = QuotaWait::Overdue;
    }

    fn needs_backlog(&self, session: &Session) -> bool {
        session.routes.is_some()
    }

    fn muted_until(&self, session: &Session) -> Option<Instant> {
        session.muted_until.filter(|until| *until > clock::now())
    }

    fn call(&self, _: &Peer, session: &mut Session, frame: Bytes) -> Handled {
        self.dispatcher.on_frame(session, frame).unwrap_or_else(Handled::Close)
    }

    fn on_sent(&self, api_key: i16, took: Duration) {
        self.dispatcher.broker.metrics.requests.observe_phase(api_key, Phase::Send, took);
    }
}

/// Handles a request that another broker has forwarded, with the rights of its client.
pub(crate) async fn handle_forwarded(
    broker: Arc<Broker>,
    request: ForwardRequest,
) -> ForwardResponse {
    let caller = Arc::new(Caller::of_forwarded(&broker.security, &request));
    let is_own = caller.principal == Principal::Broker;
    let dispatcher = Dispatcher { broker };
    if request.is_from_console {
        let mut session = Session::new(Login::of_console(caller));
        // Each page has new connections, so only this applies the quotas.
        let start = FrameStart { head: &request.frame[..request.frame.len().min(2)], size: 0 };
        if session.mute_before(&dispatcher.broker.security, start).is_some() {
            let error_code = ErrorCode::ThrottlingQuotaExceeded.code();
            return ForwardResponse { error_code, ..ForwardResponse::default() };
        }
        let served = dispatcher.on_frame(&mut session, request.frame);
        return forward::respond(0, response_of(served).await.as_ref());
    }
    let Ok((route, incoming)) = dispatcher.read_header(caller, request.frame) else {
        return forward::respond(0, None);
    };
    let metadata = &dispatcher.broker.metadata;
    let handled = match route.handled_by {
        // Brokers ask each other for their warnings.
        HandledBy::AnyBroker if is_own && incoming.api == ApiKey::DescribeConfigs => {
            (route.serve)(&dispatcher, incoming)
        }
        HandledBy::AnyBroker => return forward::respond(0, None),
        _ if metadata.is_controller() => (route.serve)(&dispatcher, incoming),
        _ => return forward::not_controller(),
    };
    let response = response_of(handled).await;
    // Read after the change, so that the index includes it.
    forward::respond(metadata.applied_index(), response.as_ref())
}

/// Handles batches that another broker has passed on. Like those of a client, they are queued before
/// the next request is read, unless the result blocks the connection.
pub(crate) fn handle_relayed(broker: Arc<Broker>, request: ForwardRequest) -> Served {
    let caller = Arc::new(Caller::of_forwarded(&broker.security, &request));
    let dispatcher = Dispatcher { broker };
    let (_, incoming) = dispatcher.read_header(Arc::clone(&caller), request.frame)?;
    if incoming.api != ApiKey::Produce {
        return Err(format!("{} cannot be passed on", incoming.api.name()));
    }
    dispatcher.produce(&mut Session::new(Login::of_console(caller)), incoming)
}

/// The error is the reason to close the connection.
type Served = Result<Handled, String>;

async fn response_of(served: Served) -> Option<Response> {
    match served.ok()? {
        Handled::Ready(response) => Some(Response::from(response)),
        Handled::Later(response)
        | Handled::Unacknowledged { pending: response, .. }
        | Handled::Blocking(response)
        | Handled::Waiting(response) => response.await,
        Handled::NoResponse | Handled::Close(_) => None,
    }
}

impl Dispatcher {
    fn on_frame(&self, session: &mut Session, frame: Bytes) -> Served {
        let is_overdue = session.quota_wait.finish();
        let mut login = session.login.lock();
        if login.expects_bare_message() {
            return Ok(session.on_bare_message(&frame));
        }
        let (route, mut incoming) = self.read_header(Arc::clone(login.caller()), frame.clone())?;
        let api = incoming.api;
        if let Some(fault) = session.suspension {
            drop(login);
            return self.refuse(fault, incoming);
        }
        quota_client_id(&incoming.context.client_id).clone_into(&mut session.client_id);
        if matches!(api, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate)
            && !login.mechanisms().is_empty()
        {
            drop(login);
            return self.sasl(session, incoming);
        }
        login.on_request(api == ApiKey::ApiVersions, incoming.began)?;
        incoming.context.expires_at = login.expires_at();
        incoming.context.is_overdue = is_overdue;
        drop(login);
        if let Some(connection) = session.connection.as_ref().filter(|_| api != ApiKey::ApiVersions)
        {
            connection.note_work();
        }
        match (api, self.broker.forwarder.as_ref().filter(|_| self.must_forward(route))) {
            // There is no error after which every client asks another broker.
            (ApiKey::Metadata | ApiKey::FindCoordinator, _) if self.broker.must_hand_over() => {
                Err("the data directory has failed".to_owned())
            }
            (ApiKey::ApiVersions, _) => self.api_versions(session, incoming),
            (ApiKey::Produce, _) => self.produce(session, incoming),
            (_, Some(forwarder)) => {
                let request = ForwardRequest { frame, ..incoming.context.gate.caller.envelope() };
                Ok(self.forward(forwarder, request, route, incoming))
            }
            (_, None) => {
                incoming.context.connection.clone_from(&session.connection);
                incoming.context.is_repeated =
                    api == ApiKey::Metadata && session.metadata_requests.on_request(incoming.began);
                (route.serve)(self, incoming)
            }
        }
    }

    fn read_header(
        &self,
        caller: Arc<Caller>,
        frame: Bytes,
    ) -> Result<(Route, IncomingRequest), String> {
        let size = frame.len();
        let began = clock::now();
        let mut body = reader_of(frame, &caller);
        let header = RequestHeader::decode(&mut body)
            .map_err(|error| format!("invalid request header: {error}"))?;
        let RequestHeader { api_key, api_version, correlation_id, client_id } = header;
        let api = ApiKey::from_code(api_key).ok_or_else(|| format!("unknown API key {api_key}"))?;
        self.broker.metrics.requests.observe_size(api_key, size);
        caller.tenant.iter().for_each(|tenant| tenant.metrics.received_bytes.add(size as u64));
        let route = route(api).ok_or_else(|| format!("{} is not supported", api.name()))?;
        if route.handled_by != HandledBy::AnyBroker && size > CHANGE_BYTES_MAX {
            return Err(format!(
                "{} has more than {CHANGE_BYTES_MAX} bytes; split the request",
                api.name()
            ));
        }
        if api != ApiKey::ApiVersions && !is_supported(api, api_version) {
            return Err(format!("{} v{api_version} is not supported", api.name()));
        }
        let context =
            RequestContext::new(api_version, client_id, Gate::new(caller, api.name(), route.needs));
        Ok((route, IncomingRequest { api, correlation_id, context, body, began }))
    }

    fn must_forward(&self, route: Route) -> bool {
        let metadata = &self.broker.metadata;
        match route.handled_by {
            HandledBy::AnyBroker => false,
            HandledBy::Controller => !metadata.is_controller(),
            HandledBy::ControllerIfKnown => {
                !metadata.is_controller() && metadata.controller().is_some()
            }
        }
    }

    /// Forwards a request to the controller. If there is none, or if this broker has become the controller,
    /// the request is handled here. So is a request of which the client may do nothing.
    fn forward(
        &self,
        forwarder: &Arc<Forwarder>,
        request: ForwardRequest,
        route: Route,
        incoming: IncomingRequest,
    ) -> Handled {
        let forwarder = Arc::clone(forwarder);
        let dispatcher = Dispatcher { broker: Arc::clone(&self.broker) };
        Handled::Later(Box::pin(async move {
            // The turn also limits the requests that are decoded here. So a request that gets none
            // has no response, and its connection closes.
            let owner = incoming.context.gate.caller.owner();
            let _turn = forwarder.turn(&owner, request.frame.len()).await?;
            let is_denied = || {
                let trial = async { route.denies_all(&incoming.context, request.frame.clone()) };
                dispatcher.broker.costly_requests.run(owner.clone(), trial)
            };
            // A denial is final only with the newest ACLs: the client may just have got the right.
            if !incoming.context.gate.allows_everything()
                && is_denied().await
                && route.wait_for_controller(forwarder.catch_up()).await == Some(true)
                && is_denied().await
            {
                return response_of((route.serve)(&dispatcher, incoming)).await;
            }
            let queued = clock::since(incoming.began);
            let forwarded = route.wait_for_controller(forwarder.forward(&request)).await;
            match forwarded.unwrap_or(Err(ForwardError::NoController)) {
                Ok(response) => {
                    incoming.context.note_queued(queued);
                    incoming
                        .context
                        .note_remote(clock::since(incoming.began).saturating_sub(queued));
                    let IncomingRequest { api, correlation_id, context, began, .. } = &incoming;
                    let api = *api;
                    let correlation_id = *correlation_id;
                    let began = *began;
                    let request = CompletedRequest { api, correlation_id, context, began };
                    request.observe(&dispatcher.broker);
                    request
                        .user()
                        .iter()
                        .for_each(|user| user.sent_bytes.add(response.frame.len as u64));
                    Some(response)
                }
                Err(error) => {
                    tracing::debug!(
                        api = incoming.api.name(), %error,
                        "failed to forward request to the controller, handling it here"
                    );
                    response_of((route.serve)(&dispatcher, incoming)).await
                }
            }
        }))
    }
}

/// How the dispatcher treats the requests of one API.
#[derive(Clone, Copy)]
struct Route {
    handled_by: HandledBy,
    needs: &'static str,
    serve: fn(&Dispatcher, IncomingRequest) -> Served,
    /// Decodes a request and makes its checks.
    authorize: fn(&mut Reader, &RequestContext),
}

impl Route {
    fn of<R: Handler<M> + Send + 'static, M: Message + 'static>() -> Self {
        Self {
            handled_by: R::HANDLED_BY,
            needs: R::NEEDS,
            serve: Dispatcher::serve::<R, M>,
            authorize: decode_and_authorize::<R, M>,
        }
    }

    fn with_session<R: Permissions>() -> Self {
        let serve = |_: &_, _| Err("the request needs a connection".to_owned());
        Self { handled_by: HandledBy::AnyBroker, needs: R::NEEDS, serve, authorize: |_, _| {} }
    }

    /// `None` if the request only reads and the controller is slow. It may have died a moment ago.
    async fn wait_for_controller<T>(self, response: impl Future<Output = T>) -> Option<T> {
        if self.handled_by == HandledBy::ControllerIfKnown {
            tokio::time::timeout(CONTROLLER_READ_TIMEOUT, response).await.ok()
        } else {
            Some(response.await)
        }
    }

    /// Whether the client may do nothing of the request in `frame`. This has no effects.
    fn denies_all(self, context: &RequestContext, frame: Bytes) -> bool {
        let trial = RequestContext::new(context.api_version, None, context.gate.trial());
        let mut body = reader_of(frame, &trial.gate.caller);
        if RequestHeader::decode(&mut body).is_ok() {
            (self.authorize)(&mut body, &trial);
        }
        trial.gate.has_denied_all()
    }
}

fn decode_and_authorize<R: Handler<M>, M: Message + 'static>(
    body: &mut Reader,
    context: &RequestContext,
) {
    let decoded: Result<R, _> = Message::decode(body, context.api_version);
    if let Ok(mut request) = decoded
        && body.item_bytes() <= decoded_bytes_max(&context.gate.caller)
    {
        request.authorize(context);
    }
}

fn decoded_bytes_max(caller: &Caller) -> usize {
    caller.security.config.memory.decoded_bytes_max()
}

fn reader_of(frame: Bytes, caller: &Caller) -> Reader {
    Reader::new(frame).with_memory_max(decoded_bytes_max(caller)).with_tags_max(TAGS_MAX)
}

/// Two requests have no [`Handler`]. Produce starts before the next request is read, and
/// ApiVersions changes the state of the connection.
macro_rules! route_of {
    (ProduceRequest) => {
        Route::with_session::<ProduceRequest>()
    };
    (ApiVersionsRequest) => {
        Route::with_session::<ApiVersionsRequest>()
    };
    ($request:ident) => {
        Route::of::<messages::$request, _>()
    };
}

macro_rules! routes {
    (clients {
        $($api:ident = $key:literal, $versions:expr, $module:ident::{$request:ident, $response:ident};)*
    } $($between_brokers:tt)*) => {
        /// Returns `None` for an API that only brokers use.
        fn route(api: ApiKey) -> Option<Route> {
            match api {
                $(ApiKey::$api => Some(route_of!($request)),)*
                _ => None,
            }
        }
    };
}

varve_protocol::with_apis!(routes);

fn is_supported(api: ApiKey, version: i16) -> bool {
    let announced = api.announced();
    (announced.min_version..=announced.max_version).contains(&version)
        && api.codec_versions().contains(&version)
}

/// Whether the client decides how long the request waits.
fn may_wait_long(api: ApiKey) -> bool {
    matches!(api, ApiKey::Fetch | ApiKey::ShareFetch | ApiKey::JoinGroup | ApiKey::SyncGroup)
}

/// Whether a small request does little work. Others can list the whole cluster.
fn is_cheap(api: ApiKey) -> bool {
    use ApiKey::*;
    may_wait_long(api)
        || matches!(
            api,
            Heartbeat
                | ConsumerGroupHeartbeat
                | ShareGroupHeartbeat
                | ShareAcknowledge
                | OffsetCommit
                | AddPartitionsToTxn
                | AddOffsetsToTxn
                | TxnOffsetCommit
                | EndTxn
        )
}

impl IncomingRequest {
    fn decode<R: Message>(&mut self) -> Result<R, String> {
        match Message::decode(&mut self.body, self.context.api_version) {
            Ok(request) => self.check_items().map(|()| request),
            Err(error) => Err(self.describe(&error)),
        }
    }

    /// Counts the memory for the decoded request and for handling it. `copied_bytes` are the parts
    /// of the frame that may outlive it as copies.
    fn hold_decoded(&mut self, memory: &Memory, copied_bytes: usize) {
        let bytes =
            (self.body.memory_bytes() * HANDLED_FACTOR).max(self.body.item_bytes() * ITEM_FACTOR);
        self.context.hold_decoded(memory, bytes + copied_bytes);
    }

    fn describe(&self, error: &DecodeError) -> String {
        format!("{} v{}: {error}", self.api.name(), self.context.api_version)
    }

    fn check_items(&self) -> Result<(), String> {
        let api = self.api.name();
        match self.body.item_bytes() <= decoded_bytes_max(&self.context.gate.caller) {
            true => Ok(()),
            false => Err(format!(
                "{api} has too many items for the length of their names; split the request"
            )),
        }
    }
}

impl Dispatcher {
    fn serve<R, M>(&self, mut incoming: IncomingRequest) -> Served
    where
        R: Handler<M> + Send + 'static,
        M: Message + 'static,
    {
        let request: R = incoming.decode()?;
        Ok(self.start(
            incoming,
            Box::new(|broker, context| Box::pin(authorize_and_handle(request, broker, context))),
        ))
    }

    /// The part of [`Self::serve`] that is compiled once for all requests.
    fn start(&self, mut incoming: IncomingRequest, handle: ErasedHandler) -> Handled {
        let broker = Arc::clone(&self.broker);
        let frame_bytes = incoming.body.position();
        incoming.hold_decoded(&broker.memory, frame_bytes);
        let IncomingRequest { api, correlation_id, context, began, body } = incoming;
        let is_costly = !is_cheap(api) || body.item_bytes() > COSTLY_ITEM_BYTES;
        let mut busy = context.quota(QuotaKey::RequestPercentage).map(|_| clock::since(began));
        let owner = is_costly.then(|| context.gate.caller.owner());
        let work = async move {
            if let Some(tenant) = context.gate.caller.tenant.as_ref().filter(|_| is_costly) {
                // Other responses may have filled the budget while this one waited for its turn.
                tenant.share.room_or(&broker.memory.responses).await;
            }
            // Requests of a connection are handled in order, so the time until now was spent in the
            // queue.
            context.note_queued(clock::since(began));
            let mut response = {
                let mut handling = handle(&broker, &context);
                let step = poll_fn(|task| {
                    let step_began = busy.map(|_| clock::now());
                    let polled = handling.as_mut().poll(task);
                    busy = busy.zip(step_began).map(|(busy, began)| busy + clock::since(began));
                    polled
                });
                step.await
            };
            busy.map(|busy| {
                context.charge(QuotaKey::RequestPercentage, 100.0 * busy.as_secs_f64())
            });
            let request = CompletedRequest { api, correlation_id, context: &context, began };
            request.encode(&broker, context.api_version, &mut *response)
        };
        let work: ResponseFuture = Box::pin(work);
        let work = match owner {
            Some(owner) => self.in_turns(owner, work),
            None => work,
        };
        if may_wait_long(api) { Handled::Waiting(work) } else { Handled::Later(work) }
    }

    /// Lets each step of a costly request wait for its turn.
    fn in_turns(&self, owner: Owner, work: ResponseFuture) -> ResponseFuture {
        let turns = self.broker.costly_requests.clone();
        Box::pin(async move { turns.run(owner, work).await })
    }

    fn api_versions(&self, session: &mut Session, mut incoming: IncomingRequest) -> Served {
        let version = incoming.context.api_version;
        if !is_supported(ApiKey::ApiVersions, version) {
            return self.respond_now(incoming, 0, &api_versions::unsupported_version());
        }
        let request: ApiVersionsRequest = incoming.decode()?;
        // The client would only learn that Metadata closes the connection.
        if request.accepts_fault && self.broker.must_hand_over() {
            return self.report_fault(BrokerFault::FailedDisk, incoming);
        }
        let response = api_versions::handle(&self.broker.metadata, &incoming.context, &request);
        if let Some((name, version)) = api_versions::software(&incoming.context, &request) {
            let software = &self.broker.metrics.connections.software;
            session.software = Some(software.connected(name, version));
            session.connection.iter().for_each(|connection| connection.note_software(name));
        }
        self.respond_now(incoming, version, &response)
    }

    /// Handles the first request of a connection while the broker is suspended. A client must not get
    /// a working connection, or it would not turn to another broker.
    fn refuse(&self, fault: BrokerFault, mut incoming: IncomingRequest) -> Served {
        if incoming.api == ApiKey::ApiVersions
            && is_supported(ApiKey::ApiVersions, incoming.context.api_version)
            && incoming.decode::<ApiVersionsRequest>()?.accepts_fault
        {
            return self.report_fault(fault, incoming);
        }
        Err(format!("the broker has a {fault}"))
    }

    fn report_fault(&self, fault: BrokerFault, incoming: IncomingRequest) -> Served {
        let response = api_versions::with_fault(self.broker.metadata.broker_id(), fault);
        incoming.context.note_codes([response.error_code]);
        let version = incoming.context.api_version;
        self.respond_now(incoming, version, &response)
    }

    fn sasl(&self, session: &Session, mut incoming: IncomingRequest) -> Served {
        let version = incoming.context.api_version;
        if incoming.api == ApiKey::SaslHandshake {
            session.connection.iter().for_each(|connection| connection.note_handshake());
            let response = session.on_handshake(&incoming.decode()?, version);
            incoming.context.note_codes([response.error_code]);
            return self.respond_now(incoming, version, &response);
        }
        let response = session.on_authenticate(incoming.decode()?);
        let broker = Arc::clone(&self.broker);
        let IncomingRequest { api, correlation_id, context, began, .. } = incoming;
        Ok(Handled::Blocking(Box::pin(async move {
            let owner = context.gate.caller.owner();
            let mut response = broker.admission.handshakes.run(owner, response).await;
            context.note_codes([response.error_code]);
            CompletedRequest { api, correlation_id, context: &context, began }.encode(
                &broker,
                version,
                &mut response,
            )
        })))
    }

    /// Sends the batches to their shards before the next request of the connection is read, which keeps their
    /// order. Only the acknowledgements are awaited later.
    fn produce(&self, session: &mut Session, mut incoming: IncomingRequest) -> Served {
        let request: ProduceRequest = incoming.decode()?;
        let is_relayed = incoming.context.gate.caller.is_relayed;
        let has_response = request.acks != 0 || is_relayed;
        // A client without acknowledgements may close its connection at once, and never sends
        // again.
        incoming.context.is_overdue &= has_response;
        incoming.context.is_relayable = relay::is_needed(&self.broker, &incoming.context, &request);
        // Records are slices, which keep the frame and its memory.
        let name_bytes = incoming.context.client_id.len()
            + request.transactional_id.as_ref().map_or(0, String::len)
            + request.topic_data.iter().map(|topic| topic.name.len()).sum::<usize>();
        incoming.hold_decoded(&self.broker.memory, name_bytes);
        let IncomingRequest { api, correlation_id, context, began, body } = incoming;
        let over = match context.is_overdue {
            true => Duration::ZERO,
            false => context.charge(QuotaKey::ProducerByteRate, body.position() as f64),
        };
        let is_costly = body.item_bytes() > COSTLY_ITEM_BYTES;
        drop(body);
        let owner = is_costly.then(|| context.gate.caller.owner());
        // Batches make only one hop.
        let started = if context.is_relayable && !is_relayed {
            let routes = session.routes.get_or_insert_default().clone();
            let mut relayed = RelayedProduce::new(request, routes);
            if !is_costly {
                relayed.start(&self.broker, &context);
            }
            PendingProduce::Relayed(Box::new(relayed))
        } else if !is_costly
            && let Some(started) = produce::try_start(&self.broker, &context, &request)
        {
            PendingProduce::Started(started)
        } else {
            PendingProduce::Deferred(request)
        };
        let over = over.max(
            context.charge(QuotaKey::RequestPercentage, 100.0 * clock::since(began).as_secs_f64()),
        );
        session.muted_until = (!over.is_zero()).then(|| clock::now() + over);
        let is_blocking = is_costly || started.is_blocked();
        let broker = Arc::clone(&self.broker);
        let handled: ResponseFuture = Box::pin(async move {
            let mut response = started.finish(&broker, &context).await;
            let request = CompletedRequest { api, correlation_id, context: &context, began };
            if has_response {
                return request.encode(&broker, context.api_version, &mut response);
            }
            request.observe(&broker);
            // Without a response, only the end of the connection can report an error.
            let frame = EncodedFrame { pieces: Vec::new(), len: 0 };
            let nothing = || Response { frame, mute: context.throttle_time() };
            (context.first_error() == 0).then(nothing)
        });
        let pending = match owner {
            Some(owner) => self.in_turns(owner, handled),
            None => handled,
        };
        Ok(match (has_response, is_blocking) {
            (false, _) => Handled::Unacknowledged { pending, is_blocking },
            (true, true) => Handled::Blocking(pending),
            (true, false) => Handled::Later(pending),
        })
    }

    fn respond_now(
        &self,
        incoming: IncomingRequest,
        version: i16,
        response: &dyn ErasedResponse,
    ) -> Served {
        let IncomingRequest { api, correlation_id, context, began, .. } = incoming;
        let request = CompletedRequest { api, correlation_id, context: &context, began };
        request.observe(&self.broker);
        let frame = request.encode_frame(version, response);
        frame
            .map(Handled::Ready)
            .ok_or_else(|| format!("failed to encode the response to {}", api.name()))
    }
}

/// A Produce request without its response.
enum PendingProduce {
    Started(StartedProduce),
    /// It waits for its turn to be validated.
    Deferred(ProduceRequest),
    Relayed(Box<RelayedProduce>),
}

impl PendingProduce {
    /// Whether later requests of the connection must wait, because they could overtake this one.
    fn is_blocked(&self) -> bool {
        match self {
            Self::Started(started) => started.is_blocked(),
            Self::Deferred(_) => true,
            Self::Relayed(relayed) => relayed.is_blocked(),
        }
    }

    async fn finish(self, broker: &Arc<Broker>, context: &RequestContext) -> ProduceResponse {
        let started = match self {
            Self::Started(started) => started,
            Self::Deferred(request) => {
                Box::pin(produce::start_in_turn(broker, context, &request)).await
            }
            Self::Relayed(relayed) => return Box::pin(relayed.finish(broker, context)).await,
        };
        started.finish(broker, context).await
    }
}

/// This is the only call of a handler.
async fn authorize_and_handle<R: Handler<M>, M: Message + 'static>(
    mut request: R,
    broker: &Arc<Broker>,
    context: &RequestContext,
) -> Box<dyn ErasedResponse> {
    let correction = match request.authorize(context) {
        Verdict::Denied(response) => return Box::new(response),
        Verdict::Allowed => None,
        Verdict::Partly(correction) => Some(correction),
    };
    let mut response = request.handle(broker, context).await;
    if let Some(correct) = correction {
        correct(&mut response, &context.gate);
    }
    Box::new(response)
}

/// A decoded request of any API, with its handler.
type ErasedHandler = Box<
    dyn for<'a> FnOnce(
            &'a Arc<Broker>,
            &'a RequestContext,
        ) -> BoxFuture<'a, Box<dyn ErasedResponse>>
        + Send,
>;

/// A response of any API.
trait ErasedResponse {
    fn set_throttle_time(&mut self, time_ms: i32);

    fn to_frame(
        &self,
        request: &CompletedRequest<'_>,
        version: i16,
    ) -> Result<EncodedFrame, EncodeError>;
}

impl<M: Message> ErasedResponse for M {
    fn set_throttle_time(&mut self, time_ms: i32) {
        self.set_throttle_time_ms(time_ms);
    }

    fn to_frame(
        &self,
        request: &CompletedRequest<'_>,
        version: i16,
    ) -> Result<EncodedFrame, EncodeError> {
        encode_response(request.api, version, request.correlation_id, self)
    }
}

/// A request whose response is ready.
struct CompletedRequest<'a> {
    api: ApiKey,
    correlation_id: i32,
    context: &'a RequestContext,
    began: Instant,
}

impl CompletedRequest<'_> {
    /// `None` if another broker counts the request.
    fn user(&self) -> Option<&UserMetrics> {
        self.context.gate.caller.tenant.as_ref().map(|tenant| &*tenant.metrics)
    }

    fn observe(&self, broker: &Broker) {
        let api = self.api.code();
        let took = clock::since(self.began);
        let (queued, remote) = self.context.waited();
        let requests = &broker.metrics.requests;
        if !self.context.throttle_time().is_zero() {
            self.user().iter().for_each(|user| user.throttled_requests.increment());
        }
        requests.observe(api, self.context.first_error(), took);
        requests.observe_phase(api, Phase::Queue, queued);
        requests.observe_phase(api, Phase::Remote, remote);
        requests.observe_phase(api, Phase::Local, took.saturating_sub(queued + remote));
    }

    /// Encodes the response. None closes the connection.
    fn encode(
        &self,
        broker: &Broker,
        version: i16,
        response: &mut dyn ErasedResponse,
    ) -> Option<Response> {
        self.observe(broker);
        if self.context.closes_connection() {
            return None;
        }
        let mute = self.context.throttle_time();
        if !mute.is_zero() {
            response.set_throttle_time(i32::try_from(mute.as_millis()).unwrap_or(i32::MAX));
        }
        let frame = self.encode_frame(version, response)?;
        Some(Response { frame, mute })
    }

    fn encode_frame(&self, version: i16, response: &dyn ErasedResponse) -> Option<EncodedFrame> {
        let api = self.api.name();
        let encoded = response.to_frame(self, version);
        encoded
            .inspect(|frame| {
                self.user().iter().for_each(|user| user.sent_bytes.add(frame.len as u64))
            })
            .inspect_err(|error| tracing::error!(api, version, %error, "failed to encode response"))
            .ok()
    }
}

#[cfg(test)]
mod tests {
    use varve_cluster::metadata_log::testing::with_topic;
    use varve_protocol::messages::DeleteTopicsRequest;
    use varve_protocol::messages::delete_topics::DeleteTopicState;
    use varve_security::{AclMode, Security};

    use super::*;

    /// Regression: brokers forwarded large requests of a user without any right to the controller.
    #[test]
    fn a_broker_finds_out_that_a_request_is_denied() {
        with_topic(async |metadata| {
            let mut config = varve_config::BrokerConfig::default();
            config.security.super_users = vec!["User:root".to_owned()];
            let security = Arc::new(Security::new(Arc::new(config), metadata, <_>::default(), 1));
            let topic = DeleteTopicState { name: Some("odd-a".to_owned()), ..Default::default() };
            let request = DeleteTopicsRequest { topics: vec![topic], ..Default::default() };
            let api = ApiKey::DeleteTopics;
            let route = route(api).unwrap();
            let is_denied = |principal: &str| {
                let forwarded = ForwardRequest {
                    principal: principal.to_owned(),
                    peer_host: "10.0.0.1".to_owned(),
                    acl_mode: AclMode::Enforce as i8,
                    ..forward::own_request(&request).unwrap()
                };
                let caller = Arc::new(Caller::of_forwarded(&security, &forwarded));
                let gate = Gate::new(caller, api.name(), route.needs);
                let context = RequestContext::new(api.announced().max_version, None, gate);
                route.denies_all(&context, forwarded.frame)
            };
            assert_eq!(["User:nobody", "User:root"].map(is_denied), [true, false]);
            let lines = security.audit.take_lines();
            assert!(lines.all.is_empty(), "a trial is not audited: {lines:?}");
        });
    }
}
