//! Gives a new cluster the metadata of a backup, or a running cluster one of its topics, in one entry.

use std::collections::BTreeSet;

use varve_metadata::record::{
    BucketRecord, ConfigRecord, ConfigTarget, Cut, MetadataRecord, PartitionRecord,
    ProducerIdBlockRecord, ReleaseRecord, RemoteLogRecord, RemoveTopicRecord, TopicRecord,
};
use varve_metadata::topic_config::{CLEANUP_PAUSED, REMOTE_URL, StaticConfig};
use varve_metadata::{
    CONSUMER_OFFSETS, MetadataImage, SecurityImage, TRANSACTION_STATE, TopicImage,
};
use varve_protocol::codec::Text;
use varve_protocol::history::OperationId;
use varve_protocol::messages::commit_remote_logs::{RemoteKind, RemoteLog};
use varve_protocol::messages::describe_events::{AdminEvent, Subject};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{LeaderEpoch, TopicId};
use varve_replication::choose_replicas;

use super::mirrors::paused_mirror;
use crate::change::{Change, ChangeError};
use crate::placement::candidates;
use crate::plan::{NewTopic, TopicError, partition_record, plan_create_topic};
use crate::planning::Planning;

/// Clients remember leader epochs and producer IDs from after the backup. Each restore skips this many.
const SKIPPED_EPOCHS: i32 = 1 << 20;
const SKIPPED_PRODUCER_IDS: i64 = 1 << 32;

/// The cluster must have taken over the bucket.
#[derive(Debug, Clone)]
pub struct Restore {
    /// The image in the backup.
    pub source: MetadataImage,
    /// The state of the bucket after the takeover.
    pub bucket: BucketRecord,
    /// Replaces the pointers of the offsets topic.
    pub offsets: Vec<RemoteLog>,
}

/// Why a cluster does not restore a backup. Nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error(
        "a restore needs an empty cluster, but this one has the topic {0}; stop all clients, and \
         start a new cluster with empty disks"
    )]
    HasTopic(String),
    /// The restored logs know the same IDs, and would take new batches for duplicates.
    #[error(
        "a producer has already connected to this cluster; stop all clients, and start a new cluster with empty disks"
    )]
    HasProducers,
    /// It may have had the topics of the backup, and IDs are never used twice.
    #[error(
        "this cluster has already used a bucket; unless an earlier restore has succeeded, restore into a new cluster with empty disks, \
         and start that without remote_storage_url, or without --tiered"
    )]
    HasBackups,
    #[error(
        "the backup needs cluster version {0}; upgrade all brokers, then run varve cluster upgrade finalize"
    )]
    NeedsVersion(ClusterVersion),
    /// Its producer IDs could collide with those of this cluster.
    #[error(
        "the topic is a mirror, which only the restore of a whole cluster brings back; start it again from its source"
    )]
    Mirror,
    #[error("no broker is available for new replicas; recommission a drained broker")]
    NoBrokers,
    #[error(transparent)]
    Topic(#[from] TopicError),
    #[error(
        "{reader} may read {target}, but could not read {topic}; choose another name, change the ACLs, or confirm \
         that with varve cluster restore"
    )]
    NewReader { reader: String, target: String, topic: String },
    #[error(
        "a purge is erasing records of this topic from the bucket; repeat this when varve history shows that it is complete"
    )]
    BeingErased,
    #[error("internal topics are restored only with the whole cluster")]
    Internal,
}

/// Returns the number of brokers that can get replicas.
///
/// # Errors
/// Why the cluster with `image` cannot restore `source`.
pub fn check_restore(image: &MetadataImage, source: &MetadataImage) -> Result<usize, RestoreError> {
    if image.bucket().sequence > 0 {
        return Err(RestoreError::HasBackups);
    }
    if let Some(topic) = image.topics().find(|topic| !topic.is_internal) {
        return Err(RestoreError::HasTopic(topic.name.to_string()));
    }
    if image.next_producer_id() > 0 {
        return Err(RestoreError::HasProducers);
    }
    if image.cluster_version() < source.cluster_version() {
        return Err(RestoreError::NeedsVersion(source.cluster_version()));
    }
    Some(candidates(image, usize::MAX).len())
        .filter(|count| *count > 0)
        .ok_or(RestoreError::NoBrokers)
}

