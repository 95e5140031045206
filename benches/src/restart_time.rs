//! Measures the restart of a broker that was killed under load.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::StdRng;
use varve_harness::batches::random_batch;
use varve_harness::clock::{now, sleep};
use varve_harness::connection::{Connection, PRODUCE_VERSION, only_partition, produce_request};
use varve_harness::process::{BrokerProcess, DEFAULT_JOURNAL};
use varve_harness::spawn;
use varve_protocol::messages::ProduceRequest;

use crate::Failure;

const TOPIC: &str = "restart";
const WRITERS: i32 = 4;
const RECORD_BYTES: usize = 1_024;
const BATCH_RECORDS: usize = 500;
const IN_FLIGHT: usize = 8;

/// Kills a broker with much data under load, and measures the time until it acknowledges a record.
#[derive(clap::Args)]
pub struct Options {
    #[arg(long, default_value_t = 2_000)]
    partitions: i32,
    /// What the broker stores before the kill.
    #[arg(long, default_value_t = 5_000_000_000)]
    bytes: i64,
    /// A longer time fails the run.
    #[arg(long, default_value_t = 2_000)]
    limit_ms: u64,
    /// The folder of the broker; by default a temporary one.
    #[arg(long)]
    folder: Option<PathBuf>,
}

pub fn run(options: &Options) -> Result<(), Failure> {
    let Options { partitions, bytes, limit_ms, .. } = *options;
    let temporary = tempfile::tempdir()?;
    let folder = options.folder.as_deref().unwrap_or(temporary.path());
    let mut broker = BrokerProcess::start(folder, &[DEFAULT_JOURNAL]);
    let begun = now();
    broker.connect().create_topic(TOPIC, partitions, &[]).expect("the topic is created");
    println!("{partitions} partitions created in {:.1?}", now() - begun);
    let begun = now();
    fill(broker.address(), partitions, bytes);
    let taken = now() - begun;
    println!("{:.2} GB stored in {taken:.1?}", bytes as f64 / 1e9);

    // The broker is killed under load, so that there is a tail of the log to recover.
    let is_over = Arc::new(AtomicBool::new(false));
    let load = start_load(broker.address(), partitions, is_over.clone());
    sleep(Duration::from_millis(500));
    broker.kill();
    is_over.store(true, Ordering::Release);
    load.join().expect("the load ends");
    let begun = now();
    broker.restart();
    let serving = broker.started_in();
    let mut connection = broker.connect();
    let batch = make_batch(1);
    loop {
        let response = connection.produce(TOPIC, partitions - 1, batch.clone());
        if response.is_ok_and(|response| response.error_code == 0) {
            break;
        }
        assert!(now() - begun < Duration::from_secs(120), "no record is acknowledged");
    }
    let acknowledged = now() - begun;
    println!("serving after {serving:.2?}, first record acknowledged after {acknowledged:.2?}");
    println!("{}", broker.log_tail());
    println!("memory: {:?}", broker.figures());
    if acknowledged > Duration::from_millis(limit_ms) {
        return Err(format!("that is over the limit of {limit_ms} ms").into());
    }
    Ok(())
}

fn make_batch(records: usize) -> Bytes {
    random_batch(&mut StdRng::seed_from_u64(1), records, RECORD_BYTES)
}

/// Spreads `bytes` over the partitions, from a few connections with several requests in flight.
fn fill(address: SocketAddr, partitions: i32, bytes: i64) {
    let batch = make_batch(BATCH_RECORDS);
    let left = Arc::new(AtomicI64::new(bytes));
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let (left, batch) = (left.clone(), batch.clone());
            spawn::thread(format!("writer {writer}"), move || {
                let mut connection = Connection::open(address).expect("a connection");
                let mut flight = std::collections::VecDeque::new();
                let mut partition = writer;
                loop {
                    let is_done = left.fetch_sub(batch.len() as i64, Ordering::AcqRel) <= 0;
                    if !is_done {
                        let request = produce_request(TOPIC, partition, batch.clone());
                        flight.push_back(
                            connection.send(PRODUCE_VERSION, &request).expect("it is sent"),
                        );
                        partition = (partition + WRITERS) % partitions;
                    }
                    if flight.len() == IN_FLIGHT || is_done {
                        let Some(id) = flight.pop_front() else { return };
                        let response = connection
                            .receive::<ProduceRequest>(PRODUCE_VERSION, id)
                            .and_then(only_partition)
                            .expect("the broker responds");
                        assert_eq!(response.error_code, 0, "partition {}", response.index);
                    }
                }
            })
        })
        .collect();
    for writer in writers {
        writer.join().expect("the writer ends");
    }
}

/// Sends small batches to all partitions until the broker is gone.
fn start_load(
    address: SocketAddr,
    partitions: i32,
    is_over: Arc<AtomicBool>,
) -> std::thread::JoinHandle<()> {
    spawn::thread("load", move || {
        let batch = make_batch(2);
        let Ok(mut connection) = Connection::open(address) else { return };
        let mut partition = 0;
        while !is_over.load(Ordering::Acquire) {
            if connection.produce(TOPIC, partition, batch.clone()).is_err() {
                return;
            }
            partition = (partition + 1) % partitions;
        }
    })
}
