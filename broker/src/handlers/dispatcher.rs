//! From a frame to its response: decodes a request, authorizes it, calls its handler and encodes
//! the response.
//!
//! The table `routes!` lists the requests that are served. What a request means is decided by its handler.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use varve_protocol::messages::{ApiVersionsRequest, ProduceRequest};
use varve_protocol::wire::{ApiKey, EncodedFrame, Message, Reader, RequestHeader, encode_response};

use super::cluster::api_versions;
use super::context::RequestContext;
use super::records::produce;
use super::throttled::Throttled;
use super::{cluster, configs, groups, records, security, topics, transactions};
use crate::broker::Broker;
use crate::clock;
use crate::cluster::forward::{self, ForwardError, Forwarder};
use crate::memory::MemoryPermit;
use crate::metadata::KAFKA_LISTENER;
use crate::metrics::{NamedConnection, Phase};
use crate::security::{Principal, RequiredAccess, authorize};
use crate::server::{LaterReply, Peer, PeerCertificate, Reply, Response, Service};

/// The limit for the decoded arrays of one request: enough for more than a hundred thousand partitions.
const DECODED_BYTES_MAX: usize = 32 << 20;
/// The memory for handling a request and for its response, per byte of the decoded arrays.
const HANDLED_FACTOR: u64 = 4;
/// Less memory than this is not counted separately from the request.
const DECODED_BYTES_FREE: u64 = 2 << 10;

/// How long a request that only reads waits for a controller that does not answer. Later requests of the same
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
    type Session = Session;

    fn open(&self, _: &Peer, shown: PeerCertificate) -> Session {
        Session { principal: Principal::of_certificate(shown.as_ref()), software: None }
    }

    fn call(&self, peer: &Peer, session: &mut Session, frame: Bytes) -> Reply {
        let principal = session.principal.clone();
        self.dispatch(peer, principal, Some(session), frame)
    }

    fn on_sent(&self, api_key: i16, took: Duration) {
        self.broker.metrics.requests.observe_phase(api_key, Phase::Send, took);
    }
}

/// The state of a connection.
#[derive(Debug)]
pub(crate) struct Session {
    principal: Principal,
    /// The client library and its version, once the client has reported them.
    software: Option<NamedConnection>,
}

impl Dispatcher {
    /// Handles a request that another broker has forwarded to this broker as the controller.
    pub(crate) fn call_forwarded(
        &self,
        client: &Peer,
        principal: Principal,
        frame: Bytes,
    ) -> Reply {
        self.dispatch(client, principal, None, frame)
    }

    /// Forwarded requests have no session.
    fn dispatch(
        &self,
        peer: &Peer,
        principal: Principal,
        session: Option<&mut Session>,
        frame: Bytes,
    ) -> Reply {
        let size = frame.len();
        let mut body = Reader::new(frame.clone()).with_memory_max(DECODED_BYTES_MAX);
        let header = match RequestHeader::decode(&mut body) {
            Ok(header) => header,
            Err(error) => return Reply::Close(format!("invalid request header: {error}")),
        };
        let RequestHeader { api_key, api_version, correlation_id, client_id } = header;
        let Some(api) = ApiKey::from_code(api_key) else {
            return Reply::Close(format!("unknown API key {api_key}"));
        };
        // There is no error after which every client asks another broker.
        if matches!(api, ApiKey::Metadata | ApiKey::FindCoordinator) && self.broker.must_hand_over()
        {
            return Reply::Close("the data directory has failed".to_owned());
        }
        self.broker.metrics.requests.observe_size(api_key, size);
        let forwarder = self.broker.forwarder.as_ref().filter(|_| session.is_some());
        let forwarder = forwarder
            .filter(|_| forward::is_forwarded(api) && !self.broker.metadata.is_controller())
            // A request that only reads does not wait for a controller to be elected.
            .filter(|_| {
                api != ApiKey::DescribeQuorum || self.broker.metadata.controller().is_some()
            });
        let client = client_id.clone();
        let context =
            RequestContext::new(api_version, client_id, principal, KAFKA_LISTENER, peer.remote);
        let began = clock::now();
        let incoming = IncomingRequest { api, correlation_id, context, body, began };
        let announced = api.announced();
        let is_announced = (announced.min_version..=announced.max_version).contains(&api_version);
        if api == ApiKey::ApiVersions && !is_announced {
            return self.answer_now(
                incoming,
                0,
                &api_versions::unsupported_version(SUPPORTED_APIS),
            );
        }
        if !is_announced || !api.codec_versions().contains(&api_version) {
            return Reply::Close(format!("{} v{api_version} is not supported", api.name()));
        }
        match (forwarder, api, session) {
            (Some(forwarder), _, _) => self.forward(forwarder, (client, *peer, frame), incoming),
            (None, ApiKey::ApiVersions, session) => self.api_versions(session, incoming),
            (None, _, _) => self.route(incoming),
        }
    }

