//! Which batches belong to aborted transactions.

use std::collections::BTreeMap;
use std::sync::Arc;

use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::Offset;

use crate::disk::Disk;
use crate::reader::{LogReader, ReadError};
use crate::segment::Segment;

/// The aborted transactions with records in one segment.
#[derive(Debug, Default)]
pub(super) struct AbortedBatches {
    /// Maps a producer and the offset of its marker to the first offset of the transaction.
    by_marker: BTreeMap<(i64, i64), i64>,
}

impl AbortedBatches {
    pub(super) fn load<D: Disk>(
        reader: &LogReader<D>,
        segment: &Arc<Segment<D>>,
    ) -> Result<Self, ReadError> {
        let from = Offset(segment.base_offset);
        let to = Offset(segment.next_offset());
        let aborted = reader.aborted_transactions(from, to)?;
        let entries = aborted.into_iter().map(|aborted| {
            ((aborted.producer_id.0, aborted.last_offset.0), aborted.first_offset.0)
        });
        Ok(Self { by_marker: entries.collect() })
    }

    /// Whether a batch belongs to an aborted transaction.
    pub(super) fn contains(&self, header: &BatchHeader) -> bool {
        let producer = header.producer_id.0;
        let offset = header.base_offset.0;
        let next_marker = self.by_marker.range((producer, offset)..).next();
        header.attributes.is_transactional()
            && next_marker.is_some_and(|((owner, _), first)| *owner == producer && *first <= offset)
    }
}

#[cfg(test)]
mod tests {
    use varve_protocol::records::{BatchBuilder, Compression, NewRecord};
    use varve_protocol::vocabulary::{ProducerEpoch, ProducerId};

    use super::*;

    #[track_caller]
    fn check(producer: i64, offset: i64, expected: bool) {
        let by_marker = BTreeMap::from([((1, 20), 10), ((1, 50), 40), ((2, 30), 5)]);
        let mut builder = BatchBuilder::new(Compression::None);
        builder.set_base_offset(Offset(offset)).set_transactional(true);
        builder.set_producer(ProducerId(producer), ProducerEpoch(0), 0);
        builder.push(NewRecord::default()).unwrap();
        let header = BatchHeader::parse(&builder.build().unwrap()).unwrap();
        assert_eq!(AbortedBatches { by_marker }.contains(&header), expected);
    }

    #[test]
    fn a_batch_belongs_to_the_next_marker_of_its_producer() {
        check(1, 9, false);
        check(1, 10, true);
        check(1, 19, true);
        check(1, 21, false);
        check(1, 40, true);
        check(1, 51, false);
        check(2, 9, true);
        check(3, 9, false);
    }
}
