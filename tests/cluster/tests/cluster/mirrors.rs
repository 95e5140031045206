//! Two simulated clusters. The target has a mirror of the topic `orders` of the source.

mod copies;
mod failing_jobs;
mod promotion;

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use varve_client::describe_mirrors::MirrorPartition;
use varve_client::manage_mirrors::{ManageMirrorsRequest, MirrorAction};
use varve_client::mirror::{HaltReason, MirrorOptions};
use varve_client::{
    Admin, BackupSource, Client, CommitPolicy, ConfigChange, ConfigResource, Dial, Dialing,
    ErrorCode, NewPartitions, NewTopic, OffsetSpec, Producer, ProducerRecord, TopicPartition, Undo,
};
use varve_mirror::{Comparison, RemoteSide, Side, Source, Verdict, verify};
use varve_protocol::messages::OffsetForLeaderEpochRequest;
use varve_protocol::messages::offset_for_leader_epoch::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::Offset;
use varve_test::TestCluster;
use varve_test::simulation::{Dialer, KAFKA_PORT, host};

use crate::{seeds, send};

const SECOND: Duration = Duration::from_secs(1);
const COMPACTED: [(&str, &str); 5] = [
    ("cleanup.policy", "compact"),
    ("delete.retention.ms", "0"),
    ("min.cleanable.dirty.ratio", "0"),
    ("segment.ms", "1000"),
    ("max.compaction.lag.ms", "1000"),
];

struct Sites {
    source: TestCluster,
    target: TestCluster,
    /// Of the source.
    client: Client,
    producer: Producer,
    /// Of the target.
    admin: Admin,
}

/// Connects the source to the target, which starts later.
#[derive(Clone, Debug, Default)]
struct WayBack(Arc<OnceLock<Dialer>>);

impl Dial for WayBack {
    fn dial(&self, host: &str, port: u16) -> Dialing {
        let dialing = self.0.get().map(|dialer| dialer.dial(host, port));
        Box::pin(async move { dialing.ok_or(io::ErrorKind::NotFound)?.await })
    }
}

fn with_sites(settings: &[(&str, &str)], test: impl AsyncFn(Sites)) {
    with_distant_sites(Duration::ZERO, settings, test);
}

fn with_distant_sites(round_trip: Duration, settings: &[(&str, &str)], test: impl AsyncFn(Sites)) {
    for seed in seeds() {
        println!("seed {seed}");
        varve_test::run(async { test(Sites::start(seed, round_trip, settings).await).await });
    }
}

fn request(action: MirrorAction) -> ManageMirrorsRequest {
    let topics = vec!["orders".to_owned()];
    ManageMirrorsRequest { action, source: "east".to_owned(), topics, ..Default::default() }
}

fn orders() -> ConfigResource {
    ConfigResource::Topic("orders".to_owned())
}

fn first_partition() -> TopicPartition {
    TopicPartition::new("orders", 0)
}

async fn offset(admin: &Admin, spec: OffsetSpec) -> i64 {
    let listed = admin.list_offsets(&[(first_partition(), spec)], Default::default()).await;
    listed.unwrap().remove(0).1.unwrap().offset
}

impl Sites {
    async fn start(seed: u64, round_trip: Duration, settings: &[(&str, &str)]) -> Self {
        let way_back = WayBack::default();
        let servers = [0, 1, 2].map(|machine| format!("{}:{KAFKA_PORT}", host(machine)));
        let west = Client::builder(&servers.join(",")).dial_with(way_back.clone()).seed(seed);
        let source = TestCluster::builder().seed(seed).source("west", west).start().await;
        let target = TestCluster::builder().seed(seed + 1_000);
        let target = target.source("east", source.distant_client(round_trip)).start().await;
        way_back.0.set(target.simulation().dialer()).unwrap();
        let client = source.client().await;
        let topic = NewTopic::new("orders").partitions(1);
        let topic = settings.iter().fold(topic, |topic, (name, value)| topic.config(*name, *value));
        client.admin().create_topic(topic).await.unwrap();
        let producer = client.producer().build().await.unwrap();
        let admin = target.client().await.admin();
        Self { source, target, client, producer, admin }
    }

