//! The quorum: raft over a log that the owner keeps on its disk. Does no IO.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{INVALID_ID, ProgressState, RawNode, Ready, StateRole};
use varve_protocol::vocabulary::BrokerId;

use super::backoff::ElectionBackoff;
use super::catch_up::CatchUp;
use super::convert::conf_change;
use super::entry::{MembershipChange, QuorumDoubt, QuorumSnapshot};
use super::guard::{check_message, is_between_brokers, is_stale_rejection, shows_divergence};
use super::message;
use super::raft_ids::raft_id;
use super::report::{LogMessage, Position};
use super::store::Store;
use super::timeouts::ElectionTimeouts;
use super::vocabulary::{MessageError, ProposeError, Proposed, QuorumOptions};

/// After the leader's process has died, a voter repeats its campaign after this many ticks: the
/// other voters may not have detected the failure yet.
const CAMPAIGN_AGAIN_TICKS: usize = 2;
const CAMPAIGNS_MAX: usize = 5;
/// A follower that has not acknowledged a snapshot after this many ticks receives it again.
const SNAPSHOT_TICKS_MAX: usize = 200;
/// The commit index is stored with the next entries, or else after this many ticks. A broker can
/// detect only for a stored commit index that the cluster has replaced its entries.
const COMMIT_TICKS_MAX: usize = 4;

/// The quorum. Steps with [`Self::poll`]; see the module.
pub struct Quorum {
    pub(super) node: RawNode<Store>,
    pub(super) id: BrokerId,
    pub(super) options: QuorumOptions,
    /// The step that [`Self::poll`] has returned and [`Self::on_persisted`] completes.
    pub(super) open_step: Option<OpenStep>,
    pub(super) applied: u64,
    pub(super) applied_term: u64,
    pub(super) timeouts: ElectionTimeouts,
    pub(super) backoff: ElectionBackoff,
    pub(super) next_campaign: Option<NextCampaign>,
    /// None once this broker has caught up.
    pub(super) catch_up: Option<CatchUp>,
    /// Identifies the queries of the current catch-up.
    pub(super) nonce: u64,
    /// For each broker, an entry that it is known to have applied.
    pub(super) applied_by: BTreeMap<BrokerId, u64>,
    /// Queries and reports for the next step.
    pub(super) outbox: Vec<(BrokerId, Bytes)>,
    /// This broker has a pre-vote from a voter whose log may be an old copy.
    pub(super) has_old_voter: bool,
    /// The term in which this broker has caught up without the reports of all voters. Its leader may have
    /// been deposed, so the log may still be an old copy. Ends with a vote that skips terms.
    pub(super) unverified_term: Option<u64>,
    pub(super) has_diverged: bool,
    /// Membership changes up to this entry were already in effect when the log was loaded.
    pub(super) members_as_of: u64,
    /// The hard state has to be made durable with the next step.
    pub(super) has_unsaved_state: bool,
    /// The durable commit index, and the number of ticks for which it has been out of date.
    pub(super) saved_commit: (u64, usize),
    /// The durable doubt. Other brokers learn that a doubt has ended only when that is durable.
    pub(super) saved_doubt: Option<QuorumDoubt>,
    /// Ticks since unacknowledged snapshots were last checked.
    pub(super) snapshot_ticks: usize,
}

/// A step that is not complete yet.
pub(super) enum OpenStep {
    Raft(Box<Ready>),
    /// Raft has no work. The step sends queries and reports, or makes the hard state durable.
    Own,
}

/// The next attempt to become leader, after the process of the former one has died.
pub(super) struct NextCampaign {
    after_ticks: usize,
    /// The number of remaining attempts, including this one.
    remaining: usize,
}

impl std::fmt::Debug for Quorum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Quorum").field("id", &self.id).field("status", &self.status()).finish()
    }
}

impl Quorum {
    /// The clock has ticked.
    pub fn on_tick(&mut self) {
        self.tick_catch_up();
        let raft = &mut self.node.raft;
        if !self.backoff.on_tick(raft) {
            // Raft's tick adds it again, and also sends the heartbeats.
            raft.election_elapsed = raft.election_elapsed.saturating_sub(1);
        }
        if self.node.raft.state == StateRole::Leader || self.may_campaign() {
            self.node.tick();
        } else {
            self.tick_without_campaign();
        }
        self.draw_timeout();
        let (commit, ticks) = &mut self.saved_commit;
        *ticks += usize::from(*commit < self.node.raft.raft_log.committed);
        self.has_unsaved_state |= *ticks >= COMMIT_TICKS_MAX;
        self.snapshot_ticks += 1;
        if self.snapshot_ticks >= SNAPSHOT_TICKS_MAX {
            self.snapshot_ticks = 0;
            self.probe_stalled_followers();
        }
        if let Some(next) = self.next_campaign.take() {
            self.continue_campaigns(next);
        }
    }

