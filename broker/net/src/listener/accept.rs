//! Accepts connections on one TCP port, with or without TLS, and on the QUIC port beside it.

use std::future::Future;
use std::future::poll_fn;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::net::TcpStream;
use tokio::sync::watch;
use varve_budget::Owner;
use varve_protocol::tls::explain;
use varve_runtime::log_rate_limit::LogRateLimit;
use varve_runtime::memory::Memory;
use varve_runtime::memory::MemoryBudget;
use varve_runtime::metrics::{ConnectionMetrics, Metrics, TransportKind};
use varve_runtime::spawn::{self, Tasks};
use varve_runtime::turns::Turns;
use varve_runtime::{Acceptor, Socket, set_client_keepalive, set_keepalive};

use super::connection::Client;
use super::connection::{self, Ended, ListenerContext};
use super::open_connection::OpenConnection;
use super::quic::{IncomingConnection, QuicError, QuicPort};
use super::retrying_stream::RetryingStream;
use super::slots::{Admission, Ticket};
use super::tls::{PeerCertificate, Tls};
use super::{Peer, ServerLimits, ServerMemory, Service, limit_unsent_bytes};

/// How often unused buffers are freed, and the certificate files are checked for changes.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(10);
/// This many rejections with the same reason are logged in 10 s.
const LOGGED_REJECTIONS_MAX: u32 = 200;
/// The backoff after an accept that failed for lack of file descriptors or memory.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// The time in which the service can reject waiting requests, before a suspension closes their connections.
const SUSPENSION_GRACE: Duration = Duration::from_millis(20);
/// The connections of other brokers that have passed the hello.
const BROKER_CONNECTIONS_MAX: usize = 10_000;
/// The first byte of a TLS handshake. In the Kafka protocol, it would begin a request of more than
/// 350 MB.
const TLS_FIRST_BYTE: u8 = 0x16;

/// The socket of the listener failed permanently.
#[derive(Debug, Error)]
#[error("the listener failed: {0}")]
pub struct ListenerStopped(io::Error);

/// The TCP and QUIC ports of a listener.
#[derive(Debug)]
pub struct Listener {
    tcp: Box<dyn Acceptor>,
    tls: Option<TlsPort>,
    quic: Option<QuicPort>,
    /// Whether TCP keepalive detects a peer whose machine or network has failed.
    is_between_brokers: bool,
    suspended: watch::Receiver<bool>,
}

#[derive(Debug)]
struct TlsPort {
    tls: Arc<Tls>,
    /// Whether clients without TLS are accepted too.
    plaintext: bool,
}

impl Listener {
    /// A listener for TCP without TLS.
    #[must_use]
    pub fn new(tcp: Box<dyn Acceptor>) -> Listener {
        let (_, suspended) = watch::channel(false);
        Listener { tcp, tls: None, quic: None, is_between_brokers: false, suspended }
    }

    /// When `suspended` becomes true, all connections are closed without their pending responses.
    /// The service gets later connections, so that it can tell their clients the reason.
    #[must_use]
    pub fn with_suspension(mut self, suspended: watch::Receiver<bool>) -> Listener {
        self.suspended = suspended;
        self
    }

    /// Enables TLS for TCP clients. With `plaintext`, clients without TLS are accepted too.
    #[must_use]
    pub fn with_tls(mut self, tls: Arc<Tls>, plaintext: bool) -> Listener {
        self.tls = Some(TlsPort { tls, plaintext });
        self
    }

    /// Closes TCP connections whose peer machine does not respond, including idle connections.
    #[must_use]
    pub fn with_keepalive(mut self) -> Listener {
        self.is_between_brokers = true;
        self
    }

    /// Also serves QUIC on `socket`. Each connection may have up to `streams_max` open streams.
    /// Must be called within a runtime.
    ///
    /// # Errors
    /// [`QuicError`].
    pub fn with_quic(
        mut self,
        socket: UdpSocket,
        tls: &Tls,
        streams_max: u32,
    ) -> Result<Listener, QuicError> {
        self.quic = Some(QuicPort::open(socket, tls, streams_max)?);
        Ok(self)
    }
}

/// The resources of a listener.
#[derive(Debug)]
pub struct ServeOptions {
    pub limits: ServerLimits,
    pub memory: ServerMemory,
    pub metrics: Arc<ConnectionMetrics>,
    pub admission: Admission,
    /// How long a shutdown waits for pending responses.
    pub shutdown_max: Duration,
}

