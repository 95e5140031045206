//! The leader's responses to the fetches of one follower.
//!
//! A session lasts as long as its connection. A fetch only reads: the follower reports its durable
//! progress in separate requests. The kernel sends the records from the segment files, so this code
//! does not copy them.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::replica_fetch::{Divergence, ReplicaFetchedPartition};
use varve_protocol::messages::{ReplicaFetchRequest, ReplicaFetchResponse};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, PartitionIndex, TopicIdPartition};
use varve_replication::{FollowerPosition, PositionCheck, check_position};
use varve_runtime::{clock, spawn};
use varve_storage::{AnyDisk, Disk, LogReader, ReadError, ReadSlices};

use super::outbox::SessionOutbox;
use super::session::{FetchSession, LeaderPositions};
use super::throttle::FetchLimits;
use crate::reader::record_set;
use crate::shard::error_codes::read_error;
use crate::shard::{AttachedOutbox, PartitionHandle, Partitions, RoleView};

/// The maximum wait of a fetch, whatever the request asks for.
pub(crate) const WAIT_MS_MAX: i32 = 5_000;
/// The maximum bytes of records in a response, whatever the request asks for. One batch is always
/// sent, even if it is larger.
pub(crate) const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// The limit for one partition in a response is at least this, however many others wait.
const PARTITION_BYTES_MIN: usize = 1 << 20;

/// After this time, a pass leaves further confirmations to the next response. Each can replay a
/// segment for its producers, and the follower's request must not time out.
const CONFIRMATIONS_MS_MAX: i64 = 1_000;

/// The pause before throttled partitions are checked again.
const THROTTLE_CHECK_INTERVAL: Duration = Duration::from_millis(4);

/// The leader's side of one follower's connection.
#[derive(Debug, Default)]
pub struct LeaderSession {
    outbox: Arc<SessionOutbox>,
    /// Guards the state of the session. Held for one pass, never across an await.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    session: FetchSession,
    /// Indexed by slot.
    partitions: Vec<Option<FollowedPartition>>,
    /// Whether the last read included records that may not be in the page cache.
    reads_old_records: bool,
}

/// A partition that the follower fetches, and the attached outbox of the session.
#[derive(Debug)]
struct FollowedPartition {
    handle: PartitionHandle,
    _attached: AttachedOutbox,
}

/// A partition to read.
struct Target {
    slot: u32,
    handle: PartitionHandle,
    position: FollowerPosition,
    has_positions: bool,
}

impl Target {
    /// See [`FetchLimits::room`].
    fn room(&self, limits: &FetchLimits) -> Option<usize> {
        let log_bytes = || self.handle.reader().size_bytes();
        limits.room(&self.handle.partition(), log_bytes, clock::monotonic)
    }

    /// Whether the follower lacks nothing but records.
    fn may_wait(&self) -> bool {
        self.has_positions && self.position.fetch_offset < self.handle.reader().log_end()
    }

    fn is_throttled(&self, limits: &FetchLimits) -> bool {
        self.may_wait() && self.room(limits) == Some(0)
    }
}

/// The result of reading one partition.
pub(crate) enum ReadOutcome {
    /// There is nothing to send. The partition keeps waiting.
    Nothing,
    /// The records do not fit into the response.
    ResponseFull,
    /// The throttle delays the records.
    Throttled,
    /// There are no records, but the follower gets the leader's positions. The partition keeps
    /// waiting.
    Positions(ReplicaFetchedPartition, LeaderPositions),
    Response(ReplicaFetchedPartition),
}

impl LeaderSession {
    /// The shard whose thread should serve this connection: the one of the first partition that the
    /// follower fetches. If both brokers have the same number of shards, it has all partitions of
    /// the connection. `None` if the follower fetches no partition, or still reads old records:
    /// sending those would delay the appends of the shard.
    pub fn shard(&self) -> Option<usize> {
        let state = self.state.lock();
        if state.reads_old_records {
            return None;
        }
        state.partitions.iter().flatten().next().map(|followed| followed.handle.shard())
    }

