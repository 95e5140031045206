//! Runs clients of all kinds on one cluster, injects faults into the leaders, and checks what each
//! client saw.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::clients::{ClientKind, Observations, Place, RunningClient};
use crate::clock::{now, pause, wait_for};
use crate::cluster::{Cluster, PATIENCE};
use crate::failover::{
    FailoverReport, LeaderFault, TOPIC_CONFIGS, compare_replicas, read_log, start_cluster,
    wait_for_acks,
};
use crate::history::{Violation, check};

/// How many records of each client must be acknowledged between two faults.
const RECOVERED_RECORDS: usize = 50;
/// How long a broker is paused. This is long enough for the cluster to detect it, and short enough
/// for clients to keep a silent connection.
const PAUSED_FOR: Duration = Duration::from_secs(3);

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The number of faults.
    pub rounds: u32,
    /// Records per second of each producer.
    pub rate: u64,
    /// The clients.
    pub clients: Vec<ClientKind>,
    /// The faults, which are injected one after the other.
    pub faults: Vec<LeaderFault>,
    /// The seed for the times of the faults.
    pub seed: u64,
    /// The folder for the files of the brokers.
    pub folder: PathBuf,
}

/// The result for the topic of one client.
#[derive(Clone, Debug)]
pub struct Report {
    /// The client that produced.
    pub producer: ClientKind,
    /// The client that consumed.
    pub consumer: ClientKind,
    /// Records that were acknowledged.
    pub acknowledged: usize,
    /// Records that were read, including repeated reads.
    pub read: u64,
    /// For each fault, the longest time without an acknowledgement.
    pub silences: Vec<(LeaderFault, Duration)>,
    /// Violations of the guarantees. Empty if there are none.
    pub violations: Vec<Violation>,
    /// Differences between the replicas.
    pub differences: Vec<String>,
    /// The number of offsets that the consumer never read.
    pub unread: usize,
}

impl Report {
    /// Whether records were acknowledged and nothing is wrong.
    pub fn has_passed(&self) -> bool {
        self.acknowledged > 0
            && self.violations.is_empty()
            && self.differences.is_empty()
            && self.unread == 0
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let result = if self.has_passed() { "pass" } else { "fail" };
        let (producer, consumer) = (self.producer.name(), self.consumer.name());
        write!(
            f,
            "{result} {producer} to {consumer}: {} acknowledged, {} read",
            self.acknowledged, self.read
        )?;
        for (leader_fault, silence) in &self.silences {
            write!(f, ", {} {} ms", leader_fault.name(), silence.as_millis())?;
        }
        for violation in self.violations.iter().take(10) {
            write!(f, "\n  VIOLATION {violation}")?;
        }
        for difference in &self.differences {
            write!(f, "\n  DIFFERENCE {difference}")?;
        }
        if self.unread > 0 {
            write!(f, "\n  {} records were never read", self.unread)?;
        }
        Ok(())
    }
}

/// A topic with its producer and its consumer.
struct Lane {
    place: Place,
    producer: RunningClient,
    consumer: RunningClient,
    silences: Vec<(LeaderFault, Duration)>,
}

/// Runs the plan. Calls `progress` after each round.
///
/// # Panics
/// If a client or the cluster hangs, or a broker ends by itself.
pub fn run(plan: &Plan, mut progress: impl FnMut(&str)) -> Vec<Report> {
    assert!(!plan.clients.is_empty(), "no client takes part");
    let with_quic = plan.clients.contains(&ClientKind::CrateQuic);
    let (mut cluster, ca) = start_cluster(&plan.folder, with_quic, &[]);
    let mut lanes = start_lanes(plan, &cluster, ca);
    let mut random = StdRng::seed_from_u64(plan.seed);
    for lane in &lanes {
        wait_for_acks(&lane.place.observations, RECOVERED_RECORDS);
    }
    for (round, leader_fault) in (0..plan.rounds as usize).zip(plan.faults.iter().cycle()) {
        pause(Duration::from_millis(random.random_range(100..500)));
        let topic = lanes[round % lanes.len()].place.topic.clone();
        let victim = cluster.leader(&topic, 0);
        inject_fault(*leader_fault, victim, &mut cluster, &mut lanes);
        progress(&format!(
            "{}: {} broker {victim}, leader of {topic}",
            round + 1,
            leader_fault.name()
        ));
    }
    check_results(lanes, &mut cluster)
}

