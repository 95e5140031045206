//! Reads the clocks. No other file of the command line does.
#![expect(clippy::disallowed_methods, reason = "only this file reads clocks")]

use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// The current time, in milliseconds since the Unix epoch.
pub(crate) fn unix_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// The current time of the monotonic clock.
pub(crate) fn now() -> Instant {
    Instant::now()
}
