//! Faults of `raft` 0.7 that its authors have fixed without a release. `docs/internals/libraries.md`
//! lists them.

use super::*;

/// A rejection arrives after later acknowledgements, as from a replaced connection. The crate
/// then went back behind acknowledged entries, and sent a snapshot. The response acknowledged no further
/// entry, so the follower got none until that snapshot timed out.
#[test]
fn a_late_rejection_does_not_stall_a_follower() {
    let mut cluster = Cluster::new(&[1, 2, 3], 1);
    let leader = cluster.elect_and_propose("a", 10);
    let others = Vec::from_iter(cluster.voters.iter().copied().filter(|id| *id != leader));
    let follower = others[0];
    cluster.crash(others[1]);

    // The follower misses an entry, and so rejects the empty append that follows a heartbeat.
    cluster.propose(leader, "b").unwrap();
    cluster.wire.clear();
    cluster.tick();
    cluster.tick();
    let is_rejection = |bytes: &Bytes| message::decode(bytes.clone()).unwrap().reject;
    while !is_rejection(&cluster.wire[0].2) {
        cluster.deliver(0);
    }
    let rejection = cluster.wire.remove(0);

    // It receives the entry on a new connection.
    cluster.lose_peer(leader, follower);
    cluster.turn(4);
    assert_eq!(cluster.state(follower), "ab");
    cluster.take_snapshot(leader);

    // The leader probes the follower again when the rejection arrives.
    cluster.lose_peer(leader, follower);
    cluster.wire.push(rejection);
    cluster.deliver_all();
    cluster.propose(leader, "c").unwrap();
    cluster.turn(4);
    assert_eq!(cluster.state(leader), "abc");
}

/// The crate kept the buffer of its largest step for the life of the process.
#[test]
fn a_burst_of_entries_leaves_no_large_buffer() {
    let mut cluster = Cluster::new(&[1, 2, 3], 1);
    let leader = cluster.elect_and_propose("a", 10);
    for _ in 0..10_000 {
        cluster.running.get_mut(&leader).unwrap().0.propose(b"b").unwrap();
    }
    cluster.drain(leader, true);
    cluster.turn(4);
    for (id, (quorum, state)) in &cluster.running {
        assert_eq!(state.len(), 10_001);
        let capacity = quorum.node.raft.raft_log.unstable.entries.capacity();
        assert!(capacity < 1_000, "broker {id} has room for {capacity} entries");
    }
}
