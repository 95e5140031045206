//! The state that the records of the log leave.

use std::collections::BTreeMap;

use super::records::TransactionRecord;
use super::transaction::Transaction;
use crate::state_machine::LogReplay;

/// The last record of each transactional ID.
#[derive(Debug, Default)]
pub struct Replay {
    pub(super) transactions: BTreeMap<String, Transaction>,
}

impl LogReplay for Replay {
    type Record = TransactionRecord;

    fn apply(&mut self, record: TransactionRecord) {
        match record.value {
            Some(transaction) => {
                self.transactions.insert(record.transactional_id, transaction);
            }
            None => {
                self.transactions.remove(&record.transactional_id);
            }
        }
    }
}
