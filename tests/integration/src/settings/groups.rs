//! Observations of consumer groups.

use std::time::Duration;

use bytes::Bytes;
use varve_harness::clock::now;
use varve_harness::connection::{Connection, commit_request};
use varve_protocol::messages::join_group::JoinGroupRequestProtocol;
use varve_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest, FindCoordinatorRequest,
    JoinGroupRequest, ShareFetchRequest,
};

use super::topics::describe_topic;
use super::trial::{PATIENCE, QUIET, Trial, limit_for, topic, within, word};

pub(super) const JOIN_VERSION: i16 = 3;
const GROUP_KEY: i8 = 0;

/// A connection to the coordinator of all groups.
pub(super) fn coordinator(trial: &Trial<'_>) -> Connection {
    find_coordinator(trial, GROUP_KEY)
}

pub(super) fn find_coordinator(trial: &Trial<'_>, key_type: i8) -> Connection {
    let mut connection = trial.broker.connect();
    let request =
        FindCoordinatorRequest { key: trial.name.clone(), key_type, ..Default::default() };
    let is_found = || connection.call(3, &request).unwrap().error_code == 0;
    assert!(within(PATIENCE, is_found), "there is no coordinator");
    connection
}

pub(super) fn join_request(group: &str, session_timeout_ms: i32) -> JoinGroupRequest {
    let protocol = JoinGroupRequestProtocol { name: "range".to_owned(), metadata: Bytes::new() };
    JoinGroupRequest {
        group_id: group.to_owned(),
        session_timeout_ms,
        rebalance_timeout_ms: 60_000,
        protocol_type: "consumer".to_owned(),
        protocols: vec![protocol],
        ..JoinGroupRequest::default()
    }
}

fn join(connection: &mut Connection, group: &str, session_timeout_ms: i32) -> String {
    let request = join_request(group, session_timeout_ms);
    connection.call(JOIN_VERSION, &request).unwrap().error_code.to_string()
}

pub(super) fn first_rebalance(trial: &Trial<'_>) -> String {
    let mut connection = coordinator(trial);
    let began = now();
    assert_eq!(join(&mut connection, &trial.name, 10_000), "0");
    word(now() - began >= Duration::from_millis(4_900), "later", "at once")
}

pub(super) fn short_session(trial: &Trial<'_>) -> String {
    join(&mut coordinator(trial), &trial.name, 3_000)
}

pub(super) fn long_session(trial: &Trial<'_>) -> String {
    join(&mut coordinator(trial), &trial.name, 20_000)
}

pub(super) fn second_member(trial: &Trial<'_>) -> String {
    assert_eq!(join(&mut coordinator(trial), &trial.name, 60_000), "0");
    let mut second = trial.broker.connect();
    second.stream().set_read_timeout(Some(limit_for(trial, "81", QUIET))).unwrap();
    match second.call(JOIN_VERSION, &join_request(&trial.name, 60_000)) {
        Ok(response) => response.error_code.to_string(),
        Err(_) => "waits".to_owned(),
    }
}

pub(super) fn second_group(trial: &Trial<'_>) -> String {
    let mut connection = coordinator(trial);
    assert_eq!(join(&mut connection, &trial.name, 10_000), "0");
    join(&mut connection, "another", 10_000)
}

pub(super) fn offsets_partitions(trial: &Trial<'_>) -> String {
    coordinator(trial);
    describe_topic(trial, "__consumer_offsets").partitions.len().to_string()
}

pub(super) fn long_metadata(trial: &Trial<'_>) -> String {
    topic(trial);
    let mut request = commit_request(&trial.name, &trial.name, &[(0, 0)]);
    request.topics[0].partitions[0].committed_metadata = Some("m".repeat(2_000));
    let response = coordinator(trial).call(7, &request).unwrap();
    response.topics[0].partitions[0].error_code.to_string()
}

pub(super) fn disconnected_member(trial: &Trial<'_>) -> String {
    let join = ConsumerGroupHeartbeatRequest {
        group_id: trial.name.clone(),
        member_id: "member".to_owned(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(Vec::new()),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    assert!(within(PATIENCE, || coordinator(trial).call(1, &join).unwrap().error_code == 0));
    let describe =
        ConsumerGroupDescribeRequest { group_ids: vec![trial.name.clone()], ..Default::default() };
    let is_empty =
        || trial.broker.connect().call(1, &describe).unwrap().groups[0].members.is_empty();
    word(within(limit_for(trial, "removed", Duration::from_secs(4)), is_empty), "removed", "kept")
}

pub(super) fn second_share_session(trial: &Trial<'_>) -> String {
    let mut connection = trial.broker.connect();
    let [first, second] = ["first", "second"].map(|member| {
        let (group_id, member_id) = (Some(trial.name.clone()), Some(member.to_owned()));
        connection
            .call(1, &ShareFetchRequest { group_id, member_id, ..Default::default() })
            .unwrap()
            .error_code
    });
    assert_eq!(first, 0);
    second.to_string()
}
