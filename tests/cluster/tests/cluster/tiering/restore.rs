//! Backups, compacted topics and restores. The simulator covers their combinations with faults.

use varve_client::acl::{Acl, AclFilter, Operation, Permission, Resource};
use varve_client::{BackupSource, CommittedOffset, Secret};

use super::*;

const GROUP: &str = "billing";

impl Scene {
    /// A new cluster with the present objects of this one's bucket, and without its URL.
    pub(super) async fn successor(&self, brokers: i32) -> Self {
        Self::start(builder().brokers(brokers).seed(2).bucket(self.cluster.bucket().copy())).await
    }

    pub(super) async fn restore(
        &self,
        number: Option<u64>,
        ignores_damage: bool,
    ) -> Result<(), String> {
        let plan =
            self.admin.plan_restore(&BackupSource { url: Some(URL.to_owned()), number }).await;
        self.admin
            .restore(&plan.map_err(|it| it.to_string())?, ignores_damage)
            .await
            .map_err(|it| it.to_string())
    }

    pub(super) async fn commit(&self, at: TopicPartition, offset: i64) {
        self.admin
            .alter_group_offsets(GROUP, &[(at, CommittedOffset::new(offset))])
            .await
            .unwrap()
            .remove(0)
            .1
            .unwrap();
    }

    pub(super) async fn committed(&self, at: TopicPartition) -> Option<i64> {
        self.admin
            .list_group_offsets(GROUP, Some(&[at]))
            .await
            .unwrap()
            .remove(0)
            .1
            .unwrap()
            .map(|it| it.offset)
    }

    /// Only requested uploads and backups take place afterwards.
    pub(super) async fn slow_down(&self) {
        let intervals =
            [("remote.upload.interval.ms", "3600000"), ("remote.backup.interval.ms", "3600000")];
        self.set(ConfigResource::Cluster, &intervals).await.unwrap();
    }

    pub(super) async fn back_up(&self) -> u64 {
        self.admin.back_up(60 * SECOND).await.unwrap().number
    }

    fn lose_backup(&self, number: u64) {
        self.cluster.bucket().tamper(&format!("backup/{number:020}"), None);
    }

    async fn damaged_offsets(&self) -> Vec<(i64, i64)> {
        let backup = self.admin.describe_backup(&BackupSource::default()).await.unwrap();
        let topic = backup.topics.iter().find(|it| it.name == TOPIC).unwrap();
        let damage = self.admin.verify_backup(&backup, topic, 0, drop).await.unwrap();
        damage.iter().map(|it| (it.start.0, it.end.0)).collect()
    }
}

#[test]
fn a_restore_has_all_that_was_acknowledged_before_the_backup() {
    check(&[("local.retention.ms", "-2"), ("retention.ms", "123456789")], async |old| {
        old.slow_down().await;
        old.admin.set_password("alice", &Secret::new("wonderland")).await.unwrap();
        old.admin.create_topic(NewTopic::new("plain").partitions(1)).await.unwrap();
        old.send(0..60).await;
        old.commit(at(), 42).await;
        old.commit(TopicPartition::new("plain", 0), 9).await;
        old.back_up().await;
        old.send(60..70).await;
        for brokers in [1, 2, 5] {
            let new = old.successor(brokers).await;
            // A client that comes too early creates the offsets topic.
            assert_eq!(new.admin.list_group_offsets(GROUP, None).await.unwrap().len(), 0);
            new.restore(None, false).await.unwrap();
            new.send(70..75).await;
            assert_eq!(new.read().await, [numbers(0..60), numbers(70..75)].concat());
            assert_eq!(new.committed(at()).await, Some(42));
            assert_eq!(new.committed(TopicPartition::new("plain", 0)).await, Some(0));
            assert_eq!(new.admin.list_users().await.unwrap()[0].name, "alice");
            let image = new.cluster.newest_image().unwrap();
            let topic = image.topic(TOPIC).unwrap();
            assert_eq!(
                (topic.replication_factor(), &*topic.configs["retention.ms"]),
                (brokers.min(3) as usize, "123456789")
            );
            assert!(new.restore(None, false).await.unwrap_err().contains("already used a bucket"));

            new.commit(at(), 63).await;
            new.back_up().await;
            let third = new.successor(3).await;
            third.restore(None, false).await.unwrap();
            assert_eq!((third.read().await.len(), third.committed(at()).await), (65, Some(63)));
        }
    });
}

#[test]
fn a_share_group_continues_after_a_restore() {
    check(&[], async |old| {
        crate::configure_group(&old.client, "mailers", &[("share.auto.offset.reset", "earliest")])
            .await;
        old.send(0..10).await;
        let queue = old.client.share_consumer("mailers").subscribe([TOPIC]).build().await.unwrap();
        for _ in 0..4 {
            queue.recv().await.unwrap().unwrap().accept().await.unwrap();
        }
        old.back_up().await;
        let new = old.successor(3).await;
        new.restore(None, false).await.unwrap();
        let queue = new.client.share_consumer("mailers").subscribe([TOPIC]).build().await.unwrap();
        assert_eq!(timeout(20 * SECOND, queue.recv()).await.unwrap().unwrap().unwrap().offset, 4);
    });
}

