//! Scripted tests with one and three replicas, and the invariants under random steps.

use proptest::prelude::*;
use varve_protocol::vocabulary::{BrokerEpoch, MonotonicMs, Offset};

use super::*;
use crate::assignment::AckRule;

fn ids(ids: &[i32]) -> BTreeSet<BrokerId> {
    ids.iter().map(|id| BrokerId(*id)).collect()
}

fn assignment(replicas: &[i32], isr: &[i32], partition_epoch: i32, rule: AckRule) -> Assignment {
    Assignment {
        is_handover_due: false,
        leader: Some(BrokerId(1)),
        leader_epoch: LeaderEpoch(4),
        partition_epoch,
        replicas: replicas.iter().map(|id| (BrokerId(*id), None)).collect(),
        isr: ids(isr).into_iter().collect(),
        rule,
        ..Assignment::default()
    }
}

fn leader(replicas: &[i32], isr: &[i32], durability: Durability) -> LeaderReplica {
    leader_at(assignment(replicas, isr, 10, AckRule::default()), durability, 0, 0)
}

fn leader_at(
    assignment: Assignment,
    durability: Durability,
    high_watermark: i64,
    log_end: i64,
) -> LeaderReplica {
    let options = LeaderOptions { broker: BrokerId(1), assignment, durability, lag_ms_max: 100 };
    let positions = Positions::recovered(Offset(0), Offset(high_watermark), Offset(log_end));
    LeaderReplica::new(options, positions, MonotonicMs(0))
}

/// Applies one input:
///
/// - `a5`: records are appended up to offset 5.
/// - `d5`: the log is durable up to offset 5.
/// - `f2:5/3`: broker 2 fetches with log end 5 and durable end 3. `f2e1:5/3` is the same in broker
///   epoch 1 instead of 0, and `f2:5/3^2` has log start 2 instead of 0.
/// - `t9`: the time is 9 ms.
/// - `c1,2@11`: the ISR 1, 2 is committed with partition epoch 11.
/// - `r`: the controller rejects the proposal.
/// - `w`: the leader tries to leave the ISR.
/// - `h11`: the controller asks for a handover in partition epoch 11.
fn step(leader: &mut LeaderReplica, input: &str, now: &mut i64) -> Result<(), String> {
    let number = |text: &str| text.parse::<i64>().unwrap();
    let (kind, rest) = input.split_at(1);
    match kind {
        "a" => leader.on_appended(Offset(number(rest)), MonotonicMs(*now)),
        "d" => leader.on_durable(Offset(number(rest))),
        "h" => {
            let known = leader.options.assignment.clone();
            let due = Assignment {
                is_handover_due: true,
                partition_epoch: rest.parse().unwrap(),
                ..known
            };
            leader.on_assignment(due, MonotonicMs(*now));
        }
        "t" => {
            *now = number(rest);
            leader.on_tick(MonotonicMs(*now));
        }
        "f" => {
            let (follower, ends) = rest.split_once(':').unwrap();
            let (ends, log_start) = ends.split_once('^').unwrap_or((ends, "0"));
            let (log_end, durable_end) = ends.split_once('/').unwrap();
            let (follower, broker_epoch) = follower.split_once('e').unwrap_or((follower, "0"));
            let fetch = FollowerFetch {
                follower: BrokerId(follower.parse().unwrap()),
                broker_epoch: BrokerEpoch(number(broker_epoch)),
                log_end: Offset(number(log_end)),
                durable_end: Offset(number(durable_end)),
                log_start: Offset(number(log_start)),
            };
            leader.on_fetch(fetch, MonotonicMs(*now)).map_err(|error| error.to_string())?;
        }
        "c" => {
            let (isr, epoch) = rest.split_once('@').unwrap();
            let isr = isr.split(',').map(|id| BrokerId(id.parse().unwrap())).collect();
            let epoch = epoch.parse().unwrap();
            leader.on_isr_committed(isr, epoch).map_err(|error| error.to_string())?;
        }
        "r" => leader.on_isr_rejected(MonotonicMs(*now)),
        "w" => leader.withdraw(MonotonicMs(*now)),
        other => panic!("unknown input {other}"),
    }
    Ok(())
}

