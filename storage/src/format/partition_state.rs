//! The file `partition.state`: the log start, the leader epochs, the cleaned end and the rewritten
//! segments of one partition. It is always replaced as a whole.
//!
//! It is written when the log start or the cleaned end moves, and when the checkpoint would otherwise
//! contain many epochs. Other partitions do not have this file.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use varve_protocol::vocabulary::{LeaderEpoch, TopicIdPartition};

use crate::disk::{Disk, parent, read_file, replace_file};
use crate::format::epochs::{EpochCache, EpochStart};
use crate::format::fields::{
    EnvelopeError, FieldReader, FieldWriter, open_envelope, seal_envelope,
};
use crate::format::layout::{STATE_FILE, partition_of_dir};

const MAGIC: [u8; 8] = *b"VRVPSTAT";
const VERSION: u32 = 2;
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The content of the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PartitionState {
    /// The log's generation when the file was written. Epochs that a later generation truncated are
    /// dropped when the file is read.
    pub(crate) generation: u32,
    pub(crate) log_start: i64,
    pub(crate) epochs: Vec<EpochStart>,
    /// See [`Log::cleaned_end`](crate::Log::cleaned_end).
    pub(crate) cleaned_end: i64,
    /// The offsets of each rewritten segment, and how often it was rewritten. An older copy of
    /// such a segment can have records whose tombstones and markers are gone.
    pub(crate) rewrites: Vec<(Range<i64>, u32)>,
}