#[test]
fn a_compacted_topic_stays_on_its_replicas_and_its_copy_stays_small() {
    check(&OFF, async |old| {
        old.compact().await;
        old.set_topic(&[("remote.storage.enable", "true")]).await.unwrap();
        for round in 0..20 {
            old.send_keyed(round * 20..round * 20 + 20).await;
            sleep(2 * SECOND).await;
        }
        let backup = old.admin.back_up(60 * SECOND).await.unwrap();
        let size_bytes =
            backup.topics.iter().find(|it| it.name == TOPIC).unwrap().partitions[0].size_bytes;
        assert!(size_bytes < 12_000, "{size_bytes} of 108000 bytes");
        let new = old.successor(3).await;
        new.restore(None, false).await.unwrap();
        assert!(new.read().await.ends_with(&numbers(395..400)));
        for it in [old, &new] {
            it.cluster.bucket().set_faults(DOWN);
            it.fail_over().await;
            assert!(it.read().await.ends_with(&numbers(395..400)));
        }
    });
}

#[test]
fn an_unclean_leader_of_a_compacted_partition_loads_the_copy() {
    check(&OFF, async |it| {
        it.compact().await;
        it.set_topic(&[
            ("remote.storage.enable", "true"),
            ("unclean.leader.election.enable", "true"),
            ("min.insync.replicas", "1"),
        ])
        .await
        .unwrap();
        it.move_to(&[4, 3]).await;
        it.send_keyed(0..10).await;
        it.cluster.crash(BrokerId(3));
        it.send_keyed(10..60).await;
        sleep(5 * SECOND).await;
        it.cluster.crash(BrokerId(4));
        it.cluster.restart(BrokerId(3));
        sleep(20 * SECOND).await;
        assert!(it.read().await.ends_with(&numbers(55..60)));
    });
}

/// Regression: a follower kept the records that its leader had skipped, so the replicas and the backup differed.
#[test]
fn replicas_agree_after_an_unclean_leader_has_skipped_objects() {
    for (part, index, kept) in
        [(".segment", 0, vec![2, 3, 4]), (".segment", 1, vec![0, 1, 4]), (".manifest", 1, vec![4])]
    {
        check(&OFF, async |it| {
            it.slow_down().await;
            let settings = [
                ("cleanup.policy", "compact"),
                ("remote.storage.enable", "true"),
                ("unclean.leader.election.enable", "true"),
                ("remote.skip.damaged.enable", "true"),
                ("min.insync.replicas", "1"),
            ];
            it.set_topic(&settings).await.unwrap();
            it.move_to(&[4, 3]).await;
            it.cluster.crash(BrokerId(3));
            for round in 0..2 {
                it.send_keyed(2 * round..2 * round + 2).await;
                it.back_up().await;
            }
            // So the damaged copy is not replaced before the next election.
            it.set_topic(&[("remote.log.copy.disable", "true")]).await.unwrap();
            it.cluster.bucket().tamper(&it.objects(part)[index], None);
            it.cluster.crash(BrokerId(4));
            it.cluster.restart(BrokerId(3));
            sleep(20 * SECOND).await;
            it.send_keyed(4..5).await;
            it.cluster.restart(BrokerId(4));
            sleep(10 * SECOND).await;
            assert_eq!((it.leader(), &it.read().await), (BrokerId(3), &kept));
            assert_eq!(it.cluster.in_sync(TOPIC, 0).len(), 2);
            it.cluster.crash(BrokerId(3));
            sleep(10 * SECOND).await;
            assert_eq!((it.leader(), &it.read().await), (BrokerId(4), &kept));
            it.set_topic(&[("remote.log.copy.disable", "false")]).await.unwrap();
            it.back_up().await;
            let new = it.successor(3).await;
            new.restore(None, false).await.unwrap();
            assert_eq!(new.read().await, kept);
        });
    }
}

#[test]
fn an_older_backup_brings_a_deleted_topic_back_and_ends_the_former_cluster() {
    check(&[], async |old| {
        old.slow_down().await;
        old.send(0..20).await;
        let number = old.back_up().await;
        old.admin.delete_topic(TOPIC).await.unwrap();
        old.back_up().await;
        let new = Scene::start(builder().seed(2).bucket(old.cluster.bucket().clone())).await;
        assert!(new.restore(Some(number + 9), false).await.unwrap_err().contains("does not exist"));
        old.cluster.bucket().lose_renewals();
        new.restore(Some(number), false).await.unwrap();
        for _ in 0..9 {
            new.back_up().await;
            assert!(old.admin.back_up(SECOND).await.is_err());
        }
        assert_eq!(new.read().await, numbers(0..20));
    });
}