/// Applies several inputs at time 0.
fn steps_at_start(leader: &mut LeaderReplica, inputs: &str) {
    for input in inputs.split_whitespace() {
        step(leader, input, &mut 0).unwrap();
    }
}

/// The high watermark if it differs from `before`, and a new proposal.
fn drain(leader: &mut LeaderReplica, before: Offset) -> String {
    let high_watermark = leader.positions().high_watermark;
    let proposal =
        leader.poll_proposal().map(|Proposal { partition_epoch, kind, .. }| match kind {
            ProposalKind::Handover => format!("handover@{partition_epoch}"),
            ProposalKind::Withdrawal => format!("withdrawal@{partition_epoch}"),
            ProposalKind::Isr(isr) => {
                let isr: Vec<_> = isr.keys().map(ToString::to_string).collect();
                format!("isr={}@{partition_epoch}", isr.join(","))
            }
        });
    let moved = (high_watermark != before).then(|| format!("hw={high_watermark}"));
    moved.into_iter().chain(proposal).collect::<Vec<_>>().join(" ")
}

/// Runs a script. Each line has the form `input -> effects`.
#[track_caller]
fn check(mut leader: LeaderReplica, script: &str) {
    let mut now = 0;
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (input, expected) = line.split_once("->").unwrap();
        let before = leader.positions().high_watermark;
        let found = match step(&mut leader, input.trim(), &mut now) {
            Ok(()) => drain(&mut leader, before),
            Err(error) => {
                format!("rejected: {error} {}", drain(&mut leader, before)).trim().to_owned()
            }
        };
        assert_eq!(found, expected.trim(), "after {input}");
    }
}

#[test]
fn the_high_watermark_of_a_sole_replica_is_its_durable_end() {
    check(
        leader(&[1], &[1], Durability::Disk),
        "a5 ->
         d3 -> hw=3
         a9 ->
         d5 -> hw=5
         d9 -> hw=9",
    );
}

#[test]
fn a_handover_waits_for_the_earlier_records_and_is_repeated() {
    check(
        leader(&[1, 2, 3], &[1, 2, 3], Durability::Disk),
        "a5 ->
         h11 ->
         a9 ->
         d9 ->
         f2:9/9 ->
         f3:9/4 -> hw=4
         f3:9/5 -> hw=5 handover@11
         f3:9/6 -> hw=6
         h12 -> handover@12
         r ->
         t199 ->
         t200 -> handover@12",
    );
}

#[test]
fn a_handover_continues_without_a_follower_that_lags() {
    check(
        leader(&[1, 2, 3], &[1, 2, 3], Durability::Disk),
        "a5 ->
         d5 ->
         h11 ->
         f2:5/5 ->
         t101 -> isr=1,2@11
         c1,2@12 -> hw=5 handover@12",
    );
}

/// DeleteRecords is complete once every replica that may be in the ISR has advanced its log start.
/// The replica must have reported that from its current process.
#[test]
fn a_log_start_is_replicated_to_the_maximal_isr() {
    let mut leader = leader(&[1, 2, 3], &[1, 2], Durability::Disk);
    let after = |leader: &mut LeaderReplica, inputs: &str| {
        steps_at_start(leader, inputs);
        leader.is_log_start_replicated(Offset(4))
    };
    assert!(!after(&mut leader, "a5 d5 f2:5/5"), "its own is lower");
    leader.on_log_start(Offset(4));
    assert!(!after(&mut leader, "f2:5/5^3"));
    assert!(after(&mut leader, "f2:5/5^4"), "3 is out of sync");
    assert!(after(&mut leader, "f2:5/5^3"), "that was said earlier");
    assert!(!after(&mut leader, "c1,2,3@11 f3:5/5^0"), "3 is in sync from here on");
    assert!(after(&mut leader, "f3:5/5^4"));
    assert!(!after(&mut leader, "f2e1:5/5^0"), "another run, with another disk perhaps");
}

