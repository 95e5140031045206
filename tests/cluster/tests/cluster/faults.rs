//! Clients of a simulated cluster during crashes, power failures and network partitions.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use varve_client::{
    CommitPolicy, ConsumeError, Consumer, NewTopic, OffsetReset, ProducerRecord, TopicPartition,
};
use varve_test::{BrokerId, TestCluster};

use crate::{for_each_seed, reader, seeds, send};

#[tokio::test(start_paused = true)]
async fn a_consumer_survives_a_crash() {
    let cluster = TestCluster::start(1).await;
    let client = cluster.client().await;
    let producer = client.producer().build().await.unwrap();
    let mut consumer = reader(&client, "billing", CommitPolicy::default()).await;
    send(&producer, 0..1).await;
    cluster.crash(cluster.leader_of("orders", 0).unwrap());
    send(&producer, 1..2).await;
    assert_eq!(receive(&mut consumer, 2).await, ["0", "1"]);
}

#[test]
fn a_group_resumes_where_it_committed() {
    for_each_seed(async |cluster| {
        let client = cluster.client().await;
        let producer = client.producer().build().await.unwrap();
        send(&producer, 0..10).await;
        let mut first = reader(&client, "billing", CommitPolicy::Manual).await;
        for record in 0..10 {
            let received = first.recv().await.unwrap().unwrap();
            if record < 6 {
                first.mark(&received);
            }
        }
        first.commit().await.unwrap();
        drop(first);

        // The group's coordinator fails first, and then the leader of the partition.
        let coordinator = cluster.coordinator_of("billing").unwrap();
        cluster.crash(coordinator);
        let mut second = reader(&client, "billing", CommitPolicy::Manual).await;
        assert_eq!(receive(&mut second, 4).await, ["6", "7", "8", "9"]);
        assert_ne!(cluster.coordinator_of("billing"), Some(coordinator));
        second.close().await.unwrap();
        cluster.restart(coordinator);
        cluster.settled().await.unwrap();
        cluster.power_cut(cluster.leader_of("orders", 0).unwrap());
        let mut third = reader(&client, "billing", CommitPolicy::Manual).await;
        assert_eq!(receive(&mut third, 4).await, ["6", "7", "8", "9"]);
    });
}

#[test]
fn network_partitions_lose_and_duplicate_nothing() {
    for_each_seed(async |cluster| {
        let client = cluster.client().await;
        let topic =
            NewTopic::new("orders").replication_factor(3).config("min.insync.replicas", "2");
        client.admin().create_topic(topic).await.unwrap();
        let producer = client.producer().linger(Duration::from_millis(2)).build().await.unwrap();
        let mut deliveries = Vec::new();
        for number in 0..400 {
            let record = ProducerRecord::new("orders", number.to_string());
            deliveries.push(producer.enqueue(record).await.unwrap());
            tokio::time::sleep(Duration::from_millis(10)).await;
            let leader = cluster.leader_of("orders", 0).unwrap();
            match number {
                100 | 200 => {
                    let others: Vec<_> =
                        cluster.brokers().into_iter().filter(|id| *id != leader).collect();
                    cluster.partition(&[leader], &others);
                }
                150 | 250 | 350 => cluster.heal(),
                300 => cluster.isolate(leader),
                _ => {}
            }
        }
        for delivery in deliveries {
            delivery.await.unwrap();
        }
        let mut consumer = reader(&client, "billing", CommitPolicy::Manual).await;
        let expected: Vec<_> = (0..400).map(|number| number.to_string()).collect();
        assert_eq!(receive(&mut consumer, 400).await, expected);
        let more = tokio::time::timeout(Duration::from_secs(10), consumer.recv()).await;
        assert!(more.is_err(), "{more:?}");
    });
}

