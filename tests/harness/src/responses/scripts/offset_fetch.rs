//! OffsetFetch while offsets are pending in a transaction, and after it has ended.

use varve_protocol::messages::{DeleteGroupsRequest, OffsetFetchRequest};

use crate::responses::requests::{Topic, offset_fetch};
use crate::responses::script_run::ScriptRun;

/// The first version that can request the offsets of all partitions.
const ALL_VERSION_MIN: i16 = 2;

pub(super) fn run(session: &mut ScriptRun) {
    let topic = session.create_topic(3);
    let group = session.group();
    let mut producer = session.start_producer();
    session.call("plain commit", &topic.commit(&group, &[(0, 3), (1, 4)]));
    session.add_group(&producer, &group);
    let request = producer.commit_offsets(&group, &topic, &[(1, 7), (2, 8)]);
    session.call("commit in a transaction", &request);
    fetch_all(session, &topic, "pending offsets");
    session.call("plain commit meanwhile", &topic.commit(&group, &[(1, 5)]));
    let request = DeleteGroupsRequest { groups_names: vec![group.clone()] };
    session.call("deletion of the group", &request);
    fetch_all(session, &topic, "after the plain commit");
    session.end("abort", &mut producer, false);
    session.state();
    fetch_all(session, &topic, "after the abort");
    session.add_group(&producer, &group);
    let request = producer.commit_offsets(&group, &topic, &[(1, 9), (2, 10)]);
    session.call("commit in the next transaction", &request);
    session.end("commit", &mut producer, true);
    session.state();
    fetch_all(session, &topic, "after the commit");
}

fn fetch_all(session: &mut ScriptRun, topic: &Topic, when: &str) {
    let partitions: (&Topic, &[i32]) = (topic, &[0, 1, 2, 7]);
    let group = session.group();
    let has_all = session.version_of::<OffsetFetchRequest>() >= ALL_VERSION_MIN;
    for (level, require_stable) in [("all", false), ("stable", true)] {
        let request = offset_fetch(&group, Some(partitions), require_stable);
        session.call(format!("{when}: {level} offsets of the partitions"), &request);
        if has_all {
            let request = offset_fetch(&group, None, require_stable);
            session.call(format!("{when}: {level} offsets of the group"), &request);
        }
    }
}
