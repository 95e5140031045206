//! When replicas keep their copies of uploaded records, and what happens if the bucket loses objects.

use varve_storage::{Disk, SetAsideReason, list_set_aside};

use super::*;

const NO_AUDITS: (&str, &str) = ("remote.backup.interval.ms", "3600000");

impl Scene {
    fn has_set_aside(&self, broker: i32) -> bool {
        self.cluster.disk(BrokerId(broker)).files().iter().any(|it| it.contains(".uploaded."))
    }

    /// Broker 3 becomes the only replica, and uploads 20 records.
    async fn upload_from_broker_3(&self) {
        self.move_to(&[3]).await;
        self.send(0..20).await;
        sleep(5 * SECOND).await;
    }
}

#[test]
fn a_corrupt_or_missing_object_is_an_error_for_its_offsets_only() {
    check(&[], async |it| {
        for part in 0..3 {
            it.send(part * 5..part * 5 + 5).await;
            it.until_remote().await;
        }
        let (bucket, paths) = (it.cluster.bucket(), it.objects(".segment"));
        let mut first = bucket.objects()[&paths[0]].to_vec();
        // The base offset of a batch, which its own checksum does not cover.
        first[7] ^= 1;
        bucket.tamper(&paths[0], Some(Bytes::from(first)));
        bucket.tamper(&paths[1], None);
        for (offset, expected) in
            [(0, ErrorCode::CorruptMessage), (5, ErrorCode::CorruptMessage), (10, ErrorCode::None)]
        {
            assert_eq!(it.fetch(offset).await.error_code, expected.code(), "at {offset}");
        }
    });
}

#[test]
fn replicas_keep_the_records_that_the_bucket_has_lost() {
    for part in [".segment", ".manifest", ""] {
        check(&[("local.retention.ms", "-2")], async |it| {
            it.send(0..30).await;
            sleep(8 * SECOND).await;
            let (bucket, before) = (it.cluster.bucket(), it.cluster.bucket().objects());
            let lost = it.objects(part);
            lost.iter().for_each(|path| bucket.tamper(path, None));
            it.send(30..31).await;
            // The first audit of a new controller lists all partitions.
            it.cluster.crash(it.cluster.controller().unwrap());
            sleep(3 * SECOND).await;
            it.cluster.brokers().into_iter().for_each(|broker| it.cluster.restart(broker));
            it.cluster.settled().await.unwrap();
            sleep(10 * SECOND).await;
            it.set_topic(&[("local.retention.ms", "0")]).await.unwrap();
            it.move_to(&[4]).await;
            sleep(10 * SECOND).await;
            assert_eq!(it.read().await, numbers(0..31), "{part}");

            // Unless the whole bucket is empty, the leader has uploaded them again.
            lost.iter()
                .filter(|_| part.is_empty())
                .for_each(|path| bucket.tamper(path, Some(before[path].clone())));
            it.until_remote().await;
            assert_eq!(it.read().await, numbers(0..31), "{part}");
        });
    }
}

#[test]
fn a_follower_that_starts_again_sets_aside_the_records_that_the_bucket_has_lost() {
    for (is_lost, is_known) in [(false, false), (true, false), (true, true)] {
        check(&[("local.retention.ms", "-2"), ("min.insync.replicas", "1")], async |it| {
            it.set(ConfigResource::Cluster, &[NO_AUDITS]).await.unwrap();
            it.move_to(&[1, 3]).await;
            it.send(0..20).await;
            it.cluster.crash(BrokerId(3));
            it.send(20..30).await;
            sleep(5 * SECOND).await;
            it.admin.alter_reassignments(&[(at(), Some(vec![4, 3]))]).await.unwrap();
            sleep(5 * SECOND).await;
            if is_lost {
                it.objects(".segment")
                    .iter()
                    .for_each(|path| it.cluster.bucket().tamper(path, None));
            }
            if is_known {
                it.admin.back_up(60 * SECOND).await.unwrap();
            }
            it.cluster.restart(BrokerId(3));
            sleep(10 * SECOND).await;
            assert_eq!((it.leader().0, it.cluster.in_sync(TOPIC, 0).len()), (4, 2));
            assert_eq!(it.has_set_aside(3), is_lost);
        });
    }
}

