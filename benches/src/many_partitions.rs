//! Measures many partitions on three brokers: how long it takes to create them, to fail over when a
//! leader is killed under load, and to restart it. Also measures their memory, and the processor
//! time of idle partitions.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use varve_client::{Client, ProducerRecord};
use varve_protocol::messages::metadata::MetadataResponsePartition;

use varve_harness::clock::{now, sleep, wait_for};
use varve_harness::cluster::Cluster;
use varve_harness::process::DEFAULT_JOURNAL;
use varve_harness::runtime::block_on;
use varve_harness::spawn;

use crate::Failure;

const TOPIC: &str = "many";
/// The longest wait for one step.
const STEP_LIMIT: Duration = Duration::from_secs(120);
/// Records per second. They go to all partitions in turn.
const RATE: u64 = 2_000;
const VALUE: Bytes = Bytes::from_static(&[b'x'; 1024]);
/// The files of new partitions are synced by the first checkpoint, 10 seconds after the start of a
/// broker. It is complete after this time.
const FIRST_CHECKPOINT: Duration = Duration::from_secs(25);
/// The load before the kill. It is a little shorter than the interval between two checkpoints, so
/// the broker has many logs to recover.
const LOAD_TIME: Duration = Duration::from_secs(8);

/// The limits for 10,000 partitions.
const CREATED_MAX: Duration = Duration::from_secs(20);
const MOVED_MAX: Duration = Duration::from_secs(2);
const SERVED_MAX: Duration = Duration::from_secs(3);
/// A fraction of one core, for each broker.
const IDLE_MAX: f64 = 0.02;

/// Measures three brokers with many partitions of three replicas. A count of 0 skips a part.
#[derive(clap::Args)]
pub struct Options {
    /// The partitions for creation, failover, restart and memory.
    #[arg(long, default_value_t = 10_000)]
    partitions: i32,
    /// The partitions for the processor time while idle.
    #[arg(long, default_value_t = 10_000)]
    idle_partitions: i32,
    /// The length of the idle period.
    #[arg(long, default_value_t = 30)]
    idle_seconds: u64,
    /// The folder of the brokers; by default a temporary one.
    #[arg(long)]
    folder: Option<PathBuf>,
}

pub fn run(options: &Options) -> Result<(), Failure> {
    let Options { partitions, idle_partitions, idle_seconds, .. } = *options;
    let temporary = tempfile::tempdir()?;
    let folder = options.folder.as_deref().unwrap_or(temporary.path());
    let mut has_passed = true;
    if idle_partitions > 0 {
        let time = Duration::from_secs(idle_seconds);
        let shares = idle_cost(&folder.join("idle"), idle_partitions, time);
        let each: Vec<_> = shares.iter().map(|share| format!("{:.2} %", share * 100.0)).collect();
        let (total, each) = (shares.iter().sum::<f64>() * 100.0, each.join(", "));
        println!("{idle_partitions} idle partitions: {total:.2} % of one core ({each})");
        has_passed &= shares.iter().all(|share| *share <= IDLE_MAX);
    }
    if partitions > 0 {
        println!("{partitions} partitions");
        has_passed &= measure_failover(&folder.join("many"), partitions);
    }
    if !has_passed {
        return Err("BEYOND THE LIMITS".into());
    }
    println!("within the limits");
    Ok(())
}

/// Creates partitions with three replicas. While a producer writes to all of them, kills a broker and
/// restarts it. Returns whether all times are within their limits.
///
/// # Panics
/// If a step takes longer than two minutes, or if a record is not acknowledged.
fn measure_failover(folder: &Path, partitions: i32) -> bool {
    let mut cluster = Cluster::start(folder, 3, &[DEFAULT_JOURNAL]);
    let created_in = create_topic(&cluster, TOPIC, partitions);
    println!("created in {created_in:?}");
    sleep(FIRST_CHECKPOINT);
    let is_over = Arc::new(AtomicBool::new(false));
    let producer = spawn::thread("producer", {
        let (bootstrap, is_over) = (cluster.bootstrap(), Arc::clone(&is_over));
        move || block_on(produce(&bootstrap, partitions, &is_over))
    });
    sleep(LOAD_TIME);
    let victim = 1;
    let before = partitions_of(&cluster, TOPIC, None);
    let led = before.iter().filter(|it| it.leader_id == victim).count();
    let began = now();
    cluster.broker(victim).kill();
    wait_for_all(&cluster, TOPIC, Some(victim), |it| it.leader_id > 0 && it.leader_id != victim);
    let moved_in = now() - began;
    println!("{led} leaders moved in {moved_in:?}");
    let began = now();
    cluster.broker(victim).restart();
    let served_in = cluster.broker(victim).started_in();
    println!("served again in {served_in:?}");
    wait_for_all(&cluster, TOPIC, None, |it| it.isr_nodes.len() == 3);
    println!("all in sync again in {:?}", now() - began);
    is_over.store(true, Ordering::Release);
    println!("{} records acknowledged", producer.join().expect("all records are acknowledged"));
    for (id, broker) in (1..).zip(cluster.brokers()) {
        let found = broker.figures();
        let (resident, anonymous) = (found.resident_bytes >> 20, found.anonymous_bytes >> 20);
        println!("broker {id}: {resident} MiB resident, {anonymous} MiB of no file");
    }
    created_in <= CREATED_MAX && moved_in <= MOVED_MAX && served_in <= SERVED_MAX
}

