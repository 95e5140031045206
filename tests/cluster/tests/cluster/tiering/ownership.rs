//! A restore beside a running cluster.

use varve_client::{BackupSource, RestoreOptions};
use varve_tier::directory_of;

use super::*;

const DESTINATION: &str = "s3://bucket/staging";

impl Scene {
    /// A new cluster with a bucket of its own, and with keys that only read the bucket of this one.
    async fn staging(&self) -> Self {
        let source = self.cluster.bucket().read_only();
        Self::start(builder().seed(2).other_bucket(URL, source)).await
    }

    async fn restore_to(&self, destination: &str) -> Result<(), String> {
        let source = BackupSource { url: Some(URL.to_owned()), number: None };
        let destination = Some(destination.to_owned());
        let options = RestoreOptions { destination, ..RestoreOptions::default() };
        let restoring = async {
            let plan = self.admin.plan_restore_with(&source, &options).await?;
            self.admin.restore_with(&plan, &options, drop).await
        };
        restoring.await.map(drop).map_err(|error| error.to_string())
    }
}

#[test]
fn the_bucket_of_a_running_cluster_is_not_taken_over() {
    check(&[], async |old| {
        old.slow_down().await;
        old.send(0..20).await;
        let number = old.back_up().await;
        let new = Scene::start(builder().seed(2).bucket(old.cluster.bucket().clone())).await;
        let objects = old.objects("");
        let error = new.restore(None, false).await.unwrap_err();
        assert!(error.contains("still uses the bucket"), "{error}");
        assert_eq!(old.objects(""), objects);
        assert_eq!(old.back_up().await, number + 1);
    });
}

#[test]
fn an_owner_that_returns_before_the_takeover_keeps_its_bucket() {
    check(&[], async |old| {
        old.send(0..20).await;
        old.commit(at(), 7).await;
        old.back_up().await;
        let new = old.successor(1).await;
        let bucket = new.cluster.bucket();
        bucket.set_faults(BucketFaults { latency: SECOND / 10, ..BucketFaults::default() });
        let returning = async {
            // The first write comes after the wait for the mark.
            let writes = bucket.request_count(BucketOperation::Put);
            while bucket.request_count(BucketOperation::Put) == writes {
                sleep(SECOND / 100).await;
            }
            bucket.tamper("owner", Some("returned 1".into()));
        };
        let (restored, ()) = tokio::join!(new.restore(None, false), returning);
        assert!(restored.unwrap_err().contains("returned"));
    });
}

#[test]
fn a_recent_backup_protects_a_bucket_without_a_mark() {
    check(&[], async |old| {
        old.send(0..20).await;
        old.back_up().await;
        let new = old.successor(1).await;
        new.cluster.bucket().tamper("owner", None);
        let error = new.restore(None, false).await.unwrap_err();
        assert!(error.contains("may still run"), "{error}");
        sleep(60 * SECOND).await;
        new.restore(None, false).await.unwrap();
    });
}

#[test]
fn a_former_owner_deletes_nothing() {
    check(&[], async |old| {
        old.send(0..20).await;
        old.back_up().await;
        let bucket = old.cluster.bucket().copy();
        let image = old.cluster.newest_image().unwrap();
        let store = Store::new(Arc::new(bucket.clone()), TierLimits::default(), Arc::default());
        store.act_for(image.cluster_id());
        store.take_over(0, "successor").await.unwrap();
        let objects = bucket.objects();
        let name = image.topic(TOPIC).unwrap().topic_id_partitions().next().unwrap();
        let collected = store.collect(varve_tier::backups::Collection { name, oldest: None }).await;
        assert_eq!(collected, Err(varve_tier::RemoteError::TakenOver("successor".to_owned())));
        assert_eq!(bucket.objects(), objects);
    });
}

#[test]
fn a_restore_with_a_destination_needs_nothing_of_its_source_afterwards() {
    check(&[], async |old| {
        old.slow_down().await;
        old.send(0..60).await;
        old.commit(at(), 42).await;
        old.back_up().await;
        let new = old.staging().await;
        let error = new.restore_to(&format!("{URL}/inner")).await.unwrap_err();
        assert!(error.contains("inside the bucket"), "{error}");
        let error = new.restore_to("s3://bucket").await.unwrap_err();
        assert!(error.contains("or contains it"), "{error}");
        new.restore_to(DESTINATION).await.unwrap();
        let source = old.cluster.bucket();
        source.objects().keys().for_each(|path| source.tamper(path, None));
        new.send(70..75).await;
        for _ in 0..13 {
            new.back_up().await;
        }
        assert_eq!(new.read().await, [numbers(0..60), numbers(70..75)].concat());
        assert_eq!(new.committed(at()).await, Some(42));
        let third = new.successor(1).await;
        third.restore(None, false).await.unwrap();
        assert_eq!(third.read().await.len(), 65);
    });
}

#[test]
fn a_destination_with_objects_is_refused() {
    check(&[], async |old| {
        old.send(0..5).await;
        old.back_up().await;
        let new = old.staging().await;
        let (path, object) = old.cluster.bucket().objects().pop_last().unwrap();
        new.cluster.bucket().tamper(&path, Some(object));
        let error = new.restore_to(DESTINATION).await.unwrap_err();
        assert!(error.contains("has the objects of another cluster"), "{error}");
    });
}

#[test]
fn a_copy_outlasts_a_throttling_store() {
    check(&[], async |old| {
        old.slow_down().await;
        old.send(0..60).await;
        old.back_up().await;
        let new = old.staging().await;
        let latency = SECOND / 10;
        new.cluster.bucket().set_faults(BucketFaults { latency, ..BucketFaults::default() });
        let throttling = async {
            while !new.cluster.bucket().objects().keys().any(|path| path.starts_with("p/")) {
                sleep(latency / 10).await;
            }
            new.cluster.bucket().throttle(90 * SECOND);
        };
        let (restored, ()) = tokio::join!(new.restore_to(DESTINATION), throttling);
        restored.unwrap();
        assert_eq!(new.read().await, numbers(0..60));
    });
}

#[test]
fn a_takeover_reports_a_missing_object() {
    check(&[], async |old| {
        old.send(0..20).await;
        old.back_up().await;
        let new = old.successor(1).await;
        let image = old.cluster.newest_image().unwrap();
        let name = image.topic(TOPIC).unwrap().topic_id_partitions().next().unwrap();
        let mut segments = new.cluster.bucket().objects().into_keys().collect::<Vec<_>>();
        segments
            .retain(|path| path.starts_with(&directory_of(&name)) && path.ends_with(".segment"));
        segments.iter().for_each(|path| new.cluster.bucket().tamper(path, None));
        let source = BackupSource { url: Some(URL.to_owned()), number: None };
        let plan = new.admin.plan_restore(&source).await.unwrap();
        let topics = new.admin.restore_with(&plan, &RestoreOptions::default(), drop).await.unwrap();
        let topic = topics.iter().find(|topic| topic.name == TOPIC).unwrap();
        assert_eq!(topic.partitions[0].lost(), Offset(0)..Offset(20));
    });
}

#[test]
fn a_former_owner_notices_the_takeover_before_its_next_backup() {
    check(&[], async |old| {
        old.slow_down().await;
        old.back_up().await;
        let bucket = Arc::new(old.cluster.bucket().share());
        let store = Store::new(bucket, TierLimits::default(), Arc::default());
        store.take_over(0, "successor").await.unwrap();
        store.renew_mark("successor").await.unwrap();
        sleep(12 * SECOND).await;
        assert!(old.cluster.newest_image().unwrap().bucket().problem.contains("successor"));
    });
}
