//! Mirror topics as values. A mirror follows a topic of another cluster, its source, with the same
//! batches at the same offsets.

use std::ops::Range;

use crate::codec::{coded, message, variants};
use crate::vocabulary::{LeaderEpoch, Offset, TopicId};

/// The default of [`MirrorOptions::groups`].
pub const ALL_GROUPS: &str = ".*";
/// The settings of a topic that decide which records compaction removes.
pub const CLEANUP_SETTINGS: [&str; 4] =
    ["cleanup.policy", "delete.retention.ms", "max.compaction.lag.ms", "min.compaction.lag.ms"];
/// The other settings in which a mirror follows its source. Replicas, durability and tiering stay local.
const OTHER_SETTINGS: [&str; 10] = [
    "compression.type",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.type",
    "min.cleanable.dirty.ratio",
    "retention.bytes",
    "retention.ms",
    "segment.bytes",
    "segment.ms",
];

/// The settings that a mirror takes from its source.
pub fn mirrored_settings() -> impl Iterator<Item = &'static str> {
    CLEANUP_SETTINGS.into_iter().chain(OTHER_SETTINGS)
}

message! {
    /// The topic that a mirror follows, or has followed until its promotion.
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
        /// Only the rate limit and the groups can change.
        options: MirrorOptions = MirrorOptions::default(), 0..;
        /// Invariant: set exactly if the states of the partitions have a cut.
        promotion: Option<Promotion> = None, 0..;
    }

    /// What a user chooses for a mirror.
    #[derive(Eq, PartialOrd, Ord)]
    pub struct MirrorOptions, versions 0..=0, flexible 0 {
        /// The limit for all partitions together. 0 is no limit.
        bytes_per_second_max: u64 = 0, 0..;
        /// A regular expression for the whole names of the groups whose offsets are copied.
        groups: String = ALL_GROUPS.to_owned(), 0..;
        /// Whether the ACLs of the topic are copied, and all those of groups and transactional IDs.
        copies_acls: bool = false, 0..;
    }

    /// Starts a mirror of each future topic of a source whose whole name matches a regular expression.
    #[derive(Eq, PartialOrd, Ord)]
    pub struct MirrorRule, versions 0..=0, flexible 0 {
        /// See [`MirrorSource::name`].
        source: String = String::new(), 0..;
        /// The regular expression.
        pattern: String = String::new(), 0..;
        /// The ID of the source cluster.
        cluster_id: String = String::new(), 0..;
        /// For the new mirrors.
        options: MirrorOptions = MirrorOptions::default(), 0..;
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
        /// The records below this offset were written before the source last showed the mirror's
        /// [`CLEANUP_SETTINGS`]. Compaction ends here.
        policy_end: Offset = Offset(0), 0..;
        /// Whether the copied offsets of groups wait for this partition. Then it has all that those
        /// groups had written. That is not so during its first copy, and after a halt. It stays set
        /// after a failover, and stops the copies until the source follows this cluster.
        is_awaited: bool = false, 0..;
        /// The source had deleted the records below this offset before the copied offsets of groups were read.
        /// So this cluster has what those groups have made of them. Trims end here. It falls if the
        /// source undoes one.
        trim_end: Offset = Offset(0), 0..;
        /// Set by the promotion.
        cut: Option<MirrorCut> = None, 0..;
    }

    /// Where the records of the source end in a promoted partition.
    #[derive(Copy, Eq, Hash)]
    pub struct MirrorCut, versions 0..=0, flexible 0 {
        /// The first leader epoch after the promotion.
        epoch: LeaderEpoch = LeaderEpoch(0), 0..;
        /// The start of that epoch. The partition takes no records until its leader has committed it.
        offset: Option<Offset> = None, 0..;
        /// The transactions that were open at the cut. Their markers follow it.
        aborted_count: i64 = 0, 0..;
        /// The source has records from here to `stray_end`, which this cluster lacks.
        stray_start: Offset = Offset(0), 0..;
        /// At most `stray_start` if there are none.
        stray_end: Offset = Offset(0), 0..;
    }
}

