//! When batches are sent and retried, and how they fail.

mod many_partitions;
mod retries;
mod transactions;

use super::*;
use crate::clock;
use crate::error::RequestError;
use crate::net::test_topic;
use crate::producer::schedule::BrokerLane;
use std::collections::BTreeSet;
use varve_protocol::backoff::{Backoff, Jitter};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::records::BatchHeader;

fn accumulator(config: &ProducerConfig) -> Accumulator {
    let backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
    let mut accumulator = Accumulator::new(config, backoff, 1, Arc::default(), 7);
    accumulator.set_identity(ProducerIdAndEpoch { id: 1, epoch: 0 });
    accumulator.set_topic(&Arc::new(test_topic("t", &[Some(1), Some(2)])));
    accumulator
}

fn append(accumulator: &mut Accumulator, partition: i32, value: &str, now: Instant) -> Appended {
    let record = ProducerRecord::new("t", value.to_owned()).partition(partition);
    accumulator.append(&record, value.len() + 20, 0, now).unwrap()
}

/// Formats the result of a drain as `broker: partition×records …; broker: …`.
#[track_caller]
fn check_drain(
    accumulator: &mut Accumulator,
    must_flush: bool,
    now: Instant,
    expected: &str,
) -> Vec<ReadyBatch> {
    let drained = accumulator.drain(must_flush, |_| true, now);
    let mut lines = Vec::new();
    let mut all = Vec::new();
    for (BrokerLane { broker, .. }, due) in drained.requests {
        let batches: Vec<String> = due
            .iter()
            .map(|due| {
                let (topic, partition) = due.reference.key;
                let queue = &accumulator.topics[topic as usize].queues[partition as usize];
                let batch = queue.in_flight.iter().find(|batch| batch.id == due.reference.id);
                format!("{partition}×{}", batch.map_or(0, |batch| batch.record_count))
            })
            .collect();
        lines.push(format!("{broker}: {}", batches.join(" ")));
        all.extend(due);
    }
    assert_eq!(lines.join("; "), expected);
    all
}

#[test]
fn a_batch_waits_for_linger_or_fullness_or_pressure() {
    let config = ProducerConfig { batch_size: 200, ..ProducerConfig::default() };
    let start = clock::now();
    let mut accumulator = accumulator(&config);
    assert!(append(&mut accumulator, 0, "a", start).must_wake, "a new batch has to be timed");
    assert!(!append(&mut accumulator, 0, "b", start).must_wake);
    check_drain(&mut accumulator, false, start, "");
    check_drain(&mut accumulator, false, start + config.linger, "1: 0×2");
    append(&mut accumulator, 1, "c", start);
    check_drain(&mut accumulator, true, start, "2: 1×1");
    let mut accumulator = self::accumulator(&config);
    for _ in 0..10 {
        append(&mut accumulator, 0, "0123456789", start);
    }
    check_drain(&mut accumulator, false, start, "1: 0×7");
}

#[test]
fn unconnected_brokers_and_missing_leaders_are_reported() {
    let mut accumulator = accumulator(&ProducerConfig::default());
    let now = clock::now();
    append(&mut accumulator, 0, "a", now);
    let drained = accumulator.drain(true, |_| false, now);
    assert_eq!(
        (drained.wanted, drained.requests.len()),
        (BTreeSet::from([BrokerLane { broker: 1, lane: 0 }]), 0)
    );
    accumulator.set_topic(&Arc::new(test_topic("t", &[None, Some(2)])));
    let drained = accumulator.drain(true, |_| true, now);
    assert_eq!(drained.leaderless.len(), 1);
}

