//! A segment file with the content that it will have after the next start has replayed the journal.

use std::io;

use bytes::Bytes;

use crate::disk::{Disk, DiskFile, OpenMode};
use crate::format::scan::ScanSource;

/// A segment file, and the data that the journal writes to it. The file is open only while it is
/// read, because a log may have more segments than the process may open files.
#[derive(Debug)]
pub(super) struct Replayed {
    /// `None` if the journal creates the file.
    path: Option<String>,
    len: u64,
    /// The writes, in order.
    patches: Vec<(u64, Bytes)>,
}

/// An open segment file, and the data that the journal writes to it.
#[derive(Debug)]
pub(super) struct OpenReplayed<'a, F> {
    file: Option<F>,
    patches: &'a [(u64, Bytes)],
}

impl Replayed {
    /// An existing file at `path`, which has `len` bytes.
    pub(super) fn over(path: &str, len: u64) -> Self {
        Self { path: Some(path.to_owned()), len, patches: Vec::new() }
    }

    /// A file that the journal creates.
    pub(super) fn made() -> Self {
        Self { path: None, len: 0, patches: Vec::new() }
    }

    pub(super) fn open<D: Disk>(&self, disk: &D) -> io::Result<OpenReplayed<'_, D::File>> {
        let file = self.path.as_ref().map(|path| disk.open(path, OpenMode::Read)).transpose()?;
        Ok(OpenReplayed { file, patches: &self.patches })
    }

    /// The length of the file after the replay, including allocated space.
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn is_journalled(&self, position: u64) -> bool {
        self.patches.iter().any(|(at, bytes)| (*at..at + bytes.len() as u64).contains(&position))
    }

    /// Writes `bytes` at `position`. Returns whether the file did not contain them yet.
    pub(super) fn apply<D: Disk>(
        &mut self,
        disk: &D,
        position: u64,
        bytes: Bytes,
    ) -> io::Result<bool> {
        let mut found = vec![0; bytes.len()];
        self.len = self.len.max((position + bytes.len() as u64).next_multiple_of(4096));
        self.open(disk)?.fill(position, &mut found)?;
        let is_missing = found[..] != bytes[..];
        self.patches.push((position, bytes));
        Ok(is_missing)
    }
}

impl<F: DiskFile> OpenReplayed<'_, F> {
    /// Whether any byte from `position` on may differ from zero.
    pub(super) fn has_data_from(&self, position: u64) -> io::Result<bool> {
        let is_past = |(at, bytes): &(u64, Bytes)| at + bytes.len() as u64 > position;
        match &self.file {
            _ if self.patches.iter().any(is_past) => Ok(true),
            Some(file) if position < file.len()? => file.has_data_from(position),
            _ => Ok(false),
        }
    }
}

impl<F: DiskFile> ScanSource for OpenReplayed<'_, F> {
    fn fill(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let size = |len: u64| usize::try_from(len).expect("within the buffer");
        let end = position + buffer.len() as u64;
        let file_len = self.file.as_ref().map_or(Ok(0), DiskFile::len)?;
        let (of_file, behind) = buffer.split_at_mut(size(file_len.clamp(position, end) - position));
        if let Some(file) = self.file.as_ref().filter(|_| !of_file.is_empty()) {
            file.read_at(position, of_file)?;
        }
        behind.fill(0);
        for (at, bytes) in self.patches {
            let from = position.max(*at);
            let to = end.min(at + bytes.len() as u64);
            if from < to {
                let found = &bytes[size(from - at)..size(to - at)];
                buffer[size(from - position)..size(to - position)].copy_from_slice(found);
            }
        }
        let patched_end = self.patches.iter().map(|(at, bytes)| at + bytes.len() as u64).max();
        Ok(size(file_len.max(patched_end.unwrap_or(0)).clamp(position, end) - position))
    }
}
