//! The requests of brokers that concern the history.

use std::collections::BTreeSet;
use std::sync::Arc;

use varve_metadata::TopicImage;
use varve_metadata::record::{HeldBackup, RemoteLogRecord, TrimRecord};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::{
    Action, AdminOperation, DropReason, OffsetChanges, OffsetsCause, OperationId, OperationState,
    RetentionLimits, Trim,
};
use varve_protocol::messages::alter_history::{HistoryEdit, PartitionTrim};
use varve_protocol::vocabulary::{BrokerId, Offset, TopicId};

use super::purge::{on_broker_erased, on_leader_erased};
use super::tiering::hold_newest_backup;
use crate::change::{Change, ChangeError};
use crate::planning::Planning;

/// A user who trims a partition more often than this before the first trim expires does it routinely.
const DISTINCT_TRIMS_MAX: usize = 3;
/// Routine trims share an operation for this part of `undo.retention.ms`.
const ROUTINE_OPERATIONS: i64 = 8;
/// A client sends one request to each leader, and a script may send one for each partition. They share
/// an operation if the pauses between them are shorter than this.
const SAME_TRIM_PAUSE_MS: i64 = 60_000;
/// A client repeats a change of offsets within this time.
const SAME_REQUEST_MS: i64 = 10_000;
/// Trims that keep nothing share an operation for this long.
const DROPPED_TRIMS_MS: i64 = 3_600_000;
/// A user who resets a group more often than this in a short time does it routinely.
const DISTINCT_RESETS_MAX: usize = 10;
/// The same for other commits without a member.
const DISTINCT_COMMITS_MAX: usize = 2;

/// Kafka allows 32,767 bytes. Real names have a few dozen.
const GROUP_NAME_BYTES_MAX: usize = 1_024;

/// A broker stores or drops operations that concern its logs or its groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlterHistory {
    pub broker: BrokerId,
    pub edit: HistoryEdit,
}

impl Change for AlterHistory {
    type Outcome = Result<(), ErrorCode>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        let Self { broker, edit } = self;
        Ok(match edit {
            HistoryEdit::Trim { actor, topic_id, partitions, drop_reason } => {
                planning.actor = actor;
                let topic = led_topic(planning, broker, topic_id, &partitions);
                topic.and_then(|topic| trim(planning, &topic, partitions, drop_reason))
            }
            HistoryEdit::Expire { topic_id, limits, partitions } => {
                "a shorter retention has removed records".clone_into(&mut planning.reason);
                let topic = led_topic(planning, broker, topic_id, &partitions);
                topic.and_then(|topic| expire(planning, broker, &topic, limits, &partitions))
            }
            HistoryEdit::Drop { operations, reason } => {
                planning.reason = format!("requested by broker {broker}");
                operations.into_iter().for_each(|id| planning.drop_operation(id, &reason));
                Ok(())
            }
            HistoryEdit::ChangeOffsets { actor, changes } => {
                planning.actor = actor;
                change_offsets(planning, &with_short_name(changes));
                Ok(())
            }
            HistoryEdit::LeaderErased { topic_id, partitions } => {
                "a leader has erased purged records".clone_into(&mut planning.reason);
                let topic = led_topic(planning, broker, topic_id, &partitions);
                topic.map(|topic| on_leader_erased(planning, &topic, &partitions))
            }
            HistoryEdit::Erased { rounds } => {
                planning.reason = format!("broker {broker} has erased purged records");
                on_broker_erased(planning, broker, &rounds);
                Ok(())
            }
            HistoryEdit::AddEvents { actor, events } => {
                planning.actor = actor;
                let are_added = events.into_iter().all(|event| planning.add_event(event));
                are_added.then_some(()).ok_or(ErrorCode::UnsupportedVersion)
            }
            HistoryEdit::Other => Err(ErrorCode::InvalidRequest),
        })
    }
}

/// The history lists a group with a longer name, but keeps none of its offsets. Deleting many such groups
/// would otherwise displace the other operations of that user.
fn with_short_name(mut changes: OffsetChanges) -> OffsetChanges {
    if changes.group.len() > GROUP_NAME_BYTES_MAX {
        changes.group.truncate(changes.group.floor_char_boundary(GROUP_NAME_BYTES_MAX));
        let count = changes.partitions().count();
        changes.unlisted += count.max(1) as u64;
        changes.topics.clear();
    }
    changes
}

