//! The leader side of replication. In a real broker, the tasks in `replica::serve` do this.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::replica_fetch::ReplicaFetchedPartition;
use varve_protocol::messages::{ReplicaFetchRequest, ReplicaFetchResponse};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, PartitionIndex, TopicIdPartition};
use varve_protocol::wire::RecordSet;
use varve_storage::{Corruption, Disk, LogReader, ReadError, SimDisk};

use super::shard::{SteppedShard, Token};
use super::wire::ConnectionId;
use crate::replica::serve::{
    LeaderPartition, RESPONSE_BYTES_MAX, ReadOutcome, WAIT_MS_MAX, accepted, positions_in,
    read_partition, refusal,
};
use crate::replica::session::{FetchSession, FollowerPosition, LeaderPositions};
use crate::shard::ShardCore;

/// The connection of one follower.
#[derive(Debug, Default)]
pub(super) struct Session {
    fetches: FetchSession,
    slots: BTreeMap<TopicIdPartition, u32>,
    names: BTreeMap<u32, TopicIdPartition>,
    arrived: VecDeque<(u64, ReplicaFetchRequest)>,
    waiting: Option<Waiting>,
    /// Corruption found while reading.
    corruption: Vec<Corruption>,
}

#[derive(Debug)]
struct Waiting {
    number: u64,
    deadline_ms: i64,
    bytes_max: usize,
    answers: Vec<ReplicaFetchedPartition>,
}

/// The connections of all followers.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    sessions: BTreeMap<ConnectionId, Session>,
}

impl Sessions {
    pub(super) fn on_closed(&mut self, connection: ConnectionId) {
        self.sessions.remove(&connection);
    }

    pub(super) fn on_fetch(
        &mut self,
        connection: ConnectionId,
        number: u64,
        request: ReplicaFetchRequest,
    ) {
        self.sessions.entry(connection).or_default().arrived.push_back((number, request));
    }

    /// Marks a partition whose log has grown or whose role has changed.
    pub(super) fn mark(&mut self, tp: &TopicIdPartition) {
        for session in self.sessions.values_mut() {
            if let Some(slot) = session.slots.get(tp) {
                session.fetches.on_marked(*slot);
            }
        }
    }

    /// When the next waiting request times out.
    pub(super) fn next_due_ms(&self) -> Option<i64> {
        let waiting = self.sessions.values().filter_map(|session| session.waiting.as_ref());
        waiting.map(|waiting| waiting.deadline_ms).min()
    }

    /// Responds to the requests that can be completed now. Reports corruption to the shard.
    pub(super) fn serve(
        &mut self,
        shard: &SteppedShard,
        now_ms: i64,
    ) -> Vec<(ConnectionId, u64, ReplicaFetchResponse)> {
        let mut answers = Vec::new();
        let mut found = Vec::new();
        for (connection, session) in &mut self.sessions {
            while let Some((number, partitions)) = shard.with(|core| session.step(core, now_ms)) {
                answers.push((
                    *connection,
                    number,
                    ReplicaFetchResponse { error_code: 0, partitions },
                ));
            }
            found.append(&mut session.corruption);
        }
        shard.report_corruption(found);
        answers
    }
}

impl Session {
    fn step(
        &mut self,
        core: &mut ShardCore<SimDisk, Token>,
        now_ms: i64,
    ) -> Option<(u64, Vec<ReplicaFetchedPartition>)> {
        if self.waiting.is_none() {
            let (number, request) = self.arrived.pop_front()?;
            let wait_ms = i64::from(request.max_wait_ms.clamp(0, WAIT_MS_MAX));
            let bytes_max = usize::try_from(request.max_bytes).unwrap_or(0).min(RESPONSE_BYTES_MAX);
            let answers = self.on_request(core, &request);
            let deadline_ms = now_ms + wait_ms;
            self.waiting = Some(Waiting { number, deadline_ms, bytes_max, answers });
        }
        let mut waiting = self.waiting.take()?;
        self.read_partition(core, waiting.bytes_max, &mut waiting.answers);
        let is_hurried = !self.arrived.is_empty();
        if !is_hurried && waiting.answers.is_empty() && now_ms < waiting.deadline_ms {
            self.waiting = Some(waiting);
            return None;
        }
        let waited_in_vain = waiting.answers.is_empty() && !is_hurried;
        if self.fetches.is_positions_update_due(waited_in_vain, now_ms) {
            self.send_positions(core, &mut waiting.answers);
        }
        Some((waiting.number, waiting.answers))
    }

