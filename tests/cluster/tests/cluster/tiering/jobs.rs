//! Changes during a slow upload, check or garbage collection, and conditions that stop deletions.

use varve_protocol::messages::commit_remote_logs::RemoteLog;

use super::*;

const PAUSED: &str = "log.cleanup.paused";
const BACKUP_INTERVAL: &str = "remote.backup.interval.ms";
const UPLOAD_RATE: &str = "remote.log.manager.copy.max.bytes.per.second";
const COPY_DISABLE: &str = "remote.log.copy.disable";
/// Each of these limits deletes the records of [`Scene::upload_first_records`].
const BY_TIME: (&str, &str) = ("retention.ms", "600000");
const BY_SIZE: (&str, &str) = ("retention.bytes", "1");

#[track_caller]
fn wait_until(condition: impl Fn() -> bool) -> impl Future<Output = ()> {
    let caller = std::panic::Location::caller();
    async move {
        let polling = async {
            while !condition() {
                sleep(SECOND / 20).await;
            }
        };
        assert!(timeout(60 * SECOND, polling).await.is_ok(), "timed out at {caller}");
    }
}

impl Scene {
    async fn set_cluster(&self, key: &str, value: &str) {
        self.set(ConfigResource::Cluster, &[(key, value)]).await.unwrap();
    }

    fn set_latency(&self, latency: Duration) {
        self.cluster.bucket().set_faults(BucketFaults { latency, ..Default::default() });
    }

    fn pointer(&self) -> RemoteLog {
        let image = self.cluster.newest_image().unwrap();
        image.topic(TOPIC).unwrap().partitions.first().unwrap().remote
    }

    fn uploaded(&self) -> std::ops::Range<i64> {
        let pointer = self.pointer();
        pointer.log_start.0..pointer.end.0
    }

    /// Uploads the records 0..5, which are an hour old. Stops backups, so that garbage stays.
    async fn upload_first_records(&self) {
        let producer = self.client.producer().build().await.unwrap();
        let timestamp_ms = self.cluster.wall_ms() - 3_600_000;
        for number in 0..5 {
            producer.send(record(number).timestamp_ms(timestamp_ms)).await.unwrap();
        }
        wait_until(|| self.uploaded() == (0..5)).await;
        self.set_cluster(BACKUP_INTERVAL, "3600000").await;
    }

    /// Starts one job that applies `limits` to the records 0..5 and uploads 5..10. It blocks before
    /// its first write, because the previous upload still counts against the rate.
    async fn block_upload(&self, limits: &[(&str, &str)]) {
        self.set_cluster(UPLOAD_RATE, "1").await;
        self.upload_first_records().await;
        self.until_remote().await;
        self.set_topic(&[(COPY_DISABLE, "true")]).await.unwrap();
        self.send(5..10).await;
        sleep(2 * SECOND).await;
        let mut settings = limits.to_vec();
        settings.push((COPY_DISABLE, "false"));
        self.set_topic(&settings).await.unwrap();
        sleep(SECOND).await;
        assert_eq!(self.uploaded(), 0..5, "the job is blocked");
    }

    /// Returns the number of uploads that follow, committed or not.
    async fn unblock_upload(&self) -> usize {
        let before = self.objects(".manifest");
        self.set_cluster(UPLOAD_RATE, "1000000").await;
        sleep(3 * SECOND).await;
        self.objects(".manifest").iter().filter(|path| !before.contains(path)).count()
    }

    /// Returns while the replicas check the bucket, before they delete their copies.
    async fn begin_slow_check(&self) {
        self.upload_first_records().await;
        sleep(SECOND).await;
        self.set_latency(SECOND * 9 / 10);
        let gets = || self.cluster.bucket().request_count(BucketOperation::Get);
        let before = gets();
        self.set_topic(&[("local.retention.ms", "0")]).await.unwrap();
        // One request can be the controller's read of the newest backup.
        wait_until(|| gets() >= before + 2).await;
    }

    /// Pauses cleanup, deletes the topic, and waits until a collection of its objects is overdue.
    async fn leave_garbage_while_paused(&self) {
        self.set_cluster(PAUSED, "true").await;
        self.admin.delete_topic(TOPIC).await.unwrap();
        let newest = || self.cluster.newest_image().unwrap().bucket().newest_backup;
        let before = newest();
        self.set_cluster(BACKUP_INTERVAL, "2000").await;
        wait_until(|| newest() >= before + 6).await;
    }
}

#[test]
fn an_upload_deletes_nothing_if_retention_is_raised_before_it_ends() {
    for limit in [BY_TIME, BY_SIZE] {
        check(&[], async |scene| {
            scene.block_upload(&[limit]).await;
            scene.set_topic(&[(limit.0, "86400000")]).await.unwrap();
            let uploads = scene.unblock_upload().await;
            assert_eq!(scene.uploaded(), 0..10, "{limit:?}");
            assert_eq!(uploads, 2, "the leader repeats the job that has applied {limit:?}");
        });
    }
}

#[test]
fn an_upload_deletes_nothing_if_cleanup_is_paused_before_it_ends() {
    check(&[], async |scene| {
        scene.block_upload(&[BY_TIME]).await;
        scene.set_cluster(PAUSED, "true").await;
        let uploads = scene.unblock_upload().await;
        assert_eq!(scene.uploaded(), 0..10);
        assert_eq!(uploads, 2, "the leader repeats the job");
        scene.set_cluster(PAUSED, "false").await;
        wait_until(|| scene.uploaded() == (5..10)).await;
    });
}