#[test]
fn a_timed_out_record_reports_whether_it_may_be_written() {
    let config = ProducerConfig::default();
    let start = clock::now();
    let late = start + config.delivery_timeout;
    let mut accumulator = accumulator(&config);
    let never_sent = append(&mut accumulator, 0, "a", start).delivery;
    let drained = accumulator.drain(false, |_| false, late);
    assert!(drained.released_bytes > 0);
    let sent = append(&mut accumulator, 1, "b", start).delivery;
    let due = check_drain(&mut accumulator, true, start, "2: 1×1");
    let _ = accumulator.drain(false, |_| true, late);
    let error = failure(never_sent);
    assert!(matches!(error, ProduceError::TimedOut { possibly_written: false, .. }), "{error}");
    let error = failure(sent);
    assert!(matches!(error, ProduceError::TimedOut { possibly_written: true, .. }), "{error}");
    // Its response releases the memory, and nothing is counted twice.
    let acknowledged = SendResult::Acknowledged { base_offset: 0, append_time_ms: None, size: 9 };
    let follow_up = accumulator.on_response(&due[0].reference, acknowledged, Jitter::NONE, late);
    assert!(follow_up.released_bytes > 0 && accumulator.is_empty());
    assert_eq!(accumulator.signal.outstanding.load(Ordering::Relaxed), 0);
    assert_eq!(accumulator.stats.records_failed, 2);
}

/// Fails a batch after one rejection. Returns whether it may be written, and the sequence of the next batch (`None` if
/// that has another epoch).
fn give_up_after(code: ErrorCode) -> (bool, Option<i32>) {
    let config = ProducerConfig::default();
    let start = clock::now();
    let late = start + config.delivery_timeout;
    let mut accumulator = accumulator(&config);
    let delivery = append(&mut accumulator, 0, "a", start).delivery;
    let due = check_drain(&mut accumulator, true, start, "1: 0×1").pop().unwrap();
    respond(&mut accumulator, due, code, start);
    check_drain(&mut accumulator, true, late, "");
    let error = failure(delivery);
    append(&mut accumulator, 0, "b", late);
    let due = check_drain(&mut accumulator, true, late, "1: 0×1").pop().unwrap();
    let header = BatchHeader::parse(&due.outgoing.build().unwrap()).unwrap();
    (error.possibly_written(), (header.producer_epoch.0 == 0).then_some(header.base_sequence))
}

/// Otherwise the new batch waits until something else wakes the sender: up to `metadata_max_age`.
#[test]
fn a_batch_after_an_expired_retry_wakes_the_sender() {
    let config = ProducerConfig::default();
    let start = clock::now();
    let late = start + config.delivery_timeout;
    let mut accumulator = accumulator(&config);
    append(&mut accumulator, 0, "a", start);
    let due = check_drain(&mut accumulator, true, start, "1: 0×1").pop().unwrap();
    respond(&mut accumulator, due, ErrorCode::NotEnoughReplicas, start);
    check_drain(&mut accumulator, false, late, "");
    assert!(accumulator.is_empty());
    assert!(append(&mut accumulator, 0, "b", late).must_wake);
}

/// A leader may have appended a batch that it rejects because it no longer leads, or because its disk fails. If another
/// batch had the same sequence numbers, the broker would acknowledge it as a duplicate.
#[test]
fn sequences_of_a_possibly_written_batch_are_not_reused() {
    for code in [
        ErrorCode::NotLeaderOrFollower,
        ErrorCode::KafkaStorageError,
        ErrorCode::NotEnoughReplicasAfterAppend,
        ErrorCode::RequestTimedOut,
    ] {
        assert_eq!(give_up_after(code), (true, None), "{code:?}");
    }
    for code in [ErrorCode::NotEnoughReplicas, ErrorCode::UnknownTopicOrPartition] {
        assert_eq!(give_up_after(code), (false, Some(0)), "{code:?}");
    }
}

#[test]
fn a_fenced_producer_fails_everything_and_takes_nothing() {
    let config = ProducerConfig { batch_size: 1, ..ProducerConfig::default() };
    let mut accumulator = accumulator(&config);
    let now = clock::now();
    append(&mut accumulator, 0, "a", now);
    append(&mut accumulator, 0, "b", now);
    let mut due = check_drain(&mut accumulator, true, now, "1: 0×1");
    let due = due.pop().unwrap();
    let rejected = rejected(ErrorCode::ProducerFenced, due.outgoing.build().unwrap());
    let follow_up = accumulator.on_response(&due.reference, rejected, Jitter::NONE, now);
    assert!(follow_up.released_bytes > 0 && accumulator.is_empty());
    let record = ProducerRecord::new("t", "c").partition(0);
    assert!(accumulator.append(&record, 9, 0, now).unwrap_err().is_fatal());
}