    fn on_request(
        &mut self,
        core: &mut ShardCore<SimDisk, Token>,
        request: &ReplicaFetchRequest,
    ) -> Vec<ReplicaFetchedPartition> {
        for gone in &request.forgotten {
            let partition = PartitionIndex(gone.partition);
            self.forget(&TopicIdPartition { topic_id: gone.topic_id, partition });
        }
        let mut refused = Vec::new();
        for requested in &request.partitions {
            let partition = PartitionIndex(requested.partition);
            let tp = TopicIdPartition { topic_id: requested.topic_id, partition };
            if core.role(&tp).is_none() {
                self.forget(&tp);
                refused.push(refusal(tp, ErrorCode::UnknownTopicOrPartition, -1));
                continue;
            }
            let position = FollowerPosition {
                leader_epoch: LeaderEpoch(requested.leader_epoch),
                fetch_offset: Offset(requested.fetch_offset),
                last_fetched_epoch: LeaderEpoch(requested.last_fetched_epoch),
            };
            let (slot, _) = self.fetches.on_fetch_position(tp, position);
            self.slots.insert(tp, slot);
            self.names.insert(slot, tp);
        }
        refused
    }

    fn forget(&mut self, tp: &TopicIdPartition) {
        if let Some(slot) = self.fetches.on_forgotten(tp) {
            self.slots.remove(tp);
            self.names.remove(&slot);
        }
    }

    fn read_partition(
        &mut self,
        core: &mut ShardCore<SimDisk, Token>,
        bytes_max: usize,
        answers: &mut Vec<ReplicaFetchedPartition>,
    ) {
        let mut bytes = 0;
        let mut put_back = Vec::new();
        while let Some((slot, position, has_positions)) = self.fetches.take_ready() {
            let tp = self.names[&slot];
            let Some((role, reader, leader_positions)) = leader_partition(core, &tp) else {
                continue;
            };
            let room = bytes_max.saturating_sub(bytes);
            let at =
                LeaderPartition { partition: tp, role: &role, reader: &reader, leader_positions };
            let found = &mut self.corruption;
            let read = |end| {
                let read = read(&reader, position.fetch_offset, room, end, bytes == 0);
                if let Err(ReadError::Corrupt(corruption)) = &read {
                    found.push(Corruption::clone(corruption));
                }
                read.map(RecordSet::from)
            };
            match read_partition(&at, position, has_positions, read) {
                ReadOutcome::Nothing => {}
                ReadOutcome::ResponseFull | ReadOutcome::Throttled => put_back.push(slot),
                ReadOutcome::Positions(answer, leader_positions) => {
                    self.fetches.on_positions_sent(slot, leader_positions);
                    answers.push(answer);
                }
                ReadOutcome::Response(answer) => {
                    bytes += answer.records.len();
                    self.fetches.on_answered(slot, positions_in(&answer));
                    answers.push(answer);
                }
            }
        }
        for slot in put_back.into_iter().rev() {
            self.fetches.put_back(slot);
        }
    }

    fn send_positions(
        &mut self,
        core: &mut ShardCore<SimDisk, Token>,
        answers: &mut Vec<ReplicaFetchedPartition>,
    ) {
        for slot in self.fetches.outdated() {
            let tp = self.names[&slot];
            let Some((role, reader, now)) = leader_partition(core, &tp) else { continue };
            if self.fetches.update_positions(slot, now, reader.log_end()).is_some() {
                answers.push(accepted(tp, &role, now));
            }
        }
    }
}

fn leader_partition(
    core: &ShardCore<SimDisk, Token>,
    tp: &TopicIdPartition,
) -> Option<(crate::shard::RoleView, LogReader<SimDisk>, LeaderPositions)> {
    let (role, reader) = (core.role(tp)?, core.reader(tp)?);
    let leader_positions = LeaderPositions {
        high_watermark: core.high_watermark(tp)?,
        log_start: reader.log_start(),
        cleaned_end: reader.cleaned_end(),
    };
    Some((role, reader, leader_positions))
}

/// Reads whole batches from offset `from` on, as bytes.
pub(super) fn read<D: Disk>(
    reader: &LogReader<D>,
    from: Offset,
    bytes_max: usize,
    end: Offset,
    at_least_one: bool,
) -> Result<Bytes, ReadError> {
    let read = reader.read(from, bytes_max, end, at_least_one)?;
    let mut bytes = BytesMut::with_capacity(read.len);
    for slice in read.slices {
        let source = |source| ReadError::Io { partition: reader.partition(), source };
        bytes.extend_from_slice(&slice.bytes().map_err(source)?);
    }
    Ok(bytes.freeze())
}
