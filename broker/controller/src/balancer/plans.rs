//! The plans of the controller, and those for the requests of operators.

use varve_metadata::record::BrokerIntentRecord;
use varve_metadata::{BrokerIntent, TopicImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{BrokerId, PartitionIndex};
use varve_sabotage::{self as sabotage, Sabotage};

use super::layout::Layout;
use super::moves::{Blocked, MoveReason, Plan};
use super::situation::Situation;
use super::spread::{Role, even_out};
use super::voters::wanted_voter_count;

/// Why a request of an operator is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    #[error("broker {0} is not registered")]
    UnknownBroker(BrokerId),
    #[error("topic {0} does not exist")]
    UnknownTopic(String),
    #[error("partition {0}/{1} does not exist")]
    UnknownPartition(String, PartitionIndex),
    #[error(transparent)]
    Blocked(#[from] Blocked),
    #[error(
        "{0}/{1} would be in fewer racks; add a broker in the same rack or a new one, or accept \
         this with --allow-fewer-racks"
    )]
    FewerRacks(String, PartitionIndex),
    #[error(
        "new topics need {factor} replicas, but only {remaining} brokers would take any; add a \
         broker, or lower quorum.voter.count and default.replication.factor"
    )]
    TooFewForNewTopics { factor: usize, remaining: usize },
    #[error(
        "the quorum needs {voters} voters, but only {remaining} brokers would remain; add a broker, \
         or lower quorum.voter.count with varve cluster config set"
    )]
    TooFewForVoters { voters: usize, remaining: usize },
    #[error("the replication factor must be between {least} and {most}, {why}")]
    InvalidFactor { least: usize, most: usize, why: &'static str },
    #[error(
        "the replication factor would be below {setting}, which is {min}; lower that setting first"
    )]
    BelowMinimum { setting: &'static str, min: usize },
}

impl PlacementError {
    /// The Kafka error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::UnknownBroker(_) => ErrorCode::BrokerIdNotRegistered,
            Self::InvalidFactor { .. } | Self::BelowMinimum { .. } => {
                ErrorCode::InvalidReplicationFactor
            }
            // UNKNOWN_TOPIC_OR_PARTITION would make clients try again.
            _ => ErrorCode::InvalidRequest,
        }
    }
}

/// Plans the moves that are required, and with `balances` also those that improve the balance.
/// Leaders are balanced only when no replica has to move, because moves change leaders too.
#[must_use]
pub fn plan_moves(situation: &Situation<'_>, balances: bool) -> Plan {
    let mut layout = Layout::of(situation);
    if !sabotage::is_on(Sabotage::NeverEvacuate) {
        layout.evacuate();
    }
    // There is one voter more while another one is replaced.
    let voter_count = situation.voters.len().min(wanted_voter_count(situation));
    let factor = situation.settings().internal_replication_factor(voter_count);
    for index in 0..layout.partitions.len() {
        let placed = &layout.partitions[index];
        if placed.topic.is_internal && placed.replicas.len() < factor {
            layout.set_replication_factor(index, factor);
        }
    }
    if balances {
        layout.return_to_chosen();
        layout.spread_over_racks();
        even_out(&mut layout, Role::Replica);
        if !layout.has_changed() {
            even_out(&mut layout, Role::Leader);
        }
    }
    layout.into_plan()
}

