//! The only file of this crate that starts threads.

use std::thread::JoinHandle;

/// Starts a thread. Panic messages contain its name.
///
/// # Panics
/// If the system cannot create a thread.
pub fn thread<T: Send + 'static>(
    name: impl Into<String>,
    body: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    std::thread::Builder::new()
        .name(name.into())
        .spawn(body)
        .expect("the system can start a thread")
}
