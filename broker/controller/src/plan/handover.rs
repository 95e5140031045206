//! Planned changes of the leader: for balance, maintenance, a shutdown, or the end of a reassignment.
//!
//! ```text
//! controller: a handover is due ─► leader: the in-sync replicas catch up ─► controller: elects the successor
//! ```
//! The successor is chosen in the last step, so nothing has to be cancelled if brokers fail in between.

use varve_metadata::record::MetadataRecord;
use varve_metadata::topic_config::StaticConfig;
use varve_metadata::{MetadataImage, PartitionImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};

use super::partition_changes::{BrokerState, PartitionChangePlanner, change, finish_reassignment};

/// A leader reports that the in-sync replicas have all records that it has acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Handover {
    pub partition: TopicIdPartition,
    /// The report is only true for the in-sync set of this epoch.
    pub partition_epoch: i32,
}

/// The record that asks the leader to hand over, unless it was asked already.
pub(super) fn request_handover(
    name: TopicIdPartition,
    old: &PartitionImage,
) -> Option<MetadataRecord> {
    change(name, old, &PartitionImage { is_handover_due: true, ..old.clone() }, false)
}

/// Plans the end of a handover. The leader stays if no other replica is better by now.
///
/// # Errors
/// Kafka's error codes: the partition has changed, or the sender was not asked to hand over.
pub fn plan_handover(
    image: &MetadataImage,
    fixed: &StaticConfig,
    leader: BrokerId,
    Handover { partition: name, partition_epoch }: Handover,
) -> Result<Vec<MetadataRecord>, ErrorCode> {
    let topic = image.stored_topic(name.topic_id).ok_or(ErrorCode::UnknownTopicId)?;
    let old = topic.partition(name.partition).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    if partition_epoch != old.partition_epoch {
        return Err(ErrorCode::InvalidUpdateVersion);
    }
    if old.leader != Some(leader) || !old.is_handover_due {
        return Err(ErrorCode::InvalidRequest);
    }
    let planner = PartitionChangePlanner::new(image, fixed);
    let rule = planner.rule(topic);
    let mut next = PartitionImage { leader: None, is_handover_due: false, ..old.clone() };
    finish_reassignment(&mut next, &planner, rule);
    if next.isr.len() > 1
        && image.broker(leader).is_some_and(|broker| broker.in_controlled_shutdown)
    {
        planner.remove_from_isr(&mut next, &[leader], rule);
    }
    planner.elect(&mut next);
    let is_ready = next.leader.is_some_and(|id| planner.broker_state(id) == BrokerState::Ready);
    if !is_ready && next.isr.contains(&leader) {
        next.leader = Some(leader);
    }
    Ok(change(name, old, &next, false).into_iter().collect())
}