    fn tick_without_campaign(&mut self) {
        let raft = &mut self.node.raft;
        raft.election_elapsed += 1;
        if raft.leader_id != INVALID_ID && raft.election_elapsed >= 2 * raft.election_timeout() {
            let term = raft.term;
            raft.become_follower(term, INVALID_ID);
        }
    }

    fn continue_campaigns(&mut self, next: NextCampaign) {
        let NextCampaign { after_ticks, remaining } = next;
        if self.node.raft.leader_id != INVALID_ID || remaining == 0 {
            return;
        }
        self.next_campaign = Some(if after_ticks > 0 {
            NextCampaign { after_ticks: after_ticks - 1, remaining }
        } else {
            self.campaign();
            NextCampaign { after_ticks: CAMPAIGN_AGAIN_TICKS, remaining: remaining - 1 }
        });
    }

    /// A message from broker `from`. The connection has authenticated the sender.
    ///
    /// # Errors
    /// [`MessageError`]; then nothing has changed.
    pub fn on_message(&mut self, from: BrokerId, bytes: Bytes) -> Result<(), MessageError> {
        if self.has_diverged {
            return Ok(());
        }
        match LogMessage::decode(bytes.clone())? {
            Some(LogMessage::Query(query)) => self.on_query(from, query),
            Some(LogMessage::Report(report)) => self.on_report(from, report),
            None => self.on_raft_message(from, message::decode(bytes)?)?,
        }
        self.draw_timeout();
        Ok(())
    }

    fn on_raft_message(
        &mut self,
        from: BrokerId,
        mut message: Message,
    ) -> Result<(), MessageError> {
        if message.to != raft_id(self.id) {
            return Err(MessageError::Misdirected);
        }
        if message.from != raft_id(from) {
            return Err(MessageError::Forged);
        }
        if !is_between_brokers(message.msg_type) {
            return Err(MessageError::Local);
        }
        check_message(&self.node.raft, &message).map_err(MessageError::Contradiction)?;
        if self.has_led_alone(from) || is_stale_rejection(&self.node.raft, &message) {
            return Ok(());
        }
        if shows_divergence(&self.node.raft, &message) {
            self.on_contradicting_leader(from, message.term);
            return Ok(());
        }
        // The commit index of a heartbeat is an entry that this broker has acknowledged.
        if message.msg_type == MessageType::MsgHeartbeat
            && message.term >= self.node.raft.term
            && !self
                .check_acknowledged(Position { term: message.commit_term, index: message.commit })
        {
            message.commit = 0;
        }
        self.backoff.on_message(&self.node.raft, &message);
        self.step_restricted(message);
        Ok(())
    }

