//! All assigned partitions with their fetched records and committed offsets. The caller of `recv`
//! and the consumer's tasks share it behind one lock.

mod commits;
mod fetching;
mod handlers;
mod intake;
mod leaders;
mod lost;
mod positions;
mod table;
#[cfg(test)]
mod tests;

pub(super) use commits::Committable;
pub(super) use fetching::FetchPlan;
pub(super) use handlers::{Admission, ReturnedRecord};
pub(super) use intake::FetchContext;
pub(super) use positions::PositionRequest;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use super::chunk::{ReadError, Reading};
use super::partition::{Partition, Phase};
use super::partition_index::PartitionIndex;
use crate::admin::OffsetSpec;
use crate::clock::Instant;
use crate::config::{ConsumerConfig, OffsetReset};
use crate::error::{ConsumeError, ErrorContext};
use crate::net::MetadataCache;
use crate::record::{ConsumerRecord, TopicPartition};
use crate::stats::ConsumerStats;
use table::PartitionTable;
use varve_sabotage::{self as sabotage, Sabotage};

/// The maximum number of errors that wait for `recv`. The oldest ones are dropped.
const ERRORS_MAX: usize = 64;

/// See the module.
#[derive(Debug)]
pub(super) struct State {
    pub(super) partitions: PartitionTable,
    /// Partitions with records to return, in turn, with their tokens. An entry with an old token is obsolete.
    ready: VecDeque<(PartitionIndex, u64)>,
    /// The size of all fetched records, without those that `recv` is decoding.
    pub(super) buffered_bytes: usize,
    /// A fetcher waits until less is buffered.
    is_room_awaited: bool,
    /// Tasks have to be notified, because one of them has something to do.
    pub(super) must_notify: bool,
    errors: VecDeque<ConsumeError>,
    /// The error after which the consumer returns no records.
    pub(super) fatal: Option<ConsumeError>,
    waker: Option<Waker>,
    /// When `recv` was last called, returned or was woken.
    pub(super) last_poll: Instant,
    /// Whether `recv` is waiting.
    pub(super) is_polling: bool,
    /// Counts calls of `recv`.
    pub(super) polls: u64,
    /// The partitions of the records that the latest call returned.
    last_returned: Vec<PartitionIndex>,
    next_token: u64,
    pub(super) is_stopped: bool,
    /// The identity of this consumer in its group.
    pub(super) membership: Membership,
    /// The coordinator does not remove this member for missing heartbeats before this; `None` if it
    /// has never joined.
    session_ends_at: Option<Instant>,
    /// [`Consumer::run`](crate::Consumer::run) passes the returned records to handlers.
    pub(super) has_handlers: bool,
    /// Metadata has to be refreshed.
    pub(super) must_refresh: bool,
    /// Topics whose metadata is refreshed regularly.
    pub(super) topics: BTreeSet<Arc<str>>,
    /// Whether all assigned topics have an id according to this metadata; `None` after another assignment.
    has_topic_ids: Option<(Arc<MetadataCache>, bool)>,
    /// The metadata that the topic IDs of the partitions were compared with; `None` after another
    /// assignment.
    checked_metadata: Option<Arc<MetadataCache>>,
    /// The first ID with which the coordinator has assigned each topic.
    first_topic_ids: std::collections::BTreeMap<Arc<str>, varve_protocol::vocabulary::TopicId>,
    /// A partition is being revoked.
    is_revoking: bool,
    /// Revoked partitions whose returned records were not committed, with the offset after the last one.
    lost: BTreeMap<TopicPartition, i64>,
    has_group: bool,
    limits: Limits,
    /// Counters only; [`State::stats`] adds the current values.
    pub(super) counts: ConsumerStats,
}

#[derive(Debug, Clone, Copy)]
struct Limits {
    prefetch_bytes_max: usize,
    partition_bytes_max: i32,
    reset: OffsetReset,
}

/// The identity of a consumer in its group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Membership {
    /// Empty before the first join, and without a subscription.
    pub(super) member_id: String,
    /// -1 outside of a generation.
    pub(super) generation: i32,
}

/// The result of delivering a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeliveryOutcome {
    Returned,
    /// The partition was paused: keep the record.
    Paused,
    /// The partition was revoked, or its position has changed: drop the batch.
    Revoked,
}

impl State {
    pub(super) fn new(config: &ConsumerConfig, has_group: bool, now: Instant) -> Self {
        State {
            partitions: PartitionTable::default(),
            ready: VecDeque::new(),
            buffered_bytes: 0,
            is_room_awaited: false,
            must_notify: false,
            errors: VecDeque::new(),
            fatal: None,
            waker: None,
            last_poll: now,
            is_polling: false,
            polls: 0,
            last_returned: Vec::new(),
            next_token: 0,
            is_stopped: false,
            membership: Membership { member_id: String::new(), generation: -1 },
            session_ends_at: None,
            has_handlers: false,
            must_refresh: false,
            topics: BTreeSet::new(),
            has_topic_ids: None,
            checked_metadata: None,
            first_topic_ids: Default::default(),
            is_revoking: false,
            lost: BTreeMap::new(),
            has_group,
            limits: Limits {
                prefetch_bytes_max: config.prefetch_bytes_max,
                partition_bytes_max: config.max_partition_fetch_bytes,
                reset: config.auto_offset_reset,
            },
            counts: ConsumerStats::default(),
        }
    }

