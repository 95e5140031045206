//! InitProducerId: new producers, and the recovery of known ones (KIP-360).

use varve_protocol::messages::InitProducerIdRequest;

use crate::responses::requests::{Producer, READ_COMMITTED, init_producer_id};
use crate::responses::script_run::ScriptRun;

/// The first version with a producer id in the request.
const RECOVERY_VERSION_MIN: i16 = 3;
/// The default of Kafka's `transaction.max.timeout.ms`.
const TIMEOUT_MS_MAX: i32 = 900_000;

pub(super) fn run(session: &mut ScriptRun) {
    let id = session.transactional_id();
    session.call("new id", &init_producer_id(Some(&id)));
    let response = session.call("known id", &init_producer_id(Some(&id)));
    let response = response.unwrap_or_default();
    let (producer_id, epoch) = (response.producer_id, response.producer_epoch);
    let producer = Producer { transactional_id: id, id: producer_id, epoch };
    let has_recovery = session.version_of::<InitProducerIdRequest>() >= RECOVERY_VERSION_MIN;
    if has_recovery {
        recover(session, &producer);
    }
    timeouts(session, &producer.transactional_id);
    session.call("empty transactional id", &init_producer_id(Some("")));
    session.call("no transactional id", &init_producer_id(None));
    let request = InitProducerIdRequest { transaction_timeout_ms: 0, ..init_producer_id(None) };
    session.call("no transactional id, timeout 0", &request);

    let topic = session.create_topic(1);
    let mut producer = session.start_producer();
    session.write("batch", &producer, &topic, 0, 0);
    let request = init_producer_id(Some(&producer.transactional_id));
    session.call("open transaction", &request);
    session.state();
    let response = session.call("after the abort", &request);
    session.fetch("aborted records", &topic.fetch(0, READ_COMMITTED));
    let batch = producer.batch(1);
    let request = topic.produce(Some(&producer.transactional_id), 0, batch);
    session.call("batch of the fenced producer", &request);
    producer.epoch = response.map_or(-1, |response| response.producer_epoch);
    if has_recovery {
        session.write("batch of the new producer", &producer, &topic, 0, 0);
        session.call("recovery with an open transaction", &producer.recover());
        session.state();
        session.call("recovery after the abort", &producer.recover());
    }
}

fn recover(session: &mut ScriptRun, producer: &Producer) {
    session.call("recovery", &producer.recover());
    session.call("recovery again", &producer.recover());
    session.call("recovery with a stale epoch", &producer.with_epoch(0).recover());
    session.call("recovery with a future epoch", &producer.with_epoch(20).recover());
    session.call("recovery with another producer id", &producer.with_unknown_id().recover());
    session.call("recovery without an epoch", &producer.with_epoch(-1).recover());
    session.call("recovery without a producer id", &producer.with_id(-1).recover());
    let unknown = session.transactional_id();
    let request = producer.with_transactional_id(&unknown).recover();
    session.call("recovery of an unknown transactional id", &request);
    let request = InitProducerIdRequest { transactional_id: None, ..producer.recover() };
    session.call("recovery without a transactional id", &request);
}

fn timeouts(session: &mut ScriptRun, known: &str) {
    for transaction_timeout_ms in [0, -1, TIMEOUT_MS_MAX, TIMEOUT_MS_MAX + 1, i32::MAX] {
        let new = session.transactional_id();
        for (name, id) in [("new", new.as_str()), ("known", known)] {
            let request = init_producer_id(Some(id));
            let request = InitProducerIdRequest { transaction_timeout_ms, ..request };
            session.call(format!("timeout {transaction_timeout_ms}, {name} id"), &request);
        }
    }
}