impl Change for Restore {
    type Outcome = Result<(), RestoreError>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        if let Err(error) = check_restore(planning.image, &self.source) {
            return Ok(Err(error));
        }
        planning.reason = format!("backup {} is restored", self.bucket.restored_from);
        // Clients that have come too early create the internal topics.
        planning.apply(
            planning
                .image
                .topics()
                .map(|topic| RemoveTopicRecord { id: topic.id }.into())
                .collect(),
        );
        planning.apply(self.plan_settings(planning.image));
        // Its transactions would refer to records that the backup may lack.
        for topic in self.source.topics().filter(|topic| &*topic.name != TRANSACTION_STATE) {
            planning.apply(self.plan_topic(planning.image, topic));
        }
        let skipped = SKIPPED_PRODUCER_IDS.saturating_mul(self.restore_count().into());
        let next = self.source.next_producer_id().saturating_add(skipped);
        let block = ProducerIdBlockRecord { broker: planning.broker, broker_epoch: None, next };
        let number = self.bucket.restored_from;
        let change = format!("restored from backup {number} of {}", self.source.cluster_id());
        planning.add_event(AdminEvent::new(Subject::Cluster, change));
        let mut bucket = self.bucket;
        let began_at = self.source.bucket().cut.began_at;
        bucket.begun_cut = 1;
        bucket.cut = Cut { number: 1, began_at, offsets: self.offsets };
        planning.apply(vec![block.into(), bucket.into()]);
        Ok(Ok(()))
    }
}

impl Restore {
    /// The restores since the backup, including this one.
    fn restore_count(&self) -> i32 {
        let [after, before] = [&self.bucket, self.source.bucket()]
            .map(|bucket| BucketRecord::restore_count(bucket.sequence));
        i32::try_from(after.saturating_sub(before)).unwrap_or(i32::MAX)
    }

    /// Everything but topics and brokers. The users of the new cluster keep their passwords, and a paused
    /// cleanup stays paused.
    fn plan_settings(&self, image: &MetadataImage) -> Vec<MetadataRecord> {
        let setting = |name: &str, value| ConfigRecord {
            target: ConfigTarget::Cluster,
            name: name.to_owned(),
            value,
        };
        let own = image.cluster_configs().keys().filter(|name| *name != CLEANUP_PAUSED);
        let mut records: Vec<_> = own.map(|name| setting(name, None).into()).collect();
        let is_restored = |record: &MetadataRecord| match record {
            MetadataRecord::Config(config) => {
                config.target == ConfigTarget::Cluster
                    && (config.name != CLEANUP_PAUSED
                        || !image.cluster_configs().contains_key(&config.name))
            }
            MetadataRecord::User(user) => !image.security().users.contains_key(&user.name),
            MetadataRecord::ClusterSettings(_)
            | MetadataRecord::GroupConfig(_)
            | MetadataRecord::Secret(_)
            | MetadataRecord::RoleMember(_)
            | MetadataRecord::Acl(_)
            | MetadataRecord::MirrorAcl(_)
            | MetadataRecord::MirrorRule(_)
            | MetadataRecord::Quota(_) => true,
            _ => false,
        };
        records.extend(self.source.to_records().into_iter().filter(is_restored));
        records.push(setting(REMOTE_URL, Some(self.bucket.owned_url.clone())).into());
        records
    }

