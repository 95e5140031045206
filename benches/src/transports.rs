//! Measures the client crate against one broker over TCP, TLS and QUIC. It first uses the normal
//! loopback, and then a link with packets of 1,500 bytes and a packet loss of 0, 0.1 and 1 % in each
//! direction. That link is the loopback of a separate network namespace, whose packet filter drops
//! packets at random. TCP therefore loses segments in the same way as QUIC loses datagrams.
//! The link has no delay: the cost of a loss is the time until it is detected.
//!
//! Prints one row for each transport: the throughput of producing and consuming, the processor time
//! of broker and client per gigabyte, and the time until single records are acknowledged. The
//! folder should be in memory, so that the disk does not affect the result.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use varve_client::{Client, NewTopic, OffsetReset, ProducerRecord, Topic};
use varve_harness::certificates::Certificates;
use varve_harness::clock::now;
use varve_harness::process::{DEFAULT_JOURNAL, Figures, binary};

use crate::{Failure, lossy_link};

const PARTITIONS: i32 = 8;
const RECORD_BYTES: usize = 1_024;
const SINGLE_RECORDS_MAX: usize = 2_000;
/// The maximum number of bytes to produce. They are stored in memory.
const BYTES_MAX: usize = 1 << 30;
const SCHEMES: [&str; 3] = ["tcp", "tls", "quic"];
/// Packet loss rates, in packets per million.
const LOSSES_PPM: [u32; 3] = [0, 1_000, 10_000];

/// Measures TCP, TLS and QUIC, also with lost packets. Needs root, `unshare`, `ip` and `nft`.
#[derive(clap::Args)]
pub struct Options {
    /// The duration of each measurement.
    #[arg(long, default_value_t = 4)]
    seconds: u64,
    /// The folder for the data of the broker. It should be in memory.
    #[arg(long, default_value = "/dev/shm")]
    folder: PathBuf,
    /// Set in the process that runs in the network namespace.
    #[arg(long, hide = true)]
    loss_ppm: Option<u32>,
}

pub fn run(options: &Options) -> Result<(), Failure> {
    if let Some(loss_ppm) = options.loss_ppm {
        lossy_link::make(loss_ppm)?;
        let loss = format!("{} % lost", f64::from(loss_ppm) / 10_000.0);
        for scheme in SCHEMES {
            measure(scheme, &loss, options);
        }
        return Ok(());
    }
    println!(
        "| transport | produce MB/s | consume MB/s | broker CPU s/GB | client CPU s/GB | p50 ms | p99 ms |"
    );
    println!("|---|---|---|---|---|---|---|");
    for scheme in SCHEMES {
        measure(scheme, "loopback", options);
    }
    for loss_ppm in LOSSES_PPM {
        in_namespace(options, loss_ppm)
            .map_err(|error| format!("failed to measure a link with lost packets: {error}"))?;
    }
    Ok(())
}

/// Runs the measurement in a separate network namespace.
fn in_namespace(options: &Options, loss_ppm: u32) -> std::io::Result<()> {
    let status = Command::new("unshare")
        .arg("--net")
        .arg(std::env::current_exe()?)
        .args(["transports", "--loss-ppm", &loss_ppm.to_string()])
        .args(["--seconds", &options.seconds.to_string()])
        .arg("--folder")
        .arg(&options.folder)
        // The binary is passed on, because nothing can be built without a network.
        .env("VARVE_BIN", binary())
        .status()?;
    if status.success() { Ok(()) } else { Err(std::io::Error::other(status.to_string())) }
}

fn measure(scheme: &str, link: &str, options: &Options) {
    let folder = tempfile::Builder::new().prefix("varve-rates-").tempdir_in(&options.folder);
    let folder = folder.expect("a folder");
    let row = row(scheme, Duration::from_secs(options.seconds), folder.path());
    println!("| {scheme}, {link} | {row} |");
}

