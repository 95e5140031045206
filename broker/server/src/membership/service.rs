//! Handles the requests on the internal listener.
//!
//! The first request of a connection is a hello, which binds the connection to the broker that
//! opened it. A later request on behalf of another broker closes the connection. Requests that need
//! logs or topics wait until the broker has started; quorum messages do not.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use varve_budget::Owner;
use varve_cluster::controller_client::Edit;
use varve_cluster::forward;
use varve_cluster::metadata_log::MetadataHandle;
use varve_config::PeerNames;
use varve_controller::AllocateProducerIds;
use varve_net::listener::{
    Handled, Peer, PeerCertificate, PeerChain, Response, ResponseFuture, ServerLimits, Service,
    SessionEnd,
};
use varve_net::peers::{
    HelloError, Lane, LocalIdentity, LogExtent, PeerHost, PeerIdentity, check_certificate,
};
use varve_partition::replica_fetch::{
    FetchLimits, LeaderSession, ReplicationThrottle, read_copies,
};
use varve_partition::shard::{FollowerProgress, Partitions};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::peer_hello::KnownPeer;
use varve_protocol::messages::{
    AllocateProducerIdsRequest, AllocateProducerIdsResponse, AlterPartitionRequest,
    BrokerHeartbeatRequest, BrokerRegistrationRequest, CountUnreadRequest, CountUnreadResponse,
    ForwardRequest, ForwardResponse, PeerHelloRequest, PeerHelloResponse, PingRequest,
    PingResponse, QuorumMessagesRequest, ReplicaFetchRequest, ReplicaFetchResponse,
    ReplicaProgressRequest,
};
use varve_protocol::messages::{
    AlterHistoryRequest, AlterMirrorsRequest, CommitRemoteLogsRequest, CopyOffsetsRequest,
    FetchCopiesRequest, FetchCopiesResponse, ListMirrorEndsRequest, ReportLogsRequest,
    RestoreOffsetsRequest, StepDownRequest, StepDownResponse,
};
use varve_protocol::vocabulary::{
    BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicIdPartition,
};
use varve_protocol::wire::{ApiKey, Reader, RequestHeader};
use varve_replication::ProgressReport;
use varve_runtime::log_rate_limit::LogRateLimit;
use varve_runtime::memory::MemoryBudget;
use varve_runtime::metrics::RejectReason;
use varve_runtime::{Executor, clock};

use super::incoming::{Header, IncomingRequest, check_sender, later, respond, started};
use super::{decide, transaction_requests};
use crate::broker::Broker;
use crate::handlers::{handle_forwarded, handle_relayed};

/// How long a connection may be open without a hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

const NO_QUORUM: &str = "this broker has no metadata quorum";

/// Handles requests from other brokers.
#[derive(Debug)]
pub(crate) struct InternalService {
    identity: LocalIdentity,
    host: Arc<dyn PeerHost>,
    /// The certificate names of the brokers; none without TLS.
    names: Option<PeerNames>,
    /// Used to decide requests while this broker is the controller.
    metadata: Option<MetadataHandle>,
    parts: StartedParts,
    pub(super) throttle: Arc<ReplicationThrottle>,
    /// A rejected broker connects again several times per second.
    rejection_log_limit: LogRateLimit<HelloError>,
    /// The number of connections that each broker has opened to forward requests. Held for one lookup.
    forward_connections: Mutex<BTreeMap<BrokerId, u64>>,
    control_budget: MemoryBudget,
}

/// Parts of the broker that exist only once it has started.
#[derive(Clone, Debug)]
pub(crate) struct StartedParts {
    pub(crate) partitions: watch::Receiver<Option<Partitions>>,
    /// The whole broker.
    pub(crate) broker: watch::Receiver<Option<Arc<Broker>>>,
}

/// The state of a connection.
#[derive(Debug, Default)]
pub(crate) struct PeerSession {
    peer: Option<PeerIdentity>,
    /// Whether the peer's data directory was an old one at the last check.
    had_successor: bool,
    /// Its hello was rejected.
    is_rejected: bool,
    /// Its number among the peer's connections for forwarded requests.
    forward_connection: Option<u64>,
    certificate: PeerCertificate,
    fetches: Arc<LeaderSession>,
}

