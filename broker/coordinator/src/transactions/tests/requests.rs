//! Invalid requests, limits, concurrent requests, and requests that change nothing.

use super::script::check;

#[test]
fn invalid_requests_change_nothing() {
    check(&[
        ("init ", "InvalidRequest"),
        ("verify  1/0 t:0", "Err(InvalidRequest)"),
        ("init a timeout=0", "InvalidTransactionTimeout"),
        ("init a timeout=60001", "InvalidTransactionTimeout"),
        ("list", ""),
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("add a 1/0", "ok 1/0"),
        ("list", "a Empty 1"),
        ("add a 1/0 t:0 t:1 t:2 t:3", "[a Ongoing 1/0 t:0 t:1 t:2 t:3]; ok 1/0"),
        ("init b", "[b Empty 1/0]; ok 1/0"),
        ("init c", "[c Empty 1/0]; ok 1/0"),
        ("init d", "PolicyViolation"),
    ]);
}

/// Regression: a transaction with more than 10,000 partitions failed in every attempt.
#[test]
fn only_memory_limits_the_partitions_of_a_transaction() {
    let partitions: Vec<_> = (0..10_001).map(|index| format!("t:{index}")).collect();
    let partitions = partitions.join(" ");
    let add = format!("add a 1/0 {partitions}");
    let added = format!("[a Ongoing 1/0 {partitions}]; ok 1/0");
    check(&[("init a", "[a Empty 1/0]; ok 1/0"), (add.as_str(), added.as_str())]);
}

#[test]
fn queries_return_the_durable_state() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("describe a", r#"Ok((Empty, "1/0", 0, false))"#),
        ("add a 1/0 t:0 u:1", "[a Ongoing 1/0 t:0 u:1]; ok 1/0"),
        ("init b fresh=2", "[b Empty 2/0]; ok 2/0"),
        ("list", "a Ongoing 1; b Empty 2"),
        ("describe a", r#"Ok((Ongoing, "1/0", 2, true))"#),
        ("describe c", "Err(TransactionalIdNotFound)"),
        ("verify a 1/0 t:0 t:1", "Ok([None, TransactionAbortable])"),
        ("verify b 2/0 t:0", "Ok([TransactionAbortable])"),
        ("commit1 a 1/0", "[a PrepareCommit 1/0 t:0 u:1]; ok 1/0; 2 markers commit 1/0 v0 by 1"),
        ("verify a 1/0 t:0", "Err(ConcurrentTransactions)"),
        ("written a", "[a CompleteCommit 1/0]; committed"),
        ("verify a 1/0 t:0", "Ok([TransactionAbortable])"),
    ]);
}

/// A producer adds partitions through several brokers at the same time.
#[test]
fn requests_wait_for_the_running_append() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("hold", ""),
        ("add a 1/0 t:0", "[a Ongoing 1/0 t:0]"),
        ("add a 1/0 t:1", ""),
        ("add a 1/0 t:2", ""),
        ("commit1 a 1/0", ""),
        ("verify a 1/0 t:0", "Ok([TransactionAbortable])"),
        ("durable", "ok 1/0; [a Ongoing 1/0 t:0 t:1 t:2]"),
        ("durable", "ok 1/0; ok 1/0; [a PrepareCommit 1/0 t:0 t:1 t:2]"),
        ("durable", "ok 1/0; 3 markers commit 1/0 v0 by 1"),
    ]);
}

#[test]
fn concurrent_producers_fence_each_other() {
    check(&[
        ("hold", ""),
        ("init a", "[a Empty 1/0]"),
        ("init a fresh=2", ""),
        ("add a 1/0 t:0", ""),
        ("durable", "ok 1/0; [a Empty 1/1]"),
        ("durable", "ok 1/1; ProducerFenced"),
    ]);
}

#[test]
fn unused_ids_expire() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("wait 999999", ""),
        ("expire", ""),
        ("init b fresh=2", "[b Empty 2/0]; ok 2/0"),
        ("wait 1", ""),
        ("hold", ""),
        ("expire", "[a removed]"),
        ("list", "b Empty 2"),
        ("describe a", "Err(TransactionalIdNotFound)"),
        ("init a fresh=3", ""),
        ("durable", "expired; [a Empty 3/0]"),
        ("durable", "ok 3/0"),
        ("add b 2/0 t:0", "[b Ongoing 2/0 t:0]"),
        ("durable", "ok 2/0"),
        ("crash", ""),
        ("list", "a Empty 3; b Ongoing 2"),
    ]);
}

/// Clients that choose a new transactional ID at each start fill the coordinator with unused ones.
#[test]
fn unused_ids_make_room_for_new_ones() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("wait 1", ""),
        ("init b fresh=2", "[b Empty 2/0]; ok 2/0"),
        ("add b 2/0 t:0", "[b Ongoing 2/0 t:0]; ok 2/0"),
        ("init c fresh=3", "[c Empty 3/0]; ok 3/0"),
        ("init d fresh=4", "PolicyViolation"),
        ("unused", "a; c"),
        ("wait 1", ""),
        ("init c", "[c Empty 3/1]; ok 3/1"),
        // It was used in the meantime.
        ("remove c", ""),
        ("hold", ""),
        ("remove a", "[a removed]"),
        ("unused", "c"),
        ("init d fresh=4", "[d Empty 4/0]"),
        ("durable", "expired"),
        ("durable", "ok 4/0"),
        ("add a 1/0 t:0", "InvalidProducerIdMapping"),
        ("remove c", "[c removed]"),
        ("fail NotEnoughReplicas", ""),
        ("init a fresh=5", "PolicyViolation"),
    ]);
}