#[test]
fn a_rejected_restore_changes_nothing() {
    check(&[], async |old| {
        old.send(0..5).await;
        old.back_up().await;
        let new = old.successor(3).await;
        let before = new.cluster.bucket().objects();
        new.admin.create_topic(NewTopic::new("early")).await.unwrap();
        assert!(new.restore(None, false).await.unwrap_err().contains("has the topic early"));
        assert!(
            new.admin
                .plan_restore(&BackupSource::default())
                .await
                .unwrap_err()
                .to_string()
                .contains("no bucket")
        );
        // Its brokers would continue with producer IDs that the restored logs know.
        new.client
            .producer()
            .build()
            .await
            .unwrap()
            .send(ProducerRecord::new("early", "test"))
            .await
            .unwrap();
        new.admin.delete_topic("early").await.unwrap();
        assert!(
            new.restore(None, false)
                .await
                .unwrap_err()
                .contains("a producer has already connected")
        );
        assert_eq!(new.cluster.bucket().objects(), before);
        before.keys().for_each(|path| new.cluster.bucket().tamper(path, None));
        assert!(new.restore(None, false).await.unwrap_err().contains("has no backup"));
    });
}

#[test]
fn damaged_offsets_stop_a_restore_unless_the_operator_gives_them_up() {
    check(&[], async |old| {
        old.send(0..5).await;
        old.commit(at(), 3).await;
        old.back_up().await;
        let (new, id) = (
            old.successor(3).await,
            old.cluster.newest_image().unwrap().topic_id("__consumer_offsets").unwrap(),
        );
        new.cluster
            .bucket()
            .objects()
            .keys()
            .filter(|it| it.contains(&format!("{:032x}", id.0)))
            .for_each(|path| new.cluster.bucket().tamper(path, None));
        let backups = new.objects("backup/");
        assert!(new.restore(None, false).await.unwrap_err().contains("--ignore-damaged-offsets"));
        assert_eq!(new.objects("backup/"), backups, "the bucket stays with its owner");
        new.restore(None, true).await.unwrap();
        assert_eq!((new.read().await, new.committed(at()).await), (numbers(0..5), None));
    });
}

#[test]
fn a_backup_names_the_partition_that_it_waits_for() {
    check(&[], async |it| {
        let producer = it.client.producer().transactional_id("writer").build().await.unwrap();
        let transaction = producer.begin().await.unwrap();
        transaction.send(record(0)).await.unwrap();
        let error = it.admin.back_up(5 * SECOND).await.unwrap_err().to_string();
        assert!(error.contains(TOPIC) && error.contains("open transaction"), "{error}");
        transaction.commit().await.unwrap();
        it.back_up().await;
    });
}

#[test]
fn a_verification_finds_a_corrupt_object_and_the_leader_replaces_it() {
    check(&[("local.retention.ms", "-2")], async |it| {
        it.slow_down().await;
        for part in 0..3 {
            it.send(part * 5..part * 5 + 5).await;
            it.back_up().await;
        }
        assert_eq!(it.damaged_offsets().await, []);
        let (bucket, path) = (it.cluster.bucket(), &it.objects(".segment")[1]);
        let mut bytes = bucket.objects()[path].to_vec();
        bytes[100] ^= 1;
        bucket.tamper(path, Some(bytes.into()));
        assert_eq!(it.damaged_offsets().await, [(5, 10)]);
        sleep(5 * SECOND).await;
        it.back_up().await;
        assert_eq!(it.damaged_offsets().await, []);
    });
}

/// Regression: the audit checked only the first and the last segment of the range, and then ended the warning.
#[test]
fn a_corrupt_object_stays_known_until_it_is_put_back() {
    check(&[], async |it| {
        it.slow_down().await;
        for part in 0..3 {
            it.send(part * 5..part * 5 + 5).await;
            it.back_up().await;
        }
        it.until_remote().await;
        let (bucket, paths) = (it.cluster.bucket(), it.objects(".segment"));
        let intact = bucket.objects();
        for path in &paths {
            let mut bytes = intact[path].to_vec();
            bytes[100] ^= 1;
            bucket.tamper(path, Some(bytes.into()));
        }
        assert_eq!(it.damaged_offsets().await.len(), 3);
        for (repaired, expected) in [(2, 0..10), (0, 5..10), (1, 0..0)] {
            bucket.tamper(&paths[repaired], Some(intact[&paths[repaired]].clone()));
            it.back_up().await;
            sleep(3 * SECOND).await;
            let described = it.admin.describe_tiering(None, Some(TOPIC), false).await.unwrap();
            let lost = described.partitions[0].lost();
            assert_eq!(lost.start.0..lost.end.0, expected);
            let health = varve_inspect::gather::gather(&it.admin).await.unwrap().overview.health();
            assert_eq!(health.is_healthy(), lost.is_empty(), "{health:?}");
        }
    });
}

