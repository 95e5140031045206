//! Acknowledged records exist on all in-sync replicas. A follower that was killed returns to the
//! ISR, and nothing is lost when the leader is killed.

use std::time::Duration;

use varve_harness::clock::now;
use varve_harness::replicas::{Difference, compare};

use super::{produce, produce_all, start};

const TOPIC: &str = "replicated";
const CONFIGS: [(&str, &str); 1] = [("min.insync.replicas", "2")];

#[test]
fn acknowledged_records_are_on_all_replicas() {
    let mut cluster = start(TOPIC, 3, &CONFIGS);
    for number in 0..20 {
        assert_eq!(produce(&cluster, TOPIC, None, number), i64::try_from(number).unwrap());
    }
    let name = (cluster.connect_except(None).topic_id(TOPIC).unwrap(), 0);
    cluster.terminate_all();
    let mut logs = cluster.stored_logs();
    assert_eq!(compare(&logs, &name, 20, true).unwrap().batches, 20);

    // The comparison detects a single changed byte in one replica.
    let byte = logs[2].get_mut(&name).unwrap()[13].bytes.last_mut().unwrap();
    *byte ^= 1;
    let expected = Err(Difference::Batch { replica: 2, offset: 13 });
    assert_eq!(compare(&logs, &name, 20, true), expected);
}

#[test]
fn a_killed_follower_catches_up_and_a_killed_leader_is_replaced() {
    let mut cluster = start(TOPIC, 3, &CONFIGS);
    let leader = cluster.leader(TOPIC, 0);
    let follower = leader % 3 + 1;
    produce(&cluster, TOPIC, None, 0);
    cluster.broker(follower).kill();
    produce_all(&cluster, TOPIC, Some(follower), 1..10);
    cluster.broker(follower).restart();
    cluster.wait_for_isr(TOPIC, 0, 3);

    let leader = cluster.leader(TOPIC, 0);
    let began = now();
    cluster.broker(leader).kill();
    let last = produce(&cluster, TOPIC, Some(leader), 10);
    let took = now() - began;
    assert!(took < Duration::from_secs(5), "failover took {took:?}");
    assert!(last >= 10, "offset {last}: records are lost");
    let mut connection = cluster.connect_except(Some(leader));
    let state = connection.partition_state(TOPIC, 0).unwrap();
    assert!(state.leader != leader && state.isr.len() == 2, "{state:?}");
    cluster.broker(leader).restart();
    cluster.wait_for_isr(TOPIC, 0, 3);
    produce(&cluster, TOPIC, None, 11);
}
