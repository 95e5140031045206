//! Offsets of partitions: the first, the last, and those at a timestamp.

use super::call::{check, rejected};
use super::{Admin, PerSubject};
use crate::clock::{self, Instant};
use crate::config::IsolationLevel;
use crate::error::{AdminError, ErrorContext, RequestError};
use crate::net::{MISSING_TOPIC_TIMEOUT, MetadataCache, Target};
use crate::record::TopicPartition;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{
    ListOffsetsRequest, ListOffsetsResponse,
    list_offsets::{ListOffsetsPartition, ListOffsetsTopic},
};

/// Which offset of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum OffsetSpec {
    /// Of the first record that is still there.
    Earliest,
    /// Behind the last record that may be read.
    Latest,
    /// Of the first record at or after this time, in milliseconds since 1970.
    Timestamp(i64),
    /// Of the record with the latest timestamp.
    MaxTimestamp,
    /// Of the first record on the broker's own disks.
    EarliestLocal,
    /// Of the last record that is in tiered storage.
    LatestTiered,
}

impl OffsetSpec {
    /// The `timestamp` field of ListOffsets.
    pub(crate) fn wire(self) -> i64 {
        match self {
            OffsetSpec::Latest => -1,
            OffsetSpec::Earliest => -2,
            OffsetSpec::MaxTimestamp => -3,
            OffsetSpec::EarliestLocal => -4,
            OffsetSpec::LatestTiered => -5,
            OffsetSpec::Timestamp(timestamp_ms) => timestamp_ms,
        }
    }
}

/// An offset, as a partition's leader gave it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListedOffset {
    /// The offset; -1 if no record fits.
    pub offset: i64,
    /// The timestamp of the record there, in milliseconds since 1970; -1 if the request was not for
    /// a timestamp.
    pub timestamp_ms: i64,
    /// The leader epoch under which the record was written; -1 if unknown.
    pub leader_epoch: i32,
}

const WHAT: &str = "listing offsets";

impl Admin {
    /// Returns offsets of partitions, with one request for each leader. A partition that does not
    /// exist fails after a few seconds, because it may be new and not yet known to all brokers.
    ///
    /// # Errors
    /// The call as a whole; each partition's own rejection is in the result.
    pub async fn list_offsets(
        &self,
        partitions: &[(TopicPartition, OffsetSpec)],
        isolation_level: IsolationLevel,
    ) -> Result<PerSubject<TopicPartition, ListedOffset>, AdminError> {
        let cluster = self.client.cluster();
        let config = cluster.config();
        let start = clock::now();
        let deadline = start + config.api_timeout;
        let mut backoff = config.backoff();
        let all: Vec<&(TopicPartition, OffsetSpec)> = partitions.iter().collect();
        let mut results = self.ask_leaders(&all, isolation_level, deadline).await?;
        loop {
            let retry_at = clock::now() + backoff.next(cluster.jitter());
            let can_succeed = |error: &AdminError| {
                error.is_retriable() && retry_at < start + retry_timeout(error, config.api_timeout)
            };
            let again: Vec<usize> = (0..results.len())
                .filter(|index| results[*index].as_ref().is_err_and(can_succeed))
                .collect();
            if again.is_empty() {
                break;
            }
            tokio::time::sleep_until(retry_at).await;
            for index in &again {
                let at = &partitions[*index].0;
                cluster.forget(Target::Leader { topic: &at.topic, partition: at.partition });
            }
            let asked: Vec<&(TopicPartition, OffsetSpec)> =
                again.iter().map(|index| &partitions[*index]).collect();
            // Without metadata, the previous errors stay.
            if let Ok(retried) = self.ask_leaders(&asked, isolation_level, deadline).await {
                for (index, result) in again.into_iter().zip(retried) {
                    results[index] = result;
                }
            }
        }
        Ok(partitions.iter().map(|(at, _)| at.clone()).zip(results).collect())
    }

