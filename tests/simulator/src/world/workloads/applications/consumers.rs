//! A group of the client crate's consumers. Some mark the records that they have processed. For the
//! others, records count as processed when they ask for more.

use std::task::{Context, Poll, Waker};
use std::time::Duration;

use varve_client::{
    AssignmentStrategy, CommitPolicy, ConsumeError, ErrorContext, Event, GroupProtocol, OffsetReset,
};
use varve_protocol::messages::offset_commit::OffsetCommitRequest;
use varve_protocol::vocabulary::BrokerId;
use varve_test::coverage::Branch;
use varve_test::invariants::{CheckResult, Consumed, violated};

use super::{ApplicationEvent, Report};
use crate::spawn;
use crate::world::workloads::administrator::TOPIC;
use crate::world::{World, index_of};

const GROUP: &str = "application";
const GROUP_RESOURCE: i8 = 32;
/// The maximum number of records that an application takes at once.
const RECORDS_MAX: u64 = 400;

impl World {
    fn build_consumer(&mut self, member: usize) {
        let every = Duration::from_millis(500);
        let commit = match marks(member) {
            true => CommitPolicy::Marked { every },
            false => CommitPolicy::Polled { every },
        };
        let session = Duration::from_millis(3 * u64::from(self.profile.session_ms.unsigned_abs()));
        let strategy = match self.seed.is_multiple_of(2) {
            true => AssignmentStrategy::Range,
            false => AssignmentStrategy::CooperativeSticky,
        };
        let protocol = match self.profile.mixes_protocols && !self.random.one_in(3) {
            true => GroupProtocol::Consumer,
            false => GroupProtocol::Classic,
        };
        self.build_client(move |client| async move {
            let consumer =
                client.consumer(GROUP).subscribe([TOPIC]).commit(commit).group_protocol(protocol);
            let consumer = consumer.auto_offset_reset(OffsetReset::Earliest);
            let consumer = consumer.session_timeout(session).heartbeat_interval(session / 8);
            let consumer = consumer.max_poll_interval(4 * session).rebalance_grace(session / 8);
            let consumer = consumer.assignment_strategies([strategy]).build().await?;
            Ok(Report::ConsumerBuilt(member, Box::new(consumer)))
        });
    }

    /// The application takes records, and processes them at some time. Sometimes it restarts.
    pub(super) fn consume(&mut self, index: usize) -> CheckResult {
        let delay_us = self.random.skewed(self.profile.act_every_us);
        self.application_event(
            delay_us.min(self.profile.act_every_us_max),
            ApplicationEvent::Consume(index),
        );
        // As short as that of the classic members, if the limits of the setting allow it.
        let is_set = !self.invariants.newest.image.group_values(GROUP).overrides.is_empty();
        if self.profile.mixes_protocols && !is_set && self.random.one_in(10) {
            let session_ms = (3 * self.profile.session_ms).max(6_000).to_string();
            self.set_config(GROUP_RESOURCE, GROUP, "consumer.session.timeout.ms", &session_ms);
        }
        let member = &mut self.applications.members[index];
        if member.consumer.is_none() {
            let has_topic = !self.clients.administrator.group_partitions.is_empty();
            if has_topic && !std::mem::replace(&mut member.is_building, true) {
                self.build_consumer(index);
            }
            return Ok(());
        }
        let count = if self.is_healed { RECORDS_MAX } else { self.random.below(RECORDS_MAX) };
        let count = if !self.is_healed && self.random.one_in(2) { count % 4 } else { count };
        for _ in 0..count {
            if !marks(index) {
                self.process_records(index);
            }
            if !self.receive_record(index)? {
                break;
            }
        }
        if marks(index) {
            self.process_records(index);
        }
        let restarts = match self.is_healed {
            true => std::mem::take(&mut self.applications.members[index].is_stalled),
            false => self.random.one_in(60),
        };
        if restarts {
            // Closing commits the records of a consumer that does not mark them.
            self.process_records(index);
            let (consumer, _) = self.applications.members[index].consumer.take().expect("checked");
            spawn::task(async move { drop(consumer.close().await) });
        }
        Ok(())
    }

    /// Whether the broker of an error has a damaged disk, and may have had no other replica in sync.
    fn was_last_in_sync_and_damaged(&self, error: &ErrorContext) -> bool {
        /// The longest time from a response to the application's next call.
        const DELAY_US_MAX: u64 = 2_000_000;
        let partition = error.partition.and_then(|index| usize::try_from(index).ok());
        let tp = partition.and_then(|index| self.clients.tps().get(index).copied());
        let Some((tp, id)) = tp.zip(error.broker.map(BrokerId)) else { return false };
        let machine = &self.machines[index_of(id)];
        let changed_us = machine.roles_changed_us.get(&tp);
        machine.was_damaged
            && (self.invariants.newest.image.partition(&tp).is_some_and(|it| it.isr.len() <= 1)
                || changed_us.is_some_and(|us| self.now_us < us + DELAY_US_MAX))
    }

