//! The requests in flight of a connection, and how it is closed.

use crate::clock::Instant;
use crate::error::{ConnectHint, RequestError};
use crate::net::address::Address;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::error::Error as _;
use std::io;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::{Notify, oneshot};

/// What the handle of a connection shares with its reader and its writer.
#[derive(Debug)]
pub(super) struct SharedConnection {
    pub(super) address: Address,
    /// The pending requests, and why the connection was closed.
    pub(super) state: Mutex<State>,
    closing: Notify,
    /// Notified when the caller of a pending request has stopped waiting.
    pub(super) abandoned: Notify,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) waiting: VecDeque<Waiting>,
    pub(super) closed: Option<RequestError>,
    /// The TCP socket, while no frame is queued or being written. Who takes it may write, and then
    /// puts it back or queues it with a frame.
    pub(super) idle_socket: Option<OwnedWriteHalf>,
}

#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) correlation_id: i32,
    pub(super) answer: oneshot::Sender<Result<Bytes, RequestError>>,
    /// When the response is late, if the request was abandoned. Other callers keep their own time.
    pub(super) abandoned_until: Option<Instant>,
}

impl SharedConnection {
    pub(super) fn new(address: Address) -> Self {
        SharedConnection {
            address,
            state: Mutex::default(),
            closing: Notify::new(),
            abandoned: Notify::new(),
        }
    }

    pub(super) fn close(&self, reason: &str) {
        self.close_with(&self.disconnected(reason));
    }

    /// Closes the connection, because an `operation` such as "read" has failed.
    pub(super) fn fail(&self, operation: &str, error: &io::Error) {
        // Over QUIC, only the cause contains the reason why the broker closed the connection.
        let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
        let reason = varve_protocol::tls::explain(&format!("{error}{cause}"));
        self.close_with(&RequestError::Disconnected {
            address: self.address.to_string(),
            reason: format!("failed to {operation}: {reason}"),
            hint: ConnectHint::of_io(error),
        });
    }

    fn close_with(&self, error: &RequestError) {
        let waiting = {
            let mut state = self.state.lock();
            if state.closed.is_some() {
                return;
            }
            state.closed = Some(error.clone());
            std::mem::take(&mut state.waiting)
        };
        for waiting in waiting {
            // The caller may have been dropped.
            let _ = waiting.answer.send(Err(error.clone()));
        }
        self.closing.notify_one();
    }

    /// Returns once the connection is closed.
    pub(super) async fn closed(&self) {
        self.closing.notified().await;
        // There is one permit. Other tasks may not have waited for it yet.
        self.closing.notify_one();
    }

    pub(super) fn disconnected(&self, reason: &str) -> RequestError {
        RequestError::Disconnected {
            address: self.address.to_string(),
            reason: reason.to_owned(),
            hint: None,
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().closed.is_some()
    }

    /// Returns when the next response is that of an abandoned request, and is late.
    pub(super) async fn abandoned_request_timeout(&self) {
        loop {
            let until = self.state.lock().waiting.front().and_then(|next| next.abandoned_until);
            match until {
                Some(until) => return tokio::time::sleep_until(until).await,
                None => self.abandoned.notified().await,
            }
        }
    }
}
