//! The bytes of a [`RemoteLog`], which are the same in requests, in the metadata and in backups.
//!
//! Flags encode the [`RemoteKind`]. Decoding accepts all their combinations, and ignores a flag
//! that the kind does not have. Source: record 26 in `FORMAT.md`.

use super::{ObjectId, RemoteCommit, RemoteKind, RemoteLog};
use crate::codec::{
    DecodeError, EncodeError, Field, FieldName, FieldValues, Reader, Writer, message,
};
use crate::vocabulary::{LeaderEpoch, Offset, PartitionIndex, TimestampMs, TopicId};

const NO_EPOCH: LeaderEpoch = LeaderEpoch(-1);

message! {
    #[derive(Copy)]
    pub struct LogLayout, versions 0..=0, flexible 0 {
        manifest: ObjectId = ObjectId::default(), 0..;
        log_start: Offset = Offset(0), 0..;
        end: Offset = Offset(0), 0..;
        end_epoch: LeaderEpoch = NO_EPOCH, 0..;
        size_bytes: u64 = 0, 0..;
        lost_start: Offset = Offset(0), 0..;
        lost_end: Offset = Offset(0), 0..;
        marker_count: i32 = 0, 0..;
        is_copy: bool = false, 0..;
        replaced_at: TimestampMs = TimestampMs(0), 0..;
    } tagged {
        0 => is_backup: bool = false, 0..;
        1 => has_only_copies: bool = false, 0..;
        2 => is_exact: bool = false, 0..;
        // Only in a commit.
        3 => lacks_former_records: bool = false, 0..;
    }

    pub struct CommitLayout, versions 0..=0, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: PartitionIndex = PartitionIndex(0), 0..;
        leader_epoch: LeaderEpoch = NO_EPOCH, 0..;
        log: LogLayout = LogLayout::default(), 0..;
    }
}

impl LogLayout {
    fn of(log: &RemoteLog) -> Self {
        Self {
            manifest: log.manifest,
            log_start: log.log_start,
            end: log.end,
            end_epoch: log.end_epoch.unwrap_or(NO_EPOCH),
            size_bytes: log.size_bytes,
            lost_start: log.lost_start,
            lost_end: log.lost_end,
            marker_count: log.marker_count,
            is_copy: log.is_copy(),
            replaced_at: log.replaced_at,
            is_backup: log.is_backup(),
            has_only_copies: log.has_only_copies(),
            is_exact: log.is_exact(),
            lacks_former_records: false,
        }
    }

    fn parse(self) -> RemoteLog {
        let Self { has_only_copies, is_exact, .. } = self;
        // A commit of a released version can have an empty backup without `is_copy`.
        let kind = if self.is_backup {
            RemoteKind::Backup { has_only_copies, is_exact }
        } else if self.is_copy {
            RemoteKind::Copy { has_only_copies }
        } else if self.log_start < self.end {
            RemoteKind::Tier
        } else {
            RemoteKind::None { has_only_copies }
        };
        RemoteLog {
            kind,
            manifest: self.manifest,
            log_start: self.log_start,
            end: self.end,
            end_epoch: (self.end_epoch.0 >= 0).then_some(self.end_epoch),
            size_bytes: self.size_bytes,
            lost_start: self.lost_start,
            lost_end: self.lost_end,
            marker_count: self.marker_count,
            replaced_at: self.replaced_at,
        }
    }
}

impl CommitLayout {
    fn of(commit: &RemoteCommit) -> Self {
        let RemoteCommit { topic_id, partition, leader_epoch, log, lacks_former_records } = *commit;
        let log = LogLayout { lacks_former_records, ..LogLayout::of(&log) };
        Self { topic_id, partition, leader_epoch, log }
    }

    fn parse(self) -> RemoteCommit {
        let Self { topic_id, partition, leader_epoch, log } = self;
        let lacks_former_records = log.lacks_former_records;
        RemoteCommit { topic_id, partition, leader_epoch, log: log.parse(), lacks_former_records }
    }
}

macro_rules! encoded_as {
    ($type:ty, $layout:ty) => {
        impl Field for $type {
            fn decode(
                reader: &mut Reader,
                version: i16,
                flexible: bool,
            ) -> Result<Self, DecodeError> {
                <$layout>::decode(reader, version, flexible).map(<$layout>::parse)
            }

            fn encode(
                &self,
                writer: &mut Writer,
                version: i16,
                flexible: bool,
            ) -> Result<(), EncodeError> {
                <$layout>::of(self).encode(writer, version, flexible)
            }

            fn generate(name: FieldName, values: &mut impl FieldValues) -> Option<Self> {
                <$layout>::generate(name, values).map(<$layout>::parse)
            }
        }
    };
}

encoded_as!(RemoteLog, LogLayout);
encoded_as!(RemoteCommit, CommitLayout);

#[cfg(test)]
mod tests;
