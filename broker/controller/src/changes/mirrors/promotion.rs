//! Makes mirrors writable, and turns their direction.

use std::collections::{BTreeMap, BTreeSet};

use varve_metadata::record::{
    AclRecord, ConfigRecord, ConfigTarget, HideTopicRecord, MetadataRecord, MirrorSourceRecord,
    RestoreTopicRecord,
};
use varve_metadata::topic_config::READ_ONLY;
use varve_metadata::{MetadataImage, TopicImage};
use varve_protocol::acl::{Acl, ResourceType};
use varve_protocol::history::{Action, OperationState};
use varve_protocol::messages::alter_mirrors::MirrorStart;
use varve_protocol::mirror::{
    MirrorChange, MirrorCut, MirrorSource, MirrorState, Promotion, mirrored_settings,
};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TopicId};

use super::{
    MirrorError, change_all, check_mirror_start, copies_acls, create, find, record, remove_rules,
    source_record, state_record,
};
use crate::plan::{ConfigError, NewTopic, check_new_name, plan_next_epoch};
use crate::planning::Planning;

/// What a renamed topic keeps of its name, so that the suffix fits.
const NAME_PREFIX_BYTES_MAX: usize = 210;

/// The new leader epochs reject the late batches of the source.
pub(super) fn promote(
    planning: &mut Planning<'_>,
    topic_ids: &[TopicId],
    promotion: Promotion,
) -> Result<(), MirrorError> {
    let ids = BTreeSet::from_iter(topic_ids);
    let found = ids.into_iter().map(|id| find(planning.image.topic_by_id(*id)));
    let found = found.collect::<Result<Vec<_>, _>>()?;
    for (topic, source) in found.iter().filter(|_| promotion != Promotion::Failover) {
        let is_ready =
            |(_, state): (_, MirrorState)| state.halt.is_none() && !state.is_unverified();
        match source.promotion {
            None if !topic.mirror_states().all(is_ready) => {
                return Err(MirrorError::NotReady(source.topic.clone()));
            }
            Some(Promotion::Failover) => return Err(MirrorError::FailedOver(source.topic.clone())),
            _ => {}
        }
    }
    let mut by_source: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (topic, source) in found.iter().filter(|(topic, _)| topic.is_mirror()) {
        begin_cuts(planning, topic, promotion);
        by_source.entry(&source.name).or_default().insert(&source.topic);
        let promoted = MirrorSource { promotion: Some(promotion), ..MirrorSource::clone(source) };
        planning.apply(vec![source_record(topic.id, promoted)]);
    }
    let change = match promotion {
        Promotion::Failover => MirrorChange::Failover,
        Promotion::Planned | Promotion::Reversed => MirrorChange::Promote,
    };
    for (source, names) in by_source {
        record(planning, change, source, names.iter().map(|name| (*name).to_owned()).collect());
        keep_acls(planning, source, &names);
        if !planning.image.mirrors_of(source).any(|(topic, _)| topic.is_mirror()) {
            remove_rules(planning, |rule| rule.source == source);
        }
    }
    Ok(())
}

fn begin_cuts(planning: &mut Planning<'_>, topic: &TopicImage, promotion: Promotion) {
    for (name, state) in topic.mirror_states() {
        planning.apply(plan_next_epoch(planning.image, name));
        let epoch = planning.image.partition(&name).expect("the topic has it").leader_epoch;
        let cut = Some(MirrorCut { epoch, ..MirrorCut::default() });
        let is_awaited = state.is_awaited && promotion == Promotion::Failover;
        planning.apply(vec![state_record(name, MirrorState { cut, is_awaited, ..state })]);
    }
}

/// The ACLs of promoted topics stay when an operator clears up the source.
fn keep_acls(planning: &mut Planning<'_>, source: &str, promoted: &BTreeSet<&str>) {
    let is_last = !copies_acls(planning.image, source);
    let is_kept = |acl: &Acl| {
        is_last || (acl.resource_type == ResourceType::Topic && promoted.contains(&*acl.name))
    };
    let copies = planning.image.security().copied_acls.iter();
    let kept = copies.filter(|(acl, known)| *known == source && is_kept(acl));
    let records = kept.map(|(acl, _)| AclRecord { acl: acl.clone(), is_present: true }.into());
    planning.apply(records.collect());
}

/// Makes a promoted topic an ordinary one. Nothing else removes a source.
pub(crate) fn plan_forgetting(topic: &TopicImage) -> Result<Vec<MetadataRecord>, MirrorError> {
    if topic.is_mirror() {
        return Err(MirrorError::NotPromoted);
    }
    // Nothing else would end the transactions of the source.
    if topic.mirror_states().any(|(_, state)| state.cut_offset().is_none()) {
        return Err(MirrorError::NoCut);
    }
    let record = MirrorSourceRecord { topic_id: topic.id, source: None };
    Ok(Vec::from_iter(topic.source.is_some().then(|| record.into())))
}

pub(super) fn forget(planning: &mut Planning<'_>, name: &str) -> Result<(), MirrorError> {
    let (topic, source) = find(planning.image.topic(name))?;
    planning.apply(plan_forgetting(&topic)?);
    record(planning, MirrorChange::Forget, &source.name, vec![source.topic.clone()]);
    Ok(())
}

