//! The context of a request: its client, its version, and what is recorded while it is handled.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI16, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use varve_protocol::error_code::ErrorCode;
use varve_runtime::clock;

use crate::security::Principal;

/// The client and the version of a request, and its measurements.
#[derive(Debug)]
pub(crate) struct RequestContext {
    /// The API version of the request and its response.
    pub(crate) api_version: i16,
    /// The client ID. Empty if the client has none.
    pub(crate) client_id: String,
    /// The authenticated identity of the client.
    pub(crate) principal: Principal,
    /// The listener on which the client connected.
    pub(crate) listener: &'static str,
    /// The client's address.
    pub(crate) peer: SocketAddr,
    /// Whether this Metadata request repeats one of the same connection at once.
    pub(crate) is_repeated: bool,
    /// The first error code in the response, for the metrics.
    first_error: AtomicI16,
    /// Whether the connection is closed instead of sending a response.
    closes_connection: AtomicBool,
    /// How long the client is throttled, in milliseconds.
    throttle_time_ms: AtomicU32,
    /// How long the request waited before processing.
    queued_ns: AtomicU64,
    /// How long the request waited for other brokers, the disk or other clients.
    remote_ns: AtomicU64,
}

impl RequestContext {
    pub(crate) fn new(
        api_version: i16,
        client_id: Option<String>,
        principal: Principal,
        listener: &'static str,
        peer: SocketAddr,
    ) -> Self {
        Self {
            api_version,
            client_id: client_id.unwrap_or_default(),
            principal,
            listener,
            peer,
            is_repeated: false,
            first_error: AtomicI16::new(0),
            closes_connection: AtomicBool::new(false),
            throttle_time_ms: AtomicU32::new(0),
            queued_ns: AtomicU64::new(0),
            remote_ns: AtomicU64::new(0),
        }
    }

    /// Closes the connection instead of sending a response. To the client, it looks as if this
    /// broker had failed.
    pub(crate) fn close_connection(&self) {
        self.closes_connection.store(true, Ordering::Relaxed);
    }

    pub(crate) fn closes_connection(&self) -> bool {
        self.closes_connection.load(Ordering::Relaxed)
    }

    /// Throttles the client for this long (KIP-219). The response reports it, and the connection
    /// reads no further request in this time. If it is called several times, the longest time
    /// counts. If another broker has forwarded the request, that broker mutes the connection.
    #[cfg_attr(not(test), expect(dead_code, reason = "there are no quotas yet"))]
    pub(crate) fn throttle(&self, time: Duration) {
        let time_ms = u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        self.throttle_time_ms.fetch_max(time_ms, Ordering::Relaxed);
    }

    pub(super) fn throttle_time(&self) -> Duration {
        Duration::from_millis(self.throttle_time_ms.load(Ordering::Relaxed).into())
    }

    /// Adds time that the request waited before processing.
    pub(crate) fn note_queued(&self, waited: Duration) {
        add(&self.queued_ns, waited);
    }

    /// Adds time that the request waited for another broker, the disk or another client.
    pub(crate) fn note_remote(&self, waited: Duration) {
        add(&self.remote_ns, waited);
    }

    /// Awaits `waiting`, and records the time as remote.
    pub(crate) async fn remotely<T>(&self, waiting: impl Future<Output = T>) -> T {
        let began = clock::now();
        let outcome = waiting.await;
        self.note_remote(clock::since(began));
        outcome
    }

    /// Returns how long the request waited before processing, and for others.
    pub(crate) fn waited(&self) -> (Duration, Duration) {
        let read = |counter: &AtomicU64| Duration::from_nanos(counter.load(Ordering::Relaxed));
        (read(&self.queued_ns), read(&self.remote_ns))
    }

    /// Records an error in the response. Only the first one is counted.
    pub(crate) fn note_error(&self, error: ErrorCode) {
        let first = &self.first_error;
        let _ = first.compare_exchange(0, error.code(), Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Records an error code unless it is `None`.
    pub(crate) fn note_error_or_none(&self, error: ErrorCode) {
        self.note_codes([error.code()]);
    }

    /// Records the first error among the codes in the response.
    pub(crate) fn note_codes(&self, codes: impl IntoIterator<Item = i16>) {
        if let Some(code) = codes.into_iter().find(|code| *code != ErrorCode::None.code()) {
            self.note_error(ErrorCode::from_code(code));
        }
    }

    pub(crate) fn first_error(&self) -> i16 {
        self.first_error.load(Ordering::Relaxed)
    }
}

fn add(counter: &AtomicU64, waited: Duration) {
    let waited = u64::try_from(waited.as_nanos()).unwrap_or(u64::MAX);
    counter.fetch_add(waited, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_throttle_time_counts() {
        let peer = SocketAddr::from(([127, 0, 0, 1], 9092));
        let context = RequestContext::new(0, None, Principal::anonymous(), "kafka", peer);
        assert_eq!(context.throttle_time(), Duration::ZERO);
        context.throttle(Duration::from_millis(250));
        context.throttle(Duration::from_millis(100));
        assert_eq!(context.throttle_time(), Duration::from_millis(250));
    }
}
