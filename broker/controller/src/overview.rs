//! A summary of the cluster: the state of the brokers, under-replicated partitions, and whether a
//! broker can be stopped safely. A broker creates it from its metadata, and the command line from
//! responses. Both use the rules in this file.

mod health;

use std::collections::BTreeSet;

use serde_json::{Value, json};
use varve_metadata::topic_config::StaticConfig;
use varve_metadata::{BrokerIntent, MetadataImage};
use varve_protocol::condition::{BrokerFault, Condition};

pub use self::health::{Problem, Warning};
pub use crate::balancer::STOP_PERMIT_MS;

/// The unavailable topics of one broker that get their own warning. The health names all partitions.
const UNAVAILABLE_WARNINGS_MAX: usize = 10;

/// The state of a cluster, as far as it is known.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterOverview {
    /// The controller, if there is one.
    pub controller: Option<i32>,
    /// All registered brokers, sorted by ID.
    pub brokers: Vec<BrokerOverview>,
    /// The voters of the metadata quorum. Empty if they are not known.
    pub voters: Vec<i32>,
    /// All partitions, sorted by topic and partition number.
    pub partitions: Vec<PartitionOverview>,
}

/// The state of one broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BrokerOverview {
    pub id: i32,
    /// The rack, which is the failure domain of the broker.
    pub rack: Option<String>,
    /// Whether the controller has fenced the broker.
    pub is_fenced: bool,
    /// Whether the broker is in maintenance.
    pub in_maintenance: bool,
    /// The fault for which the controller has ejected the broker.
    pub ejected_for: Option<BrokerFault>,
    pub intent: BrokerIntent,
    /// Whether an operator may stop the broker at any moment.
    pub has_stop_permit: bool,
    /// What the broker reports about itself. Empty if it does not respond.
    pub conditions: Vec<Condition>,
}

/// The most important state of a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrokerStatus {
    Alive,
    Maintenance,
    Drained,
    Decommissioning,
    MayStop,
    Ejected,
    Down,
}

impl BrokerStatus {
    pub const ALL: [Self; 7] = [
        Self::Alive,
        Self::Maintenance,
        Self::Drained,
        Self::Decommissioning,
        Self::MayStop,
        Self::Ejected,
        Self::Down,
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Maintenance => "maintenance",
            Self::Drained => "drained",
            Self::Decommissioning => "decommissioning",
            Self::MayStop => "may-stop",
            Self::Ejected => "ejected",
            Self::Down => "down",
        }
    }
}

impl BrokerOverview {
    #[must_use]
    pub fn status(&self) -> BrokerStatus {
        match (self.is_fenced, self.in_maintenance) {
            (true, _) => BrokerStatus::Down,
            _ if self.ejected_for.is_some() => BrokerStatus::Ejected,
            _ if self.intent == BrokerIntent::Decommission => BrokerStatus::Decommissioning,
            _ if self.has_stop_permit => BrokerStatus::MayStop,
            (false, true) => BrokerStatus::Maintenance,
            _ if self.intent == BrokerIntent::Drain => BrokerStatus::Drained,
            (false, false) => BrokerStatus::Alive,
        }
    }

    /// Why its disk takes no records.
    #[must_use]
    pub fn disk_fault(&self) -> Option<BrokerFault> {
        self.conditions.iter().find_map(|condition| match condition {
            Condition::DiskFault { fault } => Some(*fault),
            _ => None,
        })
    }

    fn is_sick(&self) -> bool {
        self.ejected_for.is_some() || self.disk_fault().is_some()
    }

    /// An ejection replaces the fault that the broker reports.
    fn problems(&self) -> impl Iterator<Item = Problem> {
        let ejection = self.ejected_for.map(|fault| Problem::SickBroker {
            broker: self.id,
            fault,
            is_ejected: true,
        });
        let reported =
            self.conditions.iter().filter_map(|condition| Problem::of(self.id, condition));
        reported
            .filter(|problem| {
                self.ejected_for.is_none() || !matches!(problem, Problem::SickBroker { .. })
            })
            .chain(ejection)
    }

