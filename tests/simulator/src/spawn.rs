//! The only file of this crate that starts threads and tasks.

use parking_lot::Mutex;
use tokio::task::AbortHandle;

/// Calls `body` for each item, on several threads.
pub fn for_each<T>(threads: usize, items: impl Iterator<Item = T> + Send, body: impl Fn(T) + Sync) {
    let items = Mutex::new(items);
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| std::iter::from_fn(|| items.lock().next()).for_each(&body));
        }
    });
}

/// Starts a task of a client. It ends with the run.
#[expect(clippy::disallowed_methods, reason = "tasks start here")]
pub(crate) fn task(body: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
    tokio::spawn(body).abort_handle()
}

/// The same for a task that shares values with the world without locks. The run has a `LocalSet` for it.
pub(crate) fn local_task(body: impl Future<Output = ()> + 'static) -> AbortHandle {
    tokio::task::spawn_local(body).abort_handle()
}
