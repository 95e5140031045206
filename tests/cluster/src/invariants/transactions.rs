//! A transaction is visible as a whole or not at all, with its records and offsets (KIP-98).
//! A `read_committed` consumer reads each committed record once and in order, and no record of
//! an open or aborted transaction. A producer that was replaced writes nothing more.
//!
//! Producers number their transactions, and the records of each transaction. The offset that a
//! transaction commits for a group is its number.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use varve_groups::coordinator::transactions::ProducerIdentity;
use varve_protocol::vocabulary::TopicIdPartition;

use super::{CheckResult, Committed, violated};

const WHOLE: &str = "a transaction is visible as a whole or not at all";
const READ: &str = "read_committed returns each committed record once and in order";
const DECIDED: &str = "only committed transactions are visible";

/// A record: the number of its transaction, and its own number in it.
pub type TransactionalRecord = (u64, u64);

/// The outcome of a transaction, as far as its producer knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// The producer has not requested the commit.
    Open,
    /// The producer has requested the commit, and has not received a result.
    Unknown,
    Committed,
    Aborted,
}

#[derive(Debug)]
struct Transaction {
    /// The index of the transactional ID.
    id: usize,
    outcome: Outcome,
    /// The number of records when the commit was requested.
    records: u64,
    /// The partitions for which it commits offsets.
    offsets: BTreeSet<i32>,
}

/// A producer got this identity when the committed records of partitions ended at these offsets.
#[derive(Debug)]
struct Fence {
    identity: ProducerIdentity,
    ends: Vec<(TopicIdPartition, i64)>,
}

/// The transactions of all producers.
#[derive(Debug, Default)]
pub struct Transactions {
    transactions: BTreeMap<u64, Transaction>,
    /// Transactions that were visible at any time.
    visible: BTreeSet<u64>,
    /// By partition and offset: what `read_committed` consumers have read.
    read: BTreeMap<(usize, i64), TransactionalRecord>,
    /// By partition: the offset up to which they have read.
    positions: BTreeMap<usize, i64>,
    identities: BTreeSet<ProducerIdentity>,
    fences: Vec<Fence>,
}

impl Transactions {
    /// A producer begins a transaction.
    pub fn on_begun(&mut self, number: u64, id: usize) {
        let offsets = BTreeSet::new();
        let transaction = Transaction { id, outcome: Outcome::Open, records: 0, offsets };
        self.transactions.insert(number, transaction);
    }

    /// A producer requests to commit a transaction. All its records and offsets were acknowledged.
    pub fn on_commit_requested(&mut self, number: u64, records: u64, offsets: &BTreeSet<i32>) {
        if let Some(transaction) = self.transactions.get_mut(&number) {
            transaction.outcome = Outcome::Unknown;
            transaction.records = records;
            transaction.offsets.clone_from(offsets);
        }
    }

    /// A producer receives the result of its transaction.
    ///
    /// # Errors
    /// If the transaction is aborted, but was visible.
    pub fn on_ended(&mut self, number: u64, is_commit: bool) -> CheckResult {
        if let Some(transaction) = self.transactions.get_mut(&number) {
            transaction.outcome = if is_commit { Outcome::Committed } else { Outcome::Aborted };
        }
        if !is_commit && self.visible.contains(&number) {
            return violated(DECIDED, format!("transaction {number} was visible, and is aborted"));
        }
        Ok(())
    }

    /// A producer receives an identity from InitProducerId. `is_new` means that it had none before.
    /// The committed records end at `ends`.
    ///
    /// # Errors
    /// If another producer has the identity.
    pub fn on_initialized(
        &mut self,
        identity: ProducerIdentity,
        is_new: bool,
        ends: Vec<(TopicIdPartition, i64)>,
    ) -> CheckResult {
        if !self.identities.insert(identity) && is_new {
            let what = format!("{identity:?} is assigned to another producer");
            return violated("each producer has its own epoch", what);
        }
        self.fences.push(Fence { identity, ends });
        Ok(())
    }

    /// A producer receives an identity for its next transaction.
    pub fn on_new_epoch(&mut self, identity: ProducerIdentity) {
        self.identities.insert(identity);
    }

    /// A group has a committed offset of this transaction, or a consumer reads one of its records.
    ///
    /// # Errors
    /// If the transaction is open or aborted.
    pub fn on_visible(&mut self, number: u64) -> CheckResult {
        self.visible.insert(number);
        let outcome = self.transactions.get(&number).map(|transaction| transaction.outcome);
        match outcome {
            Some(Outcome::Unknown | Outcome::Committed) => Ok(()),
            _ => violated(DECIDED, format!("transaction {number} is visible: {outcome:?}")),
        }
    }

