//! Passes each request on the internal listener to its handler.
//!
//! The first request of a connection is a hello, which binds the connection to the broker that
//! opened it. A later request on behalf of another broker closes the connection. Requests that need
//! logs or topics wait until the broker has started; quorum messages do not.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use varve_budget::Owner;
use varve_cluster::metadata_log::MetadataHandle;
use varve_config::PeerNames;
use varve_net::listener::{
    Handled, Peer, PeerCertificate, PeerChain, ServerLimits, Service, SessionEnd,
};
use varve_net::peers::{Lane, LocalIdentity, PeerHost, PeerIdentity};
use varve_partition::replica_fetch::ReplicationThrottle;
use varve_protocol::messages::{
    AlterHistoryRequest, AlterMirrorsRequest, PingRequest, PingResponse,
};
use varve_protocol::vocabulary::BrokerId;
use varve_protocol::wire::{ApiKey, Reader, RequestHeader};
use varve_runtime::Executor;
use varve_runtime::memory::MemoryBudget;
use varve_runtime::metrics::RejectReason;

use super::handshake::Handshake;
use super::incoming::{Header, IncomingRequest, StartedParts, respond};
use super::session::PeerSession;
use super::{
    controller_requests, forwarded_requests, offset_requests, replica_requests, share_requests,
    transaction_requests,
};

/// How long a connection may be open without a hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// Handles requests from other brokers.
#[derive(Debug)]
pub(crate) struct InternalService {
    own: BrokerId,
    host: Arc<dyn PeerHost>,
    handshake: Handshake,
    /// Used to decide requests while this broker is the controller.
    metadata: Option<MetadataHandle>,
    parts: StartedParts,
    pub(super) throttle: Arc<ReplicationThrottle>,
    /// The number of connections that each broker has opened to forward requests. Held for one lookup.
    forward_connections: Mutex<BTreeMap<BrokerId, u64>>,
    control_budget: MemoryBudget,
}

impl InternalService {
    pub(crate) fn new(
        identity: LocalIdentity,
        host: Arc<dyn PeerHost>,
        parts: StartedParts,
    ) -> InternalService {
        let throttle = Arc::new(ReplicationThrottle::default());
        InternalService {
            own: identity.broker,
            handshake: Handshake::new(identity, Arc::clone(&host)),
            host,
            metadata: None,
            parts,
            throttle,
            forward_connections: Mutex::default(),
            control_budget: MemoryBudget::new(Lane::CONTROL_BYTES_MAX),
        }
    }

    /// Accepts only brokers whose certificates have these names.
    pub(crate) fn with_peer_names(self, names: Option<PeerNames>) -> InternalService {
        InternalService { handshake: self.handshake.with_names(names), ..self }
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
            return self.handshake.reject_version(header);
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
                let handled = self.handshake.on_hello(remote, session, incoming);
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
        let host = &*self.host;
        let parts = &self.parts;
        let metadata = self.metadata.as_ref();
        match api {
            ApiKey::PeerHello => Err("a second broker handshake".to_owned()),
            _ if peer.lane == Lane::Watch => {
                Err(format!("{} on a connection that does not accept requests", api.name()))
            }
            ApiKey::Ping => {
                let response = respond::<PingRequest>(header, &PingResponse::default());
                Ok(Handled::Ready(response.expect("it has a fixed size")))
            }
            ApiKey::QuorumMessages => controller_requests::on_quorum(host, peer, incoming),
            ApiKey::ReplicaFetch => replica_requests::on_fetch(
                host,
                parts,
                self.own,
                &self.throttle,
                peer,
                session,
                incoming,
            ),
            ApiKey::ReplicaProgress => replica_requests::on_progress(host, parts, peer, incoming),
            ApiKey::FetchCopies => replica_requests::on_fetch_copies(host, parts, peer, incoming),
            ApiKey::ReportLogs => controller_requests::on_report_logs(metadata, peer, incoming),
            ApiKey::StepDown => controller_requests::on_step_down(host, metadata, peer, incoming),
            // The peer has repeated it on the newer connection. It could undo a later change.
            ApiKey::Forward
                if peer.lane == Lane::Forward
                    && session.forward_connection
                        < self.forward_connections.lock().get(&peer.broker).copied() =>
            {
                Err(format!("broker {} forwards requests on a newer connection", peer.broker))
            }
            ApiKey::Forward => forwarded_requests::on_forward(host, parts, peer, incoming),
            ApiKey::CountUnread => offset_requests::on_count_unread(host, parts, peer, incoming),
            ApiKey::AllocateProducerIds => {
                controller_requests::on_allocate(host, parts, peer, incoming)
            }
            ApiKey::BrokerRegistration => {
                controller_requests::on_registration(metadata, peer, incoming)
            }
            ApiKey::BrokerHeartbeat => controller_requests::on_heartbeat(metadata, peer, incoming),
            ApiKey::AlterPartition => {
                controller_requests::on_alter_partition(metadata, peer, incoming)
            }
            ApiKey::AlterHistory => controller_requests::on_edit::<AlterHistoryRequest>(
                metadata,
                peer,
                incoming,
                |_| (),
            ),
            ApiKey::AlterMirrors => controller_requests::on_edit::<AlterMirrorsRequest>(
                metadata,
                peer,
                incoming,
                |_| (),
            ),
            ApiKey::CommitRemoteLogs => {
                controller_requests::on_commit_remote_logs(parts, metadata, peer, incoming)
            }
            ApiKey::AddPartitionsToTxn
            | ApiKey::WriteTxnMarkers
            | ApiKey::StoreWindows
            | ApiKey::AppendDeadLetters
            | ApiKey::ResumeDeadLetters
            | ApiKey::RestoreOffsets
            | ApiKey::CopyOffsets
                if host.image().broker(peer.broker).is_none() =>
            {
                Err(format!("broker {} is not registered", peer.broker))
            }
            ApiKey::CopyOffsets => offset_requests::on_copy_offsets(parts, incoming),
            ApiKey::ListMirrorEnds => offset_requests::on_list_mirror_ends(parts, incoming),
            ApiKey::RestoreOffsets => offset_requests::on_restore_offsets(parts, incoming),
            ApiKey::StoreWindows => {
                share_requests::on_store_windows(parts.broker.clone(), incoming)
            }
            ApiKey::AppendDeadLetters => {
                share_requests::on_dead_letters(parts.broker.clone(), incoming)
            }
            ApiKey::ResumeDeadLetters => {
                share_requests::on_resume_dead_letters(parts.broker.clone(), incoming)
            }
            ApiKey::AddPartitionsToTxn => {
                transaction_requests::on_add_partitions(parts.broker.clone(), incoming)
            }
            ApiKey::WriteTxnMarkers => {
                transaction_requests::on_write_markers(parts.broker.clone(), incoming)
            }
            other => Err(format!("{} is not supported", other.name())),
        }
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
