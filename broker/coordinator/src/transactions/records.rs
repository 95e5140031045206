//! The records of the transaction state topic, in Kafka's schemas `TransactionLogKey` and
//! `TransactionLogValue`.
//!
//! Versions 0 and 1 of the value are read, and version 1 is written.

use bytes::Bytes;
use thiserror::Error;
use varve_budget::Owner;
use varve_protocol::codec::{DecodeError, NEVER, message};
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId, TimestampMs};

use super::state::TransactionState;
use super::transaction::{TopicPartitions, Transaction};
use crate::state_machine::LogRecord;
use crate::versioned;

const KEY_VERSION: i16 = 0;
const VALUE_VERSION: i16 = 1;
const NO_PRODUCER: (ProducerId, ProducerEpoch) = (ProducerId(-1), ProducerEpoch(-1));

/// A record of the transaction state topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionRecord {
    pub(super) transactional_id: String,
    /// `None` removes the transactional ID.
    pub(super) value: Option<Transaction>,
    /// Stored only with a value.
    pub(super) owner: Owner,
}

message! {
    pub struct TransactionLogKey, versions 0..=0, flexible NEVER {
        transactional_id: String = String::new(), 0..;
    }

    pub struct TransactionLogValue, versions 0..=1, flexible 1 {
        producer_id: ProducerId = NO_PRODUCER.0, 0..;
        producer_epoch: ProducerEpoch = NO_PRODUCER.1, 0..;
        timeout_ms: i32 = 0, 0..;
        state: i8 = 0, 0..;
        /// Null in the state Empty.
        topics: Option<Vec<Topic>> = None, 0..;
        updated_at: TimestampMs = TimestampMs(-1), 0..;
        /// −1 in the state Empty.
        started_at: TimestampMs = TimestampMs(-1), 0..;
    } tagged {
        0 => last_producer_id: ProducerId = NO_PRODUCER.0, 1..;
        1 => next_producer_id: ProducerId = NO_PRODUCER.0, 1..;
        2 => transaction_version: i16 = 0, 1..;
        // Only varve has these tags.
        1000 => last_producer_epoch: ProducerEpoch = NO_PRODUCER.1, 1..;
        1001 => ended_count: u64 = 0, 1..;
        // With the state CompleteCommit. A reader that ignores it merely keeps the whole ID.
        1002 => is_evicted: bool = false, 1..;
        1003 => owner: String = String::new(), 1..;
    }

    pub struct Topic, versions 0..=1, flexible 1 {
        name: String = String::new(), 0..;
        partitions: Vec<i32> = Vec::new(), 0..;
    }
}

/// Why bytes are not a record of this topic.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RecordError {
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("unknown transaction state {0}")]
    State(i8),
}

impl LogRecord for TransactionRecord {
    type Error = RecordError;
    const TOPIC: &'static str = "transaction state";

    fn encode_key(&self) -> Bytes {
        let transactional_id = self.transactional_id.clone();
        versioned::encode(KEY_VERSION, &TransactionLogKey { transactional_id })
    }

    fn encode_value(&self) -> Option<Bytes> {
        self.value.as_ref().map(|transaction| encode_value(transaction, &self.owner))
    }

    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Self>, RecordError> {
        if versioned::version(key)? != KEY_VERSION {
            return Ok(None);
        }
        let TransactionLogKey { transactional_id } = versioned::decode(key)?;
        let stored: Option<TransactionLogValue> = value.map(versioned::decode).transpose()?;
        let owner = stored.as_ref().map_or(Owner::Unknown, |stored| Owner::parse(&stored.owner));
        let value = stored.map(transaction_of).transpose()?;
        Ok(Some(Self { transactional_id, value, owner }))
    }
}

fn encode_value(transaction: &Transaction, owner: &Owner) -> Bytes {
    let (producer_id, producer_epoch) = transaction.producer;
    let (last_producer_id, last_producer_epoch) = transaction.last_producer.unwrap_or(NO_PRODUCER);
    let is_empty = transaction.state == TransactionState::Empty;
    let is_evicted = transaction.state == TransactionState::Dead;
    let state = if is_evicted { TransactionState::CompleteCommit } else { transaction.state };
    let value = TransactionLogValue {
        producer_id,
        producer_epoch,
        timeout_ms: transaction.timeout_ms,
        state: state.code(),
        topics: (!is_empty).then(|| topics(&transaction.partitions)),
        updated_at: transaction.updated_at,
        started_at: transaction.started_at.unwrap_or(TimestampMs(-1)),
        last_producer_id,
        next_producer_id: transaction.next_producer_id.unwrap_or(NO_PRODUCER.0),
        transaction_version: transaction.transaction_version.into(),
        ended_count: transaction.ended_count,
        last_producer_epoch,
        is_evicted,
        owner: owner_text(owner),
    };
    versioned::encode(VALUE_VERSION, &value)
}

/// Empty without an owner, and for a name that is longer than a string of the protocol.
fn owner_text(owner: &Owner) -> String {
    let text = owner.to_string();
    let is_stored = *owner != Owner::Unknown && i16::try_from(text.len()).is_ok();
    if is_stored { text } else { String::new() }
}

