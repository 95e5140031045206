//! Each test plants one cause, and the first finding of `varve why` must name it. The causes that need
//! logins or certificates are in `tests/integration/src/why.rs`.

use std::time::Duration;

use tokio::time::sleep;
use varve_client::manage_mirrors::{ManageMirrorsRequest, MirrorAction};
use varve_client::quota::{EntityName, QuotaEntity, QuotaKey};
use varve_client::{
    Client, CommitPolicy, CommittedOffset, ConfigChange, ConfigResource, ConnectError, Consumer,
    NewTopic, Producer, ProducerRecord, TopicPartition,
};
use varve_inspect::{Facts, Finding, doctor, why_group, why_not_served, why_partition, why_slow};
use varve_test::{BrokerId, TestCluster};

use crate::reader;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const PARTITIONS: i32 = 3;
const COMMITS: CommitPolicy = CommitPolicy::Marked { every: Duration::from_secs(5) };
const SICK: BrokerId = BrokerId(2);

#[derive(Clone, Copy)]
enum Question {
    Partition,
    Group,
    Slow,
    Doctor,
}

struct Scene {
    cluster: TestCluster,
    client: Client,
    producer: Producer,
}

impl Scene {
    /// Partition 0 of `orders` has these replicas.
    async fn start(cluster: TestCluster, replicas: &[i32]) -> Self {
        let client = cluster.client().await;
        let topic = (0..PARTITIONS)
            .fold(NewTopic::new("orders"), |topic, it| topic.assignment(it, replicas.to_vec()));
        client.admin().create_topic(topic).await.unwrap();
        let producer = client.producer().delivery_timeout(10 * MINUTE).build().await.unwrap();
        Self { cluster, client, producer }
    }

    async fn set(&self, key: &str, value: &str) {
        let topic = ConfigResource::Topic("orders".to_owned());
        self.client
            .admin()
            .alter_config(&topic, &[ConfigChange::set(key, value)], false)
            .await
            .unwrap();
    }

    /// Sends ten records a second, with different keys or with this one. Does not wait for them.
    async fn produce(&self, lasting: Duration, key: Option<&'static str>) {
        for number in 0..10 * lasting.as_secs() {
            let key = key.map_or_else(|| number.to_string(), str::to_owned);
            drop(
                self.producer
                    .enqueue(ProducerRecord::new("orders", vec![0; 200]).key(key))
                    .await
                    .unwrap(),
            );
            sleep(SECOND / 10).await;
        }
    }

    /// Produces, while a member of `billing` needs `work` for each record.
    async fn run(&self, lasting: Duration, key: Option<&'static str>, work: Duration) -> Consumer {
        let mut consumer = reader(&self.client, "billing", COMMITS).await;
        let consuming = async {
            while let Some(record) = consumer.recv().await.unwrap() {
                sleep(work).await;
                consumer.mark(&record);
            }
        };
        tokio::select! {
            () = self.produce(lasting, key) => {}
            () = consuming => {}
        }
        consumer
    }

    async fn commit(&self, offset: i64) {
        let offsets = [(TopicPartition::new("orders", 0), CommittedOffset::new(offset))];
        self.client.admin().alter_group_offsets("billing", &offsets).await.unwrap();
    }

    async fn limit(&self, key: QuotaKey) {
        let all = QuotaEntity { client_id: EntityName::Default, ..QuotaEntity::default() };
        self.client.admin().alter_quotas(&all, &[(key, Some(1_000.0))]).await.unwrap();
    }

    async fn order(&self, request: ManageMirrorsRequest) {
        let topics = vec!["orders".to_owned()];
        let request = ManageMirrorsRequest { source: "east".to_owned(), topics, ..request };
        assert_eq!(self.client.admin().manage_mirrors(None, &request).await.unwrap().findings, []);
        sleep(20 * SECOND).await;
    }

    async fn ask(&self, question: Question) -> Vec<Finding> {
        let client = self.cluster.client_builder().api_timeout(5 * SECOND).build().await.unwrap();
        let facts =
            Facts::gather(&client.admin(), self.cluster.wall_ms(), 60 * MINUTE).await.unwrap();
        match question {
            Question::Partition => {
                why_partition(&client, &facts, &TopicPartition::new("orders", 0), PARTITIONS).await
            }
            Question::Group => why_group(&client, &facts, "billing").await.unwrap(),
            Question::Slow => why_slow(&facts),
            Question::Doctor => doctor(&client.admin(), &facts).await,
        }
    }

