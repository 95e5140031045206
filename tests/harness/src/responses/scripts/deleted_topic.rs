//! The end of a transaction after one of its topics was deleted.

use crate::responses::requests::{READ_COMMITTED, describe_transactions};
use crate::responses::script_run::ScriptRun;

pub(super) fn run(session: &mut ScriptRun) {
    let (deleted, topic) = (session.create_topic(1), session.create_topic(1));
    let mut producer = session.start_producer();
    let id = producer.transactional_id.clone();
    session.write("batch in the deleted topic", &producer, &deleted, 0, 0);
    session.write("batch", &producer, &topic, 0, 0);
    session.delete_topic(&deleted);
    session.call("state after the deletion", &describe_transactions(&[&id]));
    session.end("commit", &mut producer, true);
    session.state();
    session.call("state after the commit", &describe_transactions(&[&id]));
    session.fetch("records", &topic.fetch(0, READ_COMMITTED));
}
