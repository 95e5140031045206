//! Brokers that fail, return, shut down, enter maintenance, or are ejected.
//!
//! Each is one batch of records, whatever the number of partitions: after a failure, all leaders move in one
//! commit. A healthy leader [hands over](super::handover) instead.

use varve_metadata::record::{BrokerChangeRecord, EjectionRecord, MetadataRecord};
use varve_metadata::topic_config::StaticConfig;
use varve_metadata::{BrokerFault, BrokerImage, MetadataImage};
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId};
use varve_replication::choose_leader;
use varve_sabotage::{self as sabotage, Sabotage};

use super::handover::request_handover;
use super::partition_changes::{
    BrokerState, BrokerStates, PartitionChangePlanner, change, for_each_partition,
};
use super::remaining_copies::domain_count;

/// Plans the fencing of brokers, each with the epoch of its registration. They leave the in-sync
/// sets together, and other brokers lead their partitions. Skips brokers that are already fenced or
/// have registered again.
#[must_use]
pub fn plan_fence(
    image: &MetadataImage,
    fixed: &StaticConfig,
    brokers: &[(BrokerId, BrokerEpoch)],
) -> Vec<MetadataRecord> {
    let brokers = brokers.iter().filter_map(|(id, epoch)| registered(image, *id, *epoch));
    let fence =
        |broker: &BrokerImage| (broker.id, changed(broker, |change| change.is_fenced = Some(true)));
    let (ids, mut records): (Vec<_>, Vec<_>) =
        brokers.filter(|broker| !broker.is_fenced).map(fence).unzip();
    if ids.is_empty() {
        return records;
    }
    let planner = ids.iter().fold(PartitionChangePlanner::new(image, fixed), |planner, id| {
        planner.with(*id, BrokerState::Unavailable)
    });
    for_each_partition(image, &planner, |name, old, rule| {
        if !old.isr.iter().any(|member| ids.contains(member)) {
            return;
        }
        let mut next = old.clone();
        planner.remove_from_isr(&mut next, &ids, rule);
        if let Some(leader) = old.leader.filter(|leader| ids.contains(leader)) {
            let has_shut_down =
                image.broker(leader).is_some_and(|broker| broker.in_controlled_shutdown);
            if has_shut_down && old.is_handover_due && next.isr.len() > 1 {
                // Only some followers may have the records with `acks=1`, so their logs decide.
                planner.set_isr(&mut next, Vec::new(), rule);
            }
            planner.elect(&mut next);
        }
        records.extend(change(name, old, &next, false));
    });
    records
}

/// Plans the unfencing of a broker. It leads again where it has the only replica.
#[must_use]
pub fn plan_unfence(
    image: &MetadataImage,
    fixed: &StaticConfig,
    id: BrokerId,
    epoch: BrokerEpoch,
) -> Vec<MetadataRecord> {
    let Some(broker) = registered(image, id, epoch).filter(|broker| broker.is_fenced) else {
        return Vec::new();
    };
    let mut records = vec![changed(broker, |record| record.is_fenced = Some(false))];
    let is_reluctant =
        broker.in_controlled_shutdown || broker.in_maintenance || broker.ejected_for.is_some();
    let broker_state = if is_reluctant { BrokerState::Draining } else { BrokerState::Ready };
    let planner = PartitionChangePlanner::new(image, fixed).with(id, broker_state);
    for_each_partition(image, &planner, |name, old, _| {
        if old.leader.is_none() && old.isr.contains(&id) {
            let mut next = old.clone();
            planner.elect(&mut next);
            records.extend(change(name, old, &next, false));
        }
    });
    records
}

