//! Retention deletes nothing because of outdated settings or a wrong clock.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use varve_client::{Client, CommitPolicy, ConfigChange, ConfigResource, NewTopic, TopicPartition};
use varve_test::{BrokerId, TestCluster};

use crate::{for_each_seed, reader, send};

const SECOND: Duration = Duration::from_secs(1);
const LEADER: BrokerId = BrokerId(3);

async fn create(cluster: &TestCluster, retention_ms: &str) -> Client {
    let client = cluster.client().await;
    let topic = NewTopic::new("orders")
        .assignment(0, vec![LEADER.0, 1, 2])
        .config("retention.ms", retention_ms);
    client
        .admin()
        .create_topic(topic.config("message.timestamp.type", "LogAppendTime"))
        .await
        .unwrap();
    client
}

async fn check_first_record(cluster: &TestCluster, client: &Client) {
    sleep(45 * SECOND).await;
    assert_eq!(cluster.leader_of("orders", 0), Some(LEADER));
    let mut consumer = reader(client, "audit", CommitPolicy::Manual).await;
    let first = timeout(30 * SECOND, consumer.recv()).await.expect("the records are kept");
    assert_eq!(first.unwrap().unwrap().value_str().unwrap(), "0");
}

#[test]
fn a_leader_that_is_cut_off_deletes_nothing() {
    for_each_seed(async |cluster| {
        let client = create(&cluster, "30000").await;
        send(&client.producer().build().await.unwrap(), 0..3).await;
        cluster.isolate(LEADER);
        sleep(5 * SECOND).await;
        let topic = ConfigResource::Topic("orders".to_owned());
        let admin = cluster.client().await.admin();
        admin
            .alter_config(&topic, &[ConfigChange::set("retention.ms", "-1")], false)
            .await
            .unwrap();
        sleep(70 * SECOND).await;
        cluster.heal();
        check_first_record(&cluster, &client).await;
    });
}

/// Only the former leader has applied the deletion. It must copy the records again before it leads.
#[test]
fn a_deletion_that_reached_no_follower_does_not_take_effect_later() {
    for_each_seed(async |cluster| {
        let client = create(&cluster, "-1").await;
        send(&client.producer().build().await.unwrap(), 0..3).await;
        cluster.partition(&[LEADER], &[BrokerId(1), BrokerId(2)]);
        let partitions = [(TopicPartition::new("orders", 0), 2)];
        let deleted = timeout(SECOND / 5, client.admin().delete_records(&partitions)).await;
        assert!(deleted.is_err(), "{deleted:?}");
        sleep(20 * SECOND).await;
        cluster.heal();
        check_first_record(&cluster, &client).await;
    });
}

#[test]
fn records_of_a_leader_whose_clock_is_behind_do_not_expire() {
    for_each_seed(async |cluster| {
        let client = create(&cluster, "3600000").await;
        sleep(SECOND).await;
        cluster.simulation().set_wall_skew(cluster.index(LEADER), -7_200_000);
        send(&client.producer().build().await.unwrap(), 0..3).await;
        cluster.simulation().set_wall_skew(cluster.index(LEADER), 0);
        check_first_record(&cluster, &client).await;
    });
}
