//! Purges: once one is complete, no disk and no object has its records, and all others are intact.

use varve_client::{BackupSource, PurgeState, PurgeTarget};
use varve_sabotage::{self as sabotage, Sabotage};
use varve_test::erasure::{self, find_copies};

use super::*;

/// The records below this offset are erased. It is within a batch, a segment and an object.
const END: i64 = 45;
const BATCH_RECORDS: i64 = 4;
const RECORD_COUNT: i64 = 120;
const MARKER: &str = "top-secret";
const TIERED: &[(&str, &str)] = &[("remote.storage.enable", "true"), ("local.retention.ms", "0")];

/// `orders` has one partition on the brokers 1 to 3. It was on broker 4 too, and has several backups.
fn check_seed(seed: u64, settings: &[(&str, &str)], test: impl AsyncFnOnce(&Scene)) {
    println!("seed {seed}, {settings:?}");
    varve_test::run(async {
        let it = Scene::start(builder().seed(seed)).await;
        let bucket = [("remote.storage.url", URL), ("remote.upload.interval.ms", "1000")];
        it.set(ConfigResource::Cluster, &bucket).await.unwrap();
        let topic = NewTopic::new(TOPIC).partitions(1).config("internal.segment.bytes", "4000");
        let topic = settings.iter().fold(topic, |topic, (key, value)| topic.config(*key, *value));
        it.admin.create_topic(topic).await.unwrap();
        it.move_to(&[2, 3, 4]).await;
        it.send_marked(0..60).await;
        it.back_up().await;
        it.move_to(&[1, 2, 3]).await;
        it.send_marked(60..RECORD_COUNT).await;
        it.back_up().await;
        assert!(it.copies().iter().any(|place| place.starts_with("bucket")));
        assert!(it.copies().iter().any(|place| place.contains("journal")));
        test(&it).await;
    });
}

impl Scene {
    /// Each record has its number as its value. Those below [`END`] have the marker as their key.
    async fn send_marked(&self, numbers: std::ops::Range<i64>) {
        let mut stream = self.cluster.dial(self.leader()).await.unwrap();
        for first in numbers.step_by(usize::try_from(BATCH_RECORDS).unwrap()) {
            let mut batch = BatchBuilder::new(Compression::None);
            for number in first..first + BATCH_RECORDS {
                let value = format!("{number:<VALUE_BYTES$}");
                let timestamp = TimestampMs(self.cluster.wall_ms());
                let key = (number < END).then_some(MARKER.as_bytes());
                let value = Some(value.as_bytes());
                batch.push(NewRecord { timestamp, key, value, ..Default::default() }).unwrap();
            }
            let partition_data =
                vec![PartitionProduceData { index: 0, records: batch.build().ok() }];
            let topic =
                TopicProduceData { name: TOPIC.to_owned(), partition_data, ..Default::default() };
            let topic_data = vec![topic];
            let request =
                ProduceRequest { acks: -1, timeout_ms: 5_000, topic_data, ..Default::default() };
            let response = call(&mut stream, 9, &request).await.unwrap();
            assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
        }
    }

    fn copies(&self) -> Vec<String> {
        let disks = self.cluster.brokers().into_iter().map(|id| (id, self.cluster.disk(id)));
        find_copies(disks, self.cluster.bucket(), MARKER.as_bytes())
    }

    async fn trim_and_purge(&self) -> PurgeState {
        self.admin.delete_records(&[(at(), END)]).await.unwrap().remove(0).1.unwrap();
        let target = PurgeTarget::Prefix { topic: TOPIC.to_owned(), ends: vec![(0, END)] };
        self.admin.purge(&target).await.unwrap()
    }

    async fn delete_and_purge(&self) -> PurgeState {
        self.admin.delete_topics(&[TOPIC]).await.unwrap().remove(0).1.unwrap();
        self.admin.purge(&PurgeTarget::Topic(TOPIC.to_owned())).await.unwrap()
    }

