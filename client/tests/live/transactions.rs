//! Transactions on a real broker: what `read_committed` consumers receive.

use super::{PATIENCE, client, topic, unique};
use varve_client::{
    Client, CommitPolicy, Consumer, IsolationLevel, OffsetReset, Producer, ProducerRecord,
};

async fn producer(client: &Client, id: &str) -> Producer {
    client.producer().transactional_id(id).build().await.unwrap()
}

/// A consumer of committed records, from the start.
async fn reader(client: &Client, group: &str, topic: &str) -> Consumer {
    let consumer = client.consumer(group).subscribe([topic]);
    let consumer = consumer.isolation_level(IsolationLevel::ReadCommitted);
    let consumer = consumer.auto_offset_reset(OffsetReset::Earliest);
    consumer.commit(CommitPolicy::Manual).build().await.unwrap()
}

/// The values of the next records.
async fn receive(consumer: &mut Consumer, count: usize) -> Vec<String> {
    let mut values = Vec::new();
    while values.len() < count {
        let record = tokio::time::timeout(PATIENCE, consumer.recv()).await.unwrap().unwrap();
        values.push(record.unwrap().value_str().unwrap().to_owned());
    }
    values.sort();
    values
}

#[tokio::test]
async fn only_committed_records_are_received() {
    let Some(client) = client("only_committed_records_are_received").await else { return };
    let name = topic(&client, 2, &[]).await;
    let producer = producer(&client, &unique("committed")).await;
    for (round, is_commit) in [(0, true), (1, false), (2, true)] {
        let transaction = producer.begin().await.unwrap();
        for partition in 0..2 {
            let record = ProducerRecord::new(&name, format!("{round}-{partition}"));
            transaction.send(record.partition(partition)).await.unwrap();
        }
        if is_commit {
            transaction.commit().await.unwrap();
        } else {
            drop(transaction);
        }
    }
    let mut consumer = reader(&client, &unique("committed"), &name).await;
    assert_eq!(receive(&mut consumer, 4).await, ["0-0", "0-1", "2-0", "2-1"]);
}

#[tokio::test]
async fn offsets_are_committed_with_the_transaction_only() {
    let Some(client) = client("offsets_are_committed_with_the_transaction_only").await else {
        return;
    };
    let name = topic(&client, 1, &[]).await;
    let copies = topic(&client, 1, &[]).await;
    let source = client.producer().build().await.unwrap();
    for value in ["a", "b"] {
        source.send(ProducerRecord::new(&name, value)).await.unwrap();
    }
    let group = unique("copier");
    let producer = producer(&client, &group).await;
    let mut consumer = reader(&client, &group, &name).await;
    for is_commit in [false, true] {
        let values = receive(&mut consumer, 2).await;
        assert_eq!(values, ["a", "b"], "they are received again after the abort");
        let mut transaction = producer.begin().await.unwrap();
        transaction.enqueue(ProducerRecord::new(&copies, values.concat())).await.unwrap();
        transaction.commit_offsets(&consumer).await.unwrap();
        if is_commit {
            transaction.commit().await.unwrap();
        } else {
            transaction.abort().await.unwrap();
        }
        consumer.rewind();
    }
    consumer.close().await.unwrap();
    source.send(ProducerRecord::new(&name, "c")).await.unwrap();
    let mut consumer = reader(&client, &group, &name).await;
    assert_eq!(receive(&mut consumer, 1).await, ["c"]);
    let mut consumer = reader(&client, &unique("copies"), &copies).await;
    assert_eq!(receive(&mut consumer, 1).await, ["ab"]);
}

#[tokio::test]
async fn a_new_producer_fences_the_previous_one() {
    let Some(client) = client("a_new_producer_fences_the_previous_one").await else { return };
    let name = topic(&client, 1, &[]).await;
    let id = unique("fenced");
    let previous = producer(&client, &id).await;
    let open = previous.begin().await.unwrap();
    open.send(ProducerRecord::new(&name, "lost")).await.unwrap();
    let next = producer(&client, &id).await;
    assert!(open.commit().await.unwrap_err().is_fatal());
    assert!(previous.begin().await.unwrap_err().is_fatal());
    let transaction = next.begin().await.unwrap();
    transaction.send(ProducerRecord::new(&name, "kept")).await.unwrap();
    transaction.commit().await.unwrap();
    let mut consumer = reader(&client, &unique("fenced"), &name).await;
    assert_eq!(receive(&mut consumer, 1).await, ["kept"]);
}
