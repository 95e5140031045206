//! CommitRemoteLogs (API key 30010, varve's own). The leader of partitions asks the controller to
//! move their pointers into the bucket, and reports the upload requests that it has completed.

mod layout;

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

/// Part of [`CommitRemoteLogsRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteCommit {
    pub topic_id: TopicId,
    pub partition: PartitionIndex,
    pub leader_epoch: LeaderEpoch,
    /// The start never decreases. Without a manifest, all other fields are ignored.
    pub log: RemoteLog,
    /// Whether `log` replaces a backup with records that the leader's log has lost.
    pub lacks_former_records: bool,
}

/// The part of a partition that is in the bucket: `log_start..end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RemoteLog {
    pub kind: RemoteKind,
    /// Its version also rejects outdated uploads, so a pointer without records keeps it.
    pub manifest: ObjectId,
    /// The first offset of the partition in any tier. Invariant: at most `end`.
    pub log_start: Offset,
    pub end: Offset,
    /// The leader epoch of the batch that ends at `end`. `None` if no uploaded batch ends there,
    /// or if the copy is [abandoned](Self::is_abandoned).
    pub end_epoch: Option<LeaderEpoch>,
    /// The size of the batches, as of the leader's last commit.
    pub size_bytes: u64,
    /// From the first to the last offset whose objects are missing. Only the controller sets them.
    pub lost_start: Offset,
    pub lost_end: Offset,
    /// The number of transactions that are open at `end`. Their markers are committed.
    pub marker_count: i32,
    /// When an upload has last replaced all segments; 0 if none has. It rises with each such upload.
    pub replaced_at: TimestampMs,
}

/// What the objects of a partition are for. `docs/internals/tiering.md` lists the transitions.
///
/// `has_only_copies` is true if all versions were copies, so that no replica has left records to
/// the bucket. Only the controller sets it, from the first version on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RemoteKind {
    /// The pointer has no records, and the next upload begins a new tier, copy or backup.
    None { has_only_copies: bool },
    /// Brokers read the records from the bucket, and replicas may delete them.
    /// Invariant: the pointer has records.
    Tier,
    /// The replicas keep all records, because the topic is compacted or a restored backup. A leader
    /// that lacks the records must load them, and nothing else reads them.
    Copy { has_only_copies: bool },
    /// A copy that no leader has to load. If the leader's log differs, it replaces the backup.
    Backup {
        has_only_copies: bool,
        /// Whether it has all batches of a log that was not compacted, and their producers.
        is_exact: bool,
    },
}

impl RemoteLog {
    /// Whether the replicas keep all records. A backup is a copy too.
    #[must_use]
    pub fn is_copy(&self) -> bool {
        matches!(self.kind, RemoteKind::Copy { .. } | RemoteKind::Backup { .. })
    }

    #[must_use]
    pub fn is_backup(&self) -> bool {
        matches!(self.kind, RemoteKind::Backup { .. })
    }

    /// Whether this is a backup with all batches and their producers.
    #[must_use]
    pub fn is_exact(&self) -> bool {
        matches!(self.kind, RemoteKind::Backup { is_exact: true, .. })
    }

    /// See [`RemoteKind`].
    #[must_use]
    pub fn has_only_copies(&self) -> bool {
        match self.kind {
            RemoteKind::Tier => false,
            RemoteKind::None { has_only_copies }
            | RemoteKind::Copy { has_only_copies }
            | RemoteKind::Backup { has_only_copies, .. } => has_only_copies,
        }
    }

    /// Sets [`Self::has_only_copies`]. A tier stays as it is.
    #[must_use]
    pub fn with_only_copies(self, has_only_copies: bool) -> Self {
        let kind = match self.kind {
            RemoteKind::None { .. } => RemoteKind::None { has_only_copies },
            RemoteKind::Tier => RemoteKind::Tier,
            RemoteKind::Copy { .. } => RemoteKind::Copy { has_only_copies },
            RemoteKind::Backup { is_exact, .. } => RemoteKind::Backup { has_only_copies, is_exact },
        };
        Self { kind, ..self }
    }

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
        !self.is_copy() && self.log_start < producers_start.min(self.end) && local_start <= self.end
    }

    /// The part that brokers read instead of their logs. A copy has none.
    #[must_use]
    pub fn served(self) -> Self {
        if self.is_copy() { Self::default().starting_at(self.log_start) } else { self }
    }

    /// The part that the log of a leader must continue. A backup has none, so it delays no election.
    #[must_use]
    pub fn required(self) -> Self {
        if self.is_backup() { self.served() } else { self }
    }

    /// Whether tiering can continue this backup, if the leader's log matches it.
    #[must_use]
    pub fn can_become_tier(&self) -> bool {
        self.is_exact() && self.has_records() && self.lost().is_empty()
    }

    /// The same objects as a tier. Without records, the result is [`RemoteKind::None`].
    #[must_use]
    pub fn into_tier(self) -> Self {
        let kind = match self.has_records() {
            true => RemoteKind::Tier,
            false => RemoteKind::None { has_only_copies: false },
        };
        Self { kind, ..self }
    }

    /// The same objects as a copy that a leader must load.
    #[must_use]
    pub fn into_copy(self) -> Self {
        Self { kind: RemoteKind::Copy { has_only_copies: self.has_only_copies() }, ..self }
    }

    /// The same objects as a backup. Only an exact backup stays exact.
    #[must_use]
    pub fn into_backup(self) -> Self {
        let has_only_copies = self.has_only_copies();
        Self { kind: RemoteKind::Backup { has_only_copies, is_exact: self.is_exact() }, ..self }
    }

    /// Whether this is a copy that the logs need not match, because a leader has skipped a part of it.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.is_copy() && self.end_epoch.is_none()
    }

    /// The start of a log that is loaded from the bucket. A copy is loaded as a whole.
    #[must_use]
    pub fn first_loaded(&self) -> Offset {
        if self.is_copy() { self.log_start } else { self.end }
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
            std::cmp::Ordering::Equal => {
                let kind = match self.kind {
                    RemoteKind::Tier => RemoteKind::None { has_only_copies: false },
                    kind => kind,
                };
                Self { kind, log_start, size_bytes: 0, marker_count: 0, ..self }
            }
            std::cmp::Ordering::Greater => {
                let has_only_copies = self.has_only_copies();
                let kind = match self.is_backup() {
                    true => RemoteKind::Backup { has_only_copies, is_exact: false },
                    false => RemoteKind::None { has_only_copies },
                };
                Self { kind, manifest: self.manifest, log_start, end: log_start, ..Self::default() }
            }
        }
    }
}

impl Default for RemoteLog {
    /// The pointer of a new partition.
    fn default() -> Self {
        Self {
            kind: RemoteKind::None { has_only_copies: false },
            manifest: ObjectId::default(),
            log_start: Offset(0),
            end: Offset(0),
            end_epoch: None,
            size_bytes: 0,
            lost_start: Offset(0),
            lost_end: Offset(0),
            marker_count: 0,
            replaced_at: TimestampMs(0),
        }
    }
}
