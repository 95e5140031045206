//! The journal of a log shard. It makes the small appends of all its logs durable with one write
//! and one sync.
//!
//! The journal has two files of fixed size. They are written completely at creation and then
//! reused, because an fdatasync is cheapest there: 92–99 µs measured, against 150–170 µs in space
//! that is only allocated, and 203–339 µs in a growing file. One file fills while the other waits
//! for a checkpoint that covers it. While neither has space, appends go directly to their segments.
//!
//! # Why replay is always correct
//! 1. An entry contains bytes for one position of one segment, which is identified by base offset
//!    and generation. Such bytes are written only once: a segment is append-only, and a truncation
//!    starts a new generation. So replay writes either what the segment already has, or what a
//!    power failure removed. It never undoes anything. Recovery truncates only above the durable
//!    end, for which the journal has no entries.
//! 2. An append that was written directly to its segment is durable after the fdatasync of that
//!    segment. The sync covers all earlier bytes of the file, including those of journalled
//!    appends. So both kinds can be mixed in any order: a flush completes only when everything
//!    before it is durable, in the journal or in the segment.
//! 3. Entries of a generation that a later segment has made void are skipped. The same rule applies
//!    to segment files (`recovery/generations.rs`).
//! 4. An entry is valid only if it continues the chain: it has the same lap and the next sequence.
//!    The lap is a random number that is drawn each time a file is reused. So entries of an earlier
//!    lap, or a user's records that look like an entry, are never replayed.
//!
//! # How a start detects missing entries
//! Every write closes with an end entry, which the next write overwrites. So an intact file is a
//! chain and an end entry. Anything else is an incomplete write, which puts all logs of the shard
//! in doubt. If a later entry shows that the missing bytes were synced, the file is damaged.

pub(crate) mod checkpoint;
mod durable_mark;
mod erasure;
mod read;
mod writer;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use varve_protocol::vocabulary::TopicIdPartition;
use varve_sabotage::{self as sabotage, Sabotage};

pub(crate) use durable_mark::{
    DurableMark, MARK_BYTES, MarkedBatch, decode_durable_marks, encode_durable_marks,
};
pub(crate) use erasure::{JournalReplacement, ReplacedJournal};
pub(crate) use read::{JournalContent, JournalFault, read_entries};

use self::erasure::JournalErasure;
use self::writer::SectorWriter;
use crate::config::ShardId;
use crate::disk::{Disk, DiskFile, OpenMode, is_full, is_unreadable, parent, with_reserve};
use crate::format::fields::FieldWriter;
use crate::format::layout::journal_file;

/// The position of the first entry. The file header is before it.
pub(crate) const JOURNAL_START: u64 = 4096;
pub(crate) const ENTRY_HEADER_BYTES: usize = 80;
const ALIGNMENT: u64 = 8;
const FILE_MAGIC: [u8; 8] = *b"VRVJRNL\0";
const ENTRY_MAGIC: u32 = 0x5652_564a;
const VERSION: u32 = 2;
const KIND_APPEND: u8 = 1;
const KIND_MARKS: u8 = 2;
const KIND_END: u8 = 3;
const KIND_EPOCHS: u8 = 4;
/// The position of the lap in an entry's header.
const LAP_AT: usize = 16;
/// The size of an end entry.
const END_BYTES: u64 = ENTRY_HEADER_BYTES as u64;
/// The size of a file without space for entries.
const FILE_BYTES_MIN: u64 = JOURNAL_START + END_BYTES;
const FILE_HEADER_BYTES: usize = 8 + 4 + 4 + 4 + 8 + 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryKind {
    /// Batches for a segment.
    Append,
    /// Durable end offsets of several logs.
    Marks,
    /// Confirmed epochs of several logs.
    Epochs,
}

/// The fields of an entry that do not depend on its position in the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntryTarget {
    pub(crate) kind: EntryKind,
    pub(crate) tp: TopicIdPartition,
    pub(crate) generation: u32,
    /// The segment was created by a reset. Replay needs this to create it again.
    pub(crate) resets: bool,
    pub(crate) base_offset: i64,
    pub(crate) position: u64,
}

/// An entry that has not been written yet.
#[derive(Debug)]
pub(crate) struct OutgoingEntry {
    pub(crate) target: EntryTarget,
    pub(crate) pieces: Vec<Bytes>,
    pub(crate) len: usize,
}

impl OutgoingEntry {
    pub(crate) fn size(&self) -> u64 {
        ((ENTRY_HEADER_BYTES + self.len) as u64).next_multiple_of(ALIGNMENT)
    }
}

/// An entry that was read from the journal.
#[derive(Debug, Clone)]
pub(crate) struct ReplayEntry {
    pub(crate) target: EntryTarget,
    pub(crate) sequence: u64,
    pub(crate) payload: Bytes,
}

