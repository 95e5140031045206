//! One cluster and its history, from its first record to the comparison of its replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use varve_client::{Client, ElectionType};

use crate::bed::clients::{
    ClientContext, ClientThreads, TRANSACTION_TIMEOUT, read_everything, write_end_records,
};
use crate::bed::cluster::{Cluster, LIVENESS_LIMIT, heal_network};
use crate::bed::fault::Fault;
use crate::bed::faults::{self, FaultContext};
use crate::bed::network::Network;
use crate::bed::operations::Operator;
use crate::bed::plan::Plan;
use crate::bed::recorder::HistoryRecorder;
use crate::bed::round::{Round, silences};
use crate::checker::{At, Event, check_history, file};
use crate::clock::{monotonic_ns, now, pause};
use crate::replicas::{compare, read_logs};
use crate::runtime::block_on;

const TOPIC: &str = "bed";
/// The topic that transactions write to.
const TRANSACTIONAL_TOPIC: &str = "bed-transactions";
/// The number of partitions of each topic.
const PARTITIONS: i32 = 3;
/// Two of three replicas must have a record before it is acknowledged. Segments are small, so that
/// they roll often.
const CONFIGS: [(&str, &str); 3] =
    [("min.insync.replicas", "2"), ("retention.ms", "-1"), ("segment.bytes", "1048576")];
/// How long a reader may wait for transactions that clients left open.
const STABLE_LIMIT: Duration = TRANSACTION_TIMEOUT.saturating_add(Duration::from_secs(5));
/// How long it may take to read all partitions.
const READ_LIMIT: Duration = Duration::from_secs(60);
/// The maximum number of anomalies that are reported for one round.
const REPORTED_MAX: usize = 20;

/// A cluster and its history.
pub(super) struct ClusterRun<'a> {
    seed: u64,
    number: u32,
    rounds: u32,
    folder: PathBuf,
    network: &'a Network,
    cluster: Cluster,
    context: ClientContext,
    client_threads: ClientThreads,
    operator: Operator,
    /// The process number in the history under which the bed records faults.
    bed: u32,
    /// Anomalies that an earlier round has reported.
    known: BTreeSet<String>,
    is_broken: bool,
}

impl<'a> ClusterRun<'a> {
    /// Starts a cluster and its clients.
    ///
    /// # Errors
    /// If the cluster does not start.
    pub(super) fn begin(plan: &Plan, number: u32, network: &'a Network) -> Result<Self, String> {
        heal_network(network);
        let folder = plan.folder.join(format!("life-{number}"));
        let mut cluster = Cluster::start(plan.brokers, &folder)?;
        create_topic(&cluster, TOPIC)?;
        create_topic(&cluster, TRANSACTIONAL_TOPIC)?;
        cluster.wait_until_in_sync(LIVENESS_LIMIT)?;
        let about = format!("fault-bed --seed {}, life {number}", plan.seed);
        let recorder = Arc::new(HistoryRecorder::begin(&folder.join("history.jsonl"), &about));
        let bed = recorder.open("bed");
        let context = ClientContext {
            bootstrap: cluster.bootstrap(),
            topic: TOPIC.to_owned(),
            transactional_topic: TRANSACTIONAL_TOPIC.to_owned(),
            partitions: PARTITIONS,
            recorder,
            folder: folder.clone(),
        };
        let seed = plan.seed.wrapping_add(u64::from(number));
        let operator = Operator::start(&context.bootstrap, TOPIC, seed)?;
        let client_threads = ClientThreads::start(&context, plan.python.as_ref(), plan.rate);
        let cluster_run = Self {
            seed: plan.seed,
            number,
            rounds: 0,
            folder,
            network,
            cluster,
            context,
            client_threads,
            operator,
            bed,
            known: BTreeSet::new(),
            is_broken: false,
        };
        cluster_run.wait_acknowledged(monotonic_ns(), plan.python.is_some())?;
        Ok(cluster_run)
    }

    /// Whether the cluster can no longer be used.
    pub(super) const fn is_broken(&self) -> bool {
        self.is_broken
    }