/// Regression: only a trim of all older records repaired an idle partition.
#[test]
fn a_lost_manifest_is_reported_and_then_put_back_from_a_cache() {
    for (kind, rest) in [(".manifest", None), (".manifest", Some(Bytes::new())), (".page", None)] {
        check(&[], async |it| {
            it.send(0..60).await;
            it.until_remote().await;
            it.slow_down().await;
            it.back_up().await;
            it.objects(kind).iter().for_each(|path| it.cluster.bucket().tamper(path, rest.clone()));
            let end = if kind == ".page" { 45 } else { 60 };
            assert_eq!(it.damaged_offsets().await, [(0, end)], "{kind}");
            sleep(5 * SECOND).await;
            it.back_up().await;
            let described = it.admin.describe_tiering(None, Some(TOPIC), false).await.unwrap();
            assert!(described.partitions[0].lost().is_empty(), "{kind}");
            let new = it.successor(1).await;
            new.restore(None, false).await.unwrap();
            assert_eq!(new.read().await, numbers(0..60));
        });
    }
}

/// Regression: the controller checked its cached copy, and called the next backup intact.
#[test]
fn a_corrupt_index_stays_known_although_the_controller_has_cached_it() {
    check(&[("min.insync.replicas", "1")], async |it| {
        it.move_to(&[it.cluster.controller().unwrap().0]).await;
        it.send(0..1).await;
        it.until_remote().await;
        it.back_up().await;
        assert_eq!(it.read().await, [0]);
        let (bucket, path) = (it.cluster.bucket(), it.objects(".segment").remove(0));
        let intact = bucket.objects().remove(&path).unwrap();
        bucket.tamper(&path, Some(intact.slice(..intact.len() - 1)));
        assert_eq!(it.damaged_offsets().await, [(0, 1)]);
        it.back_up().await;
        sleep(3 * SECOND).await;
        let described = it.admin.describe_tiering(None, Some(TOPIC), false).await.unwrap();
        assert_eq!(described.partitions[0].lost(), Offset(0)..Offset(1));
    });
}

/// Regression: a broker checked its bucket once, and later took a missing mount for lost objects.
#[test]
fn an_unclean_leader_skips_nothing_while_the_whole_bucket_is_missing() {
    check(&OFF, async |it| {
        let settings = [
            ("cleanup.policy", "compact"),
            ("remote.storage.enable", "true"),
            ("unclean.leader.election.enable", "true"),
            ("remote.skip.damaged.enable", "true"),
            ("min.insync.replicas", "1"),
        ];
        it.set_topic(&settings).await.unwrap();
        it.move_to(&[3]).await;
        it.send_keyed(0..1).await;
        it.back_up().await;
        it.move_to(&[4, 3]).await;
        it.cluster.stop(BrokerId(3));
        it.send_keyed(1..5).await;
        it.back_up().await;
        let (bucket, objects) = (it.cluster.bucket(), it.cluster.bucket().objects());
        objects.keys().for_each(|path| bucket.tamper(path, None));
        it.cluster.crash(BrokerId(4));
        it.cluster.resume(BrokerId(3));
        sleep(30 * SECOND).await;
        objects.into_iter().for_each(|(path, bytes)| bucket.tamper(&path, Some(bytes)));
        sleep(10 * SECOND).await;
        assert_eq!(it.read().await, numbers(0..5));
    });
}

/// Regression: leaders uploaded into an empty mount point until the next backup, and deleted their records.
#[test]
fn an_upload_into_an_empty_bucket_does_not_count() {
    check(&[], async |it| {
        it.send(0..10).await;
        it.until_remote().await;
        it.set(ConfigResource::Cluster, &[("remote.backup.interval.ms", "3600000")]).await.unwrap();
        let (bucket, objects) = (it.cluster.bucket(), it.cluster.bucket().objects());
        let empty = || bucket.objects().keys().for_each(|path| bucket.tamper(path, None));
        empty();
        it.send(10..20).await;
        sleep(30 * SECOND).await;
        assert!(it.objects(".manifest").len() <= 1, "only the first upload takes place");
        empty();
        objects.into_iter().for_each(|(path, bytes)| bucket.tamper(&path, Some(bytes)));
        it.until_remote().await;
        assert_eq!(it.read().await, numbers(0..20));
    });
}

/// Regression: the bucket looked intact at the commit, so the replicas deleted their records.
#[test]
fn an_upload_does_not_count_if_a_mount_was_missing_for_a_part_of_it() {
    check(&[], async |it| {
        it.send(0..10).await;
        it.until_remote().await;
        let (bucket, before) = (it.cluster.bucket(), it.objects(".segment"));
        bucket.set_faults(BucketFaults { latency: SECOND, ..Default::default() });
        it.send(10..11).await;
        while it.objects(".segment") == before {
            sleep(SECOND / 100).await;
        }
        let new = it.objects(".segment").into_iter().filter(|path| !before.contains(path));
        new.for_each(|path| bucket.tamper(&path, None));
        bucket.set_faults(BucketFaults::default());
        it.until_remote().await;
        assert_eq!(it.read().await, numbers(0..11));
    });
}

