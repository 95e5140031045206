//! Readers of the client crate that assign partitions to themselves. One follows the logs during
//! the whole run. Another one reads everything from start to end after the faults are repaired.
//! They receive committed records only.

use std::collections::BTreeMap;
use std::time::Duration;

use varve_client::{
    Client, ConsumeError, Consumer, ConsumerRecord, IsolationLevel, OffsetReset, OffsetSpec,
    TopicPartition,
};

use crate::bed::clients::context::{CRATE, ClientContext, ClientControl, RETRY_PAUSE, connect};
use crate::bed::clients::end_records;
use crate::bed::payload;
use crate::checker::{At, Event, Found};
use crate::clock::{monotonic_ns, now};
use crate::runtime::block_on;

/// The maximum number of records in one poll.
const BATCH_MAX: usize = 500;
/// How long a poll waits for the first record.
const POLL_WAIT: Duration = Duration::from_millis(100);
/// How long one request for the end offsets may take.
const ENDS_LIMIT: Duration = Duration::from_secs(5);

/// Reads all partitions until the run ends.
pub(super) async fn work(client_context: &ClientContext, control: &ClientControl) {
    let Some(client) = connect(client_context, control).await else { return };
    let consumer = assign(&client, &client_context.places(), || control.is_over()).await;
    let Some(mut consumer) = consumer else { return };
    let process = open(client_context);
    while !control.is_over() {
        // A failed poll is repeated.
        let _ = poll(process, &mut consumer, client_context, || {}).await;
    }
    client_context.recorder.note(process, Event::Retired);
}

/// Reads every partition from its start to the end offset that its leader reports, and records that
/// in the history. Returns the end offsets.
///
/// # Errors
/// What could not be read within `limit`.
pub fn read_everything(
    client_context: &ClientContext,
    limit: Duration,
) -> Result<Vec<(At, i64)>, String> {
    block_on(async {
        let until = now() + limit;
        let client =
            Client::connect(&client_context.bootstrap).await.map_err(|error| error.to_string())?;
        let mut ends = loop {
            match ends(&client, client_context).await {
                Ok(ends) => break ends,
                Err(error) if now() > until => return Err(error),
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        };
        ends.extend(end_records::write(&client, client_context, until).await?);
        let consumer = assign(&client, &client_context.places(), || now() > until).await;
        let mut consumer = consumer.ok_or("no consumer can be made")?;
        let process = open(client_context);
        let mut read: BTreeMap<At, i64> = BTreeMap::new();
        let mut trouble = String::new();
        while ends.iter().any(|(at, end)| read.get(at).copied().unwrap_or(0) < *end) {
            if now() > until {
                return Err(format!("read up to {read:?}, the ends are {ends:?}: {trouble}"));
            }
            match poll(process, &mut consumer, client_context, || {}).await {
                Ok(reached) => read.extend(reached),
                Err(error) => trouble = error.to_string(),
            }
        }
        client_context.recorder.note(process, Event::Drained { ends: ends.clone() });
        client_context.recorder.note(process, Event::Retired);
        Ok(ends)
    })
}

/// The end offsets of the topic without transactions, as the leaders of its partitions report them.
async fn ends(client: &Client, client_context: &ClientContext) -> Result<Vec<(At, i64)>, String> {
    let places = client_context.places_of(&client_context.topic);
    let asked: Vec<_> = places.iter().map(|at| (partition(at), OffsetSpec::Latest)).collect();
    let admin = client.admin();
    let reported = admin.list_offsets(&asked, IsolationLevel::ReadUncommitted);
    let reported =
        tokio::time::timeout(ENDS_LIMIT, reported).await.map_err(|error| error.to_string())?;
    let mut ends = Vec::new();
    for (at, result) in reported.map_err(|error| error.to_string())? {
        let end = result.map_err(|error| error.to_string())?.offset;
        ends.push((At::new(&*at.topic, at.partition), end));
    }
    if ends.len() < places.len() {
        return Err("not all partitions answered".to_owned());
    }
    Ok(ends)
}

/// Builds a consumer that reads these partitions from their starts. Retries until `is_over`.
pub(super) async fn assign(
    client: &Client,
    places: &[At],
    is_over: impl Fn() -> bool,
) -> Option<Consumer> {
    while !is_over() {
        let built = client
            .consumer("")
            .assign(places.iter().map(partition))
            .auto_offset_reset(OffsetReset::Earliest)
            .isolation_level(IsolationLevel::ReadCommitted)
            .fetch_max_wait(POLL_WAIT)
            .build()
            .await;
        match built {
            Ok(consumer) => return Some(consumer),
            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
    None
}

fn open(client_context: &ClientContext) -> u32 {
    let process = client_context.recorder.open(CRATE);
    client_context
        .recorder
        .note(process, Event::AssignFromStart { partitions: client_context.places() });
    process
}

/// Polls once and records the result. Calls `first` before that, so that the caller can record
/// earlier events. Returns the next offset to read for each partition.
pub(super) async fn poll(
    process: u32,
    consumer: &mut Consumer,
    client_context: &ClientContext,
    first: impl FnOnce(),
) -> Result<BTreeMap<At, i64>, ConsumeError> {
    let since_ns = monotonic_ns();
    let received = consumer.recv_batch(BATCH_MAX, POLL_WAIT).await;
    first();
    match received {
        Ok(records) => {
            Ok(record_poll(process, since_ns, &records.unwrap_or_default(), client_context))
        }
        Err(error) => {
            if let ConsumeError::Corrupt { context, .. } = &error {
                let at = context.topic.as_ref().zip(context.partition);
                let at = at.map(|(topic, partition)| At::new(topic.to_string(), partition));
                client_context
                    .recorder
                    .note(process, Event::Corrupt { at, error: error.to_string() });
            }
            Err(error)
        }
    }
}

/// Records the result of a poll. Returns the next offset to read for each partition.
pub(super) fn record_poll(
    process: u32,
    since_ns: u64,
    records: &[ConsumerRecord],
    client_context: &ClientContext,
) -> BTreeMap<At, i64> {
    let mut found: Vec<Found> = Vec::new();
    let mut reached = BTreeMap::new();
    for record in records {
        let at = At::new(&*record.topic, record.partition);
        let seen = (record.offset, payload::read(record.value.as_deref().unwrap_or_default(), &at));
        match found.iter_mut().find(|found| found.at == at) {
            Some(found) => found.records.push(seen),
            None => found.push(Found { at: at.clone(), records: vec![seen] }),
        }
        reached.insert(at, record.offset + 1);
    }
    if !found.is_empty() {
        client_context.recorder.note(process, Event::Poll { since_ns, found });
    }
    reached
}

pub(super) fn partition(at: &At) -> TopicPartition {
    TopicPartition::new(at.topic.as_str(), at.partition)
}
