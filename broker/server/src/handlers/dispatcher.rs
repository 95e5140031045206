//! From a frame to its response: decodes a request, authorizes it, calls its handler and encodes
//! the response.
//!
//! Every API for clients in the table of [`varve_protocol::messages`] must have a [`Handler`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use varve_net::listener::{Handled, Peer, PeerCertificate, Response, ResponseFuture, Service};
use varve_protocol::messages::{self, ApiVersionsRequest, ForwardRequest, ProduceRequest};
use varve_protocol::wire::{ApiKey, EncodedFrame, Message, Reader, RequestHeader, encode_response};
use varve_runtime::clock;
use varve_runtime::memory::MemoryPermit;
use varve_runtime::metrics::{NamedConnection, Phase};

use super::cluster::api_versions;
use super::context::RequestContext;
use super::handler::{HandledBy, Handler};
use super::leader_wait::Repetitions;
use super::records::produce;
use crate::broker::Broker;
use crate::forward::{self, ForwardError, Forwarder};
use crate::metadata_log::KAFKA_LISTENER;
use crate::security::{Access, Principal, authorize};

/// The limit for the decoded arrays of one request: enough for more than a hundred thousand partitions.
const DECODED_BYTES_MAX: usize = 32 << 20;
/// The memory for handling a request and for its response, per byte of the decoded arrays.
const HANDLED_FACTOR: u64 = 4;
/// Less memory than this is not counted separately from the request.
const DECODED_BYTES_FREE: u64 = 2 << 10;

/// The size of a request that changes the metadata. It is enough to reassign 100,000 partitions.
const CHANGE_BYTES_MAX: usize = 4 << 20;

/// How long a request that only reads waits for a controller that does not respond. Later requests of the same
/// connection wait as long.
const CONTROLLER_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Handles the requests of clients.
pub(crate) struct Dispatcher {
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

impl Dispatcher {
    pub(crate) fn new(broker: Arc<Broker>) -> Self {
        Self { broker }
    }
}

impl Service for Dispatcher {
    type State = ClientState;

    fn open(&self, _: &Peer, certificate: PeerCertificate) -> ClientState {
        let principal = Principal::of_certificate(certificate.as_ref());
        ClientState { principal, software: None, metadata_requests: Repetitions::default() }
    }

    fn call(&self, peer: &Peer, session: &mut ClientState, frame: Bytes) -> Handled {
        let principal = session.principal.clone();
        self.dispatch(peer, principal, Some(session), frame)
    }

    fn on_sent(&self, api_key: i16, took: Duration) {
        self.broker.metrics.requests.observe_phase(api_key, Phase::Send, took);
    }
}

/// The state of a connection.
#[derive(Debug)]
pub(crate) struct ClientState {
    principal: Principal,
    /// The client library and its version, once the client has reported them.
    software: Option<NamedConnection>,
    metadata_requests: Repetitions,
}

impl Dispatcher {
    /// Handles a request that another broker has forwarded to this broker as the controller.
    pub(crate) fn call_forwarded(
        &self,
        client: &Peer,
        principal: Principal,
        frame: Bytes,
    ) -> Handled {
        self.dispatch(client, principal, None, frame)
    }