    /// Sends one request to each leader, to all at the same time. Returns a result for each
    /// partition, in their order.
    async fn ask_leaders(
        &self,
        asked: &[&(TopicPartition, OffsetSpec)],
        isolation_level: IsolationLevel,
        deadline: Instant,
    ) -> Result<Vec<Result<ListedOffset, AdminError>>, AdminError> {
        let cluster = self.client.cluster();
        let topics: BTreeSet<&str> = asked.iter().map(|(at, _)| &*at.topic).collect();
        let metadata = cluster
            .ensure_topic_metadata(topics)
            .await
            .map_err(|error| transport_error(error, ErrorContext::default()))?;
        let mut by_leader: BTreeMap<i32, Vec<usize>> = BTreeMap::new();
        let mut results = Vec::with_capacity(asked.len());
        for (index, (at, _)) in asked.iter().enumerate() {
            if let Some(leader) = metadata.leader(&at.topic, at.partition) {
                by_leader.entry(leader).or_default().push(index);
            }
            // Stays for partitions without a leader.
            results.push(Err(no_leader(&metadata, at)));
        }
        let ask = |indexes: Vec<usize>| async move {
            let batch: Vec<&(TopicPartition, OffsetSpec)> =
                indexes.iter().map(|index| asked[*index]).collect();
            // They all have the same leader.
            let first = &batch[0].0;
            let target = Target::Leader { topic: &first.topic, partition: first.partition };
            let build = |_version| request(&batch, isolation_level);
            let result = cluster.ask(target, build, deadline).await;
            (indexes, result)
        };
        for (indexes, result) in join_all(by_leader.into_values().map(ask)).await {
            match result {
                Ok((response, _, _)) => {
                    let offsets = offsets_from_wire(response);
                    for index in indexes {
                        let at = &asked[index].0;
                        let missing =
                            || AdminError::Missing { what: WHAT, subject: at.to_string() };
                        results[index] = offsets.get(at).cloned().unwrap_or_else(|| Err(missing()));
                    }
                }
                Err(error) => {
                    for index in indexes {
                        let at = &asked[index].0;
                        let context = ErrorContext::partition(&at.topic, at.partition);
                        results[index] = Err(transport_error(error.clone(), context));
                    }
                }
            }
        }
        Ok(results)
    }
}

/// How long after the start of a call a failed partition is requested again.
fn retry_timeout(error: &AdminError, api_timeout: Duration) -> Duration {
    match error.code() {
        Some(ErrorCode::UnknownTopicOrPartition) => MISSING_TOPIC_TIMEOUT.min(api_timeout),
        _ => api_timeout,
    }
}

fn transport_error(error: RequestError, context: ErrorContext) -> AdminError {
    AdminError::Transport { what: WHAT, source: Arc::new(error), context: Box::new(context) }
}

/// Why a partition has no leader.
fn no_leader(metadata: &MetadataCache, at: &TopicPartition) -> AdminError {
    let code = match metadata.topic(&at.topic) {
        Some(topic) if topic.partition(at.partition).is_some() => ErrorCode::LeaderNotAvailable,
        Some(topic) => topic.error.unwrap_or(ErrorCode::UnknownTopicOrPartition),
        None => ErrorCode::UnknownTopicOrPartition,
    };
    rejected(WHAT, code, None, ErrorContext::partition(&at.topic, at.partition))
}

fn offsets_from_wire(
    response: ListOffsetsResponse,
) -> BTreeMap<TopicPartition, Result<ListedOffset, AdminError>> {
    let mut offsets = BTreeMap::new();
    for topic in response.topics {
        for partition in topic.partitions {
            let at = TopicPartition::new(topic.name.as_str(), partition.partition_index);
            let context = ErrorContext::partition(&at.topic, at.partition);
            let listed = ListedOffset {
                offset: partition.offset,
                timestamp_ms: partition.timestamp,
                leader_epoch: partition.leader_epoch,
            };
            let result = check(WHAT, partition.error_code, None, context).map(|()| listed);
            offsets.insert(at, result);
        }
    }
    offsets
}

fn request(
    asked: &[&(TopicPartition, OffsetSpec)],
    isolation_level: IsolationLevel,
) -> ListOffsetsRequest {
    let mut topics: BTreeMap<&str, Vec<ListOffsetsPartition>> = BTreeMap::new();
    for (at, spec) in asked {
        topics.entry(&at.topic).or_default().push(ListOffsetsPartition {
            partition_index: at.partition,
            timestamp: spec.wire(),
            ..Default::default()
        });
    }
    ListOffsetsRequest {
        replica_id: -1,
        isolation_level: isolation_level.wire(),
        topics: topics
            .into_iter()
            .map(|(name, partitions)| ListOffsetsTopic {
                name: name.to_owned(),
                partitions,
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    }
}
