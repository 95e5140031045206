//! The records of the transaction state topic, in Kafka's schemas `TransactionLogKey` and
//! `TransactionLogValue`.
//!
//! The key is: version i16 (0), transactional ID. The value is: version i16, then these fields.
//! Version 1 has compact lengths and tagged fields. Versions 0 and 1 are read, version 1 is written.
//!
//! ```text
//! producer ID                i64
//! producer epoch             i16
//! timeout in milliseconds    i32
//! state                      i8
//! topics                     array of (name string, partitions array of i32); null if Empty
//! time of the last change    i64
//! start of the transaction   i64, −1 if Empty
//! tag 0                      i64: producer ID before the last change
//! tag 1                      i64: next producer ID
//! tag 2                      i16: transaction.version of the client
//! tag 1000                   i16: producer epoch before the last change. Only varve has this tag.
//! ```

use std::io;

use bytes::Bytes;
use thiserror::Error;
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId, TimestampMs};
use varve_protocol::wire::{DecodeError, EncodeError, EncodedFrame, Field, Reader, Writer};

use super::producer_identity::ProducerIdentity;
use super::state::TransactionState;
use super::transaction::{TopicPartitions, Transaction};
use crate::state_machine::LogRecord;

const KEY_VERSION: i16 = 0;
const VALUE_VERSION: i16 = 1;
const LAST_PRODUCER_ID_TAG: u32 = 0;
const NEXT_PRODUCER_ID_TAG: u32 = 1;
const CLIENT_VERSION_TAG: u32 = 2;
const LAST_PRODUCER_EPOCH_TAG: u32 = 1_000;

/// A record of the transaction state topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionRecord {
    pub(super) transactional_id: String,
    /// `None` removes the transactional ID.
    pub(super) value: Option<Transaction>,
}

/// Why bytes are not a record of this topic.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RecordError {
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("unsupported value version {0}")]
    Version(i16),
    #[error("unknown transaction state {0}")]
    State(i8),
}

impl LogRecord for TransactionRecord {
    type Error = RecordError;
    const TOPIC: &'static str = "transaction state";

    fn encode_key(&self) -> Bytes {
        encode(|writer| {
            KEY_VERSION.encode(writer, 0, false)?;
            self.transactional_id.encode(writer, 0, false)
        })
    }

    fn encode_value(&self) -> Option<Bytes> {
        self.value.as_ref().map(|value| encode(|writer| encode_value(value, writer)))
    }

    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Self>, RecordError> {
        let mut reader = Reader::new(Bytes::copy_from_slice(key));
        if i16::decode(&mut reader, 0, false)? != KEY_VERSION {
            return Ok(None);
        }
        let transactional_id = String::decode(&mut reader, 0, false)?;
        let value = value.map(decode_value).transpose()?;
        Ok(Some(Self { transactional_id, value }))
    }
}

fn encode(fields: impl FnOnce(&mut Writer) -> Result<(), EncodeError>) -> Bytes {
    let mut writer = Writer::new();
    fields(&mut writer).expect("the lengths of IDs and topic names are limited");
    let len = writer.len();
    let encoded: io::Result<Bytes> = EncodedFrame { pieces: writer.finish(), len }.to_bytes();
    encoded.expect("the fields are in memory")
}

fn encode_value(value: &Transaction, writer: &mut Writer) -> Result<(), EncodeError> {
    VALUE_VERSION.encode(writer, 0, false)?;
    let topics = (value.state != TransactionState::Empty).then(|| topics(&value.partitions));
    value.producer.0.0.encode(writer, VALUE_VERSION, true)?;
    value.producer.1.0.encode(writer, VALUE_VERSION, true)?;
    value.timeout_ms.encode(writer, VALUE_VERSION, true)?;
    value.state.code().encode(writer, VALUE_VERSION, true)?;
    topics.encode(writer, VALUE_VERSION, true)?;
    value.updated_at.0.encode(writer, VALUE_VERSION, true)?;
    value.started_at.map_or(-1, |at| at.0).encode(writer, VALUE_VERSION, true)?;

    let mut tags: Vec<(u32, Vec<u8>)> = Vec::new();
    if let Some((ProducerId(id), _)) = value.last_producer {
        tags.push((LAST_PRODUCER_ID_TAG, id.to_be_bytes().to_vec()));
    }
    if let Some(ProducerId(id)) = value.next_producer_id {
        tags.push((NEXT_PRODUCER_ID_TAG, id.to_be_bytes().to_vec()));
    }
    let client_version = i16::from(value.transaction_version);
    tags.push((CLIENT_VERSION_TAG, client_version.to_be_bytes().to_vec()));
    if let Some((_, ProducerEpoch(epoch))) = value.last_producer {
        tags.push((LAST_PRODUCER_EPOCH_TAG, epoch.to_be_bytes().to_vec()));
    }
    writer.unsigned_varint(tags.len() as u32);
    for (tag, content) in tags {
        writer.unsigned_varint(tag);
        writer.unsigned_varint(content.len() as u32);
        writer.put(&content);
    }
    Ok(())
}

