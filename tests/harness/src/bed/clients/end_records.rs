//! Records that mark the ends of the partitions that transactions write to. A consumer with
//! `read_committed` receives such a record only after all earlier transactions have ended, also
//! those that their clients have given up.

use std::time::{Duration, Instant};

use varve_client::{Client, ProducerRecord};

use crate::bed::clients::context::{CRATE, ClientContext, RETRY_PAUSE};
use crate::bed::clients::producer::refused;
use crate::bed::payload;
use crate::checker::{At, Event, value};
use crate::clock::now;
use crate::runtime::block_on;

/// Connects to the cluster, and writes a record to each partition of the transactional topic.
/// Returns the offsets after them.
///
/// # Errors
/// If the records are not acknowledged within `limit`.
pub fn write_end_records(
    context: &ClientContext,
    limit: Duration,
) -> Result<Vec<(At, i64)>, String> {
    block_on(async {
        let client =
            Client::connect(&context.bootstrap).await.map_err(|error| error.to_string())?;
        write(&client, context, now() + limit).await
    })
}

/// Writes a record to each partition of the transactional topic. Returns the offsets after them.
///
/// # Errors
/// The last error, if a record is not acknowledged before `until`.
pub(super) async fn write(
    client: &Client,
    context: &ClientContext,
    until: Instant,
) -> Result<Vec<(At, i64)>, String> {
    let builder = client.producer().linger(Duration::ZERO).request_timeout(Duration::from_secs(5));
    let producer = builder.delivery_timeout(Duration::from_secs(15)).build().await;
    let producer = producer.map_err(|error| error.to_string())?;
    let process = context.recorder.open(CRATE);
    let mut ends = Vec::new();
    let mut count = 0;
    for at in context.places_of(&context.transactional_topic) {
        let end = loop {
            let value = value(process, count);
            count += 1;
            context.recorder.note(process, Event::Send { at: at.clone(), value });
            let payload = payload::write(value, &at, 0);
            let record = ProducerRecord::new(at.topic.clone(), payload).partition(at.partition);
            match producer.send(record).await {
                Ok(written) => {
                    // The response to a repeated request may have no offset. Then the next record
                    // has one.
                    let offset = (written.offset >= 0).then_some(written.offset);
                    context.recorder.note(process, Event::Acked { value, offset });
                    if let Some(offset) = offset {
                        break offset + 1;
                    }
                }
                Err(error) => {
                    context.recorder.note(process, refused(value, &error));
                    if error.is_fatal() || now() > until {
                        return Err(error.to_string());
                    }
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        };
        ends.push((at, end));
    }
    context.recorder.note(process, Event::Retired);
    // Everything is acknowledged.
    let _ = producer.close().await;
    Ok(ends)
}
