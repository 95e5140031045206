//! What a quorum reports about itself.

use raft::StateRole;

use super::entry::Membership;
use super::node::Quorum;
use super::raft_ids::broker_id;
use super::vocabulary::{QuorumRole, QuorumStatus};

impl Quorum {
    /// Term and leader.
    #[must_use]
    pub fn role(&self) -> QuorumRole {
        let raft = &self.node.raft;
        QuorumRole {
            term: raft.term,
            leader: broker_id(raft.leader_id),
            is_leader: raft.state == StateRole::Leader,
        }
    }

    /// Whether this broker leads and has applied all entries of its log. Only then does its state
    /// contain every entry that is or may still be committed, including those that it proposed
    /// itself before its disk was full.
    #[must_use]
    pub fn is_ready_to_lead(&self) -> bool {
        self.node.raft.state == StateRole::Leader
            && self.node.raft.commit_to_current_term()
            && self.applied == self.last()
    }

    /// The members as of the last applied entry.
    #[must_use]
    pub fn membership(&self) -> Membership {
        self.node.store().membership().clone()
    }

    /// The last entry of the log.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    /// The state of the quorum.
    #[must_use]
    pub fn status(&self) -> QuorumStatus {
        let raft = &self.node.raft;
        let mut matched = Vec::new();
        if raft.state == StateRole::Leader {
            for (id, progress) in raft.prs().iter() {
                matched.extend(broker_id(*id).map(|broker| (broker, progress.matched)));
            }
            matched.sort_unstable();
        }
        QuorumStatus {
            role: self.role(),
            commit: raft.raft_log.committed,
            applied: self.applied,
            last: self.last(),
            membership: self.membership(),
            first_voters: self.options.voters.clone(),
            matched,
            doubt: self.doubt(),
            is_catching_up: self.catch_up.is_some(),
        }
    }

    /// Whether [`Self::status`] would return the same value again. Most steps do not change it, and
    /// calling it allocates.
    #[must_use]
    pub fn is_unchanged(&self, status: &QuorumStatus) -> bool {
        let raft = &self.node.raft;
        let progress =
            || raft.prs().iter().filter_map(|(id, at)| Some((broker_id(*id)?, at.matched)));
        let has_matched = match raft.state {
            StateRole::Leader => {
                progress().all(|known| status.matched.contains(&known))
                    && progress().count() == status.matched.len()
            }
            _ => status.matched.is_empty(),
        };
        has_matched
            && status.role == self.role()
            && status.commit == raft.raft_log.committed
            && status.applied == self.applied
            && status.last == self.last()
            && status.membership == *self.node.store().membership()
            && status.doubt == self.doubt()
            && status.is_catching_up == self.catch_up.is_some()
            && status.first_voters == self.options.voters
    }
}