    /// `recv` is called, so the records that it returned before count as processed. Returns false if it may return the
    /// next record at once. Otherwise there is an error or a stop, or a task may wait for this call: during a
    /// revocation, or after the partitions were lost because `recv` was not called.
    pub(super) fn begin_poll(&mut self, now: Instant) -> bool {
        self.last_poll = now;
        self.polls += 1;
        for index in self.last_returned.drain(..) {
            if let Some(partition) = self.partitions.by_index_mut(index) {
                partition.on_polled();
                if !self.has_group {
                    // Marks are kept until a commit, and there is none.
                    partition.marks.on_committed(partition.consumed);
                }
            }
        }
        let is_interrupted = self.is_stopped || self.fatal.is_some() || !self.errors.is_empty();
        is_interrupted || self.is_revoking || self.partitions.is_empty()
    }

    /// `recv` waits until `waker` is called.
    pub(super) fn set_waker(&mut self, waker: &Waker) {
        self.is_polling = true;
        match &mut self.waker {
            Some(known) => known.clone_from(waker),
            none => *none = Some(waker.clone()),
        }
    }

    /// Returns the waker of the waiting caller. The time until its next poll counts from `now`.
    pub(super) fn take_waker(&mut self, now: Instant) -> Option<Waker> {
        if std::mem::take(&mut self.is_polling) {
            self.last_poll = now;
        }
        self.waker.take()
    }

    /// When `recv` has to be called by; `None` while it is waiting.
    pub(super) fn poll_due_at(&self, max_poll_interval: Duration) -> Option<Instant> {
        (!self.is_polling).then(|| self.last_poll + max_poll_interval)
    }

    pub(super) fn next_error(&mut self) -> Option<ConsumeError> {
        self.errors.pop_front()
    }

    pub(super) fn report_error(&mut self, error: ConsumeError) {
        if self.errors.len() >= ERRORS_MAX {
            self.errors.pop_front();
        }
        if error.is_fatal() {
            self.fatal.get_or_insert(error.clone());
        }
        self.errors.push_back(error);
    }

    /// Returns the next fetched records. The partitions take turns.
    pub(super) fn take_reading(&mut self, checks_crcs: bool) -> Option<Reading> {
        let reading = self.next_reading(checks_crcs);
        if !self.is_full() {
            self.must_notify |= std::mem::take(&mut self.is_room_awaited);
        }
        reading
    }

    fn next_reading(&mut self, checks_crcs: bool) -> Option<Reading> {
        while let Some((index, token)) = self.ready.pop_front() {
            let Some(partition) = self.partitions.current_mut(index, token) else { continue };
            if !partition.is_returnable() {
                continue;
            }
            let reading = match partition.reading.take() {
                Some(reading) => reading,
                None => {
                    let Some(chunk) = partition.chunks.pop_front() else { continue };
                    partition.chunk_bytes -= chunk.bytes.len();
                    self.buffered_bytes -= chunk.bytes.len();
                    Reading::new(chunk, checks_crcs)
                }
            };
            if partition.has_fetched() {
                self.ready.push_back((index, token));
            }
            return Some(reading);
        }
        None
    }

    /// Whether fetching has to wait until the application has taken more. It does not wait if all buffered records
    /// belong to paused partitions: these would block the others until they are resumed.
    fn is_full(&self) -> bool {
        self.buffered_bytes >= self.limits.prefetch_bytes_max && !self.ready.is_empty()
    }

    /// Decides whether a record of `reading` may be returned now.
    pub(super) fn deliver(
        &mut self,
        record: &ConsumerRecord,
        reading: &Reading,
    ) -> DeliveryOutcome {
        let is_sabotaged = sabotage::is_on(Sabotage::DeliverFromBefore);
        let index = if is_sabotaged {
            self.partitions.index_of(&record.topic, record.partition)
        } else {
            Some(reading.index)
        };
        let Some(index) = index else { return DeliveryOutcome::Revoked };
        let Some(partition) = self.partitions.by_index_mut(index) else {
            return DeliveryOutcome::Revoked;
        };
        let is_current = partition.token == reading.token || is_sabotaged;
        if !is_current || partition.is_pending_revocation {
            return DeliveryOutcome::Revoked;
        }
        if partition.is_paused {
            return DeliveryOutcome::Paused;
        }
        if !partition.is_last_returned {
            self.last_returned.push(index);
        }
        partition.on_delivered(record.offset, record.leader_epoch);
        self.counts.records_received += 1;
        DeliveryOutcome::Returned
    }

    /// Keeps the remaining records of a paused partition.
    pub(super) fn set_aside(&mut self, reading: Reading) {
        let index = reading.index;
        if let Some(partition) = self.partitions.current_mut(index, reading.token) {
            let token = reading.token;
            partition.reading = Some(reading);
            if partition.is_returnable() {
                self.ready.push_front((index, token));
            }
        }
    }

