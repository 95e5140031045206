//! Fetch with both isolation levels, while transactions are open and after they have ended.

use crate::responses::requests::{READ_COMMITTED, READ_UNCOMMITTED, Topic, plain_batch};
use crate::responses::script_run::ScriptRun;

pub(super) fn run(session: &mut ScriptRun) {
    let topic = session.create_topic(1);
    session.call("plain batch", &topic.produce(None, 0, plain_batch()));
    let (mut first, mut second) = (session.start_producer(), session.start_producer());
    session.write("first transaction", &first, &topic, 0, 0);
    session.add_partition(&second, &topic, 0);
    let batch = second.new_batch(0).transactional().records(2).build();
    let request = topic.produce(Some(&second.transactional_id), 0, batch);
    session.call("second transaction", &request);
    session.call("last plain batch", &topic.produce(None, 0, plain_batch()));
    fetch_all(session, &topic, "two open transactions");
    session.end("abort of the second", &mut second, false);
    session.state();
    fetch_all(session, &topic, "one open transaction");
    session.end("commit of the first", &mut first, true);
    session.state();
    fetch_all(session, &topic, "no open transaction");
    session.fetch("isolation level 2", &topic.fetch(0, 2));
    session.fetch("isolation level -1", &topic.fetch(0, -1));
}

/// Fetches from each offset, and from the one after the end.
fn fetch_all(session: &mut ScriptRun, topic: &Topic, when: &str) {
    for offset in 0..=8 {
        for (level, name) in [(READ_UNCOMMITTED, "uncommitted"), (READ_COMMITTED, "committed")] {
            let step = format!("{when}: {name} from {offset}");
            session.fetch(step, &topic.fetch(offset, level));
        }
    }
}
