//! Rebuilds the headers and seals of segments that the checkpoint covers.
//!
//! Without them, the log would end at such a segment. With them, only the batches that are really
//! corrupt cannot be read, and another replica can supply those.

use std::io;

use super::{FIRST, LiveFile, Recovery};
use crate::disk::{Disk, DiskFile, OpenMode, is_full, read_file};
use crate::format::index::{INDEX_FILE_BYTES_MAX, SegmentIndex};
use crate::format::layout::{index_path, segment_name};
use crate::format::scan::{HeaderScan, ScanError};
use crate::format::segment_header::{Seal, SegmentHeader};
use crate::recovery::LogEvidence;

impl<D: Disk> Recovery<'_, D> {
    /// Replaces corrupt headers of files that fill a gap in the log.
    pub(super) fn rebuild_headers(&mut self, evidence: &LogEvidence) -> io::Result<()> {
        let Some(record) = &self.record else { return Ok(()) };
        let (active_base, generation) = (record.active_base, record.generation);
        // A lost header may be the only trace of a truncation after the checkpoint.
        let is_truncated = evidence.marks.iter().any(|mark| mark.generation > generation);
        if is_truncated || record.end_offset.is_none() {
            return Ok(());
        }
        for file in std::mem::take(&mut self.headerless) {
            let is_ours = !file.is_foreign && file.base_offset <= active_base;
            if !(is_ours && self.fills_gap(file.base_offset)?) {
                self.headerless.push(file);
                continue;
            }
            let header = self.infer_header(file.base_offset, (active_base, generation));
            if !self.write_header(&header)? {
                self.headerless.push(file);
            }
        }
        if self.rebuilt.is_empty() {
            return Ok(());
        }
        // A rebuilt header may show a truncation that the state file does not know.
        self.identities.extend(self.live.iter().map(|live| live.identity));
        self.resolve_evidence(evidence);
        self.drop_void()
    }

    /// The number of valid segments that start before an offset.
    fn count_before(&self, base_offset: i64) -> usize {
        self.live.partition_point(|live| live.identity.base_offset < base_offset)
    }

    /// Whether the log needs a segment at this offset. If not, the file is a leftover of a
    /// truncation, a compaction or a deletion.
    fn fills_gap(&mut self, base_offset: i64) -> io::Result<bool> {
        let number = self.count_before(base_offset);
        let is_deleted = |next: &LiveFile| {
            (next.identity.resets && !next.is_rolled)
                || next.identity.base_offset <= self.lowest_start()
        };
        if self.live.get(number).is_some_and(is_deleted) {
            return Ok(false);
        }
        let Some(previous) = number.checked_sub(1) else { return Ok(true) };
        // The previous segment may have any length, so the limit must not hide its real end.
        let seal = self.find_seal(previous, i64::MAX)?;
        Ok(seal.next_offset == base_offset)
    }

    /// A header that invalidates no other segment. The segment counts as not compacted.
    fn infer_header(&self, base_offset: i64, (active_base, recorded): (i64, u32)) -> SegmentHeader {
        let number = self.count_before(base_offset);
        let previous = number.checked_sub(1).map(|previous| &self.live[previous]);
        let next = self.live.get(number).filter(|next| next.identity.base_offset <= active_base);
        let earlier = previous.map(|previous| previous.identity.generation);
        let earlier = earlier.or(self.state.as_ref().map(|state| state.generation));
        let later = next.map_or(recorded, |next| next.identity.generation);
        // Only a truncation changes the generation, and it does not create a rolled segment.
        let is_truncated = next.is_some_and(|next| !next.is_rolled);
        let generation = earlier.filter(|_| is_truncated).unwrap_or(later).min(later);
        let is_first = previous.is_none() && base_offset <= self.lowest_start();
        // All segments of a generation have the same flag.
        let resets =
            |live: &LiveFile| live.identity.generation == generation && live.identity.resets;
        let rewrite = self.rewrite_min(base_offset, generation);
        SegmentHeader {
            rewrite,
            // The file may be an old copy. No state file vouches for it until it is rewritten.
            cleaned_end: if rewrite > 0 && base_offset < self.cleaned_end() { i64::MAX } else { 0 },
            is_partly_compacted: rewrite > 0,
            resets: self.live.iter().any(resets) || (is_first && self.state.is_none()),
            is_rolled: !is_first,
            ..self.header_at(base_offset, generation)
        }
    }

    /// Writes a header, and adds its segment to the log. Returns false if the disk is full.
    fn write_header(&mut self, header: &SegmentHeader) -> io::Result<bool> {
        self.close()?;
        let path = format!("{}/{}", self.dir, segment_name(header.base_offset));
        let file = self.disk().open(&path, OpenMode::Write)?;
        match file.allocate(FIRST).and_then(|()| file.write_at(0, &[&header.encode()])) {
            Err(error) if is_full(&error) => return Ok(false),
            written => written?,
        }
        file.sync()?;
        self.rebuilt.push(path.clone());
        self.open_segment(path, header.base_offset)?;
        self.live.sort_by_key(|live| live.identity.base_offset);
        Ok(true)
    }

    /// The seal of a closed segment: the stored one, or one from its batches or its index. `limit`
    /// is the offset at which the next segment starts.
    pub(super) fn find_seal(&mut self, number: usize, limit: i64) -> io::Result<Seal> {
        // The file may be shorter, but no segment is longer than its index can address.
        let is_sound =
            |seal: &Seal| seal.next_offset <= limit && u32::try_from(seal.end_position).is_ok();
        if let Some(seal) = self.live[number].seal.filter(is_sound) {
            return Ok(seal);
        }
        let empty = Seal::empty(self.live[number].identity.base_offset);
        let scanned = self.scan_to(number, empty, limit)?;
        if scanned.next_offset == limit {
            return Ok(scanned);
        }
        let indexed = self.seal_from_index(number, limit)?.filter(is_sound);
        Ok(indexed.filter(|seal| seal.end_position > scanned.end_position).unwrap_or(scanned))
    }

    /// Extends a seal by the next batches, while their end offsets increase and do not exceed `limit`.
    fn scan_to(&mut self, number: usize, mut seal: Seal, limit: i64) -> io::Result<Seal> {
        let (file, appended_ms) = (self.open(number)?, self.appended_ms(number));
        let mut scan = HeaderScan::new(&*file, seal.end_position, self.live[number].len);
        loop {
            let follows = |end: i64| seal.next_offset < end && end <= limit;
            match scan.next_batch() {
                Ok(Some(batch)) if follows(batch.header.next_offset().0) => {
                    seal.extend(&batch, appended_ms);
                }
                Ok(_) | Err(ScanError::Corrupt { .. }) => return Ok(seal),
                Err(ScanError::Io(error)) => return Err(error),
            }
        }
    }

    /// The index contains everything that a seal needs, except for the end offset.
    fn seal_from_index(&mut self, number: usize, limit: i64) -> io::Result<Option<Seal>> {
        let live = &self.live[number];
        let base_offset = live.identity.base_offset;
        let file = read_file(self.disk(), &index_path(&live.path), INDEX_FILE_BYTES_MAX).ok();
        let index = file.and_then(|file| {
            SegmentIndex::decode(&file, SegmentIndex::end_position(&file).ok()?).ok()
        });
        let Some(index) = index else { return Ok(None) };
        let Some(last) = index.entries().last() else { return Ok(None) };
        let at_last = Seal {
            end_position: last.position.into(),
            headers_crc: last.headers_crc_before,
            ..Seal::empty(base_offset.saturating_add(last.relative_offset.into()))
        };
        let scanned = self.scan_to(number, at_last, i64::MAX)?;
        let (end_position, headers_crc) = index.end();
        // If the last batches are corrupt, so are all reads from there up to the next segment.
        let is_end_intact = (scanned.end_position, scanned.headers_crc) == index.end();
        let next_offset =
            if is_end_intact { scanned.next_offset } else { self.next_file_base(number, limit) };
        let max_timestamp = index.max_timestamp();
        let seal = Seal { end_position, max_timestamp, headers_crc, ..Seal::empty(next_offset) };
        Ok((at_last.next_offset < next_offset && next_offset < i64::MAX).then_some(seal))
    }

    /// The base offset of the next segment file, whether its header is valid or not.
    fn next_file_base(&self, number: usize, limit: i64) -> i64 {
        let base_offset = self.live[number].identity.base_offset;
        let later = self.file_bases.iter().filter(|base| **base > base_offset);
        later.min().map_or(limit, |base| limit.min(*base))
    }
}