    /// Forwarded requests have no session.
    fn dispatch(
        &self,
        peer: &Peer,
        principal: Principal,
        mut session: Option<&mut ClientState>,
        frame: Bytes,
    ) -> Handled {
        let size = frame.len();
        let mut body = Reader::new(frame.clone()).with_memory_max(DECODED_BYTES_MAX);
        let header = match RequestHeader::decode(&mut body) {
            Ok(header) => header,
            Err(error) => return Handled::Close(format!("invalid request header: {error}")),
        };
        let RequestHeader { api_key, api_version, correlation_id, client_id } = header;
        let Some(api) = ApiKey::from_code(api_key) else {
            return Handled::Close(format!("unknown API key {api_key}"));
        };
        // There is no error after which every client asks another broker.
        if matches!(api, ApiKey::Metadata | ApiKey::FindCoordinator) && self.broker.must_hand_over()
        {
            return Handled::Close("the data directory has failed".to_owned());
        }
        self.broker.metrics.requests.observe_size(api_key, size);
        let Some(route) = route(api) else {
            return Handled::Close(format!("{} is not supported", api.name()));
        };
        if route.handled_by == HandledBy::Controller && size > CHANGE_BYTES_MAX {
            let api = api.name();
            return Handled::Close(format!("{api} has more than {CHANGE_BYTES_MAX} bytes"));
        }
        let forwarder = self.broker.forwarder.as_ref();
        let forwarder = forwarder.filter(|_| session.is_some() && self.must_forward(route));
        let forwarded = forwarder.map(|forwarder| (forwarder, client_id.clone()));
        let mut context =
            RequestContext::new(api_version, client_id, principal, KAFKA_LISTENER, peer.remote);
        let began = clock::now();
        if let Some(session) = session.as_mut().filter(|_| api == ApiKey::Metadata) {
            context.is_repeated = session.metadata_requests.on_request(began);
        }
        let incoming = IncomingRequest { api, correlation_id, context, body, began };
        let announced = api.announced();
        let is_announced = (announced.min_version..=announced.max_version).contains(&api_version);
        if api == ApiKey::ApiVersions && !is_announced {
            return self.respond_now(incoming, 0, &api_versions::unsupported_version());
        }
        if !is_announced || !api.codec_versions().contains(&api_version) {
            return Handled::Close(format!("{} v{api_version} is not supported", api.name()));
        }
        match forwarded {
            Some((forwarder, client_id)) => {
                let request =
                    forward::envelope(client_id, peer, &incoming.context.principal, frame);
                self.forward(forwarder, request, route, incoming)
            }
            None if api == ApiKey::ApiVersions => self.api_versions(session, incoming),
            None => (route.serve)(self, incoming),
        }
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
    /// the request is handled here.
    fn forward(
        &self,
        forwarder: &Arc<Forwarder>,
        request: ForwardRequest,
        route: Route,
        incoming: IncomingRequest,
    ) -> Handled {
        let forwarder = Arc::clone(forwarder);
        let dispatcher = Dispatcher::new(Arc::clone(&self.broker));
        Handled::Later(Box::pin(async move {
            let queued = clock::since(incoming.began);
            let forwarded = forwarder.forward(&request);
            let forwarded = async {
                if route.handled_by == HandledBy::Controller {
                    return forwarded.await;
                }
                // The controller may have died a moment ago.
                let forwarded = tokio::time::timeout(CONTROLLER_READ_TIMEOUT, forwarded).await;
                forwarded.unwrap_or(Err(ForwardError::NoController))
            };
            match forwarded.await {
                Ok(response) => {
                    incoming.context.note_queued(queued);
                    incoming
                        .context
                        .note_remote(clock::since(incoming.began).saturating_sub(queued));
                    let IncomingRequest { api, correlation_id, context, began, .. } = &incoming;
                    let (api, correlation_id, began) = (*api, *correlation_id, *began);
                    let request = CompletedRequest { api, correlation_id, context, began };
                    request.observe(&dispatcher.broker);
                    Some(response)
                }
                Err(error) => {
                    tracing::debug!(
                        api = incoming.api.name(), %error,
                        "failed to forward request to the controller, handling it here"
                    );
                    match (route.serve)(&dispatcher, incoming) {
                        Handled::Ready(response) => Some(Response::from(response)),
                        Handled::Later(response) | Handled::Blocking(response) => response.await,
                        Handled::NoResponse | Handled::Close(_) => None,
                    }
                }
            }
        }))
    }
}

/// How the dispatcher treats the requests of one API.
#[derive(Clone, Copy)]
struct Route {
    handled_by: HandledBy,
    serve: fn(&Dispatcher, IncomingRequest) -> Handled,
}

impl Route {
    fn of<R: Handler<M> + Send + 'static, M: Message + 'static>() -> Self {
        Self { handled_by: R::HANDLED_BY, serve: Dispatcher::serve::<R, M> }
    }
}

/// Two requests have no [`Handler`]. Produce starts before the next request is read, and
/// ApiVersions changes the state of the connection.
macro_rules! route_of {
    (ProduceRequest) => {
        Route { handled_by: HandledBy::AnyBroker, serve: Dispatcher::produce }
    };
    (ApiVersionsRequest) => {
        Route {
            handled_by: HandledBy::AnyBroker,
            serve: |dispatcher, incoming| dispatcher.api_versions(None, incoming),
        }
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

impl Dispatcher {
    fn serve<R, M>(&self, mut incoming: IncomingRequest) -> Handled
    where
        R: Handler<M> + Send + 'static,
        M: Message + 'static,
    {
        let version = incoming.context.api_version;
        let request: R = match Message::decode(&mut incoming.body, version) {
            Ok(request) => request,
            Err(error) => return malformed(incoming.api, version, &error),
        };
        if let Err(denied) = self.authorize(&incoming.context, request.accesses()) {
            return denied;
        }
        let broker = Arc::clone(&self.broker);
        let decoded = self.hold_decoded(&incoming.body);
        let IncomingRequest { api, correlation_id, context, began, .. } = incoming;
        Handled::Later(Box::pin(async move {
            let _decoded = decoded;
            // Requests of a connection are handled in order, so the time until now was spent in the
            // queue.
            context.note_queued(clock::since(began));
            let mut response = request.handle(&broker, &context).await;
            let request = CompletedRequest { api, correlation_id, context: &context, began };
            request.encode(&broker, version, &mut response)
        }))
    }

    /// Checks whether the client may perform the operations of the request. If not, its connection
    /// is closed.
    fn authorize<'a>(
        &self,
        context: &RequestContext,
        accesses: impl Iterator<Item = Access<'a>>,
    ) -> Result<(), Handled> {
        authorize(&*self.broker.authorizer, &context.principal, accesses).map_err(Handled::Close)
    }

    /// Counts the memory for the decoded request and for handling it.
    fn hold_decoded(&self, body: &Reader) -> Option<MemoryPermit> {
        let bytes = body.memory_bytes() as u64 * HANDLED_FACTOR;
        (bytes > DECODED_BYTES_FREE).then(|| self.broker.memory.requests.hold(bytes))
    }

    fn api_versions(
        &self,
        session: Option<&mut ClientState>,
        mut incoming: IncomingRequest,
    ) -> Handled {
        let version = incoming.context.api_version;
        let request: ApiVersionsRequest = match Message::decode(&mut incoming.body, version) {
            Ok(request) => request,
            Err(error) => return malformed(incoming.api, version, &error),
        };
        let response = api_versions::handle(&self.broker.metadata, &incoming.context, &request);
        if let Some(session) = session
            && let Some((name, version)) = api_versions::software(&incoming.context, &request)
        {
            let software = &self.broker.metrics.connections.software;
            session.software = Some(software.connected(name, version));
        }
        self.respond_now(incoming, version, &response)
    }

    /// Sends the batches to their shards before the next request of the connection is read, which keeps their
    /// order. Only the acknowledgements are awaited later.
    fn produce(&self, mut incoming: IncomingRequest) -> Handled {
        let version = incoming.context.api_version;
        let request: ProduceRequest = match Message::decode(&mut incoming.body, version) {
            Ok(request) => request,
            Err(error) => return malformed(incoming.api, version, &error),
        };
        if let Err(denied) = self.authorize(&incoming.context, produce::accesses(&request)) {
            return denied;
        }
        let has_response = request.acks != 0;
        let decoded = self.hold_decoded(&incoming.body);
        let IncomingRequest { api, correlation_id, context, began, body } = incoming;
        drop(body);
        let started = produce::start(&self.broker, &context, request);
        let is_blocked = started.is_blocked();
        let broker = Arc::clone(&self.broker);
        let handled: ResponseFuture = Box::pin(async move {
            let _decoded = decoded;
            let mut response = started.finish(&broker, &context).await;
            let request = CompletedRequest { api, correlation_id, context: &context, began };
            if has_response {
                return request.encode(&broker, version, &mut response);
            }
            request.observe(&broker);
            // Without a response, only the end of the connection can report an error.
            let frame = EncodedFrame { pieces: Vec::new(), len: 0 };
            let nothing = || Response { frame, mute: context.throttle_time() };
            (context.first_error() == 0).then(nothing)
        });
        if is_blocked { Handled::Blocking(handled) } else { Handled::Later(handled) }
    }

    fn respond_now<M: Message>(
        &self,
        incoming: IncomingRequest,
        version: i16,
        response: &M,
    ) -> Handled {
        let IncomingRequest { api, correlation_id, context, began, .. } = incoming;
        let request = CompletedRequest { api, correlation_id, context: &context, began };
        request.observe(&self.broker);
        match request.encode_frame(version, response) {
            Some(frame) => Handled::Ready(frame),
            None => Handled::Close(format!("failed to encode the response to {}", api.name())),
        }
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
    fn observe(&self, broker: &Broker) {
        let (api, took) = (self.api.code(), clock::since(self.began));
        let (queued, remote) = self.context.waited();
        let requests = &broker.metrics.requests;
        requests.observe(api, self.context.first_error(), took);
        requests.observe_phase(api, Phase::Queue, queued);
        requests.observe_phase(api, Phase::Remote, remote);
        requests.observe_phase(api, Phase::Local, took.saturating_sub(queued + remote));
    }

    /// Encodes the response. None closes the connection.
    fn encode<M: Message>(
        &self,
        broker: &Broker,
        version: i16,
        response: &mut M,
    ) -> Option<Response> {
        self.observe(broker);
        if self.context.closes_connection() {
            return None;
        }
        let mute = self.context.throttle_time();
        if !mute.is_zero() {
            response.set_throttle_time_ms(i32::try_from(mute.as_millis()).unwrap_or(i32::MAX));
        }
        let frame = self.encode_frame(version, response)?;
        Some(Response { frame, mute })
    }

    fn encode_frame<M: Message>(&self, version: i16, response: &M) -> Option<EncodedFrame> {
        let api = self.api.name();
        let encoded = encode_response(self.api, version, self.correlation_id, response);
        encoded
            .inspect_err(|error| tracing::error!(api, version, %error, "failed to encode response"))
            .ok()
    }
}

fn malformed(api: ApiKey, version: i16, error: &varve_protocol::wire::DecodeError) -> Handled {
    Handled::Close(format!("{} v{version}: {error}", api.name()))
}
