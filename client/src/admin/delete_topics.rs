//! Deleting topics.
//!
//! Requests refer to topics by their IDs. If such a request arrives late or is repeated, it does
//! not delete a new topic with the same name.

use super::call::{Attempt, Repetition, ResponseOutcome, check, is_target_unavailable};
use super::{Admin, PerSubject, only};
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;
use std::collections::{BTreeMap, BTreeSet};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::delete_topics::DeleteTopicState;
use varve_protocol::messages::{DeleteTopicsRequest, DeleteTopicsResponse};
use varve_protocol::vocabulary::TopicId;

const WHAT: &str = "deleting topics";

/// By the names of the topics.
type Results = BTreeMap<String, Result<(), AdminError>>;

impl Admin {
    /// Deletes topics, with all their records.
    ///
    /// Brokers before Kafka 2.8 have no topic IDs. If such a broker does not respond, this does not
    /// retry, because the name may belong to a new topic by then.
    ///
    /// # Errors
    /// The call as a whole; each topic's own rejection is in the result.
    pub async fn delete_topics(
        &self,
        names: &[&str],
    ) -> Result<PerSubject<String, ()>, AdminError> {
        let metadata = self.topic_metadata(WHAT, Some(names)).await?;
        let with_id = metadata.topics.into_iter().filter(|topic| topic.topic_id != TopicId::ZERO);
        let ids: BTreeMap<TopicId, String> =
            with_id.filter_map(|topic| Some((topic.topic_id, topic.name?))).collect();
        let mut results = self.delete_by_id(&ids).await?;
        // The broker that returned the metadata may not know a new topic yet.
        let others: BTreeSet<&str> =
            names.iter().copied().filter(|name| !results.contains_key(*name)).collect();
        match self.delete_by_name(&others).await {
            Ok(deleted) => results.extend(deleted),
            // Topics that were deleted by ID keep their results.
            Err(error) => {
                let failed = |name: &&str| ((*name).to_owned(), Err(error.clone()));
                results.extend(others.iter().map(failed));
            }
        }
        let result = |name: &&str| {
            let missing = || Err(AdminError::Missing { what: WHAT, subject: (*name).to_owned() });
            ((*name).to_owned(), results.get(*name).cloned().unwrap_or_else(missing))
        };
        Ok(names.iter().map(result).collect())
    }

    /// Deletes one topic.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request.
    pub async fn delete_topic(&self, name: &str) -> Result<(), AdminError> {
        only("deleting a topic", self.delete_topics(&[name]).await?)
    }

    /// Returns no result for a topic whose ID is outdated.
    async fn delete_by_id(&self, ids: &BTreeMap<TopicId, String>) -> Result<Results, AdminError> {
        if ids.is_empty() {
            return Ok(Results::new());
        }
        let by_id = |id: &TopicId| DeleteTopicState { topic_id: *id, ..Default::default() };
        let request = DeleteTopicsRequest {
            // Versions below 6 leave this field out. Such a request deletes nothing.
            topics: ids.keys().map(by_id).collect(),
            timeout_ms: self.client.cluster().timeout_ms(),
            ..Default::default()
        };
        let on_response = |response, attempt: &Attempt| Ok(read(response, ids, attempt));
        self.call(WHAT, Target::Controller, |_version| request.clone(), on_response).await
    }

    async fn delete_by_name(&self, names: &BTreeSet<&str>) -> Result<Results, AdminError> {
        if names.is_empty() {
            return Ok(Results::new());
        }
        let names = names.iter().map(|name| (*name).to_owned());
        let by_name = |name| DeleteTopicState { name: Some(name), ..Default::default() };
        let request = DeleteTopicsRequest {
            // The version decides which of the two is sent.
            topics: names.clone().map(by_name).collect(),
            topic_names: names.collect(),
            timeout_ms: self.client.cluster().timeout_ms(),
        };
        let ids = BTreeMap::new();
        let on_response = |response, attempt: &Attempt| Ok(read(response, &ids, attempt));
        let build = |_version| request.clone();
        self.call_with(Repetition::Forbidden, WHAT, Target::Controller, build, on_response).await
    }
}

/// Reads the results. `ids` contains the names of topics that were to be deleted by ID. If such a
/// topic does not exist, an earlier attempt has deleted it, or there is no result.
fn read(
    response: DeleteTopicsResponse,
    ids: &BTreeMap<TopicId, String>,
    attempt: &Attempt,
) -> ResponseOutcome<Results> {
    let mut results = Results::new();
    for topic in response.responses {
        let name = ids.get(&topic.topic_id).cloned().or(topic.name).unwrap_or_default();
        let context = ErrorContext::topic(&name);
        // The metadata was outdated, and the name may belong to another topic.
        let is_outdated =
            !attempt.is_repeated && topic.error_code == ErrorCode::UnknownTopicId.code();
        match check(WHAT, topic.error_code, topic.error_message.as_deref(), context) {
            Err(error) if is_target_unavailable(topic.error_code) => {
                return ResponseOutcome::Retry(error);
            }
            Err(_) if is_outdated => {}
            result => {
                let result = attempt.change_result(result, ErrorCode::UnknownTopicId);
                results.insert(name, result);
            }
        }
    }
    ResponseOutcome::Done(results)
}