impl ServeOptions {
    /// The options of the listener for other brokers.
    #[must_use]
    pub fn between_brokers(memory: &Memory, metrics: &Metrics, logins_max: usize) -> Self {
        let metrics = Arc::clone(&metrics.peer_connections);
        let limits = ServerLimits::BETWEEN_BROKERS;
        let memory = ServerMemory::between_brokers(memory);
        let admission = Admission::new(logins_max, BROKER_CONNECTIONS_MAX, Turns::new(1));
        Self { limits, memory, metrics, admission, shutdown_max: Duration::ZERO }
    }
}

/// Serves connections until `shutdown` resolves. Then sends the pending responses, and returns.
///
/// # Errors
/// [`ListenerStopped`].
pub async fn serve<S: Service>(
    listener: Listener,
    service: S,
    options: ServeOptions,
    shutdown: impl Future<Output = ()>,
) -> Result<(), ListenerStopped> {
    let Listener { mut tcp, tls, quic, is_between_brokers, mut suspended } = listener;
    let ServeOptions { limits, memory, metrics, admission, shutdown_max } = options;
    let bound = tcp.local_addr().map_err(ListenerStopped)?;
    let tls = tls.map(Arc::new);
    let rejection_log_limit = LogRateLimit::new(LOGGED_REJECTIONS_MAX);
    // The slots for logins limit this memory, because each of them has one small frame.
    let login_memory = MemoryBudget::unlimited();
    let shared = Arc::new(ListenerContext {
        service,
        limits,
        memory,
        login_memory,
        admission,
        metrics,
        rejection_log_limit,
    });
    let (stop, stopped) = watch::channel(false);
    let mut connections = Tasks::new();
    // New connections do not wait for this task, because the disk may hang.
    let mut maintenance = Tasks::new();
    let maintained = maintain(shared.memory.requests.clone(), tls.clone());
    maintenance.spawn("listener maintenance", maintained);
    let mut shutdown = std::pin::pin!(shutdown);
    loop {
        tokio::select! {
            biased;
            () = &mut shutdown => break,
            Ok(()) = suspended.changed() => {
                if *suspended.borrow_and_update() {
                    tokio::time::sleep(SUSPENSION_GRACE).await;
                    connections = Tasks::new();
                }
            }
            accepted = poll_fn(|context| tcp.poll_accept(context)) => match accepted {
                Ok((socket, remote)) => {
                    let Ok(local) = prepare(&socket, is_between_brokers) else { continue };
                    let local = local.unwrap_or(bound);
                    let order = shared.admission.next_order();
                    let peer = Peer { remote, local, transport: TransportKind::Tcp, order };
                    let context = Arc::clone(&shared);
                    let tls = tls.clone();
                    let stop = stopped.clone();
                    let serve = move |ticket| serve_tcp(context, socket, peer, tls, ticket, stop);
                    connections.spawn("connection", connection::admit(&shared, peer, serve));
                }
                Err(error) if is_transient(&error) => tokio::time::sleep(ACCEPT_BACKOFF).await,
                Err(error) => return Err(ListenerStopped(error)),
            },
            incoming = accept_quic(quic.as_ref()) => {
                let (Some(incoming), Some(quic)) = (incoming, &quic) else {
                    return Err(ListenerStopped(io::Error::other("the QUIC port's socket failed")));
                };
                let local = quic.local_addr().map_err(ListenerStopped)?;
                let remote = incoming.remote();
                let order = shared.admission.next_order();
                let peer = Peer { remote, local, transport: TransportKind::Quic, order };
                let context = Arc::clone(&shared);
                let stop = stopped.clone();
                let serve = move |ticket| incoming.serve(context, peer, ticket, stop);
                connections.spawn("QUIC connection", connection::admit(&shared, peer, serve));
            }
        }
    }
    drop(tcp);
    stop.send_replace(true);
    let has_timed_out = tokio::select! {
        biased;
        joined = tokio::time::timeout(shutdown_max, connections.join_all()) => joined.is_err(),
        Ok(_) = suspended.wait_for(|is_suspended| *is_suspended) => false,
    };
    drop(connections);
    if has_timed_out && !shutdown_max.is_zero() {
        tracing::warn!(
            timeout_ms = shutdown_max.as_millis(),
            "shutdown timed out, closing connections with unfinished requests"
        );
    }
    if let Some(quic) = quic {
        quic.close().await;
    }
    Ok(())
}

/// Frees unused buffers and checks the certificate files for changes, until it is aborted.
async fn maintain(memory: MemoryBudget, tls: Option<Arc<TlsPort>>) {
    let mut ticks = tokio::time::interval(MAINTENANCE_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let memory = memory.clone();
        let tls = tls.clone();
        spawn::blocking(move || {
            memory.buffers().free_unused();
            if let Some(port) = tls {
                port.tls.certificate.reload();
            }
        })
        .await;
    }
}

async fn accept_quic(port: Option<&QuicPort>) -> Option<IncomingConnection> {
    match port {
        Some(port) => port.accept().await,
        None => std::future::pending().await,
    }
}