fn change_offsets(planning: &mut Planning<'_>, changes: &OffsetChanges) {
    let history = planning.image.history();
    let principal = &planning.actor.principal;
    let action = Action::ChangeOffsets { changes: changes.clone() };
    let last = history.iter().rfind(|operation| {
        matches!(&operation.action, Action::ChangeOffsets { changes: other } if other.group == changes.group)
    });
    // A client repeats its request if the coordinator has failed after the operation was stored.
    let is_repeated = last.is_some_and(|last| {
        last.action == action
            && last.actor.principal == *principal
            && last.state != OperationState::Undone
            && planning.now.0.saturating_sub(last.time.0) < SAME_REQUEST_MS
    });
    if is_repeated || history.covers_changes(principal, changes, planning.now) {
        return;
    }
    let distinct_max = match changes.cause {
        OffsetsCause::Reset => DISTINCT_RESETS_MAX,
        OffsetsCause::Commit => DISTINCT_COMMITS_MAX,
        _ => usize::MAX,
    };
    let similar: Vec<_> = history.similar_changes(principal, changes, planning.now).collect();
    let is_routine = similar.len() >= distinct_max || similar.iter().any(|other| other.is_routine);
    let state = if changes.unlisted > 0 {
        OperationState::Dropped { reason: DropReason::TooLarge }
    } else if planning.undo_retention_ms(&action) == 0 {
        OperationState::Dropped { reason: DropReason::Expired }
    } else {
        OperationState::Kept
    };
    planning.record_as(action, state, is_routine);
}

/// Only the current leader knows which records are committed. Every later leader sees its trim.
fn led_topic(
    planning: &Planning<'_>,
    broker: BrokerId,
    topic_id: TopicId,
    partitions: &[PartitionTrim],
) -> Result<Arc<TopicImage>, ErrorCode> {
    let topic = planning.image.stored_topic(topic_id).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let is_led = |wanted: &PartitionTrim| {
        topic.partition(wanted.partition).is_some_and(|partition| {
            partition.leader == Some(broker) && partition.leader_epoch == wanted.leader_epoch
        })
    };
    partitions.iter().all(is_led).then(|| Arc::clone(topic)).ok_or(ErrorCode::NotLeaderOrFollower)
}

fn trim(
    planning: &mut Planning<'_>,
    topic: &TopicImage,
    mut partitions: Vec<PartitionTrim>,
    drop_reason: Option<DropReason>,
) -> Result<(), ErrorCode> {
    if topic.deleted_by.is_some() {
        return Err(ErrorCode::UnknownTopicOrPartition);
    }
    // The leader may not know of the protection yet.
    if topic.is_protected() {
        return Err(ErrorCode::PolicyViolation);
    }
    let action = Action::Trim { id: topic.id, name: topic.name.to_string() };
    let retention_ms = planning.undo_retention_ms(&action);
    if let Some(reason) = drop_reason.or((retention_ms == 0).then_some(DropReason::Expired)) {
        destroy(planning, topic, &partitions, action, reason);
        return Ok(());
    }
    let mut earlier = planning.operations_keeping(topic.id);
    earlier.retain(|operation| matches!(operation.action, Action::Trim { .. }));
    earlier.retain(|operation| operation.actor.principal == planning.actor.principal);
    // Records that another operation hides still need their own trim, or its undo would show them.
    partitions.retain(|wanted| {
        let repeats = |operation: &Arc<AdminOperation>| {
            trim_of(topic, wanted, operation.id).is_some_and(|trim| {
                trim.end == wanted.end || (operation.is_routine && trim.end > wanted.end)
            })
        };
        floor_of(topic, wanted) < wanted.end && !earlier.iter().any(repeats)
    });
    if partitions.is_empty() {
        return Ok(());
    }
    let has_trimmed = |operation: &AdminOperation, wanted: &PartitionTrim| {
        trim_of(topic, wanted, operation.id).is_some()
    };
    let is_routine = continues_routine(planning, &action, retention_ms)
        || partitions.iter().any(|wanted| {
            let trims = earlier.iter().filter(|operation| has_trimmed(operation, wanted));
            trims.count() >= DISTINCT_TRIMS_MAX
        });
    let joined = earlier.last().filter(|last| {
        let age_ms = planning.now.0.saturating_sub(last.time.0);
        let is_same_trim = planning.now.0.saturating_sub(last.last_time.0) < SAME_TRIM_PAUSE_MS
            && !partitions.iter().any(|wanted| has_trimmed(last, wanted));
        is_same_trim || (last.is_routine && age_ms < retention_ms / ROUTINE_OPERATIONS)
    });
    let id = if let Some(joined) = joined {
        let last_time = planning.now.max(joined.last_time);
        planning.apply(vec![AdminOperation { last_time, ..AdminOperation::clone(joined) }.into()]);
        joined.id
    } else {
        // The earlier trims of this user belong to the routine too.
        for first in earlier.iter().filter(|operation| is_routine && !operation.is_routine) {
            planning
                .apply(vec![AdminOperation { is_routine, ..AdminOperation::clone(first) }.into()]);
        }
        planning.record_as(action, OperationState::Kept, is_routine)
    };
    hide(planning, topic, &partitions, id);
    planning.limit_operations_of(topic.id);
    Ok(())
}

