//! Retriable rejections of batches from idempotent producers.
//!
//! A producer has several requests in flight. If one of its batches is rejected for a moment, the
//! next ones must not be handled before it is repeated. A log that has forgotten a producer accepts
//! an unknown one at any sequence, so the rejected batch would be missing and look like a duplicate
//! later. Otherwise the next batch would get an out-of-order error. After that, librdkafka starts a
//! new epoch and sends batches again that are already in the log.
//!
//! Rejections are limited and charged to their owners, but the order does not rest on that. While one may be
//! missing, every unknown producer must begin with sequence 0.

use std::collections::BTreeMap;

use varve_budget::{Budget, Charge, Owner};
use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::MonotonicMs;
use varve_storage::AppendError;

use crate::shard::ProduceError;
use crate::shard::error_codes::produce_error;

/// The number of producers whose rejections are remembered for one partition.
const PRODUCERS_MAX: usize = 1_000;
/// How long a rejection is remembered. Longer than the default of `delivery.timeout.ms`, after which
/// a producer does not repeat the batch.
const EXPIRY_MS: i64 = 150_000;
/// The memory of one rejection, in a map that is half full.
const REJECTION_BYTES: u64 = 2 * size_of::<(i64, Rejection)>() as u64;
/// The rejections of a broker get this fraction of the budget for producers, in addition to it.
const BUDGET_DIVISOR: u64 = 8;

/// Creates the budget for the rejections of one shard. It has room for those of a whole partition.
pub(crate) fn rejection_budget(producers: &Budget, shard_count: u32) -> Budget {
    let bytes = producers.limit() / BUDGET_DIVISOR / u64::from(shard_count);
    Budget::new(bytes.max(2 * PRODUCERS_MAX as u64 * REJECTION_BYTES))
}

/// The rejected batches of one partition, which their producers will send again.
#[derive(Debug, Default)]
pub(crate) struct Rejections {
    producers: BTreeMap<i64, Rejection>,
    /// The time of the newest rejection that is missing for lack of room.
    lost_until: Option<MonotonicMs>,
}

/// The rejected batches of one producer.
#[derive(Debug)]
struct Rejection {
    epoch: i16,
    /// The lowest rejected sequence.
    first: i32,
    /// The first sequence of the last rejected batch.
    last: i32,
    /// Why the batch at `first` was rejected.
    error: ProduceError,
    rejected_at: MonotonicMs,
    charge: Charge,
}

/// A batch that got a retriable error.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RejectedBatch<'a> {
    pub(crate) header: &'a BatchHeader,
    pub(crate) owner: &'a Owner,
    pub(crate) error: &'a ProduceError,
    /// The log has all earlier batches of the producer.
    pub(crate) is_next: bool,
}

impl Rejections {
    /// The error for a batch that follows a rejected one.
    pub(crate) fn error_for(
        &self,
        header: &BatchHeader,
        now: MonotonicMs,
    ) -> Option<&ProduceError> {
        if self.producers.is_empty() || !has_sequence(header) {
            return None;
        }
        let rejection = self.producers.get(&header.producer_id.0)?;
        let is_later = rejection.epoch == header.producer_epoch.0
            && is_after(header.base_sequence, rejection.first);
        (is_later && !rejection.is_expired(now)).then_some(&rejection.error)
    }

    /// A batch of some producer was rejected at this time, and is not remembered.
    pub(crate) fn on_lost(&mut self, rejected_at: MonotonicMs) {
        self.lost_until = self.lost_until.max(Some(rejected_at));
    }

    /// Whether an earlier batch of the same producer can be among the missing rejections.
    pub(crate) fn may_follow_lost(&self, header: &BatchHeader, now: MonotonicMs) -> bool {
        self.lost_until.is_some_and(|rejected_at| now - rejected_at < EXPIRY_MS)
            && header.has_producer()
            && header.base_sequence > 0
    }

