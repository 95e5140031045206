//! The lag of a group is the number of records that a `read_committed` consumer would receive.

use std::time::Duration;

use varve_client::{Client, CommittedOffset, NewTopic, ProducerRecord, TopicPartition};
use varve_test::TestCluster;

use crate::seeds;

const SECOND: Duration = Duration::from_secs(1);

async fn commit(client: &Client, offsets: impl IntoIterator<Item = (i32, i64)>) {
    let offset = |(partition, offset)| {
        (TopicPartition::new("orders", partition), CommittedOffset::new(offset))
    };
    let offsets: Vec<_> = offsets.into_iter().map(offset).collect();
    let results = client.admin().alter_group_offsets("billing", &offsets).await.unwrap();
    assert!(results.iter().all(|(_, result)| result.is_ok()), "{results:?}");
}

/// Regression: a coordinator counted only the partitions of which it had a replica.
#[test]
fn lag_covers_the_partitions_of_all_brokers_also_after_a_failover() {
    for seed in seeds() {
        varve_test::run(async {
            let cluster = TestCluster::builder().seed(seed).brokers(5).start().await;
            let client = cluster.client().await;
            client.admin().create_topic(NewTopic::new("orders").partitions(10)).await.unwrap();
            let producer = client.producer().build().await.unwrap();
            for number in 0..50 {
                producer
                    .send(ProducerRecord::new("orders", "x").partition(number % 10))
                    .await
                    .unwrap();
            }
            commit(&client, (0..10).map(|partition| (partition, 2))).await;
            for _ in 0..2 {
                tokio::time::sleep(20 * SECOND).await;
                let coordinator = cluster.coordinator_of("billing").unwrap();
                let measured = client.admin().describe_lag("billing").await.unwrap();
                let listed = client.admin().list_lags(coordinator.0).await.unwrap();
                assert_eq!(
                    [measured.records(), listed[0].records(), measured.history[0].records],
                    [30; 3]
                );
                assert!(measured.age_ms() >= Some(20_000), "{measured:?}");
                cluster.crash(coordinator);
                tokio::time::sleep(5 * SECOND).await;
                cluster.restart(coordinator);
            }
        });
    }
}

#[test]
fn markers_and_aborted_records_are_no_lag() {
    varve_test::run(async {
        let cluster = TestCluster::start(1).await;
        let client = cluster.client().await;
        client.admin().create_topic(NewTopic::new("orders").partitions(1)).await.unwrap();
        let producer = client.producer().transactional_id("t").build().await.unwrap();
        // Each transaction has two records and a marker.
        for is_committed in [false, true, false, true, false] {
            let transaction = producer.begin().await.unwrap();
            for _ in 0..2 {
                transaction.send(ProducerRecord::new("orders", "x")).await.unwrap();
            }
            if is_committed { transaction.commit().await } else { transaction.abort().await }
                .unwrap();
        }
        tokio::time::sleep(SECOND).await;
        for (offset, records, first_offset) in
            [(0, 4, 3), (4, 3, 4), (5, 2, 9), (11, 0, -1), (15, 0, -1)]
        {
            commit(&client, [(0, offset)]).await;
            let unread = client.admin().describe_lag("billing").await.unwrap().topics[0].partitions
                [0]
            .unread;
            assert_eq!(
                (unread.records, unread.first_offset),
                (records, first_offset),
                "from {offset}"
            );
            assert_eq!(unread.age_ms == 0, records == 0, "from {offset}");
        }
    });
}

#[test]
fn the_time_to_loss_predicts_when_retention_deletes_a_record() {
    let by_time = [("retention.ms", "120000"), ("segment.ms", "10000")];
    let by_size = [("retention.bytes", "6000000"), ("segment.bytes", "1048576")];
    for settings in [by_time, by_size] {
        varve_test::run(async {
            let cluster = TestCluster::start(1).await;
            let client = cluster.client().await;
            let topic = settings
                .iter()
                .fold(NewTopic::new("orders"), |topic, (key, value)| topic.config(*key, *value));
            client.admin().create_topic(topic.partitions(1)).await.unwrap();
            commit(&client, [(0, 0)]).await;
            let producer = client.producer().build().await.unwrap();
            let (began, mut predicted) = (cluster.now(), None);
            loop {
                producer.send(ProducerRecord::new("orders", vec![0; 50_000])).await.unwrap();
                tokio::time::sleep(SECOND).await;
                let lag = client.admin().describe_lag("billing").await.unwrap();
                if lag.topics[0].partitions[0].unread.log_start > 0 {
                    break;
                }
                if predicted.is_none() && cluster.now() - began > 40 * SECOND {
                    predicted = Some(
                        cluster.now()
                            + Duration::from_millis(lag.time_to_loss_ms().unwrap().unsigned_abs()),
                    );
                }
            }
            assert!(
                predicted.unwrap().abs_diff(cluster.now()) < 10 * SECOND,
                "{settings:?}: {predicted:?} {:?}",
                cluster.now()
            );
        });
    }
}
