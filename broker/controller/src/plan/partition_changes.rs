//! What a change of a broker or of an in-sync set does to one partition: who stays in sync, who may
//! lead, who leads.
//!
//! Everything that moves leaders plans with [`PartitionChangePlanner`], so that the rules stand
//! once: a broker that fails leaves the in-sync set; a replica that leaves a set that is too small
//! to commit without it stays eligible (KIP-966). If no in-sync replica is left, `elections.rs`
//! elects a leader from the logs that the replicas report.

use std::collections::BTreeMap;

use varve_metadata::record::{MetadataRecord, PartitionChangeRecord};
use varve_metadata::topic_config::{ConfigLayers, MinInSync, StaticConfig};
use varve_metadata::{BrokerImage, MetadataImage, PartitionImage, TopicImage};
use varve_protocol::vocabulary::{BrokerId, PartitionIndex, TopicIdPartition};
use varve_replication::{ElectionRule, choose_leader, eligible_after};
use varve_sabotage::{self as sabotage, Sabotage};

use super::remaining_copies::may_finish;

/// Whether a broker can lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BrokerState {
    /// It is fenced, or not registered.
    Unavailable,
    /// It is in maintenance, ejected or shutting down: it leads only partitions that no other broker
    /// can lead.
    Draining,
    /// It can lead.
    Ready,
}

/// The state of each broker.
#[derive(Debug)]
pub(super) struct BrokerStates(BTreeMap<BrokerId, BrokerState>);

impl BrokerStates {
    pub(super) fn of(image: &MetadataImage) -> Self {
        let broker_state = |broker: &BrokerImage| match broker {
            broker if broker.is_fenced => BrokerState::Unavailable,
            broker if broker.is_ready() => BrokerState::Ready,
            _ => BrokerState::Draining,
        };
        Self(image.brokers().map(|broker| (broker.id, broker_state(broker))).collect())
    }

    pub(super) fn get(&self, broker: BrokerId) -> BrokerState {
        self.0.get(&broker).copied().unwrap_or(BrokerState::Unavailable)
    }
}

/// The rules, on one image and with the state of each broker after the change.
pub(super) struct PartitionChangePlanner<'a> {
    image: &'a MetadataImage,
    layers: ConfigLayers<'a>,
    broker_states: BrokerStates,
}

/// A topic's values that the rules depend on.
#[derive(Debug, Clone, Copy)]
pub(super) struct TopicRule {
    pub(super) min_in_sync: MinInSync,
    /// Whether what is committed may be in a page cache only, and so be lost with a process.
    pub(super) is_cached: bool,
    pub(super) election: ElectionRule,
}

impl<'a> PartitionChangePlanner<'a> {
    pub(super) fn new(image: &'a MetadataImage, fixed: &'a StaticConfig) -> Self {
        let broker_states = BrokerStates::of(image);
        Self { image, layers: image.config_layers(None, fixed), broker_states }
    }

    /// The same rules, with another state of this broker.
    pub(super) fn with(mut self, broker: BrokerId, broker_state: BrokerState) -> Self {
        self.broker_states.0.insert(broker, broker_state);
        self
    }

    pub(super) fn broker_state(&self, broker: BrokerId) -> BrokerState {
        self.broker_states.get(broker)
    }

    pub(super) fn rule(&self, topic: &TopicImage) -> TopicRule {
        let values = self.layers.topic_values(&topic.configs);
        TopicRule {
            min_in_sync: values.min_in_sync(),
            is_cached: values.boolean("write.caching"),
            election: ElectionRule {
                wait_ms: values.leader_election_wait_ms(),
                is_unclean: values.boolean("unclean.leader.election.enable"),
            },
        }
    }

    pub(super) fn set_isr(&self, next: &mut PartitionImage, isr: Vec<BrokerId>, rule: TopicRule) {
        let least = effective_min_isr(rule, next);
        next.elr = eligible_after(&next.isr, &next.elr, &isr, least);
        next.isr = isr;
        self.clear_eligible_if_isr_commits(next, rule);
    }

    /// If the in-sync set can commit by itself, no other replica is eligible, and the last election
    /// is final.
    pub(super) fn clear_eligible_if_isr_commits(&self, next: &mut PartitionImage, rule: TopicRule) {
        if next.isr.len() >= effective_min_isr(rule, next) {
            next.elr.clear();
            if let Some(recovery) = &mut next.recovery {
                recovery.log_end = None;
            }
        }
    }

    /// Removes brokers from the in-sync set. The only replica of a partition stays.
    pub(super) fn remove_from_isr(
        &self,
        next: &mut PartitionImage,
        brokers: &[BrokerId],
        rule: TopicRule,
    ) {
        let rest: Vec<_> = next.isr.iter().copied().filter(|id| !brokers.contains(id)).collect();
        if next.replicas.len() > 1 && rest.len() < next.isr.len() {
            self.set_isr(next, rest, rule);
        }
    }

    /// Elects an in-sync replica, if one is alive.
    pub(super) fn elect(&self, next: &mut PartitionImage) {
        let is_ready = |broker| self.broker_state(broker) == BrokerState::Ready;
        let is_alive = |broker| self.broker_state(broker) >= BrokerState::Draining;
        let leader = choose_leader(&next.replicas, &next.isr, is_ready);
        next.leader = leader.or_else(|| choose_leader(&next.replicas, &next.isr, is_alive));
        if next.leader.is_none() && sabotage::is_on(Sabotage::ElectAnybody) {
            next.leader = choose_leader(&next.replicas, &next.replicas, is_alive);
            next.isr = Vec::from_iter(next.leader);
            next.elr = Vec::new();
        }
    }
}