    /// A fetch has arrived, so the one that still waits gets its response now. Call this once for each
    /// fetch that is passed to [`Self::fetch`].
    pub fn on_next_request(&self) {
        self.outbox.on_request();
    }

    /// A fetch that was announced by [`Self::on_next_request`] was rejected before [`Self::fetch`].
    pub fn on_rejected(&self) {
        self.outbox.begin();
    }

    /// Processes one fetch, and returns its response.
    pub async fn fetch(
        &self,
        partitions: &Partitions,
        request: ReplicaFetchRequest,
        limits: FetchLimits,
    ) -> ReplicaFetchResponse {
        let limits = Arc::new(limits);
        let wait_ms = request.max_wait_ms.clamp(0, WAIT_MS_MAX);
        let wait = Duration::from_millis(u64::try_from(wait_ms).unwrap_or(0));
        let bytes_max = usize::try_from(request.max_bytes).unwrap_or(0).min(RESPONSE_BYTES_MAX);
        self.outbox.begin();
        let mut responses = self.state.lock().on_request(partitions, &self.outbox, &request);
        let mut deadline = std::pin::pin!(tokio::time::sleep(wait));
        let mut marked = Vec::new();
        let has_timed_out = loop {
            let has_next_request = self.outbox.drain(&mut marked);
            let is_throttled =
                self.read_marked(&mut marked, bytes_max, &limits, &mut responses).await;
            if has_next_request || !responses.is_empty() {
                break false;
            }
            tokio::select! {
                biased;
                () = self.outbox.woken() => {}
                () = async { tokio::time::sleep(THROTTLE_CHECK_INTERVAL).await }, if is_throttled => {}
                () = &mut deadline => break true,
            }
        };
        let mut state = self.state.lock();
        if state.session.is_positions_update_due(has_timed_out, clock::monotonic()) {
            state.send_positions(&mut responses);
        }
        ReplicaFetchResponse { error_code: 0, partitions: responses }
    }

    /// Reads all partitions that may have records. Returns whether the throttle delayed any of
    /// them.
    async fn read_marked(
        &self,
        marked: &mut Vec<u32>,
        bytes_max: usize,
        limits: &Arc<FetchLimits>,
        responses: &mut Vec<ReplicaFetchedPartition>,
    ) -> bool {
        let targets = self.state.lock().take_targets(marked);
        if targets.is_empty() {
            return false;
        }
        let limits = limits.clone();
        let reads_old_records = !targets.iter().all(is_hot);
        // New records must not wait for another thread only because old ones are throttled.
        let (throttled, targets): (Vec<_>, Vec<_>) = targets
            .into_iter()
            .partition(|target| reads_old_records && target.is_throttled(&limits));
        let (targets, outcomes) = if reads_old_records && !targets.iter().all(is_hot) {
            spawn::blocking(move || read_all(targets, bytes_max, &limits)).await
        } else {
            read_all(targets, bytes_max, &limits)
        };
        let is_throttled = !throttled.is_empty()
            || outcomes.iter().any(|outcome| matches!(outcome, ReadOutcome::Throttled));
        let mut state = self.state.lock();
        state.reads_old_records = reads_old_records;
        throttled.iter().rev().for_each(|target| state.session.put_back(target.slot));
        for (target, outcome) in targets.iter().zip(outcomes).rev() {
            match outcome {
                ReadOutcome::Nothing => {}
                ReadOutcome::ResponseFull | ReadOutcome::Throttled => {
                    state.session.put_back(target.slot)
                }
                ReadOutcome::Positions(response, leader_positions) => {
                    state.session.on_positions_sent(target.slot, leader_positions);
                    if target.position.fetch_offset < target.handle.reader().log_end() {
                        state.session.put_back(target.slot);
                    }
                    responses.push(response);
                }
                ReadOutcome::Response(response) => {
                    let leader_positions = positions_in(&response);
                    state.session.on_responded(target.slot, leader_positions);
                    responses.push(response);
                }
            }
        }
        is_throttled
    }
}

