//! The messages by which a broker that catches up learns about the logs of the others. They are
//! not part of Raft. Source: the recovery protocol of Viewstamped Replication (Liskov and Cowling,
//! 2012, §4.3).

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::entry::{Membership, QuorumDoubt};
use super::malformed::{MalformedBytes, SHORT};

/// The first byte of a message. Raft's messages begin with 1.
const KIND_QUERY: u8 = 2;
const KIND_REPORT: u8 = 3;

/// The position of an entry. Of two logs, the one with the greater last position is more up to date
/// (Raft §5.4.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) term: u64,
    pub(super) index: u64,
}

/// Asks for a [`Report`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Query {
    /// Shows that a report was created after the sender began to catch up.
    pub(super) nonce: u64,
    /// The sender's last entry.
    pub(super) last: Position,
    /// The last entry that the sender knows to be committed.
    pub(super) committed: Position,
}

/// The state of the sender's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Report {
    /// The nonce of the query.
    pub(super) nonce: u64,
    pub(super) term: u64,
    pub(super) last: Position,
    pub(super) committed: Position,
    /// The last entry that the receiver is known to have had. Its term is 0 if that is unknown.
    pub(super) acknowledged: Position,
    pub(super) doubt: Option<QuorumDoubt>,
    /// The two brokers have committed different entries.
    pub(super) has_diverged: bool,
    pub(super) membership: Membership,
}

/// A query or a report.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LogMessage {
    Query(Query),
    Report(Report),
}

impl LogMessage {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(128);
        match self {
            Self::Query(query) => {
                out.put_u8(KIND_QUERY);
                out.put_u64(query.nonce);
                query.last.encode(&mut out);
                query.committed.encode(&mut out);
            }
            Self::Report(report) => {
                out.put_u8(KIND_REPORT);
                out.put_u64(report.nonce);
                out.put_u64(report.term);
                for position in [report.last, report.committed, report.acknowledged] {
                    position.encode(&mut out);
                }
                out.put_u8(match report.doubt {
                    None => 0,
                    Some(QuorumDoubt::Lost) => 1,
                    Some(QuorumDoubt::Restored) => 2,
                });
                out.put_u8(u8::from(report.has_diverged));
                report.membership.encode(&mut out);
            }
        }
        out.freeze()
    }

    /// Returns `None` for other kinds of message.
    pub(super) fn decode(mut bytes: Bytes) -> Result<Option<Self>, MalformedBytes> {
        let message = match bytes.try_get_u8() {
            Ok(KIND_QUERY) => Self::Query(Query {
                nonce: bytes.try_get_u64().map_err(|_| SHORT)?,
                last: Position::decode(&mut bytes)?,
                committed: Position::decode(&mut bytes)?,
            }),
            Ok(KIND_REPORT) => Self::Report(Report {
                nonce: bytes.try_get_u64().map_err(|_| SHORT)?,
                term: bytes.try_get_u64().map_err(|_| SHORT)?,
                last: Position::decode(&mut bytes)?,
                committed: Position::decode(&mut bytes)?,
                acknowledged: Position::decode(&mut bytes)?,
                doubt: match bytes.try_get_u8().map_err(|_| SHORT)? {
                    0 => None,
                    1 => Some(QuorumDoubt::Lost),
                    2 => Some(QuorumDoubt::Restored),
                    _ => return Err(MalformedBytes("unknown kind of doubt")),
                },
                has_diverged: bytes.try_get_u8().map_err(|_| SHORT)? != 0,
                membership: Membership::decode(&mut bytes)?,
            }),
            _ => return Ok(None),
        };
        if !bytes.is_empty() {
            return Err(MalformedBytes("bytes remain after the end of the message"));
        }
        Ok(Some(message))
    }
}

impl Position {
    fn encode(self, out: &mut BytesMut) {
        out.put_u64(self.term);
        out.put_u64(self.index);
    }

    fn decode(bytes: &mut Bytes) -> Result<Self, MalformedBytes> {
        let mut number = || bytes.try_get_u64().map_err(|_| SHORT);
        Ok(Self { term: number()?, index: number()? })
    }
}

#[cfg(test)]
mod tests {
    use varve_protocol::vocabulary::BrokerId;

    use super::*;

    #[test]
    fn messages_round_trip_and_truncations_are_rejected() {
        let at = |term, index| Position { term, index };
        let query = Query { nonce: 1, last: at(2, 3), committed: at(4, 5) };
        let report = Report {
            nonce: 1,
            term: 2,
            last: at(3, 4),
            committed: at(5, 6),
            acknowledged: at(7, 8),
            doubt: Some(QuorumDoubt::Restored),
            has_diverged: true,
            membership: Membership { voters: vec![BrokerId(1)], learners: vec![BrokerId(9)] },
        };
        for message in [LogMessage::Query(query), LogMessage::Report(report)] {
            let bytes = message.encode();
            for length in 1..bytes.len() {
                assert!(LogMessage::decode(bytes.slice(..length)).is_err(), "{length} bytes");
            }
            assert_eq!(LogMessage::decode(bytes), Ok(Some(message)));
        }
    }
}