    /// The first finding has this kind, and this text in its cause.
    async fn expect(&self, questions: &[Question], kind: &str, text: &str) {
        for question in questions {
            let findings = self.ask(*question).await;
            let is_right = |it: &Finding| {
                it.kind == kind && it.cause.contains(text) && it.command.starts_with("varve ")
            };
            assert!(findings.first().is_some_and(is_right), "expected {kind}: {findings:#?}");
        }
    }
}

fn check(plant: impl AsyncFnOnce(Scene)) {
    check_with(&[1, 2, 3], plant);
}

fn check_with(replicas: &[i32], plant: impl AsyncFnOnce(Scene)) {
    varve_test::run(async {
        plant(Scene::start(TestCluster::start(1).await, replicas).await).await
    });
}

/// Passes the source, and a cluster whose `orders` has followed it up to offset 1.
fn check_mirror(plant: impl AsyncFnOnce(Scene, Scene)) {
    check(async |source| {
        let cluster =
            TestCluster::builder().seed(2).source("east", source.cluster.client_builder());
        let cluster = cluster.start().await;
        let client = cluster.client().await;
        let producer = client.producer().build().await.unwrap();
        let mirror = Scene { cluster, client, producer };
        source.producer.send(ProducerRecord::new("orders", "a").partition(0)).await.unwrap();
        mirror.order(action(MirrorAction::Start)).await;
        mirror.commit(1).await;
        plant(source, mirror).await;
    });
}

fn action(action: MirrorAction) -> ManageMirrorsRequest {
    ManageMirrorsRequest { action, ..Default::default() }
}

/// A fault of broker 2 under load.
fn check_broker(kind: &str, plant: impl FnOnce(&TestCluster)) {
    check(async |scene| {
        scene.produce(5 * SECOND, None).await;
        plant(&scene.cluster);
        scene.produce(12 * SECOND, None).await;
        scene.expect(&[Question::Partition, Question::Slow], kind, "broker 2").await;
    });
}

#[test]
fn a_healthy_cluster_has_no_cause_also_after_a_restart() {
    check(async |scene| {
        scene.produce(5 * SECOND, None).await;
        scene.cluster.crash(SICK);
        sleep(5 * SECOND).await;
        scene.cluster.restart(SICK);
        let _consumer = scene.run(2 * MINUTE, None, Duration::ZERO).await;
        for question in [Question::Partition, Question::Group, Question::Slow] {
            assert_eq!(scene.ask(question).await, []);
        }
    });
}

#[test]
fn a_dead_broker() {
    check_broker("broker-down", |it| it.crash(SICK));
}

#[test]
fn a_broker_that_keeps_crashing() {
    check(async |scene| {
        for _ in 0..3 {
            scene.cluster.crash(SICK);
            scene.produce(4 * SECOND, None).await;
            scene.cluster.restart(SICK);
            scene.produce(6 * SECOND, None).await;
        }
        scene.expect(&[Question::Slow, Question::Doctor], "unstable-broker", "broker 2").await;
        sleep(3 * MINUTE).await;
        assert_eq!(scene.ask(Question::Slow).await, []);
    });
}

#[test]
fn a_new_coordinator_does_not_hide_a_stuck_member() {
    check(async |scene| {
        let _consumer = scene.run(20 * SECOND, None, Duration::ZERO).await;
        scene.produce(50 * SECOND, None).await;
        let group = scene.client.admin().describe_group("billing").await.unwrap();
        scene.cluster.crash(BrokerId(group.coordinator));
        sleep(2 * SECOND).await;
        scene.cluster.restart(BrokerId(group.coordinator));
        for _ in 0..20 {
            sleep(5 * SECOND).await;
            assert_ne!(scene.ask(Question::Group).await, []);
        }
        scene.expect(&[Question::Group], "stuck-member", "is stuck").await;
    });
}

#[test]
fn a_partition_without_a_leader_does_not_hide_missing_members() {
    check_with(&[2], async |scene| {
        scene.run(20 * SECOND, None, Duration::ZERO).await.close().await.unwrap();
        scene.produce(10 * SECOND, None).await;
        scene.cluster.crash(SICK);
        sleep(15 * SECOND).await;
        scene.expect(&[Question::Group], "no-members", "no members").await;
    });
}

