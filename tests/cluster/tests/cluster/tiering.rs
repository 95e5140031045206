//! Tiered topics (KIP-405). The comments name the public bugs that each test rules out: K is Apache Kafka, R is
//! Redpanda, and A is Aiven's plugin. The simulator covers their combinations with faults.

mod backups;
mod health;
mod jobs;
mod local_copies;
mod objects;
mod ownership;
mod purges;
mod reader;
mod repairs;
mod restore;
mod restored_records;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use varve_client::{
    Admin, Client, ConfigChange, ConfigResource, ElectionType, ErrorCode, IsolationLevel, NewTopic,
    OffsetReset, OffsetSpec, PlacementChange, ProducerRecord, TopicPartition, Transaction,
};
use varve_protocol::messages::fetch::{FetchPartition, FetchTopic, PartitionData};
use varve_protocol::messages::offset_for_leader_epoch::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use varve_protocol::messages::produce::{
    PartitionProduceData, PartitionProduceResponse, TopicProduceData,
};
use varve_protocol::messages::{FetchRequest, OffsetForLeaderEpochRequest, ProduceRequest};
use varve_protocol::records::{
    BatchBuilder, BatchHeader, Batches, Compression, NewRecord, patch_base_offset_and_epoch,
};
use varve_protocol::vocabulary::{
    LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, TimestampMs, TopicId,
    TopicIdPartition,
};
use varve_runtime::memory::MemoryBudget;
use varve_runtime::spawn::executor;
use varve_test::simulation::call;
use varve_test::{
    BrokerId, BucketFaults, BucketOperation, SimBucket, TestCluster, TestClusterBuilder,
};
use varve_tier::{NewSegment, RemotePartition, RemoteReader, Store, TierLimits};

const SECOND: Duration = Duration::from_secs(1);
const TOPIC: &str = "orders";
const URL: &str = "s3://bucket/prefix";
const OFF: [(&str, &str); 2] =
    [("remote.storage.enable", "false"), ("remote.log.delete.on.disable", "true")];
const DOWN: BucketFaults = BucketFaults {
    latency: Duration::ZERO,
    one_in: Some(1),
    only_for: None,
    ignores_conditions: false,
};
/// A batch with one record has about 270 bytes, so a block has 3 of them and a segment 15.
const VALUE_BYTES: usize = 200;

struct Scene {
    cluster: TestCluster,
    client: Client,
    admin: Admin,
}

/// The cache has room for two blocks.
fn builder() -> TestClusterBuilder {
    TestCluster::builder().brokers(4).configure(|config, setup| {
        config.storage.set_aside_retention_ms.0 = 5_000;
        setup.snapshot_bytes_min = 16 << 10;
        setup.storage.checkpoint_interval_ms = 1_000;
        setup.tier = TierLimits {
            segment_bytes_max: 4_096,
            block_bytes_max: 1_024,
            page_entries: 3,
            cache_bytes_max: 2_048,
            request_timeout: SECOND,
            backups_kept: 3,
            ..TierLimits::default()
        };
    })
}

/// `orders` has one tiered partition on the brokers 1 to 3, which keep nothing that is uploaded. Deletions take
/// effect at once, without an undo.
fn check(settings: &[(&str, &str)], test: impl AsyncFnOnce(&Scene)) {
    varve_test::run(async {
        let it = Scene::start(builder()).await;
        let intervals =
            [("remote.upload.interval.ms", "1000"), ("remote.backup.interval.ms", "2000")];
        it.set(ConfigResource::Cluster, &[("remote.storage.url", URL), intervals[0], intervals[1]])
            .await
            .unwrap();
        it.set(ConfigResource::Cluster, &[("undo.retention.ms", "0")]).await.unwrap();
        it.admin.create_topic(tiered(TOPIC).partitions(1)).await.unwrap();
        it.move_to(&[1, 2, 3]).await;
        it.set_topic(settings).await.unwrap();
        test(&it).await;
    });
}

fn tiered(name: &str) -> NewTopic {
    NewTopic::new(name).config("remote.storage.enable", "true").config("local.retention.ms", "0")
}

fn at() -> TopicPartition {
    TopicPartition::new(TOPIC, 0)
}

fn record(number: i64) -> ProducerRecord {
    ProducerRecord::new(TOPIC, format!("{number:<VALUE_BYTES$}"))
}

fn numbers(range: std::ops::Range<i64>) -> Vec<i64> {
    range.collect()
}

