//! Sets the records of a log aside before the broker removes them without a user's order.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use varve_protocol::vocabulary::{Offset, TimestampMs};

use super::{Log, TruncateError};
use crate::disk::{Disk, is_full};
use crate::format::scan::is_damage;
use crate::format::segment_header::HEADER_PAGE_BYTES;
use crate::segment::Segment;
use crate::set_aside::{SetAside, SetAsideReason};

impl<D: Disk> Log<D> {
    /// Sets the batch that contains `offset` aside, and all later ones. Durable on return. The log
    /// does not change, and the caller removes the records next. Whole segments need no space.
    ///
    /// # Errors
    /// [`TruncateError::DiskFull`] if there is no space for the end of the first segment.
    /// [`TruncateError::DirectoryFailed`].
    pub fn set_aside_from(
        &self,
        offset: Offset,
        reason: SetAsideReason,
        now: TimestampMs,
    ) -> Result<(), TruncateError> {
        self.context.disk().latch().check()?;
        let segments = self.segments();
        let from = offset.max(self.log_start()).0;
        let is_cut = |it: &&Arc<Segment<D>>| it.next_offset() > from && it.size_bytes() > 0;
        let cut: Vec<_> = segments.iter().filter(is_cut).collect();
        if cut.is_empty() {
            return Ok(());
        }
        let set_aside = || {
            let mut item = SetAside::create(self.context.disk(), reason, &self.dir, now)?;
            for segment in &cut {
                // A segment that stays in the log gets a new seal, so the item cannot share it.
                let is_kept = segment.base_offset < from && offset > self.log_start();
                let added = match is_kept {
                    true => item.copy_batches(&segment.path, positions_from(segment, from)),
                    false => item.link(&segment.path),
                };
                match added {
                    Err(error) if is_damage(&error) => {}
                    added => added?,
                }
            }
            item.finish()
        };
        match set_aside() {
            Ok(_) => Ok(()),
            // An item expires at once if the disk needs its space.
            Err(error) if is_full(&error) || error.kind() == io::ErrorKind::NotFound => {
                Err(TruncateError::DiskFull)
            }
            Err(error) => Err(self.failed("setting aside", &error).into()),
        }
    }
}

/// The batches that end after `offset`. All batches if the segment is too corrupt to find them.
fn positions_from<D: Disk>(segment: &Arc<Segment<D>>, offset: i64) -> Range<u64> {
    let end = segment.end_position();
    let file = segment.file().ok();
    let found = file.and_then(|file| segment.find_offset(&file, offset, end).ok().flatten());
    found.map_or(u64::from(HEADER_PAGE_BYTES), |found| found.batch.position)..end
}
