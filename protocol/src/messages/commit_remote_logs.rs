//! CommitRemoteLogs (API key 30010, varve's own). The leader of partitions asks the controller to
//! move their pointers into the bucket, and reports the upload requests that it has completed.

use std::ops::Range;

use crate::codec::message;
use crate::vocabulary::{BrokerEpoch, LeaderEpoch, Offset, PartitionIndex, TimestampMs, TopicId};

message! {
    /// Its commits are independent of each other, and can be repeated.
    pub struct CommitRemoteLogsRequest, versions 0..=0, flexible 0 {
        broker_epoch: Option<BrokerEpoch> = None, 0..;
        commits: Vec<RemoteCommit> = Vec::new(), 0..;
    } tagged {
        0 => completed: Vec<CompletedUpload> = Vec::<CompletedUpload>::new(), 0..;
    }

    /// The committed pointer of a partition has every record that was acknowledged before an upload request.
    #[derive(Copy, Eq)]
    pub struct CompletedUpload, versions 0..=0, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: PartitionIndex = PartitionIndex(0), 0..;
        /// The number of that request in the metadata.
        request: u64 = 0, 0..;
    }

    /// Part of [`CommitRemoteLogsRequest`].
    #[derive(Copy, Eq)]
    pub struct RemoteCommit, versions 0..=0, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: PartitionIndex = PartitionIndex(0), 0..;
        leader_epoch: LeaderEpoch = LeaderEpoch(-1), 0..;
        /// The start never decreases. Without a manifest, all other fields are ignored.
        log: RemoteLog = RemoteLog::default(), 0..;
    }

    /// The part of a partition that is in the bucket: `log_start..end`.
    #[derive(Copy, Eq, Hash)]
    pub struct RemoteLog, versions 0..=0, flexible 0 {
        manifest: ObjectId = ObjectId::default(), 0..;
        /// The first offset of the partition in any tier. Invariant: at most `end`.
        log_start: Offset = Offset(0), 0..;
        end: Offset = Offset(0), 0..;
        /// The leader epoch of the last uploaded batch, if it ends at `end` and the copy is not abandoned. Otherwise -1.
        end_epoch: LeaderEpoch = LeaderEpoch(-1), 0..;
        /// The size of the batches, as of the leader's last commit.
        size_bytes: u64 = 0, 0..;
        /// From the first to the last offset whose objects are missing. Only the controller sets them.
        lost_start: Offset = Offset(0), 0..;
        lost_end: Offset = Offset(0), 0..;
        /// The number of transactions that are open at `end`. Their markers are committed.
        marker_count: i32 = 0, 0..;
        /// Whether the replicas keep all records, because the topic is compacted or not tiered. Only a load reads a copy.
        is_copy: bool = false, 0..;
        /// When an upload has last replaced all segments; 0 if none has. It rises with each such upload.
        replaced_at: TimestampMs = TimestampMs(0), 0..;
    } tagged {
        // Whether it is a copy that no leader has to load. If the leader's log differs, it replaces the copy.
        0 => is_backup: bool = false, 0..;
        // Whether all versions were copies, so that no replica has left records to the bucket. Only the controller sets it.
        1 => has_only_copies: bool = false, 0..;
        // Whether it is a backup with all batches of a log that was not compacted, and with their producers.
        2 => is_exact: bool = false, 0..;
        // Only in a commit: whether it replaces a backup with records that the log has lost.
        3 => lacks_former_records: bool = false, 0..;
    }

    /// Names an object of a partition. The default names none.
    #[derive(Copy, Eq, PartialOrd, Ord, Hash)]
    pub struct ObjectId, versions 0..=0, flexible 0 {
        /// The version of the manifest that the object was written for, from 1.
        version: u64 = 0, 0..;
        /// A random number, so that no attempt overwrites the objects of another one.
        nonce: u64 = 0, 0..;
    }

    /// The response to [`CommitRemoteLogsRequest`].
    pub struct CommitRemoteLogsResponse, versions 0..=0, flexible 0 {
        error_code: i16 = 0, 0..;
        /// An entry of the metadata log that comes after the accepted commits.
        applied_index: u64 = 0, 0..;
        /// An error code for each commit.
        results: Vec<i16> = Vec::new(), 0..;
    }
}