/// Regression: a move or a replacement deleted the last copy, because the new replicas had never had those records.
#[test]
fn a_removed_replica_sets_aside_the_records_that_the_bucket_has_lost() {
    for (is_lost, is_down) in [(false, false), (true, false), (true, true)] {
        check(&[("local.retention.ms", "-2"), ("min.insync.replicas", "1")], async |it| {
            it.upload_from_broker_3().await;
            it.move_to(&[4, 3]).await;
            it.fail_over().await;
            assert_eq!(it.leader(), BrokerId(4));
            if is_lost {
                it.cluster.bucket().tamper(&it.objects(".segment")[0], None);
            }
            it.admin.back_up(60 * SECOND).await.unwrap();
            if is_down {
                it.cluster.crash(BrokerId(3));
                sleep(5 * SECOND).await;
            }
            it.move_to(&[4]).await;
            if is_down {
                it.cluster.restart(BrokerId(3));
            }
            sleep(5 * SECOND).await;
            assert_eq!(it.has_set_aside(3), is_lost);
        });
    }
}

/// Regression: a move deleted the last copy while the bucket was away, or before an audit had found the damage.
#[test]
fn a_removed_replica_keeps_its_records_until_it_finds_them_in_the_bucket() {
    for (is_away, is_full) in [(false, false), (true, false), (true, true)] {
        check(&[("local.retention.ms", "-2"), ("min.insync.replicas", "1")], async |it| {
            it.set(ConfigResource::Cluster, &[NO_AUDITS]).await.unwrap();
            it.upload_from_broker_3().await;
            let (bucket, path) = (it.cluster.bucket(), it.objects(".segment").remove(0));
            let intact = bucket.objects().remove(&path);
            match is_away {
                true => bucket.set_faults(DOWN),
                false => bucket.tamper(&path, Some(Bytes::new())),
            }
            it.move_to(&[4]).await;
            it.cluster.crash(BrokerId(3));
            it.cluster.restart(BrokerId(3));
            it.cluster.set_disk_full(BrokerId(3), is_full);
            sleep(15 * SECOND).await;
            assert!(it.has_set_aside(3), "it neither expires nor makes room");
            let described = it.admin.describe_tiering(Some(3), None, false).await.unwrap();
            assert!(
                described.failures.iter().any(|it| it.to_string().contains("removed replica")),
                "{described:?}"
            );
            bucket.set_faults(BucketFaults::default());
            bucket.tamper(&path, intact);
            it.admin.back_up(60 * SECOND).await.unwrap();
            sleep(10 * SECOND).await;
            assert!(!it.has_set_aside(3));
        });
    }
}

#[test]
fn a_removed_replica_stays_while_cleanup_is_paused_and_expires_without_its_topic() {
    check(&[("local.retention.ms", "-2"), ("min.insync.replicas", "1")], async |it| {
        it.upload_from_broker_3().await;
        it.set(ConfigResource::Cluster, &[("log.cleanup.paused", "true")]).await.unwrap();
        it.move_to(&[4]).await;
        sleep(10 * SECOND).await;
        assert!(it.has_set_aside(3));
        it.admin.delete_topic(TOPIC).await.unwrap();
        sleep(2 * SECOND).await;
        assert!(!it.has_set_aside(3));
    });
}

/// A start does not see a removal that precedes the snapshot of the metadata.
#[test]
fn the_uploaded_records_of_an_unknown_log_do_not_expire() {
    check(&[("local.retention.ms", "-2"), ("min.insync.replicas", "1")], async |it| {
        it.upload_from_broker_3().await;
        it.cluster.bucket().set_faults(DOWN);
        it.move_to(&[4]).await;
        for bytes in 100_000..100_400 {
            it.set_topic(&[("max.message.bytes", &bytes.to_string())]).await.unwrap();
        }
        sleep(3 * SECOND).await;
        it.cluster.crash(BrokerId(3));
        // As if the removal had failed.
        let disk = it.cluster.disk(BrokerId(3));
        let item = list_set_aside(&disk).unwrap().remove(0);
        disk.rename(&format!("set-aside/{}", item.name), &format!("p/{}", item.source)).unwrap();
        it.cluster.restart(BrokerId(3));
        let reasons = || {
            let items = list_set_aside(&it.cluster.disk(BrokerId(3))).unwrap();
            Vec::from_iter(items.iter().map(|item| item.reason))
        };
        sleep(3 * SECOND).await;
        assert!(reasons().contains(&SetAsideReason::UnknownLog), "{:?}", reasons());
        sleep(10 * SECOND).await;
        assert_eq!(reasons(), [SetAsideReason::Uploaded]);
    });
}