impl State {
    /// Applies the changes in the request. Returns errors for the partitions that this broker does
    /// not have.
    fn on_request(
        &mut self,
        partitions: &Partitions,
        outbox: &Arc<SessionOutbox>,
        request: &ReplicaFetchRequest,
    ) -> Vec<ReplicaFetchedPartition> {
        for forgotten in &request.forgotten {
            let partition = PartitionIndex(forgotten.partition);
            self.forget(&TopicIdPartition { topic_id: forgotten.topic_id, partition });
        }
        let mut rejected = Vec::new();
        for requested in &request.partitions {
            let partition = PartitionIndex(requested.partition);
            let tp = TopicIdPartition { topic_id: requested.topic_id, partition };
            let Some(handle) = partitions.get(&tp) else {
                self.forget(&tp);
                rejected.push(rejection(tp, ErrorCode::UnknownTopicOrPartition, -1));
                continue;
            };
            let position = FollowerPosition {
                leader_epoch: LeaderEpoch(requested.leader_epoch),
                fetch_offset: Offset(requested.fetch_offset),
                last_fetched_epoch: LeaderEpoch(requested.last_fetched_epoch),
            };
            let (slot, _) = self.session.on_fetch_position(tp, position);
            self.attach(slot, handle, outbox);
        }
        rejected
    }

    /// Attaches the session to a partition, unless it has the same handle already. The id alone
    /// does not show a change: a log that was closed and opened again has a new handle, but the
    /// same id.
    fn attach(&mut self, slot: u32, handle: PartitionHandle, outbox: &Arc<SessionOutbox>) {
        let index = slot as usize;
        if self.partitions.len() <= index {
            self.partitions.resize_with(index + 1, || None);
        }
        if !self.partitions[index].as_ref().is_some_and(|followed| followed.handle.is_same(&handle))
        {
            let attached = handle.attach_outbox(Arc::clone(outbox) as _, slot);
            self.partitions[index] = Some(FollowedPartition { handle, _attached: attached });
        }
    }

    fn forget(&mut self, tp: &TopicIdPartition) {
        if let Some(slot) = self.session.on_forgotten(tp) {
            self.partitions[slot as usize] = None;
        }
    }

    fn take_targets(&mut self, marked: &mut Vec<u32>) -> Vec<Target> {
        for slot in marked.drain(..) {
            self.session.on_marked(slot);
        }
        let mut targets = Vec::with_capacity(self.session.ready_count());
        while let Some((slot, position, has_positions)) = self.session.take_ready() {
            let followed =
                self.partitions[slot as usize].as_ref().expect("a followed partition has a slot");
            targets.push(Target { slot, handle: followed.handle.clone(), position, has_positions });
        }
        targets
    }

    /// Adds the leader's positions of the waiting partitions, if they have changed since the
    /// follower got them.
    fn send_positions(&mut self, responses: &mut Vec<ReplicaFetchedPartition>) {
        for slot in self.session.outdated() {
            let Some(FollowedPartition { handle, .. }) = &self.partitions[slot as usize] else {
                continue;
            };
            let now = positions(handle);
            let role = handle.role();
            if let Some(tp) =
                self.session.update_positions(slot, role.leader_epoch, now, handle.log_end())
            {
                responses.push(accepted(tp, &role, now));
            }
        }
    }
}

fn positions(handle: &PartitionHandle) -> LeaderPositions {
    // The log start first: it never passes a high watermark that is read later.
    let log_start = handle.log_start();
    let cleaned_end = handle.reader().cleaned_end();
    LeaderPositions { high_watermark: handle.high_watermark(), log_start, cleaned_end }
}

/// Whether reading the target does not block. If there is nothing to read, it never does.
fn is_hot(target: &Target) -> bool {
    let from = target.position.fetch_offset;
    let reader = target.handle.reader();
    (from >= reader.log_end() || reader.is_hot(from))
        && (target.position.last_fetched_epoch.0 >= 0
            || target.has_positions
            || !target.position.needs_producers(&target.handle.role()))
}

