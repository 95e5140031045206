//! Commits and aborts, in both versions of transactions.

use super::script::check;

#[test]
fn version_1_keeps_the_epoch() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("add a 1/0 t:0 t:1", "[a Ongoing 1/0 t:0 t:1]; ok 1/0"),
        ("add a 1/0 t:1", "ok 1/0"),
        ("add a 1/0 u:0", "[a Ongoing 1/0 t:0 t:1 u:0]; ok 1/0"),
        (
            "commit1 a 1/0",
            "[a PrepareCommit 1/0 t:0 t:1 u:0]; ok 1/0; 3 markers commit 1/0 v0 by 1",
        ),
        ("commit1 a 1/0", "ConcurrentTransactions"),
        ("abort1 a 1/0", "ConcurrentTransactions"),
        ("add a 1/0 t:0", "ConcurrentTransactions"),
        ("init a", "ConcurrentTransactions"),
        ("written a", "[a CompleteCommit 1/0]; committed"),
        ("written a", ""),
        // Regression: a replaced coordinator confirmed this from its memory.
        ("commit1 a 1/0", "[a CompleteCommit 1/0]; ok 1/0"),
        ("abort1 a 1/0", "InvalidTxnState"),
        ("add a 1/0 t:0", "[a Ongoing 1/0 t:0]; ok 1/0"),
        ("abort1 a 1/0", "[a PrepareAbort 1/0 t:0]; ok 1/0; 1 markers abort 1/0 v0 by 1"),
        ("abort1 a 1/0", "ConcurrentTransactions"),
        ("commit1 a 1/0", "ConcurrentTransactions"),
        ("written a", "[a CompleteAbort 1/0]; aborted"),
        ("abort1 a 1/0", "[a CompleteAbort 1/0]; ok 1/0"),
        ("commit1 a 1/0", "InvalidTxnState"),
    ]);
}

#[test]
fn version_2_increases_the_epoch() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("add a 1/0 t:0", "[a Ongoing 1/0 t:0]; ok 1/0"),
        (
            "commit2 a 1/0",
            "[a PrepareCommit 1/1 last=1/0 t:0]; ok 1/1; 1 markers commit 1/1 v2 by 1",
        ),
        // Retries of the request, then requests for the next transaction.
        ("commit2 a 1/0", "ConcurrentTransactions"),
        ("abort2 a 1/0", "ConcurrentTransactions"),
        ("add a 1/1 t:0", "ConcurrentTransactions"),
        ("commit2 a 1/1", "ConcurrentTransactions"),
        ("written a", "[a CompleteCommit 1/1 last=1/0]; committed"),
        ("commit2 a 1/0", "[a CompleteCommit 1/1 last=1/0]; ok 1/1"),
        ("abort2 a 1/0", "InvalidTxnState"),
        ("commit2 a 1/1", "InvalidTxnState"),
        ("add a 1/0 t:0", "ProducerFenced"),
        ("add a 1/1 t:0", "[a Ongoing 1/1 t:0]; ok 1/1"),
        ("commit2 a 1/0", "ProducerFenced"),
        ("abort2 a 1/1", "[a PrepareAbort 1/2 last=1/1 t:0]; ok 1/2; 1 markers abort 1/2 v2 by 1"),
        ("written a", "[a CompleteAbort 1/2 last=1/1]; aborted"),
        ("abort2 a 1/1", "[a CompleteAbort 1/2 last=1/1]; ok 1/2"),
        ("commit2 a 1/1", "InvalidTxnState"),
    ]);
}

#[test]
fn without_partitions_only_version_2_aborts() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("commit1 a 1/0", "InvalidTxnState"),
        ("abort1 a 1/0", "InvalidTxnState"),
        ("commit2 a 1/0", "InvalidTxnState"),
        ("abort2 a 1/0", "[a CompleteAbort 1/1 last=1/0]; ok 1/1"),
        ("abort2 a 1/0", "[a CompleteAbort 1/1 last=1/0]; ok 1/1"),
        ("abort2 a 1/1", "[a CompleteAbort 1/2 last=1/1]; ok 1/2"),
        ("add a 1/2 t:0", "[a Ongoing 1/2 t:0]; ok 1/2"),
        (
            "commit2 a 1/2",
            "[a PrepareCommit 1/3 last=1/2 t:0]; ok 1/3; 1 markers commit 1/3 v2 by 1",
        ),
        ("written a", "[a CompleteCommit 1/3 last=1/2]; committed"),
        ("abort2 a 1/3", "[a CompleteAbort 1/4 last=1/3]; ok 1/4"),
    ]);
}

