//! AddPartitionsToTxn, as older clients send it before they write to a partition.

use crate::responses::requests::{Partitions, describe_transactions};
use crate::responses::script_run::ScriptRun;

pub(super) fn run(session: &mut ScriptRun) {
    let topic = session.create_topic(3).name;
    let topic = topic.as_str();
    let mut producer = session.start_producer();
    for (step, producer) in producer.invalid() {
        session.call(step, &producer.add_partitions(&[(topic, &[0])]));
    }
    let unknown = session.unknown_topic();
    let requests: &[(&str, Partitions<'_>)] = &[
        ("no topic", &[]),
        ("topic without partitions", &[(topic, &[])]),
        ("unknown topic", &[(&unknown, &[0])]),
        ("invalid topic name", &[("a b", &[0])]),
        ("unknown partition", &[(topic, &[7])]),
        ("negative partition", &[(topic, &[-1])]),
        ("known and unknown partition", &[(topic, &[0, 7])]),
        ("known and unknown topic", &[(topic, &[0]), (&unknown, &[0])]),
        ("partition", &[(topic, &[0])]),
        ("partition again", &[(topic, &[0])]),
        ("partition twice in a request", &[(topic, &[1, 1])]),
        ("topic twice in a request", &[(topic, &[1]), (topic, &[2])]),
        ("topic of the group coordinators", &[("__consumer_offsets", &[0])]),
        ("topic of the transaction coordinators", &[("__transaction_state", &[0])]),
        ("no topic in a transaction", &[]),
    ];
    for (step, topics) in requests {
        session.call(*step, &producer.add_partitions(topics));
    }
    let later = producer.with_epoch(producer.epoch + 1);
    session.call("future epoch in a transaction", &later.add_partitions(&[(topic, &[0])]));
    session.end("end", &mut producer, true);
    session.state();
    session.call("next transaction", &producer.add_partitions(&[(topic, &[0])]));
    session.call("its state", &describe_transactions(&[&producer.transactional_id]));
    session.end("end without records", &mut producer, false);
}
