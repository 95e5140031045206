//! The client guide's programs, run on a cluster in memory.

use std::error::Error;
use std::time::Duration;

use varve_client::{Client, Concurrency, NewTopic, OffsetReset, ProducerRecord, TopicPartition};
use varve_test::TestCluster;

pub(super) const SOURCE: &str = include_str!("guide.rs");

/// Records that `produce` and `handle_errors` write.
const RECORDS: i64 = 1_002;
/// Virtual time after which a consumer has read and committed all records.
const CONSUMED_AFTER: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn the_client_guide_runs() -> Result<(), Box<dyn Error>> {
    let cluster = TestCluster::start(1).await;
    let client = cluster.client().await;
    produce(&client).await?;
    handle_errors(&client).await?;
    manage_topics(&client).await?;
    configure(&client).await?;
    // These wait for further records and never end by themselves.
    let consumed = tokio::time::timeout(CONSUMED_AFTER, consume(&client)).await;
    assert!(consumed.is_err(), "{consumed:?}");
    assert_eq!(committed(&client, "billing").await?, RECORDS);
    let consumed = tokio::time::timeout(CONSUMED_AFTER, consume_in_parallel(&client)).await;
    assert!(consumed.is_err(), "{consumed:?}");
    assert_eq!(committed(&client, "workers").await?, RECORDS);
    let copied = tokio::time::timeout(CONSUMED_AFTER, copy(&client)).await;
    assert!(copied.is_err(), "{copied:?}");
    assert_eq!(committed(&client, "copier").await?, 1);
    let producer = client.producer().build().await?;
    client.admin().create_topic(NewTopic::new("emails").partitions(1)).await?;
    client.admin().alter_share_offsets("mailers", &[(TopicPartition::new("emails", 0), 0)]).await?;
    for is_manual in [false, true] {
        producer.send(ProducerRecord::new("emails", "hello")).await?;
        let working = async { if is_manual { decide(&client).await } else { work(&client).await } };
        let worked = tokio::time::timeout(CONSUMED_AFTER, working).await;
        assert!(worked.is_err(), "{worked:?}");
        assert_eq!(client.admin().list_share_offsets("mailers").await?.remove(0).1?.lag, Some(0));
    }
    Ok(())
}

/// The sum of a group's committed offsets.
async fn committed(client: &Client, group: &str) -> Result<i64, Box<dyn Error>> {
    let mut sum = 0;
    for (_, offset) in client.admin().list_group_offsets(group, None).await? {
        sum += offset?.map_or(0, |committed| committed.offset);
    }
    Ok(sum)
}

async fn produce(client: &Client) -> Result<(), Box<dyn Error>> {
    let producer = client.producer().build().await?;
    let written = producer.send(ProducerRecord::new("orders", "hello").key("user-1")).await?;
    println!("partition {}, offset {}", written.partition, written.offset);

    let mut deliveries = Vec::new();
    for number in 0..1_000 {
        let record = ProducerRecord::new("orders", format!("order {number}"));
        deliveries.push(producer.enqueue(record).await?);
    }
    for delivery in deliveries {
        delivery.await?;
    }
    producer.close().await?;
    Ok(())
}

async fn handle_errors(client: &Client) -> Result<(), Box<dyn Error>> {
    let producer = client.producer().build().await?;
    match producer.send(ProducerRecord::new("orders", "hello")).await {
        Ok(written) => println!("written at offset {}", written.offset),
        Err(error) if error.possibly_written() => println!("may have been written: {error}"),
        Err(error) => println!("not written, safe to send again: {error}"),
    }
    producer.close().await?;
    Ok(())
}

async fn consume(client: &Client) -> Result<(), Box<dyn Error>> {
    let mut consumer = client
        .consumer("billing") // the consumer group
        .subscribe(["orders"])
        .auto_offset_reset(OffsetReset::Earliest)
        .build()
        .await?;
    while let Some(record) = consumer.recv().await? {
        println!("{:?}: {:?}", record.key_str(), record.value_str());
        consumer.mark(&record);
    }
    consumer.close().await?;
    Ok(())
}

async fn copy(client: &Client) -> Result<(), Box<dyn Error>> {
    let producer = client.producer().build().await?;
    producer.send(ProducerRecord::new("payments", "20 EUR").key("user-1")).await?;
    let consumer = client.consumer("copier").subscribe(["payments"]);
    let mut consumer = consumer.auto_offset_reset(OffsetReset::Earliest).build().await?;
    while let Some(record) = consumer.recv().await? {
        producer.send(record.to_producer_record("copies")).await?;
        consumer.mark(&record);
    }
    Ok(())
}

async fn consume_in_parallel(client: &Client) -> Result<(), Box<dyn Error>> {
    let consumer = client.consumer("workers").subscribe(["orders"]);
    let consumer = consumer.auto_offset_reset(OffsetReset::Earliest).build().await?;
    consumer
        .run(Concurrency::PerKey(64), |record| async move {
            println!("{:?}", record.value_str());
            Ok::<(), std::io::Error>(())
        })
        .await?;
    Ok(())
}

async fn manage_topics(client: &Client) -> Result<(), Box<dyn Error>> {
    let admin = client.admin();
    let topic = NewTopic::new("invoices").partitions(3).replication_factor(3);
    admin.create_topic(topic.config("retention.ms", "604800000")).await?;
    Ok(())
}

async fn configure(client: &Client) -> Result<(), Box<dyn Error>> {
    let producer = client.producer().property("linger.ms", "20").build().await?;
    producer.close().await?;
    Ok(())
}

async fn work(client: &Client) -> Result<(), Box<dyn Error>> {
    let queue = client.share_consumer("mailers").subscribe(["emails"]).build().await?;
    queue
        .run(64, async |record| {
            println!("{:?}", record.value_str());
            Ok::<(), std::io::Error>(())
        })
        .await?;
    Ok(())
}

async fn decide(client: &Client) -> Result<(), Box<dyn Error>> {
    let queue = client.share_consumer("mailers").subscribe(["emails"]).prefetch(10).build().await?;
    while let Some(record) = queue.recv().await? {
        match record.value_str() {
            Some("later") => record.release().await?, // as when it is dropped
            Some(_) => record.accept().await?,        // now it is never delivered again
            None => record.reject().await?,           // to the dead-letter topic
        }
    }
    queue.close().await;
    Ok(())
}