    /// Remembers a rejection, if its owner has room in the budget.
    pub(crate) fn on_rejected(
        &mut self,
        batch: RejectedBatch<'_>,
        budget: &Budget,
        now: MonotonicMs,
    ) {
        let RejectedBatch { header, owner, error, is_next } = batch;
        if !has_sequence(header) {
            return;
        }
        let producer = header.producer_id.0;
        let epoch = header.producer_epoch.0;
        let first = header.base_sequence;
        let mut last = first;
        if let Some(known) = self.producers.get_mut(&producer) {
            if known.epoch > epoch {
                return;
            }
            if known.epoch == epoch && !known.is_expired(now) {
                if is_after(known.last, last) {
                    last = known.last;
                }
                if is_after(first, known.first) && !is_next {
                    known.last = last;
                    return;
                }
            }
        } else if self.producers.len() >= PRODUCERS_MAX {
            self.remove_oldest();
        }
        let known = self.producers.remove(&producer).map(|known| known.charge);
        let Some(charge) = known.or_else(|| budget.take(owner, REJECTION_BYTES).ok()) else {
            return self.on_lost(now);
        };
        let error = error.clone();
        let rejection = Rejection { epoch, first, last, error, rejected_at: now, charge };
        self.producers.insert(producer, rejection);
    }

    pub(crate) fn remove_expired(&mut self, now: MonotonicMs) {
        self.producers.retain(|_, rejection| !rejection.is_expired(now));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }

    /// A batch was appended, was a duplicate, or got an error that is not retriable. If later
    /// batches were rejected, the next one is now the lowest.
    pub(crate) fn on_handled(&mut self, header: &BatchHeader, now: MonotonicMs) {
        if self.producers.is_empty() || !has_sequence(header) {
            return;
        }
        let producer = header.producer_id.0;
        let epoch = header.producer_epoch.0;
        let Some(rejection) = self.producers.get_mut(&producer) else { return };
        let handled = header.last_sequence();
        if rejection.epoch > epoch
            || (rejection.epoch == epoch && is_after(rejection.first, handled))
        {
            return;
        }
        if rejection.epoch == epoch && is_after(rejection.last, handled) {
            rejection.first = handled.wrapping_add(1) & i32::MAX;
            rejection.rejected_at = now;
            return;
        }
        self.producers.remove(&producer);
    }

    fn remove_oldest(&mut self) {
        let oldest = self.producers.iter().min_by_key(|(_, rejection)| rejection.rejected_at);
        let Some((&producer, rejection)) = oldest else { return };
        self.on_lost(rejection.rejected_at);
        self.producers.remove(&producer);
    }
}

impl Rejection {
    fn is_expired(&self, now: MonotonicMs) -> bool {
        now - self.rejected_at >= EXPIRY_MS
    }
}

/// Whether producers send a batch again after this error.
pub(crate) fn is_retriable(error: &ProduceError) -> bool {
    // Producers get a retriable code for an outdated verification.
    matches!(error, ProduceError::Append(AppendError::TransactionNotVerified))
        || produce_error(error).is_retriable()
}

fn has_sequence(header: &BatchHeader) -> bool {
    header.has_producer() && header.base_sequence >= 0
}

/// Whether a sequence follows another one. 0 follows 2³¹−1.
fn is_after(sequence: i32, other: i32) -> bool {
    let distance = sequence.wrapping_sub(other) & i32::MAX;
    distance != 0 && distance < 1 << 30
}

#[cfg(test)]
mod tests {
    use varve_protocol::records::{BatchBuilder, Compression, NewRecord};
    use varve_protocol::vocabulary::{ProducerEpoch, ProducerId};

    use super::*;

    const ERROR: ProduceError = ProduceError::NotEnoughReplicas;

    /// The header of a batch with one record.
    fn header(producer: i64, epoch: i16, sequence: i32) -> BatchHeader {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.set_producer(ProducerId(producer), ProducerEpoch(epoch), sequence);
        builder.push(NewRecord::default()).unwrap();
        BatchHeader::parse(&builder.build().unwrap()).unwrap()
    }

    fn reject(rejections: &mut Rejections, header: &BatchHeader, now: MonotonicMs) {
        let batch = RejectedBatch { header, owner: &Owner::Unknown, error: &ERROR, is_next: false };
        rejections.on_rejected(batch, &Budget::new(1 << 20), now);
    }

    fn rejected(sequence: i32) -> Rejections {
        let mut rejections = Rejections::default();
        reject(&mut rejections, &header(7, 0, sequence), MonotonicMs(0));
        rejections
    }

