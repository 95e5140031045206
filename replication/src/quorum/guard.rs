//! Checks messages against this broker's log. The raft crate ends the process if two logs
//! contradict each other. Such messages are rejected here instead: their sender may have lost its
//! disk, or may be malicious.

use raft::eraftpb::{ConfState, Message, MessageType};
use raft::{Raft, StateRole, Storage};

use super::report::Position;
use super::terms::TermHistory;

/// # Errors
/// Returns what is wrong with the message.
pub(super) fn check_message<S: Storage>(
    raft: &Raft<S>,
    message: &Message,
) -> Result<(), &'static str> {
    match message.msg_type {
        MessageType::MsgAppend => check_entries(message),
        MessageType::MsgSnapshot => {
            TermHistory::split(message.get_snapshot().data.clone()).map_err(|error| error.0)?;
            check_members(message.get_snapshot().get_metadata().get_conf_state())
        }
        MessageType::MsgAppendResponse
            if message.term == raft.term && raft.state == StateRole::Leader =>
        {
            let last = raft.raft_log.last_index();
            if message.index > last || message.reject_hint > last {
                return Err("the follower's log ends after the leader's");
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Whether a follower rejects an append at or before an entry that it has acknowledged. Either the
/// rejection is late, or the follower has lost entries, which its query then shows.
///
/// While it probes a follower, `raft` 0.7 would go back behind the acknowledged entries.
pub(super) fn is_stale_rejection<S: Storage>(raft: &Raft<S>, message: &Message) -> bool {
    message.msg_type == MessageType::MsgAppendResponse
        && message.reject
        && message.term == raft.term
        && raft.state == StateRole::Leader
        && raft.prs().get(message.from).is_some_and(|progress| message.index <= progress.matched)
}

/// Whether a message of the current leader shows that the leader lacks an entry that this broker
/// has committed.
pub(super) fn shows_divergence<S: Storage>(raft: &Raft<S>, message: &Message) -> bool {
    let contradicts = |term, index| contradicts_committed(raft, Position { term, index });
    // A former leader may have entries that were never committed.
    if message.term < raft.term {
        return false;
    }
    match message.msg_type {
        MessageType::MsgAppend => {
            contradicts(message.log_term, message.index)
                || message.entries.iter().any(|entry| contradicts(entry.term, entry.index))
        }
        MessageType::MsgHeartbeat => contradicts(message.commit_term, message.commit),
        MessageType::MsgSnapshot => {
            let snapshot = message.get_snapshot();
            let committed = raft.raft_log.committed;
            let (terms, _) = TermHistory::split(snapshot.data.clone()).unwrap_or_default();
            contradicts(snapshot.get_metadata().term, snapshot.get_metadata().index)
                || terms.term_at(committed).is_some_and(|term| contradicts(term, committed))
        }
        _ => false,
    }
}

/// Whether no log can have both this entry and the committed entries of this broker.
pub(super) fn contradicts_committed<S: Storage>(raft: &Raft<S>, entry: Position) -> bool {
    let committed = position(raft, raft.raft_log.committed);
    if entry.term == 0 {
        return false;
    }
    if entry.index > committed.index {
        return entry.term < committed.term;
    }
    match position(raft, entry.index).term {
        0 => entry.term > committed.term,
        own => own != entry.term,
    }
}

/// The position of an entry. The term is 0 if the log does not have the entry.
pub(super) fn position<S: Storage>(raft: &Raft<S>, index: u64) -> Position {
    Position { term: raft.raft_log.term(index).unwrap_or(0), index }
}

fn check_entries(message: &Message) -> Result<(), &'static str> {
    let mut index = message.index;
    let mut term = message.log_term;
    for entry in &message.entries {
        if Some(entry.index) != index.checked_add(1) {
            return Err("the entry indexes are not consecutive");
        }
        if entry.term < term || entry.term > message.term {
            return Err("the entry terms decrease, or exceed the message's term");
        }
        index = entry.index;
        term = entry.term;
    }
    Ok(())
}

fn check_members(members: &ConfState) -> Result<(), &'static str> {
    let mut all: Vec<u64> = members.voters.iter().chain(&members.learners).copied().collect();
    let count = all.len();
    all.sort_unstable();
    all.dedup();
    if members.voters.is_empty() || all.len() != count || all.first() == Some(&0) {
        return Err("the snapshot has an invalid list of quorum members");
    }
    Ok(())
}

/// The kinds of message that go from one broker to another.
pub(super) fn is_between_brokers(kind: MessageType) -> bool {
    matches!(
        kind,
        MessageType::MsgAppend
            | MessageType::MsgAppendResponse
            | MessageType::MsgRequestVote
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgSnapshot
            | MessageType::MsgHeartbeat
            | MessageType::MsgHeartbeatResponse
            | MessageType::MsgTimeoutNow
    )
}
