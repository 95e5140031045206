//! The offsets of groups return with a deleted topic, and after a reset or a deletion.

use std::time::Duration;

use tokio::time::sleep;
use varve_client::{
    Admin, Client, CommitPolicy, CommittedOffset, NewTopic, OffsetReset, TopicPartition, Undo,
};
use varve_protocol::history::{OperationId, OperationState};
use varve_test::{BrokerId, TestCluster};

use crate::{configure_group, reader, seeds, send};

const GROUP: &str = "billing";
const SECOND: Duration = Duration::from_secs(1);

struct Scene {
    cluster: TestCluster,
    client: Client,
    admin: Admin,
}

/// `orders` has one partition with ten records.
fn check(test: impl AsyncFn(&Scene)) {
    for seed in seeds() {
        println!("seed {seed}");
        varve_test::run(async {
            let cluster = TestCluster::start(seed).await;
            let client = cluster.client().await;
            let scene = Scene { admin: client.admin(), cluster, client };
            scene.create("orders").await;
            send(&scene.client.producer().build().await.unwrap(), 0..10).await;
            test(&scene).await;
        });
    }
}

fn first_of(topic: &str) -> TopicPartition {
    TopicPartition::new(topic, 0)
}

impl Scene {
    async fn create(&self, topic: &str) {
        self.admin.create_topic(NewTopic::new(topic).partitions(1)).await.unwrap();
        sleep(SECOND).await;
    }

    async fn delete(&self, topic: &str) -> OperationId {
        self.admin.delete_topic(topic).await.unwrap();
        sleep(SECOND).await;
        self.last_operation().await.0
    }

    async fn reset(&self, offsets: &[(&str, i64)]) -> OperationId {
        let offset =
            |(topic, offset): &(&str, i64)| (first_of(topic), CommittedOffset::new(*offset));
        let offsets: Vec<_> = offsets.iter().map(offset).collect();
        let results = self.admin.alter_group_offsets(GROUP, &offsets).await.unwrap();
        assert!(results.iter().all(|(_, result)| result.is_ok()), "{results:?}");
        self.operations().await.pop().map(|(id, _)| id).unwrap_or_default()
    }

    /// Such as `orders=7`.
    async fn offsets(&self) -> String {
        let offsets = self.admin.list_group_offsets(GROUP, None).await.unwrap().into_iter();
        let mut shown: Vec<_> = offsets
            .map(|(at, found)| format!("{}={}", at.topic, found.unwrap().unwrap().offset))
            .collect();
        shown.sort();
        shown.join(" ")
    }

    async fn offset_of(&self, topic: &str) -> Option<CommittedOffset> {
        let found = self.admin.list_group_offsets(GROUP, Some(&[first_of(topic)])).await.unwrap();
        found.into_iter().next().unwrap().1.unwrap()
    }

    async fn share_starts(&self) -> String {
        let starts = self.admin.list_share_offsets(GROUP).await.unwrap().into_iter();
        let shown = starts.map(|(at, found)| format!("{}={:?}", at.topic, found.unwrap().start));
        shown.collect::<Vec<_>>().join(" ")
    }

    async fn operations(&self) -> Vec<(OperationId, String)> {
        let events = self.admin.history(None, 0, 1_000).await.unwrap().into_iter();
        events.filter_map(|event| Some((event.operation?.id, event.change.to_string()))).collect()
    }

    async fn last_operation(&self) -> (OperationId, String) {
        self.operations().await.pop().unwrap()
    }

    async fn undo(&self, id: OperationId) {
        self.admin.undo(&Undo::of(id)).await.unwrap();
    }

    async fn rejection(&self, id: OperationId) -> String {
        self.admin.undo(&Undo::of(id)).await.unwrap_err().to_string()
    }

    async fn restart(&self, broker: Option<BrokerId>) {
        self.cluster.crash(broker.unwrap());
        sleep(5 * SECOND).await;
        self.cluster.restart(broker.unwrap());
        self.cluster.settled().await.unwrap();
    }

    async fn fail_over(&self) {
        self.restart(self.cluster.coordinator_of(GROUP)).await;
    }
}

#[test]
fn each_topic_of_a_name_returns_with_its_own_offsets() {
    check(async |scene| {
        scene.reset(&[("orders", 7)]).await;
        let deletion = scene.delete("orders").await;
        assert_eq!(scene.offsets().await, "");
        scene.create("orders").await;
        assert_eq!(scene.offset_of("orders").await, None);
        scene.reset(&[("orders", 0)]).await;
        scene.fail_over().await;
        assert_eq!(scene.offsets().await, "orders=0");

        scene.admin.undo(&Undo::of(deletion).replace_topic(true)).await.unwrap();
        assert_eq!(scene.offsets().await, "orders=7");
        let (replacement, _) = scene.last_operation().await;
        scene.admin.undo(&Undo::of(replacement).topic_name("second")).await.unwrap();
        assert_eq!(scene.offsets().await, "orders=7 second=0");
        scene.reset(&[("orders", 8)]).await;
        scene.fail_over().await;
        assert_eq!(scene.offsets().await, "orders=8 second=0");
        assert_eq!(scene.admin.describe_lag(GROUP).await.unwrap().records(), 2);
    });
}

