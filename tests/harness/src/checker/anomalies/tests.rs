//! Histories with one error each, and similar ones that are correct.

use crate::checker::anomaly::{Kind, Progress};
use crate::checker::check_history;
use crate::checker::event::Event;
use crate::checker::script::lines;

/// Compares the anomalies in a script, counted by kind, with the expected ones.
#[track_caller]
fn check(script: &str, expected: &[(Kind, usize)]) {
    let report = check_history(&lines(script), Progress::Partial).expect("it can be checked");
    let found: Vec<_> = report.by_kind().into_iter().collect();
    assert_eq!(found, expected, "{report}");
}

/// As [`check`], after process 9 has read the records `whole` from start to end.
#[track_caller]
fn check_read(script: &str, whole: &str, expected: &[(Kind, usize)]) {
    let last = whole.split_whitespace().last().unwrap();
    let end = last[..last.len() - 1].parse::<i64>().unwrap() + 1;
    let script = format!("{script}\n9 start\n9 poll {whole}\n9 drained {end} 0");
    check(&script, expected);
}

#[test]
fn lost_writes() {
    // b was acknowledged at offset 1 and is missing. c comes after it.
    let script = "1 send a b c\n1 ack a 0\n1 ack b 1\n1 ack c 2";
    check_read(
        script,
        "0a 2c",
        &[(Kind::Lost, 1), (Kind::Unseen, 1), (Kind::Vanished, 1), (Kind::InternalSkip, 1)],
    );
    // Another value has its offset.
    let script = "1 send a b\n2 send c\n1 ack a 0\n1 ack b 1";
    let expected =
        [(Kind::Lost, 1), (Kind::Unseen, 1), (Kind::Vanished, 1), (Kind::Inconsistent, 1)];
    check_read(script, "0a 1c", &expected);
}

#[test]
fn a_lost_end_is_unseen() {
    // Nothing comes after b, so Jepsen's lost write does not detect it.
    let script = "1 send a b\n1 ack a 0\n1 ack b 1";
    check_read(script, "0a", &[(Kind::Unseen, 1), (Kind::Vanished, 1)]);
    // The acknowledgement has no offset.
    check_read("1 send a b\n1 ack a 0\n1 ack b", "0a", &[(Kind::Unseen, 1)]);
}

#[test]
fn read_records_must_not_vanish() {
    // b was never acknowledged, but a client read it.
    let script = "1 send a b\n1 ack a 0\n2 start\n2 poll 0a 1b";
    check_read(script, "0a", &[(Kind::Vanished, 1)]);
    check_read(script, "0a 1b", &[]);
    // It has another offset now.
    let expected = [(Kind::Vanished, 1), (Kind::Duplicate, 1)];
    check_read(script, "0a 2b", &[expected[0], expected[1], (Kind::InternalSkip, 1)]);
}

#[test]
fn duplicates() {
    check_read("1 send a b\n1 ack a 0", "0a 1a 2b", &[(Kind::Duplicate, 1)]);
    check_read("1 send a b\n1 ack a 0\n1 ack b 1", "0a 1b 2b", &[(Kind::Duplicate, 1)]);
}

#[test]
fn phantoms() {
    check_read("1 send a\n1 ack a 0", "0a 1z", &[(Kind::Phantom, 1)]);
    check_read("1 send a\n1 ack a 0", "0a 1?", &[(Kind::Phantom, 1)]);
    // It is reported once, however often it is read.
    let script = "1 send a\n1 ack a 0\n2 start\n2 poll 0a 1z";
    check_read(script, "0a 1z", &[(Kind::Phantom, 1)]);
    // The value was sent to another partition.
    let script = "1 send a u/b\n1 ack a 0\n9 start\n9 poll 0a 1b\n9 drained 2 0";
    check(script, &[(Kind::Phantom, 1)]);
    // b was read before it was sent. A value that is sent after that read must come after it.
    let script = "1 send a\n1 ack a 0\n2 start\n2 poll 0a 1b\n1 send b";
    check_read(script, "0a 1b", &[(Kind::Phantom, 1), (Kind::Earlier, 1)]);
}

