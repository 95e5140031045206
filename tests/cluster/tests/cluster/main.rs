//! Tests of the client crate and of brokers in a simulated cluster. Their clients use the topic `orders`.

mod blocking;
mod client_defaults;
mod commits;
mod consumer_groups;
mod distances;
mod documented_limits;
mod exactly_once;
mod faults;
mod group_undo;
mod history;
mod lag;
mod late_requests;
mod log_dirs;
mod lost_rack;
mod mirrors;
mod positions;
mod queues;
mod quotes;
mod replaced_brokers;
mod replicas;
mod retention;
mod shutdown;
mod sick_brokers;
mod silent_broker;
mod tiering;
mod transactions;
mod undo;
mod waits;
mod why;

use std::ops::Range;

use varve_client::{
    Client, CommitPolicy, ConfigChange, ConfigResource, Consumer, OffsetReset, Producer,
    ProducerRecord,
};
use varve_test::TestCluster;

/// A few seeds, or as many as `VARVE_TEST_SEEDS` says.
fn seeds() -> Range<u64> {
    let count = std::env::var("VARVE_TEST_SEEDS").ok();
    1..1 + count.map_or(2, |count| count.parse::<u64>().unwrap())
}

fn for_each_seed(test: impl AsyncFn(TestCluster)) {
    for seed in seeds() {
        println!("seed {seed}");
        varve_test::run(async { test(TestCluster::start(seed).await).await });
    }
}

async fn configure_group(client: &Client, group: &str, settings: &[(&str, &str)]) {
    let changes: Vec<_> =
        settings.iter().map(|(key, value)| ConfigChange::set(*key, *value)).collect();
    client
        .admin()
        .alter_config(&ConfigResource::Group(group.to_owned()), &changes, false)
        .await
        .unwrap();
    // All brokers apply them.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
}

async fn reader(client: &Client, group: &str, commit: CommitPolicy) -> Consumer {
    let consumer = client.consumer(group).subscribe(["orders"]).commit(commit);
    consumer.auto_offset_reset(OffsetReset::Earliest).build().await.unwrap()
}

async fn send(producer: &Producer, numbers: Range<i32>) {
    for number in numbers {
        producer.send(ProducerRecord::new("orders", number.to_string())).await.unwrap();
    }
}