/// Each restart began the lag and the wait for a commit anew.
#[test]
fn members_that_restart_before_their_first_commit() {
    check(async |scene| {
        for round in 0..8 {
            let consumer = reader(&scene.client, "billing", CommitPolicy::Manual).await;
            scene.produce(15 * SECOND, None).await;
            if round >= 3 {
                scene.expect(&[Question::Group], "rebalance-loop", "loop").await;
                let lag = scene.client.admin().describe_lag("billing").await.unwrap();
                assert!(lag.records() > 150 * round, "{} in round {round}", lag.records());
            }
            consumer.close().await.unwrap();
        }
    });
}

#[test]
fn a_full_disk() {
    check_broker("full-disk", |it| it.set_disk_full(SICK, true));
}

#[test]
fn a_failed_disk() {
    check_broker("failed-disk", |it| it.fail_disk(SICK));
}

/// Regression: the client advised a login.
#[test]
fn brokers_that_serve_no_clients_name_their_disks() {
    check(async |scene| {
        scene.cluster.brokers().into_iter().for_each(|broker| scene.cluster.fail_disk(broker));
        sleep(10 * SECOND).await;
        let error = scene.cluster.try_client().await.unwrap_err();
        assert!(error.is_retriable() && error.hint().is_none(), "{error}");
        let ConnectError::BrokerFaults { faulty, .. } = error else { panic!("{error}") };
        let kinds = Vec::from_iter(why_not_served(&faulty).iter().map(|finding| finding.kind));
        assert_eq!(kinds, ["failed-disk"; 3]);
    });
}

/// Without a controller, no event names their disks.
#[test]
fn a_majority_of_failed_disks() {
    check(async |scene| {
        [2, 3].into_iter().for_each(|id| scene.cluster.fail_disk(BrokerId(id)));
        sleep(10 * SECOND).await;
        let findings = scene.ask(Question::Slow).await;
        let failed = findings.iter().filter(|finding| finding.kind == "failed-disk");
        assert_eq!(failed.count(), 2, "{findings:#?}");
    });
}

#[test]
fn a_hung_disk() {
    check_broker("hung-disk", |it| it.delay_syncs(SICK, Duration::MAX, 2 * MINUTE));
}

#[test]
fn a_slow_disk() {
    check_broker("slow-disk", |it| it.delay_syncs(SICK, SECOND / 5, 2 * MINUTE));
}

#[test]
fn a_slow_link() {
    check_broker("slow-link", |it| it.delay_links(SICK, SECOND / 5, 2 * MINUTE));
}

#[test]
fn a_lost_quorum() {
    check(async |scene| {
        scene.cluster.crash(SICK);
        sleep(10 * SECOND).await;
        scene.cluster.restart(SICK);
        sleep(MINUTE).await;
        let healthy_ms = scene.cluster.wall_ms();
        [2, 3].into_iter().for_each(|id| scene.cluster.crash(BrokerId(id)));
        sleep(10 * SECOND).await;
        let findings = scene.ask(Question::Slow).await;
        assert!(
            findings.iter().all(|it| it.since_ms.is_none_or(|ms| ms >= healthy_ms)),
            "{findings:#?}"
        );
        scene.expect(&[Question::Partition, Question::Slow], "no-quorum", "no controller").await;
    });
}

#[test]
fn a_missing_rack() {
    check_with(&[1, 2], async |scene| {
        scene.set("min.insync.domains", "2").await;
        scene.cluster.crash(SICK);
        sleep(5 * SECOND).await;
        scene.expect(&[Question::Partition], "missing-rack", "orders/0").await;
    });
}

/// A restore onto one broker leaves such topics.
#[test]
fn the_doctor_finds_a_single_replica_that_rejects_producers() {
    check_with(&[2], async |scene| {
        let is_found = async || {
            scene.ask(Question::Doctor).await.iter().any(|it| it.kind == "no-spare-replica")
        };
        assert!(!is_found().await);
        scene.set("min.insync.replicas", "2").await;
        sleep(SECOND).await;
        assert!(is_found().await);
    });
}

