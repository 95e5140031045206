//! Health follows the results of reads from the bucket.

use varve_client::PurgeTarget;
use varve_inspect::gather::gather;
use varve_inspect::{Facts, why_partition};
use varve_test::Refusal;

use super::*;

async fn unavailable(scene: &Scene) -> Vec<String> {
    let health = gather(&scene.admin).await.unwrap().overview.health();
    assert!(health.unavailable.is_empty() || !health.is_healthy(), "{health:?}");
    health.unavailable
}

/// Lets one read of the first offset fail. Returns the objects as they were.
async fn fail_one_read(scene: &Scene) -> std::collections::BTreeMap<String, Bytes> {
    scene.send(0..30).await;
    scene.until_remote().await;
    let intact = scene.cluster.bucket().objects();
    for path in scene.objects(".segment") {
        let mut bytes = intact[&path].to_vec();
        bytes[100] ^= 1;
        scene.cluster.bucket().tamper(&path, Some(bytes.into()));
    }
    assert_ne!(scene.fetch(0).await.error_code, 0);
    sleep(60 * SECOND).await;
    assert_eq!(unavailable(scene).await, ["orders/0"]);
    intact
}

/// Regression: the cluster was healthy, and `varve why` said that the partition works.
#[test]
fn a_failed_read_counts_without_readers_until_the_bucket_returns_the_records() {
    check(&[], async |scene| {
        let intact = fail_one_read(scene).await;
        let facts = Facts::gather(&scene.admin, scene.cluster.wall_ms(), SECOND).await.unwrap();
        let findings = why_partition(&scene.client, &facts, &at(), 1).await;
        assert_eq!(findings[0].kind, "unreadable-bucket", "{findings:#?}");
        for path in scene.objects(".segment") {
            scene.cluster.bucket().tamper(&path, Some(intact[&path].clone()));
        }
        sleep(20 * SECOND).await;
        assert_eq!(unavailable(scene).await, [""; 0]);
    });
}

#[test]
fn a_failed_read_ends_with_its_records() {
    check(&[], async |scene| {
        fail_one_read(scene).await;
        scene.admin.delete_records(&[(at(), 30)]).await.unwrap();
        sleep(20 * SECOND).await;
        assert_eq!(unavailable(scene).await, [""; 0]);
    });
}

#[test]
fn a_read_beyond_the_end_is_no_fault_of_the_cluster() {
    check(&[], async |scene| {
        assert_eq!(scene.fetch(1_000).await.error_code, ErrorCode::OffsetOutOfRange.code());
        sleep(10 * SECOND).await;
        assert!(gather(&scene.admin).await.unwrap().overview.health().is_healthy());
    });
}

#[test]
fn a_purge_begins_at_once_and_is_reported_while_the_bucket_does_not_respond() {
    varve_test::run(async {
        let scene = Scene::start(TestCluster::builder()).await;
        scene.set(ConfigResource::Cluster, &[("remote.storage.url", URL)]).await.unwrap();
        scene.admin.create_topic(NewTopic::new(TOPIC).partitions(1)).await.unwrap();
        sleep(2 * SECOND).await;
        let refusal = Refusal { operation: Some(BucketOperation::List), hangs: true };
        scene.cluster.bucket().set_refusal(Some(refusal));
        scene.admin.delete_topic(TOPIC).await.unwrap();
        let target = PurgeTarget::Topic(TOPIC.to_owned());
        timeout(SECOND, scene.admin.purge(&target)).await.unwrap().unwrap();
        sleep(35 * SECOND).await;
        let reasons = gather(&scene.admin).await.unwrap().overview.health().reasons();
        assert!(reasons.iter().any(|it| it.ends_with("cannot reach the bucket")), "{reasons:?}");
    });
}
