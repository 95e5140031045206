//! EndTxn: each outcome, repeated, and followed by the other one.

use crate::responses::requests::{READ_COMMITTED, describe_transactions};
use crate::responses::script_run::ScriptRun;

pub(super) fn run(session: &mut ScriptRun) {
    let topic = session.create_topic(1);
    for (outcome, committed) in [("commit", true), ("abort", false)] {
        let producer = session.start_producer();
        session.call(format!("{outcome} without a transaction"), &producer.end(committed));

        let mut producer = session.start_producer();
        session.write(format!("batch before the {outcome}"), &producer, &topic, 0, 0);
        for (step, producer) in producer.invalid() {
            session.call(format!("{outcome}, {step}"), &producer.end(committed));
        }
        let first = producer.clone();
        session.end(outcome, &mut producer, committed);
        session.state();
        session.call(format!("{outcome} again"), &first.end(committed));
        session.call(format!("opposite of the {outcome}"), &first.end(!committed));
        if !session.adds_partitions() {
            let request = producer.end(committed);
            session.call(format!("{outcome} of the next transaction"), &request);
            let request = producer.end(!committed);
            session.call(format!("opposite for the transaction after the {outcome}"), &request);
        }
        let state = describe_transactions(&[&producer.transactional_id]);
        session.call(format!("state after the {outcome}"), &state);
        session.fetch(format!("records after the {outcome}"), &topic.fetch(0, READ_COMMITTED));
    }
}
