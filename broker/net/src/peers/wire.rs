//! A connection between brokers: TCP, TLS over TCP, or a stream of a QUIC connection.
//!
//! Both halves of a connection implement the listener's traits, so that other modules do not depend on the
//! transport.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use quinn::{Connection, Endpoint, VarInt};
use tokio::io::{ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use varve_protocol::tls::explain;
use varve_protocol::vocabulary::BrokerId;
use varve_protocol::wire::EncodedFrame;
use varve_runtime::{Socket, Stream, with_environment};

use super::dial_error::DialError;
use super::hello::HelloError;
use super::trust::PeerTrust;
use crate::listener::{Incoming, OnSent, Outgoing};

/// A connection that lanes share. It is closed when the last lane is dropped.
#[derive(Debug)]
pub struct PeerConnection {
    pub(super) connection: Connection,
    /// Drives the socket.
    pub(super) _endpoint: Endpoint,
}

impl Drop for PeerConnection {
    fn drop(&mut self) {
        self.connection.close(VarInt::from_u32(0), b"no longer used");
    }
}

/// Both halves of a connection.
pub(super) struct Halves {
    pub(super) incoming: PeerIncoming,
    pub(super) outgoing: PeerOutgoing,
}

/// The receiving half of a connection to another broker.
#[derive(Debug)]
pub enum PeerIncoming {
    Tcp(Arc<TcpStream>),
    Stream(ReadHalf<Box<dyn Stream>>),
    Quic { stream: quinn::RecvStream, _link: Arc<PeerConnection> },
}

impl Incoming for PeerIncoming {
    async fn receive(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        match self {
            PeerIncoming::Tcp(stream) => (&**stream).receive(buffer).await,
            PeerIncoming::Stream(half) => half.receive(buffer).await,
            PeerIncoming::Quic { stream, .. } => stream.receive(buffer).await,
        }
    }

    fn set_wake_threshold(&mut self, bytes: usize) -> io::Result<()> {
        match self {
            PeerIncoming::Tcp(stream) => (&**stream).set_wake_threshold(bytes),
            PeerIncoming::Stream(_) | PeerIncoming::Quic { .. } => Ok(()),
        }
    }
}

/// The sending half of a connection to another broker.
#[derive(Debug)]
pub enum PeerOutgoing {
    Tcp(Arc<TcpStream>),
    Stream(WriteHalf<Box<dyn Stream>>),
    Quic { stream: quinn::SendStream, _link: Arc<PeerConnection> },
}

impl Outgoing for PeerOutgoing {
    async fn send(&mut self, frame: &EncodedFrame, on_sent: OnSent<'_>) -> io::Result<()> {
        match self {
            PeerOutgoing::Tcp(stream) => (&**stream).send(frame, on_sent).await,
            PeerOutgoing::Stream(half) => half.send(frame, on_sent).await,
            PeerOutgoing::Quic { stream, .. } => stream.send(frame, on_sent).await,
        }
    }
}

/// A machine that does not respond within this time is tried again. TCP would wait longer each time,
/// and so be late after a partition.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(900);

pub(super) async fn connect(address: SocketAddr) -> Result<Socket, DialError> {
    let connecting = with_environment(|environment| environment.connect(address));
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
    connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(DialError::Connect)
}

/// A connection without TLS.
pub(super) fn plain(socket: Socket) -> Halves {
    match socket {
        Socket::Tcp(stream) => {
            let stream = Arc::new(stream);
            let incoming = PeerIncoming::Tcp(Arc::clone(&stream));
            Halves { incoming, outgoing: PeerOutgoing::Tcp(stream) }
        }
        Socket::Memory(stream) => split(stream),
    }
}

fn split(stream: Box<dyn Stream>) -> Halves {
    let (incoming, outgoing) = tokio::io::split(stream);
    Halves { incoming: PeerIncoming::Stream(incoming), outgoing: PeerOutgoing::Stream(outgoing) }
}

/// Performs a TLS handshake that only broker `peer` can complete.
pub(super) async fn over_tls(
    trust: &PeerTrust,
    peer: BrokerId,
    socket: Socket,
) -> Result<Halves, DialError> {
    let name = trust.names.server_name(peer).ok_or(DialError::NoCertificateName(peer))?;
    let connector = TlsConnector::from(Arc::clone(&trust.dialing));
    let connected = connector.connect(name, socket.into_stream()).await;
    let stream = connected.map_err(|error| match tls_rejection(peer, &error) {
        Some(rejected) => DialError::Hello(rejected),
        None => DialError::Handshake(error),
    })?;
    Ok(split(Box::new(stream)))
}

/// The rejection behind a TLS error; none if the connection merely broke. The connecting side may
/// learn only with its first read that its certificate was rejected.
pub(super) fn tls_rejection(peer: BrokerId, error: &io::Error) -> Option<HelloError> {
    let error = error.get_ref()?.downcast_ref::<rustls::Error>()?;
    Some(HelloError::Untrusted { broker: peer, reason: explain(error) })
}