fn read_all(
    targets: Vec<Target>,
    bytes_max: usize,
    limits: &FetchLimits,
) -> (Vec<Target>, Vec<ReadOutcome>) {
    let turn = PARTITION_BYTES_MIN.max(bytes_max / targets.len().max(1));
    let mut bytes = 0;
    let mut outcomes = Vec::with_capacity(targets.len());
    let mut began = None;
    let mut is_overdue = || {
        let now = clock::monotonic();
        now - *began.get_or_insert(now) >= CONFIRMATIONS_MS_MAX
    };
    for target in &targets {
        let room = bytes_max.saturating_sub(bytes);
        let outcome = if (room == 0 && bytes > 0) || (!target.has_positions && is_overdue()) {
            ReadOutcome::ResponseFull
        } else {
            read_throttled(target, room.min(turn), bytes == 0, limits)
        };
        if let ReadOutcome::Response(response) | ReadOutcome::Positions(response, _) = &outcome {
            bytes += response.records.len() + response.producers.len();
        }
        outcomes.push(outcome);
    }
    (targets, outcomes)
}

/// Like [`read_target`], for a replica that may be throttled. Only records are delayed. The
/// follower learns at once that it must truncate its log, or that the leader has changed.
fn read_throttled(
    target: &Target,
    bytes_max: usize,
    is_first: bool,
    limits: &FetchLimits,
) -> ReadOutcome {
    let tp = target.handle.partition();
    let Some(room) = target.room(limits) else { return read_target(target, bytes_max, is_first) };
    if room == 0 && target.may_wait() {
        return ReadOutcome::Throttled;
    }
    // A batch that exceeds the quota is sent, and the next one waits until the quota has recovered.
    match read_target(target, bytes_max.min(room.max(1)), is_first) {
        ReadOutcome::Response(response) => {
            limits.spend(&tp, response.records.len());
            ReadOutcome::Response(response)
        }
        // The quota was too small, not the response.
        ReadOutcome::ResponseFull => ReadOutcome::Throttled,
        outcome => outcome,
    }
}

fn read_target(target: &Target, bytes_max: usize, is_first: bool) -> ReadOutcome {
    let Target { handle, position, has_positions, .. } = target;
    let role = handle.role();
    let leader_partition = LeaderPartition {
        partition: handle.partition(),
        role: &role,
        reader: handle.reader(),
        leader_positions: positions(handle),
    };
    let read = |log_end| read(target, log_end, bytes_max, is_first);
    let outcome = read_partition(&leader_partition, *position, *has_positions, read, |error| {
        handle.report(error)
    });
    // A replica that has lost the leadership meanwhile may have read the log of its successor.
    let epoch = handle.leader_epoch();
    if epoch != role.leader_epoch {
        return ReadOutcome::Response(rejection(
            handle.partition(),
            ErrorCode::FencedLeaderEpoch,
            epoch.0,
        ));
    }
    outcome
}

/// The state of a leader's partition when it checks a follower's position.
pub(crate) struct LeaderPartition<'a, D: Disk> {
    pub(crate) partition: TopicIdPartition,
    pub(crate) role: &'a RoleView,
    pub(crate) reader: &'a LogReader<D>,
    pub(crate) leader_positions: LeaderPositions,
}

