//! Reads a journal: the chains of entries in both files, and whether entries are missing.

use std::io;

use bytes::Bytes;

use super::{
    ALIGNMENT, ENTRY_HEADER_BYTES, ENTRY_MAGIC, EntryKind, EntryTarget, JOURNAL_START, JournalEnd,
    KIND_APPEND, KIND_END, KIND_EPOCHS, KIND_MARKS, LAP_AT, Renewal, ReplayEntry, file_header,
};
use crate::config::ShardId;
use crate::disk::{Disk, DiskFile, OpenMode, is_unreadable, read_lossy};
use crate::format::doubt::Doubt;
use crate::format::fields::FieldReader;
use crate::format::layout::journal_file;
use crate::format::segment_header::HEADER_PAGE_BYTES;

/// What both files contain after a checkpoint.
#[derive(Debug)]
pub(crate) struct JournalContent {
    /// The entries to replay, in order.
    pub(crate) entries: Vec<ReplayEntry>,
    pub(crate) faults: Vec<JournalFault>,
    pub(crate) end: JournalEnd,
}

/// A reason why entries of the journal may be missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JournalFault {
    pub(crate) path: String,
    pub(crate) position: Option<u64>,
    pub(crate) what: &'static str,
    pub(crate) doubt: Doubt,
}

impl JournalContent {
    /// Reads the entries after the sequence that the checkpoint covers, or all entries if there is
    /// no checkpoint. Changes nothing.
    pub(crate) fn read<D: Disk>(
        disk: &D,
        shard: ShardId,
        checkpoint: Option<u64>,
    ) -> io::Result<Self> {
        let chains = [read_chain(disk, shard, 0)?, read_chain(disk, shard, 1)?];
        let newest = usize::from(chains[1].last_sequence() > chains[0].last_sequence());
        let covered = checkpoint.unwrap_or(0);
        let mut content = Self {
            entries: Vec::new(),
            faults: Vec::new(),
            end: JournalEnd {
                newest,
                sequence: chains[newest].last_sequence().unwrap_or(0).max(covered),
                covered,
                renewals: [Renewal::Keep; 2],
            },
        };
        for number in [1 - newest, newest] {
            let after = chains[number].entries.iter().filter(|entry| entry.sequence > covered);
            content.entries.extend(after.cloned());
        }
        // No file has a higher sequence, except in a user's records that look like an entry.
        let bytes: u64 = chains.iter().map(|chain| chain.content.len() as u64).sum();
        let sequence_max = content.end.sequence + bytes / ENTRY_HEADER_BYTES as u64;
        let later = chains.each_ref().map(|chain| chain.later_entries(covered, sequence_max));
        for (number, chain) in chains.iter().enumerate() {
            if checkpoint.is_none() && chain.state == FileState::Missing {
                continue;
            }
            let fault = chain.find_fault(&later[number], &chains[1 - number], covered);
            content.end.renewals[number] = match fault.as_ref().map(|fault| fault.doubt) {
                _ if chain.state == FileState::Missing => Renewal::Keep,
                // Without a checkpoint, the sequences start again below those of earlier laps.
                _ if checkpoint.is_none() => Renewal::Replace,
                Some(Doubt::Damaged) => Renewal::Replace,
                Some(Doubt::TornEnd) => Renewal::Empty,
                None => Renewal::Keep,
            };
            content.faults.extend(fault);
        }
        let sequences = content.entries.iter().map(|entry| entry.sequence);
        let is_complete = sequences.zip(covered + 1..).all(|(found, expected)| found == expected);
        if checkpoint.is_some() && !is_complete && content.doubt() < Some(Doubt::Damaged) {
            let older = &chains[1 - newest];
            content.faults.push(older.fault("entries are missing", Doubt::Damaged));
        }
        let is_damaged = content.doubt() == Some(Doubt::Damaged);
        for (chain, later) in chains.iter().zip(later) {
            for found in later {
                content.end.sequence = content.end.sequence.max(found.sequence);
                // Damage to one entry must not cost the confirmed records of other logs.
                if is_damaged && Some(found.lap) == chain.stored_lap() {
                    content.entries.extend(found.entry);
                }
            }
        }
        content.entries.sort_by_key(|entry| entry.sequence);
        Ok(content)
    }

