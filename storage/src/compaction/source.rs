//! Reading the segments that are compacted.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use varve_protocol::records::{
    BatchError, DecompressError, DecompressLimits, RecordBatch, Records,
};
use varve_protocol::vocabulary::Offset;

use crate::disk::{Disk, DiskFile, ReadAhead, ReadPattern};
use crate::format::scan::{
    HEADERS_READ_BYTES, HeaderScan, ScanError, ScannedBatch, headers_crc_append,
};
use crate::format::segment_header::HEADER_PAGE_BYTES;
use crate::log::ShardContext;
use crate::reader::ReadError;
use crate::segment::Segment;

/// Commits can begin during the scan of a segment, so it decides again on its read-ahead after this much.
const DECISION_BYTES: u64 = 4 << 20;

/// Why a round stopped. Segments that are complete are installed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CompactionError {
    #[error(transparent)]
    Scan(#[from] ScanError),
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error(transparent)]
    Build(#[from] varve_protocol::records::BuildError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("failed to load the aborted transactions: {0}")]
    Aborted(#[from] ReadError),
    #[error(
        "the batch at offset {offset} decompresses to more than {bytes_max} bytes; raise \
         storage.compaction_bytes_max"
    )]
    TooLarge { offset: Offset, bytes_max: usize },
    #[error("the shard is closing")]
    Stopped,
    #[error("a segment has no header")]
    Header,
    #[error("batch headers of the segment at {0} differ from the sealed ones")]
    Seal(Offset),
}

impl CompactionError {
    /// Whether an operator must know. A file that is not found was deleted during the round.
    pub(super) fn is_unexpected(&self) -> bool {
        match self {
            Self::Stopped => false,
            Self::Io(error) => error.kind() != io::ErrorKind::NotFound,
            Self::Aborted(error) => error.is_unexpected(),
            _ => true,
        }
    }
}

/// Calls `visit` for every batch of a segment. Fails at the end if the batches are not those that
/// were appended. Only the segment's checksum covers all header fields, and a misplaced write can
/// bring valid batches from elsewhere.
pub(super) fn each_batch<D: Disk>(
    context: &ShardContext<D>,
    segment: &Arc<Segment<D>>,
    mut visit: impl FnMut(&D::File, &ScannedBatch) -> Result<(), CompactionError>,
) -> Result<(), CompactionError> {
    let file = segment.file()?;
    let cold_reads = context.disk().cold_reads();
    let mut read_ahead = None;
    let mut decided_until = 0;
    let mut scan = HeaderScan::new(&*file, u64::from(HEADER_PAGE_BYTES), segment.end_position());
    let mut expected = segment.base_offset;
    let mut headers_crc = 0;
    while let Some(scanned) = scan.next_batch()? {
        if context.is_compaction_stopped() {
            return Err(CompactionError::Stopped);
        }
        if scanned.header.base_offset.0 < expected {
            return Err(ScanError::Corrupt { position: scanned.position }.into());
        }
        expected = scanned.header.next_offset().0;
        headers_crc = headers_crc_append(headers_crc, &scanned.header.encode());
        if scanned.position >= decided_until {
            let begun = cold_reads.begin(&*file, segment.end_position(), ReadPattern::Normal);
            read_ahead = begun.map(ReadAhead::without_turns);
            decided_until = scanned.position + DECISION_BYTES;
        }
        if let Some(read_ahead) = &mut read_ahead {
            read_ahead.load(&*file, scanned.position..scanned.end_position() + HEADERS_READ_BYTES);
        }
        visit(&file, &scanned)?;
    }
    if headers_crc != segment.headers_crc() {
        return Err(CompactionError::Seal(Offset(segment.base_offset)));
    }
    Ok(())
}

/// Reads a batch and checks its CRC. A rewritten batch has a new CRC, which would hide corruption.
pub(super) fn load<F: DiskFile>(
    file: &F,
    scanned: &ScannedBatch,
) -> Result<RecordBatch, CompactionError> {
    let mut bytes = vec![0; scanned.header.size()];
    file.read_at(scanned.position, &mut bytes)?;
    let batch = RecordBatch::parse(&Bytes::from(bytes))?;
    batch.check_crc()?;
    Ok(batch)
}

/// Decompresses the records of a batch, if they fit into the memory of compaction.
pub(super) fn records_of<D: Disk>(
    context: &ShardContext<D>,
    batch: &RecordBatch,
) -> Result<Records, CompactionError> {
    let bytes_max = context.options().compaction_memory.stored_bytes_max();
    let limits = DecompressLimits { output_max: bytes_max, ..DecompressLimits::STORED };
    batch.records(&limits).map_err(|error| match error {
        BatchError::Decompress(DecompressError::TooLarge { .. }) => {
            CompactionError::TooLarge { offset: batch.header().base_offset, bytes_max }
        }
        error => CompactionError::Batch(error),
    })
}
