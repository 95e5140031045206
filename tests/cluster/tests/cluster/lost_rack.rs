//! A rack loses its power for good. The other brokers take over its replicas and its vote, while a
//! producer writes.

use std::collections::BTreeSet;
use std::time::Duration;

use varve_client::{CommitPolicy, ConfigChange, ConfigResource, NewTopic};
use varve_test::{TestCluster, TestClusterBuilder};

use crate::{reader, send};

const RACKS: i32 = 5;
/// The partitions of one topic.
const PARTITIONS: i32 = 100;
const SECOND: Duration = Duration::from_secs(1);

fn lose_a_rack(builder: TestClusterBuilder, broker_count: i32, topic_count: usize) {
    varve_test::run(async {
        let rack_of = |id: i32| (id - 1) % RACKS;
        let racks = (1..=broker_count).map(|id| rack_of(id).to_string());
        let cluster = builder.racks(racks).start().await;
        let client = cluster.client().await;
        let admin = client.admin();
        let delay = [ConfigChange::set("broker.replacement.delay.ms", "5000")];
        admin.alter_config(&ConfigResource::Cluster, &delay, false).await.unwrap();
        let names = Vec::from_iter((1..topic_count).map(|index| format!("topic-{index}")));
        let names = Vec::from_iter(names.iter().map(String::as_str).chain(["orders"]));
        for name in &names {
            admin.create_topic(NewTopic::new(*name).partitions(PARTITIONS)).await.unwrap();
        }
        let producer = client.producer().build().await.unwrap();
        send(&producer, 0..100).await;

        let lost_rack = rack_of(cluster.controller().unwrap().0);
        let is_lost = |id: i32| rack_of(id) == lost_rack;
        cluster
            .brokers()
            .into_iter()
            .filter(|id| is_lost(id.0))
            .for_each(|id| cluster.power_cut(id));
        let (lost_at, mut sent) = (cluster.now(), 100);
        loop {
            send(&producer, sent..sent + 20).await;
            sent += 20;
            tokio::time::sleep(2 * SECOND).await;
            let topics = admin.describe_topic_partitions(&names).await.unwrap();
            let mut partitions = topics.into_iter().flat_map(|(_, it)| it.unwrap().partitions);
            let is_whole = partitions.all(|it| {
                let racks: BTreeSet<_> = it.isr.iter().map(|id| rack_of(*id)).collect();
                it.replicas.len() == 3 && racks.len() == 3 && !racks.contains(&lost_rack)
            });
            let voters = admin.describe_quorum().await.unwrap().voters;
            if is_whole && voters.len() == 5 && !voters.iter().any(|voter| is_lost(voter.id)) {
                break;
            }
            assert!(
                cluster.now() - lost_at < 60 * SECOND,
                "{:?}",
                admin.describe_placement().await
            );
        }
        println!("whole again {:?} after the loss", cluster.now() - lost_at);

        let mut consumer = reader(&client, "audit", CommitPolicy::Manual).await;
        let mut numbers: Vec<i32> = Vec::new();
        while let Ok(record) = tokio::time::timeout(3 * SECOND, consumer.recv()).await {
            numbers.push(record.unwrap().unwrap().value_str().unwrap().parse().unwrap());
        }
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(0..sent));
    });
}

#[test]
fn ten_brokers_replace_a_rack() {
    lose_a_rack(TestCluster::builder(), 10, 1);
}

#[test]
#[ignore = "takes minutes; the nightly checks run it"]
fn fifty_brokers_with_20_000_partitions_replace_a_rack() {
    lose_a_rack(TestCluster::builder().without_invariants(), 50, 200);
}
