//! Mirrors become writable.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use varve_client::describe_mirrors::MirrorHealth;
use varve_client::manage_mirrors::{FROM_END, ManageMirrorsRequest, MirrorAction, TOPICS_MAX};
use varve_client::mirror::MirrorOptions;
use varve_client::{
    CommitPolicy, ConfigChange, ErrorCode, IsolationLevel, NewTopic, OffsetReset, OffsetSpec,
    ProducerRecord, TopicPartition, Undo,
};
use varve_mirror::{
    Note, Promote, PromoteError, Source, Stage, aborted_at_cut, fail_over, find_reading_group,
    unfence,
};
use varve_protocol::history::OperationId;
use varve_protocol::messages::ProduceRequest;
use varve_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use varve_protocol::records::{BatchBuilder, Compression, NewRecord};
use varve_protocol::vocabulary::{Offset, ProducerEpoch, ProducerId, TimestampMs};
use varve_test::{BrokerId, TestCluster};

use super::copies::{GROUP, commit, committed};
use super::{
    SECOND, Sites, first_partition, offset, orders, request, with_distant_sites, with_sites,
};
use crate::send;

impl Sites {
    pub(super) async fn promote(&self) -> Result<(), PromoteError> {
        self.promote_with(None).await
    }

    async fn promote_with(&self, reverse_as: Option<&str>) -> Result<(), PromoteError> {
        self.promote_noting(reverse_as, &|_| ()).await
    }

    async fn promote_noting(
        &self,
        reverse_as: Option<&str>,
        on_note: &(dyn Fn(Note) + Sync),
    ) -> Result<(), PromoteError> {
        let promote = Promote {
            own: &Source::new(self.target.client().await),
            source: &Source::new(self.client.clone()),
            topics: &["orders".to_owned()],
            sets_fence: true,
            reverse_as,
            timeout: 10 * SECOND,
            on_note,
        };
        promote.run().await.map(drop)
    }

    /// Returns the cut.
    async fn fail_over(&self) -> Offset {
        let mirrors = self.admin.describe_mirrors().await.unwrap().mirrors;
        let promoted = fail_over(&self.admin, &mirrors, 30 * SECOND).await.unwrap();
        promoted[0].partitions[0].state.cut_offset().unwrap()
    }

    /// Returns the offset.
    async fn write_here(&self, value: &'static str) -> i64 {
        let producer = self.target.client().await.producer().build().await.unwrap();
        producer.send(ProducerRecord::new("orders", value)).await.unwrap().offset
    }
}

/// The promotion removes the rule, and so the only sign that this topic stays behind.
#[test]
fn the_last_promotion_fails_while_a_rule_lacks_a_topic() {
    with_sites(&[], async |sites| {
        for admin in [&sites.client.admin(), &sites.admin] {
            admin.create_topic(NewTopic::new("taken")).await.unwrap();
        }
        let rule =
            |action| ManageMirrorsRequest { topics: vec![".*".to_owned()], ..request(action) };
        sites.order(MirrorAction::Start).await;
        sites.admin.manage_mirrors(None, &rule(MirrorAction::AddRules)).await.unwrap();
        let error = sites.promote().await.unwrap_err();
        assert_eq!(error.stage, Stage::Checking);
        assert!(error.to_string().contains("taken matches a rule, but has no mirror"), "{error}");
        sites.admin.manage_mirrors(None, &rule(MirrorAction::RemoveRules)).await.unwrap();
        sites.promote().await.unwrap();
    });
}

/// Sends one record of an idempotent producer. Returns its offset.
async fn produce(cluster: &TestCluster, id: ProducerId, sequence: i32) -> Result<i64, ErrorCode> {
    let mut batch = BatchBuilder::new(Compression::None);
    batch.set_producer(id, ProducerEpoch(0), sequence);
    let timestamp = TimestampMs(cluster.wall_ms());
    batch.push(NewRecord { timestamp, key: None, value: Some(b"raw"), headers: &[] }).unwrap();
    let partition = PartitionProduceData { index: 0, records: Some(batch.build().unwrap()) };
    let topic = TopicProduceData {
        name: "orders".to_owned(),
        partition_data: vec![partition],
        ..Default::default()
    };
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 5_000,
        topic_data: vec![topic],
        ..Default::default()
    };
    let client = cluster.client().await;
    let leader = client.connect_to_broker(cluster.leader_of("orders", 0).unwrap().0).await.unwrap();
    // Later versions name a topic by its ID.
    let response = leader.request(&request, 12).await.unwrap();
    let result = &response.responses[0].partition_responses[0];
    match ErrorCode::from_code(result.error_code) {
        ErrorCode::None => Ok(result.base_offset),
        code => Err(code),
    }
}

