//! The QUIC port: an endpoint, its limits, and the connections with their streams.
//!
//! Each bidirectional stream that a client opens is one ordered Kafka connection. Unidirectional
//! streams and datagrams are not used. Before the handshake, the broker validates the client's
//! address, and limits the waiting clients and the bytes buffered for them. After it, the broker
//! limits streams, flow control windows and idle time.
//!
//! Anybody can forge the source of a datagram. So limits, ACLs and logs use only the address that
//! was validated before the handshake, also after the connection has migrated to another one.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{
    AckFrequencyConfig, ConnectionError, Endpoint, EndpointConfig, IdleTimeout, MtuDiscoveryConfig,
    ServerConfig, TokioRuntime, TransportConfig, VarInt,
};
use rustls::pki_types::CertificateDer;
use thiserror::Error;
use tokio::sync::watch;
use varve_budget::{Budget, Charge, Owner};
use varve_config::MemoryConfig;
use varve_protocol::tls;
use varve_runtime::metrics::TransportKind;
use varve_runtime::spawn::Tasks;

use super::certificate::{Certificate, PeerChain, TlsError};
use super::connection::Client;
use super::connection::{self, Ended, ListenerContext};
use super::lingering::{Lingering, Permit};
use super::open_connection::OpenConnection;
use super::slots::Ticket;
use super::tls::Tls;
use super::{Peer, PeerCertificate, Service};

/// The maximum number of clients whose first packet waits to be accepted.
const INCOMING_MAX: usize = 1_024;
/// Bytes buffered for one client that is not accepted yet, and for all of them together.
const INCOMING_BYTES_MAX: u64 = 64 << 10;
const INCOMING_BYTES_TOTAL_MAX: u64 = 8 << 20;
/// Bytes of one stream that are received but not yet read.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Bytes of one connection that are received but not yet read, and as many that are sent but not
/// yet acknowledged. Before its login, a connection has the smallest windows.
const WINDOW_BYTES_MIN: u32 = MemoryConfig::QUIC_WINDOW_MIN.0 as u32;
const WINDOW_BYTES_MAX: u32 = 8 << 20;
/// An owner must have room for this many connections with the same windows. Otherwise its first two
/// connections could leave only the smallest windows for the others.
const WINDOW_HEADROOM: u64 = 4;
/// A connection that receives nothing for this long is closed. Clients send keepalives.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The largest datagram that path MTU discovery tries: the payload of an Ethernet jumbo frame over
/// IPv6.
pub(crate) const DATAGRAM_BYTES_MAX: u16 = 8_952;
/// The size of the socket's receive buffer, and of its send buffer.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// How long an endpoint may take to close its connections.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Application error codes of closed connections and streams.
pub(super) mod code {
    /// The broker shuts down, or the connection is complete.
    pub(crate) const ENDED: u32 = 0;
    /// `limits.connections_max` is reached.
    pub(crate) const CONNECTIONS_MAX: u32 = 1;
    /// No stream was open for too long.
    pub(crate) const IDLE: u32 = 2;
}

