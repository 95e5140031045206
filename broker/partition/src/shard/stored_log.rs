//! Lets a replica read and change its log on the disk. It decides nothing.

use varve_protocol::records::BatchError;
use varve_protocol::vocabulary::{
    Disposal, LeaderEpoch, LogPart, Offset, SetAsideReason, TimestampMs, TopicIdPartition,
};
use varve_replication::{LogChange, LogError, LogFacts, LogState, ReplicaLog};
use varve_storage::{AppendBatchesError, Disk, Doubt, Log, LogSetError, LogShard, TruncateError};

/// Invariant: the shard has a log for the partition.
pub(super) struct StoredLog<'a, D: Disk> {
    pub(super) logs: &'a mut LogShard<D>,
    pub(super) tp: TopicIdPartition,
    pub(super) now: TimestampMs,
    pub(super) is_space_low: bool,
}

impl<D: Disk> StoredLog<'_, D> {
    pub(super) fn log(&self) -> &Log<D> {
        self.logs.log(&self.tp).expect("a replica has a log")
    }

    pub(super) fn log_mut(&mut self) -> &mut Log<D> {
        self.logs.log_mut(&self.tp).expect("a replica has a log")
    }

    fn remove(&mut self, part: LogPart, disposal: Disposal) -> Result<(), LogError> {
        let before = self.facts();
        let now = self.now;
        self.log_mut().remove(part, disposal, now).map_err(write_error)?;
        match part {
            LogPart::From(start) => log_removal(self.tp, start, before.end, disposal),
            LogPart::All { .. } => log_removal(self.tp, before.start, before.end, disposal),
            LogPart::Before(_) | LogPart::Expired { .. } => {}
        }
        Ok(())
    }

    fn raise_doubt(&mut self) -> Result<(), LogError> {
        self.logs.raise_doubt(&[self.tp], Doubt::Damaged).map_err(|error| match error {
            LogSetError::DirectoryFailed(_) => LogError::DirectoryFailed,
            _ => LogError::DiskFull,
        })?;
        tracing::warn!(
            partition = %self.tp, log_start = %self.log().log_start(), log_end = %self.log().log_end(),
            "log lacks committed records and may be an old copy, it is in doubt until it is in sync"
        );
        Ok(())
    }
}

impl<D: Disk> ReplicaLog for StoredLog<'_, D> {
    fn facts(&self) -> LogFacts {
        let log = self.log();
        LogFacts {
            start: log.log_start(),
            durable_end: log.durable_end(),
            end: log.log_end(),
            state: match log.doubt() {
                None => LogState::Intact,
                Some(Doubt::TornEnd) => LogState::TornEnd,
                Some(Doubt::Damaged) => LogState::Damaged,
            },
            confirmed_epoch: log.confirmed_epoch(),
            has_unreadable_range: log.has_unreadable_range(),
            transactions_unknown_from: log.transactions_unknown_from(),
            producers_start: log.producers_start(),
            cleaned_end: log.cleaned_end(),
            expired_end: log.expired_end(),
            is_space_low: self.is_space_low,
        }
    }

    fn transactions_unknown_from(&self) -> Option<Offset> {
        self.log().transactions_unknown_from()
    }

    fn producers_start(&self) -> Offset {
        self.log().producers_start()
    }

    fn epochs(&self) -> Vec<(LeaderEpoch, Offset)> {
        self.log().reader().epochs().iter().map(|start| (start.epoch, start.start_offset)).collect()
    }

    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.log().reader().epoch_at(offset)
    }

    fn end_of_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        self.log().reader().end_offset_for_epoch(epoch)
    }

    fn first_unstable(&self, high_watermark: Offset) -> Option<Offset> {
        self.log().first_unstable_offset(high_watermark)
    }

    fn first_unreadable(&self, from: Offset) -> Option<Offset> {
        self.log().first_unreadable(from)
    }

    fn wanted_copies(&self) -> Vec<Offset> {
        self.log().wanted_copies()
    }

    fn compacted_end(&self) -> Offset {
        self.log().reader().compacted_end()
    }

    fn confirm_epoch(&mut self, epoch: LeaderEpoch, start: Offset) -> bool {
        self.logs.confirm_epoch(&self.tp, epoch, start)
    }

    fn apply(&mut self, change: LogChange<'_>) -> Result<(), LogError> {
        let now = self.now;
        match change {
            LogChange::Append(batches) => {
                self.logs.append_batches(&self.tp, batches, now).map_err(append_error)?;
            }
            LogChange::Remove(part, disposal) => self.remove(part, disposal)?,
            LogChange::BeginEpoch(epoch) => self.log_mut().assign_epoch(epoch),
            LogChange::SkipLostOffsets(epoch) => {
                self.log_mut().skip_lost_offsets(epoch, now).map_err(write_error)?;
            }
            LogChange::RaiseDoubt => self.raise_doubt()?,
            LogChange::ClearDoubt => self.logs.clear_doubt(&self.tp),
            LogChange::SetCleanedEnd(end) => {
                self.log_mut().set_cleaned_end(end).map_err(write_error)?
            }
            LogChange::InstallProducers(state) => {
                self.log_mut().install_producers(state, now).map_err(write_error)?
            }
            LogChange::AddCopies(offset, batches) => {
                if !self.log_mut().add_copies(offset, batches) {
                    return Err(LogError::Mismatch(format!("unusable copies for offset {offset}")));
                }
            }
            LogChange::SetCleanup { high_watermark, limit, retention } => {
                let log = self.log_mut();
                log.set_cleanup(limit, retention);
                log.note_high_watermark(high_watermark);
            }
        }
        Ok(())
    }
}