/// Writes to all partitions in turn until `is_over`. Returns the number of records.
async fn produce(bootstrap: &str, partitions: i32, is_over: &AtomicBool) -> u64 {
    let client = Client::connect(bootstrap).await.expect("the cluster is running");
    let producer = client.producer().build().await.expect("the cluster is running");
    let (began, mut count) = (now(), 0);
    for partition in (0..partitions).cycle().take_while(|_| !is_over.load(Ordering::Acquire)) {
        let due = began + Duration::from_micros(count * 1_000_000 / RATE);
        tokio::time::sleep_until(due.into()).await;
        let record = ProducerRecord::new(TOPIC, VALUE).partition(partition);
        drop(producer.enqueue(record).await.expect("the buffer has room again in time"));
        count += 1;
    }
    producer.flush().await.expect("the last records are acknowledged");
    assert_eq!(producer.stats().records_acknowledged, count, "some records were not acknowledged");
    count
}

/// Measures the share of one core that each broker uses during `time`, while partitions with three
/// replicas are idle.
///
/// # Panics
/// If the partitions cannot be created.
fn idle_cost(folder: &Path, partitions: i32, time: Duration) -> Vec<f64> {
    let cluster = Cluster::start(folder, 3, &[DEFAULT_JOURNAL]);
    create_topic(&cluster, TOPIC, partitions);
    sleep(FIRST_CHECKPOINT);
    let cpu = || cluster.brokers().iter().map(|broker| broker.figures().cpu);
    let (before, began): (Vec<_>, _) = (cpu().collect(), now());
    sleep(time);
    let took = (now() - began).as_secs_f64();
    cpu().zip(before).map(|(after, before)| (after - before).as_secs_f64() / took).collect()
}

/// Creates a topic with three replicas, and waits until all of them are in sync. Returns how long
/// that took.
///
/// # Panics
/// If the topic cannot be created, or takes longer than two minutes.
pub(crate) fn create_topic(cluster: &Cluster, topic: &str, partitions: i32) -> Duration {
    let began = now();
    let created = cluster.connect_except(None).create_replicated_topic(topic, partitions, 3, &[]);
    created.expect("the topic is created");
    wait_for_replicas(cluster, topic);
    now() - began
}

/// Waits until each partition of a topic has a leader and three in-sync replicas.
///
/// # Panics
/// If that takes longer than two minutes.
#[track_caller]
pub(crate) fn wait_for_replicas(cluster: &Cluster, topic: &str) {
    wait_for_all(cluster, topic, None, |it| it.leader_id > 0 && it.isr_nodes.len() == 3);
}

/// The partitions of a topic, each with the address of its leader. All of them must have a leader.
pub(crate) fn leaders(cluster: &Cluster, topic: &str) -> Vec<(i32, SocketAddr)> {
    let address = |leader| cluster.process(leader).address();
    let partitions = partitions_of(cluster, topic, None).into_iter();
    partitions.map(|found| (found.partition_index, address(found.leader_id))).collect()
}

/// Waits until all partitions satisfy `condition`. The responses are long, so it pauses between
/// requests to keep them from affecting the measurement.
#[track_caller]
fn wait_for_all(
    cluster: &Cluster,
    topic: &str,
    excluded: Option<i32>,
    condition: impl Fn(&MetadataResponsePartition) -> bool,
) {
    wait_for("all partitions", STEP_LIMIT, || {
        let found = partitions_of(cluster, topic, excluded);
        let is_done = !found.is_empty() && found.iter().all(&condition);
        if !is_done {
            sleep(Duration::from_millis(50));
        }
        is_done.then_some(())
    });
}

/// The partitions of a topic as a broker other than `excluded` reports them. Returns none if the
/// broker does not respond.
fn partitions_of(
    cluster: &Cluster,
    topic: &str,
    excluded: Option<i32>,
) -> Vec<MetadataResponsePartition> {
    let found = cluster.connect_except(excluded).topic_metadata(topic);
    found.map(|topic| topic.partitions).unwrap_or_default()
}
