//! What transactional IDs are charged, and to whom.

use super::script::check;

fn partitions(count: i32) -> String {
    let names: Vec<_> = (0..count).map(|index| format!("t:{index}")).collect();
    names.join(" ")
}

/// Regression: rejected requests used up the memory for transactions.
#[test]
fn only_stored_state_is_charged() {
    check(&[
        ("add a 1/0 t:0", "InvalidProducerIdMapping"),
        ("charged", "0 0"),
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("add a 1/1 t:0", "ProducerFenced"),
        ("charged", "1 1033"),
        ("add a 1/0 t:0 t:0 t:0", "[a Ongoing 1/0 t:0]; ok 1/0"),
        ("charged", "1 2315"),
        ("commit1 a 1/0", "[a PrepareCommit 1/0 t:0]; ok 1/0; 1 markers commit 1/0 v0 by 1"),
        ("written a", "[a CompleteCommit 1/0]; committed"),
        ("charged", "1 1033"),
        ("hold", ""),
        ("add a 1/0 t:0", "[a Ongoing 1/0 t:0]"),
        ("init b", "[b Empty 1/0]"),
        ("charged", "2 3348"),
        ("fail NotEnoughReplicas", "CoordinatorNotAvailable"),
        ("fail NotEnoughReplicas", "CoordinatorNotAvailable"),
        ("charged", "1 1033"),
        ("resign", ""),
        ("charged", "0 0"),
    ]);
}

#[test]
fn a_user_at_its_limit_stops_no_other() {
    let add = |count| format!("add b 1/0 user=User:bob {}", partitions(count));
    let most = add(12_000);
    let added = format!("[b Ongoing 1/0 {}]; ok 1/0", partitions(12_000));
    let too_many = add(12_100);
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("init b user=User:bob", "[b Empty 1/0]; ok 1/0"),
        (most.as_str(), added.as_str()),
        (too_many.as_str(), "PolicyViolation"),
        ("init c user=User:bob", "PolicyViolation"),
        ("unused user=User:bob", ""),
        ("add a 1/0 t:0", "[a Ongoing 1/0 t:0]; ok 1/0"),
        ("init c", "[c Empty 1/0]; ok 1/0"),
    ]);
}

#[test]
fn others_displace_only_abandoned_ids_without_a_user() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("init b user=10.0.0.1", "[b Empty 1/0]; ok 1/0"),
        ("unused user=10.0.0.2", ""),
        ("wait 3600000", ""),
        ("unused user=10.0.0.2", "b"),
    ]);
}

#[test]
fn the_next_user_adopts_an_id_without_an_owner() {
    check(&[
        ("init a user=unknown", "[a Empty 1/0]; ok 1/0"),
        ("add a 1/1 t:0", "ProducerFenced"),
        ("charged user=unknown", "1 1025"),
        ("init a", "[a Empty 1/1]; ok 1/1"),
        ("init a user=User:bob", "[a Empty 1/2]; ok 1/2"),
        ("charged user=unknown", "0 0"),
        ("charged", "1 1033"),
    ]);
}

/// Regression: each shorter timeout added a timer, and the timers outlived their ID.
#[test]
fn a_removed_id_leaves_no_timer() {
    check(&[
        ("init a timeout=2000", "[a Empty 1/0]; ok 1/0"),
        ("add a 1/0 t:0", "[a Ongoing 1/0 t:0]; ok 1/0"),
        ("abort1 a 1/0", "[a PrepareAbort 1/0 t:0]; ok 1/0; 1 markers abort 1/0 v0 by 1"),
        ("written a", "[a CompleteAbort 1/0]; aborted"),
        ("init a timeout=1000", "[a Empty 1/1]; ok 1/1"),
        ("add a 1/1 t:0", "[a Ongoing 1/1 t:0]; ok 1/1"),
        ("abort1 a 1/1", "[a PrepareAbort 1/1 t:0]; ok 1/1; 1 markers abort 1/1 v0 by 1"),
        ("written a", "[a CompleteAbort 1/1]; aborted"),
        ("timer", "1000"),
        ("unused", "a"),
        ("remove a", "[a removed]; expired"),
        ("timer", ""),
        ("charged", "0 0"),
    ]);
}

#[test]
fn an_id_keeps_its_owner_through_a_failover() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("add a 1/0 t:0 user=unknown", "[a Ongoing 1/0 t:0]; ok 1/0"),
        ("crash", ""),
        ("charged", "1 2315"),
        ("charged user=unknown", "0 0"),
    ]);
}

/// Regression: after an upgrade, all stored IDs counted as one user. Their transactions failed if
/// a broker added the partitions.
#[test]
fn ids_without_an_owner_are_not_limited_like_one_user() {
    let add = |count| format!("add b 1/0 user=unknown {}", partitions(count));
    let many = add(12_100);
    let added = format!("[b Ongoing 1/0 {}]; ok 1/0", partitions(12_100));
    let too_many = add(33_000);
    check(&[
        ("init b user=unknown", "[b Empty 1/0]; ok 1/0"),
        (many.as_str(), added.as_str()),
        (too_many.as_str(), "PolicyViolation"),
        ("init a", "[a Empty 1/0]; ok 1/0"),
    ]);
}