fn decode_value(bytes: &[u8]) -> Result<Transaction, RecordError> {
    let mut reader = Reader::new(Bytes::copy_from_slice(bytes));
    let reader = &mut reader;
    let version = i16::decode(reader, 0, false)?;
    let is_flexible = match version {
        0 => false,
        VALUE_VERSION => true,
        unknown => return Err(RecordError::Version(unknown)),
    };
    let producer_id = ProducerId(i64::decode(reader, version, is_flexible)?);
    let producer_epoch = ProducerEpoch(i16::decode(reader, version, is_flexible)?);
    let timeout_ms = i32::decode(reader, version, is_flexible)?;
    let code = i8::decode(reader, version, is_flexible)?;
    let state = TransactionState::from_code(code).ok_or(RecordError::State(code))?;
    let topics = Option::<Vec<Topic>>::decode(reader, version, is_flexible)?.unwrap_or_default();
    let updated_at = TimestampMs(i64::decode(reader, version, is_flexible)?);
    let started_at = i64::decode(reader, version, is_flexible)?;
    let tags = if is_flexible { Tags::decode(reader)? } else { Tags::default() };
    Ok(Transaction {
        producer: (producer_id, producer_epoch),
        last_producer: tags.last_producer(),
        next_producer_id: tags.next_producer_id.filter(|id| id.0 >= 0),
        timeout_ms,
        state,
        partitions: partitions(topics),
        started_at: (started_at >= 0).then_some(TimestampMs(started_at)),
        updated_at,
        transaction_version: i8::try_from(tags.client_version).unwrap_or(i8::MAX),
    })
}

/// The tagged fields of a value.
#[derive(Debug, Default)]
struct Tags {
    last_producer_id: Option<ProducerId>,
    last_producer_epoch: Option<ProducerEpoch>,
    next_producer_id: Option<ProducerId>,
    client_version: i16,
}

impl Tags {
    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut tags = Self::default();
        for _ in 0..reader.unsigned_varint()? {
            let tag = reader.unsigned_varint()?;
            let size = reader.unsigned_varint()? as usize;
            let mut content = Reader::new(reader.take_bytes(size)?);
            match tag {
                LAST_PRODUCER_ID_TAG => {
                    tags.last_producer_id = Some(ProducerId(i64::from_be_bytes(content.array()?)));
                }
                NEXT_PRODUCER_ID_TAG => {
                    tags.next_producer_id = Some(ProducerId(i64::from_be_bytes(content.array()?)));
                }
                CLIENT_VERSION_TAG => {
                    tags.client_version = i16::from_be_bytes(content.array()?);
                }
                LAST_PRODUCER_EPOCH_TAG => {
                    let epoch = i16::from_be_bytes(content.array()?);
                    tags.last_producer_epoch = Some(ProducerEpoch(epoch));
                }
                _ => {}
            }
        }
        Ok(tags)
    }

    fn last_producer(&self) -> Option<ProducerIdentity> {
        Some((self.last_producer_id?, self.last_producer_epoch?))
    }
}

/// The partitions of one topic.
#[derive(Debug)]
struct Topic {
    name: String,
    partitions: Vec<i32>,
}

impl Field for Topic {
    fn decode(reader: &mut Reader, version: i16, flexible: bool) -> Result<Self, DecodeError> {
        let name = String::decode(reader, version, flexible)?;
        let partitions = Vec::decode(reader, version, flexible)?;
        if flexible {
            Tags::decode(reader)?;
        }
        Ok(Self { name, partitions })
    }

    fn encode(&self, writer: &mut Writer, version: i16, flexible: bool) -> Result<(), EncodeError> {
        self.name.encode(writer, version, flexible)?;
        self.partitions.encode(writer, version, flexible)?;
        if flexible {
            writer.unsigned_varint(0);
        }
        Ok(())
    }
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
        }
    }

    #[track_caller]
    fn check_round_trip(value: Option<Transaction>) {
        let record = TransactionRecord { transactional_id: "id".to_owned(), value };
        let (key, value) = (record.encode_key(), record.encode_value());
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
            ..transaction()
        };
        check_round_trip(Some(empty));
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
        };
        assert_eq!(record.value, Some(expected));
    }

    #[test]
    fn unknown_keys_are_skipped() {
        assert_eq!(TransactionRecord::decode(b"\0\x07", None), Ok(None));
    }
}
