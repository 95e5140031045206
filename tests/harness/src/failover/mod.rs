//! Rounds with a fault in the leader of a partition while a client produces at a steady rate. They
//! measure how long no record was acknowledged, and check whether acknowledged records are lost and
//! whether all replicas have the same bytes.

mod leader_fault;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::certificates::Certificates;
use crate::clients::{ClientKind, Observations, Place, parse_text_id};
use crate::clock::{now, pause, wait_for};
use crate::cluster::{Cluster, PATIENCE};
use crate::history::{FinalLog, Violation, check};
use crate::process::DEFAULT_JOURNAL;
use crate::replicas::{Compared, compare, read_logs};
use crate::workload::read_partition_as;
pub use leader_fault::LeaderFault;

/// The number of brokers, and of replicas of the partition.
const BROKERS: usize = 3;
const TOPIC: &str = "failover";
/// How many records must be acknowledged after a fault before the next fault.
const RECOVERED_RECORDS: usize = 300;
/// The run fails after this time without an acknowledgement.
const STUCK_LIMIT: Duration = Duration::from_secs(60);
/// Two of three replicas must have a record before it is acknowledged, and retention never deletes
/// records.
pub const TOPIC_CONFIGS: [(&str, &str); 2] = [("min.insync.replicas", "2"), ("retention.ms", "-1")];

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The number of rounds.
    pub rounds: u32,
    /// The fault.
    pub leader_fault: LeaderFault,
    /// The client that produces.
    pub client: ClientKind,
    /// Records per second.
    pub rate: u64,
    /// After this many rounds, the brokers are shut down and their bytes compared. The end of the
    /// run does this in any case.
    pub compare_every: u32,
    /// The pause between two faults. librdkafka doubles its reconnect backoff, up to 10 s, if it
    /// reconnects again within that time.
    pub settle: Duration,
    /// The seed for the times of the faults.
    pub seed: u64,
    /// The folder for the files of the brokers.
    pub folder: PathBuf,
}

