//! Observations of the memory limits: what the broker does with requests and responses that need
//! more memory.

use std::io::Write;
use std::time::Duration;

use varve_harness::connection::{Connection, request_frame};
use varve_protocol::messages::describe_configs::DescribeConfigsResource;
use varve_protocol::messages::{DescribeConfigsRequest, PeerHelloRequest};
use varve_protocol::vocabulary::IncarnationId;

use super::connections::fate;
use super::listeners::internal_address;
use super::trial::{PATIENCE, Trial, append, describe, outcome, sized, topic, within};

/// The resource type for brokers.
const BROKER_RESOURCE: i8 = 4;
/// A lane between brokers that uses `memory.replication_bytes_max`.
const FORWARD_LANE: i8 = 2;

pub(super) fn response_budget_mib(trial: &Trial<'_>) -> String {
    (trial.broker.metric("varve_memory_limit_bytes{part=\"responses\"}") >> 20).to_string()
}

/// Returns what happens to a client that sends half of a large request while others need memory.
pub(super) fn half_large_request(trial: &Trial<'_>) -> String {
    let mut connection = topic(trial);
    let mut silent = trial.broker.connect();
    let mut half = vec![0; 600_000];
    half[..4].copy_from_slice(&900_000_u32.to_be_bytes());
    silent.stream().write_all(&half).unwrap();
    outcome(trial, Duration::from_secs(3), "disconnected", "waited for", || {
        assert_eq!(append(&mut connection, trial, sized(700_000)), 0);
        has_disconnected_slow_clients(trial)
    })
}

/// Returns what happens to a client that does not read its responses, while another one is served.
pub(super) fn client_that_reads_nothing(trial: &Trial<'_>) -> String {
    /// Together, these responses exceed the buffers of both sockets.
    const RESPONSES: usize = 1_500;
    let resource = DescribeConfigsResource {
        resource_type: BROKER_RESOURCE,
        resource_name: "1".to_owned(),
        configuration_keys: None,
    };
    let request = DescribeConfigsRequest {
        resources: vec![resource],
        include_synonyms: true,
        include_documentation: true,
        include_conditions: false,
    };
    let mut silent = trial.broker.connect();
    let frame = request_frame(4, 1, &request).unwrap();
    silent.stream().write_all(&frame.repeat(RESPONSES)).unwrap();
    outcome(trial, Duration::from_secs(5), "disconnected", "waited for", || {
        describe(trial);
        has_disconnected_slow_clients(trial)
    })
}

fn has_disconnected_slow_clients(trial: &Trial<'_>) -> bool {
    trial.broker.metric("varve_connections_rejected_total{reason=\"too_slow\"}") > 0
}

/// Returns what happens to a malformed request between brokers while the start of a large one uses
/// memory. The broker rejects the malformed request after reading it.
pub(super) fn beside_large_peer_request(trial: &Trial<'_>) -> String {
    let send = |broker_id, size: u32, sent: usize| {
        let mut connection = Connection::open(internal_address(trial)).unwrap();
        let hello = PeerHelloRequest {
            broker_id,
            incarnation: IncarnationId(5),
            lane: FORWARD_LANE,
            ..Default::default()
        };
        assert_eq!(connection.call(0, &hello).unwrap().error_code, 0);
        let mut bytes = vec![0; sent];
        bytes[..4].copy_from_slice(&size.to_be_bytes());
        connection.stream().write_all(&bytes).unwrap();
        connection
    };
    let _large = send(98, 4 << 20, 20_000);
    let is_held = || trial.broker.metric("varve_memory_bytes{part=\"replication\"}") >= 1 << 20;
    assert!(within(PATIENCE, is_held), "the large request holds no memory");
    fate(trial, send(99, 99_996, 100_000).stream())
}
