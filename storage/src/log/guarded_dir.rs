//! Prevents conflicts between maintenance jobs and truncations or deletions of their log.
//!
//! A job that was created before a truncation may run after it. Its files have names that depend on
//! offsets. They could describe removed records, or replace the file of a new segment with the same
//! name. After a deletion, the directory may belong to the partition's next log. So a job takes the
//! lock, checks the log's generation or the file's header, and only then writes or renames.
//! Truncations hold the same lock.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::format::layout::snapshot_name;

/// The directory of one log, and the lock of its names. Clones share the lock.
#[derive(Debug, Clone)]
pub(crate) struct GuardedDir {
    path: Arc<str>,
    /// Guards the names in the directory. The value is the log's generation, or `None` once the log
    /// is deleted.
    generation: Arc<Mutex<Option<u32>>>,
}

impl GuardedDir {
    pub(super) fn new(path: String, generation: u32) -> Self {
        Self { path: path.into(), generation: Arc::new(Mutex::new(Some(generation))) }
    }

    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    pub(crate) fn snapshot_path(&self, offset: i64) -> String {
        format!("{}/{}", self.path, snapshot_name(offset))
    }

    /// Blocks truncations and the deletion while the returned guard exists. Hold it for at most one
    /// small file operation.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Option<u32>> {
        self.generation.lock()
    }
}
