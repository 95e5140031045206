//! Replicas whose disks return corrupt data.

use varve_protocol::vocabulary::Offset;
use varve_storage::Disk;

use super::*;

/// The position of the first batch in a segment file (FORMAT.md).
const RECORDS_AT: u64 = 4_096;

/// Large enough that each record has its own index entry.
fn value(letter: &str) -> String {
    letter.repeat(5_000)
}

impl ShardCluster {
    /// All replicas have five records.
    pub(super) fn with_records() -> Self {
        let mut cluster = ShardCluster::new();
        for letter in ["a", "b", "c", "d", "e"] {
            cluster.produce(1, NOBODY, Acks::Leader, &value(letter));
        }
        cluster.node(1).flush();
        cluster.run(&[1, 2, 3], 2);
        cluster
    }

    /// Flips a bit at byte `at` of a batch in the first segment, and lets the replica find it.
    pub(super) fn corrupt(&mut self, id: i32, offset: u8, at: u64) {
        let now_ms = self.now_ms;
        let node = self.node(id);
        let batch_bytes = batch(&value("a")).bytes.len() as u64;
        let path = format!("p/{}/{:020}.log", node.disk.list("p").unwrap()[0].name, 0);
        node.disk.flip_bit(&path, RECORDS_AT + u64::from(offset) * batch_bytes + at, 1);
        node.read_and_report(Offset(offset.into()), 1, now_ms).unwrap_err();
    }

    /// Lets the given brokers run for some steps of half a second. The others do not respond.
    pub(super) fn run(&mut self, running: &[i32], steps: usize) {
        for _ in 0..steps {
            self.tick(500);
            for id in running.iter().copied() {
                let now_ms = self.now_ms;
                self.node(id).maintain(now_ms);
                if self
                    .node(id)
                    .position
                    .is_some_and(|position| running.contains(&position.leader.0))
                {
                    self.fetch(id);
                }
                self.node(id).flush();
                self.deliver_progress(id);
            }
        }
    }

    fn is_intact(&mut self, id: i32) -> bool {
        let node = self.node(id);
        let reader = node.core.reader(&TIP).unwrap();
        let read = reader.read(reader.log_start(), usize::MAX, reader.log_end(), true);
        let is_readable = read.is_ok_and(|read| read.next_offset == reader.log_end());
        is_readable && node.core.partition(&TIP).unwrap().repair.is_none()
    }

    /// The members of the ISRs that a replica has proposed since the last call.
    fn proposed(&mut self, id: i32) -> Vec<Vec<i32>> {
        let proposals = std::mem::take(&mut self.node(id).proposals);
        proposals
            .iter()
            .map(|proposal| proposal.members().iter().map(|id| id.0).collect())
            .collect()
    }
}

#[test]
fn a_damaged_follower_leaves_the_isr_and_rejoins_only_after_the_repair() {
    let mut cluster = ShardCluster::with_records();
    let expected = cluster.node(1).bytes(Offset(0));
    cluster.corrupt(3, 3, 1_000);
    cluster.run(&[3], 4);
    assert_eq!(cluster.proposed(3), [[1, 2]; 5], "it repeats the request at each check");
    // No replica can supply the batch for now.
    cluster.corrupt(1, 3, 1_000);
    cluster.corrupt(2, 3, 1_000);
    cluster.elect(2, &[2]);
    cluster.proposed(2);
    cluster.produce(2, NOBODY, Acks::Leader, "f");
    cluster.run(&[1, 2, 3], 20);
    assert_eq!(cluster.node(3).core.reader(&TIP).unwrap().log_end(), Offset(6), "it still follows");
    assert!(cluster.proposed(2).iter().all(Vec::is_empty), "no damaged follower joins");
    let path = format!("p/{}/{:020}.log", cluster.node(1).disk.list("p").unwrap()[0].name, 0);
    cluster.node(1).disk.flip_bit(&path, RECORDS_AT + expected.len() as u64 / 5 * 3 + 1_000, 1);
    cluster.run(&[1, 2, 3], 30);
    for id in 1..=3 {
        assert!(cluster.is_intact(id), "{id}");
        assert!(cluster.node(id).bytes(Offset(0)).starts_with(&expected), "{id}");
    }
    assert_eq!(cluster.grant().len(), "1,2".len(), "a follower rejoins");
}

/// The leader is down, and the intact replica is not in sync.
#[test]
fn a_follower_copies_from_another_follower() {
    let mut cluster = ShardCluster::with_records();
    cluster.elect(1, &[1]);
    cluster.corrupt(3, 1, 1_000);
    cluster.corrupt(3, 4, 16);
    cluster.run(&[2, 3], 20);
    assert!(cluster.is_intact(3));
    assert_eq!(cluster.node(3).bytes(Offset(0)), cluster.node(1).bytes(Offset(0)));
}

