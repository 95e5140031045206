//! Stores operations in the history, and drops them.
//!
//! [`Planning::drop_operation`] destroys what an operation has removed. Brokers delete that only after
//! its records are committed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use varve_metadata::record::{
    HeldBackup, HideTopicRecord, HistoryRecord, ReleaseRecord, RemoteLogRecord, RemoveTopicRecord,
};
use varve_metadata::topic_config::StaticConfig;
use varve_metadata::{MetadataImage, TopicImage, stored_size};
use varve_protocol::history::{Action, AdminOperation, DropReason, OperationId, OperationState};
use varve_protocol::messages::describe_events::AdminEvent;
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{TimestampMs, TopicId};
use varve_sabotage::{self as sabotage, Sabotage};

use crate::change::{Change, ChangeError};
use crate::changes::hold_newest_backup;
use crate::planning::Planning;

/// The operations in the history. Every broker has them in memory, and every snapshot and backup too.
const OPERATIONS_MAX: usize = 20_000;
/// Their size in a snapshot.
const HISTORY_BYTES_MAX: usize = 16 << 20;
/// The settings of all deleted topics. That allows 400 bytes for each operation.
const DELETED_SETTING_BYTES_MAX: usize = 8 << 20;
/// The operations that keep records of one topic, apart from those of the whole cluster. Routine ones
/// have the same limit for themselves.
const TOPIC_OPERATIONS_MAX: usize = 32;
/// How long the history lists an operation, unless it can still be undone.
const LISTED_MS: i64 = 7 * 24 * 3_600_000;

