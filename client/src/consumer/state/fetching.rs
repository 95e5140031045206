//! Plans fetch requests, and stores the fetched records.

use super::super::chunk::{Chunk, ChunkEnd};
use super::super::partition::Phase;
use super::super::partition_index::PartitionIndex;
use super::super::session::{FetchSession, PartitionFetch, SessionPartition};
use super::State;
use crate::clock::Instant;
use crate::net::MetadataCache;
use crate::record::TopicPartition;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use varve_protocol::vocabulary::TopicId;

/// The partitions to fetch from one broker. [`State::plan_fetch`] updates it before each request, and checks only
/// partitions that may have changed.
#[derive(Debug)]
pub(in crate::consumer) struct FetchPlan {
    broker: i32,
    /// Requests name topics by their ids.
    uses_ids: bool,
    pub(in crate::consumer) session: FetchSession,
    /// The metadata that the plan is based on.
    metadata: Arc<MetadataCache>,
    /// The version of the partition table whose changes the plan includes.
    seen: u64,
    /// The topics of the session by their ids.
    topics: BTreeMap<TopicId, Arc<str>>,
    /// Partitions that are not fetched because enough of their records are buffered.
    held_back: BTreeSet<PartitionIndex>,
    /// When to check a partition again, even if it has not changed.
    due: BTreeSet<(Instant, PartitionIndex)>,
}

/// A partition of a request, as it was when the request was sent.
#[derive(Debug, Clone)]
pub(in crate::consumer) struct RequestedPartition {
    pub(in crate::consumer) at: TopicPartition,
    pub(in crate::consumer) index: PartitionIndex,
    pub(in crate::consumer) token: u64,
    pub(in crate::consumer) offset: i64,
}

impl FetchPlan {
    pub(in crate::consumer) fn new(broker: i32, uses_ids: bool) -> Self {
        FetchPlan {
            broker,
            uses_ids,
            session: FetchSession::default(),
            metadata: Arc::default(),
            seen: 0,
            topics: BTreeMap::new(),
            held_back: BTreeSet::new(),
            due: BTreeSet::new(),
        }
    }

    pub(in crate::consumer) fn uses_ids(&self) -> bool {
        self.uses_ids
    }

    /// Whether some of the broker's partitions are not fetched because enough of their records are buffered.
    pub(in crate::consumer) fn is_held_back(&self) -> bool {
        !self.held_back.is_empty()
    }

    /// When the plan has to be updated even if no partition changes.
    pub(in crate::consumer) fn next_at(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| *at)
    }

    /// The name of a topic in a response.
    pub(in crate::consumer) fn topic_name<'a>(
        &'a self,
        id: TopicId,
        name: &'a str,
    ) -> Option<&'a str> {
        if self.uses_ids { self.topics.get(&id).map(|name| &**name) } else { Some(name) }
    }
}

impl State {
    /// Plans the next fetch from a broker. Returns false if there is nothing to fetch at present.
    pub(in crate::consumer) fn plan_fetch(
        &mut self,
        plan: &mut FetchPlan,
        metadata: &Arc<MetadataCache>,
        now: Instant,
    ) -> bool {
        if !Arc::ptr_eq(&plan.metadata, metadata) {
            plan.metadata = Arc::clone(metadata);
            plan.topics.clear();
            plan.seen = 0;
        }
        let mut outdated = self.partitions.changed_since(&mut plan.seen);
        while let Some(&(at, index)) = plan.due.first()
            && at <= now
        {
            plan.due.pop_first();
            outdated.push(index);
        }
        for index in outdated {
            plan.held_back.remove(&index);
            let wanted = self.plan_partition(plan, index, now);
            plan.session.set(index, wanted);
        }
        let is_full = self.is_full();
        let can_fetch = !self.is_stopped && !is_full && !plan.session.is_empty();
        self.is_room_awaited |= !can_fetch && (is_full || plan.is_held_back());
        can_fetch
    }

