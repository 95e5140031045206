//! The group coordinators of a stepped broker.

use std::sync::Arc;

use tokio::sync::oneshot;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{BrokerId, PartitionIndex};
use varve_storage::TransactionCheck;

use super::coordinator_set::{CoordinatorSet, SteppedCoordinator};
use super::shard::{SteppedShard, Token};
use super::view::{CoordinatorView, GroupView};
use crate::coordinator::groups::{
    Commit, Coordinator, Group, GroupSettings, Heartbeat, Join, JoinResponse, LeavingMember,
    Response, Sync, SyncResponse, TransactionalCommit,
};
use crate::coordinator::{AppendId, Now, Output, TransactionMarker};
use crate::metadata::{CONSUMER_OFFSETS, MetadataImage};
use crate::shard::{AppendResponse, ProduceError};

/// A request to a group's coordinator.
#[derive(Clone, Debug)]
pub enum GroupRequest {
    /// JoinGroup.
    Join(Join),
    /// SyncGroup.
    Sync(Sync),
    /// Heartbeat.
    Heartbeat {
        /// The group ID.
        group: String,
        /// The member ID.
        member: String,
        /// The generation of the member.
        generation: i32,
    },
    /// LeaveGroup for one member.
    Leave {
        /// The group ID.
        group: String,
        /// The member ID.
        member: String,
    },
    /// OffsetCommit.
    Commit(Commit),
    /// OffsetFetch for some partitions of one topic.
    Fetch {
        /// The group ID.
        group: String,
        /// The topic.
        topic: String,
        /// The partitions.
        partitions: Vec<i32>,
    },
}

impl GroupRequest {
    fn group(&self) -> &str {
        match self {
            Self::Join(join) => &join.group_id,
            Self::Sync(sync) => &sync.group_id,
            Self::Commit(commit) => &commit.group_id,
            Self::Heartbeat { group, .. }
            | Self::Leave { group, .. }
            | Self::Fetch { group, .. } => group,
        }
    }

    /// The response of a broker that does not coordinate the group.
    #[must_use]
    pub fn refused(&self, error: ErrorCode) -> GroupResponse {
        match self {
            Self::Join(join) => GroupResponse::Join(JoinResponse::error(error, &join.member_id)),
            Self::Sync(_) => GroupResponse::Sync(SyncResponse::error(error)),
            Self::Heartbeat { .. } => GroupResponse::Heartbeat(error),
            Self::Leave { .. } => GroupResponse::Left(error),
            Self::Commit(_) => GroupResponse::Commit(error),
            Self::Fetch { .. } => GroupResponse::Offsets(Err(error)),
        }
    }
}

/// The response of a group coordinator.
#[derive(Clone, Debug)]
pub enum GroupResponse {
    /// To JoinGroup.
    Join(JoinResponse),
    /// To SyncGroup.
    Sync(SyncResponse),
    /// To Heartbeat.
    Heartbeat(ErrorCode),
    /// To LeaveGroup.
    Left(ErrorCode),
    /// To OffsetCommit.
    Commit(ErrorCode),
    /// To OffsetFetch: the committed offset for each partition. −1 if there is none.
    Offsets(Result<Vec<(i32, i64)>, ErrorCode>),
}

/// The group coordinators of one broker.
#[derive(Debug, Default)]
pub(super) struct Coordinators {
    coordinators: CoordinatorSet<Coordinator, Requester>,
    answers: Vec<(u64, GroupResponse)>,
}

/// The receiver of an answer.
#[derive(Debug)]
enum Requester {
    /// A client, with the number that the simulator gave its request.
    Client(u64),
    /// A task of this broker, for the offsets of a transaction.
    Task(oneshot::Sender<ErrorCode>),
}

impl Coordinators {
    /// Elects and resigns coordinators according to the metadata. Idempotent.
    pub(super) fn follow(&mut self, own: BrokerId, image: &MetadataImage) {
        self.coordinators.follow(CONSUMER_OFFSETS, (own, image), || {
            let settings = GroupSettings {
                initial_rebalance_delay_ms: 100,
                session_timeout_ms_min: 500,
                ..GroupSettings::default()
            };
            Coordinator::new(Arc::new(settings))
        });
    }

    /// Handles a request. The response may follow later.
    pub(super) fn ask(&mut self, number: u64, request: GroupRequest, now: Now) {
        match self.coordinators.coordinator(request.group()) {
            Ok(coordinator) => {
                let answer = coordinator.ask(number, request, now);
                self.answers.extend(answer.map(|answer| (number, answer)));
            }
            Err(error) => self.answers.push((number, request.refused(error))),
        }
    }

    /// Stores offsets in a transaction. The result follows later.
    pub(super) fn commit_in_transaction(
        &mut self,
        commit: TransactionalCommit,
        check: TransactionCheck,
        now: Now,
    ) -> Result<oneshot::Receiver<ErrorCode>, ErrorCode> {
        let (answer, answered) = oneshot::channel();
        let coordinator = self.coordinators.coordinator(&commit.commit.group_id)?;
        coordinator.core.ask(Requester::Task(answer), |machine, token| {
            machine.on_transactional_commit(now, commit, check, token);
        });
        Ok(answered)
    }

