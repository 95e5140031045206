//! Creates the next segment file of a fast log before the log needs it.
//!
//! If a log will fill its segment within a few seconds, maintenance creates a file, allocates the
//! space for the next segment, and syncs the file. The roll then needs only one small write and one
//! rename, and the following flushes do not have to sync the file's length and extents. The file
//! has no header until the roll writes it and renames the file. A start removes a file that was not
//! used. If a log becomes quiet, maintenance removes the file too.

use std::io;

use crate::disk::{Disk, DiskFile, OpenMode};

/// The next file is created if the segment would be full after this many maintenance turns, at the
/// rate of the last one.
const TURNS_AHEAD: u64 = 4;
/// The file is removed after this many turns in which it was not needed.
const QUIET_TURNS_MAX: u32 = 30;

/// The state of the file.
#[derive(Debug)]
pub(crate) struct Preparation<D: Disk> {
    state: PreparationState<D>,
    quiet_turns: u32,
}

#[derive(Debug)]
enum PreparationState<D: Disk> {
    Absent,
    /// A job is creating the file.
    Requested,
    Ready(PreparedSegment<D>),
}

/// A file with allocated space for a segment.
#[derive(Debug)]
pub(crate) struct PreparedSegment<D: Disk> {
    file: D::File,
    allocated: u64,
}

/// The step that maintenance has to take.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PreparationStep {
    /// Create a file of this size.
    Prepare {
        allocated: u64,
    },
    Remove,
}

impl<D: Disk> Preparation<D> {
    pub(super) fn new() -> Self {
        Self { state: PreparationState::Absent, quiet_turns: 0 }
    }

    /// Takes the file and its allocated size.
    pub(super) fn take(&mut self) -> Option<(D::File, u64)> {
        match std::mem::replace(&mut self.state, PreparationState::Absent) {
            PreparationState::Ready(prepared) => Some((prepared.file, prepared.allocated)),
            PreparationState::Requested => {
                self.state = PreparationState::Requested;
                None
            }
            PreparationState::Absent => None,
        }
    }

    /// Whether there is a file, or will be one soon.
    pub(crate) fn is_present(&self) -> bool {
        !matches!(self.state, PreparationState::Absent)
    }

    /// Decides after a turn in which `appended` bytes were written to the active segment, which
    /// ends at `end` and can grow to `limit`. If disk space is low, no file is kept ahead.
    pub(crate) fn choose(
        &mut self,
        appended: u64,
        end: u64,
        limit: u64,
        has_room: bool,
    ) -> Option<PreparationStep> {
        let left = limit.saturating_sub(end);
        let is_near = appended > 0 && left <= TURNS_AHEAD * appended;
        self.quiet_turns = if is_near { 0 } else { self.quiet_turns.saturating_add(1) };
        match self.state {
            PreparationState::Absent if is_near && has_room => {
                self.state = PreparationState::Requested;
                let allocated = (2 * TURNS_AHEAD * appended).min(limit).next_multiple_of(4096);
                Some(PreparationStep::Prepare { allocated })
            }
            PreparationState::Ready(_) if !has_room || self.quiet_turns > QUIET_TURNS_MAX => {
                self.state = PreparationState::Absent;
                Some(PreparationStep::Remove)
            }
            _ => None,
        }
    }

    /// The job has finished. `prepared` is `None` if there was no space.
    pub(crate) fn on_prepared(&mut self, prepared: Option<PreparedSegment<D>>) {
        self.state = match prepared {
            Some(prepared) => PreparationState::Ready(prepared),
            None => PreparationState::Absent,
        };
    }
}

impl<D: Disk> PreparedSegment<D> {
    /// Creates the file. Called by the maintenance job.
    pub(crate) fn make(disk: &D, path: &str, allocated: u64) -> io::Result<Self> {
        let file = disk.open(path, OpenMode::Replace)?;
        let made = file.allocate(allocated).and_then(|()| file.sync());
        match made {
            Ok(()) => Ok(Self { file, allocated }),
            Err(error) => {
                drop(file);
                let _ = disk.remove(path);
                Err(error)
            }
        }
    }
}