/// Sets the options of a TCP socket, and returns its local address.
fn prepare(socket: &Socket, is_between_brokers: bool) -> io::Result<Option<SocketAddr>> {
    let Socket::Tcp(stream) = socket else { return Ok(None) };
    // Responses are written as a whole, so Nagle's algorithm would only delay them.
    stream.set_nodelay(true)?;
    if is_between_brokers {
        set_keepalive(stream)?;
    } else {
        set_client_keepalive(stream)?;
        limit_unsent_bytes(stream);
    }
    stream.local_addr().map(Some)
}

/// Serves one TCP connection, after a TLS handshake if the port requires one.
async fn serve_tcp<S: Service>(
    shared: Arc<ListenerContext<S>>,
    socket: Socket,
    peer: Peer,
    tls: Option<Arc<TlsPort>>,
    ticket: Ticket,
    mut stop: watch::Receiver<bool>,
) {
    let secured = match (tls, socket) {
        (Some(port), Socket::Tcp(stream)) => tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            secured = port.secure(stream, peer, &shared.admission.handshakes) => secured,
        },
        (_, socket) => Ok(Secured::Plain(socket)),
    };
    let over_tls = Peer { transport: TransportKind::Tls, ..peer };
    match secured {
        Ok(Secured::Plain(socket)) => {
            let _open = OpenConnection::new(&shared.metrics, TransportKind::Tcp);
            let client = Client::new(peer, shared.service.open(&peer, None), ticket);
            connection::run_plain(shared, socket, client, stop).await;
        }
        Ok(Secured::Tls(mut stream, certificate)) => {
            let _open = OpenConnection::new(&shared.metrics, TransportKind::Tls);
            stream.get_mut().0.allow_read_ahead(shared.memory.windows.clone(), ticket.watch());
            let session = shared.service.open(&over_tls, certificate);
            connection::run_tls(shared, *stream, Client::new(over_tls, session, ticket), stop)
                .await;
        }
        Ok(Secured::Closed) => {}
        Err(reason) => shared.on_ended(&over_tls, &Ended::Handshake(reason)),
    }
}

enum Secured {
    /// The client sent nothing, as the TCP probes of load balancers do.
    Closed,
    Plain(Socket),
    Tls(Box<tokio_rustls::server::TlsStream<RetryingStream>>, PeerCertificate),
}

impl TlsPort {
    /// Detects whether the client uses TLS, and does the handshake if it does.
    async fn secure(
        &self,
        stream: TcpStream,
        peer: Peer,
        turns: &Turns,
    ) -> Result<Secured, String> {
        let mut first = [0];
        match stream.peek(&mut first).await {
            Ok(0) | Err(_) => Ok(Secured::Closed),
            Ok(_) if first[0] == TLS_FIRST_BYTE => {
                let owner = Owner::of_address(peer.remote.ip());
                let accepted = turns.run(owner, self.tls.accept(RetryingStream::new(stream))).await;
                let (stream, certificate) = accepted.map_err(|error| explain(&error))?;
                Ok(Secured::Tls(stream, certificate))
            }
            Ok(_) if self.plaintext => Ok(Secured::Plain(Socket::Tcp(stream))),
            Ok(_) => Err(self.tls.listener_kind.advice().to_owned()),
        }
    }
}

/// Whether the error concerns one connection only, or a temporary lack of resources.
fn is_transient(error: &io::Error) -> bool {
    use std::io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted, OutOfMemory};
    // EMFILE, ENFILE and ENOBUFS: no file descriptors or buffers left. The others concern the
    // connection to accept: a rejection by a firewall (EPERM), or a network error that accept(2)
    // returns.
    const OF_LINUX: [i32; 13] = [1, 23, 24, 64, 71, 92, 95, 100, 101, 105, 110, 112, 113];
    matches!(error.kind(), ConnectionAborted | ConnectionReset | Interrupted | OutOfMemory)
        || error.raw_os_error().is_some_and(|code| OF_LINUX.contains(&code))
}

#[cfg(test)]
mod tests {
    use rustix::net::sockopt;

    use super::*;

    /// Regression: NAT gateways forgot idle connections, and no setting of the kernel could help.
    #[tokio::test]
    async fn an_idle_client_gets_probes_but_may_be_silent_for_long() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let socket = Socket::Tcp(stream);
        prepare(&socket, false).unwrap();
        let Socket::Tcp(stream) = &socket else { unreachable!() };
        assert!(sockopt::socket_keepalive(stream).unwrap());
        assert!(sockopt::tcp_keepidle(stream).unwrap().as_secs() < 240);
        assert_eq!(sockopt::tcp_user_timeout(stream).unwrap(), 0);
    }
}
