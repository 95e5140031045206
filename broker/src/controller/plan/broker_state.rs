//! Brokers that fail, return, shut down, or enter maintenance.
//!
//! Each is one batch of records, whatever the number of partitions: all leaders move in one commit.

use varve_protocol::vocabulary::BrokerId;

use super::partition_changes::{
    BrokerState, BrokerStates, PartitionChangePlanner, change, for_each_partition,
};
use crate::metadata::BrokerImage;
use crate::metadata::MetadataImage;
use crate::metadata::record::{BrokerChangeRecord, MetadataRecord};
use crate::topic_config::StaticConfig;

/// Plans the fencing of a broker: other brokers lead its partitions, and it stays in sync only
/// where it is the last in-sync replica. Returns nothing if it is already fenced or has registered
/// again.
#[must_use]
pub fn plan_fence(
    image: &MetadataImage,
    fixed: &StaticConfig,
    id: BrokerId,
    epoch: i64,
) -> Vec<MetadataRecord> {
    let Some(broker) = registered(image, id, epoch).filter(|broker| !broker.is_fenced) else {
        return Vec::new();
    };
    let mut records = vec![changed(broker, |record| record.is_fenced = Some(true))];
    let planner = PartitionChangePlanner::new(image, fixed).with(id, BrokerState::Unavailable);
    for_each_partition(image, &planner, |name, old, rule| {
        let is_leader = old.leader == Some(id);
        if !is_leader && !old.isr.contains(&id) {
            return;
        }
        let mut next = old.clone();
        planner.remove_from_isr(&mut next, id, rule);
        if is_leader {
            next.leader = None;
            planner.elect(&mut next, rule);
        }
        records.extend(change(name, old, &next, false));
    });
    records
}

/// Plans the unfencing of a broker. It can then lead its partitions that have no leader.
#[must_use]
pub fn plan_unfence(
    image: &MetadataImage,
    fixed: &StaticConfig,
    id: BrokerId,
    epoch: i64,
) -> Vec<MetadataRecord> {
    let Some(broker) = registered(image, id, epoch).filter(|broker| broker.is_fenced) else {
        return Vec::new();
    };
    let mut records = vec![changed(broker, |record| record.is_fenced = Some(false))];
    let is_reluctant = broker.in_controlled_shutdown || broker.is_draining;
    let broker_state = if is_reluctant { BrokerState::Draining } else { BrokerState::Ready };
    let planner = PartitionChangePlanner::new(image, fixed).with(id, broker_state);
    for_each_partition(image, &planner, |name, old, rule| {
        if old.leader.is_none() && old.replicas.contains(&id) {
            let mut next = old.clone();
            planner.elect(&mut next, rule);
            records.extend(change(name, old, &next, false));
        }
    });
    records
}

/// Plans the controlled shutdown of a broker. It leaves the in-sync sets, so that no
/// acknowledgement waits for it, and other brokers lead its partitions. It keeps those that no
/// other broker can lead.
#[must_use]
pub fn plan_shutdown(
    image: &MetadataImage,
    fixed: &StaticConfig,
    id: BrokerId,
    epoch: i64,
) -> Vec<MetadataRecord> {
    let broker = registered(image, id, epoch).filter(|broker| !broker.in_controlled_shutdown);
    let Some(broker) = broker else { return Vec::new() };
    let mut records = vec![changed(broker, |record| record.in_controlled_shutdown = Some(true))];
    let planner = PartitionChangePlanner::new(image, fixed).with(id, BrokerState::Draining);
    for_each_partition(image, &planner, |name, old, rule| {
        let is_leader = old.leader == Some(id);
        if !is_leader && !old.isr.contains(&id) {
            return;
        }
        let mut next = old.clone();
        planner.remove_from_isr(&mut next, id, rule);
        if is_leader {
            planner.elect(&mut next, rule);
            if next.leader.is_none() {
                return;
            }
        }
        records.extend(change(name, old, &next, false));
    });
    records
}

/// Plans that a broker enters or leaves maintenance. During maintenance, other brokers lead its
/// partitions where possible. The broker stays in sync, so that maintenance costs no redundancy.
#[must_use]
pub fn plan_maintenance(
    image: &MetadataImage,
    fixed: &StaticConfig,
    id: BrokerId,
    is_draining: bool,
) -> Vec<MetadataRecord> {
    let broker = image.broker(id).filter(|broker| broker.is_draining != is_draining);
    let Some(broker) = broker else { return Vec::new() };
    let mut records = vec![changed(broker, |record| record.is_draining = Some(is_draining))];
    if !is_draining {
        // It leads partitions again after the next election of preferred leaders.
        return records;
    }
    let broker_state =
        if broker.is_fenced { BrokerState::Unavailable } else { BrokerState::Draining };
    let planner = PartitionChangePlanner::new(image, fixed).with(id, broker_state);
    for_each_partition(image, &planner, |name, old, rule| {
        if old.leader != Some(id) {
            return;
        }
        let mut next = old.clone();
        planner.elect(&mut next, rule);
        // Only an in-sync replica on a broker that stays is better than the current leader.
        let is_ready =
            next.leader.is_some_and(|next| planner.broker_state(next) == BrokerState::Ready);
        if is_ready && next.isr == old.isr {
            records.extend(change(name, old, &next, false));
        }
    });
    records
}

/// Whether no other broker can take over a partition that this broker leads. It can shut down then.
#[must_use]
pub fn leads_nothing_movable(image: &MetadataImage, id: BrokerId) -> bool {
    let broker_states = BrokerStates::of(image);
    let is_ready = |member: &BrokerId| broker_states.get(*member) == BrokerState::Ready;
    let mut partitions = image.topics().flat_map(|topic| &topic.partitions);
    !partitions.any(|one| one.leader == Some(id) && one.isr.iter().any(is_ready))
}

fn registered(image: &MetadataImage, id: BrokerId, epoch: i64) -> Option<&BrokerImage> {
    image.broker(id).map(|broker| &**broker).filter(|broker| broker.epoch == epoch)
}

fn changed(broker: &BrokerImage, set: impl FnOnce(&mut BrokerChangeRecord)) -> MetadataRecord {
    let mut record = BrokerChangeRecord {
        id: broker.id,
        epoch: broker.epoch,
        is_fenced: None,
        in_controlled_shutdown: None,
        is_draining: None,
    };
    set(&mut record);
    MetadataRecord::BrokerChange(record)
}
