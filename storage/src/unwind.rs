//! Keeps a panic that the content of one log causes from ending the process.
//!
//! The content is still there after a restart, and on every replica. So such a panic would stop the
//! whole cluster again and again.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs `job`, and returns its panic as an error. The job must change no shared state of a log.
///
/// # Errors
/// If the job panics.
pub fn catch_panic<T>(job: impl FnOnce() -> T) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(job)).map_err(|panic| {
        let literal = panic.downcast_ref::<&str>().copied();
        let message = literal.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
        io::Error::other(format!("the job panicked, which is a bug: {}", message.unwrap_or("")))
    })
}
