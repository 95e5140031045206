//! Requests that change nothing: verification, DescribeTransactions and ListTransactions.

use std::sync::Arc;

use varve_budget::Owner;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::TimestampMs;
use varve_sabotage::{self as sabotage, Sabotage};

use super::{TransactionMachine, validate_id};
use crate::transactions::description::{
    PartitionCodes, TransactionDescription, TransactionListing,
};
use crate::transactions::entry::Entry;
use crate::transactions::event::TransactionalId;
use crate::transactions::producer_identity::ProducerIdentity;
use crate::transactions::state::TransactionState;
use crate::transactions::transaction::Transaction;

/// An ID that belongs to no user is abandoned if it was not used for this long. The address of a
/// client can change at each start, and nobody else would displace the IDs that it leaves.
const ABANDONED_MS: i64 = 3_600_000;

impl TransactionMachine {
    /// Returns for each partition whether it belongs to the ongoing transaction (KIP-890).
    pub fn verify(
        &self,
        id: &str,
        producer: ProducerIdentity,
        partitions: Vec<(String, i32)>,
    ) -> Result<PartitionCodes, ErrorCode> {
        let found = self.find(id)?;
        validate_id(id)?;
        let (_, transaction) = found.ok_or(ErrorCode::InvalidProducerIdMapping)?;
        transaction.check_producer(producer)?;
        if transaction.state.is_preparing() {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        let with_code = |name: (String, i32)| {
            let is_added = transaction.contains(&name.0, name.1);
            let code = match is_added || sabotage::is_on(Sabotage::ConfirmAnyPartition) {
                true => ErrorCode::None,
                false => ErrorCode::TransactionAbortable,
            };
            (name, code)
        };
        Ok(partitions.into_iter().map(with_code).collect())
    }

    pub fn describe(&self, id: &str) -> Result<TransactionDescription, ErrorCode> {
        let (id, transaction) = self.find(id)?.ok_or(ErrorCode::TransactionalIdNotFound)?;
        Ok(TransactionDescription {
            transactional_id: Arc::clone(id),
            state: transaction.state,
            producer: transaction.producer,
            timeout_ms: transaction.timeout_ms,
            started_at: transaction.started_at,
            partitions: transaction.partition_names(),
        })
    }

    pub fn list(&self) -> Vec<TransactionListing> {
        self.entries
            .iter()
            .filter_map(present)
            .map(|(id, transaction)| TransactionListing {
                transactional_id: Arc::clone(id),
                state: transaction.state,
                producer_id: transaction.producer.0,
                started_at: transaction.started_at,
            })
            .collect()
    }

    /// The transactional IDs that `owner` may displace, with the time of their last use: its own
    /// that are not in use, and abandoned ones.
    pub fn unused(&self, owner: &Owner, now: TimestampMs) -> Vec<(TimestampMs, TransactionalId)> {
        let unused_since = |(id, entry): (&TransactionalId, &Entry)| {
            let since = entry.unused_since()?;
            let is_abandoned = !matches!(entry.owner(), Owner::Principal(_))
                && now.0.saturating_sub(since.0) >= ABANDONED_MS;
            (entry.owner() == owner || is_abandoned).then(|| (since, Arc::clone(id)))
        };
        self.entries.iter().filter_map(unused_since).collect()
    }

    /// The transactional IDs of `owner` that are not in use, with the time of their last use.
    pub fn unused_of(&self, owner: &Owner) -> Vec<(TimestampMs, TransactionalId)> {
        let own = self.entries.iter().filter(|(_, entry)| entry.owner() == owner);
        own.filter_map(|(id, entry)| Some((entry.unused_since()?, Arc::clone(id)))).collect()
    }

    /// Whom the transactions of this ID are charged to. `None` if the ID has no known owner.
    pub fn owner(&self, id: &str) -> Option<Owner> {
        self.entries.get(id).map(Entry::owner).filter(|owner| **owner != Owner::Unknown).cloned()
    }

    /// Whether the ID has a transaction that has begun, and whose outcome is open.
    #[must_use]
    pub fn is_ongoing(&self, id: &str) -> bool {
        let found = self.find(id).ok().flatten();
        found.is_some_and(|(_, transaction)| transaction.state == TransactionState::Ongoing)
    }

    fn find(&self, id: &str) -> Result<Option<(&TransactionalId, &Transaction)>, ErrorCode> {
        self.phase.require_active()?;
        Ok(self.entries.get_key_value(id).and_then(present))
    }
}

/// The durable state of an entry, unless the entry is being removed.
fn present<'a>(
    (id, entry): (&'a TransactionalId, &'a Entry),
) -> Option<(&'a TransactionalId, &'a Transaction)> {
    let transaction = entry.transaction.as_ref()?;
    (entry.state() != TransactionState::Dead).then_some((id, transaction))
}
