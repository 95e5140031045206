//! Idle consumers on the raw protocol. Each has one connection, on which a Fetch request waits for
//! new records.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use varve_protocol::messages::FetchResponse;
use varve_protocol::wire::{ApiKey, Message, Reader, ResponseHeader};

use super::client_thread::ClientThread;
use super::cost::Cost;
use super::measurement::Measurement;
use super::producer::FixedRateProducer;
use crate::many_partitions::{create_topic, leaders};
use varve_harness::cluster::Cluster;
use varve_harness::connection::{FETCH_VERSION, fetch_request, request_frame};
use varve_harness::process::DEFAULT_JOURNAL;

/// The topic that the consumers read. It stays empty.
const IDLE_TOPIC: &str = "idle";
const IDLE_PARTITIONS: i32 = 100;
/// The topic of the producer.
const PRODUCED_TOPIC: &str = "produced";
/// The producer sends 200 records per second, each in its own batch.
const PRODUCE_INTERVAL: Duration = Duration::from_millis(5);
/// How long a broker waits for records before it responds.
const FETCH_WAIT_MS: i32 = 500;
/// How long connecting, or the response to one request, may take.
const RESPONSE_LIMIT: Duration = Duration::from_secs(20);
/// How long it may take until all connections are served.
const CONNECT_LIMIT: Duration = Duration::from_secs(120);
/// The size of the read buffer of a connection. A response without records fits into it.
const READ_BUFFER_BYTES: usize = 256;

/// Measures `count` connections of idle consumers, spread over the leaders of 100 partitions. A
/// connection is served when the broker has responded to its first Fetch.
///
/// # Panics
/// If a broker fails, or a step takes too long.
pub(super) fn idle_connections(folder: &Path, count: u32, idle_time: Duration) -> Cost {
    let cluster = Cluster::start(folder, 3, &[DEFAULT_JOURNAL]);
    create_topic(&cluster, IDLE_TOPIC, IDLE_PARTITIONS);
    create_topic(&cluster, PRODUCED_TOPIC, 1);
    let producer = FixedRateProducer::new(&cluster, PRODUCED_TOPIC, 1, PRODUCE_INTERVAL);
    let measurement = Measurement { cluster: &cluster, idle_time, producer: Some(producer) };
    let consumers: Vec<_> = leaders(&cluster, IDLE_TOPIC)
        .into_iter()
        .map(|(partition, leader)| IdleConsumer::new(partition, leader))
        .collect();
    let (cost, clients) = measurement.run(count, || {
        let served = Arc::new(AtomicU32::new(0));
        let consumers = consumers.iter().cycle().take(count as usize);
        let running = consumers.map(|consumer| consumer.clone().run(Arc::clone(&served)));
        let clients = ClientThread::start(running.collect());
        clients.wait_until("all connections", CONNECT_LIMIT, || {
            served.load(Ordering::Relaxed) == count
        });
        clients
    });
    clients.stop();
    cost
}

/// A consumer of one partition. Its requests are encoded only once.
#[derive(Clone)]
struct IdleConsumer {
    leader: SocketAddr,
    /// A Fetch request to which the broker responds immediately.
    first_fetch: Bytes,
    /// A Fetch request that waits for records.
    fetch: Bytes,
}

impl IdleConsumer {
    fn new(partition: i32, leader: SocketAddr) -> Self {
        let fetch = |wait_ms| encode_fetch(partition, wait_ms);
        Self { leader, first_fetch: fetch(0), fetch: fetch(FETCH_WAIT_MS) }
    }

    /// Fetches until the task is aborted. Adds 1 to `served` after the first response.
    async fn run(self, served: Arc<AtomicU32>) {
        let connecting = tokio::time::timeout(RESPONSE_LIMIT, TcpStream::connect(self.leader));
        let stream = connecting.await.expect("connecting takes too long");
        let stream = stream.expect("a broker accepts connections");
        stream.set_nodelay(true).expect("the connection is open");
        let mut stream = BufReader::with_capacity(READ_BUFFER_BYTES, stream);
        call(&mut stream, &self.first_fetch).await;
        served.fetch_add(1, Ordering::Relaxed);
        loop {
            call(&mut stream, &self.fetch).await;
        }
    }
}

fn encode_fetch(partition: i32, wait_ms: i32) -> Bytes {
    let request = fetch_request(IDLE_TOPIC, &[(partition, 0)], wait_ms);
    request_frame(FETCH_VERSION, 0, &request).expect("the request is valid")
}

/// Sends a Fetch request and waits for its response.
///
/// # Panics
/// If the broker does not respond in time, or responds with an error.
async fn call(stream: &mut BufReader<TcpStream>, request: &[u8]) {
    let fetched = tokio::time::timeout(RESPONSE_LIMIT, fetch(stream, request)).await;
    fetched.expect("the response to a Fetch takes too long").expect("a Fetch succeeds");
}

async fn fetch(stream: &mut BufReader<TcpStream>, request: &[u8]) -> io::Result<()> {
    stream.write_all(request).await?;
    let size = usize::try_from(stream.read_i32().await?).map_err(io::Error::other)?;
    let mut frame = vec![0; size];
    stream.read_exact(&mut frame).await?;
    let mut reader = Reader::new(Bytes::from(frame));
    ResponseHeader::decode(&mut reader, ApiKey::Fetch, FETCH_VERSION).map_err(io::Error::other)?;
    let response = <FetchResponse as Message>::decode(&mut reader, FETCH_VERSION);
    let response = response.map_err(io::Error::other)?;
    let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    match partitions.next().map(|partition| partition.error_code) {
        Some(0) => Ok(()),
        code => Err(io::Error::other(format!("the partition has error code {code:?}"))),
    }
}