    /// What to request for a partition; `None` if it is not to be fetched from this broker now.
    fn plan_partition(
        &mut self,
        plan: &mut FetchPlan,
        index: PartitionIndex,
        now: Instant,
    ) -> Option<SessionPartition> {
        let metadata = &*plan.metadata;
        let (at, partition) = self.partitions.by_index(index)?;
        if partition.phase != Phase::Fetching || !partition.is_returnable() {
            return None;
        }
        let topic = metadata.topic(&at.topic)?;
        if partition.topic_id != TopicId::ZERO && partition.topic_id != topic.id {
            // Another task has applied newer metadata.
            return None;
        }
        let known = topic.partition(at.partition)?;
        let leader = known.leader?;
        if known.leader_epoch != partition.validated_under
            && !self.accept_epoch(index, known.leader_epoch, leader == plan.broker)
        {
            return None;
        }
        let (at, partition) = self.partitions.by_index(index)?;
        let nearer = partition
            .preferred_replica
            .filter(|(replica, until)| *until > now && metadata.brokers.contains_key(replica));
        if let Some((_, until)) = nearer {
            plan.due.insert((until, index));
        }
        if nearer.map_or(leader, |(replica, _)| replica) != plan.broker {
            return None;
        }
        if let Some(retry_at) = partition.retry_at.filter(|at| *at > now) {
            plan.due.insert((retry_at, index));
            return None;
        }
        let partition_max_bytes = self.limits.partition_bytes_max;
        if partition.chunk_bytes >= usize::try_from(partition_max_bytes).unwrap_or(usize::MAX) {
            plan.held_back.insert(index);
            return None;
        }
        if plan.uses_ids {
            plan.topics.entry(topic.id).or_insert_with(|| Arc::clone(&at.topic));
        }
        Some(SessionPartition {
            topic_id: if plan.uses_ids { topic.id } else { TopicId::ZERO },
            at: at.clone(),
            token: partition.token,
            fetch: PartitionFetch {
                fetch_offset: partition.fetch_offset,
                current_leader_epoch: known.leader_epoch,
                // Consumers confirm positions by OffsetForLeaderEpoch; this field is for followers.
                last_fetched_epoch: -1,
                partition_max_bytes,
            },
        })
    }

    /// The leader epoch has changed since the position was validated. Returns whether the partition can be fetched at
    /// once. Otherwise its leader has to validate the position first (KIP-320).
    fn accept_epoch(&mut self, index: PartitionIndex, leader_epoch: i32, is_leader: bool) -> bool {
        let Some((_, partition)) = self.partitions.by_index(index) else { return false };
        let must_validate = partition.fetch_epoch >= 0 && leader_epoch > partition.validated_under;
        if must_validate && !is_leader {
            return false;
        }
        let Some(partition) = self.partitions.by_index_mut(index) else { return false };
        // The wait after an error of the old leader does not apply to the new one.
        partition.retry_at = None;
        if must_validate {
            partition.phase = Phase::Validating;
            self.must_notify = true;
        } else {
            partition.validated_under = leader_epoch;
        }
        !must_validate
    }

    /// Finds a partition of the response in the request.
    pub(in crate::consumer) fn requested(
        &self,
        plan: &FetchPlan,
        topic: &str,
        partition: i32,
    ) -> Option<RequestedPartition> {
        let index = self.partitions.index_of(topic, partition)?;
        // When the request was sent, the index may have belonged to another partition.
        let is_same = |at: &TopicPartition| *at.topic == *topic && at.partition == partition;
        let requested = plan.session.get(index).filter(|requested| is_same(&requested.at))?;
        let SessionPartition { at, token, fetch, .. } = requested;
        Some(RequestedPartition {
            at: at.clone(),
            index,
            token: *token,
            offset: fetch.fetch_offset,
        })
    }

    /// A broker does not respond. Its partitions may have new leaders. If it was a preferred replica (KIP-392),
    /// the leaders serve its partitions again.
    pub(in crate::consumer) fn on_broker_failure(&mut self, broker: i32) {
        self.must_refresh = true;
        for (_, partition) in self.partitions.iter_mut() {
            partition.preferred_replica.take_if(|(replica, _)| *replica == broker);
        }
    }

    /// Adds fetched records, unless they are obsolete.
    pub(in crate::consumer) fn on_fetched(
        &mut self,
        asked: &RequestedPartition,
        chunk: Chunk,
        end: ChunkEnd,
        now: Instant,
    ) {
        let Some(partition) = self.partitions.current_mut(asked.index, asked.token) else { return };
        if partition.phase != Phase::Fetching || partition.fetch_offset != asked.offset {
            return;
        }
        let bytes = chunk.bytes.len();
        partition.fetch_offset = end.next_offset;
        partition.fetch_epoch = end.leader_epoch;
        partition.progress_at = now;
        partition.is_stall_reported = false;
        partition.chunk_bytes += bytes;
        let was_empty = !partition.has_fetched();
        partition.chunks.push_back(chunk);
        self.buffered_bytes += bytes;
        self.counts.bytes_fetched += bytes as u64;
        if was_empty {
            self.ready.push_back((asked.index, asked.token));
        }
    }

    /// Whether `recv` can return a record or an error.
    pub(in crate::consumer) fn is_recv_ready(&self) -> bool {
        !self.ready.is_empty() || !self.errors.is_empty()
    }
}

#[cfg(test)]
mod tests;
