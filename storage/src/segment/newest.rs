//! Copies of the batches that leaders have just appended.
//!
//! Followers and consumers mostly ask for the newest batch of a log, a moment after its append. From a
//! copy, they get it without a system call.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use varve_protocol::records::BatchHeader;
use varve_sabotage::{self as sabotage, Sabotage};

use super::Segment;
use crate::disk::Disk;
use crate::format::scan::check_batch;

/// A larger batch is sent with `sendfile`, which needs no copy.
const BATCH_BYTES_MAX: usize = (32 << 10) - 1;
/// The memory of a copy without its bytes.
const COPY_BYTES: usize = 256;

/// A batch as it is in its segment.
#[derive(Debug)]
pub(crate) struct BatchCopy {
    pub(crate) position: u64,
    pub(crate) header: BatchHeader,
    pub(crate) bytes: Bytes,
}

/// Owns the copies of one shard. Segments and readers have only weak references.
#[derive(Debug, Default)]
pub(crate) struct BatchCopies {
    /// The oldest is the first.
    copies: VecDeque<Arc<BatchCopy>>,
    /// Invariant: the memory of `copies`.
    bytes: usize,
}

impl BatchCopies {
    /// Copies the last batch of a segment, which consists of `pieces`. Drops the oldest copies above
    /// `bytes_max`.
    pub(crate) fn add<D: Disk>(
        &mut self,
        segment: &Segment<D>,
        header: &BatchHeader,
        pieces: [&[u8]; 2],
        bytes_max: usize,
    ) {
        if header.size() > BATCH_BYTES_MAX.min(bytes_max) {
            return;
        }
        self.bytes += header.size() + COPY_BYTES;
        while self.bytes > bytes_max
            && let Some(oldest) = self.copies.pop_front()
        {
            self.bytes -= oldest.bytes.len() + COPY_BYTES;
        }
        let position = segment.end_position() - header.size() as u64;
        let copy = Arc::new(BatchCopy { position, header: *header, bytes: pieces.concat().into() });
        *segment.newest.lock() = Arc::downgrade(&copy);
        self.copies.push_back(copy);
    }
}

impl<D: Disk> Segment<D> {
    /// The copy of the last batch, if it begins at `offset` and is intact.
    pub(crate) fn newest_batch(&self, offset: i64) -> Option<Arc<BatchCopy>> {
        let copy = Weak::upgrade(&self.newest.lock())?;
        let is_last = copy.position + copy.bytes.len() as u64 == self.end_position()
            || sabotage::is_on(Sabotage::ServeOutdatedCopy);
        (copy.header.base_offset.0 == offset
            && is_last
            && !self.is_sealed()
            && check_batch(&copy.bytes).is_ok_and(|found| found == copy.header))
        .then_some(copy)
    }
}
