use varve_protocol::records::{Attributes, MAGIC as BATCH_MAGIC};
use varve_protocol::vocabulary::{LeaderEpoch, PartitionIndex, TimestampMs, TopicId};

use super::*;

type Validation = Result<SequenceOutcome, SequenceError>;

fn header(producer: i64, epoch: i16, sequence: i32, count: i32, offset: i64) -> BatchHeader {
    BatchHeader {
        base_offset: Offset(offset),
        batch_length: 49,
        partition_leader_epoch: LeaderEpoch(0),
        magic: BATCH_MAGIC,
        crc: 0,
        attributes: Attributes(0),
        last_offset_delta: count - 1,
        base_timestamp: TimestampMs(0),
        max_timestamp: TimestampMs(7),
        producer_id: ProducerId(producer),
        producer_epoch: ProducerEpoch(epoch),
        base_sequence: sequence,
        record_count: count,
    }
}

/// Applies each `(epoch, sequence, count)`, and checks the result for the last one.
/// Validates a batch after these were applied. A batch is its epoch, its sequence and its count.
fn validate(applied: &[(i16, i32, i32)], validated: (i16, i32, i32)) -> Validation {
    let mut states = ProducerStates::default();
    let mut offset = 100;
    for (epoch, sequence, count) in applied {
        states.apply(&header(9, *epoch, *sequence, *count, offset), None, 1);
        offset += i64::from(*count);
    }
    states.validate(&header(9, validated.0, validated.1, validated.2, -1), None)
}

#[track_caller]
fn check(applied: &[(i16, i32, i32)], validated: (i16, i32, i32), expected: Validation) {
    assert_eq!(validate(applied, validated), expected);
}

#[track_caller]
fn check_duplicate(applied: &[(i16, i32, i32)], validated: (i16, i32, i32), base_offset: i64) {
    match validate(applied, validated) {
        Ok(SequenceOutcome::Duplicate(batch)) => assert_eq!(batch.base_offset, base_offset),
        other => panic!("no duplicate but {other:?}"),
    }
}

/// The states after they were written to a snapshot at this offset, and read again.
fn stored(states: &ProducerStates, offset: i64) -> ProducerStates {
    let file = states.encode_snapshot(&TopicIdPartition::default(), offset, 1);
    ProducerStates::decode_snapshot(&file, None, offset).unwrap().0
}

const APPEND: Validation = Ok(SequenceOutcome::Append);

fn out_of_order(expected: i32, found: i32) -> Validation {
    Err(SequenceError::OutOfOrder { expected, found })
}

#[test]
fn uploaded_producers_complete_a_log_without_snapshots() {
    // The producer, epoch and sequence at each offset.
    let mut log = vec![(1, 0, 0), (2, 0, 0), (3, 0, 0), (2, 0, 1), (3, 1, 0), (4, 0, 0)];
    log.extend((2..8).map(|sequence| (2, 0, sequence)));
    let end = log.len() as i64;
    let headers = |offsets: Range<i64>| {
        let batches = (0..).zip(&log).filter(move |entry| offsets.contains(&entry.0));
        batches.map(|(offset, (id, epoch, sequence))| header(*id, *epoch, *sequence, 1, offset))
    };
    let replay = |states: &mut ProducerStates, offsets| {
        headers(offsets).for_each(|header| _ = states.apply(&header, None, 1));
    };
    let mut expected = ProducerStates::default();
    replay(&mut expected, 0..end);
    let mut uploaded = ProducerHistory::default();
    for uploaded_end in 1..=end {
        let mut segment = ProducerHistory::default();
        headers(uploaded_end - 2..uploaded_end)
            .for_each(|header| segment.apply(&header, &bytes::Bytes::new(), TimestampMs(1)));
        uploaded.merge(&segment);
        for gap in (1..=uploaded_end).flat_map(|end| (0..end).map(move |start| start..end)) {
            for log_end in gap.end..=end {
                let mut states = ProducerStates::default();
                replay(&mut states, 0..gap.start);
                states.note_gap(gap.clone(), None, 0);
                replay(&mut states, gap.end..log_end);
                assert_eq!(states.start(), gap.end);
                states.complete(&uploaded);
                assert_eq!(states.start(), 0);
                replay(&mut states, log_end..end);
                assert_eq!(stored(&states, end).producers, stored(&expected, end).producers);
            }
        }
    }
}

