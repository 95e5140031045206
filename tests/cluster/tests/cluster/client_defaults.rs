//! A change of the leader costs no producer a record, whatever its `acks`.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::join;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};
use varve_client::quota::{EntityName, QuotaEntity, QuotaKey};
use varve_client::{CommitPolicy, Dial, ElectionType, NewTopic, TopicPartition};
use varve_protocol::acl::{ANONYMOUS, Acl, Operation, Permission, Resource};
use varve_protocol::codec::Secret;
use varve_protocol::messages::produce::{
    PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
};
use varve_protocol::records::{BatchBuilder, Compression, NewRecord};
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId, TimestampMs};
use varve_protocol::wire::{Message, Reader, RequestHeader, ResponseHeader, encode_request};
use varve_protocol::{ApiKey, ErrorCode};
use varve_sabotage::{Sabotage, assert_found};
use varve_test::simulation::{KAFKA_PORT, call, host};
use varve_test::{BrokerId, TestCluster};

use crate::{reader, seeds};

const SECOND: Duration = Duration::from_secs(1);
const RECORD_COUNT: i32 = 250;
const INTERVAL: Duration = Duration::from_millis(20);

/// `acks`, and the version of Produce.
#[derive(Clone, Copy, Debug)]
struct Defaults(i16, i16);

const KAFKA_GO: Defaults = Defaults(0, 8);
const KAFKAJS: Defaults = Defaults(-1, 7);
const AIOKAFKA: Defaults = Defaults(1, 7);
const SARAMA: Defaults = Defaults(1, 9);

/// Five brokers. Broker 1 leads the partition, and brokers 2 and 3 follow.
async fn start(seed: u64) -> TestCluster {
    let cluster = TestCluster::builder().seed(seed).brokers(5).start().await;
    let topic = NewTopic::new("orders").assignment(0, vec![1, 2, 3]);
    cluster.client().await.admin().create_topic(topic).await.unwrap();
    sleep(SECOND).await;
    cluster
}

pub(crate) fn request(cluster: &TestCluster, acks: i16, number: i32) -> ProduceRequest {
    request_of(cluster, acks, number, BatchBuilder::new(Compression::None))
}

fn request_of(
    cluster: &TestCluster,
    acks: i16,
    number: i32,
    mut batch: BatchBuilder,
) -> ProduceRequest {
    let value = number.to_string();
    let timestamp = TimestampMs(cluster.wall_ms());
    batch
        .push(NewRecord { timestamp, value: Some(value.as_bytes()), ..NewRecord::default() })
        .unwrap();
    let partition_data = vec![PartitionProduceData { index: 0, records: batch.build().ok() }];
    let topic =
        TopicProduceData { name: "orders".to_owned(), partition_data, ..Default::default() };
    ProduceRequest { acks, timeout_ms: 30_000, topic_data: vec![topic], ..Default::default() }
}

pub(crate) fn encode(request: &ProduceRequest, api_version: i16, correlation_id: i32) -> Vec<u8> {
    let api_key = ApiKey::Produce.code();
    let header = RequestHeader { api_key, api_version, correlation_id, client_id: None };
    encode_request(&header, request).unwrap().to_bytes().unwrap().to_vec()
}

fn code(response: &ProduceResponse) -> ErrorCode {
    ErrorCode::from_code(response.responses[0].partition_responses[0].error_code)
}

/// Sends records to broker 1 without waiting for responses, and closes the connection at once.
/// Returns those that count as written.
async fn produce(
    cluster: &TestCluster,
    Defaults(acks, version): Defaults,
    numbers: Range<i32>,
) -> Vec<i32> {
    let (mut incoming, mut outgoing) = tokio::io::split(cluster.dial(BrokerId(1)).await.unwrap());
    let send = async {
        for number in numbers.clone() {
            let frame = encode(&request(cluster, acks, number), version, number);
            outgoing.write_all(&frame).await.unwrap();
            sleep(INTERVAL).await;
        }
    };
    let receive = async {
        let mut written = Vec::new();
        for number in numbers.clone() {
            if acks != 0 {
                let mut frame = vec![0; incoming.read_u32().await.unwrap() as usize];
                incoming.read_exact(&mut frame).await.unwrap();
                let mut reader = Reader::new(frame.into());
                ResponseHeader::decode(&mut reader, ApiKey::Produce, version).unwrap();
                if code(&Message::decode(&mut reader, version).unwrap()) != ErrorCode::None {
                    continue;
                }
            }
            written.push(number);
        }
        written
    };
    join(send, receive).await.1
}

