//! Why a connection to another broker failed.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use thiserror::Error;
use varve_protocol::vocabulary::BrokerId;
use varve_protocol::wire::{DecodeError, EncodeError};

use super::hello::HelloError;
use crate::listener::FrameError;

/// Why a connection failed.
#[derive(Debug, Error)]
pub enum DialError {
    #[error(transparent)]
    Lookup(#[from] varve_dns::LookupError),
    /// The address is unreachable, or refused the connection.
    #[error("{0}")]
    Connect(io::Error),
    /// There was no response in time.
    #[error("no response within {0:?}")]
    TimedOut(Duration),
    /// There is no certificate name for this broker number.
    #[error("broker {0} has no certificate name")]
    NoCertificateName(BrokerId),
    /// The connection broke during the TLS handshake.
    #[error("TLS handshake failed: {0}")]
    Handshake(io::Error),
    /// TCP reaches the address, but UDP does not.
    #[error(
        "{0} accepts TCP connections but does not respond over UDP; check that the network allows \
         UDP to this port, and that listeners.internal.quic is set there"
    )]
    NoDatagrams(SocketAddr),
    /// The QUIC connection broke.
    #[error("QUIC: {0}")]
    Quic(String),
    /// This process itself listens at the address, where another broker listened before.
    #[error("the address leads to this broker itself")]
    ConnectedToSelf,
    /// One of the two rejected the other.
    #[error(transparent)]
    Hello(#[from] HelloError),
    /// The connection broke.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The connection broke.
    #[error("failed to send the broker handshake: {0}")]
    Write(io::Error),
    /// The hello could not be encoded.
    #[error(transparent)]
    Encode(#[from] EncodeError),
    /// The response to the hello could not be decoded.
    #[error("failed to decode the broker handshake: {0}")]
    Decode(#[from] DecodeError),
}

impl DialError {
    /// Whether the connection was refused.
    pub fn is_refused(&self) -> bool {
        matches!(self, Self::Connect(error) if error.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// Whether the configuration has to be corrected; otherwise the peer is merely unreachable.
    pub(super) fn is_config_error(&self) -> bool {
        matches!(self, Self::Hello(_) | Self::NoDatagrams(_))
            && !matches!(self, Self::Hello(HelloError::StillConnected | HelloError::Replaced(_)))
    }
}