/// Whether the user's last trim of this topic was routine. A drop for disk space does not end the series,
/// or its next trims would outlast a deleted topic.
fn continues_routine(planning: &Planning<'_>, action: &Action, retention_ms: i64) -> bool {
    let mut all = planning.image.history().iter().rev();
    let last = all.find(|operation| {
        operation.action == *action && operation.actor.principal == planning.actor.principal
    });
    last.is_some_and(|last| {
        last.is_routine && planning.now.0.saturating_sub(last.last_time.0) < retention_ms
    })
}

/// Moves the start of the logs at once.
fn destroy(
    planning: &mut Planning<'_>,
    topic: &TopicImage,
    partitions: &[PartitionTrim],
    action: Action,
    reason: DropReason,
) {
    let mut records = Vec::new();
    let mut covered = BTreeSet::new();
    for wanted in partitions.iter().filter(|wanted| wanted.end > floor_of(topic, wanted)) {
        let partition = topic.partition(wanted.partition).expect("its leader was checked");
        covered.extend(partition.trims.iter().map(|trim| trim.operation));
        let log = partition.remote.starting_at(wanted.end);
        records
            .push(RemoteLogRecord { topic_id: topic.id, partition: wanted.partition, log }.into());
    }
    let history = planning.image.history().iter().rev();
    let is_listed = history
        .take_while(|operation| planning.now.0.saturating_sub(operation.time.0) < DROPPED_TRIMS_MS)
        .any(|operation| {
            operation.action == action
                && operation.actor.principal == planning.actor.principal
                && operation.state == OperationState::Dropped { reason: reason.clone() }
        });
    if matches!(reason, DropReason::DiskSpace { .. }) && !records.is_empty() {
        hold_newest_backup(planning, HeldBackup { since: planning.now, ..HeldBackup::default() });
    }
    if !is_listed && !records.is_empty() {
        planning.record_as(action, OperationState::Dropped { reason }, false);
    }
    planning.apply(records);
    planning.drop_emptied_trims(covered, &DropReason::Superseded);
}

fn expire(
    planning: &mut Planning<'_>,
    leader: BrokerId,
    topic: &TopicImage,
    limits: RetentionLimits,
    partitions: &[PartitionTrim],
) -> Result<(), ErrorCode> {
    let layers = planning.image.config_layers(Some(leader), planning.fixed());
    let is_current = layers.topic_values(&topic.configs).retention_limits() == limits;
    // The last operation that has removed something that these limits do not keep.
    let former = topic.former_retentions.iter().rfind(|former| !limits.covers(former.limits));
    let former = former.filter(|_| is_current).ok_or(ErrorCode::InvalidUpdateVersion)?;
    hide(planning, topic, partitions, former.operation);
    Ok(())
}

/// Adds records to those that an operation hides.
fn hide(
    planning: &mut Planning<'_>,
    topic: &TopicImage,
    partitions: &[PartitionTrim],
    operation: OperationId,
) {
    let cut = planning.image.bucket().begun_cut;
    let record = |wanted: &PartitionTrim| {
        let start = wanted.start.min(wanted.end);
        let old = trim_of(topic, wanted, operation);
        let old = old.unwrap_or(Trim { operation, start, end: start, bytes: 0, cut });
        let bytes = old.bytes.saturating_add(wanted.bytes);
        let trim = Trim { end: wanted.end, bytes, cut, ..old };
        let record = TrimRecord { topic_id: topic.id, partition: wanted.partition, trim };
        trim_of(topic, wanted, operation)
            .is_none_or(|old| old.end < trim.end)
            .then(|| record.into())
    };
    planning.apply(partitions.iter().filter_map(record).collect());
}

fn trim_of(topic: &TopicImage, wanted: &PartitionTrim, operation: OperationId) -> Option<Trim> {
    topic.partition(wanted.partition)?.trim(operation)
}

/// The records below this offset are destroyed.
fn floor_of(topic: &TopicImage, wanted: &PartitionTrim) -> Offset {
    topic.partition(wanted.partition).map_or(Offset(0), |partition| partition.remote.log_start)
}