#[test]
fn acknowledged_records_survive_a_power_cut_of_all_brokers() {
    for_each_seed(async |cluster| {
        let client = cluster.client().await;
        let producer = client.producer().build().await.unwrap();
        for round in 0..3 {
            send(&producer, round * 5..round * 5 + 5).await;
            for broker in cluster.brokers() {
                cluster.power_cut(broker);
            }
            for broker in cluster.brokers() {
                cluster.restart(broker);
            }
        }
        let mut consumer = reader(&client, "billing", CommitPolicy::Manual).await;
        let expected: Vec<_> = (0..15).map(|number| number.to_string()).collect();
        assert_eq!(receive(&mut consumer, 15).await, expected);
    });
}

#[tokio::test(start_paused = true)]
async fn members_share_partitions() {
    let cluster = TestCluster::builder().seed(5).brokers(5).start().await;
    let client = cluster.client().await;
    client.admin().create_topic(NewTopic::new("orders").partitions(6)).await.unwrap();
    let mut one = reader(&client, "billing", CommitPolicy::default()).await;
    let mut two = reader(&cluster.client().await, "billing", CommitPolicy::default()).await;
    let share = |share: usize| Duration::from_millis(100 * u64::try_from(share).unwrap());
    // `recv` is what keeps a member in its group.
    while one.assignment().len() != 3 || two.assignment().len() != 3 {
        let _ = tokio::time::timeout(share(1), one.recv()).await;
        let _ = tokio::time::timeout(share(1), two.recv()).await;
    }
    one.close().await.unwrap();
    while two.assignment().len() != 6 {
        let _ = tokio::time::timeout(share(1), two.recv()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_stopped_broker_continues() {
    let cluster = TestCluster::start(8).await;
    let client = cluster.client().await;
    let producer = client.producer().build().await.unwrap();
    send(&producer, 0..1).await;
    let leader = cluster.leader_of("orders", 0).unwrap();
    cluster.stop(leader);
    send(&producer, 1..2).await;
    assert_ne!(cluster.leader_of("orders", 0), Some(leader));
    cluster.resume(leader);
    cluster.settled().await.unwrap();
    assert_eq!(cluster.in_sync("orders", 0).len(), 3);
    let mut consumer = reader(&client, "billing", CommitPolicy::default()).await;
    assert_eq!(receive(&mut consumer, 2).await, ["0", "1"]);
}

#[test]
fn the_same_seed_gives_the_same_history() {
    let mut previous = None;
    for seed in seeds() {
        let first = Some(history(seed));
        assert_eq!(Some(history(seed)), first, "seed {seed}");
        assert_ne!(first, previous);
        previous = first;
    }
}

/// The events and received records of a cluster with several faults.
fn history(seed: u64) -> (u64, u64, Duration, Vec<(Duration, String)>) {
    varve_test::run(async {
        let cluster = TestCluster::start(seed).await;
        let client = cluster.client().await;
        client.admin().create_topic(NewTopic::new("orders").partitions(4)).await.unwrap();
        let producer = client.producer().build().await.unwrap();
        let commit = CommitPolicy::Marked { every: Duration::from_millis(300) };
        let mut one = reader(&client, "billing", commit).await;
        let mut two = reader(&cluster.client().await, "billing", commit).await;
        let mut seen = Vec::new();
        for number in 0..200 {
            let record = ProducerRecord::new("orders", number.to_string());
            let _delivery = producer.enqueue(record).await.unwrap();
            let leader = cluster.leader_of("orders", 1).unwrap();
            match number {
                40 => cluster.crash(leader),
                80 => cluster.brokers().into_iter().for_each(|id| {
                    if !cluster.is_running(id) {
                        cluster.restart(id);
                    }
                }),
                120 => cluster.isolate(leader),
                160 => cluster.heal(),
                _ => {}
            }
            for consumer in [&mut one, &mut two] {
                let wait = Duration::from_millis(20);
                if let Ok(received) = tokio::time::timeout(wait, consumer.recv()).await {
                    let received = received.unwrap().unwrap();
                    consumer.mark(&received);
                    seen.push((cluster.now(), format!("{received:?}")));
                }
            }
        }
        producer.close().await.unwrap();
        one.close().await.unwrap();
        two.close().await.unwrap();
        (cluster.history(), cluster.events(), cluster.now(), seen)
    })
}

#[tokio::test(start_paused = true)]
async fn idle_time_passes_quickly() {
    let cluster = TestCluster::start(6).await;
    let client = cluster.client().await;
    let producer = client.producer().build().await.unwrap();
    let consumer = client.consumer("billing").subscribe(["orders"]);
    let consumer = consumer.auto_offset_reset(OffsetReset::Earliest);
    // Both are shorter than the time that passes.
    let consumer = consumer.session_timeout(Duration::from_secs(10));
    let consumer = consumer.max_poll_interval(Duration::from_secs(30));
    let mut consumer = consumer.build().await.unwrap();
    send(&producer, 0..1).await;
    assert_eq!(receive(&mut consumer, 1).await, ["0"]);
    let (virtual_start, events) = (cluster.now(), cluster.events());
    #[expect(clippy::disallowed_methods, reason = "how long it takes is what is tested")]
    let start = Instant::now();
    let idle = Duration::from_secs(60);
    let more = tokio::time::timeout(idle, consumer.recv()).await;
    assert!(more.is_err(), "{more:?}");
    let (passed, events) = (cluster.now() - virtual_start, cluster.events() - events);
    assert!(passed >= idle, "{passed:?}");
    let took = start.elapsed();
    println!("{passed:?} with {events} events took {took:?}");
    assert!(took < passed, "{passed:?} with {events} events took {took:?}");
    // The consumer is still a member of its group.
    send(&producer, 1..2).await;
    assert_eq!(receive(&mut consumer, 1).await, ["1"]);
}

#[tokio::test(start_paused = true)]
async fn admin_requests_succeed() {
    let cluster = TestCluster::builder().racks(["a", "b", "c"]).start().await;
    let client = cluster.client().await;
    let admin = client.admin();
    let created = admin.create_topic(NewTopic::new("orders").partitions(2)).await.unwrap();
    let described = admin.describe_topic("orders").await.unwrap();
    assert_eq!(described.partitions.len(), 2, "{created:?}");
    assert_eq!(cluster.in_sync("orders", 0).len(), 3);
    let cluster_now = admin.describe_cluster().await.unwrap();
    let racks: BTreeMap<_, _> =
        cluster_now.brokers.iter().map(|broker| (broker.id, broker.rack.clone())).collect();
    assert_eq!(racks[&2].as_deref(), Some("b"));
    assert!(admin.list_groups(&[], &[]).await.unwrap().is_empty());
    admin.delete_topic("orders").await.unwrap();
    assert_eq!(cluster.leader_of("orders", 0), None);
}

async fn receive(consumer: &mut Consumer, count: usize) -> Vec<String> {
    let mut values = Vec::new();
    while values.len() < count {
        let received = tokio::time::timeout(Duration::from_secs(60), consumer.recv()).await;
        let record = received.expect("records come").unwrap().unwrap();
        values.push(record.value_str().unwrap().to_owned());
    }
    values
}

/// Regression: the consumer kept its position in the new topic, and skipped the records before it.
#[test]
fn a_consumer_notices_that_its_topic_was_created_again() {
    for reset in [OffsetReset::Earliest, OffsetReset::Latest, OffsetReset::Error] {
        varve_test::run(async {
            let client = TestCluster::start(1).await.client().await;
            let producer = client.producer().build().await.unwrap();
            send(&producer, 0..2).await;
            let consumer = client.consumer("billing").assign([("orders", 0)]);
            let mut consumer = consumer.auto_offset_reset(reset).build().await.unwrap();
            let at = TopicPartition::new("orders", 0);
            consumer.seek(&at, 0).unwrap();
            for _ in 0..2 {
                let record = consumer.recv().await.unwrap().unwrap();
                consumer.mark(&record);
            }
            // The new log has to grow past the position before the consumer fetches again.
            consumer.pause(&at).unwrap();
            tokio::time::sleep(Duration::from_secs(1)).await;
            client.admin().delete_topic("orders").await.unwrap();
            client.admin().create_topic(NewTopic::new("orders")).await.unwrap();
            send(&client.producer().build().await.unwrap(), 10..15).await;
            consumer.resume(&at).unwrap();
            if reset == OffsetReset::Error {
                let error = consumer.recv().await.unwrap_err();
                assert!(matches!(error, ConsumeError::TopicRecreated { .. }), "{error}");
                assert_eq!(consumer.commit().await.unwrap().offset(&at), None);
                consumer.seek(&at, 0).unwrap();
            }
            assert_eq!(consumer.recv().await.unwrap().unwrap().value_str(), Some("10"));
            assert_eq!(consumer.commit().await.unwrap().offset(&at), Some(0));
        });
    }
}

/// Regression: a member read the new topic under its old assignment, and again under the next one.
/// It also created the deleted topic by itself.
#[test]
fn a_member_reads_a_topic_that_is_created_again_once() {
    varve_test::run(async {
        let client = TestCluster::start(1).await.client().await;
        client.admin().create_topic(NewTopic::new("orders")).await.unwrap();
        let consumer = client.consumer("billing").subscribe(["orders"]);
        let mut consumer = consumer.auto_offset_reset(OffsetReset::Latest).build().await.unwrap();
        for round in 0..12 {
            let more = tokio::time::timeout(Duration::from_secs(3), consumer.recv()).await;
            assert!(more.is_err(), "{more:?}");
            client.admin().delete_topic("orders").await.unwrap();
            tokio::time::sleep(Duration::from_millis(round * round * 5)).await;
            client.admin().create_topic(NewTopic::new("orders")).await.unwrap();
            send(&client.producer().build().await.unwrap(), 0..2).await;
            assert_eq!(receive(&mut consumer, 2).await, ["0", "1"]);
        }
    });
}

/// Regression: an idle producer ignored that a connection closed, and sent records without a key to
/// the partition of a broker that had died seconds ago.
#[test]
fn records_without_a_key_avoid_a_dead_broker() {
    for broker in (1..=3).map(BrokerId) {
        varve_test::run(async {
            let cluster = TestCluster::start(1).await;
            let client = cluster.client().await;
            let topic = NewTopic::new("orders").partitions(3).replication_factor(1);
            client.admin().create_topic(topic).await.unwrap();
            let producer = client.producer().batch_size(1).build().await.unwrap();
            // Only one of the three brokers receives a record before the crash.
            send(&producer, 0..1).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
            cluster.crash(broker);
            tokio::time::sleep(Duration::from_millis(100)).await;
            let mut deliveries = Vec::new();
            for _ in 0..50 {
                deliveries.push(producer.enqueue(ProducerRecord::new("orders", "")).await.unwrap());
            }
            for delivery in deliveries {
                tokio::time::timeout(Duration::from_secs(5), delivery).await.unwrap().unwrap();
            }
        });
    }
}

/// No broker fails, so no record is lost. Only the time of the response shows this bug.
#[test]
#[should_panic(expected = "acknowledged records are committed")]
fn an_acknowledgement_before_replication_fails_the_test() {
    varve_test::run(async {
        let cluster = TestCluster::start(1).await;
        let producer = cluster.client().await.producer().build().await.unwrap();
        send(&producer, 0..1).await;
        varve_sabotage::set(Some(varve_sabotage::Sabotage::AcknowledgeBeforeReplicating));
        for broker in cluster.brokers() {
            cluster.delay_links(broker, Duration::from_millis(50), Duration::from_secs(1));
        }
        send(&producer, 1..5).await;
    });
}

/// No call of the client shows this bug.
#[test]
#[should_panic(expected = "violated")]
fn a_violated_invariant_fails_the_test() {
    varve_test::run(async {
        let cluster = TestCluster::start(1).await;
        let producer = cluster.client().await.producer().build().await.unwrap();
        crate::send(&producer, 0..1).await;
        varve_sabotage::set(Some(varve_sabotage::Sabotage::HighWatermarkAheadOfDurable));
        // The bug needs a follower that appends during its flush.
        for broker in cluster.brokers() {
            cluster.delay_syncs(broker, Duration::from_millis(100), Duration::from_secs(1));
            for number in 0..20 {
                drop(
                    producer
                        .enqueue(ProducerRecord::new("orders", number.to_string()))
                        .await
                        .unwrap(),
                );
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    });
}
