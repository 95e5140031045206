//! The results of pattern matches, which arrive long after their heartbeats or never.

use std::sync::Arc;

use varve_metadata::MetadataImage;
use varve_protocol::vocabulary::{MonotonicMs, Now, TimestampMs};

use crate::groups::effect::Effect;
use crate::groups::{
    Coordinator, Group, GroupSettings, GroupType, HeartbeatResponse, MatchedRegex, MemberHeartbeat,
    Response,
};
use crate::state_machine::{StateMachine, Token};

const PATTERN: &str = "orders.*";
const LEAVE: i32 = -1;

fn at(ms: i64) -> Now {
    Now { monotonic: MonotonicMs(ms), wall: TimestampMs(ms) }
}

fn matched(topic: &str, version: i64) -> MatchedRegex {
    MatchedRegex { text: PATTERN.to_owned(), topics: vec![topic.to_owned()], version }
}

fn heartbeat(member: &str, epoch: i32) -> MemberHeartbeat {
    MemberHeartbeat::new(GroupType::Consumer, "g".to_owned(), member.to_owned(), epoch)
}

fn join(member: &str, regex: MatchedRegex) -> MemberHeartbeat {
    MemberHeartbeat {
        regex: Some(regex),
        rebalance_timeout_ms: Some(60_000),
        owned: Some(Default::default()),
        ..heartbeat(member, 0)
    }
}

fn coordinator() -> Coordinator {
    let mut core = Coordinator::new(Arc::new(GroupSettings::default()));
    core.on_metadata(&Arc::new(MetadataImage::default()));
    core.on_elected();
    core.on_loaded(at(0), Default::default(), |_, _| true);
    core
}

fn send(core: &mut Coordinator, now_ms: i64, beat: MemberHeartbeat) -> HeartbeatResponse {
    core.on_member_heartbeat(at(now_ms), beat, Token(0));
    let mut found = None;
    while let Some(effect) = core.poll_effect() {
        match effect {
            Effect::Append { id, .. } => core.on_appended(at(now_ms), id, Ok(())),
            Effect::Response { response: Response::Heartbeat(response), .. } => {
                found = Some(response);
            }
            _ => {}
        }
    }
    found.unwrap()
}

/// Regression: the others kept the topics that a departed member could describe, for ten minutes.
#[test]
fn a_result_counts_only_if_it_is_the_newest_and_its_member_has_stayed() {
    let mut core = coordinator();
    send(&mut core, 0, join("gone", matched("orders-1", 1)));
    send(&mut core, 0, heartbeat("gone", LEAVE));
    send(&mut core, 0, join("here", matched("orders-2", 2)));
    for (member, regex, expected) in [
        ("gone", matched("orders-3", 3), "orders-2"),
        ("here", matched("orders-1", 1), "orders-2"),
        ("here", matched("orders-3", 3), "orders-3"),
    ] {
        core.on_regex_matched(at(0), "g", member, regex);
        let group = core.group("g").unwrap().and_then(Group::modern).unwrap();
        assert_eq!(group.matched_topics(PATTERN).unwrap(), [expected]);
    }
}

/// Regression: after a skipped match, changed ACLs took another ten minutes.
#[test]
fn an_expression_stays_due_until_its_result_arrives() {
    let mut core = coordinator();
    let mut epoch = send(&mut core, 0, join("a", matched("orders", 0))).member_epoch;
    let mut is_due = |core: &mut Coordinator, now_ms| {
        let response = send(core, now_ms, heartbeat("a", epoch));
        epoch = response.member_epoch;
        response.stale_regex.is_some()
    };
    let due = [1_000, 600_000, 600_500, 601_000].map(|ms| is_due(&mut core, ms));
    assert_eq!(due, [false, true, false, true]);
    core.on_regex_matched(at(601_000), "g", "a", matched("orders", 0));
    assert!(!is_due(&mut core, 603_000));
}
