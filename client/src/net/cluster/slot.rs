//! One connection of a client, which may have to be opened again.

use super::super::connection::Connection;
use crate::clock::Instant;
use std::sync::Arc;
use varve_protocol::backoff::Backoff;

/// The connection to one broker for one lane. The lock is held while connecting, so that concurrent
/// callers make one attempt.
pub(super) type Slot = tokio::sync::Mutex<SlotState>;

#[derive(Debug)]
pub(super) struct SlotState {
    pub(super) connection: Option<Arc<Connection>>,
    pub(super) backoff: Backoff,
    /// Not before this, after a failure.
    pub(super) retry_at: Option<Instant>,
}
