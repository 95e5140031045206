//! TxnOffsetCommit without members of the group, and what becomes of the offsets.

use varve_protocol::messages::TxnOffsetCommitRequest;
use varve_protocol::vocabulary::TopicId;

use crate::responses::requests::{Topic, describe_transactions, offset_fetch};
use crate::responses::script_run::ScriptRun;

/// More than `offset.metadata.max.bytes`.
const METADATA_BYTES: usize = 5_000;

pub(super) fn run(session: &mut ScriptRun) {
    let topic = &session.create_topic(2);
    let group = session.group();
    let mut producer = session.start_producer();
    for (step, producer) in producer.invalid() {
        session.call(step, &producer.commit_offsets(&group, topic, &[(0, 5)]));
    }
    session.call("empty group", &producer.commit_offsets("", topic, &[(0, 5)]));
    session.call("no partition", &producer.commit_offsets(&group, topic, &[]));
    let unknown = Topic { name: session.unknown_topic(), id: TopicId(7), partitions: 1 };
    session.call("unknown topic", &producer.commit_offsets(&group, &unknown, &[(0, 5)]));
    session.call("unknown partition", &producer.commit_offsets(&group, topic, &[(7, 5)]));
    session.call("no transaction", &producer.commit_offsets(&group, topic, &[(0, 5)]));
    let state = describe_transactions(&[&producer.transactional_id]);
    session.call("state without a transaction", &state);

    session.add_group(&producer, &group);
    session.call("offset", &producer.commit_offsets(&group, topic, &[(0, 5)]));
    for (step, producer) in producer.invalid() {
        let step = format!("{step} in a transaction");
        session.call(step, &producer.commit_offsets(&group, topic, &[(0, 5)]));
    }
    let request = producer.commit_offsets(&group, topic, &[(1, 5), (7, 5)]);
    session.call("known and unknown partition", &request);
    session.call("offset -1", &producer.commit_offsets(&group, topic, &[(1, -1)]));
    session.call("offset -5", &producer.commit_offsets(&group, topic, &[(1, -5)]));
    let request = producer.commit_offsets(&group, topic, &[(1, 6)]);
    session.call("no metadata", &with_metadata(request.clone(), None));
    let metadata = Some("x".repeat(METADATA_BYTES));
    session.call("long metadata", &with_metadata(request, metadata));

    let offsets = offset_fetch(&group, Some((topic, &[0, 1])), true);
    session.call("pending offsets", &offsets);
    session.end("commit", &mut producer, true);
    session.state();
    session.call("committed offsets", &offsets);
    session.add_group(&producer, &group);
    session.call("offset to abort", &producer.commit_offsets(&group, topic, &[(0, 9)]));
    session.end("abort", &mut producer, false);
    session.state();
    session.call("offsets after the abort", &offsets);
    session.call("after the end", &producer.commit_offsets(&group, topic, &[(0, 9)]));
}

fn with_metadata(
    mut request: TxnOffsetCommitRequest,
    metadata: Option<String>,
) -> TxnOffsetCommitRequest {
    request.topics[0].partitions[0].committed_metadata = metadata;
    request
}
