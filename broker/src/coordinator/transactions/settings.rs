//! The limits of transactions, as plain numbers.

use crate::config::{BrokerConfig, DurationMs};

/// Bytes of a transactional ID. The length field in the log has 15 bits.
pub(super) const TRANSACTIONAL_ID_BYTES_MAX: usize = i16::MAX as usize;
/// Partitions of one transaction. Each change of a transaction writes all of them to the log.
const TRANSACTION_PARTITIONS_MAX: usize = 10_000;

/// The limits of transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TransactionSettings {
    /// The longest timeout that a producer can request.
    pub(super) timeout_ms_max: i32,
    /// How long an unused transactional ID is kept. Unlimited until the state machine has received
    /// the setting of the cluster.
    pub(super) id_expiration_ms: i64,
    /// Transactional IDs of all coordinators of a broker.
    pub(super) ids_max: usize,
    pub(super) transaction_partitions_max: usize,
}

impl TransactionSettings {
    /// The settings of the broker's configuration file.
    pub(crate) fn from_config(config: &BrokerConfig) -> Self {
        let transactions = &config.transactions;
        let ms = |DurationMs(ms)| i64::try_from(ms).unwrap_or(i64::MAX);
        Self {
            timeout_ms_max: i32::try_from(ms(transactions.timeout_max_ms)).unwrap_or(i32::MAX),
            id_expiration_ms: i64::MAX,
            ids_max: usize::try_from(transactions.ids_max).unwrap_or(usize::MAX),
            transaction_partitions_max: TRANSACTION_PARTITIONS_MAX,
        }
    }
}