#[test]
fn a_replica_keeps_its_records_if_the_disk_fails_during_its_removal() {
    for nth in 0..6 {
        check(&[("local.retention.ms", "-2"), ("min.insync.replicas", "1")], async |it| {
            it.upload_from_broker_3().await;
            it.move_to(&[4, 3]).await;
            it.cluster.bucket().set_faults(DOWN);
            it.cluster.disk(BrokerId(3)).fail_sync_at(nth);
            it.move_to(&[4]).await;
            it.cluster.crash(BrokerId(3));
            it.cluster.restart(BrokerId(3));
            sleep(10 * SECOND).await;
            assert!(it.has_set_aside(3), "sync {nth}");
        });
    }
}

/// Regression: a follower deleted the records before the damage, so it could no longer upload its log again.
#[test]
fn a_replica_with_all_records_keeps_them_until_it_has_replaced_a_lost_object() {
    check(&[("local.retention.ms", "-2"), ("min.insync.replicas", "1")], async |it| {
        it.move_to(&[3]).await;
        it.send(0..60).await;
        sleep(5 * SECOND).await;
        it.move_to(&[4, 3]).await;
        it.fail_over().await;
        it.cluster.bucket().tamper(it.objects(".segment").last().unwrap(), None);
        it.admin.back_up(60 * SECOND).await.unwrap();
        it.set_topic(&[("local.retention.bytes", "1"), ("local.retention.ms", "0")]).await.unwrap();
        it.cluster.set_disk_full(BrokerId(3), true);
        sleep(20 * SECOND).await;
        it.cluster.set_disk_full(BrokerId(3), false);
        sleep(20 * SECOND).await;
        it.cluster.crash(BrokerId(4));
        it.until_remote().await;
        assert_eq!(it.read().await, numbers(0..60));
    });
}

/// Regression: followers took the local start of a new replica as theirs, and deleted the last copies.
#[test]
fn followers_keep_their_records_when_a_new_replica_leads() {
    for end in [20, 25] {
        check(&[("local.retention.ms", "-2")], async |it| {
            it.send(0..20).await;
            sleep(5 * SECOND).await;
            it.move_to(&[1, 4, 2]).await;
            it.cluster.bucket().set_faults(DOWN);
            it.send(20..end).await;
            for (leader, local_start) in [(4, 20), (2, 0)] {
                it.move_to(&[leader, 6 - leader, 1]).await;
                it.admin.elect_leaders(ElectionType::Preferred, Some(&[at()])).await.unwrap();
                sleep(3 * SECOND).await;
                assert_eq!(
                    (it.leader().0, it.offset(OffsetSpec::EarliestLocal).await),
                    (leader, local_start)
                );
            }
            assert_eq!(it.read().await, numbers(0..end));
            assert_eq!(it.cluster.in_sync(TOPIC, 0).len(), 3);
            for start in [10, end] {
                let began = it.cluster.now();
                let deleted = it.admin.delete_records(&[(at(), start)]).await.unwrap().remove(0).1;
                assert_eq!((deleted.unwrap(), it.cluster.now() - began < SECOND), (start, true));
            }
        });
    }
}