/// If the ISR is too small to commit, a replica that has left it may be elected, and its log may
/// start earlier (KIP-966).
#[test]
fn no_log_start_is_replicated_below_min_isr() {
    let rule = AckRule { replicas_min: 2, ..AckRule::default() };
    let mut leader = leader_at(assignment(&[1, 2, 3], &[1], 10, rule), Durability::Disk, 5, 5);
    leader.on_log_start(Offset(4));
    assert!(!leader.is_log_start_replicated(Offset(4)));
    steps_at_start(&mut leader, "f2:5/5^4 c1,2@11");
    assert!(leader.is_log_start_replicated(Offset(4)));
}

/// A follower that still has deleted records does not join the ISR, because they would reappear if
/// it led.
#[test]
fn a_follower_with_deleted_records_does_not_join() {
    let mut leader = leader(&[1, 2], &[1], Durability::Disk);
    steps_at_start(&mut leader, "a5 d5");
    leader.on_log_start(Offset(4));
    check(
        leader,
        "f2:5/5^3 ->
         f2:5/5^4 -> isr=1,2@10",
    );
}

/// A leader with a corrupt log leaves the ISR once another replica is in it. After a rejection, it
/// waits before it proposes this again.
#[test]
fn a_leader_leaves_the_isr_if_others_are_in_sync() {
    check(
        leader(&[1, 2, 3], &[1], Durability::Disk),
        "a5 ->
         d5 -> hw=5
         f2:5/5 -> isr=1,2@10
         w ->
         c1,2@11 ->
         w -> withdrawal@11
         t60 ->
         r ->
         w ->
         t300 ->
         w -> withdrawal@11",
    );
}

#[test]
fn the_high_watermark_with_write_caching_is_the_log_end() {
    check(
        leader(&[1], &[1], Durability::PageCache),
        "a5 -> hw=5
         d3 ->
         a9 -> hw=9
         d9 ->",
    );
}

#[test]
fn the_high_watermark_is_durable_on_the_whole_isr() {
    check(
        leader(&[1, 2, 3], &[1, 2, 3], Durability::Disk),
        "a5 ->
         d5 ->
         f2:5/0 ->
         f3:5/5 ->
         f2:5/4 -> hw=4
         f2:5/5 -> hw=5",
    );
}

/// Regression: a broker failed while nothing was written, so it still looked caught up. The leader
/// proposed it first at every tick, and the controller rejected it each time. A live follower was
/// never proposed. The ISR stayed too small for new records, which would have shown that the failed
/// broker lagged.
#[test]
fn a_rejected_follower_does_not_block_others() {
    check(
        leader(&[1, 2, 3], &[1], Durability::Disk),
        "f2:0/0 -> isr=1,2@10
         f3:0/0 ->
         r ->
         t300 -> isr=1,3@10
         r ->
         t600 -> isr=1,2@10
         r ->
         t900 -> isr=1,3@10
         c1,3@11 ->
         t950 -> isr=1,2,3@11",
    );
}

/// Regression: the lag counted from the last fetch, so the first write after a pause failed.
#[test]
fn followers_of_an_idle_partition_have_the_whole_time_for_the_next_append() {
    check(
        leader(&[1, 2, 3], &[1, 2, 3], Durability::Disk),
        "f2:0/0 ->
         f3:0/0 ->
         t900 ->
         a5 ->
         t1000 ->
         f2:5/5 ->
         t1001 -> isr=1,2@10",
    );
}

#[test]
fn a_lagging_follower_leaves_only_once_the_controller_commits_it() {
    check(
        leader(&[1, 2, 3], &[1, 2, 3], Durability::Disk),
        "a5 ->
         d5 ->
         f2:5/5 ->
         t50 ->
         f2:5/5 ->
         t150 -> isr=1,2@10
         a6 ->
         d6 ->
         f2:6/6 ->
         c1,2@11 -> hw=6",
    );
}

#[test]
fn a_proposed_follower_holds_back_the_high_watermark() {
    check(
        leader(&[1, 2], &[1], Durability::Disk),
        "a5 ->
         d5 -> hw=5
         f2:4/4 ->
         f2:5/5 -> isr=1,2@10
         a8 ->
         d8 ->
         f2:8/7 -> hw=7
         r -> hw=8",
    );
}

