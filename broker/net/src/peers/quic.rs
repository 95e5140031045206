//! QUIC between brokers: one connection to each peer with one stream per lane, and a TCP connection
//! beside it that detects when the peer's process dies.
//!
//! A killed process sends nothing over UDP. Its system rejects the next datagram, if there is one
//! and no firewall drops the rejection. Otherwise only a timeout of seconds would show the failure.
//! TCP connections of a killed process are closed at once. So each QUIC connection has a *watch*: a
//! TLS connection to the same port number that carries only a hello. When the watch closes, the
//! QUIC connection and all its lanes are closed too. The next attempt to connect the watch is
//! refused, which shows that the peer's process has died, just as over TCP. The watch also
//! shows whether the port is open before one is sent.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use quinn::{
    AckFrequencyConfig, ClientConfig, Connection, ConnectionError, Endpoint, EndpointConfig,
    IdleTimeout, MtuDiscoveryConfig, TokioRuntime, TransportConfig, VarInt,
};
use varve_protocol::vocabulary::BrokerId;
use varve_runtime::{Socket, clock, spawn};

use super::dial_error::DialError;
use super::hello::HelloError;
use super::hello_exchange::{Dialed, exchange_hello};
use super::identity::Lane;
use super::link_context::LinkContext;
use super::trust::PeerTrust;
use super::wire::{Halves, PeerConnection, PeerIncoming, PeerOutgoing, connect, over_tls};
use crate::listener::{DATAGRAM_BYTES_MAX, Incoming, widen};

/// The keep-alive interval of an idle connection.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// A connection is closed after this long without a packet.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
/// The limit for connecting over QUIC once the watch is open, in addition to the time that this took.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(700);
/// Received and unread bytes of one lane, and of one connection.
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;
/// Sent and unacknowledged bytes of one connection.
const SEND_WINDOW_BYTES: u64 = 8 << 20;
/// Streams that a peer may open: one for each of its log shards (at most 256), one for each other
/// lane, and the same number again for streams that are closing.
pub const STREAMS_MAX: u32 = 1_024;

/// The QUIC connections to all peers.
#[derive(Debug)]
pub(super) struct QuicLinks {
    client: ClientConfig,
    /// Guards the table; held for a lookup.
    slots: Mutex<BTreeMap<(BrokerId, SocketAddr), Arc<Slot>>>,
}

/// The connection to one peer at one address. Locked while connecting, so that all lanes share one
/// attempt.
type Slot = tokio::sync::Mutex<Weak<PeerConnection>>;

impl QuicLinks {
    pub(super) fn new(trust: &PeerTrust) -> QuicLinks {
        let mut client = ClientConfig::new(Arc::new(trust.dialing_quic()));
        client.transport_config(Arc::new(transport()));
        QuicLinks { client, slots: Mutex::default() }
    }

    /// Opens a stream to a peer, on the existing connection or a new one.
    pub(super) async fn open(
        &self,
        shared: &LinkContext,
        trust: &PeerTrust,
        peer: BrokerId,
        address: SocketAddr,
    ) -> Result<Halves, DialError> {
        let slot = self.slot(peer, address);
        let mut slot = slot.lock().await;
        let open = slot.upgrade().filter(|open| open.connection.close_reason().is_none());
        let link = match open {
            Some(link) => link,
            None => {
                let link = Arc::new(self.connect(shared, trust, peer, address).await?);
                *slot = Arc::downgrade(&link);
                link
            }
        };
        drop(slot);
        let opened = link.connection.open_bi().await;
        let (outgoing, incoming) = opened.map_err(|error| explain(peer, &error))?;
        Ok(Halves {
            incoming: PeerIncoming::Quic { stream: incoming, _link: Arc::clone(&link) },
            outgoing: PeerOutgoing::Quic { stream: outgoing, _link: link },
        })
    }

    fn slot(&self, peer: BrokerId, address: SocketAddr) -> Arc<Slot> {
        let mut slots = self.slots.lock();
        // Former addresses are not used any more.
        slots.retain(|_, slot| {
            let is_asked_for = Arc::strong_count(slot) > 1;
            is_asked_for || slot.try_lock().is_ok_and(|link| link.strong_count() > 0)
        });
        Arc::clone(slots.entry((peer, address)).or_default())
    }

    async fn connect(
        &self,
        shared: &LinkContext,
        trust: &PeerTrust,
        peer: BrokerId,
        address: SocketAddr,
    ) -> Result<PeerConnection, DialError> {
        let began = clock::now();
        let socket @ Socket::Tcp(_) = connect(address).await? else {
            return Err(DialError::Quic("the environment has no UDP".to_owned()));
        };
        let watch = over_tls(trust, peer, socket).await?;
        let watch = exchange_hello(shared, peer, Lane::Watch, watch).await?;
        let endpoint = endpoint(address).map_err(DialError::Connect)?;
        let name = trust.names.of(peer);
        let connecting = endpoint.connect_with(self.client.clone(), address, &name);
        let connecting = connecting.map_err(|error| DialError::Quic(error.to_string()))?;
        let connected =
            tokio::time::timeout(CONNECT_TIMEOUT + clock::since(began), connecting).await;
        let connection = connected
            .map_err(|_| DialError::NoDatagrams(address))?
            .map_err(|error| explain(peer, &error))?;
        spawn::critical("QUIC watch", end_with(watch, connection.clone()));
        Ok(PeerConnection { connection, _endpoint: endpoint })
    }
}

/// Closes the connection when its watch closes, and the watch when the connection closes.
async fn end_with(mut watch: Dialed, connection: Connection) {
    let mut buffer = BytesMut::with_capacity(1);
    tokio::select! {
        _ = connection.closed() => {}
        // The watch carries no data, so any result means that it was closed.
        _ = watch.incoming.receive(&mut buffer) => {
            connection.close(VarInt::from_u32(0), b"the process has exited");
        }
    }
}

/// An endpoint for one connection.
fn endpoint(remote: SocketAddr) -> io::Result<Endpoint> {
    let local: SocketAddr = match remote {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(local)?;
    widen(&socket);
    let mut config = EndpointConfig::default();
    config.max_udp_payload_size(DATAGRAM_BYTES_MAX).expect("within QUIC's bounds");
    Endpoint::new(config, None, socket, Arc::new(TokioRuntime))
}

fn explain(peer: BrokerId, error: &ConnectionError) -> DialError {
    let code = match error {
        ConnectionError::TransportError(error) => error.code,
        ConnectionError::ConnectionClosed(close) => close.error_code,
        error => return DialError::Quic(error.to_string()),
    };
    // RFC 9001, 4.8.
    if (0x100..0x200).contains(&u64::from(code)) {
        DialError::Hello(HelloError::Untrusted {
            broker: peer,
            reason: varve_protocol::tls::explain(error),
        })
    } else {
        DialError::Quic(error.to_string())
    }
}

fn transport() -> TransportConfig {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(DATAGRAM_BYTES_MAX);
    let silence = IdleTimeout::try_from(IDLE_TIMEOUT).expect("within QUIC's bounds");
    let mut transport = TransportConfig::default();
    transport
        // The listening side opens no streams.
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