#[test]
fn a_transaction_commits_the_offsets_of_a_deleted_topic() {
    check(async |scene| {
        let consumer = scene.client.consumer(GROUP).assign([first_of("orders")]);
        let consumer = consumer.auto_offset_reset(OffsetReset::Earliest);
        let mut consumer = consumer.commit(CommitPolicy::Manual).build().await.unwrap();
        consumer.recv().await.unwrap().unwrap();
        let producer = scene.client.producer().transactional_id("t").build().await.unwrap();
        let mut transaction = producer.begin().await.unwrap();
        transaction.commit_offsets(&consumer).await.unwrap();

        let deletion = scene.delete("orders").await;
        scene.create("orders").await;
        scene.reset(&[("orders", 0)]).await;
        transaction.commit().await.unwrap();
        scene.fail_over().await;
        assert_eq!(scene.offsets().await, "orders=0");
        scene.admin.undo(&Undo::of(deletion).topic_name("old")).await.unwrap();
        assert_eq!(scene.offsets().await, "old=1 orders=0");
    });
}

#[test]
fn a_coordinator_with_old_metadata_does_not_report_a_missing_offset() {
    check(async |scene| {
        scene.reset(&[("orders", 7)]).await;
        if scene.cluster.coordinator_of(GROUP) == scene.cluster.controller() {
            scene.restart(scene.cluster.controller()).await;
        }
        let deletion = scene.delete("orders").await;
        let coordinator = scene.cluster.coordinator_of(GROUP).unwrap();
        scene.cluster.delay_syncs(coordinator, SECOND / 2, 2 * SECOND);
        scene.undo(deletion).await;
        assert_eq!(scene.offset_of("orders").await, Some(CommittedOffset::new(7)));
    });
}

#[test]
fn a_share_group_continues_in_a_topic_that_has_returned() {
    check(async |scene| {
        configure_group(&scene.client, GROUP, &[("share.auto.offset.reset", "earliest")]).await;
        scene.admin.alter_share_offsets(GROUP, &[(first_of("orders"), 7)]).await.unwrap();
        let deletion = scene.delete("orders").await;
        scene.fail_over().await;
        assert_eq!(scene.share_starts().await, "");
        let member = scene.client.share_consumer(GROUP).subscribe(["old"]);
        scene.admin.undo(&Undo::of(deletion).topic_name("old")).await.unwrap();
        sleep(SECOND).await;
        assert_eq!(scene.share_starts().await, "old=Some(7)");
        let member = member.build().await.unwrap();
        assert_eq!(member.recv().await.unwrap().unwrap().offset, 7);
    });
}

#[test]
fn a_reset_is_undone_after_failovers_and_so_is_the_undo() {
    check(async |scene| {
        scene.create("new").await;
        let old = CommittedOffset { offset: 7, leader_epoch: 0, metadata: "note".to_owned() };
        scene.admin.alter_group_offsets(GROUP, &[(first_of("orders"), old.clone())]).await.unwrap();
        assert_eq!(scene.operations().await, []);
        let reset = scene.reset(&[("orders", 10), ("new", 0)]).await;
        let (_, text) = scene.last_operation().await;
        assert!(
            text.contains("orders/0 10 (was 7)") && text.contains("new/0 0 (was none)"),
            "{text}"
        );
        scene.fail_over().await;
        scene.restart(scene.cluster.controller()).await;

        scene.admin.undo(&Undo::of(reset).validate_only(true)).await.unwrap();
        assert_eq!(scene.offsets().await, "new=0 orders=10");
        scene.undo(reset).await;
        assert_eq!(scene.offset_of("orders").await, Some(old));
        scene.fail_over().await;
        assert_eq!(scene.offsets().await, "orders=7");

        scene.undo(scene.last_operation().await.0).await;
        assert!(scene.admin.undo(&Undo::of(reset)).await.unwrap().was_undone);
        assert_eq!(scene.offsets().await, "new=0 orders=10");
    });
}

