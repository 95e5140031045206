//! Reads all that a new mirror needs of a topic, and tries each request that it will send.

use std::collections::BTreeMap;
use std::time::Duration;

use varve_client::{IsolationLevel, OffsetSpec, TopicPartition};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::alter_mirrors::MirrorStart;
use varve_protocol::messages::manage_mirrors::{FROM_END, FROM_START};
use varve_protocol::records::{BatchError, Batches, RecordBatch};
use varve_protocol::vocabulary::{Offset, PartitionIndex, TopicId};
use varve_runtime::clock;

use crate::batches::OFFSET_MAX;
use crate::partition::Leader;
use crate::settings::{UNCLEAN_ELECTIONS, choose_settings};
use crate::source::{Failure, FetchLimits, Link, Located, Position, Source, checked};

/// Kafka's default for `transaction.max.timeout.ms`.
const TRANSACTION_MS_MAX: i64 = 900_000;

/// A topic that can be mirrored.
#[derive(Clone, Debug)]
pub struct Inspection {
    pub topic_id: TopicId,
    pub settings: BTreeMap<String, String>,
    pub partitions: Vec<MirrorStart>,
    pub warnings: Vec<Risk>,
}

/// What would go wrong.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Risk {
    #[error("the source has no topic with this name")]
    Missing,
    #[error("the topic is internal to the source")]
    Internal,
    #[error(
        "the first records of partition {0} have message format 0 or 1; begin after them with --from, or use MirrorMaker"
    )]
    OldFormat(PartitionIndex),
    #[error(transparent)]
    Source(#[from] Failure),
    #[error(
        "the source has no topic IDs, so only epochs and records show a recreated topic; do not recreate it"
    )]
    NoTopicId,
    #[error(
        "the source has unclean.leader.election.enable, so it can lose copied records; the mirror halts then"
    )]
    UncleanElections,
    #[error(
        "the source allows batches of {0} bytes, and a broker fetches less; raise limits.request_bytes_max"
    )]
    LargeBatches(usize),
    #[error(
        "partition {0} has an open transaction at offset {1} with old records; if it hangs, abort it at the source, because it stops the offsets of groups and a promotion"
    )]
    OldTransaction(PartitionIndex, Offset),
}

/// Inspects a topic. `links` has each broker of `located`. `from_ms` is a time, [`FROM_START`] or [`FROM_END`].
///
/// # Errors
/// The first [`Risk`] that rules a mirror out.
pub async fn inspect(
    source: &Source,
    located: &Located,
    links: &BTreeMap<i32, Link>,
    name: &str,
    from_ms: i64,
    response_bytes_max: usize,
) -> Result<Inspection, Risk> {
    let topic = match located.topic(name) {
        Err(Failure::Rejected(ErrorCode::UnknownTopicOrPartition)) => return Err(Risk::Missing),
        found => found?,
    };
    if topic.is_internal {
        return Err(Risk::Internal);
    }
    let effective = source.settings(name).await?;
    let count = topic.leaders.len();
    // The end comes first. Otherwise records that arrive between the requests would be skipped.
    let ends = offsets(source, name, count, OffsetSpec::Latest).await?;
    let found = match from_ms {
        FROM_START => offsets(source, name, count, OffsetSpec::Earliest).await?,
        FROM_END => ends.clone(),
        time => offsets(source, name, count, OffsetSpec::Timestamp(time)).await?,
    };
    let start = |((leader, found), end): ((&Leader, &Offset), &Offset)| MirrorStart {
        current_epoch: leader.epoch,
        offset: if found.0 < 0 { *end } else { *found },
    };
    let partitions: Vec<_> = topic.leaders.iter().zip(&found).zip(&ends).map(start).collect();
    if partitions.is_empty()
        || partitions.iter().any(|start| !(Offset(0)..OFFSET_MAX).contains(&start.offset))
    {
        return Err(Failure::Incomplete.into());
    }
    // The first partition with records stands for all. Another one would halt with the same reason.
    let index = (0..count).find(|index| partitions[*index].offset < ends[*index]).unwrap_or(0);
    let partition = PartitionIndex(i32::try_from(index).expect("a response has fewer partitions"));
    let leader = topic.leaders[index];
    let link = links.get(&leader.broker).ok_or(Failure::Rejected(ErrorCode::LeaderNotAvailable))?;
    try_reading(
        link,
        Position { topic: name, partition, leader, offset: partitions[index].offset },
    )
    .await?;

    let value = |name: &str| effective.get(name).map(String::as_str);
    let batch_bytes_max = value("max.message.bytes").and_then(|text| text.parse().ok());
    let warnings = [
        find_old_transaction(source, links, name, &topic.leaders, &ends).await?,
        (topic.id == TopicId::ZERO).then_some(Risk::NoTopicId),
        (value(UNCLEAN_ELECTIONS) == Some("true")).then_some(Risk::UncleanElections),
        batch_bytes_max.filter(|bytes| *bytes >= response_bytes_max).map(Risk::LargeBatches),
    ];
    let warnings = warnings.into_iter().flatten().collect();
    Ok(Inspection {
        topic_id: topic.id,
        settings: choose_settings(&effective),
        partitions,
        warnings,
    })
}

