//! Opens connections to other brokers: looks up their names, connects, and exchanges hellos.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use varve_dns::{ATTEMPT_DELAY, LookupError, Resolver, race};
use varve_protocol::vocabulary::BrokerId;
use varve_runtime::{clock, with_environment};

use super::connector::{PeerConnector, PeerTransport};
use super::dial_error::DialError;
use super::hello::HelloError;
use super::hello_exchange::{Dialed, exchange_hello};
use super::identity::Lane;
use super::link_context::LinkContext;

/// The next address of a broker is tried after this long without a response.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(100);
/// How long one attempt waits for the first answer for a name. A later answer serves the next attempt.
const LOOKUP_WAIT: Duration = Duration::from_secs(1);
/// The limit for connecting and for the handshakes. It doubles after each timeout.
const DIAL_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Kafka's `socket.connection.setup.timeout.ms`.
const DIAL_TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// Opens connections to other brokers.
#[derive(Debug)]
pub struct Dialer {
    pub shared: LinkContext,
    connector: PeerConnector,
    resolver: Resolver,
    /// The limit for the next attempt at each broker. Guarded for a lookup.
    timeouts: Mutex<BTreeMap<BrokerId, Duration>>,
}

/// A connection to another broker, and where it was found.
#[derive(Debug)]
pub struct Reached {
    pub address: String,
    pub socket: SocketAddr,
    pub dialed: Dialed,
}

/// A failed attempt.
#[derive(Clone, Copy, Debug)]
pub struct FailedDial<'a> {
    pub address: &'a str,
    /// `None` if the name has no known address.
    pub socket: Option<SocketAddr>,
    pub error: &'a DialError,
}

impl Dialer {
    pub(super) fn new(shared: LinkContext, transport: PeerTransport) -> Dialer {
        let resolver =
            Resolver::new(|host, reply| with_environment(|system| system.look_up(host, reply)));
        Dialer { shared, connector: transport.into(), resolver, timeouts: Mutex::default() }
    }

    /// Whether all lanes to a broker share a connection.
    pub fn shares_connections(&self) -> bool {
        matches!(self.connector, PeerConnector::Quic(..))
    }

    /// Connects to `peer` at the first of `addresses` that works. The next address is tried once the
    /// previous one has failed or has not responded for a moment, since unreachable hosts do not
    /// respond at all. Calls `on_failed` for each attempt that fails, at once.
    pub async fn dial(
        &self,
        peer: BrokerId,
        addresses: &[String],
        lane: Lane,
        on_failed: impl FnMut(FailedDial<'_>) + Send,
    ) -> Option<Reached> {
        let on_failed = Mutex::new(on_failed);
        let report = |failed: FailedDial<'_>| {
            let FailedDial { address, error, .. } = failed;
            tracing::debug!(broker = %peer, address, %error, "failed to connect to broker");
            // An address that leads to another broker shows where that one is.
            if let DialError::Hello(HelloError::OtherBroker { found, .. }) = error {
                self.shared.host.on_reported_address(*found, address);
            }
            on_failed.lock()(failed);
        };
        let mut attempts = Vec::with_capacity(addresses.len());
        for address in addresses {
            attempts.push(self.dial_name(peer, address, lane, &report));
        }
        race(attempts, NEXT_ADDRESS_AFTER, |_| ()).await.ok()
    }

    /// Why the last lookup of the name in `address` has failed.
    pub(super) fn lookup_failure(&self, address: &str) -> Option<LookupError> {
        self.resolver.failure(split(address)?.0)
    }

    /// Whether the next attempt at `peer` may take longer than usual.
    pub(super) fn is_patient(&self, peer: BrokerId) -> bool {
        self.timeout(peer) > DIAL_TIMEOUT_MIN
    }

    async fn dial_name(
        &self,
        peer: BrokerId,
        address: &str,
        lane: Lane,
        report: &(dyn Fn(FailedDial<'_>) + Sync),
    ) -> Result<Reached, ()> {
        let sockets = self.resolve(address).await;
        let sockets =
            sockets.map_err(|error| report(FailedDial { address, socket: None, error: &error }))?;
        let mut attempts = Vec::with_capacity(sockets.len());
        for socket in sockets {
            attempts.push(async move {
                let dialed = self.dial_socket(peer, socket, lane).await;
                let dialed = dialed.map_err(|error| {
                    report(FailedDial { address, socket: Some(socket), error: &error })
                });
                dialed.map(|dialed| Reached { address: address.to_owned(), socket, dialed })
            });
        }
        race(attempts, ATTEMPT_DELAY, |_| ()).await.map_err(drop)
    }

    async fn resolve(&self, address: &str) -> Result<Vec<SocketAddr>, DialError> {
        let (host, port) =
            split(address).ok_or_else(|| DialError::Connect(io::ErrorKind::InvalidInput.into()))?;
        Ok(self.resolver.resolve(host, port, LOOKUP_WAIT).await?)
    }

    async fn dial_socket(
        &self,
        peer: BrokerId,
        socket: SocketAddr,
        lane: Lane,
    ) -> Result<Dialed, DialError> {
        let began = clock::now();
        let timeout = self.timeout(peer);
        let dialed = tokio::time::timeout(timeout, async {
            let halves = self.connector.open(&self.shared, peer, socket).await?;
            exchange_hello(&self.shared, peer, lane, halves).await
        });
        let dialed = dialed.await.unwrap_or(Err(DialError::TimedOut(timeout)));
        if matches!(dialed, Ok(_) | Err(DialError::TimedOut(_))) {
            let next = (2 * clock::since(began)).clamp(DIAL_TIMEOUT_MIN, DIAL_TIMEOUT_MAX);
            self.timeouts.lock().insert(peer, next);
        }
        dialed
    }

    fn timeout(&self, peer: BrokerId) -> Duration {
        self.timeouts.lock().get(&peer).copied().unwrap_or(DIAL_TIMEOUT_MIN)
    }
}

/// The host and the port.
fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}