/// As `Assignment::effective_min_isr` of the leader: so many in-sync replicas commit by themselves.
pub(super) fn effective_min_isr(rule: TopicRule, partition: &PartitionImage) -> usize {
    rule.min_in_sync.replicas(partition.replication_factor()).min(partition.replicas.len()).max(1)
}

/// Finishes a reassignment once enough of its target replicas are in sync (KIP-455). A leader that it
/// removes hands over first.
pub(super) fn finish_reassignment(
    next: &mut PartitionImage,
    planner: &PartitionChangePlanner<'_>,
    rule: TopicRule,
) {
    let isr: Vec<_> =
        next.isr.iter().copied().filter(|member| !next.removing.contains(member)).collect();
    if !next.is_reassigning() || !may_finish(planner.image, next, rule.min_in_sync) {
        return;
    }
    if next.leader.is_some_and(|leader| next.removing.contains(&leader)) {
        next.is_handover_due = true;
        return;
    }
    let removing = std::mem::take(&mut next.removing);
    next.adding.clear();
    next.replicas.retain(|id| !removing.contains(id));
    next.isr = isr;
    next.elr.retain(|broker| !removing.contains(broker));
    planner.clear_eligible_if_isr_commits(next, rule);
    if next.leader.is_none() {
        planner.elect(next);
    }
}

/// The record that changes `old` to `next`, if they differ. `is_new_epoch` starts a leader epoch
/// even if the leader stays the same. So does the removal of a replica: it can be added again
/// before it has applied its removal, and what it reports until then refers to a log that it is
/// about to delete.
pub(super) fn change(
    name: TopicIdPartition,
    old: &PartitionImage,
    next: &PartitionImage,
    is_new_epoch: bool,
) -> Option<MetadataRecord> {
    let differs = |old: &Vec<BrokerId>, next: &Vec<BrokerId>| (old != next).then(|| next.clone());
    let is_led_anew = is_new_epoch || starts_leader_epoch(old, next);
    let record = PartitionChangeRecord {
        leader: is_led_anew.then_some(next.leader),
        isr: differs(&old.isr, &next.isr),
        replicas: differs(&old.replicas, &next.replicas),
        elr: differs(&old.elr, &next.elr),
        adding: differs(&old.adding, &next.adding),
        removing: differs(&old.removing, &next.removing),
        chosen_replicas: differs(&old.chosen_replicas, &next.chosen_replicas),
        recovery: next.recovery.filter(|_| old.recovery != next.recovery),
        is_pinned: Some(next.is_pinned).filter(|is_pinned| *is_pinned != old.is_pinned),
        is_handover_due: Some(next.is_handover_due && next.replicas.len() > 1)
            .filter(|is_due| *is_due != old.is_handover_due),
        ..PartitionChangeRecord::new(name.topic_id, name.partition)
    };
    (!record.is_empty()).then_some(MetadataRecord::PartitionChange(record))
}

/// Whether a change needs a new leader epoch. Replicas confirm no epoch of an undecided election, so
/// its decision needs one too.
pub(super) fn starts_leader_epoch(old: &PartitionImage, next: &PartitionImage) -> bool {
    let is_shorter = old.replicas.iter().any(|id| !next.replicas.contains(id));
    let is_undecided = |partition: &PartitionImage| {
        partition.recovery.is_some_and(|recovery| recovery.log_end.is_some())
    };
    is_shorter || old.leader != next.leader || (is_undecided(old) && !is_undecided(next))
}

/// Every partition, by topic, with its rule.
pub(super) fn for_each_partition(
    image: &MetadataImage,
    planner: &PartitionChangePlanner<'_>,
    mut visit: impl FnMut(TopicIdPartition, &PartitionImage, TopicRule),
) {
    for topic in image.stored_topics() {
        let rule = planner.rule(topic);
        for (index, partition) in (0..).map(PartitionIndex).zip(&topic.partitions) {
            visit(TopicIdPartition { topic_id: topic.id, partition: index }, partition, rule);
        }
    }
}

/// Applies a changed [`TopicRule`], or the end of a permit to stop. With a lower minimum, a partition
/// may commit records that its eligible replicas do not have, and its reassignment may end.
pub(crate) fn apply_topic_rules(
    image: &MetadataImage,
    fixed: &StaticConfig,
) -> Vec<MetadataRecord> {
    let planner = PartitionChangePlanner::new(image, fixed);
    let mut records = Vec::new();
    for_each_partition(image, &planner, |name, old, rule| {
        let is_moving = old.is_reassigning() && old.leader.is_some();
        if is_moving
            || !old.elr.is_empty()
            || old.recovery.is_some_and(|recovery| recovery.log_end.is_some())
        {
            let mut next = old.clone();
            planner.clear_eligible_if_isr_commits(&mut next, rule);
            if is_moving {
                finish_reassignment(&mut next, &planner, rule);
            }
            records.extend(change(name, old, &next, false));
        }
    });
    records
}