    async fn order(&self, action: MirrorAction) {
        assert_eq!(self.admin.manage_mirrors(None, &request(action)).await.unwrap().findings, []);
    }

    async fn wait_for(
        &self,
        what: &str,
        is_so: impl Fn(&[MirrorPartition]) -> bool,
    ) -> Vec<MirrorPartition> {
        let mut found = Vec::new();
        for _ in 0..900 {
            let mirrors = self.admin.describe_mirrors().await.unwrap_or_default().mirrors;
            found = mirrors.into_iter().flat_map(|mirror| mirror.partitions).collect();
            if !found.is_empty() && is_so(&found) {
                return found;
            }
            sleep(SECOND / 10).await;
        }
        panic!("waited for {what}: {found:?}");
    }

    /// Waits until the first partition has caught up, and compares both sides.
    async fn check_equal(&self, is_compacted: bool) -> MirrorPartition {
        let end = offset(&self.client.admin(), OffsetSpec::Latest).await;
        let has_all = |partition: &MirrorPartition| {
            let own_end = partition.progress.as_ref().map(|progress| progress.end.0);
            own_end == Some(end) && !partition.state.is_unverified()
        };
        let found = self.wait_for("the copy", |partitions| has_all(&partitions[0])).await.remove(0);
        assert_eq!(found.state.halt, None);
        let verdict = self.compare(is_compacted).await;
        assert!(matches!(verdict, Verdict::Equal { lag: 0, .. }), "{verdict:?}");
        found
    }

    async fn compare(&self, is_compacted: bool) -> Verdict {
        let mut source = RemoteSide::new(Source::new(self.client.clone()), "orders", 0);
        let mut mirror = RemoteSide::new(Source::new(self.target.client().await), "orders", 0);
        let comparison =
            Comparison { is_compacted, keys_max: 100, limits: Default::default(), cut: None };
        verify(&mut source, &mut mirror, comparison).await.unwrap()
    }

    async fn check_halt(&self, expected: HaltReason) {
        let found = self.wait_for("a halt", |partitions| partitions[0].state.halt.is_some()).await;
        assert_eq!(found[0].state.halt, Some(expected));
    }

    async fn trim(&self, before: i64) {
        let trimmed = self.client.admin().delete_records(&[(first_partition(), before)]).await;
        trimmed.unwrap().remove(0).1.unwrap();
    }

    /// Closes segments, and gives compaction time to remove tombstones and markers.
    async fn compact(&self) {
        for _ in 0..20 {
            self.producer
                .send(ProducerRecord::new("orders", "filler").key("filler"))
                .await
                .unwrap();
            sleep(5 * SECOND).await;
        }
    }

    async fn values(&self, count: usize) -> Vec<String> {
        let client = self.target.client().await;
        let mut consumer = crate::reader(&client, "audit", CommitPolicy::Manual).await;
        let mut values = Vec::new();
        while values.len() < count {
            let record = timeout(30 * SECOND, consumer.recv()).await.unwrap().unwrap().unwrap();
            values.push(record.value_str().unwrap().to_owned());
        }
        values
    }
}

#[test]
fn records_and_transactions_keep_their_offsets_through_faults_of_both_clusters() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..20).await;
        sites.order(MirrorAction::Start).await;
        let repeated = sites.admin.manage_mirrors(None, &request(MirrorAction::Start)).await;
        assert!(matches!(&repeated.unwrap().findings[..], [warning] if !warning.is_error));
        let transactional =
            sites.client.producer().transactional_id("writer").build().await.unwrap();
        for round in 0..6 {
            let transaction = transactional.begin().await.unwrap();
            transaction.send(ProducerRecord::new("orders", "in a transaction")).await.unwrap();
            let cluster = if round % 2 == 0 { &sites.source } else { &sites.target };
            let leader = cluster.leader_of("orders", 0).unwrap();
            if round < 3 {
                cluster.power_cut(leader)
            } else {
                cluster.crash(leader)
            }
            send(&sites.producer, 0..10).await;
            match round % 3 {
                0 => transaction.abort().await.unwrap(),
                _ => transaction.commit().await.unwrap(),
            }
            sleep(5 * SECOND).await;
            cluster.restart(leader);
            cluster.settled().await.unwrap();
        }
        sites.check_equal(false).await;
    });
}

