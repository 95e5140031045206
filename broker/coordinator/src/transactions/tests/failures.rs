//! Timeouts, failed appends, and coordinators that move.

use super::script::check;

#[test]
fn a_transaction_times_out() {
    check(&[
        ("init a timeout=1000", "[a Empty 1/0]; ok 1/0"),
        ("wait 5000", ""),
        ("add a 1/0 t:0", "[a Ongoing 1/0 t:0]; ok 1/0"),
        ("wait 600", ""),
        // Further partitions do not extend the timeout.
        ("add a 1/0 t:1", "[a Ongoing 1/0 t:0 t:1]; ok 1/0"),
        ("wait 399", ""),
        ("wait 1", "[a PrepareAbort 1/1 last=1/0 t:0 t:1]; timed out; 2 markers abort 1/1 v2 by 1"),
        ("add a 1/0 t:0", "ProducerFenced"),
        // The same as in Kafka 4.3: only clients of version 2 can get their next epoch.
        ("commit1 a 1/0", "ProducerFenced"),
        ("abort1 a 1/0", "ProducerFenced"),
        ("commit2 a 1/0", "ConcurrentTransactions"),
        ("abort2 a 1/0", "ConcurrentTransactions"),
        ("written a", "[a CompleteAbort 1/1 last=1/0]; aborted"),
        ("commit1 a 1/0", "ProducerFenced"),
        ("abort1 a 1/0", "ProducerFenced"),
        ("commit2 a 1/0", "InvalidTxnState"),
        ("abort2 a 1/0", "[a CompleteAbort 1/1 last=1/0]; ok 1/1"),
        ("add a 1/1 t:0", "[a Ongoing 1/1 t:0]; ok 1/1"),
        ("wait 999", ""),
        ("commit1 a 1/1", "[a PrepareCommit 1/1 t:0]; ok 1/1; 1 markers commit 1/1 v0 by 1"),
        ("wait 5000", ""),
        ("written a", "[a CompleteCommit 1/1]; committed"),
    ]);
}

#[test]
fn a_failed_append_leaves_the_state() {
    check(&[
        ("hold", ""),
        ("init a", "[a Empty 1/0]"),
        ("init a fresh=2", ""),
        ("fail NotEnoughReplicas", "CoordinatorNotAvailable; [a Empty 2/0]"),
        ("durable", "ok 2/0"),
        ("add a 2/0 t:0", "[a Ongoing 2/0 t:0]"),
        ("fail NotEnoughReplicas", "CoordinatorNotAvailable"),
        ("describe a", r#"Ok((Empty, "2/0", 0, false))"#),
        ("add a 2/0 t:0", "[a Ongoing 2/0 t:0]"),
        ("durable", "ok 2/0"),
        ("commit2 a 2/0", "[a PrepareCommit 2/1 last=2/0 t:0]"),
        ("fail NotEnoughReplicas", "CoordinatorNotAvailable"),
        ("commit2 a 2/0", "[a PrepareCommit 2/1 last=2/0 t:0]"),
        ("durable", "ok 2/1; 1 markers commit 2/1 v2 by 1"),
    ]);
}

#[test]
fn the_coordinator_repeats_its_own_appends() {
    check(&[
        ("init a timeout=1000", "[a Empty 1/0]; ok 1/0"),
        ("add a 1/0 t:0", "[a Ongoing 1/0 t:0]; ok 1/0"),
        ("hold", ""),
        ("wait 1000", "[a PrepareAbort 1/1 last=1/0 t:0]"),
        ("fail NotEnoughReplicas", ""),
        ("wait 999", ""),
        ("wait 1", "[a PrepareAbort 1/1 last=1/0 t:0]"),
        // The timeout is reported once.
        ("durable", "timed out; 1 markers abort 1/1 v2 by 1"),
        ("written a", "[a CompleteAbort 1/1 last=1/0]"),
        ("fail NotEnoughReplicas", ""),
        ("written a", ""),
        ("wait 1000", "[a CompleteAbort 1/1 last=1/0]"),
        ("durable", "aborted"),
    ]);
}

#[test]
fn another_coordinator_continues_in_every_state() {
    check(&[
        ("init a timeout=1000", "[a Empty 1/0]; ok 1/0"),
        ("crash", ""),
        ("describe a", r#"Ok((Empty, "1/0", 0, false))"#),
        ("add a 1/0 t:0", "[a Ongoing 1/0 t:0]; ok 1/0"),
        ("wait 400", ""),
        ("crash", ""),
        ("verify a 1/0 t:0", "Ok([None])"),
        ("wait 599", ""),
        ("wait 1", "[a PrepareAbort 1/1 last=1/0 t:0]; timed out; 1 markers abort 1/1 v2 by 3"),
        ("crash", "1 markers abort 1/1 v2 by 4"),
        ("written a by=3", ""),
        ("written a", "[a CompleteAbort 1/1 last=1/0]; aborted"),
        ("crash", ""),
        ("abort2 a 1/0", "[a CompleteAbort 1/1 last=1/0]; ok 1/1"),
        ("add a 1/1 t:0", "[a Ongoing 1/1 t:0]; ok 1/1"),
        (
            "commit2 a 1/1",
            "[a PrepareCommit 1/2 last=1/1 t:0]; ok 1/2; 1 markers commit 1/2 v2 by 5",
        ),
        ("crash", "1 markers commit 1/2 v2 by 6"),
        ("commit2 a 1/1", "ConcurrentTransactions"),
        ("written a", "[a CompleteCommit 1/2 last=1/1]; committed"),
        ("crash", ""),
        ("commit2 a 1/1", "[a CompleteCommit 1/2 last=1/1]; ok 1/2"),
    ]);
}

#[test]
fn a_former_coordinator_handles_no_requests() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("hold", ""),
        ("add a 1/0 t:0", "[a Ongoing 1/0 t:0]"),
        ("add a 1/0 t:1", ""),
        ("resign", "NotCoordinator; NotCoordinator"),
        ("add a 1/0 t:0", "NotCoordinator"),
        ("verify a 1/0 t:0", "Err(NotCoordinator)"),
        ("crash", ""),
        // The partitions were not durable.
        ("verify a 1/0 t:0", "Ok([TransactionAbortable])"),
    ]);
}
