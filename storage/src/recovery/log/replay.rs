//! Replays the journal's entries into a log's segments.

use std::collections::BTreeSet;
use std::io;

use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::TimestampMs;

use super::{FIRST, LiveFile, Recovery};
use crate::disk::{Disk, DiskFile, OpenMode, read_lossy, with_reserve};
use crate::format::doubt::Doubt;
use crate::format::layout::segment_name;
use crate::format::segment_header::SegmentHeader;
use crate::journal::ReplayEntry;
use crate::recovery::generations::{VoidRange, void_range};
use crate::segment::create_segment_file;
use crate::set_aside::set_aside_corrupt;

impl<D: Disk> Recovery<'_, D> {
    pub(super) fn replay(&mut self, entries: &[ReplayEntry]) -> io::Result<()> {
        // Segments that cannot be written again. Each attempt can cost a new file and a sync.
        let mut lost = BTreeSet::new();
        for entry in entries {
            let void = void_range(&self.identities, entry.target.generation);
            let (len, _) = payload_below(&entry.payload, void);
            let segment = (entry.target.base_offset, entry.target.generation);
            if len == 0 || lost.contains(&segment) {
                continue;
            }
            let Some(number) = self.replay_target(entry)? else {
                lost.insert(segment);
                continue;
            };
            self.apply(number, entry.target.position, &entry.payload[..len])?;
        }
        self.live.sort_by_key(|live| live.identity.base_offset);
        Ok(())
    }

    /// Finds the segment of an entry. Creates it if a power failure has removed it.
    pub(super) fn replay_target(&mut self, entry: &ReplayEntry) -> io::Result<Option<usize>> {
        let target = &entry.target;
        let same = |live: &LiveFile| live.identity.base_offset == target.base_offset;
        if let Some(number) = self.live.iter().position(same) {
            let identity = &self.live[number].identity;
            let is_it = identity.generation == target.generation && identity.rewrite == 0;
            return Ok(is_it.then_some(number));
        }
        let found = self.headerless.iter().position(|file| file.base_offset == target.base_offset);
        let headerless = found.filter(|number| !self.headerless[*number].is_foreign);
        let is_older = self.record.as_ref().is_some_and(|record| {
            // The active segment of the checkpoint had batches, but it is missing.
            let is_lost = headerless.is_none()
                && target.base_offset == record.active_base
                && record.position > FIRST;
            record.end_offset.is_some() && (target.base_offset < record.active_base || is_lost)
        });
        if is_older || (self.is_checkpoint_lost && self.is_obsolete(entry)) {
            // Older segments than the checkpoint's are completely synced, or were rewritten,
            // deleted or lost since. A new file would start with a gap.
            return Ok(None);
        }
        // All segments of a generation have the flag `resets`. A reset syncs its first segment, so
        // a power failure can only remove one at the start of a new log.
        let is_rolled = target.resets && target.base_offset > self.lowest_start();
        let plain = self.header_at(target.base_offset, target.generation);
        let header = SegmentHeader { resets: target.resets, is_rolled, ..plain };
        self.close()?;
        let path = format!("{}/{}", self.dir, segment_name(target.base_offset));
        if found.map(|number| self.headerless.remove(number)).is_some_and(|file| file.is_foreign) {
            // With a new header, the batches of another log would count as those of this one.
            self.raise_doubt(Doubt::Damaged)?;
            set_aside_corrupt(self.disk(), &path, TimestampMs(self.now_ms))?;
        }
        if headerless.is_some() {
            // The header was never synced, or is corrupt. The scan checks the data after it.
            let file = self.disk().open(&path, OpenMode::Write)?;
            with_reserve(self.disk(), || file.allocate(FIRST))?;
            file.write_at(0, &[&header.encode()])?;
            file.sync()?;
        } else {
            with_reserve(self.disk(), || create_segment_file(self.disk(), &path, &header))?
                .sync()?;
        }
        self.names_changed = true;
        self.open_segment(path, target.base_offset)?;
        Ok(self.live.iter().position(same))
    }

    /// Whether retention or compaction has removed the segment of an entry.
    fn is_obsolete(&self, entry: &ReplayEntry) -> bool {
        let base_offset = entry.target.base_offset;
        self.live.iter().map(|live| &live.identity).any(|other| {
            (other.base_offset..other.covers_end).contains(&base_offset)
                || (base_offset < other.base_offset && other.base_offset <= self.lowest_start())
        })
    }

    pub(super) fn apply(&mut self, number: usize, position: u64, bytes: &[u8]) -> io::Result<()> {
        self.uncache(number, position)?;
        let file = self.open(number)?;
        let live = &mut self.live[number];
        let end = position + bytes.len() as u64;
        if end > live.len {
            with_reserve(&self.context.disk, || file.allocate(end.next_multiple_of(4096)))?;
            live.len = file.len()?;
        }
        let mut found = vec![0; bytes.len()];
        if !read_lossy(&*file, position, &mut found)? || found != bytes {
            file.write_at(position, &[bytes])?;
            self.replayed_bytes += bytes.len() as u64;
        }
        live.journalled.push(position..end);
        live.needs_sync = true;
        Ok(())
    }
}

/// The size of the complete batches in an entry that are not void, and the offset after them.
/// The offset is `None` if there is no such batch.
pub(crate) fn payload_below(payload: &[u8], void: VoidRange) -> (usize, Option<i64>) {
    let mut len = 0;
    let mut end_offset = None;
    while let Ok(header) = BatchHeader::parse(&payload[len..]) {
        if header.size() > payload.len() - len || !void.keeps_all_below(header.next_offset().0) {
            break;
        }
        len += header.size();
        end_offset = Some(header.next_offset().0);
    }
    (len, end_offset)
}

/// The offset after the last batch of an entry. `None` if it has no complete batch.
pub(crate) fn payload_end(payload: &[u8]) -> Option<i64> {
    payload_below(payload, VoidRange::Empty).1
}