async fn end(transaction: Transaction, commits: bool) {
    match commits {
        true => transaction.commit().await.unwrap(),
        false => transaction.abort().await.unwrap(),
    }
}

impl Scene {
    async fn start(builder: TestClusterBuilder) -> Self {
        let cluster = builder.start().await;
        let client = cluster.client().await;
        Self { cluster, admin: client.admin(), client }
    }

    async fn set(&self, resource: ConfigResource, settings: &[(&str, &str)]) -> Result<(), String> {
        let changes: Vec<_> =
            settings.iter().map(|(key, value)| ConfigChange::set(*key, *value)).collect();
        self.admin.alter_config(&resource, &changes, false).await.map_err(|it| it.to_string())
    }

    async fn set_topic(&self, settings: &[(&str, &str)]) -> Result<(), String> {
        self.set(ConfigResource::Topic(TOPIC.to_owned()), settings).await
    }

    /// Sends the first batch of an idempotent producer. Returns the error code and the offset.
    async fn send_same_batch(&self) -> (i16, i64) {
        self.send_as(0, 0).await
    }

    /// Sends the first batch of a producer's epoch.
    async fn send_as(&self, producer: i64, epoch: i16) -> (i16, i64) {
        let result = self.produce_as(producer, epoch).await;
        (result.error_code, result.base_offset)
    }

    async fn produce_as(&self, producer: i64, epoch: i16) -> PartitionProduceResponse {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.set_producer(ProducerId((1 << 30) + producer), ProducerEpoch(epoch), 0);
        let timestamp = TimestampMs(self.cluster.wall_ms());
        batch.push(NewRecord { timestamp, value: Some(b"0"), ..Default::default() }).unwrap();
        let partition_data = vec![PartitionProduceData { index: 0, records: batch.build().ok() }];
        let topic_data =
            vec![TopicProduceData { name: TOPIC.to_owned(), partition_data, ..Default::default() }];
        let request =
            ProduceRequest { acks: -1, timeout_ms: 1_000, topic_data, ..Default::default() };
        let mut stream = self.cluster.dial(self.leader()).await.unwrap();
        let mut response = call(&mut stream, 9, &request).await.unwrap();
        response.responses.remove(0).partition_responses.remove(0)
    }

    async fn move_to(&self, replicas: &[i32]) {
        self.admin.alter_reassignments(&[(at(), Some(replicas.to_vec()))]).await.unwrap();
        sleep(3 * SECOND).await;
        assert_eq!(self.cluster.in_sync(TOPIC, 0).len(), replicas.len());
        assert!(self.admin.list_reassignments().await.unwrap().is_empty());
    }

    fn leader(&self) -> BrokerId {
        self.cluster.leader_of(TOPIC, 0).unwrap()
    }

    async fn fail_over(&self) {
        let leader = self.leader();
        self.cluster.crash(leader);
        sleep(3 * SECOND).await;
        self.cluster.restart(leader);
        self.cluster.settled().await.unwrap();
    }

    /// Writes one batch for each number.
    async fn send(&self, numbers: std::ops::Range<i64>) {
        let producer = self.client.producer().build().await.unwrap();
        for number in numbers {
            producer.send(record(number)).await.unwrap();
        }
    }

    async fn send_keyed(&self, numbers: std::ops::Range<i64>) {
        let producer = self.client.producer().build().await.unwrap();
        for number in numbers {
            producer.send(record(number).key((number % 5).to_string())).await.unwrap();
        }
    }

    async fn offset(&self, wanted: OffsetSpec) -> i64 {
        let listed =
            self.admin.list_offsets(&[(at(), wanted)], IsolationLevel::ReadUncommitted).await;
        listed.unwrap().remove(0).1.unwrap().offset
    }

    /// Waits until the records are only in the bucket.
    async fn until_remote(&self) {
        for _ in 0..60 {
            sleep(SECOND).await;
            if self.offset(OffsetSpec::EarliestLocal).await == self.offset(OffsetSpec::Latest).await
            {
                return;
            }
        }
        panic!("the records stay on the disk");
    }

    /// The numbers of all committed records.
    async fn read(&self) -> Vec<i64> {
        let consumer = self
            .client
            .consumer("readers")
            .assign([(TOPIC, 0)])
            .auto_offset_reset(OffsetReset::Error);
        let mut consumer =
            consumer.isolation_level(IsolationLevel::ReadCommitted).build().await.unwrap();
        consumer.seek(&at(), self.offset(OffsetSpec::Earliest).await).unwrap();
        let mut all = Vec::new();
        while let Ok(received) = timeout(8 * SECOND, consumer.recv()).await {
            all.push(received.unwrap().unwrap().value_str().unwrap().trim().parse().unwrap());
        }
        all
    }