impl Plan {
    /// A plan with the client crate at 1,000 records per second.
    pub fn new(rounds: u32, leader_fault: LeaderFault, seed: u64, folder: &Path) -> Self {
        let folder = folder.to_owned();
        Self {
            rounds,
            leader_fault,
            client: ClientKind::Crate,
            rate: 1_000,
            compare_every: u32::MAX,
            settle: Duration::ZERO,
            seed,
            folder,
        }
    }
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct FailoverReport {
    /// For each fault, the longest time without an acknowledgement.
    pub silences: Vec<Duration>,
    /// For each round, the longest time without an acknowledgement while a broker returned and no
    /// fault was active.
    pub calms: Vec<Duration>,
    /// For each fault, the time until the other brokers reported a new leader. Not measured for
    /// [`LeaderFault::KillAll`].
    pub moves: Vec<Duration>,
    /// For each fault, the time until all replicas were in sync again.
    pub returns: Vec<Duration>,
    /// The number of acknowledged records.
    pub acknowledged: usize,
    /// How often the replicas were compared, and the result of the last comparison.
    pub comparisons: (u32, Compared),
    /// Violations of the guarantees for records. Empty if the run succeeded.
    pub violations: Vec<Violation>,
    /// Differences between the replicas. Empty if the run succeeded.
    pub differences: Vec<String>,
}

/// Starts three brokers, with certificates if `with_quic`.
///
/// # Panics
/// If a broker does not start.
pub fn start_cluster(
    folder: &Path,
    with_quic: bool,
    settings: &[(&str, &str)],
) -> (Cluster, Option<PathBuf>) {
    let certificates = with_quic.then(|| Certificates::make(&folder.join("certificates")));
    let served = certificates.as_ref().map(Certificates::settings).unwrap_or_default();
    let mut all: Vec<(&str, &str)> =
        served.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
    if with_quic {
        // Only the client crate uses TLS or QUIC. The other clients use plain TCP.
        all.push(("listeners.kafka.tls.plaintext", "true"));
    }
    all.push(DEFAULT_JOURNAL);
    all.extend_from_slice(settings);
    (Cluster::start(folder, BROKERS, &all), certificates.map(|certificates| certificates.ca()))
}

/// Runs the plan. Calls `progress` after each round with its number and its time without an
/// acknowledgement.
///
/// # Panics
/// If the cluster hangs or a broker ends by itself.
pub fn run(plan: &Plan, mut progress: impl FnMut(u32, Duration)) -> FailoverReport {
    let with_quic = plan.client == ClientKind::CrateQuic;
    let (mut cluster, ca) = start_cluster(&plan.folder, with_quic, &[]);
    let created = cluster.connect_except(None).create_replicated_topic(TOPIC, 1, 3, &TOPIC_CONFIGS);
    created.expect("the topic is created");
    cluster.wait_for_isr(TOPIC, 0, BROKERS);
    let observations = Arc::new(Observations::default());
    let bootstrap = cluster.bootstrap();
    let place =
        Place { bootstrap, ca, topic: TOPIC.to_owned(), observations: Arc::clone(&observations) };
    let mut producer = plan.client.produce(0, plan.rate, &place);
    let mut random = StdRng::seed_from_u64(plan.seed);
    let mut report = FailoverReport::default();
    wait_for_acks(&observations, RECOVERED_RECORDS);
    for round in 1..=plan.rounds {
        pause(Duration::from_millis(random.random_range(200..700)));
        let (silence, moved) =
            inject_leader_fault((plan.leader_fault, plan.client), &mut cluster, &observations);
        report.silences.push(silence);
        report.moves.extend(moved);
        let injected = now();
        cluster.wait_for_isr(TOPIC, 0, BROKERS);
        report.returns.push(now() - injected);
        pause(plan.settle);
        report.calms.push(observations.longest_silence(injected));
        progress(round, silence);
        assert!(!producer.is_finished(), "the producer ended by itself");
        if round % plan.compare_every == 0 {
            compare_replicas(
                &mut cluster,
                &[(TOPIC, observations.acked_end())],
                false,
                &mut report,
            );
            cluster.restart_all();
            cluster.wait_for_isr(TOPIC, 0, BROKERS);
        }
    }
    producer.stop();
    report.violations = check(&observations.events(), &read_log(&cluster, TOPIC));
    report.acknowledged = observations.acked_count();
    cluster.wait_for_isr(TOPIC, 0, BROKERS);
    compare_replicas(&mut cluster, &[(TOPIC, observations.acked_end())], true, &mut report);
    report
}

/// Injects the fault into the leader, waits until records are acknowledged again, and repairs the
/// fault. Returns the time without an acknowledgement, and the time until there was another leader.
fn inject_leader_fault(
    (leader_fault, client): (LeaderFault, ClientKind),
    cluster: &mut Cluster,
    observations: &Observations,
) -> (Duration, Option<Duration>) {
    let victim = cluster.leader(TOPIC, 0);
    let began = now();
    let before = observations.acked_count();
    leader_fault.hit(cluster, victim);
    let moved = (leader_fault != LeaderFault::KillAll).then(|| {
        let at = (TOPIC, 0);
        let is_moved = |leader: i32| leader >= 0 && leader != victim;
        cluster.wait_for_state(at, Some(victim), "a new leader", |state| is_moved(state.leader));
        now() - began
    });
    if leader_fault == LeaderFault::Pause && client.waits_for_a_silent_broker() {
        leader_fault.heal(cluster, victim);
        wait_for_acks(observations, before + RECOVERED_RECORDS);
        return (observations.longest_silence(began), moved);
    }
    wait_for_acks(observations, before + RECOVERED_RECORDS);
    let silence = observations.longest_silence(began);
    leader_fault.heal(cluster, victim);
    (silence, moved)
}

/// Waits until `count` records are acknowledged.
///
/// # Panics
/// If they are not within a minute.
#[track_caller]
pub fn wait_for_acks(observations: &Observations, count: usize) {
    wait_for("acknowledgements", STUCK_LIMIT, || {
        (observations.acked_count() >= count).then_some(())
    });
}

/// Shuts down all brokers and compares their replicas of the only partition of each topic. The
/// replicas must reach at least the offset that is known to be committed.
///
/// # Panics
/// If a broker does not shut down cleanly, or its data directory cannot be read.
pub fn compare_replicas(
    cluster: &mut Cluster,
    topics: &[(&str, i64)],
    is_quiet: bool,
    report: &mut FailoverReport,
) {
    let mut connection = cluster.connect_except(None);
    let names = topics.iter().map(|(topic, _)| connection.topic_id(topic));
    let names: Vec<_> = names.map(|id| (id.expect("the topic has an id"), 0)).collect();
    cluster.terminate_all();
    let folders = cluster.brokers().iter().map(|broker| broker.folder().join("data"));
    let logs: Vec<_> =
        folders.map(|folder| read_logs(&folder).expect("its directory can be read")).collect();
    report.comparisons.0 += 1;
    for ((topic, committed_end), name) in topics.iter().zip(&names) {
        match compare(&logs, name, *committed_end, is_quiet) {
            Ok(compared) => report.comparisons.1 = compared,
            Err(difference) => report.differences.push(format!("{topic}: {difference}")),
        }
    }
}

/// Reads the only partition of a topic from start to end.
///
/// # Panics
/// If it cannot be read.
pub fn read_log(cluster: &Cluster, topic: &str) -> FinalLog {
    let records = wait_for("the log to be read", PATIENCE, || {
        let leader = cluster.leader(topic, 0);
        let broker = &cluster.brokers()[usize::try_from(leader - 1).ok()?];
        read_partition_as(&mut broker.connect(), topic, 0, &parse_text_id).ok()
    });
    FinalLog::from([(0, records)])
}