#[test]
fn an_unknown_producer_begins_at_zero_unless_the_log_may_have_forgotten_it() {
    let is_rejected = |states: &ProducerStates, sequence, log_end| {
        states.lacks_first_batch(&header(9, 0, sequence, 1, -1), Offset(log_end))
    };
    let mut states = ProducerStates::default();
    assert!(is_rejected(&states, 3, 0));
    assert!(!is_rejected(&states, 0, 0));
    // A follower has started at the log start of its leader.
    assert!(!is_rejected(&states, 3, 5));
    states.apply(&header(1, 0, 0, 2, 0), None, 1);
    states.apply(&header(-1, -1, -1, 3, 2), None, 1);
    states.expire(2, 10, 10);
    assert!(is_rejected(&states, 3, 5));
    assert!(!states.lacks_first_batch(&header(1, 0, 2, 1, -1), Offset(5)));
    assert!(is_rejected(&stored(&states, 5), 3, 5));

    let losses: [fn(&mut ProducerStates); 3] = [
        |states| states.expire(11, 10, 10),
        |states| states.bound(0),
        // Compaction has removed the batch at offset 5 before this replica copied it.
        |states| assert_eq!(states.apply(&header(1, 0, 2, 1, 6), None, 1), None),
    ];
    for (lose, log_end) in losses.into_iter().zip([5, 5, 7]) {
        let mut states = states.clone();
        lose(&mut states);
        assert!(!is_rejected(&states, 3, log_end));
        states.apply(&header(2, 0, 0, 1, log_end), None, 12);
        assert!(!is_rejected(&states, 3, log_end + 1));
    }
}

#[test]
fn the_last_timestamp_comes_from_the_batch() {
    let mut states = ProducerStates::default();
    states.apply(&transactional(1, 0, 0, 0), None, 100);
    assert_eq!(states.summaries()[0].last_timestamp, 7);
    let marker = BatchHeader { max_timestamp: TimestampMs(8), ..control(1, 0, 1) };
    states.apply(&marker, Some(COMMIT), 200);
    assert_eq!(states.summaries()[0].last_timestamp, 8);
}

#[test]
fn sequences_follow_each_other() {
    check(&[(0, 0, 3)], (0, 3, 1), APPEND);
    check(&[(0, 0, 3)], (0, 4, 1), out_of_order(3, 4));
    check(&[(0, 0, 3)], (0, 1, 1), out_of_order(3, 1));
}

#[test]
fn sequences_wrap() {
    check(&[(0, i32::MAX - 1, 2)], (0, 0, 5), APPEND);
    check(&[(0, i32::MAX - 1, 4)], (0, 2, 5), APPEND);
    check_duplicate(&[(0, i32::MAX - 1, 4)], (0, i32::MAX - 1, 4), 100);
}

#[test]
fn the_last_five_batches_are_recognised() {
    let six = [(0, 0, 2), (0, 2, 2), (0, 4, 2), (0, 6, 2), (0, 8, 2), (0, 10, 2)];
    check_duplicate(&six, (0, 10, 2), 110);
    check_duplicate(&six, (0, 2, 2), 102);
    check(&six, (0, 0, 2), out_of_order(12, 0));
    // The first sequence is the same, but the count differs, so this is not a duplicate.
    check(&six, (0, 10, 1), out_of_order(12, 10));
}

#[test]
fn epochs_fence_and_begin_at_zero() {
    check(&[(3, 0, 1)], (2, 1, 1), Err(SequenceError::OldEpoch { current: 3, found: 2 }));
    check(&[(3, 0, 1)], (4, 0, 1), APPEND);
    check(&[(3, 0, 1)], (4, 1, 1), out_of_order(0, 1));
    // A batch of the old epoch does not make the new epoch's first batch a duplicate.
    check(&[(3, 0, 1), (4, 0, 1)], (4, 1, 1), APPEND);
}

