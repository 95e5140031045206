//! Heartbeats, and the changes that the controller starts because of them.

use varve_metadata::MetadataImage;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, MonotonicMs};

use super::{alter, apply, check, epoch, fence, hand_over, heartbeat, unfence, world};
use crate::plan::plan_preferred_leaders;
use crate::{Liveness, LivenessChange, SessionTimeout};

const DEFAULT: SessionTimeout = SessionTimeout { setting_ms: 1_000, stored_ms: 1_000 };

/// The state of a controller that was elected at time 0.
fn elected(image: &MetadataImage) -> Liveness {
    let mut liveness = Liveness::default();
    liveness.on_elected(MonotonicMs(0), image);
    liveness
}

/// The brokers that these changes fence, with the reasons.
fn fences(changes: &[LivenessChange]) -> Vec<(i32, &'static str)> {
    let fence = |change: &LivenessChange| match change {
        LivenessChange::Fence(fencings) => {
            fencings.iter().map(|fencing| (fencing.id.0, fencing.why)).collect()
        }
        _ => Vec::new(),
    };
    changes.iter().flat_map(fence).collect()
}

/// Receives a heartbeat from each of these brokers. None of them is fenced.
fn receive_heartbeats(liveness: &mut Liveness, image: &MetadataImage, ids: &[i32], now_ms: i64) {
    for id in ids {
        let heartbeat = heartbeat(image, *id, 1);
        let (response, change) = liveness.on_heartbeat(&heartbeat, 1, MonotonicMs(now_ms), image);
        assert_eq!((response.code, change), (ErrorCode::None, None));
    }
}

#[test]
fn silent_brokers_are_fenced_after_a_timeout_and_dead_ones_at_once() {
    let image = world(&[&[1, 2, 3]], &[]);
    let mut liveness = elected(&image);
    for now_ms in (0..1_000).step_by(50) {
        assert_eq!(liveness.on_tick(MonotonicMs(now_ms), &image, DEFAULT), []);
        receive_heartbeats(&mut liveness, &image, &[1, 2], now_ms);
    }
    assert_eq!(fences(&liveness.on_tick(MonotonicMs(1_000), &image, DEFAULT)), []);
    assert_eq!(
        fences(&liveness.on_tick(MonotonicMs(1_050), &image, DEFAULT)),
        [(3, "missed heartbeats")]
    );
    let id = BrokerId(2);
    let epoch = epoch(&image, 2);
    // An earlier process of this broker has ended. The current one is alive.
    assert_eq!(
        liveness.on_peers_lost(
            &mut [(id, BrokerEpoch(epoch.0 - 1))].into(),
            MonotonicMs(1_050),
            &image
        ),
        None
    );
    let change =
        liveness.on_peers_lost(&mut [(id, epoch)].into(), MonotonicMs(1_050), &image).unwrap();
    assert_eq!(fences(&[change]), [(2, "process exited")]);
}

/// Fenced one by one, the first broker would lose its eligibility to two that cannot commit.
#[test]
fn after_a_power_failure_all_former_processes_are_fenced_together() {
    let image = world(&[&[1, 2, 3]], &[]);
    let mut liveness = elected(&image);
    liveness.on_elected_after_start(&image);
    let mut lost = [1, 2].map(|id| (BrokerId(id), epoch(&image, id))).into();
    assert_eq!(liveness.on_peers_lost(&mut lost, MonotonicMs(0), &image), None);
    receive_heartbeats(&mut liveness, &image, &[3], 10);
    let change = liveness.on_peers_lost(&mut lost, MonotonicMs(10), &image).unwrap();
    assert_eq!(fences(&[change]), [(1, "process exited"), (2, "process exited")]);
}

/// While the controller is paused, heartbeats wait in its sockets. It must not fence their senders.
#[test]
fn a_controller_fences_nobody_because_of_its_own_pause() {
    let image = world(&[&[1, 2, 3]], &[]);
    let mut liveness = elected(&image);
    assert_eq!(fences(&liveness.on_tick(MonotonicMs(50), &image, DEFAULT)), []);
    assert_eq!(fences(&liveness.on_tick(MonotonicMs(60_000), &image, DEFAULT)), []);
    for now_ms in (60_050..=60_950).step_by(50) {
        receive_heartbeats(&mut liveness, &image, &[1, 3], now_ms);
        assert_eq!(fences(&liveness.on_tick(MonotonicMs(now_ms), &image, DEFAULT)), []);
    }
    assert_eq!(
        fences(&liveness.on_tick(MonotonicMs(61_000), &image, DEFAULT)),
        [(2, "missed heartbeats")]
    );
}

#[test]
fn preferred_leaders_return_once_the_cluster_is_stable() {
    let mut image = world(&[&[1, 2, 3], &[2, 3, 1]], &[]);
    let mut liveness = elected(&image);
    fence(&mut image, 1);
    unfence(&mut image, 1);
    alter(&mut image, 0, &[1, 2, 3]).unwrap();
    let mut asked = Vec::new();
    for now_ms in (0..20_000).step_by(50) {
        receive_heartbeats(&mut liveness, &image, &[1, 2, 3], now_ms);
        for change in liveness.on_tick(MonotonicMs(now_ms), &image, DEFAULT) {
            assert_eq!(change, LivenessChange::PreferLeaders);
            asked.push(now_ms);
            let records = plan_preferred_leaders(&image);
            apply(&mut image, &records);
        }
    }
    assert_eq!(asked, [15_050]);
    hand_over(&mut image);
    check(&image, 0, "1@2 1,2,3/");
}

/// A partitioned broker still has metadata in which it is a leader. It is unfenced only after it
/// has applied the record that fenced it.
#[test]
fn fenced_brokers_are_unfenced_once_they_have_caught_up() {
    let mut image = world(&[&[1, 2, 3]], &[]);
    let mut liveness = elected(&image);
    fence(&mut image, 3);
    let mut receive_heartbeat = |applied, last| {
        let heartbeat = heartbeat(&image, 3, applied);
        let (response, change) = liveness.on_heartbeat(&heartbeat, last, MonotonicMs(10), &image);
        assert!(response.is_fenced);
        (response.is_caught_up, change.is_some())
    };
    assert_eq!(receive_heartbeat(19, 20), (false, false));
    assert_eq!(receive_heartbeat(19, 25), (false, false));
    // Entries that were added after the first heartbeat do not matter.
    assert_eq!(receive_heartbeat(20, 30), (true, true));
}

/// Regression: on an overloaded machine, all three brokers were fenced.
#[test]
fn brokers_get_more_time_while_all_are_late() {
    let image = world(&[&[1, 2, 3]], &[]);
    // When brokers 1, 2 and 3 send heartbeats again, and when the first one is fenced.
    for (returns_ms, expected_ms) in [
        ([3_000, 3_200, 3_900], None),
        ([3_000, 3_000, 20_000], Some(3_950)),
        ([0, 20_000, 20_000], Some(9_050)),
    ] {
        let mut liveness = elected(&image);
        let fenced_ms = (0..12_000).step_by(50).find(|now_ms| {
            for (id, _) in (1..).zip(returns_ms).filter(|(_, at_ms)| at_ms <= now_ms) {
                receive_heartbeats(&mut liveness, &image, &[id], *now_ms);
            }
            !fences(&liveness.on_tick(MonotonicMs(*now_ms), &image, DEFAULT)).is_empty()
        });
        assert_eq!(fenced_ms, expected_ms, "{returns_ms:?}");
    }
}