async fn stored(cluster: &TestCluster) -> Vec<i32> {
    sleep(3 * SECOND).await;
    let mut consumer = reader(&cluster.client().await, "audit", CommitPolicy::Manual).await;
    let mut numbers = Vec::new();
    while let Ok(record) = timeout(8 * SECOND, consumer.recv()).await {
        numbers.push(record.unwrap().unwrap().value_str().unwrap().parse().unwrap());
    }
    numbers
}

/// A producer stays with broker 1 during the event. It sees no error, and the log has each record once, in order.
fn check(event: impl AsyncFn(&TestCluster)) {
    for seed in seeds() {
        for defaults in [KAFKA_GO, KAFKAJS, AIOKAFKA] {
            varve_test::run(async {
                let cluster = start(seed).await;
                let began = cluster.now();
                let happen = async {
                    sleep(SECOND).await;
                    event(&cluster).await;
                };
                let (written, ()) =
                    join(produce(&cluster, defaults, 0..RECORD_COUNT), happen).await;
                let took = cluster.now() - began;
                let all = Vec::from_iter(0..RECORD_COUNT);
                assert_eq!(written, all, "seed {seed}, {defaults:?}: batches have failed");
                assert_eq!(
                    stored(&cluster).await,
                    all,
                    "seed {seed}, {defaults:?}: the log differs"
                );
                assert!(
                    took < 8 * SECOND,
                    "seed {seed}, {defaults:?}: the producer needed {took:?}"
                );
            });
        }
    }
}

async fn move_to(cluster: &TestCluster, replicas: [i32; 3]) {
    let admin = cluster.client().await.admin();
    let partition = [TopicPartition::new("orders", 0)];
    admin.alter_reassignments(&[(partition[0].clone(), Some(replicas.to_vec()))]).await.unwrap();
    for _ in 0..100 {
        drop(admin.elect_leaders(ElectionType::Preferred, Some(&partition)).await);
        if cluster.leader_of("orders", 0) == Some(BrokerId(replicas[0])) {
            return;
        }
        sleep(SECOND / 10).await;
    }
    panic!("the leader has not moved");
}

async fn cut_off_leader(cluster: &TestCluster) {
    cluster.partition(&[BrokerId(1)], &cluster.brokers());
    sleep(5 * SECOND / 2).await;
    assert_ne!(cluster.leader_of("orders", 0), Some(BrokerId(1)));
    cluster.heal();
}

/// Regression: the former leader rejected batches, and these clients never send them again.
#[test]
fn a_move_that_removes_the_leaders_replica_loses_nothing() {
    check(async |cluster| move_to(cluster, [4, 2, 3]).await);
}

#[test]
fn batches_follow_a_leader_that_moves_on_and_returns() {
    check(async |cluster| {
        cluster.delay_links(BrokerId(1), INTERVAL, 10 * SECOND);
        for replicas in [[2, 1, 3], [3, 1, 2], [1, 2, 3]] {
            move_to(cluster, replicas).await;
            sleep(SECOND / 2).await;
        }
    });
}

/// Several requests arrive while the first batch is on its way.
#[test]
fn batches_reach_a_distant_leader_in_order() {
    check(async |cluster| {
        cluster.delay_links(BrokerId(2), 2 * INTERVAL, 10 * SECOND);
        move_to(cluster, [2, 1, 3]).await;
    });
}

#[test]
fn a_paused_leader_loses_nothing() {
    check(async |cluster| {
        cluster.stop(BrokerId(1));
        sleep(5 * SECOND / 2).await;
        assert_ne!(cluster.leader_of("orders", 0), Some(BrokerId(1)));
        cluster.resume(BrokerId(1));
    });
}

