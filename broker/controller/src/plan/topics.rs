//! Creating and deleting topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use varve_metadata::record::{ConfigRecord, ConfigTarget, MetadataRecord, TopicRecord};
use varve_metadata::topic_config::{AlterError, ConfigEdit, ConfigMap, alter_topic_configs};
use varve_metadata::{
    BrokerIntent, CLUSTER_METADATA, MetadataImage, TopicImage, check_topic_name, is_internal_topic,
};
use varve_protocol::vocabulary::{BrokerId, TopicId};
use varve_replication::choose_replicas;

use super::super::placement::candidates;
use super::error::{DrainedBroker, TopicError};
use super::{PlanSettings, partition_record};

pub(super) const CLEANUP_POLICY: &str = "cleanup.policy";
/// The policy of internal topics. Each has it as its own value, so that no default applies.
pub(super) const COMPACT: &str = "compact";

/// A request for a new topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewTopic {
    pub name: String,
    /// How many partitions; none for the default.
    pub partition_count: Option<i32>,
    /// How many replicas of each; none for the default.
    pub replication_factor: Option<i16>,
    /// Replicas chosen by the client; empty to let the broker choose.
    pub assignments: Vec<ReplicaAssignment>,
    pub configs: Vec<(String, Option<String>)>,
}

impl NewTopic {
    /// A topic with all defaults.
    pub fn named(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }
}

/// Replicas of one partition, chosen by the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaAssignment {
    pub partition: i32,
    /// Its replicas, preferred leader first.
    pub brokers: Vec<i32>,
}

/// A topic that can be created.
#[derive(Debug, Clone)]
pub struct PlannedTopic {
    pub records: Vec<MetadataRecord>,
    pub id: TopicId,
    /// How many partitions it has.
    pub partition_count: i32,
    /// How many replicas each has.
    pub replication_factor: i16,
    /// Its own configuration values.
    pub configs: ConfigMap,
}

/// How a client names a topic to be deleted.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum TopicSelector {
    Name(String),
    Id(TopicId),
}

/// Plans a topic under the new id `id`.
///
/// # Errors
/// [`TopicError`] when the request contradicts the image, Kafka's rules or the limits.
pub fn plan_create_topic(
    image: &MetadataImage,
    settings: &PlanSettings,
    request: &NewTopic,
    id: TopicId,
) -> Result<PlannedTopic, TopicError> {
    check_name(image, &request.name)?;
    let mut configs = check_configs(image, settings, &request.configs)?;
    let is_internal = is_internal_topic(&request.name);
    if is_internal && configs.entry(CLEANUP_POLICY.into()).or_insert(COMPACT.into()) != COMPACT {
        return Err(TopicError::Config(AlterError::NotCompacted));
    }
    if !is_internal {
        image
            .check_setting_room(&ConfigMap::new(), &request.configs)
            .map_err(TopicError::Config)?;
    }
    let replicas = if request.assignments.is_empty() {
        automatic_replicas(image, settings, request)?
    } else {
        manual_replicas(request, image)?
    };
    check_limits(image, settings, 0, replicas.len())?;
    let partition_count = i32::try_from(replicas.len()).expect("the limits are far below 2^31");
    let replication_factor = i16::try_from(replicas[0].len()).unwrap_or(i16::MAX);

    let mut records = Vec::with_capacity(1 + replicas.len() + configs.len());
    records.push(MetadataRecord::Topic(TopicRecord {
        id,
        name: request.name.clone(),
        is_internal,
    }));
    let is_pinned = !request.assignments.is_empty();
    let partitions = replicas.into_iter().enumerate();
    records.extend(partitions.map(|(index, replicas)| {
        MetadataRecord::Partition(partition_record(image, id, index, replicas, is_pinned))
    }));
    records.extend(configs.iter().map(|(name, value)| {
        MetadataRecord::Config(ConfigRecord {
            target: ConfigTarget::Topic(id),
            name: name.clone(),
            value: Some(value.clone()),
        })
    }));
    Ok(PlannedTopic { records, id, partition_count, replication_factor, configs })
}

/// Finds a topic that a client may delete.
///
/// # Errors
/// [`TopicError`] if it does not exist, or is internal or protected.
pub fn deletable_topic(
    image: &MetadataImage,
    selector: &TopicSelector,
) -> Result<Arc<TopicImage>, TopicError> {
    let topic = match selector {
        TopicSelector::Name(name) => image.topic(name).ok_or(TopicError::UnknownTopic)?,
        TopicSelector::Id(id) => image.topic_by_id(*id).ok_or(TopicError::UnknownTopicId)?,
    };
    if topic.is_internal {
        return Err(TopicError::Internal(topic.name.to_string()));
    }
    if topic.is_protected() {
        return Err(TopicError::Protected(topic.name.to_string()));
    }
    Ok(Arc::clone(topic))
}

/// Rejects more partitions than a request, a topic or the cluster may have.
pub(super) fn check_limits(
    image: &MetadataImage,
    settings: &PlanSettings,
    existing: usize,
    added: usize,
) -> Result<(), TopicError> {
    let limits = &settings.limits;
    if added > limits.new_partitions_max {
        return Err(TopicError::TooManyNewPartitions);
    }
    if existing + added > limits.topic_partitions_max {
        return Err(TopicError::TooManyTopicPartitions(limits.topic_partitions_max));
    }
    let partition_count = image.partition_count();
    if partition_count + added > limits.partitions_max {
        let partitions_max = limits.partitions_max;
        return Err(TopicError::TooManyPartitions { partition_count, partitions_max });
    }
    Ok(())
}

