//! Produce: transactional and plain batches, with and without a transaction.

use varve_protocol::messages::produce::PartitionProduceData;

use crate::responses::requests::{
    NewBatch, Producer, READ_UNCOMMITTED, Topic, describe_producers, describe_transactions,
    init_producer_id, plain_batch,
};
use crate::responses::script_run::ScriptRun;

pub(super) fn run(session: &mut ScriptRun) {
    let topic = session.create_topic(5);
    let mut producer = session.start_producer();
    let id = producer.transactional_id.clone();
    let produce = |batch| topic.produce(Some(&id), 0, batch);
    without_transaction(session, &topic, &producer);
    let next = in_transaction(session, &topic, &producer);
    let former = producer.clone();
    session.end("commit", &mut producer, true);
    session.state();
    session.call("after the end", &produce(former.batch(next)));
    session.call("state after the end", &describe_transactions(&[&id]));
    session.fetch("records", &topic.fetch(0, READ_UNCOMMITTED));

    // Each epoch has its own sequences.
    let next = if producer.epoch == former.epoch { next } else { 0 };
    session.write("next transaction", &producer, &topic, 0, next);
    let stale = producer.with_epoch(producer.epoch - 1);
    session.call("stale epoch in the next transaction", &produce(stale.batch(next + 1)));
    let former = producer.clone();
    session.end("abort", &mut producer, false);
    session.state();
    let response = session.call("new producer", &init_producer_id(Some(&id))).unwrap_or_default();
    session.call("batch of the fenced producer", &produce(former.batch(next + 1)));
    producer.epoch = response.producer_epoch;
    session.write("new epoch with a sequence", &producer, &topic, 0, 3);
    session.write("new epoch", &producer, &topic, 0, 0);
    session.call("producers", &describe_producers(&[(&topic.name, &[0, 1, 2])]));
    session.end("end", &mut producer, true);
}

fn without_transaction(session: &mut ScriptRun, topic: &Topic, producer: &Producer) {
    let id = producer.transactional_id.as_str();
    session.call("no transactional id", &topic.produce(None, 0, producer.batch(0)));
    for (step, producer) in producer.invalid() {
        let request = topic.produce(Some(&producer.transactional_id), 0, producer.batch(0));
        session.call(step, &request);
    }
    let batch = NewBatch::default().transactional().build();
    session.call("no producer id", &topic.produce(Some(id), 3, batch));
    session.call("partition that was not added", &topic.produce(Some(id), 0, producer.batch(0)));
    session.call("state", &describe_transactions(&[id]));

    let (first, second) = (session.start_producer(), session.start_producer());
    let mut request = topic.produce(Some(&first.transactional_id), 4, first.batch(0));
    let second = PartitionProduceData { index: 3, records: Some(second.batch(0)) };
    request.topic_data[0].partition_data.push(second);
    session.call("batches of two producers", &request);
}

/// Returns the next sequence in partition 0.
fn in_transaction(session: &mut ScriptRun, topic: &Topic, producer: &Producer) -> i32 {
    let id = Some(producer.transactional_id.as_str());
    let next_epoch = producer.with_epoch(producer.epoch + 1);
    session.write("batch", producer, topic, 0, 0);
    for (step, id, batch) in [
        ("batch again", id, producer.batch(0)),
        ("gap in the sequences", id, producer.batch(6)),
        ("plain batch of the producer", None, producer.new_batch(1).build()),
        ("plain batch with a transactional id", id, producer.new_batch(1).build()),
        ("plain batch without a producer", None, plain_batch()),
        ("control batch", id, producer.new_batch(1).transactional().control().build()),
    ] {
        session.call(step, &topic.produce(id, 0, batch));
    }
    for (step, producer) in producer.invalid() {
        let request = topic.produce(Some(&producer.transactional_id), 0, producer.batch(1));
        session.call(format!("{step} in a transaction"), &request);
    }
    session.call("first batch of the next epoch", &topic.produce(id, 0, next_epoch.batch(0)));
    session.call("unknown partition", &topic.produce(id, 7, producer.batch(0)));
    // With version 1 of transactions, Kafka 4.3 accepts any first sequence, and varve does not.
    let sequence = if session.adds_partitions() { 0 } else { 5 };
    session.write("first batch with a sequence", producer, topic, 1, sequence);
    let request = topic.produce(id, 2, producer.batch(0));
    session.call("another partition that was not added", &request);
    2
}
