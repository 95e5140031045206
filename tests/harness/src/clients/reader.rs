//! Readers of the client crate that assign partitions to themselves. One follows the logs during
//! the whole run. Another one reads everything from start to end after the faults are repaired.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use varve_client::{
    Client, ConsumeError, Consumer, IsolationLevel, OffsetReset, OffsetSpec, TopicPartition,
};

use super::context::{CRATE, ClientContext, ClientControl, RETRY_BACKOFF, connect};
use super::process_history::ProcessHistory;
use super::{end_records, payload};
use crate::checker::{Event, PartitionName};
use crate::clock::{monotonic_ns, now};
use crate::runtime::block_on;

/// The maximum number of records in one poll.
const BATCH_MAX: usize = 500;
/// How long a poll waits for the first record.
const POLL_WAIT: Duration = Duration::from_millis(100);
/// How long one request for the end offsets may take.
const ENDS_LIMIT: Duration = Duration::from_secs(5);

/// Reads all partitions until the run ends. A failed poll is repeated if `may_fail`, and a panic
/// otherwise.
pub(super) async fn work(may_fail: bool, context: &ClientContext, control: &ClientControl) {
    let Some(client) = connect(context, control).await else { return };
    let consumer = assign(&client, &context.partitions(), context, || control.is_over()).await;
    let Some(mut consumer) = consumer else { return };
    let history = open(context);
    while !control.is_over() {
        if let Err(error) = poll(&history, &mut consumer, || {}).await {
            assert!(may_fail, "the reader failed: {error}");
        }
    }
}

/// Reads every partition from its start to the end offset that its leader reports, and records that
/// in the history. Returns the end offsets.
///
/// # Errors
/// What could not be read within `limit`.
pub fn read_everything(
    context: &ClientContext,
    limit: Duration,
) -> Result<Vec<(PartitionName, i64)>, String> {
    block_on(async {
        let until = now() + limit;
        let client = context.connect().await?;
        let mut ends = loop {
            match ends(&client, context).await {
                Ok(ends) => break ends,
                Err(error) if now() > until => return Err(error),
                Err(_) => tokio::time::sleep(RETRY_BACKOFF).await,
            }
        };
        ends.extend(end_records::write(&client, context, until).await?);
        let consumer = assign(&client, &context.partitions(), context, || now() > until).await;
        let mut consumer = consumer.ok_or("no consumer can be made")?;
        let history = open(context);
        let mut read: BTreeMap<PartitionName, i64> = BTreeMap::new();
        let mut last_error = String::new();
        while ends.iter().any(|(at, end)| read.get(at).copied().unwrap_or(0) < *end) {
            if now() > until {
                return Err(format!("read up to {read:?}, the ends are {ends:?}: {last_error}"));
            }
            match poll(&history, &mut consumer, || {}).await {
                Ok(reached) => read.extend(reached),
                Err(error) => last_error = error.to_string(),
            }
        }
        history.note(Event::Drained { ends: ends.clone() });
        Ok(ends)
    })
}

/// Reads partitions with `read_uncommitted` up to these end offsets, and returns their values. The
/// history does not record this, because the values include those of aborted transactions.
///
/// # Errors
/// If a record is corrupt, or the partitions cannot be read within `limit`.
pub fn read_uncommitted(
    context: &ClientContext,
    ends: &[(PartitionName, i64)],
    limit: Duration,
) -> Result<BTreeSet<u64>, String> {
    block_on(async {
        let until = now() + limit;
        let client = context.connect().await?;
        let consumer = client.consumer("").assign(ends.iter().map(|(at, _)| partition(at)));
        let consumer = consumer.auto_offset_reset(OffsetReset::Earliest);
        let consumer = consumer.isolation_level(IsolationLevel::ReadUncommitted).build().await;
        let mut consumer = consumer.map_err(|error| error.to_string())?;
        let (mut values, mut read) = (BTreeSet::new(), BTreeMap::new());
        while ends.iter().any(|(at, end)| read.get(at).copied().unwrap_or(0) < *end) {
            if now() > until {
                return Err(format!("read up to {read:?}, the ends are {ends:?}"));
            }
            let records = consumer.recv_batch(BATCH_MAX, POLL_WAIT).await;
            for record in records.map_err(|error| error.to_string())?.unwrap_or_default() {
                let at = PartitionName::new(&*record.topic, record.partition);
                let value = payload::read(record.value.as_deref().unwrap_or_default(), &at);
                values.insert(value.ok_or_else(|| format!("{at}: {} is corrupt", record.offset))?);
                read.insert(at, record.offset + 1);
            }
        }
        Ok(values)
    })
}