impl Planning<'_> {
    /// Adds an operation to the history. Returns its ID if it can be undone.
    pub(crate) fn record(&mut self, action: Action) -> Option<OperationId> {
        let is_kept = self.undo_retention_ms(&action) > 0;
        let dropped = OperationState::Dropped { reason: DropReason::Expired };
        let state = if is_kept { OperationState::Kept } else { dropped };
        let id = self.record_as(action, state, false);
        is_kept.then_some(id)
    }

    pub(crate) fn record_as(
        &mut self,
        action: Action,
        state: OperationState,
        is_routine: bool,
    ) -> OperationId {
        let id = self.image.history().next_id();
        let actor = self.actor.clone();
        let time = self.now;
        let operation = AdminOperation {
            id,
            time,
            last_time: time,
            actor,
            action,
            state,
            is_routine,
            undoes: self.undone,
        };
        self.apply(vec![operation.into()]);
        id
    }

    /// Lists a change that no other record describes. Returns whether the cluster version allows that.
    pub(crate) fn add_event(&mut self, event: AdminEvent) -> bool {
        let is_supported = self.image.cluster_version() >= ClusterVersion::ADMIN_EVENTS;
        if is_supported {
            self.apply(vec![event.into()]);
        }
        is_supported
    }

    pub(crate) fn undo_retention_ms(&self, action: &Action) -> i64 {
        self.image.undo_retention_ms(action, &self.image.config_layers(None, self.fixed()))
    }

    /// Frees the name of a topic, and keeps the topic if that can be undone.
    pub(crate) fn delete_topic(&mut self, topic: &TopicImage) {
        crate::changes::revoke_copied_rights(self, topic);
        let id = topic.id;
        match self.record(Action::DeleteTopic { id, name: topic.name.to_string() }) {
            Some(operation) => self.apply(vec![HideTopicRecord { id, operation }.into()]),
            None => self.remove_topic(id, &DropReason::Expired),
        }
    }

    /// Destroys what an operation keeps. Does nothing if it cannot be undone.
    pub(crate) fn drop_operation(&mut self, id: OperationId, reason: &DropReason) {
        let Some(operation) = self.kept_operation(id) else { return };
        let trims: Vec<_> = self.image.trims_of(&operation).collect();
        let is_expendable = is_expendable(self.image, &operation);
        self.end_operation(&operation, OperationState::Dropped { reason: reason.clone() });
        let deleted = self.image.topic_deleted_by(&operation).map(|topic| topic.id);
        let is_early = !matches!(reason, DropReason::Expired | DropReason::Purged);
        if is_early && !is_expendable && (deleted.is_some() || !trims.is_empty()) {
            hold_newest_backup(
                self,
                HeldBackup { since: operation.last_time, ..HeldBackup::default() },
            );
        }
        if let Some(topic_id) = deleted {
            return self.remove_topic(topic_id, reason);
        }
        if sabotage::is_on(Sabotage::ShowDroppedRecords) {
            return;
        }
        let mut covered = BTreeSet::new();
        for (name, trim) in trims {
            let partition = self.image.partition(&name).expect("it had the trim");
            let below = partition.trims.iter().filter(|other| other.end <= trim.end);
            covered.extend(below.map(|other| other.operation));
            // Every replica follows this start, also if the topic has no bucket.
            let log = partition.remote.starting_at(trim.end);
            let (topic_id, partition) = (name.topic_id, name.partition);
            self.apply(vec![RemoteLogRecord { topic_id, partition, log }.into()]);
        }
        self.drop_emptied_trims(covered, &DropReason::Superseded);
    }

    /// Drops those of the operations that are trims, and whose records are all destroyed.
    pub(crate) fn drop_emptied_trims(
        &mut self,
        candidates: BTreeSet<OperationId>,
        reason: &DropReason,
    ) {
        for id in candidates {
            let Some(operation) = self.kept_operation(id) else { continue };
            let is_emptied = self.image.trims_of(&operation).all(|(name, trim)| {
                self.image.partition(&name).is_some_and(|known| trim.end <= known.remote.log_start)
            });
            if is_emptied && matches!(operation.action, Action::Trim { .. }) {
                let state = OperationState::Dropped { reason: reason.clone() };
                self.end_operation(&operation, state);
            }
        }
    }

    /// Gives an operation its last state. No topic hides records for it afterwards.
    pub(crate) fn end_operation(&mut self, operation: &AdminOperation, state: OperationState) {
        let id = operation.id;
        let is_trim = matches!(operation.action, Action::Trim { .. });
        let topics = self.image.topics_of(&operation.action);
        let keeping = topics.filter(|topic| is_trim || topic.former_retention(id).is_some());
        let mut records = vec![AdminOperation { state, ..operation.clone() }.into()];
        records.extend(
            keeping.map(|topic| ReleaseRecord { topic_id: topic.id, operation: id }.into()),
        );
        self.apply(records);
    }

    pub(crate) fn kept_operation(&self, id: OperationId) -> Option<Arc<AdminOperation>> {
        self.image.history().get(id).filter(|operation| operation.is_kept()).cloned()
    }

    /// Drops the oldest operations of a topic, if too many keep records of it.
    pub(crate) fn limit_operations_of(&mut self, topic_id: TopicId) {
        let mut own = self.operations_keeping(topic_id);
        own.retain(|operation| operation.action.topic_id().is_some());
        let (routine, others): (Vec<_>, Vec<_>) =
            own.iter().partition(|operation| operation.is_routine);
        for same in [routine, others] {
            for operation in &same[..same.len().saturating_sub(TOPIC_OPERATIONS_MAX)] {
                self.drop_operation(operation.id, &DropReason::HistoryFull);
            }
        }
    }

    /// The operations for which a topic has trims or a former retention, oldest first.
    pub(crate) fn operations_keeping(&self, topic_id: TopicId) -> Vec<Arc<AdminOperation>> {
        let ids = self.image.stored_topic(topic_id).map(|topic| operations_keeping(topic));
        ids.into_iter().flatten().filter_map(|id| self.kept_operation(id)).collect()
    }

    /// Keeps the history and the deleted topics within their limits. Call it after each change.
    pub fn limit_history(&mut self) {
        for id in choose_excess_topics(self.image, self.settings.limits.partitions_max) {
            self.drop_operation(id, &DropReason::PartitionLimit);
        }
        for id in choose_excess_settings(self.image) {
            self.drop_operation(id, &DropReason::HistoryFull);
        }
        self.remove_operations(choose_excess(self.image), &DropReason::HistoryFull);
    }

    fn remove_operations(&mut self, removed: Vec<OperationId>, reason: &DropReason) {
        removed.iter().for_each(|id| self.drop_operation(*id, reason));
        if !removed.is_empty() {
            self.apply(vec![HistoryRecord { removed, ..HistoryRecord::default() }.into()]);
        }
    }

    /// Removes a topic for good. Its operations go with it.
    fn remove_topic(&mut self, id: TopicId, reason: &DropReason) {
        for operation in self.operations_keeping(id) {
            if operation.action.topic_id().is_some() {
                self.end_operation(&operation, OperationState::Dropped { reason: reason.clone() });
            }
        }
        self.apply(vec![RemoveTopicRecord { id }.into()]);
    }
}

