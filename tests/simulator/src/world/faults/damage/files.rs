//! Damage to one file.

use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::TopicIdPartition;
use varve_storage::{Disk, DiskFault, SimDisk, mark_restored};
use varve_test::coverage::Branch;
use varve_test::simulation::Random;

use super::Damage;

const SECTOR_BYTES: u64 = 512;
/// The position of the first batch in a segment.
const FIRST_BATCH: usize = 4096;
const ATTEMPTS_MAX: usize = 10;

/// The kinds of files. The more often a kind is listed, the more often it is damaged.
const KINDS: [Branch; 13] = [
    Branch::DamagedSegment,
    Branch::DamagedSegment,
    Branch::DamagedSegment,
    Branch::DamagedSegment,
    Branch::DamagedJournal,
    Branch::DamagedJournal,
    Branch::DamagedMetadata,
    Branch::DamagedMetadata,
    Branch::DamagedIndex,
    Branch::DamagedSnapshot,
    Branch::DamagedPartitionState,
    Branch::DamagedCheckpoint,
    Branch::DamagedOtherFile,
];

const FAULTS: [Branch; 9] = [
    Branch::FlippedBit,
    Branch::ZeroedSector,
    Branch::LostWrite,
    Branch::TornWrite,
    Branch::MisdirectedWrite,
    Branch::ReadError,
    Branch::ShortenedFile,
    Branch::MissingFile,
    Branch::MissingDirectory,
];

/// A disk whose files get damage.
pub(crate) struct Files<'a> {
    disk: SimDisk,
    /// Whether a broker runs, so that the page cache can hide damage.
    is_in_use: bool,
    random: &'a mut Random,
    /// The kind of file, the fault and the details of each damage so far.
    pub(crate) notes: Vec<(Branch, Branch, String)>,
}

impl<'a> Files<'a> {
    pub(crate) fn new(disk: SimDisk, is_in_use: bool, random: &'a mut Random) -> Self {
        Self { disk, is_in_use, random, notes: Vec::new() }
    }

    pub(crate) fn damage_file(&mut self, damage: &mut Damage) {
        // Not every fault is possible in every file.
        let _ = (0..ATTEMPTS_MAX).any(|_| self.try_to_damage_file(damage));
    }

    fn try_to_damage_file(&mut self, damage: &mut Damage) -> bool {
        let files = self.disk.files();
        let exists = |kind: &Branch| files.iter().any(|path| kind_of(path) == *kind);
        let kinds: Vec<_> = KINDS.into_iter().filter(exists).collect();
        if kinds.is_empty() {
            return false;
        }
        let kind = kinds[self.random.index(kinds.len())];
        let of_kind: Vec<_> = files.iter().filter(|path| kind_of(path) == kind).collect();
        let path = of_kind[self.random.index(of_kind.len())];
        let mut fault = FAULTS[self.random.index(FAULTS.len())];
        if fault == Branch::MissingDirectory && !path.contains('/') {
            fault = Branch::MissingFile;
        }
        // A misdirected write comes from a similar file, so that it looks as valid as possible.
        let source = of_kind[self.random.index(of_kind.len())];
        let Some(detail) = self.apply(fault, path, source) else { return false };
        self.note_damage(kind, fault, path, &detail);
        // These faults can leave a file as it was before its last write. No broker can tell that
        // from a crash before the write.
        let may_undo_write = matches!(
            fault,
            Branch::ZeroedSector | Branch::LostWrite | Branch::TornWrite | Branch::MisdirectedWrite
        );
        let may_undo_growth = matches!(fault, Branch::ShortenedFile | Branch::MissingFile);
        match kind {
            Branch::DamagedJournal => damage.may_hide_records |= may_undo_write,
            Branch::DamagedSegment => damage.may_hide_records |= may_undo_write || may_undo_growth,
            Branch::DamagedMetadata => damage.outdated_quorum_copies += 1,
            _ if path.contains("/doubt-") => {
                // Without both files of a marker, nothing shows that the log is old.
                damage.may_hide_records |= std::mem::replace(&mut damage.has_lost_marker, true);
            }
            _ => {}
        }
        true
    }

