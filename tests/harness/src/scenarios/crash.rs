//! Clients produce and consume while the only broker is killed with SIGKILL at random times.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use varve_client::Compression;

use super::{STUCK_LIMIT, check, drain, finish_producers, print_times};
use crate::checker::{CheckReport, Event, Line};
use crate::clients::{ClientContext, Clients, MemberStyle, ProducerStyle, TestTopic};
use crate::clock::{retry, sleep};
use crate::connection::Connection;
use crate::process::BrokerProcess;

const PARTITIONS: i32 = 4;
/// The segments have the minimum size that Kafka allows, so that they roll.
const CONFIGS: [(&str, &str); 2] = [("segment.bytes", "1048576"), ("retention.ms", "-1")];
/// Records per second of each producer of the client crate.
const CRATE_RATE: u64 = 5_000;

/// Kills one broker repeatedly under load.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// How often the broker is killed.
    #[arg(long, default_value_t = 200)]
    pub rounds: u32,
    #[arg(long, value_enum, default_value_t = Workload::Wire)]
    pub clients: Workload,
    /// Uses an existing broker, which is not killed. This shows errors of the clients themselves.
    #[arg(long, value_name = "IP:PORT")]
    pub against: Option<SocketAddr>,
}

/// The three producers and the consumer of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Workload {
    /// The clients of the harness, which use the wire protocol directly.
    Wire,
    /// Varve's client crate.
    Crate,
}

/// Runs the scenario. `seed` decides the times of the kills.
///
/// # Panics
/// If the broker or a client ends by itself, hangs, or does not start.
pub fn run(options: &Options, seed: u64, folder: &Path) -> CheckReport {
    let mut broker = options.against.is_none().then(|| BrokerProcess::start(folder, &[]));
    let address = broker.as_ref().map(BrokerProcess::address).or(options.against);
    let address = address.expect("there is a broker");
    // An existing broker may have the topic and the group of an earlier run.
    let name = format!("crash-rounds-{seed}-{}", std::process::id());
    Connection::open(address)
        .and_then(|mut admin| admin.create_topic(&name, PARTITIONS, &CONFIGS))
        .expect("the topic is created");
    let topic = TestTopic::new(&name, PARTITIONS);
    let context = ClientContext::new(address.to_string(), topic, folder, &name);
    let mut random = StdRng::seed_from_u64(seed);
    let (mut producers, mut consumer) = start_clients(options.clients, &context, &mut random);
    let mut starts = Vec::new();
    for round in 1..=options.rounds {
        sleep(Duration::from_millis(random.random_range(5..400)));
        if let Some(broker) = &mut broker {
            kill_and_restart(broker, &mut random);
            starts.push(broker.started_in());
        }
        producers.check().and_then(|()| consumer.check()).expect("the clients run");
        if round % 20 == 0 {
            println!("{round} kills, {} records acknowledged", context.recorder.acked());
        }
    }
    print_times("from start to serving", &starts);
    finish_producers(producers);
    drain(&context, Some(&name));
    // On a slow machine, the kills can leave the consumer no time for a commit.
    let is_commit = |line: &Line| matches!(line.event, Event::CommitAcked { .. });
    let commit = || context.recorder.with_lines(|lines| lines.iter().position(is_commit));
    retry(STUCK_LIMIT, || commit().ok_or_else(String::new)).expect("the consumer commits");
    consumer.finish();
    let mut report = check(&context);
    if let Some(broker) = broker.as_mut().filter(|_| report.has_passed()) {
        println!("a clean shutdown must not lose anything either");
        broker.assert_running();
        let status = broker.terminate();
        assert!(status.success(), "the broker ended with {status} after SIGTERM");
        broker.restart();
        drain(&context, None);
        report = check(&context);
    }
    context.recorder.finish();
    report
}

/// Starts the producers, and a consumer whose group has the name of the topic.
fn start_clients(
    workload: Workload,
    context: &ClientContext,
    random: &mut StdRng,
) -> (Clients, Clients) {
    let (mut producers, mut consumer) = (Clients::new(context), Clients::new(context));
    match workload {
        Workload::Wire => {
            (0..3).for_each(|_| producers.add_wire_producer(random.random()));
            consumer.add_wire_consumer(&context.topic.name, random.random());
        }
        Workload::Crate => {
            for codec in [Compression::None, Compression::Lz4, Compression::Zstd] {
                producers.add_producer(ProducerStyle::Bulk(codec), CRATE_RATE);
            }
            consumer.add_member(MemberStyle::Restarting, &context.topic.name);
        }
    }
    (producers, consumer)
}

/// Kills the broker and starts it again. Sometimes it is killed again during recovery.
fn kill_and_restart(broker: &mut BrokerProcess, random: &mut StdRng) {
    broker.kill();
    while random.random_bool(0.15) {
        broker.restart_and_kill(Duration::from_millis(random.random_range(0..60)));
    }
    broker.restart();
}
