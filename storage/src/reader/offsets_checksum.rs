//! A checksum of the base offsets and leader epochs in a read. No CRC of a batch covers them.
//!
//! A page can change between a leader's check and its `sendfile`. A follower would then take a
//! changed offset for a gap from compaction. So the leader sends this checksum with the batches.

use std::ops::Range;

use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::{LeaderEpoch, Offset};

/// Covers the start of each run, and the end of the last one. A run is a series of batches that
/// have one leader epoch and no gap. So the batches within a run need not be read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OffsetsChecksum {
    crc: u32,
    /// The end offset and the epoch of the last run.
    last: Option<(Offset, LeaderEpoch)>,
}

impl OffsetsChecksum {
    /// The checksum of received batches, up to the first invalid header.
    #[must_use]
    pub fn of(mut batches: &[u8]) -> Self {
        let mut checksum = Self::default();
        while let Ok(header) = BatchHeader::parse(batches) {
            checksum.add_batch(&header);
            batches = batches.get(header.size()..).unwrap_or_default();
        }
        checksum
    }

    /// The value that the leader sends.
    #[must_use]
    pub fn value(self) -> u32 {
        let end = self.last.map_or(0, |(end, _)| end.0);
        crc32c::crc32c_append(self.crc, &end.to_be_bytes())
    }

    pub(super) fn add_batch(&mut self, header: &BatchHeader) {
        self.add_run(header.base_offset..header.next_offset(), header.partition_leader_epoch);
    }

    pub(super) fn add_run(&mut self, offsets: Range<Offset>, epoch: LeaderEpoch) {
        if self.last != Some((offsets.start, epoch)) {
            self.crc = crc32c::crc32c_append(self.value(), &offsets.start.0.to_be_bytes());
            self.crc = crc32c::crc32c_append(self.crc, &epoch.0.to_be_bytes());
        }
        self.last = Some((offsets.end, epoch));
    }
}
