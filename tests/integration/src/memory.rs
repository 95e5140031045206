//! Clients cannot make a broker exceed its memory budget. Each test attacks a real process with a
//! small budget, and reads its peak memory from `/proc`.

use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::time::Duration;

use varve_harness::batches::batch_of;
use varve_harness::clock::now;
use varve_harness::connection::{
    Connection, FETCH_VERSION, PRODUCE_VERSION, fetch_request, only_partition, produce_request,
    request_frame,
};
use varve_harness::process::BrokerProcess;
use varve_protocol::messages::fetch::{FetchPartition, FetchTopic};
use varve_protocol::messages::metadata::MetadataRequestTopic;
use varve_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use varve_protocol::messages::{FetchRequest, MetadataRequest, ProduceRequest};

const TOPIC: &str = "t";
const MIB: u64 = 1 << 20;
/// The sum of the limits below.
const BUDGET_BYTES: u64 = (32 + 16 + 16 + 8) * MIB;
const SETTINGS: [(&str, &str); 6] = [
    ("memory.request_bytes_max", "\"32MiB\""),
    ("memory.response_bytes_max", "\"16MiB\""),
    ("memory.replication_bytes_max", "\"16MiB\""),
    ("memory.fetch_session_bytes_max", "\"8MiB\""),
    ("limits.request_bytes_max", "\"24MiB\""),
    ("workers", "2"),
];
/// The memory that a broker uses in addition to its budget, according to docs/internals/memory.md.
const BESIDES_BYTES: u64 = 64 * MIB;
const CONNECTIONS: usize = 40;
/// If a socket accepts no data for this long, the broker has stopped reading from it.
const FULL: Duration = Duration::from_millis(300);

/// A broker with a small budget and a topic of one partition.
fn start(further: &[(&str, &str)]) -> BrokerProcess {
    let broker = BrokerProcess::temporary(&[&SETTINGS[..], further].concat());
    let configs = [("max.message.bytes", "20000000"), ("segment.bytes", "50000000")];
    broker.connect().create_topic(TOPIC, 1, &configs).unwrap();
    broker
}

/// Attacks the broker. Checks its peak memory, and that it still works afterwards.
#[track_caller]
fn check(broker: &mut BrokerProcess, attack: impl FnOnce(&BrokerProcess) -> Vec<Connection>) {
    let before = broker.figures().resident_bytes;
    let attackers = attack(&*broker);
    let peak = broker.figures().resident_peak_bytes;
    let allowed = BUDGET_BYTES + BESIDES_BYTES;
    assert!(
        peak < allowed,
        "{} MiB were resident, {} before; {} are allowed",
        peak / MIB,
        before / MIB,
        allowed / MIB
    );
    // Small requests work during the attack, and all requests work after it.
    broker.connect().partition_state(TOPIC, 0).unwrap();
    drop(attackers);
    let response = broker.connect().produce(TOPIC, 0, batch(10_000_000)).unwrap();
    assert_eq!(response.error_code, 0, "{response:?}");
    broker.assert_running();
}

fn batch(bytes: usize) -> bytes::Bytes {
    batch_of(vec![b'x'; bytes])
}

/// Writes `frame` repeatedly until the broker accepts no more data.
fn fill(stream: &mut TcpStream, frame: &[u8], count: usize) {
    stream.set_write_timeout(Some(FULL)).unwrap();
    for _ in 0..count {
        match stream.write_all(frame) {
            Ok(()) => {}
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                return;
            }
            Err(error) => panic!("{error}"),
        }
    }
}

/// Opens connections that wait for records, and queues copies of a request on each of them until
/// the broker accepts no more.
fn queue_behind_a_poll(broker: &BrokerProcess, frame: &[u8]) -> Vec<Connection> {
    let mut attackers: Vec<Connection> = (0..CONNECTIONS).map(|_| broker.connect()).collect();
    let poll = fetch_request(TOPIC, &[(0, 0)], 20_000);
    for attacker in &mut attackers {
        attacker.send(FETCH_VERSION, &poll).unwrap();
    }
    std::thread::scope(|scope| {
        for attacker in &mut attackers {
            scope.spawn(move || fill(attacker.stream(), frame, 64));
        }
    });
    attackers
}

/// Small requests did not count towards the budget, nor did the data that decoding creates. With 40
/// connections, a broker with a limit of 128 MiB used a gigabyte.
#[test]
fn many_small_requests_of_many_elements() {
    let mut broker = start(&[]);
    let topic = MetadataRequestTopic { name: Some("x".to_owned()), ..Default::default() };
    let request = MetadataRequest {
        topics: Some(vec![topic; 5_000]),
        allow_auto_topic_creation: false,
        ..MetadataRequest::default()
    };
    let frame = request_frame(8, 1, &request).unwrap();
    assert!(frame.len() < 16 << 10);
    check(&mut broker, |broker| queue_behind_a_poll(broker, &frame));
}