    /// A connection to or from another broker was opened. Earlier messages may be lost.
    pub fn on_peer_connected(&mut self, peer: BrokerId) {
        let raft = &mut self.node.raft;
        if raft.state == StateRole::Leader
            && let Some(progress) = raft.mut_prs().get_mut(raft_id(peer))
            && progress.state == ProgressState::Snapshot
        {
            progress.snapshot_failure();
            progress.become_probe();
        }
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.on_peer_connected(peer);
            self.send_query(peer);
        }
    }

    /// Whether a member needs a newer snapshot than the current one, because it is not part of that
    /// one's membership.
    #[must_use]
    pub fn is_snapshot_wanted(&self) -> bool {
        self.node.store().is_snapshot_wanted()
    }

    /// The process of a broker has died. If it was the leader, this broker soon campaigns, without
    /// waiting for the election timeout.
    pub fn on_peer_lost(&mut self, broker: BrokerId) {
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.on_peer_lost(broker);
        }
        let raft_id = raft_id(broker);
        if self.node.raft.state == StateRole::Leader {
            self.node.report_unreachable(raft_id);
            return;
        }
        if self.node.raft.leader_id != raft_id {
            return;
        }
        // Forgetting the leader also ends the lease that makes this voter ignore other candidates.
        let term = self.node.raft.term;
        self.node.raft.become_follower(term, INVALID_ID);
        self.draw_timeout();
        let voters = self.membership().voters;
        let candidates: Vec<BrokerId> =
            voters.into_iter().filter(|voter| *voter != broker).collect();
        let Some(position) = candidates.iter().position(|successor| *successor == self.id) else {
            return;
        };
        // The candidates campaign one after the other, so that votes are not split. The first one
        // depends on the term.
        let turn = usize::try_from(term % candidates.len() as u64).expect("it is below a length");
        let rank = (position + candidates.len() - turn) % candidates.len();
        if rank == 0 {
            self.campaign();
        }
        self.next_campaign = Some(NextCampaign {
            after_ticks: CAMPAIGN_AGAIN_TICKS * (rank + 1),
            remaining: CAMPAIGNS_MAX,
        });
    }

    /// Proposes a command.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub fn propose(&mut self, data: &[u8]) -> Result<Proposed, ProposeError> {
        if self.node.raft.state != StateRole::Leader {
            return Err(ProposeError::NotLeader);
        }
        self.node.propose(Vec::new(), data.to_vec()).map_err(|_| ProposeError::Busy)?;
        Ok(self.last_proposed())
    }

    /// Proposes a membership change.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub fn propose_membership(
        &mut self,
        change: MembershipChange,
    ) -> Result<Proposed, ProposeError> {
        if self.node.raft.state != StateRole::Leader {
            return Err(ProposeError::NotLeader);
        }
        if self.node.raft.has_pending_conf() {
            return Err(ProposeError::MembershipPending);
        }
        let change = conf_change(change);
        self.node.propose_conf_change(Vec::new(), change).map_err(|_| ProposeError::Busy)?;
        Ok(self.last_proposed())
    }

    /// Asks the voters whether this broker still leads. [`QuorumStep::confirmed`] returns the round
    /// once a majority has confirmed it. That never happens if this broker does not lead, or has
    /// not committed an entry in its term. Rounds must increase. A round that is not urgent costs
    /// no message: it uses the next heartbeat, and is confirmed at most one heartbeat interval
    /// later. Source: Ongaro's thesis, §6.4 (read-only queries).
    ///
    /// [`QuorumStep::confirmed`]: super::QuorumStep::confirmed
    pub fn confirm(&mut self, round: u64, is_urgent: bool) {
        let raft = &mut self.node.raft;
        if raft.state != StateRole::Leader || !raft.commit_to_current_term() {
            return;
        }
        let context = round.to_be_bytes().to_vec();
        // A sole voter receives no responses to heartbeats.
        if is_urgent || raft.prs().is_singleton() {
            self.node.read_index(context);
            return;
        }
        let mut request = Message::default();
        request.set_msg_type(MessageType::MsgReadIndex);
        request.set_entries(vec![Entry { data: context.into(), ..Entry::default() }].into());
        let committed = raft.raft_log.committed;
        let own = raft.id;
        raft.read_only.add_request(committed, request, own);
    }

    /// Transfers leadership to another voter, if this broker leads.
    pub fn transfer_leadership(&mut self, to: BrokerId) {
        if self.node.raft.state == StateRole::Leader && to != self.id {
            self.node.transfer_leader(raft_id(to));
        }
    }

    /// Creates a snapshot of the state machine as of the last applied entry. It replaces all
    /// entries up to that one. The caller makes it durable.
    pub fn snapshot(&mut self, data: Bytes) -> QuorumSnapshot {
        let membership = self.membership();
        let index = self.applied;
        let term = self.applied_term;
        let terms = self.node.mut_store().compact(index, term, &membership, &data);
        QuorumSnapshot { index, term, membership, terms, data }
    }

    /// Probes followers that have not acknowledged a snapshot for too long.
    fn probe_stalled_followers(&mut self) {
        if self.node.raft.state == StateRole::Leader {
            for (_, progress) in self.node.raft.mut_prs().iter_mut() {
                if progress.state == ProgressState::Snapshot {
                    progress.snapshot_failure();
                    progress.become_probe();
                }
            }
        }
    }

    fn last_proposed(&self) -> Proposed {
        Proposed { term: self.node.raft.term, index: self.node.raft.raft_log.last_index() }
    }

    pub(super) fn campaign(&mut self) {
        if !self.may_campaign() {
            return;
        }
        self.skip_terms_if_sole();
        // An error means that this broker is a learner, or already leads.
        let _ = self.node.campaign();
        self.draw_timeout();
    }

    /// Replaces the election timeout that the raft crate has drawn; see [`ElectionTimeouts`].
    pub(super) fn draw_timeout(&mut self) {
        let raft = &mut self.node.raft;
        let timeout = self.timeouts.next(raft.election_elapsed, raft.election_timeout());
        raft.set_randomized_election_timeout(timeout);
    }
}