    fn warnings(&self) -> impl Iterator<Item = Warning> {
        let mut unavailable_count = 0;
        let is_warning = move |condition: &&Condition| match condition {
            // These have no details beyond those of their problems.
            Condition::DiskFault { .. } | Condition::NoReport => false,
            // These concern the cluster.
            Condition::HiddenTopics | Condition::PartitionCounts { .. } => false,
            Condition::UnavailablePartitions { .. } => {
                unavailable_count += 1;
                unavailable_count <= UNAVAILABLE_WARNINGS_MAX
            }
            _ => true,
        };
        let warnings = self.conditions.iter().filter(is_warning);
        warnings.map(|condition| Warning::Broker { id: self.id, condition: condition.clone() })
    }

    /// Whether partitions and the quorum can rely on it.
    fn is_working(&self) -> bool {
        !self.is_fenced && !self.has_stop_permit && !self.is_sick()
    }
}

/// The state of one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartitionOverview {
    /// The name of the topic.
    pub topic: String,
    /// Whether the user may not describe the topic. `topic` is a placeholder then.
    pub is_hidden: bool,
    pub partition: i32,
    /// The leader, if there is one.
    pub leader: Option<i32>,
    /// All replicas, with the preferred leader first.
    pub replicas: Vec<i32>,
    pub isr: Vec<i32>,
    /// The eligible leader replicas (ELR): out of sync, but allowed to become leader (KIP-966).
    pub eligible: Vec<i32>,
    /// The replicas that a reassignment adds.
    pub adding: Vec<i32>,
    /// The replicas that a reassignment removes.
    pub removing: Vec<i32>,
    /// Whether a user has chosen the replicas, so that the balancer leaves them alone.
    pub is_pinned: bool,
    /// The `min.insync.replicas` of the topic.
    pub min_insync_replicas: usize,
    /// The `min.insync.domains` of the topic.
    pub min_insync_domains: usize,
    /// Whether the in-sync replicas are in fewer racks than that. [`ClusterOverview::new`] sets it.
    pub lacks_domains: bool,
}

/// A state of a partition that operators monitor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartitionState {
    /// The partition has no leader, so clients can neither write nor read it.
    Leaderless,
    /// Some replicas are not in sync.
    UnderReplicated,
    /// The in-sync replicas do not reach `min.insync.replicas` or `min.insync.domains`. The
    /// partition rejects records with `acks=all`.
    UnderMinIsr,
    /// Exactly `min.insync.replicas` replicas are in sync. If one more fails, the partition rejects
    /// records with `acks=all`.
    AtMinIsr,
    /// The replicas are being reassigned.
    Reassigning,
    /// The leader is not the preferred replica.
    NotPreferred,
    /// A user has chosen the replicas.
    Pinned,
}

impl PartitionState {
    /// All states, with their names in metrics.
    pub const ALL: [(Self, &'static str); 7] = [
        (Self::Leaderless, "leaderless"),
        (Self::UnderReplicated, "under_replicated"),
        (Self::UnderMinIsr, "under_min_isr"),
        (Self::AtMinIsr, "at_min_isr"),
        (Self::Reassigning, "reassigning"),
        (Self::NotPreferred, "not_preferred"),
        (Self::Pinned, "pinned"),
    ];
}

impl PartitionOverview {
    /// Whether the partition is in this state. It may be in several states at once.
    #[must_use]
    pub fn is(&self, state: PartitionState) -> bool {
        // A partition with a single replica is always at its minimum, so it is not reported.
        let has_spare = self.replicas.len() > 1;
        match state {
            PartitionState::Leaderless => self.leader.is_none(),
            PartitionState::UnderReplicated => {
                let is_wanted = |id: &&i32| !self.adding.contains(id);
                let mut wanted = self.replicas.iter().filter(is_wanted);
                wanted.any(|id| !self.isr.contains(id))
            }
            PartitionState::UnderMinIsr => {
                self.isr.len() < self.min_insync_replicas
                    || self.lacks_domains
                    || self.leader.is_none()
            }
            PartitionState::AtMinIsr => has_spare && self.isr.len() == self.least(),
            PartitionState::Reassigning => !self.adding.is_empty() || !self.removing.is_empty(),
            PartitionState::Pinned => self.is_pinned,
            PartitionState::NotPreferred => {
                self.leader.is_some() && self.leader.as_ref() != self.replicas.first()
            }
        }
    }

    /// The number of replicas that must be in sync.
    fn least(&self) -> usize {
        self.min_insync_replicas.min(self.replicas.len()).max(1)
    }