fn start_lanes(plan: &Plan, cluster: &Cluster, ca: Option<PathBuf>) -> Vec<Lane> {
    let topic = |kind: ClientKind| format!("of-{}", kind.name());
    for kind in &plan.clients {
        let mut connection = cluster.connect_except(None);
        let created = connection.create_replicated_topic(&topic(*kind), 1, 3, &TOPIC_CONFIGS);
        created.expect("the topic is created");
        cluster.wait_for_isr(&topic(*kind), 0, 3);
    }
    // The next kind of client reads each topic.
    let neighbours = plan.clients.iter().cycle().skip(1);
    let lanes = (0..).zip(plan.clients.iter().zip(neighbours));
    let lanes = lanes.map(|(number, (producer, consumer))| {
        let place = Place {
            bootstrap: cluster.bootstrap(),
            ca: ca.clone(),
            topic: topic(*producer),
            observations: Arc::new(Observations::default()),
        };
        let group = format!("readers-of-{}", place.topic);
        Lane {
            producer: producer.produce(number, plan.rate, &place),
            consumer: consumer.consume(&group, &place),
            place,
            silences: Vec::new(),
        }
    });
    lanes.collect()
}

/// Injects a fault into a broker, repairs it when another broker leads, and waits until all clients
/// make progress and all replicas are in sync.
fn inject_fault(leader_fault: LeaderFault, victim: i32, cluster: &mut Cluster, lanes: &mut [Lane]) {
    let began = now();
    let before: Vec<_> = lanes.iter().map(|lane| lane.place.observations.acked_count()).collect();
    leader_fault.hit(cluster, victim);
    if leader_fault == LeaderFault::Pause {
        pause(PAUSED_FOR);
        leader_fault.heal(cluster, victim);
    }
    for (lane, before) in lanes.iter_mut().zip(before) {
        wait_for_acks(&lane.place.observations, before + RECOVERED_RECORDS);
        let silence = lane.place.observations.longest_silence(began);
        lane.silences.push((leader_fault, silence));
        let (producer, consumer) = (&mut lane.producer, &mut lane.consumer);
        for client in [producer, consumer] {
            assert!(!client.is_finished(), "{} ended by itself", client.kind().name());
        }
    }
    if leader_fault != LeaderFault::Pause {
        leader_fault.heal(cluster, victim);
    }
    for lane in lanes {
        cluster.wait_for_isr(&lane.place.topic, 0, 3);
    }
}

/// Ends all clients, then the brokers, and checks the result.
fn check_results(lanes: Vec<Lane>, cluster: &mut Cluster) -> Vec<Report> {
    let mut reports = Vec::new();
    for Lane { place, producer, consumer, silences } in lanes {
        let kinds = (producer.kind(), consumer.kind());
        producer.stop();
        let observations = &place.observations;
        let log = read_log(cluster, &place.topic);
        let end = log.values().flatten().last().map_or(0, |(offset, _)| offset + 1);
        let what = format!("{} to read {} up to {end}", kinds.1.name(), place.topic);
        wait_for(&what, PATIENCE, || (observations.read_end() >= end).then_some(()));
        consumer.stop();
        let mut violations = check(&observations.events(), &log);
        violations.truncate(1_000);
        reports.push((
            place.clone(),
            Report {
                producer: kinds.0,
                consumer: kinds.1,
                acknowledged: observations.acked_count(),
                read: observations.read_count(),
                silences,
                violations,
                differences: Vec::new(),
                unread: observations.unread_below(end),
            },
        ));
    }
    // All topics are compared after one shutdown, in their final state.
    let ends: Vec<_> = reports
        .iter()
        .map(|(place, _)| (place.topic.as_str(), place.observations.acked_end()))
        .collect();
    let mut result = FailoverReport::default();
    compare_replicas(cluster, &ends, true, &mut result);
    let of_topic = |topic: &str| {
        let prefix = format!("{topic}: ");
        result
            .differences
            .iter()
            .filter(|reported| reported.starts_with(&prefix))
            .cloned()
            .collect()
    };
    let reported = reports
        .iter()
        .map(|(place, report)| Report { differences: of_topic(&place.topic), ..report.clone() });
    reported.collect()
}