    #[test]
    fn later_batches_are_rejected_until_the_earlier_ones_are_handled() {
        let mut rejections = rejected(5);
        assert_eq!(rejections.error_for(&header(7, 0, 4), MonotonicMs(1)), None);
        assert_eq!(rejections.error_for(&header(7, 0, 5), MonotonicMs(1)), None);
        assert_eq!(rejections.error_for(&header(8, 0, 6), MonotonicMs(1)), None);
        assert_eq!(rejections.error_for(&header(7, 0, 6), MonotonicMs(1)), Some(&ERROR));
        reject(&mut rejections, &header(7, 0, 6), MonotonicMs(1));
        rejections.on_handled(&header(7, 0, 5), MonotonicMs(2));
        assert_eq!(rejections.error_for(&header(7, 0, 6), MonotonicMs(2)), None);
        assert_eq!(rejections.error_for(&header(7, 0, 7), MonotonicMs(2)), Some(&ERROR));
        rejections.on_handled(&header(7, 0, 6), MonotonicMs(3));
        assert!(rejections.producers.is_empty());
    }

    #[test]
    fn a_new_epoch_forgets_the_rejection() {
        let mut rejections = rejected(5);
        assert_eq!(rejections.error_for(&header(7, 1, 6), MonotonicMs(1)), None);
        rejections.on_handled(&header(7, 1, 0), MonotonicMs(1));
        assert!(rejections.producers.is_empty());
    }

    #[test]
    fn a_rejection_expires() {
        let mut rejections = rejected(5);
        // Rejections of later batches do not extend the time.
        reject(&mut rejections, &header(7, 0, 6), MonotonicMs(EXPIRY_MS - 1));
        assert_eq!(
            rejections.error_for(&header(7, 0, 6), MonotonicMs(EXPIRY_MS - 1)),
            Some(&ERROR)
        );
        assert_eq!(rejections.error_for(&header(7, 0, 6), MonotonicMs(EXPIRY_MS)), None);
    }

    #[test]
    fn sequences_wrap_around() {
        let mut rejections = rejected(i32::MAX);
        assert_eq!(rejections.error_for(&header(7, 0, 0), MonotonicMs(1)), Some(&ERROR));
        assert_eq!(rejections.error_for(&header(7, 0, i32::MAX - 1), MonotonicMs(1)), None);
        reject(&mut rejections, &header(7, 0, 1), MonotonicMs(1));
        rejections.on_handled(&header(7, 0, i32::MAX), MonotonicMs(1));
        assert_eq!(rejections.error_for(&header(7, 0, 0), MonotonicMs(1)), None);
        assert_eq!(rejections.error_for(&header(7, 0, 1), MonotonicMs(1)), Some(&ERROR));
    }

    #[test]
    fn the_oldest_rejection_is_forgotten_first() {
        let mut rejections = Rejections::default();
        for producer in 0..=PRODUCERS_MAX as i64 {
            reject(&mut rejections, &header(producer, 0, 0), MonotonicMs(producer));
        }
        assert_eq!(rejections.producers.len(), PRODUCERS_MAX);
        assert_eq!(rejections.error_for(&header(0, 0, 1), MonotonicMs(1_000)), None);
        assert_eq!(rejections.error_for(&header(1, 0, 1), MonotonicMs(1_000)), Some(&ERROR));
        assert!(rejections.may_follow_lost(&header(0, 0, 1), MonotonicMs(1_000)));
        assert!(!rejections.may_follow_lost(&header(0, 0, 0), MonotonicMs(1_000)));
        assert!(!rejections.may_follow_lost(&header(0, 0, 1), MonotonicMs(EXPIRY_MS)));
    }

    /// Regression: each of 5,000 partitions kept 1,000 rejections for ever, outside of all budgets.
    #[test]
    fn partitions_share_a_budget_in_which_one_owner_leaves_room() {
        let budget = Budget::new(8 * REJECTION_BYTES);
        let now = MonotonicMs(0);
        let rejected_for = |name: &str| {
            let mut rejections = Rejections::default();
            let owner = &Owner::parse(name);
            let batch =
                RejectedBatch { header: &header(7, 0, 0), owner, error: &ERROR, is_next: false };
            rejections.on_rejected(batch, &budget, now);
            rejections
        };
        let mut flooded: Vec<_> = (0..7).map(|_| rejected_for("User:eve")).collect();
        assert!(!flooded[5].is_empty());
        assert!(flooded[6].is_empty());
        assert!(flooded[6].may_follow_lost(&header(7, 0, 1), now));
        assert!(!rejected_for("User:ann").is_empty());
        for rejections in &mut flooded {
            rejections.remove_expired(MonotonicMs(EXPIRY_MS));
        }
        assert_eq!(budget.held(), 0);
    }
}
