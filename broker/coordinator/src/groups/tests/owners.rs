//! Groups are charged to their owners.

use std::sync::{Arc, Weak};

use varve_budget::{Budget, Owner};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{MonotonicMs, Now, Offset, TimestampMs, TopicId};

use crate::groups::{
    Commit, CommitOffset, Coordinator, Effect, GroupSettings, Join, LeavingMember, Protocol,
    Replay, Response, Token,
};
use crate::state_machine::{LogReplay, StateMachine};

const NOW: Now = Now { monotonic: MonotonicMs(0), wall: TimestampMs(0) };

fn user(name: &str) -> Owner {
    Owner::Principal(format!("User:{name}").into())
}

fn start(bytes: &Budget) -> Coordinator {
    let settings = GroupSettings {
        bytes: bytes.clone(),
        initial_rebalance_delay_ms: 0,
        ..GroupSettings::default()
    };
    let mut core = Coordinator::new(Arc::new(settings));
    core.on_elected();
    core.on_loaded(NOW, Replay::default(), |_, _| true);
    core
}

/// Completes all appends, and returns the last response.
fn finish(core: &mut Coordinator) -> Option<Response> {
    finish_into(core, &mut Replay::default())
}

fn finish_into(core: &mut Coordinator, log: &mut Replay) -> Option<Response> {
    let mut last = None;
    while let Some(effect) = core.poll_effect() {
        match effect {
            Effect::Append { id, records } => {
                for record in records {
                    log.apply_owner(&record, core.owner_of(id).unwrap().clone());
                    log.apply(record);
                }
                core.on_appended(NOW, id, Ok(()));
            }
            Effect::Response { response, .. } => last = Some(response),
            _ => {}
        }
    }
    last
}

fn can_commit(core: &mut Coordinator, owner: &str, group_id: &str) -> bool {
    core.on_commit(NOW, commit(owner, group_id), Token(0));
    finish(core) == Some(Response::Commit(ErrorCode::None))
}

fn commit(owner: &str, group_id: &str) -> Commit {
    let offset = CommitOffset {
        topic: "orders".to_owned(),
        topic_id: TopicId(1),
        partition: 0,
        offset: Offset(1),
        leader_epoch: -1,
        metadata: String::new(),
        mirror_epoch: None,
    };
    Commit {
        owner: user(owner),
        group_id: group_id.to_owned(),
        member_id: String::new(),
        instance_id: None,
        generation: -1,
        offsets: vec![offset],
        retention_ms: None,
        knows_member_epochs: false,
    }
}

fn join(member: &str) -> Join {
    Join {
        owner: user("guest"),
        group_id: "guest".to_owned(),
        member_id: String::new(),
        new_member_id: member.to_owned(),
        instance_id: None,
        protocol_type: "consumer".to_owned(),
        protocols: vec![Protocol { name: "range".to_owned(), metadata: Default::default() }],
        session_timeout_ms: 1_800_000,
        rebalance_timeout_ms: 0,
        client_id: String::new(),
        client_host: String::new(),
        requires_known_member_id: true,
        supports_skipping_assignment: false,
        reason: None,
    }
}

/// Regression: one user filled the limit of all groups.
#[test]
fn a_user_at_its_limit_keeps_no_other_user_out() {
    let bytes = Budget::new(100_000);
    let mut core = start(&bytes);
    let count = (0..100).take_while(|n| can_commit(&mut core, "guest", &format!("g{n}"))).count();
    assert!((10..50).contains(&count), "{count} groups");
    assert!(can_commit(&mut core, "guest", "g0"));
    assert!(can_commit(&mut core, "billing", "billing"));

    core.on_delete_group(NOW, "billing", Token(0));
    finish(&mut core);
    assert_eq!(bytes.held_by(&user("billing")), 0);
    core.on_resigned();
    assert_eq!(bytes.usage().held, 0);
}

/// Regression: after a failover, the next user got the groups of a small owner.
#[test]
fn a_group_keeps_its_creator_through_a_failover() {
    let bytes = Budget::new(1 << 30);
    let mut core = start(&bytes);
    let mut log = Replay::default();
    core.on_join(NOW, Join { requires_known_member_id: false, ..join("a") }, Token(0));
    finish_into(&mut core, &mut log);
    for sender in ["billing", "admin"] {
        core.on_commit(NOW, commit(sender, "only offsets"), Token(0));
        finish_into(&mut core, &mut log);
    }
    core.on_elected();
    core.on_loaded(NOW, log, |_, _| true);
    assert!(can_commit(&mut core, "admin", "only offsets"));
    assert_eq!(*core.group("guest").unwrap().unwrap().owner(), user("guest"));
    assert_eq!(*core.group("only offsets").unwrap().unwrap().owner(), user("billing"));
    assert_eq!(bytes.held_by(&user("admin")), 0);
}

