//! WriteTxnMarkers, as administrators send it to end a transaction without its coordinator.

use varve_protocol::messages::WriteTxnMarkersRequest;
use varve_protocol::messages::write_txn_markers::WritableTxnMarker;

use crate::responses::requests::{
    READ_COMMITTED, READ_UNCOMMITTED, describe_producers, describe_transactions,
};
use crate::responses::script_run::ScriptRun;

pub(super) fn run(session: &mut ScriptRun) {
    let topic = session.create_topic(4);
    let name = topic.name.as_str();
    let mut producer = session.start_producer();
    session.call("no marker", &WriteTxnMarkersRequest::default());
    let unknown = session.unknown_topic();
    let unknown_producer = producer.with_unknown_id();
    for (step, marker) in [
        ("no partition", producer.marker(false, name, &[])),
        ("unknown topic", producer.marker(false, &unknown, &[0])),
        ("unknown partition", producer.marker(false, name, &[7])),
        ("topic of the group coordinators", producer.marker(false, "__consumer_offsets", &[0])),
        ("unknown producer", unknown_producer.marker(false, name, &[2])),
        ("no producer id", producer.with_id(-1).marker(false, name, &[3])),
        ("no epoch", producer.with_epoch(-1).marker(false, name, &[3])),
    ] {
        session.call(step, &request(marker));
    }
    session.fetch("markers without records", &topic.fetch_from(2, 0, READ_UNCOMMITTED));

    session.write("batch", &producer, &topic, 0, 0);
    session.write("other batch", &producer, &topic, 1, 0);
    let stale = producer.with_epoch(producer.epoch - 1);
    for (step, marker) in [
        ("stale epoch", stale.marker(false, name, &[0])),
        ("abort", producer.marker(false, name, &[0])),
        ("abort again", producer.marker(false, name, &[0])),
        ("commit after the abort", producer.marker(true, name, &[0])),
        ("commit of the other partition", producer.marker(true, name, &[1])),
    ] {
        session.call(step, &request(marker));
    }
    session.fetch("aborted records", &topic.fetch(0, READ_COMMITTED));
    session.fetch("committed records", &topic.fetch_from(1, 0, READ_COMMITTED));
    session.call("producers", &describe_producers(&[(name, &[0, 1, 2])]));
    let request = topic.produce(Some(&producer.transactional_id), 0, producer.batch(1));
    session.call("batch after the marker", &request);
    session.end("end", &mut producer, true);
    session.state();
    session.call("state", &describe_transactions(&[&producer.transactional_id]));
    session.fetch("records after the end", &topic.fetch(0, READ_COMMITTED));
    reject_former_coordinators(session);
}

/// The coordinator of the producer cannot end its transaction afterwards.
fn reject_former_coordinators(session: &mut ScriptRun) {
    let topic = session.create_topic(1);
    let producer = session.start_producer();
    session.write("batch of another producer", &producer, &topic, 0, 0);
    session.ignore(&producer);
    for coordinator_epoch in [5, 4, -1, 6] {
        let marker = producer.marker(false, &topic.name, &[0]);
        let marker = WritableTxnMarker { coordinator_epoch, ..marker };
        session.call(format!("coordinator epoch {coordinator_epoch}"), &request(marker));
    }
}

fn request(marker: WritableTxnMarker) -> WriteTxnMarkersRequest {
    WriteTxnMarkersRequest { markers: vec![marker] }
}
