//! Transactions: what consumers of committed records receive, also after timeouts and crashes.

use std::cell::Cell;
use std::time::Duration;

use varve_client::{
    Client, CommitPolicy, Consumer, ExactlyOnceError, IsolationLevel, NewTopic, OffsetReset,
    Producer, ProducerRecord, TransactionError,
};
use varve_test::{BrokerId, LostMessage, TestCluster};

use crate::{for_each_seed, reader, seeds, send};

/// When no record has arrived for this time, there are no more.
const QUIET: Duration = Duration::from_secs(10);
const TRANSACTIONAL_ID: &str = "billing-1";
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client repeats a commit before it reports that the commit is not confirmed.
const API_TIMEOUT: Duration = Duration::from_secs(5);
const RECORDS: i32 = 1_000;
/// Records that arrive together, and are most likely processed in one transaction.
const BURST: i32 = 20;

#[test]
fn only_records_of_committed_transactions_are_visible() {
    for_each_seed(async |cluster| {
        let client = cluster.client().await;
        client.admin().create_topic(NewTopic::new("orders").partitions(3)).await.unwrap();
        let producer = transactional_producer(&client).await;
        for round in ["committed", "aborted", "dropped", "last"] {
            let transaction = producer.begin().await.unwrap();
            for partition in 0..3 {
                let record = ProducerRecord::new("orders", format!("{round}-{partition}"));
                transaction.send(record.partition(partition)).await.unwrap();
            }
            match round {
                "aborted" => transaction.abort().await.unwrap(),
                "dropped" => drop(transaction),
                _ => transaction.commit().await.unwrap(),
            }
        }
        let committed = committed_reader(&client, "orders").await;
        let expected = ["committed-0", "committed-1", "committed-2", "last-0", "last-1", "last-2"];
        assert_eq!(receive_all(committed).await, expected);
        let all = reader(&client, "audit", CommitPolicy::Manual).await;
        assert_eq!(receive_all(all).await.len(), 12);
    });
}

#[test]
fn records_become_visible_with_the_commit() {
    for_each_seed(async |cluster| {
        let client = cluster.client().await;
        let producer = transactional_producer(&client).await;
        let transaction = producer.begin().await.unwrap();
        transaction.send(ProducerRecord::new("orders", "1")).await.unwrap();
        let mut consumer = committed_reader(&client, "orders").await;
        let early = tokio::time::timeout(QUIET, consumer.recv()).await;
        assert!(early.is_err(), "{early:?}");
        transaction.commit().await.unwrap();
        let record = consumer.recv().await.unwrap().unwrap();
        assert_eq!(record.value_str(), Some("1"));
    });
}

#[test]
fn a_new_producer_fences_the_previous_one() {
    for_each_seed(async |cluster| {
        let client = cluster.client().await;
        let previous = transactional_producer(&client).await;
        let open = previous.begin().await.unwrap();
        open.send(ProducerRecord::new("orders", "lost")).await.unwrap();
        let next = transactional_producer(&client).await;
        let failed = open.commit().await.unwrap_err();
        assert!(matches!(failed, TransactionError::Fenced { .. }), "{failed}");
        let transaction = next.begin().await.unwrap();
        transaction.send(ProducerRecord::new("orders", "kept")).await.unwrap();
        transaction.commit().await.unwrap();
        assert_eq!(receive_all(committed_reader(&client, "orders").await).await, ["kept"]);
    });
}

#[test]
fn the_cluster_aborts_a_transaction_after_its_timeout() {
    for_each_seed(async |cluster| {
        let client = cluster.client().await;
        let abandoned = transactional_producer(&client).await;
        let open = abandoned.begin().await.unwrap();
        open.send(ProducerRecord::new("orders", "late")).await.unwrap();
        let begun_at = cluster.now();
        // This record follows the open transaction in the same partition.
        send(&client.producer().build().await.unwrap(), 1..2).await;
        let mut consumer = committed_reader(&client, "orders").await;
        let record = consumer.recv().await.unwrap().unwrap();
        assert_eq!(record.value_str(), Some("1"));
        let waited = cluster.now() - begun_at;
        let limit = TRANSACTION_TIMEOUT + Duration::from_secs(5);
        let is_in_time = (TRANSACTION_TIMEOUT - Duration::from_secs(1)..limit).contains(&waited);
        assert!(is_in_time, "{waited:?}");
        open.commit().await.unwrap_err();
    });
}

#[test]
fn a_transaction_is_committed_while_its_coordinator_is_silent() {
    for_each_seed(async |cluster| {
        let client = cluster.client().await;
        let producer = transactional_producer(&client).await;
        let transaction = producer.begin().await.unwrap();
        transaction.send(ProducerRecord::new("orders", "1")).await.unwrap();
        let coordinator = cluster.transaction_coordinator_of(TRANSACTIONAL_ID).unwrap();
        cluster.stop(coordinator);
        transaction.commit().await.unwrap();
        assert_ne!(cluster.transaction_coordinator_of(TRANSACTIONAL_ID), Some(coordinator));
        cluster.resume(coordinator);
        cluster.settled().await.unwrap();
        assert_eq!(receive_all(committed_reader(&client, "orders").await).await, ["1"]);
    });
}