/// Redpanda's pull request 30261.
#[test]
fn an_outage_of_the_source_halts_nothing() {
    with_sites(&[], async |sites| {
        sites.order(MirrorAction::Start).await;
        send(&sites.producer, 0..5).await;
        sites.check_equal(false).await;
        sites.source.brokers().into_iter().for_each(|broker| sites.source.power_cut(broker));
        sleep(90 * SECOND).await;
        let found = sites.wait_for("the status", |_| true).await.remove(0).progress.unwrap();
        assert!(found.lag_ms >= 90_000 && found.failure.is_some(), "{found:?}");
        assert_eq!(found.lag(), None);
        sites.source.brokers().into_iter().for_each(|broker| sites.source.restart(broker));
        send(&sites.producer, 5..10).await;
        assert_eq!(sites.check_equal(false).await.progress.unwrap().failure, None);
    });
}

#[test]
fn clients_cannot_change_a_mirror() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..5).await;
        sites.order(MirrorAction::Start).await;
        sites.check_equal(false).await;
        let client = sites.target.client().await;
        let producer =
            client.producer().transactional_id("writer").property("delivery.timeout.ms", "31000");
        let producer = producer.build().await.unwrap();
        let transaction = producer.begin().await.unwrap();
        let error = transaction.send(ProducerRecord::new("orders", "local")).await.unwrap_err();
        assert!(error.to_string().contains("read-only mirror"), "{error}");
        transaction.abort().await.unwrap();
        // Its marker must not wait for the mirror.
        sites.admin.create_topic(NewTopic::new("other")).await.unwrap();
        let transaction = producer.begin().await.unwrap();
        transaction.send(ProducerRecord::new("other", "local")).await.unwrap();
        transaction.commit().await.unwrap();

        let trimmed =
            sites.admin.delete_records(&[(first_partition(), 2)]).await.unwrap().remove(0).1;
        assert_eq!(trimmed.unwrap_err().code(), Some(ErrorCode::PolicyViolation));
        let grown =
            sites.admin.create_partitions(&[NewPartitions::up_to("orders", 2)], false).await;
        assert_eq!(
            grown.unwrap().remove(0).1.unwrap_err().code(),
            Some(ErrorCode::PolicyViolation)
        );
        for (name, value) in
            [("retention.ms", "1"), ("cleanup.policy", "compact"), ("read.only", "true")]
        {
            let change = [ConfigChange::set(name, value)];
            let changed = sites.admin.alter_config(&orders(), &change, false).await;
            assert_eq!(changed.unwrap_err().code(), Some(ErrorCode::PolicyViolation));
        }
        sites.check_equal(false).await;
    });
}

#[test]
fn a_deleted_mirror_returns_only_under_its_name() {
    with_sites(&[], async |sites| {
        sites.order(MirrorAction::Start).await;
        let id = sites.target.newest_image().unwrap().topic_id("orders").unwrap();
        sites.admin.delete_topic("orders").await.unwrap();
        send(&sites.producer, 0..5).await;
        sleep(SECOND).await;
        let deletion = sites.target.newest_image().unwrap().stored_topic(id).unwrap().deleted_by;
        let undo = Undo::of(deletion.unwrap());
        let error = sites.admin.undo(&undo.clone().topic_name("copy")).await.unwrap_err();
        assert!(error.to_string().contains("the name of its source"), "{error}");
        sites.admin.undo(&undo).await.unwrap();
        sites.check_equal(false).await;
    });
}

