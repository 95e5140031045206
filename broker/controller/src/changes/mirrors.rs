//! Requests that start mirror topics and change their state.

mod promotion;

use std::collections::BTreeMap;
use std::sync::Arc;

use varve_metadata::record::{
    ConfigRecord, ConfigTarget, MetadataRecord, MirrorAclRecord, MirrorRuleRecord,
    MirrorSourceRecord, MirrorStateRecord,
};
use varve_metadata::topic_config::{ConfigEdit, alter_topic_configs};
use varve_metadata::{MetadataImage, TopicImage};
use varve_protocol::acl::{Acl, Permission, ResourceType};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::{Action, DropReason, OperationState};
use varve_protocol::messages::alter_mirrors::{MirrorEdit, MirrorStart};
use varve_protocol::mirror::{
    CLEANUP_SETTINGS, HaltReason, MirrorChange, MirrorReport, MirrorRule, MirrorSource,
    MirrorState, mirrored_settings,
};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset, TopicId, TopicIdPartition};

pub(super) use self::promotion::plan_forgetting;
pub use self::promotion::{check_mirror_reversal, diverged_prefix};
use super::configs::keep_former_defaults;
use super::security::{CreateAcls, SecurityError, delete_acls};
use crate::change::{Change, ChangeError};
use crate::plan::{
    ConfigError, NewPartitions, NewTopic, TopicError, check_new_name, plan_create_partitions,
    plan_create_topic, plan_next_epoch,
};
use crate::planning::Planning;

/// The controller compares each with all topics of its source, every few seconds.
const RULES_MAX: usize = 100;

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
    #[error("the mirror is promoted, and no longer follows its source")]
    Promoted,
    #[error("the mirror still follows its source; promote it, fail over, or delete it")]
    NotPromoted,
    #[error("a partition of {0} is halted or unverified; see `varve mirror status`")]
    NotReady(String),
    #[error("{0} has failed over, so it may lack records; run `varve mirror resync` at its source")]
    FailedOver(String),
    #[error("a partition is still being promoted; see `varve mirror status`")]
    NoCut,
    #[error("the other cluster has no mirror of this topic, or has forgotten it")]
    OtherTopic,
    #[error(
        "the other cluster has not taken over this topic; run `varve mirror failover` or `promote` there"
    )]
    NotTakenOver,
    #[error(
        "this cluster has taken over the topic later than the other one; run the command there"
    )]
    TakenOverHere,
    #[error(
        "the topic is not fenced; set read.only=true on it, or run `varve mirror resync` in its cluster"
    )]
    NotFenced,
    #[error(
        "{reader} could read the renamed topic {name}, but not this one; change the ACLs first"
    )]
    NewReader { reader: String, name: String },
    #[error("no rule has that expression; `varve mirror status` lists them")]
    UnknownRule,
    #[error(
        "the cluster has {RULES_MAX} rules for mirrors; remove one with `varve mirror forget -r`"
    )]
    TooManyRules,
    #[error(transparent)]
    Security(#[from] SecurityError),
    #[error("the partition has another leader or leader epoch")]
    NotLeader,
    #[error("another broker has become the controller")]
    FormerController,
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
        let plan = |edit| plan_edit(planning, self.broker, edit);
        Ok(self.edits.into_iter().map(plan).collect())
    }
}