    /// Checks all files at the moment at which the purge reports that it is complete.
    async fn assert_erased(&self, mut state: PurgeState) {
        let deadline = self.cluster.now() + 90 * SECOND;
        while !state.is_complete() {
            assert!(self.cluster.now() < deadline, "{state:?}");
            sleep(SECOND / 20).await;
            state = self.admin.refresh_purge(&state).await.unwrap();
        }
        let copies = self.copies();
        assert!(copies.is_empty(), "{}: {copies:?}", erasure::NAME);
    }

    /// The ranges of `orders` in the backups that have it. All of them are intact.
    async fn ranges_in_backups(&self) -> Vec<std::ops::Range<i64>> {
        let store = Store::new(
            Arc::new(self.cluster.bucket().copy()),
            TierLimits::default(),
            Arc::default(),
        );
        let mut ranges = Vec::new();
        for number in store.backup_numbers().await.unwrap() {
            let image = store.backup(number).await.unwrap().image().unwrap();
            let Some(topic) = image.stored_topics().find(|topic| &*topic.name == TOPIC) else {
                continue;
            };
            let name = topic.topic_id_partitions().next().unwrap();
            let log = image.partition(&name).unwrap().remote;
            let at = RemotePartition { name, leader_epoch: LeaderEpoch(0), log };
            let missing = store.audit(&at).await.unwrap();
            assert!(missing.is_empty(), "a backup lacks objects: {number}, {missing:?}");
            ranges.push(log.log_start.0..log.end.0);
        }
        ranges
    }
}

fn trim_a_backed_up_topic() {
    check_seed(1, &[], async |it| {
        let oldest = it.back_up().await;
        it.assert_erased(it.trim_and_purge().await).await;
        assert_eq!(it.read().await, numbers(END..RECORD_COUNT));
        let ranges = it.ranges_in_backups().await;
        assert!(ranges.len() > 1 && ranges.iter().all(|range| range.start == END), "{ranges:?}");

        let source = BackupSource { url: None, number: Some(oldest) };
        let plan = it.admin.plan_topic_restore(&source, TOPIC, "again").await.unwrap();
        it.admin.restore_topic(&plan, TOPIC, "again").await.unwrap();
        it.move_to(&[4, 1]).await;
        it.fail_over().await;
        assert_eq!(it.read().await, numbers(END..RECORD_COUNT));
        assert_eq!(it.copies(), [""; 0]);
    });
}

#[test]
fn a_trim_is_erased_within_a_batch_and_from_older_backups() {
    trim_a_backed_up_topic();
}

#[test]
fn the_checks_find_a_forgotten_journal_and_a_broken_backup() {
    sabotage::assert_found(Sabotage::PurgeWithoutJournals, trim_a_backed_up_topic, erasure::NAME);
    sabotage::assert_found(
        Sabotage::PurgeWithoutBackups,
        trim_a_backed_up_topic,
        "a backup lacks objects",
    );
}

#[test]
fn a_purge_waits_for_a_broker_that_is_down_and_for_the_bucket() {
    check_seed(1, &[], async |it| {
        it.cluster.crash(BrokerId(3));
        it.cluster.bucket().set_faults(DOWN);
        sleep(5 * SECOND).await;
        let state = it.delete_and_purge().await;
        assert_eq!(state.dropped.len(), 1);
        sleep(20 * SECOND).await;
        let state = it.admin.refresh_purge(&state).await.unwrap();
        assert_eq!((&state.brokers[..], state.waits_for_bucket), (&[3][..], true));

        it.cluster.bucket().set_faults(BucketFaults::default());
        sleep(20 * SECOND).await;
        let state = it.admin.purge(&state.target).await.unwrap();
        assert_eq!((&state.brokers[..], state.waits_for_bucket), (&[3][..], false));
        assert!(it.copies().iter().all(|place| place.starts_with("broker 3")), "{:?}", it.copies());

        it.cluster.restart(BrokerId(3));
        it.assert_erased(state).await;
        assert_eq!(it.ranges_in_backups().await, []);
    });
}

