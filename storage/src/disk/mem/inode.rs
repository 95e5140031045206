//! The content of a simulated file: current, durable, and unsynced.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::disk::file::SECTOR_BYTES;

pub(super) const SECTOR: usize = SECTOR_BYTES as usize;

/// A disk error in one sector. Source: Bairavasundaram and others, An Analysis of Data Corruption in the
/// Storage Stack (FAST 2008), §2.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFault {
    /// One bit of a sector is flipped. Sectors are numbered within the file.
    FlippedBit {
        sector: u64,
        /// The bit in the sector, modulo 4096.
        bit: u64,
    },
    /// A write to a sector was lost, and the sector contains zeros.
    LostWrite { sector: u64 },
    /// A write to one sector has overwritten another one.
    MisplacedWrite {
        /// The sector that should have been written.
        from: u64,
        /// The sector that was overwritten.
        to: u64,
    },
    /// Reads of a sector fail with EIO until it is written again.
    Unreadable { sector: u64 },
}

/// Like [`Vec::resize`] with zeros, which is slow without optimisations.
pub(super) fn resize(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    bytes.extend_from_slice(&vec![0; len - bytes.len()]);
}

#[derive(Debug, Clone, Default)]
pub(super) struct Inode {
    pub(super) live: Vec<u8>,
    pub(super) durable: Vec<u8>,
    /// All versions of each sector since the last sync, by sector number, oldest first.
    pub(super) unsynced: BTreeMap<u64, Vec<Box<[u8]>>>,
    /// All lengths since the last sync, oldest first.
    pub(super) lengths: Vec<usize>,
    /// Whether the file was truncated to length 0 since the last sync.
    pub(super) is_emptied: bool,
    /// The previous content of the sectors of the last write that was synced.
    pub(super) overwritten: BTreeMap<u64, Box<[u8]>>,
    /// The sectors that the disk cannot read, and whether the page cache still has them.
    pub(super) unreadable: BTreeMap<u64, bool>,
}

impl Inode {
    /// Stores the new content of the sectors of `start..end`.
    pub(super) fn touched(&mut self, start: usize, end: usize) {
        // More versions of a sector do not find more bugs.
        const VERSIONS_MAX: usize = 4;
        if start >= end {
            return;
        }
        for sector in start / SECTOR..=(end - 1) / SECTOR {
            let from = sector * SECTOR;
            let to = (from + SECTOR).min(self.live.len());
            self.unreadable.remove(&(sector as u64));
            let versions = self.unsynced.entry(sector as u64).or_default();
            if versions.len() == VERSIONS_MAX {
                versions.remove(0);
            }
            versions.push(self.live[from..to].into());
        }
    }

    pub(super) fn grow(&mut self, len: usize) {
        if len > self.live.len() {
            resize(&mut self.live, len);
            self.lengths.push(len);
        }
    }

    /// Drops synced data from the page cache, so that the next read returns the disk's data.
    /// Unsynced data stays.
    pub(super) fn uncache(&mut self, from: usize, to: usize) {
        if self.is_emptied {
            return;
        }
        for sector in from / SECTOR..to.min(self.live.len()).div_ceil(SECTOR) {
            if self.unsynced.contains_key(&(sector as u64)) {
                continue;
            }
            if let Some(is_cached) = self.unreadable.get_mut(&(sector as u64)) {
                *is_cached = false;
            }
            let start = sector * SECTOR;
            let end = (start + SECTOR).min(self.live.len());
            let known = self.durable.get(start..end.min(self.durable.len())).unwrap_or_default();
            let (read, beyond) = self.live[start..end].split_at_mut(known.len());
            read.copy_from_slice(known);
            beyond.fill(0);
        }
    }

    pub(super) fn synced_sectors(&self) -> Vec<u64> {
        let holds = |sector: &[u8]| sector.iter().any(|byte| *byte != 0);
        let numbered = (0..).zip(self.durable.chunks(SECTOR));
        let settled = numbered.filter(|(number, sector)| holds(sector) && self.is_synced(*number));
        settled.map(|(number, _)| number).collect()
    }

    pub(super) fn is_synced(&self, sector: u64) -> bool {
        !self.is_emptied && !self.unsynced.contains_key(&sector)
    }

    /// Whether a read of `start..end` succeeds.
    pub(super) fn is_readable(&self, start: usize, end: usize) -> bool {
        let sectors = (start / SECTOR) as u64..end.div_ceil(SECTOR) as u64;
        start == end || self.unreadable.range(sectors).all(|(_, is_cached)| *is_cached)
    }

    pub(super) fn inject_fault(&mut self, disk_fault: DiskFault, is_seen: bool) {
        match disk_fault {
            DiskFault::FlippedBit { sector, bit } => {
                let mut content = self.durable_sector(sector);
                let bit = usize::try_from(bit).expect("a usize has 64 bits") % (SECTOR * 8);
                content[bit / 8] ^= 1 << (bit % 8);
                self.overwrite(sector, &content, is_seen);
            }
            DiskFault::LostWrite { sector } => self.overwrite(sector, &[0; SECTOR], is_seen),
            DiskFault::MisplacedWrite { from, to } => {
                self.overwrite(to, &self.durable_sector(from), is_seen);
            }
            DiskFault::Unreadable { sector } => {
                self.overwrite(sector, &[0; SECTOR], is_seen);
                if self.is_synced(sector) {
                    self.unreadable.insert(sector, !is_seen);
                }
            }
        }
    }

    /// The durable content of a sector, with zeros after the end of the file.
    pub(super) fn durable_sector(&self, sector: u64) -> Box<[u8]> {
        let known = &self.durable[bytes_of(sector, self.durable.len())];
        let mut content = vec![0; SECTOR];
        content[..known.len()].copy_from_slice(known);
        content.into()
    }

    /// Replaces the durable content of a sector. With `is_seen`, the page cache drops the sector.
    pub(super) fn overwrite(&mut self, sector: u64, content: &[u8], is_seen: bool) {
        let bytes = bytes_of(sector, self.durable.len());
        self.durable[bytes.clone()].copy_from_slice(&content[..bytes.len()]);
        if is_seen && !bytes.is_empty() {
            self.uncache(bytes.start, bytes.end);
        }
    }

    pub(super) fn synced(&mut self) {
        self.lengths.clear();
        if !self.unsynced.is_empty() {
            let previous = |sector: &u64| (*sector, self.durable_sector(*sector));
            self.overwritten = self.unsynced.keys().map(previous).collect();
        }
        if std::mem::take(&mut self.is_emptied) {
            self.unsynced.clear();
            self.durable.clone_from(&self.live);
            return;
        }
        resize(&mut self.durable, self.live.len());
        for sector in std::mem::take(&mut self.unsynced).into_keys() {
            let bytes = bytes_of(sector, self.live.len());
            self.durable[bytes.clone()].copy_from_slice(&self.live[bytes]);
        }
    }
}

/// The bytes of a sector in a file of length `len`.
fn bytes_of(sector: u64, len: usize) -> Range<usize> {
    let start = usize::try_from(sector).expect("files fit into memory") * SECTOR;
    start.min(len)..(start + SECTOR).min(len)
}
