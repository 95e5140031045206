//! The state that all invariants of groups share.

use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};

use super::committed_offsets::{CommittedOffsets, Floor};
use super::fencing::Fencing;
use super::generations::Generations;
use super::{CheckResult, Newest};
use crate::coverage::{Branch, Coverage};
use crate::group_messages::{GroupRequest, GroupRequestKind, GroupResponse};
use crate::process::CoordinatorView;

/// The known state at the time of a member's request.
#[derive(Clone, Debug)]
pub struct Asked {
    tp: TopicIdPartition,
    floor: Floor,
    complete: i32,
    /// A replaced coordinator must not return outdated offsets.
    was_deposed: bool,
}

/// The state of all groups.
#[derive(Debug, Default)]
pub struct Groups {
    offsets: CommittedOffsets,
    fencing: Fencing,
    generations: Generations,
    /// The coordinator that completed the last generation.
    coordinator: Option<BrokerId>,
}

impl Groups {
    /// A member of a group sends a request to its coordinator.
    #[must_use]
    pub fn on_group_request(&self, group: &str, tp: TopicIdPartition, was_deposed: bool) -> Asked {
        Asked { tp, floor: self.offsets.of(group), complete: self.fencing.of(group), was_deposed }
    }

    /// Checks a coordinator after a step.
    ///
    /// # Errors
    /// The first violation.
    pub fn on_coordinator(
        &self,
        id: BrokerId,
        coordinator: &CoordinatorView,
        newest: &Newest,
    ) -> CheckResult {
        let tp = coordinator.partition;
        let Some(topic) = newest.image.topic_by_id(tp.topic_id) else { return Ok(()) };
        let Some(partition) = topic.partition(tp.partition) else { return Ok(()) };
        if partition.leader != Some(id) || partition.leader_epoch != coordinator.epoch {
            return Ok(());
        }
        self.offsets.on_coordinator(id, coordinator, topic.partition_count())
    }

    /// Checks the response of a coordinator.
    ///
    /// # Errors
    /// The first violation.
    pub fn on_response(
        &mut self,
        id: BrokerId,
        request: &GroupRequest,
        asked: &Asked,
        response: &GroupResponse,
        newest: &Newest,
        coverage: &mut Coverage,
    ) -> CheckResult {
        let group = &request.group;
        match (&request.kind, response) {
            (_, GroupResponse::Joined(response)) if response.error_code == 0 => {
                self.generations.on_joined(group, response)?;
            }
            (_, GroupResponse::Assigned(assignment)) => {
                coverage.hit(Branch::Assigned);
                if self.coordinator.replace(id).is_some_and(|other| other != id) {
                    coverage.hit(Branch::CoordinatorMoved);
                }
                self.fencing.on_assigned(group, request.generation);

                self.generations.on_assigned(
                    group,
                    request.generation,
                    &request.member,
                    assignment,
                )?;
            }
            (GroupRequestKind::Commit(offsets), GroupResponse::Done) => {
                coverage.hit(Branch::OffsetsCommitted);
                self.fencing.on_acknowledged(request.generation, asked.complete)?;
                self.offsets.on_acknowledged(group, offsets, &asked.floor)?;
            }
            (
                GroupRequestKind::Commit(_),
                GroupResponse::Failed(ErrorCode::IllegalGeneration | ErrorCode::UnknownMemberId),
            ) => coverage.hit(Branch::CommitFenced),
            (_, GroupResponse::Offsets(found))
                if asked.was_deposed || newest.is_leader(asked.tp, id) =>
            {
                self.offsets.on_fetched(group, found, &asked.floor)?;
            }
            _ => {}
        }
        Ok(())
    }
}
