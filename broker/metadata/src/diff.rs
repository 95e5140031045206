//! The difference between two images when the records between them are not known: a follower that
//! was far behind received a snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use varve_protocol::vocabulary::{BrokerId, TopicId};

use super::broker_image::BrokerImage;
use super::delta::Delta;
use super::image::MetadataImage;
use super::topic_image::TopicImage;
use crate::topic_config::ConfigMap;

/// What changed from `old` to `new`.
#[must_use]
pub fn diff(old: &MetadataImage, new: &MetadataImage) -> Delta {
    let mut delta = Delta::default();
    // No `..`: the compiler names this place when the image gets a field.
    let MetadataImage {
        brokers,
        topics,
        broker_configs,
        cluster_configs,
        cluster_settings,
        // They follow from the topics.
        ids_by_name: _,
        ids_by_folded_name: _,
        partition_count: _,
        deleted_partition_count: _,
        setting_bytes: _,
        deleted_setting_bytes: _,
        // A delta does not contain these.
        cluster_id: _,
        cluster_version: _,
        lost_directories: _,
        producer_ids: _,
        broker_epoch_last: _,
        topics_created: _,
        security: _,
        group_settings: _,
        bucket: _,
        session_timeout_ms: _,
        history: _,
        mirror_rules: _,
    } = new;
    diff_brokers(&old.brokers, brokers, &mut delta);
    diff_topics(&old.topics, topics, &mut delta);
    let old_configs = configs_of_registered(&old.brokers, &old.broker_configs);
    delta.broker_configs_changed = old.cluster_configs != *cluster_configs
        || old.cluster_settings != *cluster_settings
        || !old_configs.eq(configs_of_registered(brokers, broker_configs));
    delta
}

fn diff_brokers(
    old: &BTreeMap<BrokerId, Arc<BrokerImage>>,
    new: &BTreeMap<BrokerId, Arc<BrokerImage>>,
    delta: &mut Delta,
) {
    for (id, broker) in new {
        let before = old.get(id);
        if before != Some(broker) {
            delta.brokers.insert(*id);
        }
        if before.is_some_and(|before| !before.is_same_for_leaders(broker)) {
            delta.brokers_changed_for_leaders.insert(*id);
        }
    }
    delta.brokers.extend(old.keys().filter(|id| !new.contains_key(id)));
}

fn configs_of_registered<'a>(
    brokers: &'a BTreeMap<BrokerId, Arc<BrokerImage>>,
    configs: &'a BTreeMap<BrokerId, Arc<ConfigMap>>,
) -> impl Iterator<Item = (&'a BrokerId, Option<&'a Arc<ConfigMap>>)> {
    brokers.keys().map(|id| (id, configs.get(id)))
}

fn diff_topics(
    old: &OrdMap<TopicId, Arc<TopicImage>>,
    new: &OrdMap<TopicId, Arc<TopicImage>>,
    delta: &mut Delta,
) {
    let is_visible = |topic: &TopicImage, topics: &OrdMap<TopicId, Arc<TopicImage>>| {
        let other = topics.get(&topic.id);
        other.is_some_and(|other| other.deleted_by.is_none() && other.name == topic.name)
    };
    for topic in old.values() {
        if topic.deleted_by.is_none() && !is_visible(topic, new) {
            delta.topics_removed.push(Arc::clone(topic));
        }
        if !new.contains_key(&topic.id) {
            delta.topics_dropped.push(Arc::clone(topic));
        }
    }
    for topic in new.values() {
        let before = old.get(&topic.id);
        if topic.deleted_by.is_none() && !is_visible(topic, old) {
            delta.topics_created.insert(topic.id);
        }
        if before.is_some_and(|before| {
            before.configs != topic.configs
                || before.source != topic.source
                || before.former_retentions != topic.former_retentions
        }) {
            delta.topic_configs_changed.insert(topic.id);
        }
        for (name, partition) in topic.topic_id_partitions().zip(&topic.partitions) {
            match before.and_then(|before| before.partition(name.partition)) {
                None => drop(delta.partitions_created.insert(name)),
                Some(before) if before != partition => {
                    delta.partitions_changed.insert(name);
                }
                Some(_) => {}
            }
        }
    }
}
