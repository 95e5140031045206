//! Records that mark the ends of the partitions that transactions write to. A consumer with
//! `read_committed` receives such a record only after all earlier transactions have ended, also
//! those that their clients have given up.

use std::time::{Duration, Instant};

use varve_client::Client;

use super::context::{CRATE, ClientContext, RETRY_BACKOFF};
use super::process_history::ProcessHistory;
use crate::checker::PartitionName;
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
) -> Result<Vec<(PartitionName, i64)>, String> {
    block_on(async { write(&context.connect().await?, context, now() + limit).await })
}

/// Writes a record to each partition of the transactional topic. Returns the offsets after them.
///
/// # Errors
/// The last error, if a record is not acknowledged before `until`.
pub(super) async fn write(
    client: &Client,
    context: &ClientContext,
    until: Instant,
) -> Result<Vec<(PartitionName, i64)>, String> {
    let Some(topic) = &context.transactional_topic else { return Ok(Vec::new()) };
    let builder = client.producer().linger(Duration::ZERO).request_timeout(Duration::from_secs(5));
    let producer = builder.delivery_timeout(Duration::from_secs(15)).build().await;
    let producer = producer.map_err(|error| error.to_string())?;
    let history = ProcessHistory::open(&context.recorder, CRATE);
    let mut ends = Vec::new();
    for at in topic.partitions() {
        let end = loop {
            let (value, record) = history.send_record(&at, 0);
            let result = producer.send(record).await;
            history.result(value, result.as_ref());
            match result {
                Ok(written) if written.offset >= 0 => break written.offset + 1,
                // The response to a repeated request may have no offset. The next record has one.
                Ok(_) => {}
                Err(error) if error.is_fatal() || now() > until => return Err(error.to_string()),
                Err(_) => tokio::time::sleep(RETRY_BACKOFF).await,
            }
        };
        ends.push((at, end));
    }
    // Everything is acknowledged.
    let _ = producer.close().await;
    Ok(ends)
}
