//! The messages in the queue of a shard thread.

use std::marker::PhantomData;
use std::sync::Arc;

use tokio::sync::oneshot;
use varve_runtime::fair_semaphore::Permit;
use varve_storage::{AnyDisk, FlushDone, MaintenanceDone};

use super::command::{Command, Outcome};
use super::flush_history::FlushTime;
use super::stamps::AppendStamps;
use crate::shard::typed_response::TypedResponse;

/// Receives the response of a shard.
pub(super) type Responder = oneshot::Sender<Outcome>;

/// The response to a command, whose result has the type `T`.
#[derive(Debug)]
pub(super) struct PendingResponse<T> {
    receiver: oneshot::Receiver<Outcome>,
    result: PhantomData<fn() -> T>,
}

impl<T: TypedResponse<Outcome>> PendingResponse<T> {
    /// Creates the channel for the response. The first half goes into the command.
    pub(super) fn channel() -> (Responder, Self) {
        let (sender, receiver) = oneshot::channel();
        (sender, Self { receiver, result: PhantomData })
    }

    /// Waits for the result. Returns `None` if the shard has stopped.
    pub(super) async fn receive(self) -> Option<T> {
        self.receiver.await.ok().map(T::from_response)
    }
}

/// A message to the shard thread.
#[derive(Debug)]
pub(crate) enum Message {
    /// From a handler.
    Command(Command<Responder>),
    /// An append, its latency measurements, and the queue capacity that its records hold until the
    /// append.
    Append(Command<Responder>, Arc<AppendStamps>, Permit),
    /// From the sync thread. The time is `None` if there were no records to sync.
    Flushed(FlushDone, Option<FlushTime>),
    /// From a thread that ran maintenance.
    Maintained(Box<MaintenanceDone<AnyDisk>>),
    /// Flush all appends, write a checkpoint, and stop.
    Close(oneshot::Sender<()>),
}