/// Why the QUIC port cannot be opened.
#[derive(Debug, Error)]
pub enum QuicError {
    /// The certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The socket cannot be used.
    #[error("failed to start the QUIC listener: {0}")]
    Socket(#[from] io::Error),
}

/// Enlarges the send and receive buffers of a UDP socket.
pub(crate) fn widen(socket: &UdpSocket) {
    // The system sets a smaller size if its own limits are lower.
    let _ = rustix::net::sockopt::set_socket_recv_buffer_size(socket, SOCKET_BUFFER_BYTES);
    let _ = rustix::net::sockopt::set_socket_send_buffer_size(socket, SOCKET_BUFFER_BYTES);
}

#[derive(Debug)]
pub(super) struct QuicPort {
    endpoint: Endpoint,
    /// Only the loop that accepts locks it.
    lingering: Mutex<Lingering>,
    certificate: Arc<Certificate>,
}

impl QuicPort {
    /// Serves QUIC on `socket`. Each connection may have up to `streams_max` open streams. Must be
    /// called within a runtime.
    pub(super) fn open(
        socket: UdpSocket,
        tls: &Tls,
        streams_max: u32,
    ) -> Result<QuicPort, QuicError> {
        let crypto = QuicServerConfig::try_from(tls.quic.clone())
            .expect("TLS 1.3 with ring has the suite of QUIC's first packets");
        let mut server = ServerConfig::with_crypto(Arc::new(crypto));
        server
            .transport_config(Arc::new(transport(streams_max)))
            .max_incoming(INCOMING_MAX)
            .incoming_buffer_size(INCOMING_BYTES_MAX)
            .incoming_buffer_size_total(INCOMING_BYTES_TOTAL_MAX);
        // The key is derived from the certificate's private key, so a restarted broker can reset
        // the connections of its previous process. It also depends on the address. Otherwise, an
        // attacker could make brokers that share a certificate reset each other's connections (RFC
        // 9000, 21.11).
        let address = socket.local_addr()?;
        let secret = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &tls.certificate.key_bytes()?);
        let derived = ring::hmac::sign(&secret, format!("varve QUIC reset {address}").as_bytes());
        let reset = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, derived.as_ref());
        let mut config = EndpointConfig::new(Arc::new(reset));
        config.max_udp_payload_size(DATAGRAM_BYTES_MAX).expect("within QUIC's bounds");
        widen(&socket);
        let lingering = Mutex::new(Lingering::new(server.clone()));
        let endpoint = Endpoint::new(config, Some(server), socket, Arc::new(TokioRuntime))?;
        Ok(QuicPort { endpoint, lingering, certificate: Arc::clone(&tls.certificate) })
    }

    pub(super) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.endpoint.local_addr()
    }

    /// Returns the next client with a validated address. `None` if the socket has failed.
    pub(super) async fn accept(&self) -> Option<IncomingConnection> {
        loop {
            let incoming = self.endpoint.accept().await?;
            if !incoming.remote_address_validated() {
                // It costs the client a round trip (RFC 9000, 8.1.2). A failure refuses the client.
                let _ = incoming.retry();
                continue;
            }
            let address = Owner::of_address(incoming.remote_address().ip());
            let kept_count = self.endpoint.open_connections();
            let permit = self.lingering.lock().admit(address, kept_count);
            let Some(permit) = permit else {
                // The client repeats its packet, as after a loss.
                incoming.ignore();
                continue;
            };
            return Some(IncomingConnection {
                incoming,
                permit,
                certificate: Arc::clone(&self.certificate),
            });
        }
    }

    /// Closes all remaining connections.
    pub(super) async fn close(&self) {
        self.endpoint.close(VarInt::from_u32(code::ENDED), b"the broker is shutting down");
        // Ignore the timeout: clients that do not receive the close frame detect it by their idle
        // timeout.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.endpoint.wait_idle()).await;
    }
}

/// A client that has sent its first packet and waits for the handshake.
pub(super) struct IncomingConnection {
    incoming: quinn::Incoming,
    permit: Permit,
    certificate: Arc<Certificate>,
}

impl IncomingConnection {
    pub(super) fn remote(&self) -> SocketAddr {
        self.incoming.remote_address()
    }