    fn plan_topic(&self, image: &MetadataImage, topic: &TopicImage) -> Vec<MetadataRecord> {
        let id = topic.id;
        let name = topic.name.to_string();
        let mut records = vec![TopicRecord { id, name, is_internal: topic.is_internal }.into()];
        let brokers = candidates(image, topic.replication_factor().max(1));
        let replication_factor = topic.replication_factor().clamp(1, brokers.len());
        let placed = choose_replicas(
            &brokers,
            topic.partitions.len(),
            replication_factor,
            image.partition_count(),
        );
        let skipped = SKIPPED_EPOCHS.saturating_mul(self.restore_count());
        for (index, (old, replicas)) in topic.partitions.iter().zip(placed).enumerate() {
            let leader_epoch = LeaderEpoch(old.leader_epoch.0.saturating_add(skipped));
            let new = PartitionRecord {
                leader_epoch,
                ..partition_record(image, id, index, replicas, false)
            };
            let log = self
                .offsets
                .get(index)
                .filter(|_| &*topic.name == CONSUMER_OFFSETS)
                .map_or_else(|| old.restorable(), |log| *log);
            let pointer =
                RemoteLogRecord { topic_id: id, partition: new.partition, log: to_load(log) };
            records.extend([new.into(), pointer.into()]);
        }
        records.extend(topic.configs.iter().map(|(name, value)| {
            ConfigRecord {
                target: ConfigTarget::Topic(id),
                name: name.clone(),
                value: Some(value.clone()),
            }
            .into()
        }));
        records.extend(paused_mirror(topic));
        records
    }
}

/// A leader must load a restored backup. It marks it as a backup again when the in-sync replicas have its records.
fn to_load(log: RemoteLog) -> RemoteLog {
    match log.kind {
        RemoteKind::Backup { .. } if log.has_records() => log.into_copy(),
        RemoteKind::Backup { has_only_copies, .. } => {
            RemoteLog { kind: RemoteKind::Backup { has_only_copies, is_exact: false }, ..log }
        }
        RemoteKind::None { .. } | RemoteKind::Tier | RemoteKind::Copy { .. } => log,
    }
}

/// Finds a topic in the image of a backup. `own` is that of the cluster.
///
/// A name stands for the topic that has it, or else for the last deleted one that had it. `NAME@ID` stands for the
/// topic as it was before that operation. A later backup has that only while the operation keeps its records.
#[must_use]
pub fn select_topic(
    backup: &MetadataImage,
    own: &MetadataImage,
    fixed: &StaticConfig,
    selector: &str,
) -> Option<TopicImage> {
    let Some((name, id)) = selector.split_once('@') else {
        let deletions = backup.history().deletions_of(selector);
        let deleted = deletions.filter_map(|deletion| backup.topic_deleted_by(deletion));
        return backup
            .topic(selector)
            .or_else(|| deleted.last())
            .map(|topic| TopicImage::clone(topic));
    };
    let id = OperationId(id.parse().ok()?);
    let stored = backup.history().get(id);
    let own = own.history().get(id).filter(|_| own.cluster_id() == backup.cluster_id());
    let operation =
        stored.or(own).filter(|_| stored.is_none_or(|stored| backup.keeps_records(stored)))?;
    let topic_id = match operation.action.topic() {
        Some((topic_id, former_name)) => (former_name == name).then_some(topic_id)?,
        None => backup.topic_id(name)?,
    };
    let topic = backup.stored_topic(topic_id)?;
    let configs = topic.log_configs(&backup.config_layers(None, fixed)).into_owned();
    let trims = topic.partitions.iter().flat_map(|partition| &partition.trims);
    let later: BTreeSet<_> =
        trims.map(|trim| trim.operation).filter(|other| *other >= id).collect();
    let release = |operation| MetadataRecord::from(ReleaseRecord { topic_id, operation });
    let mut before = backup.clone();
    before.apply_all(&Vec::from_iter(later.into_iter().map(release))).expect("the topic exists");
    Some(TopicImage { configs, ..TopicImage::clone(before.stored_topic(topic_id)?) })
}

/// The rights on the result of [`select_topic`] while clients could read its records.
#[must_use]
pub fn former_rights(backup: &MetadataImage, topic: &TopicImage, selector: &str) -> SecurityImage {
    let selected = selector.split_once('@').and_then(|(_, id)| id.parse().ok()).map(OperationId);
    match selected.or(topic.deleted_by) {
        Some(removal) => backup.rights_at(removal, &topic.name),
        None => backup.security().clone(),
    }
}

