//! Writes a checkpoint: seals of closed segments, syncs, partition states, and the file itself.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use crate::config::ShardId;
use crate::disk::{Disk, DiskFile, OpenMode, is_full, parent, replace_file, write_paced};
use crate::format::layout::{PRODUCER_CHANGES_FILE, parse_offset_name};
use crate::format::partition_state::StateWrite;
use crate::format::segment_header::SEAL_POSITION;
use crate::journal::checkpoint::{Checkpoint, CheckpointEncoder};
use crate::log::{GuardedDir, Log, LogId, ProducerFile, RolledSegment};
use crate::shard::flush::{BACKGROUND_SYNCS_MAX, WrittenSegments, sync_segments};

/// A closed segment that needs a seal, and the log's generation.
#[derive(Debug)]
pub(in crate::shard) struct SealWork<D: Disk> {
    log: LogId,
    rolled: RolledSegment<D>,
    dir: GuardedDir,
    generation: u32,
}

/// The producer states at an offset, and the log's generation.
#[derive(Debug)]
struct SnapshotWrite {
    /// The base offset of the active segment.
    base_offset: i64,
    offset: i64,
    content: ProducerFile,
    dir: GuardedDir,
    generation: u32,
}

#[derive(Debug)]
pub(in crate::shard) struct CheckpointJob<D: Disk> {
    shard: ShardId,
    number: u64,
    sequence: u64,
    seals: Vec<SealWork<D>>,
    segments: WrittenSegments<D>,
    states: Vec<StateWrite>,
    /// The producer snapshots that the checkpoint refers to.
    snapshots: Vec<SnapshotWrite>,
    encoded: Vec<u8>,
    logs: Vec<RecordedLog>,
}

/// A log as a checkpoint has recorded it.
#[derive(Debug)]
pub(in crate::shard) struct RecordedLog {
    pub(in crate::shard) id: LogId,
    pub(in crate::shard) generation: u32,
    pub(in crate::shard) active_base: i64,
}

impl<D: Disk> CheckpointJob<D> {
    /// Records the current state of the logs. `head` has all other fields of the checkpoint, and
    /// `number` counts the checkpoints of this run.
    pub(in crate::shard) fn take<'a>(
        number: u64,
        head: &Checkpoint,
        logs: impl Iterator<Item = &'a mut Log<D>>,
    ) -> Self {
        let mut encoder = CheckpointEncoder::new(head);
        let mut job = Self {
            shard: head.lineage.shard,
            number,
            sequence: head.sequence,
            seals: Vec::new(),
            segments: Vec::new(),
            states: Vec::new(),
            snapshots: Vec::new(),
            encoded: Vec::new(),
            logs: Vec::new(),
        };
        for log in logs {
            let id = log.id();
            let generation = log.generation();
            let dir = log.files().dir().clone();
            let base_offset = log.active().segment().base_offset;
            let offset = log.log_end().0;
            job.states.extend(log.state_for_checkpoint());
            if let Some(content) = log.producers_for_checkpoint() {
                let dir = dir.clone();
                job.snapshots.push(SnapshotWrite { base_offset, offset, content, dir, generation });
            }
            encoder.push(&log.record());
            job.segments.extend(log.unsynced().segments());
            let seal = |rolled| SealWork { log: id, rolled, dir: dir.clone(), generation };
            job.seals.extend(log.checkpoint_mut().begin().into_iter().map(seal));
            job.logs.push(RecordedLog { id, generation, active_base: base_offset });
        }
        job.encoded = encoder.finish();
        job
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// The last journal entry that the checkpoint covers.
    pub(super) fn sequence(&self) -> u64 {
        self.sequence
    }

    pub(super) fn into_logs(self) -> Vec<RecordedLog> {
        self.logs
    }

    pub(super) fn into_seals(self) -> Vec<SealWork<D>> {
        self.seals
    }

    pub(super) fn run(&self, disk: &D) -> io::Result<()> {
        for work in &self.seals {
            work.run(disk)?;
        }
        // After retention has removed the earlier batches, the snapshot is the only copy of their
        // producer states.
        let dirs = self.seals.iter().map(|work| parent(&work.rolled.segment.path));
        for dir in dirs.collect::<BTreeSet<_>>() {
            ignore_deleted(disk.sync_dir(dir))?;
        }
        // A truncated segment is already synced, but its seal is not.
        let sealed = self.seals.iter().map(|work| &work.rolled);
        let sealed = sealed.map(|rolled| (Arc::clone(&rolled.segment), rolled.seal.end_position));
        let segments = each_once(self.segments.iter().cloned().chain(sealed));
        sync_segments(disk, &segments, BACKGROUND_SYNCS_MAX)?;
        for state in &self.states {
            ignore_deleted(state.run(disk))?;
        }
        for snapshot in &self.snapshots {
            let guarded = snapshot.dir.lock();
            if *guarded == Some(snapshot.generation) {
                ignore_deleted(snapshot.write(disk))?;
            }
        }
        Checkpoint::store(disk, self.shard, &self.encoded)?;
        self.snapshots.iter().for_each(|snapshot| snapshot.remove_earlier(disk));
        Ok(())
    }
}

impl SnapshotWrite {
    fn write<D: Disk>(&self, disk: &D) -> io::Result<()> {
        match &self.content {
            ProducerFile::Snapshot(content) => {
                replace_file(disk, &self.dir.snapshot_path(self.offset), &[content.as_slice()])
            }
            ProducerFile::Changes(content) => {
                let path = format!("{}/{PRODUCER_CHANGES_FILE}", self.dir.path());
                replace_file(disk, &path, &[content.as_slice()])
            }
        }
    }

