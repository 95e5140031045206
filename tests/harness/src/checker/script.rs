//! Histories as text, for tests. Each line contains one event of a process, and lines are 10 ns
//! apart.
//!
//! ```text
//! 1 send a b      1 ack a 0        1 fail a        1 unknown a
//! 2 start         2 poll 0a 1b     2 drained 2     2 retired
//! 3 subscribe     3 assigned       3 revoked       3 commit 2      3 committed 2      3 fetched 2     3 end 2
//! 4 begin         4 begin g        4 ended ok      4 ended fail    4 ended info
//! ```
//! All events are about partition `t-0` and group `g`. Values are letters, and `?` is a record that
//! no client wrote. The prefix `u/` before a value selects partition `u-0`. `begin g` begins a
//! transaction that commits the offsets of the group, and the outcomes are named as Jepsen does.

use std::collections::BTreeSet;

use crate::checker::event::{Event, Found, Line, PartitionName, Seen, TransactionOutcome};

/// Parses a script. The first line of a process also opens it.
pub(in crate::checker) fn lines(script: &str) -> Vec<Line> {
    let mut lines: Vec<Line> = Vec::new();
    let mut opened = BTreeSet::new();
    let mut ns = 0;
    for text in script.lines().map(str::trim).filter(|text| !text.is_empty()) {
        ns += 10;
        let mut words = text.split_whitespace();
        let process: u32 = words.next().unwrap().parse().unwrap();
        let what = words.next().unwrap();
        let rest: Vec<&str> = words.collect();
        let mut push = |event| lines.push(Line { n: lines.len() as u64, ns, process, event });
        if opened.insert(process) {
            push(Event::Open { client: "script".to_owned() });
        }
        if what == "send" {
            for word in &rest {
                let (topic, value) = topic_of(word);
                push(Event::Send {
                    at: PartitionName::new(topic, 0),
                    value: letter(value).unwrap(),
                    since_ns: None,
                });
            }
        } else {
            push(event(what, &rest, ns));
        }
    }
    lines
}

fn event(what: &str, rest: &[&str], ns: u64) -> Event {
    let (at, group, error) = (PartitionName::new("t", 0), "g".to_owned(), "as scripted".to_owned());
    let value = || letter(rest[0]).unwrap();
    let number = |index: usize| rest[index].parse::<i64>().unwrap();
    // Operations with a duration started shortly after the previous line.
    let since_ns = ns - 5;
    match what {
        "ack" => Event::Acked { value: value(), offset: rest.get(1).map(|_| number(1)) },
        "fail" => Event::Failed { value: value(), error },
        "unknown" => Event::Unknown { value: value(), error },
        "start" => Event::AssignFromStart { partitions: vec![at, PartitionName::new("u", 0)] },
        "poll" => {
            Event::Poll { since_ns, found: rest.iter().copied().map(found).fold(vec![], join) }
        }
        "corrupt" => Event::Corrupt { at: Some(at), error },
        "drained" => {
            let end = |(topic, end): (&str, usize)| (PartitionName::new(topic, 0), number(end));
            Event::Drained { ends: ["t", "u"].into_iter().zip(0..rest.len()).map(end).collect() }
        }
        "subscribe" => Event::Subscribe { group },
        "assigned" => Event::Assigned { partitions: vec![at] },
        "revoked" => Event::Revoked { partitions: vec![at] },
        "commit" => Event::CommitSent { group, at, offset: number(0) },
        "committed" => Event::CommitAcked { group, at, offset: number(0) },
        "fetched" => Event::CommitFetched { group, at, offset: number(0), since_ns },
        "end" => Event::EndFetched { at, end: number(0), since_ns },
        "begin" => Event::BeginTransaction { group: rest.first().map(|_| group) },
        "ended" => Event::EndTransaction { since_ns, outcome: outcome(rest[0]) },
        "retired" => Event::Retired,
        _ => panic!("the word {what}"),
    }
}

fn outcome(word: &str) -> TransactionOutcome {
    match word {
        "ok" => TransactionOutcome::Committed,
        "fail" => TransactionOutcome::Aborted,
        "info" => TransactionOutcome::Unknown,
        _ => panic!("the outcome {word}"),
    }
}

/// Parses a record that was read, such as `u/12a`.
fn found(word: &str) -> Found {
    let (topic, record) = topic_of(word);
    let (offset, value) = record.split_at(record.len() - 1);
    let seen: Seen = (offset.parse().unwrap(), letter(value));
    Found { at: PartitionName::new(topic, 0), records: vec![seen] }
}

/// Merges neighbouring records of the same partition.
fn join(mut all: Vec<Found>, next: Found) -> Vec<Found> {
    match all.last_mut() {
        Some(last) if last.at == next.at => last.records.extend(next.records),
        _ => all.push(next),
    }
    all
}

fn topic_of(word: &str) -> (&str, &str) {
    word.split_once('/').unwrap_or(("t", word))
}

fn letter(word: &str) -> Option<u64> {
    word.chars().next().filter(|letter| *letter != '?').map(u64::from)
}
