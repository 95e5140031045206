//! The reads that have failed through a fault of the cluster, until a retry succeeds.
//!
//! Readers and shards only add offsets. The broker repeats each read by itself, so the result
//! depends neither on a client that keeps reading nor on reads of other offsets.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use varve_protocol::codec::Text;
use varve_protocol::condition::PartitionFault;
use varve_protocol::vocabulary::{MonotonicMs, Offset, TopicIdPartition};

/// Of one partition. One failing offset is enough to report the partition.
const OFFSETS_MAX: usize = 8;
/// A repair from another replica, or a hiccup of the bucket, usually ends sooner.
const LASTING_MS_MIN: i64 = 3_000;
/// The pause before a retry is a tenth of the age of the failure, within these bounds.
const RETRY_BACKOFF_MS_MIN: i64 = 1_000;
const RETRY_BACKOFF_MS_MAX: i64 = 30_000;

/// All partitions of a broker share one.
#[derive(Debug, Default)]
pub struct FailedReads {
    /// Held for one entry, or for a copy.
    reads: Mutex<BTreeMap<ReadPosition, FailedRead>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadPosition {
    pub partition: TopicIdPartition,
    pub offset: Offset,
}

/// Why a retry has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadFault {
    pub fault: PartitionFault,
    pub error: Text,
}

#[derive(Debug)]
struct FailedRead {
    since: MonotonicMs,
    retry_at: MonotonicMs,
    /// `None` until the retries have failed for [`LASTING_MS_MIN`].
    lasting: Option<ReadFault>,
}

impl FailedReads {
    pub(crate) fn add(&self, position: ReadPosition, now: MonotonicMs) {
        let at = |offset| ReadPosition { offset: Offset(offset), ..position };
        let mut reads = self.reads.lock();
        if reads.range(at(i64::MIN)..=at(i64::MAX)).count() < OFFSETS_MAX {
            let retry_at = now.after(RETRY_BACKOFF_MS_MIN);
            reads.entry(position).or_insert(FailedRead { since: now, retry_at, lasting: None });
        }
    }

    /// The reads to repeat now.
    #[must_use]
    pub fn due(&self, now: MonotonicMs) -> Vec<ReadPosition> {
        let reads = self.reads.lock();
        let due = reads.iter().filter(|(_, read)| read.retry_at <= now);
        due.map(|(position, _)| *position).collect()
    }

    pub fn on_retry_failed(&self, position: ReadPosition, fault: ReadFault, now: MonotonicMs) {
        let mut reads = self.reads.lock();
        let Some(read) = reads.get_mut(&position) else { return };
        let age_ms = now - read.since;
        read.retry_at = now.after((age_ms / 10).clamp(RETRY_BACKOFF_MS_MIN, RETRY_BACKOFF_MS_MAX));
        if age_ms >= LASTING_MS_MIN {
            read.lasting = Some(fault);
        }
    }

    /// The read has succeeded, or no client can ask this broker for the offset.
    pub fn remove(&self, position: ReadPosition) {
        self.reads.lock().remove(&position);
    }

    /// The reads that keep failing. A partition can occur several times.
    #[must_use]
    pub fn lasting(&self) -> Vec<(TopicIdPartition, ReadFault)> {
        let reads = self.reads.lock();
        let lasting = reads
            .iter()
            .filter_map(|(position, read)| Some((position.partition, read.lasting.clone()?)));
        lasting.collect()
    }
}

#[cfg(test)]
mod tests {
    use varve_protocol::vocabulary::{PartitionIndex, TopicId};

    use super::*;

    #[test]
    fn a_failure_lasts_until_its_own_offset_is_read() {
        let partition = TopicIdPartition { topic_id: TopicId(1), partition: PartitionIndex(0) };
        let [old, new] = [0, 9].map(|offset| ReadPosition { partition, offset: Offset(offset) });
        let fault = ReadFault { fault: PartitionFault::FailedBucketReads, error: Text::new("403") };
        let reads = FailedReads::default();
        reads.add(old, MonotonicMs(0));
        reads.add(new, MonotonicMs(0));
        assert_eq!(reads.due(MonotonicMs(1_000)), [old, new]);
        reads.on_retry_failed(old, fault.clone(), MonotonicMs(1_000));
        assert_eq!(reads.lasting(), []);
        reads.on_retry_failed(old, fault.clone(), MonotonicMs(LASTING_MS_MIN));
        reads.remove(new);
        reads.add(old, MonotonicMs(LASTING_MS_MIN));
        assert_eq!(reads.lasting(), [(partition, fault)]);
        reads.remove(old);
        assert_eq!(reads.lasting(), []);
    }
}
