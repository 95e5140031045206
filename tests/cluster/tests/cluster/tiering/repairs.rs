//! Tiered partitions whose local records are corrupt or lost.

use varve_protocol::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};

use super::*;

const KEEPS_ALL: (&str, &str) = ("local.retention.ms", "-2");
const ONE_REPLICA: (&str, &str) = ("min.insync.replicas", "1");

impl Scene {
    /// The files of the topic on broker 4, by their offsets.
    fn files(&self, suffix: &str) -> Vec<String> {
        let id = self.cluster.newest_image().unwrap().topic_id(TOPIC).unwrap();
        let is_wanted =
            |it: &String| it.contains(&format!("{:032x}", id.0)) && it.ends_with(suffix);
        self.cluster.disk(BrokerId(4)).files().into_iter().filter(is_wanted).collect()
    }

    /// Changes the first segment of broker 4. The position counts from the first batch.
    fn flip_bit(&self, position: u64) {
        let disk = self.cluster.disk(BrokerId(4));
        disk.flip_bit(&self.files(".log")[0], 4_096 + position, 1);
        disk.evict_all();
    }

    /// Uploads what is written so far, but not the five records that this adds. Then all replicas lose their files.
    async fn lose_all_replicas(&self) {
        sleep(5 * SECOND).await;
        self.cluster.bucket().set_faults(DOWN);
        self.send(100..105).await;
        sleep(3 * SECOND).await;
        let replicas = self.cluster.in_sync(TOPIC, 0);
        for broker in &replicas {
            self.cluster.crash(*broker);
            let disk = self.cluster.disk(*broker);
            let files = disk.files().into_iter().filter(|it| it.starts_with("p/"));
            files.for_each(|path| disk.lose_file(&path));
        }
        self.cluster.bucket().set_faults(BucketFaults::default());
        replicas.iter().for_each(|broker| self.cluster.restart(*broker));
        sleep(20 * SECOND).await;
    }

    /// Uploads the batches of more producers than a checkpoint contains, in epoch 1. Then the replicas stop, and
    /// broker 4 loses its snapshots.
    async fn lose_producers(&self, replicas: &[i32]) {
        self.move_to(replicas).await;
        for producer in 0..20 {
            assert_eq!(self.send_as(producer, 1).await, (0, producer));
        }
        sleep(20 * SECOND).await;
        // The leader is the last one, or a dead follower could be elected in between.
        for id in replicas.iter().rev() {
            self.cluster.crash(BrokerId(*id));
            sleep(SECOND).await;
        }
        for path in self.files(".snapshot") {
            self.cluster.disk(BrokerId(4)).lose_file(&path);
        }
    }

    /// Asks once for the record with the latest timestamp. A retry could come after a repair.
    async fn search_latest(&self) -> (ErrorCode, i64) {
        let partitions = vec![ListOffsetsPartition { timestamp: -3, ..Default::default() }];
        let topics = vec![ListOffsetsTopic { name: TOPIC.to_owned(), partitions }];
        let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
        let mut stream = self.cluster.dial(self.leader()).await.unwrap();
        let found =
            call(&mut stream, 7, &request).await.unwrap().topics.remove(0).partitions.remove(0);
        (ErrorCode::from_code(found.error_code), found.offset)
    }

    async fn assert_readable(&self, offsets: std::ops::Range<i64>) {
        for offset in offsets {
            let data = self.fetch(offset).await;
            assert_eq!((data.error_code, data.records.is_empty()), (0, false), "at {offset}");
        }
    }
}

#[test]
fn the_only_replica_repairs_corrupt_records_from_the_bucket() {
    check(&[KEEPS_ALL, ONE_REPLICA], async |it| {
        it.move_to(&[4]).await;
        it.send(0..30).await;
        sleep(5 * SECOND).await;
        it.flip_bit(4_200);
        it.assert_readable(15..16).await;
        sleep(10 * SECOND).await;
        it.cluster.bucket().set_faults(DOWN);
        assert_eq!(it.read().await, numbers(0..30));
    });
}

