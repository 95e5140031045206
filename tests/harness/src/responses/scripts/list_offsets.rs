//! ListOffsets with both isolation levels, while a transaction is open and after it has ended.

use crate::responses::requests::{LATEST, NewBatch, READ_COMMITTED, READ_UNCOMMITTED, Topic};
use crate::responses::script_run::ScriptRun;

/// The timestamps with a special meaning: end, start, latest timestamp, and those of tiered storage.
const SPECIAL_TIMESTAMPS: [i64; 6] = [LATEST, -2, -3, -4, -5, -6];
/// The timestamps of the three records.
const TIMESTAMPS: [i64; 3] = [1_000, 2_000, 3_000];

pub(super) fn run(session: &mut ScriptRun) {
    let topic = session.create_topic(1);
    list_all(session, &topic, "no records");
    let mut producer = session.start_producer();
    let [first, second, third] = TIMESTAMPS;
    let plain =
        |timestamp| topic.produce(None, 0, NewBatch::default().timestamp(timestamp).build());
    session.call("plain batch", &plain(first));
    session.add_partition(&producer, &topic, 0);
    let batch = producer.new_batch(0).transactional().timestamp(second).build();
    let request = topic.produce(Some(&producer.transactional_id), 0, batch);
    session.call("transactional batch", &request);
    session.call("last plain batch", &plain(third));
    list_all(session, &topic, "open transaction");
    session.end("abort", &mut producer, false);
    session.state();
    list_all(session, &topic, "no open transaction");
    session.call("isolation level 2", &topic.list_offsets(&[0], LATEST, 2));
}

fn list_all(session: &mut ScriptRun, topic: &Topic, when: &str) {
    for timestamp in SPECIAL_TIMESTAMPS.into_iter().chain(TIMESTAMPS) {
        for (level, name) in [(READ_UNCOMMITTED, "uncommitted"), (READ_COMMITTED, "committed")] {
            let step = format!("{when}: {name} at timestamp {timestamp}");
            session.call(step, &topic.list_offsets(&[0], timestamp, level));
        }
    }
}
