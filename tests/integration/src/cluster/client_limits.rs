//! The limits for client requests do not apply to traffic between brokers. With a small
//! `limits.request_bytes_max`, followers could not read the leader's responses. The ISR shrank to
//! the leader and did not grow again.

use varve_harness::batches::batch_of;
use varve_harness::cluster::Cluster;

use super::create;

const TOPIC: &str = "limited";
const LIMITS: [(&str, &str); 4] = [
    ("limits.request_bytes_max", "\"4KiB\""),
    ("limits.connection_requests_max", "1"),
    ("limits.connections_max", "6"),
    ("memory.connection_bytes_max", "\"1KiB\""),
];
const VALUE_BYTES: usize = 2 << 10;
const RECORDS: i64 = 400;

#[test]
fn followers_fetch_more_than_a_client_may_send() {
    let mut cluster = Cluster::temporary(3, &LIMITS);
    // Creates an entry of the metadata log that is larger than any client request.
    let mut connection = cluster.connect_except(None);
    connection.create_replicated_topic("wide", 150, 3, &[]).unwrap();
    drop(connection);
    create(&cluster, TOPIC, 3, &[]);
    let leader = cluster.leader(TOPIC, 0);
    let follower = leader % 3 + 1;
    cluster.broker(follower).kill();
    let batch = batch_of(vec![b'x'; VALUE_BYTES]);
    let mut connection = cluster.broker(leader).connect();
    for number in 0..RECORDS {
        let response = connection.produce(TOPIC, 0, batch.clone()).unwrap();
        assert_eq!((response.error_code, response.base_offset), (0, number));
    }
    cluster.broker(follower).restart();
    cluster.wait_for_isr(TOPIC, 0, 3);
}