/// Regression: a delayed commit of the first transaction committed half of the second one.
#[test]
fn an_end_on_an_older_connection_must_be_repeated() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("add a 1/0 t:0 age=9", "[a Ongoing 1/0 t:0]; ok 1/0"),
        ("commit1 a 1/0 age=5", "[a PrepareCommit 1/0 t:0]; ok 1/0; 1 markers commit 1/0 v0 by 1"),
        ("written a", "[a CompleteCommit 1/0]; committed"),
        ("add a 1/0 t:0 age=9", "[a Ongoing 1/0 t:0]; ok 1/0"),
        ("commit1 a 1/0 age=7", "NetworkException"),
        ("crash", ""),
        ("commit1 a 1/0 age=5", "NetworkException"),
        ("abort1 a 1/0", "[a PrepareAbort 1/0 t:0]; ok 1/0; 1 markers abort 1/0 v0 by 2"),
    ]);
}

#[test]
fn a_client_that_never_repeats_can_take_over_and_follow_its_coordinator() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("commit1 a 1/0", "InvalidTxnState"),
        ("init a", "[a Empty 1/1]; ok 1/1"),
        ("add a 1/1 t:0 age=9", "[a Ongoing 1/1 t:0]; ok 1/1"),
        ("abort1 a 1/1 age=9", "[a PrepareAbort 1/1 t:0]; ok 1/1; 1 markers abort 1/1 v0 by 1"),
        ("written a", "[a CompleteAbort 1/1]; aborted"),
        ("add a 1/1 t:0 age=9", "[a Ongoing 1/1 t:0]; ok 1/1"),
        ("crash", ""),
        (
            "abort1 a 1/1 age=9 once=true",
            "[a PrepareAbort 1/1 t:0]; ok 1/1; 1 markers abort 1/1 v0 by 2",
        ),
    ]);
}

/// Regression: the coordinator had moved and returned, and the next transaction began on an even older connection.
#[test]
fn a_connection_from_before_the_load_ends_only_what_it_has_begun() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("crash", ""),
        ("add a 1/0 t:0 age=9", "[a Ongoing 1/0 t:0]; ok 1/0"),
        ("commit1 a 1/0 age=5", "NetworkException"),
    ]);
}

/// Regression: Flink could not restore a savepoint whose transactional IDs were evicted.
#[test]
fn the_commit_of_an_evicted_id_can_be_repeated_until_it_expires() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("add a 1/0 t:0", "[a Ongoing 1/0 t:0]; ok 1/0"),
        ("commit1 a 1/0", "[a PrepareCommit 1/0 t:0]; ok 1/0; 1 markers commit 1/0 v0 by 1"),
        ("written a", "[a CompleteCommit 1/0]; committed"),
        ("unused", "a"),
        ("remove a", "[a Dead 1/0]; expired"),
        ("commit1 a 1/0", "ok 1/0"),
        ("crash", ""),
        ("list", ""),
        ("commit1 a 1/0", "ok 1/0"),
        ("commit1 a 1/1", "InvalidProducerIdMapping"),
        ("abort1 a 1/0", "InvalidProducerIdMapping"),
        ("add a 1/0 t:0", "InvalidProducerIdMapping"),
        ("wait 999999", ""),
        ("expire", ""),
        ("wait 1", ""),
        ("expire", "[a removed]"),
        ("commit1 a 1/0", "InvalidProducerIdMapping"),
    ]);
}

#[test]
fn an_evicted_id_confirms_no_aborted_transaction() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("add a 1/0 t:0", "[a Ongoing 1/0 t:0]; ok 1/0"),
        ("commit1 a 1/0", "[a PrepareCommit 1/0 t:0]; ok 1/0; 1 markers commit 1/0 v0 by 1"),
        ("written a", "[a CompleteCommit 1/0]; committed"),
        ("add a 1/0 t:0", "[a Ongoing 1/0 t:0]; ok 1/0"),
        ("abort1 a 1/0", "[a PrepareAbort 1/0 t:0]; ok 1/0; 1 markers abort 1/0 v0 by 1"),
        ("written a", "[a CompleteAbort 1/0]; aborted"),
        ("unused", "a"),
        ("remove a", "[a removed]; expired"),
        ("commit1 a 1/0", "InvalidProducerIdMapping"),
    ]);
}
