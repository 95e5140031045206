//! A consumer without I/O, for simulations. It uses the code of the real consumer to plan requests, return records and
//! choose offsets to commit. The simulation provides the brokers, the network, the clock and the group.

use super::chunk::Reading;
use super::partition::Phase;
use super::reading;
use super::state::{FetchContext, FetchPlan, PositionRequest, RequestedPartition, State};
use crate::admin::OffsetSpec;
use crate::clock::{self, Instant};
use crate::config::{CommitPolicy, ConsumerConfig};
use crate::error::ConsumeError;
use crate::net::MetadataCache;
use crate::record::{ConsumerRecord, TopicPartition};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use varve_protocol::backoff::Backoff;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::fetch::{FetchPartition, PartitionData};
use varve_protocol::messages::metadata::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use varve_protocol::messages::offset_for_leader_epoch::EpochEndOffset;
use varve_protocol::messages::{FetchRequest, MetadataResponse};

/// The shortest and the longest wait after an error, as in the client's default configuration.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
const PREFERENCE: Duration = Duration::from_secs(300);

/// A member of a group that reads partitions of one topic. Times are microseconds since its creation.
#[derive(Debug)]
pub struct SteppedConsumer {
    state: Mutex<State>,
    reading: Option<Reading>,
    metadata: Arc<MetadataCache>,
    /// The leaders in `metadata`.
    leaders: Vec<(Option<i32>, i32)>,
    /// By broker.
    plans: BTreeMap<i32, FetchPlan>,
    topic: Arc<str>,
    policy: CommitPolicy,
    /// The instant of microsecond 0.
    begun: Instant,
}

/// A request that is needed before a partition can be fetched.
#[derive(Debug)]
pub struct OffsetLookup {
    /// Of the topic.
    pub partition: i32,
    /// What to request.
    pub kind: OffsetLookupKind,
    /// Identifies it in the response.
    pub name: OffsetLookupId,
}

/// See [`OffsetLookup`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetLookupKind {
    /// The committed offset, from the group's coordinator.
    Committed,
    /// The start of the log, from the leader.
    Beginning,
    /// The end offset of this epoch, from the leader.
    EpochEnd(i32),
}

/// Identifies an offset lookup until its response arrives.
#[derive(Clone, Debug)]
pub struct OffsetLookupId(PositionRequest);

/// A partition in a fetch request.
#[derive(Clone, Debug)]
pub struct Fetch {
    /// Of the topic.
    pub partition: i32,
    /// The first offset.
    pub offset: i64,
    /// The current leader epoch, according to the consumer's metadata.
    pub leader_epoch: i32,
    /// Identifies it in the response.
    pub name: FetchId,
}

/// Identifies a fetch until its response arrives.
#[derive(Clone, Debug)]
pub struct FetchId(RequestedPartition);

/// The response to a fetch.
#[derive(Clone, Debug)]
pub struct Fetched {
    /// Complete batches.
    pub records: Bytes,
    /// Of the broker.
    pub high_watermark: i64,
    /// Of the broker.
    pub log_start: i64,
}

impl SteppedConsumer {
    /// Creates a consumer without partitions.
    #[must_use]
    pub fn new(topic: &str, config: &ConsumerConfig) -> Self {
        let begun = clock::now();
        SteppedConsumer {
            state: Mutex::new(State::new(config, true, begun)),
            reading: None,
            metadata: Arc::default(),
            leaders: Vec::new(),
            plans: BTreeMap::new(),
            topic: topic.into(),
            policy: config.commit,
            begun,
        }
    }