/// Checks one partition's manual replicas.
pub(super) fn check_assignment(
    brokers: &[i32],
    image: &MetadataImage,
    expected: Option<usize>,
) -> Result<Vec<BrokerId>, TopicError> {
    if brokers.is_empty() {
        return Err(TopicError::AssignmentEmpty);
    }
    for (index, broker) in brokers.iter().enumerate() {
        let known = image.broker(BrokerId(*broker));
        if known.ok_or(TopicError::AssignmentUnknownBroker(*broker))?.intent != BrokerIntent::Serve
        {
            return Err(DrainedBroker(*broker).into());
        }
        if brokers[..index].contains(broker) {
            return Err(TopicError::AssignmentBrokerTwice(*broker));
        }
    }
    let found = brokers.len();
    match expected.filter(|expected| *expected != found) {
        Some(expected) => Err(TopicError::AssignmentUneven { found, expected }),
        None => Ok(brokers.iter().copied().map(BrokerId).collect()),
    }
}

/// Checks a name for a topic that clients have created.
pub(crate) fn check_new_name(image: &MetadataImage, name: &str) -> Result<(), TopicError> {
    if is_internal_topic(name) {
        return Err(TopicError::Prohibited(name.to_owned()));
    }
    check_name(image, name)
}

fn check_name(image: &MetadataImage, name: &str) -> Result<(), TopicError> {
    if name == CLUSTER_METADATA {
        return Err(TopicError::Prohibited(name.to_owned()));
    }
    check_topic_name(name)?;
    if image.topic(name).is_some() {
        return Err(TopicError::Exists(name.to_owned()));
    }
    match image.topic_colliding_with(name) {
        Some(existing) => Err(TopicError::Collision {
            name: name.to_owned(),
            existing: existing.name.to_string(),
        }),
        None => Ok(()),
    }
}

fn check_configs(
    image: &MetadataImage,
    settings: &PlanSettings,
    configs: &[(String, Option<String>)],
) -> Result<ConfigMap, TopicError> {
    if let Some((name, _)) = configs.iter().find(|(_, value)| value.is_none()) {
        return Err(TopicError::NullConfig(name.clone()));
    }
    let edits: Vec<_> = configs
        .iter()
        .map(|(name, value)| ConfigEdit::set(name.clone(), value.clone().unwrap_or_default()))
        .collect();
    let layers = image.config_layers(None, &settings.fixed);
    let changes = alter_topic_configs(&ConfigMap::new(), &edits, &layers);
    let changes = changes.map_err(TopicError::Config)?;
    Ok(changes.into_iter().filter_map(|(name, value)| Some((name, value?))).collect())
}

fn automatic_replicas(
    image: &MetadataImage,
    settings: &PlanSettings,
    request: &NewTopic,
) -> Result<Vec<Vec<BrokerId>>, TopicError> {
    let layers = image.config_layers(None, &settings.fixed);
    let voter_count = image.nominal_voter_count(settings.voter_count);
    let replication_factor = match request.replication_factor {
        Some(found) => usize::try_from(found).unwrap_or(0),
        None if is_internal_topic(&request.name) => layers.internal_replication_factor(voter_count),
        None => layers.default_replication_factor(voter_count),
    };
    if replication_factor == 0 {
        return Err(TopicError::NoReplicas);
    }
    let partition_count = match request.partition_count {
        Some(found) => i64::from(found),
        None => layers.broker_integer("num.partitions"),
    };
    let partition_count = usize::try_from(partition_count).ok().filter(|count| *count > 0);
    let partition_count = partition_count.ok_or(TopicError::NoPartitions)?;
    // Before the replicas are computed, which takes memory for each.
    check_limits(image, settings, 0, partition_count)?;
    let candidates = candidates(image, replication_factor);
    let broker_count = candidates.len();
    if replication_factor > broker_count {
        return Err(TopicError::TooFewBrokers { replication_factor, broker_count });
    }
    let start = image.partition_count();
    Ok(choose_replicas(&candidates, partition_count, replication_factor, start))
}

fn manual_replicas(
    request: &NewTopic,
    image: &MetadataImage,
) -> Result<Vec<Vec<BrokerId>>, TopicError> {
    if request.replication_factor.is_some() {
        return Err(TopicError::AssignmentAndReplicationFactor);
    }
    if request.partition_count.is_some() {
        return Err(TopicError::AssignmentAndPartitionCount);
    }
    let mut replicas = BTreeMap::new();
    let mut expected = None;
    for assignment in &request.assignments {
        let brokers = check_assignment(&assignment.brokers, image, expected)?;
        expected = Some(brokers.len());
        if replicas.insert(assignment.partition, brokers).is_some() {
            return Err(TopicError::AssignmentTwice(assignment.partition));
        }
    }
    let is_consecutive = replicas.keys().zip(0..).all(|(found, expected)| *found == expected);
    if !is_consecutive {
        return Err(TopicError::AssignmentNotConsecutive);
    }
    Ok(replicas.into_values().collect())
}
