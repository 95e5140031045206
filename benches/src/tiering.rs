//! What tiering costs, with MinIO behind a proxy that adds 30 ms to each request.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use tokio::task::JoinSet;
use varve_client::{
    Client, CommitPolicy, ConfigChange, ConfigResource, NewTopic, OffsetReset, ProducerRecord,
    TopicPartition,
};
use varve_harness::clock::{now, sleep, wait_for};
use varve_harness::cluster::Cluster;
use varve_harness::minio::{self, Minio};
use varve_harness::ports::free_addresses;
use varve_harness::process::DEFAULT_JOURNAL;
use varve_harness::runtime::block_on;
use varve_harness::spawn;
use varve_tier::{Bucket, TierLimits};

use crate::Failure;

const DELAY: Duration = Duration::from_millis(30);
const STEP_LIMIT: Duration = Duration::from_secs(600);
const MIB: u64 = 1 << 20;
const RECORD_BYTES: usize = 10_000;
const LARGE: &str = "large";
/// What the consumer and the plain requests read in each round.
const READ_BYTES: u64 = 1 << 30;
const WIDE_PARTITIONS: i32 = 1_000;
const WIDE_RECORDS: u64 = 300;
const PUTS: &str = "varve_remote_requests_total{operation=\"put\"}";

/// Measures three brokers with tiered topics. Needs `minio`, and 10 GB of memory for its objects.
#[derive(clap::Args)]
pub struct Options {
    /// How often each comparison is repeated.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// The rate of the producer whose latency is measured, in MB/s.
    #[arg(long, default_value_t = 10)]
    rate: u64,
    /// The size of the large partition, in MB.
    #[arg(long, default_value_t = 5_000)]
    large: u64,
    /// Only this measurement.
    #[arg(long, value_parser = ["producers", "large", "wide"])]
    only: Option<String>,
    /// Uses this bucket as it is, with the credentials in the environment. It must be empty.
    #[arg(long)]
    url: Option<String>,
}