    /// Commits or drops the offsets of a transaction in one partition. The result follows later.
    pub(super) fn end_transaction(
        &mut self,
        partition: PartitionIndex,
        marker: TransactionMarker,
        now: Now,
    ) -> Result<oneshot::Receiver<ErrorCode>, ErrorCode> {
        let (answer, answered) = oneshot::channel();
        let coordinator = self.coordinators.coordinator_of(partition)?;
        coordinator.core.ask(Requester::Task(answer), |machine, token| {
            machine.on_marker(now, marker, token);
        });
        Ok(answered)
    }

    /// Calls the coordinator of a group.
    pub(super) fn with_core<T>(
        &mut self,
        group: &str,
        now: Now,
        ask: impl FnOnce(&mut Coordinator, Now) -> T,
    ) -> Result<T, ErrorCode> {
        Ok(ask(self.coordinators.coordinator(group)?.core.machine_mut(), now))
    }

    /// The next deadline of any coordinator, by the monotonic clock.
    pub(super) fn next_due_ms(&self) -> Option<i64> {
        self.coordinators.next_due_ms()
    }

    /// Handles the result of an append.
    pub(super) fn on_appended(
        &mut self,
        partition: PartitionIndex,
        ids: &[AppendId],
        results: &[Result<AppendResponse, ProduceError>],
        now: Now,
    ) {
        self.coordinators.on_appended(partition, ids, results, now);
    }

    /// Advances the time, loads logs and starts appends. Returns the responses, and whether
    /// anything was appended to the shard.
    pub(super) fn pump(
        &mut self,
        shard: &SteppedShard,
        image: &MetadataImage,
        now: Now,
    ) -> (Vec<(u64, GroupResponse)>, bool) {
        let mut has_appended = false;
        for coordinator in self.coordinators.iter_mut() {
            coordinator.advance(shard, image, now);
            coordinator.drain(&mut self.answers);
            if let Some(command) = coordinator.start_append(now, Token::Coordinator) {
                shard.command(command);
                has_appended = true;
            }
        }
        (std::mem::take(&mut self.answers), has_appended)
    }

    /// The state of the active coordinators.
    pub(super) fn view(&self) -> Vec<CoordinatorView> {
        let active = self
            .coordinators
            .iter()
            .filter(|coordinator| coordinator.core.machine().require_active().is_ok());
        let view = |coordinator: &SteppedCoordinator<Coordinator, Requester>| {
            let group = |group: &Group| GroupView {
                group: group.id().to_owned(),
                generation: group.generation(),
                offsets: group
                    .offsets()
                    .iter()
                    .map(|(topic, partition, at)| (topic.to_owned(), partition, at.offset))
                    .collect(),
            };
            let groups = coordinator.core.machine().groups().map(group).collect();
            Some(CoordinatorView {
                partition: coordinator.partition,
                epoch: coordinator.core.epoch()?,
                groups,
            })
        };
        active.filter_map(view).collect()
    }
}

impl SteppedCoordinator<Coordinator, Requester> {
    fn ask(&mut self, number: u64, request: GroupRequest, now: Now) -> Option<GroupResponse> {
        let (core, client) = (&mut self.core, Requester::Client(number));
        match request {
            GroupRequest::Join(join) => {
                core.ask(client, |machine, token| machine.on_join(now, join, token));
                None
            }
            GroupRequest::Sync(sync) => {
                core.ask(client, |machine, token| machine.on_sync(now, sync, token));
                None
            }
            GroupRequest::Commit(commit) => {
                core.ask(client, |machine, token| machine.on_commit(now, commit, token));
                None
            }
            GroupRequest::Heartbeat { group, member, generation } => {
                let beat = Heartbeat {
                    group_id: &group,
                    member_id: &member,
                    instance_id: None,
                    generation,
                };
                Some(GroupResponse::Heartbeat(core.machine_mut().on_heartbeat(now, &beat)))
            }
            GroupRequest::Leave { group, member } => {
                let leaving = LeavingMember { member_id: member, instance_id: None, reason: None };
                let left = core.machine_mut().on_leave(now, &group, &[leaving]);
                let code = match left {
                    Ok(codes) => codes.first().copied().unwrap_or(ErrorCode::None),
                    Err(code) => code,
                };
                Some(GroupResponse::Left(code))
            }
            GroupRequest::Fetch { group, topic, partitions } => {
                let found = core.machine().group(&group).map(|group| {
                    let offset = |partition: i32| {
                        let offsets = group.map(Group::offsets)?;
                        offsets.get(&topic, partition).map(|committed| committed.offset)
                    };
                    let of = |partition: &i32| (*partition, offset(*partition).unwrap_or(-1));
                    partitions.iter().map(of).collect()
                });
                Some(GroupResponse::Offsets(found))
            }
        }
    }

    fn drain(&mut self, answers: &mut Vec<(u64, GroupResponse)>) {
        while let Some(output) = self.core.poll_output() {
            let Output::Response(requester, answer) = output else { continue };
            match (requester, answer) {
                (Requester::Client(number), Response::Join(answer)) => {
                    answers.push((number, GroupResponse::Join(answer)));
                }
                (Requester::Client(number), Response::Sync(answer)) => {
                    answers.push((number, GroupResponse::Sync(answer)));
                }
                (Requester::Client(number), Response::Commit(code)) => {
                    answers.push((number, GroupResponse::Commit(code)));
                }
                (Requester::Task(task), Response::Commit(code)) => {
                    // The task may have ended.
                    let _ = task.send(code);
                }
                _ => {}
            }
        }
        self.core.machine().assert_invariants();
    }
}