/// Redpanda's pull request 31659. With equal producer IDs, new records were taken for duplicates.
#[test]
fn producers_from_before_and_after_a_failover_lose_no_record() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..3).await;
        send(&sites.client.producer().build().await.unwrap(), 3..6).await;
        sites.order(MirrorAction::Start).await;
        sites.check_equal(false).await;
        let earlier = sites.target.client().await.producer().build().await.unwrap();
        let waiting = earlier.enqueue(ProducerRecord::new("orders", "waiting")).await.unwrap();
        sleep(SECOND).await;
        sites.fail_over().await;
        assert_eq!(waiting.await.unwrap().offset, 6);
        assert_eq!(sites.write_here("later").await, 7);
        assert_eq!(sites.values(8).await[6..], ["waiting", "later"]);
    });
}

#[test]
fn an_idempotent_producer_continues_its_sequence() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..3).await;
        let producers = sites.client.admin().describe_producers(&first_partition()).await.unwrap();
        let id = ProducerId(producers[0].producer_id);
        sites.order(MirrorAction::Start).await;
        assert_eq!(produce(&sites.source, id, 3).await, Ok(3));
        sites.promote().await.unwrap();
        assert_eq!(produce(&sites.target, id, 3).await, Ok(3), "a retry is a duplicate");
        assert_eq!(produce(&sites.target, id, 5).await, Err(ErrorCode::OutOfOrderSequenceNumber));
        assert_eq!(produce(&sites.target, id, 4).await, Ok(4));
    });
}

/// The hanging transactions of Confluent's Cluster Linking.
#[test]
fn a_failover_aborts_open_transactions_although_the_leader_dies() {
    for delay_ms in [0, 5, 30, 100] {
        with_sites(&[], async |sites| {
            let producer = sites.client.producer().transactional_id("open").build().await.unwrap();
            let transaction = producer.begin().await.unwrap();
            transaction.send(ProducerRecord::new("orders", "open")).await.unwrap();
            send(&sites.producer, 1..2).await;
            sites.order(MirrorAction::Start).await;
            sites.check_equal(false).await;
            let crash = async {
                let is_promoted = || {
                    let image = sites.target.newest_image().unwrap();
                    !image.topic("orders").unwrap().is_mirror()
                };
                while !is_promoted() {
                    sleep(SECOND / 1_000).await;
                }
                sleep(Duration::from_millis(delay_ms)).await;
                sites.target.power_cut(sites.target.leader_of("orders", 0).unwrap());
            };
            let mirrors = sites.admin.describe_mirrors().await.unwrap().mirrors;
            let (result, ()) = tokio::join!(fail_over(&sites.admin, &mirrors, 30 * SECOND), crash);
            result.unwrap();
            sites.write_here("later").await;

            let client = sites.target.client().await;
            let mut consumer = (client.consumer("audit").assign([first_partition()]))
                .isolation_level(IsolationLevel::ReadCommitted)
                .auto_offset_reset(OffsetReset::Earliest)
                .commit(CommitPolicy::Manual)
                .build()
                .await
                .unwrap();
            for expected in ["1", "later"] {
                let record = timeout(30 * SECOND, consumer.recv()).await.unwrap().unwrap().unwrap();
                assert_eq!(record.value_str(), Some(expected));
            }
            let aborted = aborted_at_cut(&client, "orders", 0, Offset(2)).await.unwrap();
            assert!(
                matches!(&aborted[..], [only] if only.first_offset == Offset(0)),
                "{aborted:?}"
            );
        });
    }
}

