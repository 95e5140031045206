//! Creating a quorum from what was recovered.

use std::collections::{BTreeMap, VecDeque};

use raft::{Config, INVALID_ID, RawNode, eraftpb};
use varve_protocol::vocabulary::BrokerId;
use varve_sabotage::{self as sabotage, Sabotage};

use super::backoff::ElectionBackoff;
use super::catch_up::CatchUp;
use super::convert::raft_entry;
use super::entry::{HardState, LogEntry, Membership, MembershipChange, Payload, QuorumDoubt};
use super::node::Quorum;
use super::raft_ids::{broker_id, raft_id};
use super::store::Store;
use super::timeouts::ElectionTimeouts;
use super::vocabulary::{QuorumOptions, RecoveredQuorum};

/// The maximum bytes of entries in one message. A larger entry is sent alone.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Unacknowledged append messages for each follower.
const MESSAGES_IN_FLIGHT_MAX: usize = 64;
/// The maximum bytes of uncommitted proposals.
const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;

impl Quorum {
    /// Loads the recovered log. Returns all committed entries after the snapshot again, but not the
    /// snapshot. A sole voter becomes the leader within its first steps.
    ///
    /// # Panics
    /// If the options are invalid (no voters, no ticks), or there is a gap in the entries.
    #[must_use]
    pub fn new(options: &QuorumOptions, recovered: RecoveredQuorum) -> Self {
        assert!(!options.voters.is_empty(), "a quorum has voters");
        let catch_up = begin_catch_up(options, &recovered);
        let RecoveredQuorum { hard_state, snapshot, entries } = recovered;
        let (applied, applied_term) =
            snapshot.as_ref().map_or((0, 0), |snapshot| (snapshot.index, snapshot.term));
        let known = hard_state.unwrap_or_default();
        let commit = known.commit.max(applied).max(known_committed(&entries));
        let mut bootstrap = Membership { voters: options.voters.clone(), learners: Vec::new() };
        bootstrap.voters.sort_unstable();
        let mut members =
            snapshot.as_ref().map_or_else(|| bootstrap.clone(), |known| known.membership.clone());
        for change in membership_changes(&entries).filter(|(index, _)| *index <= commit) {
            members.apply(change.1);
        }
        let entries: VecDeque<_> = entries.iter().map(raft_entry).collect();
        let last_term = entries.back().map_or(applied_term, |entry| entry.term);
        let hard_state = eraftpb::HardState {
            // A damaged log can have entries but no hard state.
            term: known.term.max(last_term),
            vote: known.vote.map_or(INVALID_ID, raft_id),
            commit,
            ..eraftpb::HardState::default()
        };
        let store = Store::new(hard_state, &bootstrap, &members, snapshot.as_ref(), entries);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&config(options, applied), store, &logger);
        let mut quorum = Self {
            node: node.expect("the options were checked, and the log is without gaps"),
            id: options.id,
            options: options.clone(),
            open_step: None,
            applied,
            applied_term,
            timeouts: ElectionTimeouts::new(options.seed, options.id),
            backoff: ElectionBackoff::new(),
            next_campaign: None,
            saved_doubt: catch_up.as_ref().and_then(CatchUp::doubt),
            catch_up,
            nonce: options.seed,
            applied_by: BTreeMap::new(),
            outbox: Vec::new(),
            has_old_voter: false,
            unverified_term: None,
            has_diverged: false,
            members_as_of: commit,
            has_unsaved_state: false,
            saved_commit: (commit, 0),
            snapshot_ticks: 0,
        };
        quorum.finish_catch_up();
        if quorum.membership().voters == [options.id] {
            quorum.campaign();
        }
        quorum.draw_timeout();
        quorum
    }

    /// Adopts the first voters of an existing cluster instead of those in this broker's
    /// configuration file. The log's membership changes are based on them. Call it between steps,
    /// and make the voters durable together with the returned state.
    ///
    /// # Panics
    /// If there is a log already.
    pub fn adopt_voters(&mut self, voters: Vec<BrokerId>) -> HardState {
        assert_eq!(self.node.raft.raft_log.last_index(), 0, "the log has its voters");
        let doubt = self.doubt().unwrap_or(QuorumDoubt::Lost);
        self.restart_empty(voters, doubt)
    }

    /// Continues with an empty log; see [`Self::has_diverged`]. Call it between steps, and replace
    /// the durable log by one that has only the returned state.
    pub fn discard_log(&mut self) -> HardState {
        let voters = self.options.voters.clone();
        // The only first voter must not take its empty log for that of the whole cluster.
        let doubt = if voters == [self.id] { QuorumDoubt::Lost } else { QuorumDoubt::Restored };
        self.restart_empty(voters, doubt)
    }

    fn restart_empty(&mut self, voters: Vec<BrokerId>, doubt: QuorumDoubt) -> HardState {
        let raft = &self.node.raft;
        // A broker with a term never creates a cluster.
        let term = raft.term.max(1);
        let vote = broker_id(raft.vote);
        let state = HardState { term, vote, commit: 0, doubt: Some(doubt) };
        let seed = self.nonce.wrapping_add(1);
        let options = QuorumOptions { voters, seed, ..self.options.clone() };
        let recovered = RecoveredQuorum { hard_state: Some(state), ..RecoveredQuorum::default() };
        *self = Self::new(&options, recovered);
        state
    }
}

fn begin_catch_up(options: &QuorumOptions, recovered: &RecoveredQuorum) -> Option<CatchUp> {
    let is_empty = recovered.snapshot.is_none() && recovered.entries.is_empty();
    // A new disk may replace one that had votes and entries.
    let new = HardState { doubt: is_empty.then_some(QuorumDoubt::Lost), ..HardState::default() };
    let HardState { term, doubt, .. } = recovered.hard_state.unwrap_or(new);
    if doubt.is_none() && sabotage::is_on(Sabotage::TrustOldMetadata) {
        return None;
    }
    Some(CatchUp::new(options, doubt, is_empty && term == 0))
}

/// The configuration of the raft crate.
fn config(options: &QuorumOptions, applied: u64) -> Config {
    Config {
        id: raft_id(options.id),
        election_tick: options.election_ticks,
        heartbeat_tick: options.heartbeat_ticks,
        min_election_tick: options.election_ticks,
        max_election_tick: 2 * options.election_ticks,
        applied,
        max_size_per_msg: MESSAGE_BYTES_MAX,
        max_inflight_msgs: MESSAGES_IN_FLIGHT_MAX,
        max_uncommitted_size: UNCOMMITTED_BYTES_MAX,
        check_quorum: true,
        pre_vote: true,
        ..Config::default()
    }
}

/// The membership changes, with their log positions.
fn membership_changes(
    entries: &[LogEntry],
) -> impl DoubleEndedIterator<Item = (u64, MembershipChange)> {
    entries.iter().filter_map(|entry| match entry.payload {
        Payload::Membership(change) => Some((entry.index, change)),
        _ => None,
    })
}

/// How much of a log is certainly committed, whatever the hard state contains: a membership change
/// is proposed only after the previous one was applied. Without this, a restarted broker could
/// count votes by a former membership that has no common majority with the current one.
fn known_committed(entries: &[LogEntry]) -> u64 {
    membership_changes(entries).rev().nth(1).map_or(0, |(index, _)| index)
}
