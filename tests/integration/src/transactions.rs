//! Transactions on real brokers: their records and offsets become visible together or not at all,
//! also while brokers are killed (KIP-98, KIP-447).

use std::process::Command;
use std::time::Duration;

use varve_client::{
    Client, CommitPolicy, Consumer, ErrorCode, IsolationLevel, NewTopic, OffsetReset, Producer,
    ProducerRecord, Transaction,
};
use varve_harness::cluster::{Cluster, PATIENCE};
use varve_harness::peers::run_ok;
use varve_harness::process::{BrokerProcess, binary};

use crate::transports::block_on;

const ORDERS: &str = "orders";
const COPIES: &str = "copies";
const COPIER: &str = "copier";
/// One partition each, so that one broker coordinates all transactions and one all groups.
const SETTINGS: [(&str, &str); 2] =
    [("groups.offsets_partitions", "1"), ("transactions.state_partitions", "1")];
const COORDINATOR_TOPICS: [&str; 2] = ["__consumer_offsets", "__transaction_state"];
/// If a member cannot leave the group because the broker was killed, the next one waits this long.
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
/// How long a consumer waits for records that it must not receive.
const QUIET: Duration = Duration::from_millis(300);
/// Orders that are sent at once.
const ORDERS_SENT: usize = 50;

async fn connect(bootstrap: &str) -> Client {
    Client::connect(bootstrap).await.unwrap()
}

async fn create(client: &Client, topic: &str, partitions: i32) {
    client.admin().create_topic(NewTopic::new(topic).partitions(partitions)).await.unwrap();
}

async fn transactional(client: &Client) -> Producer {
    client.producer().transactional_id(COPIER).build().await.unwrap()
}

/// Begins a transaction, and writes the value to both partitions of the orders.
async fn begin_with(producer: &Producer, value: &'static str) -> Transaction {
    let transaction = producer.begin().await.unwrap();
    for partition in 0..2 {
        let record = ProducerRecord::new(ORDERS, value).partition(partition);
        transaction.send(record).await.unwrap();
    }
    transaction
}