/// The name, the value, and whether it is within its limit.
type Figure = (&'static str, f64, bool);

/// # Errors
/// A figure is beyond its limit.
pub fn run(options: &Options) -> Result<(), Failure> {
    let Some(url) = &options.url else { return run_with_minio() };
    let cluster = Cluster::temporary(3, &[DEFAULT_JOURNAL, ("storage.maintenance_ms", "2000")]);
    let is_wanted = |name| options.only.as_ref().is_none_or(|it| it == name);
    let figures = block_on(async {
        let client = Client::builder(&cluster.bootstrap()).api_timeout(STEP_LIMIT).build().await?;
        configure(
            &client,
            &[("remote.storage.url", url), ("remote.backup.interval.ms", "3600000")],
        )
        .await?;
        let mut figures = Vec::new();
        if is_wanted("producers") {
            figures.extend(producers(&cluster, &client, options).await?);
        }
        if is_wanted("large") {
            figures.extend(
                large_partition(&cluster, &client, options, varve_tier::open_bucket(url)?).await?,
            );
        }
        if is_wanted("wide") {
            figures.extend(many_partitions(&cluster, &client).await?);
        }
        Ok::<_, Failure>(figures)
    })?;
    for (name, value, is_within) in &figures {
        println!("{name}: {value:.2}{}", if *is_within { "" } else { "  BEYOND THE LIMIT" });
    }
    figures.iter().all(|it| it.2).then_some(()).ok_or("beyond a limit".into())
}

/// Runs this program again, because the brokers and the plain requests take the endpoint from the environment.
fn run_with_minio() -> Result<(), Failure> {
    // A real store does not share the disk of the brokers.
    let (folder, server) = (tempfile::tempdir_in("/dev/shm")?, free_addresses(1)[0]);
    let (_minio, proxy) = (Minio::start(folder.path(), server), TcpListener::bind("127.0.0.1:0")?);
    let mut command = Command::new(std::env::current_exe()?);
    command
        .args(std::env::args().skip(1))
        .args(["--url", minio::URL])
        .envs(minio::environment(proxy.local_addr()?));
    spawn::thread("proxy", move || {
        proxy.incoming().flatten().for_each(|client| drop(relay(client, server)))
    });
    command.status()?.success().then_some(()).ok_or("the measurement has failed".into())
}

/// Delays the first bytes of each request. HTTP/1.1 clients send the next one only after the response.
fn relay(mut client: TcpStream, server: SocketAddr) -> io::Result<()> {
    let (mut server, is_idle) = (TcpStream::connect(server)?, Arc::new(AtomicBool::new(true)));
    [&client, &server].iter().try_for_each(|it| it.set_nodelay(true))?;
    let (mut from, mut to, has_responded) =
        (server.try_clone()?, client.try_clone()?, Arc::clone(&is_idle));
    let copy = |from: &mut TcpStream, to: &mut TcpStream, on_bytes: &dyn Fn()| {
        let mut buffer = vec![0; 256 << 10];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            on_bytes();
            if to.write_all(&buffer[..count]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    };
    spawn::thread("responses", move || {
        copy(&mut from, &mut to, &|| has_responded.store(true, Ordering::SeqCst))
    });
    spawn::thread("requests", move || {
        copy(&mut client, &mut server, &|| {
            sleep(if is_idle.swap(false, Ordering::SeqCst) { DELAY } else { Duration::ZERO })
        });
    });
    Ok(())
}

async fn configure(client: &Client, settings: &[(&str, &str)]) -> Result<(), Failure> {
    let changes: Vec<_> =
        settings.iter().map(|(key, value)| ConfigChange::set(*key, *value)).collect();
    Ok(client.admin().alter_config(&ConfigResource::Cluster, &changes, false).await?)
}

fn tiered(name: &str, partitions: i32) -> NewTopic {
    NewTopic::new(name).partitions(partitions).config("remote.storage.enable", "true")
}

fn value() -> Bytes {
    let mut value = vec![0; RECORD_BYTES];
    rand::rng().fill(&mut value[..]);
    value.into()
}

fn sum_of(cluster: &Cluster, series: &str) -> u64 {
    cluster.brokers().iter().map(|it| it.metric(series)).sum()
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Each round writes four segments to one partition with three replicas, and waits for their upload.
async fn producers(
    cluster: &Cluster,
    client: &Client,
    options: &Options,
) -> Result<[Figure; 2], Failure> {
    let (admin, producer, value) = (client.admin(), client.producer().build().await?, value());
    admin.create_topic(tiered("tiered", 1)).await?;
    admin.create_topic(NewTopic::new("plain").partitions(1)).await?;
    let processor =
        || cluster.brokers().iter().map(|it| it.figures().cpu.as_secs_f64()).sum::<f64>();
    let measure = async |topic: &'static str| {
        let (before, mut sends) = (processor(), JoinSet::new());
        let mut ticks =
            tokio::time::interval(Duration::from_micros(RECORD_BYTES as u64 / options.rate));
        for _ in 0..4 * TierLimits::default().segment_bytes_max / RECORD_BYTES {
            ticks.tick().await;
            let (began, delivery) =
                (now(), producer.enqueue(ProducerRecord::new(topic, value.clone())).await?);
            sends.spawn(async move { delivery.await.map(|_| began.elapsed().as_secs_f64()) });
        }
        let mut latencies = sends.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
        admin.back_up(STEP_LIMIT).await?;
        latencies.sort_by(f64::total_cmp);
        Ok::<_, Failure>([latencies[latencies.len() * 99 / 100] * 1e3, processor() - before])
    };
    let (mut latencies, mut times) = (Vec::new(), Vec::new());
    for _ in 0..options.rounds {
        let (without, with) = (measure("plain").await?, measure("tiered").await?);
        println!(
            "p99 in ms, and processor seconds: {without:.2?} without tiering, {with:.2?} with it"
        );
        latencies.push(with[0] / without[0]);
        times.push(with[1] / without[1]);
    }
    let (latency, time) = (median(latencies), median(times));
    Ok([
        ("p99 of a producer with tiering, by that without (at most 1.2)", latency, latency <= 1.2),
        ("processor time of the brokers, by that without (at most 1.3)", time, time <= 1.3),
    ])
}

async fn fill(
    client: &Client,
    topic: &'static str,
    partitions: i32,
    records: u64,
) -> Result<(), Failure> {
    let (producer, value) = (client.producer().build().await?, value());
    for partition in 0..partitions {
        for _ in 0..records {
            drop(
                producer
                    .enqueue(ProducerRecord::new(topic, value.clone()).partition(partition))
                    .await?,
            );
        }
    }
    producer.flush().await?;
    Ok(client.admin().back_up(STEP_LIMIT).await.map(drop)?)
}

/// Reads from the start, and calls `on_record` with each partition. Returns the time from the first record on.
async fn consume(
    client: &Client,
    topic: &str,
    records: u64,
    mut on_record: impl FnMut(i32),
) -> Result<Duration, Failure> {
    let consumer = client.consumer(format!("{topic}-{}", rand::random::<u32>())).subscribe([topic]);
    let mut consumer = consumer
        .auto_offset_reset(OffsetReset::Earliest)
        .commit(CommitPolicy::Manual)
        .build()
        .await?;
    let mut began = None;
    for _ in 0..records {
        on_record(
            tokio::time::timeout(STEP_LIMIT, consumer.recv())
                .await??
                .ok_or("the consumer has ended")?
                .partition,
        );
        began.get_or_insert_with(now);
    }
    Ok(began.map(|it| it.elapsed()).unwrap_or_default())
}

async fn large_partition(
    cluster: &Cluster,
    client: &Client,
    options: &Options,
    bucket: Arc<dyn Bucket>,
) -> Result<[Figure; 4], Failure> {
    let (admin, records) = (client.admin(), options.large * 1_000_000 / RECORD_BYTES as u64);
    let topic = tiered(LARGE, 1)
        .replication_factor(1)
        .config("local.retention.bytes", "1")
        .config("segment.bytes", "134217728");
    let (id, before) = (admin.create_topic(topic).await?.topic_id, sum_of(cluster, PUTS));
    fill(client, LARGE, 1, records).await?;
    let puts =
        (sum_of(cluster, PUTS) - before) as f64 / (options.large as f64 * 1e6 / f64::from(1 << 30));
    configure(client, &[("remote.upload.interval.ms", "1000")]).await?;
    let before = sum_of(cluster, PUTS);
    tokio::time::sleep(Duration::from_secs(10)).await;
    let idle_puts = (sum_of(cluster, PUTS) - before) as f64;
    configure(client, &[("remote.upload.interval.ms", "900000")]).await?;

    let (mut ratios, directory) = (Vec::new(), format!("p/{:032x}-0", id.0));
    for _ in 0..options.rounds {
        let before = sum_of(cluster, "varve_remote_downloaded_bytes_total");
        let time = consume(client, LARGE, READ_BYTES / RECORD_BYTES as u64, drop).await?;
        assert!(
            sum_of(cluster, "varve_remote_downloaded_bytes_total") - before >= READ_BYTES * 9 / 10,
            "the records were local"
        );
        let plain = get_all(&bucket, &directory, 32, MIB)
            .await?
            .min(get_all(&bucket, &directory, 8, 8 * MIB).await?);
        println!("1 GiB from the bucket: a consumer {time:.2?}, plain requests {plain:.2?}");
        ratios.push(plain.as_secs_f64() / time.as_secs_f64());
    }

    let (leader, began) = (cluster.leader(LARGE, 0), now());
    admin
        .alter_reassignments(&[(TopicPartition::new(LARGE, 0), Some(vec![leader, leader % 3 + 1]))])
        .await?;
    cluster.wait_for_isr(LARGE, 0, 2);
    let (joined, rate) = (began.elapsed().as_secs_f64(), median(ratios));
    Ok([
        (
            "rate of a consumer, by that of plain parallel requests (at least 0.7)",
            rate,
            rate >= 0.7,
        ),
        (
            "seconds until a new replica of the large partition is in sync (at most 3)",
            joined,
            joined <= 3.0,
        ),
        ("PUTs for each GiB of a busy partition (at most 70)", puts, puts <= 70.0),
        ("PUTs of idle partitions in ten upload intervals (none)", idle_puts, idle_puts == 0.0),
    ])
}

/// Downloads [`READ_BYTES`] from the segments in a directory, without any check.
async fn get_all(
    bucket: &Arc<dyn Bucket>,
    directory: &str,
    parallel: usize,
    size: u64,
) -> Result<Duration, Failure> {
    let names = bucket.list(directory).await?.into_iter().filter(|it| it.ends_with(".segment"));
    let parts = names.flat_map(|name| {
        (0..24 * MIB / size).map(move |part| (format!("{directory}/{name}"), part * size))
    });
    let (mut requests, began, mut bytes) = (JoinSet::new(), now(), 0);
    for (path, start) in parts.take((READ_BYTES / size) as usize) {
        if requests.len() == parallel {
            bytes += requests.join_next().await.expect("it is not empty")??;
        }
        let bucket = Arc::clone(bucket);
        requests.spawn(async move {
            bucket.get(&path, Some(start..start + size)).await.map(|it| it.len())
        });
    }
    bytes += requests.join_all().await.into_iter().sum::<Result<usize, _>>()?;
    Ok(began.elapsed().mul_f64(READ_BYTES as f64 / bytes as f64))
}

/// All partitions are on one broker, and have 25 times the size of its cache. Each has three blocks.
async fn many_partitions(cluster: &Cluster, client: &Client) -> Result<[Figure; 4], Failure> {
    let topic = NewTopic::new("wide").config("remote.storage.enable", "true");
    client
        .admin()
        .create_topic(
            (0..WIDE_PARTITIONS).fold(topic, |it, partition| it.assignment(partition, vec![1])),
        )
        .await?;
    fill(client, "wide", WIDE_PARTITIONS, WIDE_RECORDS).await?;
    let change = [ConfigChange::set("local.retention.ms", "0")];
    client.admin().alter_config(&ConfigResource::Topic("wide".to_owned()), &change, false).await?;
    let (broker, stored) =
        (cluster.process(1), "varve_topic_size_bytes{topic=\"wide\",tier=\"local\"}");
    wait_for("the local deletion", STEP_LIMIT, || (broker.metric(stored) < 10 * MIB).then_some(()));

    let (before, total) = (broker.figures().anonymous_bytes, WIDE_PARTITIONS as u64 * WIDE_RECORDS);
    let (mut counts, mut read, mut cached, mut anonymous) =
        (vec![0; WIDE_PARTITIONS as usize], 0, 0, 0);
    let mut advanced = 0;
    let time = consume(client, "wide", total, |partition| {
        (counts[partition as usize], read) = (counts[partition as usize] + 1, read + 1);
        if read == total / 2 {
            advanced = counts.iter().filter(|it| **it > 0).count();
        }
        if read % 2_000 == 0 {
            cached = cached.max(broker.metric("varve_remote_cache_bytes"));
            anonymous = anonymous.max(broker.figures().anonymous_bytes.saturating_sub(before));
        }
    })
    .await?;
    println!(
        "{WIDE_PARTITIONS} partitions with 3 MB each: {time:.2?}, from a heap of {} MiB",
        before / MIB
    );
    let complete = counts.iter().filter(|it| **it == WIDE_RECORDS).count();
    let budget = TierLimits::default().cache_bytes_max as u64;
    Ok([
        (
            "partitions that returned the right number of records (1000)",
            complete as f64,
            complete == counts.len(),
        ),
        (
            "partitions that had advanced when half of the records were read (1000)",
            advanced as f64,
            advanced == counts.len(),
        ),
        ("largest size of the cache in MiB (at most 112)", (cached / MIB) as f64, cached <= budget),
        (
            "largest growth of the broker's heap in MiB, with its responses (at most 384)",
            (anonymous / MIB) as f64,
            anonymous <= 384 * MIB,
        ),
    ])
}
