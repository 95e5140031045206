//! The records of a snapshot: those that lead to an image, without its history.

use bytes::Bytes;
use varve_protocol::history::AdminOperation;
use varve_protocol::release::ClusterVersion;

use super::broker_image::BrokerImage;
use super::codec::encode_batch;
use super::image::{MetadataImage, ProducerIdsImage};
use super::record::{
    AclRecord, ClusterIdRecord, ClusterSettingsRecord, ClusterVersionRecord, ConfigRecord,
    ConfigTarget, FormerRetentionRecord, HideTopicRecord, HistoryRecord, LostDirectoriesRecord,
    MetadataRecord, MirrorAclRecord, MirrorRuleRecord, MirrorSourceRecord, MirrorStateRecord,
    PartitionRecord, ProducerIdBlockRecord, QuotaRecord, RemoteLogRecord, RoleMemberRecord,
    SecretRecord, SessionTimeoutRecord, TopicRecord, TopicsCreatedRecord, TrimRecord,
};
use super::topic_image::{PartitionImage, TopicImage};
use crate::history::FormerRetention;
use crate::security_image::{SecurityImage, User};
use crate::topic_config::ConfigMap;

impl MetadataImage {
    /// Records that lead from an empty image to an equal one. Equal images have the same records in
    /// the same order.
    #[must_use]
    pub fn to_records(&self) -> Vec<MetadataRecord> {
        // No `..`: the compiler names this place when the image gets a field.
        let Self {
            cluster_id,
            cluster_version,
            brokers,
            lost_directories,
            topics,
            broker_configs,
            cluster_configs,
            group_settings,
            cluster_settings,
            producer_ids,
            topics_created,
            security,
            bucket,
            session_timeout_ms,
            history,
            mirror_rules,
            // They follow from the topics.
            ids_by_name: _,
            ids_by_folded_name: _,
            setting_bytes: _,
            deleted_setting_bytes: _,
            deleted_partition_count: _,
            partition_count,
            // Replay sets it to the highest epoch of the registered brokers.
            broker_epoch_last: _,
        } = self;
        let mut records = Vec::with_capacity(partition_count + 2 * topics.len() + 4);
        if !cluster_id.is_empty() {
            records.push(ClusterIdRecord { id: cluster_id.to_string() }.into());
        }
        if *cluster_version > ClusterVersion::FIRST {
            records.push(ClusterVersionRecord { version: *cluster_version }.into());
        }
        if let Some(settings) = cluster_settings {
            records.push(ClusterSettingsRecord { values: ConfigMap::clone(settings) }.into());
        }
        // By epoch, so that replay meets each registration in the order in which it happened.
        let mut brokers: Vec<_> = brokers.values().collect();
        brokers.sort_by_key(|broker| broker.epoch);
        records.extend(brokers.into_iter().map(|broker| BrokerImage::clone(broker).into()));
        if !lost_directories.is_empty() {
            let directories = lost_directories.iter().copied().collect();
            records.push(LostDirectoriesRecord { directories }.into());
        }
        records.extend(config_records(ConfigTarget::Cluster, cluster_configs));
        for (id, configs) in broker_configs {
            records.extend(config_records(ConfigTarget::Broker(*id), configs));
        }
        // Each deleted topic frees its name before the next one takes it.
        let deleted = topics.values().filter(|topic| topic.deleted_by.is_some());
        for topic in deleted.chain(self.topics()) {
            push_topic_records(topic, &mut records);
        }
        if let Some(ProducerIdsImage { broker, broker_epoch, next }) = *producer_ids {
            records.push(ProducerIdBlockRecord { broker, broker_epoch, next }.into());
        }
        if *topics_created > 0 {
            records.push(TopicsCreatedRecord { count: *topics_created }.into());
        }
        push_security_records(security, &mut records);
        records.extend((*bucket != Default::default()).then(|| bucket.clone().into()));
        records.extend(
            session_timeout_ms.map(|timeout_ms| SessionTimeoutRecord { timeout_ms }.into()),
        );
        records.extend(group_settings.records().map(MetadataRecord::from));
        let rule = |rule| MirrorRuleRecord { rule, is_present: true }.into();
        records.extend(mirror_rules.iter().cloned().map(rule));
        records.extend(history.iter().map(|operation| AdminOperation::clone(operation).into()));
        records.extend(history.erasures().cloned().map(MetadataRecord::from));
        let counters = HistoryRecord {
            removed: Vec::new(),
            last_id: history.last_id,
            unlisted_grants_after: history.unlisted_grants_after,
        };
        records.extend((counters != HistoryRecord::default()).then(|| counters.into()));
        records
    }

