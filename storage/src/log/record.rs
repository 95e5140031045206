//! The record of a log in a checkpoint.

use super::Log;
use crate::disk::Disk;
use crate::journal::checkpoint::{LogRecord, RecordedProducers};

impl<D: Disk> Log<D> {
    /// The log as it is now, for a checkpoint that is written after `unsynced_segments` are synced.
    pub(crate) fn record(&self) -> LogRecord {
        let epochs = self.shared.epochs.read();
        let saved_epoch = self.state_writer.saved_epoch();
        let saved = epochs.starts().partition_point(|start| start.epoch <= saved_epoch);
        LogRecord {
            tp: self.shared.tp,
            generation: self.generation,
            log_start: self.log_start().0,
            active_base: self.active.segment.base_offset,
            position: self.active.segment.end_position(),
            end_offset: self.log_end().0,
            durable_end: self.log_end().0,
            high_watermark: self.high_watermark.map(|offset| offset.min(self.log_end().0)),
            headers_crc: self.active.headers_crc,
            max_timestamp: self.active.segment.max_timestamp(),
            first_append_ms: self.active.first_append_ms,
            newest_ms: self.active.segment.newest_ms(),
            doubt: self.doubt,
            confirmed_epoch: self.confirming_epoch,
            saved_epoch: epochs.starts()[..saved].last().copied(),
            epochs: epochs.starts()[saved..].to_vec(),
            producers: if self.needs_snapshot() || self.producers.unknown().is_some() {
                RecordedProducers::Snapshot
            } else {
                RecordedProducers::Inline(self.producers.clone())
            },
        }
    }

    /// Epochs that only the checkpoint holds.
    pub(crate) fn unsaved_epochs(&self) -> usize {
        let epochs = self.shared.epochs.read();
        let saved_epoch = self.state_writer.saved_epoch();
        let saved = epochs.starts().partition_point(|start| start.epoch <= saved_epoch);
        epochs.starts().len() - saved
    }

    pub(crate) fn producers_snapshot(&self) -> Vec<u8> {
        self.producers.encode_snapshot(&self.shared.tp, self.log_end().0, self.generation)
    }

    /// Whether the producer states are stored in a snapshot file instead of the checkpoint.
    pub(crate) fn needs_snapshot(&self) -> bool {
        self.producers.needs_snapshot() && self.producers.unknown().is_none()
    }
}