    async fn fetch(&self, offset: i64) -> PartitionData {
        self.fetch_at_least(offset, 1).await
    }

    async fn fetch_at_least(&self, offset: i64, min_bytes: i32) -> PartitionData {
        let partitions = vec![FetchPartition {
            fetch_offset: offset,
            partition_max_bytes: 1,
            ..Default::default()
        }];
        let topics = vec![FetchTopic { topic: TOPIC.to_owned(), partitions, ..Default::default() }];
        let request = FetchRequest {
            max_wait_ms: 5_000,
            min_bytes,
            isolation_level: 1,
            topics,
            ..Default::default()
        };
        let mut stream = self.cluster.dial(self.leader()).await.unwrap();
        call(&mut stream, 11, &request).await.unwrap().responses.remove(0).partitions.remove(0)
    }

    /// For the group `mailers`.
    async fn copy_dead_letters(&self) {
        let letters =
            NewTopic::new("dlq.orders").config("errors.deadletterqueue.group.enable", "true");
        self.admin.create_topic(letters).await.unwrap();
        let settings = [
            ("share.auto.offset.reset", "earliest"),
            ("errors.deadletterqueue.topic.name", "dlq.orders"),
            ("errors.deadletterqueue.copy.record.enable", "true"),
        ];
        crate::configure_group(&self.client, "mailers", &settings).await;
    }

    async fn assert_dead_letter(&self, value: &str) {
        sleep(3 * SECOND).await;
        let mut page = self
            .client
            .read_records(&TopicPartition::new("dlq.orders", 0), 0, 1 << 20)
            .await
            .unwrap();
        assert_eq!(page.next_record().unwrap().unwrap().value_str().unwrap().trim(), value);
    }

    /// The topic must not be tiered.
    async fn compact(&self) {
        self.set(ConfigResource::Cluster, &[("log.cleaner.backoff.ms", "100")]).await.unwrap();
        let settings = [
            ("cleanup.policy", "compact"),
            ("min.cleanable.dirty.ratio", "0.01"),
            ("delete.retention.ms", "0"),
            ("internal.segment.bytes", "1500"),
        ];
        self.set_topic(&settings).await.unwrap();
    }

    /// Without the offsets of groups.
    fn objects(&self, part: &str) -> Vec<String> {
        let offsets = self.cluster.newest_image().unwrap().topic_id("__consumer_offsets");
        let is_wanted = |it: &String| {
            it.contains(part) && offsets.is_none_or(|id| !it.contains(&format!("{:032x}", id.0)))
        };
        self.cluster.bucket().objects().into_keys().filter(is_wanted).collect()
    }
}

/// Regression: Produce reported the first offset on the leader's disk.
#[test]
fn produce_reports_the_first_offset_of_both_tiers() {
    check(&[], async |scene| {
        scene.send(0..30).await;
        scene.until_remote().await;
        let result = scene.produce_as(0, 0).await;
        assert_eq!((result.base_offset, result.log_start_offset), (30, 0));
    });
}

/// R#11835, K-15481, K-16073, A#663.
#[test]
fn records_are_read_from_both_tiers_during_a_failover_and_a_move() {
    check(&[], async |it| {
        it.send(0..150).await;
        it.until_remote().await;
        assert_eq!(it.offset(OffsetSpec::Earliest).await, 0);
        assert_eq!(it.offset(OffsetSpec::LatestTiered).await, 149);
        it.cluster.bucket().set_faults(BucketFaults { latency: SECOND / 5, ..Default::default() });
        it.send(150..160).await;
        let disturbing = async {
            it.fail_over().await;
            it.move_to(&[4, 3]).await;
        };
        assert_eq!(tokio::join!(it.read(), disturbing).0, numbers(0..160));
    });
}