    /// Encodes [`Self::to_records`] as one batch.
    ///
    /// # Panics
    /// If the image results from a record that cannot be encoded. The log has no such record.
    #[must_use]
    pub fn to_snapshot(&self) -> Bytes {
        encode_batch(&self.to_records(), self.cluster_version)
            .expect("each string was encoded in the log")
    }

    /// A fingerprint: equal for equal images, on every broker.
    #[must_use]
    pub fn hash(&self) -> u64 {
        // FNV-1a with 64 bits.
        self.to_snapshot().iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
        })
    }
}

fn config_records(
    target: ConfigTarget,
    configs: &ConfigMap,
) -> impl Iterator<Item = MetadataRecord> + '_ {
    configs.iter().map(move |(name, value)| {
        ConfigRecord { target, name: name.clone(), value: Some(value.clone()) }.into()
    })
}

fn push_security_records(security: &SecurityImage, records: &mut Vec<MetadataRecord>) {
    let SecurityImage { acls, copied_acls, users, roles, quotas, secret } = security;
    if !secret.expose().is_empty() {
        records.push(SecretRecord { secret: secret.clone() }.into());
    }
    records.extend(users.values().map(|user| User::clone(user).into()));
    for (user, roles) in roles.iter() {
        let member = |role| RoleMemberRecord { role, user: user.clone(), is_member: true }.into();
        records.extend(roles.iter().cloned().map(member));
    }
    records.extend(acls.iter().map(|acl| AclRecord { acl: acl.clone(), is_present: true }.into()));
    for (acl, source) in copied_acls {
        records.push(MirrorAclRecord { source: source.clone(), acl: acl.clone() }.into());
    }
    for ((key, entity), value) in quotas.iter() {
        records.push(QuotaRecord { entity: entity.clone(), key: *key, value: *value }.into());
    }
}

fn push_topic_records(topic: &TopicImage, records: &mut Vec<MetadataRecord>) {
    let TopicImage {
        id,
        name,
        is_internal,
        partitions,
        configs,
        deleted_by,
        former_retentions,
        source,
    } = topic;
    let record = TopicRecord { id: *id, name: name.to_string(), is_internal: *is_internal };
    records.push(record.into());
    if let Some(source) = source.as_deref() {
        records.push(MirrorSourceRecord { topic_id: *id, source: Some(source.clone()) }.into());
    }
    for (name, partition) in topic.topic_id_partitions().zip(partitions) {
        let PartitionImage {
            replicas,
            isr,
            leader,
            leader_epoch,
            partition_epoch,
            elr,
            adding,
            removing,
            recovery,
            is_pinned,
            chosen_replicas,
            is_handover_due,
            remote,
            trims,
            mirror,
        } = partition.clone();
        let record = PartitionRecord {
            topic_id: name.topic_id,
            partition: name.partition,
            replicas,
            isr,
            leader,
            leader_epoch,
            partition_epoch,
            elr,
            adding,
            removing,
            recovery,
            is_pinned,
            chosen_replicas,
            is_handover_due,
        };
        records.push(record.into());
        let pointer =
            RemoteLogRecord { topic_id: name.topic_id, partition: name.partition, log: remote };
        records.extend((remote != Default::default()).then(|| pointer.into()));
        let record = |trim| TrimRecord { topic_id: *id, partition: name.partition, trim }.into();
        records.extend(trims.into_iter().map(record));
        let record =
            |state| MirrorStateRecord { topic_id: *id, partition: name.partition, state }.into();
        records.extend(mirror.map(record));
    }
    records.extend(config_records(ConfigTarget::Topic(*id), configs));
    for FormerRetention { operation, limits } in former_retentions.iter().copied() {
        records.push(FormerRetentionRecord { topic_id: *id, operation, limits }.into());
    }
    records.extend(deleted_by.map(|operation| HideTopicRecord { id: *id, operation }.into()));
}
