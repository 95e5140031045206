//! Starts the erasure of removed records, and follows its progress. [`Erasure`] explains the steps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use varve_metadata::record::{ReleaseRecord, RemoteLogRecord};
use varve_metadata::topic_config::StaticConfig;
use varve_metadata::{ErasedPrefix, Erasure, MetadataImage, TopicImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::{
    Action, AdminOperation, DropReason, OperationId, OperationState, PendingErasure,
};
use varve_protocol::messages::alter_history::PartitionTrim;
use varve_protocol::messages::purge::{PrefixEnd, PurgeScope};
use varve_protocol::vocabulary::{BrokerId, Offset, TopicId, TopicIdPartition};

use super::undo::RETENTION_SETTINGS;
use crate::change::{Change, ChangeError};
use crate::planning::Planning;

const PURGED: OperationState = OperationState::Dropped { reason: DropReason::Purged };

/// The topics whose erasure begins, with their names.
type Erased = BTreeMap<TopicId, String>;

/// Drops operations, and makes all brokers erase their records. A repetition continues the erasure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Purge {
    pub scope: PurgeScope,
    /// [`PurgeScope::All`] leaves out the operations from this one on. Their rights were not checked.
    pub checked_end: OperationId,
    /// Whether backups may have a topic with the name in [`PurgeScope::Topic`] that the cluster no longer stores.
    /// The history knows nothing of the time before a restore, or of a bucket that was not in use.
    pub has_former_topics: bool,
    /// The deletions that [`PurgeScope::Topic`] leaves out, because the user had no rights on their topics.
    pub spared: BTreeSet<OperationId>,
    /// Only return the state.
    pub validate_only: bool,
}

/// The state of a purge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Purged {
    /// The operations that could be undone until now.
    pub dropped: Vec<OperationId>,
    pub pending: PendingErasure,
}

/// Why nothing is purged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PurgeError {
    #[error("the history has no such operation; varve history lists them")]
    UnknownOperation,
    #[error(
        "the operation was undone, so it has removed nothing; delete the records again with --purge"
    )]
    Undone,
    #[error(
        "no topic has this name, and the history has no deletion of one; varve history lists them"
    )]
    UnknownTopic,
    #[error("an internal topic cannot be purged")]
    InternalTopic,
    #[error("this release does not know the scope of the purge; upgrade the brokers")]
    UnknownScope,
    #[error(transparent)]
    Change(#[from] ChangeError),
}

impl PurgeError {
    /// The Kafka error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::UnknownOperation | Self::UnknownTopic => ErrorCode::ResourceNotFound,
            Self::Undone => ErrorCode::PolicyViolation,
            Self::InternalTopic | Self::UnknownScope => ErrorCode::InvalidRequest,
            Self::Change(error) => error.code(),
        }
    }
}

impl Change for Purge {
    type Outcome = Result<Purged, PurgeError>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        "a purge".clone_into(&mut planning.reason);
        let before = planning.image.clone();
        let outcome = self.purge(planning);
        let kept = before.history().kept().map(|operation| operation.id);
        let dropped = kept.filter(|id| planning.kept_operation(*id).is_none()).collect();
        if outcome.is_err() || self.validate_only {
            *planning.image = before;
            planning.records.clear();
        }
        let pending = pending_purge(planning.image, &self.scope, planning.fixed());
        Ok(outcome.map(|()| Purged { dropped, pending }))
    }
}

impl Purge {
    /// The operations that [`PurgeScope::All`] covers: those that may have removed records.
    pub fn all_operations(image: &MetadataImage) -> impl Iterator<Item = &Arc<AdminOperation>> {
        image.history().iter().filter(|operation| may_have_removed_records(image, operation))
    }

