//! Clients are not sent to dead brokers.

use std::time::Duration;

use varve_harness::clock::{now, wait_for};
use varve_harness::cluster::{Cluster, PATIENCE};
use varve_protocol::messages::MetadataRequest;

const METADATA_VERSION: i16 = 9;
/// How soon a dead broker must disappear from the metadata.
const LISTED_MAX: Duration = Duration::from_secs(5);

/// A dead broker was listed for 30 s, and sarama's consumers tried to read from it during that
/// time.
#[test]
fn a_dead_broker_leaves_the_metadata_and_comes_back() {
    let mut cluster = Cluster::temporary(3, &[]);
    let mut connection = cluster.connect_except(Some(3));
    connection.create_replicated_topic("topic", 3, 3, &[]).unwrap();
    cluster.wait_for_isr("topic", 0, 3);
    let mut wait_for_brokers = |expected: &[i32]| {
        wait_for("other brokers in the metadata", PATIENCE, || {
            let request = MetadataRequest { topics: None, ..MetadataRequest::default() };
            let metadata = connection.call(METADATA_VERSION, &request).unwrap();
            // Dead brokers are still listed as replicas.
            let mut partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
            assert!(partitions.all(|partition| partition.replica_nodes.len() == 3));
            let mut brokers: Vec<i32> =
                metadata.brokers.iter().map(|broker| broker.node_id).collect();
            brokers.sort_unstable();
            (brokers == expected).then_some(())
        });
    };
    wait_for_brokers(&[1, 2, 3]);
    let began = now();
    cluster.broker(3).kill();
    wait_for_brokers(&[1, 2]);
    assert!(began.elapsed() < LISTED_MAX, "{:?}", began.elapsed());
    cluster.broker(3).restart();
    wait_for_brokers(&[1, 2, 3]);
}
