//! Topics and partitions that an earlier attempt has created, although it got no response.

use super::Admin;
use super::new_topic::{CreatedTopic, NewPartitions, NewTopic};
use super::topic_description::TopicDescription;
use crate::clock::{self, Instant};
use crate::error::AdminError;
use crate::net::MISSING_TOPIC_TIMEOUT;
use varve_protocol::error_code::ErrorCode;

impl Admin {
    /// Counts topics that exist already as created if they have the requested partitions and
    /// replicas.
    pub(super) async fn accept_created_topics(
        &self,
        topics: &[NewTopic],
        results: &mut [(String, Result<CreatedTopic, AdminError>)],
    ) {
        let deadline = clock::now() + MISSING_TOPIC_TIMEOUT;
        for (name, result) in results {
            if !has_code(result, ErrorCode::TopicAlreadyExists) {
                continue;
            }
            let Some(new) = topics.iter().find(|new| new.name == *name) else { continue };
            let is_expected = |topic: &TopicDescription| new.matches(topic);
            if let Some(topic) = self.wait_for_topic(name, is_expected, deadline).await {
                let replicas = topic.partitions.first().map(|first| first.replicas.len());
                *result = Ok(CreatedTopic {
                    topic_id: topic.topic_id,
                    partitions: i32::try_from(topic.partitions.len()).ok(),
                    replication_factor: replicas.and_then(|count| i16::try_from(count).ok()),
                    configs: Vec::new(),
                });
            }
        }
    }

    /// Counts partitions as created if the topic has the requested number already.
    pub(super) async fn accept_created_partitions(
        &self,
        topics: &[NewPartitions],
        results: &mut [(String, Result<(), AdminError>)],
    ) {
        let deadline = clock::now() + MISSING_TOPIC_TIMEOUT;
        for (name, result) in results {
            if !has_code(result, ErrorCode::InvalidPartitions) {
                continue;
            }
            let Some(new) = topics.iter().find(|new| new.topic == *name) else { continue };
            let has_total = |topic: &TopicDescription| {
                i32::try_from(topic.partitions.len()).is_ok_and(|count| count == new.total)
            };
            if self.wait_for_topic(name, has_total, deadline).await.is_some() {
                *result = Ok(());
            }
        }
    }

    /// Describes a topic until it is as expected, at least once. The broker that responds may not
    /// have the latest metadata yet.
    async fn wait_for_topic(
        &self,
        name: &str,
        is_expected: impl Fn(&TopicDescription) -> bool,
        deadline: Instant,
    ) -> Option<TopicDescription> {
        let cluster = self.client.cluster();
        let config = cluster.config();
        let mut backoff = config.backoff();
        loop {
            let described = self.describe_topic(name).await.ok();
            if let Some(topic) = described.filter(&is_expected) {
                return Some(topic);
            }
            let wait = backoff.next(cluster.jitter());
            if clock::now() + wait >= deadline {
                return None;
            }
            tokio::time::sleep(wait).await;
        }
    }
}

fn has_code<T>(result: &Result<T, AdminError>, code: ErrorCode) -> bool {
    result.as_ref().is_err_and(|error| error.code() == Some(code))
}
