//! ListTransactions with each filter.

use std::time::Duration;

use varve_protocol::messages::ListTransactionsRequest;

use crate::clock::sleep;
use crate::responses::script_run::ScriptRun;

/// The first version with a filter by duration.
const DURATION_VERSION_MIN: i16 = 1;
/// The first version with a pattern for transactional IDs.
const PATTERN_VERSION_MIN: i16 = 2;
const HOUR_MS: i64 = 3_600_000;

pub(super) fn run(session: &mut ScriptRun) {
    let topic = session.create_topic(1);
    let mut producers = Vec::new();
    for index in 0..4 {
        let producer = session.start_producer();
        if index > 0 {
            session.write(format!("batch {index}"), &producer, &topic, 0, 0);
        }
        producers.push(producer);
    }
    session.end("commit", &mut producers[2], true);
    session.end("abort", &mut producers[3], false);
    session.state();
    // The brokers also have the transactions of other scripts.
    let ids: Vec<i64> = producers.iter().map(|producer| producer.id).collect();
    let filters: [(&str, &[i64]); 4] = [
        ("all producers", &ids),
        ("one producer", &ids[..1]),
        ("unknown producer", &[i64::MAX]),
        ("negative producer id", &[-1]),
    ];
    for (step, ids) in filters {
        session.call(step, &request(&[], ids));
    }
    let states: &[&[&str]] = &[
        &["Empty"],
        &["Ongoing"],
        &["PrepareCommit"],
        &["PrepareAbort"],
        &["CompleteCommit"],
        &["CompleteAbort"],
        &["Dead"],
        &["PrepareEpochFence"],
        &["Ongoing", "CompleteAbort"],
        &["Ongoing", "Ongoing"],
        &["Ongoing", "Unknown"],
        &["ongoing"],
        &[""],
    ];
    for states in states {
        session.call(format!("states {states:?}"), &request(states, &ids));
    }
    if session.version_of::<ListTransactionsRequest>() >= DURATION_VERSION_MIN {
        // All transactions are older than the shortest duration.
        sleep(Duration::from_millis(20));
        for duration_filter in [-5, 0, 10, HOUR_MS] {
            let request = ListTransactionsRequest { duration_filter, ..request(&[], &ids) };
            session.call(format!("longer than {duration_filter} ms"), &request);
        }
    }
    if session.version_of::<ListTransactionsRequest>() >= PATTERN_VERSION_MIN {
        for pattern in ["", ".*", "unknown", "("] {
            let transactional_id_pattern = Some(pattern.to_owned());
            let request =
                ListTransactionsRequest { transactional_id_pattern, ..request(&[], &ids) };
            session.call(format!("pattern {pattern:?}"), &request);
        }
    }
    session.end("end", &mut producers[1], true);
}

fn request(states: &[&str], producer_ids: &[i64]) -> ListTransactionsRequest {
    ListTransactionsRequest {
        state_filters: states.iter().map(|state| (*state).to_owned()).collect(),
        producer_id_filters: producer_ids.to_vec(),
        ..ListTransactionsRequest::default()
    }
}
