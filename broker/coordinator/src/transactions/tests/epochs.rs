//! Fenced producers, and producer IDs without further epochs.

use super::script::check;

#[test]
fn a_new_producer_fences_the_former_one() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("init a", "[a Empty 1/1]; ok 1/1"),
        ("add a 1/0 t:0", "ProducerFenced"),
        ("add a 1/2 t:0", "ProducerFenced"),
        ("add a 2/1 t:0", "InvalidProducerIdMapping"),
        ("commit1 a 1/0", "ProducerFenced"),
        ("commit2 a 1/0", "ProducerFenced"),
        ("abort2 a 2/1", "InvalidProducerIdMapping"),
        ("verify a 1/0 t:0", "Err(ProducerFenced)"),
        ("verify a 2/1 t:0", "Err(InvalidProducerIdMapping)"),
        ("add b 1/0 t:0", "InvalidProducerIdMapping"),
        ("commit1 b 1/0", "InvalidProducerIdMapping"),
        ("verify b 1/0 t:0", "Err(InvalidProducerIdMapping)"),
    ]);
}

#[test]
fn a_new_producer_aborts_the_ongoing_transaction() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("add a 1/0 t:0", "[a Ongoing 1/0 t:0]; ok 1/0"),
        ("init a", "[a PrepareAbort 1/1 t:0]; ConcurrentTransactions; 1 markers abort 1/1 v2 by 1"),
        ("add a 1/0 t:0", "ProducerFenced"),
        ("commit1 a 1/0", "ProducerFenced"),
        ("commit2 a 1/0", "ProducerFenced"),
        ("init a", "ConcurrentTransactions"),
        ("written a", "[a CompleteAbort 1/1]; aborted"),
        // The former producer does not get the new epoch before the new producer has repeated its
        // request.
        ("abort2 a 1/0", "ProducerFenced"),
        ("init a from=1/0", "ProducerFenced"),
        ("init a", "[a Empty 1/2]; ok 1/2"),
        ("abort2 a 1/0", "ProducerFenced"),
    ]);
}

/// Source: the rules of KIP-360.
#[test]
fn a_producer_continues_with_its_identity() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("init a from=1/0", "[a Empty 1/1 last=1/0]; ok 1/1"),
        // The response was lost.
        ("init a from=1/0", "[a Empty 1/1 last=1/0]; ok 1/1"),
        ("add a 1/1 t:0", "[a Ongoing 1/1 t:0]; ok 1/1"),
        // An outdated producer does not abort the transaction.
        ("init a from=1/0", "ProducerFenced"),
        (
            "init a from=1/1",
            "[a PrepareAbort 1/2 last=1/1 t:0]; ConcurrentTransactions; 1 markers abort 1/2 v2 by 1",
        ),
        ("init a from=1/1", "ConcurrentTransactions"),
        ("written a", "[a CompleteAbort 1/2 last=1/1]; aborted"),
        ("init a from=1/1", "[a Empty 1/2 last=1/1]; ok 1/2"),
        ("init a from=2/2", "ProducerFenced"),
        ("init a", "[a Empty 1/3]; ok 1/3"),
        ("init a from=1/2", "ProducerFenced"),
        // The transactional ID has expired, so no other producer can have it.
        ("init b from=7/7 fresh=2", "[b Empty 2/0]; ok 2/0"),
    ]);
}

#[test]
fn a_commit_with_the_last_epoch_changes_the_producer_id() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("exhaust a", ""),
        ("add a 1/32766 t:0", "[a Ongoing 1/32766 t:0]; ok 1/32766"),
        ("commit2 a 1/32766", "NeedsProducerId"),
        (
            "commit2 a 1/32766 fresh=2",
            "[a PrepareCommit 1/32767 last=1/32766 next=2 t:0]; ok 2/0; \
             1 markers commit 1/32767 v2 by 1",
        ),
        ("add a 2/0 t:0", "ConcurrentTransactions"),
        ("commit2 a 1/32766", "ConcurrentTransactions"),
        ("crash", "1 markers commit 1/32767 v2 by 2"),
        ("written a", "[a CompleteCommit 2/0 last=1/32766]; committed"),
        ("commit2 a 1/32766", "[a CompleteCommit 2/0 last=1/32766]; ok 2/0"),
        ("add a 1/32767 t:0", "InvalidProducerIdMapping"),
        ("add a 2/0 t:0", "[a Ongoing 2/0 t:0]; ok 2/0"),
    ]);
}

#[test]
fn other_requests_with_the_last_epoch_change_the_producer_id() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("exhaust a", ""),
        ("init a from=1/32766 fresh=2", "[a Empty 2/0 last=1/32766]; ok 2/0"),
        ("init a from=1/32766 fresh=3", "[a Empty 2/0 last=1/32766]; ok 2/0"),
        ("init b", "[b Empty 1/0]; ok 1/0"),
        ("exhaust b", ""),
        ("init b fresh=4", "[b Empty 4/0]; ok 4/0"),
        ("init c", "[c Empty 1/0]; ok 1/0"),
        ("exhaust c", ""),
        ("abort2 c 1/32766", "NeedsProducerId"),
        ("abort2 c 1/32766 fresh=5", "[c CompleteAbort 5/0 last=1/32766]; ok 5/0"),
        ("abort2 c 1/32766", "[c CompleteAbort 5/0 last=1/32766]; ok 5/0"),
    ]);
}

#[test]
fn the_epoch_that_fences_the_last_producer_is_never_used() {
    check(&[
        ("init a", "[a Empty 1/0]; ok 1/0"),
        ("exhaust a", ""),
        ("add a 1/32766 t:0", "[a Ongoing 1/32766 t:0]; ok 1/32766"),
        (
            "wait 60000",
            "[a PrepareAbort 1/32767 last=1/32766 t:0]; timed out; 1 markers abort 1/32767 v2 by 1",
        ),
        ("written a", "[a CompleteAbort 1/32767 last=1/32766]; aborted"),
        ("abort2 a 1/32766", "ProducerFenced"),
        ("abort1 a 1/32767", "ProducerFenced"),
        ("add a 1/32767 t:0", "ProducerFenced"),
        ("init a from=1/32766 fresh=2", "[a Empty 2/0 last=1/32766]; ok 2/0"),
    ]);
}