#[test]
fn aborted_reads() {
    check_read("1 send a b\n1 ack a 0\n1 fail b", "0a 1b", &[(Kind::Aborted, 1)]);
    check_read("1 send a b\n1 ack a 0\n1 fail b", "0a", &[]);
}

#[test]
fn corruption_that_clients_report() {
    check_read("1 send a\n1 ack a 0\n2 start\n2 corrupt", "0a", &[(Kind::Corrupt, 1)]);
}

#[test]
fn inconsistent_offsets() {
    // Two acknowledgements of one offset.
    let script = "1 send a\n2 send b\n1 ack a 0\n2 ack b 0";
    let expected =
        [(Kind::Lost, 1), (Kind::Unseen, 1), (Kind::Vanished, 1), (Kind::Inconsistent, 1)];
    check_read(script, "0a", &expected);
    // Two readers received different values.
    let script = "1 send a b\n2 start\n2 poll 0b\n1 ack a 0";
    check_read(script, "0a", &[(Kind::Vanished, 1), (Kind::Inconsistent, 1)]);
}

#[test]
fn polls_that_skip() {
    let sent = "1 send a b c\n1 ack a 0\n1 ack b 1\n1 ack c 2\n2 start";
    check_read(&format!("{sent}\n2 poll 0a 2c"), "0a 1b 2c", &[(Kind::InternalSkip, 1)]);
    check_read(&format!("{sent}\n2 poll 0a\n2 poll 2c"), "0a 1b 2c", &[(Kind::Skip, 1)]);
    // Offsets at which no client ever saw a record may be skipped.
    let script = "1 send a c\n1 ack a 0\n1 ack c 2\n2 start\n2 poll 0a 2c";
    check_read(script, "0a 2c", &[]);
}

#[test]
fn polls_that_go_back() {
    let sent = "1 send a b\n1 ack a 0\n1 ack b 1\n2 start";
    check_read(&format!("{sent}\n2 poll 0a 1b 0a"), "0a 1b", &[(Kind::InternalBackwards, 1)]);
    check_read(&format!("{sent}\n2 poll 0a 1b\n2 poll 1b"), "0a 1b", &[(Kind::Backwards, 1)]);
    // A process that starts again may read records again. Another process has its own position.
    check_read(&format!("{sent}\n2 poll 0a 1b\n2 start\n2 poll 0a"), "0a 1b", &[]);
    check_read(&format!("{sent}\n2 poll 0a 1b\n3 start\n3 poll 0a"), "0a 1b", &[]);
}

#[test]
fn members_keep_their_positions_until_a_rebalance() {
    let sent = "1 send a b c\n1 ack a 0\n1 ack b 1\n1 ack c 2\n2 subscribe\n2 assigned\n2 poll 0a";
    check_read(&format!("{sent}\n2 poll 2c"), "0a 1b 2c", &[(Kind::Skip, 1)]);
    check_read(&format!("{sent}\n2 revoked\n2 assigned\n2 poll 0a"), "0a 1b 2c", &[]);
}

#[test]
fn sends_in_another_order() {
    let script = "1 send a b\n1 ack b 0\n1 ack a 1";
    check_read(script, "0b 1a", &[(Kind::Reordered, 1)]);
    // The order of two producers is not known.
    check_read("1 send a\n2 send b\n2 ack b 0\n1 ack a 1", "0b 1a", &[]);
    // A failed record between the two does not matter.
    check_read("1 send a b c\n1 fail b\n1 ack a 0\n1 ack c 1", "0a 1c", &[]);
}

#[test]
fn records_follow_real_time_order() {
    let script = "1 send a\n1 ack a 1\n2 send b\n2 ack b 0";
    check_read(script, "0b 1a", &[(Kind::Earlier, 1)]);
    // The position is known from a poll.
    let script = "1 send a\n2 start\n2 poll 1a\n3 send b\n3 ack b 0";
    check_read(script, "0b 1a", &[(Kind::Earlier, 1)]);
}