/// KAFKA-18991. A stopped leader finds the response when it continues.
#[test]
fn a_response_from_before_an_election_is_not_appended() {
    with_sites(&[], async |sites| {
        sites.order(MirrorAction::Start).await;
        send(&sites.producer, 0..2).await;
        sites.check_equal(false).await;
        let former = sites.target.leader_of("orders", 0).unwrap();
        sites.target.stop(former);
        send(&sites.producer, 2..4).await;
        sleep(15 * SECOND).await;
        assert_ne!(sites.target.leader_of("orders", 0), Some(former));
        sites.target.resume(former);
        send(&sites.producer, 4..5).await;
        sites.target.settled().await.unwrap();
        sites.check_equal(false).await;
        sites.target.crash(sites.target.leader_of("orders", 0).unwrap());
        assert_eq!(sites.values(5).await, ["0", "1", "2", "3", "4"]);
    });
}

/// KAFKA-18991. The response is under way for 400 ms, and its leader stays the same.
#[test]
fn a_response_from_before_a_failover_is_not_appended() {
    with_distant_sites(Duration::from_millis(800), &[], async |sites| {
        send(&sites.producer, 0..2).await;
        sites.order(MirrorAction::Start).await;
        sites.check_equal(false).await;
        // The source has the next fetch, and holds it.
        sleep(SECOND / 2).await;
        send(&sites.producer, 2..4).await;
        assert_eq!(sites.fail_over().await, Offset(2));
        sleep(10 * SECOND).await;
        assert_eq!(sites.write_here("own").await, 2);
        let found = sites.wait_for("the alert", |all| all[0].health() == MirrorHealth::Split).await;
        assert_eq!(found[0].state.cut.unwrap().strays(), Some(Offset(2)..Offset(4)));
    });
}

#[test]
fn a_failed_promotion_leaves_the_fence_until_unfence() {
    with_sites(&[], async |sites| {
        sites.order(MirrorAction::Start).await;
        send(&sites.producer, 0..2).await;
        sites.check_equal(false).await;
        let writer = sites.client.producer().transactional_id("late").build().await.unwrap();
        let is_fenced = || {
            let image = sites.source.newest_image().unwrap();
            image.topic("orders").unwrap().configs.contains_key("read.only")
        };
        let other = sites.client.producer().transactional_id("other").build().await.unwrap();
        // Transactions overlap, and each ends soon. Only the last one before the fence stays open.
        let write = async {
            let record = || ProducerRecord::new("orders", "open");
            let mut open = writer.begin().await.unwrap();
            open.send(record()).await.unwrap();
            for producer in [&other, &writer].into_iter().cycle() {
                let next = producer.begin().await.unwrap();
                if next.send(record()).await.is_err() {
                    next.abort().await.unwrap();
                    break;
                }
                std::mem::replace(&mut open, next).commit().await.unwrap();
                sleep(SECOND / 20).await;
            }
            open
        };
        let (result, open) = tokio::join!(sites.promote(), write);
        let error = result.unwrap_err();
        assert_eq!(error.stage, Stage::Fenced, "{error}");
        assert!(error.to_string().contains("open transaction"), "{error}");
        assert!(is_fenced());
        let rejected = sites.producer.send(ProducerRecord::new("orders", "fenced")).await;
        assert_eq!(rejected.unwrap_err().code(), Some(ErrorCode::PolicyViolation));
        open.commit().await.unwrap();

        let mirrors = sites.admin.describe_mirrors().await.unwrap().mirrors;
        let own = Source::new(sites.target.client().await);
        unfence(&Source::new(sites.client.clone()), &own, &mirrors).await.unwrap();
        sleep(SECOND).await;
        send(&sites.producer, 2..4).await;
        sites.check_equal(false).await;

        sites.promote().await.unwrap();
        sites.write_here("own").await;
        let mirrors = sites.admin.describe_mirrors().await.unwrap().mirrors;
        let error = unfence(&Source::new(sites.client.clone()), &own, &mirrors).await.unwrap_err();
        assert!(error.to_string().contains("records that the source lacks"), "{error}");
        assert!(is_fenced());
    });
}

#[test]
fn a_promotion_is_not_repeated_after_its_fence_is_gone() {
    with_sites(&[], async |sites| {
        sites.order(MirrorAction::Start).await;
        sites.promote().await.unwrap();
        sites.promote().await.unwrap();
        let all = ManageMirrorsRequest {
            action: MirrorAction::Resync,
            validate_only: true,
            source: "west".to_owned(),
            ..Default::default()
        };
        let chosen = sites.client.admin().manage_mirrors(None, &all).await.unwrap().topics;
        assert_eq!(chosen, [""; 0], "the user may have returned to the source");
        let open = [ConfigChange::set("read.only", "false")];
        sites.client.admin().alter_config(&orders(), &open, false).await.unwrap();
        sleep(SECOND).await;
        let error = sites.promote().await.unwrap_err();
        assert!(error.to_string().contains("its source is not fenced"), "{error}");
    });
}