/// Compares a follower's position with the leader's log, and builds the response. `read` returns
/// the records from the position up to the given end offset. `report` gets each error of the log.
pub(crate) fn read_partition<D: Disk>(
    leader_partition: &LeaderPartition<'_, D>,
    position: FollowerPosition,
    has_positions: bool,
    read: impl FnOnce(Offset) -> Result<ReadSlices<D>, ReadError>,
    report: impl Fn(&ReadError),
) -> ReadOutcome {
    let LeaderPartition { partition: tp, role, reader, leader_positions } = *leader_partition;
    let log_end = reader.log_end();
    let rejected = |code| ReadOutcome::Response(rejection(tp, code, role.leader_epoch.0));
    let out_of_range = |start: Offset| {
        ReadOutcome::Response(ReplicaFetchedPartition {
            log_start: start.0,
            ..rejection(tp, ErrorCode::OffsetOutOfRange, role.leader_epoch.0)
        })
    };
    let failed = |error: ReadError| {
        report(&error);
        if error.is_unexpected() {
            tracing::error!(
                partition = %tp, offset = position.fetch_offset.0, %error,
                "failed to read records"
            );
        }
        ReadOutcome::Response(ReplicaFetchedPartition {
            log_start: leader_positions.log_start.0,
            ..rejection(tp, read_error(&error), role.leader_epoch.0)
        })
    };
    // A confirmed follower can join the ISR, so it must wait if its producers cannot be read.
    let confirmation = || {
        let is_needed = !has_positions && position.needs_producers(role);
        let producers =
            is_needed.then(|| reader.producers_at(position.fetch_offset, clock::wall()));
        Ok(ReplicaFetchedPartition {
            producers: producers.transpose()?.unwrap_or_default(),
            ..accepted(tp, role, leader_positions)
        })
    };
    let confirm_position = || {
        confirmation().map_or_else(failed, |confirmation| {
            ReadOutcome::Positions(confirmation, leader_positions)
        })
    };
    let check = check_position(role, leader_positions.log_start..log_end, position, |epoch| {
        reader.end_offset_for_epoch(epoch)
    });
    match check {
        PositionCheck::NotLeader => rejected(ErrorCode::NotLeaderOrFollower),
        PositionCheck::Fenced => rejected(ErrorCode::FencedLeaderEpoch),
        PositionCheck::UnknownEpoch => rejected(ErrorCode::UnknownLeaderEpoch),
        PositionCheck::Diverging { epoch, end_offset } => {
            let diverging = Divergence { epoch: epoch.0, end_offset: end_offset.0 };
            ReadOutcome::Response(ReplicaFetchedPartition {
                diverging,
                ..accepted(tp, role, leader_positions)
            })
        }
        PositionCheck::OutOfRange(start) => out_of_range(start),
        PositionCheck::Nothing if has_positions => ReadOutcome::Nothing,
        PositionCheck::Nothing => confirm_position(),
        PositionCheck::Records => match read(log_end) {
            // The records may lack tombstones after the cleaned end of the response. The change
            // marks the partition, so it is read again.
            Ok(_) if reader.cleaned_end() != leader_positions.cleaned_end => {
                ReadOutcome::ResponseFull
            }
            Ok(read) if read.len == 0 => ReadOutcome::ResponseFull,
            Ok(read) => confirmation().map_or_else(failed, |confirmation| {
                ReadOutcome::Response(ReplicaFetchedPartition {
                    offsets_checksum: read.offsets_checksum.value().into(),
                    records: record_set(read),
                    ..confirmation
                })
            }),
            // Only a confirmed follower reports its progress, and a damaged leader gives way only when
            // a follower has reached the unreadable range. The next response has the error.
            Err(error @ ReadError::Corrupt(_))
                if !has_positions && position.last_fetched_epoch < position.leader_epoch =>
            {
                report(&error);
                confirm_position()
            }
            Err(error) => failed(error),
        },
    }
}

/// The leader's positions that a response confirms to the follower. `None` if the follower must
/// truncate its log, because it still needs the confirmation that the remaining logs match.
pub(crate) fn positions_in(response: &ReplicaFetchedPartition) -> Option<LeaderPositions> {
    let is_accepted = response.high_watermark >= 0 && response.diverging.epoch < 0;
    is_accepted.then_some(LeaderPositions {
        high_watermark: Offset(response.high_watermark),
        log_start: Offset(response.log_start),
        cleaned_end: Offset(response.cleaned_end),
    })
}