#[test]
fn an_undo_survives_a_crash_at_any_moment() {
    check(async |scene| {
        scene.reset(&[("orders", 7)]).await;
        for (delay_ms, is_controller) in
            [1, 3, 6, 10, 16].into_iter().flat_map(|ms| [(ms, true), (ms, false)])
        {
            let reset = scene.reset(&[("orders", 10)]).await;
            let cluster = &scene.cluster;
            let victim =
                if is_controller { cluster.controller() } else { cluster.coordinator_of(GROUP) };
            let crash = async {
                sleep(Duration::from_millis(delay_ms)).await;
                scene.restart(victim).await;
            };
            tokio::join!(scene.undo(reset), crash);
            assert_eq!(scene.offsets().await, "orders=7", "after {delay_ms} ms");
        }
    });
}

#[test]
fn members_and_later_resets_conflict_but_commits_do_not() {
    check(async |scene| {
        scene.reset(&[("orders", 1)]).await;
        let first = scene.reset(&[("orders", 2)]).await;
        let second = scene.reset(&[("orders", 3)]).await;
        let rejection = scene.rejection(first).await;
        assert!(rejection.contains(&format!("operation {second} has since")), "{rejection}");

        let mut member = reader(&scene.client, GROUP, CommitPolicy::Manual).await;
        member.recv().await.unwrap().unwrap();
        member.commit().await.unwrap();
        assert!(scene.rejection(second).await.contains("has members"));
        member.close().await.unwrap();
        assert_eq!(scene.offsets().await, "orders=4");

        scene.undo(second).await;
        assert_eq!(scene.offsets().await, "orders=2");
        scene.undo(first).await;
        assert_eq!(scene.offsets().await, "orders=1");
    });
}

#[test]
fn deleted_offsets_and_groups_return() {
    check(async |scene| {
        scene.reset(&[("orders", 7)]).await;
        scene.admin.delete_group_offsets(GROUP, &[first_of("orders")]).await.unwrap();
        let (deletion, text) = scene.last_operation().await;
        assert_eq!(text, "offsets deleted: orders/0 none (was 7)");
        scene.undo(deletion).await;
        assert_eq!(scene.offsets().await, "orders=7");

        let topic_deletion = scene.delete("orders").await;
        scene.admin.delete_group(GROUP).await.unwrap();
        scene.undo(scene.last_operation().await.0).await;
        assert_eq!(scene.offsets().await, "");
        scene.undo(topic_deletion).await;
        assert_eq!(scene.offsets().await, "orders=7");
    });
}

#[test]
fn the_start_offsets_of_a_share_group_return() {
    check(async |scene| {
        for start in [7, 10] {
            scene.admin.alter_share_offsets(GROUP, &[(first_of("orders"), start)]).await.unwrap();
        }
        scene.undo(scene.last_operation().await.0).await;
        assert_eq!(scene.share_starts().await, "orders=Some(7)");
        scene.admin.delete_share_offsets(GROUP, &["orders"]).await.unwrap();
        scene.undo(scene.last_operation().await.0).await;
        assert_eq!(scene.share_starts().await, "orders=Some(7)");
        scene.admin.delete_group(GROUP).await.unwrap();
        scene.undo(scene.last_operation().await.0).await;
        assert_eq!(scene.share_starts().await, "orders=Some(7)");
    });
}

#[test]
fn consumers_without_a_group_do_not_flood_the_history() {
    check(async |scene| {
        let consumer = scene.client.consumer(GROUP).assign([first_of("orders")]);
        let consumer = consumer.commit(CommitPolicy::Manual).build().await.unwrap();
        for offset in 0..50 {
            consumer.commit_offsets(&[(first_of("orders"), offset)]).await.unwrap();
        }
        assert_eq!(scene.operations().await, []);
        for offset in (0..49).rev() {
            consumer.commit_offsets(&[(first_of("orders"), offset)]).await.unwrap();
        }
        assert_eq!(scene.operations().await.len(), 3);
        scene.reset(&[("orders", 9)]).await;
        assert_eq!(scene.last_operation().await.1, "offsets reset: orders/0 9 (was 0)");
    });
}

#[test]
fn too_many_offsets_are_listed_but_not_kept() {
    check(async |scene| {
        scene.admin.create_topic(NewTopic::new("wide").partitions(140)).await.unwrap();
        sleep(SECOND).await;
        let old = CommittedOffset { metadata: "x".repeat(4_000), ..CommittedOffset::new(0) };
        let offsets = (0..140).map(|index| (TopicPartition::new("wide", index), old.clone()));
        scene.admin.alter_group_offsets(GROUP, &offsets.collect::<Vec<_>>()).await.unwrap();
        scene.admin.delete_group(GROUP).await.unwrap();
        let event = scene.admin.history(None, 0, 1).await.unwrap().remove(0);
        assert!(event.change.to_string().ends_with("wide/9 none (was 0); 130 more"), "{event:?}");
        let operation = event.operation.unwrap();
        assert_ne!(operation.state, OperationState::Kept);
        assert!(scene.rejection(operation.id).await.contains("more offsets than"));
    });
}