/// Three records that process 2 of the group has read.
const READ: &str =
    "1 send a b c\n1 ack a 0\n1 ack b 1\n1 ack c 2\n2 subscribe\n2 assigned\n2 poll 0a 1b 2c";

#[test]
fn commits_that_go_back() {
    let script = format!("{READ}\n2 commit 3\n2 committed 3\n4 fetched 2");
    check_read(&script, "0a 1b 2c", &[(Kind::CommitBack, 1)]);
    let script = format!("{READ}\n2 commit 3\n2 committed 3\n4 fetched -1");
    check_read(&script, "0a 1b 2c", &[(Kind::CommitBack, 1)]);
    // Without an acknowledgement, the commit may or may not have been applied. But a value that was
    // found once must remain.
    let script = format!("{READ}\n2 commit 2\n2 committed 2\n2 commit 3\n4 fetched 2\n4 fetched 3");
    check_read(&script, "0a 1b 2c", &[]);
    let script = format!("{READ}\n2 commit 3\n4 fetched 3\n4 fetched -1");
    check_read(&script, "0a 1b 2c", &[(Kind::CommitBack, 1)]);
    // The next member starts from the beginning, although an offset was committed.
    let script =
        format!("{READ}\n2 commit 3\n2 committed 3\n4 subscribe\n4 assigned\n4 poll 0a 1b 2c");
    check_read(&script, "0a 1b 2c", &[(Kind::CommitBack, 1)]);
    // It fetched the offset before the commit was acknowledged.
    let script =
        format!("{READ}\n2 commit 3\n4 subscribe\n2 committed 3\n4 assigned\n4 poll 0a 1b 2c");
    check_read(&script, "0a 1b 2c", &[]);
}

#[test]
fn phantom_commits() {
    let script = format!("{READ}\n2 commit 2\n2 committed 2\n4 fetched 3");
    check_read(&script, "0a 1b 2c", &[(Kind::CommitInvented, 1)]);
    // The next member skips records that were not committed.
    let script = format!("{READ}\n2 commit 1\n2 committed 1\n4 subscribe\n4 assigned\n4 poll 2c");
    check_read(&script, "0a 1b 2c", &[(Kind::CommitInvented, 1)]);
}

#[test]
fn undelivered_records() {
    let script = "1 send a b\n1 ack a 0\n1 ack b 1\n2 subscribe\n2 assigned\n2 poll 0a\n2 commit 2\n2 committed 2";
    check_read(script, "0a 1b", &[(Kind::Undelivered, 1)]);
}

/// A transaction that writes to both partitions.
const TRANSACTION: &str = "1 begin\n1 send a u/b\n1 ack a 0\n1 ack b 0\n";

/// As [`check`], after process 9 has read these records of both partitions from start to end.
#[track_caller]
fn check_both(script: &str, whole: &str, ends: &str, expected: &[(Kind, usize)]) {
    check(&format!("{script}\n9 start\n9 poll {whole}\n9 drained {ends}"), expected);
}

#[test]
fn reads_of_aborted_transactions() {
    check_both(&format!("{TRANSACTION}1 ended fail"), "0a", "1 0", &[(Kind::Aborted, 1)]);
    check_both(&format!("{TRANSACTION}1 ended ok"), "0a u/0b", "1 1", &[]);
    // Nothing of an aborted transaction is missing.
    let script = format!("{TRANSACTION}1 ended fail\n2 send c\n2 ack c 2");
    check_both(&script, "2c", "3 0", &[]);
}

#[test]
fn reads_before_the_commit() {
    let script = format!("{TRANSACTION}2 start\n2 poll 0a\n1 ended ok");
    check_both(&script, "0a u/0b", "1 1", &[(Kind::Uncommitted, 1)]);
    let script = format!("{TRANSACTION}1 ended ok\n2 start\n2 poll 0a");
    check_both(&script, "0a u/0b", "1 1", &[]);
    // The transaction reads its own record.
    let script = format!("1 start\n{TRANSACTION}1 poll 0a\n1 ended info");
    check_both(&script, "0a u/0b", "1 1", &[(Kind::Uncommitted, 1)]);
}

