//! DescribeTransactions: the state of one transaction from its begin to its end.

use crate::responses::requests::describe_transactions;
use crate::responses::script_run::ScriptRun;

pub(super) fn run(session: &mut ScriptRun) {
    let topic = session.create_topic(2);
    let mut producer = session.start_producer();
    let id = producer.transactional_id.clone();
    let id = id.as_str();
    let requests: &[(&str, &[&str])] = &[
        ("no id", &[]),
        ("unknown id", &["unknown"]),
        ("empty id", &[""]),
        ("known and unknown id", &[id, "unknown"]),
        ("id twice", &[id, id]),
        ("no transaction", &[id]),
    ];
    for (step, ids) in requests {
        session.call(*step, &describe_transactions(ids));
    }
    for (outcome, committed, sequence) in [("commit", true, 0), ("abort", false, 1)] {
        // With transaction.version 2, each transaction has its own epoch.
        let sequence = if session.adds_partitions() { sequence } else { 0 };
        session.write(format!("batch to {outcome}"), &producer, &topic, 0, sequence);
        session.write(format!("other batch to {outcome}"), &producer, &topic, 1, sequence);
        session.call(format!("open before the {outcome}"), &describe_transactions(&[id]));
        session.end(outcome, &mut producer, committed);
        session.state();
        session.call(format!("ended by the {outcome}"), &describe_transactions(&[id]));
    }
}