/// Plans the controlled shutdown of a broker. It leaves the in-sync sets, so that no
/// acknowledgement waits for it, and other brokers lead its partitions. It keeps those that no
/// other broker can lead. A broker with a failed disk cannot hand over, so it is replaced at once.
#[must_use]
pub fn plan_shutdown(
    image: &MetadataImage,
    fixed: &StaticConfig,
    id: BrokerId,
    epoch: BrokerEpoch,
    has_failed_disk: bool,
) -> Vec<MetadataRecord> {
    let broker = registered(image, id, epoch).filter(|broker| !broker.in_controlled_shutdown);
    let Some(broker) = broker else { return Vec::new() };
    let mut records = vec![changed(broker, |record| {
        record.in_controlled_shutdown = Some(true);
        record.has_failed_disk = has_failed_disk;
    })];
    let planner = PartitionChangePlanner::new(image, fixed).with(id, BrokerState::Draining);
    for_each_partition(image, &planner, |name, old, rule| {
        let is_leader = old.leader == Some(id);
        if !is_leader && !old.isr.contains(&id) {
            return;
        }
        let mut next = old.clone();
        planner.remove_from_isr(&mut next, &[id], rule);
        if is_leader {
            planner.elect(&mut next);
            if next.leader.is_none() {
                return;
            }
            if !has_failed_disk {
                return records.extend(request_handover(name, old));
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
    in_maintenance: bool,
) -> Vec<MetadataRecord> {
    let broker = image.broker(id).filter(|broker| broker.in_maintenance != in_maintenance);
    let Some(broker) = broker else { return Vec::new() };
    let mut records = vec![changed(broker, |record| record.in_maintenance = Some(in_maintenance))];
    if !in_maintenance {
        // It leads partitions again after the next election of preferred leaders.
        return records;
    }
    let broker_state =
        if broker.is_fenced { BrokerState::Unavailable } else { BrokerState::Draining };
    let planner = PartitionChangePlanner::new(image, fixed).with(id, broker_state);
    for_each_partition(image, &planner, |name, old, _| {
        if old.leader != Some(id) {
            return;
        }
        let mut next = old.clone();
        planner.elect(&mut next);
        // Only an in-sync replica on a broker that stays is better than the current leader.
        let is_ready =
            next.leader.is_some_and(|next| planner.broker_state(next) == BrokerState::Ready);
        if is_ready {
            records.extend(request_handover(name, old));
        }
    });
    records
}

/// Plans the ejection of a broker, or its return if there is no `fault`. In-sync replicas on
/// brokers that are not ejected lead its partitions. It leaves the in-sync sets that reach their
/// minimum without it. For a broker that is already ejected, this plans what has become possible
/// since.
#[must_use]
pub fn plan_ejection(
    image: &MetadataImage,
    fixed: &StaticConfig,
    ejection: EjectionRecord,
) -> Vec<MetadataRecord> {
    let EjectionRecord { id, epoch, fault } = ejection;
    let Some(broker) = registered(image, id, epoch) else { return Vec::new() };
    let mut records = Vec::from_iter((broker.ejected_for != fault).then(|| ejection.into()));
    if fault.is_none() {
        // Its leaders propose it for their in-sync sets again.
        return records;
    }
    let is_healthy = |other: BrokerId| {
        let broker = image.broker(other).filter(|_| other != id);
        broker.is_some_and(|broker| broker.is_active() && broker.ejected_for.is_none())
    };
    let planner = PartitionChangePlanner::new(image, fixed);
    let is_ready = |other| is_healthy(other) && planner.broker_state(other) == BrokerState::Ready;
    for_each_partition(image, &planner, |name, old, rule| {
        if !old.isr.contains(&id) {
            return;
        }
        let mut next = old.clone();
        if old.leader == Some(id) {
            let successor = choose_leader(&old.replicas, &old.isr, is_ready);
            next.leader = successor.or_else(|| choose_leader(&old.replicas, &old.isr, is_healthy));
        }
        if next.leader.is_none() {
            // A hung leader lets no follower join. As after its crash, the logs decide who leads.
            let is_stuck = fault == Some(BrokerFault::HungDisk) && old.isr == [id];
            if is_stuck && old.elr.iter().copied().any(is_healthy) {
                planner.remove_from_isr(&mut next, &[id], rule);
                records.extend(change(name, old, &next, false));
            }
            return;
        }
        let rest: Vec<_> = old.isr.iter().copied().filter(|member| *member != id).collect();
        let is_enough = rest.len() >= rule.min_in_sync.replicas(old.replication_factor())
            && domain_count(image, &rest) >= rule.min_in_sync.domains();
        if is_enough || sabotage::is_on(Sabotage::EjectBelowMinimum) {
            planner.set_isr(&mut next, rest, rule);
        }
        records.extend(change(name, old, &next, false));
    });
    records
}

/// Whether no other broker can take over a partition that this broker leads. It can shut down then.
#[must_use]
pub fn leads_nothing_movable(image: &MetadataImage, id: BrokerId) -> bool {
    let broker_states = BrokerStates::of(image);
    let is_ready = |member: &BrokerId| broker_states.get(*member) == BrokerState::Ready;
    let mut partitions = image.stored_topics().flat_map(|topic| &topic.partitions);
    !partitions.any(|partition| {
        let hands_over = partition.is_handover_due && partition.isr.len() > 1;
        partition.leader == Some(id) && (hands_over || partition.isr.iter().any(is_ready))
    })
}

fn registered(image: &MetadataImage, id: BrokerId, epoch: BrokerEpoch) -> Option<&BrokerImage> {
    image.broker(id).map(|broker| &**broker).filter(|broker| broker.epoch == epoch)
}

fn changed(broker: &BrokerImage, set: impl FnOnce(&mut BrokerChangeRecord)) -> MetadataRecord {
    let mut record = BrokerChangeRecord {
        id: broker.id,
        epoch: broker.epoch,
        is_fenced: None,
        in_controlled_shutdown: None,
        in_maintenance: None,
        has_failed_disk: false,
    };
    set(&mut record);
    MetadataRecord::BrokerChange(record)
}