#[test]
fn a_repeated_promotion_finds_a_stray_record_before_the_watch_does() {
    with_sites(&[], async |sites| {
        sites.order(MirrorAction::Start).await;
        sites.promote().await.unwrap();
        for is_fenced in ["false", "true"] {
            let change = [ConfigChange::set("read.only", is_fenced)];
            sites.client.admin().alter_config(&orders(), &change, false).await.unwrap();
            sleep(SECOND / 5).await;
            if is_fenced == "false" {
                send(&sites.producer, 0..1).await;
            }
        }
        let error = sites.promote().await.unwrap_err();
        assert_eq!(error.stage, Stage::Diverged, "{error}");
        assert!(
            error.to_string().contains("only the source has the record at offset 0"),
            "{error}"
        );
    });
}

#[test]
fn a_promotion_fails_if_its_fence_is_lifted_meanwhile() {
    with_sites(&[], async |sites| {
        sites.order(MirrorAction::Start).await;
        sites.check_equal(false).await;
        let fenced = Notify::new();
        let on_note = |note| {
            if matches!(note, Note::Fenced(_)) {
                fenced.notify_one();
            }
        };
        let lift = async {
            fenced.notified().await;
            let open = [ConfigChange::set("read.only", "false")];
            sites.client.admin().alter_config(&orders(), &open, false).await.unwrap();
        };
        let (result, ()) = tokio::join!(sites.promote_noting(None, &on_note), lift);
        let error = result.unwrap_err();
        assert!(error.to_string().contains("no longer has read.only"), "{error}");
    });
}

#[test]
fn a_promotion_applies_the_last_trim() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..5).await;
        sites.order(MirrorAction::Start).await;
        sites.check_equal(false).await;
        sites.trim(3).await;
        sites.promote().await.unwrap();
        assert_eq!(offset(&sites.admin, OffsetSpec::Earliest).await, 3);
    });
}

#[test]
fn a_promotion_fails_if_the_source_has_undone_a_trim() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..5).await;
        sites.order(MirrorAction::Start).await;
        sites.check_equal(false).await;
        sites.trim(3).await;
        sleep(15 * SECOND).await;
        let trim = OperationId(sites.source.newest_image().unwrap().history().next_id().0 - 1);
        sites.client.admin().undo(&Undo::of(trim)).await.unwrap();
        sites.wait_for("the warning", |partitions| partitions[0].has_early_trim()).await;
        let error = sites.promote().await.unwrap_err();
        assert!(error.to_string().contains("0 to 2 of orders-0, as after the undo"), "{error}");
        sites.trim(3).await;
        sites.promote().await.unwrap();
    });
}

/// No fence stops a mirror, and its original may have more records.
#[test]
fn the_mirror_of_a_mirror_is_promoted_after_that() {
    with_sites(&[], async |sites| {
        sites.order(MirrorAction::Start).await;
        let third = TestCluster::builder().seed(2_000).brokers(1);
        let third = third.source("east", sites.target.client_builder()).start().await;
        let own = Source::new(third.client().await);
        let started =
            own.client().admin().manage_mirrors(None, &request(MirrorAction::Start)).await;
        assert_eq!(started.unwrap().findings, []);
        let promote = Promote {
            own: &own,
            source: &Source::new(sites.target.client().await),
            topics: &["orders".to_owned()],
            sets_fence: false,
            reverse_as: None,
            timeout: 10 * SECOND,
            on_note: &|_| (),
        };
        let error = promote.run().await.unwrap_err();
        assert!(error.to_string().contains("is a mirror too"), "{error}");
        sites.promote().await.unwrap();
        promote.run().await.unwrap();
    });
}

#[test]
fn a_promotion_names_a_group_that_is_left_out() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..3).await;
        commit(&sites.client.admin(), 2).await;
        let options = MirrorOptions { groups: "other".to_owned(), ..Default::default() };
        let start = ManageMirrorsRequest { options, ..request(MirrorAction::Start) };
        sites.admin.manage_mirrors(None, &start).await.unwrap();
        let notes = Mutex::new(Vec::new());
        sites.promote_noting(None, &|note| notes.lock().push(note)).await.unwrap();
        let left_out = Note::LeftOutGroup { group: GROUP.to_owned(), topic: "orders".to_owned() };
        assert!(notes.lock().contains(&left_out), "{notes:?}");
        assert_eq!(committed(&sites.admin).await, None);
    });
}