#[test]
fn records_are_processed_once_while_a_broker_restarts() {
    for seed in seeds() {
        for broker in (1..=3).map(BrokerId) {
            println!("seed {seed}, broker {broker}");
            varve_test::run(async {
                process_through_restart(&TestCluster::start(seed).await, broker).await;
            });
        }
    }
}

#[test]
fn a_commit_is_repeated_after_a_short_outage() {
    for message in [LostMessage::Request, LostMessage::Response] {
        let outage = Outage { message, lasts: API_TIMEOUT / 5, is_producer_replaced: false };
        check_lost_commit(outage, 1);
    }
}

#[test]
fn records_are_processed_again_if_their_commit_was_lost() {
    // Meanwhile, the cluster aborts the transaction.
    let lasts = TRANSACTION_TIMEOUT + API_TIMEOUT;
    let message = LostMessage::Request;
    check_lost_commit(Outage { message, lasts, is_producer_replaced: false }, 2);
    check_lost_commit(Outage { message, lasts: API_TIMEOUT * 2, is_producer_replaced: true }, 2);
}

#[test]
fn records_are_not_processed_again_if_only_the_response_to_their_commit_was_lost() {
    let (message, lasts) = (LostMessage::Response, API_TIMEOUT * 2);
    check_lost_commit(Outage { message, lasts, is_producer_replaced: false }, 1);
    check_lost_commit(Outage { message, lasts, is_producer_replaced: true }, 1);
}

/// Regression: each transaction had all fetched records, took longer than its timeout, and was
/// repeated with the same records.
#[test]
fn a_slow_handler_gets_through_a_backlog() {
    varve_test::run(async {
        let client = TestCluster::start(1).await.client().await;
        send(&client.producer().build().await.unwrap(), 0..100).await;
        bill_slowly(&client, Duration::from_millis(50), 100).await.unwrap();
        assert_eq!(receive_all(committed_reader(&client, "bills").await).await.len(), 100);
    });
}

#[test]
fn the_error_of_a_handler_that_is_too_slow_names_the_timeout() {
    varve_test::run(async {
        let client = TestCluster::start(1).await.client().await;
        send(&client.producer().build().await.unwrap(), 0..1).await;
        let error = bill_slowly(&client, Duration::from_secs(4), 1).await.unwrap_err();
        let expected = "took 4.0s for 1 record(s), longer than transaction.timeout.ms of 2.0s";
        assert!(error.to_string().contains(expected), "{error}");
    });
}

/// Regression: offsets were committed only together with records, so the lag stayed above 0.
#[test]
fn offsets_of_aborted_records_are_committed() {
    varve_test::run(async {
        let client = TestCluster::start(1).await.client().await;
        let producer = transactional_producer(&client).await;
        let transaction = producer.begin().await.unwrap();
        transaction.send(ProducerRecord::new("orders", "aborted")).await.unwrap();
        transaction.abort().await.unwrap();
        // The record and the marker.
        bill_slowly(&client, Duration::ZERO, 2).await.unwrap();
    });
}

/// Processes orders with a transaction timeout of two seconds, until the group has committed `end`.
async fn bill_slowly(client: &Client, delay: Duration, end: i64) -> Result<(), ExactlyOnceError> {
    let committed = wait_until_committed(client, end);
    let billing = client.exactly_once("billing").read(["orders"]);
    let billing = billing.producer(|producer| producer.transaction_timeout(Duration::from_secs(2)));
    let billing = billing.run_until(committed, async |orders, transaction| {
        assert!(!orders.is_empty());
        for order in orders {
            transaction.enqueue(order.to_producer_record("bills")).await?;
            tokio::time::sleep(delay).await;
        }
        Ok(())
    });
    tokio::time::timeout(Duration::from_secs(120), billing).await.unwrap()
}

#[test]
fn the_same_seed_gives_the_same_history() {
    let history = || {
        varve_test::run(async {
            let cluster = TestCluster::start(1).await;
            process_through_restart(&cluster, BrokerId(1)).await;
            cluster.history()
        })
    };
    assert_eq!(history(), history());
}

