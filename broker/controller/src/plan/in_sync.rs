//! Changes of in-sync sets that replicas propose (KIP-497, KIP-903, KIP-966).

use varve_metadata::record::MetadataRecord;
use varve_metadata::topic_config::StaticConfig;
use varve_metadata::{MetadataImage, PartitionImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::step_down::PartitionVersion;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, LeaderEpoch, TopicIdPartition};
use varve_sabotage::{self as sabotage, Sabotage};

use super::partition_changes::{
    BrokerState, PartitionChangePlanner, change, effective_min_isr, finish_reassignment,
    starts_leader_epoch,
};

/// A leader's proposal of a new in-sync set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IsrChange {
    /// The partition to change.
    pub partition: TopicIdPartition,
    /// The epoch of the leader that the sender knows.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch that the request is based on.
    pub partition_epoch: i32,
    /// The in-sync replicas, each with its broker's epoch where that is known.
    pub isr: Vec<(BrokerId, Option<BrokerEpoch>)>,
}

/// A partition after a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlteredPartition {
    /// `None` if no replica can lead.
    pub leader: Option<BrokerId>,
    pub leader_epoch: LeaderEpoch,
    pub isr: Vec<BrokerId>,
    /// Increases with each change of the partition.
    pub partition_epoch: i32,
}

/// Plans a change of the in-sync set, and the end of a reassignment that it completes. The result
/// can have a different leader.
///
/// # Errors
/// Kafka's error codes: the sender is not the leader, its epochs are stale, or a proposed member is
/// not eligible.
pub fn plan_alter_partition(
    image: &MetadataImage,
    fixed: &StaticConfig,
    leader: BrokerId,
    request: &IsrChange,
) -> Result<(Vec<MetadataRecord>, AlteredPartition), ErrorCode> {
    let TopicIdPartition { topic_id, partition: index } = request.partition;
    let topic = image.stored_topic(topic_id).ok_or(ErrorCode::UnknownTopicId)?;
    let old = topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    if request.leader_epoch > old.leader_epoch || request.partition_epoch > old.partition_epoch {
        return Err(ErrorCode::NotController);
    }
    if request.leader_epoch < old.leader_epoch || old.leader != Some(leader) {
        return Err(ErrorCode::FencedLeaderEpoch);
    }
    // In the order of the replicas, as everywhere.
    let is_member = |id: &BrokerId| request.isr.iter().any(|(member, _)| member == id);
    let isr: Vec<BrokerId> = old.replicas.iter().copied().filter(is_member).collect();
    if isr.len() != request.isr.len() || !isr.contains(&leader) {
        return Err(ErrorCode::InvalidRequest);
    }
    if isr.len() == old.isr.len() && isr.iter().all(|id| old.isr.contains(id)) {
        return Ok((Vec::new(), altered(old, old)));
    }
    if !sabotage::is_on(Sabotage::IsrWithoutEpochs) {
        if request.partition_epoch < old.partition_epoch {
            return Err(ErrorCode::InvalidUpdateVersion);
        }
        check_members(image, old, request)?;
    }
    let planner = PartitionChangePlanner::new(image, fixed);
    let rule = planner.rule(topic);
    let mut next = old.clone();
    planner.set_isr(&mut next, isr, rule);
    finish_reassignment(&mut next, &planner, rule);
    // An earlier handover may have found no successor.
    let is_leaving = image
        .broker(leader)
        .is_some_and(|broker| broker.in_maintenance || broker.in_controlled_shutdown);
    next.is_handover_due |=
        is_leaving && next.isr.iter().any(|id| planner.broker_state(*id) == BrokerState::Ready);
    let altered = altered(old, &next);
    Ok((change(request.partition, old, &next, false).into_iter().collect(), altered))
}

/// Plans a new epoch of the same leader, so that none of its earlier proposals can be accepted.
pub(crate) fn plan_next_epoch(
    image: &MetadataImage,
    name: TopicIdPartition,
) -> Vec<MetadataRecord> {
    Vec::from_iter(image.partition(&name).and_then(|old| change(name, old, old, true)))
}

/// A replica with unreadable records leaves the in-sync set. If it was the leader, another in-sync
/// replica leads. A new leader epoch starts in any case, so that the leader forgets the progress of
/// the replica. The last in-sync replica leaves only if an election from reported logs can follow:
/// an eligible replica is alive, or all replicas are and it cannot commit by itself.
///
/// # Errors
/// Kafka's error codes: the epochs of the sender differ, or the partition would have no leader.
pub fn plan_withdrawal(
    image: &MetadataImage,
    fixed: &StaticConfig,
    broker: BrokerId,
    request: PartitionVersion,
) -> Result<Vec<MetadataRecord>, ErrorCode> {
    let topic = image.stored_topic(request.topic_id).ok_or(ErrorCode::UnknownTopicId)?;
    let old = topic.partition(request.partition).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    if request.leader_epoch > old.leader_epoch || request.partition_epoch > old.partition_epoch {
        return Err(ErrorCode::NotController);
    }
    if request.leader_epoch < old.leader_epoch || !old.replicas.contains(&broker) {
        return Err(ErrorCode::FencedLeaderEpoch);
    }
    if request.partition_epoch < old.partition_epoch {
        return Err(ErrorCode::InvalidUpdateVersion);
    }
    let rest: Vec<_> = old.isr.iter().copied().filter(|member| *member != broker).collect();
    let planner = PartitionChangePlanner::new(image, fixed);
    let rule = planner.rule(topic);
    let mut next = old.clone();
    planner.set_isr(&mut next, rest, rule);
    if old.leader == Some(broker) {
        planner.elect(&mut next);
    }
    let is_alive = |id: &BrokerId| planner.broker_state(*id) > BrokerState::Unavailable;
    let is_stuck = effective_min_isr(rule, old) > 1 && old.replicas.iter().all(is_alive);
    if next.leader.is_none() && !old.elr.iter().any(is_alive) && !is_stuck {
        return Err(ErrorCode::IneligibleReplica);
    }
    Ok(change(request.name(), old, &next, true).into_iter().collect())
}

fn check_members(
    image: &MetadataImage,
    known: &PartitionImage,
    request: &IsrChange,
) -> Result<(), ErrorCode> {
    for (id, epoch) in &request.isr {
        let broker = image.broker(*id).ok_or(ErrorCode::IneligibleReplica)?;
        // The leader may not have received the broker epoch of an existing member yet.
        let is_same_run = epoch.is_none_or(|epoch| epoch == broker.epoch);
        let is_new = !known.isr.contains(id);
        if !is_same_run || (is_new && (epoch.is_none() || !broker.is_active())) {
            return Err(ErrorCode::IneligibleReplica);
        }
    }
    Ok(())
}

/// The state of a partition after `next` has been applied to `old`.
fn altered(old: &PartitionImage, next: &PartitionImage) -> AlteredPartition {
    let is_new_epoch = starts_leader_epoch(old, next);
    AlteredPartition {
        leader: next.leader,
        leader_epoch: LeaderEpoch(old.leader_epoch.0 + i32::from(is_new_epoch)),
        isr: next.isr.clone(),
        partition_epoch: old.partition_epoch + i32::from(next != old),
    }
}
