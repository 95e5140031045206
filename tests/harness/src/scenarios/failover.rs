//! The leader of a partition fails repeatedly while clients produce at a steady rate. Each client has
//! its own topic with one partition, and its own history. The scenario also measures how long no
//! record is acknowledged, and checks that all replicas have the same bytes.

use std::path::Path;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{LeaderFault, STUCK_LIMIT, TOPIC_CONFIGS, check, drain, finish_producers, print_times};
use crate::certificates::Certificates;
use crate::clients::{ClientContext, ClientKind, Clients, TestTopic};
use crate::clock::{monotonic_ns, now, sleep, wait_for};
use crate::cluster::Cluster;
use crate::process::DEFAULT_JOURNAL;
use crate::replicas::compare;

/// The number of brokers, and of replicas of each partition.
const BROKERS: usize = 3;
/// The least time for which a broker is paused if there are consumers. This is long enough for the
/// cluster to detect it, and short enough for clients to keep a silent connection.
const PAUSE_MIN: Duration = Duration::from_secs(3);

/// Fails the leader of one partition repeatedly, and measures how long the producer waits.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    #[arg(long, default_value_t = 30)]
    rounds: u32,
    #[arg(long, value_enum, default_value_t = LeaderFault::Kill)]
    fault: LeaderFault,
    #[arg(long, value_enum, default_value_t = ClientKind::Crate)]
    pub client: ClientKind,
    /// Records per second.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..))]
    rate: u64,
    /// Shuts the brokers down and compares their replicas after this many rounds, not only at the end.
    #[arg(long)]
    compare_every: Option<u32>,
    /// The time between two faults. librdkafka doubles its reconnect backoff, up to 10 s, if it
    /// reconnects again within that time.
    #[arg(long, default_value_t = 0)]
    settle_ms: u64,
    /// The limit for the median time without an acknowledgement.
    #[arg(long)]
    p50_ms: Option<u128>,
    /// The limit for the longest time without an acknowledgement.
    #[arg(long)]
    max_ms: Option<u128>,
}

/// Runs clients of all kinds at once while leaders fail. Each reads what another one writes.
#[derive(Clone, Debug, clap::Args)]
pub struct MixedOptions {
    #[arg(long, default_value_t = 6)]
    rounds: u32,
    /// Records per second of each producer.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..))]
    rate: u64,
    /// Those that are not available on this machine are listed and skipped.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "crate,crate-quic,librdkafka,java,franz-go"
    )]
    pub clients: Vec<ClientKind>,
    /// They take turns.
    #[arg(long, value_delimiter = ',', default_value = "kill,pause,terminate")]
    faults: Vec<LeaderFault>,
}

/// Runs the scenario with one producer. Returns whether it has passed.
///
/// # Panics
/// If the cluster or the client hangs, or ends by itself.
pub fn run(options: &Options, seed: u64, folder: &Path) -> bool {
    let mut run = Run::start(&[options.client], options.rate, seed, folder);
    run.wait_for_acks(&[0]);
    let (mut calms, mut returns) = (Vec::new(), Vec::new());
    for round in 1..=options.rounds {
        run.inject(options.fault, 0);
        let (healed, healed_ns) = (now(), monotonic_ns());
        run.wait_for_isr();
        returns.push(now() - healed);
        sleep(Duration::from_millis(options.settle_ms));
        calms.push(run.lanes[0].context.recorder.longest_silence(healed_ns));
        if options.compare_every.is_some_and(|every| round.is_multiple_of(every)) {
            let context = run.lanes[0].context.clone();
            run.has_passed &= compare_replicas(&mut run.cluster, &[context], false);
            run.cluster.restart_all();
            run.wait_for_isr();
        }
    }
    let (median, longest) = print_times("silence", &run.lanes[0].silences);
    print_times("silence while a broker comes back", &calms);
    print_times("another leader", &run.moves);
    print_times("all in sync again", &returns);
    let is_quick = options.p50_ms.is_none_or(|limit| median.as_millis() <= limit)
        && options.max_ms.is_none_or(|limit| longest.as_millis() <= limit);
    if !is_quick {
        println!("TOO LONG: p50 {median:?}, max {longest:?}");
    }
    run.finish() && is_quick
}