/// As above, with a request that the broker inspects before its turn.
#[test]
fn many_small_produce_requests_of_many_partitions() {
    let mut broker = start(&[]);
    let partition = PartitionProduceData { index: 7, records: None };
    let partition_data = vec![partition; 1_800];
    let topic = TopicProduceData { name: TOPIC.to_owned(), partition_data, ..Default::default() };
    let request = ProduceRequest { acks: 1, topic_data: vec![topic], ..ProduceRequest::default() };
    let frame = request_frame(PRODUCE_VERSION, 1, &request).unwrap();
    assert!(frame.len() < 16 << 10);
    check(&mut broker, |broker| queue_behind_a_poll(broker, &frame));
}

#[test]
fn large_requests_that_stop_half_way() {
    let mut broker = start(&[]);
    check(&mut broker, |broker| {
        let mut attackers: Vec<Connection> = (0..CONNECTIONS).map(|_| broker.connect()).collect();
        let size = 20_u32 << 20;
        let mut half = vec![0; size as usize / 2];
        half[..4].copy_from_slice(&size.to_be_bytes());
        let half = &half;
        std::thread::scope(|scope| {
            for attacker in &mut attackers {
                // The broker closes connections that hold memory while others wait for it.
                scope.spawn(move || {
                    let stream = attacker.stream();
                    stream.set_write_timeout(Some(FULL)).unwrap();
                    let _ = stream.write_all(half);
                });
            }
        });
        attackers
    });
}

/// Only the number of sessions was limited, not their size.
#[test]
fn fetch_sessions_of_many_partitions() {
    let mut broker = start(&[]);
    let partition = |partition| FetchPartition { partition, ..FetchPartition::default() };
    let partitions = (0..10_000).map(partition).collect();
    let topic = FetchTopic { topic: TOPIC.to_owned(), partitions, ..FetchTopic::default() };
    let request = FetchRequest { topics: vec![topic], session_epoch: 0, ..Default::default() };
    check(&mut broker, |broker| {
        let mut attacker = broker.connect();
        let mut sessions = 0;
        // Without the limit, these sessions would need five times as much memory.
        for _ in 0..40 {
            let response = attacker.call(FETCH_VERSION, &request).unwrap();
            sessions += usize::from(response.session_id != 0);
        }
        assert!((1..10).contains(&sessions), "{sessions} sessions");
        vec![attacker]
    });
}

/// Two connections that had sent the start of a large request delayed all other large requests for
/// half a minute.
#[test]
fn incomplete_requests_do_not_block_others() {
    let mut broker = start(&[]);
    let silent: Vec<Connection> = (0..2)
        .map(|_| {
            let mut attacker = broker.connect();
            let mut beginning = vec![0; 20_000];
            beginning[..4].copy_from_slice(&(24_u32 << 20).to_be_bytes());
            attacker.stream().write_all(&beginning).unwrap();
            attacker
        })
        .collect();
    let (mut connection, batch) = (broker.connect(), batch(15_000_000));
    let began = now();
    for _ in 0..3 {
        assert_eq!(connection.produce(TOPIC, 0, batch.clone()).unwrap().error_code, 0);
    }
    let took = now() - began;
    assert!(took < Duration::from_secs(20), "{took:?}");
    drop(silent);
    broker.assert_running();
}

/// Regression: a full shard queue rejected batches, so producers with `acks=0` lost them. Now the
/// batches wait, and keep their order.
#[test]
fn a_full_shard_queue_delays_batches() {
    const REQUESTS: usize = 50;
    let broker = start(&[("memory.shard_queue_bytes_max", "1")]);
    let acknowledged = produce_request(TOPIC, 0, batch(100_000));
    let unacknowledged = ProduceRequest { acks: 0, ..produce_request(TOPIC, 0, batch(100_000)) };
    let produce = |mut connection: Connection| {
        let mut ids = Vec::new();
        for _ in 0..REQUESTS {
            connection.send(PRODUCE_VERSION, &unacknowledged).unwrap();
            ids.push(connection.send(PRODUCE_VERSION, &acknowledged).unwrap());
        }
        let mut last_offset = -1;
        for id in ids {
            let response = connection.receive::<ProduceRequest>(PRODUCE_VERSION, id).unwrap();
            let response = only_partition(response).unwrap();
            assert_eq!(response.error_code, 0, "{response:?}");
            assert!(response.base_offset > last_offset + 1, "{response:?}");
            last_offset = response.base_offset;
        }
    };
    let produce = &produce;
    std::thread::scope(|scope| {
        for connection in [broker.connect(), broker.connect(), broker.connect()] {
            scope.spawn(move || produce(connection));
        }
    });
    let next = broker.connect().produce(TOPIC, 0, batch(1)).unwrap();
    assert_eq!(next.base_offset, 3 * 2 * REQUESTS as i64);
}