    /// Injects one fault, repairs it, and checks the result.
    pub(super) fn round(&mut self, fault: Fault, random: &mut StdRng) -> Round {
        self.rounds += 1;
        let acked = self.context.recorder.acked();
        let mut round = Round {
            seed: self.seed,
            cluster_run: self.number,
            number: self.rounds,
            fault: fault.name().to_owned(),
            ..Round::default()
        };
        if let Err(wrong) = self.inject_and_heal(fault, random, &mut round) {
            round.wrong.push(wrong);
            self.is_broken = true;
        }
        round.acknowledged = self.context.recorder.acked() - acked;
        if !self.is_broken {
            round.wrong.extend(self.new_anomalies());
            // Not earlier: the history must have no acknowledgement after its last complete read.
            self.client_threads.go();
        }
        round.wrong.extend(self.panics());
        round
    }

    fn inject_and_heal(
        &mut self,
        fault: Fault,
        random: &mut StdRng,
        round: &mut Round,
    ) -> Result<(), String> {
        let has_librdkafka = self.client_threads.has_librdkafka();
        // Records that earlier rounds acknowledged from the page cache are on the disks once a
        // later record is acknowledged.
        self.wait_acknowledged(monotonic_ns(), has_librdkafka)?;
        self.wait_committed(monotonic_ns())?;
        self.operator.run(!fault.may_lose_page_cache());
        pause(Duration::from_millis(random.random_range(100..500)));
        let victim = self.cluster.leader(TOPIC, random.random_range(0..PARTITIONS))?;
        let first = self.context.recorder.acked();
        let hold_ms = random.random_range(fault.duration_ms());
        let injected_ns = monotonic_ns();
        self.note(fault, "", true);
        let mut fault_context =
            FaultContext { cluster: &mut self.cluster, network: self.network, random, victim };
        round.detail = faults::inject(fault, &mut fault_context, hold_ms)?;
        if fault != Fault::Reset {
            pause(Duration::from_millis(hold_ms));
        }
        if !fault.may_end_broker() {
            fault_context.cluster.check()?;
        }
        round.detail.push_str(&faults::heal(fault, &mut fault_context)?);
        if fault.is_damage() {
            // A corrupt record is found when it is read: by a follower, or by clients if this
            // broker becomes the leader.
            self.cluster.wait_until_in_sync(LIVENESS_LIMIT)?;
            elect_preferred(&self.context);
        }
        self.note(fault, &round.detail, false);
        let healed_ns = monotonic_ns();
        self.cluster.wait_until_in_sync(LIVENESS_LIMIT)?;
        self.wait_acknowledged(healed_ns, has_librdkafka)?;
        // Before it could acknowledge, a leader may have removed a replica from the ISR.
        self.cluster.wait_until_in_sync(LIVENESS_LIMIT)?;
        let live_ns = monotonic_ns();
        round.healed_in = Duration::from_nanos(live_ns - healed_ns);
        let mut acks = self.context.recorder.acks_from(first.saturating_sub(400));
        acks.retain(|ack| ack.at.topic == TOPIC);
        round.silences = silences(&acks, injected_ns, live_ns);
        self.wait_for_reader()?;
        self.wait_committed(healed_ns)?;
        let report = self.operator.check()?;
        round.operations = report.operations;
        round.wrong.extend(report.violations);
        self.wait_until_idle()?;
        self.client_threads.check()
    }

    /// Waits until the reader receives records that are written now. If a fault left transactions
    /// open, this takes until their timeout.
    fn wait_for_reader(&self) -> Result<(), String> {
        let ends = write_end_records(&self.context, LIVENESS_LIMIT)?;
        let until = now() + STABLE_LIMIT;
        loop {
            let behind = self.context.recorder.reader_behind(&ends);
            if behind.is_empty() {
                return Ok(());
            }
            if now() > until {
                return Err(format!("after {STABLE_LIMIT:?} {}", behind.join(", ")));
            }
            pause(Duration::from_millis(20));
        }
    }