/// Regression: the leader had appended the batches, and removed them when it returned.
#[test]
fn a_leader_that_is_cut_off_loses_nothing() {
    check(cut_off_leader);
}

#[test]
fn batches_that_overtake_relayed_ones_are_found() {
    assert_found(
        Sabotage::RelayOutOfOrder,
        batches_follow_a_leader_that_moves_on_and_returns,
        "the log differs",
    );
}

/// Regression: the broker stopped reading at once, and the requests behind the pending ones were lost.
#[test]
fn a_shutdown_passes_on_the_requests_that_have_arrived() {
    varve_test::run(async {
        let cluster = start(1).await;
        for follower in [2, 3] {
            cluster.delay_syncs(BrokerId(follower), SECOND / 30, 10 * SECOND);
        }
        let stop = async {
            cluster.partition(&[BrokerId(1)], &[BrokerId(3)]);
            sleep(2 * SECOND).await;
            cluster.simulation().shut_down(cluster.index(BrokerId(1)));
            sleep(SECOND / 5).await;
            cluster.heal();
        };
        join(stop, produce(&cluster, KAFKA_GO, 0..100)).await;
        assert_eq!(stored(&cluster).await, Vec::from_iter(0..100));
        assert!(!cluster.is_running(BrokerId(1)));
    });
}

#[test]
fn a_shutdown_completes_a_request_that_has_begun_to_arrive() {
    varve_test::run(async {
        let cluster = start(1).await;
        // The connections of `TestCluster::dial` pass on only whole requests.
        let dialer = cluster.simulation().dialer();
        let mut stream = dialer.dial(&host(0), KAFKA_PORT).await.unwrap();
        let frames = [0, 1].map(|number| encode(&request(&cluster, 0, number), KAFKA_GO.1, number));
        let (first, rest) = frames[1].split_at(2);
        stream.write_all(&[&frames[0], first].concat()).await.unwrap();
        cluster.simulation().shut_down(cluster.index(BrokerId(1)));
        sleep(2 * SECOND).await;
        stream.write_all(rest).await.unwrap();
        assert_eq!(stored(&cluster).await, [0, 1]);
    });
}

#[test]
fn a_producer_without_acknowledgements_may_leave_while_its_leader_is_cut_off() {
    varve_test::run(async {
        let cluster = start(1).await;
        join(cut_off_leader(&cluster), produce(&cluster, KAFKA_GO, 0..10)).await;
        assert_eq!(stored(&cluster).await, Vec::from_iter(0..10));
    });
}

/// Regression: the parts after the change were lost.
#[test]
fn a_batch_that_the_broker_splits_follows_its_leader() {
    varve_test::run(async {
        let cluster = start(1).await;
        let key = vec![0; 3 << 20];
        let timestamp = TimestampMs(cluster.wall_ms());
        let mut batch = BatchBuilder::new(Compression::Zstd);
        for number in 0..8 {
            let value = number.to_string();
            let record = NewRecord { timestamp, key: Some(&key), ..NewRecord::default() };
            batch.push(NewRecord { value: Some(value.as_bytes()), ..record }).unwrap();
        }
        let frames = [request_of(&cluster, 0, 8, batch), request(&cluster, 0, 9)];
        for follower in [2, 3] {
            cluster.delay_syncs(BrokerId(follower), SECOND / 10, 2 * SECOND);
        }
        let mut stream = cluster.dial(BrokerId(1)).await.unwrap();
        for request in &frames {
            stream.write_all(&encode(request, KAFKA_GO.1, 0)).await.unwrap();
        }
        sleep(SECOND / 4).await;
        cut_off_leader(&cluster).await;
        assert_eq!(stored(&cluster).await, Vec::from_iter(0..10));
        let relayed = metric(&cluster, 1, "varve_relayed_batches_total").await;
        assert!((2..9).contains(&relayed), "the change has to come between two parts: {relayed}");
    });
}

/// Regression: the batches of a closed connection were dropped after `limits.request_transfer_ms`.
#[test]
fn batches_of_a_closed_connection_outlast_a_long_cut() {
    varve_test::run(async {
        let cluster = start(1).await;
        cluster.partition(&[BrokerId(1)], &cluster.brokers());
        produce(&cluster, KAFKA_GO, 0..10).await;
        sleep(90 * SECOND).await;
        cluster.heal();
        sleep(10 * SECOND).await;
        assert_eq!(stored(&cluster).await, Vec::from_iter(0..10));
    });
}

