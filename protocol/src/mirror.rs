//! Mirror topics as values. A mirror follows a topic of another cluster, its source, with the same
//! batches at the same offsets.

use std::collections::BTreeMap;

use crate::codec::{coded, message, variants};
use crate::vocabulary::{LeaderEpoch, Offset, TopicId};

/// The settings of a topic that decide which records compaction removes. A mirror follows its source in them.
pub const CLEANUP_SETTINGS: [&str; 4] =
    ["cleanup.policy", "delete.retention.ms", "max.compaction.lag.ms", "min.compaction.lag.ms"];

message! {
    /// The topic that a mirror follows.
    #[derive(Eq, PartialOrd, Ord)]
    pub struct MirrorSource, versions 0..=0, flexible 0 {
        /// The name of the file with the addresses and the credentials, on each broker.
        name: String = String::new(), 0..;
        /// The ID of the source cluster.
        cluster_id: String = String::new(), 0..;
        /// The name of the topic there, and of the mirror.
        topic: String = String::new(), 0..;
        /// Zero if the source has no topic IDs, like Kafka before 2.8.
        topic_id: TopicId = TopicId::ZERO, 0..;
        /// The limit for all partitions together. 0 is no limit.
        bytes_per_second_max: u64 = 0, 0..;
    }

    /// What the metadata has about one partition of a mirror. Its position is the log end.
    #[derive(Copy, Eq, Hash)]
    pub struct MirrorState, versions 0..=0, flexible 0 {
        /// The first leader epoch in this cluster. Lower epochs belong to the source.
        first_epoch: LeaderEpoch = LeaderEpoch(0), 0..;
        /// No copied batch had a newer epoch at the source. -1 before the first one.
        source_epoch: LeaderEpoch = LeaderEpoch(-1), 0..;
        /// Where the copy has begun, or has continued after missed records.
        start: Offset = Offset(0), 0..;
        /// The source has deleted the records from here to `start` before they were copied.
        missed_start: Offset = Offset(0), 0..;
        /// All gaps that were copied are below this offset.
        gaps_end: Offset = Offset(0), 0..;
        /// No gap below this offset hides a tombstone or a marker.
        verified_end: Offset = Offset(0), 0..;
        /// Why the partition does not follow. It stays readable.
        halt: Option<HaltReason> = None, 0..;
    }
}

coded! {
    /// Why a partition of a mirror has stopped following.
    HaltReason {
        Paused = 0 => "paused",
        OtherCluster = 1 => "the addresses of the source lead to another cluster",
        TopicDeleted = 2 => "the source no longer has the topic",
        TopicRecreated = 3 => "the source has another topic with this name",
        Diverged = 4 => "the source has lost or replaced records that the mirror has",
        OldFormat = 5 => "the next records have message format 0 or 1",
        InvalidBatch = 6 => "the source has sent an invalid batch",
        MissedCleanup = 7 => "the source has removed a tombstone or a marker before it was copied",
        TooManyPartitions = 8 => "the source has more partitions than this cluster allows",
    }
}

variants! {
    /// What the leader of a mirror commits before it continues. A repeated or late one does no harm.
    MirrorReport {
        /// The next batches have this epoch at the source.
        0 => SourceEpoch { epoch: LeaderEpoch },
        /// The batches between these offsets may have gaps.
        1 => Gaps { start: Offset, end: Offset },
        2 => Verified { end: Offset },
        /// The source has deleted these offsets. The log is set aside, and continues at `end`.
        3 => Missed { start: Offset, end: Offset },
        4 => Halt { reason: HaltReason },
        /// The source has more partitions. `epoch` is the newest one of the topic.
        5 => Partitions { count: i32, epoch: LeaderEpoch },
        /// The source has these values of [`CLEANUP_SETTINGS`].
        6 => Cleanup { settings: BTreeMap<String, String> },
    }
}

impl MirrorSource {
    /// Whether the source's topic with this ID can be the one that is followed.
    #[must_use]
    pub fn may_be_topic(&self, id: TopicId) -> bool {
        id == self.topic_id || [id, self.topic_id].contains(&TopicId::ZERO)
    }
}

impl MirrorState {
    /// Separates the epochs of a mirror from those that its source may still reach.
    const EPOCH_DISTANCE: i32 = 1 << 20;
    /// Leaves room for elections, whatever a source claims.
    const SOURCE_EPOCH_MAX: i32 = 1 << 30;

    /// A new partition whose source has this leader epoch.
    #[must_use]
    pub fn new(current_epoch: LeaderEpoch, start: Offset) -> Self {
        let first_epoch = current_epoch.0.clamp(0, Self::SOURCE_EPOCH_MAX) + Self::EPOCH_DISTANCE;
        Self {
            first_epoch: LeaderEpoch(first_epoch),
            start,
            missed_start: start,
            ..Self::default()
        }
    }

    /// Whether the partition may show a deleted key or an aborted record, because its source was
    /// compacted before the copy.
    #[must_use]
    pub fn is_unverified(&self) -> bool {
        self.verified_end < self.gaps_end
    }

    /// Whether a client has got this epoch from the source.
    #[must_use]
    pub fn is_source_epoch(&self, epoch: LeaderEpoch) -> bool {
        (0..self.first_epoch.0).contains(&epoch.0)
    }

    /// The state after a report.
    #[must_use]
    pub fn after(mut self, report: &MirrorReport) -> Self {
        match *report {
            MirrorReport::SourceEpoch { epoch } => self.source_epoch = self.source_epoch.max(epoch),
            MirrorReport::Gaps { start, end } => {
                self.verified_end = self.verified_end.min(start);
                self.gaps_end = self.gaps_end.max(end);
            }
            MirrorReport::Verified { end } => self.verified_end = self.verified_end.max(end),
            MirrorReport::Missed { start, end } if end > self.start => {
                // Two ranges without a record between them are one.
                if start > self.start {
                    self.missed_start = start;
                }
                self.start = end;
            }
            MirrorReport::Halt { reason } => self.halt = self.halt.or(Some(reason)),
            MirrorReport::Missed { .. }
            | MirrorReport::Partitions { .. }
            | MirrorReport::Cleanup { .. }
            | MirrorReport::Other => {}
        }
        self
    }
}