/// Whether a purge is erasing the objects of a topic in a backup.
#[must_use]
pub fn is_being_erased(image: &MetadataImage, source: &TopicImage) -> bool {
    let mut erasures = image.history().erasures().filter(|erasure| !erasure.is_bucket_erased);
    erasures.any(|erasure| {
        erasure.topic_id == source.id || (erasure.is_by_name && *erasure.name == *source.name)
    })
}

/// Creates a topic with the settings of one in a backup. Its objects must be in the bucket, under the new ID.
#[derive(Debug, Clone)]
pub struct RestoreTopic {
    /// The number of the backup.
    pub backup: u64,
    /// The topic in the backup.
    pub source: TopicImage,
    /// See [`former_rights`].
    pub former_rights: SecurityImage,
    /// Who may gain access to the records.
    pub accepted_readers: Vec<String>,
    pub name: String,
    pub id: TopicId,
    /// The pointer of each partition. `None` only checks the request.
    pub logs: Option<Vec<RemoteLog>>,
}

impl Change for RestoreTopic {
    type Outcome = Result<(), RestoreError>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        let mut records = match self.plan_creation(planning) {
            Ok(records) => records,
            Err(error) => return Ok(Err(error)),
        };
        let Some(logs) = &self.logs else { return Ok(Ok(())) };
        assert_eq!(logs.len(), self.source.partitions.len(), "each partition has a pointer");
        let mut pointers = Vec::new();
        let partitions = records.iter_mut().filter_map(|record| match record {
            MetadataRecord::Partition(partition) => Some(partition),
            _ => None,
        });
        for ((new, old), log) in partitions.zip(&self.source.partitions).zip(logs) {
            // The batches keep their epochs.
            new.leader_epoch = LeaderEpoch(old.leader_epoch.0.saturating_add(1));
            let log = log.with_only_copies(log.is_copy());
            pointers.push(RemoteLogRecord { topic_id: self.id, partition: new.partition, log });
        }
        records.extend(pointers.into_iter().map(MetadataRecord::from));
        planning.reason = format!("topic {} is restored from a backup", self.name);
        planning.apply(records);
        let former = &self.source.name;
        planning.add_event(AdminEvent {
            subject: Subject::Topic { name: self.name },
            change: Text::new(format_args!(
                "restored from topic {former} in backup {}",
                self.backup
            )),
            other_topic: Some(former.to_string()),
        });
        Ok(Ok(()))
    }
}

impl RestoreTopic {
    fn plan_creation(&self, planning: &Planning<'_>) -> Result<Vec<MetadataRecord>, RestoreError> {
        let image = &*planning.image;
        let Self { source, name, .. } = self;
        if source.is_internal || varve_metadata::is_internal_topic(name) {
            return Err(RestoreError::Internal);
        }
        if source.is_mirror() {
            return Err(RestoreError::Mirror);
        }
        if is_being_erased(image, source) {
            return Err(RestoreError::BeingErased);
        }
        let mut readers = image.security().new_readers(name, &self.former_rights, &source.name);
        self.accepted_readers.iter().for_each(|accepted| _ = readers.remove(accepted));
        if let Some(reader) = readers.pop_first() {
            let topic = source.name.to_string();
            return Err(RestoreError::NewReader { reader, target: name.clone(), topic });
        }
        let wanted = source.replication_factor().max(1);
        let replicas = wanted.min(candidates(image, wanted).len()).max(1);
        let setting = |(name, value): (&String, &String)| (name.clone(), Some(value.clone()));
        let request = NewTopic {
            partition_count: Some(source.partition_count()),
            replication_factor: i16::try_from(replicas).ok(),
            configs: source.configs.iter().map(setting).collect(),
            ..NewTopic::named(name)
        };
        Ok(plan_create_topic(image, planning.settings, &request, self.id)?.records)
    }
}