impl InternalService {
    pub(crate) fn new(
        identity: LocalIdentity,
        host: Arc<dyn PeerHost>,
        parts: StartedParts,
    ) -> InternalService {
        let throttle = Arc::new(ReplicationThrottle::default());
        InternalService {
            identity,
            host,
            names: None,
            metadata: None,
            parts,
            throttle,
            rejection_log_limit: LogRateLimit::new(10),
            forward_connections: Mutex::default(),
            control_budget: MemoryBudget::new(Lane::CONTROL_BYTES_MAX),
        }
    }

    /// Accepts only brokers whose certificates have these names.
    pub(crate) fn with_peer_names(self, names: Option<PeerNames>) -> InternalService {
        InternalService { names, ..self }
    }

    /// Also handles requests to the controller.
    pub(crate) fn with_controller(self, metadata: MetadataHandle) -> InternalService {
        InternalService { metadata: Some(metadata), ..self }
    }

    /// Returns the reason to close the connection as an error.
    fn dispatch(
        &self,
        remote: &Peer,
        session: &mut PeerSession,
        frame: Bytes,
    ) -> Result<Handled, String> {
        let mut body = Reader::new(frame);
        let header = match RequestHeader::decode(&mut body) {
            Ok(header) => header,
            Err(error) => return Err(format!("invalid request header: {error}")),
        };
        let RequestHeader { api_key, api_version: version, correlation_id, .. } = header;
        let header = Header { version, correlation_id };
        let is_supported =
            |api: &ApiKey| api.is_sent_by_brokers() && api.broker_versions().contains(&version);
        if api_key == ApiKey::PeerHello.code() && !is_supported(&ApiKey::PeerHello) {
            // The response lists the supported versions, as that to ApiVersions does (KIP-511).
            let rejected = HelloError::UnsupportedVersion(version);
            let response =
                self.identity.respond(&self.host.image(), &self.host.log(), Some(&rejected));
            return respond_to_hello(correlation_id, &response);
        }
        let Some(api) = ApiKey::from_code(api_key).filter(is_supported) else {
            return Err(format!(
                "API key {api_key} v{version} is not supported on the internal listener; clients \
                 connect to listeners.kafka"
            ));
        };
        let incoming = IncomingRequest { header, body };
        let Some(peer) = session.peer else {
            if session.is_rejected {
                return Err("not a broker of this cluster".to_owned());
            }
            if api == ApiKey::PeerHello {
                let handled = self.on_hello(remote, session, incoming);
                session.forward_connection =
                    session.peer.and_then(|peer| self.count_forward_connection(peer));
                return handled;
            }
            return Err(format!("{} before the broker handshake", api.name()));
        };
        // The connection of a frozen process can outlive its replacement. Its next hello decides.
        let has_successor = peer.has_successor(&self.host.image());
        if !std::mem::replace(&mut session.had_successor, has_successor) && has_successor {
            return Err(format!("broker {} has another data directory now", peer.broker));
        }
        match api {
            ApiKey::PeerHello => Err("a second broker handshake".to_owned()),
            _ if peer.lane == Lane::Watch => {
                Err(format!("{} on a connection that does not accept requests", api.name()))
            }
            ApiKey::Ping => {
                let response = respond::<PingRequest>(header, &PingResponse::default());
                Ok(Handled::Ready(response.expect("it has a fixed size")))
            }
            ApiKey::QuorumMessages => self.on_quorum(peer, incoming),
            ApiKey::ReplicaFetch => self.on_fetch(peer, session, incoming),
            ApiKey::ReplicaProgress => self.on_progress(peer, incoming),
            ApiKey::FetchCopies => self.on_fetch_copies(peer, incoming),
            ApiKey::ReportLogs => self.on_report_logs(peer, incoming),
            ApiKey::StepDown => self.on_step_down(peer, incoming),
            // The peer has repeated it on the newer connection. It could undo a later change.
            ApiKey::Forward
                if peer.lane == Lane::Forward
                    && session.forward_connection
                        < self.forward_connections.lock().get(&peer.broker).copied() =>
            {
                Err(format!("broker {} forwards requests on a newer connection", peer.broker))
            }
            ApiKey::Forward => self.on_forward(peer, incoming),
            ApiKey::CountUnread => self.on_count_unread(peer, incoming),
            ApiKey::AllocateProducerIds => self.on_allocate(peer, incoming),
            ApiKey::BrokerRegistration => self.on_registration(peer, incoming),
            ApiKey::BrokerHeartbeat => self.on_heartbeat(peer, incoming),
            ApiKey::AlterPartition => self.on_alter_partition(peer, incoming),
            ApiKey::AlterHistory => self.on_edit::<AlterHistoryRequest>(peer, incoming, |_| ()),
            ApiKey::AlterMirrors => self.on_edit::<AlterMirrorsRequest>(peer, incoming, |_| ()),
            ApiKey::CommitRemoteLogs => self.on_commit_remote_logs(peer, incoming),
            ApiKey::AddPartitionsToTxn
            | ApiKey::WriteTxnMarkers
            | ApiKey::StoreWindows
            | ApiKey::AppendDeadLetters
            | ApiKey::ResumeDeadLetters
            | ApiKey::RestoreOffsets
            | ApiKey::CopyOffsets
                if self.host.image().broker(peer.broker).is_none() =>
            {
                Err(format!("broker {} is not registered", peer.broker))
            }
            ApiKey::CopyOffsets => self.on_copy_offsets(incoming),
            ApiKey::ListMirrorEnds => self.on_list_mirror_ends(incoming),
            ApiKey::RestoreOffsets => self.on_restore_offsets(incoming),
            ApiKey::StoreWindows => {
                super::share_requests::on_store_windows(self.parts.broker.clone(), incoming)
            }
            ApiKey::AppendDeadLetters => {
                super::share_requests::on_dead_letters(self.parts.broker.clone(), incoming)
            }
            ApiKey::ResumeDeadLetters => {
                super::share_requests::on_resume_dead_letters(self.parts.broker.clone(), incoming)
            }
            ApiKey::AddPartitionsToTxn => {
                transaction_requests::on_add_partitions(self.parts.broker.clone(), incoming)
            }
            ApiKey::WriteTxnMarkers => {
                transaction_requests::on_write_markers(self.parts.broker.clone(), incoming)
            }
            other => Err(format!("{} is not supported", other.name())),
        }
    }