    /// Returns whether there was a record.
    fn receive_record(&mut self, index: usize) -> Result<bool, varve_test::invariants::Violation> {
        let (consumer, events) =
            self.applications.members[index].consumer.as_mut().expect("checked");
        let received = consumer.poll_recv(&mut Context::from_waker(Waker::noop()));
        for event in std::iter::from_fn(|| events.try_next()).collect::<Vec<_>>() {
            self.on_consumer_event(index, event)?;
        }
        let record = match received {
            Poll::Pending => return Ok(false),
            Poll::Ready(Ok(Some(record))) => record,
            // No replica may be left that can read the records.
            Poll::Ready(Err(
                ConsumeError::Corrupt { context, .. } | ConsumeError::OldFormat { context, .. },
            )) if self.may_stop() || self.was_last_in_sync_and_damaged(&context) => {
                self.applications.members[index].is_stalled = true;
                return Ok(false);
            }
            ended => {
                return violated(
                    "a consumer reports no error",
                    format!("member {index}: {ended:?}"),
                )
                .map(|()| false);
            }
        };
        self.coverage.hit(Branch::RecordsReturned);
        self.trace.line(
            self.now_us,
            format_args!("consumer {index} receives {} of {}", record.offset, record.partition),
        );
        if self.has_history(record.partition) {
            self.consumed(record.partition).on_record(index, record.offset)?;
        }
        self.applications.members[index].open.push(record);
        Ok(true)
    }

    fn on_consumer_event(&mut self, index: usize, event: Event) -> CheckResult {
        self.trace.line(self.now_us, format_args!("consumer {index}: {event:?}"));
        let partitions = match event {
            Event::Assigned(partitions) | Event::Lost(partitions) => partitions,
            Event::Revoked(partitions) => {
                self.coverage.hit(Branch::ShareHandedBack);
                partitions
            }
            Event::PositionReset(positions) => {
                self.coverage.hit(Branch::PositionReset);
                positions.into_iter().map(|(partition, _)| partition).collect()
            }
            Event::Truncated { ref partition, .. } if self.has_history(partition.partition) => {
                let what = format!("member {index}: {event:?}");
                return violated("records that a consumer has read are not truncated", what);
            }
            _ => Vec::new(),
        };
        partitions.iter().for_each(|it| self.consumed(it.partition).on_reset(index));
        Ok(())
    }

    fn process_records(&mut self, index: usize) {
        for record in std::mem::take(&mut self.applications.members[index].open) {
            if marks(index) && !self.is_healed && self.random.one_in(5) {
                self.applications.members[index].open.push(record);
                continue;
            }
            self.consumed(record.partition).on_processed(record.offset);
            let consumer = self.applications.members[index].consumer.as_ref();
            consumer.filter(|_| marks(index)).into_iter().for_each(|(it, _)| it.mark(&record));
        }
    }

    pub(super) fn on_commit_request(&mut self, request: &OffsetCommitRequest) -> CheckResult {
        for commit in request.topics.iter().flat_map(|topic| &topic.partitions) {
            if self.has_history(commit.partition_index) {
                self.consumed(commit.partition_index).on_commit(commit.committed_offset)?;
            }
        }
        Ok(())
    }

    /// Returns a partition with committed records that no consumer has processed.
    pub(crate) fn unprocessed_records(&mut self) -> Option<String> {
        self.applications.members.first()?;
        self.clients.tps().into_iter().find_map(|tp| {
            let first = self.consumed(tp.partition.0).first_unprocessed();
            let end = self.invariants.committed.end(tp);
            (first < end && self.invariants.has_history(tp))
                .then(|| format!("the consumers have processed {first} of {end} records of {tp}"))
        })
    }

    fn has_history(&self, partition: i32) -> bool {
        self.invariants.has_history(self.clients.tp(partition))
    }

    fn consumed(&mut self, partition: i32) -> &mut Consumed {
        let consumed = self.invariants.consumed.entry(partition).or_default();
        consumed.on_deleted(self.invariants.deletion_rules.deleted(self.clients.tp(partition)));
        consumed
    }
}

fn marks(member: usize) -> bool {
    member.is_multiple_of(2)
}