#[test]
fn a_fenced_producer_retries_nothing() {
    let now = clock::now();
    let mut accumulator = accumulator(&ProducerConfig::default());
    let delivery = append(&mut accumulator, 0, "a", now).delivery;
    append(&mut accumulator, 1, "b", now);
    let mut due = check_drain(&mut accumulator, true, now, "1: 0×1; 2: 1×1");
    respond(&mut accumulator, due.pop().unwrap(), ErrorCode::ProducerFenced, now);
    respond(&mut accumulator, due.pop().unwrap(), ErrorCode::NotLeaderOrFollower, now);
    assert!(accumulator.is_empty());
    assert!(failure(delivery).is_fatal());
}

/// Kafka accepts any first sequence, so a second batch could overtake a rejected first one.
#[test]
fn the_first_batch_of_a_partition_is_in_flight_alone() {
    let now = clock::now();
    let mut accumulator = accumulator(&ProducerConfig::default());
    append(&mut accumulator, 0, "a", now);
    let due = check_drain(&mut accumulator, true, now, "1: 0×1").pop().unwrap();
    append(&mut accumulator, 0, "b", now);
    check_drain(&mut accumulator, true, now, "");
    respond(&mut accumulator, due, ErrorCode::None, now);
    check_drain(&mut accumulator, true, now, "1: 0×1");
}

/// Its records have failed, so its parts would be sent and counted a second time.
#[test]
fn an_expired_batch_is_not_split() {
    let config = ProducerConfig::default();
    let start = clock::now();
    let late = start + config.delivery_timeout;
    let mut accumulator = accumulator(&config);
    append(&mut accumulator, 0, "a", start);
    append(&mut accumulator, 0, "b", start);
    let due = check_drain(&mut accumulator, true, start, "1: 0×2").pop().unwrap();
    check_drain(&mut accumulator, true, late, "");
    respond(&mut accumulator, due, ErrorCode::MessageTooLarge, late);
    assert!(accumulator.is_empty());
    assert_eq!(accumulator.signal.outstanding.load(Ordering::Relaxed), 0);
}

fn rejected(code: ErrorCode, bytes: bytes::Bytes) -> SendResult {
    SendResult::Rejected { code, message: None, bytes }
}

fn failure(delivery: Delivery) -> ProduceError {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(delivery).unwrap_err()
}

fn respond(accumulator: &mut Accumulator, due: ReadyBatch, code: ErrorCode, now: Instant) {
    let bytes = due.outgoing.build().unwrap();
    let response = match code {
        ErrorCode::None => {
            SendResult::Acknowledged { base_offset: 0, append_time_ms: None, size: bytes.len() }
        }
        code => rejected(code, bytes),
    };
    accumulator.on_response(&due.reference, response, Jitter::NONE, now);
}

/// With the first batch acknowledged, so that several may be in flight.
fn established(now: Instant) -> Accumulator {
    let config = ProducerConfig { batch_size: 1, ..ProducerConfig::default() };
    let mut accumulator = accumulator(&config);
    append(&mut accumulator, 0, "first", now);
    let due = check_drain(&mut accumulator, true, now, "1: 0×1").pop().unwrap();
    respond(&mut accumulator, due, ErrorCode::None, now);
    accumulator
}

/// A batch in flight to the previous leader may be written. If more than five other batches
/// overtook it, the new leader would reject its retry as out of order.
#[test]
fn new_batches_do_not_overtake_one_in_flight_to_the_previous_leader() {
    let now = clock::now();
    let mut accumulator = established(now);
    append(&mut accumulator, 0, "old", now);
    let old = check_drain(&mut accumulator, true, now, "1: 0×1").pop().unwrap();
    accumulator.set_topic(&Arc::new(test_topic("t", &[Some(2), Some(2)])));
    append(&mut accumulator, 0, "new", now);
    check_drain(&mut accumulator, true, now, "");
    respond(&mut accumulator, old, ErrorCode::NotLeaderOrFollower, now);
    let later = now + Duration::from_secs(1);
    let old = check_drain(&mut accumulator, true, later, "2: 0×1").pop().unwrap();
    check_drain(&mut accumulator, true, later, "");
    respond(&mut accumulator, old, ErrorCode::None, later);
    check_drain(&mut accumulator, true, later, "2: 0×1");
}