#[test]
fn a_restored_mirror_is_paused_and_continues_after_its_backup() {
    with_sites(&[], async |sites| {
        let url = "s3://bucket/prefix";
        let bucket = [ConfigChange::set("remote.storage.url", url)];
        sites.admin.alter_config(&ConfigResource::Cluster, &bucket, false).await.unwrap();
        send(&sites.producer, 0..10).await;
        // The backup ends inside the first transaction, where the second one begins.
        let mut transactions = Vec::new();
        for id in ["first", "second"] {
            let producer = sites.client.producer().transactional_id(id).build().await.unwrap();
            let transaction = producer.begin().await.unwrap();
            transaction.send(ProducerRecord::new("orders", id)).await.unwrap();
            transactions.push(transaction);
        }
        transactions.remove(0).commit().await.unwrap();
        sites.order(MirrorAction::Start).await;
        sites.check_equal(false).await;
        let tiered = [ConfigChange::set("remote.storage.enable", "true")];
        let error = sites.admin.alter_config(&orders(), &tiered, false).await.unwrap_err();
        assert_eq!(error.code(), Some(ErrorCode::PolicyViolation));
        sites.admin.back_up(60 * SECOND).await.unwrap();
        transactions.remove(0).abort().await.unwrap();
        send(&sites.producer, 10..20).await;

        let target = TestCluster::builder().seed(2_000).bucket(sites.target.bucket().copy());
        let target = target.source("east", sites.source.client_builder()).start().await;
        let admin = target.client().await.admin();
        let plan =
            admin.plan_restore(&BackupSource { url: Some(url.to_owned()), number: None }).await;
        admin.restore(&plan.unwrap(), false).await.unwrap();
        let sites = Sites { target, admin, ..sites };
        sites.check_halt(HaltReason::Paused).await;
        assert_eq!(offset(&sites.admin, OffsetSpec::Latest).await, 11);
        sites.order(MirrorAction::Resume).await;
        sites.check_equal(false).await;
        assert_eq!(offset(&sites.admin, OffsetSpec::Earliest).await, 0);
    });
}

#[test]
fn compaction_ends_when_the_source_turns_it_off() {
    with_sites(&COMPACTED, async |sites| {
        sites.order(MirrorAction::Start).await;
        let change = [ConfigChange::set("cleanup.policy", "delete")];
        sites.client.admin().alter_config(&orders(), &change, false).await.unwrap();
        sleep(10 * SECOND).await;
        sites.compact().await;
        sites.check_equal(false).await;
    });
}

/// Redpanda's pull requests 30785 and 30996, and Kafka's 22852.
#[test]
fn trims_are_followed_and_missed_records_are_reported() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..10).await;
        sites.trim(2).await;
        sites.order(MirrorAction::Start).await;
        let state = sites.check_equal(false).await.state;
        assert_eq!((state.missed_start.0, state.start.0), (2, 2));
        sites.trim(5).await;
        sleep(7 * SECOND).await;
        assert_eq!(offset(&sites.admin, OffsetSpec::Earliest).await, 5);

        sites.order(MirrorAction::Pause).await;
        // The last fetch ends.
        sleep(SECOND).await;
        send(&sites.producer, 10..20).await;
        sites.trim(15).await;
        sleep(5 * SECOND).await;
        assert_eq!(offset(&sites.admin, OffsetSpec::Latest).await, 10);
        sites.order(MirrorAction::Resume).await;
        let state = sites.check_equal(false).await.state;
        assert_eq!((state.missed_start.0, state.start.0), (10, 15));
        sites.wait_for("the offsets", |partitions| !partitions[0].has_early_trim()).await;
        sites.target.settled().await.unwrap();
        sites.target.crash(sites.target.leader_of("orders", 0).unwrap());
        assert_eq!(sites.values(5).await, ["15", "16", "17", "18", "19"]);
    });
}

/// Redpanda's pull request 30785.
#[test]
fn a_trim_is_followed_after_elections_on_both_sides() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..10).await;
        sites.order(MirrorAction::Start).await;
        sites.check_equal(false).await;
        for (cluster, start) in [(&sites.source, 3), (&sites.target, 10)] {
            cluster.crash(cluster.leader_of("orders", 0).unwrap());
            sites.trim(start).await;
            sleep(15 * SECOND).await;
            assert_eq!(offset(&sites.admin, OffsetSpec::Earliest).await, start);
        }
    });
}

