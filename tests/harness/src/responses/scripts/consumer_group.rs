//! ConsumerGroupHeartbeat, ConsumerGroupDescribe, and the commits of members (KIP-848).

use varve_protocol::messages::consumer_group_heartbeat::ConsumerTopicPartitions;
use varve_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest as Beat, DeleteGroupsRequest,
};

use crate::responses::script_run::ScriptRun;

pub(super) fn run(session: &mut ScriptRun) {
    let (topic, group) = (session.create_topic(2), session.group());
    let short = |member: &str, member_epoch| Beat {
        group_id: group.clone(),
        member_id: member.to_owned(),
        member_epoch,
        ..Beat::default()
    };
    let join = |member: &str| Beat {
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec![topic.name.clone()]),
        server_assignor: Some("range".to_owned()),
        topic_partitions: Some(Vec::new()),
        instance_id: Some(member[..1].to_owned()),
        ..short(member, 0)
    };
    let full = |member, member_epoch, owned: &[i32]| {
        let owned = ConsumerTopicPartitions { topic_id: topic.id, partitions: owned.to_vec() };
        Beat { member_epoch, topic_partitions: Some(vec![owned]), ..join(member) }
    };
    let describe =
        ConsumerGroupDescribeRequest { group_ids: vec![group.clone()], ..Default::default() };
    let commit = |member: &str, epoch, partition| {
        let mut request = topic.commit(&group, &[(partition, 0)]);
        (request.member_id, request.generation_id_or_member_epoch) = (member.to_owned(), epoch);
        request
    };
    session.call("description of an unknown group", &describe);
    for (step, beat) in [
        ("unknown group", short("a", 1)),
        ("empty group ID", Beat { group_id: String::new(), ..join("a") }),
        ("no rebalance timeout", Beat { rebalance_timeout_ms: -1, ..join("a") }),
        ("no subscription", Beat { subscribed_topic_names: None, ..join("a") }),
        ("join with partitions", full("a", 0, &[0])),
        ("unknown assignor", Beat { server_assignor: Some("x".to_owned()), ..join("a") }),
        ("empty rack", Beat { rack_id: Some(String::new()), ..join("a") }),
        ("epoch -3", short("a", -3)),
        ("restart without an instance", short("a", -2)),
        ("join", join("a")),
        ("repeated join", join("a")),
        ("heartbeat", short("a", 2)),
        ("later epoch", short("a", 3)),
        ("unknown member", short("x", 2)),
        ("instance in use", join("a2")),
        ("second member", join("b")),
        ("revocation", short("a", 2)),
        ("revocation not confirmed", full("a", 2, &[0, 1])),
        ("partition not released", short("b", 3)),
    ] {
        session.call(step, &beat);
    }
    session.call("description during a revocation", &describe);
    session.call("commit during a revocation", &commit("a", 2, 1));
    session.call("revocation confirmed", &full("a", 2, &[0]));
    session.call("previous epoch", &full("a", 2, &[0]));
    session.call("previous epoch with a lost partition", &full("a", 2, &[0, 1]));
    session.call("partition released", &short("b", 3));
    for (step, member, epoch, partition) in [
        ("kept partition", "a", 2, 0),
        ("lost partition", "a", 2, 1),
        ("later epoch", "a", 4, 0),
        ("no member", "", -1, 0),
    ] {
        session.call(format!("commit: {step}"), &commit(member, epoch, partition));
    }
    session
        .call("deletion with members", &DeleteGroupsRequest { groups_names: vec![group.clone()] });
    session.call("restart", &Beat { instance_id: Some("b".to_owned()), ..short("b", -2) });
    session.call("next process", &join("b2"));
    session.call("earlier process", &full("b", 3, &[1]));
    session.call("leave", &short("a", -1));
    session.call("after the leave", &short("b2", 3));
    session.call("description", &describe);
}
