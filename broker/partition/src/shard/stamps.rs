//! The latency measurements of an append. The shard threads write them, and the task that waits for
//! the response reads them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The times of one append. If several shards have a part of it, the last part counts.
#[derive(Debug)]
pub struct AppendStamps {
    sent: Instant,
    /// The time from `sent` until a shard starts to process the append. 0 before that.
    taken_ns: AtomicU64,
    /// The time from `sent` until the records are in a log. 0 before that.
    appended_ns: AtomicU64,
}

impl AppendStamps {
    /// Creates the measurements of an append that is sent to its shards now.
    pub(super) fn sent(sent: Instant) -> Self {
        Self { sent, taken_ns: AtomicU64::new(0), appended_ns: AtomicU64::new(0) }
    }

    /// Records that a shard has started and finished its part.
    pub(super) fn note(&self, taken: Instant, appended: Instant) {
        for (counter, at) in [(&self.taken_ns, taken), (&self.appended_ns, appended)] {
            let since = at.saturating_duration_since(self.sent).as_nanos();
            counter.fetch_max(u64::try_from(since).unwrap_or(u64::MAX), Ordering::Relaxed);
        }
    }

    /// The time that the append waited in the queues of its shards.
    pub fn queued(&self) -> Duration {
        Duration::from_nanos(self.taken_ns.load(Ordering::Relaxed))
    }

    /// The time from the end of the append in all logs until `now`.
    pub fn appended_before(&self, now: Instant) -> Duration {
        let appended = Duration::from_nanos(self.appended_ns.load(Ordering::Relaxed));
        now.saturating_duration_since(self.sent + appended)
    }
}
