//! Makes the connections of one client, all by the same transport.

use super::address::Address;
use super::dial::{Dial, Stream};
use super::environment::Environment;
use super::sasl::Authenticator;
use super::socket_addresses::resolve;
use super::transport::{Halves, Writing};
use crate::config::{ClientConfig, ConfigError, Transport};
use crate::error::ConnectError;
#[cfg(feature = "tls")]
use crate::error::ConnectHint;
use std::fmt;
#[cfg(feature = "tls")]
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;

/// What an attempt connects to.
#[derive(Debug, Clone, Copy)]
pub(super) enum Endpoint {
    /// One of the socket addresses of a host name.
    Socket(SocketAddr),
    /// The host name. The transport resolves it.
    Name,
}

/// How this client connects.
pub(crate) struct Connector {
    transport: Transport,
    transport_connector: TransportConnector,
    /// Makes the streams, in the place of TCP.
    dial: Option<Arc<dyn Dial>>,
    pub(super) authenticator: Option<Arc<Authenticator>>,
}

enum TransportConnector {
    Tcp,
    #[cfg(feature = "tls")]
    Tls(tokio_rustls::TlsConnector),
    #[cfg(feature = "quic")]
    Quic(super::quic::QuicLinks),
}

impl Connector {
    /// Reads certificates, where the transport needs them. `transport` is what the addresses say.
    ///
    /// # Errors
    /// A transport that was not compiled in or cannot be dialed, or certificates that cannot be
    /// used.
    pub(crate) fn new(
        transport: Transport,
        config: &ClientConfig,
        environment: &Environment,
    ) -> Result<Self, ConfigError> {
        let dial = environment.dial.clone();
        let authenticator = Authenticator::new(&config.sasl, environment)?;
        if transport == Transport::Quic && dial.is_some() {
            return Err(ConfigError::invalid(
                "quic:// cannot be used with a custom dialer; use tcp:// or tls://",
            ));
        }
        let transport_connector = match transport {
            Transport::Tcp => TransportConnector::Tcp,
            #[cfg(feature = "tls")]
            Transport::Tls => TransportConnector::Tls(super::tls::over_tcp(&config.tls)?.into()),
            #[cfg(feature = "quic")]
            Transport::Quic => TransportConnector::Quic(super::quic::QuicLinks::new(&config.tls)?),
            #[cfg(not(feature = "quic"))]
            missing => {
                return Err(ConfigError::invalid(format!(
                    "{0}:// is not compiled in; build varve-client with its feature `{0}`",
                    missing.scheme()
                )));
            }
        };
        Ok(Connector { transport, transport_connector, dial, authenticator })
    }

    /// What carries the connections.
    pub(crate) fn transport(&self) -> Transport {
        self.transport
    }

    /// Returns what to connect to for a broker, in the order of preference.
    pub(super) async fn endpoints(&self, address: &Address) -> Result<Vec<Endpoint>, ConnectError> {
        if self.dial.is_some() || self.transport == Transport::Quic {
            return Ok(vec![Endpoint::Name]);
        }
        Ok(resolve(address).await?.into_iter().map(Endpoint::Socket).collect())
    }

    /// Connects to an endpoint of a broker; the caller bounds the time.
    pub(super) async fn open(
        &self,
        address: &Address,
        endpoint: Endpoint,
    ) -> Result<Halves, ConnectError> {
        match &self.transport_connector {
            TransportConnector::Tcp => {
                if let Some(dial) = &self.dial {
                    return Ok(split(dialed(&**dial, address).await?));
                }
                let (reading, writing) = connect(address, endpoint).await?.into_split();
                Ok(Halves { reading: Box::new(reading), writing: Writing::Tcp(writing) })
            }
            #[cfg(feature = "tls")]
            TransportConnector::Tls(connector) => {
                use rustls::pki_types::ServerName;
                let name = ServerName::try_from(address.host.clone()).map_err(|error| {
                    ConnectError::Tls {
                        address: address.to_string(),
                        reason: error.to_string(),
                        hint: None,
                    }
                })?;
                let failed = |error: io::Error| handshake_error(address, &error);
                if let Some(dial) = &self.dial {
                    let stream = dialed(&**dial, address).await?;
                    return Ok(split(connector.connect(name, stream).await.map_err(failed)?));
                }
                let stream = connect(address, endpoint).await?;
                Ok(split(connector.connect(name, stream).await.map_err(failed)?))
            }
            #[cfg(feature = "quic")]
            TransportConnector::Quic(links) => links.open(address).await,
        }
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").field("transport", &self.transport).finish_non_exhaustive()
    }
}

fn split(stream: impl Stream + 'static) -> Halves {
    let (reading, writing) = tokio::io::split(stream);
    Halves { reading: Box::new(reading), writing: Writing::Stream(Box::new(writing)) }
}

/// Converts an error of the TLS handshake. Errors of TLS itself have the kind `InvalidData`. Others
/// mean that the connection broke, which also happens when a broker stops.
#[cfg(feature = "tls")]
fn handshake_error(address: &Address, error: &io::Error) -> ConnectError {
    let address = address.to_string();
    if error.kind() == io::ErrorKind::InvalidData {
        return ConnectError::Tls {
            address,
            reason: error.to_string(),
            hint: ConnectHint::of_io(error),
        };
    }
    let reason =
        format!("disconnected during the TLS handshake, the listener may not use TLS: {error}");
    ConnectError::unreachable(address, reason)
}

async fn dialed(dial: &dyn Dial, address: &Address) -> Result<Box<dyn Stream>, ConnectError> {
    dial.dial(&address.host, address.port)
        .await
        .map_err(|error| ConnectError::unreachable(address, error.to_string()))
}

async fn connect(address: &Address, endpoint: Endpoint) -> Result<TcpStream, ConnectError> {
    let connected = match endpoint {
        Endpoint::Socket(socket) => TcpStream::connect(socket).await,
        Endpoint::Name => TcpStream::connect((address.host.as_str(), address.port)).await,
    };
    let stream = connected.and_then(|stream| stream.set_nodelay(true).map(|()| stream));
    stream.map_err(|error| {
        let reason = match endpoint {
            Endpoint::Socket(socket) if socket.to_string() != address.to_string() => {
                format!("{socket}: {error}")
            }
            _ => error.to_string(),
        };
        ConnectError::unreachable(address, reason)
    })
}
