//! The runtime of a blocking client.

use std::future::Future;
use std::sync::Arc;
use tokio::runtime::{Builder, Handle};

/// Runs the background tasks of one client on one thread, until the last clone is dropped.
#[derive(Debug, Clone)]
pub(super) struct Runtime {
    owned: Arc<OwnedRuntime>,
}

#[derive(Debug)]
struct OwnedRuntime {
    handle: Handle,
    /// `None` only while this is being dropped.
    runtime: Option<tokio::runtime::Runtime>,
}

impl Runtime {
    /// # Panics
    /// If the system cannot start a thread.
    pub(super) fn start() -> Self {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("varve-client")
            .enable_all()
            .build()
            .unwrap_or_else(|error| panic!("failed to start the client's thread: {error}"));
        let handle = runtime.handle().clone();
        Runtime { owned: Arc::new(OwnedRuntime { handle, runtime: Some(runtime) }) }
    }

    /// Blocks the calling thread until `future` has completed.
    ///
    /// # Panics
    /// In async code.
    #[track_caller]
    pub(super) fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.owned.handle.block_on(future)
    }

    /// Whether the calling thread may run async code, which must not block.
    pub(super) fn is_async_context() -> bool {
        Handle::try_current().is_ok()
    }

    /// Runs `future` to its end, without blocking the calling thread.
    pub(super) fn complete_in_background<F>(&self, future: F)
    where
        F: Future + Send + 'static,
    {
        let runtime = self.clone();
        let _context = self.owned.handle.enter();
        crate::spawn::spawn(async move {
            let _ = future.await;
            // Until here, the clone keeps the runtime alive.
            drop(runtime);
        });
    }
}

impl Drop for OwnedRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // A regular drop would wait for look-ups of host names, which can take many seconds.
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_run_while_no_call_blocks() {
        let runtime = Runtime::start();
        let (sender, receiver) = std::sync::mpsc::channel();
        runtime.block_on(async {
            crate::spawn::spawn(async move {
                tokio::time::sleep(std::time::Duration::from_millis(1)).await;
                let _ = sender.send(7);
            });
        });
        assert_eq!(receiver.recv(), Ok(7));
    }

    #[tokio::test]
    async fn a_task_in_the_background_keeps_the_runtime() {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        Runtime::start().complete_in_background(async move {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            let _ = sender.send(7);
        });
        assert_eq!(receiver.await, Ok(7));
    }

    #[tokio::test]
    #[should_panic(expected = "from within a runtime")]
    async fn async_code_cannot_block() {
        Runtime::start().block_on(async {});
    }
}
