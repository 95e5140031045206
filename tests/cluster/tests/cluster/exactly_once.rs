//! Processing records exactly once: long outages, and the end of a run.

use std::time::Duration;

use varve_client::{
    Client, Consumer, ConsumerBuilder, ExactlyOnce, ExactlyOnceError, IsolationLevel, NewTopic,
    OffsetReset, ProducerRecord,
};
use varve_test::TestCluster;

/// Longer than all timeouts of [`with_short_timeouts`].
const OUTAGE: Duration = Duration::from_secs(40);
/// A test that takes longer counts as failed.
const LIMIT: Duration = Duration::from_secs(360);
/// A member that did not leave its group blocks the others for `session_timeout`, which is longer.
const JOIN_LIMIT: Duration = Duration::from_secs(20);

async fn start() -> (TestCluster, Client) {
    let cluster = TestCluster::start(1).await;
    let builder = cluster.client_builder().api_timeout(Duration::from_secs(6));
    let builder = builder.connect_timeout(Duration::from_secs(1));
    let client = builder.request_timeout(Duration::from_secs(3)).build().await.unwrap();
    for topic in ["orders", "bills"] {
        client.admin().create_topic(NewTopic::new(topic)).await.unwrap();
    }
    (cluster, client)
}

/// Sets a tenth of the default timeouts, because each simulated second takes time.
fn with_short_timeouts(run: ExactlyOnce) -> ExactlyOnce {
    let run = run.consumer(|consumer| {
        let consumer = consumer.session_timeout(Duration::from_secs(6));
        consumer.max_poll_interval(Duration::from_secs(30))
    });
    run.producer(|producer| {
        let producer = producer.request_timeout(Duration::from_secs(3));
        let producer = producer.delivery_timeout(Duration::from_secs(12));
        let producer = producer.max_block(Duration::from_secs(6));
        producer.transaction_timeout(Duration::from_secs(6))
    })
}

async fn order(client: &Client, value: &'static str) {
    let producer = client.producer().build().await.unwrap();
    producer.send(ProducerRecord::new("orders", value)).await.unwrap();
}

async fn first_committed(consumer: ConsumerBuilder) -> Consumer {
    let consumer = consumer.isolation_level(IsolationLevel::ReadCommitted);
    consumer.auto_offset_reset(OffsetReset::Earliest).build().await.unwrap()
}

async fn next(consumer: &mut Consumer) -> String {
    consumer.recv().await.unwrap().unwrap().value_str().unwrap().to_owned()
}

/// Regression: an outage that was longer than `api_timeout` ended the run. Here, the outage begins
/// at different times of a transaction.
#[test]
fn a_long_outage_does_not_end_a_run() {
    for begins_after_ms in [0, 1, 3, 10, 30] {
        println!("outage {begins_after_ms} ms after the record");
        varve_test::run(async {
            let (cluster, client) = start().await;
            let billing = client.exactly_once("billing").read(["orders"]);
            let billing = with_short_timeouts(billing).run(async |orders, transaction| {
                for order in orders {
                    let bill = order.value_str().unwrap().to_owned();
                    transaction.send(ProducerRecord::new("bills", bill)).await?;
                }
                Ok(())
            });
            let checking = async {
                let bills = client.consumer("").assign([("bills", 0)]);
                let mut bills = first_committed(bills).await;
                order(&client, "first").await;
                assert_eq!(next(&mut bills).await, "first");
                order(&client, "second").await;
                tokio::time::sleep(Duration::from_millis(begins_after_ms)).await;
                cluster.isolate_clients();
                tokio::time::sleep(OUTAGE).await;
                cluster.heal();
                assert_eq!(next(&mut bills).await, "second");
                order(&client, "third").await;
                // A bill that was written twice would come before.
                assert_eq!(next(&mut bills).await, "third");
            };
            tokio::select! {
                ended = billing => panic!("the run has ended: {ended:?}"),
                checked = tokio::time::timeout(LIMIT, checking) => checked.unwrap(),
            }
        });
    }
}

#[test]
fn a_run_leaves_its_group_after_an_error() {
    varve_test::run(async {
        let (cluster, client) = start().await;
        order(&client, "first").await;
        let billing = client.exactly_once("billing").read(["orders"]);
        let failed = billing.run(async |_, _| Err("no such customer".into())).await;
        assert!(matches!(failed, Err(ExactlyOnceError::Handler(_))), "{failed:?}");
        let failed_at = cluster.now();
        let consumer = client.consumer("billing").subscribe(["orders"]);
        assert_eq!(next(&mut first_committed(consumer).await).await, "first");
        let waited = cluster.now() - failed_at;
        assert!(waited < JOIN_LIMIT, "{waited:?}");
    });
}
