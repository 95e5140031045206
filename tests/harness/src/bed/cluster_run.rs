//! One cluster and its history, from its first record to the comparison of its replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use varve_client::{Client, ElectionType};

use crate::bed::cluster::{Cluster, LIVENESS_LIMIT, heal_network};
use crate::bed::fault::Fault;
use crate::bed::faults::{self, FaultContext};
use crate::bed::network::Network;
use crate::bed::operations::Operator;
use crate::bed::plan::Plan;
use crate::bed::round::{Round, silences};
use crate::bed::tiering;
use crate::bed::workload::Workload;
use crate::checker::{CheckReport, Event, PartitionName, Progress, check_file, check_history};
use crate::clients::{
    ClientContext, TRANSACTION_TIMEOUT, TestTopic, read_everything, write_end_records,
};
use crate::clock::{monotonic_ns, retry, sleep};
use crate::minio::Minio;
use crate::recorder::READER;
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
    network: &'a Network,
    cluster: Cluster,
    context: ClientContext,
    workload: Workload,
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
    pub(super) fn begin(
        plan: &Plan,
        seed: u64,
        number: u32,
        folder: &Path,
        network: &'a Network,
    ) -> Result<Self, String> {
        heal_network(network);
        let folder = folder.join(format!("cluster-{number}"));
        let mut cluster = Cluster::start(plan.brokers, &folder)?;
        create_topic(&cluster, TOPIC)?;
        create_topic(&cluster, TRANSACTIONAL_TOPIC)?;
        cluster.wait_until_in_sync(LIVENESS_LIMIT)?;
        let about = format!("fault-bed --seed {seed}, cluster {number}");
        let topic = TestTopic::new(TOPIC, PARTITIONS);
        let mut context = ClientContext::new(cluster.bootstrap(), topic, &folder, &about);
        context.transactional_topic = Some(TestTopic::new(TRANSACTIONAL_TOPIC, PARTITIONS));
        let bed = context.recorder.open("bed");
        let operator =
            Operator::start(&context.bootstrap, TOPIC, seed.wrapping_add(number.into()))?;
        if plan.tiered {
            cluster.set_store(Minio::start(&folder.join("store"), tiering::store_address()));
            tiering::enable(&context.bootstrap, &[TOPIC, TRANSACTIONAL_TOPIC])?;
        }
        let workload = Workload::start(&context, plan.rate, plan.with_librdkafka);
        let cluster_run = Self {
            seed,
            number,
            rounds: 0,
            network,
            cluster,
            context,
            workload,
            operator,
            bed,
            known: BTreeSet::new(),
            is_broken: false,
        };
        cluster_run.wait_acknowledged(monotonic_ns())?;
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
            fault: fault.to_string(),
            ..Round::default()
        };
        if let Err(violations) = self.inject_and_heal(fault, random, &mut round) {
            round.violations.push(violations);
            self.is_broken = true;
        }
        round.acknowledged = self.context.recorder.acked() - acked;
        if !self.is_broken {
            let report = check_history(&self.context.recorder.lines(), Progress::Partial);
            let report = report.map_err(|error| error.to_string());
            round.violations.extend(new_anomalies(report, &mut self.known));
            // Not earlier: the history must have no acknowledgement after its last complete read.
            self.workload.clients.go();
        }
        round.violations.extend(self.panics());
        round
    }

    fn inject_and_heal(
        &mut self,
        fault: Fault,
        random: &mut StdRng,
        round: &mut Round,
    ) -> Result<(), String> {
        // Records that earlier rounds acknowledged from the page cache are on the disks once a
        // later record is acknowledged.
        self.wait_acknowledged(monotonic_ns())?;
        self.wait_committed(monotonic_ns())?;
        self.operator.run(!fault.may_lose_page_cache());
        sleep(Duration::from_millis(random.random_range(100..500)));
        let victim = self.cluster.leader(TOPIC, random.random_range(0..PARTITIONS))?;
        let first = self.context.recorder.acked();
        let hold_ms = random.random_range(fault.duration_ms());
        let injected_ns = monotonic_ns();
        self.note(fault, "", true);
        let mut fault_context =
            FaultContext { cluster: &mut self.cluster, network: self.network, random, victim };
        round.detail = faults::inject(fault, &mut fault_context, hold_ms)?;
        if fault != Fault::Reset {
            sleep(Duration::from_millis(hold_ms));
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
        self.wait_acknowledged(healed_ns)?;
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
        round.violations.extend(report.violations);
        self.wait_until_idle()?;
        self.workload.clients.check()
    }

    /// Waits until the reader receives records that are written now. If a fault left transactions
    /// open, this takes until their timeout.
    fn wait_for_reader(&self) -> Result<(), String> {
        let ends = write_end_records(&self.context, LIVENESS_LIMIT)?;
        retry(STABLE_LIMIT, || self.context.recorder.has_read(READER, &ends))
    }

    /// Holds the producers, and waits until every sent record has a result and every reader has reached the end.
    fn wait_until_idle(&mut self) -> Result<(), String> {
        self.workload.clients.hold(LIVENESS_LIMIT)?;
        let ends = read_everything(&self.context, READ_LIMIT)?;
        let recorder = &self.context.recorder;
        retry(LIVENESS_LIMIT, || {
            recorder.readers().iter().try_for_each(|reader| recorder.has_read(reader, &ends))
        })?;
        self.cluster.check()
    }

    /// Waits until every producer has an acknowledgement from every partition for a record that it
    /// sent after `since_ns`.
    fn wait_acknowledged(&self, since_ns: u64) -> Result<(), String> {
        let due = PARTITIONS as usize * self.workload.producers;
        let mut first = 0;
        let mut seen: BTreeSet<(u32, PartitionName)> = BTreeSet::new();
        retry(LIVENESS_LIMIT, || {
            let mut acks = self.context.recorder.acks_from(first);
            first += acks.len();
            acks.retain(|ack| ack.sent_ns > since_ns && ack.at.topic == TOPIC);
            seen.extend(acks.into_iter().map(|ack| (ack.process, ack.at)));
            if seen.len() < due {
                return Err(format!(
                    "of {due} producers and partitions, only these work: {seen:?}"
                ));
            }
            Ok(())
        })
    }

    /// Waits until every client with transactions has committed a record that it sent after
    /// `since_ns`.
    fn wait_committed(&self, since_ns: u64) -> Result<(), String> {
        retry(LIVENESS_LIMIT, || {
            let committed = self.context.recorder.committed_since(since_ns);
            let waiting =
                self.workload.transactional.iter().find(|name| !committed.contains(**name));
            waiting.map_or(Ok(()), |client| Err(format!("no new transaction of {client}")))
        })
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
        found.into_iter().filter(|message| self.known.insert(message.clone())).collect()
    }

    fn note(&self, fault: Fault, detail: &str, begins: bool) {
        let (kind, detail) = (fault.to_string(), detail.to_owned());
        self.context.recorder.note(self.bed, Event::Fault { kind, detail, begins });
    }

    /// Ends clients and brokers, compares the replicas byte by byte, and checks the history again
    /// from its file. Returns everything that is wrong.
    pub(super) fn end(self, is_kept: bool) -> Vec<String> {
        let Self { mut cluster, context, workload, operator, is_broken, mut known, .. } = self;
        operator.stop();
        let ready = if is_broken {
            Ok(Vec::new())
        } else {
            let held = workload.clients.hold(LIVENESS_LIMIT);
            let held = match cluster.has_store() {
                true => {
                    held.and_then(|()| tiering::wait_for_local_deletion(&context.bootstrap, TOPIC))
                }
                false => held,
            };
            held.and_then(|()| read_everything(&context, READ_LIMIT))
        };
        workload.clients.stop();
        let mut violations = Vec::new();
        match ready {
            // The replicas have deleted most records, each at its own time.
            Ok(_) if !is_broken && cluster.has_store() => {
                violations.extend(
                    tiering::check_bucket(&context.bootstrap).unwrap_or_else(|it| vec![it]),
                );
            }
            Ok(ends) if !is_broken => violations.extend(compare_replicas(&mut cluster, &ends)),
            Ok(_) => {}
            Err(message) => violations.push(message),
        }
        drop(cluster);
        let path = context.recorder.finish();
        if !is_broken {
            violations.extend(new_anomalies(check_file(path, Progress::Partial), &mut known));
        }
        if violations.is_empty() && !is_kept {
            let _ = fs::remove_dir_all(&context.folder);
        }
        violations
    }
}