#[test]
fn the_snapshot_holds_everything() {
    let mut states = ProducerStates::default();
    for sequence in 0..9 {
        states.apply(&header(1, 0, sequence, 1, i64::from(sequence)), None, 5);
    }
    states.apply(&header(2, 7, 0, 10, 9), None, 6);
    let file = states.encode_snapshot(&TopicIdPartition::default(), 19, 3);
    assert_eq!(ProducerStates::decode_snapshot(&file, None, 19).unwrap(), (states, 3));
    assert!(ProducerStates::decode_snapshot(&file, None, 20).is_err());
    for end in 0..file.len() {
        assert!(ProducerStates::decode_snapshot(&file[..end], None, 19).is_err());
    }
}

#[test]
fn expiry_and_bound_take_the_oldest() {
    let mut states = ProducerStates::default();
    for producer in 0..100 {
        states.apply(&header(producer, 0, 0, 1, producer), None, producer);
    }
    states.expire(100, 90, 1_000);
    assert_eq!(states.len(), 89);
    states.bound(32);
    assert_eq!(states.len(), 30);
    assert!(states.summaries().iter().all(|summary| summary.producer_id.0 >= 70));
}

/// Regression: a new replica evicted the lowest IDs, which can be the busiest producers.
#[test]
fn replicas_evict_the_same_producers_whenever_they_copy_the_log() {
    let kept = |time_of: fn(i64) -> i64| {
        let mut states = ProducerStates::default();
        for offset in 0..100 {
            states.apply(&header(100 - offset, 0, 0, 1, offset), None, time_of(offset));
            states.bound(32);
        }
        Vec::from_iter(states.summaries().iter().map(|summary| summary.producer_id))
    };
    assert_eq!(kept(|_| 500), kept(|offset| offset));
}

/// Regression: with too many of them, every append searched for others to remove.
#[test]
fn producers_with_an_open_transaction_do_not_count() {
    let mut states = ProducerStates::default();
    for producer in 0..40 {
        states.apply(&transactional(producer, 0, 0, producer), None, 1);
    }
    for producer in 40..50 {
        states.apply(&header(producer, 0, 0, 1, producer), None, 2);
    }
    states.bound(16);
    assert_eq!(states.len(), 50);
}

fn transactional(producer: i64, epoch: i16, sequence: i32, offset: i64) -> BatchHeader {
    let attributes = Attributes(0).with_transactional(true);
    BatchHeader { attributes, ..header(producer, epoch, sequence, 1, offset) }
}

fn control(producer: i64, epoch: i16, offset: i64) -> BatchHeader {
    let attributes = Attributes(0).with_transactional(true).with_control(true);
    BatchHeader { attributes, ..header(producer, epoch, -1, 1, offset) }
}

const COMMIT: EndTransactionMarker =
    EndTransactionMarker { is_commit: true, coordinator_epoch: 5, number: None };
const ABORT: EndTransactionMarker =
    EndTransactionMarker { is_commit: false, coordinator_epoch: 5, number: None };

/// Producer 1 has a transaction from offset 10 on, which the marker at offset 20 has ended.
fn ended(marker: EndTransactionMarker, epoch: i16) -> ProducerStates {
    let mut states = ProducerStates::default();
    states.apply(&transactional(1, 3, 0, 10), None, 1);
    states.apply(&control(1, epoch, 20), Some(marker), 2);
    states
}

#[test]
fn a_producer_is_not_active_after_its_transaction() {
    let mut states = ended(COMMIT, 3);
    assert!(!states.evicts_active(1, 0));
    states.apply(&header(2, 0, 0, 1, 21), None, 5);
    assert!(!states.evicts_active(1, 0), "the eviction removes only the first producer");
    assert!(states.evicts_active(EVICTED_DIVISOR, 5));
    assert!(!states.evicts_active(EVICTED_DIVISOR, 6));
}

fn verified(from: i64, starts_at_zero: bool) -> TransactionCheck {
    TransactionCheck { verified_from: Offset(from), coordinator_epoch: i32::MAX, starts_at_zero }
}

