//! Requests that start mirror topics and change their state.

use std::collections::BTreeMap;
use std::sync::Arc;

use varve_metadata::record::{
    ConfigRecord, ConfigTarget, MetadataRecord, MirrorSourceRecord, MirrorStateRecord,
};
use varve_metadata::topic_config::{ConfigEdit, alter_topic_configs};
use varve_metadata::{MetadataImage, TopicImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::alter_mirrors::{MirrorEdit, MirrorStart};
use varve_protocol::mirror::{
    CLEANUP_SETTINGS, HaltReason, MirrorReport, MirrorSource, MirrorState,
};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset, TopicIdPartition};

use super::configs::keep_former_defaults;
use crate::change::{Change, ChangeError};
use crate::plan::{
    ConfigError, NewPartitions, NewTopic, TopicError, check_new_name, plan_create_partitions,
    plan_create_topic, plan_next_epoch,
};
use crate::planning::Planning;

/// Edits that `broker` has sent, for a client or as a leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlterMirrors {
    pub broker: BrokerId,
    pub edits: Vec<MirrorEdit>,
}

/// Why an edit of a mirror is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MirrorError {
    #[error(
        "the cluster version is too old for mirrors; upgrade all brokers, and run `varve cluster upgrade finalize`"
    )]
    OldClusterVersion,
    #[error("the source is this cluster")]
    OwnCluster,
    #[error("this cluster already has a topic with that name; a mirror needs a new topic")]
    NameInUse,
    #[error("no mirror has that name; `varve mirror status` lists them")]
    NotAMirror,
    #[error("the partition has another leader or leader epoch")]
    NotLeader,
    #[error("the controller has an older release, and does not know the request")]
    UnknownEdit,
    #[error(transparent)]
    Topic(#[from] TopicError),
    #[error(transparent)]
    Config(#[from] ConfigError),
}

impl Change for AlterMirrors {
    type Outcome = Vec<Result<(), MirrorError>>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        let plan = |edit| match edit {
            MirrorEdit::Start { source, configs, partitions } => {
                start(planning, source, configs, &partitions)
            }
            MirrorEdit::Pause { topic } => {
                let pause = MirrorReport::Halt { reason: HaltReason::Paused };
                let (topic, _) = find(planning.image, &topic)?;
                change_all(planning, &topic, |state| state.after(&pause));
                Ok(())
            }
            MirrorEdit::Resume { topic, bytes_per_second_max } => {
                let (topic, old) = find(planning.image, &topic)?;
                change_all(planning, &topic, |state| MirrorState { halt: None, ..state });
                if let Some(rate) =
                    bytes_per_second_max.filter(|rate| *rate != old.bytes_per_second_max)
                {
                    let source =
                        MirrorSource { bytes_per_second_max: rate, ..MirrorSource::clone(&old) };
                    planning.apply(vec![MirrorSourceRecord { topic_id: topic.id, source }.into()]);
                }
                Ok(())
            }
            MirrorEdit::Report { topic_id, partition, leader_epoch, report } => {
                let name = TopicIdPartition { topic_id, partition };
                let found = planning.image.partition(&name).ok_or(MirrorError::NotAMirror)?;
                if (found.leader, found.leader_epoch) != (Some(self.broker), leader_epoch) {
                    return Err(MirrorError::NotLeader);
                }
                planning.reason = "the leader of a mirror has reported it".to_owned();
                on_report(planning, name, &report)
            }
            MirrorEdit::Other => Err(MirrorError::UnknownEdit),
        };
        Ok(self.edits.into_iter().map(plan).collect())
    }
}

/// Checks that a mirror of `source` can start. Returns whether it exists already.
///
/// # Errors
/// [`MirrorError`].
pub fn check_mirror_start(
    image: &MetadataImage,
    source: &MirrorSource,
) -> Result<bool, MirrorError> {
    if image.cluster_version() < ClusterVersion::MIRRORS {
        return Err(MirrorError::OldClusterVersion);
    }
    if source.cluster_id == image.cluster_id() {
        return Err(MirrorError::OwnCluster);
    }
    let Some(topic) = image.topic(&source.topic) else {
        return Ok(check_new_name(image, &source.topic).map(|()| false)?);
    };
    let is_same = topic.source.as_deref().is_some_and(|known| {
        *known
            == MirrorSource { bytes_per_second_max: known.bytes_per_second_max, ..source.clone() }
    });
    if is_same { Ok(true) } else { Err(MirrorError::NameInUse) }
}

fn start(
    planning: &mut Planning<'_>,
    source: MirrorSource,
    configs: BTreeMap<String, String>,
    partitions: &[MirrorStart],
) -> Result<(), MirrorError> {
    if check_mirror_start(planning.image, &source)? {
        return Ok(());
    }
    let request = NewTopic {
        partition_count: Some(i32::try_from(partitions.len()).unwrap_or(i32::MAX)),
        configs: configs.into_iter().map(|(name, value)| (name, Some(value))).collect(),
        ..NewTopic::named(&source.topic)
    };
    let topic_id = planning.fresh_id();
    let planned = plan_create_topic(planning.image, planning.settings, &request, topic_id)?;
    let states = partitions.iter().map(|start| MirrorState::new(start.current_epoch, start.offset));
    planning.apply(as_mirrors(planned.records, states));
    planning.apply(vec![MirrorSourceRecord { topic_id, source }.into()]);
    keep_former_defaults(planning, &[topic_id]);
    Ok(())
}

