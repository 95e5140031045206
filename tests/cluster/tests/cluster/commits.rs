//! Records that a group has committed are not delivered again: when members join and leave, and
//! after a long time without records.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::JoinSet;
use varve_client::{
    AssignmentStrategy, CommitPolicy, CommittedOffset, Concurrency, Consumer, ConsumerRecord,
    NewTopic, OffsetReset, ProducerRecord, TopicPartition,
};
use varve_test::TestCluster;

use crate::{for_each_seed, reader, seeds, send};

const COMMIT_INTERVAL: Duration = Duration::from_secs(5);
const RECORDS: i32 = 350;
const PARTITIONS: i32 = 6;

#[test]
fn closing_commits_polled_records() {
    for_each_seed(async |cluster| {
        let client = cluster.client().await;
        let producer = client.producer().build().await.unwrap();
        send(&producer, 0..100).await;
        let policy = CommitPolicy::Polled { every: COMMIT_INTERVAL };
        let mut first = reader(&client, "billing", policy).await;
        let mut count = 0;
        while count < 100 {
            let batch = first.recv_batch(50, Duration::from_secs(10)).await.unwrap().unwrap();
            assert!(!batch.is_empty(), "no more than {count} records");
            count += batch.len();
        }
        first.close().await.unwrap();
        let mut second = reader(&client, "billing", policy).await;
        let more = tokio::time::timeout(Duration::from_secs(10), second.recv()).await;
        assert!(more.is_err(), "{more:?}");
    });
}

/// Regression: commits left out offsets that had not changed, so the offsets of a running consumer
/// expired. Here, the test removes the group's progress instead of waiting for that.
#[test]
fn a_consumer_with_assigned_partitions_commits_unchanged_offsets() {
    varve_test::run(async {
        let client = TestCluster::start(1).await.client().await;
        send(&client.producer().build().await.unwrap(), 0..1).await;
        let consumer = client.consumer("billing").assign([("orders", 0)]);
        let mut consumer = consumer.auto_offset_reset(OffsetReset::Earliest).build().await.unwrap();
        let record = consumer.recv().await.unwrap().unwrap();
        consumer.mark(&record);
        consumer.commit().await.unwrap();
        let admin = client.admin();
        let expire = async || {
            let offsets = [(TopicPartition::new("orders", 0), CommittedOffset::new(0))];
            admin.alter_group_offsets("billing", &offsets).await.unwrap();
        };
        let committed = async || {
            let mut offsets = admin.list_group_offsets("billing", None).await.unwrap().into_iter();
            offsets.next().unwrap().1.unwrap().unwrap().offset
        };
        expire().await;
        assert_eq!(committed().await, 0);
        consumer.commit().await.unwrap();
        assert_eq!(committed().await, 1, "after commit");
        expire().await;
        tokio::time::sleep(COMMIT_INTERVAL).await;
        assert_eq!(committed().await, 1, "after a commit in the background");
        expire().await;
        consumer.close().await.unwrap();
        assert_eq!(committed().await, 1, "after close");
    });
}

#[test]
fn rebalances_duplicate_no_marked_records() {
    rebalance_with_each_strategy(CommitPolicy::Marked { every: COMMIT_INTERVAL });
}

#[test]
fn rebalances_duplicate_no_polled_records() {
    rebalance_with_each_strategy(CommitPolicy::Polled { every: COMMIT_INTERVAL });
}

#[test]
fn rebalances_duplicate_no_records_committed_by_hand() {
    rebalance_with_each_strategy(CommitPolicy::Manual);
}

/// Regression: `run` began the records in its lanes after their partition had moved, and a
/// revocation did not wait for a handler that outlasted `rebalance_grace`.
#[test]
fn one_member_at_a_time_runs_the_handler_for_a_key() {
    for strategy in [AssignmentStrategy::Range, AssignmentStrategy::CooperativeSticky] {
        for concurrency in [Concurrency::Serial, Concurrency::PerKey(8)] {
            println!("{strategy:?}, {concurrency:?}");
            varve_test::run(run_two_members(strategy, concurrency));
        }
    }
}