/// Why the file could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PartitionStateError {
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl PartitionState {
    /// How often the segment of a generation at this offset has been rewritten at least.
    pub(crate) fn rewrite_min(&self, base_offset: i64, generation: u32) -> u32 {
        let after = self.rewrites.partition_point(|(offsets, _)| offsets.end <= base_offset);
        let found = self.rewrites.get(after).filter(|(offsets, _)| offsets.contains(&base_offset));
        found.filter(|_| generation <= self.generation).map_or(0, |(_, rewrite)| *rewrite)
    }

    fn encode(&self, tp: &TopicIdPartition) -> Vec<u8> {
        let mut body = FieldWriter::with_capacity(64 + self.epochs.len() * 12);
        body.u32(self.generation).i64(self.log_start);
        EpochCache::encode(&self.epochs, &mut body);
        body.i64(self.cleaned_end).count(self.rewrites.len());
        for (offsets, rewrite) in &self.rewrites {
            body.i64(offsets.start).i64(offsets.end).u32(*rewrite);
        }
        body.partition(tp);
        seal_envelope(MAGIC, VERSION, &body.bytes)
    }

    /// A file of another partition than `owner` is corrupt: its log start would delete records.
    fn decode(file: &[u8], owner: Option<TopicIdPartition>) -> Result<Self, EnvelopeError> {
        let mut reader = FieldReader::new(open_envelope(MAGIC, VERSION, file)?);
        let mut state = Self {
            generation: reader.generation()?,
            log_start: reader.i64()?,
            epochs: EpochCache::decode(&mut reader)?,
            cleaned_end: reader.i64()?,
            rewrites: Vec::new(),
        };

        for _ in 0..reader.count(20)? {
            state.rewrites.push((reader.i64()?..reader.i64()?, reader.generation()?));
        }
        reader.owner(owner)?;
        reader.end()?;
        Ok(state)
    }

    /// Loads the state of the partition in `dir`. `None` if there is no such file.
    pub(crate) fn load<D: Disk>(disk: &D, dir: &str) -> Result<Option<Self>, PartitionStateError> {
        match read_file(disk, &format!("{dir}/{STATE_FILE}"), FILE_BYTES_MAX) {
            Ok(file) => Ok(Some(Self::decode(&file, partition_of_dir(dir))?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// Orders the writes of one partition's state. The shard's thread and maintenance jobs both write
/// it, and an older state must not replace a newer one.
#[derive(Debug, Clone, Default)]
pub(crate) struct StateWriter {
    /// Guards the last written version, and the file while it is written.
    written: Arc<Mutex<Written>>,
    version: u64,
}

#[derive(Debug)]
struct Written {
    version: u64,
    /// The newest epoch in the file.
    epoch: LeaderEpoch,
    /// The log was truncated after the state of this version was created. Later epochs than this
    /// one are void in that state and in earlier ones.
    cut: (u64, LeaderEpoch),
}

impl Default for Written {
    fn default() -> Self {
        Self { version: 0, epoch: LeaderEpoch(-1), cut: (0, LeaderEpoch(i32::MAX)) }
    }
}

/// A prepared write of the state.
#[derive(Debug)]
pub(crate) struct StateWrite {
    written: Arc<Mutex<Written>>,
    version: u64,
    dir: String,
    state: PartitionState,
    /// The name of the directory is not durable yet.
    is_dir_new: bool,
}

impl StateWriter {
    /// Creates a writer for a file that contains the epochs up to `epoch`.
    pub(crate) fn new(epoch: LeaderEpoch) -> Self {
        Self { written: Arc::new(Mutex::new(Written { epoch, ..Written::default() })), version: 0 }
    }

    /// The newest epoch in the file.
    pub(crate) fn saved_epoch(&self) -> LeaderEpoch {
        self.written.lock().epoch
    }

    /// Whether every prepared state has been written.
    pub(crate) fn is_saved(&self) -> bool {
        self.written.lock().version >= self.version
    }

    /// A truncation has removed the epochs after `latest`. The file may still contain them, but
    /// they are void.
    pub(crate) fn truncate_epochs(&self, latest: LeaderEpoch) {
        let mut written = self.written.lock();
        written.epoch = written.epoch.min(latest);
        written.cut = (self.version, written.cut.1.min(latest));
    }

    /// The log is deleted: prepared writes that have not run have no effect.
    pub(crate) fn close(&self) {
        self.written.lock().version = u64::MAX;
    }

    /// Prepares a write of this state. [`StateWrite::run`] performs it.
    pub(crate) fn prepare(
        &mut self,
        dir: &str,
        state: PartitionState,
        is_dir_new: bool,
    ) -> StateWrite {
        self.version += 1;
        let written = Arc::clone(&self.written);
        StateWrite { written, version: self.version, dir: dir.to_owned(), state, is_dir_new }
    }
}

impl StateWrite {
    /// Returns the same write with another cleaned end.
    pub(crate) fn with_cleaned_end(mut self, cleaned_end: i64) -> Self {
        self.state.cleaned_end = cleaned_end;
        self
    }

    /// Writes the state. It is durable on return, or a newer state already is.
    pub(crate) fn run<D: Disk>(&self, disk: &D) -> io::Result<()> {
        let mut written = self.written.lock();
        if written.version >= self.version {
            return Ok(());
        }
        let path = format!("{}/{STATE_FILE}", self.dir);
        let tp = partition_of_dir(&self.dir).expect("a log's directory is named after it");
        if !self.state.rewrites.is_empty() {
            // A power failure must not bring back the files that these segments have replaced.
            disk.sync_dir(&self.dir)?;
        }
        replace_file(disk, &path, &[&self.state.encode(&tp)])?;
        if self.is_dir_new {
            disk.sync_dir(parent(&self.dir))?;
        }
        written.version = self.version;
        written.epoch = self.state.epochs.last().map_or(LeaderEpoch(-1), |last| last.epoch);
        if self.version <= written.cut.0 {
            written.epoch = written.epoch.min(written.cut.1);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_read_as_it_was_written() {
        let state = PartitionState {
            generation: 3,
            log_start: 70,
            epochs: Vec::new(),
            cleaned_end: 90,
            rewrites: vec![(70..80, 2)],
        };
        let tp = TopicIdPartition::default();
        assert_eq!(PartitionState::decode(&state.encode(&tp), Some(tp)).unwrap(), state);
    }
}