    /// Holds the producers, and waits until every sent record has a result and every reader has reached the end.
    fn wait_until_idle(&mut self) -> Result<(), String> {
        self.client_threads.hold(&self.context, LIVENESS_LIMIT)?;
        let ends = read_everything(&self.context, READ_LIMIT)?;
        let until = now() + LIVENESS_LIMIT;
        loop {
            let behind = self.context.recorder.behind(&ends);
            if behind.is_empty() {
                break;
            }
            if now() > until {
                return Err(format!("after {LIVENESS_LIMIT:?} {}", behind.join(", ")));
            }
            pause(Duration::from_millis(20));
        }
        self.cluster.check()
    }

    /// Waits until every producer has an acknowledgement from every partition for a record that it
    /// sent after `since_ns`.
    fn wait_acknowledged(&self, since_ns: u64, has_librdkafka: bool) -> Result<(), String> {
        let until = now() + LIVENESS_LIMIT;
        let due = PARTITIONS as usize * self.client_threads.producers();
        let mut first = 0;
        let mut seen: BTreeSet<(u32, At)> = BTreeSet::new();
        loop {
            let acks = self.context.recorder.acks_from(first);
            first += acks.len();
            seen.extend(
                acks.into_iter()
                    .filter(|ack| ack.sent_ns > since_ns && ack.at.topic == TOPIC)
                    .map(|ack| (ack.process, ack.at)),
            );
            if seen.len() >= due {
                return Ok(());
            }
            if now() > until {
                let librdkafka_processes =
                    if has_librdkafka { " (librdkafka's among them)" } else { "" };
                return Err(format!(
                    "after {LIVENESS_LIMIT:?} only {} of {due} producers' partitions{librdkafka_processes} had a record acknowledged: {seen:?}",
                    seen.len()
                ));
            }
            pause(Duration::from_millis(10));
        }
    }

    /// Waits until every client with transactions has committed a record that it sent after
    /// `since_ns`.
    fn wait_committed(&self, since_ns: u64) -> Result<(), String> {
        let until = now() + LIVENESS_LIMIT;
        loop {
            let committed = self.context.recorder.committed_since(since_ns);
            let mut waiting = self.client_threads.transactional();
            waiting.retain(|client| !committed.contains(*client));
            if waiting.is_empty() {
                return Ok(());
            }
            if now() > until {
                let waiting = waiting.join(", ");
                return Err(format!("after {LIVENESS_LIMIT:?} no new transaction of {waiting}"));
            }
            pause(Duration::from_millis(10));
        }
    }

    /// The anomalies in the history so far that no earlier round has reported.
    fn new_anomalies(&mut self) -> Vec<String> {
        let report = match check_history(&self.context.recorder.lines()) {
            Ok(report) => report,
            Err(refusal) => return vec![format!("the history is refused: {refusal}")],
        };
        let found = report.anomalies.iter().map(ToString::to_string);
        let new: Vec<String> = found.filter(|words| self.known.insert(words.clone())).collect();
        let more = new.len().saturating_sub(REPORTED_MAX);
        let mut reported: Vec<String> = new.into_iter().take(REPORTED_MAX).collect();
        if more > 0 {
            reported.push(format!("and {more} more anomalies"));
        }
        reported
    }

    /// The panics in the logs of the brokers that no earlier round has reported.
    fn panics(&mut self) -> Vec<String> {
        let mut found = Vec::new();
        for host in self.cluster.hosts() {
            let log = fs::read(host.log()).unwrap_or_default();
            let log = String::from_utf8_lossy(&log).into_owned();
            let panics = log.lines().filter(|line| line.contains("panicked at"));
            found.extend(panics.map(|line| format!("broker {}: {line}", host.number())));
        }
        found.into_iter().filter(|words| self.known.insert(words.clone())).collect()
    }

    fn note(&self, fault: Fault, detail: &str, begins: bool) {
        let (kind, detail) = (fault.name().to_owned(), detail.to_owned());
        self.context.recorder.note(self.bed, Event::Fault { kind, detail, begins });
    }