/// Redpanda's pull request 31363. Only a promoted mirror can be tiered.
#[test]
fn a_batch_keeps_the_offsets_of_its_compacted_last_records() {
    with_sites(&COMPACTED, async |sites| {
        let bucket = [ConfigChange::set("remote.storage.url", "s3://bucket/prefix")];
        sites.admin.alter_config(&ConfigResource::Cluster, &bucket, false).await.unwrap();
        let producer = sites.client.producer().linger(SECOND).build().await.unwrap();
        for key in ["kept", "filler", "filler"] {
            drop(producer.enqueue(ProducerRecord::new("orders", key).key(key)).await.unwrap());
        }
        producer.flush().await.unwrap();
        sites.compact().await;
        sites.order(MirrorAction::Start).await;
        sites.check_equal(true).await;
        sites.promote().await.unwrap();
        let changes = [
            ("cleanup.policy", "delete"),
            ("remote.storage.enable", "true"),
            ("local.retention.ms", "1"),
        ];
        let changes = changes.map(|(name, value)| ConfigChange::set(name, value));
        sites.admin.alter_config(&orders(), &changes, false).await.unwrap();
        sleep(120 * SECOND).await;
        assert!(offset(&sites.admin, OffsetSpec::EarliestLocal).await >= 3);

        let mut tiered = RemoteSide::new(Source::new(sites.target.client().await), "orders", 0);
        let mut batches = Bytes::new();
        while batches.is_empty() {
            batches = tiered.read(Offset(0)).await.unwrap().batches;
        }
        let header = BatchHeader::parse(&batches).unwrap();
        assert_eq!((header.record_count, header.next_offset()), (1, Offset(3)));
        assert!(matches!(sites.compare(true).await, Verdict::Equal { lag: 0, .. }));
    });
}

/// Kafka's pull request 22852.
#[test]
fn a_deleted_or_recreated_topic_halts_its_mirror() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..3).await;
        sites.order(MirrorAction::Start).await;
        sites.check_equal(false).await;
        sites.client.admin().delete_topic("orders").await.unwrap();
        sites.check_halt(HaltReason::TopicDeleted).await;
        sites.client.admin().create_topic(NewTopic::new("orders").partitions(1)).await.unwrap();
        send(&sites.client.producer().build().await.unwrap(), 10..20).await;
        sites.order(MirrorAction::Resume).await;
        sleep(SECOND).await;
        sites.check_halt(HaltReason::TopicRecreated).await;
        assert_eq!(offset(&sites.admin, OffsetSpec::Latest).await, 3);
        assert_eq!(sites.values(3).await, ["0", "1", "2"]);
    });
}

#[test]
fn a_compacted_copy_is_verified_and_a_missed_tombstone_halts() {
    with_sites(&COMPACTED, async |sites| {
        for value in ["old", "new"] {
            sites.producer.send(ProducerRecord::new("orders", value).key("key")).await.unwrap();
        }
        sites.compact().await;
        sites.order(MirrorAction::Start).await;
        assert!(sites.check_equal(true).await.state.gaps_end.0 > 0);
        sites.order(MirrorAction::Pause).await;
        sites.producer.send(ProducerRecord::tombstone("orders", "key")).await.unwrap();
        sites.compact().await;
        sites.order(MirrorAction::Resume).await;
        sleep(SECOND).await;
        sites.check_halt(HaltReason::MissedCleanup).await;
        assert!(matches!(sites.compare(true).await, Verdict::Different(_)));
    });
}

