//! Waiting for an acknowledgement: one shared completion for each batch, and a [`Delivery`] for each record that
//! points into it.

use crate::error::ProduceError;
use crate::record::RecordMetadata;
use parking_lot::Mutex;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use tokio::sync::Notify;

/// Signals between the callers and the sender.
#[derive(Debug, Default)]
pub(super) struct Signal {
    /// Records enqueued and not yet completed.
    pub(super) outstanding: AtomicUsize,
    /// Set when a caller waits for the only outstanding record, or finds the buffer full: more records cannot come, so
    /// lingering would only delay the batches.
    pub(super) is_linger_skipped: AtomicBool,
    /// With a linger of zero, there is nothing to skip: each new batch wakes the sender, and is due at once.
    pub(super) is_linger_zero: bool,
    pub(super) wake: Notify,
}

impl Signal {
    /// Sends the waiting batches without further delay.
    pub(super) fn skip_linger(&self) {
        if !self.is_linger_zero && !self.is_linger_skipped.swap(true, Ordering::AcqRel) {
            self.wake.notify_one();
        }
    }

    fn skip_linger_if_alone(&self) {
        if self.outstanding.load(Ordering::Relaxed) == 1 {
            self.skip_linger();
        }
    }
}

/// The outcome of one batch, for all callers that wait for its records.
#[derive(Debug)]
pub(super) struct Completion {
    topic: Arc<str>,
    partition: i32,
    outcome: OnceLock<Outcome>,
    /// The batch was sent at least once, so it no longer lingers.
    is_sent: AtomicBool,
    /// Used only until the outcome is set.
    wakers: Mutex<Vec<Waker>>,
    signal: Arc<Signal>,
}

/// How a batch ended.
#[derive(Debug)]
pub(super) enum Outcome {
    Acknowledged {
        /// Of its first record; -1 if unknown.
        base_offset: i64,
        /// The broker's timestamp, if the topic uses it.
        append_time_ms: Option<i64>,
    },
    Failed(ProduceError),
    /// Divided: the completion of each part, by the index of its first record.
    Split(Vec<(u32, Arc<Completion>)>),
}

impl Completion {
    pub(super) fn new(topic: Arc<str>, partition: i32, signal: Arc<Signal>) -> Arc<Self> {
        Arc::new(Completion {
            topic,
            partition,
            outcome: OnceLock::new(),
            is_sent: AtomicBool::new(false),
            wakers: Mutex::default(),
            signal,
        })
    }

    /// Sets the outcome, and wakes all tasks that wait for it. Returns `false` if there was one already.
    pub(super) fn complete(&self, outcome: Outcome) -> bool {
        let is_first = self.outcome.set(outcome).is_ok();
        if is_first {
            let wakers = std::mem::take(&mut *self.wakers.lock());
            for waker in wakers {
                waker.wake();
            }
        }
        is_first
    }

    pub(super) fn is_complete(&self) -> bool {
        self.outcome.get().is_some()
    }

    pub(super) fn on_sent(&self) {
        self.is_sent.store(true, Ordering::Relaxed);
    }

    /// `waker_index` is the index of the caller's waker in `wakers`. Before the first call, any value is valid.
    fn poll_outcome(&self, waker_index: &mut u32, context: &mut Context<'_>) -> Poll<&Outcome> {
        if let Some(outcome) = self.outcome.get() {
            return Poll::Ready(outcome);
        }
        {
            let mut wakers = self.wakers.lock();
            // The outcome may have been set since. If it is set later, that wakes the new waker.
            if let Some(outcome) = self.outcome.get() {
                return Poll::Ready(outcome);
            }
            let will_wake = |waker: &Waker| waker.will_wake(context.waker());
            if !wakers.get(*waker_index as usize).is_some_and(will_wake) {
                // One task often waits for all records of a batch.
                if !wakers.last().is_some_and(will_wake) {
                    wakers.push(context.waker().clone());
                }
                // A batch has fewer than 2^31 records. A wrong index costs only another waker.
                *waker_index = (wakers.len() - 1) as u32;
            }
        }
        if !self.is_sent.load(Ordering::Relaxed) {
            self.signal.skip_linger_if_alone();
        }
        Poll::Pending
    }