    /// The partition's name, such as `orders/3`.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

/// The health of the cluster, with the reasons for each problem.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterHealth {
    /// The controller, if there is one.
    pub controller: Option<i32>,
    /// Empty if the cluster is healthy.
    pub problems: BTreeSet<Problem>,
    pub warnings: Vec<Warning>,
    /// Fenced brokers.
    pub nodes_down: Vec<i32>,
    /// Brokers in maintenance. This is not a problem.
    pub in_maintenance: Vec<i32>,
    /// Partitions without a leader.
    pub leaderless: Vec<String>,
    /// Partitions whose leader cannot serve them, or some of their records.
    pub unavailable: Vec<String>,
    /// Partitions with replicas that are not in sync.
    pub under_replicated: Vec<String>,
    /// Partitions that reject records with `acks=all`.
    pub under_min_isr: Vec<String>,
}

impl ClusterHealth {
    /// Whether there is no problem.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.problems.is_empty()
    }

    /// One sentence for each problem.
    #[must_use]
    pub fn reasons(&self) -> Vec<String> {
        self.problems.iter().map(ToString::to_string).collect()
    }

    #[must_use]
    pub fn json(&self) -> Value {
        json!({
            "healthy": self.is_healthy(),
            "reasons": self.reasons(),
            "warnings": Vec::from_iter(self.warnings.iter().map(ToString::to_string)),
            "controller": self.controller,
            "nodes_down": self.nodes_down,
            "in_maintenance": self.in_maintenance,
            "leaderless": self.leaderless,
            "unavailable": self.unavailable,
            "under_replicated": self.under_replicated,
            "under_min_isr": self.under_min_isr,
        })
    }
}

/// Whether a broker can be stopped safely.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SafeToStopResult {
    pub broker: i32,
    /// One sentence for each consequence of stopping the broker. Empty if there is none. They
    /// name no topic, so all users can see them.
    pub reasons: Vec<String>,
    /// Partitions that would reject records with `acks=all`, or would have no leader.
    pub partitions: Vec<String>,
}

impl SafeToStopResult {
    /// Whether the broker can be stopped without consequences.
    #[must_use]
    pub fn is_safe(&self) -> bool {
        self.reasons.is_empty()
    }

    #[must_use]
    pub fn json(&self) -> Value {
        json!({
            "broker": self.broker,
            "safe_to_stop": self.is_safe(),
            "reasons": self.reasons,
            "partitions": self.partitions,
        })
    }
}

impl ClusterOverview {
    /// Completes the partitions with what depends on the brokers. Without a controller, the metadata
    /// still has brokers that are down as leaders and in-sync replicas, so this removes them.
    #[must_use]
    pub fn new(
        controller: Option<i32>,
        brokers: Vec<BrokerOverview>,
        voters: Vec<i32>,
        mut partitions: Vec<PartitionOverview>,
    ) -> Self {
        let cluster = Self { controller, brokers, voters, partitions: Vec::new() };
        for down in cluster.brokers.iter().filter(|broker| broker.is_fenced && controller.is_none())
        {
            for partition in &mut partitions {
                partition.leader.take_if(|leader| *leader == down.id);
                partition.isr.retain(|id| *id != down.id);
            }
        }
        for partition in partitions.iter_mut().filter(|partition| partition.min_insync_domains > 1)
        {
            partition.lacks_domains =
                cluster.rack_count(&partition.isr) < partition.min_insync_domains;
        }
        Self { partitions, ..cluster }
    }

