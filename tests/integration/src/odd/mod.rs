//! Unusual requests. Apache Kafka 4.3 responded to 693 handwritten requests, most of which are
//! invalid in some way. The test sends the same requests in the same order to a broker of this
//! source tree.
//!
//! It compares the fields that clients use (`facts`), and whether the connection was closed or
//! there was no response. `differences` lists the intentional differences with their reasons.
//!
//! `VARVE_TEST_ODD_BOOTSTRAP=host:port` replays the requests to a running broker. The replay itself
//! was checked in this way: an Apache Kafka 4.3.1 with one node differs in six responses from the
//! recorded cluster of three. The causes are missing coordinators for transactions and share
//! groups, topics that are requested right after their creation, and the missing follower.

mod corpus;
mod differences;
mod facts;
mod replay;
mod translate;

use std::net::SocketAddr;
use std::time::Duration;

use varve_harness::clock::wait_for;
use varve_harness::connection::Connection;
use varve_harness::process::BrokerProcess;
use varve_protocol::messages::{FindCoordinatorRequest, InitProducerIdRequest};
use varve_protocol::wire::ApiKey;

use corpus::{Recorded, Row, rows};
use differences::{Difference, reason_for};
use replay::Replay;

#[test]
fn odd_requests_get_the_responses_of_kafka() {
    let folder = tempfile::tempdir().unwrap();
    let running = std::env::var("VARVE_TEST_ODD_BOOTSTRAP").ok();
    let broker = running.is_none().then(|| {
        let settings = [("auto_create_topics", "false"), ("num_partitions", "3")];
        BrokerProcess::start(folder.path(), &settings)
    });
    let address: SocketAddr = match (&broker, running) {
        (Some(broker), _) => broker.address(),
        (None, running) => running.unwrap().parse().expect("VARVE_TEST_ODD_BOOTSTRAP is host:port"),
    };
    let mut report = Vec::new();
    let mut stale: Vec<&Difference> = differences::ALL.iter().collect();
    wait_for_coordinators(address);
    let rows = rows();
    let mut replay = Replay::new(address, &rows);
    for (index, row) in rows.iter().enumerate() {
        // An unsupported version closes the connection, but later requests of the case use it.
        if is_beyond(row) {
            continue;
        }
        let (expected, found) = replay.step(index);
        if expected == found {
            continue;
        }
        match reason_for(row) {
            Some(difference) => stale.retain(|other| !std::ptr::eq(*other, difference)),
            None => report.push(format!(
                "case {} request {}: {}\n{}",
                row.case,
                row.step,
                row.description,
                found.against(&expected)
            )),
        }
    }
    let (count, all) = (report.len(), rows.len());
    assert!(report.is_empty(), "{count} of {all} responses differ:\n\n{}", report.join("\n"));
    assert!(stale.is_empty(), "these get the same response as from Kafka: {stale:#?}");
}

/// Whether Kafka supports a version that varve does not announce.
fn is_beyond(row: &Row) -> bool {
    let header = row.request.get(4..8).map(|bytes| (&bytes[..2], &bytes[2..]));
    let number = |bytes: &[u8]| i16::from_be_bytes([bytes[0], bytes[1]]);
    let Some((key, version)) = header.map(|(key, version)| (number(key), number(version))) else {
        return false;
    };
    matches!(row.response, Recorded::Frames(_))
        && ApiKey::from_code(key)
            .is_some_and(|api| api != ApiKey::ApiVersions && version > api.announced().max_version)
}

/// Kafka creates the topics of its coordinators on their first use. That was before the recording
/// started.
fn wait_for_coordinators(address: SocketAddr) {
    let mut connection = Connection::open(address).expect("the broker takes connections");
    let ask = FindCoordinatorRequest { key: "odd-g".to_owned(), ..Default::default() };
    let producer = InitProducerIdRequest {
        transactional_id: None,
        transaction_timeout_ms: 1_000,
        ..Default::default()
    };
    wait_for("the coordinators", Duration::from_secs(30), || {
        let group = connection.call(2, &ask).expect("a response");
        let producer = connection.call(4, &producer).expect("a response");
        (group.error_code == 0 && producer.error_code == 0).then_some(())
    });
}
