//! Converts positions that users enter to offsets of partitions.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use varve_client::{
    Admin, AdminError, IsolationLevel, OffsetSpec, TopicDescription, TopicPartition,
};
use varve_inspect::timestamp;

use super::clock;
use super::exit::CliError;
use super::offsets::Position;

const LEADER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// The offset or the error of each partition of a topic.
pub(crate) type Listed = BTreeMap<i32, Result<i64, AdminError>>;

/// Requests one kind of offset for some partitions. The offset -1 means that there is none.
pub(crate) async fn listed(
    admin: &Admin,
    topic: &str,
    partitions: &[i32],
    spec: OffsetSpec,
    isolation: IsolationLevel,
) -> Result<Listed, CliError> {
    let asked: Vec<_> =
        partitions.iter().map(|partition| (TopicPartition::new(topic, *partition), spec)).collect();
    let results = admin.list_offsets(&asked, isolation).await?;
    Ok(results
        .into_iter()
        .map(|(at, result)| (at.partition, result.map(|listed| listed.offset)))
        .collect())
}

/// The start and the end of each partition of a topic.
pub(crate) async fn bounds(admin: &Admin, topic: &TopicDescription) -> [Listed; 2] {
    let ask = |spec| available(admin, topic, spec);
    tokio::join!(ask(OffsetSpec::Earliest), ask(OffsetSpec::Latest)).into()
}

/// One kind of offset for each partition of a topic. Descriptions are wanted during outages, so
/// partitions are missing if they have no leader, or if it does not respond soon.
pub(crate) async fn available(admin: &Admin, topic: &TopicDescription, spec: OffsetSpec) -> Listed {
    let mut by_leader: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for (leader, number) in topic
        .partitions
        .iter()
        .filter_map(|partition| Some((partition.leader?, partition.partition)))
    {
        by_leader.entry(leader).or_default().push(number);
    }
    let asked = by_leader.values().map(|numbers| {
        tokio::time::timeout(
            LEADER_TIMEOUT,
            listed(admin, &topic.name, numbers, spec, IsolationLevel::ReadUncommitted),
        )
    });
    join_all(asked).await.into_iter().flatten().flatten().flatten().collect()
}

/// Returns the offset of `position` in each partition.
pub(crate) async fn resolve(
    admin: &Admin,
    topic: &str,
    partitions: &[i32],
    position: &Position,
) -> Result<BTreeMap<i32, i64>, CliError> {
    let ask = async |spec| -> Result<BTreeMap<i32, i64>, CliError> {
        let listed =
            listed(admin, topic, partitions, spec, IsolationLevel::ReadUncommitted).await?;
        listed.into_iter().map(|(partition, offset)| Ok((partition, offset?))).collect()
    };
    match position {
        Position::Start => ask(OffsetSpec::Earliest).await,
        Position::End => ask(OffsetSpec::Latest).await,
        Position::Exact(offset) => {
            Ok(partitions.iter().map(|partition| (*partition, *offset)).collect())
        }
        Position::AfterStart(count) => {
            let ends = ask(OffsetSpec::Latest).await?;
            let starts = ask(OffsetSpec::Earliest).await?;
            Ok(within(&starts, &ends, |start, _| start.saturating_add(*count)))
        }
        Position::BeforeEnd(count) => {
            let ends = ask(OffsetSpec::Latest).await?;
            let starts = ask(OffsetSpec::Earliest).await?;
            Ok(within(&starts, &ends, |_, end| end.saturating_sub(*count)))
        }
        Position::Time(text) => {
            let instant = timestamp::parse(text, clock::unix_ms())
                .ok_or_else(|| CliError::usage(format!("invalid time @{text}")))?;
            let found = ask(OffsetSpec::Timestamp(instant)).await?;
            let ends = ask(OffsetSpec::Latest).await?;
            // If all records are older, the position is the end of the partition.
            let or_end = |(partition, offset): (i32, i64)| {
                let end = ends.get(&partition).copied().unwrap_or(0);
                (partition, if offset < 0 { end } else { offset })
            };
            Ok(found.into_iter().map(or_end).collect())
        }
    }
}

fn within(
    starts: &BTreeMap<i32, i64>,
    ends: &BTreeMap<i32, i64>,
    choose: impl Fn(i64, i64) -> i64,
) -> BTreeMap<i32, i64> {
    starts
        .iter()
        .filter_map(|(partition, start)| {
            let end = *ends.get(partition)?;
            Some((*partition, choose(*start, end).clamp(*start, end.max(*start))))
        })
        .collect()
}

/// Rejects partitions that the topic does not have.
pub(crate) fn check_partitions(
    topic: &str,
    present: &[i32],
    asked: &[i32],
) -> Result<(), CliError> {
    let absent: Vec<String> =
        asked.iter().filter(|number| !present.contains(number)).map(i32::to_string).collect();
    if absent.is_empty() {
        return Ok(());
    }
    let last = present.iter().max().copied().unwrap_or(0);
    Err(CliError::failed(format!("topic {topic} has no partition {}", absent.join(", ")))
        .help(format!("use 0 to {last}")))
}
