//! Starts threads. No other file of the command line does.
#![expect(clippy::disallowed_methods, reason = "only this file starts tasks and threads")]

use std::thread::JoinHandle;

/// Starts a thread that reads input. It ends at the end of its input, or when nothing receives the
/// input any more. A command does not wait for this thread when it exits, because a read from a
/// terminal cannot be interrupted.
pub(crate) fn reader(read: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
    std::thread::spawn(read)
}
