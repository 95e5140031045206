//! Iterates over the batches of a segment file, either by headers only or with a check of every
//! byte.

use std::io;
use std::ops::Range;

use varve_protocol::records::{BatchError, BatchHeader, HEADER_BYTES};

use crate::disk::{DiskFile, is_unreadable, read_lossy};

/// The position in a batch at which the data covered by its CRC starts.
pub(crate) const CRC_START: usize = 21;

/// A batch that a scan has found.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ScannedBatch {
    pub(crate) position: u64,
    pub(crate) header: BatchHeader,
}

impl ScannedBatch {
    pub(crate) fn end_position(&self) -> u64 {
        self.position + self.header.size() as u64
    }
}

/// If an index or a seal is rebuilt from headers and one of them is corrupt, this many bytes before it are not
/// trusted either: a misplaced write may have begun before the corrupt header. Most writes are shorter.
pub(crate) const MISPLACED_WRITE_BYTES_MAX: u64 = 1 << 20;

/// Why a scan of published batches has stopped.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ScanError {
    #[error("no valid batch at position {position}")]
    Corrupt { position: u64 },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Whether an error of a segment file means that its batches are lost, like a wrong checksum.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound || is_unreadable(error)
}

/// The most that a [`HeaderScan`] reads at once.
pub(crate) const HEADERS_READ_BYTES: u64 = 16 << 10;

/// Reads only the headers of published batches.
pub(crate) struct HeaderScan<'a, F: DiskFile> {
    file: &'a F,
    position: u64,
    end: u64,
    buffer: Vec<u8>,
    buffer_start: u64,
}

impl<'a, F: DiskFile> HeaderScan<'a, F> {
    /// Scans from the batch at `position` to the published end.
    pub(crate) fn new(file: &'a F, position: u64, end: u64) -> Self {
        Self { file, position, end, buffer: Vec::new(), buffer_start: 0 }
    }

    /// The next batch; `None` at the end.
    pub(crate) fn next_batch(&mut self) -> Result<Option<ScannedBatch>, ScanError> {
        let position = self.position;
        if position >= self.end {
            return Ok(None);
        }
        let corrupt = ScanError::Corrupt { position };
        if self.end - position < HEADER_BYTES as u64 {
            return Err(corrupt);
        }
        let bytes = match self.header_bytes() {
            Err(error) if is_damage(&error) => return Err(corrupt),
            bytes => bytes?,
        };
        let Ok(header) = BatchHeader::parse(bytes) else { return Err(corrupt) };
        if header.size() as u64 > self.end - position || header.last_offset_delta < 0 {
            return Err(corrupt);
        }
        self.position += header.size() as u64;
        Ok(Some(ScannedBatch { position, header }))
    }

    /// The next batch; `None` at the end, and at a corrupt header.
    pub(crate) fn next_intact(&mut self) -> io::Result<Option<ScannedBatch>> {
        match self.next_batch() {
            Ok(batch) => Ok(batch),
            Err(ScanError::Corrupt { .. }) => Ok(None),
            Err(ScanError::Io(error)) => Err(error),
        }
    }

    fn header_bytes(&mut self) -> io::Result<&[u8]> {
        // Small batches are read together. After a large batch, only the next header is read.
        const SPARSE_READ_BYTES: u64 = 256;
        let buffer_end = self.buffer_start + self.buffer.len() as u64;
        if self.position < self.buffer_start || self.position + HEADER_BYTES as u64 > buffer_end {
            let is_far = !self.buffer.is_empty() && self.position > buffer_end;
            let len = (self.end - self.position).min(if is_far {
                SPARSE_READ_BYTES
            } else {
                HEADERS_READ_BYTES
            });
            let len = usize::try_from(len).expect("at most 16 KiB");
            if self.buffer.len() != len {
                // `resize` is slow without optimisations.
                self.buffer = vec![0; len];
            }
            self.buffer_start = self.position;
            if self.file.fill(self.position, &mut self.buffer).is_err() {
                // The error may concern only later bytes.
                self.buffer.truncate(HEADER_BYTES);
                let filled = self.file.fill(self.position, &mut self.buffer);
                filled.inspect_err(|_| self.buffer.clear())?;
            }
        }
        let start = usize::try_from(self.position - self.buffer_start).expect("within the buffer");
        Ok(&self.buffer[start..start + HEADER_BYTES])
    }
}

