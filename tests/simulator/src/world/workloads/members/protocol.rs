//! Sends the requests of members in Kafka's protocol.

use bytes::Bytes;
use varve_protocol::ErrorCode;
use varve_protocol::messages::heartbeat::HeartbeatRequest;
use varve_protocol::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use varve_protocol::messages::leave_group::LeaveGroupRequest;
use varve_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use varve_protocol::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};
use varve_protocol::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use varve_protocol::wire::Request;
use varve_test::group_messages::{GroupRequest, GroupRequestKind, GroupResponse};

use crate::world::World;
use crate::world::connections::{Route, result};
use crate::world::workloads::administrator::TOPIC;

const REBALANCE_MS: i32 = 1_500;

impl World {
    /// The request with this number arrives at a broker.
    pub(crate) fn on_group_request(&mut self, machine: usize, number: u64) {
        let Some(request) = self.members.requests.get(&number) else { return };
        let GroupRequest { group: group_id, member: member_id, generation: generation_id, kind } =
            request.body.clone();
        let route = Route::to(machine);
        match kind {
            GroupRequestKind::Join => {
                let name = "turns".to_owned();
                let request = JoinGroupRequest {
                    group_id,
                    member_id,
                    session_timeout_ms: self.members.session_ms,
                    rebalance_timeout_ms: REBALANCE_MS.max(self.members.session_ms),
                    protocol_type: "simulated".to_owned(),
                    protocols: vec![JoinGroupRequestProtocol { name, metadata: Bytes::new() }],
                    ..Default::default()
                };
                self.coordinate(route, number, &request, |it| match result(it.error_code) {
                    Ok(()) | Err(ErrorCode::MemberIdRequired) => Ok(GroupResponse::Joined(it)),
                    Err(error) => Err(error),
                });
            }
            GroupRequestKind::Sync(assignments) => {
                let assignments = assignments.into_iter().map(|(member_id, partitions)| {
                    SyncGroupRequestAssignment { member_id, assignment: partitions.into() }
                });
                let assignments = assignments.collect();
                let request = SyncGroupRequest {
                    group_id,
                    generation_id,
                    member_id,
                    assignments,
                    ..Default::default()
                };
                self.coordinate(route.version(3), number, &request, |response| {
                    result(response.error_code)?;
                    Ok(GroupResponse::Assigned(
                        String::from_utf8_lossy(&response.assignment).into(),
                    ))
                });
            }
            GroupRequestKind::FetchOffsets(partition_indexes) => {
                let topic = OffsetFetchRequestTopic { name: TOPIC.to_owned(), partition_indexes };
                let request = OffsetFetchRequest {
                    group_id,
                    topics: Some(vec![topic]),
                    ..Default::default()
                };
                self.coordinate(route.version(7), number, &request, |response| {
                    result(response.error_code)?;
                    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
                    let offsets = partitions.map(|it| {
                        result(it.error_code).map(|()| (it.partition_index, it.committed_offset))
                    });
                    offsets.collect::<Result<_, _>>().map(GroupResponse::Offsets)
                });
            }
            GroupRequestKind::Heartbeat => {
                let request = HeartbeatRequest {
                    group_id,
                    generation_id,
                    member_id,
                    group_instance_id: None,
                };
                self.coordinate(route, number, &request, |response| done(response.error_code));
            }
            GroupRequestKind::Commit(offsets) => {
                let partitions = offsets.into_iter().map(|(partition_index, committed_offset)| {
                    OffsetCommitRequestPartition {
                        partition_index,
                        committed_offset,
                        ..Default::default()
                    }
                });
                let (name, partitions) = (TOPIC.to_owned(), partitions.collect());
                let request = OffsetCommitRequest {
                    group_id,
                    generation_id_or_member_epoch: generation_id,
                    member_id,
                    topics: vec![OffsetCommitRequestTopic {
                        name,
                        partitions,
                        ..Default::default()
                    }],
                    ..Default::default()
                };
                self.coordinate(route.version(9), number, &request, |response| {
                    done(response.topics[0].partitions[0].error_code)
                });
            }
            GroupRequestKind::Leave => {
                let request = LeaveGroupRequest { group_id, member_id, members: Vec::new() };
                self.coordinate(route.version(2), number, &request, |it| done(it.error_code));
            }
        }
    }

    fn coordinate<R: Request + 'static>(
        &mut self,
        route: Route,
        number: u64,
        request: &R,
        convert: fn(R::Response) -> Result<GroupResponse, ErrorCode>,
    ) {
        self.request(route, request, move |world, response| {
            let response = response.map(|it| convert(it).unwrap_or_else(GroupResponse::Failed));
            world.on_coordinated(route.machine, number, response)
        });
    }
}

fn done(code: i16) -> Result<GroupResponse, ErrorCode> {
    result(code).map(|()| GroupResponse::Done)
}