/// Broker 2 has another record at that offset.
#[test]
fn a_leader_gives_up_an_uncommitted_range_that_nobody_has() {
    for at in [16, 1_000] {
        let mut cluster = ShardCluster::with_records();
        cluster.min_in_sync = 2;
        cluster.assign(&[1]);
        cluster.produce(1, NOBODY, Acks::Leader, &value("f"));
        cluster.produce(1, NOBODY, Acks::Leader, &value("g"));
        cluster.node(1).flush();
        cluster.corrupt(1, 5, at);
        assert_eq!(cluster.proposed(1), [[0; 0]], "the last in-sync replica asks to leave");
        cluster.elect(2, &[2]);
        cluster.produce(2, NOBODY, Acks::Leader, &value("x"));
        cluster.node(2).flush();
        // It asks for copies before it learns that the logs diverge.
        cluster.run(&[1], 2);
        cluster.run(&[1, 2, 3], 20);
        assert!(cluster.is_intact(1));
        assert_eq!(cluster.node(1).bytes(Offset(0)), cluster.node(2).bytes(Offset(0)));
    }
}

/// It resigned at once, and was elected again because its log was the longest, without end.
#[test]
fn the_last_in_sync_replica_leads_until_a_follower_has_its_readable_records() {
    let mut cluster = ShardCluster::with_records();
    cluster.min_in_sync = 2;
    cluster.assign(&[1]);
    cluster.produce(1, NOBODY, Acks::Leader, &value("f"));
    cluster.produce(1, NOBODY, Acks::Leader, &value("g"));
    cluster.node(1).flush();
    cluster.corrupt(1, 6, 1_000);
    assert_eq!(cluster.proposed(1), [[0; 0]], "the controller does not know of the range yet");
    cluster.lose_leader();
    cluster.proposed(1);
    cluster.elect(1, &[1]);
    cluster.run(&[1], 4);
    assert!(cluster.proposed(1).is_empty());
    cluster.run(&[1, 2], 4);
    assert!(cluster.proposed(1).contains(&Vec::new()));
}

/// The later batch may be the last good copy.
#[test]
fn a_truncation_after_an_unreadable_batch_keeps_the_readable_ones() {
    let mut cluster = ShardCluster::with_records();
    let expected = cluster.node(1).bytes(Offset(0));
    cluster.produce(1, NOBODY, Acks::Leader, &value("f"));
    cluster.node(1).flush();
    cluster.corrupt(1, 1, 16);
    cluster.corrupt(2, 3, 1_000);
    cluster.elect(2, &[2]);
    cluster.fetch(1);
    assert_eq!(cluster.node(1).core.reader(&TIP).unwrap().log_end(), Offset(5));
    cluster.run(&[1, 2], 30);
    for id in [1, 2] {
        assert!(cluster.is_intact(id), "{id}");
        assert_eq!(cluster.node(id).bytes(Offset(0)), expected);
    }
}

#[test]
fn the_deletion_of_an_unreadable_range_ends_it() {
    let mut cluster = ShardCluster::with_records();
    (1..=3).for_each(|id| cluster.corrupt(id, 1, 1_000));
    cluster.elect(1, &[1]);
    cluster.run(&[1, 2, 3], 10);
    assert!((1..=3).all(|id| !cluster.is_intact(id)));
    cluster.delete_records(NOBODY, Some(2), 0);
    cluster.run(&[1, 2, 3], 20);
    for id in 1..=3 {
        assert!(cluster.is_intact(id), "{id}");
        assert_eq!(cluster.node(id).log(), [(2, 1), (3, 1), (4, 1)]);
    }
}

/// A base offset changed between the leader's check and its `sendfile`. The follower took it for a
/// gap from compaction, and lacked a committed record.
#[test]
fn a_follower_rejects_offsets_and_epochs_that_change_after_the_leaders_check() {
    // The base offset, then the leader epoch.
    for position_in_batch in (0..8).chain(12..16) {
        for changed in 0..3 {
            let mut cluster = ShardCluster::new();
            for _ in 0..3 {
                cluster.produce(1, NOBODY, Acks::All, "a");
            }
            let position = cluster.node(2).position.unwrap();
            let mut fetched = cluster.node(1).serve(position, usize::MAX, 0).unwrap();
            let Fetched::Records { records, .. } = &mut fetched else { panic!("{fetched:?}") };
            let mut bytes = records.to_vec();
            bytes[records.len() / 3 * changed + position_in_batch] ^= 1;
            *records = bytes.into();
            let FetchPosition { leader_epoch, fetch_offset, .. } = position;
            let append = ReplicaAppend { partition: TIP, leader_epoch, fetch_offset, fetched };
            cluster.command(2, Command::ReplicaAppend { appends: vec![append], response: 99 });
            let stored = cluster.node(2).bytes(Offset(0));
            assert!(stored.is_empty(), "byte {position_in_batch} of batch {changed}");
            cluster.fetch(2);
            assert_eq!(cluster.node(2).bytes(Offset(0)), cluster.node(1).bytes(Offset(0)));
        }
    }
}
