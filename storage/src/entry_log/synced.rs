//! The file `<directory>.synced` of an entry log: how far the log was synced, and its hard state.
//! It is outside the log's directory, so that it also shows an old copy of that directory.
//!
//! The file is written after each sync of the log, and is durable before the owner confirms
//! anything. So a log that ends earlier has lost confirmed data, and anything later was never
//! confirmed. Without the file, a start could not tell these apart (Alagappan et al.,
//! "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018, §3.3).
//!
//! The file has two equal copies. Each fits into one sector, so a power failure leaves each one
//! either old or new.

use std::io;

use bytes::Bytes;

use crate::disk::{Disk, DiskFile, OpenMode, is_unreadable, replace_file};
use crate::format::fields::{FieldReader, FieldWriter, open_envelope, seal_envelope};

pub(crate) const SYNCED_SUFFIX: &str = ".synced";
const MAGIC: [u8; 8] = *b"VRVESYNC";
const VERSION: u32 = 1;
const COPY_BYTES: usize = 512;
/// The copies are in different pages.
const SECOND_COPY: usize = 4096;
/// The maximum size of a hard state. The other fields of a copy need less than 64 bytes.
pub(super) const HARD_STATE_BYTES_MAX: usize = COPY_BYTES - 64;

/// The end of a log at its last sync.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SyncedEnd {
    /// The number of the log file, and the sequence of its last record.
    pub(crate) record: (u64, u64),
    /// Index and term of the last entry.
    pub(crate) last: (u64, u64),
    pub(super) hard_state: Option<Bytes>,
}

impl SyncedEnd {
    /// Reads the valid copies, the newest one last.
    pub(crate) fn read<D: Disk>(disk: &D, dir: &str) -> io::Result<Vec<Self>> {
        let is_damage =
            |error: &io::Error| error.kind() == io::ErrorKind::NotFound || is_unreadable(error);
        let mut copies = Vec::new();
        for position in [0, SECOND_COPY as u64] {
            let mut sector = [0; COPY_BYTES];
            let read = disk.open(&path(dir), OpenMode::Read).and_then(|file| {
                file.uncache(position, position + SECOND_COPY as u64)?;
                file.read_at(position, &mut sector)
            });
            match read {
                Ok(()) => copies.extend(Self::decode(&sector)),
                Err(error) if is_damage(&error) => {}
                Err(error) => return Err(error),
            }
        }
        copies.sort_by_key(|copy| copy.record);
        Ok(copies)
    }

    /// Replaces the file by a new one. Durable on return.
    pub(super) fn create<D: Disk>(&self, disk: &D, dir: &str) -> io::Result<()> {
        replace_file(disk, &path(dir), &[&self.encode()])
    }

    /// Overwrites both copies. Does not sync.
    pub(super) fn write<F: DiskFile>(&self, file: &F) -> io::Result<()> {
        file.write_at(0, &[&self.encode()])
    }

    fn encode(&self) -> Vec<u8> {
        let mut body = FieldWriter::with_capacity(COPY_BYTES);
        body.u64(self.record.0).u64(self.record.1).u64(self.last.0).u64(self.last.1);
        body.u8(u8::from(self.hard_state.is_some()));
        body.raw(self.hard_state.as_deref().unwrap_or_default());
        let copy = seal_envelope(MAGIC, VERSION, &body.bytes);
        let mut content = vec![0; 2 * SECOND_COPY];
        for position in [0, SECOND_COPY] {
            content[position..position + copy.len()].copy_from_slice(&copy);
        }
        content
    }

    fn decode(sector: &[u8]) -> Option<Self> {
        let body = open_envelope(MAGIC, VERSION, sector).ok()?;
        let mut reader = FieldReader::new(body);
        let record = (reader.counter().ok()?, reader.counter().ok()?);
        let last = (reader.counter().ok()?, reader.counter().ok()?);
        let has_state = reader.u8().ok()? == 1;
        let hard_state = has_state.then(|| Bytes::copy_from_slice(&body[reader.position()..]));
        Some(Self { record, last, hard_state })
    }
}

pub(super) fn path(dir: &str) -> String {
    format!("{dir}{SYNCED_SUFFIX}")
}