pub(crate) trait ScanSource {
    /// Fills the buffer from `position` on. Returns how many of its bytes are stored.
    fn fill(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize>;
}

impl<F: DiskFile> ScanSource for F {
    /// Returns zeros after the end of the file. A segment that has lost its end then looks like any
    /// other corrupt one.
    fn fill(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        match self.read_at(position, buffer) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                let len = self.len()?.saturating_sub(position).min(buffer.len() as u64);
                let (stored, missing) = buffer.split_at_mut(usize::try_from(len).expect("bounded"));
                missing.fill(0);
                if !stored.is_empty() {
                    self.read_at(position, stored)?;
                }
                Ok(stored.len())
            }
            read => read.map(|()| buffer.len()),
        }
    }
}

/// Reads and checks every byte from a position on. Stops at the first byte that is not part of a
/// complete, valid batch.
pub(crate) struct CheckedScan<'a, F: ScanSource> {
    file: &'a F,
    position: u64,
    end: u64,
    /// The end of the read-ahead.
    ahead_end: u64,
    /// Its length is that of the longest read so far. Bytes outside `buffered` are left from
    /// earlier reads.
    buffer: Vec<u8>,
    /// The range of the file that `buffer` contains.
    buffered: Range<u64>,
    /// The end of the file, once a read has met it.
    stored_end: u64,
    /// The size of the next read.
    chunk: u64,
    /// The disk could not read the next batch.
    has_read_error: bool,
}

const CHUNK: u64 = 256 << 10;
/// The first read ends at a multiple of this. After the end of a log there are only zeros. Reading
/// more of them would take as much time as reading batches, and fill the page cache.
const PAGE: u64 = 4 << 10;

impl<'a, F: ScanSource> CheckedScan<'a, F> {
    /// Scans from `position` to `end`. `end` must be within the file.
    pub(crate) fn new(file: &'a F, position: u64, end: u64) -> Self {
        let mut chunk = PAGE - position % PAGE;
        if chunk < HEADER_BYTES as u64 {
            chunk += PAGE;
        }
        let buffer = Vec::new();
        let buffered = position..position;
        Self {
            file,
            position,
            end,
            ahead_end: end,
            buffer,
            buffered,
            stored_end: u64::MAX,
            chunk,
            has_read_error: false,
        }
    }

    /// Like [`Self::new`], if only the batches up to about `ahead_end` are needed. Uses the
    /// caller's buffer, which [`Self::into_buffer`] returns.
    pub(crate) fn within(
        file: &'a F,
        positions: Range<u64>,
        ahead_end: u64,
        buffer: Vec<u8>,
    ) -> Self {
        let Range { start: position, end } = positions;
        let buffered = position..position;
        Self {
            file,
            position,
            end,
            ahead_end,
            buffer,
            buffered,
            stored_end: u64::MAX,
            chunk: CHUNK,
            has_read_error: false,
        }
    }

    pub(crate) fn into_buffer(self) -> Vec<u8> {
        self.buffer
    }

    /// The position of the next batch.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// Whether the scan has stopped at bytes that the disk cannot read.
    pub(crate) fn has_read_error(&self) -> bool {
        self.has_read_error
    }

    /// The maximum end of the scan.
    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    /// The next batch with a valid CRC. `None` if there is none; the position does not change then.
    pub(crate) fn next_batch(&mut self) -> io::Result<Option<ScannedBatch>> {
        let position = self.position;
        let Some(header) = self.peek()? else { return Ok(None) };
        let is_intact = self.take(&header)?;
        Ok(is_intact.then_some(ScannedBatch { position, header }))
    }

    /// The header of the next batch. `None` if there is none.
    pub(crate) fn peek(&mut self) -> io::Result<Option<BatchHeader>> {
        let position = self.position;
        if position >= self.end || self.end - position < HEADER_BYTES as u64 {
            return Ok(None);
        }
        let Some(Ok(header)) = self.bytes_at(position, HEADER_BYTES)?.map(BatchHeader::parse)
        else {
            return Ok(None);
        };
        let is_intact = header.size() as u64 <= self.end - position;
        Ok((is_intact && header.last_offset_delta >= 0).then_some(header))
    }

