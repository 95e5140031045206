//! Kills brokers and applications while the applications copy records exactly once.
//!
//! ```text
//! producer ─► input ─► copiers ─► output ─► reader (read_committed)
//! ```
//!
//! The producer writes consecutive numbers. The copiers are processes in one consumer group, and
//! each of their transactions contains the copies and the offsets of the input. They abort every
//! 20th transaction on purpose. Each copy names its transaction. The reader must receive every
//! number exactly once, no aborted copy, and the next records soon after each kill.

mod copied_record;
mod copier;
mod copier_process;
mod job;
mod output;
mod test_clients;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use varve_client::IsolationLevel;

use crate::clients::ClientKind;
use crate::clock::{now, pause, wait_for};
use crate::cluster::Cluster;
use crate::failover::TOPIC_CONFIGS;
use crate::spawn;
pub use copied_record::Attempt;
pub use copier::{COPIER, run_copier};
use copier_process::CopierProcess;
use job::{
    INPUT, INPUT_PARTITIONS, Job, OUTPUT, OUTPUT_PARTITIONS, REFUSING, TRANSACTION_TIMEOUT,
    partition_of,
};
use output::Output;
pub use output::{Silence, Violation};
use test_clients::{end_output, fill_input, read_output};

/// The number of brokers, and of replicas of each partition.
const BROKERS: usize = 3;
const COPIERS: usize = 3;
/// The topics of the coordinators. Each has one partition, so that one broker coordinates all
/// transactions, and one all groups.
const TRANSACTION_STATE: &str = "__transaction_state";
const CONSUMER_OFFSETS: &str = "__consumer_offsets";
const SETTINGS: [(&str, &str); 3] = [
    ("groups.offsets_partitions", "1"),
    ("groups.session_timeout_min_ms", "1000"),
    ("transactions.state_partitions", "1"),
];

/// The time from one kill to the next.
const KILL_INTERVAL: Duration = Duration::from_secs(4);
/// The longest time until a killed process is started again.
const DOWN_TIME_MS_MAX: u64 = 1_000;
/// The reader must never receive nothing from a partition for longer than this. A killed copier
/// leaves an open transaction, which delays the reader until its timeout.
pub const SILENCE_MAX: Duration = TRANSACTION_TIMEOUT.saturating_add(Duration::from_secs(5));
/// How long the copiers may take for their first or their next copies while nothing is killed. Also
/// the longest time until the reader reaches the end of the output.
const STUCK_LIMIT: Duration = Duration::from_secs(60);

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// How many processes are killed.
    pub kills: u32,
    /// The client of the copiers: [`ClientKind::Crate`] or [`ClientKind::Librdkafka`].
    pub client: ClientKind,
    /// Records per second in the input.
    pub rate: u64,
    /// The seed for the time until a killed process is started again.
    pub seed: u64,
    /// The folder for the files of the brokers and the logs of the copiers.
    pub folder: PathBuf,
}

/// The state of a run after some kills.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// How many processes were killed.
    pub kills: u32,
    /// How many records were copied.
    pub copied: u64,
    /// The longest time in which the reader received nothing from a partition.
    pub longest_silence: Silence,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The number of records in the input.
    pub inputs: u64,
    /// The number of transactions that were committed.
    pub transactions: usize,
    /// How many copies are in the output whose transactions the copiers have aborted on purpose.
    pub aborted: usize,
    /// The longest time in which the reader received nothing from a partition.
    pub longest_silence: Silence,
    /// The violations. Empty if the run succeeded.
    pub violations: Vec<Violation>,
}

/// The test's own clients, on their threads.
struct TestClients {
    bootstrap: String,
    output: Arc<Mutex<Output>>,
    is_input_complete: Arc<AtomicBool>,
    /// Returns the number of records in the input.
    producer: JoinHandle<u64>,
    reader: JoinHandle<()>,
}

/// Runs the plan. Calls `progress` after each kill.
///
/// # Panics
/// If the cluster or a copier hangs, or ends by itself.
pub fn run(plan: &Plan, mut progress: impl FnMut(Progress)) -> Report {
    let mut cluster = start_cluster(plan);
    let clients = TestClients::start(cluster.bootstrap(), plan.rate);
    let job = serde_json::to_string(&Job::new(&clients.bootstrap)).expect("a job is JSON");
    let mut copiers: Vec<CopierProcess> = (1..=COPIERS)
        .map(|number| plan.folder.join(format!("copier-{number}.log")))
        .map(|log| CopierProcess::start(plan.client, &job, log))
        .collect();
    clients.wait_for_first_copies();
    let mut random = StdRng::seed_from_u64(plan.seed);
    for kill in 0..plan.kills {
        wait_for_replicas(&cluster);
        let next = now() + KILL_INTERVAL;
        let down_time = Duration::from_millis(random.random_range(0..DOWN_TIME_MS_MAX));
        kill_next(kill, down_time, &mut cluster, &mut copiers);
        pause(next.saturating_duration_since(now()));
        clients.assert_running();
        let output = clients.output.lock();
        let (copied, longest_silence) = (output.copied(), output.longest_silence(now()));
        drop(output);
        progress(Progress { kills: kill + 1, copied, longest_silence });
    }
    // The input continues until the silence after the last kill would be too long.
    pause(SILENCE_MAX);
    clients.finish(copiers)
}