#[track_caller]
fn check_records(states: &ProducerStates, verified_from: Option<i64>, expected: bool) {
    let check = verified_from.map(|offset| verified(offset, false));
    let expected = if expected { Ok(()) } else { Err(TransactionError::NotVerified) };
    assert_eq!(states.check_records(&transactional(1, 3, 1, -1), check), expected);
}

#[test]
fn a_transaction_only_begins_if_it_was_verified_after_the_last_marker() {
    let mut states = ended(COMMIT, 3);
    check_records(&states, None, false);
    check_records(&states, Some(20), false);
    check_records(&states, Some(21), true);
    states.apply(&transactional(1, 3, 1, 21), None, 3);
    check_records(&states, Some(20), true);
    check_records(&states, None, false);
    check_records(&ProducerStates::default(), Some(0), true);
    let mismatch = states.check_records(&header(1, 3, 2, 1, -1), None);
    assert_eq!(mismatch, Err(TransactionError::Mismatch));
    assert_eq!(states.check_records(&header(2, 3, 2, 1, -1), None), Ok(()));
}

/// Regression: a replaced coordinator confirmed a late batch of a transaction that its successor had
/// aborted. The batch became part of the next transaction.
#[test]
fn a_confirmation_of_a_replaced_coordinator_begins_no_transaction() {
    let states = ended(EndTransactionMarker { coordinator_epoch: 5, ..COMMIT }, 3);
    let check = |coordinator_epoch| {
        let check = TransactionCheck { coordinator_epoch, ..verified(21, false) };
        states.check_records(&transactional(1, 3, 1, -1), Some(check))
    };
    assert_eq!((check(4), check(5)), (Err(TransactionError::NotVerified), Ok(())));
}

#[test]
fn an_unknown_producer_starts_a_transaction_with_sequence_0() {
    let states = ProducerStates::default();
    let check = Some(verified(0, true));
    assert_eq!(states.validate(&transactional(1, 3, 5, -1), check), out_of_order(0, 5));
    assert_eq!(states.validate(&transactional(1, 3, 0, -1), check), APPEND);
    assert_eq!(states.validate(&control(1, 3, -1), check), APPEND);
    // Its state may have expired.
    assert_eq!(states.validate(&header(1, 3, 5, 1, -1), None), APPEND);
    assert_eq!(states.validate(&transactional(1, 3, 5, -1), Some(verified(0, false))), APPEND);
}

#[test]
fn a_marker_in_a_new_epoch_restarts_the_sequence() {
    let states = ended(COMMIT, 4);
    let old_epoch = SequenceError::OldEpoch { current: 4, found: 3 };
    assert_eq!(states.validate(&transactional(1, 3, 1, -1), None), Err(old_epoch));
    assert_eq!(states.validate(&transactional(1, 4, 1, -1), None), out_of_order(0, 1));
    assert_eq!(states.validate(&transactional(1, 4, 0, -1), None), APPEND);
    // In the same epoch, the sequence continues.
    assert_eq!(ended(COMMIT, 3).validate(&transactional(1, 3, 1, -1), None), APPEND);
}

/// Regression: librdkafka got a fatal error from a replica that had copied only its last marker.
#[test]
fn a_marker_without_its_records_does_not_restart_the_sequence() {
    for (start, expected) in [(20, APPEND), (0, out_of_order(0, 2))] {
        let mut states = ProducerStates::starting_at(start);
        states.apply(&control(1, 3, start), Some(COMMIT), 1);
        assert_eq!(states.validate(&transactional(1, 3, 2, -1), None), expected);
    }
}

/// It was acknowledged as a duplicate of the aborted batch, so a committed record was lost.
#[test]
fn a_sequence_of_an_ended_transaction_is_no_duplicate() {
    let states = ended(ABORT, 3);
    assert_eq!(states.validate(&transactional(1, 3, 0, -1), None), Err(SequenceError::Reused));
}