    /// The result for the record at `index`.
    fn poll_record(
        self: &Arc<Self>,
        index: u32,
        timestamp_ms: i64,
        waker_index: &mut u32,
        context: &mut Context<'_>,
    ) -> Poll<Result<RecordMetadata, ProduceError>> {
        match self.poll_outcome(waker_index, context) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Outcome::Acknowledged { base_offset, append_time_ms }) => {
                let offset = if *base_offset < 0 { -1 } else { base_offset + i64::from(index) };
                Poll::Ready(Ok(RecordMetadata {
                    topic: Arc::clone(&self.topic),
                    partition: self.partition,
                    offset,
                    timestamp_ms: append_time_ms.unwrap_or(timestamp_ms),
                }))
            }
            Poll::Ready(Outcome::Failed(error)) => Poll::Ready(Err(error.clone())),
            Poll::Ready(Outcome::Split(parts)) => {
                let after = parts.partition_point(|(first, _)| *first <= index);
                let (first, part) = &parts[after - 1];
                part.poll_record(index - first, timestamp_ms, waker_index, context)
            }
        }
    }

    /// Waits for the outcome of every record of the batch. Returns the first failure.
    pub(super) async fn wait(self: &Arc<Self>) -> Result<(), ProduceError> {
        let mut open = vec![Arc::clone(self)];
        let mut first_failure = Ok(());
        while let Some(completion) = open.pop() {
            let mut waker_index = 0;
            let outcome = std::future::poll_fn(|context| {
                completion.poll_outcome(&mut waker_index, context).map(|o| match o {
                    Outcome::Acknowledged { .. } => Ok(Vec::new()),
                    Outcome::Failed(error) => Err(error.clone()),
                    Outcome::Split(parts) => {
                        Ok(parts.iter().map(|(_, part)| Arc::clone(part)).collect())
                    }
                })
            });
            match outcome.await {
                Ok(parts) => open.extend(parts),
                Err(error) if first_failure.is_ok() => first_failure = Err(error),
                Err(_) => {}
            }
        }
        first_failure
    }
}

/// The pending acknowledgement of one record. Await it for the record's offset. Dropping it does
/// not cancel the record, but then its failure is not reported.
#[derive(Debug)]
#[must_use = "await the delivery to learn whether the record was written, or drop it explicitly"]
pub struct Delivery {
    completion: Arc<Completion>,
    index: u32,
    /// The index of its waker in the completion.
    waker_index: u32,
    timestamp_ms: i64,
}

impl Delivery {
    pub(super) fn new(completion: Arc<Completion>, index: u32, timestamp_ms: i64) -> Self {
        Delivery { completion, index, waker_index: 0, timestamp_ms }
    }

    /// Whether the outcome is known, so that `await` returns at once.
    pub fn is_complete(&self) -> bool {
        self.completion.is_complete()
    }
}

