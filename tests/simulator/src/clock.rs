//! The only file of this crate that reads clocks.
#![expect(clippy::disallowed_methods, reason = "the simulator reads clocks only here")]

/// The time of the operating system. Only the program reads it, to report its speed.
#[must_use]
pub fn now() -> std::time::Instant {
    std::time::Instant::now()
}

/// The simulated time, as the tasks of clients see it.
pub(crate) fn virtual_now() -> tokio::time::Instant {
    tokio::time::Instant::now()
}
