//! The hello, which binds a connection to the broker that opened it.

use std::sync::Arc;

use varve_config::PeerNames;
use varve_net::listener::{Handled, Peer, PeerChain};
use varve_net::peers::{HelloError, Lane, LocalIdentity, LogExtent, PeerHost, check_certificate};
use varve_protocol::messages::peer_hello::KnownPeer;
use varve_protocol::messages::{PeerHelloRequest, PeerHelloResponse};
use varve_protocol::vocabulary::BrokerId;
use varve_runtime::clock;
use varve_runtime::log_rate_limit::LogRateLimit;

use super::incoming::{Header, IncomingRequest, respond};
use super::session::PeerSession;

/// Accepts or rejects the hello of a connection.
#[derive(Debug)]
pub(super) struct Handshake {
    identity: LocalIdentity,
    host: Arc<dyn PeerHost>,
    /// The certificate names of the brokers; none without TLS.
    names: Option<PeerNames>,
    /// A rejected broker connects again several times per second.
    rejection_log_limit: LogRateLimit<HelloError>,
}

impl Handshake {
    pub(super) fn new(identity: LocalIdentity, host: Arc<dyn PeerHost>) -> Self {
        Self { identity, host, names: None, rejection_log_limit: LogRateLimit::new(10) }
    }

    pub(super) fn with_names(self, names: Option<PeerNames>) -> Self {
        Self { names, ..self }
    }

    /// The response lists the supported versions, as that to ApiVersions does (KIP-511).
    pub(super) fn reject_version(&self, header: Header) -> Result<Handled, String> {
        let rejected = HelloError::UnsupportedVersion(header.version);
        let response = self.identity.respond(&self.host.image(), &self.host.log(), Some(&rejected));
        respond_to_hello(header.correlation_id, &response)
    }

    pub(super) fn on_hello(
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
}

fn respond_to_hello(correlation_id: i32, response: &PeerHelloResponse) -> Result<Handled, String> {
    let frame = respond::<PeerHelloRequest>(Header { version: 0, correlation_id }, response);
    frame.map(Handled::Ready).ok_or_else(|| "failed to encode the broker handshake".to_owned())
}