/// The first response of a session and the one to a repeated position are always checked. Otherwise
/// a follower could fail on the same recent batch forever, because `sendfile` cannot read it or its
/// checksum is wrong, and this broker would never notice.
fn read(
    target: &Target,
    log_end: Offset,
    bytes_max: usize,
    is_first: bool,
) -> Result<ReadSlices<AnyDisk>, ReadError> {
    let Target { handle, position, has_positions, .. } = target;
    let reader = handle.reader();
    let from = position.fetch_offset;
    // No CRC covers the leader epoch of a batch. A follower can check it only if one value is possible.
    let has_one_epoch = position.last_fetched_epoch == position.leader_epoch;
    match *has_positions && has_one_epoch {
        true => reader.read_for_replication(from, bytes_max, log_end, is_first),
        false => reader.read_checked_for_replication(from, bytes_max, log_end, is_first),
    }
}

pub(crate) fn accepted(
    tp: TopicIdPartition,
    role: &RoleView,
    leader_positions: LeaderPositions,
) -> ReplicaFetchedPartition {
    ReplicaFetchedPartition {
        topic_id: tp.topic_id,
        partition: tp.partition.0,
        leader_epoch: role.leader_epoch.0,
        epoch_start: role.epoch_start.0,
        high_watermark: leader_positions.high_watermark.0,
        log_start: leader_positions.log_start.0,
        cleaned_end: leader_positions.cleaned_end.0,
        ..ReplicaFetchedPartition::default()
    }
}

pub(crate) fn rejection(
    tp: TopicIdPartition,
    code: ErrorCode,
    leader_epoch: i32,
) -> ReplicaFetchedPartition {
    ReplicaFetchedPartition {
        topic_id: tp.topic_id,
        partition: tp.partition.0,
        error_code: code.code(),
        leader_epoch,
        ..ReplicaFetchedPartition::default()
    }
}

#[cfg(test)]
mod tests {
    use varve_replication::{LeaderOffsets, LeaderResponse};
    use varve_storage::{Corruption, CorruptionKind, OffsetsChecksum, SimDisk};

    use super::*;
    use crate::replica_fetch::plan::read_response;
    use crate::shard::test_log::{TP, batch, lead, open};

    fn at(epoch: i32, offset: i64, last_epoch: i32) -> FollowerPosition {
        FollowerPosition {
            leader_epoch: LeaderEpoch(epoch),
            fetch_offset: Offset(offset),
            last_fetched_epoch: LeaderEpoch(last_epoch),
        }
    }

    fn describe(outcome: ReadOutcome) -> String {
        match outcome {
            ReadOutcome::Nothing => "nothing".into(),
            ReadOutcome::ResponseFull | ReadOutcome::Throttled => "later".into(),
            ReadOutcome::Positions(response, _) if response.producers.is_empty() => {
                "positions".into()
            }
            ReadOutcome::Positions(..) => "producers".into(),
            ReadOutcome::Response(response) if positions_in(&response).is_some() => {
                "records".into()
            }
            ReadOutcome::Response(ReplicaFetchedPartition { error_code: 0, diverging, .. }) => {
                format!("epoch {} ends at {}", diverging.epoch, diverging.end_offset)
            }
            ReadOutcome::Response(response) => {
                format!("{:?}", ErrorCode::from_code(response.error_code))
            }
        }
    }

    fn leader<'a>(handle: &'a PartitionHandle, role: &'a RoleView) -> LeaderPartition<'a, AnyDisk> {
        LeaderPartition {
            partition: TP,
            role,
            reader: handle.reader(),
            leader_positions: positions(handle),
        }
    }

