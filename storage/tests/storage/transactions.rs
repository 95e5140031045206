//! Transactions in a log: which batches it accepts, and which records readers receive.

use bytes::Bytes;
use varve_protocol::records::EndTransactionMarker;
use varve_protocol::records::ValidatedBatch;
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs};
use varve_storage::{AbortedTransaction, AppendError, AppendOrigin, Appended};

use crate::fixture::{Fixture, marker, partition, read_all, transactional_batch, verified_from};

const NOW: TimestampMs = TimestampMs(10_000);
const PRODUCER: i64 = 4;

fn append(
    fixture: &mut Fixture,
    batch: &ValidatedBatch,
    verified_at: Option<i64>,
) -> Result<Appended, AppendError> {
    let check = verified_at.map(Offset).map(verified_from);
    let is_marker = batch.header.attributes.is_control();
    let origin = if is_marker { AppendOrigin::Coordinator } else { AppendOrigin::Client };
    fixture.shard().append(&partition(0), batch, LeaderEpoch(0), origin, check, NOW)
}

fn records(epoch: i16, sequence: i32) -> ValidatedBatch {
    transactional_batch(PRODUCER, epoch, sequence, NOW)
}

fn end(epoch: i16, is_commit: bool, coordinator_epoch: i32) -> ValidatedBatch {
    marker(
        PRODUCER,
        epoch,
        EndTransactionMarker { is_commit, coordinator_epoch, number: None },
        NOW,
    )
}

#[track_caller]
fn check_first_unstable(fixture: &mut Fixture, high_watermark: i64, expected: Option<i64>) {
    let log = fixture.shard().log(&partition(0)).unwrap();
    let found = log.first_unstable_offset(Offset(high_watermark));
    assert_eq!(found, expected.map(Offset));
}

#[test]
fn a_late_batch_does_not_open_a_transaction() {
    let mut fixture = Fixture::with_log(9);
    let rejected = append(&mut fixture, &records(0, 0), None);
    assert_eq!(rejected, Err(AppendError::TransactionNotVerified));
    let _ = append(&mut fixture, &records(0, 0), Some(0)).unwrap();
    check_first_unstable(&mut fixture, 1, Some(0));
    let _ = append(&mut fixture, &end(0, true, 3), None).unwrap();
    check_first_unstable(&mut fixture, 1, Some(0));
    check_first_unstable(&mut fixture, 2, None);
    // The partition was verified for the transaction that has just ended.
    let rejected = append(&mut fixture, &records(0, 1), Some(0));
    assert_eq!(rejected, Err(AppendError::TransactionNotVerified));
    // These can be new records with a sequence that was used before.
    let rejected = append(&mut fixture, &records(0, 0), Some(0));
    assert_eq!(rejected, Err(AppendError::UnknownProducer { found: 0 }));
    let _ = append(&mut fixture, &records(0, 1), Some(2)).unwrap();
    let fenced = append(&mut fixture, &end(0, true, 2), None);
    assert_eq!(fenced, Err(AppendError::CoordinatorFenced { current: 3, found: 2 }));
    let _ = append(&mut fixture, &end(1, false, 3), None).unwrap();
    let old = append(&mut fixture, &records(0, 2), Some(9));
    assert_eq!(old, Err(AppendError::InvalidProducerEpoch { current: 1, found: 0 }));
}

/// Regression: after a restart, a log knew only the last transaction of each producer. If the high
/// watermark was far behind, consumers read records of earlier ones before their markers.
#[test]
fn a_restart_forgets_no_uncommitted_marker() {
    let mut fixture = Fixture::with_log(9);
    // The model does not know the markers.
    fixture.logs.remove(&0);
    // Each transaction has a record and a marker.
    for number in 0..3 {
        let _ = append(&mut fixture, &records(0, number), Some(i64::from(number) * 2)).unwrap();
        let _ = append(&mut fixture, &end(0, number % 2 == 0, 3), None).unwrap();
    }
    // The last marker is repeated. Then another transaction begins.
    let _ = append(&mut fixture, &end(0, true, 3), None).unwrap();
    let _ = append(&mut fixture, &records(0, 3), Some(7)).unwrap();
    fixture.flush().unwrap();
    // The first start reads the journal, the second one the checkpoint.
    for _ in 0..3 {
        for (high_watermark, limit) in [(1, 0), (2, 2), (3, 2), (4, 4), (5, 4), (6, 7), (7, 7)] {
            let log = fixture.shard().log(&partition(0)).unwrap();
            let found = log.first_unstable_offset(Offset(high_watermark)).unwrap();
            assert!(found <= Offset(limit), "{found} at the high watermark {high_watermark}");
        }
        check_first_unstable(&mut fixture, 8, Some(7));
        fixture.disk = fixture.disk.after_kill();
        fixture.reopen().unwrap();
    }
}

/// A follower has only the batches, and must return the same as the leader if it is elected.
#[test]
fn a_follower_knows_the_same_transactions() {
    let mut fixture = Fixture::with_log(9);
    fixture.create(1).unwrap();
    // The model does not know what the follower appends.
    fixture.logs.remove(&1);
    for round in 0..120 {
        for producer in 20..23 {
            fixture.append_in_transaction(0, producer).unwrap();
            if (round + producer) % 4 == 0 {
                fixture.end_transaction(0, producer, round % 3 == 0).unwrap();
            }
        }
        if round % 10 == 0 {
            fixture.flush().unwrap();
            fixture.maintain(5_000).unwrap();
        }
    }
    let batches = read_all(&fixture.reader(0));
    for some in batches.chunks(50) {
        let fetched = Bytes::from(some.concat());
        let _ = fixture.shard().append_batches(&partition(1), &fetched, NOW).unwrap();
    }
    fixture.flush().unwrap();
    let known = |fixture: &mut Fixture, number: i32| -> (Vec<AbortedTransaction>, Option<Offset>) {
        let log = fixture.shard().log(&partition(number)).unwrap();
        let start = log.log_start();
        let end = log.log_end();
        assert!(log.reader().segment_count() > 2);
        let aborted = log.reader().aborted_transactions(start, end).unwrap();
        (aborted, log.first_unstable_offset(end))
    };
    let of_leader = known(&mut fixture, 0);
    assert!(of_leader.0.len() > 20);
    assert_eq!(known(&mut fixture, 1), of_leader);
    fixture.restart_after_power_cut(3);
    assert_eq!(known(&mut fixture, 0), of_leader);
    assert_eq!(known(&mut fixture, 1), of_leader);
}
