//! Control records, which coordinators write between the records of users.
//!
//! The key is: version i16, type i16. The value of a transaction marker is: version i16,
//! coordinator epoch i32, and optionally varve's transaction number u64. Readers ignore further bytes.
//! Source: Kafka's `ControlRecordType`, `EndTransactionMarker`.

use std::num::NonZeroU64;

use bytes::Bytes;
use thiserror::Error;

use super::builder::{BatchBuilder, BuildError, NewRecord};
use super::compression::Compression;
use super::record::Record;
use crate::vocabulary::{ProducerEpoch, ProducerId, TimestampMs};

const VERSION: i16 = 0;

/// The type of a control record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ControlRecordType {
    /// The transaction is aborted. Its records are invalid.
    Abort,
    /// The transaction is committed. Its records are valid.
    Commit,
    /// A type that transactions do not use. The metadata quorum has some.
    Other(i16),
}

/// Why a record is not a transaction marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ControlError {
    /// The key does not contain a version and a type.
    #[error("a control record's key must have 4 bytes")]
    Key,
    /// The value is not that of a transaction marker.
    #[error("a transaction marker's value must have 6 bytes")]
    Value,
    /// The record is another type of control record.
    #[error("control record type {0} is not a transaction marker")]
    NotEndOfTransaction(i16),
    /// The version is negative.
    #[error("unsupported control record version {0}")]
    Version(i16),
}

impl ControlRecordType {
    /// Parses the type in the key of a control record.
    ///
    /// # Errors
    /// [`ControlError::Key`] and [`ControlError::Version`].
    pub fn parse(key: &[u8]) -> Result<Self, ControlError> {
        let [v0, v1, t0, t1, ..] = *key else { return Err(ControlError::Key) };
        let version = i16::from_be_bytes([v0, v1]);
        if version < 0 {
            return Err(ControlError::Version(version));
        }
        Ok(match i16::from_be_bytes([t0, t1]) {
            0 => Self::Abort,
            1 => Self::Commit,
            other => Self::Other(other),
        })
    }

    /// The number of the type in the key.
    pub const fn code(self) -> i16 {
        match self {
            Self::Abort => 0,
            Self::Commit => 1,
            Self::Other(code) => code,
        }
    }
}

/// The control record that ends a transaction in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndTransactionMarker {
    /// Whether the transaction is committed.
    pub is_commit: bool,
    /// The epoch of the transaction coordinator that wrote the marker.
    pub coordinator_epoch: i32,
    /// Counts the transactions of a producer that keeps its epoch. Only varve writes it.
    pub number: Option<NonZeroU64>,
}

impl EndTransactionMarker {
    /// Reads the marker in a record of a control batch.
    ///
    /// # Errors
    /// [`ControlError`].
    pub fn parse(record: &Record) -> Result<Self, ControlError> {
        let kind = ControlRecordType::parse(record.key.as_deref().unwrap_or_default())?;
        let is_commit = match kind {
            ControlRecordType::Commit => true,
            ControlRecordType::Abort => false,
            ControlRecordType::Other(code) => return Err(ControlError::NotEndOfTransaction(code)),
        };
        let value = record.value.as_deref().unwrap_or_default();
        // Later versions may have more fields.
        let [v0, v1, e0, e1, e2, e3, ref rest @ ..] = *value else {
            return Err(ControlError::Value);
        };
        let version = i16::from_be_bytes([v0, v1]);
        if version < 0 {
            return Err(ControlError::Version(version));
        }
        let number =
            rest.first_chunk().and_then(|bytes| NonZeroU64::new(u64::from_be_bytes(*bytes)));
        Ok(Self { is_commit, coordinator_epoch: i32::from_be_bytes([e0, e1, e2, e3]), number })
    }

    /// Builds the control batch with this marker.
    ///
    /// # Errors
    /// [`BuildError`], which cannot happen for a record of this size.
    pub fn to_batch(
        &self,
        producer_id: ProducerId,
        producer_epoch: ProducerEpoch,
        timestamp: TimestampMs,
    ) -> Result<Bytes, BuildError> {
        let kind =
            if self.is_commit { ControlRecordType::Commit } else { ControlRecordType::Abort };
        let mut key = [0; 4];
        key[..2].copy_from_slice(&VERSION.to_be_bytes());
        key[2..].copy_from_slice(&kind.code().to_be_bytes());
        let mut value = VERSION.to_be_bytes().to_vec();
        value.extend(self.coordinator_epoch.to_be_bytes());
        value.extend(self.number.into_iter().flat_map(|number| number.get().to_be_bytes()));
        let mut builder = BatchBuilder::new(Compression::None);
        builder.set_producer(producer_id, producer_epoch, -1);
        builder.set_transactional(true).set_control(true);
        builder.push(NewRecord {
            timestamp,
            key: Some(&key),
            value: Some(&value),
            headers: &[],
        })?;
        builder.build()
    }
}