impl Future for Delivery {
    type Output = Result<RecordMetadata, ProduceError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Delivery { completion, index, waker_index, timestamp_ms } = &mut *self;
        completion.poll_record(*index, *timestamp_ms, waker_index, context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn completion() -> Arc<Completion> {
        Completion::new("t".into(), 3, Arc::default())
    }

    #[tokio::test]
    async fn records_of_a_batch_share_its_outcome() {
        let batch = completion();
        let second = Delivery::new(Arc::clone(&batch), 1, 5);
        let waiting = crate::spawn::spawn(second);
        tokio::task::yield_now().await;
        assert!(batch.complete(Outcome::Acknowledged { base_offset: 40, append_time_ms: None }));
        let written = waiting.await.unwrap().unwrap();
        assert_eq!((written.partition, written.offset, written.timestamp_ms), (3, 41, 5));
        assert!(!batch.complete(Outcome::Split(Vec::new())), "only the first outcome counts");
    }

    #[test]
    fn each_task_that_waits_is_woken_once() {
        struct Count(AtomicUsize);
        impl std::task::Wake for Count {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }
        let batch = completion();
        let mut deliveries = [0, 1, 2].map(|index| Delivery::new(Arc::clone(&batch), index, 0));
        let tasks = [0, 1].map(|_| Arc::new(Count(AtomicUsize::new(0))));
        for _ in 0..3 {
            for (delivery, task) in deliveries.iter_mut().zip([0, 0, 1]) {
                let waker = Waker::from(Arc::clone(&tasks[task]));
                assert!(Pin::new(delivery).poll(&mut Context::from_waker(&waker)).is_pending());
            }
        }
        batch.complete(Outcome::Acknowledged { base_offset: 0, append_time_ms: None });
        assert_eq!(tasks.map(|task| task.0.load(Ordering::Relaxed)), [1, 1]);
    }

    #[tokio::test]
    async fn a_split_batch_leads_to_its_parts() {
        let batch = completion();
        let low = completion();
        let high = completion();
        batch.complete(Outcome::Split(vec![(0, Arc::clone(&low)), (2, Arc::clone(&high))]));
        low.complete(Outcome::Failed(ProduceError::Closed { possibly_written: false }));
        high.complete(Outcome::Acknowledged { base_offset: 7, append_time_ms: Some(9) });
        assert!(Delivery::new(Arc::clone(&batch), 1, 0).await.is_err());
        let written = Delivery::new(Arc::clone(&batch), 3, 0).await.unwrap();
        assert_eq!((written.offset, written.timestamp_ms), (8, 9));
        assert!(batch.wait().await.is_err());
    }

    #[tokio::test]
    async fn waiting_for_the_only_record_skips_the_linger() {
        let signal = Arc::new(Signal::default());
        let batch = Completion::new("t".into(), 0, Arc::clone(&signal));
        let mut delivery = Box::pin(Delivery::new(batch, 0, 0));
        signal.outstanding.store(2, Ordering::Relaxed);
        let polled = std::future::poll_fn(|c| Poll::Ready(delivery.as_mut().poll(c).is_pending()));
        assert!(polled.await);
        assert!(!signal.is_linger_skipped.load(Ordering::Relaxed));
        signal.outstanding.store(1, Ordering::Relaxed);
        let polled = std::future::poll_fn(|c| Poll::Ready(delivery.as_mut().poll(c).is_pending()));
        assert!(polled.await);
        assert!(signal.is_linger_skipped.load(Ordering::Relaxed));
    }

    #[tokio::test]
    async fn waiting_for_a_record_that_was_sent_does_not_wake_the_sender() {
        let signal = Arc::new(Signal::default());
        signal.outstanding.store(1, Ordering::Relaxed);
        let batch = Completion::new("t".into(), 0, Arc::clone(&signal));
        batch.on_sent();
        let delivery = Delivery::new(batch, 0, 0);
        assert!(tokio::time::timeout(std::time::Duration::ZERO, delivery).await.is_err());
        assert!(!signal.is_linger_skipped.load(Ordering::Relaxed));
    }

    #[tokio::test]
    async fn without_a_linger_only_the_record_wakes_the_sender() {
        let signal = Signal { is_linger_zero: true, ..Signal::default() };
        signal.outstanding.store(1, Ordering::Relaxed);
        signal.skip_linger_if_alone();
        assert!(!signal.is_linger_skipped.load(Ordering::Relaxed));
        let woken = tokio::time::timeout(std::time::Duration::ZERO, signal.wake.notified());
        assert!(woken.await.is_err());
    }
}
