//! DescribeProducers: the producers of a partition, with and without open transactions.

use crate::responses::requests::{Partitions, Producer, describe_producers, init_producer_id};
use crate::responses::script_run::ScriptRun;

pub(super) fn run(session: &mut ScriptRun) {
    let topic = session.create_topic(2);
    let name = topic.name.as_str();
    let unknown = session.unknown_topic();
    let requests: &[(&str, Partitions<'_>)] = &[
        ("no topic", &[]),
        ("no partition", &[(name, &[])]),
        ("no producer", &[(name, &[0])]),
        ("unknown partition", &[(name, &[7])]),
        ("negative partition", &[(name, &[-1])]),
        ("known and unknown partition", &[(name, &[0, 7])]),
        ("unknown topic", &[(&unknown, &[0])]),
        ("invalid topic name", &[("a b", &[0])]),
        ("empty topic name", &[("", &[0])]),
    ];
    for (step, topics) in requests {
        session.call(*step, &describe_producers(topics));
    }
    let response = session.call("idempotent producer", &init_producer_id(None)).unwrap_or_default();
    let idempotent = Producer {
        transactional_id: String::new(),
        id: response.producer_id,
        epoch: response.producer_epoch,
    };
    let batch = idempotent.new_batch(0).records(2).build();
    session.call("idempotent batch", &topic.produce(None, 0, batch));
    session.call("its partition", &describe_producers(&[(name, &[0])]));

    let mut producer = session.start_producer();
    for (outcome, committed, sequence) in [("commit", true, 0), ("abort", false, 1)] {
        // With transaction.version 2, each transaction has its own epoch.
        let sequence = if session.adds_partitions() { sequence } else { 0 };
        session.write(format!("batch to {outcome}"), &producer, &topic, 1, sequence);
        let request = describe_producers(&[(name, &[0, 1])]);
        session.call(format!("open before the {outcome}"), &request);
        session.end(outcome, &mut producer, committed);
        session.state();
        session.call(format!("ended by the {outcome}"), &request);
    }
}
