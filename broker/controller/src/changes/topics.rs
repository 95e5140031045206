//! Requests that create and delete topics and partitions.

use std::sync::Arc;

use varve_metadata::TopicImage;
use varve_metadata::topic_config::ConfigMap;
use varve_protocol::vocabulary::TopicId;

use super::configs::keep_former_defaults;
use crate::change::{Change, ChangeError, FailedLogs, check_item_count};
use crate::plan::{
    NewPartitions, NewTopic, TopicError, TopicSelector, deletable_topic, plan_create_partitions,
    plan_create_topic,
};
use crate::planning::Planning;

/// Creates topics, each under a fresh id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateTopics {
    pub topics: Vec<NewTopic>,
    /// Only check the request.
    pub validate_only: bool,
}

/// A topic that was created, or passed validation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreatedTopic {
    /// Its id. The id of a topic that was only validated is never used.
    pub id: TopicId,
    /// How many partitions it has.
    pub partition_count: i32,
    /// How many replicas each has.
    pub replication_factor: i16,
    /// Its own configuration values.
    pub configs: ConfigMap,
}

impl Change for CreateTopics {
    type Outcome = Vec<Result<CreatedTopic, TopicError>>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        check_item_count(planning.image, self.topics.len())?;
        // Each topic reduces the limit for the next ones, even if it is only validated.
        let mut settings = planning.settings.clone();
        let mut create = |request: &NewTopic| {
            let id = planning.fresh_id();
            let planned = plan_create_topic(planning.image, &settings, request, id)?;
            settings.limits.new_partitions_max -=
                usize::try_from(planned.partition_count).unwrap_or(0);
            if !self.validate_only {
                planning.apply(planned.records);
            }
            Ok(CreatedTopic {
                id,
                partition_count: planned.partition_count,
                replication_factor: planned.replication_factor,
                configs: planned.configs,
            })
        };
        let results: Self::Outcome = self.topics.iter().map(&mut create).collect();
        let created: Vec<_> = results.iter().flatten().map(|topic| topic.id).collect();
        if !created.is_empty() && !self.validate_only {
            keep_former_defaults(planning, &created);
        }
        Ok(results)
    }

    fn report_failed_logs(outcome: &mut Self::Outcome, failed: &FailedLogs) {
        report_failed_logs(outcome, failed, |created| created.id);
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteTopics(pub Vec<TopicSelector>);

impl Change for DeleteTopics {
    /// The topics as they were.
    type Outcome = Vec<Result<Arc<TopicImage>, TopicError>>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        check_item_count(planning.image, self.0.len())?;
        let mut delete = |selector: &TopicSelector| {
            let topic = deletable_topic(planning.image, selector)?;
            planning.delete_topic(&topic);
            Ok(topic)
        };
        Ok(self.0.iter().map(&mut delete).collect())
    }
}

/// Adds partitions to topics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreatePartitions {
    /// To which, and how many.
    pub topics: Vec<NewPartitions>,
    /// Only check the request.
    pub validate_only: bool,
}

impl Change for CreatePartitions {
    type Outcome = Vec<Result<TopicId, TopicError>>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        check_item_count(planning.image, self.topics.len())?;
        let mut settings = planning.settings.clone();
        let mut create = |request: &NewPartitions| {
            if planning.image.topic(&request.name).is_some_and(|topic| topic.is_mirror()) {
                return Err(TopicError::Mirror(request.name.clone()));
            }
            let planned = plan_create_partitions(planning.image, &settings, request)?;
            settings.limits.new_partitions_max -= planned.len();
            if !self.validate_only {
                planning.apply(planned);
            }
            planning.image.topic_id(&request.name).ok_or(TopicError::UnknownTopic)
        };
        Ok(self.topics.iter().map(&mut create).collect())
    }

    fn report_failed_logs(outcome: &mut Self::Outcome, failed: &FailedLogs) {
        report_failed_logs(outcome, failed, |id| *id);
    }
}

fn report_failed_logs<T>(
    results: &mut [Result<T, TopicError>],
    failed: &FailedLogs,
    topic_id: impl Fn(&T) -> TopicId,
) {
    for result in results {
        let reason = result.as_ref().ok().and_then(|topic| failed.get(&topic_id(topic)));
        if let Some(reason) = reason {
            *result = Err(TopicError::Storage(reason.clone()));
        }
    }
}