/// The anomalies in a report that no earlier round has reported. Adds them to `known`.
fn new_anomalies(report: Result<CheckReport, String>, known: &mut BTreeSet<String>) -> Vec<String> {
    let found = match report {
        Ok(report) => report.anomalies.into_iter().map(|anomaly| anomaly.to_string()),
        Err(error) => return vec![format!("the history cannot be checked: {error}")],
    };
    let mut new: Vec<String> = found.filter(|message| known.insert(message.clone())).collect();
    if let Some(more @ 1..) = new.len().checked_sub(REPORTED_MAX) {
        new.truncate(REPORTED_MAX);
        new.push(format!("and {more} more anomalies"));
    }
    new
}

fn create_topic(cluster: &Cluster, topic: &str) -> Result<(), String> {
    retry(LIVENESS_LIMIT, || {
        let created = cluster.connect()?.create_replicated_topic(topic, PARTITIONS, 3, &CONFIGS);
        created.map_err(|error| error.to_string())
    })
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
fn compare_replicas(cluster: &mut Cluster, ends: &[(PartitionName, i64)]) -> Vec<String> {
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
        let mut violations = Vec::new();
        for (at, end) in ends {
            // With more than three brokers, three of them have a replica of each partition.
            let name = (ids[at.topic.as_str()].clone(), at.partition);
            let holders: Vec<_> =
                logs.iter().filter(|logs| logs.contains_key(&name)).cloned().collect();
            if holders.len() != 3 {
                violations.push(format!("{at} lies on {} brokers", holders.len()));
            }
            if let Err(difference) = compare(&holders, &name, *end, true) {
                violations.push(format!("{at}: {difference}"));
            }
        }
        Ok::<_, String>(violations)
    })();
    compared.unwrap_or_else(|error| vec![error])
}
