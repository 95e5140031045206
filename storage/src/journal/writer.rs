//! Writes a file of the journal in whole sectors, past the page cache.
//!
//! The page cache would send whole pages to the disk: five times the size of a record of 1 KiB. It
//! also costs processor time, and only a start reads the journal.

use std::io;

use varve_sabotage::{self as sabotage, Sabotage};

use crate::disk::{DiskFile, PAGE_BYTES};

const PAGE: usize = PAGE_BYTES as usize;
/// A larger write is split.
const WRITE_BYTES_MAX: usize = 1 << 20;

/// Writes entries one after the other into one file.
#[derive(Debug)]
pub(super) struct SectorWriter {
    /// Writes begin and end at multiples of this.
    sector_bytes: usize,
    /// The bytes of the last sector that are before the next entry.
    head: Vec<u8>,
    /// Has a page more than a write needs, so that the write can begin at a page in memory.
    buffer: Vec<u8>,
}

impl SectorWriter {
    /// From now on, only this writer may read or write the file, whose size is `file_bytes`.
    pub(super) fn new(file: &impl DiskFile, file_bytes: u64) -> Self {
        // A whole last sector would extend any other file.
        let sector_bytes =
            if file_bytes.is_multiple_of(PAGE_BYTES) { file.bypass_cache() } else { 1 };
        assert!(PAGE.is_multiple_of(sector_bytes));
        Self { sector_bytes, head: Vec::new(), buffer: Vec::new() }
    }

    /// Writes the pieces, and zeros up to the end of their last sector. The next write replaces the last
    /// `end_bytes` of them, or else begins at a page.
    pub(super) fn write(
        &mut self,
        file: &impl DiskFile,
        position: u64,
        pieces: &[&[u8]],
        end_bytes: usize,
    ) -> io::Result<()> {
        if position.is_multiple_of(PAGE_BYTES) {
            self.head.clear();
        }
        assert_eq!(self.head.len() as u64, position % self.sector_bytes as u64);
        let mut head = std::mem::take(&mut self.head);
        if sabotage::is_on(Sabotage::OverwriteSectorStart) {
            head.fill(0);
        }
        let pieces = || std::iter::once(&head[..]).chain(pieces.iter().copied());
        let len: usize = pieces().map(<[u8]>::len).sum();
        let next_entry = len - end_bytes;
        let next_head = next_entry - next_entry % self.sector_bytes..next_entry;

        let size = len.next_multiple_of(PAGE).min(WRITE_BYTES_MAX);
        self.buffer.resize(self.buffer.len().max(size + PAGE), 0);
        let skipped = self.buffer.as_ptr().align_offset(PAGE);
        let buffer = &mut self.buffer[skipped..skipped + size];
        let mut rest = Pieces { first: &[], later: pieces() };
        for start in (0..len).step_by(size) {
            let count = size.min(len - start);
            rest.copy_to(&mut buffer[..count]);
            let padded = count.next_multiple_of(self.sector_bytes);
            buffer[count..padded].fill(0);
            file.write_at(position - head.len() as u64 + start as u64, &[&buffer[..padded]])?;
            if (start..start + count).contains(&next_head.start) {
                self.head = buffer[next_head.start - start..next_head.end - start].to_vec();
            }
        }
        Ok(())
    }
}

/// The bytes that are not copied yet.
struct Pieces<'a, I> {
    first: &'a [u8],
    later: I,
}

impl<'a, I: Iterator<Item = &'a [u8]>> Pieces<'a, I> {
    fn copy_to(&mut self, mut buffer: &mut [u8]) {
        while !buffer.is_empty() {
            let count = self.first.len().min(buffer.len());
            let (filled, rest) = buffer.split_at_mut(count);
            filled.copy_from_slice(&self.first[..count]);
            buffer = rest;
            self.first = match &self.first[count..] {
                [] if !buffer.is_empty() => self.later.next().expect("the pieces fill the buffer"),
                left => left,
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, OpenMode, RealDisk, SimDisk};

    const FILE_BYTES: usize = 4 << 20;
    const END: &[u8] = &[0xee; 80];

    /// Writes entries of these sizes, and compares the file after each.
    fn check(disk: &impl Disk, file_bytes: usize, sizes: &[usize]) {
        let file = disk.open("journal", OpenMode::Replace).unwrap();
        file.allocate(file_bytes as u64).unwrap();
        let reader = disk.open("journal", OpenMode::Read).unwrap();
        let mut writer = SectorWriter::new(&file, file_bytes as u64);
        let mut expected = Vec::new();
        for size in sizes {
            let entry: Vec<u8> = (0..*size).map(|index| (index % 251) as u8 + 1).collect();
            let (first, second) = entry.split_at(size / 3);
            writer
                .write(&file, expected.len() as u64, &[first, &[], second, END], END.len())
                .unwrap();
            expected.extend(entry);
            let mut found = vec![1; (expected.len() + END.len() + 600).min(file_bytes)];
            reader.read_at(0, &mut found).unwrap();
            let zeros = vec![0; found.len() - expected.len() - END.len()];
            assert!(found == [&expected[..], END, &zeros].concat(), "after {size} bytes");
        }
        assert_eq!(file.len().unwrap(), file_bytes as u64);
    }

    #[test]
    fn entries_of_any_size_follow_each_other() {
        // The sixth entry ends shortly before the end of a write, so that its end entry is split.
        let sizes = [8, 496, 8, 3_584, 1_000, WRITE_BYTES_MAX - 488 - 40, 24, 2 << 20, 8];
        let folder = tempfile::tempdir().unwrap();
        check(&RealDisk::open(folder.path()).unwrap(), FILE_BYTES, &sizes);
        check(&SimDisk::new(1), FILE_BYTES, &sizes);
        check(&SimDisk::new(1), 1_088, &[8, 1_000]);
    }

    /// Regression: each commit of a small record wrote whole pages.
    #[test]
    fn a_small_entry_takes_few_sectors() {
        let disk = SimDisk::new(1);
        check(&disk, FILE_BYTES, &[1_104; 100]);
        assert!(disk.counts().bytes_written < 100 * 1_800);
    }
}
