//! Cuts the end of a log where durable records are lost.
//!
//! After the checkpoint, only the batches show their leader epochs. So lost batches there cannot
//! become an unreadable range, whose copies are verified by their epochs. The cut is an ordinary
//! truncation, which also makes the journal's entries for the rest void.

use std::io;
use std::sync::atomic::Ordering;

use varve_protocol::vocabulary::TimestampMs;

use super::{DamagedEnd, FIRST, RecoveredLog, Recovery, recover_log};
use crate::disk::{Disk, is_full, replace_file};
use crate::format::doubt::Doubt;
use crate::format::layout::{index_path, segment_name};
use crate::format::scan::is_damage;
use crate::format::segment_header::SegmentHeader;
use crate::recovery::LogEvidence;
use crate::set_aside::{SetAside, SetAsideReason};

impl<D: Disk> Recovery<'_, D> {
    pub(super) fn damaged_end(&self, offset: i64, reason: String) -> DamagedEnd {
        DamagedEnd {
            offset,
            position: None,
            durable_end: self.durable_end_at_least(offset),
            reason,
        }
    }

    /// Truncates the log, and recovers it again.
    pub(super) fn cut_end(
        mut self,
        mut end: DamagedEnd,
        mut evidence: LogEvidence,
    ) -> io::Result<Option<RecoveredLog<D>>> {
        self.raise_doubt(Doubt::Damaged)?;
        self.sync()?;
        self.set_aside_end(&end)?;
        let log_start = if self.live.is_empty() { self.lowest_start() } else { self.log_start() };
        end.offset = end.offset.max(log_start);
        if let Some(earlier) = evidence.damaged_end.take() {
            if earlier.offset <= end.offset {
                return Err(io::Error::other(format!("new files are unreadable: {}", end.reason)));
            }
            end.durable_end = end.durable_end.max(earlier.durable_end);
        }
        let saved = self.state.iter().map(|state| state.generation);
        let highest =
            self.identities.iter().map(|it| it.generation).chain(saved).max().unwrap_or(0);
        self.context.next_generation.fetch_max(highest + 1, Ordering::Relaxed);
        let header =
            SegmentHeader { resets: end.offset == log_start, ..self.new_header(end.offset) };
        let path = format!("{}/{}", self.dir, segment_name(end.offset));
        self.disk().remove(&index_path(&path))?;
        let sector = header.encode();
        let padding = vec![0; usize::try_from(FIRST).expect("a page") - sector.len()];
        replace_file(self.disk(), &path, &[&sector, &padding])?;
        (evidence.has_dir, evidence.doubt, evidence.damaged_end) = (true, self.doubt, Some(end));
        let mut recovered = recover_log(self.context, self.tp, evidence, self.now_ms)
            .map_err(|error| error.source)?;
        if let Some(log) = &mut recovered {
            log.rebuilt.append(&mut self.rebuilt);
            log.is_changed = true;
        }
        Ok(recovered)
    }

    pub(super) fn set_aside_end(&self, end: &DamagedEnd) -> io::Result<()> {
        match self.try_set_aside_end(end) {
            // The disk needs the space, or the directory for such data is damaged too.
            Err(error) if is_full(&error) || is_damage(&error) => Ok(()),
            set_aside => set_aside,
        }
    }

    fn try_set_aside_end(&self, end: &DamagedEnd) -> io::Result<()> {
        let holder = self.live.iter().rfind(|live| live.identity.base_offset < end.offset);
        let rest = holder.zip(end.position.filter(|position| *position > FIRST));
        let later = self.file_bases.iter().copied();
        let later = later.chain(self.live.iter().map(|live| live.identity.base_offset));
        let later: std::collections::BTreeSet<_> = later.filter(|it| *it >= end.offset).collect();
        if rest.is_none() && later.is_empty() {
            return Ok(());
        }
        let now = TimestampMs(self.now_ms);
        let mut item = SetAside::create(self.disk(), SetAsideReason::Corrupt, &self.dir, now)?;
        let if_readable = |added: io::Result<()>| match added {
            Err(error) if is_damage(&error) => Ok(()),
            added => added,
        };
        if let Some((holder, position)) = rest {
            if_readable(item.copy_batches(&holder.path, position..u64::MAX))?;
        }
        for base_offset in later {
            if_readable(item.link(&format!("{}/{}", self.dir, segment_name(base_offset))))?;
        }
        item.finish().map(drop)
    }
}
