//! The client guide's tests on a cluster in memory.

use std::error::Error;

use varve_client::{IsolationLevel, OffsetReset, ProducerRecord};
use varve_test::TestCluster;

pub(super) const SOURCE: &str = include_str!("testing.rs");

#[tokio::test(start_paused = true)]
async fn billing_survives_a_crash() -> Result<(), Box<dyn Error>> {
    let cluster = TestCluster::start(7).await;
    let client = cluster.client().await;
    let producer = client.producer().build().await?;
    let consumer = client.consumer("billing").subscribe(["orders"]);
    let mut orders = consumer.auto_offset_reset(OffsetReset::Earliest).build().await?;

    producer.send(ProducerRecord::new("orders", "before")).await?;
    cluster.crash(cluster.leader_of("orders", 0).unwrap());
    producer.send(ProducerRecord::new("orders", "after")).await?;

    assert_eq!(orders.recv().await?.unwrap().value_str(), Some("before"));
    assert_eq!(orders.recv().await?.unwrap().value_str(), Some("after"));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn only_committed_payments_are_visible() -> Result<(), Box<dyn Error>> {
    let cluster = TestCluster::start(7).await;
    let client = cluster.client().await;
    let producer = client.producer().transactional_id("payments-1").build().await?;

    let txn = producer.begin().await?;
    txn.send(ProducerRecord::new("payments", "20 EUR")).await?;
    txn.abort().await?;
    let txn = producer.begin().await?;
    txn.send(ProducerRecord::new("payments", "30 EUR")).await?;
    cluster.crash(cluster.leader_of("payments", 0).unwrap());
    txn.commit().await?;

    let consumer = client.consumer("audit").subscribe(["payments"]);
    let consumer = consumer.isolation_level(IsolationLevel::ReadCommitted);
    let mut payments = consumer.auto_offset_reset(OffsetReset::Earliest).build().await?;
    assert_eq!(payments.recv().await?.unwrap().value_str(), Some("30 EUR"));
    Ok(())
}
