//! The start offsets of a share group: list, alter, delete (KIP-932).

use super::call::{ResponseOutcome, again_or, check};
use super::{Admin, PerSubject};
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;
use crate::record::TopicPartition;
use std::collections::BTreeMap;
use varve_protocol::messages::alter_share_group_offsets::{NewShareOffset, NewShareOffsets};
use varve_protocol::messages::delete_share_group_offsets::ShareTopicName;
use varve_protocol::messages::describe_share_group_offsets::RequestedShareGroup;
use varve_protocol::messages::{
    AlterShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequest,
};

/// How far a share group is in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShareOffset {
    /// The first unfinished record. `None` until a member has fetched from the partition.
    pub start: Option<i64>,
    /// The unfinished offsets up to the end of the partition (KIP-1226), if the broker knows them.
    pub lag: Option<i64>,
}

impl Admin {
    /// Returns the offsets of a share group. One that does not exist has none.
    ///
    /// # Errors
    /// The call as a whole; each partition's own rejection is in the result.
    pub async fn list_share_offsets(
        &self,
        group: &str,
    ) -> Result<PerSubject<TopicPartition, ShareOffset>, AdminError> {
        const WHAT: &str = "listing the offsets of a share group";
        let request = |_version| DescribeShareGroupOffsetsRequest {
            groups: vec![RequestedShareGroup { group_id: group.to_owned(), topics: None }],
        };
        self.call(WHAT, Target::GroupCoordinator(group), request, |mut response, _| {
            let found = response
                .groups
                .pop()
                .ok_or_else(|| AdminError::Missing { what: WHAT, subject: group.to_owned() })?;
            if let Err(error) = check(
                WHAT,
                found.error_code,
                found.error_message.as_deref(),
                ErrorContext::group(group),
            ) {
                return again_or(error, found.error_code);
            }
            let known = |value: i64| (value >= 0).then_some(value);
            let results = found.topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(|partition| {
                    let offset = ShareOffset {
                        start: known(partition.start_offset),
                        lag: known(partition.lag),
                    };
                    result(
                        WHAT,
                        TopicPartition::new(&topic.topic_name, partition.partition_index),
                        partition.error_code,
                        offset,
                    )
                })
            });
            Ok(ResponseOutcome::Done(results.collect()))
        })
        .await
    }

    /// Makes a share group deliver all records from these offsets on, and creates it if necessary.
    /// The group must not have members.
    ///
    /// # Errors
    /// The call as a whole; each partition's own rejection is in the result.
    pub async fn alter_share_offsets(
        &self,
        group: &str,
        starts: &[(TopicPartition, i64)],
    ) -> Result<PerSubject<TopicPartition, ()>, AdminError> {
        const WHAT: &str = "altering the offsets of a share group";
        let mut topics: BTreeMap<&str, Vec<NewShareOffset>> = BTreeMap::new();
        for (at, start) in starts {
            topics
                .entry(&at.topic)
                .or_default()
                .push(NewShareOffset { partition_index: at.partition, start_offset: *start });
        }
        let topics: Vec<_> = topics
            .into_iter()
            .map(|(name, partitions)| NewShareOffsets { topic_name: name.to_owned(), partitions })
            .collect();
        let request = |_version| AlterShareGroupOffsetsRequest {
            group_id: group.to_owned(),
            topics: topics.clone(),
        };
        self.call(WHAT, Target::GroupCoordinator(group), request, |response, _| {
            if let Err(error) = check(
                WHAT,
                response.error_code,
                response.error_message.as_deref(),
                ErrorContext::group(group),
            ) {
                return again_or(error, response.error_code);
            }
            let results = response.responses.iter().flat_map(|topic| {
                topic.partitions.iter().map(|partition| {
                    result(
                        WHAT,
                        TopicPartition::new(&topic.topic_name, partition.partition_index),
                        partition.error_code,
                        (),
                    )
                })
            });
            Ok(ResponseOutcome::Done(results.collect()))
        })
        .await
    }

    /// Makes a share group forget these topics. The group must not have members.
    ///
    /// # Errors
    /// The call as a whole; each topic's own rejection is in the result.
    pub async fn delete_share_offsets(
        &self,
        group: &str,
        topics: &[&str],
    ) -> Result<PerSubject<String, ()>, AdminError> {
        const WHAT: &str = "deleting the offsets of a share group";
        let request = |_version| DeleteShareGroupOffsetsRequest {
            group_id: group.to_owned(),
            topics: topics
                .iter()
                .map(|name| ShareTopicName { topic_name: (*name).to_owned() })
                .collect(),
        };
        self.call(WHAT, Target::GroupCoordinator(group), request, |response, _| {
            if let Err(error) = check(
                WHAT,
                response.error_code,
                response.error_message.as_deref(),
                ErrorContext::group(group),
            ) {
                return again_or(error, response.error_code);
            }
            let results = response.responses.into_iter().map(|topic| {
                let result = check(
                    WHAT,
                    topic.error_code,
                    topic.error_message.as_deref(),
                    ErrorContext::topic(&topic.topic_name),
                );
                (topic.topic_name, result)
            });
            Ok(ResponseOutcome::Done(results.collect()))
        })
        .await
    }
}

fn result<T>(
    what: &'static str,
    at: TopicPartition,
    code: i16,
    value: T,
) -> (TopicPartition, Result<T, AdminError>) {
    let checked = check(what, code, None, ErrorContext::partition(&at.topic, at.partition));
    (at, checked.map(|()| value))
}