/// A second member joins while the first one has records of two partitions in its lanes.
async fn run_two_members(strategy: AssignmentStrategy, concurrency: Concurrency) {
    const COUNT: i64 = 12;
    let cluster = TestCluster::start(1).await;
    let client = cluster.client().await;
    client.admin().create_topic(NewTopic::new("orders").partitions(2)).await.unwrap();
    let producer = client.producer().build().await.unwrap();
    for partition in (0..COUNT).flat_map(|_| [0, 1]) {
        let record = ProducerRecord::new("orders", "").key(format!("key-{partition}"));
        producer.send(record.partition(partition)).await.unwrap();
    }
    /// The member and the offset, at the begin and at the end of each handler of one partition.
    type Calls = Vec<(i32, i64)>;
    let calls: Arc<Mutex<[Calls; 2]>> = Arc::default();
    let count = || calls.lock().unwrap().iter().map(Vec::len).sum::<usize>();
    let (mut members, mut handles) = (JoinSet::new(), Vec::new());
    for member in 0..2 {
        let consumer = client.consumer("billing").subscribe(["orders"]);
        let consumer = consumer.assignment_strategies([strategy]);
        let consumer = consumer.heartbeat_interval(Duration::from_millis(300));
        let consumer = consumer.rebalance_grace(Duration::from_millis(10));
        let consumer = consumer.auto_offset_reset(OffsetReset::Earliest).build().await.unwrap();
        handles.push(consumer.handle());
        let calls = Arc::clone(&calls);
        members.spawn(consumer.run(concurrency, move |record| {
            let calls = Arc::clone(&calls);
            async move {
                let partition = usize::try_from(record.partition).unwrap();
                calls.lock().unwrap()[partition].push((member, record.offset));
                tokio::time::sleep(Duration::from_millis(500)).await;
                calls.lock().unwrap()[partition].push((member, record.offset));
                Ok::<(), std::io::Error>(())
            }
        }));
        while count() == 0 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    let expected: Vec<i64> = (0..COUNT).flat_map(|offset| [offset, offset]).collect();
    while count() < 2 * expected.len() {
        assert!(cluster.now() < Duration::from_secs(60), "{calls:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    handles.iter().for_each(|handle| handle.stop());
    while let Some(ended) = members.join_next().await {
        ended.unwrap().unwrap();
    }
    let calls = calls.lock().unwrap();
    assert!(calls.iter().flatten().any(|(member, _)| *member == 1), "{calls:?}");
    for calls in calls.iter() {
        assert_eq!(calls.iter().map(|(_, offset)| *offset).collect::<Vec<_>>(), expected);
    }
}

fn rebalance_with_each_strategy(policy: CommitPolicy) {
    for seed in seeds() {
        let strategy = match seed % 2 {
            0 => AssignmentStrategy::Range,
            _ => AssignmentStrategy::CooperativeSticky,
        };
        println!("seed {seed}, {strategy:?}");
        varve_test::run(join_and_leave(seed, policy, strategy));
    }
}

/// Six members join and leave, one each second, while one stays and records arrive.
async fn join_and_leave(seed: u64, policy: CommitPolicy, strategy: AssignmentStrategy) {
    let cluster = TestCluster::start(seed).await;
    let client = cluster.client().await;
    client.admin().create_topic(NewTopic::new("orders").partitions(PARTITIONS)).await.unwrap();
    let producer = client.producer().build().await.unwrap();
    let processed = Arc::default();
    let application = Application { cluster, policy, strategy, processed };
    let mut members = JoinSet::new();
    members.spawn(application.clone().run_member(Duration::ZERO, Duration::from_secs(20)));
    for number in 1..=6 {
        let joins_after = Duration::from_secs(number);
        members.spawn(application.clone().run_member(joins_after, Duration::from_secs(6)));
    }
    // After about 14 seconds, all members except the first have left.
    for number in 0..RECORDS {
        let record = ProducerRecord::new("orders", number.to_string());
        let _delivery = producer.enqueue(record.partition(number % PARTITIONS)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(40)).await;
    }
    producer.close().await.unwrap();
    while let Some(ended) = members.join_next().await {
        ended.unwrap();
    }
    application.check_processed_once();
}

/// An application that processes and commits one batch of records after the other.
#[derive(Clone)]
struct Application {
    cluster: TestCluster,
    policy: CommitPolicy,
    strategy: AssignmentStrategy,
    /// How often each record was processed.
    processed: Arc<Mutex<BTreeMap<String, usize>>>,
}

impl Application {
    /// Runs a member of the group for a time.
    async fn run_member(self, joins_after: Duration, stays: Duration) {
        tokio::time::sleep(joins_after).await;
        let client = self.cluster.client().await;
        let consumer = client.consumer("billing").subscribe(["orders"]).commit(self.policy);
        let consumer = consumer.assignment_strategies([self.strategy]);
        let consumer = consumer.heartbeat_interval(Duration::from_millis(300));
        let consumer = consumer.auto_offset_reset(OffsetReset::Earliest);
        let mut consumer = consumer.build().await.unwrap();
        let leaves_at = self.cluster.now() + stays;
        while self.cluster.now() < leaves_at {
            let batch = consumer.recv_batch(50, Duration::from_millis(100)).await;
            self.process(&consumer, &batch.unwrap().unwrap()).await;
        }
        if let Err(error) = consumer.close().await {
            println!("{error}");
        }
    }

    async fn process(&self, consumer: &Consumer, batch: &[ConsumerRecord]) {
        for record in batch {
            tokio::time::sleep(Duration::from_millis(1)).await;
            let value = record.value_str().unwrap().to_owned();
            *self.processed.lock().unwrap().entry(value).or_default() += 1;
            if matches!(self.policy, CommitPolicy::Marked { .. }) {
                consumer.mark(record);
            }
        }
        if self.policy == CommitPolicy::Manual
            && !batch.is_empty()
            && let Err(error) = consumer.commit().await
        {
            println!("{error}");
        }
    }

    fn check_processed_once(&self) {
        let processed = self.processed.lock().unwrap();
        let duplicates: Vec<_> = processed.iter().filter(|(_, count)| **count > 1).collect();
        assert!(duplicates.is_empty(), "{} duplicates: {duplicates:?}", duplicates.len());
        assert_eq!(processed.len(), usize::try_from(RECORDS).unwrap());
    }
}

/// Regression: whole batches never filled a minimum that was as large as the limit of a partition.
#[test]
fn a_consumer_that_is_behind_does_not_wait_for_its_minimum() {
    varve_test::run(async {
        let cluster = varve_test::TestCluster::start(1).await;
        let client = cluster.client().await;
        let topic = varve_client::NewTopic::new("orders").partitions(1);
        client.admin().create_topic(topic).await.unwrap();
        crate::send(&client.producer().build().await.unwrap(), 0..50).await;
        let consumer = client.consumer("behind").subscribe(["orders"]);
        let consumer = consumer.fetch_min_bytes(200).max_partition_fetch_bytes(200);
        let consumer = consumer.auto_offset_reset(varve_client::OffsetReset::Earliest);
        let mut consumer = consumer.build().await.unwrap();
        consumer.recv().await.unwrap();
        let began = cluster.now();
        for _ in 0..40 {
            consumer.recv().await.unwrap();
        }
        assert!(cluster.now() - began < Duration::from_millis(500));
    });
}