/// Checks a new intent for a broker, and returns the moves of its replicas.
///
/// # Errors
/// [`PlacementError`] if the other brokers cannot take over.
pub fn plan_intent(
    situation: &Situation<'_>,
    record: BrokerIntentRecord,
    allows_fewer_racks: bool,
) -> Result<Plan, PlacementError> {
    let BrokerIntentRecord { id, intent } = record;
    let mut image = situation.image.clone();
    image.apply_all(&[record.into()]).map_err(|_| PlacementError::UnknownBroker(id))?;
    if intent == BrokerIntent::Serve {
        return Ok(Plan::default());
    }
    let situation = Situation { image: &image, ..*situation };
    check_remaining_brokers(&situation, intent)?;
    let mut layout = Layout::of(&situation);
    let rack_counts: Vec<_> =
        (0..layout.partitions.len()).map(|partition| layout.rack_count(partition)).collect();
    layout.evacuate();
    let shrunk =
        layout.partitions.iter().zip(rack_counts).enumerate().find(|(index, (placed, before))| {
            placed.image.replicas.contains(&id) && layout.rack_count(*index) < *before
        });
    let shrunk =
        shrunk.map(|(_, (placed, _))| (placed.topic.name.to_string(), placed.name.partition));
    let Plan { mut moves, blocked } = layout.into_plan();
    let is_own = |blocked: &Blocked| {
        [MoveReason::Drained(id), MoveReason::Gone(id)].contains(&blocked.reason)
    };
    if let Some(blocked) = blocked.into_iter().find(is_own) {
        return Err(blocked.into());
    }
    if let Some((topic, partition)) = shrunk.filter(|_| !allows_fewer_racks) {
        return Err(PlacementError::FewerRacks(topic, partition));
    }
    moves.retain(|planned| planned.from.contains(&id));
    Ok(Plan { moves, blocked: Vec::new() })
}

fn check_remaining_brokers(
    situation: &Situation<'_>,
    intent: BrokerIntent,
) -> Result<(), PlacementError> {
    let count = |is_wanted: fn(BrokerIntent) -> bool| {
        situation.image.brokers().filter(|broker| is_wanted(broker.intent)).count()
    };
    let odd_count = situation.voters.len().saturating_sub(1) | 1;
    let voters = wanted_voter_count(situation).min(odd_count);
    let remaining = count(|intent| intent != BrokerIntent::Decommission);
    if intent == BrokerIntent::Decommission && remaining < voters {
        return Err(PlacementError::TooFewForVoters { voters, remaining });
    }
    let settings = situation.settings();
    let factor = settings
        .default_replication_factor(voters)
        .max(settings.internal_replication_factor(voters));
    let remaining = count(|intent| intent == BrokerIntent::Serve);
    if remaining < factor {
        return Err(PlacementError::TooFewForNewTopics { factor, remaining });
    }
    Ok(())
}

/// Plans that each partition of a topic has `factor` replicas.
///
/// # Errors
/// [`PlacementError`] unless that is possible for all of them.
pub fn plan_replication_factor(
    situation: &Situation<'_>,
    topic: &str,
    factor: usize,
) -> Result<Plan, PlacementError> {
    let unknown = || PlacementError::UnknownTopic(topic.to_owned());
    let topic = situation.image.topic(topic).ok_or_else(unknown)?;
    check_factor(situation, topic, factor)?;
    let mut layout = Layout::of(situation);
    let min = situation.settings().topic_values(&topic.configs).min_in_sync().domains();
    for index in 0..layout.partitions.len() {
        if layout.partitions[index].topic.id == topic.id {
            let before = layout.rack_count(index);
            layout.set_replication_factor(index, factor);
            if layout.rack_count(index) < min.min(before) {
                return Err(PlacementError::BelowMinimum { setting: "min.insync.domains", min });
            }
        }
    }
    let mut plan = layout.into_plan();
    plan.blocked.pop().map_or(Ok(plan), |blocked| Err(blocked.into()))
}

fn check_factor(
    situation: &Situation<'_>,
    topic: &TopicImage,
    factor: usize,
) -> Result<(), PlacementError> {
    let settings = situation.settings();
    let most =
        situation.image.brokers().filter(|broker| broker.intent == BrokerIntent::Serve).count();
    let (least, why) = match topic.is_internal {
        true => (
            settings.internal_replication_factor(situation.voters.len()),
            "because internal topics follow the number of voters",
        ),
        false => (1, "the number of brokers that are not drained"),
    };
    if !(least..=most).contains(&factor) {
        return Err(PlacementError::InvalidFactor { least, most, why });
    }
    let min = settings.topic_values(&topic.configs).min_in_sync().replicas(factor);
    if factor < min
        && topic.partitions.iter().any(|partition| partition.target_replicas().count() > factor)
    {
        return Err(PlacementError::BelowMinimum { setting: "min.insync.replicas", min });
    }
    Ok(())
}