fn plan_edit(
    planning: &mut Planning<'_>,
    broker: BrokerId,
    edit: MirrorEdit,
) -> Result<(), MirrorError> {
    match edit {
        MirrorEdit::Start { source, configs, partitions, replaces } => {
            if check_mirror_start(planning.image, &source, replaces)? {
                return Ok(());
            }
            let request = NewTopic {
                partition_count: Some(i32::try_from(partitions.len()).unwrap_or(i32::MAX)),
                configs: configs.into_iter().map(|(name, value)| (name, Some(value))).collect(),
                ..NewTopic::named(&source.topic)
            };
            if planning.image.topic(&source.topic).is_some() {
                return promotion::resync(planning, source, request, &partitions);
            }
            create(planning, &source, &request, &partitions)?;
            record(planning, MirrorChange::Start, &source.name, vec![source.topic.clone()]);
            Ok(())
        }
        MirrorEdit::Pause { topic } => pause(planning, &topic),
        MirrorEdit::Resume { topic, bytes_per_second_max, group_pattern } => {
            resume(planning, &topic, bytes_per_second_max, group_pattern)
        }
        MirrorEdit::Report { topic_id, partition, leader_epoch, report } => {
            let name = TopicIdPartition { topic_id, partition };
            let found = planning.image.partition(&name).ok_or(MirrorError::NotAMirror)?;
            if (found.leader, found.leader_epoch) != (Some(broker), leader_epoch) {
                return Err(MirrorError::NotLeader);
            }
            planning.reason = "the leader of a mirror has reported it".to_owned();
            on_report(planning, name, &report)
        }
        MirrorEdit::Promote { topic_ids, promotion } => {
            promotion::promote(planning, &topic_ids, promotion)
        }
        MirrorEdit::Reverse { topic_id, source, partitions } => {
            promotion::reverse(planning, topic_id, source, &partitions)
        }
        MirrorEdit::Forget { topic } => promotion::forget(planning, &topic),
        MirrorEdit::Reversed { topic_id } => promotion::on_reversed(planning, topic_id),
        MirrorEdit::Settings { topic_id, settings, ends } => {
            planning.reason = "the source of a mirror has this setting".to_owned();
            set_settings(planning, topic_id, &settings, &ends)
        }
        // A later round may have stored offsets without this partition.
        MirrorEdit::Await { .. } if broker != planning.broker => Err(MirrorError::FormerController),
        MirrorEdit::Await { topic_id, partition } => {
            change_state(planning, TopicIdPartition { topic_id, partition }, |state| {
                state.is_awaited |= state.is_following();
            })
        }
        MirrorEdit::AllowTrim { topic_id, partition, end } => {
            change_state(planning, TopicIdPartition { topic_id, partition }, |state| {
                state.trim_end = end;
            })
        }
        MirrorEdit::Strays { topic_id, partition, start, end } => {
            change_state(planning, TopicIdPartition { topic_id, partition }, |state| {
                if let Some(cut) = &mut state.cut {
                    cut.stray_start = cut.strays().map_or(start, |known| known.start.min(start));
                    cut.stray_end = cut.stray_end.max(end);
                }
            })
        }
        MirrorEdit::Acls { source, added, removed, adopted } => {
            copy_acls(planning, &source, added, removed, adopted)
        }
        MirrorEdit::AddRule { rule } => add_rule(planning, rule),
        MirrorEdit::RemoveRule { pattern } => {
            let is_removed = remove_rules(planning, |rule| rule.pattern == pattern);
            is_removed.then_some(()).ok_or(MirrorError::UnknownRule)
        }
        MirrorEdit::Other => Err(MirrorError::UnknownEdit),
    }
}

/// Checks that a mirror of `source` can start, if necessary in the place of the topic `replaces`.
/// Returns whether it exists already.
///
/// # Errors
/// [`MirrorError`].
pub fn check_mirror_start(
    image: &MetadataImage,
    source: &MirrorSource,
    replaces: TopicId,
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
        *known == MirrorSource { options: known.options.clone(), ..source.clone() }
    });
    if is_same || topic.id == replaces { Ok(is_same) } else { Err(MirrorError::NameInUse) }
}

fn create(
    planning: &mut Planning<'_>,
    source: &MirrorSource,
    request: &NewTopic,
    partitions: &[MirrorStart],
) -> Result<(), MirrorError> {
    let topic_id = planning.fresh_id();
    let planned = plan_create_topic(planning.image, planning.settings, request, topic_id)?;
    let states = partitions.iter().map(|start| MirrorState::new(start.current_epoch, start.offset));
    planning.apply(as_mirrors(planned.records, states));
    planning.apply(vec![source_record(topic_id, source.clone())]);
    keep_former_defaults(planning, &[topic_id]);
    Ok(())
}

fn pause(planning: &mut Planning<'_>, name: &str) -> Result<(), MirrorError> {
    let (topic, source) = find_following(planning.image.topic(name))?;
    let pause = MirrorReport::Halt { reason: HaltReason::Paused };
    if change_all(planning, &topic, |state| state.after(&pause)) {
        record(planning, MirrorChange::Pause, &source.name, vec![source.topic.clone()]);
    }
    Ok(())
}

