//! The `read_committed` consumer, and the check of all transactions at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use varve_groups::coordinator::transactions::TransactionState;
use varve_protocol::messages::fetch::PartitionData;
use varve_protocol::records::{Batches, DecompressLimits, EndTransactionMarker, RecordBatch};
use varve_protocol::vocabulary::TopicIdPartition;
use varve_test::invariants::{CheckResult, TransactionalRecord};
use varve_test::process::Process;

use super::{IDS, TransactionEvent, id_name};
use crate::world::{World, index_of};

impl World {
    /// Checks the offsets of the groups on any broker that considers itself their coordinator.
    pub(super) fn read_offsets(&mut self) -> CheckResult {
        let delay_us = self.random.skewed(3 * self.profile.read_every_us);
        self.transaction_event(delay_us, TransactionEvent::Read);
        if self.has_lost_transactions() {
            return Ok(());
        }
        let machine = self.random.index(self.machines.len());
        for offset in self.group_offsets(machine).into_values() {
            let number = u64::try_from(offset).expect("offsets are numbers of transactions");
            self.invariants.transactions.on_visible(number)?;
        }
        Ok(())
    }

    /// Checks the records of a `read_committed` fetch.
    pub(crate) fn check_read_committed(
        &mut self,
        tp: TopicIdPartition,
        read: Range<i64>,
        data: &PartitionData,
    ) -> CheckResult {
        let partition = tp.partition.0.unsigned_abs() as usize;
        self.repeat_markers(tp, data);
        let records = visible_records(data);
        self.invariants.transactions.on_read(partition, read, &records)
    }

    /// The committed offsets that a machine coordinates, by transactional ID and partition.
    fn group_offsets(&self, machine: usize) -> BTreeMap<(usize, i32), i64> {
        let broker = self.machines[machine].responding_broker(self.now_us);
        let coordinators = broker.map(Process::coordinators).unwrap_or_default();
        let offsets = coordinators.into_iter().flat_map(|coordinator| coordinator.offsets);
        let own = offsets.filter_map(|((group, partition), offset)| {
            Some((((0..IDS).find(|id| id_name(*id) == group)?, partition), offset))
        });
        own.collect()
    }

    /// Returns a transaction that has not ended, or a partition with such a transaction.
    pub(crate) fn open_transaction(&self) -> Option<String> {
        for broker in self.machines.iter().filter_map(|machine| machine.broker.as_ref()) {
            let Some(transactions) =
                broker.broker.as_ref().and_then(|it| it.transactions.list().ok())
            else {
                return Some("a transaction coordinator loads its log".to_owned());
            };
            if let Some(open) = transactions.iter().find(|one| !has_ended(one.state)) {
                return Some(format!("a transaction has not ended: {open:?}"));
            }
        }
        let administrator = &self.clients.administrator;
        for tp in administrator.transaction_partitions.iter().chain(&administrator.group_partitions)
        {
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
        // docs/explanation/guarantees.md: "The new cluster later deletes the objects that only the
        // former one needs."
        let may_lack_objects = self.profile.tiers_all && self.cluster.bucket().may_lack_objects();
        if !self.profile.transactions || self.has_lost_transactions() || may_lack_objects {
            return Ok(());
        }
        let tps = self.clients.administrator.transaction_partitions.clone();
        let offsets = (0..self.machines.len()).flat_map(|machine| self.group_offsets(machine));
        let offsets = offsets.collect();
        self.invariants.transactions.check_all(&tps, &offsets, &self.invariants.committed)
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
fn visible_records(data: &PartitionData) -> Vec<(i64, TransactionalRecord)> {
    let mut aborted = data.aborted_transactions.clone().unwrap_or_default();
    aborted.sort_by_key(|aborted| aborted.first_offset);
    let mut aborted = aborted.into_iter().peekable();
    let mut skipped = BTreeSet::new();
    let mut visible = Vec::new();
    for batch in Batches::new(data.records.to_bytes().expect("they are in memory")) {
        let batch = batch.expect("the batch was checked");
        let header = batch.header();
        while let Some(next) = aborted.next_if(|next| next.first_offset <= header.last_offset().0) {
            skipped.insert(next.producer_id);
        }
        if header.attributes.is_control() {
            if is_abort(&batch) {
                skipped.remove(&header.producer_id.0);
            }
        } else if !skipped.contains(&header.producer_id.0) {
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
