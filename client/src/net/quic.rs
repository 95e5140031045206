//! QUIC: one connection for each broker, and a stream on it for each lane.
//!
//! A stream is one ordered Kafka connection, and a lost packet delays only its own stream. The
//! connection opens with the first lane and closes with the last. 0-RTT is off.
//!
//! On Linux, each connection has a socket of its own that is connected to the broker. If the port
//! is closed, the system reports that (ICMP), and the connection ends at once instead of after
//! [`IDLE_TIMEOUT`].

mod stream;

use super::address::Address;
use super::socket_addresses::combine_errors;
use super::tls;
use super::transport::{Halves, Writing};
use crate::config::{ConfigError, TlsConfig};
use crate::error::{ConnectError, ConnectHint};
use crate::spawn::spawn;
use parking_lot::Mutex;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{
    AckFrequencyConfig, ClientConfig, Connection, ConnectionError, Endpoint, EndpointConfig,
    IdleTimeout, MtuDiscoveryConfig, TokioRuntime, TransportConfig, VarInt,
};
use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Weak};
use std::time::Duration;
use stream::Link;
pub(super) use stream::Sending;
use varve_dns::{ATTEMPT_DELAY, race};
use varve_protocol::tls::explain;

/// The protocol name for Kafka's protocol over QUIC (RFC 7301).
const ALPN: &[u8] = b"varve-kafka/1";
/// The interval of keep-alive packets on an idle connection.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// A connection that receives nothing for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// Bytes of one stream, and of one connection, that have arrived and are not yet read.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// Bytes of one connection that have been sent and not yet acknowledged.
const SEND_WINDOW_BYTES: u64 = 8 << 20;
/// The largest datagram that is tried: what fits into an Ethernet jumbo frame over IPv6.
const DATAGRAM_BYTES_MAX: u16 = 8_952;

/// The QUIC connections of one client.
#[derive(Debug)]
pub(super) struct QuicLinks {
    client: ClientConfig,
    links: Mutex<HashMap<Address, Arc<LinkSlot>>>,
}

/// The connection to one broker. The lock is held while connecting, so that all lanes share one
/// attempt.
type LinkSlot = tokio::sync::Mutex<Weak<Link>>;

impl QuicLinks {
    pub(super) fn new(config: &TlsConfig) -> Result<Self, ConfigError> {
        let crypto = QuicClientConfig::try_from(tls::over_quic(config, ALPN)?)
            .expect("TLS 1.3 with ring has the suite of QUIC's first packets");
        let mut client = ClientConfig::new(Arc::new(crypto));
        client.transport_config(Arc::new(transport()));
        Ok(QuicLinks { client, links: Mutex::default() })
    }

    /// Opens a stream to a broker, over the open connection or a new one.
    pub(super) async fn open(
        &self,
        address: &Address,
        sockets: Vec<SocketAddr>,
    ) -> Result<Halves, ConnectError> {
        let slot = Arc::clone(self.links.lock().entry(address.clone()).or_default());
        let mut slot = slot.lock().await;
        let open = slot.upgrade().filter(|link| link.connection.close_reason().is_none());
        let link = match open {
            Some(link) => link,
            None => {
                let link = Arc::new(self.connect(address, sockets).await?);
                *slot = Arc::downgrade(&link);
                link
            }
        };
        drop(slot);
        let (sending, receiving) =
            link.connection.open_bi().await.map_err(|error| connect_error(address, error))?;
        let writing = Writing::Quic(Sending { stream: sending, _link: link });
        Ok(Halves { reading: Box::new(receiving), writing })
    }

    async fn connect(
        &self,
        address: &Address,
        sockets: Vec<SocketAddr>,
    ) -> Result<Link, ConnectError> {
        let attempts: Vec<_> =
            sockets.into_iter().map(|socket| self.connect_socket(address, socket)).collect();
        let connected = race(attempts, ATTEMPT_DELAY, |_| ()).await;
        connected.map_err(|errors| combine_errors(address, errors))
    }