/// Drops the operations whose time has passed, and removes old ones from the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExpireOperations;

impl ExpireOperations {
    /// Whether it would change anything.
    #[must_use]
    pub fn is_due(image: &MetadataImage, fixed: &StaticConfig, now: TimestampMs) -> bool {
        expired(image, fixed, now).next().is_some()
    }
}

impl Change for ExpireOperations {
    type Outcome = ();

    fn plan(self, planning: &mut Planning<'_>) -> Result<(), ChangeError> {
        "the time for an undo has passed".clone_into(&mut planning.reason);
        let expired = expired(planning.image, planning.fixed(), planning.now).cloned();
        let (kept, ended): (Vec<_>, Vec<_>) = expired.partition(|operation| operation.is_kept());
        for operation in kept {
            planning.drop_operation(operation.id, &DropReason::Expired);
        }
        let ended = ended.iter().map(|operation| operation.id).collect();
        planning.remove_operations(ended, &DropReason::Expired);
        Ok(())
    }
}

/// The operations that must be dropped, and the others that must leave the history.
fn expired<'a>(
    image: &'a MetadataImage,
    fixed: &'a StaticConfig,
    now: TimestampMs,
) -> impl Iterator<Item = &'a Arc<AdminOperation>> {
    let layers = image.config_layers(None, fixed);
    image.history().iter().filter(move |operation| {
        let age_ms = now.0.saturating_sub(operation.last_time.0).max(0);
        let age_ms =
            age_ms.saturating_mul(1 + i64::from(sabotage::is_on(Sabotage::ExpireOperationsEarly)));
        match operation.is_kept() {
            true => age_ms >= image.undo_retention_ms(&operation.action, &layers),
            false => age_ms >= LISTED_MS,
        }
    })
}

fn operations_keeping(topic: &TopicImage) -> BTreeSet<OperationId> {
    let trims = topic.partitions.iter().flat_map(|partition| &partition.trims);
    let formers = topic.former_retentions.iter().map(|former| former.operation);
    trims.map(|trim| trim.operation).chain(formers).collect()
}

/// Whether an operation is routine, and its end would destroy no records of one that is not.
fn is_expendable(image: &MetadataImage, operation: &AdminOperation) -> bool {
    let is_routine = |id| image.history().get(id).is_none_or(|other| other.is_routine);
    operation.is_routine
        && image.trims_of(operation).all(|(name, trim)| {
            let mut others = image.partition(&name).into_iter().flat_map(|known| &known.trims);
            others.all(|other| other.start >= trim.end || is_routine(other.operation))
        })
}

/// What the end of an operation costs, from the most to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Loss {
    /// Records. The undone deletion of a topic counts too, because markers find the topic by it.
    Records,
    OldValues,
    Routine,
    /// Only its line in the history.
    Listing,
}

/// The operations that leave a full history. It then has room for a tenth more.
fn choose_excess(image: &MetadataImage) -> Vec<OperationId> {
    let history = image.history();
    if history.count() <= OPERATIONS_MAX && history.bytes() <= HISTORY_BYTES_MAX {
        return Vec::new();
    }
    let loss = |operation: &AdminOperation| match (&operation.state, &operation.action) {
        (OperationState::Undone, Action::DeleteTopic { .. }) => Loss::Records,
        _ if !operation.is_kept() => Loss::Listing,
        _ if is_expendable(image, operation) => Loss::Routine,
        _ if image.keeps_records(operation) => Loss::Records,
        _ => Loss::OldValues,
    };
    let mut operations: Vec<_> = history.iter().rev().map(|operation| &**operation).collect();
    operations.sort_by_cached_key(|operation| loss(operation));
    // An operation weighs at least its share of the limit on their number.
    let weight = |operation| stored_size(operation).max(HISTORY_BYTES_MAX / OPERATIONS_MAX);
    let weighted = operations.into_iter().map(|operation| (operation, weight(operation)));
    beyond_fair_shares(weighted, HISTORY_BYTES_MAX / 10 * 9)
}

