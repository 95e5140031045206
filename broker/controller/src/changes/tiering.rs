//! Requests that concern the bucket. The commit of a pointer is the only fence for uploads: a replaced
//! leader can only create objects that nothing refers to.

use std::ops::Range;

use varve_metadata::record::{
    BucketRecord, ConfigRecord, ConfigTarget, Cut, HeldBackup, MetadataRecord, RemoteLogRecord,
    TrimRecord,
};
use varve_metadata::topic_config::{
    ConfigMap, REMOTE_ENABLE, REMOTE_URL, StaticConfig, UNDO_RETENTION,
};
use varve_metadata::{CONSUMER_OFFSETS, MetadataImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::Trim;
use varve_protocol::messages::commit_remote_logs::{RemoteCommit, RemoteLog};
use varve_protocol::vocabulary::{
    BrokerEpoch, BrokerId, Offset, TimestampMs, TopicId, TopicIdPartition,
};
use varve_sabotage::{self as sabotage, Sabotage};

use crate::change::{Change, ChangeError};
use crate::plan::plan_backup_pointers;
use crate::planning::Planning;

/// The topics that are named for one held backup. It also has the records of further ones.
const HELD_TOPICS_MAX: usize = 100;

/// A leader has uploaded records, or deletes some.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitRemoteLogs {
    pub leader: BrokerId,
    /// Of its registration.
    pub epoch: Option<BrokerEpoch>,
    pub commits: Vec<RemoteCommit>,
}

impl Change for CommitRemoteLogs {
    type Outcome = Vec<Result<(), ErrorCode>>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        planning.reason = "the leader has moved pointers into the bucket".to_owned();
        let commit = |commit: &RemoteCommit| {
            let (old, log) = self.check(planning.image, planning.fixed(), commit)?;
            let record =
                RemoteLogRecord { topic_id: commit.topic_id, partition: commit.partition, log };
            planning.apply(Vec::from_iter((log != old).then(|| record.into())));
            if commit.lacks_former_records && log.manifest != old.manifest {
                let RemoteCommit { topic_id, partition, .. } = *commit;
                let since = planning.now;
                hold_newest_backup(
                    planning,
                    HeldBackup { topic_id, partition, since, ..HeldBackup::default() },
                );
            }
            Ok(())
        };
        Ok(self.commits.iter().map(commit).collect())
    }
}

