//! TxnOffsetCommit by members of a group (KIP-447).

use bytes::Bytes;
use varve_protocol::messages::join_group::JoinGroupRequestProtocol;
use varve_protocol::messages::{JoinGroupRequest, SyncGroupRequest, TxnOffsetCommitRequest};

use crate::responses::requests::offset_fetch;
use crate::responses::script_run::ScriptRun;

/// The first version with a member in the request.
const MEMBER_VERSION_MIN: i16 = 3;
const INSTANCE: &str = "instance";
const SESSION_TIMEOUT_MS: i32 = 30_000;

pub(super) fn run(session: &mut ScriptRun) {
    let topic = session.create_topic(1);
    let group = session.group();
    let mut producer = session.start_producer();
    let request = producer.commit_offsets(&group, &topic, &[(0, 5)]);
    if session.version_of::<TxnOffsetCommitRequest>() >= MEMBER_VERSION_MIN {
        without_group(session, &request);
    }
    let (member, generation) = join(session, &group);
    let member = member.as_str();
    session.add_group(&producer, &group);
    session.call("no member", &request);
    if session.version_of::<TxnOffsetCommitRequest>() >= MEMBER_VERSION_MIN {
        for (step, generation, member, instance) in [
            ("member", generation, member, Some(INSTANCE)),
            ("member without its instance id", generation, member, None),
            ("future generation", generation + 1, member, Some(INSTANCE)),
            ("stale generation", generation - 1, member, Some(INSTANCE)),
            ("unknown member", generation, "unknown", None),
            ("unknown instance", generation, member, Some("unknown")),
            ("former member of the instance", generation, "unknown", Some(INSTANCE)),
            ("member without a generation", -1, member, None),
            ("generation without a member", generation, "", None),
        ] {
            session.call(step, &by_member(&request, generation, member, instance));
        }
    }
    session.end("abort", &mut producer, false);
    session.state();
    session.call("offsets", &offset_fetch(&group, Some((&topic, &[0])), true));
}

/// The group has no members yet.
fn without_group(session: &mut ScriptRun, request: &TxnOffsetCommitRequest) {
    for (step, generation, member, instance) in [
        ("generation of an empty group", 3, "unknown", None),
        ("instance of an empty group", 3, "unknown", Some(INSTANCE)),
        ("member without a generation in an empty group", -1, "unknown", None),
        ("generation without a member in an empty group", 3, "", None),
    ] {
        session.call(step, &by_member(request, generation, member, instance));
    }
}

fn by_member(
    request: &TxnOffsetCommitRequest,
    generation_id: i32,
    member: &str,
    instance: Option<&str>,
) -> TxnOffsetCommitRequest {
    TxnOffsetCommitRequest {
        generation_id,
        member_id: member.to_owned(),
        group_instance_id: instance.map(str::to_owned),
        ..request.clone()
    }
}

/// Joins the group as its only member. Returns the member id and the generation.
fn join(session: &mut ScriptRun, group: &str) -> (String, i32) {
    let protocol = JoinGroupRequestProtocol { name: "range".to_owned(), metadata: Bytes::new() };
    let joined = session.send(&JoinGroupRequest {
        group_id: group.to_owned(),
        session_timeout_ms: SESSION_TIMEOUT_MS,
        rebalance_timeout_ms: SESSION_TIMEOUT_MS,
        group_instance_id: Some(INSTANCE.to_owned()),
        protocol_type: "consumer".to_owned(),
        protocols: vec![protocol],
        ..JoinGroupRequest::default()
    });
    assert_eq!(joined.error_code, 0, "{joined:?}");
    let synced = session.send(&SyncGroupRequest {
        group_id: group.to_owned(),
        generation_id: joined.generation_id,
        member_id: joined.member_id.clone(),
        group_instance_id: Some(INSTANCE.to_owned()),
        protocol_type: Some("consumer".to_owned()),
        protocol_name: Some("range".to_owned()),
        ..SyncGroupRequest::default()
    });
    assert_eq!(synced.error_code, 0, "{synced:?}");
    (joined.member_id, joined.generation_id)
}
