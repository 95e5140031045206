//! Moving replicas to other brokers (KIP-455).
//!
//! ```text
//! asked ─► replicas = target + those to be removed; adding, removing ─► (the added ones catch up)
//!       ─► all of them in sync, and enough in-sync copies remain: replicas = target
//!   cancelled before that: replicas = those of before
//! ```

use varve_metadata::record::MetadataRecord;
use varve_metadata::topic_config::{MinInSync, StaticConfig};
use varve_metadata::{BrokerIntent, MetadataImage, PartitionImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{BrokerId, PartitionIndex, TopicIdPartition};

use super::error::DrainedBroker;
use super::partition_changes::{
    BrokerState, PartitionChangePlanner, TopicRule, change, finish_reassignment,
};
use super::remaining_copies::{domain_count, may_cancel};

/// A request to reassign one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reassignment {
    pub topic: String,
    pub partition: i32,
    /// The new replicas, preferred leader first; `None` cancels the current reassignment.
    pub replicas: Option<Vec<i32>>,
    /// Whether the replication factor may change (KIP-860).
    pub may_change_factor: bool,
}

/// Why a reassignment is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReassignmentError {
    /// There is no such topic.
    #[error("Unable to find a topic named {0}.")]
    UnknownTopic(String),
    /// There is no such partition.
    #[error("Unable to find partition {topic}:{partition}.")]
    UnknownPartition { topic: String, partition: i32 },
    #[error("The manual partition assignment includes an empty replica list.")]
    Empty,
    /// A broker that is not registered.
    #[error(
        "The manual partition assignment includes broker {0}, but no such broker is registered."
    )]
    UnknownBroker(i32),
    #[error(transparent)]
    Drained(#[from] DrainedBroker),
    /// The list contains a broker twice.
    #[error("The manual partition assignment includes the broker {0} more than once.")]
    BrokerTwice(i32),
    /// The replication factor would change, and the request does not allow this.
    #[error(
        "The reassignment would change the replication factor from {current} to {wanted}, which \
         the request does not allow."
    )]
    FactorChange {
        /// The current replication factor.
        current: usize,
        /// The requested replication factor.
        wanted: usize,
    },
    /// There is nothing to cancel.
    #[error("No partition reassignment is in progress.")]
    NotInProgress,
    /// The partition could never have enough in-sync replicas again.
    #[error(
        "The reassignment would leave {wanted} replica(s), but min.insync.replicas is {min}. \
         Lower min.insync.replicas first."
    )]
    BelowMinimum {
        /// The requested replication factor.
        wanted: usize,
        /// The `min.insync.replicas` of the topic.
        min: usize,
    },
    /// The partition could never have in-sync replicas in enough racks again.
    #[error(
        "The reassignment would leave replicas in {wanted} rack(s), but min.insync.domains is {min}. \
         Lower min.insync.domains first."
    )]
    BelowMinDomains { wanted: usize, min: usize },
    /// The added replicas are needed, because too few of the others are in sync.
    #[error(
        "The reassignment cannot be cancelled: too few of the original replicas are in sync. \
         Start their brokers, release their permits to stop, or reassign the partition to brokers \
         that are running."
    )]
    TooFewInSync,
}

impl ReassignmentError {
    /// The Kafka error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::UnknownTopic(_) | Self::UnknownPartition { .. } => {
                ErrorCode::UnknownTopicOrPartition
            }
            Self::Empty
            | Self::Drained(_)
            | Self::UnknownBroker(_)
            | Self::BrokerTwice(_)
            | Self::BelowMinDomains { .. }
            | Self::TooFewInSync => ErrorCode::InvalidReplicaAssignment,
            Self::FactorChange { .. } | Self::BelowMinimum { .. } => {
                ErrorCode::InvalidReplicationFactor
            }
            Self::NotInProgress => ErrorCode::NoReassignmentInProgress,
        }
    }
}

/// Plans the start or the cancellation of a reassignment that a user requests. Both pin the
/// partition, so that the balancer does not undo them.
///
/// # Errors
/// [`ReassignmentError`].
pub fn plan_reassignment(
    image: &MetadataImage,
    fixed: &StaticConfig,
    request: &Reassignment,
) -> Result<Vec<MetadataRecord>, ReassignmentError> {
    let Reassignment { topic: name, partition, replicas, may_change_factor } = request;
    let unknown = || ReassignmentError::UnknownTopic(name.clone());
    let topic = image.topic(name).ok_or_else(unknown)?;
    let partition = PartitionIndex(*partition);
    let old = topic.partition(partition).ok_or_else(|| ReassignmentError::UnknownPartition {
        topic: name.clone(),
        partition: partition.0,
    })?;
    let planner = PartitionChangePlanner::new(image, fixed);
    let rule = planner.rule(topic);
    let mut next = old.clone();
    match replicas {
        None => cancel(image, &mut next, rule.min_in_sync)?,
        Some(target) => {
            let current = old.replication_factor();
            let wanted = target.len();
            if !may_change_factor && current != wanted {
                return Err(ReassignmentError::FactorChange { current, wanted });
            }
            let target = check_target(image, old, target)?;
            begin(&mut next, &target);
            let min = rule.min_in_sync.replicas(wanted);
            if wanted < min.min(current) {
                return Err(ReassignmentError::BelowMinimum { wanted, min });
            }
            let wanted = domain_count(image, &target);
            let min = rule.min_in_sync.domains();
            if wanted < min.min(domain_count(image, &old.replicas)) {
                return Err(ReassignmentError::BelowMinDomains { wanted, min });
            }
        }
    }
    next.is_pinned = true;
    next.chosen_replicas.clear();
    settle(&mut next, &planner, rule);
    let name = TopicIdPartition { topic_id: topic.id, partition };
    Ok(change(name, old, &next, false).into_iter().collect())
}

