//! Which records a transaction accepts, when their batches are sent, and what a failure means for them.

use super::*;

const CODE: ErrorCode = ErrorCode::TransactionAbortable;

fn transactional() -> Accumulator {
    let transactional_id = Some("billing-1".to_owned());
    accumulator(&ProducerConfig { transactional_id, ..ProducerConfig::default() })
}

/// Why a record is not accepted.
fn rejection(accumulator: &mut Accumulator, now: Instant) -> Option<ProduceError> {
    let record = ProducerRecord::new("t", "rejected").partition(0);
    accumulator.append(&record, 27, 0, now).err()
}

/// The header of the only due batch, which belongs to partition 0.
#[track_caller]
fn send_header(accumulator: &mut Accumulator, now: Instant) -> BatchHeader {
    let due = check_drain(accumulator, true, now, "1: 0×1").pop().unwrap();
    BatchHeader::parse(&due.outgoing.build().unwrap()).unwrap()
}

#[test]
fn records_need_an_open_transaction() {
    let now = clock::now();
    let mut accumulator = transactional();
    assert!(matches!(rejection(&mut accumulator, now), Some(ProduceError::NoTransaction)));
    accumulator.begin_transaction(false);
    assert!(accumulator.is_transaction_empty());
    append(&mut accumulator, 0, "a", now);
    assert!(!accumulator.is_transaction_empty());
    accumulator.close_transaction();
    assert!(matches!(rejection(&mut accumulator, now), Some(ProduceError::NoTransaction)));
    assert!(send_header(&mut accumulator, now).attributes.is_transactional());
}

#[test]
fn partitions_are_added_before_their_first_batch() {
    let now = clock::now();
    let mut accumulator = transactional();
    for _ in 0..2 {
        accumulator.begin_transaction(true);
        append(&mut accumulator, 0, "a", now);
        append(&mut accumulator, 1, "b", now);
        let drained = accumulator.drain(true, |_| true, now);
        assert!(drained.requests.is_empty());
        assert_eq!(drained.partitions_to_add.keys, [(0, 0), (0, 1)]);
        accumulator.on_partitions_added(&drained.partitions_to_add);
        for due in check_drain(&mut accumulator, true, now, "1: 0×1; 2: 1×1") {
            respond(&mut accumulator, due, ErrorCode::None, now);
        }
        append(&mut accumulator, 1, "c", now);
        let due = check_drain(&mut accumulator, true, now, "2: 1×1").pop().unwrap();
        respond(&mut accumulator, due, ErrorCode::None, now);
        assert!(!accumulator.needs_epoch());
        let identity = accumulator.identity().unwrap();
        accumulator.finish_transaction(identity);
    }
}

#[test]
fn one_failed_batch_fails_the_transaction() {
    let now = clock::now();
    let mut accumulator = transactional();
    accumulator.begin_transaction(false);
    let rejected = append(&mut accumulator, 0, "a", now).delivery;
    let due = check_drain(&mut accumulator, true, now, "1: 0×1").pop().unwrap();
    let waiting = append(&mut accumulator, 1, "b", now).delivery;
    respond(&mut accumulator, due, CODE, now);
    assert!(matches!(failure(rejected), ProduceError::Rejected { code: CODE, .. }));
    let rejection = rejection(&mut accumulator, now);
    assert!(matches!(rejection, Some(ProduceError::TransactionFailed { code: Some(CODE), .. })));
    check_drain(&mut accumulator, true, now, "");
    assert!(failure(waiting).is_abortable());
    assert!(accumulator.is_empty());

    accumulator.abort_waiting();
    accumulator.finish_transaction(ProducerIdAndEpoch { id: 1, epoch: 1 });
    accumulator.begin_transaction(false);
    append(&mut accumulator, 0, "c", now);
    let header = send_header(&mut accumulator, now);
    assert_eq!((header.producer_epoch.0, header.base_sequence), (1, 0));
}

#[test]
fn a_batch_of_an_aborted_transaction_is_not_sent_again() {
    let now = clock::now();
    for code in [ErrorCode::NotLeaderOrFollower, ErrorCode::InvalidProducerEpoch] {
        let mut accumulator = transactional();
        accumulator.begin_transaction(false);
        let aborted = append(&mut accumulator, 0, "a", now).delivery;
        let due = check_drain(&mut accumulator, true, now, "1: 0×1").pop().unwrap();
        accumulator.abort_waiting();
        accumulator.abort_in_flight();
        assert!(failure(aborted).is_abortable());
        assert!(accumulator.needs_epoch(), "the batch may be written later");
        accumulator.finish_transaction(ProducerIdAndEpoch { id: 1, epoch: 1 });

        accumulator.begin_transaction(false);
        append(&mut accumulator, 0, "b", now);
        check_drain(&mut accumulator, true, now, "");
        respond(&mut accumulator, due, code, now);
        assert!(accumulator.transaction_failure().is_none(), "{code:?}");
        assert_eq!(send_header(&mut accumulator, now).producer_epoch.0, 1);
    }
}

#[test]
fn a_batch_waits_shortly_for_the_previous_transaction() {
    let start = clock::now();
    let mut accumulator = transactional();
    accumulator.begin_transaction(false);
    append(&mut accumulator, 0, "a", start);
    let due = check_drain(&mut accumulator, true, start, "1: 0×1").pop().unwrap();
    respond(&mut accumulator, due, ErrorCode::ConcurrentTransactions, start);
    check_drain(&mut accumulator, true, start, "");
    check_drain(&mut accumulator, true, start + Duration::from_millis(11), "1: 0×1");
}