/// Regression: a follower changed from a slow connection to another one, and a fetch from the first
/// one arrived late. The leader then used the older positions. The follower had already reported
/// the newer ones and did not repeat them, so it stayed out of the ISR until the next record.
#[test]
fn progress_that_comes_late_changes_nothing() {
    check(
        leader(&[1, 2], &[1], Durability::Disk),
        "a5 ->
         d5 -> hw=5
         f2:3/3 ->
         f2:5/5 -> isr=1,2@10
         f2:3/3 ->
         c1,2@11 ->
         a6 ->
         d6 ->
         f2:6/6 -> hw=6
         f2:3/3 ->
         f2:6/5 ->
         f2:6/6 ->",
    );
}

#[test]
fn a_member_that_lost_what_was_committed_is_rejected() {
    check(
        leader(&[1, 2], &[1, 2], Durability::Disk),
        "a5 ->
         d5 ->
         f2:5/5 -> hw=5
         f2e1:5/3 -> rejected: the follower is in sync, but its durable end 3 is below the high watermark 5 isr=1@10
         f3:1/1 -> rejected: broker 3 is not a replica of the partition
         f2:9/9 -> rejected: invalid follower position: log end 9, durable end 9, but the leader's log ends at 5",
    );
}

#[test]
fn a_rejected_proposal_is_made_again_after_a_while() {
    check(
        leader(&[1, 2], &[1], Durability::Disk),
        "a5 ->
         d5 -> hw=5
         f2:5/5 -> isr=1,2@10
         r ->
         f2:5/5 ->
         t199 ->
         t200 -> isr=1,2@10
         c1,2@11 ->
         c1@11 -> rejected: stale partition epoch 11: the ISR has epoch 11",
    );
}

#[test]
fn progress_of_an_earlier_broker_epoch_is_ignored() {
    check(
        leader(&[1, 2], &[1, 2], Durability::Disk),
        "a5 ->
         d5 ->
         f2e7:3/3 -> hw=3
         f2e6:5/5 -> rejected: stale broker epoch 6, the current one is 7
         f2e8:5/4 -> hw=4",
    );
}

#[test]
fn nobody_joins_on_records_before_the_epoch() {
    let assignment = assignment(&[1, 2, 3], &[1, 3], 10, AckRule::default());
    // Records up to offset 4 are known to be committed. An earlier leader has written those up to
    // 8.
    let mut leader = leader_at(assignment, Durability::Disk, 4, 8);
    leader.on_epoch_confirmed();
    assert!(leader.positions().high_watermark < leader.epoch_start());
    check(
        leader,
        "f2:6/6 ->
         f3:6/6 ->
         f2:7/7 ->
         f2:8/8 -> isr=1,2,3@10
         f3:8/8 -> hw=8",
    );
}

#[test]
fn min_isr_is_checked_against_the_minimal_isr() {
    let mut leader = leader(&[1, 2], &[1, 2], Durability::Disk);
    let rule = AckRule { replicas_min: 2, domains_min: 1 };
    leader.on_assignment(assignment(&[1, 2], &[1, 2], 10, rule), MonotonicMs(0));
    assert!(!leader.is_under_min_in_sync());
    leader.on_appended(Offset(1), MonotonicMs(0));
    leader.on_tick(MonotonicMs(1_000));
    assert!(leader.is_under_min_in_sync());
}

/// KIP-966: a replica that leaves an ISR that is too small stays eligible, so nothing may be
/// committed without it.
#[test]
fn nothing_is_committed_below_min_in_sync() {
    let mut leader = leader(&[1, 2], &[1, 2], Durability::Disk);
    let rule = AckRule { replicas_min: 2, domains_min: 1 };
    leader.on_assignment(assignment(&[1, 2], &[1], 11, rule), MonotonicMs(0));
    leader.on_appended(Offset(3), MonotonicMs(0));
    leader.on_durable(Offset(3));
    assert_eq!(drain(&mut leader, Offset(0)), "");
    leader.on_assignment(assignment(&[1], &[1], 12, rule), MonotonicMs(0));
    assert_eq!(drain(&mut leader, Offset(0)), "hw=3");
}