fn transaction_of(value: TransactionLogValue) -> Result<Transaction, RecordError> {
    let last_producer = (value.last_producer_id, value.last_producer_epoch);
    let state = TransactionState::from_code(value.state).ok_or(RecordError::State(value.state))?;
    let is_evicted = value.is_evicted && state == TransactionState::CompleteCommit;
    Ok(Transaction {
        producer: (value.producer_id, value.producer_epoch),
        last_producer: Some(last_producer).filter(|(id, epoch)| id.0 >= 0 && epoch.0 >= 0),
        next_producer_id: Some(value.next_producer_id).filter(|id| id.0 >= 0),
        timeout_ms: value.timeout_ms,
        state: if is_evicted { TransactionState::Dead } else { state },
        partitions: partitions(value.topics.unwrap_or_default()),
        started_at: Some(value.started_at).filter(|at| at.0 >= 0),
        updated_at: value.updated_at,
        transaction_version: i8::try_from(value.transaction_version).unwrap_or(i8::MAX),
        ended_count: value.ended_count,
    })
}

fn topics(partitions: &TopicPartitions) -> Vec<Topic> {
    partitions
        .iter()
        .map(|(name, indexes)| Topic {
            name: name.clone(),
            partitions: indexes.iter().copied().collect(),
        })
        .collect()
}

fn partitions(topics: Vec<Topic>) -> TopicPartitions {
    let mut partitions = TopicPartitions::new();
    for topic in topics {
        partitions.entry(topic.name).or_default().extend(topic.partitions);
    }
    partitions
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transaction() -> Transaction {
        Transaction {
            producer: (ProducerId(5), ProducerEpoch(i16::MAX)),
            last_producer: Some((ProducerId(5), ProducerEpoch(i16::MAX - 1))),
            next_producer_id: Some(ProducerId(6)),
            timeout_ms: 60_000,
            state: TransactionState::PrepareCommit,
            partitions: TopicPartitions::from([
                ("a".to_owned(), [0, 3].into()),
                ("b".to_owned(), [1].into()),
            ]),
            started_at: Some(TimestampMs(7)),
            updated_at: TimestampMs(8),
            transaction_version: 2,
            ended_count: 0,
        }
    }

    #[track_caller]
    fn check_round_trip(value: Option<Transaction>) {
        let owner = if value.is_some() { Owner::parse("User:ann") } else { Owner::Unknown };
        let record = TransactionRecord { transactional_id: "id".to_owned(), value, owner };
        let key = record.encode_key();
        let value = record.encode_value();
        assert_eq!(TransactionRecord::decode(&key, value.as_deref()), Ok(Some(record)));
        if let Some(value) = value {
            for length in 0..value.len() {
                let truncated = TransactionRecord::decode(&key, Some(&value[..length]));
                assert!(truncated.is_err(), "{length} bytes");
            }
        }
    }

    #[test]
    fn records_are_read_back() {
        check_round_trip(Some(transaction()));
        check_round_trip(None);
        let empty = Transaction {
            last_producer: None,
            next_producer_id: None,
            state: TransactionState::Empty,
            partitions: TopicPartitions::new(),
            started_at: None,
            transaction_version: 0,
            ended_count: 0,
            ..transaction()
        };
        check_round_trip(Some(empty));
    }

    /// Kafka's schema in version 1, with varve's own tag at the end.
    #[test]
    fn version_1_is_written() {
        let value = b"\0\x01\
            \0\0\0\0\0\0\0\x05\x7f\xff\0\0\xea\x60\x02\
            \x03\x02a\x03\0\0\0\0\0\0\0\x03\0\x02b\x02\0\0\0\x01\0\
            \0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0\x07\
            \x04\0\x08\0\0\0\0\0\0\0\x05\x01\x08\0\0\0\0\0\0\0\x06\x02\x02\0\x02\xe8\x07\x02\x7f\xfe";
        assert_eq!(encode_value(&transaction(), &Owner::Unknown), value[..]);
    }

    /// The bytes that Kafka's `TransactionLog` writes while `transaction.version` is 0.
    #[test]
    fn version_0_is_read() {
        let key = b"\0\0\0\x02id";
        let value = b"\0\0\
            \0\0\0\0\0\0\0\x05\0\x02\0\0\0\x64\x01\
            \0\0\0\x01\0\x01a\0\0\0\x01\0\0\0\x03\
            \0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0\x07";
        let record = TransactionRecord::decode(key, Some(value)).unwrap().unwrap();
        assert_eq!(record.transactional_id, "id");
        let expected = Transaction {
            producer: (ProducerId(5), ProducerEpoch(2)),
            last_producer: None,
            next_producer_id: None,
            timeout_ms: 100,
            state: TransactionState::Ongoing,
            partitions: TopicPartitions::from([("a".to_owned(), [3].into())]),
            started_at: Some(TimestampMs(7)),
            updated_at: TimestampMs(8),
            transaction_version: 0,
            ended_count: 0,
        };
        assert_eq!(record.value, Some(expected));
        assert_eq!(record.owner, Owner::Unknown);
    }

    #[test]
    fn unknown_keys_are_skipped() {
        assert_eq!(TransactionRecord::decode(b"\0\x07", None), Ok(None));
    }
}