    fn on_hello(
        &self,
        remote: &Peer,
        session: &mut PeerSession,
        incoming: IncomingRequest,
    ) -> Result<Handled, String> {
        let correlation_id = incoming.header.correlation_id;
        let hello: PeerHelloRequest = incoming.decode()?;
        let image = self.host.image();
        let log = self.host.log();
        let checked = self
            .check_certificate(&hello, session)
            .and_then(|()| self.identity.check_hello(&image, &log, &hello));
        // Two processes with the same ID would vote twice.
        let checked = checked.and_then(|peer| match self.host.check_incarnation(&peer) {
            Ok(()) => Ok(peer),
            Err(HelloError::SameId(id)) if peer.has_successor(&image) => {
                Err(HelloError::Replaced(id))
            }
            Err(error) => Err(error),
        });
        let mut response = self.identity.respond(&image, &log, checked.as_ref().err());
        match checked {
            Ok(peer) => {
                session.peer = Some(peer);
                session.had_successor = peer.has_successor(&image);
                if peer.lane == Lane::Control {
                    let last = hello.log_last;
                    let commit = hello.log_commit;
                    let log = LogExtent::read(last, commit, &hello.first_voters);
                    self.host.on_peer_log(peer.broker, log);
                    if !hello.address.is_empty() {
                        self.host.on_peer_address(peer.broker, &hello.address);
                    }
                }
                // After this address is stored: of two brokers that connect at the same time, at
                // least one learns the other's address.
                let known = self.host.learned_addresses().into_iter();
                let known = known.map(|(id, address)| KnownPeer { broker_id: id.0, address });
                response.known = known.collect();
            }
            Err(rejected) => {
                session.is_rejected = true;
                // This broker tried an address that used to belong to another one, and reached
                // itself.
                let is_own = hello.incarnation == self.identity.incarnation;
                if !is_own && rejected != HelloError::StillConnected {
                    self.log_rejection(remote, &rejected);
                }
            }
        }
        respond_to_hello(correlation_id, &response)
    }

