//! DeleteRecords into an open transaction.

use crate::responses::requests::{
    LATEST, READ_COMMITTED, READ_UNCOMMITTED, describe_producers, plain_batch,
};
use crate::responses::script_run::ScriptRun;

/// The end of the log in a DeleteRecords request.
const HIGH_WATERMARK: i64 = -1;

pub(super) fn run(session: &mut ScriptRun) {
    let topic = session.create_topic(1);
    let mut producer = session.start_producer();
    session.call("plain batch", &topic.produce(None, 0, plain_batch()));
    session.add_partition(&producer, &topic, 0);
    let batch = producer.new_batch(0).transactional().records(3).build();
    let request = topic.produce(Some(&producer.transactional_id), 0, batch);
    session.call("transactional batch", &request);
    session.call("last plain batch", &topic.produce(None, 0, plain_batch()));
    session.call("offset after the end", &topic.delete_records(100));
    session.call("offset -5", &topic.delete_records(-5));

    let last_stable = topic.list_offsets(&[0], LATEST, READ_COMMITTED);
    session.call("before the transaction", &topic.delete_records(1));
    session.call("into the transaction", &topic.delete_records(3));
    session.call("last stable offset", &last_stable);
    session.fetch("remaining records", &topic.fetch(3, READ_COMMITTED));
    session.fetch("deleted records", &topic.fetch(0, READ_COMMITTED));
    session.write("next batch", &producer, &topic, 0, 3);
    session.call("everything", &topic.delete_records(HIGH_WATERMARK));
    session.call("last stable offset without records", &last_stable);
    session.call("producers without records", &describe_producers(&[(&topic.name, &[0])]));
    session.write("batch after the deletion", &producer, &topic, 0, 4);
    session.end("abort", &mut producer, false);
    session.state();
    session.call("last stable offset after the abort", &last_stable);
    session.fetch("committed records", &topic.fetch(6, READ_COMMITTED));
    session.fetch("all records", &topic.fetch(6, READ_UNCOMMITTED));
}