/// The deletions whose topics exceed the limit of partitions.
fn choose_excess_topics(image: &MetadataImage, partitions_max: usize) -> Vec<OperationId> {
    if image.stored_partition_count() <= partitions_max {
        return Vec::new();
    }
    let deletions = image.history().kept().rev().filter_map(|operation| {
        Some((&**operation, image.topic_deleted_by(operation)?.partitions.len()))
    });
    beyond_fair_shares(deletions, partitions_max.saturating_sub(image.partition_count()))
}

/// The deletions whose topics exceed the limit for their settings. There is then room for a tenth more.
fn choose_excess_settings(image: &MetadataImage) -> Vec<OperationId> {
    if image.deleted_setting_bytes() <= DELETED_SETTING_BYTES_MAX {
        return Vec::new();
    }
    let deletions = image.history().kept().rev().filter_map(|operation| {
        let bytes = image.topic_deleted_by(operation)?.setting_bytes();
        (bytes > 0).then_some((&**operation, bytes))
    });
    beyond_fair_shares(deletions, DELETED_SETTING_BYTES_MAX / 10 * 9)
}

/// The operations that do not fit into `room`, oldest first. They come with their weights, the most
/// valuable one first. The user with the most weight loses first, so a flood displaces only its own.
fn beyond_fair_shares<'a>(
    operations: impl Iterator<Item = (&'a AdminOperation, usize)>,
    room: usize,
) -> Vec<OperationId> {
    let mut shares: BTreeMap<&str, usize> = BTreeMap::new();
    let rank = |(operation, weight): (&'a AdminOperation, usize)| {
        let share = shares.entry(&operation.actor.principal).or_default();
        *share += weight;
        (*share, operation.id, weight)
    };
    let mut ranked: Vec<_> = operations.map(rank).collect();
    ranked.sort_unstable();
    let mut total = 0;
    ranked.retain(|(.., weight)| {
        total += weight;
        total > room
    });
    let mut excess: Vec<_> = ranked.into_iter().map(|(_, id, _)| id).collect();
    excess.sort_unstable();
    excess
}

/// The operations to drop, so that the others hold at most `room` of a resource. `held` is what each
/// one holds. The user who holds the most loses first: routine operations, and then the oldest ones.
#[must_use]
pub fn choose_excess_operations(
    image: &MetadataImage,
    held: &BTreeMap<OperationId, u64>,
    room: u64,
) -> Vec<OperationId> {
    let weight = |amount: u64| usize::try_from(amount).unwrap_or(usize::MAX);
    let mut operations: Vec<_> = held
        .iter()
        .rev()
        .filter(|(_, amount)| **amount > 0)
        .filter_map(|(id, amount)| Some((&**image.history().get(*id)?, weight(*amount))))
        .collect();
    operations.sort_by_cached_key(|(operation, _)| is_expendable(image, operation));
    beyond_fair_shares(operations.into_iter(), weight(room))
}

/// The free bytes or inodes of a broker's disk, and what it must leave to producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskRoom {
    /// With what the broker is about to delete.
    pub free: u64,
    /// Below this, kept records go.
    pub wanted: u64,
}

impl DiskRoom {
    /// The operations to drop, so that the disk has the wanted space: routine ones first, and then the
    /// oldest ones. `held` is what the broker stores for each operation.
    ///
    /// Records that take less than a hundredth of the free space stay, because their end would not help.
    #[must_use]
    pub fn choose_drops(
        self,
        image: &MetadataImage,
        held: &BTreeMap<OperationId, u64>,
    ) -> Vec<OperationId> {
        let mut left: u64 = held.values().sum();
        let mut free = self.free;
        if free >= self.wanted {
            return Vec::new();
        }
        let mut order: Vec<_> = held.iter().filter(|(_, amount)| **amount > 0).collect();
        order.sort_by_cached_key(|(id, _)| {
            sabotage::is_on(Sabotage::DropOldestFirst)
                || !image
                    .history()
                    .get(**id)
                    .is_some_and(|operation| is_expendable(image, operation))
        });
        let mut drops = Vec::new();
        for (id, amount) in order {
            if free >= self.wanted || left < free / 100 {
                break;
            }
            drops.push(*id);
            free += amount;
            left -= amount;
        }
        drops
    }
}