    fn log_rejection(&self, remote: &Peer, rejected: &HelloError) {
        let suppressed = self.rejection_log_limit.check(rejected, clock::monotonic());
        if let Some(suppressed) = suppressed {
            tracing::warn!(
                remote_addr = %remote.remote, reason = %rejected, suppressed,
                "rejected connection from broker"
            );
        }
    }

    fn check_certificate(
        &self,
        hello: &PeerHelloRequest,
        session: &PeerSession,
    ) -> Result<(), HelloError> {
        match &self.names {
            Some(names) => check_certificate(
                names,
                BrokerId(hello.broker_id),
                session.certificate.as_ref().map(PeerChain::own),
            ),
            None => Ok(()),
        }
    }

    fn on_quorum(&self, peer: PeerIdentity, incoming: IncomingRequest) -> Result<Handled, String> {
        let request: QuorumMessagesRequest = incoming.decode()?;
        check_sender(peer, request.from)?;
        self.host.on_quorum_messages(peer.broker, request.messages);
        Ok(Handled::NoResponse)
    }

    fn on_fetch(
        &self,
        peer: PeerIdentity,
        session: &PeerSession,
        incoming: IncomingRequest,
    ) -> Result<Handled, String> {
        let header = incoming.header;
        let request: ReplicaFetchRequest = incoming.decode()?;
        let fetches = Arc::clone(&session.fetches);
        fetches.on_next_request();
        let code = self.check_epoch(peer.broker, request.broker_epoch);
        let partitions = self.parts.partitions.clone();
        let own = self.identity.broker;
        let image = self.host.image();
        let limits = FetchLimits::of(&self.throttle, image, own, peer.broker);
        Ok(Handled::Later(Box::pin(async move {
            let response = match code {
                ErrorCode::None => {
                    fetches.fetch(&started(partitions).await?, request, limits).await
                }
                code => {
                    fetches.on_rejected();
                    ReplicaFetchResponse { error_code: code.code(), partitions: Vec::new() }
                }
            };
            respond::<ReplicaFetchRequest>(header, &response).map(Response::from)
        })))
    }

    fn on_progress(
        &self,
        peer: PeerIdentity,
        incoming: IncomingRequest,
    ) -> Result<Handled, String> {
        let request: ReplicaProgressRequest = incoming.decode()?;
        let partitions = self.parts.partitions.borrow().clone();
        // Progress of a broker that is not registered, or was registered again, does not count. Nor
        // does any before this broker leads partitions.
        if let Some((partitions, broker_epoch)) = partitions.zip(request.broker_epoch)
            && self.check_epoch(peer.broker, request.broker_epoch) == ErrorCode::None
        {
            let progress = request.partitions.into_iter().map(|reported| {
                let topic_id = reported.topic_id;
                let partition = PartitionIndex(reported.partition);
                FollowerProgress {
                    partition: TopicIdPartition { topic_id, partition },
                    report: ProgressReport {
                        leader_epoch: LeaderEpoch(reported.leader_epoch),
                        log_end: Offset(reported.log_end),
                        durable_end: Offset(reported.durable_end),
                        log_start: Offset(reported.log_start),
                        compacted_end: Offset(reported.compacted_end),
                    },
                }
            });
            if !partitions.follower_progress(peer.broker, broker_epoch, progress.collect()) {
                return Err("the queue of a shard is full".to_owned());
            }
        }
        Ok(Handled::NoResponse)
    }