/// Plans the start of moves to registered brokers that the controller has chosen. A mere change of
/// the order also changes the leader. Skips partitions that do not exist.
pub fn plan_move<'a>(
    image: &MetadataImage,
    fixed: &StaticConfig,
    targets: impl Iterator<Item = (TopicIdPartition, &'a [BrokerId])>,
) -> Vec<MetadataRecord> {
    let planner = PartitionChangePlanner::new(image, fixed);
    let plan = |(name, target): (TopicIdPartition, &[BrokerId])| {
        let (topic, old) = image.stored_topic(name.topic_id).zip(image.partition(&name))?;
        let rule = planner.rule(topic);
        let mut next = old.clone();
        begin(&mut next, target);
        next.chosen_replicas = chosen_after_move(old, target);
        let preferred = *target.first()?;
        let may_lead =
            old.isr.contains(&preferred) && planner.broker_state(preferred) == BrokerState::Ready;
        if !next.is_reassigning()
            && next.leader.is_some_and(|leader| leader != preferred)
            && may_lead
        {
            next.is_handover_due = true;
        }
        settle(&mut next, &planner, rule);
        change(name, old, &next, false)
    };
    targets.filter_map(plan).collect()
}

/// The replicas to which a pinned partition returns later. A user who changes the replication factor leaves the
/// choice to the controller.
fn chosen_after_move(old: &PartitionImage, target: &[BrokerId]) -> Vec<BrokerId> {
    let chosen: Vec<_> = match old.chosen_replicas.is_empty() {
        true => old.target_replicas().collect(),
        false => old.chosen_replicas.clone(),
    };
    let is_displaced = old.is_pinned && chosen.len() == target.len() && chosen != target;
    if is_displaced { chosen } else { Vec::new() }
}

/// Finishes a reassignment that needs no copy, and elects a leader if there is none.
fn settle(next: &mut PartitionImage, planner: &PartitionChangePlanner<'_>, rule: TopicRule) {
    finish_reassignment(next, planner, rule);
    if next.leader.is_none() {
        planner.elect(next);
    }
    planner.clear_eligible_if_isr_commits(next, rule);
}

fn check_target(
    image: &MetadataImage,
    old: &PartitionImage,
    target: &[i32],
) -> Result<Vec<BrokerId>, ReassignmentError> {
    if target.is_empty() {
        return Err(ReassignmentError::Empty);
    }
    for (index, broker) in target.iter().enumerate() {
        let known =
            image.broker(BrokerId(*broker)).ok_or(ReassignmentError::UnknownBroker(*broker))?;
        if known.intent != BrokerIntent::Serve && !old.replicas.contains(&known.id) {
            return Err(DrainedBroker(*broker).into());
        }
        if target[..index].contains(broker) {
            return Err(ReassignmentError::BrokerTwice(*broker));
        }
    }
    Ok(target.iter().copied().map(BrokerId).collect())
}

fn begin(next: &mut PartitionImage, target: &[BrokerId]) {
    // This replaces a running reassignment. Replicas that it was adding stay in `adding` if they
    // are in the new target. Otherwise they are removed. A copy that has not arrived goes at once,
    // because it would raise the replication factor, and with it the minimum of in-sync replicas.
    let is_needed = |id| target.contains(id) || next.isr.contains(id) || next.elr.contains(id);
    let abandoned: Vec<_> = next.adding.iter().filter(|id| !is_needed(id)).collect();
    next.replicas.retain(|id| !abandoned.contains(&id));
    let is_new = |id: &BrokerId| !next.replicas.contains(id) || next.adding.contains(id);
    let adding: Vec<_> = target.iter().copied().filter(is_new).collect();
    let removing: Vec<_> =
        next.replicas.iter().copied().filter(|id| !target.contains(id)).collect();
    let all = target.iter().chain(&removing).copied().collect();
    next.replicas = all;
    next.adding = adding;
    next.removing = removing;
}

fn cancel(
    image: &MetadataImage,
    next: &mut PartitionImage,
    min: MinInSync,
) -> Result<(), ReassignmentError> {
    if !next.is_reassigning() {
        return Err(ReassignmentError::NotInProgress);
    }
    if !may_cancel(image, next, min) {
        return Err(ReassignmentError::TooFewInSync);
    }
    let mut added = std::mem::take(&mut next.adding);
    // An added replica that leads stays until it has handed over. It is both added and removed then, so that it
    // does not count for the replication factor.
    next.removing = added.extract_if(.., |id| Some(*id) == next.leader).collect();
    next.adding.clone_from(&next.removing);
    next.replicas.sort_by_key(|id| next.removing.contains(id));
    next.replicas.retain(|id| !added.contains(id));
    next.isr.retain(|id| !added.contains(id));
    next.elr.retain(|id| !added.contains(id));
    Ok(())
}