/// A newer batch was acknowledged: the older one may be written, and is not sent again under another epoch.
#[test]
fn an_overtaken_batch_that_is_rejected_as_out_of_order_may_be_written() {
    let now = clock::now();
    let mut accumulator = established(now);
    let delivery = append(&mut accumulator, 0, "old", now).delivery;
    let old = check_drain(&mut accumulator, true, now, "1: 0×1").pop().unwrap();
    append(&mut accumulator, 0, "new", now);
    let new = check_drain(&mut accumulator, true, now, "1: 0×1").pop().unwrap();
    respond(&mut accumulator, new, ErrorCode::None, now);
    respond(&mut accumulator, old, ErrorCode::OutOfOrderSequenceNumber, now);
    assert!(accumulator.is_empty());
    assert!(failure(delivery).possibly_written());
}

/// A connection broke with two batches on it, and the first one failed. A broker that misses the first may still have
/// both unread. So the second is not sent again under another epoch, because the broker would write it twice.
#[test]
fn a_possibly_written_batch_is_not_sent_under_another_epoch() {
    let now = clock::now();
    let mut accumulator = established(now);
    let later = now + Duration::from_secs(60);
    let lost = append(&mut accumulator, 0, "lost", now).delivery;
    let mut due = check_drain(&mut accumulator, true, now, "1: 0×1");
    let held = append(&mut accumulator, 0, "held", later).delivery;
    due.extend(check_drain(&mut accumulator, true, later, "1: 0×1"));
    for due in due {
        let bytes = Some(due.outgoing.build().unwrap());
        let error = Arc::new(RequestError::Disconnected {
            address: "b".into(),
            reason: "cut".into(),
            hint: None,
        });
        let failed = SendResult::Failed { error, bytes };
        accumulator.on_response(&due.reference, failed, Jitter::NONE, later);
    }
    let late = now + ProducerConfig::default().delivery_timeout;
    let due = check_drain(&mut accumulator, true, late, "1: 0×1").pop().unwrap();
    respond(&mut accumulator, due, ErrorCode::OutOfOrderSequenceNumber, late);
    assert!(accumulator.is_empty());
    for delivery in [lost, held] {
        assert!(failure(delivery).possibly_written());
    }
}

/// Regression: the producer kept its ID and its sequences. In a new cluster, another producer had
/// that ID, and the broker acknowledged batches as its duplicates.
#[test]
fn sequences_restart_under_a_new_producer_id_in_a_recreated_topic() {
    let topic =
        |id| Arc::new(TopicMetadata { id: TopicId(id), ..test_topic("t", &[Some(1), Some(2)]) });
    for next_id in [1, 2] {
        let mut accumulator = accumulator(&ProducerConfig::default());
        accumulator.set_topic(&topic(7));
        let now = clock::now();
        append(&mut accumulator, 0, "written", now);
        let due = check_drain(&mut accumulator, true, now, "1: 0×1");
        let written = SendResult::Acknowledged { base_offset: 0, append_time_ms: None, size: 9 };
        accumulator.on_response(&due[0].reference, written, Jitter::NONE, now);
        append(&mut accumulator, 0, "rejected", now);
        let lost = append(&mut accumulator, 1, "lost", now).delivery;
        let due = check_drain(&mut accumulator, true, now, "1: 0×1; 2: 1×1");
        accumulator.set_topic(&topic(8));
        assert!(accumulator.drain(true, |_| true, now).needs_producer_id);
        let codes = [ErrorCode::UnknownTopicId, ErrorCode::RequestTimedOut];
        for (due, code) in due.into_iter().zip(codes) {
            respond(&mut accumulator, due, code, now);
        }
        let later = now + Duration::from_secs(1);
        check_drain(&mut accumulator, true, later, "");
        accumulator.set_identity(ProducerIdAndEpoch { id: next_id, epoch: 0 });
        let due = check_drain(&mut accumulator, true, later, "1: 0×1").remove(0);
        let header = BatchHeader::parse(&due.outgoing.build().unwrap()).unwrap();
        assert_eq!((header.producer_id.0, header.base_sequence), (next_id, 0));
        assert!(failure(lost).possibly_written());
    }
}