    /// A `read_committed` consumer has read the offsets from `from` to `to` of a partition.
    ///
    /// # Errors
    /// If the records differ from what was read there before, or belong to open or aborted
    /// transactions.
    pub fn on_read(
        &mut self,
        partition: usize,
        Range { start: from, end: to }: Range<i64>,
        records: &[(i64, TransactionalRecord)],
    ) -> CheckResult {
        let position = self.positions.entry(partition).or_insert(0);
        let known_end = to.min(*position);
        *position = to.max(*position);
        if from < known_end {
            let known = self.read.range((partition, from)..(partition, known_end));
            let known = known.map(|((_, offset), record)| (*offset, *record));
            let again = records.iter().copied().take_while(|(offset, _)| *offset < known_end);
            if !known.clone().eq(again) {
                let known: Vec<_> = known.collect();
                let what =
                    format!("partition {partition}, {from}..{to}: {records:?}, before {known:?}");
                return violated(READ, what);
            }
        }
        for (offset, record) in records {
            self.on_visible(record.0)?;
            self.read.insert((partition, *offset), *record);
        }
        Ok(())
    }

    /// Checks all transactions at the end of a run, after consumers have read everything. `offsets`
    /// has the committed offsets by transactional ID and partition.
    ///
    /// # Errors
    /// The first violation.
    pub fn check_all(
        &self,
        tps: &[TopicIdPartition],
        offsets: &BTreeMap<(usize, i32), i64>,
        committed: &Committed,
    ) -> CheckResult {
        for (partition, tp) in tps.iter().enumerate() {
            let (read, end) = (self.positions.get(&partition), committed.end(*tp));
            if read.copied().unwrap_or(0) < end {
                let what = format!("partition {partition} is read up to {read:?}, not to {end}");
                return violated(READ, what);
            }
        }
        self.check_order()?;
        self.check_whole()?;
        self.check_offsets(offsets)?;
        self.check_fences(committed)
    }

    /// Checks that each partition has the records of a transactional ID in their order.
    fn check_order(&self) -> CheckResult {
        let mut last: BTreeMap<(usize, usize), TransactionalRecord> = BTreeMap::new();
        for ((partition, offset), record) in &self.read {
            let id = self.transactions[&record.0].id;
            let before = last.insert((*partition, id), *record);
            if before.is_some_and(|before| before >= *record) {
                let what =
                    format!("partition {partition}: {record:?} at {offset}, after {before:?}");
                return violated(READ, what);
            }
        }
        Ok(())
    }

    fn check_whole(&self) -> CheckResult {
        let mut found: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
        for (number, record) in self.read.values() {
            found.entry(*number).or_default().insert(*record);
        }
        for (number, transaction) in &self.transactions {
            let records = found.get(number).map_or(0, BTreeSet::len) as u64;
            let is_whole = match transaction.outcome {
                Outcome::Committed => records == transaction.records,
                Outcome::Unknown => records == transaction.records || records == 0,
                Outcome::Open | Outcome::Aborted => records == 0,
            };
            if !is_whole {
                let what = format!("transaction {number}: {records} records, {transaction:?}");
                return violated(WHOLE, what);
            }
        }
        Ok(())
    }

    /// Checks that each group has the offsets of its last committed transaction.
    fn check_offsets(&self, offsets: &BTreeMap<(usize, i32), i64>) -> CheckResult {
        let mut expected = BTreeMap::new();
        for (number, transaction) in &self.transactions {
            // Every transaction that can be committed has records.
            let is_committed = self.visible.contains(number);
            for partition in transaction.offsets.iter().filter(|_| is_committed) {
                let offset = i64::try_from(*number).expect("transactions are few");
                expected.insert((transaction.id, *partition), offset);
            }
        }
        if expected != *offsets {
            let what = format!("committed offsets {offsets:?}, expected {expected:?}");
            return violated(WHOLE, what);
        }
        Ok(())
    }

    /// Checks that no producer wrote with a lower epoch after another one received a higher one.
    fn check_fences(&self, committed: &Committed) -> CheckResult {
        for Fence { identity: (id, epoch), ends } in &self.fences {
            for (tp, end) in ends {
                let batches = committed.of(*tp);
                let later = &batches[batches.partition_point(|batch| batch.base < *end)..];
                let fenced = later.iter().find(|batch| {
                    batch.producer == id.0 && batch.producer_epoch < epoch.0 && !batch.is_marker
                });
                if let Some(batch) = fenced {
                    let what = format!("{tp}: {batch:?}, when epoch {epoch} was assigned at {end}");
                    return violated("a replaced producer writes nothing more", what);
                }
            }
        }
        Ok(())
    }
}
