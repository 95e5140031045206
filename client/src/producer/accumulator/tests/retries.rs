//! Random failures, with a model of a broker that checks sequences as Kafka does.

use super::*;
use crate::error::ConnectError;
use bytes::Bytes;
use proptest::prelude::*;
use std::collections::VecDeque;
use varve_protocol::records::{DecompressLimits, RecordBatch};

/// One partition of Kafka as an idempotent producer sees it.
#[derive(Default)]
struct Log {
    epoch: i16,
    next_sequence: Option<i32>,
    /// The last five batches: epoch, first sequence, base offset.
    recent: VecDeque<(i16, i32, i64)>,
    values: Vec<String>,
}

impl Log {
    fn produce(&mut self, bytes: &Bytes) -> Result<i64, ErrorCode> {
        let batch = RecordBatch::parse(bytes).unwrap();
        batch.check_crc().unwrap();
        let header = batch.header();
        let epoch = header.producer_epoch.0;
        let first = header.base_sequence;
        if let Some((_, _, base)) = self.recent.iter().find(|(e, f, _)| (*e, *f) == (epoch, first))
        {
            return Ok(*base);
        }
        if epoch < self.epoch {
            return Err(ErrorCode::InvalidProducerEpoch);
        }
        let is_next = match self.next_sequence {
            _ if epoch > self.epoch => first == 0,
            // A broker without state of the producer accepts any sequence.
            None => true,
            Some(next) => first == next,
        };
        if !is_next {
            return Err(ErrorCode::OutOfOrderSequenceNumber);
        }
        let base = self.values.len() as i64;
        for record in batch.records(&DecompressLimits::default()).unwrap() {
            self.values.push(String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap());
        }
        self.epoch = epoch;
        self.next_sequence = Some(first + header.record_count);
        self.recent.push_back((epoch, first, base));
        if self.recent.len() > 5 {
            self.recent.pop_front();
        }
        Ok(base)
    }
}

/// The outcome of one attempt to send a batch.
fn fate(log: &mut Log, bytes: Bytes, fate: u8) -> SendResult {
    let lost = |bytes: Bytes| SendResult::Failed {
        error: Arc::new(RequestError::Disconnected {
            address: "b".into(),
            reason: "cut".into(),
            hint: None,
        }),
        bytes: Some(bytes),
    };
    let header = *RecordBatch::parse(&bytes).unwrap().header();
    let batch = (header.producer_epoch.0, header.base_sequence);
    // A broker does not reject a batch as too large if it has accepted it before.
    let is_known = log.recent.iter().any(|(epoch, first, _)| (*epoch, *first) == batch);
    match fate % 10 {
        0 => lost(bytes),
        1 => {
            let _ = log.produce(&bytes);
            lost(bytes)
        }
        2 => rejected(ErrorCode::NotLeaderOrFollower, bytes),
        3 if header.record_count > 1 && !is_known => rejected(ErrorCode::MessageTooLarge, bytes),
        4 => SendResult::Failed {
            error: Arc::new(RequestError::Connect(ConnectError::UnknownBroker { broker: 1 })),
            bytes: Some(bytes),
        },
        _ => match log.produce(&bytes) {
            Ok(base_offset) => {
                SendResult::Acknowledged { base_offset, append_time_ms: None, size: bytes.len() }
            }
            Err(code) => rejected(code, bytes),
        },
    }
}

proptest! {
    /// Each record is written once, in order and at the reported offset, despite losses, errors,
    /// oversized batches and leader changes. A previous leader responds late, and may or may not
    /// have written the batches it received.
    #[test]
    fn retries_neither_duplicate_nor_reorder(
        fates in prop::collection::vec(any::<u8>(), 0..200),
        paces in prop::collection::vec(0usize..4, 1..60),
    ) {
        let config = ProducerConfig {
            batch_size: 120,
            delivery_timeout: Duration::from_secs(1_000_000),
            ..ProducerConfig::default()
        };
        let mut accumulator = accumulator(&config);
        let mut now = clock::now();
        let mut log = Log::default();
        let mut fates = fates.into_iter();
        let mut in_flight: [VecDeque<(BatchReference, SendResult, Bytes)>; 2] = Default::default();
        let mut leader = 0;
        let mut deliveries = Vec::new();
        let mut paces = paces.into_iter();
        let mut released = 0;
        for round in 0..20_000 {
            let pace = paces.next();
            for _ in 0..pace.unwrap_or(0) {
                let value = deliveries.len().to_string();
                deliveries.push(append(&mut accumulator, 0, &value, now).delivery);
            }
            for (broker_lane, all) in accumulator.drain(true, |_| true, now).requests {
                for due in all {
                    let bytes = due.outgoing.build().unwrap();
                    let fate_drawn = fates.next().unwrap_or(u8::MAX);
                    let response = fate(&mut log, bytes.clone(), fate_drawn);
                    in_flight[broker_lane.broker as usize - 1].push_back((due.reference, response, bytes));
                    if fate_drawn >= 230 && pace.is_some() {
                        // The response of the previous leader is lost.
                        if let Some((_, response, bytes)) = in_flight[leader].back_mut() {
                            *response = rejected(ErrorCode::NotLeaderOrFollower, bytes.clone());
                        }
                        leader = 1 - leader;
                        let leads = Some(leader as i32 + 1);
                        accumulator.set_topic(&Arc::new(test_topic("t", &[leads, Some(2)])));
                    }
                }
            }
            // Responses lag behind, so that several batches are in flight.
            for broker in [0, 1] {
                let lag = if broker == leader { round % 5 } else { 5 };
                let is_late = broker != leader && round % 16 != 0;
                while in_flight[broker].len() > lag * usize::from(pace.is_some() || is_late) {
                    let (reference, response, _) = in_flight[broker].pop_front().unwrap();
                    let follow_up = accumulator.on_response(&reference, response, Jitter::NONE, now);
                    released += follow_up.released_bytes;
                }
            }
            now += Duration::from_millis(50);
            if pace.is_none() && accumulator.is_empty() {
                break;
            }
        }
        let expected: Vec<String> = (0..deliveries.len()).map(|index| index.to_string()).collect();
        prop_assert_eq!(&log.values, &expected);
        let memory: usize = expected.iter().map(|value| value.len() + 20).sum();
        prop_assert_eq!(released, memory);
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        for (index, delivery) in deliveries.into_iter().enumerate() {
            let written = runtime.block_on(delivery);
            prop_assert_eq!(written.map(|written| written.offset).ok(), Some(index as i64));
        }
        prop_assert_eq!(accumulator.signal.outstanding.load(Ordering::Relaxed), 0);
    }
}
