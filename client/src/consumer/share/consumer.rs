//! The public side of a share consumer.

use super::membership;
use super::record::ShareRecord;
use super::shared::Shared;
use crate::clock;
use crate::error::ConsumeError;
use crate::spawn::spawn;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::fmt::Display;
use std::sync::Arc;
use tokio::task::JoinHandle;

/// A member of a share group: a queue with an acknowledgement for each record.
///
/// Any number of members can read one partition. Records are processed at least once, in no
/// particular order.
///
/// ```no_run
/// # async fn send_mail(_: &varve_client::ConsumerRecord) -> std::io::Result<()> { Ok(()) }
/// # async fn example(client: varve_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let queue = client.share_consumer("mailers").subscribe(["emails"]).build().await?;
/// queue.run(64, async |record| send_mail(&record).await).await?;
/// # Ok(()) }
/// ```
///
/// Dropping it closes it in the background.
#[derive(Debug)]
pub struct ShareConsumer {
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

impl ShareConsumer {
    pub(super) fn start(shared: Shared) -> Self {
        let shared = Arc::new(shared);
        Self { task: spawn(membership::run(Arc::clone(&shared))), shared }
    }

    /// Returns the next record, or `None` after [`Self::stop`]. Cancel-safe. Several tasks may call it.
    ///
    /// # Errors
    /// An error that no retry can solve, such as a missing right. Later calls return it again.
    pub async fn recv(&self) -> Result<Option<ShareRecord>, ConsumeError> {
        let shared = &self.shared;
        let next = shared.until(&shared.arrived, |state| match &state.end {
            Some(error) => Some(Err(error.clone())),
            None => state.ledger.next(clock::now()).map(Ok),
        });
        let next = next.await;
        shared.work.notify_waiters();
        match next {
            Ok((record, ticket)) => Ok(Some(ShareRecord::new(record, ticket, Arc::clone(shared)))),
            Err(ConsumeError::Closed) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Runs `handler` for up to `concurrency` records at once, in the calling task. `Ok` accepts a
    /// record, and `Err` releases it for a retry. Returns after [`Self::stop`], once the running
    /// handlers have ended.
    ///
    /// # Errors
    /// As for [`Self::recv`].
    pub async fn run<E: Display>(
        &self,
        concurrency: usize,
        handler: impl AsyncFn(&ShareRecord) -> Result<(), E>,
    ) -> Result<(), ConsumeError> {
        let handle = async |record: ShareRecord| match handler(&record).await {
            Ok(()) => drop(record.accept()),
            Err(error) => {
                let topic = &*record.topic;
                let partition = record.partition;
                let offset = record.offset;
                tracing::warn!(topic, partition, offset, %error, "failed to process record, releasing it");
            }
        };
        let mut running = FuturesUnordered::new();
        let result = loop {
            tokio::select! {
                biased;
                Some(()) = running.next() => {}
                next = self.recv(), if running.len() < concurrency.max(1) => match next {
                    Ok(Some(record)) => running.push(handle(record)),
                    ended => break ended.map(drop),
                },
            }
        };
        running.collect::<()>().await;
        result
    }

    /// Makes [`Self::recv`] and [`Self::run`] return. Records that they have returned can still be
    /// acknowledged.
    pub fn stop(&self) {
        self.shared.fail(ConsumeError::Closed);
    }

    /// Sends the remaining decisions, releases all other records, and leaves the group. Takes at most
    /// five seconds. On varve, prefetched records that [`Self::recv`] has not returned do not count as
    /// delivered.
    pub async fn close(mut self) {
        self.shared.close();
        // The task ends early only with its runtime.
        let _ = (&mut self.task).await;
    }
}

impl Drop for ShareConsumer {
    fn drop(&mut self) {
        self.shared.close();
    }
}