    /// Returns the details for the trace, or `None` if the file has no synced data to damage.
    fn apply(&mut self, fault: Branch, path: &str, source: &str) -> Option<String> {
        let disk = self.disk.clone();
        if let Branch::MissingFile | Branch::MissingDirectory = fault {
            let directory = path.rsplit_once('/').filter(|_| fault == Branch::MissingDirectory);
            disk.lose_file(directory.map_or(path, |(directory, _)| directory));
            return Some(String::new());
        }
        if fault == Branch::FlippedBit && path.ends_with(".log") && self.random.one_in(2) {
            return self.flip_unchecked_bit(path, 3);
        }
        // Damage to the last write is the hardest to tell from a crash.
        let last_write = disk.last_write(path);
        let is_last =
            matches!(fault, Branch::LostWrite | Branch::TornWrite) || self.random.one_in(2);
        let sectors = if is_last { last_write } else { disk.synced_sectors(path) };
        let sector = match fault {
            Branch::LostWrite => *sectors.first()?,
            Branch::TornWrite => self.pick(sectors.get(1..)?)?,
            _ => self.pick(&sectors)?,
        };
        let is_seen = !self.is_in_use || self.random.one_in(2);
        let bytes = disk.synced_bytes(path);
        let start = usize::try_from(sector * SECTOR_BYTES).expect("files are small");
        let content = bytes.get(start..)?.iter().take(SECTOR_BYTES as usize);
        let at = self.random.index(content.clone().rposition(|byte| *byte != 0)? + 1);
        match fault {
            Branch::FlippedBit => {
                let bit = 8 * at as u64 + self.random.below(8);
                disk.inject_fault(path, DiskFault::FlippedBit { sector, bit }, is_seen);
            }
            Branch::ZeroedSector => {
                disk.inject_fault(path, DiskFault::LostWrite { sector }, is_seen);
            }
            Branch::ReadError => disk.inject_fault(path, DiskFault::Unreadable { sector }, is_seen),
            Branch::LostWrite | Branch::TornWrite => disk.lose_last_write(path, sector, is_seen),
            Branch::MisdirectedWrite => {
                let is_same_sector = source != path && self.random.one_in(2);
                let from = match is_same_sector {
                    true => sector,
                    false => self.pick(&disk.synced_sectors(source))?,
                };
                disk.misdirect_write((source, from), (path, sector), is_seen);
                return Some(format!("sector {sector} from {source} {from}, seen: {is_seen}"));
            }
            _ => {
                let len = [0, start, start + at][self.random.index(3)];
                disk.shorten(path, len);
                return Some(format!("to {len}"));
            }
        }
        Some(format!("sector {sector} at {at}, seen: {is_seen}"))
    }

    pub(super) fn lose_log(&mut self, tp: TopicIdPartition) {
        let directory = format!("p/{:032x}-{}", tp.topic_id.0, tp.partition.0);
        self.disk.lose_file(&directory);
        self.note_damage(Branch::DamagedSegment, Branch::MissingDirectory, &directory, "");
    }

    /// Flips a bit in the last batch of every log, where no later batch can contradict it.
    pub(crate) fn damage_log_ends(&mut self) {
        let mut segments = self.disk.files();
        segments.retain(|path| kind_of(path) == Branch::DamagedSegment);
        segments.sort();
        let directory =
            |path: &str| path.rsplit_once('/').map(|(directory, _)| directory.to_owned());
        for log in segments.chunk_by(|one, next| directory(one) == directory(next)) {
            let Some(path) = log.last() else { continue };
            let Some(detail) = self.flip_unchecked_bit(path, 1) else { continue };
            self.note_damage(Branch::DamagedSegment, Branch::FlippedBit, path, &detail);
        }
    }

    fn note_damage(&mut self, kind: Branch, fault: Branch, path: &str, detail: &str) {
        self.notes.push((kind, fault, format!("{fault:?} {path} {detail}")));
    }

    /// Flips a bit in the base offset or the leader epoch of one of the `last` batches of a segment.
    /// The CRC of a batch does not cover them.
    fn flip_unchecked_bit(&mut self, path: &str, last: usize) -> Option<String> {
        let disk = self.disk.clone();
        let (bytes, mut starts, mut start) = (disk.synced_bytes(path), Vec::new(), FIRST_BATCH);
        while let Some(header) = bytes.get(start..).and_then(|it| BatchHeader::parse(it).ok()) {
            starts.push(start as u64);
            start += header.size();
        }
        let batch = self.pick(&starts[starts.len().saturating_sub(last)..])?;
        let position = batch + self.pick(&[5, 7, 14, 15])?;
        let (sector, bit) = (position / SECTOR_BYTES, position % SECTOR_BYTES * 8);
        let fault = DiskFault::FlippedBit { sector, bit: bit + self.random.below(8) };
        let is_seen = !self.is_in_use || self.random.one_in(2);
        disk.inject_fault(path, fault, is_seen);
        Some(format!("at {position}, in the header at {batch}, seen: {is_seen}"))
    }

    fn pick(&mut self, sectors: &[u64]) -> Option<u64> {
        (!sectors.is_empty()).then(|| sectors[self.random.index(sectors.len())])
    }
}

/// Marks a backup, as an operator does who restores it.
pub(crate) fn mark(backup: &SimDisk) {
    let entries = backup.list("").unwrap_or_default().into_iter();
    let shard_count = entries.filter(|entry| entry.name.starts_with("shard-")).count().max(1);
    mark_restored(backup, shard_count as u32, "metadata").expect("a backup has no faults");
}

/// The kind of a file, by the names in FORMAT.md.
pub(super) fn kind_of(path: &str) -> Branch {
    let name = path.rsplit('/').next().unwrap_or(path);
    let is_of_log = path.starts_with("p/");
    if path.starts_with("metadata") {
        Branch::DamagedMetadata
    } else if is_of_log && name.ends_with(".log") {
        Branch::DamagedSegment
    } else if is_of_log && name.ends_with(".index") {
        Branch::DamagedIndex
    } else if is_of_log && name.ends_with(".snapshot") {
        Branch::DamagedSnapshot
    } else if is_of_log && name.starts_with("partition.state") {
        Branch::DamagedPartitionState
    } else if name.starts_with("checkpoint") {
        Branch::DamagedCheckpoint
    } else if path.starts_with("shard-") && name.starts_with("journal-") {
        Branch::DamagedJournal
    } else {
        Branch::DamagedOtherFile
    }
}