fn row(scheme: &str, limit: Duration, folder: &Path) -> String {
    let certificates = Certificates::make(&folder.join("certs"));
    let settings = [("listeners.kafka.tls.plaintext", "true"), DEFAULT_JOURNAL];
    let broker = certificates.start_broker(folder, &settings);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime");
    runtime.block_on(async {
        let url = format!("{scheme}://{}", broker.address());
        let client = Client::builder(&url).ca_file(certificates.ca()).build().await;
        let client = client.expect("the broker is there");
        let topics = [NewTopic::new("rates").partitions(PARTITIONS), NewTopic::new("single")];
        client.admin().create_topics(&topics, false).await.expect("topics are created");
        let latencies = single(&client, limit).await;
        let before = (broker.figures(), Figures::of(std::process::id()));
        let (produced, producing) = produce(&client, limit).await;
        let consuming = consume(&client, produced).await;
        let after = (broker.figures(), Figures::of(std::process::id()));
        let bytes = (produced * RECORD_BYTES) as f64;
        let rate = |time: Duration| bytes / 1e6 / time.as_secs_f64();
        // Each byte was produced and consumed, so it counts twice.
        let cpu = |before: &Figures, after: &Figures| {
            (after.cpu - before.cpu).as_secs_f64() / (2.0 * bytes / 1e9)
        };
        let at = |share: f64| {
            let index = (latencies.len() as f64 * share) as usize;
            latencies[index.min(latencies.len() - 1)].as_secs_f64() * 1e3
        };
        format!(
            "{:.0} | {:.0} | {:.2} | {:.2} | {:.2} | {:.2}",
            rate(producing),
            rate(consuming),
            cpu(&before.0, &after.0),
            cpu(&before.1, &after.1),
            at(0.5),
            at(0.99),
        )
    })
}

/// Measures how long single records take, one after the other. Returns the sorted times.
async fn single(client: &Client, limit: Duration) -> Vec<Duration> {
    let producer = client.producer().linger(Duration::ZERO).build().await.expect("a producer");
    let until = now() + limit;
    let mut latencies = Vec::new();
    while latencies.len() < SINGLE_RECORDS_MAX && now() < until {
        let began = now();
        let record = ProducerRecord::new("single", vec![7; 100]);
        producer.send(record).await.expect("it is acknowledged");
        latencies.push(now() - began);
    }
    producer.close().await.expect("everything was acknowledged");
    latencies.sort_unstable();
    latencies
}

/// Produces for this long. Returns the number of records, and the time until all of them were
/// acknowledged.
async fn produce(client: &Client, limit: Duration) -> (usize, Duration) {
    let producer = client
        .producer()
        .linger(Duration::from_millis(5))
        .batch_size(256 << 10)
        .build()
        .await
        .expect("a producer");
    let topic = Topic::from("rates");
    let value = bytes::Bytes::from(vec![7; RECORD_BYTES]);
    let began = now();
    let mut count = 0;
    while now() - began < limit && count * RECORD_BYTES < BYTES_MAX {
        for _ in 0..100 {
            let partition = i32::try_from(count).unwrap_or(0) % PARTITIONS;
            let record = ProducerRecord::new(topic.clone(), value.clone()).partition(partition);
            drop(producer.enqueue(record).await.expect("there is room in time"));
            count += 1;
        }
    }
    producer.flush().await.expect("everything is acknowledged");
    let took = now() - began;
    producer.close().await.expect("everything was acknowledged");
    (count, took)
}

async fn consume(client: &Client, count: usize) -> Duration {
    let began = now();
    let mut consumer = client
        .consumer("")
        .assign((0..PARTITIONS).map(|partition| ("rates", partition)))
        .auto_offset_reset(OffsetReset::Earliest)
        .build()
        .await
        .expect("a consumer");
    let mut seen = 0;
    while seen < count {
        let batch = consumer.recv_batch(1_000, Duration::from_secs(10)).await.expect("records");
        let batch = batch.expect("it is not stopped");
        assert!(!batch.is_empty(), "{seen} of {count} records came");
        seen += batch.len();
    }
    let took = now() - began;
    consumer.close().await.expect("there is nothing to commit");
    took
}