#[test]
fn a_partition_without_a_leader_stops_a_group() {
    check_with(&[2], async |scene| {
        let _consumer = scene.run(20 * SECOND, None, Duration::ZERO).await;
        scene.expect(&[Question::Doctor], "one-replica", "one replica").await;
        scene.cluster.crash(SICK);
        sleep(15 * SECOND).await;
        scene.expect(&[Question::Partition, Question::Group], "broker-down", "has no leader").await;
    });
}

/// Replicas that are not in sync copy almost nothing.
async fn throttle_followers(scene: &Scene) {
    scene.set("leader.replication.throttled.replicas", "*").await;
    let rate = ConfigChange::set("leader.replication.throttled.rate", "1000");
    scene.client.admin().alter_config(&ConfigResource::Broker(1), &[rate], false).await.unwrap();
}

async fn fill(scene: &Scene) {
    for _ in 0..12 {
        scene
            .producer
            .send(ProducerRecord::new("orders", vec![0; 900_000]).partition(0))
            .await
            .unwrap();
    }
}

#[test]
fn a_slow_follower() {
    check(async |scene| {
        throttle_followers(&scene).await;
        scene.cluster.crash(SICK);
        fill(&scene).await;
        scene.cluster.restart(SICK);
        sleep(15 * SECOND).await;
        scene.expect(&[Question::Partition], "slow-follower", "broker 2").await;
    });
}

#[test]
fn a_move() {
    check_with(&[1], async |scene| {
        throttle_followers(&scene).await;
        fill(&scene).await;
        let moves = [(TopicPartition::new("orders", 0), Some(vec![2]))];
        scene.client.admin().alter_reassignments(&moves).await.unwrap();
        sleep(5 * SECOND).await;
        scene.expect(&[Question::Partition, Question::Slow], "move", "moving").await;
        let left = scene.client.admin().describe_activity(1, MINUTE).await.unwrap().move_bytes_left;
        assert!((900_000..11_000_000).contains(&left), "{left}");
    });
}

#[test]
fn a_batch_that_is_too_large() {
    check(async |scene| {
        scene.set("max.message.bytes", "1000").await;
        sleep(SECOND).await;
        scene.producer.send(ProducerRecord::new("orders", vec![0; 5_000])).await.unwrap_err();
        sleep(6 * SECOND).await;
        scene.expect(&[Question::Partition], "rejected-batch", "too large").await;
    });
}

#[test]
fn an_open_transaction() {
    check(async |scene| {
        let producer = scene.client.producer().transactional_id("payments").build().await.unwrap();
        let transaction = producer.begin().await.unwrap();
        transaction.send(ProducerRecord::new("orders", "x").partition(0)).await.unwrap();
        scene.commit(0).await;
        scene.produce(20 * SECOND, None).await;
        scene.expect(&[Question::Partition, Question::Group], "open-transaction", "payments").await;
    });
}

#[test]
fn a_hot_key() {
    check(async |scene| {
        // The partitioner puts this key into partition 0.
        let _consumer = scene.run(MINUTE, Some("tenant-3"), SECOND / 2).await;
        scene.expect(&[Question::Group, Question::Partition], "hot-key", "tenant-3").await;
    });
}

#[test]
fn slow_consumers() {
    check(async |scene| {
        let _consumer = scene.run(MINUTE, None, SECOND / 5).await;
        scene.expect(&[Question::Group], "slow-consumers", "slower").await;
    });
}

/// Regression: a member that worked through one partition after the other was called stuck.
#[test]
fn a_member_with_a_backlog_in_another_partition_is_slow() {
    check(async |scene| {
        scene.produce(MINUTE, None).await;
        let _consumer = run_in_first_partition(&scene, SECOND).await;
        scene.expect(&[Question::Group], "slow-consumers", "slower").await;
    });
}

#[test]
fn a_member_that_keeps_up_in_another_partition_is_stuck() {
    check(async |scene| {
        let _consumer = run_in_first_partition(&scene, Duration::ZERO).await;
        scene.expect(&[Question::Group], "stuck-member", "is stuck in orders/1").await;
    });
}