    /// Ends clients and brokers, compares the replicas byte by byte, and checks the history again
    /// from its file. Returns everything that is wrong.
    pub(super) fn end(self, is_kept: bool) -> Vec<String> {
        let Self {
            folder, mut cluster, context, client_threads, operator, is_broken, known, ..
        } = self;
        operator.stop();
        let ready = if is_broken {
            Ok(Vec::new())
        } else {
            client_threads
                .hold(&context, LIVENESS_LIMIT)
                .and_then(|()| read_everything(&context, READ_LIMIT))
        };
        client_threads.stop();
        let mut wrong = Vec::new();
        match ready {
            Ok(ends) if !is_broken => wrong.extend(compare_replicas(&mut cluster, &ends)),
            Ok(_) => {}
            Err(words) => wrong.push(words),
        }
        drop(cluster);
        let ClientContext { recorder, .. } = context;
        let Ok(recorder) = Arc::try_unwrap(recorder) else {
            return vec!["a client did not end".to_owned()];
        };
        let path = recorder.finish();
        if !is_broken {
            match file::read(&path).map_err(|error| error.to_string()).and_then(|recorded| {
                check_history(&recorded.lines).map_err(|error| error.to_string())
            }) {
                Ok(report) => {
                    let found = report.anomalies.iter().map(ToString::to_string);
                    wrong.extend(found.filter(|words| !known.contains(words)).take(REPORTED_MAX));
                }
                Err(refusal) => wrong.push(format!("the history's file is refused: {refusal}")),
            }
        }
        if wrong.is_empty() && !is_kept {
            let _ = fs::remove_dir_all(&folder);
        }
        wrong
    }
}

fn create_topic(cluster: &Cluster, topic: &str) -> Result<(), String> {
    let until = now() + LIVENESS_LIMIT;
    loop {
        let created = cluster.connect().and_then(|mut connection| {
            let created = connection.create_replicated_topic(topic, PARTITIONS, 3, &CONFIGS);
            created.map_err(|error| error.to_string())
        });
        match created {
            Ok(()) => return Ok(()),
            Err(error) if now() > until => return Err(error),
            Err(_) => pause(Duration::from_millis(50)),
        }
    }
}

/// Starts a preferred leader election. The cluster decides whether the preferred replicas can lead.
fn elect_preferred(context: &ClientContext) {
    block_on(async {
        let elect = async {
            let client = Client::connect(&context.bootstrap).await.ok()?;
            client.admin().elect_leaders(ElectionType::Preferred, None).await.ok()
        };
        let _ = tokio::time::timeout(Duration::from_secs(10), elect).await;
    });
}

fn topic_ids(cluster: &Cluster) -> Result<BTreeMap<&'static str, String>, String> {
    let mut ids = BTreeMap::new();
    for topic in [TOPIC, TRANSACTIONAL_TOPIC] {
        let id = cluster.connect()?.topic_id(topic).map_err(|error| error.to_string())?;
        ids.insert(topic, id);
    }
    Ok(ids)
}

/// Shuts down all brokers and compares their replicas byte by byte.
fn compare_replicas(cluster: &mut Cluster, ends: &[(At, i64)]) -> Vec<String> {
    let compared = (|| {
        cluster.wait_until_in_sync(LIVENESS_LIMIT)?;
        let ids = topic_ids(cluster)?;
        for host in cluster.hosts() {
            host.signal(rustix::process::Signal::TERM);
        }
        for host in cluster.hosts() {
            host.wait_end()?;
        }
        let mut logs = Vec::new();
        for host in cluster.hosts() {
            logs.push(read_logs(&host.data()).map_err(|error| error.to_string())?);
        }
        let mut wrong = Vec::new();
        for (at, end) in ends {
            // With more than three brokers, three of them have a replica of each partition.
            let name = (ids[at.topic.as_str()].clone(), at.partition);
            let holders: Vec<_> =
                logs.iter().filter(|logs| logs.contains_key(&name)).cloned().collect();
            if holders.len() != 3 {
                wrong.push(format!("{at} lies on {} brokers", holders.len()));
            }
            if let Err(difference) = compare(&holders, &name, *end, true) {
                wrong.push(format!("{at}: {difference}"));
            }
        }
        Ok::<_, String>(wrong)
    })();
    compared.unwrap_or_else(|error| vec![error])
}