#[test]
fn a_reassigned_follower_is_forgotten() {
    let mut leader = leader(&[1, 2], &[1, 2], Durability::Disk);
    leader.on_assignment(assignment(&[1, 3], &[1], 11, AckRule::default()), MonotonicMs(0));
    check(
        leader,
        "a2 ->
         d2 -> hw=2
         f2:2/2 -> rejected: broker 2 is not a replica of the partition
         f3:2/2 -> isr=1,3@11",
    );
}

#[derive(Clone, Debug)]
enum Step {
    Append(i64),
    Durable(i64),
    Fetch { follower: i32, log_back: i64, durable_back: i64 },
    Tick(i64),
    Commit,
    Reject,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        (1..5_i64).prop_map(Step::Append),
        (0..4_i64).prop_map(Step::Durable),
        (2..4_i32, 0..4_i64, 0..3_i64).prop_map(|(follower, log_back, durable_back)| {
            Step::Fetch { follower, log_back, durable_back }
        }),
        (1..80_i64).prop_map(Step::Tick),
        Just(Step::Commit),
        Just(Step::Reject),
    ];
    prop::collection::vec(step, 1..120)
}

proptest! {
    /// The high watermark never goes back. Everything below it is durable on this replica, and on
    /// every committed ISR member that has fetched in this epoch. A settled leader needs no ticks.
    #[test]
    fn the_high_watermark_is_durable_on_every_member(
        steps in steps(),
        set_of_three in any::<bool>(),
        is_cached in any::<bool>(),
    ) {
        let durability = if is_cached { Durability::PageCache } else { Durability::Disk };
        let replicas: &[i32] = if set_of_three { &[1, 2, 3] } else { &[1] };
        let mut leader = leader(replicas, replicas, durability);
        let mut now = 0;
        let mut partition_epoch = 10;
        let mut proposal = None;
        let mut high_watermark = Offset(0);
        for step in steps {
            let log_end = leader.positions().log_end;
            match step {
                Step::Append(count) => leader.on_appended(log_end + count, MonotonicMs(now)),
                Step::Durable(back) => {
                    let end = Offset(log_end.0 - back).max(leader.synced_end);
                    leader.on_durable(end);
                }
                Step::Fetch { follower, log_back, durable_back } => {
                    let follower_end = Offset((log_end.0 - log_back).max(0));
                    let durable_end = Offset((follower_end.0 - durable_back).max(0));
                    let follower = BrokerId(follower);
                    let fetch = FollowerFetch {
                        follower,
                        broker_epoch: BrokerEpoch(0),
                        log_end: follower_end,
                        durable_end,
                        log_start: Offset(0),
                    };
                    let _ = leader.on_fetch(fetch, MonotonicMs(now));
                }
                Step::Tick(by) => {
                    now += by;
                    leader.on_tick(MonotonicMs(now));
                }
                Step::Commit => {
                    if let Some(ProposalKind::Isr(isr)) = proposal.take() {
                        let isr = isr.into_keys().collect();
                        partition_epoch += 1;
                        leader.on_isr_committed(isr, partition_epoch).unwrap();
                    }
                }
                Step::Reject => {
                    if proposal.take().is_some() {
                        leader.on_isr_rejected(MonotonicMs(now));
                    }
                }
            }
            let offset = leader.positions().high_watermark;
            if offset > high_watermark {
                high_watermark = offset;
                for member in leader.isr().maximal() {
                    let Some(progress) = leader.followers.get(&member) else { continue };
                    prop_assert!(progress.durable_end().is_some_and(|end| end >= offset));
                }
            }
            if let Some(next) = leader.poll_proposal() {
                prop_assert!(proposal.is_none());
                prop_assert!(matches!(next.kind, ProposalKind::Isr(_)));
                proposal = Some(next.kind);
            }
            if leader.is_settled() {
                leader.on_tick(MonotonicMs(now + 1_000_000));
                prop_assert!(leader.poll_proposal().is_none());
            }
            prop_assert_eq!(leader.positions().high_watermark, high_watermark);
            prop_assert!(is_cached || high_watermark <= leader.synced_end);
        }
    }
}
