//! What a restore of one topic keeps, and what a purge does with its copies.

use varve_client::{BackupSource, PurgeState, PurgeTarget};

use super::*;

impl Scene {
    async fn restore_as(&self, name: &str) -> Result<(), varve_client::AdminError> {
        let plan = self.admin.plan_topic_restore(&BackupSource::default(), TOPIC, name).await?;
        self.admin.restore_topic(&plan, TOPIC, name).await
    }

    async fn purge_topic(&self) -> PurgeState {
        self.purge_named(TOPIC).await
    }

    async fn purge_named(&self, topic: &str) -> PurgeState {
        self.admin.delete_topic(topic).await.unwrap();
        let mut state = self.admin.purge(&PurgeTarget::Topic(topic.to_owned())).await.unwrap();
        while !state.is_complete() {
            sleep(SECOND / 10).await;
            state = self.admin.refresh_purge(&state).await.unwrap();
        }
        state
    }

    fn is_paused(&self, topic: &str) -> bool {
        self.cluster.newest_image().unwrap().topic(topic).unwrap().is_retention_paused()
    }
}

#[test]
fn restored_records_expire_only_after_the_operator_allows_it() {
    check(&[("retention.ms", "20000")], async |old| {
        old.admin.create_topic(tiered("recent").partitions(1)).await.unwrap();
        let producer = old.client.producer().build().await.unwrap();
        producer.send(ProducerRecord::new("recent", "stays for a week")).await.unwrap();
        old.send(0..20).await;
        old.back_up().await;
        old.restore_as("copy").await.unwrap();
        assert!(old.is_paused("copy") && !old.is_paused(TOPIC));

        let new = old.successor(3).await;
        new.restore(None, false).await.unwrap();
        sleep(60 * SECOND).await;
        assert!(new.is_paused(TOPIC) && !new.is_paused("recent"));
        assert_eq!(new.read().await, numbers(0..20));
        new.set_topic(&[("retention.paused", "false")]).await.unwrap();
        sleep(10 * SECOND).await;
        let image = new.cluster.newest_image().unwrap();
        assert_eq!(
            image.topic(TOPIC).unwrap().partitions.first().unwrap().remote.log_start,
            Offset(20)
        );
    });
}

#[test]
fn a_purge_names_a_restored_topic_and_old_versions() {
    check(&[], async |it| {
        it.cluster.bucket().keep_versions();
        it.send(0..20).await;
        it.back_up().await;
        it.restore_as("copy").await.unwrap();
        let remains = it.purge_topic().await.remains;
        assert!(remains.has_versions && !it.cluster.bucket().old_versions().is_empty());
        assert_eq!(remains.copies, ["copy"]);
    });
}

#[test]
fn a_purge_erases_the_objects_of_a_failed_restore() {
    check(&[], async |it| {
        it.slow_down().await;
        it.send(0..200).await;
        it.back_up().await;
        let segments = || it.objects(".segment").len();
        let before = segments();
        let latency = SECOND / 10;
        it.cluster.bucket().set_faults(BucketFaults { latency, ..BucketFaults::default() });
        let taking_name = async {
            while segments() == before {
                sleep(latency / 10).await;
            }
            it.admin.create_topic(NewTopic::new("copy").partitions(1)).await.unwrap();
        };
        let (restored, ()) = tokio::join!(it.restore_as("copy"), taking_name);
        assert_eq!(restored.unwrap_err().code(), Some(ErrorCode::TopicAlreadyExists));
        assert_eq!(it.purge_topic().await.remains, Default::default());
        assert_eq!(segments() + it.objects("origins/").len(), 0);
    });
}

#[test]
fn a_slow_partition_gets_few_segments_with_all_its_outcomes() {
    varve_test::run(async {
        let it = Scene::start(TestCluster::builder().brokers(1)).await;
        let bucket = [("remote.storage.url", URL), ("remote.upload.interval.ms", "1000")];
        it.set(ConfigResource::Cluster, &bucket).await.unwrap();
        it.admin.create_topic(tiered(TOPIC).partitions(1)).await.unwrap();
        let producer = it.client.producer().transactional_id("writer").build().await.unwrap();
        for number in 0..40 {
            let transaction = producer.begin().await.unwrap();
            transaction.send(record(number)).await.unwrap();
            end(transaction, number % 2 == 0).await;
            sleep(2 * SECOND).await;
        }
        it.back_up().await;
        let image = it.cluster.newest_image().unwrap();
        let topic = image.topic(TOPIC).unwrap();
        let name = topic.topic_id_partitions().next().unwrap();
        let log = topic.partitions.first().unwrap().remote;
        assert!(log.manifest.version >= 40);
        let store =
            Store::new(Arc::new(it.cluster.bucket().copy()), Default::default(), Arc::default());
        let at = RemotePartition { name, leader_epoch: LeaderEpoch(0), log };
        let objects = store.objects_of(&at).await.unwrap();
        assert!(objects.len() <= 7, "{objects:?}");

        let new =
            Scene::start(TestCluster::builder().seed(2).bucket(it.cluster.bucket().copy())).await;
        new.restore(None, false).await.unwrap();
        assert_eq!(new.read().await, Vec::from_iter((0..40).step_by(2)));
    });
}

#[test]
fn a_purge_finds_the_copy_of_a_copy_that_is_gone() {
    check(&[], async |it| {
        it.send(0..20).await;
        it.back_up().await;
        it.restore_as("first").await.unwrap();
        it.back_up().await;
        let source = BackupSource::default();
        let plan = it.admin.plan_topic_restore(&source, "first", "second").await.unwrap();
        it.admin.restore_topic(&plan, "first", "second").await.unwrap();
        assert_eq!(it.purge_named("first").await.remains.copies, ["second"]);
        assert_eq!(it.purge_topic().await.remains.copies, ["second"]);
    });
}
