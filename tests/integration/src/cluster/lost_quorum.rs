//! Without a quorum, clients can still use partitions that need only one broker. Decisions of the
//! quorum are impossible, and such requests fail with an error that clients retry.

use std::time::Duration;

use varve_harness::clock::now;
use varve_harness::cluster::Cluster;
use varve_harness::connection::create_topic_request;
use varve_protocol::ErrorCode;
use varve_protocol::messages::CreateTopicsRequest;

use super::{connect_to, create, produce, produce_to, read_from, start};

const REPLICATED: &str = "replicated";
/// How soon a request must fail. Clients wait for 30 s or more.
const REJECTION_LIMIT: Duration = Duration::from_secs(15);

/// Sends a request to create a topic to one broker, and returns the error code.
fn try_create(cluster: &Cluster, broker: i32, name: &str) -> ErrorCode {
    let request = CreateTopicsRequest { timeout_ms: 5_000, ..create_topic_request(name, 1, 1) };
    let response = connect_to(cluster, broker).call(5, &request).unwrap();
    ErrorCode::from_code(response.topics[0].error_code)
}

#[test]
fn without_a_quorum_records_flow_and_metadata_changes_fail() {
    let mut cluster = start(REPLICATED, 3, &[("min.insync.replicas", "2")]);
    produce(&cluster, REPLICATED, None, 0);
    // There are as many topics with one replica as brokers, so the surviving broker has one of
    // them.
    let survivor = cluster.leader(REPLICATED, 0);
    let names = ["one", "two", "three"];
    names.iter().for_each(|name| create(&cluster, name, 1, &[]));
    let name = *names.iter().find(|name| cluster.leader(name, 0) == survivor).unwrap();
    produce(&cluster, name, None, 0);
    let victims: Vec<i32> = (1..=3).filter(|id| *id != survivor).collect();
    victims.iter().for_each(|id| cluster.broker(*id).kill());

    for number in 1..20 {
        let response = produce_to(&cluster, survivor, name, -1, number);
        assert_eq!(
            (response.error_code, response.base_offset),
            (0, i64::try_from(number).unwrap())
        );
    }
    assert_eq!(read_from(&cluster, survivor, name).unwrap().len(), 20);

    let began = now();
    let code = try_create(&cluster, survivor, "requested");
    let took = now() - began;
    assert!(code.is_retriable() && took < REJECTION_LIMIT, "{code:?} after {took:?}");
    // The second victim is still in the ISR, because the surviving broker cannot shrink it alone.
    // The first one may have been removed while there was a quorum.
    let response = produce_to(&cluster, survivor, REPLICATED, -1, 1);
    assert_ne!(response.error_code, 0, "acknowledged by one replica of three");
    let mut connection = connect_to(&cluster, survivor);
    let isr = connection.partition_state(REPLICATED, 0).unwrap().isr;
    assert!(isr.contains(&survivor) && isr.contains(&victims[1]), "{isr:?}");
    assert!(
        connection.partition_state("requested", 0).is_err(),
        "a topic was created by one of three"
    );

    victims.iter().for_each(|id| cluster.broker(*id).restart());
    cluster.wait_for_isr(REPLICATED, 0, 3);
    // The topic may exist by now, because the error only said that the result is unknown.
    create(&cluster, "requested-later", 3, &[]);
    assert!(produce(&cluster, REPLICATED, None, 2) > 0);
    assert_eq!(read_from(&cluster, survivor, name).unwrap().len(), 20);
}