/// Regression: the leader could not read the producers, and the new replica became in sync without them.
#[test]
fn a_new_replica_learns_the_producers_from_a_corrupt_leader() {
    const MAGIC_POSITION: u64 = 16;
    // Nothing repairs a deleted batch.
    for deleted_end in [0, 35] {
        check(&[KEEPS_ALL, ONE_REPLICA], async |it| {
            it.move_to(&[4]).await;
            it.send(0..40).await;
            assert_eq!(it.send_same_batch().await, (0, 40));
            sleep(5 * SECOND).await;
            it.admin.delete_records(&[(at(), deleted_end)]).await.unwrap().remove(0).1.unwrap();
            sleep(2 * SECOND).await;
            it.flip_bit(MAGIC_POSITION);
            it.admin.alter_reassignments(&[(at(), Some(vec![1]))]).await.unwrap();
            sleep(20 * SECOND).await;
            assert_eq!(it.leader(), BrokerId(1));
            assert_eq!(it.send_same_batch().await, (0, 40), "deleted up to {deleted_end}");
        });
    }
}

/// Regression: the leader sent only the producers of its local records.
#[test]
fn a_new_replica_learns_the_producers_from_a_leader_without_snapshots() {
    for restarts in [false, true] {
        check(&[ONE_REPLICA], async |it| {
            it.move_to(&[4]).await;
            assert_eq!(it.send_same_batch().await, (0, 0));
            it.until_remote().await;
            sleep(2 * SECOND).await;
            it.files(".snapshot")
                .iter()
                .for_each(|path| it.cluster.disk(BrokerId(4)).lose_file(path));
            if restarts {
                it.cluster.crash(BrokerId(4));
                it.cluster.restart(BrokerId(4));
                sleep(3 * SECOND).await;
            }
            it.move_to(&[1]).await;
            assert_eq!(it.send_same_batch().await, (0, 0), "restart: {restarts}");
        });
    }
}

/// Regression: it stored retries twice, accepted old epochs, and gave that state to new replicas.
#[test]
fn a_leader_without_snapshots_waits_for_the_uploaded_producers() {
    for replica in [4, 1] {
        check(&[ONE_REPLICA], async |it| {
            it.lose_producers(&[4]).await;
            it.cluster.bucket().set_faults(DOWN);
            it.cluster.restart(BrokerId(4));
            sleep(3 * SECOND).await;
            it.admin.alter_reassignments(&[(at(), Some(vec![replica]))]).await.unwrap();
            sleep(3 * SECOND).await;
            assert_eq!(it.send_as(3, 1).await.0, ErrorCode::KafkaStorageError.code());
            it.cluster.bucket().set_faults(BucketFaults::default());
            sleep(5 * SECOND).await;
            assert_eq!(it.leader(), BrokerId(replica));
            assert_eq!(it.send_as(3, 1).await, (0, 3));
            assert_eq!(it.send_as(4, 0).await.0, ErrorCode::InvalidProducerEpoch.code());
        });
    }
}

/// Regression: producers waited for the bucket, although an in-sync replica knew them.
#[test]
fn a_leader_without_snapshots_hands_over_to_an_intact_replica() {
    check(&[ONE_REPLICA], async |it| {
        it.move_to(&[4]).await;
        it.lose_producers(&[4, 1]).await;
        it.cluster.bucket().set_faults(DOWN);
        for id in [1, 4] {
            it.cluster.restart(BrokerId(id));
        }
        sleep(10 * SECOND).await;
        assert_eq!(it.leader(), BrokerId(4));
        assert_eq!(it.send_as(3, 1).await.0, ErrorCode::KafkaStorageError.code());
        sleep(SECOND).await;
        assert_eq!(it.leader(), BrokerId(1));
        assert_eq!(it.send_as(3, 1).await, (0, 3));
        // Its log is empty, so it gets the producers from the leader, like a new replica.
        it.move_to(&[4]).await;
        assert_eq!(it.send_as(3, 1).await, (0, 3));
    });
}

#[test]
fn a_leader_without_snapshots_and_manifest_continues_only_if_the_topic_allows_it() {
    check(&[ONE_REPLICA], async |it| {
        it.lose_producers(&[4]).await;
        it.objects(".manifest").iter().for_each(|path| it.cluster.bucket().tamper(path, None));
        it.cluster.restart(BrokerId(4));
        sleep(15 * SECOND).await;
        assert_eq!(it.send_as(20, 0).await.0, ErrorCode::KafkaStorageError.code());
        let failures = it.admin.describe_tiering(Some(4), None, false).await.unwrap().failures;
        assert!(failures.iter().any(|it| it.to_string().contains("backup repair")), "{failures:?}");
        it.set_topic(&[("remote.skip.damaged.enable", "true")]).await.unwrap();
        sleep(6 * SECOND).await;
        assert_eq!(it.send_as(20, 0).await, (0, 20));
    });
}