coded! {
    /// How a mirror has become writable.
    Promotion {
        /// It had all records of its fenced source.
        Planned = 0 => "promoted",
        /// The source may have more records.
        Failover = 1 => "failed over",
        /// After either, the source has begun to follow this topic.
        Reversed = 2 => "reversed",
    }

    /// An operation on mirrors in the history.
    MirrorChange {
        Start = 0 => "started",
        Pause = 1 => "paused",
        Resume = 2 => "resumed",
        Promote = 3 => "promoted",
        Failover = 4 => "failed over",
        Reverse = 5 => "started in place",
        Resync = 6 => "started again",
        Forget = 7 => "forgotten",
    }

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
        /// The log is committed up to the cut, and so are the markers after it.
        6 => Cut { offset: Offset, aborted_count: i64 },
    }
}

impl MirrorSource {
    /// Whether the source's topic with this ID can be the one that is followed.
    #[must_use]
    pub fn may_be_topic(&self, id: TopicId) -> bool {
        id == self.topic_id || [id, self.topic_id].contains(&TopicId::ZERO)
    }
}

impl HaltReason {
    /// Whether the source has records that the mirror should copy.
    #[must_use]
    pub fn is_problem(self) -> bool {
        !matches!(self, Self::Paused | Self::TopicDeleted)
    }

    /// What an operator can do.
    #[must_use]
    pub fn remedy(self) -> &'static str {
        match self {
            Self::Paused => "run varve mirror resume",
            Self::OtherCluster => "correct the file of the source, and run varve mirror resume",
            Self::TopicDeleted => {
                "the mirror keeps its records; delete it, or make it writable with varve mirror failover"
            }
            Self::TopicRecreated | Self::Diverged => {
                "the mirror may have the only copy of its records; save them, delete it, and start it again"
            }
            Self::MissedCleanup => {
                "raise delete.retention.ms at the source, delete the mirror, and start it again"
            }
            Self::OldFormat => "delete the mirror, and start it after those records with --from",
            Self::InvalidBatch => {
                "the log of the leader has the cause; once it is removed, run varve mirror resume"
            }
            Self::TooManyPartitions => "raise limits.partitions_max, and run varve mirror resume",
        }
    }
}

impl MirrorCut {
    /// The offsets of the source that this cluster lacks, if there are any.
    #[must_use]
    pub fn strays(&self) -> Option<Range<Offset>> {
        (self.stray_start < self.stray_end).then_some(self.stray_start..self.stray_end)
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

    /// Whether its leader copies records.
    #[must_use]
    pub fn is_following(&self) -> bool {
        self.halt.is_none() && self.cut.is_none()
    }

    /// The end of the source's records, once the partition takes those of clients.
    #[must_use]
    pub fn cut_offset(&self) -> Option<Offset> {
        self.cut?.offset
    }

    /// Whether the copy has begun at this offset, and has missed nothing.
    #[must_use]
    pub fn has_begun_at(&self, offset: Offset) -> bool {
        [self.missed_start, self.start] == [offset; 2]
    }

    /// Whether a client has got this epoch from the source.
    #[must_use]
    pub fn is_source_epoch(&self, epoch: LeaderEpoch) -> bool {
        (0..self.first_epoch.0).contains(&epoch.0)
    }

    /// The state after a report.
    #[must_use]
    pub fn after(mut self, report: &MirrorReport) -> Self {
        // A late report of the source changes nothing after the promotion.
        if let Some(cut) = &mut self.cut {
            if let MirrorReport::Cut { offset, aborted_count } = *report
                && cut.offset != Some(offset)
            {
                *cut = MirrorCut { offset: Some(offset), aborted_count, ..*cut };
            }
            return self;
        }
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
            MirrorReport::Halt { reason } => {
                self.halt = self.halt.or(Some(reason));
                self.is_awaited = false;
            }
            MirrorReport::Missed { .. }
            | MirrorReport::Partitions { .. }
            | MirrorReport::Cut { .. }
            | MirrorReport::Other => {}
        }
        self
    }
}