    fn purge(&self, planning: &mut Planning<'_>) -> Result<(), PurgeError> {
        let image = planning.image.clone();
        let mut erased = Erased::new();
        match &self.scope {
            PurgeScope::All => {
                for operation in Self::all_operations(&image) {
                    if operation.id < self.checked_end {
                        purge_operation(planning, &image, operation, &mut erased);
                    }
                }
            }
            PurgeScope::Operation { id } => {
                let operation = image.history().get(*id).ok_or(PurgeError::UnknownOperation)?;
                if operation.state == OperationState::Undone {
                    return Err(PurgeError::Undone);
                }
                purge_operation(planning, &image, operation, &mut erased);
            }
            PurgeScope::Topic { name } => {
                if self.has_former_topics {
                    erase_by_name(planning, name);
                }
                purge_name(planning, &image, name, &self.spared, &mut erased)?;
            }
            PurgeScope::Prefix { topic, ends } => {
                let topic = live_topic(&image, topic)?.ok_or(PurgeError::UnknownTopic)?;
                purge_prefix(planning, topic, ends);
                erased.insert(topic.id, topic.name.to_string());
            }
            PurgeScope::Other => return Err(PurgeError::UnknownScope),
        }
        for (topic_id, name) in erased {
            let partitions = planning.image.stored_topic(topic_id).into_iter();
            let prefixes = partitions.flat_map(|topic| &topic.partitions).map(|partition| {
                ErasedPrefix { end: partition.remote.log_start, ..ErasedPrefix::default() }
            });
            let prefixes = prefixes.collect();
            begin_round(planning, Erasure { topic_id, name, prefixes, ..Erasure::default() });
        }
        Ok(())
    }
}

/// What the erasures in a scope wait for.
#[must_use]
pub fn pending_purge(
    image: &MetadataImage,
    scope: &PurgeScope,
    fixed: &StaticConfig,
) -> PendingErasure {
    let is_in_scope = |erasure: &&Erasure| match scope {
        PurgeScope::All | PurgeScope::Other => true,
        PurgeScope::Operation { id } => image.history().get(*id).is_some_and(|operation| {
            operation.state == PURGED
                && may_have_removed_records(image, operation)
                && operation.action.topic_id().is_none_or(|id| id == erasure.topic_id)
        }),
        PurgeScope::Topic { name } => {
            erasure.name == *name || image.topic_id(name) == Some(erasure.topic_id)
        }
        PurgeScope::Prefix { topic, .. } => image.topic_id(topic) == Some(erasure.topic_id),
    };
    image.pending_erasure(image.history().erasures().filter(is_in_scope), fixed)
}

/// An operation that is no longer kept does not show whether it has shortened a retention.
fn may_have_removed_records(image: &MetadataImage, operation: &AdminOperation) -> bool {
    match (&operation.state, &operation.action) {
        (OperationState::Kept, _) => image.keeps_records(operation),
        (OperationState::Dropped { .. }, Action::DeleteTopic { .. } | Action::Trim { .. }) => true,
        (OperationState::Dropped { .. }, Action::ChangeSettings { changes, .. }) => {
            changes.iter().any(|change| RETENTION_SETTINGS.contains(&change.name.as_str()))
        }
        _ => false,
    }
}

fn live_topic<'a>(
    image: &'a MetadataImage,
    name: &str,
) -> Result<Option<&'a Arc<TopicImage>>, PurgeError> {
    match image.topic(name) {
        Some(topic) if topic.is_internal => Err(PurgeError::InternalTopic),
        topic => Ok(topic),
    }
}

/// `image` is the one before the purge, and has `operation`.
fn purge_operation(
    planning: &mut Planning<'_>,
    image: &MetadataImage,
    operation: &AdminOperation,
    erased: &mut Erased,
) {
    if operation.state == PURGED {
        return;
    }
    if may_have_removed_records(image, operation) {
        erased.extend(topics_of(image, operation));
    }
    planning.drop_operation(operation.id, &DropReason::Purged);
    let dropped = planning.image.history().get(operation.id).filter(|now| now.state != PURGED);
    let marked = dropped.map(|now| AdminOperation { state: PURGED, ..AdminOperation::clone(now) });
    planning.apply(Vec::from_iter(marked.map(Into::into)));
}