/// Regression: the empty replica was elected, because it was intact and had the same end.
#[test]
fn a_new_replica_knows_the_producers_after_an_election_against_a_damaged_one() {
    check(&[KEEPS_ALL, ONE_REPLICA], async |it| {
        let damaged = BrokerId(4);
        it.move_to(&[4]).await;
        assert_eq!(it.send_same_batch().await, (0, 0));
        sleep(5 * SECOND).await;
        it.cluster.bucket().set_faults(DOWN);
        it.cluster.crash(damaged);
        it.cluster.disk(damaged).lose_file(&it.files(".log")[0]);
        it.cluster.restart(damaged);
        sleep(3 * SECOND).await;
        it.admin.alter_reassignments(&[(at(), Some(vec![1, 4]))]).await.unwrap();
        sleep(3 * SECOND).await;
        it.cluster.crash(damaged);
        it.cluster.restart(damaged);
        sleep(3 * SECOND).await;
        it.cluster.bucket().set_faults(BucketFaults::default());
        sleep(10 * SECOND).await;
        it.move_to(&[1]).await;
        assert_eq!(it.send_same_batch().await, (0, 0));
    });
}

/// Regression: the repair of a segment waited for records that nobody had, and its uploaded ones stayed unreadable.
#[test]
fn uploaded_records_are_readable_if_the_rest_of_their_segment_is_lost() {
    check(&[KEEPS_ALL, ONE_REPLICA], async |it| {
        it.move_to(&[4]).await;
        it.send(0..10).await;
        it.lose_all_replicas().await;
        it.assert_readable(0..10).await;
        assert_eq!(it.offset(OffsetSpec::Timestamp(0)).await, 0);
        assert_eq!(it.offset(OffsetSpec::EarliestLocal).await, 0, "nothing is deleted");
        assert_eq!(it.fetch(10).await.error_code, ErrorCode::CorruptMessage.code());
    });
}

/// Regression: a share group delivered such a record from the bucket, but never wrote its dead letter.
#[test]
fn a_dead_letter_copies_an_uploaded_record_that_the_disk_has_lost() {
    check(&[KEEPS_ALL, ONE_REPLICA], async |it| {
        it.move_to(&[4]).await;
        it.send(0..10).await;
        it.lose_all_replicas().await;
        it.copy_dead_letters().await;
        let queue = it.client.share_consumer("mailers").subscribe([TOPIC]).build().await.unwrap();
        timeout(10 * SECOND, queue.recv()).await.unwrap().unwrap().unwrap().reject().await.unwrap();
        it.assert_dead_letter("0").await;
    });
}

/// Regression: the search failed although the bucket had the record. If no tier had it, the search
/// returned an error that clients retry forever.
#[test]
fn a_search_by_time_treats_corrupt_records_as_a_fetch_does() {
    for (is_disabled, expected) in
        [("false", (ErrorCode::None, 15)), ("true", (ErrorCode::CorruptMessage, -1))]
    {
        check(&[KEEPS_ALL, ONE_REPLICA, ("remote.log.copy.disable", is_disabled)], async |it| {
            it.move_to(&[4]).await;
            it.send(0..15).await;
            sleep(SECOND).await;
            it.send(15..16).await;
            sleep(5 * SECOND).await;
            it.flip_bit(4_200);
            assert_eq!(it.search_latest().await, expected);
            assert_eq!(it.fetch(15).await.error_code, expected.0.code());
        });
    }
}

/// Regression: the last stable offset stayed before uploaded records, while later ones were missing.
#[test]
fn uploaded_records_are_stable_although_later_ones_are_lost() {
    for segment_bytes in ["1500", "1000000"] {
        check(&[KEEPS_ALL, ("internal.segment.bytes", segment_bytes)], async |it| {
            it.send(0..10).await;
            it.lose_all_replicas().await;
            it.assert_readable(0..10).await;
        });
    }
}

