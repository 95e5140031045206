//! A range of a segment: the result of a read, which the server sends.

use std::any::Any;
use std::io;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use varve_protocol::records::BatchHeader;
use varve_protocol::wire::RecordSource;

use crate::disk::{Disk, DiskFile, LARGE_PAGE_BYTES};
use crate::format::scan::check_batch;
use crate::segment::open_files::HeldFile;
use crate::segment::{BatchCopy, Segment};

/// A range of complete batches in one file.
///
/// Up to [`slice_files_max`](crate::ShardOptions::slice_files_max) slices of a shard keep their
/// files open, and can be read for as long as they exist. Further ones get the file from their
/// segment for each access. That fails once the segment has left its log.
#[derive(Debug)]
pub struct FileSlice<D: Disk> {
    /// Prevents the removal of the file.
    segment: Arc<Segment<D>>,
    held: Option<HeldFile<D::File>>,
    position: u64,
    len: usize,
    is_hot: bool,
    /// Set if the read has checked a copy of the batch, and not the file.
    copy: Option<CheckedCopy>,
}

/// A batch that contains the range of a slice.
#[derive(Clone, Debug)]
struct CheckedCopy {
    /// Lasts for as long as the shard keeps it.
    batch: Weak<BatchCopy>,
    position: u64,
    header: BatchHeader,
}

impl<D: Disk> Clone for FileSlice<D> {
    fn clone(&self) -> Self {
        Self {
            segment: Arc::clone(&self.segment),
            held: self.held.clone(),
            copy: self.copy.clone(),
            ..*self
        }
    }
}

impl<D: Disk> FileSlice<D> {
    pub(crate) fn new(
        segment: Arc<Segment<D>>,
        file: Arc<D::File>,
        position: u64,
        len: usize,
        is_hot: bool,
    ) -> Self {
        let held = segment.hold_file(file);
        Self { segment, held, position, len, is_hot, copy: None }
    }

    /// The range of a batch that has a copy in memory.
    pub(crate) fn with_copy(
        segment: Arc<Segment<D>>,
        file: Arc<D::File>,
        copy: &Arc<BatchCopy>,
    ) -> Self {
        let slice = Self::new(segment, file, copy.position, copy.bytes.len(), true);
        let batch = Arc::downgrade(copy);
        let copy = CheckedCopy { batch, position: copy.position, header: copy.header };
        Self { copy: Some(copy), ..slice }
    }

    /// The position of the range in [`Self::file`].
    #[must_use]
    pub fn file_position(&self) -> u64 {
        self.position
    }

    /// The file, for `sendfile`. Do not keep it while you wait for a socket: it does not count
    /// towards any limit.
    ///
    /// # Errors
    /// The slice does not keep its file open, and the segment is gone or cannot be opened now.
    pub fn file(&self) -> io::Result<Arc<D::File>> {
        match &self.held {
            Some(held) => Ok(Arc::clone(&held.file)),
            None => self.segment.try_file(),
        }
    }

    /// The size of the range in bytes.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.len
    }

    /// Whether the range is in memory: it was written recently and is in the page cache.
    #[must_use]
    pub fn is_hot(&self) -> bool {
        self.is_hot && !self.is_released()
    }

    /// Whether the shard has released the page cache at the start of the range.
    pub(crate) fn is_released(&self) -> bool {
        self.segment.is_released(self.position)
    }

    /// Returns `count` bytes of the range, starting at `from` bytes after its start. For transports
    /// that send a large range in parts.
    ///
    /// # Panics
    /// If the part is not within the range.
    #[must_use]
    pub fn part(&self, from: usize, count: usize) -> Self {
        assert!(from <= self.len && count <= self.len - from, "a part within the range");
        Self { position: self.position + from as u64, len: count, ..self.clone() }
    }

    /// Drops the page cache of the range, if its segment is closed. With `includes_old`, also of an
    /// active segment, except for the data that the shard keeps in the page cache.
    pub(crate) fn drop_from_cache(&self, includes_old: bool) -> io::Result<()> {
        let mut end = self.position + self.len as u64;
        if !self.segment.is_sealed() {
            // The next append needs the last page.
            end = self.segment.disk().page_start(end.min(self.segment.old_end()));
            if !includes_old || end <= self.position {
                return Ok(());
            }
            self.segment.note_released(end);
        }
        self.file()?.uncache(self.position.saturating_sub(LARGE_PAGE_BYTES), end)
    }

    /// Copies the range into a buffer of its size.
    ///
    /// # Errors
    /// As [`Self::bytes`].
    pub fn read_into(&self, buffer: &mut [u8]) -> io::Result<()> {
        self.file()?.read_at(self.position, buffer)
    }

    /// The copy, or else the batch from the file, after the check that the read has left out.
    fn checked_batch(&self, copy: &CheckedCopy) -> io::Result<Bytes> {
        if let Some(batch) = copy.batch.upgrade() {
            return Ok(batch.bytes.clone());
        }
        let mut bytes = vec![0; copy.header.size()];
        self.file()?.read_at(copy.position, &mut bytes)?;
        if !check_batch(&bytes).is_ok_and(|found| found == copy.header) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a stored batch is corrupt"));
        }
        Ok(bytes.into())
    }

    /// The bytes of the range. Recent data is mapped. Other data is read from the file, because a
    /// disk error then returns an error instead of raising a signal.
    ///
    /// # Errors
    /// An error of the operating system, or of [`Self::file`].
    pub fn bytes(&self) -> io::Result<Bytes> {
        if let Some(copy) = &self.copy {
            let start = usize::try_from(self.position - copy.position).expect("within the batch");
            return Ok(self.checked_batch(copy)?.slice(start..start + self.len));
        }
        if !self.is_hot() {
            let mut copy = vec![0; self.len];
            self.file()?.read_at(self.position, &mut copy)?;
            return Ok(copy.into());
        }
        let mapped = self.file()?.map(self.position, self.len)?;
        Ok(Bytes::from_owner(KeptBytes { bytes: mapped, _segment: Arc::clone(&self.segment) }))
    }
}

impl<D: Disk> RecordSource for FileSlice<D> {
    fn len(&self) -> usize {
        self.len
    }

    fn to_bytes(&self) -> io::Result<Bytes> {
        self.bytes()
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}

/// Mapped bytes, with the segment whose file must not be removed while they exist.
struct KeptBytes<D: Disk> {
    bytes: Bytes,
    _segment: Arc<Segment<D>>,
}

impl<D: Disk> AsRef<[u8]> for KeptBytes<D> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