    #[test]
    fn only_a_matching_log_is_confirmed() {
        let logs = open(SimDisk::new(1));
        let handle = lead(&logs).get(&TP).unwrap();
        for (position, has_positions, expected) in [
            (at(2, 2, 0), false, "FencedLeaderEpoch"),
            (at(4, 2, 0), false, "UnknownLeaderEpoch"),
            (at(3, 5, -1), false, "OffsetOutOfRange"),
            (at(3, 3, 0), false, "epoch 0 ends at 2"),
            (at(3, 4, 1), false, "epoch 0 ends at 2"),
            (at(3, 5, 3), true, "epoch 3 ends at 4"),
            (at(3, 2, 0), false, "records"),
            (at(3, 4, 3), false, "positions"),
            (at(3, 4, 3), true, "nothing"),
        ] {
            let target = Target { slot: 0, handle: handle.clone(), position, has_positions };
            assert_eq!(describe(read_target(&target, 1, true)), expected, "{position:?}");
        }
    }

    #[test]
    fn a_follower_gets_records_with_the_offsets_that_apply_to_them() {
        let mut logs = open(SimDisk::new(1));
        let handle = lead(&logs).get(&TP).unwrap();
        let role = handle.role();
        let position = at(3, 2, 0);
        let target = Target { slot: 0, handle, position, has_positions: false };
        assert_eq!(describe(read_target(&target, 1, false)), "later", "no batch fits");
        let compact_and_read = |end| {
            logs.log_mut(&TP).unwrap().set_cleaned_end(Offset(3)).unwrap();
            read(&target, end, 1, true)
        };
        let before = leader(&target.handle, &role);
        let outcome = read_partition(&before, position, false, compact_and_read, |_| {});
        assert_eq!(describe(outcome), "later", "the cleaned end is outdated");

        let ReadOutcome::Response(response) = read_target(&target, 1, true) else {
            panic!("expected records")
        };
        assert_eq!(positions_in(&response), Some(positions(&target.handle)));
        let append = read_response(TP, position, response).unwrap();
        let offsets = LeaderOffsets {
            high_watermark: Offset(1),
            log_start: Offset(0),
            epoch_start: Offset(2),
            cleaned_end: Offset(3),
        };
        assert_eq!(append.fetched.response, LeaderResponse::Records(offsets));
        assert_eq!(append.fetched.epoch, LeaderEpoch(3));
        assert_eq!(append.offsets_checksum, Some(OffsetsChecksum::of(&batch(2, 3)).value()));
    }

    #[test]
    fn a_high_watermark_of_zero_is_a_confirmation() {
        let response = ReplicaFetchedPartition { high_watermark: 0, ..Default::default() };
        assert!(positions_in(&response).is_some());
    }

    #[test]
    fn an_empty_follower_of_a_tiered_partition_gets_the_producers() {
        let logs = open(SimDisk::new(1));
        let handle = lead(&logs).get(&TP).unwrap();
        let mut role = RoleView::clone(&handle.role());
        role.pointer.end = Offset(4);
        let leader = leader(&handle, &role);
        for (position, expected) in [(at(3, 4, -1), "producers"), (at(3, 4, 3), "positions")] {
            let outcome = read_partition(&leader, position, false, |_| unreachable!(), |_| {});
            assert_eq!(describe(outcome), expected);
        }
    }

    #[test]
    fn a_damaged_leader_reports_corruption_and_confirms_only_a_new_follower() {
        let logs = open(SimDisk::new(1));
        let handle = lead(&logs).get(&TP).unwrap();
        let role = handle.role();
        let leader = leader(&handle, &role);
        for (position, has_positions, expected) in [
            (at(3, 2, 0), false, "positions"),
            (at(3, 2, 0), true, "KafkaStorageError"),
            (at(3, 3, 3), false, "KafkaStorageError"),
        ] {
            let error = ReadError::Corrupt(Box::new(Corruption {
                partition: TP,
                file: String::new(),
                segment: Offset(0),
                position: 0,
                offset: position.fetch_offset,
                next_offset: None,
                kind: CorruptionKind::Header,
            }));
            let is_reported = std::cell::Cell::new(false);
            let report = |_: &ReadError| is_reported.set(true);
            let outcome = read_partition(&leader, position, has_positions, |_| Err(error), report);
            assert_eq!(describe(outcome), expected, "{position:?}");
            assert!(is_reported.get());
        }
    }
}
