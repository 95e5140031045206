//! The metadata image: the state that results from the metadata log, up to some index.
//!
//! The records in [`crate::record`] change it. They always fit in a log that this broker wrote.
//! They fail if the log is corrupt in a way that checksums do not detect, or if another version
//! wrote it.
//!
//! The copies of an image share their unchanged parts. The first change to a topic copies a 64th of
//! the map of topics, and up to 64 of the topic's partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use varve_protocol::history::OperationId;
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::mirror::{MirrorRule, MirrorSource};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, DirectoryId, TopicId, TopicIdPartition};
use varve_replication::{AckRule, Assignment};

use super::broker_image::BrokerImage;
use super::topic_image::{PartitionImage, TopicImage};
use crate::bucket::BucketRecord;
use crate::group_settings::GroupSettings;
use crate::history::History;
use crate::security_image::SecurityImage;
use crate::shared_list::SharedList;
use crate::topic_config::{
    AlterError, BACKUP_ENABLE, ConfigLayers, ConfigMap, GroupValues, MinInSync,
    REMOTE_COPY_DISABLE, REMOTE_URL, SETTING_BYTES_MAX, StaticConfig,
};

/// The size of a setting's record without its strings, rounded up.
const SETTING_OVERHEAD_BYTES: usize = 32;
/// Longer values get only half of the room, so that they leave some for ordinary settings.
const SHORT_VALUE_BYTES_MAX: usize = 128;

/// All metadata, as of one index of the metadata log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MetadataImage {
    pub(crate) cluster_id: Arc<str>,
    pub(crate) cluster_version: ClusterVersion,
    pub(crate) brokers: BTreeMap<BrokerId, Arc<BrokerImage>>,
    pub(crate) lost_directories: BTreeSet<DirectoryId>,
    /// Also the deleted topics that are kept for an undo.
    pub(crate) topics: OrdMap<TopicId, Arc<TopicImage>>,
    /// Invariant: exactly the names of the `topics` that are not deleted.
    pub(crate) ids_by_name: OrdMap<Arc<str>, TopicId>,
    /// The names with `.` read as `_`, which must not collide in metric names.
    pub(crate) ids_by_folded_name: OrdMap<Arc<str>, TopicId>,
    /// Invariant: the sum of the partitions of `topics`.
    pub(crate) partition_count: usize,
    /// Invariant: those of them in deleted topics.
    pub(crate) deleted_partition_count: usize,
    /// Invariant: the sum of [`setting_size`] for all settings of topics.
    pub(crate) setting_bytes: usize,
    /// Invariant: the part of `setting_bytes` that belongs to deleted topics.
    pub(crate) deleted_setting_bytes: usize,
    pub(crate) broker_configs: BTreeMap<BrokerId, Arc<ConfigMap>>,
    pub(crate) cluster_configs: Arc<ConfigMap>,
    pub(crate) group_settings: GroupSettings,
    /// `None` until the first broker has registered.
    pub(crate) cluster_settings: Option<Arc<ConfigMap>>,
    pub(crate) producer_ids: Option<ProducerIdsImage>,
    pub(crate) broker_epoch_last: BrokerEpoch,
    /// Invariant: at least the number of `topics`.
    pub(crate) topics_created: u64,
    pub(crate) security: SecurityImage,
    pub(crate) bucket: BucketRecord,
    pub(crate) session_timeout_ms: Option<i64>,
    pub(crate) history: History,
    pub(crate) mirror_rules: Arc<BTreeSet<MirrorRule>>,
}

/// The last block of producer ids that a broker was given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProducerIdsImage {
    pub(crate) broker: BrokerId,
    pub(crate) broker_epoch: Option<BrokerEpoch>,
    /// The first id that is not allocated.
    pub(crate) next: i64,
}