/// The end offsets of the topic without transactions, as the leaders of its partitions report them.
async fn ends(
    client: &Client,
    context: &ClientContext,
) -> Result<Vec<(PartitionName, i64)>, String> {
    let partitions = context.topic.partitions();
    let asked: Vec<_> = partitions.iter().map(|at| (partition(at), OffsetSpec::Latest)).collect();
    let admin = client.admin();
    let reported = admin.list_offsets(&asked, IsolationLevel::ReadUncommitted);
    let reported =
        tokio::time::timeout(ENDS_LIMIT, reported).await.map_err(|error| error.to_string())?;
    let mut ends = Vec::new();
    for (at, result) in reported.map_err(|error| error.to_string())? {
        let end = result.map_err(|error| error.to_string())?.offset;
        ends.push((PartitionName::new(&*at.topic, at.partition), end));
    }
    if ends.len() < partitions.len() {
        return Err("some partitions are missing in the response".to_owned());
    }
    Ok(ends)
}

/// Builds a consumer that reads these partitions from their starts. Retries until `is_over`.
pub(super) async fn assign(
    client: &Client,
    partitions: &[PartitionName],
    context: &ClientContext,
    is_over: impl Fn() -> bool,
) -> Option<Consumer> {
    while !is_over() {
        let built = client
            .consumer("")
            .assign(partitions.iter().map(partition))
            .auto_offset_reset(OffsetReset::Earliest)
            .isolation_level(isolation_level(context))
            .fetch_max_wait(POLL_WAIT)
            .build()
            .await;
        match built {
            Ok(consumer) => return Some(consumer),
            Err(_) => tokio::time::sleep(RETRY_BACKOFF).await,
        }
    }
    None
}

pub(super) const fn isolation_level(context: &ClientContext) -> IsolationLevel {
    match context.transactional_topic {
        Some(_) => IsolationLevel::ReadCommitted,
        None => IsolationLevel::ReadUncommitted,
    }
}

fn open(context: &ClientContext) -> ProcessHistory {
    let history = ProcessHistory::open(&context.recorder, CRATE);
    history.note(Event::AssignFromStart { partitions: context.partitions() });
    history
}

/// Polls once and records the result. Calls `first` before that, so that the caller can record
/// earlier events. Returns the next offset to read for each partition.
pub(super) async fn poll(
    history: &ProcessHistory,
    consumer: &mut Consumer,
    first: impl FnOnce(),
) -> Result<BTreeMap<PartitionName, i64>, ConsumeError> {
    let since_ns = monotonic_ns();
    let received = consumer.recv_batch(BATCH_MAX, POLL_WAIT).await;
    first();
    if let Err(
        error @ (ConsumeError::Corrupt { context, .. } | ConsumeError::OldFormat { context, .. }),
    ) = &received
    {
        let at = context.topic.as_ref().zip(context.partition);
        let at = at.map(|(topic, partition)| PartitionName::new(topic.to_string(), partition));
        history.note(Event::Corrupt { at, error: error.to_string() });
    }
    Ok(history.poll(since_ns, &received?.unwrap_or_default()))
}

pub(super) fn partition(at: &PartitionName) -> TopicPartition {
    TopicPartition::new(at.topic.as_str(), at.partition)
}