/// Regression: the connection waited for that leader, and then closed with the later requests unread.
#[test]
fn a_partition_without_a_leader_costs_other_partitions_no_batch() {
    varve_test::run(async {
        let cluster = start(1).await;
        let offline = NewTopic::new("offline").assignment(0, vec![5]);
        cluster.client().await.admin().create_topic(offline).await.unwrap();
        cluster.crash(BrokerId(5));
        sleep(3 * SECOND).await;
        let mut stream = cluster.dial(BrokerId(1)).await.unwrap();
        for number in 0..20 {
            let mut request = request(&cluster, 0, number / 2);
            if number % 2 == 0 {
                request.topic_data[0].name = "offline".to_owned();
            }
            stream.write_all(&encode(&request, KAFKA_GO.1, number)).await.unwrap();
        }
        assert_eq!(stream.read(&mut [0]).await.unwrap_or(0), 0, "only a close reports the error");
        assert_eq!(stored(&cluster).await, Vec::from_iter(0..10));
        cluster.restart(BrokerId(5));
    });
}

/// Regression: a leader that was cut off acknowledged `acks=1` until its lease ended.
#[test]
fn a_leader_that_is_cut_off_acknowledges_only_what_its_successor_has() {
    for seed in seeds() {
        varve_test::run(async {
            let cluster = start(seed).await;
            let happen = async {
                sleep(SECOND).await;
                cut_off_leader(&cluster).await;
            };
            let (written, ()) = join(produce(&cluster, SARAMA, 0..100), happen).await;
            assert!((40..60).contains(&written.len()), "{written:?}");
            assert!(stored(&cluster).await.starts_with(&written));
        });
    }
}

#[test]
fn acks_one_outlasts_dead_followers_down_to_a_set_of_one() {
    varve_test::run(async {
        let cluster = start(1).await;
        let mut stream = cluster.dial(BrokerId(1)).await.unwrap();
        for follower in [2, 3] {
            cluster.stop(BrokerId(follower));
            // As in Kafka, the request needs no timeout.
            let request = ProduceRequest { timeout_ms: 0, ..request(&cluster, 1, follower) };
            assert_eq!(code(&call(&mut stream, 9, &request).await.unwrap()), ErrorCode::None);
            assert!(!cluster.in_sync("orders", 0).contains(&BrokerId(follower)));
            sleep(3 * SECOND).await;
        }
        for (acks, expected) in [(1, ErrorCode::None), (-1, ErrorCode::NotEnoughReplicas)] {
            let response = call(&mut stream, 9, &request(&cluster, acks, 4)).await.unwrap();
            assert_eq!(code(&response), expected);
        }
        [2, 3].into_iter().for_each(|follower| cluster.resume(BrokerId(follower)));
        assert_eq!(stored(&cluster).await, [2, 3, 4]);
    });
}

#[test]
fn clients_that_recover_by_themselves_are_sent_to_the_leader() {
    varve_test::run(async {
        let cluster = start(1).await;
        move_to(&cluster, [2, 1, 3]).await;
        let mut idempotent = BatchBuilder::new(Compression::None);
        idempotent.set_producer(ProducerId(7), ProducerEpoch(0), 0);
        let cases = [
            (1, 8, request(&cluster, -1, 0), ErrorCode::NotLeaderOrFollower),
            (1, 7, request_of(&cluster, -1, 1, idempotent), ErrorCode::NotLeaderOrFollower),
            // It has never led the partition.
            (3, 7, request(&cluster, -1, 2), ErrorCode::NotLeaderOrFollower),
            (1, 7, request(&cluster, -1, 3), ErrorCode::None),
        ];
        for (broker, version, request, expected) in cases {
            let mut stream = cluster.dial(BrokerId(broker)).await.unwrap();
            assert_eq!(code(&call(&mut stream, version, &request).await.unwrap()), expected);
        }
        assert_eq!(stored(&cluster).await, [3]);
        assert_eq!(metric(&cluster, 1, "varve_relayed_batches_total").await, 1);
    });
}

