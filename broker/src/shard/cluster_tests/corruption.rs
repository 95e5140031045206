//! Followers whose disks return corrupt data.

use varve_storage::{Disk, DiskFile, OpenMode, ReadError};

use super::*;

/// The position of the first record in a segment file (FORMAT.md).
const RECORDS_AT: u64 = 4_096;

/// Large enough that each record has its own index entry.
fn value(letter: &str) -> String {
    letter.repeat(5_000)
}

fn segment_file(disk: &SimDisk) -> impl DiskFile + use<> {
    let dir = format!("p/{}", disk.list("p").unwrap()[0].name);
    let files = disk.list(&dir).unwrap();
    let name = files.into_iter().find(|file| file.name.ends_with(".log")).unwrap().name;
    disk.open(&format!("{dir}/{name}"), OpenMode::Write).unwrap()
}

/// The old leader has one record more than the next leader, and follower 3 has copied it. On the
/// disk of follower 3, the last common batch is overwritten with another one. Only the batch
/// headers show it.
fn diverged() -> World {
    let mut world = World::new();
    for letter in ["a", "b", "c", "d"] {
        world.produce(1, NOBODY, Acks::Leader, &value(letter));
    }
    world.node(1).commit();
    world.catch_up(2);
    world.catch_up(3);
    world.produce(1, NOBODY, Acks::Leader, &value("e"));
    world.node(1).commit();
    world.catch_up(3);
    let batch_bytes = world.node(3).bytes(Offset(4)).len() as u64;
    let file = segment_file(&world.node(3).disk);
    // Copies everything after the base offset. The CRC does not cover the base offset.
    let len = usize::try_from(batch_bytes - 8).unwrap();
    let other = file.map(RECORDS_AT + batch_bytes + 8, len).unwrap();
    file.write_at(RECORDS_AT + 3 * batch_bytes + 8, &[&other]).unwrap();
    world
}

/// The follower is not in the ISR. It repairs the log, and then removes the diverging record.
#[test]
fn a_follower_repairs_corrupt_records_before_it_truncates() {
    let mut world = diverged();
    world.elect(2, &[1, 2]);
    world.produce(2, NOBODY, Acks::Leader, &value("f"));
    world.node(2).commit();
    world.fetch(3);
    assert!(world.node(3).proposals.pop().is_some(), "it may be in the ELR, so it asks to leave");
    world.elect(2, &[1, 2]);
    let position = world.node(3).position.unwrap();
    assert_eq!(position.fetch_offset, Offset(3), "{}", world.output(3));
    world.catch_up(3);
    assert_eq!(world.node(3).log(), [(0, 1), (1, 1), (2, 1), (3, 1), (4, 2)]);
    assert_eq!(world.node(3).bytes(Offset(0)), world.node(2).bytes(Offset(0)));
}

/// Acknowledgements depend on an in-sync follower's records. So it asks to leave the ISR, and does
/// not change its log.
#[test]
fn an_in_sync_follower_leaves_the_isr_before_it_truncates_corruption() {
    let mut world = diverged();
    world.elect(2, &[1, 2, 3]);
    world.fetch(3);
    assert_eq!(world.output(3), "hw=4 the log is corrupt at or before offset 3");
    assert_eq!(world.node(3).core.reader(&TIP).unwrap().log_end(), Offset(5));
    let asked = world.node(3).proposals.pop().expect("it asks to leave");
    assert_eq!(asked.isr.keys().copied().collect::<Vec<_>>(), [BrokerId(1), BrokerId(2)]);
    world.elect(2, &[1, 2]);
    world.catch_up(3);
    assert_eq!(world.node(3).bytes(Offset(0)), world.node(2).bytes(Offset(0)));
}

/// Five records on all replicas, of which `corrupt` are corrupt on follower 3. It has found them,
/// and has left the ISR.
fn corrupt_follower(corrupt: &[u8]) -> World {
    let mut world = World::new();
    for letter in ["a", "b", "c", "d", "e"] {
        world.produce(1, NOBODY, Acks::Leader, &value(letter));
    }
    world.node(1).commit();
    world.catch_up(2);
    world.catch_up(3);
    let node = world.node(3);
    let batch_bytes = node.bytes(Offset(4)).len() as u64;
    let reader = node.core.reader(&TIP).unwrap();
    for number in corrupt.iter().copied() {
        let position = RECORDS_AT + u64::from(number) * batch_bytes + 1_000;
        segment_file(&node.disk).write_at(position, &[b"?"]).unwrap();
        let read = reader.read(Offset(number.into()), 1, reader.log_end(), true);
        let Err(ReadError::Corrupt(corruption)) = read else { panic!("{read:?}") };
        node.command(Command::ReportCorruption { corruption }, 0);
    }
    world.elect(1, &[1, 2]);
    world
}

/// The later records may be the last good copies, so the follower keeps them.
#[test]
fn a_follower_replaces_only_the_corrupt_batches() {
    let mut world = corrupt_follower(&[3, 1]);
    for expected in [1, 3] {
        let node = world.node(3);
        assert_eq!(node.position.unwrap().fetch_offset, Offset(expected));
        assert_eq!(node.core.reader(&TIP).unwrap().log_end(), Offset(5));
        assert!(node.progress.is_empty(), "it must not return to the ISR yet");
        world.fetch(3);
    }
    assert_eq!(world.node(3).position.unwrap().fetch_offset, Offset(5));
    assert_eq!(world.node(3).bytes(Offset(0)), world.node(1).bytes(Offset(0)));
    world.catch_up(3);
    assert_eq!(world.grant(), "1,2,3");
}

