//! Idempotent producers of the client crate. Each sends records at a fixed rate, without waiting
//! for earlier ones, and records every result when it arrives.

use std::time::Duration;

use tokio::sync::mpsc;
use varve_client::{Compression, Delivery, ProduceError, Producer, ProducerBuilder};

use super::context::{CRATE, ClientContext, ClientControl, RETRY_BACKOFF, connect};
use super::process_history::ProcessHistory;
use crate::checker::Event;
use crate::clock::now;

/// A producer makes up for the turns that it missed in this time, because timers are not exact.
const CATCH_UP_MAX: Duration = Duration::from_millis(10);
/// The maximum number of records without a result. The producer waits when it reaches this number.
const WAITING_MAX: usize = 4_096;
/// The padding of the occasional large record.
const LARGE_BYTES: usize = 20_000;

/// How a producer sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProducerStyle {
    /// Sends every record at once, and waits for its result without a limit.
    Steady,
    /// Sends compressed batches, some of them large.
    Batched,
    /// Sends batches with this codec in quick succession, some of them with very large records.
    Bulk(Compression),
    /// Gives up a record after three seconds. This tests what the client reports about records that
    /// may have been written.
    Impatient,
}

impl ProducerStyle {
    fn set(self, builder: ProducerBuilder) -> ProducerBuilder {
        match self {
            Self::Steady => builder.linger(Duration::ZERO),
            Self::Batched => {
                builder.linger(Duration::from_millis(20)).compression(Compression::Lz4)
            }
            Self::Bulk(codec) => builder.linger(Duration::from_millis(2)).compression(codec),
            Self::Impatient => builder
                .linger(Duration::from_millis(1))
                .request_timeout(Duration::from_secs(1))
                .delivery_timeout(Duration::from_secs(3))
                .max_block(Duration::from_secs(3)),
        }
    }

    const fn padding(self, count: u64) -> usize {
        match self {
            Self::Batched if count % 50 == 49 => LARGE_BYTES,
            Self::Bulk(_) if count % 200 == 199 => 3 * LARGE_BYTES,
            _ => 20 + (count % 1_000) as usize,
        }
    }
}

/// Produces until the run ends. After a fatal error, a new producer replaces the failed one.
pub(super) async fn work(
    style: ProducerStyle,
    rate: u64,
    context: &ClientContext,
    control: &ClientControl,
) {
    let Some(client) = connect(context, control).await else { return };
    while !control.is_over() {
        let Ok(producer) = style.set(client.producer()).build().await else {
            tokio::time::sleep(RETRY_BACKOFF).await;
            continue;
        };
        let history = ProcessHistory::open(&context.recorder, CRATE);
        let (sender, deliveries) = mpsc::channel(WAITING_MAX);
        let sending = Sending { style, rate, producer: &producer, history: &history };
        tokio::join!(sending.run(sender, context, control), record_results(deliveries, &history));
        // There are no results left to wait for.
        let _ = tokio::time::timeout(Duration::from_secs(1), producer.close()).await;
    }
}

struct Sending<'a> {
    style: ProducerStyle,
    rate: u64,
    producer: &'a Producer,
    history: &'a ProcessHistory,
}

impl Sending<'_> {
    /// Sends records until the run ends or the producer fails.
    async fn run(
        self,
        deliveries: mpsc::Sender<(u64, Delivery)>,
        context: &ClientContext,
        control: &ClientControl,
    ) {
        let Self { style, rate, producer, history } = self;
        let turn = Duration::from_micros(1_000_000 / rate);
        let mut due = now();
        while !control.is_over() && !deliveries.is_closed() {
            due = (due + turn).max(now() - CATCH_UP_MAX);
            tokio::time::sleep_until(due.into()).await;
            if !control.is_open() {
                continue;
            }
            let at = history.next_partition(&context.topic);
            let (value, record) = history.send_record(&at, style.padding(history.sent()));
            match producer.enqueue(record).await {
                // The receiver still gets what was sent before it was closed.
                Ok(delivery) => {
                    if deliveries.send((value, delivery)).await.is_err() {
                        let error = "its producer was given up".to_owned();
                        history.note(Event::Unknown { value, error });
                    }
                }
                Err(error) => {
                    history.result(value, Err(&error));
                    if error.is_fatal() {
                        break;
                    }
                }
            }
        }
    }
}

async fn record_results(mut deliveries: mpsc::Receiver<(u64, Delivery)>, history: &ProcessHistory) {
    while let Some((value, delivery)) = deliveries.recv().await {
        let result = delivery.await;
        history.result(value, result.as_ref());
        if result.as_ref().is_err_and(ProduceError::is_fatal) {
            // All other outstanding records fail as well. Then the next producer starts.
            deliveries.close();
        }
    }
}