#[test]
fn aborted_records_stay_hidden_if_their_marker_is_only_in_the_bucket() {
    for segment_bytes in ["1500", "1000000"] {
        check(&[KEEPS_ALL, ("internal.segment.bytes", segment_bytes)], async |it| {
            let producer = it.client.producer().transactional_id("writer").build().await.unwrap();
            for (numbers, commits) in [(0..3, true), (3..12, false), (12..13, true)] {
                let transaction = producer.begin().await.unwrap();
                for number in numbers {
                    transaction.send(record(number)).await.unwrap();
                }
                end(transaction, commits).await;
            }
            it.lose_all_replicas().await;
            assert_eq!(it.read().await, [0, 1, 2, 12]);
        });
    }
}

/// Regression: a topic that allowed gaps lost records that were unreadable only for a moment.
#[test]
fn uploads_skip_no_records_that_become_readable_again() {
    let settings = [ONE_REPLICA, ("remote.skip.damaged.enable", "true")];
    check(&settings, async |it| {
        it.move_to(&[4]).await;
        it.cluster.bucket().set_faults(DOWN);
        it.send(0..60).await;
        sleep(5 * SECOND).await;
        it.flip_bit(4_200);
        it.cluster.bucket().set_faults(BucketFaults::default());
        sleep(40 * SECOND).await;
        let described = it.admin.describe_tiering(Some(4), Some(TOPIC), false).await.unwrap();
        assert!(described.partitions[0].end < Offset(60), "{described:?}");
        it.flip_bit(4_200);
        sleep(60 * SECOND).await;
        let described = it.admin.describe_tiering(Some(4), Some(TOPIC), false).await.unwrap();
        assert_eq!(described.partitions[0].end, Offset(60));
        assert_eq!(it.read().await, numbers(0..60));
    });
}

/// Regression: one corrupt batch stopped all uploads, until the operator deleted the whole history before it.
#[test]
fn uploads_skip_corrupt_records_only_if_the_operator_gives_them_up() {
    // Within a record, and within the header of the first batch.
    for position in [4_200, 16] {
        check(&[KEEPS_ALL, ONE_REPLICA], async |it| {
            it.set_topic(&[("unclean.leader.election.enable", "true")]).await.unwrap();
            it.move_to(&[4]).await;
            it.cluster.bucket().set_faults(DOWN);
            it.send(0..60).await;
            sleep(5 * SECOND).await;
            it.flip_bit(position);
            let mut intact = Vec::new();
            for offset in 0..60 {
                intact.extend((it.fetch(offset).await.error_code == 0).then_some(offset));
            }
            let first_lost = (0..60).find(|offset| !intact.contains(offset)).unwrap();
            it.cluster.bucket().set_faults(BucketFaults::default());
            sleep(20 * SECOND).await;
            let described = it.admin.describe_tiering(Some(4), Some(TOPIC), false).await.unwrap();
            assert_eq!(described.partitions[0].end, Offset(first_lost));
            assert!(described.failures[0].to_string().contains("not uploaded"), "{described:?}");

            it.set_topic(&[("remote.skip.damaged.enable", "true")]).await.unwrap();
            it.admin.back_up(60 * SECOND).await.unwrap();
            sleep(10 * SECOND).await;
            it.set_topic(&[("local.retention.ms", "0")]).await.unwrap();
            it.until_remote().await;
            assert_eq!(it.read().await, intact);
        });
    }
}

/// Regression: without the abort marker, consumers also hid the later records of its producer.
#[test]
fn uploads_skip_no_records_that_may_end_a_transaction() {
    // The transaction is open at a corrupt record, or a corrupt header costs all of it.
    for (during, position) in [(59, 4_200), (0, 16)] {
        check(&[KEEPS_ALL, ONE_REPLICA, ("remote.skip.damaged.enable", "true")], async |it| {
            it.move_to(&[4]).await;
            it.cluster.bucket().set_faults(DOWN);
            let producer = it.client.producer().transactional_id("writer").build().await.unwrap();
            let transaction = producer.begin().await.unwrap();
            transaction.send(record(0)).await.unwrap();
            it.send(0..during).await;
            transaction.abort().await.unwrap();
            it.send(during..59).await;
            sleep(5 * SECOND).await;
            it.flip_bit(position);
            it.cluster.bucket().set_faults(BucketFaults::default());
            sleep(100 * SECOND).await;
            let described = it.admin.describe_tiering(Some(4), Some(TOPIC), false).await.unwrap();
            assert!(described.partitions[0].end < Offset(60), "{described:?}");
        });
    }
}