impl CommitRemoteLogs {
    /// Returns the present pointer and the next one.
    fn check(
        &self,
        image: &MetadataImage,
        fixed: &StaticConfig,
        commit: &RemoteCommit,
    ) -> Result<(RemoteLog, RemoteLog), ErrorCode> {
        let topic = image.stored_topic(commit.topic_id).ok_or(ErrorCode::UnknownTopicId)?;
        let partition =
            topic.partition(commit.partition).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let old = partition.remote;
        let new = commit.log;
        let is_upload = new.manifest.version > 0;
        if is_upload && sabotage::is_on(Sabotage::CommitAnyManifest) {
            return Ok((old, new));
        }
        if image.broker(self.leader).is_none_or(|broker| Some(broker.epoch) != self.epoch) {
            return Err(ErrorCode::StaleBrokerEpoch);
        }
        if partition.leader != Some(self.leader) || partition.leader_epoch != commit.leader_epoch {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let is_backup = !topic.is_tiered();
        if is_backup && !old.is_copy() && !image.is_backed_up(topic, fixed) {
            return Err(ErrorCode::InvalidRequest);
        }
        let values = image.config_layers(None, fixed).topic_values(&topic.configs);
        let is_replaced = new.replaced_at != old.replaced_at;
        let next = if !is_upload {
            old
        } else if new.manifest == old.manifest
            && (new.has_records() && !new.is_copy())
            && (old.can_become_tier() && !is_backup && !values.has_policy("compact"))
        {
            // The leader has found that its log matches the backup.
            RemoteLog { size_bytes: new.size_bytes, ..old.into_tier() }
        } else if new.manifest == old.manifest {
            let end_epoch = if new.is_abandoned() { None } else { old.end_epoch };
            // The replicas have loaded a restored copy.
            let is_loaded = is_backup && old.is_copy() && new.is_backup();
            let kept = if is_loaded { old.into_backup() } else { old };
            RemoteLog { size_bytes: new.size_bytes, end_epoch, ..kept }
        } else if new.manifest.version == old.manifest.version + 1
            && image.bucket().usable_url().is_some()
            && new.is_backup() == is_backup
            && new.is_copy() == (is_backup || values.has_policy("compact"))
            // A copy may lack the producers, and differ from the logs.
            && (new.is_copy() || !old.is_copy() || is_replaced)
        {
            // A replacement repairs only the damage that its leader knew.
            let is_repaired =
                is_replaced && (new.lost_start, new.lost_end) == (old.lost_start, old.lost_end);
            let audited = if is_repaired { RemoteLog::default() } else { old };
            let has_only_copies = new.is_copy()
                && (old.has_only_copies() || (is_backup && old.manifest.version == 0));
            RemoteLog { lost_start: audited.lost_start, lost_end: audited.lost_end, ..new }
                .with_only_copies(has_only_copies)
        } else {
            return Err(ErrorCode::InvalidUpdateVersion);
        };
        let next = next.starting_at(old.log_start.max(new.log_start));
        // A backup follows a log that has lost records.
        let may_shrink = old.is_backup() && is_replaced;
        if next.end < old.end && !may_shrink {
            Err(ErrorCode::InvalidRequest)
        } else {
            Ok((old, next))
        }
    }
}

/// The newest backup may have the last copy of some records. It stays as long after their loss as a deleted topic would.
pub(crate) fn hold_newest_backup(planning: &mut Planning<'_>, loss: HeldBackup) {
    let mut bucket = planning.image.bucket().clone();
    let held = HeldBackup { number: bucket.newest_backup, ..loss };
    let is_same =
        |other: &&mut HeldBackup| other.number == held.number && other.topic_id == held.topic_id;
    let count = bucket.held.iter().filter(|other| other.number == held.number).count();
    match bucket.held.iter_mut().find(is_same) {
        Some(same) => same.since = same.since.max(held.since),
        None if count < HELD_TOPICS_MAX || held.topic_id == TopicId::ZERO => bucket.held.push(held),
        None => {}
    }
    if is_held(planning, &held) && bucket != *planning.image.bucket() {
        planning.apply(vec![bucket.into()]);
    }
}

/// A hold delays the deletion of the objects of all topics. So a topic can shorten it, but not extend it.
fn is_held(planning: &Planning<'_>, held: &HeldBackup) -> bool {
    let layers = planning.image.config_layers(None, planning.fixed());
    let age_ms = planning.now.0.saturating_sub(held.since.0).max(0);
    let allows =
        |configs: &ConfigMap| age_ms < layers.topic_values(configs).integer(UNDO_RETENTION);
    let topic = planning.image.stored_topic(held.topic_id);
    held.number > 0 && allows(&ConfigMap::new()) && topic.is_none_or(|topic| allows(&topic.configs))
}

/// The result of an audit: which offsets of a partition the bucket lacks. Replicas keep their copies of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetLostOffsets {
    pub name: TopicIdPartition,
    /// Of the pointer that was audited. The result does not apply to segments that have replaced those.
    pub replaced_at: TimestampMs,
    /// The lost range that the audit has verified again. If the pointer has another one, `lost` extends that.
    pub verified: Range<Offset>,
    pub lost: Range<Offset>,
}

impl Change for SetLostOffsets {
    type Outcome = ();