#[test]
fn torn_transactions() {
    let script = format!("{TRANSACTION}1 ended info");
    check_both(&script, "0a", "1 0", &[(Kind::Torn, 1)]);
    check_both(&script, "0a u/0b", "1 1", &[]);
    check_both(&script, "", "0 0", &[]);
    // The transaction has not ended yet.
    check_both(TRANSACTION, "0a", "1 0", &[]);
}

#[test]
fn lost_and_duplicate_writes_of_transactions() {
    let script = format!("{TRANSACTION}1 ended ok");
    let expected = [(Kind::Unseen, 1), (Kind::Vanished, 1), (Kind::Torn, 1)];
    check_both(&script, "0a", "1 0", &expected);
    check_both(&script, "", "0 0", &[(Kind::Unseen, 2), (Kind::Vanished, 2)]);
    check_both(&script, "0a 1a u/0b", "2 1", &[(Kind::Duplicate, 1)]);
}

/// Three records that transactions of the group process.
const INPUTS: &str =
    "1 send a b c\n1 ack a 0\n1 ack b 1\n1 ack c 2\n2 begin g\n2 poll 0a\n2 send u/x\n";

#[test]
fn records_that_a_group_processes_twice() {
    let next = "2 begin g\n2 poll 0a 1b\n2 send u/y\n2 ended info";
    let twice = &[(Kind::ConsumedTwice, 1)];
    check_both(&format!("{INPUTS}2 ended ok\n{next}"), "0a 1b 2c u/0x u/2y", "3 3", twice);
    check_both(&format!("{INPUTS}2 ended info\n{next}"), "0a 1b 2c u/0x u/2y", "3 3", twice);
    // The first transaction was aborted.
    check_both(&format!("{INPUTS}2 ended fail\n{next}"), "0a 1b 2c u/2y", "3 3", &[]);
    check_both(&format!("{INPUTS}2 ended info\n{next}"), "0a 1b 2c u/2y", "3 3", &[]);
}

#[test]
fn records_that_a_group_skips() {
    let skipped = &[(Kind::NeverConsumed, 1)];
    let next = "2 begin g\n2 poll 2c\n2 send u/y\n2 ended ok";
    check_both(&format!("{INPUTS}2 ended ok\n{next}"), "0a 1b 2c u/0x u/2y", "3 3", skipped);
    // The offsets of an aborted transaction were committed.
    let next = "2 begin g\n2 poll 1b\n2 send u/y\n2 ended ok";
    check_both(&format!("{INPUTS}2 ended fail\n{next}"), "0a 1b 2c u/2y", "3 3", skipped);
    check_both(&format!("{INPUTS}2 ended ok\n{next}"), "0a 1b 2c u/0x u/2y", "3 3", &[]);
}

#[test]
fn cycles_of_reads() {
    let script = "
        1 start
        2 start
        1 begin
        2 begin
        1 send a
        2 send u/b
        1 ack a 0
        2 ack b 0
        1 poll u/0b
        2 poll 0a
        1 ended ok
        2 ended ok";
    // Both transactions were visible before their commits.
    let expected = [(Kind::Uncommitted, 2), (Kind::ReadCycle, 1)];
    check_both(script, "0a u/0b", "1 1", &expected);
    let without_cycle = script.replace("2 poll 0a", "");
    check_both(&without_cycle, "0a u/0b", "1 1", &[(Kind::Uncommitted, 1)]);
}

/// Compares the allowed anomalies in a script with the expected ones. There are no others.
#[track_caller]
fn check_allowed(script: &str, expected: &[Kind]) {
    let report = check_history(&lines(script), Progress::Partial).expect("it can be checked");
    let found: Vec<Kind> = report.allowed.iter().map(|anomaly| anomaly.kind).collect();
    assert_eq!((found.as_slice(), report.has_passed()), (expected, true), "{report}");
}

