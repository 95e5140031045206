//! Offsets that a group has committed: list, alter, delete.

use super::call::{ResponseOutcome, again_or, check, is_target_unavailable};
use super::{Admin, PerSubject};
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;
use crate::record::TopicPartition;
use std::collections::BTreeMap;
use varve_protocol::messages::{
    OffsetCommitRequest, OffsetDeleteRequest, OffsetFetchRequest, OffsetFetchResponse,
    offset_commit::{ADMIN_GENERATION, OffsetCommitRequestPartition, OffsetCommitRequestTopic},
    offset_delete::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic},
    offset_fetch::{OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics},
};

/// An offset that a group committed: the next record it will read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The offset of the next record to read.
    pub offset: i64,
    /// The leader epoch of the record before it; -1 if unknown.
    pub leader_epoch: i32,
    /// Whatever the committer wrote beside it.
    pub metadata: String,
}

impl CommittedOffset {
    /// An offset without epoch and metadata.
    pub fn new(offset: i64) -> Self {
        CommittedOffset { offset, leader_epoch: -1, metadata: String::new() }
    }
}

impl Admin {
    /// Returns the committed offsets of a group, for the given partitions or for all. A given
    /// partition without an offset is `None`.
    ///
    /// # Errors
    /// The call as a whole; each partition's own rejection is in the result.
    pub async fn list_group_offsets(
        &self,
        group: &str,
        partitions: Option<&[TopicPartition]>,
    ) -> Result<PerSubject<TopicPartition, Option<CommittedOffset>>, AdminError> {
        self.fetch_offsets(group, partitions, false).await
    }

    /// Like [`Self::list_group_offsets`] for all partitions. An offset that an open transaction may still
    /// change has the error UNSTABLE_OFFSET_COMMIT. Kafka before 2.5 returns the last committed one.
    ///
    /// # Errors
    /// The call as a whole; each partition's own rejection is in the result.
    pub async fn list_stable_group_offsets(
        &self,
        group: &str,
    ) -> Result<PerSubject<TopicPartition, Option<CommittedOffset>>, AdminError> {
        self.fetch_offsets(group, None, true).await
    }

    async fn fetch_offsets(
        &self,
        group: &str,
        partitions: Option<&[TopicPartition]>,
        is_stable: bool,
    ) -> Result<PerSubject<TopicPartition, Option<CommittedOffset>>, AdminError> {
        const WHAT: &str = "listing group offsets";
        let asked = partitions.map(by_topic);
        self.call(
            WHAT,
            Target::GroupCoordinator(group),
            |version| OffsetFetchRequest {
                require_stable: is_stable && version >= 7,
                ..fetch_request(group, asked.as_ref(), version)
            },
            |response, attempt| {
                let fetched = FetchedOffsets::from_wire(response, attempt.version);
                if let Err(error) =
                    check(WHAT, fetched.error_code, None, ErrorContext::group(group))
                {
                    return again_or(error, fetched.error_code);
                }
                let results = fetched.partitions.into_iter().filter_map(|(at, code, committed)| {
                    let context = ErrorContext::partition(&at.topic, at.partition);
                    let result = check(WHAT, code, None, context)
                        .map(|()| Some(committed).filter(|committed| committed.offset >= 0));
                    (asked.is_some() || !matches!(result, Ok(None))).then_some((at, result))
                });
                Ok(ResponseOutcome::Done(results.collect()))
            },
        )
        .await
    }

    /// Sets the committed offsets of a group. The group must not have members.
    ///
    /// # Errors
    /// The call as a whole; each partition's own rejection is in the result.
    pub async fn alter_group_offsets(
        &self,
        group: &str,
        offsets: &[(TopicPartition, CommittedOffset)],
    ) -> Result<PerSubject<TopicPartition, ()>, AdminError> {
        const WHAT: &str = "altering group offsets";
        let mut topics: BTreeMap<&str, Vec<OffsetCommitRequestPartition>> = BTreeMap::new();
        for (at, committed) in offsets {
            topics.entry(&at.topic).or_default().push(OffsetCommitRequestPartition {
                partition_index: at.partition,
                committed_offset: committed.offset,
                committed_leader_epoch: committed.leader_epoch,
                committed_metadata: Some(committed.metadata.clone()),
                ..Default::default()
            });
        }
        self.call(
            WHAT,
            Target::GroupCoordinator(group),
            |_version| OffsetCommitRequest {
                group_id: group.to_owned(),
                generation_id_or_member_epoch: ADMIN_GENERATION,
                topics: topics
                    .iter()
                    .map(|(name, partitions)| OffsetCommitRequestTopic {
                        name: (*name).to_owned(),
                        partitions: partitions.clone(),
                        ..Default::default()
                    })
                    .collect(),
                ..Default::default()
            },
            |response, _| {
                let mut results = Vec::new();
                for topic in response.topics {
                    for partition in topic.partitions {
                        let at =
                            TopicPartition::new(topic.name.as_str(), partition.partition_index);
                        let mut context = ErrorContext::partition(&at.topic, at.partition);
                        context.group = Some(group.to_owned());
                        match check(WHAT, partition.error_code, None, context) {
                            Err(error) if is_target_unavailable(partition.error_code) => {
                                return Ok(ResponseOutcome::Retry(error));
                            }
                            result => results.push((at, result)),
                        }
                    }
                }
                Ok(ResponseOutcome::Done(results))
            },
        )
        .await
    }