    async fn connect_socket(
        &self,
        address: &Address,
        socket: SocketAddr,
    ) -> Result<Link, ConnectError> {
        let unreachable = |reason: String| ConnectError::unreachable(address, reason);
        let (endpoint, refusal) =
            endpoint(socket).map_err(|error| unreachable(error.to_string()))?;
        let connecting = endpoint
            .connect_with(self.client.clone(), socket, &address.host)
            .map_err(|error| unreachable(error.to_string()))?;
        let connection = tokio::select! {
            biased;
            connected = connecting => connected.map_err(|error| connect_error(address, error))?,
            () = refusal.refused() => {
                let reason = "connection refused: no process listens on this UDP port";
                return Err(unreachable(reason.to_owned()));
            }
        };
        spawn(end_when_refused(connection.clone(), refusal));
        Ok(Link { connection, _endpoint: endpoint })
    }
}

/// An endpoint for one connection, and a watcher that detects whether the broker's port is closed.
fn endpoint(broker: SocketAddr) -> io::Result<(Endpoint, RefusalWatcher)> {
    let local: SocketAddr = match broker {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(local)?;
    let mut refusal = RefusalWatcher { socket: None };
    // Other systems refuse to send to an address over a socket that is connected.
    #[cfg(target_os = "linux")]
    {
        socket.connect(broker)?;
        socket.set_nonblocking(true)?;
        refusal.socket = Some(tokio::net::UdpSocket::from_std(socket.try_clone()?)?);
    }
    let mut config = EndpointConfig::default();
    config.max_udp_payload_size(DATAGRAM_BYTES_MAX).expect("within QUIC's bounds");
    Ok((Endpoint::new(config, None, socket, Arc::new(TokioRuntime))?, refusal))
}

/// Detects that the broker's port is closed. QUIC's driver does not wait for this error, and would
/// only see it as the error of its next packet.
#[derive(Debug)]
struct RefusalWatcher {
    socket: Option<tokio::net::UdpSocket>,
}

impl RefusalWatcher {
    /// Returns once the port is known to be closed.
    async fn refused(&self) {
        #[cfg(target_os = "linux")]
        if let Some(socket) = &self.socket {
            while socket.ready(tokio::io::Interest::ERROR).await.is_ok() {
                match socket.take_error() {
                    Ok(Some(error)) if error.kind() == io::ErrorKind::ConnectionRefused => return,
                    // Another send has consumed the error. An empty datagram, which QUIC ignores,
                    // causes it again.
                    _ => drop(socket.send(&[]).await),
                }
                let none = || Err::<(), _>(io::ErrorKind::WouldBlock.into());
                let _ = socket.try_io(tokio::io::Interest::ERROR, none);
                if let Ok(Some(error)) = socket.take_error()
                    && error.kind() == io::ErrorKind::ConnectionRefused
                {
                    return;
                }
            }
        }
        std::future::pending().await
    }
}

async fn end_when_refused(connection: Connection, refusal: RefusalWatcher) {
    tokio::select! {
        biased;
        _ = connection.closed() => {}
        () = refusal.refused() => connection.close(VarInt::from_u32(0), b"connection refused"),
    }
}

fn connect_error(address: &Address, error: ConnectionError) -> ConnectError {
    let address = address.to_string();
    let hint = ConnectHint::of_quic(&error);
    match error {
        ConnectionError::TransportError(error) => {
            ConnectError::Tls { address, reason: explain(&error), hint }
        }
        // A broker that is stopping sends these two during the handshake.
        ConnectionError::ConnectionClosed(close)
            if close.error_code != quinn::TransportErrorCode::CONNECTION_REFUSED
                && close.error_code != quinn::TransportErrorCode::APPLICATION_ERROR =>
        {
            ConnectError::Tls {
                address,
                reason: format!("rejected by the broker: {}", explain(&close)),
                hint,
            }
        }
        error => ConnectError::Unreachable { address, reason: error.to_string(), hint },
    }
}

fn transport() -> TransportConfig {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(DATAGRAM_BYTES_MAX);
    let silence = IdleTimeout::try_from(IDLE_TIMEOUT).expect("within QUIC's bounds");
    let mut transport = TransportConfig::default();
    transport
        // Brokers open no streams.
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW_BYTES))
        .send_window(SEND_WINDOW_BYTES)
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_idle_timeout(Some(silence))
        .ack_frequency_config(Some(AckFrequencyConfig::default()))
        .mtu_discovery_config(Some(mtu));
    transport
}
