//! Backups of topics that are not tiered, cuts, and the restore of one topic.

use varve_client::acl::{Acl, Operation, Resource};
use varve_client::{BackupSource, RemoteLog, Undo};
use varve_protocol::condition::Condition;
use varve_sabotage::{Sabotage, assert_found};

use super::*;

/// `orders` has one partition on the brokers 1 to 3, and no settings.
fn check_plain(test: impl AsyncFnOnce(&Scene)) {
    varve_test::run(async {
        let it = Scene::start(builder()).await;
        let settings = [
            ("remote.storage.url", URL),
            ("remote.upload.interval.ms", "1000"),
            ("remote.backup.interval.ms", "2000"),
        ];
        it.set(ConfigResource::Cluster, &settings).await.unwrap();
        it.admin.create_topic(NewTopic::new(TOPIC).partitions(1)).await.unwrap();
        it.move_to(&[1, 2, 3]).await;
        test(&it).await;
    });
}

impl Scene {
    fn backup_pointer(&self) -> RemoteLog {
        self.cluster
            .newest_image()
            .unwrap()
            .topic(TOPIC)
            .unwrap()
            .partitions
            .first()
            .unwrap()
            .remote
    }

    async fn restored_numbers(&self) -> Vec<i64> {
        let new = self.successor(3).await;
        new.restore(None, false).await.unwrap();
        new.read().await
    }

    async fn restore_topic(&self, number: u64, new_name: &str) -> Result<(), String> {
        let source = BackupSource { url: None, number: Some(number) };
        let plan = self.admin.plan_topic_restore(&source, TOPIC, new_name).await;
        let plan = plan.map_err(|error| error.to_string())?;
        self.admin.restore_topic(&plan, TOPIC, new_name).await.map_err(|error| error.to_string())
    }

    async fn backup_conditions(&self) -> Vec<Condition> {
        let mut conditions = Vec::new();
        for id in self.cluster.brokers() {
            let described = self.admin.describe_broker_conditions(id.0).await;
            conditions.extend(described.unwrap().1);
        }
        conditions.retain(|condition| {
            matches!(
                condition,
                Condition::NotBackedUp { .. }
                    | Condition::BackupHeldBack { .. }
                    | Condition::LostRecordsInBackup { .. }
            )
        });
        conditions
    }
}

#[test]
fn a_topic_is_backed_up_until_it_is_excluded() {
    check_plain(async |it| {
        it.send(0..80).await;
        it.back_up().await;
        assert_eq!(it.restored_numbers().await, numbers(0..80));
        assert_eq!(it.offset(OffsetSpec::EarliestLocal).await, 0);
        assert_eq!(it.backup_conditions().await, []);

        it.set(ConfigResource::Cluster, &[("log.backup.enable", "false")]).await.unwrap();
        sleep(30 * SECOND).await;
        let left_out = Condition::NotBackedUp { topic: TOPIC.to_owned(), other_count: 0 };
        assert_eq!(it.backup_conditions().await, [left_out]);
        assert!(it.cluster.bucket().objects().keys().all(|path| !path.starts_with("p/")));

        it.set_topic(&[("backup.enable", "true")]).await.unwrap();
        it.back_up().await;
        assert_eq!(it.restored_numbers().await, numbers(0..80));
    });
}

#[test]
fn nothing_waits_for_the_bucket_of_a_backup() {
    check_plain(async |it| {
        it.send(0..40).await;
        it.back_up().await;
        it.cluster.bucket().set_faults(DOWN);
        it.send(40..50).await;
        it.admin.delete_records(&[(at(), 45)]).await.unwrap().remove(0).1.unwrap();
        it.fail_over().await;
        it.move_to(&[2, 3, 4]).await;
        assert_eq!(it.read().await, numbers(45..50));
    });
}

