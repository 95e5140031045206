//! Elections from the logs that replicas report, on the request of a client, and of preferred
//! leaders.

use varve_metadata::record::MetadataRecord;
use varve_metadata::topic_config::StaticConfig;
use varve_metadata::{MetadataImage, PartitionImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, TopicIdPartition};
use varve_replication::{
    ElectionRule, LogReport, LogState, Recovery, choose_leader, choose_reported_leader,
};

use super::handover::request_handover;
use super::partition_changes::{
    BrokerState, BrokerStates, PartitionChangePlanner, TopicRule, change, finish_reassignment,
};
use crate::reports::LogReports;
use crate::session_timeout::SESSION_TIMEOUT_MS_MIN;

/// Partitions whose preferred leaders are restored by one entry of the metadata log.
const BALANCED_PARTITIONS_MAX: usize = 1_000;

/// Leader epochs that one report can skip. The replica reports again if that is not enough.
const SKIPPED_EPOCHS_MAX: i32 = 64;

/// What is to be elected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Election {
    /// The first replica, if it is in sync.
    Preferred,
    /// The live replica with the best log, if there is no leader: records may be lost.
    Unclean,
}

/// Why the leader stays.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ElectionError {
    /// There is no such partition.
    #[error("No such topic as {topic}-{partition}")]
    UnknownPartition { topic: String, partition: i32 },
    /// It has the leader that it should have.
    #[error("Leader election not needed for the partition.")]
    NotNeeded,
    /// The first replica is dead, in maintenance or not in sync.
    #[error("The preferred leader, broker {0}, is not in sync or not alive.")]
    PreferredNotAvailable(BrokerId),
    #[error(
        "The preferred leader does not lead yet. It takes over when the in-sync replicas have caught up."
    )]
    HandoverPending,
    #[error("No replica of the partition is alive.")]
    NoReplicaAlive,
}

impl ElectionError {
    /// The Kafka error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::UnknownPartition { .. } => ErrorCode::UnknownTopicOrPartition,
            Self::NotNeeded => ErrorCode::ElectionNotNeeded,
            Self::PreferredNotAvailable(_) => ErrorCode::PreferredLeaderNotAvailable,
            Self::HandoverPending => ErrorCode::RequestTimedOut,
            Self::NoReplicaAlive => ErrorCode::EligibleLeadersNotAvailable,
        }
    }
}

/// Plans an election that a client requests.
///
/// # Errors
/// [`ElectionError`].
pub fn plan_election(
    image: &MetadataImage,
    fixed: &StaticConfig,
    reports: &LogReports,
    election: Election,
    name: TopicIdPartition,
) -> Result<Vec<MetadataRecord>, ElectionError> {
    let topic = image.stored_topic(name.topic_id);
    let unknown = || ElectionError::UnknownPartition {
        topic: topic.map_or(String::new(), |topic| topic.name.to_string()),
        partition: name.partition.0,
    };
    let (topic, old) = topic.zip(image.partition(&name)).ok_or_else(unknown)?;
    let mut next = old.clone();
    match election {
        Election::Preferred => {
            let preferred = *old.replicas.first().ok_or(ElectionError::NoReplicaAlive)?;
            if old.leader == Some(preferred) {
                return Err(ElectionError::NotNeeded);
            }
            if !is_preferred_possible(old, &BrokerStates::of(image)) {
                return Err(ElectionError::PreferredNotAvailable(preferred));
            }
            next.is_handover_due = true;
        }
        Election::Unclean => {
            if old.leader.is_some() {
                return Err(ElectionError::NotNeeded);
            }
            let planner = PartitionChangePlanner::new(image, fixed);
            let is_alive = |broker| planner.broker_state(broker) > BrokerState::Unavailable;
            let logs = reported_logs(&planner, old, |broker| reports.get(&name, broker, image));
            let at_once = ElectionRule { wait_ms: Some(0), is_unclean: true };
            let leader = choose_reported_leader(&logs, &old.elr, old.recovery, at_once)
                .or_else(|| choose_leader(&old.replicas, &old.elr, is_alive))
                .or_else(|| choose_leader(&old.replicas, &old.replicas, is_alive))
                .ok_or(ElectionError::NoReplicaAlive)?;
            lead(&planner, &mut next, leader, &logs, planner.rule(topic));
        }
    }
    Ok(change(name, old, &next, false).into_iter().collect())
}

/// Plans the election that the reports for a partition allow. If the partition has a leader, only a
/// replica that missed its election can replace it: one with a better log, before anything is
/// committed.
#[must_use]
pub fn plan_reported_election(
    image: &MetadataImage,
    fixed: &StaticConfig,
    reports: &LogReports,
    name: TopicIdPartition,
) -> Option<MetadataRecord> {
    let (topic, old) = image.stored_topic(name.topic_id).zip(image.partition(&name))?;
    let planner = PartitionChangePlanner::new(image, fixed);
    let rule = planner.rule(topic);
    let logs = reported_logs(&planner, old, |broker| reports.get(&name, broker, image));
    let leader = if old.leader.is_none() {
        if old.is_handover_due && awaits_report(&planner, old, &logs) {
            return None;
        }
        choose_reported_leader(&logs, &old.elr, old.recovery, rule.election)?
    } else {
        let elected = old.recovery?.log_end?;
        let is_better = |log: &LogReport| log.end.is_after(elected);
        logs.iter().find(|(id, log)| old.leader != Some(*id) && log.is_some_and(is_better))?.0
    };
    let mut next = old.clone();
    lead(&planner, &mut next, leader, &logs, rule);
    change(name, old, &next, false)
}