#[test]
fn records_that_were_never_kept_are_erased_too() {
    check_seed(1, &[("undo.retention.ms", "0")], async |it| {
        it.admin.delete_records(&[(at(), END)]).await.unwrap().remove(0).1.unwrap();
        let state = it.admin.purge(&PurgeTarget::All).await.unwrap();
        assert!(state.dropped.is_empty() && !state.is_complete(), "{state:?}");
        it.assert_erased(state).await;
        assert_eq!(it.read().await, numbers(END..RECORD_COUNT));
    });
}

#[test]
fn the_purge_of_one_topic_leaves_what_others_keep_for_the_same_operation() {
    check_seed(1, &[], async |it| {
        it.admin.create_topic(NewTopic::new("other").partitions(1)).await.unwrap();
        let producer = it.client.producer().build().await.unwrap();
        producer.send(ProducerRecord::new("other", "kept-value")).await.unwrap();
        it.set(ConfigResource::Cluster, &[("log.retention.ms", "1000")]).await.unwrap();
        while it.offset(OffsetSpec::Earliest).await < RECORD_COUNT {
            sleep(SECOND).await;
        }
        let state = it.admin.purge(&PurgeTarget::Topic(TOPIC.to_owned())).await.unwrap();
        assert!(state.dropped.is_empty(), "{state:?}");
        it.assert_erased(state).await;
        let image = it.cluster.newest_image().unwrap();
        assert_eq!(image.topic("other").unwrap().former_retentions.len(), 1);
        let disks = it.cluster.brokers().into_iter().map(|id| (id, it.cluster.disk(id)));
        let copies = find_copies(disks, it.cluster.bucket(), b"kept-value");
        assert_eq!(copies.iter().filter(|place| place.contains(".log")).count(), 3, "{copies:?}");
    });
}

/// Each seed interrupts other steps.
#[test]
fn an_erasure_survives_crashes_power_failures_and_moves() {
    for seed in crate::seeds().start..crate::seeds().end * 2 {
        let settings = if seed % 2 == 0 { TIERED } else { &[] };
        check_seed(seed, settings, async |it| {
            let deletes = seed % 3 == 0;
            let state =
                if deletes { it.delete_and_purge().await } else { it.trim_and_purge().await };
            if !deletes {
                it.admin.alter_reassignments(&[(at(), Some(vec![4, 2, 1]))]).await.unwrap();
            }
            let faults = BucketFaults { one_in: Some(10), ..BucketFaults::default() };
            it.cluster.bucket().set_faults(faults);
            for step in 0..6 {
                let chance = (seed * 6 + step).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
                sleep(Duration::from_millis(chance % 2_500)).await;
                let victim = it.cluster.brokers()[usize::try_from(chance / 7 % 4).unwrap()];
                match step % 3 {
                    0 => it.cluster.crash(victim),
                    _ => it.cluster.power_cut(victim),
                }
                it.cluster.restart(victim);
            }
            it.cluster.bucket().set_faults(BucketFaults::default());
            it.assert_erased(state).await;
            it.cluster.settled().await.unwrap();
            assert_eq!(it.ranges_in_backups().await.is_empty(), deletes);
            if !deletes {
                assert_eq!(it.read().await, numbers(END..RECORD_COUNT));
            }
            assert_eq!(it.copies(), [""; 0]);
        });
    }
}

/// Regression: each purge wrote a backup, so twelve purges displaced all restore points.
#[test]
fn a_purge_displaces_no_backup() {
    check_seed(1, &[], async |it| {
        it.slow_down().await;
        let newest = it.back_up().await;
        it.assert_erased(it.delete_and_purge().await).await;
        assert_eq!(it.admin.list_backups(None).await.unwrap().last().unwrap().number, newest);
    });
}

/// Regression: the restored cluster did not know the earlier topic, and reported a complete erasure.
#[test]
fn a_purge_reaches_a_topic_that_was_deleted_before_a_restore() {
    check_seed(1, &[], async |it| {
        it.admin.delete_topic(TOPIC).await.unwrap();
        it.back_up().await;
        let new = it.successor(3).await;
        new.restore(None, false).await.unwrap();
        assert!(new.copies().iter().any(|place| place.starts_with("bucket")));
        new.assert_erased(new.admin.purge(&PurgeTarget::Topic(TOPIC.to_owned())).await.unwrap())
            .await;
    });
}
