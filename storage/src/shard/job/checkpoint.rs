//! Writes a checkpoint: seals of closed segments, syncs, partition states, and the file itself.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use crate::config::ShardId;
use crate::disk::{Disk, DiskFile, OpenMode, is_full, parent, replace_file, write_paced};
use crate::format::layout::{parse_offset_name, snapshot_name};
use crate::format::partition_state::StateWrite;
use crate::format::segment_header::SEAL_POSITION;
use crate::journal::checkpoint::Checkpoint;
use crate::log::{LogId, RolledSegment, TruncationGuard};
use crate::shard::commit::{WrittenSegments, sync_segments};

/// More simultaneous syncs would delay the commits, which use the same disk.
const SYNC_THREADS_MAX: usize = 2;

/// A closed segment that needs a seal, and the log's generation.
#[derive(Debug)]
pub(in crate::shard) struct SealWork<D: Disk> {
    pub(in crate::shard) log: LogId,
    pub(in crate::shard) rolled: RolledSegment<D>,
    pub(in crate::shard) guard: TruncationGuard,
    pub(in crate::shard) generation: u32,
}

/// The producer states at an offset, and the log's generation.
#[derive(Debug)]
pub(in crate::shard) struct SnapshotWrite {
    /// The directory of the log.
    pub(in crate::shard) dir: String,
    /// The base offset of the active segment.
    pub(in crate::shard) base_offset: i64,
    pub(in crate::shard) offset: i64,
    pub(in crate::shard) content: Vec<u8>,
    pub(in crate::shard) guard: TruncationGuard,
    pub(in crate::shard) generation: u32,
}

#[derive(Debug)]
pub(in crate::shard) struct CheckpointJob<D: Disk> {
    pub(in crate::shard) shard: ShardId,
    pub(in crate::shard) number: u64,
    pub(in crate::shard) sequence: u64,
    pub(in crate::shard) seals: Vec<SealWork<D>>,
    pub(in crate::shard) segments: WrittenSegments<D>,
    pub(in crate::shard) states: Vec<StateWrite>,
    /// The producer snapshots that the checkpoint refers to.
    pub(in crate::shard) snapshots: Vec<SnapshotWrite>,
    pub(in crate::shard) encoded: Vec<u8>,
    pub(in crate::shard) logs: Vec<(LogId, u32, i64)>,
}

impl<D: Disk> CheckpointJob<D> {
    pub(in crate::shard) fn run(&self, disk: &D) -> io::Result<()> {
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
        sync_segments(disk, &segments, disk.parallelism().min(SYNC_THREADS_MAX))?;
        for state in &self.states {
            ignore_deleted(state.run(disk))?;
        }
        for snapshot in &self.snapshots {
            let guarded = snapshot.guard.lock();
            if *guarded == Some(snapshot.generation) {
                let path = format!("{}/{}", snapshot.dir, snapshot_name(snapshot.offset));
                ignore_deleted(replace_file(disk, &path, &[&snapshot.content]))?;
            }
        }
        Checkpoint::store(disk, self.shard, &self.encoded)?;
        self.snapshots.iter().for_each(|snapshot| snapshot.remove_earlier(disk));
        Ok(())
    }
}

impl SnapshotWrite {
    /// Removes the snapshots of earlier checkpoints. The one at the start of the segment stays,
    /// because a truncation may need it.
    fn remove_earlier<D: Disk>(&self, disk: &D) {
        let guarded = self.guard.lock();
        if *guarded != Some(self.generation) {
            return;
        }
        for entry in disk.list(&self.dir).unwrap_or_default() {
            let offset = parse_offset_name(&entry.name, "snapshot");
            if offset.is_some_and(|offset| offset > self.base_offset && offset < self.offset) {
                // If this fails, the next checkpoint tries again.
                let _ = disk.remove(&format!("{}/{}", self.dir, entry.name));
            }
        }
    }
}

impl<D: Disk> SealWork<D> {
    /// Writes the seal, the index and the producer snapshot of a closed segment, and frees the
    /// allocated space after its end. All of this is derived data: after a power failure it is
    /// created again.
    pub(in crate::shard) fn run(&self, disk: &D) -> io::Result<()> {
        let rolled = &self.rolled;
        let segment = &rolled.segment;
        let index = match self.write_seal().and_then(|()| segment.encode_index()) {
            Ok(index) => Some(index),
            Err(_) if segment.is_retired() => return Ok(()),
            Err(error) if segment.is_lost(&error) => None,
            Err(error) => return Err(error),
        };
        let dir = parent(&segment.path);
        let path = format!("{dir}/{}", snapshot_name(rolled.seal.next_offset));
        let guarded = self.guard.lock();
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
        let (len, page_end) = (file.len()?, seal.end_position.next_multiple_of(4096));
        if page_end < len && !is_truncated && seal.end_position == segment.end_position() {
            file.erase(page_end, len, true)?;
        }
        Ok(())
    }
}

/// Returns each segment once, with its highest position, in the order of the first occurrence. The
/// order does not depend on memory addresses, so the same run always syncs in the same order.
fn each_once<T>(named: impl IntoIterator<Item = (Arc<T>, u64)>) -> Vec<(Arc<T>, u64)> {
    let mut places = BTreeMap::new();
    let mut once: Vec<(Arc<T>, u64)> = Vec::new();
    for (segment, end) in named {
        match places.entry(Arc::as_ptr(&segment).addr()) {
            Entry::Vacant(place) => {
                place.insert(once.len());
                once.push((segment, end));
            }
            Entry::Occupied(place) => {
                let (_, known) = &mut once[*place.get()];
                *known = (*known).max(end);
            }
        }
    }
    once
}

/// Ignores the missing directory of a log that was deleted while the job was running.
pub(in crate::shard) fn ignore_deleted(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Writes and syncs an index or a snapshot. The batches that it was derived from may be removed or
/// corrupt when it is needed.
pub(in crate::shard) fn write_derived<D: Disk>(
    disk: &D,
    path: &str,
    content: &[u8],
) -> io::Result<()> {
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