/// Runs the scenario with a producer and a consumer of each kind. Returns whether it has passed.
///
/// # Panics
/// If there is no client, or if the cluster or a client hangs or ends by itself.
pub fn run_mixed(options: &MixedOptions, seed: u64, folder: &Path) -> bool {
    assert!(!options.clients.is_empty(), "no client takes part");
    let mut run = Run::start(&options.clients, options.rate, seed, folder);
    run.pause_min = PAUSE_MIN;
    // The next kind of client reads each topic.
    for (lane, kind) in run.lanes.iter_mut().zip(options.clients.iter().cycle().skip(1)) {
        println!("{kind} reads {}", lane.topic());
        lane.consumer = Some(Clients::steady_member(*kind, &lane.group(), &lane.context));
    }
    run.wait_for_acks(&vec![0; run.lanes.len()]);
    for (round, fault) in (0..options.rounds as usize).zip(options.faults.iter().cycle()) {
        run.inject(*fault, round % run.lanes.len());
        run.wait_for_isr();
    }
    run.finish()
}

struct Run {
    /// Dropped before the cluster, so that the clients can end.
    lanes: Vec<Lane>,
    cluster: Cluster,
    random: StdRng,
    /// How many records of each producer must be acknowledged between two faults.
    recovered_records: usize,
    pause_min: Duration,
    /// For each fault of one broker, the time until the others reported a new leader.
    moves: Vec<Duration>,
    has_passed: bool,
}

/// A topic with its producer and its consumer.
struct Lane {
    kind: ClientKind,
    context: ClientContext,
    producer: Clients,
    consumer: Option<Clients>,
    /// For each fault, the longest time without an acknowledgement.
    silences: Vec<Duration>,
}

impl Lane {
    fn topic(&self) -> &str {
        &self.context.topic.name
    }

    fn group(&self) -> String {
        format!("readers-{}", self.topic())
    }
}

impl Run {
    /// Starts the brokers, and a producer of each kind.
    fn start(kinds: &[ClientKind], rate: u64, seed: u64, folder: &Path) -> Self {
        let with_quic = kinds.contains(&ClientKind::CrateQuic);
        let certificates = with_quic.then(|| Certificates::make(&folder.join("certificates")));
        let tls = certificates.as_ref().map(Certificates::settings).unwrap_or_default();
        let mut settings: Vec<_> = tls.iter().map(|(key, value)| (&**key, &**value)).collect();
        settings.extend(with_quic.then_some(("listeners.kafka.tls.plaintext", "true")));
        settings.push(DEFAULT_JOURNAL);
        let cluster = Cluster::start(folder, BROKERS, &settings);
        let lane = |kind: &ClientKind| {
            let topic = TestTopic::new(format!("of-{kind}"), 1);
            let mut admin = cluster.connect_except(None);
            let created = admin.create_replicated_topic(&topic.name, 1, 3, &TOPIC_CONFIGS);
            created.expect("the topic is created");
            cluster.wait_for_isr(&topic.name, 0, BROKERS);
            let about = format!("failover, seed {seed}");
            let mut context = ClientContext::new(cluster.bootstrap(), topic, folder, &about);
            context.ca = certificates.as_ref().map(Certificates::ca);
            let producer = Clients::steady_producer(*kind, rate, &context);
            Lane { kind: *kind, context, producer, consumer: None, silences: Vec::new() }
        };
        Self {
            lanes: kinds.iter().map(lane).collect(),
            cluster,
            random: StdRng::seed_from_u64(seed),
            recovered_records: (rate as usize * 3).div_ceil(10),
            pause_min: Duration::ZERO,
            moves: Vec::new(),
            has_passed: true,
        }
    }