    fn count_forward_connection(&self, peer: PeerIdentity) -> Option<u64> {
        self.host.image().broker(peer.broker).filter(|_| peer.lane == Lane::Forward)?;
        Some(
            *self
                .forward_connections
                .lock()
                .entry(peer.broker)
                .and_modify(|count| *count += 1)
                .or_default(),
        )
    }

    /// Starts at once, whatever else the connection waits for.
    fn on_forward(&self, peer: PeerIdentity, incoming: IncomingRequest) -> Result<Handled, String> {
        let header = incoming.header;
        let request: ForwardRequest = incoming.decode()?;
        // A broker that is not registered has no clients.
        if self.host.image().broker(peer.broker).is_none() {
            return Err(format!("broker {} is not registered", peer.broker));
        }
        if request.is_relayed {
            return self.on_relayed(header, request);
        }
        let broker = self.parts.broker.clone();
        Ok(later(async move {
            let response = handle_forwarded(started(broker).await?, request).await;
            respond::<ForwardRequest>(header, &response)
        }))
    }

    fn on_relayed(&self, header: Header, request: ForwardRequest) -> Result<Handled, String> {
        let wrap = move |produced: ResponseFuture| -> ResponseFuture {
            Box::pin(async move {
                let response = forward::respond(0, Some(&produced.await?));
                respond::<ForwardRequest>(header, &response).map(Response::from)
            })
        };
        let Some(broker) = self.parts.broker.borrow().clone() else {
            let error_code = ErrorCode::NotLeaderOrFollower.code();
            let response = ForwardResponse { error_code, ..ForwardResponse::default() };
            let frame = respond::<ForwardRequest>(header, &response);
            return Ok(Handled::Ready(frame.expect("it has a fixed size")));
        };
        Ok(match handle_relayed(broker, request)? {
            Handled::Later(produced) => Handled::Later(wrap(produced)),
            Handled::Blocking(produced) => Handled::Blocking(wrap(produced)),
            _ => unreachable!("relayed batches get a response after their append"),
        })
    }

    fn on_count_unread(
        &self,
        peer: PeerIdentity,
        incoming: IncomingRequest,
    ) -> Result<Handled, String> {
        let header = incoming.header;
        let request: CountUnreadRequest = incoming.decode()?;
        if self.host.image().broker(peer.broker).is_none() {
            return Err(format!("broker {} is not registered", peer.broker));
        }
        let broker = self.parts.broker.clone();
        Ok(later(async move {
            let results = started(broker).await?.lag.count_unread(request).await;
            respond::<CountUnreadRequest>(header, &CountUnreadResponse { results })
        }))
    }

    fn on_allocate(
        &self,
        peer: PeerIdentity,
        incoming: IncomingRequest,
    ) -> Result<Handled, String> {
        let header = incoming.header;
        let request: AllocateProducerIdsRequest = incoming.decode()?;
        check_sender(peer, request.broker_id)?;
        let code = self.check_epoch(peer.broker, request.broker_epoch);
        let broker = self.parts.broker.clone();
        Ok(later(async move {
            let broker = started(broker).await?;
            let mut response = AllocateProducerIdsResponse::default();
            let allocated = match code {
                ErrorCode::None if !broker.metadata.is_controller() => {
                    Err(ErrorCode::NotController)
                }
                ErrorCode::None => broker
                    .metadata
                    .submit(AllocateProducerIds(peer.broker))
                    .await
                    .map_err(|error| error.code()),
                code => Err(code),
            };
            match allocated {
                Ok(block) => {
                    let count = block.end.0 - block.start.0;
                    response.producer_id_start = block.start.0;
                    response.producer_id_len = i32::try_from(count).unwrap_or(0);
                }
                Err(code) => response.error_code = code.code(),
            }
            respond::<AllocateProducerIdsRequest>(header, &response)
        }))
    }

    fn on_registration(
        &self,
        peer: PeerIdentity,
        incoming: IncomingRequest,
    ) -> Result<Handled, String> {
        let header = incoming.header;
        let request: BrokerRegistrationRequest = incoming.decode()?;
        check_sender(peer, request.broker_id)?;
        let metadata = self.metadata.clone().ok_or(NO_QUORUM)?;
        Ok(later(async move {
            let response = decide::register(&metadata, request).await;
            respond::<BrokerRegistrationRequest>(header, &response)
        }))
    }

