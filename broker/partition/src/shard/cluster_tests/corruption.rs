//! Replicas whose disks return corrupt data.

use varve_storage::Disk;

use super::*;

/// The position of the first batch in a segment file (FORMAT.md).
const RECORDS_AT: u64 = 4_096;

/// Large enough that each record has its own index entry.
fn value(letter: &str) -> String {
    letter.repeat(5_000)
}

impl World {
    /// All replicas have five records.
    fn with_records() -> Self {
        let mut world = World::new();
        for letter in ["a", "b", "c", "d", "e"] {
            world.produce(1, NOBODY, Acks::Leader, &value(letter));
        }
        world.node(1).commit();
        world.run(&[1, 2, 3], 2);
        world
    }

    /// Flips a bit at byte `at` of a batch in the first segment, and lets the replica find it.
    fn corrupt(&mut self, id: i32, offset: u8, at: u64) {
        let (now_ms, node) = (self.now_ms, self.node(id));
        let batch_bytes = batch(&value("a")).bytes.len() as u64;
        let path = format!("p/{}/{:020}.log", node.disk.list("p").unwrap()[0].name, 0);
        node.disk.flip_bit(&path, RECORDS_AT + u64::from(offset) * batch_bytes + at, 1);
        node.read_and_report(Offset(offset.into()), 1, now_ms).unwrap_err();
    }

    /// Lets the given brokers run for some steps of half a second. The others do not answer.
    pub(super) fn run(&mut self, running: &[i32], steps: usize) {
        for _ in 0..steps {
            self.tick(500);
            for id in running.iter().copied() {
                let now_ms = self.now_ms;
                self.node(id).maintain(now_ms);
                if self.node(id).position.is_some_and(|it| running.contains(&it.leader.0)) {
                    self.fetch(id);
                }
                self.node(id).commit();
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
        proposals.iter().map(|it| it.isr.keys().map(|id| id.0).collect()).collect()
    }
}

#[test]
fn a_damaged_follower_leaves_the_isr_and_rejoins_only_after_the_repair() {
    let mut world = World::with_records();
    let expected = world.node(1).bytes(Offset(0));
    world.corrupt(3, 3, 1_000);
    world.run(&[3], 4);
    assert_eq!(world.proposed(3), [[1, 2]; 5], "it repeats the request at each check");
    // No replica can supply the batch for now.
    world.corrupt(1, 3, 1_000);
    world.corrupt(2, 3, 1_000);
    world.elect(2, &[2]);
    world.proposed(2);
    world.produce(2, NOBODY, Acks::Leader, "f");
    world.run(&[1, 2, 3], 20);
    assert_eq!(world.node(3).core.reader(&TIP).unwrap().log_end(), Offset(6), "it still follows");
    assert!(world.proposed(2).iter().all(Vec::is_empty), "no damaged follower joins");
    let path = format!("p/{}/{:020}.log", world.node(1).disk.list("p").unwrap()[0].name, 0);
    world.node(1).disk.flip_bit(&path, RECORDS_AT + expected.len() as u64 / 5 * 3 + 1_000, 1);
    world.run(&[1, 2, 3], 30);
    for id in 1..=3 {
        assert!(world.is_intact(id), "{id}");
        assert!(world.node(id).bytes(Offset(0)).starts_with(&expected), "{id}");
    }
    assert_eq!(world.grant().len(), "1,2".len(), "a follower rejoins");
}

/// The leader is down, and the intact replica is not in sync.
#[test]
fn a_follower_copies_from_another_follower() {
    let mut world = World::with_records();
    world.elect(1, &[1]);
    world.corrupt(3, 1, 1_000);
    world.corrupt(3, 4, 16);
    world.run(&[2, 3], 20);
    assert!(world.is_intact(3));
    assert_eq!(world.node(3).bytes(Offset(0)), world.node(1).bytes(Offset(0)));
}

/// Broker 2 has another record at that offset.
#[test]
fn a_leader_gives_up_an_uncommitted_range_that_nobody_has() {
    for at in [16, 1_000] {
        let mut world = World::with_records();
        world.min_in_sync = 2;
        world.assign(&[1]);
        world.produce(1, NOBODY, Acks::Leader, &value("f"));
        world.produce(1, NOBODY, Acks::Leader, &value("g"));
        world.node(1).commit();
        world.corrupt(1, 5, at);
        assert_eq!(world.proposed(1), [[0; 0]], "the last in-sync replica asks to leave");
        world.elect(2, &[2]);
        world.produce(2, NOBODY, Acks::Leader, &value("x"));
        world.node(2).commit();
        // It asks for copies before it learns that the logs diverge.
        world.run(&[1], 2);
        world.run(&[1, 2, 3], 20);
        assert!(world.is_intact(1));
        assert_eq!(world.node(1).bytes(Offset(0)), world.node(2).bytes(Offset(0)));
    }
}

/// The later batch may be the last good copy.
#[test]
fn a_truncation_after_an_unreadable_batch_keeps_the_readable_ones() {
    let mut world = World::with_records();
    let expected = world.node(1).bytes(Offset(0));
    world.produce(1, NOBODY, Acks::Leader, &value("f"));
    world.node(1).commit();
    world.corrupt(1, 1, 16);
    world.corrupt(2, 3, 1_000);
    world.elect(2, &[2]);
    world.fetch(1);
    assert_eq!(world.node(1).core.reader(&TIP).unwrap().log_end(), Offset(5));
    world.run(&[1, 2], 30);
    for id in [1, 2] {
        assert!(world.is_intact(id), "{id}");
        assert_eq!(world.node(id).bytes(Offset(0)), expected);
    }
}

#[test]
fn the_deletion_of_an_unreadable_range_ends_it() {
    let mut world = World::with_records();
    (1..=3).for_each(|id| world.corrupt(id, 1, 1_000));
    world.elect(1, &[1]);
    world.run(&[1, 2, 3], 10);
    assert!((1..=3).all(|id| !world.is_intact(id)));
    let (before, now_ms) = (Some(Offset(2)), world.now_ms);
    let delete = Command::DeleteRecords { partition: TIP, before, deadline_ms: 0, answer: NOBODY };
    world.node(1).command(delete, now_ms);
    world.run(&[1, 2, 3], 20);
    for id in 1..=3 {
        assert!(world.is_intact(id), "{id}");
        assert_eq!(world.node(id).log(), [(2, 1), (3, 1), (4, 1)]);
    }
}