    /// Creates the summary from a broker's metadata.
    #[must_use]
    pub fn of(
        image: &MetadataImage,
        fixed: &StaticConfig,
        controller: Option<i32>,
        voters: Vec<i32>,
    ) -> Self {
        let layers = image.config_layers(None, fixed);
        let brokers = image.brokers().map(|broker| BrokerOverview {
            id: broker.id.0,
            rack: broker.rack.clone(),
            is_fenced: broker.is_fenced,
            in_maintenance: broker.in_maintenance,
            ejected_for: broker.ejected_for,
            intent: broker.intent,
            has_stop_permit: broker.stop_permit.is_some(),
            conditions: Vec::new(),
        });
        let brokers = brokers.collect();
        let mut partitions = Vec::with_capacity(image.partition_count());
        for topic in image.topics_by_name() {
            let least = layers.topic_values(&topic.configs).min_in_sync();
            partitions.extend((0..).zip(&topic.partitions).map(|(index, partition)| {
                let numbers = |ids: &[varve_protocol::vocabulary::BrokerId]| {
                    ids.iter().map(|id| id.0).collect::<Vec<_>>()
                };
                PartitionOverview {
                    topic: topic.name.to_string(),
                    is_hidden: false,
                    partition: index,
                    leader: partition.leader.map(|leader| leader.0),
                    replicas: numbers(&partition.replicas),
                    isr: numbers(&partition.isr),
                    eligible: numbers(&partition.elr),
                    adding: numbers(&partition.adding),
                    removing: numbers(&partition.removing),
                    is_pinned: partition.is_pinned,
                    min_insync_replicas: least.replicas(partition.replication_factor()),
                    min_insync_domains: least.domains(),
                    lacks_domains: false,
                }
            }));
        }
        Self::new(controller, brokers, voters, partitions)
    }

    fn broker(&self, id: i32) -> Option<&BrokerOverview> {
        self.brokers.iter().find(|broker| broker.id == id)
    }

    /// Brokers without a rack count as one rack.
    fn rack_count(&self, brokers: &[i32]) -> usize {
        let racks =
            brokers.iter().map(|id| self.broker(*id).and_then(|broker| broker.rack.as_deref()));
        racks.collect::<BTreeSet<_>>().len()
    }

    fn voter_rack_warning(&self) -> Option<Warning> {
        let racks: BTreeSet<_> =
            self.brokers.iter().filter_map(|broker| broker.rack.as_deref()).collect();
        let count_in = |rack: &str| {
            let voters = self.voters.iter().filter_map(|id| self.broker(*id));
            voters.filter(|voter| voter.rack.as_deref() == Some(rack)).count()
        };
        let (count, rack) = racks.iter().map(|rack| (count_in(rack), rack)).max()?;
        let total = self.voters.len();
        (2 * count > total && count > total.div_ceil(racks.len()))
            .then(|| Warning::VotersInOneRack { rack: (*rack).to_owned(), count, total })
    }

    /// Whether partitions can be missing, or have wrong settings, because the user lacks rights.
    #[must_use]
    pub fn has_hidden_topics(&self) -> bool {
        self.brokers.iter().any(|broker| broker.conditions.contains(&Condition::HiddenTopics))
    }

    pub fn in_state(&self, state: PartitionState) -> impl Iterator<Item = &PartitionOverview> {
        self.partitions.iter().filter(move |partition| partition.is(state))
    }

    fn conditions(&self) -> impl Iterator<Item = &Condition> {
        self.brokers.iter().flat_map(|broker| &broker.conditions)
    }

    fn unavailable_partitions(&self) -> Vec<String> {
        let mut names = BTreeSet::new();
        for condition in self.conditions() {
            if let Condition::UnavailablePartitions { topic, partitions, .. } = condition {
                names.extend(partitions.iter().map(|partition| (topic, *partition)));
            }
        }
        names.into_iter().map(|(topic, partition)| format!("{topic}/{partition}")).collect()
    }

    /// The partitions whose settings ask for more replicas than they have, or for more racks than
    /// the cluster has or their user has chosen.
    fn with_unattainable_minimum(&self) -> impl Iterator<Item = &PartitionOverview> {
        let racks: BTreeSet<_> = self.brokers.iter().map(|broker| &broker.rack).collect();
        let rack_count = racks.len();
        let serving = self.brokers.iter().filter(|broker| broker.intent == BrokerIntent::Serve);
        let serving_count = self.rack_count(&Vec::from_iter(serving.map(|broker| broker.id)));
        self.in_state(PartitionState::UnderMinIsr).filter(move |partition| {
            let replica_count = partition.replicas.len().saturating_sub(partition.adding.len());
            // A drain also moves pinned replicas, and can leave too few racks.
            let is_pinned_closely = partition.is_pinned
                && partition.min_insync_domains <= serving_count
                && partition.min_insync_domains > self.rack_count(&partition.replicas);
            partition.leader.is_some()
                && (is_pinned_closely
                    || partition.min_insync_replicas > replica_count
                    || partition.min_insync_domains > replica_count.min(rack_count))
        })
    }

