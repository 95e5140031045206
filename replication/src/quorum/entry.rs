//! The data that a quorum stores: entries, hard state and snapshots, and their encoding.
//!
//! The encoding is the same on disk and between brokers. Integers are big endian. No protobuf
//! parser reads it.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use varve_protocol::vocabulary::BrokerId;

use super::malformed::{MalformedBytes, SHORT};
use super::terms::TermHistory;

/// One entry of the quorum's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Its log index, from 1, without gaps.
    pub index: u64,
    /// The term of the leader that created it.
    pub term: u64,
    pub payload: Payload,
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// Nothing: a new leader's first entry.
    Empty,
    /// A command of the state machine.
    Data(Bytes),
    /// A membership change, in effect from here on.
    Membership(MembershipChange),
}

/// A membership change. There is one at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    AddVoter(BrokerId),
    /// Adds a member that receives the log and does not vote.
    AddLearner(BrokerId),
    Remove(BrokerId),
}

/// The members of a quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The voters, in order.
    pub voters: Vec<BrokerId>,
    /// The members that receive the log and do not vote, in order.
    pub learners: Vec<BrokerId>,
}

/// State that must be durable before a message is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The newest known term.
    pub term: u64,
    /// The vote of this broker in that term.
    pub vote: Option<BrokerId>,
    /// The last entry that is known to be committed.
    pub commit: u64,
    /// Set until the broker has caught up, if its log may lack what it once confirmed.
    pub doubt: Option<QuorumDoubt>,
}

/// Why a log may lack votes or entries that its broker once confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuorumDoubt {
    /// The log is new, damaged, or shorter than a leader remembers. The quorum stops while a
    /// majority of the voters is in doubt for this reason.
    Lost,
    /// The loss is accepted: an operator has restored the log, or the cluster has replaced its
    /// entries.
    Restored,
}

/// A snapshot that replaces all entries up to `index`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumSnapshot {
    /// The last entry that it covers.
    pub index: u64,
    pub term: u64,
    /// The members as of that entry.
    pub membership: Membership,
    /// The terms of the entries that it covers.
    pub terms: TermHistory,
    /// The state machine.
    pub data: Bytes,
}

const VERSION: u8 = 1;
const VERSION_LOST: u8 = 3;
const VERSION_RESTORED: u8 = 4;
const KIND_EMPTY: u8 = 0xf0;
const KIND_DATA: u8 = 0xf1;
const KIND_ADD_VOTER: u8 = 0xf2;
const KIND_ADD_LEARNER: u8 = 0xf3;
const KIND_REMOVE: u8 = 0xf4;
const KIND_SNAPSHOT: u8 = 0xf5;
/// The maximum number of members, which limits what a decoder allocates.
const MEMBERS_MAX: usize = 4_096;

impl Payload {
    /// The bytes of the payload.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            Self::Empty => out.put_u8(KIND_EMPTY),
            Self::Data(data) => {
                out.reserve(data.len() + 1);
                out.put_u8(KIND_DATA);
                out.put_slice(data);
            }
            Self::Membership(change) => {
                let (kind, broker) = match change {
                    MembershipChange::AddVoter(broker) => (KIND_ADD_VOTER, broker),
                    MembershipChange::AddLearner(broker) => (KIND_ADD_LEARNER, broker),
                    MembershipChange::Remove(broker) => (KIND_REMOVE, broker),
                };
                out.put_u8(kind);
                out.put_i32(broker.0);
            }
        }
        out.freeze()
    }

    /// Decodes a payload.
    ///
    /// # Errors
    /// [`MalformedBytes`].
    pub fn decode(mut bytes: Bytes) -> Result<Self, MalformedBytes> {
        let kind = bytes.try_get_u8().map_err(|_| SHORT)?;
        match kind {
            KIND_EMPTY if bytes.is_empty() => Ok(Self::Empty),
            KIND_DATA => Ok(Self::Data(bytes)),
            KIND_ADD_VOTER | KIND_ADD_LEARNER | KIND_REMOVE if bytes.len() == 4 => {
                let broker = take_member(&mut bytes)?;
                Ok(Self::Membership(match kind {
                    KIND_ADD_VOTER => MembershipChange::AddVoter(broker),
                    KIND_ADD_LEARNER => MembershipChange::AddLearner(broker),
                    _ => MembershipChange::Remove(broker),
                }))
            }
            _ => Err(MalformedBytes("unknown entry type")),
        }
    }
}

impl HardState {
    const BYTES: usize = 22;