fn on_report(
    planning: &mut Planning<'_>,
    name: TopicIdPartition,
    report: &MirrorReport,
) -> Result<(), MirrorError> {
    let topic =
        planning.image.topic_by_id(name.topic_id).cloned().ok_or(MirrorError::NotAMirror)?;
    let old = topic.partition(name.partition).and_then(|partition| partition.mirror);
    let old = old.ok_or(MirrorError::NotAMirror)?;
    let mut new = old.after(report);
    match *report {
        MirrorReport::Partitions { count, epoch } if count > topic.partition_count() => {
            match add_partitions(planning, &topic, count, epoch) {
                Err(error) if error.code() == ErrorCode::PolicyViolation => {
                    new = old.after(&MirrorReport::Halt { reason: HaltReason::TooManyPartitions });
                }
                result => result?,
            }
        }
        MirrorReport::Cleanup { ref settings } => set_cleanup(planning, &topic, settings)?,
        MirrorReport::Other => return Err(MirrorError::UnknownEdit),
        _ => {}
    }
    if new != old {
        planning.apply(vec![state_record(name, new)]);
    }
    // A leader replaces its log only when its epoch begins.
    if new.start > old.start {
        planning.apply(plan_next_epoch(planning.image, name));
    }
    Ok(())
}

fn set_cleanup(
    planning: &mut Planning<'_>,
    topic: &TopicImage,
    settings: &BTreeMap<String, String>,
) -> Result<(), ConfigError> {
    let edit =
        |name: &&str| Some(ConfigEdit::set((*name).to_owned(), settings.get(*name)?.clone()));
    let edits: Vec<_> = CLEANUP_SETTINGS.iter().filter_map(edit).collect();
    let layers = planning.image.config_layers(None, planning.fixed());
    let mut changes = alter_topic_configs(&topic.configs, &edits, &layers)?;
    changes.retain(|(name, value)| topic.configs.get(name) != value.as_ref());
    planning.image.check_setting_room(&topic.configs, &changes)?;
    let target = ConfigTarget::Topic(topic.id);
    let record = |(name, value)| ConfigRecord { target, name, value }.into();
    planning.apply(changes.into_iter().map(record).collect());
    Ok(())
}

fn add_partitions(
    planning: &mut Planning<'_>,
    topic: &TopicImage,
    count: i32,
    epoch: LeaderEpoch,
) -> Result<(), TopicError> {
    let request = NewPartitions { name: topic.name.to_string(), count, assignments: None };
    let records = plan_create_partitions(planning.image, planning.settings, &request)?;
    planning.apply(as_mirrors(records, std::iter::repeat(MirrorState::new(epoch, Offset(0)))));
    Ok(())
}

/// Gives each new partition in `records` the next state, and its first epoch.
fn as_mirrors(
    mut records: Vec<MetadataRecord>,
    states: impl Iterator<Item = MirrorState>,
) -> Vec<MetadataRecord> {
    let partitions = records.iter_mut().filter_map(|record| match record {
        MetadataRecord::Partition(partition) => Some(partition),
        _ => None,
    });
    let mut added = Vec::new();
    for (new, state) in partitions.zip(states) {
        new.leader_epoch = state.first_epoch;
        let name = TopicIdPartition { topic_id: new.topic_id, partition: new.partition };
        added.push(state_record(name, state));
    }
    records.extend(added);
    records
}

/// Makes the restored partitions of `topic` a mirror again, if they were one.
pub(super) fn paused_mirror(topic: &TopicImage) -> Vec<MetadataRecord> {
    let Some(source) = topic.source.as_deref().cloned() else { return Vec::new() };
    let pause = MirrorReport::Halt { reason: HaltReason::Paused };
    let partitions = topic.topic_id_partitions().zip(&topic.partitions);
    let states = partitions
        .filter_map(|(name, partition)| Some(state_record(name, partition.mirror?.after(&pause))));
    states.chain([MirrorSourceRecord { topic_id: topic.id, source }.into()]).collect()
}

fn find(
    image: &MetadataImage,
    name: &str,
) -> Result<(Arc<TopicImage>, Arc<MirrorSource>), MirrorError> {
    let topic = image.topic(name).ok_or(MirrorError::NotAMirror)?;
    Ok((Arc::clone(topic), topic.source.clone().ok_or(MirrorError::NotAMirror)?))
}

fn change_all(
    planning: &mut Planning<'_>,
    topic: &TopicImage,
    change: impl Fn(MirrorState) -> MirrorState,
) {
    let partitions = topic.topic_id_partitions().zip(&topic.partitions);
    let records = partitions.filter_map(|(name, partition)| {
        let new = change(partition.mirror?);
        (Some(new) != partition.mirror).then(|| state_record(name, new))
    });
    planning.apply(records.collect());
}

fn state_record(name: TopicIdPartition, state: MirrorState) -> MetadataRecord {
    MirrorStateRecord { topic_id: name.topic_id, partition: name.partition, state }.into()
}
