//! Early write-back: written data starts to go to the disk long before it is synced.
//!
//! A sync of several megabytes keeps the disk busy, and delays every flush of the journal. So data
//! that is written without a sync of its own starts its write-back after every
//! [`WRITE_BACK_BYTES`]. Writers of whole files also wait for the previous piece, which keeps the
//! disk's queue short. Write-back alone makes nothing durable.

use std::io;
use std::ops::Range;

use crate::disk::file::DiskFile;

/// The size of the data after which write-back starts.
pub(crate) const WRITE_BACK_BYTES: u64 = 256 << 10;
/// The size of the smallest pages in the page cache. On arm64, they can have 16 or 64 KiB.
pub(crate) const PAGE_BYTES: u64 = 4096;
/// The size of the largest pages. The kernel drops a page only if all of it is in the range.
pub(crate) const LARGE_PAGE_BYTES: u64 = 2 << 20;

/// The range of a growing file whose write-back should start. The file is written up to `written`,
/// and the write-back of everything below `started` has already started.
pub(crate) fn choose_write_back(started: u64, written: u64) -> Option<Range<u64>> {
    // The last page changes with the next append, and would be written twice.
    let end = written - written % PAGE_BYTES;
    (end >= started.saturating_add(WRITE_BACK_BYTES)).then_some(started..end)
}

/// The write-back progress of a file that one writer fills from start to end.
#[derive(Debug)]
pub(crate) struct PacedWriteBack {
    /// Invariant: `awaited <= started`.
    awaited: u64,
    started: u64,
}

impl PacedWriteBack {
    pub(crate) fn beginning_at(position: u64) -> Self {
        Self { awaited: position, started: position }
    }

    /// The file is written up to `written`. Waits until the write-back of at most one piece is in
    /// progress.
    ///
    /// # Errors
    /// As [`DiskFile::wait_write_back`].
    pub(crate) fn on_written<F: DiskFile>(&mut self, file: &F, written: u64) -> io::Result<()> {
        let Some(due) = choose_write_back(self.started, written) else { return Ok(()) };
        file.start_write_back(due.start, due.end);
        file.wait_write_back(self.awaited, due.start)?;
        self.awaited = due.start;
        self.started = due.end;
        Ok(())
    }
}

/// Writes all pieces one after the other, starting at `position`. Starts write-back regularly, so
/// that the disk's queue stays short. Does not sync.
///
/// # Errors
/// As [`DiskFile::write_at`].
pub(crate) fn write_paced<F: DiskFile>(
    file: &F,
    position: u64,
    pieces: &[&[u8]],
) -> io::Result<()> {
    let len: usize = pieces.iter().map(|piece| piece.len()).sum();
    if len as u64 <= WRITE_BACK_BYTES {
        return file.write_at(position, pieces);
    }
    let mut write_back = PacedWriteBack::beginning_at(position);
    let mut at = position;
    let chunk_bytes = usize::try_from(WRITE_BACK_BYTES).expect("it is 256 KiB");
    for chunk in pieces.iter().flat_map(|piece| piece.chunks(chunk_bytes)) {
        file.write_at(at, &[chunk])?;
        at += chunk.len() as u64;
        write_back.on_written(file, at)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::file::{Disk, OpenMode};
    use crate::disk::mem::SimDisk;

    #[track_caller]
    fn check(started: u64, written: u64, expected: Option<Range<u64>>) {
        assert_eq!(choose_write_back(started, written), expected);
    }

    #[test]
    fn starts_after_every_256_kib_and_leaves_the_last_page() {
        let kib = |count: u64| count << 10;
        check(kib(4), kib(4), None);
        check(kib(4), kib(259), None);
        check(kib(4), kib(260), Some(kib(4)..kib(260)));
        check(kib(4), kib(263) + 1, Some(kib(4)..kib(260)));
        check(kib(260), kib(515), None);
        // A truncation lowered the end.
        check(kib(1_000), kib(4), None);
    }

    #[test]
    fn large_content_is_written_whole() {
        let disk = SimDisk::new(1);
        let file = disk.open("a", OpenMode::CreateNew).unwrap();
        let long: Vec<u8> = (0_u32..700_000).map(|number| number.to_le_bytes()[0]).collect();
        write_paced(&file, 10, &[b"head", &long, b"tail"]).unwrap();
        let mut read = vec![0; long.len() + 8];
        file.read_at(10, &mut read).unwrap();
        assert_eq!(
            (&read[..4], &read[4..long.len() + 4], &read[long.len() + 4..]),
            (&b"head"[..], &long[..], &b"tail"[..])
        );
    }
}