/// Produces for a minute, while the only member processes just partition 0.
async fn run_in_first_partition(scene: &Scene, work: Duration) -> Consumer {
    let mut consumer = reader(&scene.client, "billing", COMMITS).await;
    let consuming = async {
        while let Some(record) = consumer.recv().await.unwrap() {
            if record.partition == 0 {
                sleep(work).await;
                consumer.mark(&record);
            }
        }
    };
    tokio::select! {
        () = scene.produce(MINUTE, None) => {}
        () = consuming => {}
    }
    consumer
}

#[test]
fn a_stuck_member() {
    check(async |scene| {
        let _consumer = scene.run(20 * SECOND, None, Duration::ZERO).await;
        scene.produce(50 * SECOND, None).await;
        scene.expect(&[Question::Group], "stuck-member", "is stuck").await;
    });
}

#[test]
fn old_timestamps_are_no_cause() {
    check(async |scene| {
        let mut consumer = reader(&scene.client, "billing", COMMITS).await;
        let replaying = async {
            loop {
                let record = ProducerRecord::new("orders", "x")
                    .timestamp_ms(scene.cluster.wall_ms() - 86_400_000);
                scene.producer.send(record).await.unwrap();
                let record = consumer.recv().await.unwrap().unwrap();
                consumer.mark(&record);
                sleep(SECOND / 10).await;
            }
        };
        let asking = async {
            for _ in 0..8 {
                sleep(7 * SECOND).await;
                assert_eq!(scene.ask(Question::Group).await, []);
            }
        };
        tokio::select! { () = replaying => {} () = asking => {} }
    });
}

#[test]
fn a_member_that_has_gone_without_leaving() {
    check(async |scene| {
        let member = scene.client.consumer("billing").subscribe(["orders"]).group_instance_id("a");
        let member = member.session_timeout(5 * MINUTE).build().await.unwrap();
        sleep(10 * SECOND).await;
        // A static member does not leave when it closes.
        member.close().await.unwrap();
        scene.produce(20 * SECOND, None).await;
        scene.expect(&[Question::Group], "silent-member", "no heartbeats").await;
    });
}

#[test]
fn an_open_transaction_with_offsets() {
    check(async |scene| {
        let producer = scene.client.producer().transactional_id("payments").build().await.unwrap();
        let mut consumer = reader(&scene.client, "billing", CommitPolicy::Manual).await;
        scene.produce(SECOND, None).await;
        let record = consumer.recv().await.unwrap().unwrap();
        consumer.mark(&record);
        let mut transaction = producer.begin().await.unwrap();
        transaction.commit_offsets(&consumer).await.unwrap();
        sleep(20 * SECOND).await;
        scene.expect(&[Question::Group], "open-transaction", "holds offsets").await;
    });
}

#[test]
fn a_group_without_members_also_lacks_partitions_in_which_it_never_committed() {
    check(async |scene| {
        let consumer = scene.run(20 * SECOND, Some("tenant-3"), Duration::ZERO).await;
        consumer.close().await.unwrap();
        let lag = async || scene.client.admin().describe_lag("billing").await.unwrap().records();
        sleep(SECOND).await;
        let before = lag().await;
        scene.produce(40 * SECOND, None).await;
        assert_eq!(lag().await - before, 400);
        scene.expect(&[Question::Group], "no-members", "no members").await;
        assert_eq!(scene.ask(Question::Group).await.len(), 1);
    });
}

#[test]
fn a_rebalance_loop() {
    check(async |scene| {
        for _ in 0..5 {
            scene.run(10 * SECOND, None, Duration::ZERO).await.close().await.unwrap();
        }
        scene.expect(&[Question::Group], "rebalance-loop", "loop").await;
    });
}

#[test]
fn a_rebalance_that_waits_for_a_member() {
    check(async |scene| {
        let client = scene.cluster.client_builder().client_id("sleeper").build().await.unwrap();
        let sleeper = client.consumer("billing").subscribe(["orders"]).group_instance_id("a");
        let sleeper = sleeper.session_timeout(5 * MINUTE).build().await.unwrap();
        sleep(10 * SECOND).await;
        // A static member does not leave when it closes.
        sleeper.close().await.unwrap();
        let _consumer = scene.run(20 * SECOND, None, Duration::ZERO).await;
        scene.expect(&[Question::Group], "rebalance-waits", "sleeper").await;
    });
}

