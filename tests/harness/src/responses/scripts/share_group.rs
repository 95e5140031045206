//! The requests of share groups (KIP-932).

use std::time::Duration;

use varve_protocol::messages::alter_share_group_offsets::{NewShareOffset, NewShareOffsets};
use varve_protocol::messages::delete_share_group_offsets::ShareTopicName;
use varve_protocol::messages::describe_share_group_offsets::RequestedShareGroup;
use varve_protocol::messages::share_fetch::{AcknowledgementBatch, SharePartition, ShareTopic};
use varve_protocol::messages::{
    AlterShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequest, ShareAcknowledgeRequest, ShareFetchRequest,
    ShareGroupDescribeRequest, ShareGroupHeartbeatRequest,
};

use crate::clock::wait_for;
use crate::responses::requests::{Topic, plain_batch};
use crate::responses::script_run::ScriptRun;

pub(super) fn run(session: &mut ScriptRun) {
    let (topic, group) = (session.create_topic(1), session.group());
    (0..4).for_each(|_| drop(session.send(&topic.produce(None, 0, plain_batch()))));
    let describe =
        ShareGroupDescribeRequest { group_ids: vec![group.clone()], ..Default::default() };
    let offsets = DescribeShareGroupOffsetsRequest {
        groups: vec![RequestedShareGroup { group_id: group.clone(), topics: None }],
    };
    let partitions = vec![NewShareOffset { partition_index: 0, start_offset: 0 }];
    let reset = AlterShareGroupOffsetsRequest {
        group_id: group.clone(),
        topics: vec![NewShareOffsets { topic_name: topic.name.clone(), partitions }],
    };
    let delete = DeleteShareGroupOffsetsRequest {
        group_id: group.clone(),
        topics: vec![ShareTopicName { topic_name: topic.name.clone() }],
    };
    let beat = |member: &str, member_epoch, topics: Option<&[&str]>| ShareGroupHeartbeatRequest {
        group_id: group.clone(),
        member_id: member.to_owned(),
        member_epoch,
        rack_id: None,
        subscribed_topic_names: topics.map(|it| it.iter().map(|name| (*name).to_owned()).collect()),
    };
    session.call("description of an unknown group", &describe);
    session.call("offsets of an unknown group", &offsets);
    session.call("deletion in an unknown group", &delete);
    session.call("heartbeat of an unknown group", &beat("a", 1, None));
    session.call("join without topics", &beat("a", 0, Some(&[])));
    session.call("join without an ID", &beat("", 0, Some(&[&topic.name])));
    // Kafka creates the topic of its share coordinator first.
    wait_for("a reset", Duration::from_secs(60), || {
        let response = session.send(&reset);
        (response.error_code == 0 && response.responses[0].partitions[0].error_code == 0)
            .then_some(())
    });
    session.call("reset", &reset);
    session.call("join", &beat("a", 0, Some(&[&topic.name])));
    session.call("later epoch", &beat("a", 9, None));
    session.call("unknown member", &beat("x", 1, None));
    session.call("description", &describe);
    session.call("reset with members", &reset);
    session.call("deletion with members", &delete);
    session.call("commit", &topic.commit(&group, &[(0, 0)]));
    acknowledge(session, &topic);
    session.call("offsets", &offsets);
    session.call("leave", &beat("a", -1, None));
    session.call("deletion", &delete);
    session.call("offsets after the deletion", &offsets);
}

fn acknowledge(session: &mut ScriptRun, topic: &Topic) {
    let (group_id, member_id) = (Some(session.group()), Some("AAAAAAAAAAAAAAAAAAAAqg".to_owned()));
    let topics = |batches: &[(i64, i64, &[i8])]| {
        let batches = batches.iter().map(|&(first_offset, last_offset, types)| {
            AcknowledgementBatch { first_offset, last_offset, acknowledge_types: types.to_vec() }
        });
        vec![ShareTopic {
            topic_id: topic.id,
            partitions: vec![SharePartition {
                partition_index: 0,
                acknowledgement_batches: batches.collect(),
            }],
        }]
    };
    let fetch = |share_session_epoch, batches: &[(i64, i64, &[i8])]| ShareFetchRequest {
        group_id: group_id.clone(),
        member_id: member_id.clone(),
        share_session_epoch,
        max_wait_ms: 5_000,
        min_bytes: 1,
        max_records: 10,
        batch_size: 10,
        topics: topics(batches),
        ..Default::default()
    };
    let acknowledge =
        |share_session_epoch, batches: &[(i64, i64, &[i8])]| ShareAcknowledgeRequest {
            group_id: group_id.clone(),
            member_id: member_id.clone(),
            share_session_epoch,
            topics: topics(batches),
            ..Default::default()
        };
    session.call("fetch without a session", &fetch(1, &[]));
    session.call("first fetch with acknowledgements", &fetch(0, &[(0, 0, &[1])]));
    session.call("acknowledgement that opens a session", &acknowledge(0, &[]));
    session.call("fetch", &fetch(0, &[]));
    session.call("wrong session epoch", &fetch(7, &[]));
    session.call("record that is not held", &acknowledge(1, &[(3, 4, &[1])]));
    session.call("overlapping ranges", &acknowledge(2, &[(0, 2, &[1]), (1, 3, &[1])]));
    session.call("unknown type", &acknowledge(3, &[(0, 0, &[9])]));
    session.call("accept, release and reject", &acknowledge(4, &[(0, 2, &[1, 2, 3])]));
    session.call("accept again", &acknowledge(5, &[(2, 2, &[1])]));
    session.call("second delivery", &fetch(6, &[]));
    session.call("close", &acknowledge(-1, &[(1, 1, &[1])]));
    session.call("fetch after the close", &fetch(7, &[]));
}