    /// Deletes committed offsets of a group. The group must not be subscribed to the topics.
    ///
    /// # Errors
    /// The call as a whole; each partition's own rejection is in the result.
    pub async fn delete_group_offsets(
        &self,
        group: &str,
        partitions: &[TopicPartition],
    ) -> Result<PerSubject<TopicPartition, ()>, AdminError> {
        const WHAT: &str = "deleting group offsets";
        let topics = by_topic(partitions);
        self.call(
            WHAT,
            Target::GroupCoordinator(group),
            |_version| OffsetDeleteRequest {
                group_id: group.to_owned(),
                topics: topics
                    .iter()
                    .map(|(name, partitions)| OffsetDeleteRequestTopic {
                        name: name.clone(),
                        partitions: partitions
                            .iter()
                            .map(|partition| OffsetDeleteRequestPartition {
                                partition_index: *partition,
                                ..Default::default()
                            })
                            .collect(),
                        ..Default::default()
                    })
                    .collect(),
                ..Default::default()
            },
            |response, _| {
                if let Err(error) =
                    check(WHAT, response.error_code, None, ErrorContext::group(group))
                {
                    return again_or(error, response.error_code);
                }
                let mut results = Vec::new();
                for topic in response.topics {
                    for partition in topic.partitions {
                        let at =
                            TopicPartition::new(topic.name.as_str(), partition.partition_index);
                        let mut context = ErrorContext::partition(&at.topic, at.partition);
                        context.group = Some(group.to_owned());
                        results.push((at, check(WHAT, partition.error_code, None, context)));
                    }
                }
                Ok(ResponseOutcome::Done(results))
            },
        )
        .await
    }
}

pub(super) fn by_topic(partitions: &[TopicPartition]) -> BTreeMap<String, Vec<i32>> {
    let mut topics: BTreeMap<String, Vec<i32>> = BTreeMap::new();
    for at in partitions {
        topics.entry(at.topic.to_string()).or_default().push(at.partition);
    }
    topics
}

/// An OffsetFetch for one group. From version 8 on the request names groups, below it one group.
pub(crate) fn fetch_request(
    group: &str,
    asked: Option<&BTreeMap<String, Vec<i32>>>,
    version: i16,
) -> OffsetFetchRequest {
    if version >= 8 {
        let topics = asked.map(|topics| {
            topics
                .iter()
                .map(|(name, partitions)| OffsetFetchRequestTopics {
                    name: name.clone(),
                    partition_indexes: partitions.clone(),
                    ..Default::default()
                })
                .collect()
        });
        return OffsetFetchRequest {
            groups: vec![OffsetFetchRequestGroup {
                group_id: group.to_owned(),
                topics,
                ..Default::default()
            }],
            ..Default::default()
        };
    }
    let topics = asked.map(|topics| {
        topics
            .iter()
            .map(|(name, partitions)| OffsetFetchRequestTopic {
                name: name.clone(),
                partition_indexes: partitions.clone(),
                ..Default::default()
            })
            .collect()
    });
    OffsetFetchRequest { group_id: group.to_owned(), topics, ..Default::default() }
}

/// An OffsetFetch response about one group, whatever its version.
#[derive(Debug)]
pub(crate) struct FetchedOffsets {
    pub(crate) error_code: i16,
    pub(crate) partitions: Vec<(TopicPartition, i16, CommittedOffset)>,
}

impl FetchedOffsets {
    pub(crate) fn from_wire(mut response: OffsetFetchResponse, version: i16) -> Self {
        let mut partitions = Vec::new();
        // Version 8 moved the same fields into other types.
        macro_rules! add {
            ($topics:expr) => {
                for topic in $topics {
                    for partition in topic.partitions {
                        let offset = partition.committed_offset;
                        let leader_epoch = partition.committed_leader_epoch;
                        let metadata = partition.metadata.unwrap_or_default();
                        let committed = CommittedOffset { offset, leader_epoch, metadata };
                        let at =
                            TopicPartition::new(topic.name.as_str(), partition.partition_index);
                        partitions.push((at, partition.error_code, committed));
                    }
                }
            };
        }
        let mut error_code = response.error_code;
        if version < 8 {
            add!(response.topics);
        } else if let Some(group) = response.groups.pop() {
            error_code = group.error_code;
            add!(group.topics);
        }
        FetchedOffsets { error_code, partitions }
    }
}