async fn metric(cluster: &TestCluster, broker: i32, name: &str) -> u64 {
    let response = cluster.simulation().http_get(cluster.index(BrokerId(broker)), "/metrics").await;
    let page = response.unwrap().1;
    let samples = page.lines().filter(|line| line.starts_with(name));
    samples.map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap()).sum()
}

/// The leader trusts the broker that passes a batch on, so that one must check the right.
#[test]
fn a_relayed_batch_needs_the_right_to_write() {
    const LOGIN_PORT: u16 = 9093;
    varve_test::run(async {
        let builder = TestCluster::builder().seed(1).configure(|config, setup| {
            let mut listener = config.listeners.kafka.clone();
            listener.bind.set_port(LOGIN_PORT);
            listener.advertised = Some(format!("broker-{}:{LOGIN_PORT}", config.node.id));
            listener.auth = vec!["password".to_owned()];
            config.listeners.others.insert("login".to_owned(), listener);
            setup.admin_password = Some(Secret::new("password"));
        });
        let cluster = builder.start().await;
        sleep(SECOND).await;
        let client = cluster.client_at(LOGIN_PORT).login("admin", "password");
        let admin = client.build().await.unwrap().admin();
        admin.create_topic(NewTopic::new("orders").assignment(0, vec![1, 2, 3])).await.unwrap();
        let resources = [Resource::CLUSTER, Resource::topic("*"), Resource::group("*")];
        let rights = resources.map(|resource| Acl::allow(ANONYMOUS, Operation::All, resource));
        admin.create_acls(&rights).await.unwrap();
        sleep(SECOND).await;
        move_to(&cluster, [2, 1, 3]).await;
        assert_eq!(produce(&cluster, KAFKAJS, 0..3).await, [0, 1, 2]);

        let write = Acl::allow(ANONYMOUS, Operation::Write, Resource::topic("orders"));
        admin.create_acls(&[Acl { permission: Permission::Deny, ..write }]).await.unwrap();
        sleep(SECOND).await;
        assert_eq!(produce(&cluster, KAFKAJS, 3..6).await, [0; 0]);
        produce(&cluster, KAFKA_GO, 6..7).await;
        assert_eq!(stored(&cluster).await, [0, 1, 2]);
    });
}

#[test]
fn only_the_broker_that_passes_batches_on_counts_their_bytes() {
    varve_test::run(async {
        let cluster = start(1).await;
        move_to(&cluster, [2, 1, 3]).await;
        let all = QuotaEntity { client_id: EntityName::Default, ..QuotaEntity::default() };
        let quota = [(QuotaKey::ProducerByteRate, Some(1_000.0))];
        cluster.client().await.admin().alter_quotas(&all, &quota).await.unwrap();
        sleep(SECOND).await;
        produce(&cluster, KAFKAJS, 0..RECORD_COUNT).await;
        assert_eq!(stored(&cluster).await, Vec::from_iter(0..RECORD_COUNT));
        assert_ne!(metric(&cluster, 1, "varve_user_throttled_requests_total").await, 0);
        assert_eq!(metric(&cluster, 2, "varve_user_throttled_requests_total").await, 0);
    });
}

/// The leader has stored the batch, but its response is lost with its process.
#[test]
fn a_batch_with_an_unknown_outcome_is_not_sent_again() {
    varve_test::run(async {
        let cluster = start(1).await;
        move_to(&cluster, [2, 3, 4]).await;
        sleep(SECOND).await;
        cluster.partition(&[BrokerId(2)], &[BrokerId(4)]);
        let mut stream = cluster.dial(BrokerId(1)).await.unwrap();
        let crash = async {
            sleep(SECOND / 5).await;
            cluster.crash(BrokerId(2));
        };
        let (response, ()) = join(call(&mut stream, 7, &request(&cluster, -1, 0)), crash).await;
        assert_eq!(code(&response.unwrap()), ErrorCode::RequestTimedOut);
        assert_eq!(stored(&cluster).await, [0]);
    });
}
