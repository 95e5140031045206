//! Topics and partitions to create.

use super::configs::{ConfigEntry, ConfigSource, ConfigType};
use super::topic_description::TopicDescription;
use std::collections::BTreeMap;
use varve_protocol::messages::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreatableTopicResult,
};
use varve_protocol::vocabulary::TopicId;

/// A topic to create. Unset values are the broker's defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewTopic {
    pub(super) name: String,
    pub(super) partitions: Option<i32>,
    pub(super) replication_factor: Option<i16>,
    pub(super) assignments: BTreeMap<i32, Vec<i32>>,
    pub(super) configs: BTreeMap<String, String>,
}

impl NewTopic {
    /// A topic with the broker's defaults.
    pub fn new(name: impl Into<String>) -> Self {
        NewTopic { name: name.into(), ..Default::default() }
    }

    /// The name of the topic.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Sets the number of partitions.
    pub fn partitions(mut self, count: i32) -> Self {
        self.partitions = Some(count);
        self
    }

    /// Sets the number of replicas of each partition.
    pub fn replication_factor(mut self, count: i16) -> Self {
        self.replication_factor = Some(count);
        self
    }

    /// Sets one of the topic's configurations.
    pub fn config(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.configs.insert(name.into(), value.into());
        self
    }

    /// Names the brokers of one partition, the preferred leader first, instead of leaving it to the
    /// broker. All partitions from 0 on must then be named.
    pub fn assignment(mut self, partition: i32, brokers: Vec<i32>) -> Self {
        self.assignments.insert(partition, brokers);
        self
    }

    /// Whether an existing topic has the partitions and replicas of this one.
    pub(super) fn matches(&self, topic: &TopicDescription) -> bool {
        let count = |length: usize| i32::try_from(length).unwrap_or(i32::MAX);
        if !self.assignments.is_empty() {
            let existing = topic.partitions.iter().map(|one| (&one.partition, &one.replicas));
            return existing.eq(self.assignments.iter());
        }
        let replicas = topic.partitions.first().map_or(0, |first| count(first.replicas.len()));
        self.partitions.is_none_or(|wanted| wanted == count(topic.partitions.len()))
            && self.replication_factor.is_none_or(|wanted| i32::from(wanted) == replicas)
    }

    pub(super) fn to_wire(&self) -> CreatableTopic {
        let assigned = !self.assignments.is_empty();
        CreatableTopic {
            name: self.name.clone(),
            num_partitions: if assigned { -1 } else { self.partitions.unwrap_or(-1) },
            replication_factor: if assigned { -1 } else { self.replication_factor.unwrap_or(-1) },
            assignments: self
                .assignments
                .iter()
                .map(|(partition, brokers)| CreatableReplicaAssignment {
                    partition_index: *partition,
                    broker_ids: brokers.clone(),
                    ..Default::default()
                })
                .collect(),
            configs: self
                .configs
                .iter()
                .map(|(name, value)| CreatableTopicConfig {
                    name: name.clone(),
                    value: Some(value.clone()),
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        }
    }
}

/// A topic that was created, or would have been with `validate_only`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CreatedTopic {
    /// Its id; zero from brokers without topic ids.
    pub topic_id: TopicId,
    /// The number of partitions, if the broker returns it.
    pub partitions: Option<i32>,
    /// The number of replicas, if the broker returns it.
    pub replication_factor: Option<i16>,
    /// Its configuration, if the broker returns it.
    pub configs: Vec<ConfigEntry>,
}

impl CreatedTopic {
    pub(super) fn from_wire(topic: CreatableTopicResult) -> Self {
        let configs = topic.configs.unwrap_or_default().into_iter().map(|config| ConfigEntry {
            name: config.name,
            value: config.value,
            source: ConfigSource::from_wire(config.config_source),
            is_read_only: config.read_only,
            is_sensitive: config.is_sensitive,
            config_type: ConfigType::Unknown,
            documentation: None,
            synonyms: Vec::new(),
        });
        CreatedTopic {
            topic_id: topic.topic_id,
            partitions: Some(topic.num_partitions).filter(|count| *count >= 0),
            replication_factor: Some(topic.replication_factor).filter(|count| *count >= 0),
            configs: configs.collect(),
        }
    }
}

/// More partitions for a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewPartitions {
    pub(super) topic: String,
    pub(super) total: i32,
    pub(super) assignments: Option<Vec<Vec<i32>>>,
}

impl NewPartitions {
    /// Raises the number of partitions of `topic` to `total`.
    pub fn up_to(topic: impl Into<String>, total: i32) -> Self {
        NewPartitions { topic: topic.into(), total, assignments: None }
    }

    /// Names the brokers of each new partition.
    pub fn assignments(mut self, brokers: Vec<Vec<i32>>) -> Self {
        self.assignments = Some(brokers);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::super::topic_description::PartitionDescription;
    use super::*;

    fn existing(replicas: &[&[i32]]) -> TopicDescription {
        let partition = |(partition, replicas): (i32, &&[i32])| PartitionDescription {
            partition,
            leader: None,
            leader_epoch: -1,
            replicas: replicas.to_vec(),
            isr: Vec::new(),
            eligible: Vec::new(),
            is_pinned: false,
            offline_replicas: Vec::new(),
            error: None,
        };
        TopicDescription {
            name: "t".to_owned(),
            topic_id: TopicId::ZERO,
            is_internal: false,
            partitions: (0..).zip(replicas).map(partition).collect(),
        }
    }

    #[test]
    fn an_existing_topic_matches_if_it_has_what_was_requested() {
        let topic = existing(&[&[1, 2], &[2, 3]]);
        let new = || NewTopic::new("t");
        assert!(new().matches(&topic));
        assert!(new().partitions(2).replication_factor(2).matches(&topic));
        assert!(!new().partitions(3).matches(&topic));
        assert!(!new().replication_factor(3).matches(&topic));
        let assigned = new().assignment(0, vec![1, 2]);
        assert!(!assigned.matches(&topic));
        assert!(assigned.assignment(1, vec![2, 3]).matches(&topic));
    }
}
