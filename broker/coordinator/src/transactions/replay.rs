//! The state that the records of the log leave.

use std::collections::BTreeMap;

use varve_budget::Owner;

use super::records::TransactionRecord;
use super::transaction::Transaction;
use crate::state_machine::LogReplay;

/// The last record of each transactional ID.
#[derive(Debug, Default)]
pub struct Replay {
    pub(super) transactions: BTreeMap<String, (Transaction, Owner)>,
}

impl LogReplay for Replay {
    type Record = TransactionRecord;

    fn apply(&mut self, record: TransactionRecord) {
        match record.value {
            Some(transaction) => {
                self.transactions.insert(record.transactional_id, (transaction, record.owner));
            }
            None => {
                self.transactions.remove(&record.transactional_id);
            }
        }
    }
}