#[test]
fn records_that_were_deleted_before_they_were_read() {
    check(async |scene| {
        scene.commit(0).await;
        scene.produce(5 * SECOND, None).await;
        scene
            .client
            .admin()
            .delete_records(&[(TopicPartition::new("orders", 0), 5)])
            .await
            .unwrap();
        scene.expect(&[Question::Group], "records-deleted", "5 records").await;
    });
}

#[test]
fn an_offset_beyond_the_end() {
    check(async |scene| {
        scene.commit(1_000).await;
        scene.expect(&[Question::Group], "offset-beyond-end", "orders/0").await;
    });
}

#[test]
fn a_quota_of_producers() {
    check(async |scene| {
        scene.limit(QuotaKey::ProducerByteRate).await;
        scene.produce(20 * SECOND, None).await;
        scene.expect(&[Question::Slow], "quota", "producer_byte_rate").await;
    });
}

#[test]
fn a_quota_of_consumers() {
    check(async |scene| {
        scene.limit(QuotaKey::ConsumerByteRate).await;
        let _consumer = scene.run(40 * SECOND, None, Duration::ZERO).await;
        scene.expect(&[Question::Group, Question::Slow], "quota", "consumer_byte_rate").await;
    });
}

#[test]
fn the_doctor_finds_slow_syncs() {
    check(async |scene| {
        scene
            .cluster
            .brokers()
            .into_iter()
            .for_each(|id| scene.cluster.delay_syncs(id, SECOND / 40, 2 * MINUTE));
        scene.produce(MINUTE, None).await;
        assert!(scene.ask(Question::Doctor).await.iter().any(|it| it.kind == "slow-syncs"));
    });
}

/// A member of a share group releases the first record of partition 0, and accepts all others.
fn check_queue(settings: &[(&str, &str)], kind: &str, text: &str) {
    check(async |scene| {
        crate::configure_group(&scene.client, "billing", settings).await;
        let queue =
            scene.client.share_consumer("billing").subscribe(["orders"]).build().await.unwrap();
        sleep(3 * SECOND).await;
        let working =
            queue.run(
                4,
                async |it| if (it.partition, it.offset) == (0, 0) { Err("poison") } else { Ok(()) },
            );
        let asking = async {
            scene.produce(MINUTE, None).await;
            sleep(SECOND).await;
            scene.expect(&[Question::Group], kind, text).await;
        };
        tokio::select! {
            () = asking => {}
            ended = working => panic!("{ended:?}"),
        }
    });
}

#[test]
fn a_record_that_a_queue_retries() {
    check_queue(&[("share.release.backoff.ms", "60000")], "records-retried", "orders/0");
}

#[test]
fn the_doctor_names_a_queue_that_has_given_up_on_records() {
    check(async |scene| {
        let settings = [("share.auto.offset.reset", "earliest")];
        crate::configure_group(&scene.client, "billing", &settings).await;
        scene.produce(SECOND, None).await;
        let queue = scene.client.share_consumer("billing").subscribe(["orders"]);
        let queue = queue.build().await.unwrap();
        queue.recv().await.unwrap().unwrap().reject().await.unwrap();
        sleep(10 * SECOND).await;
        scene.expect(&[Question::Doctor], "warning", "share group billing").await;
    });
}

#[test]
fn a_missing_dead_letter_topic() {
    check_queue(
        &[("errors.deadletterqueue.topic.name", "dlq.missing")],
        "dead-letters-blocked",
        "dead-letter topic",
    );
}

#[test]
fn the_name_of_a_broker_that_is_down_does_not_resolve() {
    check_with(&[1, 2, 3], async |scene| {
        scene.cluster.simulation().delay_lookups(u64::MAX, u64::MAX);
        scene.cluster.crash(SICK);
        sleep(15 * SECOND).await;
        let kinds = async || {
            Vec::from_iter(scene.ask(Question::Partition).await.iter().map(|finding| finding.kind))
        };
        assert_eq!(kinds().await, ["broker-down"]);
        // Without a controller, nobody fences it.
        scene.cluster.crash(BrokerId(3));
        sleep(15 * SECOND).await;
        assert_eq!(kinds().await, ["no-quorum", "broker-down", "broker-down", "dns"]);
    });
}

