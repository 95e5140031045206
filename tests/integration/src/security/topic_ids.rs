//! Offsets that are committed and fetched by the ID of their topic. The error codes are those of
//! Apache Kafka 4.4.

use varve_harness::clock::wait_for;
use varve_harness::cluster::PATIENCE;
use varve_harness::connection::{Connection, commit_request};
use varve_harness::generated::NAMES;
use varve_protocol::acl::{Operation, Resource};
use varve_protocol::messages::offset_fetch::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use varve_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use varve_protocol::messages::{
    ConsumerGroupHeartbeatRequest, InitProducerIdRequest, OffsetFetchRequest,
    TxnOffsetCommitRequest,
};
use varve_protocol::vocabulary::TopicId;

use super::tenant::Tenant;

const UNKNOWN: TopicId = TopicId(7);

fn commit(connection: &mut Connection, topic_id: TopicId) -> i16 {
    let mut request = commit_request("open", "", &[(0, 5)]);
    request.topics[0].topic_id = topic_id;
    let topics = connection.call(10, &request).unwrap().topics;
    assert_eq!(topics[0].topic_id, topic_id);
    topics[0].partitions[0].error_code
}

/// Returns the ID, the offset and the error code of each topic.
fn fetch(connection: &mut Connection, topic_id: Option<TopicId>) -> Vec<(TopicId, i64, i16)> {
    let topics = topic_id.map(|topic_id| {
        vec![OffsetFetchRequestTopics {
            topic_id,
            partition_indexes: vec![0],
            ..Default::default()
        }]
    });
    let group =
        OffsetFetchRequestGroup { group_id: "open".to_owned(), topics, ..Default::default() };
    let request = OffsetFetchRequest { groups: vec![group], ..Default::default() };
    let response = connection.call(10, &request).unwrap();
    let topics = response.groups[0].topics.iter().map(|topic| {
        (topic.topic_id, topic.partitions[0].committed_offset, topic.partitions[0].error_code)
    });
    topics.collect()
}

#[test]
fn a_topic_id_is_authorized_like_its_name() {
    let mut tenant = Tenant::start(&[]);
    let [open, closed] = NAMES.map(|name| tenant.admin.topic_metadata(name).unwrap().topic_id);
    wait_for("the coordinator", PATIENCE, || {
        (commit(&mut tenant.admin, closed) == 0).then_some(())
    });
    let mut ann = tenant.ann();
    let codes = [open, closed, UNKNOWN, TopicId::ZERO].map(|id| commit(&mut ann, id));
    assert_eq!(codes, [0, 29, 100, 100]);
    assert_eq!(fetch(&mut ann, Some(open)), [(open, 5, 0)]);
    assert_eq!(fetch(&mut ann, Some(closed)), [(closed, -1, 29)]);
    assert_eq!(fetch(&mut ann, Some(UNKNOWN)), [(UNKNOWN, -1, 100)]);
    assert_eq!(fetch(&mut ann, None), [(open, 5, 0)]);
}

#[test]
fn transactions_commit_offsets_by_topic_id() {
    let mut tenant = Tenant::start(&[]);
    tenant.allow(Operation::Write, Resource::transactional_id("open"));
    let [open, closed] = NAMES.map(|name| tenant.admin.topic_metadata(name).unwrap().topic_id);
    let mut ann = tenant.ann();
    let init = InitProducerIdRequest {
        transactional_id: Some("open".to_owned()),
        transaction_timeout_ms: 60_000,
        ..Default::default()
    };
    let producer = wait_for("the transaction coordinator", PATIENCE, || {
        ann.call(4, &init).ok().filter(|response| response.error_code == 0)
    });
    let mut commit_in_transaction = |version: i16, topic_id: TopicId, generation_id: i32| {
        let partitions = vec![TxnOffsetCommitRequestPartition::default()];
        let request = TxnOffsetCommitRequest {
            transactional_id: "open".to_owned(),
            group_id: "open".to_owned(),
            producer_id: producer.producer_id,
            producer_epoch: producer.producer_epoch,
            generation_id,
            member_id: "a".to_owned(),
            group_instance_id: None,
            topics: vec![TxnOffsetCommitRequestTopic {
                name: "open".to_owned(),
                topic_id,
                partitions,
            }],
        };
        ann.call(version, &request).unwrap().topics[0].partitions[0].error_code
    };
    // The group does not exist yet.
    wait_for("the group coordinator", PATIENCE, || {
        (commit_in_transaction(5, open, 1) == 22).then_some(())
    });
    assert_eq!(commit_in_transaction(6, open, 1), 69);

    let join = ConsumerGroupHeartbeatRequest {
        group_id: "open".to_owned(),
        member_id: "a".to_owned(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec!["open".to_owned()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    let epoch = tenant.admin.call(1, &join).unwrap().member_epoch;
    assert_eq!([5, 6].map(|version| commit_in_transaction(version, open, epoch + 1)), [22, 113]);
    assert_eq!([open, closed, UNKNOWN].map(|id| commit_in_transaction(6, id, epoch)), [0, 29, 100]);
}
