//! What a producer can do after its transaction has reached its timeout.

use std::time::Duration;

use crate::clock::wait_for;
use crate::responses::requests::{READ_COMMITTED, describe_transactions, init_producer_id};
use crate::responses::script_run::ScriptRun;

const TIMEOUT_MS: i32 = 1_000;
/// Kafka looks for such transactions at intervals.
const ABORT_LIMIT: Duration = Duration::from_secs(20);

pub(super) fn run(session: &mut ScriptRun) {
    let topic = session.create_topic(8);
    let group = session.group();
    let mut start = || session.start_producer_with_timeout(TIMEOUT_MS);
    let producers = [start(), start(), start(), start(), start(), start(), start(), start()];
    for (partition, producer) in (0..).zip(&producers) {
        session.write(format!("batch {partition}"), producer, &topic, partition, 0);
    }
    let ids = producers.each_ref().map(|producer| producer.transactional_id.as_str());
    let state = describe_transactions(&ids);
    wait_for("the transactions to be aborted", ABORT_LIMIT, || {
        let response = session.send(&state);
        let mut states = response.transaction_states.iter();
        states.all(|state| state.transaction_state == "CompleteAbort").then_some(())
    });
    session.call("state", &state);
    session.fetch("records", &topic.fetch(0, READ_COMMITTED));

    let [produce, commit, abort, offsets, add_group, add_partition, recovery, new] = &producers;
    let id = Some(produce.transactional_id.as_str());
    session.call("batch", &topic.produce(id, 0, produce.batch(1)));
    session.call("batch in another partition", &topic.produce(id, 1, produce.batch(0)));
    session.call("commit", &commit.end(true));
    session.call("abort after the commit", &commit.end(false));
    session.call("abort", &abort.end(false));
    session.call("offsets", &offsets.commit_offsets(&group, &topic, &[(0, 5)]));
    session.call("group", &add_group.add_offsets(&group));
    session.call("partition", &add_partition.add_partitions(&[(&topic.name, &[0])]));
    session.call("recovery", &recovery.recover());
    session.call("new producer", &init_producer_id(Some(&new.transactional_id)));
    session.call("state at the end", &state);
}
