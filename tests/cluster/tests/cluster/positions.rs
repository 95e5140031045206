//! Where consumers start and stop: at an end that may be old, below the log start, and in a topic
//! that was created again.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use varve_client::{
    Client, CommitPolicy, CommittedOffset, ConsumeError, ErrorCode, Event, GroupProtocol, NewTopic,
    OffsetReset, TopicPartition,
};
use varve_protocol::consumer_protocol::{Assignment, Subscription};
use varve_protocol::messages::fetch::{FetchPartition, FetchTopic, PartitionData};
use varve_protocol::messages::join_group::JoinGroupRequestProtocol;
use varve_protocol::messages::offset_commit::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use varve_protocol::messages::sync_group::SyncGroupRequestAssignment;
use varve_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use varve_protocol::messages::{
    FetchRequest, FindCoordinatorRequest, HeartbeatRequest, InitProducerIdRequest,
    JoinGroupRequest, OffsetCommitRequest, SyncGroupRequest, TxnOffsetCommitRequest,
};
use varve_protocol::wire::Request;
use varve_sabotage::{Sabotage, assert_found};
use varve_test::simulation::call;
use varve_test::{BrokerId, TestCluster};

use crate::send;

const SECOND: Duration = Duration::from_secs(1);
const GROUP: &str = "billing";
const TOPICS: [&str; 2] = ["orders", "payments"];

fn orders() -> TopicPartition {
    TopicPartition::new("orders", 0)
}

async fn create(client: &Client, topic: &str) {
    client.admin().create_topic(NewTopic::new(topic).partitions(1)).await.unwrap();
}

async fn ask<R: Request>(
    cluster: &TestCluster,
    broker: BrokerId,
    version: i16,
    request: &R,
) -> R::Response {
    call(&mut cluster.dial(broker).await.unwrap(), version, request).await.unwrap()
}

/// Has a rack, so that a follower responds too.
async fn fetch(
    cluster: &TestCluster,
    broker: BrokerId,
    fetch_offset: i64,
    isolation_level: i8,
) -> PartitionData {
    let partition =
        FetchPartition { fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() };
    let topic = FetchTopic {
        topic: "orders".to_owned(),
        partitions: vec![partition],
        ..Default::default()
    };
    let request = FetchRequest {
        isolation_level,
        rack_id: "far".to_owned(),
        topics: vec![topic],
        ..Default::default()
    };
    ask(cluster, broker, 11, &request).await.responses.remove(0).partitions.remove(0)
}

/// Five brokers. The brokers 3 to 5 have ten records in `orders`, and 3 leads.
async fn ten_records() -> TestCluster {
    let cluster = TestCluster::builder().brokers(5).start().await;
    let client = cluster.client().await;
    create(&client, "orders").await;
    client.admin().alter_reassignments(&[(orders(), Some(vec![3, 4, 5]))]).await.unwrap();
    sleep(3 * SECOND).await;
    send(&client.producer().build().await.unwrap(), 0..10).await;
    cluster
}

/// Regression: a leader that returned alone reported the high watermark of its last checkpoint, so
/// `kcat -e` ended without the records.
#[test]
fn a_new_leader_reports_no_end_below_the_committed_records() {
    varve_test::run(async {
        let cluster = ten_records().await;
        (3..=5).for_each(|broker| cluster.crash(BrokerId(broker)));
        cluster.restart(BrokerId(4));
        sleep(30 * SECOND).await;
        assert_eq!(cluster.leader_of("orders", 0), Some(BrokerId(4)));
        for isolation_level in [0, 1] {
            let data = fetch(&cluster, BrokerId(4), 0, isolation_level).await;
            let ends = (data.error_code, data.high_watermark, data.last_stable_offset);
            assert_eq!(ends, (0, 10, 10), "the end covers the committed records");
        }
    });
}

#[test]
fn an_old_end_is_found() {
    let test = a_new_leader_reports_no_end_below_the_committed_records;
    assert_found(Sabotage::ReportOldEnd, test, "the end covers the committed records");
}

