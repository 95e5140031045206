//! OffsetDelete while offsets are pending in a transaction.

use varve_protocol::messages::OffsetDeleteRequest;
use varve_protocol::messages::offset_delete::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};

use crate::responses::requests::offset_fetch;
use crate::responses::script_run::ScriptRun;

pub(super) fn run(session: &mut ScriptRun) {
    let topic = session.create_topic(1);
    let group = session.group();
    let mut producer = session.start_producer();
    session.add_group(&producer, &group);
    session.call("offset", &producer.commit_offsets(&group, &topic, &[(0, 5)]));
    let partitions = vec![OffsetDeleteRequestPartition { partition_index: 0 }];
    let request = OffsetDeleteRequest {
        group_id: group.clone(),
        topics: vec![OffsetDeleteRequestTopic { name: topic.name.clone(), partitions }],
    };
    session.call("deletion of the pending offset", &request);
    let offsets = offset_fetch(&group, Some((&topic, &[0])), true);
    session.call("offset before the commit", &offsets);
    session.end("commit", &mut producer, true);
    session.state();
    session.call("offset after the commit", &offsets);
    session.call("deletion of the offset", &request);
    session.call("offset after its deletion", &offsets);
}