    /// The partitions that are problems, as a [`Condition::PartitionCounts`].
    #[must_use]
    pub fn partition_counts(&self) -> Condition {
        let count = |state| self.in_state(state).count() as u64;
        let unattainable = self.with_unattainable_minimum().count() as u64;
        Condition::PartitionCounts {
            leaderless: count(PartitionState::Leaderless),
            under_min_isr: count(PartitionState::UnderMinIsr) - unattainable,
            under_replicated: count(PartitionState::UnderReplicated),
        }
    }

    /// The controller's counts include the partitions that are hidden from the user.
    fn partition_problems(&self) -> Vec<Problem> {
        let own = self.partition_counts();
        let mut counts = [0; 3];
        for condition in self.conditions().chain([&own]) {
            if let Condition::PartitionCounts { leaderless, under_min_isr, under_replicated } =
                *condition
            {
                let reported = [leaderless, under_min_isr, under_replicated];
                counts = std::array::from_fn(|index| reported[index].max(counts[index]));
            }
        }
        let problems: [fn(usize) -> Problem; 3] =
            [Problem::Leaderless, Problem::UnderMinIsr, Problem::UnderReplicated];
        let found = problems.into_iter().zip(counts).filter(|(_, count)| *count > 0);
        found
            .map(|(problem, count)| problem(usize::try_from(count).unwrap_or(usize::MAX)))
            .collect()
    }

    /// Checks the health of the cluster.
    #[must_use]
    pub fn health(&self) -> ClusterHealth {
        let names = |state| self.in_state(state).map(PartitionOverview::name).collect::<Vec<_>>();
        let brokers = |is_wanted: fn(&BrokerOverview) -> bool| {
            let wanted = self.brokers.iter().filter(|broker| is_wanted(broker));
            wanted.map(|broker| broker.id).collect::<Vec<_>>()
        };
        let mut health = ClusterHealth {
            controller: self.controller,
            problems: self.brokers.iter().flat_map(BrokerOverview::problems).collect(),
            warnings: self.brokers.iter().flat_map(BrokerOverview::warnings).collect(),
            nodes_down: brokers(|broker| broker.is_fenced),
            in_maintenance: brokers(|broker| !broker.is_fenced && broker.in_maintenance),
            leaderless: names(PartitionState::Leaderless),
            unavailable: self.unavailable_partitions(),
            under_replicated: names(PartitionState::UnderReplicated),
            under_min_isr: names(PartitionState::UnderMinIsr),
        };
        let sick = brokers(|broker| broker.is_fenced || broker.is_sick());
        let healthy = self.voters.iter().filter(|voter| !sick.contains(voter)).count();
        if health.controller.is_none() {
            health.problems.insert(Problem::NoController);
        } else if self.voters.len() > 1 && healthy <= self.voters.len() / 2 {
            // A controller whose disk hangs cannot even give up its role.
            health.problems.insert(Problem::NoHealthyMajority);
        }
        health.warnings.extend(self.voter_rack_warning());
        health.warnings.extend(self.has_hidden_topics().then_some(Warning::HiddenTopics));
        let mut unattainable = self.with_unattainable_minimum();
        if let Some(partition) = unattainable.next().map(PartitionOverview::name) {
            let other_count = unattainable.count();
            health.warnings.push(Warning::UnattainableMinimum { partition, other_count });
        }
        if !health.nodes_down.is_empty() {
            health.problems.insert(Problem::BrokersDown(health.nodes_down.len()));
        }
        health.problems.extend(self.partition_problems());
        health
    }

