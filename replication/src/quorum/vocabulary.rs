//! The inputs and outputs of a quorum.

use bytes::Bytes;
use thiserror::Error;
use varve_protocol::vocabulary::BrokerId;

use super::entry::{HardState, LogEntry, Membership, QuorumDoubt, QuorumSnapshot};
use super::malformed::MalformedBytes;

/// The settings of a quorum.
#[derive(Clone, Debug)]
pub struct QuorumOptions {
    pub id: BrokerId,
    /// The voters before the first membership change in the log; the same on every broker.
    pub voters: Vec<BrokerId>,
    /// The voters in this broker's configuration. If the log has no other voter than this broker, it
    /// may be from before the cluster grew, so a start also waits for these.
    pub configured_voters: Vec<BrokerId>,
    /// An election starts after this many ticks without a leader, up to twice as many.
    pub election_ticks: usize,
    /// The interval between a leader's heartbeats.
    pub heartbeat_ticks: usize,
    /// The seed for election timeouts. The same seed gives the same run.
    pub seed: u64,
}

/// The state that was recovered from disk.
#[derive(Clone, Debug, Default)]
pub struct RecoveredQuorum {
    /// The hard state; `None` if the log has none.
    pub hard_state: Option<HardState>,
    /// The newest snapshot.
    pub snapshot: Option<QuorumSnapshot>,
    /// The entries after it.
    pub entries: Vec<LogEntry>,
}

/// The first part of a step.
#[derive(Debug, Default)]
pub struct QuorumStep {
    /// Messages that can be sent before anything is durable.
    pub messages: Vec<(BrokerId, Bytes)>,
    /// What must be durable before [`Quorum::on_persisted`](super::Quorum::on_persisted) is called.
    pub persist: Option<Persist>,
    /// The last round of [`Quorum::confirm`](super::Quorum::confirm) that a majority has confirmed:
    /// this broker led after that call.
    pub confirmed: Option<u64>,
}

/// Data to write and sync, in this order: the snapshot, the entries, the hard state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Persist {
    /// A leader's snapshot; it replaces all entries.
    pub snapshot: Option<QuorumSnapshot>,
    /// New entries. They replace existing entries from the first new index on.
    pub entries: Vec<LogEntry>,
    pub hard_state: Option<HardState>,
    /// Whether the hard state needs a sync of its own: a newly committed entry has changed the
    /// members, who decide elections, the doubt has changed, or no entries have followed a commit.
    /// Otherwise the commit index need not be durable.
    pub is_kept: bool,
}

/// The second part of a step.
#[derive(Debug, Default)]
pub struct QuorumDone {
    /// Messages that can be sent now.
    pub messages: Vec<(BrokerId, Bytes)>,
    /// A state that replaces the applied one.
    pub snapshot: Option<QuorumSnapshot>,
    /// Entries to apply, in order.
    pub committed: Vec<LogEntry>,
}

/// The leader, and its term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuorumRole {
    pub term: u64,
    /// Its leader, if it is known.
    pub leader: Option<BrokerId>,
    /// Whether that is this broker.
    pub is_leader: bool,
}

/// The state of the quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumStatus {
    /// Term and leader.
    pub role: QuorumRole,
    /// The last committed entry.
    pub commit: u64,
    /// The last entry that was handed out to be applied.
    pub applied: u64,
    /// The last entry.
    pub last: u64,
    pub membership: Membership,
    /// The voters at the first entry of the log.
    pub first_voters: Vec<BrokerId>,
    /// On the leader: the last entry that each member is known to have.
    pub matched: Vec<(BrokerId, u64)>,
    /// Why the log may lack what this broker once confirmed.
    pub doubt: Option<QuorumDoubt>,
    /// Whether this broker still has to catch up after its start, or after it lost entries.
    pub is_catching_up: bool,
}

/// An accepted proposal. Once an entry with this index is committed, the proposal has succeeded if
/// the terms are equal, and failed otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Proposed {
    pub term: u64,
    pub index: u64,
}

/// Why a proposal was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// This broker does not lead.
    #[error("this broker is not the quorum leader")]
    NotLeader,
    /// There are too many uncommitted proposals, or a leadership transfer is in progress.
    #[error("the quorum leader is busy, try again")]
    Busy,
    #[error("another quorum membership change is in progress")]
    MembershipPending,
}

/// Why a message was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum MessageError {
    /// It does not decode.
    #[error("malformed quorum message: {0}")]
    Malformed(#[from] MalformedBytes),
    #[error("the message is addressed to another broker")]
    Misdirected,
    /// The sender is not the one in the message.
    #[error("the message claims to be from another broker")]
    Forged,
    /// Brokers do not send this kind of message to each other.
    #[error("brokers do not send this type of message to each other")]
    Local,
    /// It contradicts this broker's log: one of the two has lost a part of its log.
    #[error("the message conflicts with this broker's log: {0}")]
    Contradiction(&'static str),
}