/// Passes a response of the leader to follower 3. Returns its next fetch offset and its log end.
fn respond(world: &mut World, fetched: Fetched) -> (i64, i64) {
    let node = world.node(3);
    let FetchPosition { leader_epoch, fetch_offset, .. } = node.position.unwrap();
    let append = ReplicaAppend { partition: TIP, leader_epoch, fetch_offset, fetched };
    node.command(Command::ReplicaAppend { appends: vec![append], answer: 99 }, 0);
    (node.position.unwrap().fetch_offset.0, node.core.reader(&TIP).unwrap().log_end().0)
}

/// Removes the first of four batches.
fn without_first(records: &mut Vec<u8>) {
    records.drain(..records.len() / 4);
}

#[test]
fn a_follower_truncates_only_if_the_leader_has_other_batches() {
    let after = |change: fn(&mut Vec<u8>)| {
        let mut world = corrupt_follower(&[1]);
        let mut records = world.node(1).bytes(Offset(1)).to_vec();
        change(&mut records);
        let (records, high_watermark, log_start) = (records.into(), Offset(5), Offset(0));
        respond(
            &mut world,
            Fetched::Records { records, high_watermark, log_start, cleaned_end: Offset(0) },
        )
    };
    assert_eq!(after(|_| {}), (5, 5));
    assert_eq!(after(Vec::clear), (1, 5), "only positions: the follower waits");
    assert_eq!(after(|records| records[1_000] ^= 1), (1, 5), "a corrupt copy: it fetches again");
    let prepares_truncation = (i64::MAX, 5);
    assert_eq!(after(|records| records[15] ^= 2), prepares_truncation, "another leader epoch");
    assert_eq!(after(without_first), prepares_truncation, "compaction has removed the batch");
    let deleted = Fetched::OutOfRange { log_start: Offset(2) };
    assert_eq!(respond(&mut corrupt_follower(&[1]), deleted), (5, 5));
}

/// The leader's response ends before its own corruption, or at the size limit.
#[test]
fn a_response_that_ends_within_the_corruption_does_not_cause_a_truncation() {
    let mut world = corrupt_follower(&[1]);
    let mut records = world.node(1).bytes(Offset(1));
    let batch_bytes = records.len() / 4;
    let zeros = vec![0; 2 * batch_bytes];
    let file = segment_file(&world.node(3).disk);
    file.write_at(RECORDS_AT + batch_bytes as u64, &[&zeros]).unwrap();
    records.truncate(batch_bytes);
    let short = Fetched::Records {
        records,
        high_watermark: Offset(5),
        log_start: Offset(0),
        cleaned_end: Offset(0),
    };
    assert_eq!(respond(&mut world, short.clone()), (1, 5), "it finds the longer corruption");
    assert_eq!(respond(&mut world, short), (2, 5));
    world.catch_up(3);
    assert_eq!(world.node(3).bytes(Offset(0)), world.node(1).bytes(Offset(0)));
}

/// The follower has the last good copy of a batch after its own corruption.
#[test]
fn a_truncation_waits_until_the_leader_can_read_all_later_records() {
    let mut world = corrupt_follower(&[1]);
    let mut records = world.node(1).bytes(Offset(1)).to_vec();
    without_first(&mut records);
    let (records, high_watermark, log_start) = (records.into(), Offset(5), Offset(0));
    respond(
        &mut world,
        Fetched::Records { records, high_watermark, log_start, cleaned_end: Offset(0) },
    );
    let diverging = Fetched::Diverging { epoch: LeaderEpoch(2), end_offset: Offset(5) };
    assert_eq!(respond(&mut world, diverging), (0, 5));
    let mut records = world.node(1).bytes(Offset(0));
    let last = records.split_off(records.len() / 5 * 4);
    for (records, expected) in [(records, (4, 5)), (Bytes::new(), (4, 5)), (last, (1, 1))] {
        let fetched =
            Fetched::Records { records, high_watermark, log_start, cleaned_end: Offset(0) };
        assert_eq!(respond(&mut world, fetched), expected);
    }
    world.catch_up(3);
    assert_eq!(world.node(3).bytes(Offset(0)), world.node(1).bytes(Offset(0)));
}

/// After a truncation, its election would lose committed records.
#[test]
fn an_eligible_replica_leaves_the_elr_before_it_repairs() {
    let mut world = corrupt_follower(&[1]);
    world.elr = vec![BrokerId(3)];
    world.elect(1, &[1]);
    assert_eq!(world.node(3).position.unwrap().fetch_offset, Offset(5));
    world.node(3).proposals.clear();
    world.tick(2_000);
    assert_eq!(world.node(3).proposals.len(), 1);
    world.elr.clear();
    world.elect(1, &[1]);
    assert_eq!(world.node(3).position.unwrap().fetch_offset, Offset(1));
}