/// Regression: a commit that had reserved nothing was not charged, although a deletion came first.
#[test]
fn the_charge_follows_each_commit() {
    let bytes = Budget::new(1 << 20);
    let mut core = start(&bytes);
    let mut large = commit("guest", "g");
    large.offsets[0].metadata = "m".repeat(4_000);
    core.on_commit(NOW, large.clone(), Token(0));
    finish(&mut core);
    let held = bytes.held();

    core.on_delete_offsets(NOW, "g", vec![("orders".to_owned(), 0)], Token(0));
    core.on_commit(NOW, large, Token(1));
    finish(&mut core);
    assert_eq!(bytes.held(), held);

    assert!(can_commit(&mut core, "guest", "g"));
    assert_eq!(bytes.held(), held - 4_000);
}

/// Regression: the timer of each departed member kept its names for half an hour.
#[test]
fn departed_members_leave_few_names_and_no_charge() {
    let bytes = Budget::new(1 << 20);
    let mut core = start(&bytes);
    let mut names = Vec::new();
    for number in 0..100 {
        let member_id = format!("{number:030000}");
        core.on_join(NOW, join(&member_id), Token(0));
        let group = core.group("guest").unwrap().unwrap().classic().unwrap();
        names.extend(group.pending_members.keys().map(Arc::downgrade));
        let leaving = LeavingMember { member_id, instance_id: None, reason: None };
        assert_eq!(core.on_leave(NOW, "guest", &[leaving]), Ok(vec![ErrorCode::None]));
    }
    assert_eq!(names.len(), 100);
    assert!(names.iter().filter_map(Weak::upgrade).count() < 12);
    assert_eq!(bytes.usage().held, 0);
}

/// Regression: the join phase was repeated each millisecond.
#[test]
fn a_group_without_clients_wakes_its_coordinator_seldom() {
    let mut core = start(&Budget::new(1 << 20));
    for instance in ["a", "b"] {
        let join = Join { instance_id: Some(instance.to_owned()), ..join(instance) };
        core.on_join(NOW, join, Token(0));
        finish(&mut core);
    }
    let leaving = LeavingMember { member_id: "b".to_owned(), instance_id: None, reason: None };
    core.on_leave(NOW, "guest", &[leaving]).unwrap();
    core.on_tick(NOW);
    assert_eq!(core.next_deadline(), Some(MonotonicMs(6_000)));
}

/// The member, its ID and the index of static members each have a copy.
#[test]
fn an_instance_id_is_charged_for_each_copy() {
    let bytes = Budget::new(1 << 20);
    let mut core = start(&bytes);
    core.on_join(NOW, Join { instance_id: Some("i".repeat(30_000)), ..join("a") }, Token(0));
    finish(&mut core);
    assert!(bytes.held_by(&user("guest")) > 90_000);
}

/// Regression: the second member needed no room in the budget, and the group's record could not be read.
#[test]
fn a_pending_member_cannot_share_an_instance_id() {
    let mut core = start(&Budget::new(1 << 20));
    let instance_id = Some("i".to_owned());
    core.on_join(NOW, Join { instance_id: instance_id.clone(), ..join("a") }, Token(0));
    finish(&mut core);
    core.on_join(NOW, join("b"), Token(1));
    core.on_join(NOW, Join { member_id: "b".to_owned(), instance_id, ..join("c") }, Token(2));
    let Some(Response::Join(response)) = finish(&mut core) else { panic!("no response") };
    assert_eq!(response.error, ErrorCode::FencedInstanceId);
    assert_eq!(core.group("guest").unwrap().unwrap().member_count(), 1);
}

/// Regression: OffsetDelete removed offsets that a member with too many names was using.
#[test]
fn an_unknown_subscription_protects_all_offsets() {
    let mut core = start(&Budget::new(1 << 20));
    core.on_join(NOW, Join { requires_known_member_id: false, ..join("a") }, Token(0));
    finish(&mut core);
    assert!(core.is_subscribed("guest", "orders"));
}