    /// Injects a fault into the leader of a lane, waits until the records of all producers are
    /// acknowledged again, and repairs the fault.
    fn inject(&mut self, fault: LeaderFault, lane: usize) {
        sleep(Duration::from_millis(self.random.random_range(200..700)));
        let topic = self.lanes[lane].topic().to_owned();
        let victim = self.cluster.leader(&topic, 0);
        let (began, began_ns) = (now(), monotonic_ns());
        let before: Vec<_> = self.lanes.iter().map(|lane| lane.context.recorder.acked()).collect();
        fault.inject(&mut self.cluster, victim);
        if fault != LeaderFault::KillAll {
            self.cluster.wait_for_state(&topic, 0, Some(victim), "a new leader", |state| {
                state.leader >= 0 && state.leader != victim
            });
            self.moves.push(now() - began);
        }
        if fault == LeaderFault::Pause {
            sleep(self.pause_min.saturating_sub(now() - began));
        }
        // A paused process keeps its sockets open. Other clients than the crate wait for its response
        // for half a minute or more, and do not use other brokers meanwhile.
        let heals_first =
            fault == LeaderFault::Pause && self.lanes.iter().any(|lane| lane.kind.is_external());
        if heals_first {
            fault.heal(&mut self.cluster, victim);
        }
        self.wait_for_acks(&before);
        print!("{fault:?} broker {victim}, leader of {topic}; silence:");
        for lane in &mut self.lanes {
            let silence = lane.context.recorder.longest_silence(began_ns);
            print!(" {} {} ms", lane.kind, silence.as_millis());
            lane.silences.push(silence);
            let mut clients = [&mut lane.producer].into_iter().chain(&mut lane.consumer);
            clients.try_for_each(Clients::check).expect("the clients run");
        }
        println!();
        if !heals_first {
            fault.heal(&mut self.cluster, victim);
        }
    }

    /// Waits until each producer has enough acknowledgements more than `before`.
    fn wait_for_acks(&self, before: &[usize]) {
        for (lane, before) in self.lanes.iter().zip(before) {
            wait_for(&format!("acknowledgements of {}", lane.kind), STUCK_LIMIT, || {
                (lane.context.recorder.acked() >= before + self.recovered_records).then_some(())
            });
        }
    }

    fn wait_for_isr(&self) {
        for lane in &self.lanes {
            self.cluster.wait_for_isr(lane.topic(), 0, BROKERS);
        }
    }

    /// Ends all clients, then the brokers, and returns whether everything is correct.
    fn finish(mut self) -> bool {
        let mut contexts = Vec::new();
        for lane in self.lanes {
            println!("{}:", lane.topic());
            let group = lane.consumer.is_some().then(|| lane.group());
            finish_producers(lane.producer);
            drain(&lane.context, group.as_deref());
            lane.consumer.into_iter().for_each(Clients::finish);
            lane.context.recorder.finish();
            self.has_passed &= check(&lane.context).has_passed();
            self.cluster.wait_for_isr(&lane.context.topic.name, 0, BROKERS);
            contexts.push(lane.context);
        }
        compare_replicas(&mut self.cluster, &contexts, true) && self.has_passed
    }
}

/// Shuts down all brokers, and returns whether their replicas are the same. The replicas must reach
/// at least the last acknowledged offset. Unless `is_quiet`, they may differ above it.
fn compare_replicas(cluster: &mut Cluster, contexts: &[ClientContext], is_quiet: bool) -> bool {
    let mut connection = cluster.connect_except(None);
    let mut expected = Vec::new();
    for ClientContext { topic, recorder, .. } in contexts {
        let id = connection.topic_id(&topic.name).expect("the topic has an id");
        expected.push((&topic.name, (id, 0), recorder.acked_end()));
    }
    cluster.terminate_all();
    let logs = cluster.stored_logs();
    let mut are_same = true;
    for (topic, name, end) in expected {
        match compare(&logs, &name, end, is_quiet) {
            Ok(same) => println!("{topic}: the same {} bytes on all brokers", same.bytes),
            Err(difference) => {
                println!("DIFFERENCE: {topic}: {difference}");
                are_same = false;
            }
        }
    }
    are_same
}