    /// Completes the handshake, then serves the client's streams until the connection closes. Each
    /// stream logs in for itself. The connection has logged in with its first stream.
    pub(super) async fn serve<S: Service>(
        self,
        shared: Arc<ListenerContext<S>>,
        peer: Peer,
        mut ticket: Ticket,
        mut stop: watch::Receiver<bool>,
    ) {
        let address = Owner::of_address(peer.remote.ip());
        let IncomingConnection { incoming, permit, certificate } = self;
        let Permit { config, mut login } = permit;
        let handshake = Self::accept_handshake(incoming, config, certificate);
        let (connection, certificate) =
            match shared.admission.handshakes.run(address, handshake).await {
                Ok(accepted) => accepted,
                Err(error) => return shared.on_ended(&peer, &Ended::Handshake(explain(error))),
            };
        tracing::debug!(remote_addr = %peer.remote, transport = "quic", "connection accepted");
        let first_owner =
            shared.service.owner(&peer, &shared.service.open(&peer, certificate.clone()));
        let (logged_in, mut owner) = watch::channel(first_owner);
        let mut streams = Tasks::new();
        let mut windows = None;
        let end = loop {
            let accepted = tokio::select! {
                Ok(owner) = owner.wait_for(Option::is_some), if !ticket.is_logged_in() => {
                    let admitted = owner.clone().filter(|owner| ticket.log_in(owner.clone()));
                    let Some(owner) = admitted else {
                        shared.on_ended(&peer, &Ended::ConnectionsMax);
                        break code::CONNECTIONS_MAX;
                    };
                    login.log_in();
                    let (bytes, charge) = take_windows(&shared.memory.windows, &owner);
                    connection.set_receive_window(VarInt::from_u32(bytes));
                    connection.set_send_window(bytes.into());
                    windows = charge;
                    continue;
                }
                accepted = connection.accept_bi() => accepted,
                _ = stop.wait_for(|stop| *stop) => break code::ENDED,
                () = tokio::time::sleep(shared.limits.idle) => {
                    if streams.running_count() > 0 { continue }
                    break code::IDLE;
                }
            };
            let (outgoing, incoming) = match accepted {
                Ok(halves) => halves,
                Err(error) => {
                    tracing::debug!(
                        remote_addr = %peer.remote, transport = "quic", reason = %error,
                        "connection closed"
                    );
                    break code::ENDED;
                }
            };
            let order = shared.admission.next_order();
            // Not `connection.remote_address()`: it changes before the new path is validated.
            let peer = Peer { order, ..peer };
            let session = shared.service.open(&peer, certificate.clone());
            let context = Arc::clone(&shared);
            let stop = stop.clone();
            let logged_in = logged_in.clone();
            let serve = move |ticket: Ticket| async move {
                let _open = OpenConnection::new(&context.metrics, TransportKind::Quic);
                let owner = ticket.watch().owner();
                let report = async { owner.await.map(|owner| logged_in.send_replace(Some(owner))) };
                let client = Client::pinned(peer, session, ticket);
                tokio::join!(connection::run(context, incoming, outgoing, client, stop), report);
            };
            streams.spawn("connection", connection::admit(&shared, peer, serve));
        };
        if end != code::CONNECTIONS_MAX {
            streams.join_all().await;
        }
        connection.close(VarInt::from_u32(end), b"");
        drop(windows);
    }

    async fn accept_handshake(
        incoming: quinn::Incoming,
        config: Arc<ServerConfig>,
        certificate: Arc<Certificate>,
    ) -> Result<(quinn::Connection, PeerCertificate), ConnectionError> {
        let files = certificate.before_handshake();
        let connection = incoming.accept_with(config)?.await?;
        let chain = connection
            .peer_identity()
            .and_then(|identity| identity.downcast::<Vec<CertificateDer<'static>>>().ok());
        Ok((connection, chain.and_then(|chain| PeerChain::new(&chain, files))))
    }
}

/// Returns the size of each of the two windows of a connection. The smallest need no charge.
fn take_windows(budget: &Budget, owner: &Owner) -> (u32, Option<Charge>) {
    let mut bytes = WINDOW_BYTES_MAX;
    while bytes > WINDOW_BYTES_MIN {
        let amount = 2 * u64::from(bytes - WINDOW_BYTES_MIN);
        if let Ok(mut charge) = budget.take(owner, WINDOW_HEADROOM * amount) {
            charge.set(amount);
            return (bytes, Some(charge));
        }
        bytes /= 2;
    }
    (WINDOW_BYTES_MIN, None)
}

fn explain(error: ConnectionError) -> String {
    match error {
        ConnectionError::ConnectionClosed(close) => {
            format!("closed by the client: {}", tls::explain(&close))
        }
        error => tls::explain(&error),
    }
}

fn transport(streams_max: u32) -> TransportConfig {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(DATAGRAM_BYTES_MAX);
    let silence = IdleTimeout::try_from(IDLE_TIMEOUT).expect("within QUIC's bounds");
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(streams_max))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(WINDOW_BYTES_MIN))
        .send_window(WINDOW_BYTES_MIN.into())
        .max_idle_timeout(Some(silence))
        .ack_frequency_config(Some(AckFrequencyConfig::default()))
        .mtu_discovery_config(Some(mtu));
    transport
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: every connection got 8 MiB in each direction, so 30 could fill a small broker.
    #[test]
    fn the_windows_of_one_owner_shrink_and_leave_room_for_another() {
        let budget = Budget::new(128 << 20);
        let ann = Owner::Principal("User:ann".into());
        let windows: Vec<_> = (0..100).map(|_| take_windows(&budget, &ann)).collect();
        assert_eq!(windows[0].0, WINDOW_BYTES_MAX);
        assert_eq!(windows[99].0, WINDOW_BYTES_MIN);
        assert!(budget.held() <= 96 << 20);
        assert_eq!(take_windows(&budget, &Owner::Principal("User:bob".into())).0, 2 << 20);
        drop(windows);
        assert_eq!(budget.held(), 0);
    }
}
