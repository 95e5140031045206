//! The limits of transactions, as plain numbers.

/// Bytes of a transactional ID. The length field in the log has 15 bits.
pub(super) const TRANSACTIONAL_ID_BYTES_MAX: usize = i16::MAX as usize;

/// The limits of transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionSettings {
    /// The longest timeout that a producer can request.
    pub(super) timeout_ms_max: i32,
    /// How long an unused transactional ID is kept. Unlimited until the state machine has received
    /// the setting of the cluster.
    pub(super) id_expiration_ms: i64,
}

impl TransactionSettings {
    /// The settings until the state machine has received those of the cluster.
    #[must_use]
    pub fn new(timeout_ms_max: i32) -> Self {
        Self { timeout_ms_max, id_expiration_ms: i64::MAX }
    }
}