    /// A broker has returned the leader and the leader epoch of each partition.
    pub fn on_leaders(&mut self, leaders: &[(Option<i32>, i32)], now_us: u64) {
        if self.leaders == leaders {
            return;
        }
        self.leaders = leaders.to_vec();
        let ids = leaders.iter().filter_map(|(leader, _)| *leader);
        let broker = |node_id| MetadataResponseBroker {
            node_id,
            host: "simulated".to_owned(),
            port: 1,
            ..Default::default()
        };
        let partition = |(index, (leader, leader_epoch)): (i32, &(Option<i32>, i32))| {
            MetadataResponsePartition {
                partition_index: index,
                leader_id: leader.unwrap_or(-1),
                leader_epoch: *leader_epoch,
                ..Default::default()
            }
        };
        let topic = MetadataResponseTopic {
            name: Some(self.topic.to_string()),
            partitions: (0..).zip(leaders).map(partition).collect(),
            ..Default::default()
        };
        let response = MetadataResponse {
            brokers: ids.map(broker).collect(),
            controller_id: -1,
            topics: vec![topic],
            ..Default::default()
        };
        let now = self.at(now_us);
        Arc::make_mut(&mut self.metadata).apply(response, true, now);
    }

    /// The leader and the leader epoch of a partition, according to the metadata.
    #[must_use]
    pub fn leader(&self, partition: i32) -> Option<(i32, i32)> {
        let leader = self.metadata.leader(&self.topic, partition)?;
        Some((leader, self.metadata.partition(&self.topic, partition)?.leader_epoch))
    }

    /// The group has assigned these partitions to this member.
    pub fn adopt_assignment(&mut self, partitions: &[i32], now_us: u64) {
        let now = self.at(now_us);
        let share: Vec<TopicPartition> = partitions.iter().map(|index| self.name(*index)).collect();
        let state = self.state.get_mut();
        let leaving: Vec<_> =
            state.assigned().into_iter().filter(|at| !share.contains(at)).collect();
        state.remove(&leaving);
        state.add(&share, now);
    }

    /// The assigned partitions.
    #[must_use]
    pub fn share(&self) -> Vec<i32> {
        self.state.lock().assigned().iter().map(|at| at.partition).collect()
    }

    /// Stops returning records. Processed ones can still be committed before
    /// [`Self::on_partitions_lost`].
    pub fn mark_pending_revocation(&mut self) {
        let state = self.state.get_mut();
        let share = state.assigned();
        state.mark_pending_revocation(&share);
    }

    /// Removes all partitions.
    pub fn on_partitions_lost(&mut self) {
        let state = self.state.get_mut();
        let lost = state.assigned();
        state.remove(&lost);
    }

    /// Requests that are needed before partitions can be fetched.
    #[must_use]
    pub fn lookups(&self, now_us: u64) -> Vec<OffsetLookup> {
        let lookups = self.state.lock().partitions_without_position(self.at(now_us));
        let lookup = |one: PositionRequest| {
            let kind = match one.phase {
                Phase::Committed => OffsetLookupKind::Committed,
                Phase::Reset(OffsetSpec::Earliest) => OffsetLookupKind::Beginning,
                Phase::Validating => OffsetLookupKind::EpochEnd(one.epoch),
                Phase::Reset(_) | Phase::Fetching | Phase::Failed => return None,
            };
            Some(OffsetLookup { partition: one.at.partition, kind, name: OffsetLookupId(one) })
        };
        lookups.into_iter().filter_map(lookup).collect()
    }

    /// The coordinator has returned the committed offset, if there is one.
    pub fn on_committed_found(&mut self, name: &OffsetLookupId, offset: Option<i64>, now_us: u64) {
        let now = self.at(now_us);
        self.state.get_mut().on_committed_found(&name.0, offset.map(|offset| (offset, -1)), now);
    }

    /// The leader has returned the start of the log.
    pub fn on_beginning(&mut self, name: &OffsetLookupId, offset: i64, now_us: u64) {
        let now = self.at(now_us);
        if let Some(partition) = self.state.get_mut().current(&name.0.at, name.0.token) {
            partition.set_position(offset, -1, now);
        }
    }

    /// The leader of the epoch `under` has returned the end offset of the requested epoch. Returns the old position if
    /// the log was truncated below it.
    pub fn on_epoch_end(
        &mut self,
        name: &OffsetLookupId,
        under: i32,
        end: (i32, i64),
        now_us: u64,
    ) -> Option<i64> {
        let now = self.at(now_us);
        let end = EpochEndOffset { leader_epoch: end.0, end_offset: end.1, ..Default::default() };
        self.state.get_mut().on_epoch_end(&name.0, under, &end, now)
    }