async fn offsets(
    source: &Source,
    topic: &str,
    count: usize,
    spec: OffsetSpec,
) -> Result<Vec<Offset>, Failure> {
    let wanted: Vec<_> =
        (0..).take(count).map(|index| (TopicPartition::new(topic, index), spec)).collect();
    let listed =
        source.client().admin().list_offsets(&wanted, IsolationLevel::ReadUncommitted).await?;
    listed.into_iter().map(|(_, result)| Ok(Offset(result?.offset))).collect()
}

/// Looks at the transaction that has kept the most offsets open.
async fn find_old_transaction(
    source: &Source,
    links: &BTreeMap<i32, Link>,
    topic: &str,
    leaders: &[Leader],
    ends: &[Offset],
) -> Result<Option<Risk>, Risk> {
    let wanted: Vec<_> = (0..)
        .take(ends.len())
        .map(|index| (TopicPartition::new(topic, index), OffsetSpec::Latest))
        .collect();
    let listed = source.client().admin().list_offsets(&wanted, IsolationLevel::ReadCommitted).await;
    let open = listed.map_err(Failure::from)?.into_iter().zip(leaders).zip(ends).filter_map(
        |(((at, stable), leader), end)| {
            let offset = Offset(stable.ok()?.offset);
            let position = Position {
                topic,
                partition: PartitionIndex(at.partition),
                leader: *leader,
                offset,
            };
            (offset < *end).then(|| (end.0.saturating_sub(offset.0), position))
        },
    );
    let Some((_, position)) = open.max_by_key(|(count, _)| *count) else { return Ok(None) };
    let Some(link) = links.get(&position.leader.broker) else { return Ok(None) };
    let batch = first_batch(link, position).await.ok().flatten();
    let age_ms = batch.map(|batch| clock::wall().0.saturating_sub(batch.header().max_timestamp.0));
    Ok((age_ms > Some(TRANSACTION_MS_MAX))
        .then_some(Risk::OldTransaction(position.partition, position.offset)))
}

async fn try_reading(link: &Link, position: Position<'_>) -> Result<(), Risk> {
    first_batch(link, position).await?;
    link.epoch_ends(&[(position, position.leader.epoch)]).await?.remove(0)?;
    Ok(())
}

async fn first_batch(link: &Link, position: Position<'_>) -> Result<Option<RecordBatch>, Risk> {
    let limits = FetchLimits {
        wait: Duration::ZERO,
        bytes_max: 1,
        partition_bytes_max: 1,
        is_read_committed: false,
    };
    let data = link.fetch(&[position], limits).await?.remove(0)?;
    let records = checked(data.error_code, data.records)?.to_bytes();
    let first = Batches::new(records.expect("a received record set is in memory")).next();
    if let Some(Err(BatchError::OldMagic { .. })) = first {
        return Err(Risk::OldFormat(position.partition));
    }
    Ok(first.and_then(Result::ok))
}
