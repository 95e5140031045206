//! The `read_committed` consumer, and the check of all transactions at the end.

use std::collections::{BTreeMap, BTreeSet};

use varve_broker::coordinator::transactions::TransactionState;
use varve_broker::simulation::{SimulatedBroker, StableRecords};
use varve_protocol::records::{Batches, DecompressLimits, EndTransactionMarker, RecordBatch};
use varve_protocol::vocabulary::{Offset, TopicIdPartition};

use super::{IDS, TransactionEvent, id_name};
use crate::invariants::{CheckResult, TransactionalRecord, Violation, stable_reads};
use crate::world::{World, index_of};

const FETCH_BYTES_MAX: usize = 8 << 10;

impl World {
    /// The consumer reads from any broker that considers itself the leader.
    pub(super) fn read_committed(&mut self) -> CheckResult {
        let delay_us = self.random.skewed(3 * self.profile.read_every_us);
        self.transaction_event(delay_us, TransactionEvent::Read);
        let tips = &self.clients.administrator.transaction_tips;
        if tips.is_empty() {
            return Ok(());
        }
        let partition = self.random.index(tips.len());
        let tp = tips[partition];
        let machine = match self.random.one_in(2) {
            true => self.look_up(tp),
            false => self.random.index(self.machines.len()),
        };
        let position = self.transactions.positions[partition];
        if let Some(next) = self.read_stable(machine, partition, position)? {
            self.transactions.positions[partition] = next;
        }
        if self.random.one_in(50) {
            self.transactions.positions[partition] = 0;
        }
        for offset in self.group_offsets(machine).into_values() {
            let number = u64::try_from(offset).expect("offsets are numbers of transactions");
            self.invariants.transactions.on_visible(number)?;
        }
        Ok(())
    }

    /// Reads whole batches and checks their records. Returns the next position.
    fn read_stable(
        &mut self,
        machine: usize,
        partition: usize,
        from: i64,
    ) -> Result<Option<i64>, Violation> {
        let tp = self.clients.administrator.transaction_tips[partition];
        let id = self.machines[machine].id;
        let broker = self.machines[machine].responding_broker(self.now_us);
        let stable =
            broker.and_then(|broker| broker.fetch_stable(&tp, Offset(from), FETCH_BYTES_MAX));
        let Some(stable) = stable else { return Ok(None) };
        let records = stable.records.clone();
        let next = stable_reads::check((tp, false), id, records, &self.invariants.committed)?;
        if let Some(next) = next {
            let records = visible_records(stable);
            self.invariants.transactions.on_read(partition, (from, next), &records)?;
        }
        Ok(next)
    }

    /// The committed offsets that a machine coordinates, by transactional ID and partition.
    fn group_offsets(&self, machine: usize) -> BTreeMap<(usize, i32), i64> {
        let broker = self.machines[machine].responding_broker(self.now_us);
        let coordinators = broker.map(SimulatedBroker::coordinators).unwrap_or_default();
        let mut offsets = BTreeMap::new();
        for group in coordinators.iter().flat_map(|coordinator| &coordinator.groups) {
            if let Some(id) = (0..IDS).find(|id| id_name(*id) == group.group) {
                let of_group = group.offsets.iter();
                offsets.extend(of_group.map(|(_, partition, offset)| ((id, *partition), *offset)));
            }
        }
        offsets
    }

    /// Returns a transaction that has not ended, or a partition with such a transaction.
    pub(crate) fn open_transaction(&self) -> Option<String> {
        for broker in self.machines.iter().filter_map(|machine| machine.broker.as_ref()) {
            let Some(transactions) = broker.transactions() else {
                return Some("a transaction coordinator loads its log".to_owned());
            };
            if let Some(open) = transactions.iter().find(|one| !has_ended(one.state)) {
                return Some(format!("a transaction has not ended: {open:?}"));
            }
        }
        let administrator = &self.clients.administrator;
        for tp in administrator.transaction_tips.iter().chain(&administrator.group_tips) {
            let leader =
                self.leader_index(tp).and_then(|leader| self.machines[leader].broker.as_ref());
            let Some(replica) = leader.and_then(|broker| broker.replica(tp)) else {
                return Some(format!("{tp} has no leader"));
            };
            if replica.positions.last_stable < replica.positions.high_watermark {
                return Some(format!("{tp} is not stable: {:?}", replica.positions));
            }
        }
        None
    }

    /// The machine that leads a partition.
    fn leader_index(&self, tp: &TopicIdPartition) -> Option<usize> {
        self.invariants.newest.image.partition(tp)?.leader.map(index_of)
    }

    /// Checks all transactions, once the cluster is stable.
    pub(crate) fn check_transactions(&mut self) -> CheckResult {
        if !self.profile.transactions {
            return Ok(());
        }
        let tips = self.clients.administrator.transaction_tips.clone();
        for (partition, tp) in tips.iter().enumerate() {
            let Some(leader) = self.leader_index(tp) else { continue };
            let mut position = 0;
            while let Some(next) = self.read_stable(leader, partition, position)? {
                position = next;
            }
        }
        let offsets = (0..self.machines.len()).flat_map(|machine| self.group_offsets(machine));
        let offsets = offsets.collect();
        self.invariants.transactions.check_all(&tips, &offsets, &self.invariants.committed)
    }
}

/// Whether a transaction has ended in all its partitions.
fn has_ended(state: TransactionState) -> bool {
    matches!(
        state,
        TransactionState::Empty
            | TransactionState::CompleteCommit
            | TransactionState::CompleteAbort
    )
}

/// The records that a `read_committed` consumer returns, chosen like in Kafka's `CompletedFetch`.
fn visible_records(stable: StableRecords) -> Vec<(i64, TransactionalRecord)> {
    let mut aborted = stable.aborted.into_iter().peekable();
    let mut skipped = BTreeSet::new();
    let mut visible = Vec::new();
    for batch in Batches::new(stable.records) {
        let batch = batch.expect("the batch was checked");
        let header = batch.header();
        while let Some(next) = aborted.next_if(|next| next.first_offset <= header.last_offset()) {
            skipped.insert(next.producer_id);
        }
        if header.attributes.is_control() {
            if is_abort(&batch) {
                skipped.remove(&header.producer_id);
            }
        } else if !skipped.contains(&header.producer_id) {
            let records = batch.records(&DecompressLimits::default()).expect("it is readable");
            visible.extend(records.map(|record| {
                let record = record.expect("it is readable");
                let value = record.value.as_deref().expect("it has a value");
                (batch.offset_of(&record).0, parse(value))
            }));
        }
    }
    visible
}

fn is_abort(batch: &RecordBatch) -> bool {
    let mut records = batch.records(&DecompressLimits::default()).expect("it is readable");
    let record = records.next().expect("a marker has a record").expect("it is readable");
    !EndTransactionMarker::parse(&record).expect("it is a marker").is_commit
}

/// The number of the transaction and that of the record.
fn parse(value: &[u8]) -> TransactionalRecord {
    let text = std::str::from_utf8(value).expect("it is text");
    let mut numbers = text.split('/').map(|number| number.parse().expect("it is a number"));
    let mut next = || numbers.next().expect("it begins with two numbers");
    (next(), next())
}