/// The source has the records after the cut in another topic now, if it had any. Its groups write no more
/// output to this one, so their offsets no longer wait for it.
pub(super) fn on_reversed(
    planning: &mut Planning<'_>,
    topic_id: TopicId,
) -> Result<(), MirrorError> {
    let (topic, source) = find(planning.image.topic_by_id(topic_id))?;
    if matches!(source.promotion, Some(Promotion::Planned | Promotion::Failover)) {
        let promotion = Some(Promotion::Reversed);
        let reversed = MirrorSource { promotion, ..MirrorSource::clone(&source) };
        planning.apply(vec![source_record(topic_id, reversed)]);
        let without_strays =
            |cut| MirrorCut { stray_start: Offset(0), stray_end: Offset(0), ..cut };
        change_all(planning, &topic, |state| MirrorState {
            cut: state.cut.map(without_strays),
            is_awaited: false,
            ..state
        });
    }
    Ok(())
}

/// Checks that the topic with this ID can follow `source` in place, once it is fenced. Returns whether it
/// does already.
///
/// # Errors
/// [`MirrorError`].
pub fn check_mirror_reversal(
    image: &MetadataImage,
    source: &MirrorSource,
    topic_id: TopicId,
) -> Result<bool, MirrorError> {
    let topic = image.topic(&source.topic).filter(|topic| topic.id == topic_id);
    let topic = topic.ok_or(MirrorError::OtherTopic)?;
    match check_mirror_start(image, source, topic_id)? {
        true => Ok(true),
        false if topic.is_mirror() => Err(MirrorError::NotPromoted),
        false if topic.is_tiered() || topic.partitions.iter().any(has_tiered_records) => {
            Err(ConfigError::TieredMirror.into())
        }
        false => Ok(false),
    }
}

fn has_tiered_records(partition: &varve_metadata::PartitionImage) -> bool {
    partition.remote.served().has_records()
}

pub(super) fn reverse(
    planning: &mut Planning<'_>,
    topic_id: TopicId,
    source: MirrorSource,
    partitions: &[MirrorStart],
) -> Result<(), MirrorError> {
    if check_mirror_reversal(planning.image, &source, topic_id)? {
        return Ok(());
    }
    let topic = planning.image.topic_by_id(topic_id).cloned().expect("it is checked");
    if !topic.is_read_only() {
        return Err(MirrorError::NotFenced);
    }
    if topic.partitions.len() > partitions.len() {
        return Err(MirrorError::OtherTopic);
    }
    let own = topic.topic_id_partitions().zip(&topic.partitions);
    for ((name, partition), start) in own.zip(partitions) {
        let new = MirrorState::new(start.current_epoch, start.offset);
        let state = MirrorState {
            first_epoch: new
                .first_epoch
                .max(LeaderEpoch(partition.leader_epoch.0.saturating_add(1))),
            // At the new source, this epoch ends at the cut. So a log with more records halts.
            source_epoch: LeaderEpoch(0),
            ..new
        };
        planning.apply(vec![state_record(name, state)]);
        planning.apply(plan_next_epoch(planning.image, name));
    }
    record(planning, MirrorChange::Reverse, &source.name, vec![source.topic.clone()]);
    planning.apply(vec![source_record(topic_id, source), read_only(topic_id, None)]);
    Ok(())
}

/// The beginning of each name that a resync gives to a topic with this name.
#[must_use]
pub fn diverged_prefix(name: &str) -> String {
    format!("{}.diverged-", &name[..name.floor_char_boundary(NAME_PREFIX_BYTES_MAX)])
}

/// Renames the topic that has the name of the new mirror, and creates that. A truncation could undo
/// neither its compaction nor its uploads.
pub(super) fn resync(
    planning: &mut Planning<'_>,
    source: MirrorSource,
    mut request: NewTopic,
    partitions: &[MirrorStart],
) -> Result<(), MirrorError> {
    let old = planning.image.topic(&source.topic).cloned().expect("the caller has found it");
    let name = format!("{}{}", diverged_prefix(&old.name), planning.image.history().next_id());
    check_new_name(planning.image, &name)?;
    if let Some(reader) = planning.image.security().unauthorized_reader(&name, &old.name) {
        return Err(MirrorError::NewReader { reader, name });
    }
    let is_local = |key: &str| {
        key != READ_ONLY
            && !key.starts_with("remote.")
            && !key.starts_with("local.")
            && mirrored_settings().all(|mirrored| mirrored != key)
    };
    let local = old.configs.iter().filter(|(key, _)| is_local(key));
    request.configs.extend(local.map(|(key, value)| (key.clone(), Some(value.clone()))));
    request.replication_factor = i16::try_from(old.replication_factor()).ok();

    let forgetting = plan_forgetting(&old)?;
    let image_before = planning.image.clone();
    let count_before = planning.records.len();
    record(planning, MirrorChange::Resync, &source.name, vec![source.topic.clone()]);
    // A transaction knows only the names of its topics. It finds a renamed one as an undone deletion.
    let deletion = Action::DeleteTopic { id: old.id, name: source.topic.clone() };
    let operation = planning.record_as(deletion, OperationState::Undone, false);
    planning.apply(forgetting);
    planning.apply(vec![
        read_only(old.id, Some("true")),
        HideTopicRecord { id: old.id, operation }.into(),
        RestoreTopicRecord { id: old.id, name }.into(),
    ]);
    create(planning, &source, &request, partitions).inspect_err(|_| {
        *planning.image = image_before;
        planning.records.truncate(count_before);
    })
}

fn read_only(topic_id: TopicId, value: Option<&str>) -> MetadataRecord {
    let target = ConfigTarget::Topic(topic_id);
    ConfigRecord { target, name: READ_ONLY.to_owned(), value: value.map(str::to_owned) }.into()
}
