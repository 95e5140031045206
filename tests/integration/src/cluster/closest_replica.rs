//! KIP-392: a consumer that sends its rack is redirected to the in-sync replica there. It reads
//! only up to the high watermark, and returns to the leader when that replica fails.

use std::sync::Arc;

use varve_harness::clock::wait_for;
use varve_harness::cluster::{Cluster, PATIENCE};
use varve_harness::connection::{FETCH_VERSION, fetch_request};
use varve_protocol::ErrorCode;
use varve_protocol::messages::FetchRequest;
use varve_protocol::messages::fetch::PartitionData;

use super::{connect_to, produce, produce_all, read_from, start, values};

const TOPIC: &str = "near";

/// Fetches records from a broker like a consumer in `rack`.
fn fetch(cluster: &Cluster, broker: i32, rack: &str) -> PartitionData {
    let request = fetch_request(TOPIC, &[(0, 0)], 100);
    let request = FetchRequest { rack_id: rack.to_owned(), ..request };
    let response = connect_to(cluster, broker).call(FETCH_VERSION, &request).unwrap();
    response.responses.into_iter().flat_map(|topic| topic.partitions).next().unwrap()
}

#[test]
fn a_consumer_is_sent_to_the_replica_of_its_rack() {
    let cluster = start(TOPIC, 3, &[("min.insync.replicas", "2")]);
    produce_all(&cluster, TOPIC, None, 0..5);
    let leader = cluster.leader(TOPIC, 0);
    let follower = leader % 3 + 1;

    let sent_away = fetch(&cluster, leader, &format!("rack-{follower}"));
    assert_eq!((sent_away.error_code, sent_away.preferred_read_replica), (0, follower));
    assert!(sent_away.records.to_bytes().unwrap().is_empty());
    for rack in [format!("rack-{leader}"), "rack-of-nobody".to_owned(), String::new()] {
        let served = fetch(&cluster, leader, &rack);
        assert_eq!((served.error_code, served.preferred_read_replica), (0, -1), "{rack:?}");
        assert_eq!(values(served.records.to_bytes().unwrap()).len(), 5, "{rack:?}");
    }
    // The follower receives the high watermark with its next fetch response, or after half a
    // second.
    wait_for("the follower to serve what is committed", PATIENCE, || {
        let served = fetch(&cluster, follower, &format!("rack-{follower}"));
        assert_eq!(served.error_code, 0);
        (values(served.records.to_bytes().unwrap()).len() == 5).then_some(())
    });
    // A consumer without a rack reads only from the leader.
    assert_eq!(read_from(&cluster, follower, TOPIC), Err(ErrorCode::NotLeaderOrFollower));
}

#[test]
fn a_consumer_goes_back_to_the_leader_when_its_replica_dies() {
    let mut cluster = start(TOPIC, 3, &[("min.insync.replicas", "2")]);
    let leader = cluster.leader(TOPIC, 0);
    let follower = leader % 3 + 1;
    produce(&cluster, TOPIC, None, 0);
    let bootstrap = Arc::new(cluster.bootstrap());
    // The client needs a second thread, because this one blocks while it controls the brokers.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.unwrap();
    runtime.block_on(async {
        let client = varve_client::Client::connect(&bootstrap).await.unwrap();
        let mut consumer = client
            .consumer("near")
            .subscribe([TOPIC])
            .client_rack(format!("rack-{follower}"))
            .auto_offset_reset(varve_client::OffsetReset::Earliest)
            .build()
            .await
            .unwrap();
        for number in 0..10 {
            if number == 5 {
                cluster.broker(follower).kill();
            }
            if number > 0 {
                let excluded = (number >= 5).then_some(follower);
                produce(&cluster, TOPIC, excluded, number);
            }
            let record = tokio::time::timeout(PATIENCE, consumer.recv()).await;
            let record = record.expect("records come").unwrap().unwrap();
            assert_eq!(record.value_str().unwrap(), format!("record {number}"));
        }
    });
}