/// A#820, K-19530, K-20732, K-17062.
#[test]
fn while_the_bucket_is_away_producers_continue_and_local_data_stays() {
    check(&[("retention.bytes", "20000")], async |it| {
        it.send(0..30).await;
        it.until_remote().await;
        it.cluster.bucket().set_faults(DOWN);
        it.send(30..70).await;
        for _ in 0..3 {
            it.fail_over().await;
        }
        sleep(30 * SECOND).await;
        assert_eq!(
            (it.offset(OffsetSpec::Earliest).await, it.offset(OffsetSpec::EarliestLocal).await),
            (0, 30)
        );
        assert_ne!(it.fetch(0).await.error_code, ErrorCode::OffsetOutOfRange.code());
        let (_, conditions) = it.admin.describe_broker_conditions(it.leader().0).await.unwrap();
        assert!(
            conditions
                .iter()
                .any(|condition| condition.to_string().contains("cannot upload records")),
            "{conditions:?}"
        );
        it.cluster.bucket().set_faults(BucketFaults::default());
        it.until_remote().await;
        assert_eq!(it.read().await, numbers(0..70));
    });
}

/// KIP-1023, R#9264.
#[test]
fn a_new_replica_skips_the_uploaded_records_while_the_bucket_is_away() {
    check(&[("local.retention.ms", "3600000")], async |it| {
        it.send(0..20).await;
        let epoch = it
            .cluster
            .newest_image()
            .unwrap()
            .topic(TOPIC)
            .unwrap()
            .partitions
            .first()
            .unwrap()
            .leader_epoch
            .0;
        it.fail_over().await;
        it.send(20..40).await;
        sleep(5 * SECOND).await;
        it.cluster.bucket().set_faults(DOWN);
        it.send(40..45).await;
        it.move_to(&[4]).await;
        assert_eq!(it.offset(OffsetSpec::EarliestLocal).await, 40);
        it.cluster.bucket().set_faults(BucketFaults::default());
        let partitions =
            vec![OffsetForLeaderPartition { leader_epoch: epoch, ..Default::default() }];
        let topics = vec![OffsetForLeaderTopic { topic: TOPIC.to_owned(), partitions }];
        let mut stream = it.cluster.dial(BrokerId(4)).await.unwrap();
        let response =
            call(&mut stream, 3, &OffsetForLeaderEpochRequest { replica_id: -1, topics })
                .await
                .unwrap();
        assert_eq!(response.topics[0].partitions[0].end_offset, 20);
        assert_eq!(it.read().await, numbers(0..45));
    });
}

/// Regression: the replica had repaired only its records, and stored the retry of an uploaded batch again.
#[test]
fn a_replica_that_has_lost_its_snapshots_learns_the_producers_again() {
    for lost in [".snapshot", ""] {
        check(&[("min.insync.replicas", "1")], async |it| {
            assert_eq!(it.send_same_batch().await, (0, 0));
            it.until_remote().await;
            it.cluster.bucket().set_faults(DOWN);
            it.send(1..10).await;
            sleep(2 * SECOND).await;

            let damaged =
                it.cluster.in_sync(TOPIC, 0).into_iter().find(|id| *id != it.leader()).unwrap();
            it.cluster.crash(damaged);
            let disk = it.cluster.disk(damaged);
            let is_lost = |path: &String| match path.starts_with("p/") {
                true => path.ends_with(lost) && !path.contains("partition.state"),
                false => !lost.is_empty() && path.contains("/checkpoint"),
            };
            disk.files().into_iter().filter(is_lost).for_each(|path| disk.lose_file(&path));
            it.cluster.restart(damaged);
            sleep(5 * SECOND).await;
            assert!(!it.cluster.in_sync(TOPIC, 0).contains(&damaged));
            it.cluster.bucket().set_faults(BucketFaults::default());
            sleep(2 * SECOND).await;
            it.move_to(&[damaged.0]).await;
            assert_eq!(it.send_same_batch().await, (0, 0), "without the files *{lost}");
        });
    }
}

/// K-15241.
#[test]
fn an_unclean_leader_continues_after_the_uploaded_records() {
    check(
        &[("unclean.leader.election.enable", "true"), ("min.insync.replicas", "1")],
        async |it| {
            it.move_to(&[4, 3]).await;
            it.send(0..10).await;
            it.cluster.crash(BrokerId(3));
            it.send(10..30).await;
            it.until_remote().await;
            it.cluster.crash(BrokerId(4));
            it.cluster.restart(BrokerId(3));
            sleep(20 * SECOND).await;
            it.send(30..35).await;
            it.cluster.restart(BrokerId(4));
            it.until_remote().await;
            assert_eq!(it.read().await, numbers(0..35));
        },
    );
}

