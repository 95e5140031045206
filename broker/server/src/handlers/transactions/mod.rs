//! Handlers for transactions, one request per file (KIP-98, KIP-664, KIP-890). The
//! [`TransactionCoordinator`](varve_groups::coordinator::transactions::TransactionCoordinator) decides.
//!
//! - `partition_check`: asks the coordinator whether partitions belong to a transaction.
//! - `produced_batches`: the batches of Produce, which are verified first if they are transactional.

pub(crate) mod add_offsets_to_txn;
pub(crate) mod add_partitions_to_txn;
pub(crate) mod describe_transactions;
pub(crate) mod end_txn;
pub(crate) mod list_transactions;
mod partition_check;
mod produced_batches;
pub(crate) mod txn_offset_commit;

pub(crate) mod write_txn_markers;

use varve_protocol::error_code::ErrorCode;

use crate::handlers::RequestContext;

pub(crate) use produced_batches::{NotAppended, ProducedBatches, StartedBatches};

/// The first version of AddPartitionsToTxn, AddOffsetsToTxn and EndTxn with PRODUCER_FENCED.
const FENCED_VERSION_MIN: i16 = 2;

/// Closes the connection if a coordinator has found that its request may belong to an earlier transaction.
/// After an error code, a client that still waits would retry on the same connection.
fn close_if_late(context: &RequestContext, transactional_id: &str, code: ErrorCode) {
    if code == ErrorCode::NetworkException {
        tracing::debug!(transactional_id, "rejected a request on an old connection");
        context.close_connection();
    }
}

/// Returns the code that clients of a version know for a fenced producer.
pub(crate) fn fencing_error(code: ErrorCode, version: i16, fenced_version_min: i16) -> ErrorCode {
    match code {
        ErrorCode::ProducerFenced if version < fenced_version_min => {
            ErrorCode::InvalidProducerEpoch
        }
        code => code,
    }
}