    /// Moves past the next batch if its CRC is valid. `header` is the result of [`Self::peek`].
    pub(crate) fn take(&mut self, header: &BatchHeader) -> io::Result<bool> {
        let position = self.position;
        let end = position + header.size() as u64;
        let Some(head) = self.bytes_at(position, HEADER_BYTES)? else { return Ok(false) };
        let mut crc = crc32c::crc32c(&head[CRC_START..]);
        let mut at = position + HEADER_BYTES as u64;
        while at < end {
            let is_buffered = self.buffered.contains(&at);
            let count = if is_buffered { self.buffered.end - at } else { CHUNK };
            let count = usize::try_from(count.min(end - at)).expect("at most a chunk");
            let Some(bytes) = self.bytes_at(at, count)? else { return Ok(false) };
            crc = crc32c::crc32c_append(crc, bytes);
            at += count as u64;
        }
        // Most batches end with a zero, so the CRC does not show that the file has lost it.
        let is_intact = crc == header.crc && end <= self.stored_end;
        if is_intact {
            self.position = end;
        }
        Ok(is_intact)
    }

    /// `None` if the disk cannot read the bytes.
    fn bytes_at(&mut self, at: u64, count: usize) -> io::Result<Option<&[u8]>> {
        let is_buffered = at >= self.buffered.start && at + count as u64 <= self.buffered.end;
        if !is_buffered {
            let ahead = self.ahead_end.saturating_sub(at).min(self.chunk).max(count as u64);
            let len = (self.end - at).min(ahead);
            self.chunk = CHUNK;
            let len_bytes = usize::try_from(len).expect("at most a chunk");
            if self.buffer.len() < len_bytes {
                self.buffer.resize(len_bytes, 0);
            }
            let filled = self.file.fill(at, &mut self.buffer[..len_bytes]);
            if let Ok(stored) = filled
                && stored < len_bytes
            {
                self.stored_end = self.stored_end.min(at + stored as u64);
            }
            if let Err(error) = filled {
                self.buffered = at..at;
                if len_bytes > count {
                    // The error may concern only later bytes.
                    self.ahead_end = at;
                    return self.bytes_at(at, count);
                }
                self.has_read_error = true;
                return if is_damage(&error) { Ok(None) } else { Err(error) };
            }
            self.buffered = at..at + len;
        }
        let start = usize::try_from(at - self.buffered.start).expect("within the buffer");
        Ok(Some(&self.buffer[start..start + count]))
    }
}

/// Whether a batch with a valid CRC may start at any byte from `from` on.
pub(crate) fn may_have_batch(file: &impl DiskFile, from: u64) -> io::Result<bool> {
    /// Records can imitate many headers. After checking this much, the search assumes a batch.
    const CHECKED_BYTES_MAX: u64 = 256 << 20;
    let len = file.len()?;
    let mut checked_bytes = 0;
    let mut is_data_ahead = false;
    for start in (from..len).step_by(usize::try_from(CHUNK).expect("small")) {
        let count = (len - start).min(CHUNK + HEADER_BYTES as u64 - 1);
        let mut buffer = vec![0; usize::try_from(count).expect("about a chunk")];
        if read_lossy(file, start, &mut buffer)? && buffer.iter().all(|byte| *byte == 0) {
            // The rest may be a gigabyte of allocated space. `has_data_from` may read up to the
            // next data, so it runs once for each run of zeros.
            if !is_data_ahead && !file.has_data_from(start).unwrap_or(true) {
                break;
            }
            is_data_ahead = true;
            continue;
        }
        is_data_ahead = false;
        for (position, bytes) in (start..).zip(buffer.windows(HEADER_BYTES)) {
            if let Ok(header) = BatchHeader::parse(bytes)
                && header.size() as u64 <= len - position
            {
                checked_bytes += CHUNK.max(header.size() as u64);
                if checked_bytes > CHECKED_BYTES_MAX
                    || CheckedScan::new(file, position, len).next_batch()?.is_some()
                {
                    return Ok(true);
                }
            }
        }
    }
    Ok(false)
}

/// Returns the header of the batch at the start of `bytes`. The batch must be complete and have a
/// valid CRC.
pub(crate) fn check_batch(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
    let header = BatchHeader::parse(bytes)?;
    let Some(batch) = bytes.get(..header.size()) else {
        return Err(BatchError::Incomplete { found: bytes.len(), needed: header.size() });
    };
    let computed = crc32c::crc32c(&batch[CRC_START..]);
    if computed != header.crc {
        return Err(BatchError::Crc { stored: header.crc, computed });
    }
    Ok(header)
}

/// Adds a batch to the checksum of a segment's headers.
pub(crate) fn headers_crc_append(crc: u32, head: &[u8; HEADER_BYTES]) -> u32 {
    crc32c::crc32c_append(crc, &head[..CRC_START])
}