/// A record that does not fit the image: corruption, or a mistake.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The record names a topic that the image does not have.
    #[error("a {record} record has the unknown topic id {topic_id}")]
    UnknownTopic {
        /// The kind of record.
        record: &'static str,
        topic_id: TopicId,
    },
    /// The record names a partition that the image does not have.
    #[error("a record changes the unknown partition {0}")]
    UnknownPartition(TopicIdPartition),
    /// The record names a broker, or a registration of one, that the image does not have.
    #[error("a record changes broker {0}, which is not registered with this broker epoch")]
    UnknownBroker(BrokerId),
    /// A new partition is not the topic's next.
    #[error("a record adds partition {found}, but the topic has {partition_count} partitions")]
    PartitionOutOfOrder {
        found: TopicIdPartition,
        /// How many the topic has.
        partition_count: usize,
    },
    /// A topic's id or name is taken.
    #[error("a record creates topic {name} with id {id}, but the name or the id already exists")]
    TopicExists { id: TopicId, name: String },
    /// A second, different cluster id.
    #[error("a record has the cluster id {found}, but this log belongs to cluster {expected}")]
    OtherCluster { found: String, expected: String },
    /// Producer ids went back.
    #[error(
        "a record allocates producer ids below {found}, but those below {next} are already \
         allocated"
    )]
    ProducerIdsGoBack { found: i64, next: i64 },
}

impl MetadataImage {
    /// The cluster's id in Kafka's text form; empty before the first record.
    #[must_use]
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// Decides which records and file formats brokers may write.
    #[must_use]
    pub fn cluster_version(&self) -> ClusterVersion {
        self.cluster_version
    }

    #[must_use]
    pub fn security(&self) -> &SecurityImage {
        &self.security
    }

    #[must_use]
    pub fn history(&self) -> &History {
        &self.history
    }

    #[must_use]
    pub fn bucket(&self) -> &BucketRecord {
        &self.bucket
    }

    /// The session timeout on which the leases of brokers may rest. `None` for the default.
    #[must_use]
    pub fn session_timeout_ms(&self) -> Option<i64> {
        self.session_timeout_ms
    }

    /// Whether some records may exist only in the bucket.
    #[must_use]
    pub fn has_remote_records(&self) -> bool {
        self.stored_topics()
            .flat_map(|topic| &topic.partitions)
            .any(|partition| partition.remote.served().has_records())
    }

    /// What the bucket has of each partition of the offsets topic.
    #[must_use]
    pub fn offset_pointers(&self) -> Vec<RemoteLog> {
        let topic = self.topic(crate::CONSUMER_OFFSETS).into_iter();
        topic.flat_map(|topic| &topic.partitions).map(|partition| partition.remote).collect()
    }

    /// Whether the bucket gets a copy of a topic that is not tiered.
    #[must_use]
    pub fn is_backed_up(&self, topic: &TopicImage, fixed: &StaticConfig) -> bool {
        let layers = self.config_layers(None, fixed);
        !topic.is_internal
            && !topic.is_tiered()
            && layers.broker_value(REMOTE_URL).is_some()
            && layers.topic_values(&topic.configs).boolean(BACKUP_ENABLE)
    }

    /// Whether the bucket gets the new records of a topic.
    #[must_use]
    pub fn is_uploaded(&self, topic: &TopicImage, fixed: &StaticConfig) -> bool {
        let values = self.config_layers(None, fixed).topic_values(&topic.configs);
        (topic.is_tiered() && !values.boolean(REMOTE_COPY_DISABLE))
            || self.is_backed_up(topic, fixed)
    }

