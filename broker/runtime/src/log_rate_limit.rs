//! Limits the number of log messages that remote peers can cause.

use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};

use parking_lot::Mutex;
use varve_protocol::vocabulary::MonotonicMs;

const INTERVAL_MS: i64 = 10_000;

/// Limits how often a message is logged. `R` is an enum of reasons, and each of its variants has its
/// own limit. A frequent reason therefore does not hide the others.
#[derive(Debug)]
pub struct LogRateLimit<R> {
    messages_max: u32,
    reasons: Mutex<HashMap<Discriminant<R>, Logged>>,
}

/// The messages with one reason in the current interval.
#[derive(Debug)]
struct Logged {
    began_at: MonotonicMs,
    logged: u32,
    suppressed: u64,
}

impl<R> LogRateLimit<R> {
    /// Allows this many messages with the same reason in 10 s.
    pub fn new(messages_max: u32) -> Self {
        Self { messages_max, reasons: Mutex::new(HashMap::new()) }
    }

    /// Returns `None` if the message must not be logged now. Otherwise returns how many messages
    /// with this reason were suppressed since the last one that was logged.
    pub fn check(&self, reason: &R, now: MonotonicMs) -> Option<u64> {
        let mut reasons = self.reasons.lock();
        let new = Logged { began_at: now, logged: 0, suppressed: 0 };
        let reason = reasons.entry(discriminant(reason)).or_insert(new);
        if now - reason.began_at >= INTERVAL_MS {
            reason.began_at = now;
            reason.logged = 0;
        }
        if reason.logged == self.messages_max {
            reason.suppressed += 1;
            return None;
        }
        reason.logged += 1;
        Some(std::mem::take(&mut reason.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_messages_are_suppressed_and_counted() {
        let limit = LogRateLimit::new(3);
        for now_ms in 0..3 {
            assert_eq!(limit.check(&Some(1), MonotonicMs(now_ms)), Some(0));
        }
        assert_eq!(limit.check(&Some(1), MonotonicMs(100)), None);
        assert_eq!(limit.check(&Some(2), MonotonicMs(INTERVAL_MS - 1)), None);
        assert_eq!(limit.check(&None, MonotonicMs(INTERVAL_MS - 1)), Some(0), "another reason");
        assert_eq!(limit.check(&Some(1), MonotonicMs(INTERVAL_MS)), Some(2));
        assert_eq!(limit.check(&Some(1), MonotonicMs(INTERVAL_MS + 1)), Some(0));
    }
}