fn start_cluster(plan: &Plan) -> Cluster {
    let cluster = Cluster::start(&plan.folder, BROKERS, &SETTINGS);
    let mut admin = cluster.connect_except(None);
    let mut create = |topic, partitions, configs: &[(&str, &str)]| {
        let created = admin.create_replicated_topic(topic, partitions, 3, configs);
        created.expect("the topic is created");
    };
    create(INPUT, INPUT_PARTITIONS, &TOPIC_CONFIGS);
    create(OUTPUT, OUTPUT_PARTITIONS, &TOPIC_CONFIGS);
    create(REFUSING, 1, &[("cleanup.policy", "compact")]);
    cluster
}

/// Waits until all replicas are in sync, so that the next kill leaves enough of them.
fn wait_for_replicas(cluster: &Cluster) {
    let topics = [
        (INPUT, INPUT_PARTITIONS),
        (OUTPUT, OUTPUT_PARTITIONS),
        (CONSUMER_OFFSETS, 1),
        (TRANSACTION_STATE, 1),
    ];
    for (topic, partitions) in topics {
        for partition in 0..partitions {
            cluster.wait_for_isr(topic, partition, BROKERS);
        }
    }
}

/// Kills a process and starts it again. In turn, this is the leader of a partition of the output,
/// the coordinator of transactions, the coordinator of groups, and a copier.
fn kill_next(kill: u32, down_time: Duration, cluster: &mut Cluster, copiers: &mut [CopierProcess]) {
    let turn = u64::from(kill / 4);
    let (topic, partition) = match kill % 4 {
        0 => (OUTPUT, partition_of(turn, OUTPUT_PARTITIONS)),
        1 => (TRANSACTION_STATE, 0),
        2 => (CONSUMER_OFFSETS, 0),
        _ => {
            let index = usize::try_from(turn).expect("a run has few kills") % copiers.len();
            copiers[index].kill();
            pause(down_time);
            copiers[index].restart();
            return;
        }
    };
    let leader = cluster.leader(topic, partition);
    cluster.broker(leader).kill();
    pause(down_time);
    cluster.broker(leader).restart();
}

impl TestClients {
    fn start(bootstrap: String, rate: u64) -> Self {
        let output = Arc::new(Mutex::new(Output::new(now())));
        let is_input_complete = Arc::new(AtomicBool::new(false));
        let (address, is_over) = (bootstrap.clone(), Arc::clone(&is_input_complete));
        let producer =
            spawn::thread("input producer", move || fill_input(&address, rate, &is_over));
        let (address, received) = (bootstrap.clone(), Arc::clone(&output));
        let reader = spawn::thread("output reader", move || {
            read_output(&address, IsolationLevel::ReadCommitted, &received);
        });
        Self { bootstrap, output, is_input_complete, producer, reader }
    }

    fn assert_running(&self) {
        let has_ended = self.producer.is_finished() || self.reader.is_finished();
        assert!(!has_ended, "the producer or the reader ended by itself");
    }

    fn wait_for_first_copies(&self) {
        wait_for("the first copies", STUCK_LIMIT, || self.output.lock().has_begun().then_some(()));
        self.output.lock().restart_timing(now());
    }

    /// Completes the input and the output, and checks them.
    fn finish(self, copiers: Vec<CopierProcess>) -> Report {
        let longest_silence = self.output.lock().longest_silence(now());
        self.is_input_complete.store(true, Ordering::Release);
        let inputs = join(self.producer);
        wait_for_copies(&self.output, inputs);
        copiers.into_iter().for_each(CopierProcess::stop);
        end_output(&self.bootstrap);
        wait_for("the end of the output", STUCK_LIMIT, || self.reader.is_finished().then_some(()));
        join(self.reader);
        let everything = Mutex::new(Output::new(now()));
        read_output(&self.bootstrap, IsolationLevel::ReadUncommitted, &everything);
        let aborted = everything.into_inner().aborted();
        assert!(aborted > 0, "the copiers have aborted nothing, so the reader had nothing to skip");
        let output = self.output.lock();
        let mut violations = output.violations(inputs);
        if longest_silence.duration > SILENCE_MAX {
            violations.push(Violation::Silent(longest_silence));
        }
        Report { inputs, transactions: output.transactions(), aborted, longest_silence, violations }
    }
}

/// Waits until all records are copied, or no more copies arrive.
fn wait_for_copies(output: &Mutex<Output>, inputs: u64) {
    let (mut copied, mut last_progress) = (0, now());
    while copied < inputs && now() - last_progress < STUCK_LIMIT {
        pause(Duration::from_millis(20));
        let found = output.lock().copied();
        if found > copied {
            (copied, last_progress) = (found, now());
        }
    }
}

/// Waits until the thread ends, and passes on its panic.
fn join<T>(thread: JoinHandle<T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
