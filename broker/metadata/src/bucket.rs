//! The state of the cluster's bucket. The image and the record have the same fields.

use varve_protocol::codec::message;
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::vocabulary::{PartitionIndex, TimestampMs, TopicId};

use crate::{CONSUMER_OFFSETS, TopicImage};

message! {
    /// Whether the cluster may write to its bucket.
    #[derive(Eq)]
    pub struct BucketRecord, versions 0..=0, flexible 0 {
        /// Rises for each backup. A backup with a higher sequence is ahead of this metadata.
        sequence: u64 = 0, 0..;
        /// The bucket that this cluster has last written a backup to; empty if there is none.
        owned_url: String = String::new(), 0..;
        /// Why the cluster must not use the configured bucket; empty if nothing is known.
        problem: String = String::new(), 0..;
        /// Each time that it rises, leaders upload the records that they have.
        upload_requests: u64 = 0, 0..;
        /// The number of the backup that this cluster was restored from; 0 if there is none.
        restored_from: u64 = 0, 0..;
        /// The highest number of a backup that this cluster has written to `owned_url`; 0 if there is none.
        newest_backup: u64 = 0, 0..;
        /// The number of the last cut that has begun. Each time that it rises, leaders upload the offsets of groups.
        begun_cut: u64 = 0, 0..;
        /// The last complete cut.
        cut: Cut = Cut::default(), 0..;
        /// Oldest first.
        held: Vec<HeldBackup> = Vec::new(), 0..;
    }

    /// A backup with records that a partition has lost, or with those of an operation that was dropped early.
    /// Neither it nor a later backup expires.
    #[derive(Copy, Eq)]
    pub struct HeldBackup, versions 0..=0, flexible 0 {
        number: u64 = 0, 0..;
        /// When an upload has replaced those records, or the time of that operation.
        since: TimestampMs = TimestampMs(0), 0..;
        /// Zero stands for all dropped operations.
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: PartitionIndex = PartitionIndex(0), 0..;
    }

    /// Offsets of groups that a backup can have: the bucket has every record that was acknowledged before them.
    #[derive(Eq)]
    pub struct Cut, versions 0..=0, flexible 0 {
        number: u64 = 0, 0..;
        /// It has all offsets and records that were acknowledged before this time.
        began_at: TimestampMs = TimestampMs(0), 0..;
        /// The pointer of each partition of the offsets topic.
        offsets: Vec<RemoteLog> = Vec::new(), 0..;
    }
}

/// A restore continues at the next multiple of this, so it is ahead of all that the former cluster can reach.
const SEQUENCES_PER_RESTORE: u64 = 1 << 32;

impl BucketRecord {
    /// The bucket that brokers may upload to.
    #[must_use]
    pub fn usable_url(&self) -> Option<&str> {
        Some(self.owned_url.as_str()).filter(|url| !url.is_empty() && self.problem.is_empty())
    }

    /// The number of the last request to upload a topic. It only rises.
    #[must_use]
    pub fn upload_request(&self, topic: &TopicImage) -> u64 {
        self.upload_requests + if &*topic.name == CONSUMER_OFFSETS { self.begun_cut } else { 0 }
    }

    /// The oldest backup that stays, if those from `unexpired` on stay anyway.
    #[must_use]
    pub fn oldest_kept(&self, unexpired: u64) -> u64 {
        self.held.iter().map(|held| held.number).fold(unexpired, u64::min)
    }

    /// How many restores of the bucket precede a sequence.
    #[must_use]
    pub fn restore_count(sequence: u64) -> u64 {
        sequence / SEQUENCES_PER_RESTORE
    }

    /// The first sequence of a cluster that takes over after this one.
    #[must_use]
    pub fn sequence_after_restore(sequence: u64) -> u64 {
        (Self::restore_count(sequence) + 1).saturating_mul(SEQUENCES_PER_RESTORE)
    }
}
