//! Passes the responses of a shard thread to the tasks of the network runtime.
//!
//! The shard thread only sends a signal, and a task of the workers wakes the others. That costs
//! less than waking them from outside; see [`Executor::on_signal`].

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use varve_runtime::{Executor, Signal};

use super::command::Outcome;
use super::handle::PartitionHandle;
use super::message::Responder;

/// A message from a shard thread to tasks of the network runtime.
#[derive(Debug)]
pub(super) enum Response {
    /// The response to a command.
    Outcome(Responder, Outcome),
    /// Wakes the tasks that wait for changes of the partition.
    Changed(PartitionHandle),
}

impl Response {
    pub(super) fn deliver(self) {
        match self {
            // The receiver may be gone.
            Response::Outcome(to, outcome) => drop(to.send(outcome)),
            Response::Changed(handle) => handle.wake(),
        }
    }
}

/// The responses that the task of the network runtime has not delivered yet.
pub(super) struct Responses {
    /// Guards the responses: one for each completed request, and one for each change of a watched
    /// partition since the task ran last.
    pending: Arc<Mutex<Vec<Response>>>,
    /// Signalled when there are responses again.
    signal: Signal,
}

impl Responses {
    /// Starts the task that delivers the responses. It ends with the runtime.
    ///
    /// # Errors
    /// If the system has no file descriptors left.
    pub(super) fn start(workers: &dyn Executor) -> io::Result<Responses> {
        let pending = Arc::<Mutex<Vec<Response>>>::default();
        let delivered = Arc::clone(&pending);
        let signal = workers.on_signal(Box::new(move || {
            let responses = std::mem::take(&mut *delivered.lock());
            responses.into_iter().for_each(Response::deliver);
        }))?;
        Ok(Responses { pending, signal })
    }

    /// Delivers the responses in their order.
    pub(super) fn send(&self, responses: impl Iterator<Item = Response>) {
        let responses: Vec<_> = responses.collect();
        if responses.is_empty() {
            return;
        }
        let mut pending = self.pending.lock();
        let is_first = pending.is_empty();
        pending.extend(responses);
        drop(pending);
        if is_first {
            (self.signal)();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn all_responses_arrive() {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
        let workers = runtime.block_on(async { varve_runtime::spawn::executor() });
        let responses = Responses::start(&*workers).unwrap();
        for round in 0..1_000 {
            let (senders, received): (Vec<_>, Vec<_>) =
                (0..round % 3 + 1).map(|_| oneshot::channel()).unzip();
            let response = |to| Response::Outcome(to, Outcome::LogsChanged(Vec::new()));
            responses.send(senders.into_iter().map(response));
            for received in received {
                assert!(matches!(received.blocking_recv(), Ok(Outcome::LogsChanged(_))));
            }
        }
    }
}
