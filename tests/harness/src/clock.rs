//! The only file of this crate that reads clocks or sleeps.

use std::time::{Duration, Instant, SystemTime};

/// The current time of the monotonic clock.
pub fn now() -> Instant {
    #[expect(clippy::disallowed_methods, reason = "only this file reads clocks")]
    Instant::now()
}

/// The current time in milliseconds since 1970, as in record timestamps.
///
/// # Panics
/// If the clock is set to a time before 1970.
pub fn wall_ms() -> i64 {
    #[expect(clippy::disallowed_methods, reason = "only this file reads clocks")]
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let millis = since.expect("the clock is set").as_millis();
    i64::try_from(millis).expect("milliseconds fit for ages")
}

/// Nanoseconds of the monotonic clock. All processes of a machine share it.
pub fn monotonic_ns() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    let (seconds, nanos) = (time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs());
    seconds * 1_000_000_000 + nanos
}

/// Sleeps. Tests use it to choose the time of a fault, and between two checks of a condition.
pub fn sleep(duration: Duration) {
    std::thread::sleep(duration);
}

/// Checks `condition` until it returns a value, for at most `limit`.
///
/// # Panics
/// If it returns none in time. `what` is part of the message.
#[track_caller]
pub fn wait_for<T>(what: &str, limit: Duration, mut condition: impl FnMut() -> Option<T>) -> T {
    let until = now() + limit;
    loop {
        if let Some(response) = condition() {
            return response;
        }
        assert!(now() < until, "waited {limit:?} for {what}");
        sleep(Duration::from_millis(2));
    }
}

/// Repeats `attempt` until it succeeds, for at most `limit`.
///
/// # Errors
/// The last error, if no attempt succeeds in time.
pub fn retry<T>(
    limit: Duration,
    mut attempt: impl FnMut() -> Result<T, String>,
) -> Result<T, String> {
    let until = now() + limit;
    loop {
        match attempt() {
            Ok(output) => return Ok(output),
            Err(error) if now() > until => return Err(format!("after {limit:?}: {error}")),
            Err(_) => sleep(Duration::from_millis(10)),
        }
    }
}
