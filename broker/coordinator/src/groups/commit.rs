//! OffsetCommit's checks, and the expiry of committed offsets.

use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{Now, Offset, ProducerEpoch, ProducerId, TimestampMs, TopicId};
use varve_replication::sabotage::{self, Sabotage};

use super::group::{Group, State};
use super::offsets::{Committed, Positions};
use super::step::Step;
use super::subscription;

/// The size of one commit. It becomes one batch, in which each record repeats the group ID.
const COMMIT_BYTES_MAX: usize = 8 << 20;
/// The size of an offset's record without its texts, rounded up.
const OFFSET_BYTES: usize = 64;

/// An OffsetCommit request. The caller has already rejected unknown topics and texts that are too
/// long.
#[derive(Clone, Debug)]
pub struct Commit {
    pub group_id: String,
    /// The member's id, or empty.
    pub member_id: String,
    pub instance_id: Option<String>,
    /// Its generation, or −1 for a commit without membership.
    pub generation: i32,
    /// The positions. Must not be empty.
    pub offsets: Vec<CommitOffset>,
    /// For how long, if the version can say so and does (v2 to v4).
    pub retention_ms: Option<i64>,
    /// Whether the client supports GROUP_ID_NOT_FOUND (v9 and later).
    pub knows_group_id_not_found: bool,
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
}

impl Commit {
    /// Rejects a commit that is too large, before its records are built.
    pub(super) fn validate_size(&self) -> Result<(), ErrorCode> {
        let texts = self.offsets.iter().map(|offset| offset.topic.len() + offset.metadata.len());
        let size: usize = texts.map(|texts| OFFSET_BYTES + self.group_id.len() + texts).sum();
        if size > COMMIT_BYTES_MAX { Err(ErrorCode::InvalidCommitOffsetSize) } else { Ok(()) }
    }

    /// Whether the request names a member or a generation.
    fn has_member(&self) -> bool {
        self.generation >= 0 || !self.member_id.is_empty() || self.instance_id.is_some()
    }
}

impl CommitOffset {
    pub(super) fn committed(&self, retention_ms: Option<i64>, now: Now) -> Committed {
        let expires_at = retention_ms.map(|ms| TimestampMs(now.wall.0.saturating_add(ms)));
        Committed {
            offset: self.offset,
            leader_epoch: self.leader_epoch,
            metadata: self.metadata.clone(),
            committed_at: now.wall,
            expires_at,
            topic_id: self.topic_id,
        }
    }
}

impl Group {
    /// Whether this member may commit now.
    pub(super) fn validate_commit(&self, commit: &Commit) -> Result<(), ErrorCode> {
        if sabotage::is_on(Sabotage::CommitWithoutFencing) {
            return Ok(());
        }
        match self.state {
            State::Dead => return Err(ErrorCode::CoordinatorNotAvailable),
            // An administrator, or a consumer that assigns itself.
            State::Empty if commit.generation < 0 => return Ok(()),
            _ if !commit.has_member() => return Err(ErrorCode::UnknownMemberId),
            _ => self.validate_generation(commit)?,
        }
        if matches!(self.state, State::CompletingRebalance { .. }) {
            return Err(ErrorCode::RebalanceInProgress);
        }
        Ok(())
    }

    /// Whether this member may commit offsets in a transaction (KIP-447). Producers that do not
    /// belong to a member, as before v3, may always do so.
    pub(super) fn validate_transactional_commit(&self, commit: &Commit) -> Result<(), ErrorCode> {
        let is_unused = matches!(self.state, State::Empty) && commit.generation < 0;
        match self.state {
            State::Dead => Err(ErrorCode::CoordinatorNotAvailable),
            _ if is_unused || !commit.has_member() => Ok(()),
            _ => self.validate_generation(commit),
        }
    }

    fn validate_generation(&self, commit: &Commit) -> Result<(), ErrorCode> {
        self.validate_member(&commit.member_id, commit.instance_id.as_deref())?;
        if commit.generation != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        Ok(())
    }

    /// A commit keeps its member's session alive.
    pub(super) fn on_commit_accepted(&mut self, step: &mut Step<'_>, member_id: &str) {
        if matches!(self.state, State::Stable(_) | State::PreparingRebalance(_)) {
            self.renew_session(step, member_id);
        }
    }

    /// The expired offsets, and whether the group has no others, pending ones included.
    ///
    /// In a group without members, the retention time starts when the last member leaves. In a
    /// stable group of consumers, it starts at the commit, and applies only to topics without a
    /// subscriber. In a group that only stores offsets, it starts at the commit. An expiry time in
    /// the request overrides all of these.
    pub(super) fn expired_offsets(&self, now: Now, retention_ms: i64) -> (Positions, bool) {
        let since_empty = match (&self.protocol_type, &self.state) {
            (Some(_), State::Empty) => self.state_since,
            (Some(kind), State::Stable(_))
                if kind == subscription::CONSUMER && self.subscribed.is_some() =>
            {
                None
            }
            (Some(_), _) | (None, State::Dead) => return (Vec::new(), false),
            (None, _) => None,
        };
        let is_expired = |committed: &Committed| match committed.expires_at {
            Some(at) => now.wall >= at,
            None => {
                let since = since_empty.unwrap_or(committed.committed_at);
                now.wall.0.saturating_sub(since.0) >= retention_ms
            }
        };
        let expired: Positions = self
            .offsets
            .iter()
            .filter(|(topic, _, committed)| !self.is_subscribed(topic) && is_expired(committed))
            // A tombstone would delete the pending offset too.
            .filter(|(topic, partition, _)| !self.pending_offsets.contains(topic, *partition))
            .map(|(topic, partition, _)| (topic.to_owned(), partition))
            .collect();
        let is_all = expired.len() == self.offsets.len() && self.pending_offsets.is_empty();
        (expired, is_all)
    }
}
