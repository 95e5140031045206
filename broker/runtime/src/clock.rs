//! The clocks of the environment.
//!
//! Record timestamps and retention use the wall clock, which may jump. Deadlines and intervals use
//! the monotonic clock.

use std::time::{Duration, Instant};

use varve_protocol::vocabulary::{MonotonicMs, Now, TimestampMs};

use crate::current::with_environment;

/// Returns the time of the wall clock.
#[must_use]
pub fn wall() -> TimestampMs {
    with_environment(|environment| environment.wall())
}

/// Returns the time of the monotonic clock. Use [`since`] for durations: `Instant::elapsed` reads
/// the clock of the operating system.
#[must_use]
pub fn now() -> Instant {
    with_environment(|environment| environment.now())
}

/// Returns the time that has passed since `began`.
#[must_use]
pub fn since(began: Instant) -> Duration {
    now() - began
}

/// Returns the time of the monotonic clock, as the pure cores take it.
#[must_use]
pub fn monotonic() -> MonotonicMs {
    let uptime = with_environment(|environment| {
        let started = environment.started();
        environment.now() - started
    });
    MonotonicMs(i64::try_from(uptime.as_millis()).unwrap_or(i64::MAX))
}

/// Returns the times of both clocks.
#[must_use]
pub fn both() -> Now {
    Now { monotonic: monotonic(), wall: wall() }
}