    /// Forwards a request to the controller. If there is none, or if this broker has become the controller,
    /// the request is handled here.
    fn forward(
        &self,
        forwarder: &Arc<Forwarder>,
        (client_id, peer, frame): (Option<String>, Peer, Bytes),
        incoming: IncomingRequest,
    ) -> Reply {
        let forwarder = Arc::clone(forwarder);
        let dispatcher = Dispatcher::new(Arc::clone(&self.broker));
        Reply::Later(Box::pin(async move {
            let queued = incoming.began.elapsed();
            let forwarded =
                forwarder.forward(client_id, (&peer, &incoming.context.principal), frame);
            let forwarded = async {
                if incoming.api != ApiKey::DescribeQuorum {
                    return forwarded.await;
                }
                // The controller may have died a moment ago.
                let forwarded = tokio::time::timeout(CONTROLLER_READ_TIMEOUT, forwarded).await;
                forwarded.unwrap_or(Err(ForwardError::NoController))
            };
            match forwarded.await {
                Ok(response) => {
                    incoming.context.note_queued(queued);
                    incoming.context.note_remote(incoming.began.elapsed().saturating_sub(queued));
                    let IncomingRequest { api, correlation_id, context, began, .. } = &incoming;
                    let (api, correlation_id, began) = (*api, *correlation_id, *began);
                    let request = CompletedRequest { api, correlation_id, context, began };
                    request.observe(&dispatcher.broker);
                    Some(response)
                }
                Err(error) => {
                    tracing::debug!(
                        api = incoming.api.name(), %error,
                        "failed to forward request to the controller, answering it here"
                    );
                    match dispatcher.route(incoming) {
                        Reply::Ready(answer) => Some(Response::from(answer)),
                        Reply::Later(answer) | Reply::Blocking(answer) => answer.await,
                        Reply::NoResponse | Reply::Close(_) => None,
                    }
                }
            }
        }))
    }
}

macro_rules! routes {
    ($($api:ident => $module:path;)*) => {
        /// The supported requests. ApiVersions returns this list.
        const SUPPORTED_APIS: &[ApiKey] =
            &[ApiKey::Produce, ApiKey::ApiVersions, $(ApiKey::$api,)*];

        impl Dispatcher {
            fn route(&self, mut incoming: IncomingRequest) -> Reply {
                match incoming.api {
                    ApiKey::Produce => self.produce(incoming),
                    ApiKey::ApiVersions => self.api_versions(None, incoming),
                    $(ApiKey::$api => {
                        let version = incoming.context.api_version;
                        let request = match Message::decode(&mut incoming.body, version) {
                            Ok(request) => request,
                            Err(error) => return malformed(incoming.api, version, &error),
                        };
                        if let Err(denied) = self.authorize(&incoming.context, &request) {
                            return denied;
                        }
                        let broker = Arc::clone(&self.broker);
                        let decoded = self.hold_decoded(&incoming.body);
                        let IncomingRequest { api, correlation_id, context, began, .. } = incoming;
                        Reply::Later(Box::pin(async move {
                            use $module as module;
                            let _decoded = decoded;
                            // Requests of a connection are handled in order, so the time until now
                            // was spent in the queue.
                            context.note_queued(began.elapsed());
                            let mut response = module::handle(&broker, &context, request).await;
                            let request = CompletedRequest { api, correlation_id, context: &context, began };
                            request.encode(&broker, version, &mut response)
                        }))
                    })*
                    other => Reply::Close(format!("{} is not supported", other.name())),
                }
            }
        }
    };
}

