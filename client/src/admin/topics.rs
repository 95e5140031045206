//! Topics: create, list, describe, add partitions.

use super::call::{ResponseOutcome, check, is_target_unavailable};
use super::new_topic::{CreatedTopic, NewPartitions, NewTopic};
use super::topic_description::TopicDescription;
use super::{Admin, PerSubject, only};
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;
use std::collections::BTreeMap;
use varve_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, MetadataRequest, MetadataResponse,
    create_partitions::{CreatePartitionsAssignment, CreatePartitionsTopic},
    metadata::MetadataRequestTopic,
    metadata::MetadataResponseTopic,
};
use varve_protocol::vocabulary::TopicId;

/// One line of a list of topics.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicListing {
    /// The name of the topic.
    pub name: String,
    /// Its id; zero from brokers without topic ids.
    pub topic_id: TopicId,
    /// Whether brokers keep it for themselves.
    pub is_internal: bool,
    /// Number of partitions.
    pub partitions: i32,
    /// Number of replicas of its first partition.
    pub replication_factor: i32,
}

impl Admin {
    /// Creates topics. With `validate_only`, only checks whether that would work.
    ///
    /// # Errors
    /// The call as a whole; each topic's own rejection is in the result.
    pub async fn create_topics(
        &self,
        topics: &[NewTopic],
        validate_only: bool,
    ) -> Result<PerSubject<String, CreatedTopic>, AdminError> {
        const WHAT: &str = "creating topics";
        let timeout_ms = self.client.cluster().timeout_ms();
        let request = |_version| CreateTopicsRequest {
            topics: topics.iter().map(NewTopic::to_wire).collect(),
            timeout_ms,
            validate_only,
            ..Default::default()
        };
        let (mut results, is_repeated) = self
            .call(WHAT, Target::Controller, request, |response, attempt| {
                let mut results = Vec::with_capacity(response.topics.len());
                for topic in response.topics {
                    let context = ErrorContext::topic(&topic.name);
                    match check(WHAT, topic.error_code, topic.error_message.as_deref(), context) {
                        Err(error) if is_target_unavailable(topic.error_code) => {
                            return Ok(ResponseOutcome::Retry(error));
                        }
                        result => {
                            let name = topic.name.clone();
                            results.push((name, result.map(|()| CreatedTopic::from_wire(topic))));
                        }
                    }
                }
                Ok(ResponseOutcome::Done((results, attempt.is_repeated)))
            })
            .await?;
        if is_repeated && !validate_only {
            self.accept_created_topics(topics, &mut results).await;
        }
        Ok(results)
    }

    /// Creates one topic.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request.
    pub async fn create_topic(&self, topic: NewTopic) -> Result<CreatedTopic, AdminError> {
        only("creating a topic", self.create_topics(&[topic], false).await?)
    }

    /// Adds partitions to topics. With `validate_only`, only checks whether that would work.
    ///
    /// # Errors
    /// The call as a whole; each topic's own rejection is in the result.
    pub async fn create_partitions(
        &self,
        topics: &[NewPartitions],
        validate_only: bool,
    ) -> Result<PerSubject<String, ()>, AdminError> {
        const WHAT: &str = "adding partitions";
        let timeout_ms = self.client.cluster().timeout_ms();
        let to_wire = |topic: &NewPartitions| CreatePartitionsTopic {
            name: topic.topic.clone(),
            count: topic.total,
            assignments: topic.assignments.as_ref().map(|all| {
                let one = |brokers: &Vec<i32>| CreatePartitionsAssignment {
                    broker_ids: brokers.clone(),
                    ..Default::default()
                };
                all.iter().map(one).collect()
            }),
            ..Default::default()
        };
        let request = |_version| CreatePartitionsRequest {
            topics: topics.iter().map(to_wire).collect(),
            timeout_ms,
            validate_only,
            ..Default::default()
        };
        let (mut results, is_repeated) = self
            .call(WHAT, Target::Controller, request, |response, attempt| {
                let mut results = Vec::with_capacity(response.results.len());
                for topic in response.results {
                    let context = ErrorContext::topic(&topic.name);
                    match check(WHAT, topic.error_code, topic.error_message.as_deref(), context) {
                        Err(error) if is_target_unavailable(topic.error_code) => {
                            return Ok(ResponseOutcome::Retry(error));
                        }
                        result => results.push((topic.name, result)),
                    }
                }
                Ok(ResponseOutcome::Done((results, attempt.is_repeated)))
            })
            .await?;
        if is_repeated && !validate_only {
            self.accept_created_partitions(topics, &mut results).await;
        }
        Ok(results)
    }

    /// All topics, by name.
    ///
    /// # Errors
    /// A failed request.
    pub async fn list_topics(&self) -> Result<Vec<TopicListing>, AdminError> {
        let response = self.topic_metadata("listing topics", None).await?;
        let mut topics: Vec<TopicListing> = response
            .topics
            .into_iter()
            .filter(|topic| topic.error_code == 0)
            .filter_map(|topic| {
                Some(TopicListing {
                    topic_id: topic.topic_id,
                    is_internal: topic.is_internal,
                    partitions: i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
                    replication_factor: topic.partitions.first().map_or(0, |first| {
                        i32::try_from(first.replica_nodes.len()).unwrap_or(i32::MAX)
                    }),
                    name: topic.name?,
                })
            })
            .collect();
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(topics)
    }

    /// Topics with their partitions, leaders and replicas. Never creates a topic.
    ///
    /// # Errors
    /// The call as a whole; a topic that does not exist has its own error in the result.
    pub async fn describe_topics(
        &self,
        names: &[&str],
    ) -> Result<PerSubject<String, TopicDescription>, AdminError> {
        const WHAT: &str = "describing topics";
        let response = self.topic_metadata(WHAT, Some(names)).await?;
        let mut by_name: BTreeMap<String, MetadataResponseTopic> = response
            .topics
            .into_iter()
            .filter_map(|topic| Some((topic.name.clone()?, topic)))
            .collect();
        Ok(names
            .iter()
            .map(|name| {
                let result = match by_name.remove(*name) {
                    None => Err(AdminError::Missing { what: WHAT, subject: (*name).to_owned() }),
                    Some(topic) => check(WHAT, topic.error_code, None, ErrorContext::topic(name))
                        .map(|()| TopicDescription::from_wire(topic)),
                };
                ((*name).to_owned(), result)
            })
            .collect())
    }

    /// One topic with its partitions.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request.
    pub async fn describe_topic(&self, name: &str) -> Result<TopicDescription, AdminError> {
        only("describing a topic", self.describe_topics(&[name]).await?)
    }

    pub(super) async fn topic_metadata(
        &self,
        what: &'static str,
        names: Option<&[&str]>,
    ) -> Result<MetadataResponse, AdminError> {
        self.call(
            what,
            Target::Any,
            |_version| MetadataRequest {
                topics: names.map(|names| {
                    let by_name = |name: &&str| MetadataRequestTopic {
                        name: Some((*name).to_owned()),
                        ..Default::default()
                    };
                    names.iter().map(by_name).collect()
                }),
                allow_auto_topic_creation: false,
                ..Default::default()
            },
            |response, _| Ok(ResponseOutcome::Done(response)),
        )
        .await
    }
}