#[test]
fn a_running_group_stops_a_later_reversal_and_a_resync() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..3).await;
        sites.order(MirrorAction::Start).await;
        sites.promote().await.unwrap();
        let member = sites.client.consumer(GROUP).subscribe(["orders"]);
        let mut member = member.auto_offset_reset(OffsetReset::Earliest).build().await.unwrap();
        let record = member.recv().await.unwrap().unwrap();
        member.mark(&record);
        member.commit().await.unwrap();
        let error = sites.promote_with(Some("west")).await.unwrap_err();
        assert!(error.to_string().contains("still runs at the source"), "{error}");
        let admin = sites.client.admin();
        let reading =
            async |topic: &str| find_reading_group(&admin, &[topic.to_owned()]).await.unwrap();
        assert_eq!(
            reading("orders").await.unwrap().to_string(),
            "group \"billing\" still reads orders"
        );
        assert_eq!(reading("other").await, None);
        member.close().await.unwrap();
        assert_eq!(reading("orders").await, None);
        sites.promote_with(Some("west")).await.unwrap();
    });
}

#[test]
fn a_promotion_removes_the_copy_of_a_deleted_offset() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..3).await;
        commit(&sites.client.admin(), 2).await;
        sites.order(MirrorAction::Start).await;
        sleep(15 * SECOND).await;
        assert_eq!(committed(&sites.admin).await, Some(2));
        sites.client.admin().delete_group(GROUP).await.unwrap();
        sites.promote().await.unwrap();
        assert_eq!(committed(&sites.admin).await, None);
    });
}

#[test]
fn a_reversal_deletes_no_record_that_only_the_source_has() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..3).await;
        let start = ManageMirrorsRequest { from_ms: FROM_END, ..request(MirrorAction::Start) };
        assert_eq!(sites.admin.manage_mirrors(None, &start).await.unwrap().findings, []);
        sleep(5 * SECOND).await;
        let error = sites.promote_with(Some("west")).await.unwrap_err();
        assert_eq!(error.stage, Stage::Checking, "{error}");
        assert!(error.to_string().contains("only the source has the offsets 0 to 2"), "{error}");

        sites.trim(3).await;
        sites.promote_with(Some("west")).await.unwrap();
        let mirrors = sites.admin.describe_mirrors().await.unwrap().mirrors;
        let own = Source::new(sites.target.client().await);
        let error = unfence(&Source::new(sites.client.clone()), &own, &mirrors).await.unwrap_err();
        assert!(error.to_string().contains("promote it there"), "{error}");
        assert_eq!(sites.write_here("own").await, 3);
        sleep(5 * SECOND).await;
        assert_eq!(offset(&sites.client.admin(), OffsetSpec::Latest).await, 4);
    });
}

#[test]
fn a_producer_finds_the_new_topic_after_a_resync() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..3).await;
        sites.order(MirrorAction::Start).await;
        sites.check_equal(false).await;
        let admin = sites.client.admin();
        let resync =
            ManageMirrorsRequest { source: "west".to_owned(), ..request(MirrorAction::Resync) };
        let all =
            ManageMirrorsRequest { topics: Vec::new(), validate_only: true, ..resync.clone() };
        assert_eq!(admin.manage_mirrors(None, &all).await.unwrap().topics, [""; 0]);
        sites.wait_for("a round", |partitions| partitions[0].state.is_awaited).await;
        sites.fail_over().await;
        assert_eq!(admin.manage_mirrors(None, &all).await.unwrap().topics, ["orders"]);
        let findings = admin.manage_mirrors(None, &resync).await.unwrap().findings;
        assert!(findings.iter().all(|finding| !finding.is_error), "{findings:?}");
        sites.wait_for("the reversal", |partitions| !partitions[0].state.is_awaited).await;
        sleep(5 * SECOND).await;
        let mirrors = admin.describe_mirrors().await.unwrap().mirrors;
        fail_over(&admin, &mirrors, 30 * SECOND).await.unwrap();
        let error = sites.promote().await.unwrap_err();
        assert!(error.to_string().contains("taken it back"), "{error}");

        let record = || ProducerRecord::new("orders", "again");
        let rejected = sites.producer.send(record()).await.unwrap_err();
        assert_eq!(rejected.code(), Some(ErrorCode::PolicyViolation));
        sleep(SECOND).await;
        assert_eq!(sites.producer.send(record()).await.unwrap().offset, 3);
    });
}