// Each handler is `async fn handle(&Arc<Broker>, &RequestContext, XRequest) -> XResponse`.
routes! {
    Fetch => records::fetch;
    ListOffsets => records::list_offsets;
    Metadata => topics::metadata;
    CreateTopics => topics::create_topics;
    DeleteTopics => topics::delete_topics;
    DeleteRecords => records::delete_records;
    InitProducerId => records::init_producer_id;
    OffsetForLeaderEpoch => records::offset_for_leader_epoch;
    DescribeConfigs => configs::describe_configs;
    AlterConfigs => configs::alter_configs;
    DescribeLogDirs => cluster::describe_log_dirs;
    CreatePartitions => topics::create_partitions;
    IncrementalAlterConfigs => configs::incremental_alter_configs;
    DescribeCluster => cluster::describe_cluster;
    FindCoordinator => groups::find_coordinator;
    JoinGroup => groups::join_group;
    SyncGroup => groups::sync_group;
    Heartbeat => groups::heartbeat;
    LeaveGroup => groups::leave_group;
    DescribeGroups => groups::describe_groups;
    ListGroups => groups::list_groups;
    DeleteGroups => groups::delete_groups;
    OffsetCommit => groups::offset_commit;
    OffsetFetch => groups::offset_fetch;
    OffsetDelete => groups::offset_delete;
    SaslHandshake => security::sasl::handshake;
    SaslAuthenticate => security::sasl::authenticate;
    DescribeAcls => security::acls::describe;
    CreateAcls => security::acls::create;
    DeleteAcls => security::acls::delete;
    DescribeClientQuotas => security::client_quotas::describe;
    AlterClientQuotas => security::client_quotas::alter;
    DescribeUserScramCredentials => security::describe_user_scram_credentials;
    DescribeProducers => records::describe_producers;
    AddPartitionsToTxn => transactions::add_partitions_to_txn;
    AddOffsetsToTxn => transactions::add_offsets_to_txn;
    EndTxn => transactions::end_txn;
    WriteTxnMarkers => transactions::write_txn_markers;
    TxnOffsetCommit => transactions::txn_offset_commit;
    DescribeTransactions => transactions::describe_transactions;
    ListTransactions => transactions::list_transactions;
    ListConfigResources => configs::list_config_resources;
    DescribeTopicPartitions => topics::describe_topic_partitions;
    DescribeQuorum => cluster::describe_quorum;
    ListPartitionReassignments => cluster::list_partition_reassignments;
    AlterPartitionReassignments => cluster::alter_partition_reassignments;
    ElectLeaders => cluster::elect_leaders;
    UnregisterBroker => cluster::unregister_broker;
    UpdateFeatures => cluster::update_features;
    ConsumerGroupHeartbeat => groups::group_protocols::consumer_heartbeat;
    ConsumerGroupDescribe => groups::group_protocols::consumer_describe;
    ShareGroupHeartbeat => groups::group_protocols::share_heartbeat;
    AddRaftVoter => cluster::voters::add;
    RemoveRaftVoter => cluster::voters::remove;
}

impl Dispatcher {
    /// Checks whether the client may perform the operations of the request. If not, its connection
    /// is closed.
    fn authorize<R: RequiredAccess>(
        &self,
        context: &RequestContext,
        request: &R,
    ) -> Result<(), Reply> {
        authorize(&*self.broker.authorizer, &context.principal, request).map_err(Reply::Close)
    }

