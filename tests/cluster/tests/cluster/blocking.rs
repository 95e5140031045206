//! The client without async code, with a simulated cluster in real time.

use std::collections::BTreeSet;
use std::time::Duration;

use varve_client::blocking::Client;
use varve_client::{NewTopic, OffsetReset, ProducerRecord};
use varve_test::TestCluster;

const RECORDS: usize = 100;
/// How long a record may take to arrive.
const LIMIT: Duration = Duration::from_secs(30);

#[test]
fn records_are_sent_and_received_without_async_code() {
    // The cluster runs on this runtime, and the client on its own.
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(1).enable_time().build().unwrap();
    let cluster = runtime.block_on(TestCluster::start(1));
    let client = Client::build(cluster.client_builder()).unwrap();
    let admin = client.admin();
    admin.create_topic(NewTopic::new("orders").partitions(3)).unwrap();

    let producer = client.producer().unwrap();
    let mut deliveries = Vec::new();
    for number in 0..RECORDS {
        let record = ProducerRecord::new("orders", number.to_string());
        deliveries.push(producer.enqueue(record).unwrap());
    }
    for delivery in deliveries {
        producer.wait(delivery).unwrap();
    }
    producer.close().unwrap();

    let consumer = client.consumer("billing", |consumer| {
        consumer.subscribe(["orders"]).auto_offset_reset(OffsetReset::Earliest)
    });
    let mut consumer = consumer.unwrap();
    let mut values = BTreeSet::new();
    while values.len() < RECORDS {
        let record = consumer.recv_timeout(LIMIT).unwrap().expect("a record arrives in time");
        values.insert(record.value_str().unwrap().to_owned());
        consumer.mark(&record);
    }
    consumer.close().unwrap();
    let offsets = admin.call(async |admin| admin.list_group_offsets("billing", None).await);
    let committed = offsets.unwrap().into_iter().filter_map(|(_, offset)| offset.unwrap());
    assert_eq!(committed.map(|committed| committed.offset).sum::<i64>(), 100);
}