#[test]
fn a_backed_up_topic_reports_its_time_to_loss() {
    check_plain(async |it| {
        it.set_topic(&[("retention.ms", "600000")]).await.unwrap();
        it.send(0..10).await;
        it.commit(at(), 5).await;
        it.back_up().await;
        let lag = it.admin.describe_lag("billing").await.unwrap();
        // The log still follows the former retention of a week.
        let expected = 500_000..=600_000;
        assert!(lag.time_to_loss_ms().is_some_and(|ms| expected.contains(&ms)), "{lag:?}");
    });
}

#[test]
fn an_unclean_leader_does_not_load_a_backup_but_replaces_it() {
    check_plain(async |it| {
        it.move_to(&[1, 2]).await;
        it.set_topic(&[("min.insync.replicas", "1")]).await.unwrap();
        it.send(0..10).await;
        let leader = it.leader();
        let follower = BrokerId(3 - leader.0);
        it.cluster.crash(follower);
        it.send(10..40).await;
        let before_loss = it.back_up().await;
        it.slow_down().await;
        let healthy = BucketFaults::default();
        it.cluster.bucket().set_faults(DOWN);
        it.cluster.crash(leader);
        it.cluster.restart(follower);
        sleep(15 * SECOND).await;
        it.admin.elect_leaders(ElectionType::Unclean, Some(&[at()])).await.unwrap();
        it.send(100..140).await;
        it.cluster.restart(leader);
        it.cluster.bucket().set_faults(healthy);
        it.back_up().await;
        let expected = [numbers(0..10), numbers(100..140)].concat();
        assert_eq!(it.read().await, expected);
        assert_eq!(it.restored_numbers().await, expected);
        // Regression: these backups displaced the last one with the lost records.
        for _ in 0..7 {
            it.back_up().await;
        }
        let conditions = it.backup_conditions().await;
        let [Condition::LostRecordsInBackup { number, .. }] = conditions[..] else {
            panic!("{conditions:?}")
        };
        assert!(number >= before_loss);
        it.restore_topic(number, "earlier").await.unwrap();
        let restored = format!("earlier: restored from topic orders in backup {number}");
        crate::history::assert_listed(&it.admin, &restored).await;
        it.set_topic(&[("undo.retention.ms", "0")]).await.unwrap();
        it.back_up().await;
        assert_eq!(it.backup_conditions().await, []);
        let image = it.cluster.newest_image().unwrap();
        assert_eq!(
            image.topic("earlier").unwrap().partitions.first().unwrap().remote.end,
            Offset(40)
        );
    });
}

#[test]
fn the_policy_of_a_backed_up_topic_changes_in_both_directions() {
    check_plain(async |it| {
        it.compact().await;
        it.set_topic(&[("cleanup.policy", "delete")]).await.unwrap();
        it.send_keyed(0..40).await;
        it.back_up().await;
        it.compact().await;
        it.send_keyed(40..200).await;
        sleep(20 * SECOND).await;
        it.set_topic(&[("cleanup.policy", "delete")]).await.unwrap();
        it.send_keyed(200..210).await;
        it.back_up().await;
        assert!(it.restored_numbers().await.ends_with(&numbers(195..210)));
        it.set_topic(&[("cleanup.policy", "compact")]).await.unwrap();
    });
}

#[test]
fn a_backup_keeps_its_records_while_tiering_is_turned_on_and_off() {
    check_plain(async |it| {
        it.send(0..80).await;
        it.back_up().await;
        let manifest = it.backup_pointer().manifest;
        it.set_topic(&[("remote.storage.enable", "true")]).await.unwrap();
        assert_eq!(it.backup_pointer().end, Offset(80));
        it.back_up().await;
        sleep(3 * SECOND).await;
        assert!(!it.backup_pointer().is_copy());
        assert_eq!(it.backup_pointer().manifest, manifest, "nothing is uploaded again");
        it.set_topic(&OFF).await.unwrap();
        assert!(it.backup_pointer().is_backup() && it.backup_pointer().end == Offset(80));
        it.send(80..90).await;
        it.back_up().await;
        assert_eq!(it.restored_numbers().await, numbers(0..90));
        assert!(it.set_topic(&[("cleanup.policy", "compact")]).await.is_err());
    });
}