    fn plan(self, planning: &mut Planning<'_>) -> Result<(), ChangeError> {
        let old = planning.image.partition(&self.name).map(|partition| partition.remote);
        if let Some(old) = old.filter(|log| log.replaced_at == self.replaced_at) {
            let known = old.lost();
            let lost = if known.is_empty() || (old.lost_start..old.lost_end) == self.verified {
                self.lost
            } else if self.lost.is_empty() {
                known
            } else {
                known.start.min(self.lost.start)..known.end.max(self.lost.end)
            };
            let log = RemoteLog { lost_start: lost.start, lost_end: lost.end, ..old };
            let record = RemoteLogRecord {
                topic_id: self.name.topic_id,
                partition: self.name.partition,
                log,
            };
            planning.reason = "the controller has listed the objects of a partition".to_owned();
            planning.apply(Vec::from_iter((log != old).then(|| record.into())));
        }
        Ok(())
    }
}

/// Precedes a backup. Its outcome is the image to store. That is committed, so it is newer than all that the
/// controller has seen in the bucket before. `None` if the newest backup is ahead of the metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BeginBackup {
    /// Of the bucket that gets the backup.
    pub url: String,
    /// [`BucketRecord::sequence`] in the newest backup.
    pub newest_sequence: u64,
    /// Whether the controller's clock is trusted, and cleanup is not paused. Only then do holds end.
    pub may_end_holds: bool,
}

impl Change for BeginBackup {
    type Outcome = Option<MetadataImage>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        require_bucket(planning, &self.url)?;
        let mut bucket = bucket_with_cut(planning.image);
        if bucket.sequence < self.newest_sequence {
            return Ok(None);
        }
        bucket.held.retain(|held| !self.may_end_holds || is_held(planning, held));
        planning.reason = "a backup is due".to_owned();
        planning.apply(vec![BucketRecord { sequence: bucket.sequence + 1, ..bucket }.into()]);
        planning.apply(plan_backup_pointers(planning.image, planning.fixed()));
        Ok(Some(without_later_trims(with_offsets_of_cut(planning.image))))
    }
}

/// The image for a backup. Garbage is defined by the pointers in backups, so the objects of the cut stay.
fn with_offsets_of_cut(image: &MetadataImage) -> MetadataImage {
    let mut stored = image.clone();
    let Some(topic) = image.topic(CONSUMER_OFFSETS) else { return stored };
    if sabotage::is_on(Sabotage::BackUpOffsetsBeforeRecords) {
        return stored;
    }
    let mut cut = image.bucket().cut.offsets.iter().copied();
    let mut records = Vec::<MetadataRecord>::new();
    for (name, partition) in topic.topic_id_partitions().zip(&topic.partitions) {
        let log = cut.next().unwrap_or_default();
        // With the same objects, the present pointer also has the result of the last audit.
        if log.manifest != partition.remote.manifest {
            records.push(
                RemoteLogRecord { topic_id: topic.id, partition: name.partition, log }.into(),
            );
        }
    }
    stored.apply_all(&records).expect("the partitions exist");
    stored
}

/// An application trims its input after it has committed an offset. A backup with the earlier offset needs that input.
fn without_later_trims(mut image: MetadataImage) -> MetadataImage {
    let cut = image.bucket().cut.number;
    let mut records = Vec::<MetadataRecord>::new();
    for topic in image.stored_topics().filter(|_| !sabotage::is_on(Sabotage::BackUpLaterTrims)) {
        for (name, partition) in topic.topic_id_partitions().zip(&topic.partitions) {
            for later in partition.trims.iter().filter(|trim| trim.cut >= cut) {
                let trim = Trim { operation: later.operation, ..Trim::default() };
                records.push(
                    TrimRecord { topic_id: topic.id, partition: name.partition, trim }.into(),
                );
            }
        }
    }
    image.apply_all(&records).expect("the partitions exist");
    image
}

/// The state of the bucket. The offsets that it has before any cut stand for the first one.
fn bucket_with_cut(image: &MetadataImage) -> BucketRecord {
    let bucket = image.bucket().clone();
    if bucket.begun_cut > 0 {
        return bucket;
    }
    BucketRecord {
        begun_cut: 1,
        cut: Cut { offsets: image.offset_pointers(), ..Cut::default() },
        ..bucket
    }
}