    /// Checks whether a broker can be stopped. That is safe if each of its partitions keeps enough
    /// in-sync replicas, in enough racks, for `acks=all`, and if the metadata quorum keeps its
    /// majority. Brokers with a permit to stop count as down, and must all be in its rack. Returns
    /// `None` if the broker is not registered.
    #[must_use]
    pub fn safe_to_stop(&self, id: i32) -> Option<SafeToStopResult> {
        let rack = &self.broker(id)?.rack;
        let mut verdict =
            SafeToStopResult { broker: id, reasons: Vec::new(), partitions: Vec::new() };
        if let Some(other) =
            self.brokers.iter().find(|broker| broker.has_stop_permit && broker.rack != *rack)
        {
            verdict
                .reasons
                .push(format!("broker {} in another rack has a permit to stop", other.id));
        }
        let others = self.brokers.iter().filter(|broker| broker.id != id && broker.is_working());
        let others: BTreeSet<i32> = others.map(|broker| broker.id).collect();
        for partition in self.partitions.iter().filter(|one| one.replicas.contains(&id)) {
            let rest: Vec<_> =
                partition.isr.iter().copied().filter(|replica| others.contains(replica)).collect();
            let is_enough = rest.len() >= partition.least()
                && self.rack_count(&rest) >= partition.min_insync_domains;
            if !is_enough {
                verdict.partitions.push(partition.name());
            }
        }
        match verdict.partitions.len() {
            0 => {}
            1 => verdict.reasons.push("1 partition would have too few in-sync replicas".to_owned()),
            count => verdict
                .reasons
                .push(format!("{count} partitions would have too few in-sync replicas")),
        }
        if self.controller.is_none() {
            verdict.reasons.push("there is no active controller to elect new leaders".to_owned());
        } else if self.voters.contains(&id) && self.voters.len() > 1 {
            let alive = self.voters.iter().filter(|voter| others.contains(voter)).count();
            let majority = self.voters.len() / 2 + 1;
            if alive < majority {
                verdict.reasons.push(format!(
                    "only {alive} of {} voters of the metadata quorum would be alive and healthy; {majority} \
                     are needed",
                    self.voters.len()
                ));
            }
        }
        Some(verdict)
    }
}

#[cfg(test)]
mod tests {
    use varve_protocol::codec::Text;
    use varve_protocol::condition::PartitionFault;
    use varve_protocol::vocabulary::{Offset, PartitionIndex};

    use super::*;

    /// A test partition: replicas, in-sync replicas, leader, and `min.insync.replicas`.
    type Described<'a> = (&'a [i32], &'a [i32], Option<i32>, usize);

