//! Reading the log of a coordinator.
//!
//! The log is read from its start to its high watermark, because another leader can still truncate
//! what follows. Records of unknown kinds are skipped. If any part of the log cannot be read, nothing
//! is loaded: the coordinator would otherwise return an outdated state as the current one.

use std::io;

use thiserror::Error;
use varve_coordinator::{LogRecord, LogReplay, owner_header};
use varve_protocol::records::{
    BatchError, Batches, DecompressLimits, EndTransactionMarker, RecordBatch,
};
use varve_protocol::vocabulary::Offset;
use varve_storage::{Disk, LogReader, ReadError};

/// Bytes read at once.
const READ_BYTES_MAX: usize = 1 << 20;

/// Why a partition cannot be loaded.
#[derive(Debug, Error)]
pub enum LoadError {
    /// The log cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The file cannot be read.
    #[error("failed to read at offset {offset}: {source}")]
    Io {
        offset: Offset,
        /// The error of the operating system.
        source: io::Error,
    },
    /// A batch cannot be decoded.
    #[error("failed to decode the batch at offset {offset}: {source}")]
    Batch { offset: Offset, source: BatchError },
    /// A record has caused a panic.
    #[error(transparent)]
    Panic(io::Error),
}

/// What a log contains.
#[derive(Debug, Default)]
pub struct LoadedLog<R> {
    pub replay: R,
    /// The number of records that were applied.
    pub records: u64,
}

/// Reads the log up to `end`. May wait for the disk.
///
/// # Errors
/// [`LoadError`]; nothing of the log can be used then.
pub(crate) fn load<D: Disk, R: LogReplay>(
    reader: &LogReader<D>,
    end: Offset,
) -> Result<LoadedLog<R>, LoadError> {
    let mut log = LoadedLog { replay: R::default(), records: 0 };
    let mut offset = reader.log_start();
    while offset < end {
        let read = reader.read(offset, READ_BYTES_MAX, end, true)?;
        if read.slices.is_empty() {
            break;
        }
        for slice in &read.slices {
            let bytes = slice.bytes().map_err(|source| LoadError::Io { offset, source })?;
            for batch in Batches::new(bytes) {
                let batch = batch.map_err(|source| LoadError::Batch { offset, source })?;
                log.apply(&batch, reader.log_start())?;
            }
        }
        assert!(read.next_offset > offset, "a read that returns batches advances");
        offset = read.next_offset;
    }
    Ok(log)
}

impl<R: LogReplay> LoadedLog<R> {
    /// Records below `start` are deleted.
    pub fn apply(&mut self, batch: &RecordBatch, start: Offset) -> Result<(), LoadError> {
        let header = batch.header();
        let offset = header.base_offset;
        let failed = |source| LoadError::Batch { offset, source };
        for record in batch.records(&DecompressLimits::STORED).map_err(failed)?.headers_max(1) {
            let record = record.map_err(failed)?;
            if header.attributes.is_control() {
                // Other control records do not change the state.
                if let Ok(marker) = EndTransactionMarker::parse(&record) {
                    self.replay.apply_marker(header.producer_id, marker.is_commit);
                }
                continue;
            }
            let at = batch.offset_of(&record);
            let Some(key) = record.key.as_deref().filter(|_| at >= start) else { continue };
            let owner = record.headers.first().and_then(owner_header::decode);
            match R::Record::decode(key, record.value.as_deref()) {
                Ok(Some(record)) => {
                    self.records += 1;
                    if let Some(owner) = owner {
                        self.replay.apply_owner(&record, owner);
                    }
                    if header.attributes.is_transactional() {
                        self.replay.apply_in_transaction(header.producer_id, record);
                    } else {
                        self.replay.apply(record);
                    }
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(
                        offset = at.0, %error,
                        "failed to decode a record of the {} topic, skipping it",
                        R::Record::TOPIC
                    );
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use varve_budget::Owner;
    use varve_coordinator::groups::records::{CoordinatorRecord, GroupMetadata};
    use varve_coordinator::groups::{Coordinator, Replay};
    use varve_coordinator::{AppendId, LogAppend, Operation, StateMachine};
    use varve_protocol::vocabulary::{MonotonicMs, Now, TimestampMs};

    use super::*;

    #[test]
    fn groups_that_share_a_batch_keep_their_owners() {
        let now = Now { monotonic: MonotonicMs(0), wall: TimestampMs(0) };
        let names = ["User:ann", "10.0.0.1", "unknown"];
        let mut append = LogAppend::default();
        for name in names {
            let value = Some(GroupMetadata::default());
            let record = CoordinatorRecord::GroupMetadata { group: name.to_owned(), value };
            append.push(
                Operation::encode(AppendId(0), None, &[record]).with_owner(&Owner::parse(name)),
            );
        }
        let mut log = LoadedLog::<Replay>::default();
        for (built, _) in append.build(now.wall).unwrap() {
            log.apply(&built.batch(), Offset(0)).unwrap();
        }
        let mut core = Coordinator::new(Arc::default());
        core.on_elected();
        core.on_loaded(now, log.replay, |_, _| true);
        for name in names {
            assert_eq!(core.group(name).unwrap().unwrap().owner().to_string(), name);
        }
    }
}