/// What a start does to a file once a checkpoint covers its entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Renewal {
    Keep,
    /// Writes an end entry at its start, so that no later start finds its incomplete write.
    Empty,
    Replace,
}

/// One write of several entries. The shard's thread creates it, and the sync thread runs it.
#[derive(Debug)]
pub(crate) struct JournalWrite<D: Disk> {
    file: Arc<JournalFile<D::File>>,
    position: u64,
    lap: u64,
    first_sequence: u64,
    synced_position: u64,
    entries: Vec<OutgoingEntry>,
    /// The previous file, if it has marks that are not synced yet.
    previous_file: Option<Arc<JournalFile<D::File>>>,
    /// Whether the write must be synced before the flush completes.
    pub(crate) must_sync: bool,
}

impl<D: Disk> JournalWrite<D> {
    /// Writes the entries, and syncs the file if necessary.
    pub(crate) fn run(&self) -> io::Result<()> {
        if let Some(previous) = &self.previous_file {
            previous.file.sync()?;
        }
        let mut headers = Vec::with_capacity(self.entries.len());
        for (entry, sequence) in self.entries.iter().zip(self.first_sequence..) {
            headers.push(self.header(entry, sequence));
        }
        let padding = [0; ALIGNMENT as usize];
        let mut pieces: Vec<&[u8]> = Vec::new();
        for (entry, header) in self.entries.iter().zip(&headers) {
            pieces.push(header);
            pieces.extend(entry.pieces.iter().map(|piece| &piece[..]));
            let used = (ENTRY_HEADER_BYTES + entry.len) as u64;
            let pad = usize::try_from(entry.size() - used).expect("less than the alignment");
            if pad > 0 {
                pieces.push(&padding[..pad]);
            }
        }
        let last_sequence = self.first_sequence + self.entries.len() as u64 - 1;
        let end = end_entry(self.lap, last_sequence, self.synced_position);
        pieces.push(&end);
        let JournalFile { file, bytes, writer } = &*self.file;
        let mut writer = writer.lock();
        let writer = writer.get_or_insert_with(|| SectorWriter::new(file, *bytes));
        writer.write(file, self.position, &pieces, end.len())?;
        if self.must_sync { file.sync() } else { Ok(()) }
    }

    fn header(&self, entry: &OutgoingEntry, sequence: u64) -> [u8; ENTRY_HEADER_BYTES] {
        let target = &entry.target;
        let mut covered = FieldWriter::with_capacity(ENTRY_HEADER_BYTES);
        let kind = match target.kind {
            EntryKind::Append => KIND_APPEND,
            EntryKind::Marks => KIND_MARKS,
            EntryKind::Epochs => KIND_EPOCHS,
        };
        covered.u8(kind).u8(u8::from(target.resets)).i16(0);
        covered.u64(self.lap).u64(sequence).u64(self.synced_position);
        covered.partition(&target.tp).u32(target.generation);
        covered.i64(target.base_offset).u64(target.position);
        let mut crc = crc32c::crc32c(&covered.bytes);
        for piece in &entry.pieces {
            crc = crc32c::crc32c_append(crc, piece);
        }
        let mut header = FieldWriter::with_capacity(ENTRY_HEADER_BYTES);
        header.u32(ENTRY_MAGIC).count(entry.len).u32(crc).raw(&covered.bytes);
        let mut bytes = [0; ENTRY_HEADER_BYTES];
        bytes.copy_from_slice(&header.bytes);
        bytes
    }
}

/// The entry that follows the entry `last_sequence` until the next write.
fn end_entry(lap: u64, last_sequence: u64, synced_position: u64) -> Vec<u8> {
    const COVERED_FROM: usize = 12;
    let mut entry = FieldWriter::with_capacity(ENTRY_HEADER_BYTES);
    entry.u32(ENTRY_MAGIC).u32(0).u32(0).u8(KIND_END).u8(0).i16(0);
    entry.u64(lap).u64(last_sequence).u64(synced_position);
    entry.bytes.resize(ENTRY_HEADER_BYTES, 0);
    let crc = crc32c::crc32c(&entry.bytes[COVERED_FROM..]);
    entry.bytes[COVERED_FROM - 4..COVERED_FROM].copy_from_slice(&crc.to_be_bytes());
    entry.bytes
}

/// One of the two files, with its actual size. The configured size may be another one.
#[derive(Debug)]
struct JournalFile<F> {
    file: F,
    bytes: u64,
    /// `None` until the first entry is written. Held during a write; only one runs at a time.
    writer: Mutex<Option<SectorWriter>>,
}

impl<F> JournalFile<F> {
    fn new(file: F, bytes: u64) -> Arc<Self> {
        Arc::new(Self { file, bytes, writer: Mutex::new(None) })
    }

