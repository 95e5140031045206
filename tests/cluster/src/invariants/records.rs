//! Checks the individual records of a client crate producer. Each committed record
//! was sent, and was not reported as unwritten. It exists once, in the order in which the producer
//! accepted it, and at the reported offset. The producer may resend its batches with other sequence
//! numbers, so those numbers do not identify records.
//!
//! Deleted records may be forgotten, like deleted batches (see [`super::committed`]).

use std::collections::{BTreeMap, BTreeSet};

use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::TopicId;
use varve_protocol::vocabulary::TopicIdPartition;

use super::replica_log::mark;
use super::{BatchMark, CheckResult, violated};

/// The first ID of raw producers. Brokers assign smaller ones.
pub const PRODUCER_IDS_FROM: i64 = 1 << 62;

/// The identity of a sent batch.
type Sent = (TopicIdPartition, i64, i16, i32, u32);

/// The records of one producer.
#[derive(Debug, Default)]
pub struct Records {
    /// The topic that the producer writes to.
    topic: Option<TopicId>,
    /// The records of each batch that was sent.
    sent: BTreeMap<Sent, Vec<u64>>,
    /// The offset of each committed record that is not deleted.
    committed: BTreeMap<u64, i64>,
    /// By partition: its last record, and the offset after the batch of that record.
    last: BTreeMap<TopicIdPartition, (u64, i64)>,
    /// Records that were reported as not written.
    unwritten: BTreeSet<u64>,
}

impl Records {
    /// Sets the topic of the producer. No other producer with an ID from a broker writes to it.
    pub fn set_topic(&mut self, topic: TopicId) {
        self.topic = Some(topic);
    }

    /// A batch with these records is sent.
    pub fn on_sent(&mut self, tp: TopicIdPartition, header: &BatchHeader, records: Vec<u64>) {
        let BatchMark { producer, producer_epoch, sequence, crc, .. } = mark(header);
        self.sent.insert((tp, producer, producer_epoch, sequence, crc), records);
    }

    /// The producer reports that a record was written at this offset.
    ///
    /// # Errors
    /// If this is wrong.
    pub fn on_written(&self, record: u64, offset: i64) -> CheckResult {
        match self.committed.get(&record) {
            Some(at) if *at == offset || offset < 0 => Ok(()),
            at => {
                let what = format!("record {record} is reported at {offset}, but it is at {at:?}");
                violated("a record is at the offset that its producer reports", what)
            }
        }
    }

    /// The producer reports that a record was not written and never will be.
    ///
    /// # Errors
    /// If it was written.
    pub fn on_unwritten(&mut self, record: u64) -> CheckResult {
        self.unwritten.insert(record);
        match self.committed.get(&record) {
            None => Ok(()),
            Some(at) => aborted(record, *at),
        }
    }

    /// A batch is committed in a log that starts at `start`.
    pub(super) fn on_committed(
        &mut self,
        tp: TopicIdPartition,
        batch: &BatchMark,
        start: i64,
    ) -> CheckResult {
        if self.topic != Some(tp.topic_id) || !(0..PRODUCER_IDS_FROM).contains(&batch.producer) {
            return Ok(());
        }
        let name = (tp, batch.producer, batch.producer_epoch, batch.sequence, batch.crc);
        let Some(records) = self.sent.get(&name) else {
            return violated("every committed record was sent", format!("{tp}: {batch:?}"));
        };
        for (record, offset) in records.iter().zip(batch.base..) {
            if let Some(at) = self.committed.get(record).filter(|at| **at >= start) {
                let what = format!("{tp}: record {record} at {at} and at {offset}");
                return violated("a record is in the log once", what);
            }
            if self.unwritten.contains(record) {
                return aborted(*record, offset);
            }
            let last = self.last.insert(tp, (*record, batch.next));
            if let Some((last, end)) = last
                && last >= *record
                && end > start
            {
                let what = format!("{tp}: record {record} at {offset}, after {last}");
                return violated("records are in their producer's order", what);
            }
            self.committed.insert(*record, offset);
        }
        Ok(())
    }
}

fn aborted(record: u64, offset: i64) -> CheckResult {
    let what = format!("record {record}, reported as not written, is at {offset}");
    violated("a record that is reported as not written never appears", what)
}
