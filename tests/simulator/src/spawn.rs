//! The only file of this crate that starts threads and tasks.

use std::thread::JoinHandle;

/// Starts a thread. Panic messages contain its name.
///
/// # Panics
/// If the system cannot create a thread.
pub(crate) fn thread<T: Send + 'static>(
    name: String,
    body: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    std::thread::Builder::new().name(name).spawn(body).expect("the system can start a thread")
}

/// Starts a task of a client. It ends with the run.
#[expect(clippy::disallowed_methods, reason = "tasks start here")]
pub(crate) fn task(body: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(body);
}