    /// Removes the snapshots of earlier checkpoints. The one at the start of the segment stays,
    /// because a truncation may need it.
    fn remove_earlier<D: Disk>(&self, disk: &D) {
        let guarded = self.dir.lock();
        if *guarded != Some(self.generation) || matches!(self.content, ProducerFile::Changes(_)) {
            return;
        }
        for entry in disk.list(self.dir.path()).unwrap_or_default() {
            let offset = parse_offset_name(&entry.name, "snapshot");
            if offset.is_some_and(|offset| offset > self.base_offset && offset < self.offset) {
                // If this fails, the next checkpoint tries again.
                let _ = disk.remove(&format!("{}/{}", self.dir.path(), entry.name));
            }
        }
    }
}

impl<D: Disk> SealWork<D> {
    pub(in crate::shard) fn log(&self) -> LogId {
        self.log
    }

    /// Returns a segment whose seal could not be written to its log, unless it was removed or
    /// truncated in the meantime.
    pub(in crate::shard) fn requeue(self, log: &mut Log<D>) {
        if self.generation == log.generation() && !self.rolled.segment.is_retired() {
            log.checkpoint_mut().add_rolled(self.rolled);
        }
    }

    /// Writes the seal, the index and the producer snapshot of a closed segment, and frees the
    /// allocated space after its end. All of this is derived data: after a power failure it is
    /// created again.
    fn run(&self, disk: &D) -> io::Result<()> {
        let rolled = &self.rolled;
        let segment = &rolled.segment;
        let index = match self.write_seal().and_then(|()| segment.encode_index()) {
            Ok(index) => Some(index),
            Err(_) if segment.is_retired() => return Ok(()),
            Err(error) if segment.is_lost(&error) => None,
            Err(error) => return Err(error),
        };
        let path = self.dir.snapshot_path(rolled.seal.next_offset);
        let guarded = self.dir.lock();
        if let Some(index) = index
            && guarded.is_some()
        {
            write_derived(disk, &segment.index_path(), &index)?;
        }
        let Some(snapshot) = rolled.snapshot.as_ref().filter(|_| *guarded == Some(self.generation))
        else {
            return Ok(());
        };
        write_derived(disk, &path, snapshot)
    }

    fn write_seal(&self) -> io::Result<()> {
        let RolledSegment { segment, seal, is_truncated, .. } = &self.rolled;
        let file = segment.file()?;
        file.write_at(SEAL_POSITION, &[&seal.encode(&segment.tp, segment.base_offset)])?;
        let len = file.len()?;
        let page_end = seal.end_position.next_multiple_of(4096);
        if page_end < len && !is_truncated && seal.end_position == segment.end_position() {
            file.erase(page_end, len, true)?;
        }
        Ok(())
    }
}

/// Returns each segment once, with its highest position, in the order of the first occurrence. The
/// order does not depend on memory addresses, so the same run always syncs in the same order.
fn each_once<T>(named: impl IntoIterator<Item = (Arc<T>, u64)>) -> Vec<(Arc<T>, u64)> {
    let mut indexes = BTreeMap::new();
    let mut once: Vec<(Arc<T>, u64)> = Vec::new();
    for (segment, end) in named {
        match indexes.entry(Arc::as_ptr(&segment).addr()) {
            Entry::Vacant(entry) => {
                entry.insert(once.len());
                once.push((segment, end));
            }
            Entry::Occupied(entry) => {
                let (_, known) = &mut once[*entry.get()];
                *known = (*known).max(end);
            }
        }
    }
    once
}

/// Ignores the missing directory of a log that was deleted while the job was running.
pub(super) fn ignore_deleted(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Writes and syncs an index or a snapshot. The batches that it was derived from may be removed or
/// corrupt when it is needed.
pub(super) fn write_derived<D: Disk>(disk: &D, path: &str, content: &[u8]) -> io::Result<()> {
    let scratch = format!("{path}.new");
    let written = disk.open(&scratch, OpenMode::Replace).and_then(|file| {
        write_paced(&file, 0, &[content])?;
        file.sync()?;
        disk.rename(&scratch, path)
    });
    match written {
        // Derived files are optional, so a full disk is not an error here.
        Err(error) if is_full(&error) => {
            let _ = disk.remove(&scratch);
            Ok(())
        }
        other => ignore_deleted(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A simulated power failure between two syncs must keep the same files whenever its seed is
    /// repeated.
    #[test]
    fn segments_are_synced_in_the_order_in_which_they_are_named() {
        let segments: Vec<Arc<u8>> = (0..8).map(Arc::new).collect();
        let forth = segments.iter().map(|segment| (Arc::clone(segment), 1));
        let back = segments.iter().rev().map(|segment| (Arc::clone(segment), 2));
        let numbers = |once: Vec<(Arc<u8>, u64)>| -> Vec<(u8, u64)> {
            once.into_iter().map(|(segment, end)| (*segment, end)).collect()
        };
        let twos = |order: [u8; 8]| order.map(|number| (number, 2));
        assert_eq!(
            numbers(each_once(forth.clone().chain(back.clone()))),
            twos([0, 1, 2, 3, 4, 5, 6, 7])
        );
        assert_eq!(numbers(each_once(back.chain(forth))), twos([7, 6, 5, 4, 3, 2, 1, 0]));
    }
}
