//! Opening connections when they are needed, and again after failures.

use super::super::address::Address;
use super::super::connection::Connection;
use super::slot::{Slot, SlotState};
use super::{Cluster, Lane, Peer, cluster_id};
use crate::clock;
use crate::error::ConnectError;
use crate::spawn::spawn;
use std::sync::Arc;
use varve_protocol::backoff::Backoff;

impl Cluster {
    /// An open connection to a broker.
    pub(crate) async fn connection(
        &self,
        broker: i32,
        lane: Lane,
    ) -> Result<Arc<Connection>, ConnectError> {
        let address = self.metadata().brokers.get(&broker).map(|known| known.address.clone());
        let address = address.ok_or(ConnectError::UnknownBroker { broker })?;
        let connected = self.slot_connection(&Peer::Broker(broker), lane, &address).await;
        connected.map_err(cluster_id::as_unreachable)
    }

    /// Returns the open connection, or opens one. That continues if the caller stops waiting:
    /// otherwise callers with short timeouts would never get a connection over a slow link.
    pub(super) async fn slot_connection(
        &self,
        peer: &Peer,
        lane: Lane,
        address: &Address,
    ) -> Result<Arc<Connection>, ConnectError> {
        let broker = match peer {
            Peer::Broker(broker) => Some(*broker),
            Peer::Bootstrap(_) => None,
        };
        let slot = {
            let mut slots = self.slots.lock();
            let slot = slots.entry((peer.clone(), lane)).or_insert_with(|| {
                let backoff =
                    Backoff::new(self.config.reconnect_backoff, self.config.reconnect_backoff_max);
                let state = SlotState { connection: None, backoff, retry_at: None };
                Arc::new(Slot::new(state))
            });
            Arc::clone(slot)
        };
        let mut state = slot.lock_owned().await;
        if let Some(connection) = &state.connection
            && !connection.is_closed()
            && connection.address() == address
        {
            return Ok(Arc::clone(connection));
        }
        if state.connection.take().is_some() && state.retry_at.is_none() {
            // Waits before it reconnects, because the broker may close each connection immediately.
            let wait = state.backoff.next(self.jitter());
            state.retry_at = Some(clock::now() + wait);
        }
        if let Some(retry_at) = state.retry_at {
            tokio::time::sleep_until(retry_at).await;
        }
        let connector = Arc::clone(&self.connector);
        let config = self.config.clone();
        let address = address.clone();
        let jitter = self.jitter();
        let expected = self.metadata().cluster_id.clone();
        let opening = spawn(async move {
            let deadline = clock::now() + config.connect_timeout;
            let mut opened = Connection::open(&connector, &address, broker, &config).await;
            if let (Ok(connection), Some(expected)) = (&opened, &expected) {
                let left = deadline.saturating_duration_since(clock::now());
                let verified = cluster_id::verify(connection, expected, left).await;
                opened = verified.and(opened);
            }
            match opened {
                Ok(connection) => {
                    tracing::debug!(%address, ?broker, ?lane, "connected to broker");
                    state.backoff.reset();
                    state.retry_at = None;
                    state.connection = Some(Arc::clone(&connection));
                    Ok(connection)
                }
                Err(error) => {
                    tracing::debug!(
                        %address, ?broker, ?lane, %error,
                        "failed to connect to broker"
                    );
                    state.retry_at = Some(clock::now() + state.backoff.next(jitter));
                    Err(error)
                }
            }
        });
        // The task is cancelled only if the runtime shuts down.
        opening.await.unwrap_or(Err(ConnectError::Closed))
    }

    /// Closes the connections to a broker on which a request was abandoned, because further
    /// requests would wait for its response, too.
    pub(super) fn close_stalled(&self, broker: i32, reason: &str) {
        let peer = Peer::Broker(broker);
        let slots: Vec<Arc<Slot>> = self
            .slots
            .lock()
            .iter()
            .filter(|((other, _), _)| *other == peer)
            .map(|(_, slot)| Arc::clone(slot))
            .collect();
        for slot in slots {
            // A slot that is locked is connecting again.
            let Ok(state) = slot.try_lock() else { continue };
            let stalled = state.connection.as_ref().filter(|open| open.has_abandoned_request());
            if let Some(connection) = stalled {
                connection.close(reason);
            }
        }
    }
}
