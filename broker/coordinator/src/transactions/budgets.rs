//! What transactional IDs cost, and when an owner gets another one.

use varve_budget::{Budget, Charge, OverBudget, Owner};

use super::transaction::Transaction;

/// The memory of an ID with its timer, without names.
const ID_BYTES: u64 = 1_024;
/// The memory of a transaction, of each of its topics and of each partition, without names. It
/// includes the work of writing the markers.
const TRANSACTION_BYTES: u64 = 1_024;
const TOPIC_BYTES: u64 = 192;
const PARTITION_BYTES: u64 = 64;
/// The IDs without an owner may hold this many times the limit. The releases that stored no owner
/// counted half as much for an ID.
const UNOWNED_LIMIT_FACTOR: u64 = 2;

/// The budgets that all transaction coordinators of a broker share.
#[derive(Clone, Debug)]
pub struct TransactionBudgets {
    /// The bytes of transactional IDs, with the partitions of their transactions.
    pub bytes: Budget,
    pub id_count: Budget,
}

impl TransactionBudgets {
    /// Whether an owner may create this transactional ID. The owner must be able to double its
    /// bytes afterwards, so that its known IDs can still begin transactions.
    #[must_use]
    pub fn admits_id(&self, id: &str, owner: &Owner) -> bool {
        let growth = self.bytes.held_by(owner) + 2 * id_bytes(id, owner);
        self.id_count.admits(owner, 1) && self.bytes.admits(owner, growth)
    }

    /// Whether an owner may add these partitions to any transaction, even to a new one.
    #[must_use]
    pub fn admits_partitions(&self, partitions: &[(String, i32)], owner: &Owner) -> bool {
        let sizes = partitions
            .iter()
            .map(|(topic, _)| TOPIC_BYTES + PARTITION_BYTES + 2 * topic.len() as u64);
        self.bytes.admits(owner, TRANSACTION_BYTES + sizes.sum::<u64>())
    }

    /// Charges the growth of a transaction. The IDs without an owner belong to many users, so the
    /// share of one user does not limit them.
    pub(super) fn take_growth(&self, owner: &Owner, growth: u64) -> Result<Charge, OverBudget> {
        let unowned_max = self.bytes.limit().saturating_mul(UNOWNED_LIMIT_FACTOR);
        if *owner == Owner::Unknown && self.bytes.held_by(owner) + growth <= unowned_max {
            return Ok(self.bytes.hold(owner, growth));
        }
        self.bytes.take(owner, growth)
    }
}

/// The memory of an ID without a transaction.
pub(super) fn id_bytes(id: &str, owner: &Owner) -> u64 {
    ID_BYTES + name_bytes(id, owner)
}

/// The memory for the text of an ID and of its owner.
pub(super) fn name_bytes(id: &str, owner: &Owner) -> u64 {
    let owner_bytes = match owner {
        Owner::Principal(principal) => principal.len(),
        Owner::Address(_) | Owner::Unknown => 0,
    };
    (id.len() + owner_bytes) as u64
}

/// The memory that an ID needs in addition until the markers of its transaction are written.
pub(super) fn transaction_bytes(transaction: &Transaction) -> u64 {
    if transaction.partitions.is_empty() {
        return 0;
    }
    let topics = transaction.partitions.iter().map(|(topic, indexes)| {
        let topic_bytes = topic.len() as u64;
        TOPIC_BYTES + topic_bytes + indexes.len() as u64 * (PARTITION_BYTES + topic_bytes)
    });
    TRANSACTION_BYTES + topics.sum::<u64>()
}