    /// The space for entries from `position` on.
    fn room_from(&self, position: u64) -> u64 {
        self.bytes.saturating_sub(position + END_BYTES)
    }
}

/// The journal, as the shard's thread uses it.
#[derive(Debug)]
pub(crate) struct Journal<D: Disk> {
    files: [Arc<JournalFile<D::File>>; 2],
    disk: D,
    current: usize,
    /// The position of the next entry in the current file.
    position: u64,
    /// Entries of the current file below this position are synced.
    synced_position: u64,
    /// There are entries after `synced_position`.
    has_unsynced: bool,
    lap: u64,
    /// The sequence of the last entry.
    sequence: u64,
    /// The last sequence in the other file, until a checkpoint covers it.
    other_last_sequence: Option<u64>,
    /// The last sequence that was found at the start, until a checkpoint covers it. Until then
    /// nothing is written. A new lap would overwrite these entries, or leave a gap if a power
    /// failure removed some of them.
    found: Option<u64>,
    renewals: [Renewal; 2],
    /// The other file, if it has marks that are not synced yet. The next write syncs it first.
    unsynced_other: Option<Arc<JournalFile<D::File>>>,
    erasure: JournalErasure,
}

/// Where the journal that a start has read ends.
#[derive(Debug)]
pub(crate) struct JournalEnd {
    /// The file with the newest entries.
    newest: usize,
    /// The highest sequence that was found, even in an incomplete write.
    sequence: u64,
    /// The sequence that the checkpoint covers.
    covered: u64,
    renewals: [Renewal; 2],
}

impl<D: Disk> Journal<D> {
    /// Opens the two files with their current size, or creates them.
    ///
    /// The journal starts a new lap. If there were entries, it accepts no new ones until a
    /// checkpoint covers [`Self::sequence`]. Only then [`Self::renew_files`] changes the files.
    pub(crate) fn open(
        disk: &D,
        shard: ShardId,
        file_bytes: u64,
        end: &JournalEnd,
    ) -> io::Result<Self> {
        let open = |number| open_or_create(disk, shard, number, file_bytes);
        Ok(Self {
            files: [open(0)?, open(1)?],
            disk: disk.clone(),
            current: 1 - end.newest,
            position: JOURNAL_START,
            synced_position: JOURNAL_START,
            has_unsynced: false,
            lap: disk.salt(),
            sequence: end.sequence,
            other_last_sequence: None,
            found: (end.sequence > end.covered).then_some(end.sequence),
            renewals: end.renewals,
            unsynced_other: None,
            erasure: JournalErasure::default(),
        })
    }

    /// The sequence of the last entry. A checkpoint of the current state covers it.
    pub(crate) fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Whether a file can only be reused after the next checkpoint.
    pub(crate) fn wants_checkpoint(&self) -> bool {
        self.other_last_sequence.is_some() || self.found.is_some()
    }

    /// The maximum number of bytes that one flush can write now.
    pub(crate) fn room(&self) -> u64 {
        if self.found.is_some() {
            return 0;
        }
        let here = self.files[self.current].room_from(self.position);
        if self.other_last_sequence.is_some() || self.erasure.is_replacing {
            return here;
        }
        here.max(self.files[1 - self.current].room_from(JOURNAL_START))
    }

    /// Replaces files that are damaged, or do not have the configured size. Removes incomplete
    /// writes. Does nothing until a checkpoint covers all entries. On a full disk the old
    /// files stay.
    pub(crate) fn renew_files(&mut self, shard: ShardId, file_bytes: u64) -> io::Result<()> {
        if self.wants_checkpoint() {
            return Ok(());
        }
        assert!(self.position == JOURNAL_START, "nothing was written since the open");
        let file_bytes = file_bytes.max(FILE_BYTES_MIN);
        for (number, renewal) in self.renewals.into_iter().enumerate() {
            let header = file_header(shard, number, file_bytes);
            let JournalFile { file, bytes, .. } = &*self.files[number];
            let mut found = vec![0; header.len()];
            let is_wanted =
                *bytes == file_bytes && file.read_at(0, &mut found).is_ok() && found == header;
            if !is_wanted || renewal == Renewal::Replace {
                match create_file(&self.disk, shard, number, file_bytes) {
                    Ok(file) => {
                        self.files[number] = file;
                        continue;
                    }
                    Err(error) if is_full(&error) => {
                        self.disk.remove(&scratch_path(shard, number))?;
                    }
                    Err(error) => return Err(error),
                }
            }
            if renewal != Renewal::Keep && *bytes >= FILE_BYTES_MIN {
                file.write_at(JOURNAL_START, &[&end_entry(0, 0, 0)])?;
                file.sync()?;
            }
        }
        Ok(())
    }