/// K-16890, K-16511, K-15351, K-16146.
#[test]
fn retention_and_the_deletion_of_a_topic_empty_the_bucket() {
    check(&[("retention.bytes", "8000")], async |it| {
        it.send(0..50).await;
        it.fail_over().await;
        it.send(50..100).await;
        it.until_remote().await;
        // Retention follows the last upload.
        sleep(2 * SECOND).await;
        let start = it.offset(OffsetSpec::Earliest).await;
        assert!((55..=71).contains(&start), "{start}");
        it.fail_over().await;
        assert_eq!(it.read().await, numbers(start..100));
        it.set_topic(&[("retention.ms", "1000")]).await.unwrap();
        sleep(20 * SECOND).await;
        assert_eq!((it.offset(OffsetSpec::Earliest).await, it.objects("-").len()), (100, 0));
        it.set_topic(&[("retention.ms", "-1")]).await.unwrap();
        it.send(100..110).await;
        it.until_remote().await;
        assert_eq!(it.read().await, numbers(100..110));
        it.admin.delete_topic(TOPIC).await.unwrap();
        sleep(20 * SECOND).await;
        assert_eq!(it.objects(""), [it.objects("backup/"), it.objects("owner")].concat());
    });
}

/// R#7819, K-17801, K-16780.
#[test]
fn aborted_records_stay_hidden_across_segments() {
    check(&[], async |it| {
        let producer = it.client.producer().transactional_id("writer").build().await.unwrap();
        let transaction = producer.begin().await.unwrap();
        for number in 0..40 {
            transaction.send(record(-1)).await.unwrap();
            it.send(number..number + 1).await;
        }
        sleep(5 * SECOND).await;
        assert_eq!(
            it.offset(OffsetSpec::LatestTiered).await,
            -1,
            "an open transaction is not uploaded"
        );
        transaction.abort().await.unwrap();
        it.until_remote().await;
        it.fail_over().await;
        it.set(ConfigResource::Cluster, &[("remote.backup.interval.ms", "3600000")]).await.unwrap();
        sleep(3 * SECOND).await;
        let before = it.cluster.bucket().request_count(BucketOperation::Get);
        assert_eq!(it.fetch(16).await.aborted_transactions.unwrap().len(), 1);
        let count = it.cluster.bucket().request_count(BucketOperation::Get) - before;
        assert!(count <= 4, "a manifest, a page, an index and a block, but {count} requests");
        assert_eq!(it.read().await, numbers(0..40));
    });
}

/// R#18097, R#28642, K-17552, R#26052, K-20609, K-17995.
#[test]
fn searches_by_time_cover_the_bucket_also_after_a_deletion() {
    check(&[("retention.ms", "9223372036854775807")], async |it| {
        let (producer, now) = (it.client.producer().build().await.unwrap(), it.cluster.wall_ms());
        let times: Vec<_> = (0..100)
            .map(|number| if number == 7 { now + 5_000 } else { now - number * 37 % 101 })
            .collect();
        for (number, time) in (0..).zip(&times) {
            producer.send(record(number).timestamp_ms(*time)).await.unwrap();
        }
        it.until_remote().await;
        for start in [0, 8, 50] {
            it.admin.delete_records(&[(at(), start)]).await.unwrap().remove(0).1.unwrap();
            let first =
                |time: i64| (start..100).find(|it| times[*it as usize] >= time).unwrap_or(-1);
            for time in &times {
                assert_eq!(it.offset(OffsetSpec::Timestamp(*time)).await, first(*time));
            }
            assert_eq!(
                it.offset(OffsetSpec::MaxTimestamp).await,
                first(*times[start as usize..].iter().max().unwrap())
            );
        }
        it.cluster.bucket().set_faults(DOWN);
        let batch: Vec<_> =
            (100..105).map(|number| producer.try_enqueue(record(number)).unwrap()).collect();
        for delivery in batch {
            delivery.await.unwrap();
        }
        assert_eq!(
            it.admin.delete_records(&[(at(), 102)]).await.unwrap().remove(0).1.unwrap(),
            102
        );
        assert_eq!(it.fetch(60).await.error_code, ErrorCode::OffsetOutOfRange.code());
        it.cluster.bucket().set_faults(BucketFaults::default());
        it.until_remote().await;
        assert_eq!(it.read().await, numbers(102..105));
    });
}

