//! The sockets on which a broker listens. They are bound early in the start and served at its end.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use varve_cluster::metadata_log::endpoint;
use varve_config::{BrokerConfig, KafkaListenerConfig};
use varve_metadata::Endpoint;
use varve_net::listener::{Listener, QuicError, Tls};
use varve_net::peers::{INTERNAL_LISTENER, PeerTransport, QUIC_STREAMS_MAX};
use varve_runtime::{Acceptor, with_environment};

use crate::start_error::StartError;

/// Attempts to find a port that is free for both TCP and UDP, if the configured port is 0.
const ATTEMPTS_MAX: usize = 16;

/// The sockets of one listener for clients, and its certificate.
pub(crate) struct ClientPort {
    tcp: Box<dyn Acceptor>,
    udp: Option<UdpSocket>,
    tls: Option<Arc<Tls>>,
    pub(crate) config: KafkaListenerConfig,
    pub(crate) bound: SocketAddr,
    pub(crate) endpoint: Endpoint,
}

impl ClientPort {
    pub(crate) fn bind(
        name: &str,
        config: &KafkaListenerConfig,
        tls: Option<Arc<Tls>>,
    ) -> Result<Self, StartError> {
        let (tcp, udp) = bind_both(name, config.bind, config.quic)?;
        let bound = tcp.local_addr()?;
        let endpoint = endpoint(name, config.advertised.as_deref(), bound);
        Ok(Self { tcp, udp, tls, config: config.clone(), bound, endpoint })
    }

    /// Prepares the sockets for serving. Must be called within a runtime.
    pub(crate) fn listen(self) -> Result<Listener, StartError> {
        let mut listener = Listener::new(self.tcp);
        if let (Some(udp), Some(tls)) = (self.udp, &self.tls) {
            let opened = listener.with_quic(udp, tls, self.config.quic_streams_max);
            listener = opened.map_err(|source| quic_error(&self.endpoint.listener, source))?;
        }
        Ok(match self.tls {
            Some(tls) => listener.with_tls(tls, self.config.tls.plaintext),
            None => listener,
        })
    }
}

/// The sockets for connections from other brokers.
#[derive(Debug)]
pub(crate) struct InternalPort {
    tcp: Box<dyn Acceptor>,
    udp: Option<UdpSocket>,
    transport: PeerTransport,
    /// The address that is advertised to other brokers.
    endpoint: Endpoint,
    /// The connections that may be open before their hello.
    pub(crate) logins_max: usize,
}

impl InternalPort {
    /// Binds the internal port. Returns `None` if the cluster has a
    /// single broker.
    pub(crate) fn bind(
        config: &BrokerConfig,
        transport: PeerTransport,
        logins_max: usize,
    ) -> Result<Option<InternalPort>, StartError> {
        if config.cluster.voters.is_empty() {
            return Ok(None);
        }
        let listener = &config.listeners.internal;
        let is_quic = matches!(transport, PeerTransport::Quic(_));
        let (tcp, udp) = bind_both(INTERNAL_LISTENER, listener.bind, is_quic)?;
        let endpoint =
            endpoint(INTERNAL_LISTENER, listener.advertised.as_deref(), tcp.local_addr()?);
        Ok(Some(InternalPort { tcp, udp, transport, endpoint, logins_max }))
    }

    /// The internal address that this broker registers, in addition to its address for clients.
    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// The transport between brokers.
    pub(crate) fn transport(&self) -> &PeerTransport {
        &self.transport
    }

    /// Prepares the sockets for serving. Must be called within a runtime.
    pub(crate) fn listen(self) -> Result<Listener, StartError> {
        let listener = Listener::new(self.tcp).with_keepalive();
        let Some(trust) = self.transport.trust() else { return Ok(listener) };
        // TLS over TCP is also needed with QUIC, because the watch connections use TCP.
        let listener = listener.with_tls(Arc::clone(&trust.listening), false);
        let Some(udp) = self.udp else { return Ok(listener) };
        let opened = listener.with_quic(udp, &trust.listening, QUIC_STREAMS_MAX);
        opened.map_err(|source| quic_error(INTERNAL_LISTENER, source))
    }
}

fn quic_error(name: &str, source: QuicError) -> StartError {
    StartError::Quic { listener: format!("listeners.{name}"), source: Box::new(source) }
}

fn bind_both(
    name: &str,
    address: SocketAddr,
    with_udp: bool,
) -> Result<(Box<dyn Acceptor>, Option<UdpSocket>), StartError> {
    let failed =
        |source| StartError::Bind { key: format!("listeners.{name}.bind"), address, source };
    let mut attempt = 1;
    loop {
        let tcp = with_environment(|environment| environment.listen(address));
        let tcp = tcp.map_err(failed)?;
        if !with_udp {
            return Ok((tcp, None));
        }
        match UdpSocket::bind(tcp.local_addr()?) {
            Ok(udp) => return Ok((tcp, Some(udp))),
            Err(_) if address.port() == 0 && attempt < ATTEMPTS_MAX => attempt += 1,
            Err(source) => return Err(failed(source)),
        }
    }
}