#[test]
fn a_requested_backup_reports_missing_objects() {
    check(&[], async |it| {
        it.slow_down().await;
        it.send(0..5).await;
        it.back_up().await;
        it.until_remote().await;
        it.cluster.bucket().tamper(&it.objects(".segment")[0], None);
        let backup = it.admin.back_up(60 * SECOND).await.unwrap();
        let topic = backup.topics.iter().find(|it| it.name == TOPIC).unwrap();
        assert_eq!(topic.partitions[0].lost(), Offset(0)..Offset(5));
    });
}

#[test]
fn uploads_resume_when_the_operator_accepts_an_empty_bucket() {
    check(&[("local.retention.ms", "-2")], async |it| {
        it.send(0..20).await;
        it.back_up().await;
        let bucket = it.cluster.bucket();
        bucket.objects().keys().for_each(|path| bucket.tamper(path, None));
        sleep(5 * SECOND).await;
        let error = it.admin.back_up(5 * SECOND).await.unwrap_err().to_string();
        assert!(error.contains("--accept-empty-bucket"), "{error}");
        it.admin.accept_empty_bucket().await.unwrap();
        // Longer than the backoff of uploads.
        sleep(10 * SECOND).await;
        it.back_up().await;
        let new = it.successor(3).await;
        new.restore(None, false).await.unwrap();
        assert_eq!(new.read().await, numbers(0..20));
    });
}

/// The trim that `varve cluster backup repair` chooses.
#[test]
fn a_trim_at_the_local_start_keeps_the_local_part_of_lost_objects() {
    check(&[], async |it| {
        it.send(0..10).await;
        it.until_remote().await;
        it.set_topic(&[("local.retention.ms", "-2")]).await.unwrap();
        it.send(10..20).await;
        it.back_up().await;
        let bucket = it.cluster.bucket();
        bucket.objects().keys().for_each(|path| bucket.tamper(path, None));
        it.send(20..30).await;
        it.admin.accept_empty_bucket().await.unwrap();
        let backup = it.admin.back_up(60 * SECOND).await.unwrap();
        assert_eq!(backup.topics[0].partitions[0].lost(), Offset(0)..Offset(20));
        assert_eq!(it.offset(OffsetSpec::EarliestLocal).await, 10);
        it.admin.delete_records(&[(at(), 10)]).await.unwrap().remove(0).1.unwrap();
        it.back_up().await;
        let new = it.successor(3).await;
        new.restore(None, false).await.unwrap();
        assert_eq!(new.read().await, numbers(10..30));
    });
}

/// Regression: the controller wrote a first backup into a missing mount, and the replicas deleted their records.
#[test]
fn an_empty_bucket_also_stops_the_first_upload() {
    check(&[], async |it| {
        it.back_up().await;
        let bucket = it.cluster.bucket();
        bucket.objects().keys().for_each(|path| bucket.tamper(path, None));
        it.send(0..10).await;
        sleep(30 * SECOND).await;
        assert_eq!((it.objects(""), it.offset(OffsetSpec::EarliestLocal).await), (Vec::new(), 0));
    });
}

/// Regression: the numbers began at 1 again, so a restore chose the last backup before the loss.
#[test]
fn backups_that_return_are_older_than_those_after_their_loss() {
    check(&[("local.retention.ms", "-2")], async |it| {
        it.send(0..10).await;
        sleep(60 * SECOND).await;
        it.slow_down().await;
        let (bucket, objects) = (it.cluster.bucket(), it.cluster.bucket().objects());
        objects.keys().for_each(|path| bucket.tamper(path, None));
        it.admin.accept_empty_bucket().await.unwrap();
        sleep(5 * SECOND).await;
        it.send(10..20).await;
        it.back_up().await;
        objects.into_iter().for_each(|(path, bytes)| bucket.tamper(&path, Some(bytes)));
        let new = it.successor(3).await;
        new.restore(None, false).await.unwrap();
        assert_eq!(new.read().await, numbers(0..20));
    });
}

/// Regression: a problem with the bucket right after a restore made it start again, and report a used cluster.
#[test]
fn a_restore_that_is_done_succeeds_although_the_bucket_has_a_problem() {
    check(&[], async |old| {
        old.back_up().await;
        let new = old.successor(1).await;
        let source = BackupSource { url: Some(URL.to_owned()), number: None };
        let plan = new.admin.plan_restore(&source).await.unwrap();
        new.admin.restore(&plan, false).await.unwrap();
        new.objects("").iter().for_each(|path| new.cluster.bucket().tamper(path, None));
        sleep(10 * SECOND).await;
        new.admin.restore(&plan, false).await.unwrap();
    });
}