/// Regression: if the transactions of one segment were unknown, a gap also replaced the abort marker in another.
#[test]
fn a_gap_covers_unknown_transactions_but_no_known_abort_marker() {
    let (unclean, small) =
        (("remote.skip.damaged.enable", "true"), ("internal.segment.bytes", "1500"));
    for commits in [true, false] {
        check(&[KEEPS_ALL, ONE_REPLICA, unclean, small], async |it| {
            it.move_to(&[4]).await;
            it.cluster.bucket().set_faults(DOWN);
            let producer = it.client.producer().transactional_id("writer").build().await.unwrap();
            let transaction = producer.begin().await.unwrap();
            transaction.send(record(0)).await.unwrap();
            end(transaction, commits).await;
            sleep(SECOND).await;
            it.send(2..30).await;
            sleep(5 * SECOND).await;
            it.cluster.crash(BrokerId(4));
            let (logs, snapshots) = (it.files(".log"), it.files(".snapshot"));
            for path in &logs[..2] {
                it.cluster.disk(BrokerId(4)).flip_bit(path, 4_096 + 16, 1);
            }
            it.cluster.disk(BrokerId(4)).lose_file(&snapshots[1]);
            it.cluster.disk(BrokerId(4)).evict_all();
            it.cluster.restart(BrokerId(4));
            it.cluster.bucket().set_faults(BucketFaults::default());
            sleep(90 * SECOND).await;
            let described = it.admin.describe_tiering(Some(4), Some(TOPIC), false).await.unwrap();
            assert_eq!(
                described.partitions[0].end.0,
                if commits { 30 } else { 0 },
                "{described:?}"
            );
        });
    }
}

/// Regression: the copy was larger than the damaged log, so the leader only tried to replace it, and uploaded nothing.
#[test]
fn a_compacted_partition_that_has_lost_uploaded_records_uploads_its_new_ones() {
    check(&OFF, async |it| {
        let tiered = ("remote.storage.enable", "true");
        it.set_topic(&[("cleanup.policy", "compact"), tiered, ONE_REPLICA]).await.unwrap();
        it.move_to(&[4]).await;
        it.send_keyed(0..30).await;
        sleep(5 * SECOND).await;
        it.cluster.crash(BrokerId(4));
        it.cluster.disk(BrokerId(4)).lose_file(&it.files(".log")[0]);
        it.cluster.restart(BrokerId(4));
        sleep(10 * SECOND).await;
        it.send_keyed(30..32).await;
        sleep(15 * SECOND).await;
        let described = it.admin.describe_tiering(Some(4), Some(TOPIC), false).await.unwrap();
        assert_eq!(described.partitions[0].end, Offset(32), "{described:?}");
    });
}

/// The remedy in the documentation.
#[test]
fn a_new_replica_of_a_corrupt_compacted_partition_continues_with_the_copy() {
    check(&OFF, async |it| {
        let tiered = ("remote.storage.enable", "true");
        it.set_topic(&[("cleanup.policy", "compact"), tiered, ONE_REPLICA]).await.unwrap();
        it.move_to(&[4]).await;
        it.send_keyed(0..30).await;
        sleep(5 * SECOND).await;
        it.flip_bit(4_200);
        it.admin.alter_reassignments(&[(at(), Some(vec![4, 3]))]).await.unwrap();
        sleep(5 * SECOND).await;
        assert_eq!(it.cluster.in_sync(TOPIC, 0), [BrokerId(4)]);
        it.cluster.crash(BrokerId(4));
        sleep(5 * SECOND).await;
        it.admin.elect_leaders(ElectionType::Unclean, Some(&[at()])).await.unwrap();
        sleep(5 * SECOND).await;
        it.cluster.restart(BrokerId(4));
        sleep(20 * SECOND).await;
        assert!(it.read().await.ends_with(&numbers(25..30)));
        assert_eq!(it.cluster.in_sync(TOPIC, 0).len(), 2);
    });
}
