//! Many asynchronous clients on one thread.

use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::JoinSet;

use varve_harness::clock::wait_for;
use varve_harness::runtime::block_on;
use varve_harness::spawn;

/// How long the clients may take to end.
const STOP_LIMIT: Duration = Duration::from_secs(30);

/// The thread of the clients. If one client panics, the thread ends.
#[derive(Debug)]
pub(super) struct ClientThread {
    /// The clients end when this is dropped.
    running: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl ClientThread {
    pub(super) fn start<F>(clients: Vec<F>) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (running, stopped) = oneshot::channel();
        let thread = spawn::thread("clients", move || block_on(run(clients, stopped)));
        Self { running, thread }
    }

    /// Waits until `condition` is true.
    ///
    /// # Panics
    /// If it is not true within `limit`, or if a client has failed. `what` is part of the message.
    #[track_caller]
    pub(super) fn wait_until(&self, what: &str, limit: Duration, condition: impl Fn() -> bool) {
        wait_for(what, limit, || {
            assert!(!self.thread.is_finished(), "a client failed while waiting for {what}");
            condition().then_some(())
        });
    }

    /// Ends all clients without closing them.
    ///
    /// # Panics
    /// If a client has failed, or if they do not end in time.
    pub(super) fn stop(self) {
        let Self { running, thread } = self;
        drop(running);
        spawn::join(thread, STOP_LIMIT);
    }
}

/// Runs the clients until the sender of `stopped` is dropped.
async fn run<F>(clients: Vec<F>, mut stopped: oneshot::Receiver<()>)
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut tasks = JoinSet::new();
    for client in clients {
        tasks.spawn(client);
    }
    loop {
        tokio::select! {
            _ = &mut stopped => return,
            Some(ended) = tasks.join_next() => {
                if let Err(error) = ended {
                    std::panic::resume_unwind(error.into_panic());
                }
            }
        }
    }
}