/// Regression: right after its return, the error still advised the operator to give the bucket up.
#[test]
fn a_backup_succeeds_as_soon_as_the_bucket_is_back() {
    check(&[], async |it| {
        it.back_up().await;
        let (bucket, objects) = (it.cluster.bucket(), it.cluster.bucket().objects());
        objects.keys().for_each(|path| bucket.tamper(path, None));
        assert!(it.admin.back_up(10 * SECOND).await.is_err());
        let health = varve_inspect::gather::gather(&it.admin).await.unwrap().overview.health();
        assert!(health.reasons()[0].contains("cannot use its bucket"), "{health:?}");
        objects.into_iter().for_each(|(path, bytes)| bucket.tamper(&path, Some(bytes)));
        it.back_up().await;
    });
}

/// Regression: a cluster from old disks uploaded until its controller had looked, and then deleted its local records.
#[test]
fn a_broker_that_starts_uploads_nothing_if_a_backup_is_ahead_of_its_metadata() {
    check(&[("min.insync.replicas", "1")], async |it| {
        it.slow_down().await;
        let leader = BrokerId(it.cluster.controller().unwrap().0 % 4 + 1);
        it.move_to(&[leader.0]).await;
        let number = it.back_up().await;
        let mut image = (*it.cluster.newest_image().unwrap()).clone();
        let ahead =
            varve_metadata::record::BucketRecord { sequence: 1_000, ..image.bucket().clone() };
        image.apply_all(&[ahead.into()]).unwrap();
        let store = Store::new(
            Arc::new(it.cluster.bucket().clone()),
            TierLimits::default(),
            Arc::default(),
        );
        store.write_backup(number + 1, &image, TimestampMs(it.cluster.wall_ms())).await.unwrap();
        it.cluster.crash(leader);
        it.cluster.restart(leader);
        it.cluster.settled().await.unwrap();
        it.send(0..30).await;
        sleep(10 * SECOND).await;
        assert_eq!(it.offset(OffsetSpec::EarliestLocal).await, 0);
        let described =
            it.admin.describe_tiering(Some(leader.0), Some(TOPIC), false).await.unwrap();
        assert!(
            described.failures[0].to_string().contains("newer than the metadata"),
            "{described:?}"
        );
    });
}

/// Regression: until the next backup, replicas deleted their last copies although the bucket was empty.
#[test]
fn replicas_keep_their_records_soon_after_the_bucket_is_emptied() {
    check(&[("local.retention.ms", "-2")], async |it| {
        it.slow_down().await;
        it.send(0..20).await;
        it.back_up().await;
        sleep(5 * SECOND).await;
        it.objects("").iter().for_each(|path| it.cluster.bucket().tamper(path, None));
        sleep(8 * SECOND).await;
        it.set_topic(&[("local.retention.ms", "0")]).await.unwrap();
        sleep(40 * SECOND).await;
        assert_eq!(it.offset(OffsetSpec::EarliestLocal).await, 0);
    });
}

/// Turning tiering off once let the log continue in the middle, so groups skipped the new records.
#[test]
fn a_compacted_partition_with_a_damaged_copy_continues_at_its_end() {
    let skip = [("remote.skip.damaged.enable", "true")];
    for (part, lost, remedy, kept) in [
        (".segment", 1, &skip[..], vec![0, 1, 4, 5]),
        (".segment", 2, &skip, numbers(0..4)),
        (".manifest", 2, &skip, Vec::new()),
        (".segment", 1, &OFF, Vec::new()),
    ] {
        check(&OFF, async |old| {
            old.slow_down().await;
            old.set_topic(&[("cleanup.policy", "compact"), ("remote.storage.enable", "true")])
                .await
                .unwrap();
            for round in 0..3 {
                old.send_keyed(2 * round..2 * round + 2).await;
                old.back_up().await;
            }
            let new = old.successor(3).await;
            let path = old
                .objects(part)
                .into_iter()
                .find(|it| it.contains(&format!("/{:020}-", lost + 2)));
            new.cluster.bucket().tamper(&path.unwrap(), None);
            new.restore(None, false).await.unwrap();
            sleep(3 * SECOND).await;
            let described =
                new.admin.describe_tiering(Some(new.leader().0), None, false).await.unwrap();
            assert!(described.failures[0].to_string().contains("backup repair"), "{described:?}");
            new.set_topic(remedy).await.unwrap();
            new.send_keyed(6..7).await;
            assert_eq!(
                (new.read().await, new.offset(OffsetSpec::Latest).await),
                ([&kept[..], &[6]].concat(), 7)
            );
            new.back_up().await;
            assert_eq!(new.damaged_offsets().await, []);
        });
    }
}

