//! Decides when the controller acts by itself, and how many moves run at once.

use std::collections::BTreeMap;

use varve_metadata::topic_config::{BALANCER_DELAY, BALANCER_ENABLE};
use varve_metadata::{BrokerImage, BrokerIntent, StopPermit};
use varve_protocol::vocabulary::{BrokerId, MonotonicMs};
use varve_sabotage::{self as sabotage, Sabotage};

use super::moves::{Move, Plan};
use super::plans::plan_moves;
use super::situation::Situation;
use super::voters::{VoterStep, choose_voter_step};

/// A permit to stop ends after this time.
pub const STOP_PERMIT_MS: i64 = 600_000;
/// After an operator has changed the voters, the controller leaves this much time for the next step.
const MANUAL_VOTERS_MS: i64 = 300_000;
/// The replicas that one broker copies at once.
const INCOMING_REPLICAS_MAX: usize = 128;
/// A broker that copies this much gets no further replica.
const INCOMING_BYTES_MAX: u64 = 1 << 30;
/// The moves that one tick starts.
const STARTED_MAX: usize = 2_000;

/// The timers of one controller. They start again with the next one.
#[derive(Debug, Default)]
pub struct Balancer {
    /// The brokers at the last tick.
    brokers: Vec<BrokerImage>,
    stable_since: MonotonicMs,
    permits: BTreeMap<BrokerId, (StopPermit, MonotonicMs)>,
}

/// What the controller does now.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Actions {
    /// By reason.
    pub moves: Vec<Move>,
    pub voter: Option<VoterStep>,
    /// Decommissioned brokers that have stopped, and have neither replicas nor a vote.
    pub removals: Vec<BrokerId>,
    pub expired_permits: Vec<(BrokerId, StopPermit)>,
}

impl Balancer {
    /// Reads all partitions, so do not call it on a thread that must respond quickly.
    pub fn on_tick(&mut self, situation: &Situation<'_>) -> Actions {
        let Situation { image, voters, now, .. } = *situation;
        if !image.brokers().map(|broker| &**broker).eq(&self.brokers) {
            self.brokers = image.brokers().map(|broker| BrokerImage::clone(broker)).collect();
            self.stable_since = now;
        }
        let delay_ms = situation.settings().broker_integer(BALANCER_DELAY);
        let is_stable = now - self.stable_since >= delay_ms;
        let balances = is_stable && why_not_balancing(situation).is_none();
        let is_held = situation.voters_edited_at.is_some_and(|at| now - at < MANUAL_VOTERS_MS);
        let is_removable = |broker: &&BrokerImage| {
            let mut partitions = image.topics().flat_map(|topic| &topic.partitions);
            broker.has_left()
                && !voters.contains(&broker.id)
                && !partitions.any(|partition| partition.replicas.contains(&broker.id))
        };
        Actions {
            removals: self.brokers.iter().filter(is_removable).map(|broker| broker.id).collect(),
            moves: startable(situation, plan_moves(situation, balances)),
            voter: choose_voter_step(situation, is_stable && !is_held)
                .filter(|_| !sabotage::is_on(Sabotage::KeepVoters)),
            expired_permits: self.expire_permits(now),
        }
    }

    fn expire_permits(&mut self, now: MonotonicMs) -> Vec<(BrokerId, StopPermit)> {
        let since = |broker: &BrokerImage| {
            let permit = broker.stop_permit?;
            let known = self.permits.get(&broker.id).filter(|(known, _)| *known == permit);
            Some((broker.id, known.copied().unwrap_or((permit, now))))
        };
        self.permits = self.brokers.iter().filter_map(since).collect();
        let expired = self.permits.iter().filter(|(_, (_, since))| now - *since >= STOP_PERMIT_MS);
        expired.map(|(id, (permit, _))| (*id, *permit)).collect()
    }
}

/// Why the controller plans no moves for the balance, as a sentence.
#[must_use]
pub fn why_not_balancing(situation: &Situation<'_>) -> Option<String> {
    if !situation.settings().broker_boolean(BALANCER_ENABLE) {
        return Some(format!("nothing is balanced, because {BALANCER_ENABLE} is false"));
    }
    let broker = situation.absent_broker()?;
    Some(format!("nothing is balanced while broker {} {}", broker.id, absence(broker)?))
}