    fn on_heartbeat(
        &self,
        peer: PeerIdentity,
        incoming: IncomingRequest,
    ) -> Result<Handled, String> {
        let header = incoming.header;
        let request: BrokerHeartbeatRequest = incoming.decode()?;
        check_sender(peer, request.broker_id)?;
        let metadata = self.metadata.clone().ok_or(NO_QUORUM)?;
        Ok(later(async move {
            let response =
                decide::heartbeat(&metadata, &request, varve_runtime::clock::monotonic()).await;
            respond::<BrokerHeartbeatRequest>(header, &response)
        }))
    }

    fn on_alter_partition(
        &self,
        peer: PeerIdentity,
        incoming: IncomingRequest,
    ) -> Result<Handled, String> {
        let header = incoming.header;
        let request: AlterPartitionRequest = incoming.decode()?;
        check_sender(peer, request.broker_id)?;
        let metadata = self.metadata.clone().ok_or(NO_QUORUM)?;
        Ok(later(async move {
            let response = decide::alter_partition(&metadata, request).await;
            respond::<AlterPartitionRequest>(header, &response)
        }))
    }

    fn on_fetch_copies(
        &self,
        peer: PeerIdentity,
        incoming: IncomingRequest,
    ) -> Result<Handled, String> {
        let header = incoming.header;
        let request: FetchCopiesRequest = incoming.decode()?;
        let code = self.check_epoch(peer.broker, request.broker_epoch);
        let partitions = self.parts.partitions.borrow().clone().filter(|_| code == ErrorCode::None);
        Ok(later(async move {
            let response = match partitions {
                Some(partitions) => read_copies(&partitions, &request).await,
                None => FetchCopiesResponse::default(),
            };
            respond::<FetchCopiesRequest>(header, &response)
        }))
    }

    fn on_report_logs(
        &self,
        peer: PeerIdentity,
        incoming: IncomingRequest,
    ) -> Result<Handled, String> {
        let header = incoming.header;
        let request: ReportLogsRequest = incoming.decode()?;
        let metadata = self.metadata.clone().ok_or(NO_QUORUM)?;
        Ok(later(async move {
            respond::<ReportLogsRequest>(
                header,
                &decide::report_logs(&metadata, peer.broker, &request).await,
            )
        }))
    }

    fn on_step_down(
        &self,
        peer: PeerIdentity,
        incoming: IncomingRequest,
    ) -> Result<Handled, String> {
        let header = incoming.header;
        let request: StepDownRequest = incoming.decode()?;
        let code = self.check_epoch(peer.broker, request.broker_epoch);
        let metadata = self.metadata.clone().ok_or(NO_QUORUM)?;
        Ok(later(async move {
            let response = match code {
                ErrorCode::None => decide::step_down(&metadata, peer.broker, &request).await,
                code => StepDownResponse { error_code: code.code(), results: Vec::new() },
            };
            respond::<StepDownRequest>(header, &response)
        }))
    }