#[test]
fn only_a_promoted_topic_is_forgotten_and_keeps_its_records_and_offsets() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..3).await;
        commit(&sites.client.admin(), 2).await;
        sites.order(MirrorAction::Start).await;
        let early = sites.admin.manage_mirrors(None, &request(MirrorAction::Forget)).await.unwrap();
        assert!(early.findings[0].text.to_string().contains("still follows"), "{early:?}");
        sites.promote().await.unwrap();
        sites.order(MirrorAction::Forget).await;
        commit(&sites.client.admin(), 3).await;
        sleep(15 * SECOND).await;

        let described = sites.admin.describe_mirrors().await.unwrap();
        assert_eq!((described.mirrors, described.sources), (vec![], vec![]));
        assert_eq!(committed(&sites.admin).await, Some(2));
        sites.target.crash(sites.target.leader_of("orders", 0).unwrap());
        assert_eq!(sites.write_here("own").await, 3);
        assert_eq!(sites.values(4).await, ["0", "1", "2", "own"]);
        assert_eq!(offset(&sites.admin, OffsetSpec::Earliest).await, 0);
    });
}

/// Redpanda's pull request 28953. One partition is offline.
fn fail_over_many(topic_count: usize) {
    const OFFLINE: BrokerId = BrokerId(4);
    varve_test::run(async {
        let source = TestCluster::builder().brokers(1).without_invariants().start().await;
        let target = TestCluster::builder().brokers(4).without_invariants();
        let target = target.source("east", source.client_builder()).start().await;
        let source_admin = source.client().await.admin();
        let client = target.client().await;
        let admin = client.admin();
        let names = Vec::from_iter((0..topic_count).map(|index| format!("topic-{index:04}")));
        for topics in names.chunks(TOPICS_MAX) {
            let new = Vec::from_iter(topics.iter().map(|name| NewTopic::new(name).partitions(1)));
            source_admin.create_topics(&new, false).await.unwrap();
            let start =
                ManageMirrorsRequest { topics: topics.to_vec(), ..request(MirrorAction::Start) };
            assert_eq!(admin.manage_mirrors(None, &start).await.unwrap().findings, []);
        }
        let alone = [(TopicPartition::new(&*names[0], 0), Some(vec![OFFLINE.0]))];
        admin.alter_reassignments(&alone).await.unwrap().remove(0).1.unwrap();
        while target.in_sync(&names[0], 0) != [OFFLINE] {
            sleep(SECOND).await;
        }
        target.crash(OFFLINE);
        source.power_cut(BrokerId(1));
        while target.leader_of(&names[0], 0).is_some() {
            sleep(SECOND).await;
        }

        let began = target.now();
        let mirrors = admin.describe_mirrors().await.unwrap().mirrors;
        let promoted = fail_over(&admin, &mirrors, 30 * SECOND).await.unwrap();
        let took = target.now() - began;
        println!("{topic_count} topics have failed over in {took:?}");
        assert!(took <= 10 * SECOND, "{took:?}");
        let waiting =
            promoted.iter().filter(|mirror| mirror.partitions[0].state.cut_offset().is_none());
        assert_eq!(Vec::from_iter(waiting.map(|mirror| &mirror.name)), [&names[0]]);
        assert_eq!(promoted.len(), topic_count);

        target.restart(OFFLINE);
        let producer = client.producer().build().await.unwrap();
        for name in [&names[topic_count - 1], &names[0]] {
            assert_eq!(
                producer.send(ProducerRecord::new(name.clone(), "own")).await.unwrap().offset,
                0
            );
        }
    });
}

#[test]
fn a_failover_of_150_topics_takes_seconds() {
    fail_over_many(150);
}

#[test]
#[ignore = "takes minutes; the nightly checks run it"]
fn a_failover_of_5_000_topics_takes_seconds() {
    fail_over_many(5_000);
}