    /// The bytes of the state.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(Self::BYTES);
        out.put_u8(match self.doubt {
            None => VERSION,
            Some(QuorumDoubt::Lost) => VERSION_LOST,
            Some(QuorumDoubt::Restored) => VERSION_RESTORED,
        });
        out.put_u64(self.term);
        out.put_u8(u8::from(self.vote.is_some()));
        out.put_i32(self.vote.map_or(0, |vote| vote.0));
        out.put_u64(self.commit);
        out.freeze()
    }

    /// Decodes a state from the beginning of `bytes`, and leaves the rest.
    ///
    /// # Errors
    /// [`MalformedBytes`].
    pub fn decode(bytes: &mut &[u8]) -> Result<Self, MalformedBytes> {
        let doubt = match bytes.first().copied() {
            Some(VERSION) => None,
            Some(VERSION_LOST) => Some(QuorumDoubt::Lost),
            Some(VERSION_RESTORED) => Some(QuorumDoubt::Restored),
            _ => return Err(MalformedBytes("unknown vote format")),
        };
        if bytes.len() < Self::BYTES {
            return Err(SHORT);
        }
        bytes.advance(1);
        let term = bytes.get_u64();
        let has_vote = bytes.get_u8() == 1;
        let vote = has_vote.then_some(BrokerId(bytes.get_i32()));
        let commit = bytes.get_u64();
        Ok(Self { term, vote, commit, doubt })
    }
}

impl QuorumSnapshot {
    /// Encodes membership and state. Index and term are stored separately.
    #[must_use]
    pub fn encode_data(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(self.data.len() + 64);
        out.put_u8(KIND_SNAPSHOT);
        self.membership.encode(&mut out);
        out.put_slice(&self.terms.join(&self.data));
        out.freeze()
    }

    /// Decodes membership and state.
    ///
    /// # Errors
    /// [`MalformedBytes`].
    pub fn decode(index: u64, term: u64, mut bytes: Bytes) -> Result<Self, MalformedBytes> {
        if bytes.try_get_u8().map_err(|_| SHORT)? != KIND_SNAPSHOT {
            return Err(MalformedBytes("unknown snapshot format"));
        }
        let membership = Membership::decode(&mut bytes)?;
        let (terms, data) = TermHistory::split(bytes)?;
        Ok(Self { index, term, membership, terms, data })
    }
}

impl Membership {
    pub(super) fn apply(&mut self, change: MembershipChange) {
        let (MembershipChange::AddVoter(broker)
        | MembershipChange::AddLearner(broker)
        | MembershipChange::Remove(broker)) = change;
        self.voters.retain(|voter| *voter != broker);
        self.learners.retain(|learner| *learner != broker);
        match change {
            MembershipChange::AddVoter(_) => self.voters.push(broker),
            MembershipChange::AddLearner(_) => self.learners.push(broker),
            MembershipChange::Remove(_) => {}
        }
        self.voters.sort_unstable();
        self.learners.sort_unstable();
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        for list in [&self.voters, &self.learners] {
            out.put_u32(u32::try_from(list.len()).expect("members are few"));
            for broker in list {
                out.put_i32(broker.0);
            }
        }
    }

    pub(super) fn decode(bytes: &mut Bytes) -> Result<Self, MalformedBytes> {
        let mut lists = [Vec::new(), Vec::new()];
        for list in &mut lists {
            let count = bytes.try_get_u32().map_err(|_| SHORT)? as usize;
            if count > MEMBERS_MAX || bytes.len() < count * 4 {
                return Err(MalformedBytes("too many quorum members"));
            }
            *list = (0..count).map(|_| take_member(bytes)).collect::<Result<_, _>>()?;
        }
        let [voters, learners] = lists;
        Ok(Self { voters, learners })
    }
}

/// Reads the ID of a member. The raft crate cannot represent a negative one.
fn take_member(bytes: &mut Bytes) -> Result<BrokerId, MalformedBytes> {
    match bytes.try_get_i32().map_err(|_| SHORT)? {
        id @ 0.. => Ok(BrokerId(id)),
        _ => Err(MalformedBytes("negative broker ID")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: the decoder accepted such an ID, and its conversion for the raft crate panicked.
    #[test]
    fn a_negative_broker_id_is_malformed() {
        for (id, is_valid) in [(0, true), (-1, false)] {
            let change = Payload::Membership(MembershipChange::AddVoter(BrokerId(id)));
            assert_eq!(Payload::decode(change.encode()).is_ok(), is_valid);
            let mut bytes = BytesMut::new();
            Membership { voters: vec![BrokerId(1)], learners: vec![BrokerId(id)] }
                .encode(&mut bytes);
            assert_eq!(Membership::decode(&mut bytes.freeze()).is_ok(), is_valid);
        }
    }
}
