//! The transactions of a producer, one after the other.
//!
//! ```text
//!         begin           commit, abort, drop
//!  Ready ───────> Open ─────────────────────────> Ending ──┐
//!    ^                                             │  ^    │ no response: begin repeats
//!    └────────── the coordinator responds ─────────┘  └────┘ the request
//! ```

use crate::consumer::TransactionOffsets;
use crate::error::TransactionError;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::Mutex;

/// What a producer with a transactional ID needs besides its accumulator.
#[derive(Debug)]
pub(in crate::producer) struct Transactions {
    /// The transactional ID.
    pub(in crate::producer) id: String,
    pub(super) is_version_2: AtomicBool,
    /// Held while a transaction begins or ends.
    pub(super) phase: Mutex<TransactionPhase>,
    /// The offsets that the open transaction commits.
    pub(super) offsets: parking_lot::Mutex<Vec<TransactionOffsets>>,
    /// Held while partitions are added. Otherwise a late request could begin a transaction that nobody ends.
    pub(super) adding: Mutex<()>,
    /// The number of the last transaction that was dropped without an end.
    dropped: AtomicU64,
}

#[derive(Debug, Clone)]
pub(super) enum TransactionPhase {
    Ready,
    /// With the number of the transaction.
    Open(u64),
    /// The coordinator was asked to end the transaction. Until it has responded, only the same request can follow.
    Ending {
        is_commit: bool,
    },
    /// The producer cannot begin transactions any more.
    Failed(TransactionError),
}

impl Transactions {
    pub(in crate::producer) fn new(id: String) -> Self {
        Transactions {
            id,
            is_version_2: AtomicBool::new(false),
            phase: Mutex::new(TransactionPhase::Ready),
            offsets: parking_lot::Mutex::default(),
            adding: Mutex::new(()),
            dropped: AtomicU64::new(0),
        }
    }

    /// The transaction with this number will not be ended by its owner.
    pub(super) fn on_dropped(&self, number: u64) {
        self.dropped.fetch_max(number, Ordering::AcqRel);
    }

    /// The number of the last transaction that was dropped without an end; 0 for none.
    pub(in crate::producer) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Acquire)
    }
}
