//! When a broken connection is retried, and when its peer counts as lost.
//!
//! When a process dies, its connections break and new ones are refused at once. A slow process or a
//! network that drops packets causes neither. So a peer counts as lost when an open connection
//! broke and the next attempt was refused.

use std::time::Duration;

use varve_protocol::backoff::{Backoff, Jitter};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
/// After this many failed attempts (some 300 ms if they are refused), a broken connection no longer
/// counts as recent.
const RECENT_FAILURES_MAX: u32 = 5;

/// The connection history of one peer, as far as it affects the next attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reconnect {
    /// Failed attempts since the last open connection.
    failures: u32,
    /// There was a connection, and its process is not known to have died since.
    was_connected: bool,
}

impl Reconnect {
    /// A connection is open and both hellos were accepted. If it breaks, the next attempt starts at
    /// once.
    pub fn on_connected(&mut self) {
        *self = Self { failures: 0, was_connected: true };
    }

    /// Whether the connection broke so recently that the metadata may not reflect the cause yet.
    pub(crate) fn is_recently_broken(&self) -> bool {
        self.failures < RECENT_FAILURES_MAX
    }

    /// A connection to the last good address was refused. Returns whether this shows that the
    /// peer's process has died.
    pub(crate) fn on_refused(&mut self) -> bool {
        std::mem::take(&mut self.was_connected)
    }

    /// An attempt failed at all addresses. Returns how long to wait before the next one.
    pub fn on_failed(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        BACKOFF.delay_after(self.failures, Jitter::NONE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(reconnect: &mut Reconnect, is_refused: bool, is_lost: bool, delay_ms: u64) {
        assert_eq!(is_refused && reconnect.on_refused(), is_lost);
        assert_eq!(reconnect.on_failed(), Duration::from_millis(delay_ms));
    }

    #[test]
    fn a_peer_is_lost_once_when_its_connection_broke_and_a_new_one_is_refused() {
        let mut reconnect = Reconnect::default();
        // The peer was never connected.
        check(&mut reconnect, true, false, 10);
        reconnect.on_connected();
        check(&mut reconnect, true, true, 10);
        check(&mut reconnect, true, false, 20);
    }

    #[test]
    fn a_broken_connection_counts_as_recent_for_some_attempts() {
        let mut reconnect = Reconnect::default();
        reconnect.on_connected();
        for _ in 0..RECENT_FAILURES_MAX {
            assert!(reconnect.is_recently_broken());
            reconnect.on_failed();
        }
        assert!(!reconnect.is_recently_broken());
    }

    #[test]
    fn dropped_packets_do_not_count_as_a_lost_peer_but_a_refusal_does() {
        let mut reconnect = Reconnect::default();
        reconnect.on_connected();
        for delay_ms in [10, 20, 40, 80, 160, 320, 500, 500] {
            check(&mut reconnect, false, false, delay_ms);
        }
        check(&mut reconnect, true, true, 500);
    }
}