    /// The doubt of every log of the shard: a missing entry may have belonged to any of them.
    pub(crate) fn doubt(&self) -> Option<Doubt> {
        self.faults.iter().map(|fault| fault.doubt).max()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FileState {
    Missing,
    Unreadable,
    /// The header is corrupt, or the file does not have the size that the header records.
    WrongHeader,
    Intact,
}

/// The valid entries of a file, from its start to the first gap.
struct Chain {
    path: String,
    content: Bytes,
    state: FileState,
    lap: Option<u64>,
    entries: Vec<ReplayEntry>,
    /// The end of the last entry of the chain.
    end: u64,
}

impl Chain {
    fn last_sequence(&self) -> Option<u64> {
        self.entries.last().map(|entry| entry.sequence)
    }

    /// The lap in the first entry, even if that entry is corrupt.
    fn stored_lap(&self) -> Option<u64> {
        let at = usize::try_from(JOURNAL_START).ok()? + LAP_AT;
        FieldReader::new(self.content.get(at..)?).u64().ok().filter(|lap| *lap != 0)
    }

    /// The valid entries from the end of the chain on, of any lap.
    fn entries_after_end(&self) -> impl Iterator<Item = FoundEntry> {
        const MAGIC: [u8; 4] = ENTRY_MAGIC.to_be_bytes();
        let end = usize::try_from(self.end).unwrap_or(usize::MAX);
        memchr::memmem::find_iter(self.content.get(end..).unwrap_or_default(), &MAGIC)
            .map(|found| self.end + found as u64)
            .filter(|position| position.is_multiple_of(ALIGNMENT))
            .filter_map(|position| read_entry(&self.content, position))
    }

    /// The entries after the gap that neither the chain nor the checkpoint covers.
    fn later_entries(&self, covered: u64, sequence_max: u64) -> Vec<FoundEntry> {
        let known = self.last_sequence().unwrap_or(0).max(covered);
        let is_later = |found: &FoundEntry| (known + 1..=sequence_max).contains(&found.sequence);
        self.entries_after_end().filter(is_later).collect()
    }

    /// Whether the end entry of the last write is there.
    fn has_end(&self) -> bool {
        match self.lap {
            Some(lap) => {
                self.entries_after_end().any(|found| found.entry.is_none() && found.lap == lap)
            }
            None => {
                read_entry(&self.content, JOURNAL_START).is_some_and(|entry| entry.sequence == 0)
            }
        }
    }

    fn find_fault(&self, later: &[FoundEntry], other: &Self, covered: u64) -> Option<JournalFault> {
        let of_file = |what| JournalFault { position: None, ..self.fault(what, Doubt::Damaged) };
        match self.state {
            FileState::Missing => return Some(of_file("the file is missing")),
            FileState::Unreadable => return Some(of_file("the file cannot be read")),
            FileState::WrongHeader => return Some(of_file("corrupt header, or wrong size")),
            FileState::Intact => {}
        }
        let shows_sync = |found: &FoundEntry| {
            let valid_end = if Some(found.lap) == self.lap { self.end } else { JOURNAL_START };
            found.synced_position > valid_end
        };
        if later.iter().any(shows_sync) {
            return Some(self.fault("corrupt entry, which had been synced", Doubt::Damaged));
        }
        // The other file continues this one, so the end of this one does not matter.
        let ends = self.last_sequence().zip(other.entries.first().map(|first| first.sequence));
        let is_continued =
            ends.is_some_and(|(last, next)| last < next && next <= last.max(covered) + 1);
        let is_ended = is_continued || self.has_end();
        (!later.is_empty() || !is_ended).then(|| self.fault("incomplete write", Doubt::TornEnd))
    }

    fn fault(&self, what: &'static str, doubt: Doubt) -> JournalFault {
        JournalFault { path: self.path.clone(), position: Some(self.end), what, doubt }
    }
}

fn read_chain<D: Disk>(disk: &D, shard: ShardId, number: usize) -> io::Result<Chain> {
    let mut chain = read_chain_at(disk, journal_file(shard, number))?;
    let len = chain.content.len() as u64;
    let header = file_header(shard, number, len);
    if chain.state == FileState::Intact && !chain.content.starts_with(&header) {
        chain.state = FileState::WrongHeader;
    }
    Ok(chain)
}

/// Does not check the header.
fn read_chain_at<D: Disk>(disk: &D, path: String) -> io::Result<Chain> {
    let (content, state) = match read_content(disk, &path) {
        Ok((content, true)) => (content, FileState::Intact),
        Ok((content, false)) => (content, FileState::Unreadable),
        Err(error) if is_unreadable(&error) => (Bytes::new(), FileState::Unreadable),
        Err(error) if error.kind() == io::ErrorKind::NotFound => (Bytes::new(), FileState::Missing),
        Err(error) => return Err(error),
    };
    let mut chain =
        Chain { path, content, state, lap: None, entries: Vec::new(), end: JOURNAL_START };
    while let Some(FoundEntry { entry: Some(entry), lap, end, .. }) =
        read_entry(&chain.content, chain.end)
    {
        let follows = chain.lap.is_none_or(|known| known == lap)
            && chain.last_sequence().is_none_or(|last| last + 1 == entry.sequence);
        if !follows {
            break;
        }
        chain.lap = Some(lap);
        chain.end = end;
        chain.entries.push(entry);
    }
    Ok(chain)
}

/// The bytes of a file, and whether all of them could be read.
fn read_content<D: Disk>(disk: &D, path: &str) -> io::Result<(Bytes, bool)> {
    let file = disk.open(path, OpenMode::Read)?;
    let len = file.len()?;
    file.uncache(0, len)?;
    let mut content = vec![0; usize::try_from(len).map_err(io::Error::other)?];
    let is_complete = read_lossy(&file, 0, &mut content)?;
    Ok((content.into(), is_complete))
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
    /// `None` for an end entry.
    entry: Option<ReplayEntry>,
    sequence: u64,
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
        KIND_APPEND => Some(EntryKind::Append),
        KIND_MARKS => Some(EntryKind::Marks),
        KIND_EPOCHS => Some(EntryKind::Epochs),
        KIND_END => None,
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
    if kind == Some(EntryKind::Append) && !is_possible {
        return None;
    }
    let payload_start = start + ENTRY_HEADER_BYTES;
    let payload_end = payload_start.checked_add(len)?;
    let payload = content.get(payload_start..payload_end)?;
    let computed = crc32c::crc32c_append(crc32c::crc32c(&header[covered_from..]), payload);
    if computed != crc {
        return None;
    }
    let entry = kind.map(|kind| ReplayEntry {
        target: EntryTarget {
            kind,
            tp,
            generation,
            resets,
            base_offset,
            position: target_position,
        },
        sequence,
        payload: content.slice(payload_start..payload_end),
    });
    let end = (payload_end as u64).next_multiple_of(ALIGNMENT);
    Some(FoundEntry { entry, sequence, lap, synced_position, end })
}