pub(super) fn log_removal(
    partition: TopicIdPartition,
    start: Offset,
    end: Offset,
    disposal: Disposal,
) {
    match disposal {
        _ if start >= end => {}
        Disposal::Destroy(reason) => {
            tracing::info!(%partition, %start, %end, ?reason, "removed records from replica")
        }
        Disposal::SetAside(SetAsideReason::Uploaded) => {
            tracing::info!(%partition, %start, %end, "set aside records until they are found in the bucket")
        }
        Disposal::SetAside(reason) => tracing::warn!(
            %partition, %start, %end, ?reason,
            "set aside records that may have been acknowledged; varve storage set-aside lists them"
        ),
    }
}

fn append_error(error: AppendBatchesError) -> LogError {
    match error {
        AppendBatchesError::DiskFull | AppendBatchesError::SpaceLow => LogError::DiskFull,
        AppendBatchesError::DirectoryFailed(_) => LogError::DirectoryFailed,
        AppendBatchesError::StaleLeaderEpoch { .. } => LogError::StaleEpoch,
        AppendBatchesError::Batch { source: BatchError::Crc { .. }, .. } => {
            LogError::Corrupt(error.to_string())
        }
        _ => LogError::Mismatch(error.to_string()),
    }
}

fn write_error(error: TruncateError) -> LogError {
    match error {
        TruncateError::DiskFull => LogError::DiskFull,
        TruncateError::DirectoryFailed(_) => LogError::DirectoryFailed,
        TruncateError::OutOfRange { .. } => LogError::Mismatch(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use varve_storage::{SimDisk, list_set_aside};

    use super::*;
    use crate::shard::test_log::{NOW, TP, batch, open};

    #[test]
    fn facts_show_each_change() {
        let disk = SimDisk::new(1);
        let mut logs = open(disk.clone());
        let mut log = StoredLog { logs: &mut logs, tp: TP, now: NOW, is_space_low: false };
        assert_eq!([log.facts().durable_end, log.facts().end], [Offset(0), Offset(4)]);
        assert!(!log.confirm_epoch(LeaderEpoch(3), Offset(2)), "the records are not durable");
        log.apply(LogChange::ClearDoubt).unwrap();
        log.logs.raise_doubt(&[TP], Doubt::TornEnd).unwrap();
        assert_eq!(log.facts().state, LogState::TornEnd);
        log.apply(LogChange::RaiseDoubt).unwrap();
        assert_eq!(log.facts().state, LogState::Damaged);
        log.apply(LogChange::ClearDoubt).unwrap();
        assert_eq!(log.facts().state, LogState::Intact);
        log.apply(LogChange::SetCleanedEnd(Offset(1))).unwrap();
        assert_eq!(log.facts().cleaned_end, Offset(1));
        let disposal = Disposal::SetAside(SetAsideReason::Diverged);
        log.apply(LogChange::Remove(LogPart::From(Offset(3)), disposal)).unwrap();
        assert_eq!(list_set_aside(&disk).unwrap().len(), 1);
        log.apply(LogChange::BeginEpoch(LeaderEpoch(5))).unwrap();
        assert_eq!(log.epochs().last(), Some(&(LeaderEpoch(5), Offset(3))));
    }

    #[test]
    fn a_failed_change_returns_its_cause() {
        let disk = SimDisk::new(1);
        let mut logs = open(disk.clone());
        let mut log = StoredLog { logs: &mut logs, tp: TP, now: NOW, is_space_low: false };
        let next = batch(4, 3);
        let mut corrupt = next.to_vec();
        *corrupt.last_mut().unwrap() ^= 1;
        assert!(matches!(log.apply(LogChange::Append(&corrupt.into())), Err(LogError::Corrupt(_))));
        assert_eq!(log.apply(LogChange::Append(&batch(4, 2))), Err(LogError::StaleEpoch));
        log.apply(LogChange::ClearDoubt).unwrap();
        disk.fail_sync_at(0);
        for change in [
            LogChange::RaiseDoubt,
            LogChange::Append(&next),
            LogChange::SetCleanedEnd(Offset(1)),
            LogChange::Remove(LogPart::From(Offset(3)), Disposal::SetAside(SetAsideReason::Doubt)),
        ] {
            assert_eq!(log.apply(change), Err(LogError::DirectoryFailed), "{change:?}");
        }
    }
}