    /// All records of `reading` were returned.
    pub(super) fn on_read(&mut self, reading: &Reading) {
        if let Some(partition) = self.partitions.current_mut(reading.index, reading.token) {
            partition.on_skipped(reading.position());
        }
    }

    /// The next record of `reading` cannot be read.
    pub(super) fn on_unreadable(&mut self, reading: &Reading, error: ReadError) {
        let at = TopicPartition { topic: Arc::clone(&reading.topic), partition: reading.partition };
        let context = ErrorContext::partition(&at.topic, at.partition).at(reading.position());
        self.fail(&at, reading.token, error.at(Box::new(context)));
    }

    pub(super) fn mark(&mut self, topic: &str, partition: i32, offset: i64) -> bool {
        let index = self.partitions.index_of(topic, partition);
        match index.and_then(|index| self.partitions.by_index_mut(index)) {
            Some(partition) => {
                partition.marks.mark(offset);
                partition.is_pending_revocation && !partition.marks.has_unmarked()
            }
            None => false,
        }
    }

    /// Sets the position of an assigned partition. Returns false if it is not assigned.
    pub(super) fn seek(
        &mut self,
        at: &TopicPartition,
        to: Result<i64, OffsetSpec>,
        now: Instant,
    ) -> bool {
        let token = self.new_token();
        let Some(partition) = self.partitions.get_mut(at) else { return false };
        self.buffered_bytes -= partition.drop_fetched();
        partition.token = token;
        partition.is_last_returned = false;
        match to {
            Ok(offset) => partition.set_position(offset, -1, now),
            Err(spec) => partition.phase = Phase::Reset(spec),
        }
        // The lookup of the committed offset may have been faster than the caller.
        self.errors.retain(|error| {
            !matches!(error, ConsumeError::NoPosition { context }
                if context.topic.as_deref() == Some(&*at.topic) && context.partition == Some(at.partition))
        });
        true
    }

    pub(super) fn set_paused(
        &mut self,
        at: &TopicPartition,
        is_paused: bool,
        now: Instant,
    ) -> bool {
        let Some(index) = self.partitions.index_of(&at.topic, at.partition) else { return false };
        let Some(partition) = self.partitions.by_index_mut(index) else { return false };
        partition.is_paused = is_paused;
        partition.progress_at = now;
        let entry = (index, partition.token);
        if !is_paused && partition.has_fetched() && !self.ready.contains(&entry) {
            self.ready.push_back(entry);
        }
        true
    }

    fn new_token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    /// Adds partitions, except those that are assigned already.
    pub(super) fn add(&mut self, partitions: &[TopicPartition], now: Instant) {
        for at in partitions {
            if self.partitions.get(at).is_some() {
                continue;
            }
            let token = self.new_token();
            let phase = if self.has_group { Phase::Committed } else { self.reset_phase() };
            self.topics.insert(Arc::clone(&at.topic));
            self.partitions.insert(at.clone(), Partition::new(token, phase, now));
        }
        self.checked_metadata = None;
        self.has_topic_ids = None;
    }

    /// The phase of a partition without a usable position, according to `auto_offset_reset`.
    fn reset_phase(&self) -> Phase {
        match self.limits.reset {
            OffsetReset::Earliest => Phase::Reset(OffsetSpec::Earliest),
            OffsetReset::Latest => Phase::Reset(OffsetSpec::Latest),
            OffsetReset::Error => Phase::Failed,
        }
    }

    pub(super) fn remove(&mut self, partitions: &[TopicPartition]) {
        for at in partitions {
            if let Some(mut partition) = self.partitions.remove(at) {
                self.buffered_bytes -= partition.drop_fetched();
                self.on_removed(at, &partition);
            }
        }
        self.has_topic_ids = None;
        self.is_revoking = self.partitions.iter().any(|(_, one)| one.is_pending_revocation);
    }

    /// The counters, with the current values.
    pub(super) fn stats(&self) -> ConsumerStats {
        let partitions = self.partitions.iter().map(|(_, partition)| partition);
        let known = partitions.filter(|partition| partition.consumed >= 0);
        let lag = known.map(|partition| (partition.high_watermark - partition.consumed).max(0));
        ConsumerStats {
            buffer_bytes: self.buffered_bytes,
            partitions: self.partitions.iter().count(),
            lag: lag.sum::<i64>().cast_unsigned(),
            ..self.counts
        }
    }

    pub(super) fn assigned(&self) -> Vec<TopicPartition> {
        self.partitions.iter().map(|(at, _)| at.clone()).collect()
    }

    /// Stops returning records of partitions that are being revoked.
    pub(super) fn mark_pending_revocation(&mut self, partitions: &[TopicPartition]) {
        for at in partitions {
            if let Some(partition) = self.partitions.get_mut(at) {
                partition.is_pending_revocation = true;
                self.is_revoking = true;
            }
        }
    }
}