    /// A checkpoint that covers all entries up to `sequence` is durable.
    pub(crate) fn on_checkpoint(&mut self, sequence: u64) {
        self.other_last_sequence.take_if(|last| *last <= sequence);
        self.found.take_if(|last| *last <= sequence);
    }

    /// Assigns positions to entries. The caller has checked [`Self::room`].
    pub(crate) fn prepare_write(&mut self, entries: Vec<OutgoingEntry>) -> JournalWrite<D> {
        let len: u64 = entries.iter().map(OutgoingEntry::size).sum();
        assert!(len <= self.room());
        if len > self.files[self.current].room_from(self.position) {
            self.switch_files();
        }
        let must_sync = entries.iter().any(|entry| entry.target.kind != EntryKind::Marks);
        self.erasure.is_unused[self.current] &= !must_sync;
        let write = JournalWrite {
            file: Arc::clone(&self.files[self.current]),
            position: self.position,
            lap: self.lap,
            first_sequence: self.sequence + 1,
            synced_position: self.synced_position,
            must_sync,
            previous_file: self.unsynced_other.take(),
            entries,
        };
        self.sequence += write.entries.len() as u64;
        self.position += len;
        self.has_unsynced = true;
        write
    }

    /// Begins a lap in the other file.
    fn switch_files(&mut self) {
        assert!(self.other_last_sequence.is_none());
        assert!(!self.erasure.is_replacing);
        self.unsynced_other = self.has_unsynced.then(|| Arc::clone(&self.files[self.current]));
        self.other_last_sequence = Some(self.sequence);
        self.current = 1 - self.current;
        self.position = JOURNAL_START;
        self.synced_position = JOURNAL_START;
        self.has_unsynced = false;
        self.lap = self.disk.salt();
    }

    /// The write that was prepared last has finished.
    pub(crate) fn on_written(&mut self, was_synced: bool) {
        if was_synced {
            self.synced_position = self.position;
            self.has_unsynced = false;
        }
    }
}

/// Opens a file, whatever its size is: it may contain the only copy of acknowledged records.
fn open_or_create<D: Disk>(
    disk: &D,
    shard: ShardId,
    number: usize,
    file_bytes: u64,
) -> io::Result<Arc<JournalFile<D::File>>> {
    match disk.open(&journal_file(shard, number), OpenMode::Write) {
        Ok(file) => {
            let bytes = file.len()?;
            if bytes != file_bytes && sabotage::is_on(Sabotage::ReplaceJournalEarly) {
                return create_file(disk, shard, number, file_bytes);
            }
            Ok(JournalFile::new(file, bytes))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound || is_unreadable(&error) => {
            disk.remove(&journal_file(shard, number))?;
            match create_file(disk, shard, number, file_bytes) {
                // Appends use the other file or their segments, until a later start finds space.
                Err(error) if is_full(&error) => {
                    with_reserve(disk, || create_file(disk, shard, number, FILE_BYTES_MIN))
                }
                created => created,
            }
        }
        Err(error) => Err(error),
    }
}

fn scratch_path(shard: ShardId, number: usize) -> String {
    format!("{}.new", journal_file(shard, number))
}

/// Creates an empty journal file. It replaces an existing one.
fn create_file<D: Disk>(
    disk: &D,
    shard: ShardId,
    number: usize,
    file_bytes: u64,
) -> io::Result<Arc<JournalFile<D::File>>> {
    let path = journal_file(shard, number);
    let file_bytes = file_bytes.max(FILE_BYTES_MIN);
    let header = file_header(shard, number, file_bytes);
    let scratch = scratch_path(shard, number);
    let file = disk.open(&scratch, OpenMode::Replace)?;
    file.allocate(file_bytes)?;
    // Written page by page. A large write creates large folios in the page cache, and then every
    // small write into such a folio sends the whole folio to the disk (measured: 90 times as much
    // data).
    let zeros = vec![0; 4 << 10];
    let mut position = 0;
    while position < file_bytes {
        let count = (file_bytes - position).min(zeros.len() as u64);
        let count = usize::try_from(count).expect("at most the length of `zeros`");
        file.write_at(position, &[&zeros[..count]])?;
        position += count as u64;
    }
    file.write_at(0, &[&header])?;
    file.write_at(JOURNAL_START, &[&end_entry(0, 0, 0)])?;
    file.sync()?;
    disk.rename(&scratch, &path)?;
    disk.sync_dir(parent(&path))?;
    let bytes = file.len()?;
    Ok(JournalFile::new(file, bytes))
}

fn file_header(shard: ShardId, number: usize, file_bytes: u64) -> Vec<u8> {
    let mut writer = FieldWriter::with_capacity(FILE_HEADER_BYTES);
    writer.raw(&FILE_MAGIC).u32(VERSION).u32(shard.0).count(number).u64(file_bytes);
    let crc = crc32c::crc32c(&writer.bytes);
    writer.u32(crc);
    writer.bytes
}