fn resume(
    planning: &mut Planning<'_>,
    name: &str,
    rate: Option<u64>,
    group_pattern: Option<String>,
) -> Result<(), MirrorError> {
    let (topic, old) = find_following(planning.image.topic(name))?;
    let was_halted = change_all(planning, &topic, |state| MirrorState { halt: None, ..state });
    let mut source = MirrorSource::clone(&old);
    source.options.bytes_per_second_max = rate.unwrap_or(old.options.bytes_per_second_max);
    source.options.groups = group_pattern.unwrap_or(source.options.groups);
    if was_halted || source != *old {
        planning.apply(vec![source_record(topic.id, source)]);
        record(planning, MirrorChange::Resume, &old.name, vec![old.topic.clone()]);
    }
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
        MirrorReport::Partitions { count, epoch }
            if count > topic.partition_count() && topic.is_mirror() =>
        {
            match add_partitions(planning, &topic, count, epoch) {
                Err(error) if error.code() == ErrorCode::PolicyViolation => {
                    new = old.after(&MirrorReport::Halt { reason: HaltReason::TooManyPartitions });
                }
                result => result?,
            }
        }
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

fn set_settings(
    planning: &mut Planning<'_>,
    topic_id: TopicId,
    settings: &BTreeMap<String, String>,
    ends: &[Offset],
) -> Result<(), MirrorError> {
    let (topic, _) = find_following(planning.image.topic_by_id(topic_id))?;
    let edit = |name: &str| Some(ConfigEdit::set(name.to_owned(), settings.get(name)?.clone()));
    let edits: Vec<_> = mirrored_settings().filter_map(edit).collect();
    let layers = planning.image.config_layers(None, planning.fixed());
    let mut changes =
        alter_topic_configs(&topic.configs, &edits, &layers).map_err(ConfigError::from)?;
    changes.retain(|(name, value)| topic.configs.get(name) != value.as_ref());
    planning.image.check_setting_room(&topic.configs, &changes).map_err(ConfigError::from)?;
    let target = ConfigTarget::Topic(topic.id);
    let record = |(name, value)| ConfigRecord { target, name, value }.into();
    planning.apply(changes.into_iter().map(record).collect());
    if settings.contains_key(CLEANUP_SETTINGS[0]) {
        for ((name, _), end) in topic.mirror_states().zip(ends) {
            change_state(planning, name, |state| state.policy_end = state.policy_end.max(*end))?;
        }
    }
    Ok(())
}

fn copy_acls(
    planning: &mut Planning<'_>,
    source: &str,
    mut added: Vec<Acl>,
    mut removed: Vec<Acl>,
    mut adopted: Vec<Acl>,
) -> Result<(), MirrorError> {
    // A promotion has ended the copies since they were read.
    if !copies_acls(planning.image, source) {
        return Ok(());
    }
    planning.reason = format!("the source {source} has changed its ACLs");
    let security = planning.image.security();
    removed.retain(|acl| security.copied_acls.get(acl).is_some_and(|known| known == source));
    let is_covered = |acl: &Acl| {
        let topic = planning.image.topic(&acl.name).filter(|topic| topic.is_mirror());
        let mirror = topic.and_then(|topic| topic.source.as_deref());
        acl.resource_type != ResourceType::Topic
            || mirror.is_some_and(|mirror| mirror.name == source && mirror.options.copies_acls)
    };
    added.retain(|acl| is_covered(acl) && !security.acls.contains(acl));
    adopted.retain(|acl| {
        is_covered(acl) && security.acls.contains(acl) && !security.copied_acls.contains_key(acl)
    });
    delete_acls(planning, removed);
    let results = CreateAcls(added.clone()).plan_unlimited(planning);
    let created = added.into_iter().zip(&results).filter(|(_, result)| result.is_ok());
    let mark = |acl| MirrorAclRecord { source: source.to_owned(), acl }.into();
    planning.apply(created.map(|(acl, _)| acl).chain(adopted).map(mark).collect());
    Ok(results.into_iter().collect::<Result<(), _>>()?)
}

/// Whether a mirror follows the source with this name, and takes its ACLs.
#[must_use]
pub fn copies_acls(image: &MetadataImage, name: &str) -> bool {
    image.mirrors_of(name).any(|(topic, source)| topic.is_mirror() && source.options.copies_acls)
}

fn add_rule(planning: &mut Planning<'_>, rule: MirrorRule) -> Result<(), MirrorError> {
    if rule.cluster_id == planning.image.cluster_id() {
        return Err(MirrorError::OwnCluster);
    }
    if planning.image.mirror_rules().any(|known| *known == rule) {
        return Ok(());
    }
    remove_rules(planning, |known| known.source == rule.source && known.pattern == rule.pattern);
    if planning.image.mirror_rules().count() >= RULES_MAX {
        return Err(MirrorError::TooManyRules);
    }
    planning.apply(vec![MirrorRuleRecord { rule, is_present: true }.into()]);
    Ok(())
}

/// Returns whether there was such a rule.
fn remove_rules(planning: &mut Planning<'_>, is_removed: impl Fn(&MirrorRule) -> bool) -> bool {
    let rules = planning.image.mirror_rules().filter(|rule| is_removed(rule)).cloned();
    let records: Vec<_> =
        rules.map(|rule| MirrorRuleRecord { rule, is_present: false }.into()).collect();
    let has_any = !records.is_empty();
    planning.apply(records);
    has_any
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
    let partitions = records.iter().filter_map(|record| match record {
        MetadataRecord::Partition(partition) => Some(partition),
        _ => None,
    });
    let mut added = Vec::new();
    for (new, state) in partitions.zip(states) {
        let name = TopicIdPartition { topic_id: new.topic_id, partition: new.partition };
        added.push(state_record(name, state));
    }
    records.extend(added);
    records
}

/// Makes the restored partitions of `topic` a mirror again, if they were one. A promoted one stays so.
pub(super) fn paused_mirror(topic: &TopicImage) -> Vec<MetadataRecord> {
    let Some(source) = topic.source.as_deref().cloned() else { return Vec::new() };
    let pause = MirrorReport::Halt { reason: HaltReason::Paused };
    let states = topic.mirror_states().map(|(name, state)| state_record(name, state.after(&pause)));
    states.chain([source_record(topic.id, source)]).collect()
}

/// The copied rights must not open a later topic with this name. Denials stay for an undo, until the next round.
pub(crate) fn revoke_copied_rights(planning: &mut Planning<'_>, topic: &TopicImage) {
    if topic.is_mirror() {
        let rights = planning.image.security().copied_acls.keys().filter(|acl| {
            (acl.resource_type, acl.permission) == (ResourceType::Topic, Permission::Allow)
                && acl.name == *topic.name
        });
        delete_acls(planning, rights.cloned().collect());
    }
}

/// The offsets of groups have not waited for a mirror while it was deleted.
pub(super) fn on_undeleted(planning: &mut Planning<'_>, topic_id: TopicId) {
    if let Ok((topic, _)) = find_following(planning.image.topic_by_id(topic_id)) {
        change_all(planning, &topic, |state| MirrorState { is_awaited: false, ..state });
    }
}

fn find(
    topic: Option<&Arc<TopicImage>>,
) -> Result<(Arc<TopicImage>, Arc<MirrorSource>), MirrorError> {
    let topic = topic.ok_or(MirrorError::NotAMirror)?;
    Ok((Arc::clone(topic), topic.source.clone().ok_or(MirrorError::NotAMirror)?))
}

fn find_following(
    topic: Option<&Arc<TopicImage>>,
) -> Result<(Arc<TopicImage>, Arc<MirrorSource>), MirrorError> {
    let (topic, source) = find(topic)?;
    topic.is_mirror().then_some((topic, source)).ok_or(MirrorError::Promoted)
}

/// Returns whether a state has changed.
fn change_all(
    planning: &mut Planning<'_>,
    topic: &TopicImage,
    change: impl Fn(MirrorState) -> MirrorState,
) -> bool {
    let changed = topic.mirror_states().filter(|(_, state)| change(*state) != *state);
    let records: Vec<_> = changed.map(|(name, state)| state_record(name, change(state))).collect();
    let has_changed = !records.is_empty();
    planning.apply(records);
    has_changed
}

fn change_state(
    planning: &mut Planning<'_>,
    name: TopicIdPartition,
    change: impl FnOnce(&mut MirrorState),
) -> Result<(), MirrorError> {
    let old = planning.image.partition(&name).and_then(|partition| partition.mirror);
    let mut new = old.ok_or(MirrorError::NotAMirror)?;
    change(&mut new);
    if Some(new) != old {
        planning.apply(vec![state_record(name, new)]);
    }
    Ok(())
}

fn record(planning: &mut Planning<'_>, change: MirrorChange, source: &str, topics: Vec<String>) {
    let action = Action::ChangeMirrors { change, source: source.to_owned(), topics };
    planning.record_as(action, OperationState::Dropped { reason: DropReason::Mirror }, false);
}

fn source_record(topic_id: TopicId, source: MirrorSource) -> MetadataRecord {
    MirrorSourceRecord { topic_id, source: Some(source) }.into()
}

fn state_record(name: TopicIdPartition, state: MirrorState) -> MetadataRecord {
    MirrorStateRecord { topic_id: name.topic_id, partition: name.partition, state }.into()
}