    /// `inspect` sees the request before the controller decides it.
    fn on_edit<R: Edit + 'static>(
        &self,
        peer: PeerIdentity,
        incoming: IncomingRequest,
        inspect: impl FnOnce(&R),
    ) -> Result<Handled, String> {
        let header = incoming.header;
        let request: R = incoming.decode()?;
        let metadata = self.metadata.clone().ok_or(NO_QUORUM)?;
        inspect(&request);
        Ok(later(
            async move { respond::<R>(header, &request.decide(&metadata, peer.broker).await) },
        ))
    }

    fn on_commit_remote_logs(
        &self,
        peer: PeerIdentity,
        incoming: IncomingRequest,
    ) -> Result<Handled, String> {
        self.on_edit(peer, incoming, |request: &CommitRemoteLogsRequest| {
            if let Some(broker) = &*self.parts.broker.borrow() {
                broker.jobs.tiering.on_uploads_completed(&request.completed);
            }
        })
    }

    fn on_copy_offsets(&self, incoming: IncomingRequest) -> Result<Handled, String> {
        let header = incoming.header;
        let request: CopyOffsetsRequest = incoming.decode()?;
        let broker = self.parts.broker.clone();
        Ok(later(async move {
            let response = varve_jobs::mirroring::store_copies(
                &started(broker).await?.jobs.mirroring,
                &request,
            )
            .await;
            respond::<CopyOffsetsRequest>(header, &response)
        }))
    }

    fn on_list_mirror_ends(&self, incoming: IncomingRequest) -> Result<Handled, String> {
        let header = incoming.header;
        let request: ListMirrorEndsRequest = incoming.decode()?;
        let broker = self.parts.broker.clone();
        Ok(later(async move {
            let response =
                varve_jobs::mirroring::list_ends(&started(broker).await?.jobs.mirroring, &request);
            respond::<ListMirrorEndsRequest>(header, &response)
        }))
    }

    fn on_restore_offsets(&self, incoming: IncomingRequest) -> Result<Handled, String> {
        let header = incoming.header;
        let request: RestoreOffsetsRequest = incoming.decode()?;
        let broker = self.parts.broker.clone();
        Ok(later(async move {
            let broker = started(broker).await?;
            let response = crate::handlers::on_restore_offsets(&broker, request).await;
            respond::<RestoreOffsetsRequest>(header, &response)
        }))
    }

    /// Checks the epoch that a broker reports for its registration.
    fn check_epoch(&self, broker: BrokerId, epoch: Option<BrokerEpoch>) -> ErrorCode {
        match self.host.image().broker(broker) {
            Some(registered) if Some(registered.epoch) == epoch => ErrorCode::None,
            Some(_) => ErrorCode::StaleBrokerEpoch,
            None => ErrorCode::BrokerIdNotRegistered,
        }
    }
}

fn respond_to_hello(correlation_id: i32, response: &PeerHelloResponse) -> Result<Handled, String> {
    let frame = respond::<PeerHelloRequest>(Header { version: 0, correlation_id }, response);
    frame.map(Handled::Ready).ok_or_else(|| "failed to encode the broker handshake".to_owned())
}

impl Service for InternalService {
    type State = PeerSession;

    fn open(&self, _: &Peer, certificate: PeerCertificate) -> PeerSession {
        PeerSession { certificate, ..PeerSession::default() }
    }

    fn owner(&self, peer: &Peer, session: &PeerSession) -> Option<Owner> {
        session.peer.map(|_| Owner::of_address(peer.remote.ip()))
    }

    fn request_budget(&self, session: &PeerSession) -> Option<&MemoryBudget> {
        session.peer?.lane.uses_control_budget().then_some(&self.control_budget)
    }

    /// A revocation ends the connection. An expiry alone does not, because it would stop a cluster
    /// whose certificates expire together.
    fn check(&self, session: &mut PeerSession, _: bool) -> Result<(), SessionEnd> {
        let checked = session.certificate.as_mut().map_or(Ok(()), PeerChain::check_after_reload);
        checked.map_err(|message| SessionEnd { reason: RejectReason::Authentication, message })
    }

    /// Identified connections may be idle, as most lanes usually are. The transport detects an
    /// unreachable host.
    fn idle_max(&self, session: &PeerSession, _: &ServerLimits) -> Duration {
        if session.peer.is_some() { Duration::MAX } else { HELLO_TIMEOUT }
    }

    /// A follower's connection continues on the thread of the shard that has its partitions. That
    /// thread then sends new records without waking another one.
    fn next_executor(&self, session: &PeerSession) -> Option<Arc<dyn Executor>> {
        let shard = session.fetches.shard()?;
        let partitions = self.parts.partitions.borrow();
        Some(partitions.as_ref()?.shard_executor(shard).clone())
    }

    fn call(&self, remote: &Peer, session: &mut PeerSession, frame: Bytes) -> Handled {
        self.dispatch(remote, session, frame).unwrap_or_else(Handled::Close)
    }
}