/// The topics from which an operation may have removed records, also those that are no longer stored.
fn topics_of(image: &MetadataImage, operation: &AdminOperation) -> Erased {
    let is_affected = |topic: &&Arc<TopicImage>| {
        !topic.is_internal
            && (!operation.is_kept()
                || operation.action.topic_id().is_some()
                || topic.former_retention(operation.id).is_some())
    };
    let stored = image.topics_of(&operation.action).filter(is_affected);
    let gone = operation.action.topic().filter(|(id, _)| image.stored_topic(*id).is_none());
    stored
        .map(|topic| (topic.id, topic.name.to_string()))
        .chain(gone.map(|(id, name)| (id, name.to_owned())))
        .collect()
}

fn erase_by_name(planning: &mut Planning<'_>, name: &str) {
    let is_same = |erasure: &Erasure| erasure.is_by_name && erasure.name == name;
    if !planning.image.history().erasures().any(is_same) {
        let topic_id = planning.fresh_id();
        store(
            planning,
            Erasure { topic_id, name: name.to_owned(), is_by_name: true, ..Erasure::default() },
        );
    }
}

fn purge_name(
    planning: &mut Planning<'_>,
    image: &MetadataImage,
    name: &str,
    spared: &BTreeSet<OperationId>,
    erased: &mut Erased,
) -> Result<(), PurgeError> {
    let live = live_topic(image, name)?;
    let deletions = image.history().deletions_of(name);
    let deletions: Vec<_> =
        deletions.filter(|deletion| deletion.state != OperationState::Undone).collect();
    let is_pending = planning.image.history().erasures().any(|erasure| erasure.name == name);
    if live.is_none() && deletions.is_empty() && !is_pending {
        return Err(PurgeError::UnknownTopic);
    }
    for deletion in deletions.into_iter().filter(|deletion| !spared.contains(&deletion.id)) {
        purge_operation(planning, image, deletion, erased);
    }
    let Some(topic) = live else { return Ok(()) };
    let record_count = planning.records.len();
    for operation in Purge::all_operations(image) {
        if operation.action.topic_id() == Some(topic.id) {
            purge_operation(planning, image, operation, erased);
        }
    }
    // Those of the whole cluster remain. They still keep the records of other topics.
    for operation in planning.operations_keeping(topic.id) {
        let own = image.trims_of(&operation).filter(|(name, _)| name.topic_id == topic.id);
        own.for_each(|(name, trim)| raise_start(planning, name, trim.end));
        planning.apply(vec![ReleaseRecord { topic_id: topic.id, operation: operation.id }.into()]);
    }
    if planning.records.len() > record_count || image.history().erasure(topic.id).is_none() {
        erased.insert(topic.id, name.to_owned());
    }
    Ok(())
}

fn purge_prefix(planning: &mut Planning<'_>, topic: &TopicImage, ends: &[PrefixEnd]) {
    for PrefixEnd { partition, end } in ends {
        let trims = topic.partition(*partition).into_iter().flat_map(|known| &known.trims);
        if let Some(hidden_end) = trims.map(|trim| trim.end).max() {
            let name = TopicIdPartition { topic_id: topic.id, partition: *partition };
            raise_start(planning, name, hidden_end.min(*end));
        }
    }
    let keeping = planning.operations_keeping(topic.id);
    let keeping: BTreeSet<_> = keeping.iter().map(|operation| operation.id).collect();
    planning.drop_emptied_trims(keeping, &DropReason::Purged);
}

fn raise_start(planning: &mut Planning<'_>, name: TopicIdPartition, start: Offset) {
    let old = planning.image.partition(&name).map(|partition| partition.remote);
    if let Some(old) = old.filter(|old| old.log_start < start) {
        let TopicIdPartition { topic_id, partition } = name;
        let log = old.starting_at(start);
        planning.apply(vec![RemoteLogRecord { topic_id, partition, log }.into()]);
    }
}

