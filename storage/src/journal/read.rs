//! Reads a journal: the chains of entries in both files, and whether synced entries are missing.

use std::io;

use bytes::Bytes;

use super::{
    ALIGNMENT, ENTRY_HEADER_BYTES, ENTRY_MAGIC, EntryKind, EntryTarget, JOURNAL_START, Journal,
    JournalCorruption, ReplayEntry, file_header, open_or_create,
};
use crate::config::ShardId;
use crate::fields::FieldReader;
use crate::file::{Disk, DiskFile, OpenMode};
use crate::layout::journal_file;
use crate::segment_header::HEADER_PAGE_BYTES;

/// The result of [`open_journal`].
pub(crate) struct OpenedJournal<D: Disk> {
    pub(crate) journal: Journal<D>,
    /// The entries after the checkpoint, in order.
    pub(crate) entries: Vec<ReplayEntry>,
    pub(crate) corruption: Option<JournalCorruption>,
}

/// Opens the two files with their current size, or creates them. Reads the entries after
/// `checkpoint_sequence`.
///
/// The returned journal starts a new lap. If there were entries, it accepts no new ones until a
/// checkpoint covers `journal.sequence()`. Only then [`Journal::renew_files`] changes the size of
/// the files.
pub(crate) fn open_journal<D: Disk>(
    disk: &D,
    shard: ShardId,
    file_bytes: u64,
    checkpoint_sequence: u64,
) -> io::Result<OpenedJournal<D>> {
    let RemainingEntries { newest, sequence, entries, corruption } =
        read_surviving(disk, shard, checkpoint_sequence)?;
    let files =
        [open_or_create(disk, shard, 0, file_bytes)?, open_or_create(disk, shard, 1, file_bytes)?];
    let journal = Journal {
        files,
        disk: disk.clone(),
        current: 1 - newest,
        position: JOURNAL_START,
        synced_position: JOURNAL_START,
        has_unsynced: false,
        lap: disk.salt(),
        sequence,
        other_last_sequence: None,
        found: (!entries.is_empty()).then_some(sequence),
    };
    Ok(OpenedJournal { journal, entries, corruption })
}

/// The entries of both files after a checkpoint.
struct RemainingEntries {
    /// The file with the newest entries.
    newest: usize,
    /// The sequence of the last entry.
    sequence: u64,
    /// The entries in order.
    entries: Vec<ReplayEntry>,
    corruption: Option<JournalCorruption>,
}

fn read_surviving<D: Disk>(
    disk: &D,
    shard: ShardId,
    checkpoint_sequence: u64,
) -> io::Result<RemainingEntries> {
    let mut chains = Vec::new();
    for number in 0..2 {
        chains.push(read_chain(disk, shard, number)?);
    }
    let newest = usize::from(chains[1].last_sequence() > chains[0].last_sequence());
    let mut corruption = find_corruption(&chains, newest, checkpoint_sequence);
    let sequence = chains[newest].last_sequence().unwrap_or(0).max(checkpoint_sequence);
    let mut entries: Vec<ReplayEntry> = Vec::new();
    for number in [1 - newest, newest] {
        let after = chains[number].entries.drain(..);
        entries.extend(after.filter(|entry| entry.sequence > checkpoint_sequence));
    }
    let sequences = entries.iter().map(|entry| entry.sequence);
    if !sequences.zip(checkpoint_sequence + 1..).all(|(found, expected)| found == expected) {
        let path = journal_file(shard, 1 - newest);
        corruption.get_or_insert(JournalCorruption { path, position: chains[1 - newest].end });
    }
    Ok(RemainingEntries { newest, sequence, entries, corruption })
}

/// The result of [`inspect_journal`].
pub(crate) struct InspectedJournal {
    /// The entries that the next start replays, in order.
    pub(crate) entries: Vec<ReplayEntry>,
    pub(crate) corruption: Option<JournalCorruption>,
    /// The files without a valid header.
    pub(crate) unreadable_headers: Vec<usize>,
}

/// Reads both files in the same way as a start, without any changes.
pub(crate) fn inspect_journal<D: Disk>(
    disk: &D,
    shard: ShardId,
    checkpoint_sequence: u64,
) -> io::Result<InspectedJournal> {
    let surviving = read_surviving(disk, shard, checkpoint_sequence)?;
    let mut unreadable_headers = Vec::new();
    for number in 0..2 {
        let file = match disk.open(&journal_file(shard, number), OpenMode::Read) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        let header = file_header(shard, number, file.len()?);
        let mut found = vec![0; header.len()];
        if file.read_at(0, &mut found).is_err() || found != header {
            unreadable_headers.push(number);
        }
    }
    let RemainingEntries { entries, corruption, .. } = surviving;
    Ok(InspectedJournal { entries, corruption, unreadable_headers })
}

struct Chain {
    path: String,
    content: Bytes,
    lap: Option<u64>,
    entries: Vec<ReplayEntry>,
    /// The end of the last entry of the chain.
    end: u64,
}

impl Chain {
    fn last_sequence(&self) -> Option<u64> {
        self.entries.last().map(|entry| entry.sequence)
    }