#[test]
fn a_backup_keeps_older_offsets_while_a_partition_holds_its_cut_back() {
    check_plain(async |it| {
        it.send(0..10).await;
        it.commit(at(), 5).await;
        it.back_up().await;
        it.admin.create_topic(NewTopic::new("results").partitions(1)).await.unwrap();
        let producer = it.client.producer().transactional_id("slow");
        let producer = producer.transaction_timeout(600 * SECOND).build().await.unwrap();
        let transaction = producer.begin().await.unwrap();
        transaction.send(ProducerRecord::new("results", "open")).await.unwrap();
        it.commit(at(), 10).await;
        sleep(70 * SECOND).await;
        let conditions = it.backup_conditions().await;
        assert!(
            matches!(&conditions[..], [Condition::BackupHeldBack { topic, other_count: 0, .. }] if topic == "results"),
            "{conditions:?}"
        );
        let restored_offset = async || {
            let new = it.successor(3).await;
            new.restore(None, false).await.unwrap();
            new.committed(at()).await
        };
        assert_eq!(restored_offset().await, Some(5));
        transaction.commit().await.unwrap();
        sleep(10 * SECOND).await;
        assert_eq!(restored_offset().await, Some(10));
    });
}

/// Regression: a backup had the offsets of its cut, but a later trim, so the group lost that input.
#[test]
fn a_backup_has_the_input_that_was_trimmed_after_its_cut() {
    check_plain(async |it| {
        it.send(0..10).await;
        it.commit(at(), 5).await;
        it.admin.delete_records(&[(at(), 5)]).await.unwrap().remove(0).1.unwrap();
        it.back_up().await;
        it.set(ConfigResource::Cluster, &[("remote.upload.interval.ms", "900000")]).await.unwrap();
        sleep(3 * SECOND).await;
        it.commit(at(), 10).await;
        it.admin.delete_records(&[(at(), 10)]).await.unwrap().remove(0).1.unwrap();
        sleep(5 * SECOND).await;
        let new = it.successor(3).await;
        new.restore(None, false).await.unwrap();
        assert_eq!(new.committed(at()).await, Some(5), "the group skips input");
        assert_eq!(new.read().await, numbers(5..10));
    });
}

#[test]
fn a_later_trim_in_a_backup_is_found() {
    let test = a_backup_has_the_input_that_was_trimmed_after_its_cut;
    assert_found(Sabotage::BackUpLaterTrims, test, "the group skips input");
}

#[test]
fn a_deleted_topic_is_restored_without_its_aborted_records() {
    let test = async |it: &Scene| {
        let producer = it.client.producer().transactional_id("writer").build().await.unwrap();
        for (numbers, commits) in [(0..20, true), (100..120, false), (20..40, true)] {
            let transaction = producer.begin().await.unwrap();
            for number in numbers {
                transaction.send(record(number)).await.unwrap();
            }
            end(transaction, commits).await;
        }
        it.slow_down().await;
        let number = it.back_up().await;
        assert!(it.restore_topic(number, TOPIC).await.unwrap_err().contains("already exists"));
        it.admin.delete_topic(TOPIC).await.unwrap();
        it.restore_topic(number, TOPIC).await.unwrap();
        it.restore_topic(number, TOPIC).await.unwrap_err();
        sleep(3 * SECOND).await;
        // The objects of the former topic become garbage.
        for _ in 0..7 {
            it.back_up().await;
        }
        it.fail_over().await;
        assert_eq!(it.read().await, numbers(0..40));
        assert_eq!(it.restored_numbers().await, numbers(0..40));
    };
    check_plain(test);
    check(&[], test);
}