/// All brokers can have records of a topic, because they may have had a replica earlier.
fn begin_round(planning: &mut Planning<'_>, erasure: Erasure) {
    let round = (planning.ids)() as u64;
    let brokers = planning.image.brokers().map(|broker| broker.id).collect();
    store(planning, Erasure { round, brokers, is_bucket_erased: false, ..erasure });
}

fn store(planning: &mut Planning<'_>, erasure: Erasure) {
    let is_complete = planning.image.pending_erasure([&erasure], planning.fixed()).is_complete();
    planning.apply(vec![Erasure { is_complete, ..erasure }.into()]);
}

/// The present leader of these partitions has erased its logs below their `end`.
pub(super) fn on_leader_erased(
    planning: &mut Planning<'_>,
    topic: &TopicImage,
    partitions: &[PartitionTrim],
) {
    let Some(old) = planning.image.history().erasure(topic.id).cloned() else { return };
    let mut erasure = old.clone();
    for erased in partitions {
        let index = usize::try_from(erased.partition.0).ok();
        let prefix = index.and_then(|index| erasure.prefixes.get_mut(index));
        if let Some(prefix) = prefix.filter(|prefix| prefix.end <= erased.end) {
            *prefix = ErasedPrefix { end: erased.end, leader_epoch: erased.leader_epoch };
            let name = TopicIdPartition { topic_id: topic.id, partition: erased.partition };
            raise_start(planning, name, erased.end);
        }
    }
    if erasure != old {
        begin_round(planning, erasure);
    }
}

/// A broker has erased its files in these rounds. Its last uploads may have added objects.
pub(super) fn on_broker_erased(planning: &mut Planning<'_>, broker: BrokerId, rounds: &[u64]) {
    let rounds = BTreeSet::from_iter(rounds);
    let confirmed = planning.image.history().erasures();
    let confirmed = confirmed
        .filter(|erasure| rounds.contains(&erasure.round) && erasure.brokers.contains(&broker));
    for mut erasure in Vec::from_iter(confirmed.cloned()) {
        erasure.brokers.retain(|id| *id != broker);
        store(planning, Erasure { is_bucket_erased: false, ..erasure });
    }
}

/// The controller has erased the objects of these erasures. That counts for those that have not changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfirmBucketErasures(pub Vec<Erasure>);

impl Change for ConfirmBucketErasures {
    type Outcome = ();

    fn plan(self, planning: &mut Planning<'_>) -> Result<(), ChangeError> {
        "the objects of a purge are erased".clone_into(&mut planning.reason);
        for erasure in self.0 {
            if planning.image.history().erasure(erasure.topic_id) == Some(&erasure) {
                store(planning, Erasure { is_bucket_erased: true, ..erasure });
            }
        }
        Ok(())
    }
}

/// Ends the erasures that have waited only for a broker or a bucket that the cluster no longer has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompleteErasures;

impl CompleteErasures {
    /// Whether it would change anything.
    #[must_use]
    pub fn is_due(image: &MetadataImage, fixed: &StaticConfig) -> bool {
        completed(image, fixed).next().is_some()
    }
}

impl Change for CompleteErasures {
    type Outcome = ();

    fn plan(self, planning: &mut Planning<'_>) -> Result<(), ChangeError> {
        "a purge waits for nothing that the cluster still has".clone_into(&mut planning.reason);
        for erasure in Vec::from_iter(completed(planning.image, planning.fixed()).cloned()) {
            store(planning, erasure);
        }
        Ok(())
    }
}

fn completed<'a>(
    image: &'a MetadataImage,
    fixed: &'a StaticConfig,
) -> impl Iterator<Item = &'a Erasure> {
    let all = image.history().erasures();
    all.filter(move |erasure| image.pending_erasure([*erasure], fixed).is_complete())
}
