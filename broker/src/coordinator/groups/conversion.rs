//! Converts pending offsets from the records of earlier versions of varve to transactional batches.
//!
//! The conversion appends one batch for each producer, and then deletes the old records. The
//! coordinator accepts no marker before that. So a conversion that was interrupted can start again.

use std::collections::{BTreeMap, VecDeque};

use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::Offset;
use varve_storage::TransactionCheck;

use super::pending::Pending;
use super::records::{CoordinatorRecord, PendingKey};
use super::replay::Replay;
use super::step::Step;
use crate::coordinator::state_machine::{LogReplay, VerifiedTransaction};
use crate::coordinator::time::{Millis, Now};

/// The pause before a failed append is repeated.
const RETRY_MS: i64 = 1_000;

/// The progress of a conversion.
#[derive(Debug)]
pub(super) struct Conversion {
    /// The state of the log, including the completed appends.
    replay: Replay,
    /// The remaining appends. The last one has no transaction.
    appends: VecDeque<(Option<VerifiedTransaction>, Vec<CoordinatorRecord>)>,
    /// When the next append starts. `None` while one is running.
    next_at: Option<Millis>,
}

impl Conversion {
    pub(super) fn new(mut replay: Replay, now: Now) -> Self {
        let mut producers = BTreeMap::new();
        let mut deletions = Vec::new();
        for ((group, key), offset) in std::mem::take(&mut replay.old_pending) {
            let PendingKey { producer_id, topic, partition } = key.clone();
            deletions.push(CoordinatorRecord::PendingOffset {
                group: group.clone(),
                key,
                value: None,
            });
            // The later record counts, so an offset that has been replaced is not appended again.
            let at = offset.committed.committed_at;
            let current =
                replay.groups.get(&group).and_then(|it| it.offsets.get(&topic, partition));
            if current.is_some_and(|current| current.committed_at > at) {
                continue;
            }
            let (newest, epoch, records) =
                producers.entry(producer_id).or_insert((at, offset.producer_epoch, Vec::new()));
            (*newest, *epoch) = (at.max(*newest), offset.producer_epoch.max(*epoch));
            let value = Some(offset.committed);
            records.push(CoordinatorRecord::OffsetCommit { group, topic, partition, value });
        }
        let mut appends = VecDeque::new();
        let mut producers = Vec::from_iter(producers);
        producers.sort_by_key(|(_, (newest, ..))| *newest);
        for (producer_id, (_, producer_epoch, records)) in producers {
            // The transaction is open, because its end would have deleted the old records.
            let check = TransactionCheck {
                verified_from: Offset(i64::MAX),
                coordinator_epoch: i32::MAX,
                starts_at_zero: false,
            };
            let transaction = VerifiedTransaction { producer_id, producer_epoch, check };
            appends.push_back((Some(transaction), records));
        }
        appends.push_back((None, deletions));
        Self { replay, appends, next_at: Some(now.monotonic) }
    }

    /// When [`Self::on_tick`] has something to do.
    pub(super) fn next_deadline(&self) -> Option<Millis> {
        self.next_at
    }

    pub(super) fn on_tick(&mut self, step: &mut Step<'_>) {
        if self.next_at.take_if(|at| *at <= step.now.monotonic).is_none() {
            return;
        }
        match self.appends.front().cloned().expect("the conversion is not complete") {
            (Some(transaction), records) => {
                step.append_in_transaction(Pending::Conversion, transaction, records);
            }
            (None, records) => {
                step.append(Pending::Conversion, records);
            }
        }
    }

    /// The running append has ended. Returns the state of the log if the conversion is complete.
    pub(super) fn on_appended(
        &mut self,
        now: Now,
        result: Result<(), ErrorCode>,
    ) -> Option<Replay> {
        // If the log has a later epoch of the producer, the offsets are obsolete.
        if !matches!(result, Ok(()) | Err(ErrorCode::InvalidProducerEpoch)) {
            self.next_at = Some(now.monotonic.after(RETRY_MS));
            return None;
        }
        let (transaction, records) = self.appends.pop_front().expect("an append was running");
        let Some(VerifiedTransaction { producer_id, .. }) = transaction else {
            return Some(std::mem::take(&mut self.replay));
        };
        for record in records.into_iter().filter(|_| result.is_ok()) {
            self.replay.apply_in_transaction(producer_id, record);
        }
        self.next_at = Some(now.monotonic);
        None
    }
}