#[test]
fn a_restore_does_not_lock_its_operator_out() {
    varve_test::run(async {
        let with_acls = builder().brokers(1).configure(|config, _| {
            (config.security.mode, config.security.super_users) =
                ("report".to_owned(), vec!["User:ANONYMOUS".to_owned()]);
        });
        let old = Scene::start(with_acls).await;
        old.set(ConfigResource::Cluster, &[("remote.storage.url", URL)]).await.unwrap();
        let everything = |resource| Acl::allow("User:ANONYMOUS", Operation::All, resource);
        let acls = [everything(Resource::CLUSTER), everything(Resource::topic("*"))];
        old.admin.create_acls(&acls).await.unwrap();
        old.back_up().await;
        let new = old.successor(1).await;
        new.restore(None, false).await.unwrap();
        assert_eq!(new.admin.describe_acls(&AclFilter::default()).await.unwrap().len(), 2);

        let deny = Acl {
            permission: Permission::Deny,
            ..Acl::allow("User:ANONYMOUS", Operation::Alter, Resource::CLUSTER)
        };
        old.admin.create_acls(&[deny]).await.unwrap();
        old.back_up().await;
        assert!(
            old.successor(1).await.restore(None, false).await.unwrap_err().contains("lock out")
        );
    });
}

/// Regression: numbers were used twice, so a restore chose an old backup when the lost objects had returned.
#[test]
fn backups_after_a_rollback_of_the_bucket_are_the_newest_ones() {
    for (lost_count, fails_over) in [(2, false), (2, true), (1, false)] {
        check(&[], async |it| {
            it.slow_down().await;
            let kept = it.back_up().await;
            let lost = kept + lost_count;
            while it.back_up().await < lost {}
            (kept + 1..=lost).for_each(|number| it.lose_backup(number));
            if fails_over {
                it.cluster.crash(it.cluster.controller().unwrap());
                sleep(3 * SECOND).await;
            }
            assert!(it.back_up().await > lost, "{lost_count}, {fails_over}");
            let source = BackupSource { url: None, number: Some(kept) };
            assert_eq!(it.admin.describe_backup(&source).await.unwrap().number, kept);
        });
    }
}

#[test]
fn no_number_is_reused_although_the_bucket_is_lost_under_each_controller() {
    check(&[], async |it| {
        it.slow_down().await;
        for _ in 0..4 {
            let lost = it.back_up().await;
            let controller = it.cluster.controller().unwrap();
            it.cluster.crash(controller);
            (1..=lost).for_each(|number| it.lose_backup(number));
            it.cluster.restart(controller);
            sleep(10 * SECOND).await;
            it.admin.accept_empty_bucket().await.unwrap();
            let next = it.admin.describe_backup(&BackupSource::default()).await.unwrap();
            assert!(next.oldest_number > lost, "{} after {lost}", next.oldest_number);
        }
    });
}

/// Regression: until the next backup, replicas deleted their last copies of what the rollback had removed.
#[test]
fn replicas_keep_their_records_soon_after_a_rollback_of_the_bucket() {
    check(&[("local.retention.ms", "-2")], async |it| {
        it.slow_down().await;
        it.back_up().await;
        let (bucket, old) = (it.cluster.bucket(), it.cluster.bucket().objects());
        it.send(0..20).await;
        it.back_up().await;
        sleep(3 * SECOND).await;
        let objects = bucket.objects().into_keys();
        objects.filter(|it| !old.contains_key(it)).for_each(|it| bucket.tamper(&it, None));
        sleep(8 * SECOND).await;
        it.set_topic(&[("local.retention.ms", "0")]).await.unwrap();
        it.until_remote().await;
        assert_eq!(it.read().await, numbers(0..20));
    });
}

/// Regression: a cluster deleted the objects of another one, which an operator had copied into its bucket.
#[test]
fn nothing_is_deleted_while_the_bucket_has_a_backup_of_an_unrelated_cluster() {
    check(&[], async |old| {
        old.send(0..5).await;
        let (number, objects) = (old.back_up().await, old.cluster.bucket().objects());
        let new = Scene::start(builder().brokers(1).seed(2)).await;
        new.set(ConfigResource::Cluster, &[("remote.storage.url", URL)]).await.unwrap();
        while new.back_up().await <= number {}
        sleep(SECOND).await;
        let bucket = new.cluster.bucket();
        objects.iter().for_each(|(path, bytes)| bucket.tamper(path, Some(bytes.clone())));
        while new.back_up().await <= number + 9 {}
        assert!(objects.keys().all(|it| bucket.objects().contains_key(it)));
        let described = new.admin.describe_tiering(None, None, false).await.unwrap();
        assert!(described.failures[0].to_string().contains("unrelated cluster"), "{described:?}");
    });
}

/// Regression: replicas deleted their records, although the new owner takes those objects for garbage.
#[test]
fn a_cluster_that_has_lost_its_bucket_keeps_its_local_records() {
    check(&[("local.retention.ms", "-2")], async |it| {
        // Until its next backup, the controller does not know the new owner.
        it.slow_down().await;
        it.send(0..20).await;
        it.back_up().await;
        let store = Store::new(
            Arc::new(it.cluster.bucket().clone()),
            TierLimits::default(),
            Arc::default(),
        );
        store.take_over(0, "rehearsal").await.unwrap();
        sleep(5 * SECOND).await;
        it.set_topic(&[("local.retention.ms", "0")]).await.unwrap();
        sleep(10 * SECOND).await;
        assert_eq!(it.offset(OffsetSpec::EarliestLocal).await, 0);
        let described = it.admin.describe_tiering(Some(1), None, false).await.unwrap();
        assert!(
            described.failures.iter().any(|it| it.to_string().contains("rehearsal")),
            "{described:?}"
        );
    });
}