/// Regression: a leader or a follower that was cut off confirmed its end while the partition grew.
#[test]
fn a_replica_that_is_cut_off_serves_its_records_but_confirms_no_end() {
    for is_leader in [true, false] {
        varve_test::run(async {
            let cluster = ten_records().await;
            sleep(SECOND).await;
            let leader = cluster.leader_of("orders", 0).unwrap();
            let mut replicas = cluster.in_sync("orders", 0).into_iter();
            let broker = replicas.find(|broker| (*broker == leader) == is_leader).unwrap();
            let at_end = fetch(&cluster, broker, 10, 0).await;
            assert_eq!((at_end.error_code, at_end.high_watermark), (0, 10));
            let others: Vec<_> = (1..=5).map(BrokerId).filter(|other| *other != broker).collect();
            cluster.partition(&[broker], &others);
            sleep(SECOND * 3 / 4).await;
            assert!(!fetch(&cluster, broker, 0, 0).await.records.is_empty());
            let at_end = fetch(&cluster, broker, 10, 0).await;
            assert_eq!(ErrorCode::from_code(at_end.error_code), ErrorCode::NotLeaderOrFollower);
        });
    }
}

/// Regression: with `Latest`, the default, the consumer skipped all remaining records.
#[test]
fn a_position_below_the_log_start_resumes_there() {
    for reset in [OffsetReset::Earliest, OffsetReset::Latest, OffsetReset::Error] {
        varve_test::run(async {
            let client = TestCluster::start(1).await.client().await;
            create(&client, "orders").await;
            send(&client.producer().build().await.unwrap(), 0..10).await;
            let admin = client.admin();
            admin.alter_group_offsets(GROUP, &[(orders(), CommittedOffset::new(2))]).await.unwrap();
            admin.delete_records(&[(orders(), 5)]).await.unwrap();
            let consumer = client.consumer(GROUP).subscribe(["orders"]).auto_offset_reset(reset);
            let mut consumer = consumer.build().await.unwrap();
            let mut events = consumer.events();
            let received = timeout(10 * SECOND, consumer.recv()).await;
            let received = received.expect("the remaining records arrive");
            if reset == OffsetReset::Error {
                assert!(matches!(received, Err(ConsumeError::OffsetOutOfRange { .. })));
                return;
            }
            assert_eq!(received.unwrap().unwrap().offset, 5);
            assert!(std::iter::from_fn(|| events.try_next()).any(|event| matches!(
                event,
                Event::RecordsDeleted { position: 2, log_start: 5, .. }
            )));
        });
    }
}

#[test]
fn skipped_records_are_found() {
    let test = a_position_below_the_log_start_resumes_there;
    assert_found(Sabotage::SkipRemainingRecords, test, "the remaining records arrive");
}

/// A cooperative member of the classic protocol that knows its topics only by name.
struct Member {
    cluster: TestCluster,
    client: Client,
    id: String,
    generation: i32,
    owned: Vec<TopicPartition>,
}

impl Member {
    /// It has both topics.
    async fn start() -> Self {
        let cluster = TestCluster::start(1).await;
        let client = cluster.client().await;
        for topic in TOPICS {
            create(&client, topic).await;
        }
        for key_type in [0, 1] {
            let request =
                FindCoordinatorRequest { key: GROUP.to_owned(), key_type, ..Default::default() };
            ask(&cluster, BrokerId(1), 2, &request).await;
        }
        sleep(3 * SECOND).await;
        let mut member =
            Self { cluster, client, id: String::new(), generation: -1, owned: Vec::new() };
        assert_eq!(member.join().await, ErrorCode::None);
        member
    }

    async fn call<R: Request>(&self, version: i16, request: &R) -> R::Response {
        ask(&self.cluster, self.cluster.coordinator_of(GROUP).unwrap(), version, request).await
    }

