//! The committed records of one replica, read from its disk without a request.

use std::collections::BTreeMap;

use bytes::BytesMut;
use varve_protocol::records::{Batches, ControlRecordType, DecompressLimits, Header};
use varve_protocol::vocabulary::{Offset, PartitionIndex, TopicIdPartition};
use varve_test::{BrokerId, ClusterHandle};

use super::model::Partition;

#[derive(Debug)]
pub(super) struct Log {
    /// Whether it is a leader that knows its high watermark.
    pub(super) is_current: bool,
    pub(super) start: i64,
    pub(super) last_stable: i64,
    /// The high watermark.
    pub(super) end: i64,
    pub(super) entries: Vec<Entry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) offset: i64,
    /// Of its write.
    pub(super) number: usize,
    /// Whether it has no transaction, or the next marker of its producer is a commit.
    pub(super) is_committed: bool,
}

impl Log {
    /// `None` if the broker does not run, or has no such replica.
    pub(super) fn read(
        cluster: &ClusterHandle,
        broker: BrokerId,
        (topic, index): Partition,
    ) -> Option<Self> {
        let topic_id = cluster.newest_image()?.topic_id(topic)?;
        let name = TopicIdPartition { topic_id, partition: PartitionIndex(index) };
        let handle = cluster.simulation().broker(cluster.index(broker))?.partitions.get(&name)?;
        let mut log = Self {
            is_current: handle.is_leader() && handle.is_high_watermark_current(),
            start: handle.first_offset().0,
            last_stable: handle.last_stable_offset().0,
            end: handle.high_watermark().0,
            entries: Vec::new(),
        };
        let mut bytes = BytesMut::new();
        let mut next = Offset(log.start);
        while next.0 < log.end {
            let read = handle.reader().read(next, usize::MAX, Offset(log.end), true).ok()?;
            for slice in read.slices {
                bytes.extend_from_slice(&slice.bytes().ok()?);
            }
            next = Some(read.next_offset).filter(|offset| *offset > next)?;
        }
        log.decode(Batches::new(bytes.freeze()));
        Some(log)
    }

    /// What a consumer with `read_committed` receives.
    pub(super) fn visible(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|entry| entry.is_committed && entry.offset < self.last_stable)
    }

    pub(super) fn has(&self, number: usize) -> bool {
        self.entries.iter().any(|entry| entry.number == number)
    }

    fn decode(&mut self, batches: Batches) {
        // The entries of each producer's open transaction.
        let mut open: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for batch in batches {
            let batch = batch.expect("a log has whole batches");
            batch.check_crc().expect("no replica stores a corrupt batch");
            let header = batch.header();
            for record in batch.records(&DecompressLimits::STORED).expect("the batch is valid") {
                let record = record.expect("the batch is valid");
                let offset = batch.offset_of(&record).0;
                if header.attributes.is_control() {
                    let marker = ControlRecordType::parse(&record.key.unwrap_or_default());
                    for index in open.remove(&header.producer_id).unwrap_or_default() {
                        self.entries[index].is_committed = marker == Ok(ControlRecordType::Commit);
                    }
                } else if offset >= self.start {
                    let is_committed = !header.attributes.is_transactional();
                    if !is_committed {
                        open.entry(header.producer_id).or_default().push(self.entries.len());
                    }
                    let number = number_in(&record.headers);
                    self.entries.push(Entry { offset, number, is_committed });
                }
            }
        }
    }
}

pub(super) fn number_in(headers: &[Header]) -> usize {
    let text = headers[0].value.as_deref().and_then(|bytes| str::from_utf8(bytes).ok());
    text.and_then(|text| text.parse().ok()).expect("each record has the number of its write")
}
