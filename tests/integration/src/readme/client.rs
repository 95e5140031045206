//! The README's program for the client crate.

use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::Notify;
use varve_client::ConsumerRecord;

pub(super) const SOURCE: &str = include_str!("client.rs");

const TIME_MAX: Duration = Duration::from_secs(60);

/// Runs the program until it has processed a record.
pub(super) fn run(address: SocketAddr) {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let processed = Notify::new();
        let process = async |record: &ConsumerRecord| {
            assert!(record.value_str().is_some());
            processed.notify_one();
            Ok(())
        };
        let address = address.to_string();
        let finished = async {
            tokio::select! {
                ended = produce_and_consume(&address, process) => panic!("{ended:?}"),
                () = processed.notified() => {}
            }
        };
        tokio::time::timeout(TIME_MAX, finished).await.unwrap();
    });
}

async fn produce_and_consume(
    address: &str,
    process: impl AsyncFn(&ConsumerRecord) -> Result<(), Box<dyn Error>>,
) -> Result<(), Box<dyn Error>> {
    use std::time::Duration;
    use varve_client::{Client, CommitPolicy, OffsetReset, ProducerRecord};

    let client = Client::connect(address).await?;

    let producer = client.producer().build().await?; // acks=all and idempotent by default
    let written = producer.send(ProducerRecord::new("orders", "hello").key("user-1")).await?;
    println!("partition {}, offset {}", written.partition, written.offset);
    producer.close().await?;

    let mut consumer = client
        .consumer("billing") // the consumer group
        .subscribe(["orders"])
        .auto_offset_reset(OffsetReset::Earliest)
        .commit(CommitPolicy::Marked { every: Duration::from_secs(5) })
        .build()
        .await?;
    while let Some(record) = consumer.recv().await? {
        process(&record).await?;
        consumer.mark(&record); // processed: its offset may be committed
    }
    consumer.close().await?;
    Ok(())
}
