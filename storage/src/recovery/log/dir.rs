//! The directory of a log that is being recovered, and the log's doubt.

use std::cell::Cell;
use std::io;

use varve_protocol::vocabulary::{TimestampMs, TopicIdPartition};

use crate::disk::{Disk, is_unreadable, with_reserve};
use crate::format::doubt::{Doubt, DoubtMarker};
use crate::format::layout::{PARTITIONS_DIR, partition_dir, segment_name};
use crate::format::segment_header::SegmentHeader;
use crate::log::ShardContext;
use crate::set_aside::set_aside_corrupt;

/// The log that is being recovered. All phases share it.
pub(super) struct LogDir<'a, D: Disk> {
    context: &'a ShardContext<D>,
    tp: TopicIdPartition,
    path: String,
    now_ms: i64,
    /// The doubt that is durable.
    doubt: Cell<Option<Doubt>>,
}

impl<'a, D: Disk> LogDir<'a, D> {
    pub(super) fn new(
        context: &'a ShardContext<D>,
        tp: TopicIdPartition,
        doubt: Option<Doubt>,
        now_ms: i64,
    ) -> Self {
        Self { context, tp, path: partition_dir(&tp), now_ms, doubt: Cell::new(doubt) }
    }

    pub(super) fn context(&self) -> &'a ShardContext<D> {
        self.context
    }

    pub(super) fn disk(&self) -> &'a D {
        self.context.disk()
    }

    pub(super) fn partition(&self) -> TopicIdPartition {
        self.tp
    }

    pub(super) fn path(&self) -> &str {
        &self.path
    }

    pub(super) fn segment_path(&self, base_offset: i64) -> String {
        format!("{}/{}", self.path, segment_name(base_offset))
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.now_ms
    }

    pub(super) fn doubt(&self) -> Option<Doubt> {
        self.doubt.get()
    }

    /// Raises the log's doubt. Durable on return, so call it before you destroy the evidence.
    pub(super) fn raise_doubt(&self, doubt: Doubt) -> io::Result<()> {
        if self.doubt() < Some(doubt) {
            let marker = DoubtMarker { log: Some(self.tp), doubt };
            DoubtMarker::store(self.disk(), self.context.shard(), &[marker])?;
            self.doubt.set(Some(doubt));
        }
        Ok(())
    }

    /// Creates the directory if it is missing. One that cannot be listed is set aside. Returns
    /// whether the directory is new.
    pub(super) fn create(&self, exists: bool, is_checkpointed: bool) -> io::Result<bool> {
        let is_damaged = self.disk().list(&self.path).is_err_and(|error| is_unreadable(&error));
        if is_damaged {
            self.set_aside(&self.path)?;
        } else if !exists {
            // A power failure can only remove the directory of a log that no checkpoint contains.
            // Damage looks the same then, and the journal lacks the large appends.
            self.raise_doubt(if is_checkpointed { Doubt::Damaged } else { Doubt::TornEnd })?;
        }
        with_reserve(self.disk(), || self.disk().create_dir(&self.path))?;
        Ok(is_damaged || !exists)
    }

    /// Removes the directory. Durable on return, because a new log may get the same name.
    pub(super) fn remove(&self) -> io::Result<()> {
        self.disk().remove(&self.path)?;
        self.disk().sync_dir(PARTITIONS_DIR)
    }

    /// Marks the log as damaged, and then sets a corrupt file or directory aside.
    pub(super) fn set_aside(&self, path: &str) -> io::Result<()> {
        self.raise_doubt(Doubt::Damaged)?;
        set_aside_corrupt(self.disk(), path, TimestampMs(self.now_ms))
    }

    /// The header of the first segment of a generation that resets the log.
    pub(super) fn header(&self, base_offset: i64, generation: u32) -> SegmentHeader {
        self.context.first_header(self.tp, base_offset, generation, self.now_ms)
    }
}