    /// Counts the memory for the decoded request and for handling it.
    fn hold_decoded(&self, body: &Reader) -> Option<MemoryPermit> {
        let bytes = body.memory_bytes() as u64 * HANDLED_FACTOR;
        (bytes > DECODED_BYTES_FREE).then(|| self.broker.memory.requests.hold(bytes))
    }

    fn api_versions(&self, session: Option<&mut Session>, mut incoming: IncomingRequest) -> Reply {
        let version = incoming.context.api_version;
        let request: ApiVersionsRequest = match Message::decode(&mut incoming.body, version) {
            Ok(request) => request,
            Err(error) => return malformed(incoming.api, version, &error),
        };
        let response = api_versions::handle(&incoming.context, &request, SUPPORTED_APIS);
        if let Some(session) = session
            && let Some((name, version)) = api_versions::software(&incoming.context, &request)
        {
            let software = &self.broker.metrics.connections.software;
            session.software = Some(software.connected(name, version));
        }
        self.answer_now(incoming, version, &response)
    }

    /// Sends the batches to their shards before the next request of the connection is read, which keeps their
    /// order. Only the acknowledgements are awaited later.
    fn produce(&self, mut incoming: IncomingRequest) -> Reply {
        let version = incoming.context.api_version;
        let request: ProduceRequest = match Message::decode(&mut incoming.body, version) {
            Ok(request) => request,
            Err(error) => return malformed(incoming.api, version, &error),
        };
        if let Err(denied) = self.authorize(&incoming.context, &request) {
            return denied;
        }
        let is_answered = request.acks != 0;
        let decoded = self.hold_decoded(&incoming.body);
        let IncomingRequest { api, correlation_id, context, began, body } = incoming;
        drop(body);
        let started = produce::start(&self.broker, &context, request);
        let is_blocked = started.is_blocked();
        let broker = Arc::clone(&self.broker);
        let reply: LaterReply = Box::pin(async move {
            let _decoded = decoded;
            let mut response = started.finish(&broker, &context).await;
            let request = CompletedRequest { api, correlation_id, context: &context, began };
            if is_answered {
                return request.encode(&broker, version, &mut response);
            }
            request.observe(&broker);
            // Without a response, only the end of the connection can report an error.
            let frame = EncodedFrame { pieces: Vec::new(), len: 0 };
            let nothing = || Response { frame, mute: context.throttle_time() };
            (context.first_error() == 0).then(nothing)
        });
        if is_blocked { Reply::Blocking(reply) } else { Reply::Later(reply) }
    }

    fn answer_now<M: Message>(
        &self,
        incoming: IncomingRequest,
        version: i16,
        response: &M,
    ) -> Reply {
        let IncomingRequest { api, correlation_id, context, began, .. } = incoming;
        let request = CompletedRequest { api, correlation_id, context: &context, began };
        request.observe(&self.broker);
        match request.encode_frame(version, response) {
            Some(frame) => Reply::Ready(frame),
            None => Reply::Close(format!("failed to encode the response to {}", api.name())),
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
        let (api, took) = (self.api.code(), self.began.elapsed());
        let (queued, remote) = self.context.waited();
        let requests = &broker.metrics.requests;
        requests.observe(api, self.context.first_error(), took);
        requests.observe_phase(api, Phase::Queue, queued);
        requests.observe_phase(api, Phase::Remote, remote);
        requests.observe_phase(api, Phase::Local, took.saturating_sub(queued + remote));
    }

    /// Encodes the response. None closes the connection.
    fn encode<M: Message + Throttled>(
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
            response.set_throttle_time(mute);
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

fn malformed(api: ApiKey, version: i16, error: &varve_protocol::wire::DecodeError) -> Reply {
    Reply::Close(format!("{} v{version}: {error}", api.name()))
}
