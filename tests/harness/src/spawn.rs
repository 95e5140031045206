//! The only file of this crate that starts threads.

use std::thread::JoinHandle;
use std::time::Duration;

use crate::clock::wait_for;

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

/// Waits until a thread ends.
///
/// # Panics
/// If it does not end within `limit`, or has panicked.
pub fn join<T>(thread: JoinHandle<T>, limit: Duration) -> T {
    let what = format!("the end of the thread {}", thread.thread().name().unwrap_or_default());
    wait_for(&what, limit, || thread.is_finished().then_some(()));
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