#[test]
fn a_full_disk_frees_uploaded_records_when_the_bucket_responds() {
    check(&[("local.retention.ms", "-2")], async |it| {
        it.send(0..20).await;
        sleep(5 * SECOND).await;
        assert_eq!(it.offset(OffsetSpec::EarliestLocal).await, 0);
        it.cluster.bucket().set_faults(BucketFaults { latency: 60 * SECOND, ..DOWN });
        it.set_topic(&[("local.retention.ms", "0")]).await.unwrap();
        sleep(10 * SECOND).await;
        assert_eq!(it.offset(OffsetSpec::EarliestLocal).await, 0, "retention waits for the bucket");
        it.set_topic(&[("local.retention.ms", "-2")]).await.unwrap();
        (1..=3).for_each(|id| it.cluster.set_disk_full(BrokerId(id), true));
        sleep(20 * SECOND).await;
        assert_eq!(it.offset(OffsetSpec::EarliestLocal).await, 0, "a full disk waits too");
        it.cluster.bucket().set_faults(BucketFaults::default());
        it.until_remote().await;
        assert_eq!(it.read().await, numbers(0..20));
    });
}

/// Partitions share the check of the owner, but not that of their objects.
#[test]
fn each_deletion_checks_its_own_objects() {
    check(&[("local.retention.ms", "-2")], async |scene| {
        scene.set(ConfigResource::Cluster, &[NO_AUDITS]).await.unwrap();
        scene.send(0..20).await;
        sleep(5 * SECOND).await;
        scene.cluster.bucket().tamper(&scene.objects(".segment").pop().unwrap(), None);
        scene.set_topic(&[("local.retention.ms", "0")]).await.unwrap();
        scene
            .admin
            .create_topic(tiered("other").partitions(1).replication_factor(4))
            .await
            .unwrap();
        let producer = scene.client.producer().build().await.unwrap();
        for _ in 0..20 {
            producer.send(ProducerRecord::new("other", "value")).await.unwrap();
            sleep(SECOND).await;
        }
        assert_eq!(scene.offset(OffsetSpec::EarliestLocal).await, 0);
    });
}

/// Regression: a replica deleted its last copy if no audit had found the damage yet, as after each start.
#[test]
fn a_replica_deletes_only_records_that_it_finds_in_the_bucket() {
    for (kind, rest, is_full) in [
        (".segment", None, false),
        (".segment", Some(Bytes::new()), true),
        (".manifest", Some(Bytes::from("corrupt")), false),
    ] {
        check(&[("local.retention.ms", "-2")], async |it| {
            it.set(ConfigResource::Cluster, &[NO_AUDITS]).await.unwrap();
            it.send(0..20).await;
            sleep(5 * SECOND).await;
            let (bucket, path) = (it.cluster.bucket(), it.objects(kind).pop().unwrap());
            let intact = bucket.objects().remove(&path);
            bucket.tamper(&path, rest);
            it.set_topic(&[("local.retention.ms", "0")]).await.unwrap();
            (1..=3).for_each(|id| it.cluster.set_disk_full(BrokerId(id), is_full));
            sleep(10 * SECOND).await;
            assert_eq!(it.offset(OffsetSpec::EarliestLocal).await, 0, "{path}");
            let described = it.admin.describe_tiering(Some(1), None, false).await.unwrap();
            assert!(
                described.failures.iter().any(|it| it.to_string().contains(&path)),
                "{described:?}"
            );
            bucket.tamper(&path, intact);
            it.until_remote().await;
        });
    }
}

/// Regression: the new replica became the leader, and removed the older keys from all replicas and from the backup.
#[test]
fn a_topic_whose_replicas_may_lack_records_cannot_become_compacted() {
    check(&[("local.retention.ms", "-2"), ("min.insync.replicas", "1")], async |it| {
        it.upload_from_broker_3().await;
        it.move_to(&[3, 4]).await;
        let compact = ("cleanup.policy", "compact");
        let together = it.set_topic(&[OFF[0], OFF[1], compact]).await;
        it.set_topic(&OFF).await.unwrap();
        let later = it.set_topic(&[compact]).await;
        let by_default =
            it.set(ConfigResource::Cluster, &[("log.cleanup.policy", "compact")]).await;
        for result in [together, later, by_default] {
            assert!(result.as_ref().is_err_and(|it| it.contains("was tiered")), "{result:?}");
        }
        it.set_topic(&[("cleanup.policy", "delete")]).await.unwrap();
        it.move_to(&[3]).await;
        it.set_topic(&[compact]).await.unwrap();
    });
}
