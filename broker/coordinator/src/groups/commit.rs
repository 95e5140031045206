//! The requests that commit offsets.

use varve_budget::Owner;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{
    LeaderEpoch, Now, Offset, ProducerEpoch, ProducerId, TimestampMs, TopicId,
};

use super::offsets::Committed;
use crate::transactions::ConnectionOrder;

/// The size of one commit. It becomes one batch, in which each record repeats the group ID.
const COMMIT_BYTES_MAX: usize = 8 << 20;
/// The size of an offset's record without its texts, rounded up.
const OFFSET_BYTES: usize = 64;

/// An OffsetCommit request. The caller has already rejected unknown topics and texts that are too
/// long.
#[derive(Clone, Debug)]
pub struct Commit {
    /// The sender. A new group is charged to it.
    pub owner: Owner,
    pub group_id: String,
    /// The member's id, or empty.
    pub member_id: String,
    pub instance_id: Option<String>,
    /// Its generation or its member epoch, or −1 for a commit without membership.
    pub generation: i32,
    /// The positions. Must not be empty.
    pub offsets: Vec<CommitOffset>,
    /// For how long, if the version can say so and does (v2 to v4).
    pub retention_ms: Option<i64>,
    /// Whether the client supports the errors and the member epochs of KIP-848: from OffsetCommit 9
    /// and TxnOffsetCommit 6.
    pub knows_member_epochs: bool,
}

/// A TxnOffsetCommit request. The caller has already checked that the partition of the group belongs
/// to the producer's transaction. Otherwise no marker would ever resolve the offsets.
#[derive(Clone, Debug)]
pub struct TransactionalCommit {
    /// The group, the member and the offsets. Requests before v3 have no member: generation −1 and an
    /// empty member id.
    pub commit: Commit,
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    /// `None` if the epoch identifies the transaction (`transaction.version` 2).
    pub connection: Option<ConnectionOrder>,
}

/// One position to commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitOffset {
    pub topic: String,
    pub topic_id: TopicId,
    pub partition: i32,
    /// The next offset to read.
    pub offset: Offset,
    /// The leader epoch of the last record read, or −1.
    pub leader_epoch: i32,
    /// The consumer's text.
    pub metadata: String,
    /// See [`mirror_epoch`](super::mirror_epoch).
    pub mirror_epoch: Option<LeaderEpoch>,
}

impl Commit {
    /// A commit that the broker makes itself.
    pub(super) fn without_member(
        owner: Owner,
        group_id: String,
        offsets: Vec<CommitOffset>,
    ) -> Self {
        Self {
            owner,
            group_id,
            member_id: String::new(),
            instance_id: None,
            generation: -1,
            offsets,
            retention_ms: None,
            knows_member_epochs: true,
        }
    }

    /// Rejects a commit that is too large, before its records are built.
    pub(super) fn validate_size(&self) -> Result<(), ErrorCode> {
        let texts = self.offsets.iter().map(|offset| offset.topic.len() + offset.metadata.len());
        let size: usize = texts.map(|texts| OFFSET_BYTES + self.group_id.len() + texts).sum();
        if size > COMMIT_BYTES_MAX { Err(ErrorCode::InvalidCommitOffsetSize) } else { Ok(()) }
    }

    /// Whether the request names a member or a generation.
    pub(super) fn has_member(&self) -> bool {
        self.generation >= 0 || !self.member_id.is_empty() || self.instance_id.is_some()
    }
}

impl CommitOffset {
    pub(super) fn committed(&self, retention_ms: Option<i64>, now: Now) -> Committed {
        // A record with an expiry time has no mark.
        let retention_ms = retention_ms.filter(|_| self.mirror_epoch.is_none());
        let expires_at = retention_ms.map(|ms| TimestampMs(now.wall.0.saturating_add(ms)));
        Committed {
            offset: self.offset,
            leader_epoch: self.leader_epoch,
            metadata: self.metadata.clone(),
            committed_at: now.wall,
            expires_at,
            topic_id: self.topic_id,
            mirror_epoch: self.mirror_epoch,
        }
    }
}