/// What running moves and changes of the voters wait for, as sentences.
#[must_use]
pub fn why_waiting(situation: &Situation<'_>) -> Vec<String> {
    let Situation { image, voters, .. } = *situation;
    let mut by_cause = BTreeMap::new();
    for topic in image.topics_by_name() {
        for (index, partition) in
            topic.partitions.iter().enumerate().filter(|entry| entry.1.is_reassigning())
        {
            let mut targets = partition.target_replicas().filter_map(|id| image.broker(id));
            let cause = match targets
                .find(|target| !target.in_maintenance && absence(target).is_some())
            {
                _ if partition.leader.is_none() => Some("the partition has no leader".to_owned()),
                _ if partition.is_handover_due => Some("its leader hands over".to_owned()),
                Some(broker) => {
                    absence(broker).map(|state| format!("broker {} {state}", broker.id))
                }
                None => {
                    partition.target_replicas().all(|id| partition.isr.contains(&id)).then(|| {
                        "its target is below min.insync.replicas or min.insync.domains; lower the \
                     setting, or cancel the move"
                            .to_owned()
                    })
                }
            };
            if let Some(cause) = cause {
                by_cause.entry(cause).or_insert((&topic.name, index, 0)).2 += 1;
            }
        }
    }
    let moves = by_cause.into_iter().map(|(cause, (topic, index, count))| {
        let others = if count > 1 { format!(" ({count} partitions)") } else { String::new() };
        format!("the move of {topic}/{index} may wait while {cause}{others}")
    });
    let leaving = image.brokers().filter(|broker| {
        broker.intent == BrokerIntent::Decommission
            && voters.contains(&broker.id)
            && choose_voter_step(situation, false).is_none()
    });
    let votes = leaving.map(|broker| {
        format!("broker {} keeps its vote until another broker is ready to take it", broker.id)
    });
    let bucket = situation.loads.is_bucket_failing.then(|| {
        "partitions with uploaded records are not balanced while the bucket fails".to_owned()
    });
    moves.chain(votes).chain(bucket).collect()
}

fn absence(broker: &BrokerImage) -> Option<&'static str> {
    match () {
        () if !broker.is_active() => Some("is down"),
        () if broker.ejected_for.is_some() => Some("is ejected"),
        () if broker.in_maintenance => Some("is in maintenance"),
        () => broker.stop_permit.map(|_| "has a permit to stop"),
    }
}

/// The first moves for which the receiving brokers have room. A partition waits until its size is
/// known. Copies that make no progress without a leader hold up no others.
fn startable(situation: &Situation<'_>, plan: Plan) -> Vec<Move> {
    let Situation { image, loads, .. } = *situation;
    let mut incoming: BTreeMap<BrokerId, (usize, u64)> = BTreeMap::new();
    let count_in = |incoming: &mut BTreeMap<_, (usize, u64)>, id, size: u64| {
        let (count, bytes) = incoming.entry(id).or_default();
        *count += 1;
        *bytes = bytes.saturating_add(size);
    };
    for topic in image.stored_topics() {
        for (name, partition) in topic.topic_id_partitions().zip(&topic.partitions) {
            for id in partition
                .adding
                .iter()
                .filter(|id| partition.leader.is_some() && !partition.isr.contains(id))
            {
                count_in(
                    &mut incoming,
                    *id,
                    loads.partition(&name).map_or(0, |load| load.copied_bytes(partition)),
                );
            }
        }
    }
    let may_start = |planned: &Move| {
        let has_room = |id| {
            let (count, bytes) = incoming.get(&id).copied().unwrap_or_default();
            count < INCOMING_REPLICAS_MAX && bytes < INCOMING_BYTES_MAX
        };
        let may_start =
            loads.partition(&planned.partition).is_some() && planned.added().all(has_room);
        if may_start {
            planned.added().for_each(|id| count_in(&mut incoming, id, planned.replica_bytes));
        }
        may_start
    };
    plan.moves.into_iter().filter(may_start).take(STARTED_MAX).collect()
}