    /// A topic by name. Does not allocate.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<&Arc<TopicImage>> {
        self.ids_by_name.get(name).and_then(|id| self.topics.get(id))
    }

    /// A topic by id, unless it is deleted. Does not allocate.
    #[must_use]
    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<TopicImage>> {
        self.stored_topic(id).filter(|topic| topic.deleted_by.is_none())
    }

    /// A topic by id, also if it is deleted and kept for an undo. For code that takes care of replicas
    /// and objects; clients must not see the result.
    #[must_use]
    pub fn stored_topic(&self, id: TopicId) -> Option<&Arc<TopicImage>> {
        self.topics.get(&id)
    }

    /// A topic's id by name. Does not allocate.
    #[must_use]
    pub fn topic_id(&self, name: &str) -> Option<TopicId> {
        self.ids_by_name.get(name).copied()
    }

    /// A partition of a [stored topic](Self::stored_topic).
    #[must_use]
    pub fn partition(&self, partition: &TopicIdPartition) -> Option<&PartitionImage> {
        self.topics.get(&partition.topic_id)?.partition(partition.partition)
    }

    /// The topics that are not deleted, by id.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<TopicImage>> {
        self.stored_topics().filter(|topic| topic.deleted_by.is_none())
    }

    /// All [stored topics](Self::stored_topic), by id.
    pub fn stored_topics(&self) -> impl Iterator<Item = &Arc<TopicImage>> {
        self.topics.values()
    }

    #[must_use]
    pub fn topics_by_name(&self) -> Vec<&Arc<TopicImage>> {
        let mut topics: Vec<_> = self.topics().collect();
        topics.sort_unstable_by(|left, right| left.name.cmp(&right.name));
        topics
    }

    /// The topic whose name is the same once `.` is read as `_`, if there is one.
    #[must_use]
    pub fn topic_colliding_with(&self, name: &str) -> Option<&Arc<TopicImage>> {
        let id = self.ids_by_folded_name.get(&*fold_name(name))?;
        self.topics.get(id)
    }

    #[must_use]
    pub fn topic_count(&self) -> usize {
        self.ids_by_name.len()
    }

    /// The number of partitions of all topics that are not deleted.
    #[must_use]
    pub fn partition_count(&self) -> usize {
        self.partition_count - self.deleted_partition_count
    }

    /// The number of partitions of all [stored topics](Self::stored_topic).
    #[must_use]
    pub fn stored_partition_count(&self) -> usize {
        self.partition_count
    }

    #[must_use]
    pub fn broker(&self, id: BrokerId) -> Option<&Arc<BrokerImage>> {
        self.brokers.get(&id)
    }

    /// All brokers, by id.
    pub fn brokers(&self) -> impl Iterator<Item = &Arc<BrokerImage>> {
        self.brokers.values()
    }

    /// The number of registered brokers.
    #[must_use]
    pub fn broker_count(&self) -> usize {
        self.brokers.len()
    }

    /// Whether a recovery or a decommission has excluded this data directory.
    #[must_use]
    pub fn is_lost(&self, directory: DirectoryId) -> bool {
        self.lost_directories.contains(&directory)
    }

    /// Whether every directory that `other` excludes is excluded here too.
    #[must_use]
    pub fn has_lost_directories_of(&self, other: &Self) -> bool {
        other.lost_directories.iter().all(|directory| self.is_lost(*directory))
    }

    /// The dynamic values of one broker.
    #[must_use]
    pub fn broker_configs(&self, id: BrokerId) -> Option<&ConfigMap> {
        self.broker_configs.get(&id).map(Arc::as_ref)
    }

    /// The dynamic values of all brokers.
    #[must_use]
    pub fn cluster_configs(&self) -> &ConfigMap {
        &self.cluster_configs
    }

    /// The settings of a group, which need not exist.
    #[must_use]
    pub fn group_values(&self, group: &str) -> GroupValues<'_> {
        static EMPTY: ConfigMap = ConfigMap::new();
        // A broker's file has no defaults of groups.
        static NO_FILE: StaticConfig = StaticConfig::EMPTY;
        let overrides = self.group_settings.configs(group).unwrap_or(&EMPTY);
        GroupValues { overrides, layers: self.config_layers(None, &NO_FILE) }
    }

    /// The groups that have settings, sorted by name.
    pub fn configured_groups(&self) -> impl Iterator<Item = &str> {
        self.group_settings.groups()
    }

    /// Checks that `owner` may make `changes` to the settings of a group, which are then charged to it.
    ///
    /// # Errors
    /// [`AlterError::NoRoomForGroup`] if they grow, and the owner would leave too little for others.
    pub fn check_group_setting_room(
        &self,
        group: &str,
        owner: &str,
        changes: &[(String, Option<String>)],
    ) -> Result<(), AlterError> {
        self.group_settings.check_room(group, owner, changes)
    }

    /// Checks that a topic may get `changes`. Every broker keeps the settings in memory, and every backup has them.
    ///
    /// # Errors
    /// [`AlterError::NoRoom`] if the settings have reached their limit, and a change adds one or makes one longer.
    pub fn check_setting_room(
        &self,
        current: &ConfigMap,
        changes: &[(String, Option<String>)],
    ) -> Result<(), AlterError> {
        let lacks_room = |(name, value): &(String, Option<String>)| {
            let length = value.as_ref().map(String::len);
            let share = if length > Some(SHORT_VALUE_BYTES_MAX) { 2 } else { 1 };
            length > current.get(name).map(String::len)
                && self.setting_bytes - self.deleted_setting_bytes >= SETTING_BYTES_MAX / share
        };
        match changes.iter().any(lacks_room) {
            true => Err(AlterError::NoRoom),
            false => Ok(()),
        }
    }

    /// The rules that start mirrors of future topics, ordered by source.
    pub fn mirror_rules(&self) -> impl Iterator<Item = &MirrorRule> {
        self.mirror_rules.iter()
    }

    /// The topics that follow the source with this name, or have followed it until their promotion.
    pub fn mirrors_of<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = (&'a Arc<TopicImage>, &'a MirrorSource)> {
        self.topics().filter_map(move |topic| {
            Some((topic, topic.source.as_deref().filter(|source| source.name == name)?))
        })
    }

    /// The names of the sources that a topic or a rule refers to.
    #[must_use]
    pub fn mirror_sources(&self) -> BTreeSet<&str> {
        let of_topics = self.topics().filter_map(|topic| Some(&*topic.source.as_ref()?.name));
        of_topics.chain(self.mirror_rules().map(|rule| &*rule.source)).collect()
    }

    /// The size of the settings of all deleted topics. It does not count for [`Self::check_setting_room`].
    #[must_use]
    pub fn deleted_setting_bytes(&self) -> usize {
        self.deleted_setting_bytes
    }

    /// The first values of the settings of the whole cluster. A registered broker always has them.
    #[must_use]
    pub fn cluster_settings(&self) -> Option<&ConfigMap> {
        self.cluster_settings.as_deref()
    }

    /// The number of voters that default replication factors follow. A cluster has two voters while
    /// one of three is replaced. Topics that are created then must still get three replicas.
    #[must_use]
    pub fn nominal_voter_count(&self, voter_count: usize) -> usize {
        if voter_count == 2 && self.brokers().count() > 2 { 3 } else { voter_count }
    }

    /// The configuration layers below a topic's own values, for `broker`. `None` leaves out the
    /// dynamic values of single brokers: the controller decides by values that apply to all brokers.
    #[must_use]
    pub fn config_layers<'a>(
        &'a self,
        broker: Option<BrokerId>,
        fixed: &'a StaticConfig,
    ) -> ConfigLayers<'a> {
        static EMPTY: ConfigMap = ConfigMap::new();
        let broker = broker.and_then(|id| self.broker_configs(id)).unwrap_or(&EMPTY);
        ConfigLayers {
            broker,
            cluster: self.cluster_configs(),
            stored: self.cluster_settings(),
            fixed,
        }
    }

    /// The first producer id that is not allocated.
    #[must_use]
    pub fn next_producer_id(&self) -> i64 {
        self.producer_ids.map_or(0, |block| block.next)
    }

    /// The highest epoch that a broker has registered with.
    #[must_use]
    pub fn broker_epoch_last(&self) -> BrokerEpoch {
        self.broker_epoch_last
    }

    /// How many topics were ever created, including deleted ones.
    #[must_use]
    pub fn topics_created(&self) -> u64 {
        self.topics_created
    }

    /// Adds a topic without partitions.
    ///
    /// # Errors
    /// [`ApplyError::TopicExists`] when the id or the name is taken.
    pub(crate) fn add_topic(
        &mut self,
        id: TopicId,
        name: &str,
        is_internal: bool,
    ) -> Result<(), ApplyError> {
        if self.topics.contains_key(&id) || self.ids_by_name.contains_key(name) {
            return Err(ApplyError::TopicExists { id, name: name.to_owned() });
        }
        let name: Arc<str> = Arc::from(name);
        let topic = TopicImage {
            id,
            name: name.clone(),
            is_internal,
            partitions: SharedList::default(),
            configs: ConfigMap::new(),
            deleted_by: None,
            former_retentions: Vec::new(),
            source: None,
        };
        self.ids_by_folded_name.insert(fold_name(&name), id);
        self.ids_by_name.insert(name, id);
        self.topics.insert(id, Arc::new(topic));
        Ok(())
    }

    /// Removes a topic with its partitions and its configuration. Returns none if it does not
    /// exist.
    pub(crate) fn remove_topic(&mut self, id: TopicId) -> Option<Arc<TopicImage>> {
        let topic = self.topics.remove(&id)?;
        match topic.deleted_by {
            Some(_) => {
                self.deleted_partition_count -= topic.partitions.len();
                self.deleted_setting_bytes -= topic.setting_bytes();
            }
            None => self.free_name(&topic),
        }
        self.partition_count -= topic.partitions.len();
        self.setting_bytes -= topic.setting_bytes();
        Some(topic)
    }

    /// Makes a topic a deleted one. Returns it as it was.
    pub(crate) fn hide_topic(
        &mut self,
        topic_id: TopicId,
        operation: OperationId,
    ) -> Result<Arc<TopicImage>, ApplyError> {
        let record = "hide topic";
        let topic = self.topic_by_id(topic_id).cloned();
        let topic = topic.ok_or(ApplyError::UnknownTopic { record, topic_id })?;
        self.free_name(&topic);
        self.deleted_partition_count += topic.partitions.len();
        self.deleted_setting_bytes += topic.setting_bytes();
        self.topic_mut(topic_id, record)?.deleted_by = Some(operation);
        Ok(topic)
    }

    /// Gives a deleted topic a name.
    pub(crate) fn restore_topic(&mut self, id: TopicId, name: &str) -> Result<(), ApplyError> {
        if self.topic_by_id(id).is_some() || self.ids_by_name.contains_key(name) {
            return Err(ApplyError::TopicExists { id, name: name.to_owned() });
        }
        let name: Arc<str> = Arc::from(name);
        let topic = self.topic_mut(id, "restore topic")?;
        topic.name = Arc::clone(&name);
        topic.deleted_by = None;
        let partition_count = topic.partitions.len();
        let setting_bytes = topic.setting_bytes();
        self.deleted_partition_count -= partition_count;
        self.deleted_setting_bytes -= setting_bytes;
        self.ids_by_folded_name.insert(fold_name(&name), id);
        self.ids_by_name.insert(name, id);
        Ok(())
    }

    fn free_name(&mut self, topic: &TopicImage) {
        self.ids_by_name.remove(&topic.name);
        let folded = fold_name(&topic.name);
        if self.ids_by_folded_name.get(&folded) == Some(&topic.id) {
            self.ids_by_folded_name.remove(&folded);
        }
    }

    /// The registration that a record changes.
    pub(crate) fn broker_mut(
        &mut self,
        id: BrokerId,
        epoch: BrokerEpoch,
    ) -> Result<&mut BrokerImage, ApplyError> {
        let broker = self.brokers.get_mut(&id).filter(|broker| broker.epoch == epoch);
        broker.map(Arc::make_mut).ok_or(ApplyError::UnknownBroker(id))
    }

    /// A topic that a record of the kind `record` changes.
    ///
    /// # Errors
    /// [`ApplyError::UnknownTopic`].
    pub(crate) fn topic_mut(
        &mut self,
        topic_id: TopicId,
        record: &'static str,
    ) -> Result<&mut TopicImage, ApplyError> {
        // Copies a part of the map and of the topic when an older image shares them.
        let topic = self.topics.get_mut(&topic_id).map(Arc::make_mut);
        topic.ok_or(ApplyError::UnknownTopic { record, topic_id })
    }

    /// What the replicas of a partition need to know. `rule` is that of its topic.
    #[must_use]
    pub fn assignment(&self, partition: &PartitionImage, rule: MinInSync) -> Assignment {
        let replica = |id: &BrokerId| {
            (*id, self.broker(*id).and_then(|broker| broker.rack.as_deref()).map(Arc::from))
        };
        let is_ejected =
            |id: &BrokerId| self.broker(*id).is_some_and(|broker| broker.ejected_for.is_some());
        Assignment {
            leader: partition.leader,
            leader_epoch: partition.leader_epoch,
            partition_epoch: partition.partition_epoch,
            replicas: partition.replicas.iter().map(replica).collect(),
            adding: partition.adding.clone(),
            isr: partition.isr.clone(),
            elr: partition.elr.clone(),
            ejected: partition.replicas.iter().copied().filter(is_ejected).collect(),
            recovery: partition.recovery,
            // A recovery can leave a single broker, which has no controller to report to.
            is_handover_due: partition.is_handover_due && partition.replicas.len() > 1,
            rule: AckRule {
                replicas_min: rule.replicas(partition.replication_factor()),
                domains_min: rule.domains(),
            },
            remote: partition.remote,
            hidden_end: partition.hidden_end(),
            mirror: partition.mirror,
        }
    }
}

/// About the bytes that a setting has in a snapshot.
pub(crate) fn setting_size(name: &str, value: Option<&String>) -> usize {
    value.map_or(0, |value| SETTING_OVERHEAD_BYTES + name.len() + value.len())
}

/// Kafka's rule: `.` and `_` are the same in metric names.
fn fold_name(name: &str) -> Arc<str> {
    Arc::from(name.replace('.', "_"))
}