/// Regression: the header of a batch still had the timestamp of a deleted record, so the search found nothing.
#[test]
fn the_latest_timestamp_is_not_that_of_a_trimmed_record() {
    check(&[("local.retention.ms", "-2")], async |it| {
        let (producer, now) = (it.client.producer().build().await.unwrap(), it.cluster.wall_ms());
        for age in [0, 30, 10, 20] {
            drop(producer.enqueue(record(0).timestamp_ms(now - age)).await.unwrap());
        }
        producer.flush().await.unwrap();
        it.admin.delete_records(&[(at(), 1)]).await.unwrap().remove(0).1.unwrap();
        sleep(5 * SECOND).await;
        assert_eq!(it.offset(OffsetSpec::MaxTimestamp).await, 2, "on the disk");
        it.set_topic(&[("local.retention.ms", "0")]).await.unwrap();
        it.until_remote().await;
        assert_eq!(it.offset(OffsetSpec::MaxTimestamp).await, 2, "in the bucket");
    });
}

/// The last batch of a producer keeps its header, with the timestamp of a removed record.
#[test]
fn the_latest_timestamp_is_not_that_of_a_compacted_record() {
    check(&OFF, async |it| {
        it.compact().await;
        let now = it.cluster.wall_ms();
        for (key, age, count) in [("replaced", 0, 1), ("kept", 10, 1), ("replaced", 20, 30)] {
            let producer = it.client.producer().build().await.unwrap();
            for number in 0..count {
                producer.send(record(number).key(key).timestamp_ms(now - age)).await.unwrap();
            }
        }
        sleep(20 * SECOND).await;
        assert_eq!(it.offset(OffsetSpec::MaxTimestamp).await, 1);
        it.move_to(&[4]).await;
        assert_eq!(
            it.offset(OffsetSpec::MaxTimestamp).await,
            1,
            "on a replica that has copied the header"
        );
    });
}

/// R#8959, R#11885.
#[test]
fn an_upload_completes_after_its_leader_has_crashed_or_paused_at_any_step() {
    check(&[], async |it| {
        it.cluster.bucket().set_faults(BucketFaults { latency: SECOND / 4, ..Default::default() });
        for step in 0..12 {
            it.send(step..step + 1).await;
            sleep(SECOND + SECOND * step as u32 / 12).await;
            let leader = it.leader();
            if step % 2 == 0 {
                it.cluster.crash(leader)
            } else {
                it.cluster.stop(leader)
            }
            sleep(5 * SECOND).await;
            it.cluster.resume(leader);
            it.cluster.restart(leader);
            it.cluster.settled().await.unwrap();
            it.until_remote().await;
        }
        assert_eq!(it.read().await, numbers(0..12));
        let puts = it.objects(".manifest");
        sleep(30 * SECOND).await;
        let is_idle = it.objects(".manifest").iter().all(|path| puts.contains(path));
        assert!(is_idle, "an idle partition writes nothing");
    });
}

/// Regression: a fetch that waited for more downloaded its records again whenever the cache had evicted them.
#[test]
fn a_fetch_of_the_bucket_does_not_wait_for_min_bytes() {
    check(&[], async |it| {
        it.send(0..10).await;
        it.until_remote().await;
        let began = it.cluster.now();
        assert!(!it.fetch_at_least(0, i32::MAX).await.records.is_empty());
        assert!(it.cluster.now() - began < SECOND);
    });
}

/// K-14915, K-19763, K-19795. The cache asserts its budget.
#[test]
fn many_partitions_advance_with_a_small_cache() {
    check(&[], async |it| {
        const COUNT: i32 = 200;
        it.admin
            .create_topic(tiered("wide").partitions(COUNT).replication_factor(1))
            .await
            .unwrap();
        let producer = it.client.producer().build().await.unwrap();
        for number in 0..3 * COUNT {
            let record = ProducerRecord::new("wide", vec![0; 800]).partition(number % COUNT);
            drop(producer.enqueue(record).await.unwrap());
        }
        producer.flush().await.unwrap();
        sleep(10 * SECOND).await;
        assert!(it.objects(".segment").len() >= COUNT as usize);
        let consumer = it
            .client
            .consumer("readers")
            .subscribe(["wide"])
            .auto_offset_reset(OffsetReset::Earliest);
        let (mut consumer, gets) = (
            consumer.build().await.unwrap(),
            it.cluster.bucket().request_count(BucketOperation::Get),
        );
        for _ in 0..3 * COUNT {
            timeout(10 * SECOND, consumer.recv()).await.unwrap().unwrap().unwrap();
        }
        assert!(
            it.cluster.bucket().request_count(BucketOperation::Get) - gets >= COUNT as u64,
            "the records were local"
        );
    });
}

