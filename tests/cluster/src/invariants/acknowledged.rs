//! An acknowledged batch is committed at the acknowledged offset, and is durable on at
//! least `min.insync.replicas` replicas.
//!
//! There are two exceptions, because a leader may act on outdated metadata. First, a replica that
//! the administrator removes deletes its log. A leader that does not know this yet may still count
//! its earlier reports. Second, a replica with a damaged disk can lose records at a restart, which
//! its leader may not know yet.

use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::{BrokerId, Offset, TopicIdPartition};

use super::committed::Committed;
use super::replica_log::{ReplicaLog, Replicas};
use super::{CheckResult, violated};

/// The conditions for an acknowledgement.
#[derive(Debug)]
pub struct Demand<'a> {
    pub brokers: &'a [BrokerId],
    /// The setting `min.insync.replicas`.
    pub min_insync: usize,
    /// The leader has not processed the newest metadata of the partition, or processed it after
    /// the batch was sent. In both cases, it may have decided with older metadata.
    pub is_behind: bool,
    /// The log must have the batch as it was sent. Otherwise the broker may set its time or its
    /// compression, and a duplicate may have other records.
    pub has_same_crc: bool,
}

/// A batch that was sent.
#[derive(Clone, Copy, Debug)]
pub struct Sent {
    pub tp: TopicIdPartition,
    pub crc: u32,
    pub producer: i64,
    /// The first sequence.
    pub sequence: i32,
    /// When the batch was sent.
    pub at_us: u64,
    /// Whether a log had the batch before its last attempt.
    pub was_written: bool,
}

impl Sent {
    #[must_use]
    pub fn of(tp: TopicIdPartition, header: &BatchHeader, at_us: u64) -> Self {
        let (producer, sequence) = (header.producer_id.0, header.base_sequence);
        Self { tp, crc: header.crc, producer, sequence, at_us, was_written: false }
    }

    /// Call this for each attempt.
    #[must_use]
    pub fn attempted(self, replicas: &Replicas) -> Self {
        let mut written = replicas.written(self.tp);
        let was_written =
            written.any(|batch| (batch.producer, batch.crc) == (self.producer, self.crc));
        Self { was_written, ..self }
    }
}

#[derive(Debug, Default)]
pub struct Acknowledged {
    /// The number of acknowledgements.
    pub count: u64,
}

impl Acknowledged {
    /// A leader acknowledges a batch.
    ///
    /// # Errors
    /// If the acknowledgement is wrong.
    pub fn on_response(
        &mut self,
        sent: Sent,
        offset: Offset,
        committed: &Committed,
        replicas: &Replicas,
        demand: &Demand<'_>,
    ) -> CheckResult {
        self.count += 1;
        let known = committed.of(sent.tp);
        let Ok(at) = known.binary_search_by_key(&offset.0, |batch| batch.base) else {
            let what = format!(
                "{sent:?} at {offset}, but the committed end is {}",
                committed.end(sent.tp)
            );
            return violated("acknowledged records are committed", what);
        };
        let batch = known[at];
        if (batch.producer, batch.sequence) != (sent.producer, sent.sequence)
            || (demand.has_same_crc && batch.crc != sent.crc)
        {
            let what = format!("{sent:?} at {offset}, but the log has {batch:?} there");
            return violated("an acknowledgement contains the offset of its batch", what);
        }
        let is_in = |log: &ReplicaLog| {
            let is_unknown = log.has_unknown_end && log.end() < batch.next;
            is_unknown || (log.durable >= batch.next && log.batches.get(at) == Some(&batch))
        };
        let holds = |id: &&BrokerId| {
            let given_up = || replicas.given_up(sent.tp, **id).filter(|_| demand.is_behind);
            replicas.get(sent.tp, **id).is_some_and(is_in)
                || given_up().is_some_and(is_in)
                || (demand.is_behind && replicas.is_damaged(**id))
        };
        let holders = demand.brokers.iter().filter(holds).count();
        if holders < demand.min_insync {
            let least = demand.min_insync;
            let what = format!("{sent:?} at {offset} is on {holders} of {least} replicas");
            return violated("acknowledged records are on enough replicas", what);
        }
        Ok(())
    }
}