/// Processes records exactly once while they arrive. A broker crashes during a transaction, and starts again after three
/// seconds.
async fn process_through_restart(cluster: &TestCluster, broker: BrokerId) {
    let client = cluster.client().await;
    for topic in ["orders", "bills"] {
        client.admin().create_topic(NewTopic::new(topic).partitions(3)).await.unwrap();
    }
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let producing = async {
        let producer = client.producer().build().await.unwrap();
        for number in 0..RECORDS {
            let record = ProducerRecord::new("orders", number.to_string());
            let _delivery = producer.enqueue(record).await.unwrap();
            if number % BURST == BURST - 1 {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            if number == 600 {
                cluster.restart(broker);
            }
        }
        producer.close().await.unwrap();
        wait_until_committed(&client, i64::from(RECORDS)).await;
        // The other side is gone if processing has failed.
        let _ = stop.send(());
        Ok::<_, ExactlyOnceError>(())
    };
    let has_crashed = Cell::new(false);
    let processing = client.exactly_once("billing").read(["orders"]).run_until(
        stopped,
        async |orders, transaction| {
            for order in orders {
                let value = order.value_str().unwrap().to_owned();
                let is_crash_due = value == "300" && !has_crashed.replace(true);
                transaction.enqueue(ProducerRecord::new("bills", value)).await?;
                if is_crash_due {
                    cluster.crash(broker);
                }
            }
            Ok(())
        },
    );
    let both = async { tokio::try_join!(processing, producing) };
    tokio::time::timeout(Duration::from_secs(600), both).await.unwrap().unwrap();
    let bills = receive_all(committed_reader(&client, "bills").await).await;
    let mut expected: Vec<_> = (0..RECORDS).map(|number| number.to_string()).collect();
    expected.sort();
    assert_eq!(bills, expected);
}

/// An outage that begins before a commit.
#[derive(Clone, Copy, Debug)]
struct Outage {
    message: LostMessage,
    lasts: Duration,
    /// Another producer gets the transactional ID during the outage. The coordinator then no longer reports how the
    /// transaction has ended.
    is_producer_replaced: bool,
}

/// Processes two records exactly once. The first one has to be processed `expected` times.
#[track_caller]
fn check_lost_commit(outage: Outage, expected: usize) {
    for seed in seeds() {
        println!("seed {seed}, {outage:?}");
        let processed = varve_test::run(async {
            process_through_outage(&TestCluster::start(seed).await, outage).await
        });
        assert_eq!(processed, expected);
    }
}

/// Returns how often the first record was processed.
async fn process_through_outage(cluster: &TestCluster, outage: Outage) -> usize {
    let client = cluster.client().await;
    for topic in ["orders", "bills"] {
        client.admin().create_topic(NewTopic::new(topic)).await.unwrap();
    }
    let processed = Cell::new(0);
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let impatient = cluster.client_builder().api_timeout(API_TIMEOUT).build().await.unwrap();
    let mut replacement = None;
    let billing = impatient.exactly_once("billing").read(["orders"]).producer(|producer| {
        let producer = producer.transaction_timeout(TRANSACTION_TIMEOUT);
        replacement = Some(producer.clone());
        producer
    });
    let processing = billing.run_until(stopped, async |orders, transaction| {
        for order in orders {
            let value = order.value_str().unwrap().to_owned();
            if value == "0" && processed.replace(processed.get() + 1) == 0 {
                cluster.lose_end_txn(outage.message);
            }
            transaction.enqueue(ProducerRecord::new("bills", value)).await?;
        }
        Ok(())
    });
    let producing = async {
        let producer = client.producer().build().await.unwrap();
        send(&producer, 0..1).await;
        while processed.get() == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        tokio::time::sleep(outage.lasts).await;
        if outage.is_producer_replaced {
            replacement.unwrap().build().await.unwrap().close().await.unwrap();
        }
        cluster.heal();
        send(&producer, 1..2).await;
        wait_until_committed(&client, 2).await;
        // The other side is gone if processing has failed.
        let _ = stop.send(());
        Ok::<_, ExactlyOnceError>(())
    };
    let both = async { tokio::try_join!(processing, producing) };
    tokio::time::timeout(Duration::from_secs(600), both).await.unwrap().unwrap();
    assert_eq!(receive_all(committed_reader(&client, "bills").await).await, ["0", "1"]);
    processed.get()
}

async fn transactional_producer(client: &Client) -> Producer {
    let producer = client.producer().transactional_id(TRANSACTIONAL_ID);
    producer.transaction_timeout(TRANSACTION_TIMEOUT).build().await.unwrap()
}

/// A consumer that begins with the first committed record.
async fn committed_reader(client: &Client, topic: &'static str) -> Consumer {
    let consumer = client.consumer("committed").subscribe([topic]).commit(CommitPolicy::Manual);
    let consumer = consumer.isolation_level(IsolationLevel::ReadCommitted);
    consumer.auto_offset_reset(OffsetReset::Earliest).build().await.unwrap()
}

/// The sorted values of all records that the consumer receives.
async fn receive_all(mut consumer: Consumer) -> Vec<String> {
    let mut values = Vec::new();
    while let Ok(received) = tokio::time::timeout(QUIET, consumer.recv()).await {
        values.push(received.unwrap().unwrap().value_str().unwrap().to_owned());
    }
    consumer.close().await.unwrap();
    values.sort();
    values
}

/// Waits until the committed offsets of the group `billing` add up to `end`.
async fn wait_until_committed(client: &Client, end: i64) {
    while committed_offsets(client, "billing").await < end {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// The sum of a group's committed offsets.
async fn committed_offsets(client: &Client, group: &str) -> i64 {
    let offsets = client.admin().list_group_offsets(group, None).await.unwrap();
    let committed = offsets.into_iter().map(|(_, offset)| offset.unwrap());
    committed.flatten().map(|committed| committed.offset).sum()
}
