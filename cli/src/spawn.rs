//! Starts threads. No other file of the command line does.
#![expect(clippy::disallowed_methods, reason = "only this file starts tasks and threads")]

use std::thread::JoinHandle;

/// Starts a thread that reads input or writes output. A command does not wait for this thread when
/// it exits, because a read from a terminal cannot be interrupted.
pub(crate) fn thread(body: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
    std::thread::spawn(body)
}

/// Runs `body` on such a thread, and returns its result.
pub(crate) async fn blocking<T: Send + 'static>(body: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    thread(move || drop(sender.send(body())));
    receiver.await.expect("a panic ends the process")
}
