//! Finding the files of a log, and which of them are valid.

use std::io;
use std::sync::Arc;

use super::{HeaderlessFile, LiveFile, Recovery};
use crate::disk::{Disk, DiskFile, OpenMode, read_lossy};
use crate::format::layout::parse_offset_name;
use crate::format::scan::is_damage;
use crate::format::segment_header::{HEADER_PAGE_BYTES, Jumps, SECTOR, Seal, SegmentHeader};
use crate::journal::ReplayEntry;
use crate::recovery::LogEvidence;
use crate::recovery::generations::{SegmentIdentity, VoidRange, is_void, void_range};

use super::replay::payload_end;

impl<D: Disk> Recovery<'_, D> {
    pub(super) fn list_files(&mut self, entries: &[ReplayEntry]) -> io::Result<()> {
        for entry in self.disk().list(&self.dir)? {
            let path = format!("{}/{}", self.dir, entry.name);
            if let Some(base_offset) = parse_offset_name(&entry.name, "log") {
                self.file_bases.push(base_offset);
                self.open_segment(path, base_offset)?;
            } else if [".new", ".void", ".prepared"].iter().any(|end| entry.name.ends_with(end)) {
                self.disk().remove(&path)?;
            }
        }
        self.identities = self.live.iter().map(|live| live.identity).collect();
        for entry in entries {
            self.identities.push(SegmentIdentity {
                base_offset: entry.target.base_offset,
                generation: entry.target.generation,
                rewrite: 0,
                covers_end: entry.target.base_offset,
                resets: entry.target.resets,
            });
        }
        Ok(())
    }

    pub(super) fn open_segment(&mut self, path: String, base_offset: i64) -> io::Result<()> {
        let file = match self.disk().open(&path, OpenMode::Write) {
            Err(error) if is_damage(&error) => {
                let reason = format!("{path} cannot be opened: {error}");
                self.headerless.push(HeaderlessFile { base_offset, is_foreign: true, reason });
                self.has_headerless_records = true;
                return Ok(());
            }
            file => Arc::new(file?),
        };
        let len = file.len()?;
        let mut page = vec![0; 3 * SECTOR];
        file.uncache(0, page.len() as u64)?;
        let is_readable = len < page.len() as u64 || read_lossy(&*file, 0, &mut page)?;
        let header = SegmentHeader::decode(&page[..SECTOR]);
        let problem = match &header {
            None => Some("has a corrupt header".to_owned()),
            Some(header) if header.tp != self.tp || header.base_offset != base_offset => {
                Some("belongs to another partition or offset".to_owned())
            }
            Some(_) => None,
        };
        // The last one is the first that is needed again.
        self.open = Some((base_offset, file));
        match (header, problem) {
            (Some(header), None) => self.live.push(LiveFile {
                identity: SegmentIdentity {
                    base_offset,
                    generation: header.generation,
                    rewrite: header.rewrite,
                    covers_end: header.covers_end,
                    resets: header.resets,
                },
                created_ms: header.created_ms,
                is_rolled: header.is_rolled,
                dirty_from: header.dirty_from(),
                cleaned_end: header.cleaned_end,
                path,
                uncached_from: u64::MAX,
                seal: Seal::decode(&page[SECTOR..], &self.tp, base_offset),
                jumps: Jumps::decode(&page[2 * SECTOR..]),
                journalled: Vec::new(),
                len,
                needs_sync: false,
            }),
            (header, problem) => {
                self.open = None;
                self.has_headerless_records |= len > u64::from(HEADER_PAGE_BYTES);
                let reason = format!("{path} {}", problem.unwrap_or_default());
                let is_foreign = header.is_some() || !is_readable;
                self.headerless.push(HeaderlessFile { base_offset, is_foreign, reason });
            }
        }
        Ok(())
    }

    /// Drops what a truncation or reset after the checkpoint has invalidated, and finds the durable
    /// end.
    pub(super) fn resolve_evidence(&mut self, evidence: &LogEvidence) {
        let void = |generation| void_range(&self.identities, generation);
        let mut durable_end = None;
        if let Some(state) = &mut self.state {
            let void = void(state.generation);
            state.epochs.retain(|start| !void.contains(start.start_offset.0));
            if void == VoidRange::All {
                self.state = None;
            }
        }
        if let Some(record) = &evidence.record {
            let void = void(record.generation);
            durable_end = void.clamp_end(record.durable_end);
            let mut record = record.clone();
            record.epochs.retain(|start| !void.contains(start.start_offset.0));
            if void != VoidRange::All {
                // After a truncation, the record's end is only valid if it is below the new end.
                record.end_offset =
                    record.end_offset.filter(|end_offset| !void.contains(*end_offset));
                self.record = Some(record);
            }
        }
        // A mark is written once the segments themselves were synced.
        let marks = evidence.marks.iter();
        let synced_end = marks.filter_map(|mark| void(mark.generation).clamp_end(mark.value)).max();
        durable_end = durable_end.max(synced_end);
        for entry in &evidence.entries {
            let void = void(entry.target.generation);
            let end_offset = payload_end(&entry.payload).and_then(|end| void.clamp_end(end));
            durable_end = durable_end.max(end_offset);
        }
        self.durable_end = durable_end;
        self.synced_end = synced_end;
    }

    pub(super) fn drop_void(&mut self) -> io::Result<()> {
        let files = std::mem::take(&mut self.live);
        for live in files {
            if is_void(&self.identities, &live.identity) {
                self.disk().remove(&live.path)?;
                self.names_changed = true;
            } else {
                self.live.push(live);
            }
        }
        self.live.sort_by_key(|live| live.identity.base_offset);
        if self.is_checkpoint_lost || (self.is_state_lost && self.record.is_none()) {
            // Nothing shows what was confirmed, so only the last segment can have a torn end.
            let last_base = self.live.last().map(|last| last.identity.base_offset);
            self.durable_end = self.durable_end.max(last_base);
        }
        if let Some(first) = self.live.first().filter(|it| !it.is_rolled && !it.identity.resets) {
            // A truncation has created it, and the segments before it are lost.
            self.durable_end = self.durable_end.max(Some(first.identity.base_offset));
        }
        for pair in self.live.windows(2) {
            // A truncation makes the remaining records durable.
            if pair[1].identity.generation > pair[0].identity.generation {
                self.durable_end = self.durable_end.max(Some(pair[1].identity.base_offset));
            }
        }
        Ok(())
    }
}