    /// Returns the partitions to fetch from a broker.
    pub fn plan_fetch(&mut self, broker: i32, now_us: u64) -> Vec<Fetch> {
        let now = self.at(now_us);
        let plan = self.plans.entry(broker).or_insert_with(|| FetchPlan::new(broker, false));
        let state = self.state.get_mut();
        if !state.plan_fetch(plan, &self.metadata, now) {
            return Vec::new();
        }
        // The simulated broker keeps no session, so every request contains all partitions.
        plan.session.reset();
        let mut request = FetchRequest::default();
        plan.session.request().fill(&mut request);
        let partitions = request.topics.into_iter().flat_map(|topic| topic.partitions);
        let fetch = |wanted: FetchPartition| {
            let requested = state.requested(plan, &self.topic, wanted.partition)?;
            Some(Fetch {
                partition: wanted.partition,
                offset: wanted.fetch_offset,
                leader_epoch: wanted.current_leader_epoch,
                name: FetchId(requested),
            })
        };
        partitions.filter_map(fetch).collect()
    }

    /// A broker has responded to a fetch.
    pub fn on_fetched(
        &mut self,
        name: &FetchId,
        broker: i32,
        answer: Result<Fetched, ErrorCode>,
        now_us: u64,
    ) {
        let asked = &name.0;
        let answering = FetchContext {
            broker,
            is_leader: self.metadata.leader(&self.topic, asked.at.partition) == Some(broker),
            is_read_committed: false,
            preference: PREFERENCE,
            backoff: BACKOFF,
        };
        let data = match answer {
            Ok(fetched) => PartitionData {
                high_watermark: fetched.high_watermark,
                last_stable_offset: fetched.high_watermark,
                log_start_offset: fetched.log_start,
                records: fetched.records.into(),
                ..Default::default()
            },
            Err(code) => PartitionData { error_code: code.code(), ..Default::default() },
        };
        let now = self.at(now_us);
        self.state.get_mut().on_fetch_response(asked, data, answering, now);
    }

    /// A broker does not respond.
    pub fn on_broker_failure(&mut self, broker: i32) {
        self.state.get_mut().on_broker_failure(broker);
    }

    /// Returns the next fetched record. With the `Polled` policy, the records before it count as processed.
    pub fn recv(&mut self, now_us: u64) -> Option<ConsumerRecord> {
        let now = self.at(now_us);
        self.state.get_mut().begin_poll(now);
        reading::next(&mut self.reading, &self.state, true, || {})
    }

    /// Marks a record as processed.
    pub fn mark(&mut self, partition: i32, offset: i64) {
        let topic = Arc::clone(&self.topic);
        self.state.get_mut().mark(&topic, partition, offset);
    }

    /// Returns what to commit: partition, offset, and the epoch of the record before it.
    #[must_use]
    pub fn committable(&self) -> Vec<(i32, i64, i32)> {
        let offsets = self.state.lock().committable(self.policy, false, None);
        offsets.into_iter().map(|one| (one.at.partition, one.offset, one.leader_epoch)).collect()
    }

    /// The coordinator has committed this offset.
    pub fn on_committed(&mut self, partition: i32, offset: i64) {
        let at = self.name(partition);
        self.state.get_mut().on_committed(&at, offset);
    }

    /// Whether all available records are returned and committed, according to the last responses.
    #[must_use]
    pub fn has_committed_all(&self) -> bool {
        self.state.lock().partitions.iter().all(|(_, partition)| {
            partition.phase == Phase::Fetching
                && partition.high_watermark >= 0
                && partition.consumed >= partition.high_watermark
                && partition.committed == Some(partition.consumed)
        })
    }

    /// Returns the errors that were reported to the user since the last call.
    pub fn take_errors(&mut self) -> Vec<ConsumeError> {
        let state = self.state.get_mut();
        std::iter::from_fn(|| state.next_error()).collect()
    }

    fn name(&self, partition: i32) -> TopicPartition {
        TopicPartition { topic: Arc::clone(&self.topic), partition }
    }

    fn at(&self, now_us: u64) -> Instant {
        self.begun + Duration::from_micros(now_us)
    }
}
