//! Idempotent producers of the client crate. Each sends records at a fixed rate, without waiting
//! for earlier ones, and records every result when it arrives.

use std::time::Duration;

use tokio::sync::mpsc;
use varve_client::{Compression, Delivery, ProduceError, ProducerBuilder, ProducerRecord, Topic};

use crate::bed::clients::context::{CRATE, ClientContext, ClientControl, RETRY_PAUSE, connect};
use crate::bed::payload;
use crate::checker::{Event, value};
use crate::clock::now;

/// The maximum number of records without a result. The producer waits when it reaches this number.
const WAITING_MAX: usize = 4_096;
/// The padding of the occasional large record.
const LARGE_BYTES: usize = 20_000;

/// How a producer sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// Sends every record at once, and waits for its result without a limit.
    Steady,
    /// Sends compressed batches, some of them large.
    Batched,
    /// Gives up a record after three seconds. This tests what the client reports about records that
    /// may have been written.
    Impatient,
}

impl Style {
    /// All styles.
    pub const ALL: [Self; 3] = [Self::Steady, Self::Batched, Self::Impatient];

    fn set(self, builder: ProducerBuilder) -> ProducerBuilder {
        match self {
            Self::Steady => builder.linger(Duration::ZERO),
            Self::Batched => {
                builder.linger(Duration::from_millis(20)).compression(Compression::Lz4)
            }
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
            _ => 20 + (count % 1_000) as usize,
        }
    }
}

/// Produces until the run ends. After a fatal error, a new producer replaces the failed one.
pub(super) async fn work(
    style: Style,
    rate: u64,
    context: &ClientContext,
    control: &ClientControl,
) {
    let Some(client) = connect(context, control).await else { return };
    while !control.is_over() {
        let Ok(producer) = style.set(client.producer()).build().await else {
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        };
        let process = context.recorder.open(CRATE);
        let (sender, mut answers) = mpsc::channel::<(u64, Delivery)>(WAITING_MAX);
        let answer = async {
            let mut is_fatal = false;
            while let Some((value, delivery)) = answers.recv().await {
                let result = delivery.await;
                is_fatal |= result.as_ref().is_err_and(ProduceError::is_fatal);
                let event = match result {
                    Ok(written) => Event::Acked {
                        value,
                        offset: (written.offset >= 0).then_some(written.offset),
                    },
                    Err(error) => refused(value, &error),
                };
                context.recorder.note(process, event);
                if is_fatal {
                    // All other outstanding records fail as well. Then the next producer starts.
                    answers.close();
                }
            }
        };
        let send = async {
            let topic = Topic::from(context.topic.clone());
            let turn = Duration::from_micros(1_000_000 / rate);
            let mut due = now();
            let mut count = 0;
            while !control.is_over() && !sender.is_closed() {
                // Missed turns are not made up for.
                due = (due + turn).max(now());
                tokio::time::sleep_until(due.into()).await;
                if !control.is_open() {
                    continue;
                }
                let at = context.place(&context.topic, count);
                let (id, partition) = (value(process, count), at.partition);
                let payload = payload::write(id, &at, style.padding(count));
                count += 1;
                context.recorder.note(process, Event::Send { at, value: id });
                let record = ProducerRecord::new(topic.clone(), payload).partition(partition);
                match producer.enqueue(record).await {
                    // The receiver still gets what was sent before it was closed.
                    Ok(delivery) => {
                        if sender.send((id, delivery)).await.is_err() {
                            let error = "its producer was given up".to_owned();
                            context.recorder.note(process, Event::Unknown { value: id, error });
                        }
                    }
                    Err(error) => {
                        context.recorder.note(process, refused(id, &error));
                        if error.is_fatal() {
                            break;
                        }
                    }
                }
            }
            drop(sender);
        };
        tokio::join!(send, answer);
        context.recorder.note(process, Event::Retired);
        // There are no results left to wait for.
        let _ = tokio::time::timeout(Duration::from_secs(1), producer.close()).await;
    }
}

/// Converts a produce error to an event, which says whether the value may have been written.
pub(super) fn refused(value: u64, error: &ProduceError) -> Event {
    let words = error.to_string();
    match error.possibly_written() {
        true => Event::Unknown { value, error: words },
        false => Event::Failed { value, error: words },
    }
}
