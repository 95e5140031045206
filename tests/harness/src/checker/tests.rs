//! Complete histories: correct ones pass, and those that cannot be checked are rejected.

use super::script::lines;
use super::*;

#[track_caller]
fn check_rejected(script: &str, expected: &str) {
    let rejection =
        check_history(&lines(script), Progress::Partial).expect_err("it is rejected").to_string();
    assert!(rejection.contains(expected), "{rejection}");
}

#[test]
fn valid_history_passes() {
    let script = "
        1 send a b
        2 start
        3 subscribe
        1 ack a 0
        3 assigned
        2 poll 0a
        1 ack b 1
        3 poll 0a 1b
        3 commit 2
        4 fetched -1
        1 send c d
        3 committed 2
        2 poll 1b 2c
        4 end 3
        1 unknown d
        1 ack c 2
        4 fetched 2
        1 retired
        9 start
        9 poll 0a 1b 2c
        9 drained 3 0";
    let report = check_history(&lines(script), Progress::Partial).unwrap();
    assert_eq!(report.anomalies, []);
    let counts = report.counts;
    assert_eq!((counts.sent, counts.acknowledged, counts.unknown), (4, 3, 1));
    assert_eq!((counts.read, counts.commits, counts.lookups, counts.drained), (8, 1, 3, 1));
}

#[test]
fn permitted_events_are_no_anomaly() {
    // All of this is allowed. A value with an unknown outcome may be missing, or exist at any
    // position. Offsets may be left out. The acknowledgement of a duplicate may have no offset. A
    // member may read again what it had not committed.
    let script = "
        1 send a b c
        1 unknown b
        1 ack a 0
        1 ack c
        3 subscribe
        3 assigned
        3 poll 0a 1b 5c
        3 commit 2
        3 committed 2
        3 revoked
        4 subscribe
        4 assigned
        4 poll 5c
        9 start
        9 poll 0a 1b 5c
        9 drained 6 0";
    assert_eq!(check_history(&lines(script), Progress::Partial).unwrap().anomalies, []);
}

#[test]
fn the_worst_lag_is_reported() {
    let script = "
        1 send a b
        2 start
        1 ack a 0
        2 poll 0a
        1 ack b 1
        4 end 2
        4 end 2
        2 poll
        9 start
        9 poll 0a 1b
        9 drained 2 0";
    let worst = check_history(&lines(script), Progress::Partial).unwrap().worst_lag.unwrap();
    // The poll of line 8 started at 75. The record after the position of the reader was known at
    // 50.
    assert_eq!(worst.lag.as_nanos(), 25);
    assert_eq!((worst.process, worst.offset), (2, 0));
}

#[test]
fn a_history_without_acknowledgements_is_rejected() {
    check_rejected("1 send a\n9 start\n9 drained 0 0", "nothing was acknowledged");
    check_rejected("", "nothing was acknowledged");
}

#[test]
fn history_without_a_complete_read_is_rejected() {
    check_rejected("1 send a\n1 ack a 0\n2 start\n2 poll 0a", "no client read every partition");
    // The last read started before the last acknowledgement.
    check_rejected("1 send a\n9 start\n1 ack a 0\n9 poll 0a\n9 drained 1 0", "no client read");
    // One of the partitions was not read.
    check_rejected("1 send a u/b\n1 ack a 0\n9 start\n9 poll 0a\n9 drained 1", "no client read");
    check_rejected("1 send a\n1 ack a 0\n9 start\n9 poll 0a\n9 drained 2 0", "t-0 ends at 1");
}

#[test]
fn contradictory_history_is_rejected() {
    check_rejected("1 send a\n1 send a", "is sent a second time");
    check_rejected("1 ack a 0", "does not wait for");
    check_rejected("1 send a\n2 ack a 0", "does not wait for");
    check_rejected("1 send a\n1 ack a 0\n1 unknown a", "does not wait for");
    check_rejected("1 retired\n1 send a", "after it has ended");
    let mut turned = lines("1 send a\n1 ack a 0");
    turned[2].ns = 1;
    assert_eq!(
        check_history(&turned, Progress::Partial),
        Err(InvalidHistory::Clock { line: 2, process: 1 })
    );
    let mut unopened = lines("1 send a");
    unopened.remove(0);
    assert_eq!(check_history(&unopened, Progress::Partial), Err(InvalidHistory::Number(1)));
    unopened[0].n = 0;
    assert!(
        check_history(&unopened, Progress::Partial)
            .unwrap_err()
            .to_string()
            .contains("before it is opened")
    );
}

#[test]
fn contradictory_transactions_are_rejected() {
    check_rejected("1 begin\n1 begin", "before the previous one has ended");
    check_rejected("1 begin\n2 ended ok", "that it did not begin");
    check_rejected("1 begin\n1 ended ok\n1 ended ok", "that it did not begin");
    // The last read started before the last commit.
    let script = "1 begin\n1 send a\n1 ack a 0\n9 start\n1 ended ok\n9 poll 0a\n9 drained 1 0";
    check_rejected(script, "no client read");
}

#[test]
fn valid_transactions_pass() {
    let script = "
        1 send a b
        1 ack a 0
        1 ack b 1
        2 begin g
        2 poll 0a
        2 send u/c
        2 ack c 0
        2 ended ok
        3 begin
        3 send u/d
        3 ack d 2
        3 ended fail
        2 begin g
        2 poll 1b
        2 send u/e
        2 ended info
        9 start
        9 poll 0a 1b u/0c u/4e
        9 drained 2 5";
    let report = check_history(&lines(script), Progress::Partial).unwrap();
    assert_eq!((report.anomalies, report.allowed), (vec![], vec![]));
    let counts = report.counts;
    assert_eq!((counts.transactions, counts.committed, counts.aborted), (3, 1, 1));
}

#[test]
fn values_of_all_processes_differ() {
    assert_eq!(value(1, 5), (1 << 40) + 5);
    assert_eq!(process_of(value(3, 14)), 3);
    assert_eq!(ledger::format_value(value(3, 14)), "3.14");
}