/// Makes the leaders of the offsets topic upload their records. Its outcome is the resulting image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BeginCut {
    /// Of the bucket that gets the records.
    pub url: String,
}

impl Change for BeginCut {
    type Outcome = MetadataImage;

    fn plan(self, planning: &mut Planning<'_>) -> Result<MetadataImage, ChangeError> {
        require_bucket(planning, &self.url)?;
        let bucket = bucket_with_cut(planning.image);
        planning.reason = "a cut is due".to_owned();
        planning.apply(vec![BucketRecord { begun_cut: bucket.begun_cut + 1, ..bucket }.into()]);
        planning.apply(plan_copy_of_offsets(planning.image));
        Ok(planning.image.clone())
    }
}

/// The bucket has all records of a cut, so backups get its offsets from now on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompleteCut(pub Cut);

impl Change for CompleteCut {
    type Outcome = ();

    fn plan(self, planning: &mut Planning<'_>) -> Result<(), ChangeError> {
        let bucket = planning.image.bucket().clone();
        if self.0.number != bucket.begun_cut {
            return Err(ChangeError::Outdated);
        }
        planning.reason = "a cut is complete".to_owned();
        planning.apply(vec![BucketRecord { cut: self.0, ..bucket }.into()]);
        Ok(())
    }
}

/// Allows or stops the uploads of all brokers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetBucketOwner {
    /// Of the bucket that the controller has checked.
    pub url: String,
    /// The number of the backup that the cluster has written there, or why the cluster must not use the bucket.
    pub owned: Result<u64, String>,
}

impl Change for SetBucketOwner {
    type Outcome = ();

    fn plan(self, planning: &mut Planning<'_>) -> Result<(), ChangeError> {
        require_bucket(planning, &self.url)?;
        let old = planning.image.bucket().clone();
        let record = match self.owned {
            Ok(number) => BucketRecord {
                owned_url: self.url,
                problem: String::new(),
                newest_backup: old.newest_backup.max(number),
                ..old
            },
            Err(problem) => BucketRecord { problem, ..old },
        };
        if record != *planning.image.bucket() {
            planning.apply(vec![record.into()]);
        }
        planning.reason = "the controller has checked the bucket".to_owned();
        planning.apply(plan_copy_of_offsets(planning.image));
        Ok(())
    }
}

/// Makes all leaders upload the records that they have. Its outcome is the resulting image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestUploads;

impl Change for RequestUploads {
    type Outcome = MetadataImage;

    fn plan(self, planning: &mut Planning<'_>) -> Result<MetadataImage, ChangeError> {
        let bucket = planning.image.bucket().clone();
        planning.apply(vec![
            BucketRecord { upload_requests: bucket.upload_requests + 1, ..bucket }.into(),
        ]);
        planning.apply(plan_copy_of_offsets(planning.image));
        Ok(planning.image.clone())
    }
}

/// A cluster that owns a bucket tiers the offsets of its groups, unless a user has turned that off.
fn plan_copy_of_offsets(image: &MetadataImage) -> Vec<MetadataRecord> {
    let topic = image.topic(CONSUMER_OFFSETS).filter(|_| image.bucket().usable_url().is_some());
    let enable = |target| ConfigRecord {
        target,
        name: REMOTE_ENABLE.to_owned(),
        value: Some("true".to_owned()),
    };
    let topic = topic.filter(|topic| !topic.configs.contains_key(REMOTE_ENABLE));
    Vec::from_iter(topic.map(|topic| enable(ConfigTarget::Topic(topic.id)).into()))
}

/// Rejects a change for a bucket that is no longer configured. The backup task notices a new URL only after a delay.
fn require_bucket(planning: &Planning<'_>, url: &str) -> Result<(), ChangeError> {
    let layers = planning.image.config_layers(None, planning.fixed());
    let is_current = layers.broker_value(REMOTE_URL).is_some_and(|(value, _)| value == url);
    is_current.then_some(()).ok_or(ChangeError::Outdated)
}