#[test]
fn a_restore_has_no_hidden_records_and_no_deleted_topics() {
    check_plain(async |it| {
        it.set_topic(&[("undo.retention.ms", "86400000")]).await.unwrap();
        it.slow_down().await;
        it.admin
            .create_topic(NewTopic::new("gone").config("backup.enable", "false"))
            .await
            .unwrap();
        it.send(0..40).await;
        it.back_up().await;
        it.admin.delete_records(&[(at(), 25)]).await.unwrap().remove(0).1.unwrap();
        it.admin.delete_topic("gone").await.unwrap();
        let number = it.back_up().await;
        assert_eq!(it.backup_pointer().log_start, Offset(0));
        assert_eq!(it.backup_conditions().await, []);
        let new = it.successor(3).await;
        new.restore(None, false).await.unwrap();
        assert_eq!(new.read().await, numbers(25..40));
        let image = new.cluster.newest_image().unwrap();
        assert!(image.stored_topics().all(|topic| &*topic.name != "gone"));
        it.admin.delete_topic(TOPIC).await.unwrap();
        it.restore_topic(number, TOPIC).await.unwrap();
        assert_eq!(it.read().await, numbers(25..40));
    });
}

/// Regression: only backups from before the deletion had the topic, and those expire within the hour.
#[test]
fn a_deleted_topic_is_restored_after_it_has_lost_its_room() {
    let small = builder().configure(|config, _| config.limits.partitions_max = 200);
    varve_test::run(async {
        let it = Scene::start(small).await;
        it.set(ConfigResource::Cluster, &[("remote.storage.url", URL)]).await.unwrap();
        it.admin.create_topic(NewTopic::new(TOPIC).partitions(1)).await.unwrap();
        it.send(0..40).await;
        it.admin.delete_topic(TOPIC).await.unwrap();
        it.back_up().await;
        let image = it.cluster.newest_image().unwrap();
        let deletion = image.history().deletions_of(TOPIC).next().unwrap().id;
        let room = i32::try_from(200 - image.partition_count()).unwrap();
        it.admin
            .create_topic(NewTopic::new("wide").partitions(room).replication_factor(1))
            .await
            .unwrap();
        it.admin.delete_topic("wide").await.unwrap();
        it.admin.undo(&Undo::of(deletion)).await.unwrap_err();
        for _ in 0..7 {
            it.back_up().await;
        }
        let selector = format!("{TOPIC}@{deletion}");
        let plan = it.admin.plan_topic_restore(&BackupSource::default(), &selector, TOPIC).await;
        it.admin.restore_topic(&plan.unwrap(), &selector, TOPIC).await.unwrap();
        assert_eq!(it.read().await, numbers(0..40));
    });
}

#[test]
fn a_topic_is_restored_as_it_was_before_an_operation() {
    check_plain(async |it| {
        it.slow_down().await;
        it.send(0..40).await;
        it.back_up().await;
        let last_id =
            || it.cluster.newest_image().unwrap().history().iter().next_back().unwrap().id;
        it.admin.delete_records(&[(at(), 25)]).await.unwrap().remove(0).1.unwrap();
        let trim = last_id();
        it.back_up().await;
        // No backup has this deletion.
        it.admin.delete_topic(TOPIC).await.unwrap();
        for (operation, expected) in [(last_id(), 25..40), (trim, 0..40)] {
            let selector = format!("{TOPIC}@{operation}");
            let plan =
                it.admin.plan_topic_restore(&BackupSource::default(), &selector, TOPIC).await;
            it.admin.restore_topic(&plan.unwrap(), &selector, TOPIC).await.unwrap();
            assert_eq!(it.read().await, numbers(expected));
            it.admin.delete_topic(TOPIC).await.unwrap();
        }
    });
}

/// The restored log must not take the first batch of a producer for the one that it has sent to the former topic.
#[test]
fn a_running_producer_loses_nothing_in_a_restored_topic() {
    check_plain(async |it| {
        assert_eq!(it.send_same_batch().await, (0, 0));
        let number = it.back_up().await;
        it.admin.delete_topic(TOPIC).await.unwrap();
        it.restore_topic(number, TOPIC).await.unwrap();
        sleep(3 * SECOND).await;
        assert_eq!(it.send_same_batch().await, (0, 1));
        assert!(it.backup_pointer().is_backup(), "later elections do not load it");
    });
}