    /// After an error, it has lost its ID and its partitions.
    async fn join(&mut self) -> ErrorCode {
        self.join_with(&TOPICS).await
    }

    async fn join_with(&mut self, topics: &[&str]) -> ErrorCode {
        let subscription = Subscription {
            topics: topics.iter().map(|topic| topic.to_string()).collect(),
            owned: std::mem::take(&mut self.owned),
            ..Default::default()
        };
        let metadata = subscription.encode();
        let request = JoinGroupRequest {
            group_id: GROUP.to_owned(),
            session_timeout_ms: 30_000,
            rebalance_timeout_ms: 30_000,
            member_id: std::mem::take(&mut self.id),
            protocol_type: "consumer".to_owned(),
            protocols: vec![JoinGroupRequestProtocol { name: "sticky".to_owned(), metadata }],
            ..Default::default()
        };
        let joined = self.call(3, &request).await;
        if joined.error_code != 0 {
            return ErrorCode::from_code(joined.error_code);
        }
        self.id = joined.member_id;
        self.generation = joined.generation_id;
        let partitions = topics.iter().map(|topic| TopicPartition::new(*topic, 0)).collect();
        let assignment = Assignment { partitions, user_data: None }.encode(1);
        let request = SyncGroupRequest {
            group_id: GROUP.to_owned(),
            generation_id: self.generation,
            member_id: self.id.clone(),
            assignments: vec![SyncGroupRequestAssignment {
                member_id: self.id.clone(),
                assignment,
            }],
            ..Default::default()
        };
        let synced = self.call(3, &request).await;
        self.owned = Assignment::decode(synced.assignment).unwrap().partitions;
        ErrorCode::from_code(synced.error_code)
    }

    async fn heartbeat(&self) -> ErrorCode {
        let request = HeartbeatRequest {
            group_id: GROUP.to_owned(),
            generation_id: self.generation,
            member_id: self.id.clone(),
            group_instance_id: None,
        };
        ErrorCode::from_code(self.call(3, &request).await.error_code)
    }

    async fn expect_removal(&mut self) {
        assert_eq!(self.heartbeat().await, ErrorCode::UnknownMemberId);
        self.id.clear();
        self.owned.clear();
    }

    /// Commits this offset in both topics. Returns the offsets that the group has afterwards.
    async fn commit(&self, committed_offset: i64) -> Vec<Option<i64>> {
        let topic = |name: &str| OffsetCommitRequestTopic {
            name: name.to_owned(),
            partitions: vec![OffsetCommitRequestPartition {
                committed_offset,
                ..Default::default()
            }],
            ..Default::default()
        };
        let request = OffsetCommitRequest {
            group_id: GROUP.to_owned(),
            generation_id_or_member_epoch: self.generation,
            member_id: self.id.clone(),
            topics: TOPICS.map(topic).into(),
            ..Default::default()
        };
        assert_eq!(self.call(7, &request).await.topics[1].partitions[0].error_code, 0);
        self.offsets().await
    }

    async fn offsets(&self) -> Vec<Option<i64>> {
        let partitions = TOPICS.map(|topic| TopicPartition::new(topic, 0));
        let listed = self.client.admin().list_group_offsets(GROUP, Some(&partitions)).await;
        let listed = listed.unwrap().into_iter();
        listed.map(|(_, committed)| Some(committed.unwrap()?.offset)).collect()
    }

