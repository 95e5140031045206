//! Erases the entries of a journal for a purge, while appends continue.
//!
//! A file that a checkpoint covers is replaced by an empty one. Then the journal moves to that file,
//! so that the next checkpoint covers the other one. Overwriting a file instead could be interrupted,
//! and the next start would take that for an incomplete write.

use std::io;
use std::sync::Arc;

use super::{Journal, JournalFile, create_file, scratch_path};
use crate::config::ShardId;
use crate::disk::{Disk, is_full};

/// The arrays have one entry for each file.
#[derive(Debug, Default)]
pub(super) struct JournalErasure {
    /// Whether this process has created the file, and has written no records to it.
    pub(super) is_unused: [bool; 2],
    is_due: [bool; 2],
    /// A job replaces the other file, so the journal must not move there.
    pub(super) is_replacing: bool,
}

/// Replaces a file of the journal by an empty one. Runs on any thread.
#[derive(Debug)]
pub(crate) struct JournalReplacement {
    shard: ShardId,
    number: usize,
    file_bytes: u64,
}

/// The new file. `None` if the disk was full.
#[derive(Debug)]
pub(crate) struct ReplacedJournal<D: Disk>(Option<Arc<JournalFile<D::File>>>);

impl<D: Disk> Journal<D> {
    pub(crate) fn erase(&mut self) {
        self.erasure.is_due = self.erasure.is_unused.map(|is_unused| !is_unused);
    }

    pub(crate) fn is_erased(&self) -> bool {
        self.erasure.is_due == [false; 2]
    }

    /// The next job of an erasure.
    pub(crate) fn take_replacement(&mut self, shard: ShardId) -> Option<JournalReplacement> {
        if self.is_erased() || self.erasure.is_replacing || self.wants_checkpoint() {
            return None;
        }
        let number = 1 - self.current;
        if !self.erasure.is_due[number] {
            self.switch_files();
            return None;
        }
        let file_bytes = self.files[number].bytes;
        self.erasure.is_replacing = self.disk.space_guard().has_room_for(file_bytes);
        self.erasure.is_replacing.then_some(JournalReplacement { shard, number, file_bytes })
    }

    pub(crate) fn on_replaced(&mut self, ReplacedJournal(file): ReplacedJournal<D>) {
        assert!(self.erasure.is_replacing);
        self.erasure.is_replacing = false;
        let Some(file) = file else { return };
        let number = 1 - self.current;
        self.files[number] = file;
        self.unsynced_other = None;
        self.erasure.is_unused[number] = true;
        self.erasure.is_due[number] = false;
    }
}

impl JournalReplacement {
    pub(crate) fn run<D: Disk>(self, disk: &D) -> io::Result<ReplacedJournal<D>> {
        match create_file(disk, self.shard, self.number, self.file_bytes) {
            Err(error) if is_full(&error) => {
                disk.remove(&scratch_path(self.shard, self.number))?;
                Ok(ReplacedJournal(None))
            }
            created => Ok(ReplacedJournal(Some(created?))),
        }
    }
}