#[test]
fn a_restored_topic_gets_no_new_reader() {
    varve_test::run(async {
        let with_acls = builder().brokers(1).configure(|config, _| {
            "report".clone_into(&mut config.security.mode);
            config.security.super_users = vec!["User:ANONYMOUS".to_owned()];
        });
        let it = Scene::start(with_acls).await;
        it.set(ConfigResource::Cluster, &[("remote.storage.url", URL)]).await.unwrap();
        it.admin.create_topic(NewTopic::new(TOPIC).partitions(1)).await.unwrap();
        it.send(0..5).await;
        it.slow_down().await;
        let number = it.back_up().await;
        let acl = Acl::allow("User:eve", Operation::Read, Resource::topic("public"));
        it.admin.create_acls(&[acl]).await.unwrap();
        let error = it.restore_topic(number, "public").await.unwrap_err();
        assert!(error.contains("User:eve may read public, but could not read orders"), "{error}");
        it.restore_topic(number, "private").await.unwrap();
    });
}

#[test]
fn a_topic_restore_is_repeated_after_a_crash_of_the_controller() {
    check_plain(async |it| {
        it.send(0..200).await;
        it.slow_down().await;
        let number = it.back_up().await;
        let objects = it.cluster.bucket().objects().len();
        it.admin.delete_topic(TOPIC).await.unwrap();
        let healthy = BucketFaults::default();
        it.cluster.bucket().set_faults(BucketFaults { latency: SECOND / 5, ..healthy });
        timeout(4 * SECOND, it.restore_topic(number, TOPIC)).await.unwrap_err();
        assert!(it.cluster.bucket().objects().len() > objects);
        let controller = it.cluster.controller().unwrap();
        it.cluster.crash(controller);
        it.cluster.restart(controller);
        it.cluster.bucket().set_faults(healthy);
        it.cluster.settled().await.unwrap();
        assert!(it.cluster.newest_image().unwrap().topic(TOPIC).is_none());
        it.restore_topic(number, TOPIC).await.unwrap();
        assert_eq!(it.read().await, numbers(0..200));
    });
}

#[test]
fn a_cluster_reclaims_its_bucket_from_a_corrupt_backup() {
    check_plain(async |it| {
        it.slow_down().await;
        let number = it.back_up().await;
        it.cluster.bucket().tamper(&format!("backup/{number:020}"), Some(Bytes::from("corrupt")));
        it.admin.back_up(5 * SECOND).await.unwrap_err();
        let listed = it.admin.list_backups(None).await.unwrap();
        let blocking = listed.iter().filter(|backup| backup.is_blocking);
        assert_eq!(Vec::from_iter(blocking.map(|backup| backup.number)), [number]);
        it.admin.reclaim_bucket(number - 1).await.unwrap_err();
        it.admin.reclaim_bucket(number).await.unwrap();
        assert!(it.back_up().await > number);
    });
}

#[test]
fn damaged_objects_are_put_back_from_a_copy_of_the_bucket() {
    check(&[], async |it| {
        it.send(0..100).await;
        it.until_remote().await;
        let image = it.cluster.newest_image().unwrap();
        let topic = image.topic(TOPIC).unwrap();
        let name = topic.topic_id_partitions().next().unwrap();
        let at = RemotePartition { name, leader_epoch: LeaderEpoch(0), log: it.backup_pointer() };
        let open = |bucket| Store::new(Arc::new(bucket), TierLimits::default(), Arc::default());
        let copy = open(it.cluster.bucket().copy());
        let damaged = it.cluster.bucket().copy();
        let intact = damaged.objects();
        intact.keys().for_each(|path| damaged.tamper(path, Some(Bytes::from("corrupt"))));
        let mut rest = at;
        while rest.log.has_records() {
            rest.log.log_start = open(damaged.clone()).put_back_from(&copy, &rest).await.unwrap();
        }
        let mut from = at.log.log_start;
        while from < at.log.end {
            let verified = open(damaged.clone()).verify_segment(&at, from).await.unwrap();
            assert_eq!(verified.damage, None);
            from = verified.end;
        }
    });
}