    async fn commit_in_transaction(&self, names_member: bool) -> ErrorCode {
        let request = InitProducerIdRequest {
            transactional_id: Some(GROUP.to_owned()),
            transaction_timeout_ms: 10_000,
            ..Default::default()
        };
        let coordinator = self.cluster.transaction_coordinator_of(GROUP).unwrap();
        let producer = loop {
            match ask(&self.cluster, coordinator, 4, &request).await {
                producer if producer.error_code == 0 => break producer,
                _ => sleep(SECOND).await,
            }
        };
        let partition =
            TxnOffsetCommitRequestPartition { committed_offset: 100, ..Default::default() };
        let request = TxnOffsetCommitRequest {
            transactional_id: GROUP.to_owned(),
            group_id: GROUP.to_owned(),
            producer_id: producer.producer_id,
            producer_epoch: producer.producer_epoch,
            generation_id: if names_member { self.generation } else { -1 },
            member_id: if names_member { self.id.clone() } else { String::new() },
            group_instance_id: None,
            topics: vec![TxnOffsetCommitRequestTopic {
                name: "orders".to_owned(),
                partitions: vec![partition],
                ..Default::default()
            }],
        };
        ErrorCode::from_code(self.call(5, &request).await.topics[0].partitions[0].error_code)
    }

    async fn recreate_orders(&self) {
        self.client.admin().delete_topic("orders").await.unwrap();
        create(&self.client, "orders").await;
        sleep(SECOND).await;
    }
}

/// Regression: a member committed its position in the deleted topic, and the group skipped as many
/// records of the new one.
#[test]
fn a_classic_group_reads_a_recreated_topic_from_its_start() {
    varve_test::run(async {
        let mut member = Member::start().await;
        assert_eq!(member.commit(50).await, [Some(50), Some(50)]);
        member.recreate_orders().await;
        assert_eq!(member.commit(100).await, [Some(0), Some(100)]);
        member.expect_removal().await;
        assert_eq!(member.join().await, ErrorCode::None);
        assert_eq!(member.heartbeat().await, ErrorCode::None);
        assert_eq!(member.commit(7).await, [Some(7), Some(7)]);
    });
}

/// Regression: its JoinGroup got the error, after which kafka-python and librdkafka can keep their positions.
#[test]
fn a_member_that_joins_before_its_heartbeat_stays_outdated() {
    varve_test::run(async {
        let mut member = Member::start().await;
        member.recreate_orders().await;
        assert_eq!(member.join().await, ErrorCode::None);
        assert_eq!(member.offsets().await, [Some(0), None]);
        assert_eq!(member.commit(100).await, [Some(0), Some(100)]);
        member.expect_removal().await;
    });
}

/// A member with a pattern has no position any more, so it need not be removed.
#[test]
fn a_member_that_gave_up_a_deleted_topic_gets_the_next_one_from_its_start() {
    varve_test::run(async {
        let mut member = Member::start().await;
        member.client.admin().delete_topic("orders").await.unwrap();
        assert_eq!(member.join_with(&TOPICS[1..]).await, ErrorCode::None);
        create(&member.client, "orders").await;
        sleep(SECOND).await;
        assert_eq!(member.heartbeat().await, ErrorCode::None);
        assert_eq!(member.join().await, ErrorCode::None);
        assert_eq!(member.offsets().await, [Some(0), None]);
        assert_eq!(member.heartbeat().await, ErrorCode::None);
        assert_eq!(member.commit(7).await, [Some(7), Some(7)]);
    });
}

#[test]
fn a_removed_member_cannot_commit_like_an_administrator_until_its_session_ends() {
    varve_test::run(async {
        let mut member = Member::start().await;
        member.recreate_orders().await;
        member.expect_removal().await;
        let offsets = [(TopicPartition::new("orders", 0), CommittedOffset::new(100))];
        let admin = member.client.admin();
        for expected in [Some(0), Some(100)] {
            drop(admin.alter_group_offsets(GROUP, &offsets).await);
            assert_eq!(member.offsets().await[0], expected);
            sleep(31 * SECOND).await;
        }
    });
}

/// Regression: only the memory of the former coordinator knew that the member would return.
#[test]
fn a_removed_member_cannot_commit_at_the_next_coordinator() {
    varve_test::run(async {
        let mut member = Member::start().await;
        member.recreate_orders().await;
        member.expect_removal().await;
        sleep(SECOND).await;
        member.cluster.crash(member.cluster.coordinator_of(GROUP).unwrap());
        sleep(5 * SECOND).await;
        let offsets = [(orders(), CommittedOffset::new(100))];
        drop(member.client.admin().alter_group_offsets(GROUP, &offsets).await);
        assert_eq!(member.offsets().await[0], Some(0));
        let began = member.cluster.now();
        assert_eq!(member.join().await, ErrorCode::None);
        assert!(member.cluster.now() - began < SECOND, "the group waits for no session");
    });
}

