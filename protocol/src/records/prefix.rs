//! Removes the first records of a stored batch, for a purge that ends within it.

use bytes::Bytes;

use super::{BatchBuilder, BatchError, BuildError, DecompressLimits, RecordBatch, TimestampType};
use crate::vocabulary::Offset;

/// Why the first records of a batch were not removed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PrefixError {
    /// The records cannot be read.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// The remaining records do not form a batch.
    #[error(transparent)]
    Build(#[from] BuildError),
}

impl RecordBatch {
    /// The batch without its records below `end`. `None` if it has no such record. As after
    /// compaction, it keeps its offsets and its sequence numbers.
    ///
    /// # Errors
    /// [`PrefixError`].
    pub fn without_records_before(&self, end: Offset) -> Result<Option<Bytes>, PrefixError> {
        let header = self.header();
        if header.base_offset >= end || header.record_count == 0 {
            return Ok(None);
        }
        let mut builder = BatchBuilder::new(self.compression()?);
        builder
            .set_base_offset(header.base_offset)
            .set_leader_epoch(header.partition_leader_epoch)
            .set_producer(header.producer_id, header.producer_epoch, header.base_sequence)
            .set_transactional(header.attributes.is_transactional())
            .set_control(header.attributes.is_control())
            .set_last_offset_delta(header.last_offset_delta)
            .set_base_timestamp(header.base_timestamp, header.attributes.has_delete_horizon());
        if header.attributes.timestamp_type() == TimestampType::LogAppendTime {
            builder.set_append_time(header.max_timestamp);
        }
        let mut has_removed = false;
        for raw in self.records(&DecompressLimits::STORED)?.raw() {
            let raw = raw?;
            if self.offset_of(raw.without_headers()) < end {
                has_removed = true;
            } else if has_removed {
                builder.push_raw(&raw, self.timestamp_of(raw.without_headers()))?;
            } else {
                return Ok(None);
            }
        }
        Ok(Some(match builder.is_empty() {
            true => Bytes::copy_from_slice(&header.without_records()),
            false => builder.build()?,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::{Compression, NewRecord};

    #[test]
    fn a_batch_keeps_its_offsets_and_its_later_records() {
        for compression in [Compression::None, Compression::Zstd] {
            let mut builder = BatchBuilder::new(compression);
            builder.set_base_offset(Offset(10));
            for value in [b"a", b"b", b"c"] {
                builder.push(NewRecord { value: Some(value), ..NewRecord::default() }).unwrap();
            }
            let whole = RecordBatch::parse(&builder.build().unwrap()).unwrap();
            assert_eq!(whole.without_records_before(Offset(10)), Ok(None));

            let rest = whole.without_records_before(Offset(12)).unwrap().unwrap();
            let rest = RecordBatch::parse(&rest).unwrap();
            rest.check_crc().unwrap();
            let records = rest.records(&DecompressLimits::STORED).unwrap().map(Result::unwrap);
            let found: Vec<_> =
                records.map(|record| (rest.offset_of(&record), record.value)).collect();
            assert_eq!(found, [(Offset(12), Some(Bytes::from_static(b"c")))]);
            assert_eq!(
                rest.header().base_offset..rest.header().next_offset(),
                Offset(10)..Offset(13)
            );
            assert_eq!(rest.without_records_before(Offset(12)), Ok(None));
        }
    }
}
