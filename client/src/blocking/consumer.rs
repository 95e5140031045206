//! The blocking version of the consumer.

use super::runtime::Runtime;
use crate::consumer::{CommitReport, ConsumerHandle};
use crate::error::{CommitError, ConsumeError};
use crate::record::ConsumerRecord;
use futures_core::Stream;
use std::pin::Pin;
use std::time::Duration;

/// Receives records. Made by [`Client::consumer`](super::Client::consumer). See
/// [`crate::Consumer`].
///
/// Dropping it does the same as [`close`](Self::close), and blocks for as long. On a thread of a
/// tokio runtime, it does so in the background.
#[derive(Debug)]
pub struct Consumer {
    /// `None` only while this is being dropped.
    consumer: Option<crate::Consumer>,
    handle: ConsumerHandle,
    runtime: Runtime,
}

impl Consumer {
    pub(super) fn new(consumer: crate::Consumer, runtime: Runtime) -> Self {
        let handle = consumer.handle();
        Consumer { consumer: Some(consumer), handle, runtime }
    }

    /// The next record; `None` after [`stop`](ConsumerHandle::stop). Waits as long as there is
    /// none.
    ///
    /// # Errors
    /// [`ConsumeError`]; unless it [is fatal](ConsumeError::is_fatal), calling again goes on.
    pub fn recv(&mut self) -> Result<Option<ConsumerRecord>, ConsumeError> {
        self.call(async |consumer| consumer.recv().await)
    }

    /// As [`recv`](Self::recv), but also returns `None` if no record arrives within `timeout`.
    ///
    /// # Errors
    /// As [`recv`](Self::recv).
    pub fn recv_timeout(
        &mut self,
        timeout: Duration,
    ) -> Result<Option<ConsumerRecord>, ConsumeError> {
        self.call(async |consumer| {
            tokio::time::timeout(timeout, consumer.recv()).await.unwrap_or(Ok(None))
        })
    }

    /// Marks a record as processed, in any order. See [`crate::Consumer::mark`].
    pub fn mark(&self, record: &ConsumerRecord) {
        self.handle.mark(record);
    }

    /// Commits now. See [`crate::Consumer::commit`].
    ///
    /// # Errors
    /// [`CommitError`] if nothing was committed. The report contains errors of single partitions.
    pub fn commit(&self) -> Result<CommitReport, CommitError> {
        self.runtime.block_on(self.handle.commit())
    }

    /// Returns a handle that can stop this consumer and mark its records from any thread.
    pub fn handle(&self) -> ConsumerHandle {
        self.handle.clone()
    }

    /// Commits according to the policy, leaves the group, and stops.
    ///
    /// # Errors
    /// [`CommitError`] if the last commit failed. Records since the previous commit will be
    /// delivered again.
    pub fn close(mut self) -> Result<(), CommitError> {
        match self.consumer.take() {
            Some(consumer) => self.runtime.block_on(consumer.close()),
            None => Ok(()),
        }
    }

    /// Runs any call of [`crate::Consumer`], and returns its result.
    ///
    /// ```no_run
    /// # let client = varve_client::blocking::Client::connect("localhost:9092")?;
    /// # let mut consumer = client.consumer("billing", |consumer| consumer.subscribe(["orders"]))?;
    /// let lag = consumer.call(async |consumer| consumer.lag());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn call<T>(&mut self, call: impl AsyncFnOnce(&mut crate::Consumer) -> T) -> T {
        let consumer = self.consumer.as_mut().expect("only close and drop take the consumer");
        self.runtime.block_on(call(consumer))
    }
}

/// As [`recv`](Consumer::recv), again and again. Ends after [`stop`](ConsumerHandle::stop), and
/// after an error that [is fatal](ConsumeError::is_fatal). A loop can mark its records with a
/// [`handle`](Consumer::handle).
impl Iterator for Consumer {
    type Item = Result<ConsumerRecord, ConsumeError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.call(async |consumer| {
            std::future::poll_fn(|context| Pin::new(&mut *consumer).poll_next(context)).await
        })
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        let Some(consumer) = self.consumer.take() else { return };
        // The consumer logs the error.
        if Runtime::is_async_context() {
            // Blocking would panic here, which aborts the process if it is unwinding already.
            self.runtime.complete_in_background(consumer.close());
        } else {
            let _ = self.runtime.block_on(consumer.close());
        }
    }
}