/// Regression: aiokafka repeated such a commit until the group was empty, and accepted its old positions.
#[test]
fn a_removed_member_gets_its_error_also_for_a_partition_that_the_new_topic_lacks() {
    varve_test::run(async {
        let mut member = Member::start().await;
        member.recreate_orders().await;
        member.expect_removal().await;
        for indexes in [&[0, 1][..], &[1]] {
            let partition = |index: &i32| OffsetCommitRequestPartition {
                partition_index: *index,
                ..Default::default()
            };
            let topic = OffsetCommitRequestTopic {
                name: "orders".to_owned(),
                partitions: indexes.iter().map(partition).collect(),
                ..Default::default()
            };
            let request = OffsetCommitRequest {
                group_id: GROUP.to_owned(),
                generation_id_or_member_epoch: -1,
                topics: vec![topic],
                ..Default::default()
            };
            for result in &member.call(7, &request).await.topics[0].partitions {
                assert_eq!(ErrorCode::from_code(result.error_code), ErrorCode::UnknownMemberId);
            }
        }
    });
}

/// Sarama and kafka-go keep their ID after the error of a heartbeat.
#[test]
fn a_removed_member_returns_at_once_but_only_with_a_new_id() {
    varve_test::run(async {
        let mut member = Member::start().await;
        member.recreate_orders().await;
        let began = member.cluster.now();
        assert_eq!(member.heartbeat().await, ErrorCode::UnknownMemberId);
        assert_eq!(member.join().await, ErrorCode::UnknownMemberId);
        assert_eq!(member.join().await, ErrorCode::None);
        assert!(member.cluster.now() - began < SECOND);
        assert_eq!(member.commit(7).await, [Some(7), Some(7)]);
    });
}

#[test]
fn the_next_coordinator_knows_the_topics_of_a_member() {
    varve_test::run(async {
        let mut member = Member::start().await;
        member.recreate_orders().await;
        member.cluster.crash(member.cluster.coordinator_of(GROUP).unwrap());
        sleep(5 * SECOND).await;
        member.expect_removal().await;
        assert_eq!(member.join().await, ErrorCode::None);
        assert_eq!(member.offsets().await, [Some(0), None]);
    });
}

#[test]
fn a_transaction_with_a_position_in_a_deleted_topic_must_abort() {
    for names_member in [true, false] {
        varve_test::run(async {
            let mut member = Member::start().await;
            member.recreate_orders().await;
            let code = member.commit_in_transaction(names_member).await;
            assert_eq!(code, ErrorCode::IllegalGeneration);
            member.expect_removal().await;
            assert_eq!(member.join().await, ErrorCode::None);
            assert_eq!(member.commit_in_transaction(names_member).await, ErrorCode::None);
        });
    }
}

#[test]
fn a_classic_member_of_a_consumer_group_loses_its_position_in_a_deleted_topic() {
    varve_test::run(async {
        let mut member = Member::start().await;
        create(&member.client, "other").await;
        let other = member.client.consumer(GROUP).subscribe(["other"]);
        let other = other.group_protocol(GroupProtocol::Consumer).commit(CommitPolicy::Manual);
        let _other = other.build().await.unwrap();
        sleep(SECOND).await;
        assert_eq!(member.join().await, ErrorCode::None);
        member.recreate_orders().await;
        assert_eq!(member.commit(100).await, [None, Some(100)]);
        assert_eq!(member.join().await, ErrorCode::UnknownMemberId);
        assert_eq!(member.join().await, ErrorCode::None);
    });
}
