//! The sockets on which a broker listens. They are bound early in the start and served at its end.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use varve_config::{BrokerConfig, PeerNames};
use varve_metadata::Endpoint;
use varve_net::listener::{Listener, ListenerKind, QuicError, Tls, TlsFiles};
use varve_net::peers::{
    INTERNAL_LISTENER, PeerFiles, PeerTransport, PeerTrust, QUIC_STREAMS_MAX, TrustError,
};
use varve_protocol::vocabulary::BrokerId;
use varve_runtime::{Acceptor, with_environment};

use crate::start_error::StartError;

/// Attempts to find a port that is free for both TCP and UDP, if the configured port is 0.
const ATTEMPTS_MAX: usize = 16;

/// The sockets for client connections, and their certificate.
pub(crate) struct KafkaPorts {
    pub(crate) tcp: Box<dyn Acceptor>,
    udp: Option<UdpSocket>,
    tls: Option<Arc<Tls>>,
    plaintext: bool,
    quic_streams_max: u32,
}

impl KafkaPorts {
    /// Loads the certificate and binds the sockets.
    pub(crate) fn bind(config: &BrokerConfig) -> Result<KafkaPorts, StartError> {
        let listener = &config.listeners.kafka;
        let tls = match (&listener.tls.cert, &listener.tls.key) {
            (Some(cert), Some(key)) => {
                let (cert, key) = (cert.clone(), key.clone());
                let client_ca = listener.tls.client_ca.clone();
                let files = TlsFiles { cert, key, client_ca };
                Some(Arc::new(Tls::open(&files, ListenerKind::Clients)?))
            }
            _ => None,
        };
        let (tcp, udp) = bind_both("listeners.kafka.bind", listener.bind, listener.quic)?;
        let (plaintext, quic_streams_max) = (listener.tls.plaintext, listener.quic_streams_max);
        Ok(KafkaPorts { tcp, udp, tls, plaintext, quic_streams_max })
    }

    /// Prepares the sockets for serving. Must be called within a runtime.
    pub(crate) fn listen(self) -> Result<Listener, StartError> {
        let mut listener = Listener::new(self.tcp);
        if let (Some(udp), Some(tls)) = (self.udp, &self.tls) {
            let opened = listener.with_quic(udp, tls, self.quic_streams_max);
            listener = opened.map_err(|source| quic_error("listeners.kafka", source))?;
        }
        Ok(match self.tls {
            Some(tls) => listener.with_tls(tls, self.plaintext),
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
}

impl InternalPort {
    /// Loads the certificates and binds the internal port. Returns `None` if the cluster has a
    /// single broker.
    pub(crate) fn bind(config: &BrokerConfig) -> Result<Option<InternalPort>, StartError> {
        if config.cluster.voters.is_empty() {
            return Ok(None);
        }
        let listener = &config.listeners.internal;
        let transport = transport(config)?;
        let is_quic = matches!(transport, PeerTransport::Quic(_));
        let (tcp, udp) = bind_both("listeners.internal.bind", listener.bind, is_quic)?;
        let bound = tcp.local_addr()?;
        let (host, port) = listener
            .advertised
            .as_deref()
            .and_then(|advertised| {
                let (host, port) = advertised.rsplit_once(':')?;
                let host = host.trim_start_matches('[').trim_end_matches(']');
                Some((host.to_owned(), port.parse().ok()?))
            })
            .unwrap_or_else(|| (bound.ip().to_string(), bound.port()));
        let endpoint = Endpoint { listener: INTERNAL_LISTENER.to_owned(), host, port };
        Ok(Some(InternalPort { tcp, udp, transport, endpoint }))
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
        opened.map_err(|source| quic_error("listeners.internal", source))
    }
}

fn transport(config: &BrokerConfig) -> Result<PeerTransport, TrustError> {
    let listener = &config.listeners.internal;
    let (Some(cert), Some(key), Some(ca)) =
        (&listener.tls.cert, &listener.tls.key, &listener.tls.ca)
    else {
        return Ok(PeerTransport::Tcp);
    };
    let names = PeerNames::parse(&listener.tls.peer_name);
    let names = names.expect("the configuration was checked");
    let files = PeerFiles { cert: cert.clone(), key: key.clone(), ca: ca.clone() };
    let trust = PeerTrust::open(&files, names, BrokerId(config.node.id))?;
    Ok(if listener.quic { PeerTransport::Quic(trust) } else { PeerTransport::Tls(trust) })
}

fn quic_error(listener: &'static str, source: QuicError) -> StartError {
    StartError::Quic { listener, source: Box::new(source) }
}

fn bind_both(
    key: &'static str,
    address: SocketAddr,
    with_udp: bool,
) -> Result<(Box<dyn Acceptor>, Option<UdpSocket>), StartError> {
    let mut attempt = 1;
    loop {
        let tcp = with_environment(|environment| environment.listen(address));
        let tcp = tcp.map_err(|source| StartError::Bind { key, address, source })?;
        if !with_udp {
            return Ok((tcp, None));
        }
        match UdpSocket::bind(tcp.local_addr()?) {
            Ok(udp) => return Ok((tcp, Some(udp))),
            Err(_) if address.port() == 0 && attempt < ATTEMPTS_MAX => attempt += 1,
            Err(source) => return Err(StartError::Bind { key, address, source }),
        }
    }
}