    /// The valid entries after the gap that ends the chain, of any lap.
    fn entries_after_end(&self) -> impl Iterator<Item = FoundEntry> {
        const MAGIC: [u8; 4] = ENTRY_MAGIC.to_be_bytes();
        memchr::memmem::find_iter(&self.content, &MAGIC)
            .map(|position| position as u64)
            .filter(|position| *position > self.end && position.is_multiple_of(ALIGNMENT))
            .filter_map(|position| read_entry(&self.content, position))
    }
}

fn read_chain<D: Disk>(disk: &D, shard: ShardId, number: usize) -> io::Result<Chain> {
    read_chain_at(disk, journal_file(shard, number))
}

fn read_chain_at<D: Disk>(disk: &D, path: String) -> io::Result<Chain> {
    let mut chain =
        Chain { path, content: Bytes::new(), lap: None, entries: Vec::new(), end: JOURNAL_START };
    let file = match disk.open(&chain.path, OpenMode::Read) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(chain),
        Err(error) => return Err(error),
    };
    file.uncache(0, file.len()?)?;
    let len = usize::try_from(file.len()?).map_err(io::Error::other)?;
    let mut content = vec![0; len];
    file.read_at(0, &mut content)?;
    chain.content = content.into();
    while let Some(found) = read_entry(&chain.content, chain.end) {
        let follows = chain.lap.is_none_or(|lap| lap == found.lap)
            && chain.last_sequence().is_none_or(|last| last + 1 == found.entry.sequence);
        if !follows {
            break;
        }
        chain.lap = Some(found.lap);
        chain.end = found.end;
        chain.entries.push(found.entry);
    }
    Ok(chain)
}

/// The entries of one journal file and their positions, for `varve storage dump`.
pub(crate) fn read_entries<D: Disk>(disk: &D, path: &str) -> io::Result<Vec<(u64, ReplayEntry)>> {
    let mut position = JOURNAL_START;
    let mut entries = Vec::new();
    for entry in read_chain_at(disk, path.to_owned())?.entries {
        let size = (ENTRY_HEADER_BYTES + entry.payload.len()) as u64;
        entries.push((position, entry));
        position += size.next_multiple_of(ALIGNMENT);
    }
    Ok(entries)
}

struct FoundEntry {
    entry: ReplayEntry,
    lap: u64,
    synced_position: u64,
    end: u64,
}

/// The entry at a position, if it is valid.
fn read_entry(content: &Bytes, position: u64) -> Option<FoundEntry> {
    let start = usize::try_from(position).ok()?;
    let header = content.get(start..start.checked_add(ENTRY_HEADER_BYTES)?)?;
    let mut reader = FieldReader::new(header);
    if reader.u32().ok()? != ENTRY_MAGIC {
        return None;
    }
    let len = reader.u32().ok()? as usize;
    let crc = reader.u32().ok()?;
    let covered_from = reader.position();
    let kind = match reader.u8().ok()? {
        1 => EntryKind::Append,
        2 => EntryKind::Marks,
        _ => return None,
    };
    let resets = reader.u8().ok()? != 0;
    let _reserved = reader.i16().ok()?;
    let lap = reader.u64().ok()?;
    let sequence = reader.counter().ok()?;
    let synced_position = reader.u64().ok()?;
    let tp = reader.partition().ok()?;
    let generation = reader.generation().ok()?;
    let base_offset = reader.i64().ok()?;
    let target_position = reader.u64().ok()?;
    // Positions in a segment have 32 bits.
    let is_possible = base_offset >= 0
        && (u64::from(HEADER_PAGE_BYTES)..=u64::from(u32::MAX)).contains(&target_position);
    if kind == EntryKind::Append && !is_possible {
        return None;
    }
    let payload_start = start + ENTRY_HEADER_BYTES;
    let payload_end = payload_start.checked_add(len)?;
    let payload = content.get(payload_start..payload_end)?;
    let computed = crc32c::crc32c_append(crc32c::crc32c(&header[covered_from..]), payload);
    if computed != crc {
        return None;
    }
    let target =
        EntryTarget { kind, tp, generation, resets, base_offset, position: target_position };
    let payload = content.slice(payload_start..payload_end);
    let end = (payload_end as u64).next_multiple_of(ALIGNMENT);
    Some(FoundEntry { entry: ReplayEntry { target, sequence, payload }, lap, synced_position, end })
}

/// Searches after the end of each chain for a later entry whose `synced_position` shows that
/// missing data had been synced.
fn find_corruption(chains: &[Chain], newest: usize, checkpoint: u64) -> Option<JournalCorruption> {
    let known = chains[newest].last_sequence().unwrap_or(0).max(checkpoint);
    let other = chains[1 - newest].last_sequence().unwrap_or(0).max(checkpoint);
    for (chain, expected_after) in [(&chains[newest], known), (&chains[1 - newest], other)] {
        // The chain of the other file is complete if the newest file continues it.
        let is_other_complete = std::ptr::eq(chain, &chains[1 - newest])
            && chains[newest]
                .entries
                .first()
                .is_some_and(|first| first.sequence <= other.saturating_add(1));
        if is_other_complete {
            continue;
        }
        let was_synced = |found: FoundEntry| {
            found.entry.sequence > expected_after
                && found.synced_position > chain.end
                && chain.lap.is_none_or(|lap| lap == found.lap)
        };
        if chain.entries_after_end().any(was_synced) {
            return Some(JournalCorruption { path: chain.path.clone(), position: chain.end });
        }
    }
    None
}
