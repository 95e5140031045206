//! Runs asynchronous code on a thread without a runtime.

use std::time::Duration;

/// How long to wait for blocking calls, such as lookups of addresses, when the future has ended.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(100);

/// Runs a future on this thread. The tasks that it has spawned end with it.
///
/// # Panics
/// If the system rejects a runtime.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    let output = runtime.block_on(future);
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    output
}