#[test]
fn a_share_group_reads_the_bucket_and_copies_its_dead_letters_from_there() {
    check(&[], async |it| {
        it.copy_dead_letters().await;
        it.send(0..40).await;
        it.until_remote().await;
        let queue = it.client.share_consumer("mailers").subscribe([TOPIC]).build().await.unwrap();
        for expected in 0..40 {
            let record = timeout(10 * SECOND, queue.recv()).await.unwrap().unwrap().unwrap();
            assert_eq!(record.offset, expected);
            if expected == 7 {
                record.reject().await.unwrap()
            } else {
                record.accept().await.unwrap()
            }
        }
        it.assert_dead_letter("7").await;
    });
}

/// KIP-950.
#[test]
fn without_uploads_retention_empties_the_bucket_and_then_the_disk() {
    check(&[], async |it| {
        it.send(0..10).await;
        it.until_remote().await;
        it.set_topic(&[("remote.log.copy.disable", "true"), ("retention.ms", "30000")])
            .await
            .unwrap();
        it.send(10..20).await;
        sleep(20 * SECOND).await;
        assert_eq!(it.offset(OffsetSpec::Earliest).await, 0);
        sleep(20 * SECOND).await;
        assert_eq!(it.offset(OffsetSpec::Earliest).await, 20);
    });
}

#[test]
fn tiering_ends_only_with_a_confirmation() {
    check(&[], async |it| {
        it.send(0..10).await;
        it.until_remote().await;
        it.set_topic(&[("remote.log.copy.disable", "true")]).await.unwrap();
        it.send(10..20).await;
        sleep(10 * SECOND).await;
        assert_eq!(it.offset(OffsetSpec::LatestTiered).await, 9);
        for (resource, setting, advice) in [
            (
                ConfigResource::Topic(TOPIC.to_owned()),
                ("remote.storage.enable", "false"),
                "remote.log.delete.on.disable",
            ),
            (
                ConfigResource::Topic(TOPIC.to_owned()),
                ("cleanup.policy", "compact"),
                "while a topic is tiered",
            ),
            (
                ConfigResource::Topic(TOPIC.to_owned()),
                ("local.retention.ms", "-1"),
                "must not be more than that of retention.ms",
            ),
            (
                ConfigResource::Cluster,
                ("remote.storage.url", "s3://other"),
                "while topic orders is tiered",
            ),
        ] {
            let error = it.set(resource, &[setting]).await.unwrap_err();
            assert!(error.contains(advice), "{error}");
        }
        assert_eq!(it.read().await, numbers(0..20));
        it.set_topic(&[
            ("remote.storage.enable", "false"),
            ("remote.log.delete.on.disable", "true"),
        ])
        .await
        .unwrap();
        sleep(20 * SECOND).await;
        // Otherwise the reader can fail at its committed offset, before it seeks.
        it.admin.delete_group("readers").await.unwrap();
        assert_eq!((it.read().await, it.objects(".segment").len()), (numbers(10..20), 1));
        it.set_topic(&[("backup.enable", "false")]).await.unwrap();
        sleep(20 * SECOND).await;
        assert_eq!(it.objects(".segment"), [""; 0]);
        it.set_topic(&[("remote.storage.enable", "true")]).await.unwrap();
        assert!(it.set_topic(&[("remote.storage.enable", "false")]).await.is_err());
    });
}

#[test]
fn an_unusable_bucket_is_rejected_and_stays_as_it_is() {
    check(&[], async |owner| {
        owner.send(0..5).await;
        owner.until_remote().await;
        let bucket = owner.cluster.bucket().copy();
        let (before, other) =
            (bucket.objects(), Scene::start(builder().seed(2).bucket(bucket.clone())).await);
        let error_of = async |url| {
            other.set(ConfigResource::Cluster, &[("remote.storage.url", url)]).await.unwrap_err()
        };
        assert!(error_of("s3://key:secret@bucket").await.contains("come from the environment"));
        assert!(error_of(URL).await.contains("belongs to cluster"));
        assert_eq!(bucket.objects(), before);
        before.keys().filter(|it| it.starts_with("backup/")).for_each(|it| bucket.tamper(it, None));
        assert!(error_of(URL).await.contains("their owner is unknown"));
        before.keys().for_each(|path| bucket.tamper(path, None));
        bucket.set_faults(BucketFaults { ignores_conditions: true, ..Default::default() });
        assert!(error_of(URL).await.contains("ignores conditional writes"));
        let error = other.admin.create_topic(tiered(TOPIC)).await.unwrap_err();
        assert!(error.to_string().contains("Set remote.storage.url"), "{error}");
        assert!(bucket.objects().is_empty());
    });
}

