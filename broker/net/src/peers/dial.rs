//! Opens connections to other brokers: connects, and exchanges hellos.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use varve_protocol::vocabulary::BrokerId;

use super::connector::{PeerConnector, PeerTransport};
use super::dial_error::{DIAL_TIMEOUT, DialError};
use super::hello::HelloError;
use super::hello_exchange::{Dialed, exchange_hello};
use super::identity::Lane;
use super::link_context::LinkContext;

/// The next address is tried after this long without a response.
pub(crate) const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(100);

/// Opens connections to other brokers.
#[derive(Debug)]
pub struct Dialer {
    pub shared: LinkContext,
    connector: PeerConnector,
}

impl Dialer {
    pub(super) fn new(shared: LinkContext, transport: PeerTransport) -> Dialer {
        Dialer { shared, connector: transport.into() }
    }

    /// Whether all lanes to a broker share a connection.
    pub fn shares_connections(&self) -> bool {
        matches!(self.connector, PeerConnector::Quic(..))
    }
}

/// Connects to `peer` at the first of `addresses` that works. Returns the address and the
/// connection. The next address is tried once the previous one has failed or has not responded for a
/// moment, since unreachable hosts do not respond at all. Calls `on_failed` for each address that
/// fails, at once.
pub async fn dial_any(
    dialer: &Dialer,
    peer: BrokerId,
    addresses: &[String],
    lane: Lane,
    mut on_failed: impl FnMut(&str, &DialError),
) -> Option<(String, Dialed)> {
    let mut attempts = Vec::new();
    let mut untried = addresses.iter();
    loop {
        if let Some(address) = untried.next() {
            attempts
                .push(Box::pin(async move { (address, dial(dialer, peer, address, lane).await) }));
        }
        if attempts.is_empty() {
            return None;
        }
        let mut delay = pin!(tokio::time::sleep(NEXT_ADDRESS_AFTER));
        let has_untried = untried.len() > 0;
        let outcome = poll_fn(|context| match poll_attempts(&mut attempts, context) {
            Poll::Ready(outcome) => Poll::Ready(Some(outcome)),
            Poll::Pending if has_untried => delay.as_mut().poll(context).map(|()| None),
            Poll::Pending => Poll::Pending,
        });
        match outcome.await {
            Some((address, Ok(dialed))) => return Some((address.clone(), dialed)),
            Some((address, Err(error))) => on_failed(address, &error),
            None => {}
        }
    }
}

/// The result of a finished attempt, which is removed from the list.
fn poll_attempts<T>(
    attempts: &mut Vec<Pin<Box<impl Future<Output = T>>>>,
    context: &mut std::task::Context<'_>,
) -> Poll<T> {
    for index in 0..attempts.len() {
        if let Poll::Ready(outcome) = attempts[index].as_mut().poll(context) {
            drop(attempts.swap_remove(index));
            return Poll::Ready(outcome);
        }
    }
    Poll::Pending
}

/// Connects to `peer` at `address` and exchanges hellos. If another broker of this cluster responds,
/// its address is remembered.
pub async fn dial(
    dialer: &Dialer,
    peer: BrokerId,
    address: &str,
    lane: Lane,
) -> Result<Dialed, DialError> {
    let shared = &dialer.shared;
    let dialed = tokio::time::timeout(DIAL_TIMEOUT, async {
        let halves = dialer.connector.open(shared, peer, address).await?;
        exchange_hello(shared, peer, lane, halves).await
    });
    let dialed = dialed.await.unwrap_or(Err(DialError::TimedOut));
    if let Err(DialError::Hello(HelloError::OtherBroker { found, .. })) = &dialed {
        shared.host.on_reported_address(*found, address);
    }
    dialed
}
