//! The core under test: message traces of scripts, and random interleavings.

mod log;
mod owners;
mod patterns;
mod random;
mod script;
mod traces;

use varve_protocol::vocabulary::Offset;
use varve_storage::TransactionCheck;

/// The confirmation of a transaction coordinator, for tests without a log.
const VERIFIED: TransactionCheck =
    TransactionCheck { verified_from: Offset(0), coordinator_epoch: 0, starts_at_zero: false };
