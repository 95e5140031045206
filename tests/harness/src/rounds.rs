//! Rounds in which clients produce and consume while the broker is killed with SIGKILL at random
//! times, and the final report.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::client_workload;
use crate::clock::{now, pause};
use crate::connection::Connection;
use crate::history::{Event, FinalLog, Violation, check};
use crate::process::BrokerProcess;
use crate::spawn;
use crate::workload::{Consumer, Producer, Shared, read_all};

/// How long the final read of the log may be retried.
const READ_LIMIT: Duration = Duration::from_secs(20);

/// How long to wait for the first commit after the last round.
const COMMIT_LIMIT: Duration = Duration::from_secs(10);

/// The clients of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Clients {
    /// The clients of the harness, which use the wire protocol directly.
    #[default]
    Wire,
    /// Varve's client crate.
    Crate,
}

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// How often the broker is killed.
    pub rounds: u32,
    /// The seed for the times of the kills and for the data of the clients.
    pub seed: u64,
    /// The number of idempotent producers.
    pub producers: u32,
    /// The number of partitions of the topic.
    pub partitions: i32,
    /// The folder for the files of the broker.
    pub folder: PathBuf,
    /// The clients.
    pub clients: Clients,
    /// An existing broker, which is not killed. This shows errors of the clients themselves.
    pub against: Option<SocketAddr>,
}

impl Plan {
    /// A plan with this number of rounds, in this folder.
    pub fn new(rounds: u32, seed: u64, folder: &Path) -> Self {
        Self {
            rounds,
            seed,
            producers: 3,
            partitions: 4,
            folder: folder.to_owned(),
            clients: Clients::Wire,
            against: None,
        }
    }
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct RunReport {
    /// The violations. Empty if the run succeeded.
    pub violations: Vec<Violation>,
    /// Records that were acknowledged.
    pub acknowledged: u64,
    /// The number of acknowledged offset commits, counted for each partition.
    pub commits: u64,
    /// Records that the consumer read.
    pub read: u64,
    /// How long each start took until the broker served.
    pub starts: Vec<Duration>,
}

/// The broker of a run.
enum TestedBroker {
    Own(BrokerProcess),
    Existing(SocketAddr),
}

impl TestedBroker {
    fn address(&self) -> SocketAddr {
        match self {
            Self::Own(broker) => broker.address(),
            Self::Existing(address) => *address,
        }
    }

    fn connect(&self) -> io::Result<Connection> {
        Connection::open(self.address())
    }
}

/// Runs the plan. Calls `progress` after each round.
///
/// # Panics
/// If the broker ends by itself, hangs, or does not start.
pub fn run(plan: &Plan, mut progress: impl FnMut(u32)) -> RunReport {
    let mut victim = match plan.against {
        None => TestedBroker::Own(BrokerProcess::start(&plan.folder, &[])),
        Some(address) => TestedBroker::Existing(address),
    };
    let shared = Arc::new(Shared {
        address: victim.address(),
        topic: format!("crash-rounds-{}-{}", plan.seed, std::process::id()),
        partitions: plan.partitions,
        group: format!("crash-rounds-{}-{}", plan.seed, std::process::id()),
        events: Mutex::new(Vec::new()),
        is_over: AtomicBool::new(false),
    });
    // The segments have the minimum size that Kafka allows, so that they roll.
    let configs = [("segment.bytes", "1048576"), ("retention.ms", "-1")];
    victim
        .connect()
        .and_then(|mut admin| admin.create_topic(&shared.topic, plan.partitions, &configs))
        .expect("the topic is created");
    let clients = start_clients(plan, &shared);
    let mut starts = Vec::new();
    let mut random = StdRng::seed_from_u64(plan.seed);
    for round in 0..plan.rounds {
        pause(Duration::from_millis(random.random_range(5..400)));
        if let TestedBroker::Own(broker) = &mut victim {
            kill_and_restart(broker, &mut random);
            starts.push(broker.started_in());
        }
        if clients.iter().any(JoinHandle::is_finished) {
            break;
        }
        progress(round + 1);
    }
    wait_for_commit(&shared);
    shared.is_over.store(true, Ordering::Release);
    for client in clients {
        if let Err(panic) = client.join() {
            std::panic::resume_unwind(panic);
        }
    }
    let log = read_with_retries(&victim, &shared);
    let mut violations = check(&shared.events.lock(), &log);
    if let TestedBroker::Own(broker) = &mut victim {
        // A clean shutdown must not lose anything either.
        broker.assert_running();
        let status = broker.terminate();
        assert!(status.success(), "the broker ended with {status} after SIGTERM");
        broker.restart();
        starts.push(broker.started_in());
        let again = read_with_retries(&victim, &shared);
        if again != log {
            violations.extend(check(&shared.events.lock(), &again));
        }
    }
    report(&shared.events.lock(), violations, starts)
}

/// Waits until the consumer has committed an offset, for a limited time. On a busy machine, the
/// rounds may be too short for that.
fn wait_for_commit(shared: &Shared) {
    let begun = now();
    let is_commit = |event: &Event| matches!(event, Event::CommitAcked { .. });
    while !shared.events.lock().iter().any(is_commit) && now() - begun < COMMIT_LIMIT {
        pause(Duration::from_millis(20));
    }
}

fn start_clients(plan: &Plan, shared: &Arc<Shared>) -> Vec<JoinHandle<()>> {
    let (clients, seed) = (plan.clients, plan.seed);
    let mut threads = Vec::new();
    for number in 0..plan.producers {
        let shared = shared.clone();
        threads.push(spawn::thread(format!("producer {number}"), move || match clients {
            Clients::Wire => Producer::new(shared, number, seed).run(),
            Clients::Crate => client_workload::produce(&shared, number, seed),
        }));
    }
    let shared = shared.clone();
    threads.push(spawn::thread("consumer", move || match clients {
        Clients::Wire => Consumer::new(shared, seed).run(),
        Clients::Crate => client_workload::consume(&shared, seed),
    }));
    threads
}

/// Kills the broker and starts it again. Sometimes it is killed again during recovery.
fn kill_and_restart(broker: &mut BrokerProcess, random: &mut StdRng) {
    broker.kill();
    while random.random_bool(0.15) {
        broker.restart_and_kill(Duration::from_millis(random.random_range(0..60)));
    }
    broker.restart();
}

fn read_with_retries(victim: &TestedBroker, shared: &Shared) -> FinalLog {
    let mut last_error = String::new();
    let begun = now();
    loop {
        assert!(now() - begun < READ_LIMIT, "the log cannot be read: {last_error}");
        match victim.connect().and_then(|mut connection| read_all(&mut connection, shared)) {
            Ok(log) => return log,
            Err(error) => last_error = error.to_string(),
        }
        pause(Duration::from_millis(20));
    }
}

fn report(events: &[Event], violations: Vec<Violation>, starts: Vec<Duration>) -> RunReport {
    let mut report = RunReport { violations, acknowledged: 0, commits: 0, read: 0, starts };
    for event in events {
        match event {
            Event::Acked { count, .. } => report.acknowledged += count,
            Event::CommitAcked { .. } => report.commits += 1,
            Event::Read { .. } => report.read += 1,
            _ => {}
        }
    }
    report
}
