//! The only file of this crate that reads clocks. Only the program does, to report its speed.

use std::time::Instant;

/// The current time of the monotonic clock.
pub(crate) fn now() -> Instant {
    #[expect(clippy::disallowed_methods, reason = "the simulator reads the clock only here")]
    Instant::now()
}