#[test]
fn a_marker_in_the_same_epoch_ends_only_its_own_transaction() {
    let marker = |number| EndTransactionMarker { number: NonZeroU64::new(number), ..COMMIT };
    let accepted = |states: &ProducerStates| {
        [6, 7, 8]
            .map(|number| states.check_marker(&control(1, 3, -1), marker(number), false).is_ok())
    };
    let mut states = ended(marker(7), 3);
    assert_eq!(accepted(&states), [false, true, true]);
    states.apply(&transactional(1, 3, 1, 21), None, 3);
    let tp = TopicIdPartition { topic_id: TopicId(1), partition: PartitionIndex(0) };
    let (restored, _) =
        ProducerStates::decode_snapshot(&states.encode_snapshot(&tp, 22, 0), None, 22).unwrap();
    assert_eq!(accepted(&restored), [false, false, true]);
}

#[test]
fn late_markers_are_rejected() {
    let mut states = ended(COMMIT, 4);
    let older = EndTransactionMarker { coordinator_epoch: 4, ..COMMIT };
    let fenced = TransactionError::CoordinatorFenced { current: 5, found: 4 };
    assert_eq!(states.check_marker(&control(1, 4, -1), older, false), Err(fenced));
    assert_eq!(states.check_marker(&control(2, 4, -1), older, false), Ok(()));
    // A repetition has no effect until the next transaction begins.
    assert_eq!(states.check_marker(&control(1, 4, -1), COMMIT, true), Ok(()));
    states.apply(&transactional(1, 4, 0, 21), None, 3);
    let old_marker = TransactionError::OldMarker { current: 4, found: 4 };
    assert_eq!(states.check_marker(&control(1, 4, -1), COMMIT, true), Err(old_marker));
    assert_eq!(states.check_marker(&control(1, 5, -1), COMMIT, true), Ok(()));
    assert_eq!(states.check_marker(&control(1, 4, -1), COMMIT, false), Ok(()));
}

#[test]
fn a_snapshot_contains_transactions() {
    let mut states = ended(ABORT, 3);
    states.apply(&transactional(2, 0, 0, 30), None, 3);
    let aborted = AbortedTransaction {
        producer_id: ProducerId(1),
        first_offset: Offset(10),
        last_offset: Offset(20),
    };
    assert_eq!(states.aborted(), [aborted]);
    assert!(ended(COMMIT, 3).aborted().is_empty());
    let decoded = stored(&states, 31);
    assert_eq!(decoded, states);
    assert_eq!(decoded.first_unstable_offset(Offset(20)), Some(Offset(10)));
    assert_eq!(decoded.first_unstable_offset(Offset(21)), Some(Offset(30)));
    assert_eq!(decoded.summaries()[0].coordinator_epoch, Some(5));
}

#[test]
fn restored_producers_that_were_removed_are_found() {
    let bug = varve_sabotage::Sabotage::RestoreRemovedProducers;
    varve_sabotage::assert_found(bug, changes_restore_the_states_or_are_rejected, "left == right");
}

#[test]
fn changes_restore_the_states_or_are_rejected() {
    let mut states = ended(ABORT, 3);
    states.apply(&transactional(2, 0, 0, 21), None, 2);
    states.apply(&transactional(3, 0, 0, 22), None, 2);
    for producer in 30..100 {
        states.apply(&header(producer, 0, 0, 1, producer), None, producer);
    }
    let base = stored(&states, 100);
    states.apply(&control(2, 0, 100), Some(ABORT), 100);
    states.apply(&header(40, 0, 1, 1, 101), None, 100);
    states.apply(&header(7, 0, 0, 1, 102), None, 100);
    states.expire(100, 65, 1_000);
    states.bound(48);
    let tp = TopicIdPartition::default();
    let range = ChangedRange { tp, generation: 1, start: 100, end: 103, headers_crc: 5 };
    let file = states.encode_changes(&range);
    assert_eq!(base.with_changes(&file, &range).unwrap(), stored(&states, 103));
    assert!(base.with_changes(&file, &ChangedRange { headers_crc: 6, ..range }).is_err());
    assert!(ended(ABORT, 3).with_changes(&file, &range).is_err());
    for end in 0..file.len() {
        assert!(base.with_changes(&file[..end], &range).is_err());
    }
}