#[test]
fn a_mirror_rejects_producers_and_a_paused_one_stops_a_group() {
    check_mirror(async |_source, mirror| {
        mirror.expect(&[Question::Partition], "mirror", "rejects producers").await;
        // The group may have read further at the source.
        mirror.commit(5).await;
        assert_eq!(mirror.ask(Question::Group).await, []);
        mirror.order(action(MirrorAction::Pause)).await;
        mirror.expect(&[Question::Partition, Question::Group], "mirror-paused", "orders/0").await;
        assert!(mirror.ask(Question::Doctor).await.iter().all(|risk| risk.kind != "warning"));
    });
}

#[test]
fn a_halted_mirror() {
    check_mirror(async |source, mirror| {
        source.client.admin().delete_topic("orders").await.unwrap();
        sleep(2 * MINUTE).await;
        let cause = "no longer has the topic";
        mirror.expect(&[Question::Partition, Question::Group], "mirror-halted", cause).await;
        mirror.expect(&[Question::Doctor], "warning", cause).await;
    });
}

#[test]
fn a_mirror_with_a_low_rate_limit() {
    check_mirror(async |source, mirror| {
        let resume = action(MirrorAction::Resume);
        mirror.order(ManageMirrorsRequest { bytes_per_second_max: Some(10_000), ..resume }).await;
        fill(&source).await;
        sleep(30 * SECOND).await;
        mirror.expect(&[Question::Partition], "mirror-behind", "source east").await;
    });
}

#[test]
fn a_mirror_of_a_lost_source() {
    check_mirror(async |source, mirror| {
        source.cluster.brokers().into_iter().for_each(|broker| source.cluster.crash(broker));
        sleep(6 * MINUTE).await;
        mirror.expect(&[Question::Partition, Question::Group], "mirror-retrying", "east").await;
        mirror.expect(&[Question::Doctor], "warning", "cannot follow the source").await;
    });
}

/// The promotion must abort a transaction, and cannot commit the marker.
#[test]
fn a_failover_without_enough_replicas() {
    check_mirror(async |source, mirror| {
        let producer = source.client.producer().transactional_id("writer").build().await.unwrap();
        let transaction = producer.begin().await.unwrap();
        transaction.send(ProducerRecord::new("orders", "open").partition(0)).await.unwrap();
        sleep(5 * SECOND).await;
        let admin = mirror.client.admin();
        let mirrors = admin.describe_mirrors().await.unwrap().mirrors;
        mirror.set("min.insync.replicas", "3").await;
        mirror.cluster.crash(SICK);
        sleep(10 * SECOND).await;
        varve_mirror::fail_over(&admin, &mirrors, 10 * SECOND).await.unwrap();
        let kinds = Vec::from_iter(
            mirror.ask(Question::Partition).await.iter().map(|finding| finding.kind),
        );
        assert!(kinds.starts_with(&["broker-down", "mirror-promoting"]), "{kinds:?}");
    });
}

#[test]
fn a_source_that_takes_records_after_a_failover() {
    check_mirror(async |source, mirror| {
        let admin = mirror.client.admin();
        let mirrors = admin.describe_mirrors().await.unwrap().mirrors;
        varve_mirror::fail_over(&admin, &mirrors, MINUTE).await.unwrap();
        assert_eq!(mirror.ask(Question::Partition).await, []);
        source.producer.send(ProducerRecord::new("orders", "b").partition(0)).await.unwrap();
        source.set("read.only", "true").await;
        sleep(20 * SECOND).await;
        mirror.expect(&[Question::Partition], "mirror-split", "orders/0").await;
        mirror.expect(&[Question::Doctor], "warning", "after the cut").await;
        source.expect(&[Question::Partition], "read-only", "rejects producers").await;
    });
}

#[test]
fn only_the_source_can_end_a_transaction_in_a_mirror() {
    check_mirror(async |source, mirror| {
        let producer = source.client.producer().transactional_id("writer").build().await.unwrap();
        let transaction = producer.begin().await.unwrap();
        transaction.send(ProducerRecord::new("orders", "open").partition(0)).await.unwrap();
        sleep(20 * SECOND).await;
        let findings = mirror.ask(Question::Partition).await;
        let open = findings.iter().find(|finding| finding.kind == "open-transaction");
        assert!(open.is_some_and(|open| open.advice.contains("source east")), "{findings:#?}");
    });
}
