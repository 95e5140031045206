//! Transactions in a log: which batches it accepts, and which records readers receive.

use bytes::Bytes;
use varve_protocol::records::EndTransactionMarker;
use varve_protocol::records::ValidatedBatch;
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs};
use varve_storage::{
    AbortedTransaction, AppendError, AppendOrigin, Appended, SimDisk, TransactionCheck,
};

use crate::world::{World, marker, partition, read_all, tiny_options, transactional_batch};

const NOW: TimestampMs = TimestampMs(10_000);
const PRODUCER: i64 = 4;

fn world() -> World {
    let mut world = World::open(SimDisk::new(9), tiny_options()).unwrap();
    world.create(0).unwrap();
    world
}

fn append(
    world: &mut World,
    batch: &ValidatedBatch,
    verified_from: Option<i64>,
) -> Result<Appended, AppendError> {
    let check = verified_from.map(|offset| TransactionCheck {
        verified_from: Offset(offset),
        coordinator_epoch: i32::MAX,
        starts_at_zero: false,
    });
    let is_marker = batch.header.attributes.is_control();
    let origin = if is_marker { AppendOrigin::Coordinator } else { AppendOrigin::Leader };
    world.shard().append(&partition(0), batch, LeaderEpoch(0), origin, check, NOW)
}

fn records(epoch: i16, sequence: i32) -> ValidatedBatch {
    transactional_batch(PRODUCER, epoch, sequence, NOW)
}

fn end(epoch: i16, is_commit: bool, coordinator_epoch: i32) -> ValidatedBatch {
    marker(PRODUCER, epoch, EndTransactionMarker { is_commit, coordinator_epoch }, NOW)
}

#[track_caller]
fn check_first_unstable(world: &mut World, high_watermark: i64, expected: Option<i64>) {
    let log = world.shard().log(&partition(0)).unwrap();
    let found = log.first_unstable_offset(Offset(high_watermark));
    assert_eq!(found, expected.map(Offset));
}

#[test]
fn a_late_batch_does_not_open_a_transaction() {
    let mut world = world();
    let rejected = append(&mut world, &records(0, 0), None);
    assert_eq!(rejected, Err(AppendError::TransactionNotVerified));
    let _ = append(&mut world, &records(0, 0), Some(0)).unwrap();
    check_first_unstable(&mut world, 1, Some(0));
    let _ = append(&mut world, &end(0, true, 3), None).unwrap();
    check_first_unstable(&mut world, 1, Some(0));
    check_first_unstable(&mut world, 2, None);
    // The partition was verified for the transaction that has just ended.
    let rejected = append(&mut world, &records(0, 1), Some(0));
    assert_eq!(rejected, Err(AppendError::TransactionNotVerified));
    // These can be new records with a sequence that was used before.
    let rejected = append(&mut world, &records(0, 0), Some(0));
    assert_eq!(rejected, Err(AppendError::UnknownProducer { found: 0 }));
    let _ = append(&mut world, &records(0, 1), Some(2)).unwrap();
    let fenced = append(&mut world, &end(0, true, 2), None);
    assert_eq!(fenced, Err(AppendError::CoordinatorFenced { current: 3, found: 2 }));
    let _ = append(&mut world, &end(1, false, 3), None).unwrap();
    let old = append(&mut world, &records(0, 2), Some(9));
    assert_eq!(old, Err(AppendError::InvalidProducerEpoch { current: 1, found: 0 }));
}

/// Regression: after a restart, a log knew only the last transaction of each producer. If the high
/// watermark was far behind, consumers read records of earlier ones before their markers.
#[test]
fn a_restart_forgets_no_uncommitted_marker() {
    let mut world = world();
    // The model does not know the markers.
    world.logs.remove(&0);
    // Each transaction has a record and a marker.
    for number in 0..3 {
        let _ = append(&mut world, &records(0, number), Some(i64::from(number) * 2)).unwrap();
        let _ = append(&mut world, &end(0, number % 2 == 0, 3), None).unwrap();
    }
    // The last marker is repeated. Then another transaction begins.
    let _ = append(&mut world, &end(0, true, 3), None).unwrap();
    let _ = append(&mut world, &records(0, 3), Some(7)).unwrap();
    world.flush().unwrap();
    // The first start reads the journal, the second one the checkpoint.
    for _ in 0..3 {
        for (high_watermark, limit) in [(1, 0), (2, 2), (3, 2), (4, 4), (5, 4), (6, 7), (7, 7)] {
            let log = world.shard().log(&partition(0)).unwrap();
            let found = log.first_unstable_offset(Offset(high_watermark)).unwrap();
            assert!(found <= Offset(limit), "{found} at the high watermark {high_watermark}");
        }
        check_first_unstable(&mut world, 8, Some(7));
        world.disk = world.disk.after_kill();
        world.reopen().unwrap();
    }
}

/// A follower has only the batches, and must return the same as the leader if it is elected.
#[test]
fn a_follower_knows_the_same_transactions() {
    let mut world = world();
    world.create(1).unwrap();
    // The model does not know what the follower appends.
    world.logs.remove(&1);
    for round in 0..120 {
        for producer in 20..23 {
            world.append_in_transaction(0, producer).unwrap();
            if (round + producer) % 4 == 0 {
                world.end_transaction(0, producer, round % 3 == 0).unwrap();
            }
        }
        if round % 10 == 0 {
            world.flush().unwrap();
            world.maintain(5_000).unwrap();
        }
    }
    let batches = read_all(&world.shard().log(&partition(0)).unwrap().reader());
    for some in batches.chunks(50) {
        let fetched = Bytes::from(some.concat());
        let _ = world.shard().append_batches(&partition(1), &fetched, NOW).unwrap();
    }
    world.flush().unwrap();
    let known = |world: &mut World, number: i32| -> (Vec<AbortedTransaction>, Option<Offset>) {
        let log = world.shard().log(&partition(number)).unwrap();
        let (start, end) = (log.log_start(), log.log_end());
        assert!(log.reader().segment_count() > 2);
        let aborted = log.reader().aborted_transactions(start, end).unwrap();
        (aborted, log.first_unstable_offset(end))
    };
    let of_leader = known(&mut world, 0);
    assert!(of_leader.0.len() > 20);
    assert_eq!(known(&mut world, 1), of_leader);
    world.disk = world.disk.after_power_cut(3);
    world.reopen().unwrap();
    assert_eq!(known(&mut world, 0), of_leader);
    assert_eq!(known(&mut world, 1), of_leader);
}