    fn overview(partitions: &[Described<'_>]) -> ClusterOverview {
        let broker = |id: i32| BrokerOverview {
            id,
            rack: Some(format!("r{id}")),
            ..BrokerOverview::default()
        };
        let partition = |(index, one): (i32, &Described<'_>)| {
            let (replicas, isr, leader, least) = *one;
            PartitionOverview {
                topic: "t".to_owned(),
                partition: index,
                leader,
                replicas: replicas.to_vec(),
                isr: isr.to_vec(),
                min_insync_replicas: least,
                min_insync_domains: 1,
                ..PartitionOverview::default()
            }
        };
        ClusterOverview {
            controller: Some(1),
            brokers: (1..=3).map(broker).collect(),
            voters: vec![1, 2, 3],
            partitions: (0..).zip(partitions).map(partition).collect(),
        }
    }

    #[test]
    fn a_minimum_above_the_number_of_replicas_is_only_a_warning() {
        let health = overview(&[(&[2], &[2], Some(2), 2)]).health();
        assert!(health.is_healthy());
        assert_eq!(health.under_min_isr, ["t/0"]);
        assert!(health.warnings[0].to_string().contains("t/0"));
    }

    #[test]
    fn hidden_partitions_count_by_the_report_of_the_controller() {
        let all = overview(&[(&[1, 2, 3], &[1], Some(1), 2), (&[1, 2], &[1], Some(1), 1)]);
        let mut visible = ClusterOverview { partitions: all.partitions[1..].into(), ..all.clone() };
        visible.brokers[0].conditions.push(all.partition_counts());
        assert_eq!(visible.health().problems, all.health().problems);
    }

    #[test]
    fn a_broker_without_a_report_is_not_healthy() {
        let mut overview = overview(&[]);
        overview.brokers[1].conditions.push(Condition::NoReport);
        assert_eq!(overview.health().reasons(), ["broker 2 has not reported its state"]);
    }

    #[test]
    fn a_whole_cluster_is_healthy() {
        let overview = overview(&[(&[1, 2, 3], &[3, 2, 1], Some(1), 2), (&[2], &[2], Some(2), 1)]);
        assert_eq!(overview.health().reasons(), [""; 0]);
        assert_eq!(overview.in_state(PartitionState::AtMinIsr).count(), 0);
    }

    #[test]
    fn a_failed_job_is_a_problem_unless_a_user_may_have_caused_it() {
        let mut overview = overview(&[(&[2], &[2], Some(2), 1)]);
        overview.brokers[0].conditions.push(failure(false));
        assert!(overview.health().is_healthy());
        overview.brokers[1].conditions.push(failure(true));
        assert_eq!(overview.health().reasons(), ["broker 2 cannot upload records"]);
    }

    fn failure(is_fault: bool) -> Condition {
        Condition::FailedPartitionJob {
            activity: Text::new("upload records"),
            is_fault,
            other_count: 0,
            topic: "secret".to_owned(),
            partition: PartitionIndex(0),
            error: Text::new("see varve topic describe secret"),
        }
    }

    #[test]
    fn a_restricted_user_gets_the_same_problems_without_names() {
        let topic = || "secret".to_owned();
        let damage = Condition::BucketDamage {
            topic: topic(),
            partition: PartitionIndex(0),
            start: Offset(0),
            last: Offset(1),
            damaged_count: 1,
        };
        let unavailable = Condition::UnavailablePartitions {
            fault: PartitionFault::CorruptRecords,
            topic: topic(),
            partitions: vec![PartitionIndex(0)],
            error: Text::new("secret"),
        };
        let reason = varve_protocol::mirror::HaltReason::Diverged;
        let halted = Condition::MirrorHalted { topic: topic(), reason, other_count: 0 };
        let others = [
            damage,
            unavailable,
            halted,
            Condition::OnlyReplica { topic: topic(), other_count: 0 },
        ];
        for condition in [true, false].map(failure).into_iter().chain(others) {
            let [full, restricted] = [true, false].map(|sees| {
                let mut overview = overview(&[]);
                overview.brokers[0].conditions =
                    Condition::visible(vec![condition.clone()], |_| sees);
                let health = overview.health();
                assert_eq!(health.json().to_string().contains("secret"), sees, "{condition}");
                health.problems
            });
            assert_eq!(full, restricted);
        }
    }

    #[test]
    fn health_reports_all_problems() {
        let mut overview = overview(&[
            (&[1, 2, 3], &[1, 2], Some(2), 2),
            (&[1, 2, 3], &[1], Some(1), 2),
            (&[3], &[3], None, 1),
        ]);
        overview.brokers[2].is_fenced = true;
        overview.brokers[1].in_maintenance = true;
        let health = overview.health();
        assert_eq!(
            health.reasons(),
            [
                "1 broker is down",
                "1 partition has no leader",
                "2 partitions have too few in-sync replicas for acks=all",
                "2 partitions are under-replicated"
            ]
        );
        assert_eq!((health.nodes_down, health.in_maintenance), (vec![3], vec![2]));
        assert_eq!(health.under_replicated, ["t/0", "t/1"]);
        assert_eq!(health.leaderless, ["t/2"]);
        let names = |state| overview.in_state(state).map(|one| one.partition).collect::<Vec<_>>();
        assert_eq!(names(PartitionState::AtMinIsr), [0]);
        assert_eq!(names(PartitionState::NotPreferred), [0]);
    }

    #[test]
    fn sick_brokers_are_named_and_not_relied_on() {
        let mut overview = overview(&[(&[1, 2, 3], &[1, 2, 3], Some(1), 2)]);
        overview.brokers[1].ejected_for = Some(BrokerFault::SlowDisk);
        assert!(!overview.safe_to_stop(1).unwrap().is_safe());
        assert!(overview.safe_to_stop(2).unwrap().is_safe());
        overview.brokers[2].conditions.push(Condition::DiskFault { fault: BrokerFault::FullDisk });
        let reasons = [
            "the quorum has no healthy majority",
            "broker 2 is ejected because of a slow disk",
            "broker 3 has a full disk",
        ];
        assert_eq!(overview.health().reasons(), reasons);
    }

    #[test]
    fn health_counts_the_racks_of_replicas_and_voters() {
        let ClusterOverview { controller, mut brokers, voters, mut partitions } =
            overview(&[(&[1, 2, 3], &[1, 2, 3], Some(1), 2)]);
        brokers[1].rack = Some("r1".to_owned());
        partitions[0].min_insync_domains = 3;
        let mut overview = ClusterOverview::new(controller, brokers, voters, partitions);
        assert_eq!(overview.health().under_min_isr, ["t/0"]);
        assert!(
            matches!(overview.health().warnings[..], [Warning::UnattainableMinimum { .. }]),
            "two racks allow no better voters"
        );
        let rack = Some("r4".to_owned());
        overview.brokers.push(BrokerOverview { id: 4, rack, ..BrokerOverview::default() });
        assert!(
            overview.health().warnings[0].to_string().starts_with("2 of 3 voters are in rack r1")
        );
    }

    #[test]
    fn replicas_that_are_pinned_to_too_few_racks_are_only_a_warning_unless_a_rack_is_drained() {
        let ClusterOverview { controller, mut brokers, voters, mut partitions } =
            overview(&[(&[1, 2], &[1, 2], Some(1), 2)]);
        brokers[1].rack = Some("r1".to_owned());
        partitions[0].min_insync_domains = 2;
        let mut overview = ClusterOverview::new(controller, brokers, voters, partitions);
        assert!(!overview.health().is_healthy());
        overview.partitions[0].is_pinned = true;
        assert!(overview.health().is_healthy());
        overview.brokers[2].intent = BrokerIntent::Drain;
        assert!(!overview.health().is_healthy());
    }

    #[test]
    fn a_replica_that_is_being_added_is_not_missed() {
        let mut overview = overview(&[(&[3, 1, 2], &[1, 2], Some(1), 2)]);
        overview.partitions[0].adding = vec![3];
        overview.partitions[0].removing = vec![1];
        assert!(overview.health().is_healthy());
        assert_eq!(overview.in_state(PartitionState::Reassigning).count(), 1);
    }

    #[test]
    fn a_broker_may_stop_while_enough_others_are_in_sync() {
        let mut overview =
            overview(&[(&[1, 2, 3], &[1, 2, 3], Some(1), 2), (&[2, 3], &[2, 3], Some(2), 1)]);
        assert!(overview.safe_to_stop(1).unwrap().is_safe());
        assert_eq!(overview.safe_to_stop(9), None);
        overview.partitions[0].isr = vec![1, 2];
        assert_eq!(overview.safe_to_stop(1).unwrap().partitions, ["t/0"]);
        let reasons = overview.safe_to_stop(1).unwrap().reasons;
        assert_eq!(reasons, ["1 partition would have too few in-sync replicas"]);
        assert_eq!(overview.safe_to_stop(2).unwrap().partitions, ["t/0"]);
        // The two remaining replicas are in the same rack.
        overview.partitions[0].isr = vec![1, 2, 3];
        overview.partitions[0].min_insync_domains = 2;
        overview.brokers[1].rack = Some("r3".to_owned());
        assert_eq!(overview.safe_to_stop(1).unwrap().partitions, ["t/0"]);
        assert!(overview.safe_to_stop(2).unwrap().is_safe());
    }

    #[test]
    fn permits_go_to_one_rack_and_count_as_stopped_brokers() {
        let mut overview = overview(&[(&[1, 2, 3], &[1, 2, 3], Some(1), 1)]);
        overview.voters = vec![3];
        overview.brokers[0].has_stop_permit = true;
        assert!(overview.safe_to_stop(1).unwrap().is_safe());
        let reasons = overview.safe_to_stop(2).unwrap().reasons;
        assert_eq!(reasons, ["broker 1 in another rack has a permit to stop"]);
        overview.brokers[1].rack = Some("r1".to_owned());
        assert!(overview.safe_to_stop(2).unwrap().is_safe());
        overview.partitions[0].min_insync_replicas = 2;
        assert_eq!(overview.safe_to_stop(2).unwrap().partitions, ["t/0"]);
    }

    #[test]
    fn the_quorum_keeps_its_majority() {
        let mut overview = overview(&[]);
        assert!(overview.safe_to_stop(1).unwrap().is_safe());
        overview.brokers[2].is_fenced = true;
        let verdict = overview.safe_to_stop(1).unwrap();
        assert!(verdict.reasons[0].starts_with("only 1 of 3 voters"), "{verdict:?}");
        assert!(overview.safe_to_stop(3).unwrap().is_safe());
        overview.controller = None;
        assert!(!overview.safe_to_stop(3).unwrap().is_safe(), "the metadata is outdated");
    }
}
