//! Clients of the topic `orders`, for all tests against a simulated cluster.

use std::ops::Range;

use varve_client::{Client, CommitPolicy, Consumer, OffsetReset, Producer, ProducerRecord};

/// A few seeds, or as many as `VARVE_TEST_SEEDS` says.
pub(crate) fn seeds() -> Range<u64> {
    let count = std::env::var("VARVE_TEST_SEEDS").ok();
    1..1 + count.map_or(2, |count| count.parse::<u64>().unwrap())
}

pub(crate) async fn reader(client: &Client, group: &str, commit: CommitPolicy) -> Consumer {
    let consumer = client.consumer(group).subscribe(["orders"]).commit(commit);
    consumer.auto_offset_reset(OffsetReset::Earliest).build().await.unwrap()
}

pub(crate) async fn send(producer: &Producer, numbers: Range<i32>) {
    for number in numbers {
        producer.send(ProducerRecord::new("orders", number.to_string())).await.unwrap();
    }
}
