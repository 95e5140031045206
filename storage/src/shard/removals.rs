//! The removal of deleted logs and of discarded segments.

use std::sync::Arc;

use super::job::Work;
use crate::disk::{Disk, with_reserve};
use crate::format::layout::{DELETED_SUFFIX, PARTITIONS_DIR};
use crate::log::{Discarded, Log};

/// Deleted logs wait for the next turn once a turn removes this many paths. Freeing a file can take
/// milliseconds.
const REMOVALS_MAX: usize = 256;

/// A deleted log. Its files are removed at once, and its directory after the next checkpoint.
///
/// Readers do not delay this, because they can be kept for any time. The segments are retired, so
/// nobody opens their files again.
#[derive(Debug)]
struct DeletedLog {
    path: String,
    /// The former name of its directory, if a full disk prevented the rename.
    former_path: Option<String>,
    /// Its files were removed.
    is_emptied: bool,
    /// The checkpoint that must be durable before the directory is removed. Until then the journal
    /// may still contain entries of the log, and only the renamed directory shows that it was
    /// deleted.
    after_checkpoint: u64,
}

impl DeletedLog {
    fn rename(&mut self, disk: &impl Disk) -> std::io::Result<()> {
        if let Some(former_path) = &self.former_path {
            with_reserve(disk, || disk.rename(former_path, &self.path))?;
            self.former_path = None;
        }
        Ok(())
    }
}

/// What a shard has to remove.
#[derive(Debug)]
pub(super) struct Removals<D: Disk> {
    logs: Vec<DeletedLog>,
    segments: Vec<Discarded<D>>,
    /// Files that jobs created for logs that were deleted in the meantime.
    files: Vec<String>,
}

impl<D: Disk> Removals<D> {
    pub(super) fn new() -> Self {
        Self { logs: Vec::new(), segments: Vec::new(), files: Vec::new() }
    }

    /// Renames the directory of a deleted log, whose generations are all below `generation`. After
    /// an error, [`Self::take_unused`] tries again.
    pub(super) fn add_log(
        &mut self,
        log: &Log<D>,
        generation: u32,
        after_checkpoint: u64,
    ) -> std::io::Result<()> {
        let dir = log.files().dir().path();
        let mut deleted = DeletedLog {
            path: format!("{dir}{DELETED_SUFFIX}-{generation}"),
            former_path: Some(dir.to_owned()),
            is_emptied: false,
            after_checkpoint,
        };
        let renamed = deleted.rename(log.files().disk());
        self.logs.push(deleted);
        renamed
    }

    /// Adds directories of deleted logs, whose files are not open. They are removed when the
    /// checkpoint with this number is durable.
    pub(super) fn add_dirs(&mut self, paths: Vec<String>, after_checkpoint: u64) {
        self.logs.extend(paths.into_iter().map(|path| DeletedLog {
            path,
            former_path: None,
            is_emptied: false,
            after_checkpoint,
        }));
    }

    pub(super) fn add_segments(&mut self, discarded: Vec<Discarded<D>>) {
        self.segments.extend(discarded);
    }

    pub(super) fn add_file(&mut self, path: String) {
        self.files.push(path);
    }

    /// Whether a deleted log still has a directory of this name.
    pub(super) fn is_name_taken(&self, dir: &str) -> bool {
        self.logs.iter().any(|deleted| deleted.former_path.as_deref() == Some(dir))
    }

    /// Removes the segments that no reader uses, and deleted logs. A directory waits for a checkpoint,
    /// but its files do not: a full disk may have no space for the checkpoint before they are removed.
    pub(super) fn take_unused(&mut self, disk: &D, checkpoints_done: u64) -> Option<Work<D>> {
        for deleted in self.logs.iter_mut().filter(|deleted| deleted.former_path.is_some()) {
            // If there is no space yet, the next turn tries again. A failed sync closes the latch.
            let _ = deleted.rename(disk).and_then(|()| disk.sync_dir(PARTITIONS_DIR));
        }
        let mut paths = std::mem::take(&mut self.files);
        let mut emptied = Vec::new();
        self.segments.retain(|discarded| {
            let is_free = Arc::strong_count(&discarded.segment) == 1;
            if is_free {
                paths.push(discarded.path.clone());
            }
            !is_free
        });
        self.logs.retain_mut(|deleted| {
            if deleted.former_path.is_some() || paths.len() + emptied.len() >= REMOVALS_MAX {
                return true;
            }
            if deleted.after_checkpoint <= checkpoints_done {
                paths.push(deleted.path.clone());
                return false;
            }
            if !std::mem::replace(&mut deleted.is_emptied, true) {
                emptied.push(deleted.path.clone());
            }
            true
        });
        let is_any = !paths.is_empty() || !emptied.is_empty();
        is_any.then_some(Work::Remove { paths, emptied })
    }
}
