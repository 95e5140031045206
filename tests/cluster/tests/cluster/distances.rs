//! Brokers and clients that are far apart, and name servers that are slow. None of that is a fault.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use varve_client::{
    CommitPolicy, ConfigChange, ConfigResource, NewTopic, OffsetReset, ProducerRecord, Transition,
};
use varve_inspect::{Facts, why_slow};
use varve_test::{BrokerId, TestCluster};

use crate::{for_each_seed, send};

const SECOND: Duration = Duration::from_secs(1);
const FOR_EVER_US: u64 = u64::MAX;

/// Sets the round trips between the machines 0 and 1, 0 and 2, and 1 and 2.
fn spread(cluster: &TestCluster, round_trips_ms: [u64; 3]) {
    for ((one, other), ms) in [(0, 1), (0, 2), (1, 2)].into_iter().zip(round_trips_ms) {
        cluster.simulation().delay_link(one, other, 500 * ms, FOR_EVER_US);
        cluster.simulation().delay_link(other, one, 500 * ms, FOR_EVER_US);
    }
}

/// Returns the values that a member receives, and the partitions that it has in the end.
async fn read(cluster: &TestCluster, round_trip_ms: u64) -> (Vec<String>, usize) {
    let client = cluster.distant_client(Duration::from_millis(round_trip_ms));
    let client = client.build().await.unwrap();
    let commit = CommitPolicy::Polled { every: 5 * SECOND };
    let consumer = client.consumer("readers").subscribe(["orders"]).commit(commit);
    let mut consumer = consumer.auto_offset_reset(OffsetReset::Earliest).build().await.unwrap();
    let mut values = Vec::new();
    let reading = async {
        while let Some(record) = consumer.recv().await.unwrap() {
            values.push(String::from_utf8(record.value.unwrap().to_vec()).unwrap());
        }
    };
    timeout(75 * SECOND, reading).await.unwrap_err();
    (values, consumer.assignment().len())
}

#[test]
fn without_a_fault_no_member_loses_a_partition_and_no_broker_is_removed() {
    for_each_seed(async |cluster| {
        let client = cluster.client().await;
        client.admin().create_topic(NewTopic::new("orders").partitions(8)).await.unwrap();
        let began_ms = cluster.wall_ms();
        let controller = cluster.controller();
        spread(&cluster, [1, 30, 70]);
        cluster.simulation().delay_lookups(1_200_000, FOR_EVER_US);
        let producer = client.producer().build().await.unwrap();
        let writing = async {
            for number in 0..200 {
                let record = ProducerRecord::new("orders", number.to_string());
                producer.send(record.partition(number % 8)).await.unwrap();
                sleep(SECOND / 10).await;
            }
        };
        let members = join_all([1, 100, 300, 600].map(|ms| read(&cluster, ms)));
        let ((), members) = tokio::join!(writing, members);
        let (values, partitions): (Vec<_>, Vec<_>) = members.into_iter().unzip();
        let mut numbers: Vec<i32> =
            values.concat().iter().map(|text| text.parse().unwrap()).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(0..200));
        assert!(partitions.iter().all(|count| *count >= 2), "{partitions:?}");
        let events = client.admin().describe_events(None, began_ms, 1_000).await.unwrap();
        let is_removal =
            |transition| matches!(transition, &Transition::Fenced | &Transition::Ejected);
        assert!(!events.iter().any(|event| is_removal(&event.transition)), "{events:#?}");
        assert_eq!(cluster.controller(), controller);
    });
}

/// Regression: a round trip of more than 100 ms ejected a broker for good.
#[test]
fn a_broker_that_has_always_been_far_away_is_not_ejected() {
    varve_test::run(async {
        let cluster = TestCluster::start(1).await;
        spread(&cluster, [1, 140, 140]);
        cluster.brokers().into_iter().for_each(|broker| cluster.crash(broker));
        cluster.brokers().into_iter().for_each(|broker| cluster.restart(broker));
        sleep(30 * SECOND).await;
        let image = cluster.newest_image().unwrap();
        assert!(image.brokers().all(|broker| broker.is_active()), "{image:#?}");
    });
}

/// Regression: the lookup counted towards the second that a dial may take.
#[test]
fn a_broker_returns_although_lookups_are_slow() {
    for_each_seed(async |cluster| {
        send(&cluster.client().await.producer().build().await.unwrap(), 0..1).await;
        cluster.simulation().delay_lookups(3_000_000, FOR_EVER_US);
        cluster.crash(BrokerId(3));
        sleep(2 * SECOND).await;
        cluster.restart(BrokerId(3));
        timeout(10 * SECOND, cluster.settled()).await.unwrap().unwrap();
    });
}

#[test]
fn the_last_answer_serves_while_lookups_fail() {
    for_each_seed(async |cluster| {
        send(&cluster.client().await.producer().build().await.unwrap(), 0..1).await;
        cluster.simulation().delay_lookups(u64::MAX, FOR_EVER_US);
        cluster.isolate(BrokerId(3));
        sleep(10 * SECOND).await;
        cluster.heal();
        timeout(10 * SECOND, cluster.settled()).await.unwrap().unwrap();
    });
}

/// Regression: a handshake had one second at every attempt.
#[test]
fn brokers_connect_over_a_link_that_needs_more_than_a_second() {
    varve_test::run(async {
        let cluster = TestCluster::builder().brokers(4).start().await;
        let timeout_ms = ConfigChange::set("broker.session.timeout.ms", "9000");
        let admin = cluster.client().await.admin();
        admin.alter_config(&ConfigResource::Cluster, &[timeout_ms], false).await.unwrap();
        sleep(SECOND).await;
        let far = cluster
            .brokers()
            .into_iter()
            .rfind(|broker| Some(*broker) != cluster.controller())
            .unwrap();
        cluster.isolate(far);
        sleep(4 * SECOND).await;
        cluster.heal();
        cluster.delay_links(far, 6 * SECOND / 5, 60 * SECOND);
        sleep(30 * SECOND).await;
        assert!(!cluster.newest_image().unwrap().broker(far).unwrap().is_fenced);
    });
}

/// Regression: consumers got no offsets, and nothing named the cause.
#[test]
fn why_names_the_setting_that_very_distant_brokers_need() {
    for_each_seed(async |cluster| {
        let client = cluster.client().await;
        let is_named = async || {
            let facts =
                Facts::gather(&client.admin(), cluster.wall_ms(), 60 * SECOND).await.unwrap();
            why_slow(&facts).iter().any(|finding| finding.kind == "short-lease")
        };
        assert!(!is_named().await);
        spread(&cluster, [250; 3]);
        sleep(20 * SECOND).await;
        assert!(is_named().await);
        let change = [ConfigChange::set("broker.session.timeout.ms", "9000")];
        client.admin().alter_config(&ConfigResource::Cluster, &change, false).await.unwrap();
        sleep(10 * SECOND).await;
        assert!(!is_named().await);
    });
}
