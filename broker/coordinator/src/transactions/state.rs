//! The states of a transaction.
//!
//! ```text
//!              ┌───────────────── the next transaction ──────────────────┐
//!              ▼                                                         │
//! Empty ──► Ongoing ──► PrepareCommit ── markers written ──► CompleteCommit
//!              └──────► PrepareAbort ─── markers written ──► CompleteAbort
//! ```
//!
//! InitProducerId leads from both complete states to `Empty`. Transactional IDs without an ongoing
//! transaction expire.

/// The state of a transaction. The numbers are those in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TransactionState {
    /// The producer has no transaction yet.
    Empty = 0,
    /// It has added partitions.
    Ongoing = 1,
    /// The transaction is committed. Its markers are being written.
    PrepareCommit = 2,
    /// The transaction is aborted. Its markers are being written.
    PrepareAbort = 3,
    /// All markers are written.
    CompleteCommit = 4,
    /// All markers are written.
    CompleteAbort = 5,
    /// The transactional ID has expired or was evicted. The log never contains this number.
    Dead = 6,
}

impl TransactionState {
    pub const ALL: [Self; 7] = [
        Self::Empty,
        Self::Ongoing,
        Self::PrepareCommit,
        Self::PrepareAbort,
        Self::CompleteCommit,
        Self::CompleteAbort,
        Self::Dead,
    ];

    /// The name of the state in Kafka.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::PrepareCommit => "PrepareCommit",
            Self::PrepareAbort => "PrepareAbort",
            Self::CompleteCommit => "CompleteCommit",
            Self::CompleteAbort => "CompleteAbort",
            Self::Dead => "Dead",
        }
    }

    pub(super) fn code(self) -> i8 {
        self as i8
    }

    /// The state with this number in the log.
    pub(super) fn from_code(code: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.code() == code && *state != Self::Dead)
    }

    /// Whether markers are being written.
    pub(super) fn is_preparing(self) -> bool {
        matches!(self, Self::PrepareCommit | Self::PrepareAbort)
    }

    /// Whether the last transaction was committed; `None` if it has not ended, or there was none.
    pub(super) fn is_commit(self) -> Option<bool> {
        match self {
            Self::PrepareCommit | Self::CompleteCommit => Some(true),
            Self::PrepareAbort | Self::CompleteAbort => Some(false),
            Self::Empty | Self::Ongoing | Self::Dead => None,
        }
    }
}