/// Regression: only a trim of the older records repaired the partition.
#[test]
fn a_leader_without_the_older_records_replaces_a_lost_object() {
    // Within a page, at the start of one, and in the manifest.
    for lost in [1, 3, 7] {
        check(&[], async |it| {
            it.slow_down().await;
            for part in 0..8 {
                it.send(part * 2..part * 2 + 2).await;
                it.back_up().await;
                if part == 0 {
                    it.until_remote().await;
                    it.set_topic(&[("local.retention.ms", "-2")]).await.unwrap();
                }
            }
            it.cluster.bucket().tamper(&it.objects(".segment")[lost], None);
            assert_eq!(it.damaged_offsets().await.len(), 1);
            sleep(3 * SECOND).await;
            // The replaced objects are collected.
            let number = it.back_up().await;
            while it.back_up().await < number + 6 {}
            let new = it.successor(1).await;
            new.restore(None, false).await.unwrap();
            assert_eq!(new.read().await, numbers(0..16));
        });
    }
}

/// Regression: an expired backup took the place of a missing one, although its objects were garbage.
#[test]
fn an_expired_backup_is_not_restored() {
    check(&[], async |it| {
        it.slow_down().await;
        while it.back_up().await % 3 != 0 {}
        let old = it.cluster.bucket().objects();
        it.back_up().await;
        let middle = it.back_up().await;
        it.back_up().await;
        sleep(SECOND).await;
        old.into_iter().for_each(|(path, bytes)| it.cluster.bucket().tamper(&path, Some(bytes)));
        it.lose_backup(middle);
        let error = it.successor(1).await.restore(Some(middle - 2), false).await.unwrap_err();
        assert!(error.contains("has expired"), "{error}");
    });
}

/// Regression: the task for the former URL wrote one more backup, and records were then uploaded to that place.
#[test]
fn a_cluster_does_not_own_its_former_bucket() {
    varve_test::run(async {
        let it = Scene::start(builder()).await;
        for round in 0..10 {
            let url = format!("{URL}/{round}");
            it.set(ConfigResource::Cluster, &[("remote.storage.url", &url)]).await.unwrap();
            for _ in 0..40 + round {
                sleep(SECOND / 20).await;
                let owned = it.cluster.newest_image().unwrap().bucket().owned_url.clone();
                assert!(owned.is_empty() || owned == url, "{owned} instead of {url}");
            }
        }
    });
}

/// Regression: the next marker of a producer ended the transaction whose own marker was skipped.
#[test]
fn a_transaction_keeps_its_outcome_if_its_marker_is_skipped() {
    for (commits, kept) in [(false, vec![0, 3]), (true, vec![0, 1])] {
        check(&OFF, async |old| {
            old.slow_down().await;
            let settings = [
                ("cleanup.policy", "compact"),
                ("remote.storage.enable", "true"),
                ("remote.skip.damaged.enable", "true"),
            ];
            old.set_topic(&settings).await.unwrap();
            let writer = async |id| old.client.producer().transactional_id(id).build().await;
            let (own, other) = (writer("own").await.unwrap(), writer("other").await.unwrap());
            old.send_keyed(0..1).await;
            let first = own.begin().await.unwrap();
            first.send(record(1).key("1")).await.unwrap();
            // It keeps the marker of the first transaction out of the first segment.
            let blocking = other.begin().await.unwrap();
            // Its segment is too large for a merge.
            blocking
                .send(ProducerRecord::new(TOPIC, format!("{:<1000}", 2)).key("2"))
                .await
                .unwrap();
            end(first, commits).await;
            sleep(SECOND).await;
            old.admin.back_up(5 * SECOND).await.unwrap_err();
            blocking.commit().await.unwrap();
            old.back_up().await;
            let second = own.begin().await.unwrap();
            second.send(record(3).key("3")).await.unwrap();
            end(second, !commits).await;
            old.back_up().await;
            let segments = old.objects(".segment");
            assert_eq!(segments.len(), 3);
            old.cluster.bucket().tamper(&segments[1], None);
            let new = old.successor(3).await;
            new.restore(None, false).await.unwrap();
            sleep(20 * SECOND).await;
            assert_eq!(new.read().await, kept);
        });
    }
}

#[test]
fn the_history_lists_a_backup_and_its_restore() {
    check(&[], async |old| {
        old.send(0..5).await;
        let number = old.back_up().await;
        crate::history::assert_listed(&old.admin, &format!("cluster: backup {number} written"))
            .await;
        let new = old.successor(3).await;
        new.restore(None, false).await.unwrap();
        crate::history::assert_listed(&new.admin, "cluster: restored from backup").await;
        crate::history::assert_listed(&new.admin, "orders: created").await;
    });
}