/// Whether an eligible replica that is alive may still report a longer log. It has as much time as for
/// a heartbeat. Committed records do not depend on this wait.
fn awaits_report(
    planner: &PartitionChangePlanner<'_>,
    partition: &PartitionImage,
    logs: &[(BrokerId, Option<&LogReport>)],
) -> bool {
    let is_missing = logs.iter().any(|(id, log)| {
        log.is_none()
            && partition.elr.contains(id)
            && planner.broker_state(*id) > BrokerState::Unavailable
    });
    is_missing
        && logs.iter().filter_map(|(_, log)| *log).all(|log| log.waited_ms < SESSION_TIMEOUT_MS_MIN)
}

/// Plans new leader epochs if a replica has a higher one than the metadata, which is an old copy then.
#[must_use]
pub fn plan_skipped_epochs(
    image: &MetadataImage,
    reports: &LogReports,
    name: TopicIdPartition,
) -> Vec<MetadataRecord> {
    let Some(old) = image.partition(&name) else { return Vec::new() };
    let logs = old.replicas.iter().filter_map(|broker| reports.get(&name, *broker, image));
    let newest = logs.map(|log| log.newest_epoch.0).max().unwrap_or(-1);
    // The partition must not stop at that epoch itself, which another leader may have had.
    let count = match newest.saturating_sub(old.leader_epoch.0) {
        ..=0 => 0,
        behind @ 1..=SKIPPED_EPOCHS_MAX => behind + 1,
        _ => SKIPPED_EPOCHS_MAX,
    };
    (0..count).filter_map(|_| change(name, old, old, true)).collect()
}

/// Every replica, with its report if its broker is alive. Those that should lead come first.
fn reported_logs<'a>(
    planner: &PartitionChangePlanner<'_>,
    partition: &PartitionImage,
    report_of: impl Fn(BrokerId) -> Option<&'a LogReport>,
) -> Vec<(BrokerId, Option<&'a LogReport>)> {
    let is_alive = |id: BrokerId| planner.broker_state(id) > BrokerState::Unavailable;
    let log = |id: &BrokerId| (*id, report_of(*id).filter(|_| is_alive(*id)));
    let mut logs: Vec<_> = partition.replicas.iter().map(log).collect();
    logs.sort_by_key(|(id, _)| planner.broker_state(*id) != BrokerState::Ready);
    logs
}

/// Makes a replica from outside the in-sync set the leader. It is alone in sync at first. If it was
/// eligible, or its log is better than a trusted one, the other candidates stay so.
fn lead(
    planner: &PartitionChangePlanner<'_>,
    next: &mut PartitionImage,
    leader: BrokerId,
    logs: &[(BrokerId, Option<&LogReport>)],
    rule: TopicRule,
) {
    let reported = || logs.iter().filter_map(|(id, log)| Some((*id, (*log)?)));
    let log = reported().find_map(|(id, log)| (id == leader).then_some(log));
    let undecided = next.recovery.filter(|recovery| recovery.log_end.is_some());
    let mut trusted = reported()
        .filter(|(id, log)| next.elr.contains(id) && log.state < LogState::Damaged)
        .map(|(_, log)| log.end)
        .chain(undecided.and_then(|recovery| recovery.log_end));
    let is_eligible = next.elr.contains(&leader);
    let is_candidate =
        is_eligible || log.is_some_and(|log| trusted.any(|end| log.end.is_after(end)));
    let log = log.filter(|_| is_candidate);
    let is_certain = is_eligible && log.is_some_and(|log| log.state == LogState::KeptRunning);
    if undecided.is_some() || !is_certain {
        let new_epoch = LeaderEpoch(next.leader_epoch.0 + 1);
        let epoch = undecided.map_or(new_epoch, |recovery| recovery.epoch);
        next.recovery = Some(Recovery { epoch, log_end: log.map(|log| log.end) });
    }
    if !is_candidate {
        next.isr = Vec::new();
        next.elr = Vec::new();
    }
    next.leader = Some(leader);
    planner.set_isr(next, vec![leader], rule);
    finish_reassignment(next, planner, rule);
}

/// Plans that partitions are led by their preferred replicas, where those are alive and in sync: as
/// many as go into one entry of the log.
#[must_use]
pub fn plan_preferred_leaders(image: &MetadataImage) -> Vec<MetadataRecord> {
    let plan = |name| request_handover(name, image.partition(&name)?);
    unbalanced(image, BALANCED_PARTITIONS_MAX).into_iter().filter_map(plan).collect()
}

/// The partitions that another broker than the first replica leads, though that one could; at most
/// `count_max`.
#[must_use]
pub fn unbalanced(image: &MetadataImage, count_max: usize) -> Vec<TopicIdPartition> {
    let broker_states = BrokerStates::of(image);
    let mut found = Vec::new();
    for topic in image.stored_topics() {
        for (name, partition) in topic.topic_id_partitions().zip(&topic.partitions) {
            let is_led_by_another = partition.leader.is_some()
                && partition.leader != partition.replicas.first().copied();
            if is_led_by_another
                && !partition.is_handover_due
                && is_preferred_possible(partition, &broker_states)
            {
                found.push(name);
                if found.len() == count_max {
                    return found;
                }
            }
        }
    }
    found
}

fn is_preferred_possible(partition: &PartitionImage, broker_states: &BrokerStates) -> bool {
    let is_possible = |preferred: &BrokerId| {
        partition.isr.contains(preferred) && broker_states.get(*preferred) == BrokerState::Ready
    };
    partition.replicas.first().is_some_and(is_possible)
}