impl RemoteLog {
    #[must_use]
    pub fn has_records(&self) -> bool {
        self.log_start < self.end
    }

    #[must_use]
    pub fn contains(&self, offset: Offset) -> bool {
        (self.log_start..self.end).contains(&offset)
    }

    /// Whether the manifest has producers that a replica lacks. The replica knows those from `producers_start` on.
    #[must_use]
    pub fn completes_producers(&self, producers_start: Offset, local_start: Offset) -> bool {
        !self.is_copy && self.log_start < producers_start.min(self.end) && local_start <= self.end
    }

    /// The part that brokers read instead of their logs. A copy has none.
    #[must_use]
    pub fn served(self) -> Self {
        if self.is_copy { Self::default().starting_at(self.log_start) } else { self }
    }

    /// The part that the log of a leader must continue. A backup has none, so it delays no election.
    #[must_use]
    pub fn required(self) -> Self {
        if self.is_backup { self.served() } else { self }
    }

    /// Whether tiering can continue this backup, if the leader's log matches it.
    #[must_use]
    pub fn can_become_tier(&self) -> bool {
        self.is_backup && self.is_exact && self.has_records() && self.lost().is_empty()
    }

    /// The same objects as a tier.
    #[must_use]
    pub fn into_tier(self) -> Self {
        Self { is_copy: false, is_backup: false, has_only_copies: false, is_exact: false, ..self }
    }

    /// Whether this is a copy that the logs need not match, because a leader has skipped a part of it.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.is_copy && self.end_epoch.0 < 0
    }

    /// The start of a log that is loaded from the bucket. A copy is loaded as a whole.
    #[must_use]
    pub fn first_loaded(&self) -> Offset {
        if self.is_copy { self.log_start } else { self.end }
    }

    /// Every log with all committed records reaches this offset.
    #[must_use]
    pub fn committed_end(&self) -> Offset {
        Offset(self.end.0.saturating_add(self.marker_count.into()))
    }

    /// The offsets that are not deleted, and that the bucket may lack.
    #[must_use]
    pub fn lost(&self) -> Range<Offset> {
        self.lost_start.max(self.log_start)..self.lost_end.min(self.end)
    }

    /// A replica that starts at `local_start` may delete the records below this. It keeps those that the bucket has lost.
    /// If it has all records, it keeps all, because only then can it upload them again.
    #[must_use]
    pub fn deletable_end(&self, local_start: Offset) -> Offset {
        let lost = self.lost();
        match lost.start.max(local_start) < lost.end {
            true if local_start <= self.log_start => self.log_start,
            true => lost.start,
            false => self.end,
        }
    }

    /// The first offset of a partition whose local log starts at `local_start`.
    #[must_use]
    pub fn first_offset(&self, local_start: Offset) -> Offset {
        if self.has_records() { self.log_start } else { self.log_start.max(local_start) }
    }

    /// The same log without the records below `offset`.
    #[must_use]
    pub fn starting_at(self, offset: Offset) -> Self {
        let log_start = self.log_start.max(offset);
        match log_start.cmp(&self.end) {
            std::cmp::Ordering::Less => Self { log_start, ..self },
            std::cmp::Ordering::Equal => Self { log_start, size_bytes: 0, marker_count: 0, ..self },
            std::cmp::Ordering::Greater => Self {
                manifest: self.manifest,
                log_start,
                end: log_start,
                is_copy: self.is_backup,
                is_backup: self.is_backup,
                has_only_copies: self.has_only_copies,
                ..Self::default()
            },
        }
    }
}