/// A commit returns before its markers are written. The transactional ID is in use until then.
async fn wait_until_committed(client: &Client, id: &str) {
    while client.admin().describe_transaction(id).await.unwrap().state != "CompleteCommit" {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// A consumer without a group that starts at the first record.
async fn reader(
    client: &Client,
    topic: &'static str,
    partitions: i32,
    level: IsolationLevel,
) -> Consumer {
    let partitions = (0..partitions).map(|partition| (topic, partition));
    let consumer = client.consumer("").assign(partitions).isolation_level(level);
    consumer.auto_offset_reset(OffsetReset::Earliest).build().await.unwrap()
}

/// A member of the group that copies orders.
async fn copier(client: &Client) -> Consumer {
    let consumer = client.consumer(COPIER).subscribe([ORDERS]).commit(CommitPolicy::Manual);
    let consumer = consumer.isolation_level(IsolationLevel::ReadCommitted);
    let consumer = consumer.session_timeout(SESSION_TIMEOUT);
    consumer.auto_offset_reset(OffsetReset::Earliest).build().await.unwrap()
}

/// The values of the next records, sorted.
async fn receive(consumer: &mut Consumer, count: usize) -> Vec<String> {
    let mut values = Vec::new();
    while values.len() < count {
        let record = tokio::time::timeout(PATIENCE, consumer.recv()).await;
        let record = record.expect("records come").unwrap().unwrap();
        values.push(record.value_str().unwrap().to_owned());
    }
    values.sort();
    values
}

/// The connections for verifications and markers stayed with the frozen process.
#[test]
fn transactions_reach_the_replacement_of_a_frozen_broker() {
    let mut cluster = crate::cluster::start("first", 3, &[]);
    cluster.process(2).pause();
    let replacement = cluster.begin_join(2, "replacement", &[]).wait();
    let _frozen = std::mem::replace(cluster.broker(2), replacement);
    cluster.wait_for_isr("first", 0, 3);
    block_on(async {
        let client = connect(&cluster.bootstrap()).await;
        create(&client, ORDERS, 3).await;
        let producer = transactional(&client).await;
        let transaction = producer.begin().await.unwrap();
        for partition in 0..3 {
            transaction.send(ProducerRecord::new(ORDERS, "a").partition(partition)).await.unwrap();
        }
        transaction.commit().await.unwrap();
        let mut committed = reader(&client, ORDERS, 3, IsolationLevel::ReadCommitted).await;
        assert_eq!(receive(&mut committed, 3).await, ["a"; 3]);
    });
}

#[test]
fn consumers_receive_committed_transactions_only() {
    let broker = BrokerProcess::temporary(&SETTINGS);
    block_on(async {
        let client = connect(&broker.address().to_string()).await;
        create(&client, ORDERS, 2).await;
        let producer = transactional(&client).await;
        begin_with(&producer, "a").await.commit().await.unwrap();
        begin_with(&producer, "b").await.abort().await.unwrap();
        begin_with(&producer, "c").await.commit().await.unwrap();
        let open = begin_with(&producer, "d").await;

        let mut all = reader(&client, ORDERS, 2, IsolationLevel::ReadUncommitted).await;
        assert_eq!(receive(&mut all, 8).await, ["a", "a", "b", "b", "c", "c", "d", "d"]);
        let mut committed = reader(&client, ORDERS, 2, IsolationLevel::ReadCommitted).await;
        assert_eq!(receive(&mut committed, 4).await, ["a", "a", "c", "c"]);
        let early = committed.recv_batch(1, QUIET).await.unwrap().unwrap();
        assert!(early.is_empty(), "the transaction is still open: {early:?}");
        open.commit().await.unwrap();
        assert_eq!(receive(&mut committed, 2).await, ["d", "d"]);
    });
}

#[test]
fn a_second_producer_fences_the_first() {
    let broker = BrokerProcess::temporary(&SETTINGS);
    block_on(async {
        let client = connect(&broker.address().to_string()).await;
        create(&client, ORDERS, 2).await;
        let first = transactional(&client).await;
        let open = begin_with(&first, "lost").await;
        let second = transactional(&client).await;
        let error = open.commit().await.unwrap_err();
        assert!(error.is_fatal(), "{error}");
        let error = first.begin().await.unwrap_err();
        assert!(error.is_fatal(), "{error}");
        begin_with(&second, "kept").await.commit().await.unwrap();
        let mut committed = reader(&client, ORDERS, 2, IsolationLevel::ReadCommitted).await;
        assert_eq!(receive(&mut committed, 2).await, ["kept", "kept"]);
    });
}

/// Clients that choose a new transactional ID at each start do not lock out others.
#[test]
fn unused_transactional_ids_make_room_for_new_ones() {
    let settings = [("transactions.ids_max", "4"), ("transactions.state_partitions", "3")];
    let broker = BrokerProcess::temporary(&settings);
    block_on(async {
        let client = connect(&broker.address().to_string()).await;
        create(&client, ORDERS, 2).await;
        let build = async |id: &str| client.producer().transactional_id(id).build().await;
        let first = build("first").await.unwrap();
        begin_with(&first, "a").await.commit().await.unwrap();
        wait_until_committed(&client, "first").await;
        for id in ["b", "c", "d", "e", "f"] {
            let producer = build(id).await.unwrap();
            begin_with(&producer, "b").await.commit().await.unwrap();
            wait_until_committed(&client, id).await;
        }
        // The first ID was removed, so its producer has to repeat a transaction.
        let transaction = first.begin().await.unwrap();
        let record = ProducerRecord::new(ORDERS, "lost").partition(0);
        let error = transaction.send(record).await.unwrap_err();
        assert!(error.is_abortable(), "{error}");
        transaction.abort().await.unwrap();

        let (second, third) = (build("second").await.unwrap(), build("third").await.unwrap());
        let mut open = Vec::new();
        for producer in [&first, &second, &third] {
            open.push(begin_with(producer, "c").await);
        }
        let rejected = build("fourth").await.unwrap_err();
        assert_eq!(rejected.code(), Some(ErrorCode::PolicyViolation), "{rejected}");
        for transaction in open {
            transaction.commit().await.unwrap();
        }
    });
}

/// The broker is killed right after the end of each transaction, when its markers may be missing.
#[test]
fn offsets_are_committed_with_the_records() {
    let mut broker = BrokerProcess::temporary(&SETTINGS);
    block_on(async {
        let client = connect(&broker.address().to_string()).await;
        create(&client, ORDERS, 1).await;
        create(&client, COPIES, 1).await;
        let source = client.producer().build().await.unwrap();
        for value in ["a", "b"] {
            source.send(ProducerRecord::new(ORDERS, value)).await.unwrap();
        }
        let producer = transactional(&client).await;
        for is_commit in [false, true] {
            let mut consumer = copier(&client).await;
            let values = receive(&mut consumer, 2).await;
            assert_eq!(values, ["a", "b"], "no offset is committed yet");
            let mut transaction = producer.begin().await.unwrap();
            transaction.send(ProducerRecord::new(COPIES, values.concat())).await.unwrap();
            transaction.commit_offsets(&consumer).await.unwrap();
            if is_commit {
                transaction.commit().await.unwrap();
            } else {
                transaction.abort().await.unwrap();
            }
            broker.kill();
            broker.restart();
            consumer.close().await.unwrap();
        }
        source.send(ProducerRecord::new(ORDERS, "c")).await.unwrap();
        assert_eq!(receive(&mut copier(&client).await, 1).await, ["c"]);
        let mut copies = reader(&client, COPIES, 1, IsolationLevel::ReadCommitted).await;
        source.send(ProducerRecord::new(COPIES, "end")).await.unwrap();
        assert_eq!(receive(&mut copies, 2).await, ["ab", "end"]);
    });
}

#[test]
fn each_order_is_copied_once_while_brokers_are_killed() {
    let mut cluster = Cluster::temporary(3, &SETTINGS);
    block_on(async {
        let client = connect(&cluster.bootstrap()).await;
        create(&client, ORDERS, 1).await;
        create(&client, COPIES, 1).await;
        let copying =
            client.exactly_once(COPIER).read([ORDERS]).run(async |orders, transaction| {
                for order in orders {
                    let copy = order.value_str().unwrap_or_default().to_owned();
                    transaction.enqueue(ProducerRecord::new(COPIES, copy)).await?;
                }
                Ok(())
            });
        tokio::select! {
            ended = copying => panic!("copying has ended: {ended:?}"),
            () = kill_each_broker(&mut cluster, &client) => {}
        }
    });
}

/// Kills each broker in turn, and checks the copies of the orders that were sent before and after.
async fn kill_each_broker(cluster: &mut Cluster, client: &Client) {
    let source = client.producer().build().await.unwrap();
    let mut copies = reader(client, COPIES, 1, IsolationLevel::ReadCommitted).await;
    for broker in 1..=3 {
        for is_killed in [false, true] {
            let orders = (0..ORDERS_SENT).map(|number| format!("{broker} {is_killed} {number:02}"));
            let orders: Vec<String> = orders.collect();
            for order in &orders {
                drop(source.enqueue(ProducerRecord::new(ORDERS, order.clone())).await.unwrap());
            }
            source.flush().await.unwrap();
            if !is_killed {
                cluster.broker(broker).kill();
            }
            assert_eq!(receive(&mut copies, ORDERS_SENT).await, orders);
        }
        cluster.broker(broker).restart();
        for topic in [ORDERS, COPIES].into_iter().chain(COORDINATOR_TOPICS) {
            cluster.wait_for_isr(topic, 0, 3);
        }
    }
    // A copy that was written twice would come first.
    source.send(ProducerRecord::new(COPIES, "end")).await.unwrap();
    assert_eq!(receive(&mut copies, 1).await, ["end"]);
}

#[test]
fn the_command_line_hides_aborted_records_with_its_flag_or_with_the_property() {
    let broker = BrokerProcess::temporary(&SETTINGS);
    let address = broker.address().to_string();
    block_on(async {
        let client = connect(&address).await;
        create(&client, ORDERS, 2).await;
        let producer = transactional(&client).await;
        begin_with(&producer, "aborted").await.abort().await.unwrap();
        begin_with(&producer, "committed").await.commit().await.unwrap();
    });
    for (option, first) in [
        ("", "aborted"),
        ("--read-committed", "committed"),
        ("-X isolation.level=read_committed", "committed"),
    ] {
        let line = format!("--brokers {address} consume {ORDERS} -n 1 -f %v {option}");
        assert_eq!(
            run_ok(Command::new(binary()).args(line.split_whitespace()), b"", PATIENCE),
            first,
            "{option}"
        );
    }
}