/// The test of a bucket failed with MinIO, which closes a connection after it has rejected a write.
#[test]
fn a_single_failed_request_does_not_reject_a_bucket() {
    varve_test::run(async {
        let it = Scene::start(builder()).await;
        it.cluster.bucket().set_faults(BucketFaults { one_in: Some(20), ..Default::default() });
        for number in 0..20 {
            let url = format!("{URL}/{number}");
            it.set(ConfigResource::Cluster, &[("remote.storage.url", &url)]).await.unwrap();
        }
    });
}

/// Without the marker, a consumer would also hide the next transaction of that producer.
#[test]
fn an_unclean_leader_ends_the_transactions_that_are_open_in_the_bucket() {
    check(
        &[("unclean.leader.election.enable", "true"), ("min.insync.replicas", "1")],
        async |it| {
            it.move_to(&[4, 3]).await;
            let start = async |id| it.client.producer().transactional_id(id).build().await.unwrap();
            let (first, second) = (start("first").await, start("second").await);
            it.cluster.crash(BrokerId(3));
            let (aborted, open) = (first.begin().await.unwrap(), second.begin().await.unwrap());
            aborted.send(record(-1)).await.unwrap();
            open.send(record(-2)).await.unwrap();
            aborted.abort().await.unwrap();
            sleep(5 * SECOND).await;
            assert_eq!(it.offset(OffsetSpec::LatestTiered).await, 0);
            it.cluster.crash(BrokerId(4));
            it.cluster.restart(BrokerId(3));
            sleep(20 * SECOND).await;
            let committed = first.begin().await.unwrap();
            committed.send(record(7)).await.unwrap();
            committed.commit().await.unwrap();
            assert_eq!(it.read().await, [7]);
        },
    );
}

/// K-15388.
#[test]
fn a_formerly_compacted_topic_is_readable_from_every_offset() {
    check(&OFF, async |it| {
        it.compact().await;
        let producer = it.client.producer().build().await.unwrap();
        for number in 0..100 {
            let key = if number % 17 == 0 { number } else { -1 };
            producer.send(record(number).key(key.to_string())).await.unwrap();
        }
        sleep(10 * SECOND).await;
        let kept = it.read().await;
        assert!(kept.len() < 30, "{kept:?}");
        it.set_topic(&[("cleanup.policy", "delete"), ("remote.storage.enable", "true")])
            .await
            .unwrap();
        it.until_remote().await;
        assert_eq!(it.read().await, kept);
        for offset in 0..100 {
            let batches = Batches::new(it.fetch(offset).await.records.to_bytes().unwrap());
            let first = *batches.flatten().next().unwrap().header();
            assert!(
                first.last_offset().0 >= offset
                    && Some(&first.base_offset.0) <= kept.iter().find(|it| **it >= offset)
            );
        }
    });
}

/// KIP-956.
#[test]
fn uploads_and_downloads_keep_their_rates() {
    check(&[], async |it| {
        let limit = async |key| it.set(ConfigResource::Cluster, &[(key, "1000")]).await.unwrap();
        limit("remote.log.manager.copy.max.bytes.per.second").await;
        let began = it.cluster.now();
        it.send(0..100).await;
        it.until_remote().await;
        assert!(
            (22..35).contains(&(it.cluster.now() - began).as_secs()),
            "{:?}",
            it.cluster.now() - began
        );
        limit("remote.log.manager.fetch.max.bytes.per.second").await;
        sleep(SECOND).await;
        let began = it.cluster.now() + 8 * SECOND;
        assert_eq!(it.read().await, numbers(0..100));
        assert!(
            (22..40).contains(&(it.cluster.now() - began).as_secs()),
            "{:?}",
            it.cluster.now() - began
        );
    });
}

#[test]
fn the_balancer_counts_only_the_records_that_a_move_copies() {
    check(&[("local.retention.ms", "-2")], async |it| {
        it.send(0..100).await;
        sleep(5 * SECOND).await;
        it.cluster.bucket().set_faults(DOWN);
        it.send(100..110).await;
        sleep(5 * SECOND).await;
        let change = PlacementChange::Drain { broker: 1, allow_fewer_racks: false };
        let plan = it.admin.alter_placement(change, true).await.unwrap();
        let planned = plan.moves.iter().find(|it| it.partition == at()).unwrap();
        assert!((2_000..4_000).contains(&planned.bytes.unwrap()), "{planned:?}");
    });
}
