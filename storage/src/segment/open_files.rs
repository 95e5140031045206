//! Limits the open segment files of one shard: the least recently used ones are closed.
//!
//! Each owner keeps its file. The table has weak references to the owners of open files, and closes
//! files by the clock algorithm: a file that was used since the last pass stays open for another
//! one. Readers hold the file itself, so they can continue after it was closed here. The results of
//! reads can exist for long, so only a limited number of them do ([`OpenFiles::hold`]).

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::disk::Disk;

/// The owner of a file that can be closed and opened again.
pub(crate) trait FileOwner: Send + Sync {
    /// Whether the file was used since the last call.
    fn take_touched(&self) -> bool;

    fn close_file(&self);
}

/// The table. Shared by all logs of a shard and by their readers.
pub(crate) struct OpenFiles<D: Disk> {
    pub(crate) disk: D,
    open_max: usize,
    held_max: usize,
    /// Each [`HeldFile`] has a reference to it.
    holders: Arc<()>,
    /// Guards the clock: owners with an open file, oldest first.
    clock: Mutex<VecDeque<Weak<dyn FileOwner>>>,
}

/// A file that stays open outside of the table.
#[derive(Debug)]
pub(crate) struct HeldFile<F> {
    pub(crate) file: Arc<F>,
    holders: Arc<()>,
}

impl<F> Clone for HeldFile<F> {
    fn clone(&self) -> Self {
        Self { file: Arc::clone(&self.file), holders: Arc::clone(&self.holders) }
    }
}

impl<D: Disk> std::fmt::Debug for OpenFiles<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OpenFiles").field("disk", &self.disk).finish_non_exhaustive()
    }
}

impl<D: Disk> OpenFiles<D> {
    pub(crate) fn new(disk: D, open_max: usize, held_max: usize) -> Arc<Self> {
        let holders = Arc::default();
        let clock = Mutex::default();
        Arc::new(Self { disk, open_max: open_max.max(8), held_max, holders, clock })
    }

    /// Keeps a file open, unless too many are held. Threads that call this at the same time can
    /// exceed the limit by one each.
    pub(crate) fn hold(&self, file: Arc<D::File>) -> Option<HeldFile<D::File>> {
        let held_count = Arc::strong_count(&self.holders) - 1;
        (held_count < self.held_max).then(|| HeldFile { file, holders: Arc::clone(&self.holders) })
    }

    /// Closes the older half of the files, because the process has no descriptors left. Must not be
    /// called with the lock of any file.
    pub(crate) fn close_older_half(&self) {
        let closing: Vec<_> = {
            let mut clock = self.clock.lock();
            let count = clock.len().div_ceil(2);
            clock.drain(..count).collect()
        };
        for owner in closing.iter().filter_map(Weak::upgrade) {
            owner.close_file();
        }
    }

    /// Notes that the owner has just opened its file, and closes others while too many are open.
    /// Must not be called with the lock of any file.
    pub(crate) fn opened(&self, owner: Weak<dyn FileOwner>) {
        let mut closing = Vec::new();
        {
            let mut clock = self.clock.lock();
            clock.push_back(owner);
            let mut rounds = clock.len() * 2;
            while clock.len() > self.open_max && rounds > 0 {
                rounds -= 1;
                let Some(oldest) = clock.pop_front() else { break };
                let Some(candidate) = oldest.upgrade() else { continue };
                if candidate.take_touched() {
                    clock.push_back(oldest);
                } else {
                    closing.push(candidate);
                }
            }
        }
        for owner in closing {
            owner.close_file();
        }
    }
}