#[test]
fn cycles_of_writes_are_allowed() {
    // The transactions write to the two partitions in different orders.
    let written = "1 begin\n2 begin\n1 send a u/b\n2 send c u/d\n1 ended ok\n2 ended ok\n9 start";
    let script = format!("1 send x\n1 ack x 0\n{written}");
    check_allowed(
        &format!("{script}\n9 poll 0x 1a 2c u/0d u/1b\n9 drained 3 2"),
        &[Kind::WriteCycle],
    );
    check_allowed(&format!("{script}\n9 poll 0x 1a 2c u/0b u/1d\n9 drained 3 2"), &[]);
    // Process 1 writes before process 2, and reads what that has written to another partition.
    let script = "
        1 start
        1 begin
        1 send a
        2 begin
        2 send c u/d
        2 ack c 1
        2 ack d 0
        2 ended ok
        1 poll u/0d
        1 ended ok
        9 start
        9 poll 0a 1c u/0d
        9 drained 2 1";
    check_allowed(script, &[Kind::WriteReadCycle]);
}

#[test]
fn ends_that_go_back() {
    let sent = "1 send a b\n1 ack a 0\n1 ack b 1";
    check_read(&format!("{sent}\n4 end 2\n5 end 1"), "0a 1b", &[(Kind::EndBack, 1)]);
    // The end is lower than an acknowledged offset.
    check_read(&format!("{sent}\n4 end 1"), "0a 1b", &[(Kind::EndBack, 1)]);
    check_read(&format!("{sent}\n4 end 2\n5 end 2\n4 end 3"), "0a 1b", &[]);
}

/// Compares the anomalies of a script whose clients must complete their work with the expected ones.
/// Without that condition, it has none.
#[track_caller]
fn check_complete(script: &str, whole: &str, ends: &str, expected: &[Kind]) {
    check_both(script, whole, ends, &[]);
    let script = format!("{script}\n9 start\n9 poll {whole}\n9 drained {ends}");
    let report = check_history(&lines(&script), Progress::Complete).expect("it can be checked");
    let found: Vec<Kind> = report.anomalies.iter().map(|anomaly| anomaly.kind).collect();
    assert_eq!(found, expected, "{report}");
}

#[test]
fn records_that_a_producer_gives_up() {
    for result in ["1 fail b", "1 unknown b", ""] {
        let script = format!("1 send a b c\n1 ack a 0\n{result}\n1 ack c 1");
        check_complete(&script, "0a 1c", "2 0", &[Kind::Unacknowledged]);
    }
}

#[test]
fn gaps_in_offsets() {
    check_complete("1 send a b\n1 ack a 0\n1 ack b 5", "0a 5b", "6 0", &[Kind::OffsetGap]);
    check_complete("1 send a\n1 ack a 1", "1a", "2 0", &[Kind::OffsetGap]);
    check_complete(&format!("{TRANSACTION}1 ended fail\n2 send c\n2 ack c 2"), "2c", "3 0", &[]);
}

#[test]
fn groups_that_stop_early() {
    check_complete(READ, "0a 1b 2c", "3 0", &[]);
    check_complete(&READ.replace("1b 2c", "1b"), "0a 1b 2c", "3 0", &[Kind::Unread]);
    let script = format!("{INPUTS}2 ended ok\n2 begin g\n2 poll 1b 2c\n2 send u/y\n2 ended info");
    check_complete(&script, "0a 1b 2c u/0x u/2y", "3 3", &[]);
    check_complete(&script, "0a 1b 2c u/0x", "3 1", &[Kind::Unread]);
}

#[test]
fn a_send_may_be_reported_after_its_record_was_read() {
    let mut lines =
        lines("2 start\n2 poll 0a\n1 send a\n1 ack a 0\n9 start\n9 poll 0a\n9 drained 1 0");
    for line in &mut lines {
        if let Event::Send { since_ns, .. } = &mut line.event {
            *since_ns = Some(0);
        }
    }
    assert_eq!(check_history(&lines, Progress::Partial).unwrap().anomalies, []);
}
