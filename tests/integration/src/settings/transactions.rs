//! Observations of transactions.

use std::time::Duration;

use varve_harness::connection::Connection;
use varve_protocol::messages::{DescribeTransactionsRequest, InitProducerIdRequest};

use super::groups::find_coordinator;
use super::topics::describe_topic;
use super::trial::{Trial, outcome};

const TRANSACTION_KEY: i8 = 1;

/// A connection to the coordinator of all transactional ids.
fn coordinator(trial: &Trial<'_>) -> Connection {
    find_coordinator(trial, TRANSACTION_KEY)
}

fn init(connection: &mut Connection, transactional_id: &str) -> String {
    let request = InitProducerIdRequest {
        transactional_id: Some(transactional_id.to_owned()),
        transaction_timeout_ms: 120_000,
        ..InitProducerIdRequest::default()
    };
    connection.call(4, &request).unwrap().error_code.to_string()
}

pub(super) fn long_transaction(trial: &Trial<'_>) -> String {
    init(&mut coordinator(trial), &trial.name)
}

/// Whether the broker still knows a transactional ID after another one was used.
pub(super) fn first_transactional_id(trial: &Trial<'_>) -> String {
    let mut connection = coordinator(trial);
    assert_eq!(init(&mut connection, &trial.name), "0");
    assert_eq!(init(&mut connection, "another"), "0");
    let request = DescribeTransactionsRequest { transactional_ids: vec![trial.name.clone()] };
    let described = connection.call(0, &request).unwrap().transaction_states;
    described[0].error_code.to_string()
}

pub(super) fn idle_transactional_id(trial: &Trial<'_>) -> String {
    let mut connection = coordinator(trial);
    assert_eq!(init(&mut connection, &trial.name), "0");
    let request = DescribeTransactionsRequest { transactional_ids: vec![trial.name.clone()] };
    let is_gone = || connection.call(0, &request).unwrap().transaction_states[0].error_code == 105;
    outcome(trial, Duration::from_secs(5), "forgotten", "remembered", is_gone)
}

pub(super) fn state_partitions(trial: &Trial<'_>) -> String {
    coordinator(trial);
    describe_topic(trial, "__transaction_state").partitions.len().to_string()
}