#[test]
fn records_that_are_deleted_during_an_upload_stay_deleted() {
    check(&[], async |scene| {
        scene.block_upload(&[]).await;
        scene.admin.delete_records(&[(at(), 7)]).await.unwrap().remove(0).1.unwrap();
        assert_eq!(scene.unblock_upload().await, 1);
        assert_eq!(scene.uploaded(), 7..10);
        assert_eq!(scene.fetch(6).await.error_code, ErrorCode::OffsetOutOfRange.code());
    });
}

#[test]
fn an_upload_does_not_count_if_the_leader_changes_before_it_ends() {
    check(&[], async |scene| {
        scene.block_upload(&[]).await;
        // The new leader uploads nothing, so the version of the blocked upload stays valid.
        scene.set_topic(&[(COPY_DISABLE, "true")]).await.unwrap();
        let former = scene.leader().0;
        let next = former % 3 + 1;
        scene.move_to(&[next, former, next % 3 + 1]).await;
        scene.admin.elect_leaders(ElectionType::Preferred, Some(&[at()])).await.unwrap();
        wait_until(|| scene.cluster.leader_of(TOPIC, 0) == Some(BrokerId(next))).await;
        assert_eq!(scene.unblock_upload().await, 1);
        assert_eq!(scene.uploaded(), 0..5);
    });
}

#[test]
fn an_upload_does_not_count_if_the_owner_changes_before_it_ends() {
    check(&[], async |scene| {
        scene.block_upload(&[BY_TIME]).await;
        let bucket = Arc::new(scene.cluster.bucket().share());
        let store = Store::new(bucket, TierLimits::default(), Arc::default());
        store.take_over(0, "successor").await.unwrap();
        scene.set_cluster(BACKUP_INTERVAL, "2000").await;
        wait_until(|| scene.cluster.newest_image().unwrap().bucket().usable_url().is_none()).await;
        assert_eq!(scene.unblock_upload().await, 1, "only the blocked job writes");
        assert_eq!(scene.uploaded(), 0..5);
    });
}

#[test]
fn uploaded_records_do_not_expire_while_the_clock_of_the_leader_is_wrong() {
    check(&[], async |scene| {
        scene.upload_first_records().await;
        scene.until_remote().await;
        let leader = scene.cluster.index(scene.leader());
        scene.cluster.simulation().set_wall_skew(leader, 7_200_000);
        scene.set_topic(&[BY_TIME]).await.unwrap();
        sleep(3 * SECOND).await;
        assert_eq!(scene.uploaded(), 0..5);
        scene.cluster.simulation().set_wall_skew(leader, 0);
        wait_until(|| scene.uploaded() == (5..5)).await;
    });
}

#[test]
fn local_copies_stay_if_the_settings_change_during_their_check() {
    for (resource, key, keeping, deleting) in [
        (ConfigResource::Topic(TOPIC.to_owned()), "local.retention.ms", "-2", "0"),
        (ConfigResource::Cluster, PAUSED, "true", "false"),
    ] {
        check(&[("local.retention.ms", "-2")], async |scene| {
            scene.begin_slow_check().await;
            scene.set(resource.clone(), &[(key, keeping)]).await.unwrap();
            scene.set_latency(Duration::ZERO);
            sleep(3 * SECOND).await;
            assert_eq!(scene.offset(OffsetSpec::EarliestLocal).await, 0, "{key}");
            scene.set(resource, &[(key, deleting)]).await.unwrap();
            scene.until_remote().await;
        });
    }
}

#[test]
fn garbage_and_old_backups_stay_while_cleanup_is_paused() {
    check(&[], async |scene| {
        scene.upload_first_records().await;
        sleep(SECOND).await;
        let deletes = scene.cluster.bucket().request_count(BucketOperation::Delete);
        scene.leave_garbage_while_paused().await;
        assert_eq!(scene.cluster.bucket().request_count(BucketOperation::Delete), deletes);
        scene.set_cluster(PAUSED, "false").await;
        wait_until(|| scene.objects(".segment").is_empty()).await;
    });
}

#[test]
fn a_collection_deletes_no_segments_if_cleanup_is_paused_while_it_plans() {
    check(&[], async |scene| {
        scene.upload_first_records().await;
        let segments = scene.objects(".segment");
        scene.leave_garbage_while_paused().await;
        let deletes = || scene.cluster.bucket().request_count(BucketOperation::Delete);
        let before = deletes();
        scene.set_latency(SECOND / 5);
        scene.set_cluster(PAUSED, "false").await;
        // A collection deletes the old backups first.
        wait_until(|| deletes() > before).await;
        scene.set_cluster(PAUSED, "true").await;
        sleep(5 * SECOND).await;
        assert_eq!(scene.objects(".segment"), segments);
        scene.set_cluster(PAUSED, "false").await;
        wait_until(|| scene.objects(".segment").is_empty()).await;
    });
}

/// A consumer would skip the uploaded records if the search returned the first local match.
#[test]
fn a_search_by_time_returns_no_local_record_if_the_bucket_fails() {
    check(&[], async |scene| {
        scene.block_upload(&[]).await;
        assert_eq!(scene.offset(OffsetSpec::EarliestLocal).await, 5);
        let bucket = scene.cluster.bucket();
        let path = scene.objects(".segment").remove(0);
        let intact = bucket.objects().remove(&path);
        bucket.tamper(&path, None);
        let wanted = [(at(), OffsetSpec::Timestamp(1))];
        let search = scene.admin.list_offsets(&wanted, IsolationLevel::ReadUncommitted);
        if let Ok(Ok(mut listed)) = timeout(3 * SECOND, search).await {
            assert_eq!(listed.remove(0).1.ok().map(|found| found.offset), None);
        }
        bucket.tamper(&path, intact);
        sleep(2 * SECOND).await;
        assert_eq!(scene.offset(OffsetSpec::Timestamp(1)).await, 0);
    });
}