/// Redpanda's pull request 16295.
#[test]
fn a_missed_abort_marker_halts() {
    with_sites(&COMPACTED, async |sites| {
        sites.order(MirrorAction::Start).await;
        let producer = sites.client.producer().transactional_id("writer").build().await.unwrap();
        let transaction = producer.begin().await.unwrap();
        transaction.send(ProducerRecord::new("orders", "aborted").key("one")).await.unwrap();
        sleep(2 * SECOND).await;
        sites.order(MirrorAction::Pause).await;
        // A fetch that waits at the source could still bring the marker.
        sleep(SECOND).await;
        transaction.abort().await.unwrap();
        sites.compact().await;
        let transaction = producer.begin().await.unwrap();
        transaction.send(ProducerRecord::new("orders", "committed").key("other")).await.unwrap();
        transaction.commit().await.unwrap();
        sites.compact().await;
        sites.order(MirrorAction::Resume).await;
        sleep(SECOND).await;
        sites.check_halt(HaltReason::MissedCleanup).await;
    });
}

#[test]
fn new_partitions_are_followed() {
    with_sites(&[], async |sites| {
        sites.order(MirrorAction::Start).await;
        let more = [NewPartitions::up_to("orders", 3)];
        sites.client.admin().create_partitions(&more, false).await.unwrap().remove(0).1.unwrap();
        let producer = sites.source.client().await.producer().build().await.unwrap();
        producer.send(ProducerRecord::new("orders", "late").partition(2)).await.unwrap();
        let end =
            |partitions: &[MirrorPartition]| Some(partitions.get(2)?.progress.as_ref()?.end.0);
        sites.wait_for("the new partition", |partitions| end(partitions) == Some(1)).await;
    });
}

/// Redpanda's pull request 29861.
#[test]
fn a_start_after_the_last_record_copies_only_new_ones() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..5).await;
        let from_ms = sites.source.wall_ms() + 60_000;
        let start = ManageMirrorsRequest { from_ms, ..request(MirrorAction::Start) };
        assert_eq!(sites.admin.manage_mirrors(None, &start).await.unwrap().findings, []);
        send(&sites.producer, 5..6).await;
        sites.check_equal(false).await;
        assert_eq!(sites.values(1).await, ["5"]);
    });
}

#[test]
fn the_rate_is_limited() {
    with_sites(&[], async |sites| {
        let producer =
            sites.client.producer().property("compression.type", "none").build().await.unwrap();
        for _ in 0..100 {
            producer.send(ProducerRecord::new("orders", vec![0; 1_000])).await.unwrap();
        }
        let start = ManageMirrorsRequest {
            options: MirrorOptions { bytes_per_second_max: 10_000, ..Default::default() },
            ..request(MirrorAction::Start)
        };
        assert_eq!(sites.admin.manage_mirrors(None, &start).await.unwrap().findings, []);
        let began = sites.target.now();
        sites.check_equal(false).await;
        let took = sites.target.now() - began;
        assert!((9 * SECOND..13 * SECOND).contains(&took), "{took:?}");
    });
}

/// A consumer that has read further in the source must neither skip records nor start again.
#[test]
fn a_position_from_the_source_stays_valid() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..2).await;
        sites.order(MirrorAction::Start).await;
        sites.check_equal(false).await;
        sites.order(MirrorAction::Pause).await;
        send(&sites.producer, 2..6).await;
        let client = sites.target.client().await;
        let leader =
            client.connect_to_broker(sites.target.leader_of("orders", 0).unwrap().0).await.unwrap();
        let partitions = vec![OffsetForLeaderPartition::default()];
        let topics = vec![OffsetForLeaderTopic { topic: "orders".to_owned(), partitions }];
        let response =
            leader.request(&OffsetForLeaderEpochRequest { replica_id: -1, topics }, i16::MAX).await;
        assert_eq!(response.unwrap().topics[0].partitions[0].end_offset, i64::MAX);
        let consumer =
            client.consumer("moved").assign([first_partition()]).commit(CommitPolicy::Manual);
        let mut consumer = consumer.build().await.unwrap();
        consumer.seek(&first_partition(), 4).unwrap();
        assert!(timeout(10 * SECOND, consumer.recv()).await.is_err());
        sites.order(MirrorAction::Resume).await;
        assert_eq!(consumer.recv().await.unwrap().unwrap().value_str(), Some("4"));
    });
}
