//! Sick brokers lose what other brokers can take over, and return after a quiet period.

use varve_metadata::record::{ConfigRecord, ConfigTarget, EjectionRecord};
use varve_metadata::topic_config::EJECTION_ENABLE;
use varve_metadata::{BrokerFault, MetadataImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{BrokerId, MonotonicMs};

use super::{alter, apply, check, epoch, fence, fixed, heartbeat, unfence, world};
use crate::plan::{plan_ejection, plan_preferred_leaders};
use crate::{Ejections, HeartbeatOutcome, SessionTimeout};

fn eject(image: &mut MetadataImage, id: i32) {
    let epoch = epoch(image, id);
    let fault = Some(BrokerFault::SlowDisk);
    let records = plan_ejection(image, &fixed(), EjectionRecord { id: BrokerId(id), epoch, fault });
    apply(image, &records);
}

#[test]
fn an_ejected_broker_keeps_only_what_no_other_can_take_over() {
    let mut image = world(&[&[1, 2, 3], &[2, 1, 3], &[1], &[1, 2, 3]], &[]);
    alter(&mut image, 3, &[1, 3]).unwrap();
    eject(&mut image, 1);
    check(&image, 0, "2@1 2,3/");
    check(&image, 1, "2@0 2,3/");
    check(&image, 2, "1@0 1/");
    check(&image, 3, "3@1 1,3/");
    assert_eq!(plan_preferred_leaders(&image), []);
    // A second ejection moves leaders, but never to the first broker, and keeps the minimum.
    eject(&mut image, 3);
    check(&image, 0, "2@1 2,3/");
    check(&image, 3, "3@1 1,3/");
}

#[test]
fn an_ejection_keeps_the_failure_domains() {
    let mut image = world(&[&[1, 2, 3]], &[("min.insync.domains", "3")]);
    eject(&mut image, 1);
    check(&image, 0, "2@1 1,2,3/");
}

/// A controller on broker 1, and heartbeats every 100 ms.
struct Controller {
    image: MetadataImage,
    ejections: Ejections,
    now_ms: i64,
    /// The last entry of the log.
    last: u64,
    /// Whether broker 3 applies the log.
    keeps_up: bool,
    applied: u64,
    /// When broker 3 last got a lease.
    leased_ms: i64,
}

impl Controller {
    fn new() -> Self {
        let image = world(&[&[3, 1, 2]], &[]);
        let ejections = Ejections::default();
        Self { image, ejections, now_ms: 0, last: 0, keeps_up: true, applied: 0, leased_ms: 0 }
    }

    /// Runs until the metadata changes, or for `ms_max`. Returns how long that took.
    fn run(&mut self, sync_ms: i64, ms_max: i64) -> i64 {
        let began_ms = self.now_ms;
        while self.now_ms - began_ms < ms_max {
            self.now_ms += 100;
            let now = MonotonicMs(self.now_ms);
            self.applied = if self.keeps_up { self.last } else { self.applied };
            for id in 1..=3 {
                let mut heartbeat = heartbeat(&self.image, id, self.applied);
                heartbeat.health.sync_ms = if id == 3 { sync_ms } else { 1 };
                let accepted = HeartbeatOutcome::rejected(ErrorCode::None);
                let mut outcome = HeartbeatOutcome { is_caught_up: true, ..accepted };
                self.ejections.on_heartbeat(heartbeat, &mut outcome, self.last, now, &self.image);
                assert!(id == 3 || !outcome.withholds_lease);
                if id == 3 && !outcome.withholds_lease {
                    self.leased_ms = self.now_ms;
                }
            }
            if let Some(due) = self.ejections.on_tick(BrokerId(1), now, &self.image, &fixed()).pop()
            {
                let lease_ms = SessionTimeout::of(&self.image, &fixed()).lease_ms(&self.image);
                assert!(due.fault.is_none() || self.now_ms - self.leased_ms > lease_ms);
                let records = plan_ejection(&self.image, &fixed(), due);
                apply(&mut self.image, &records);
                self.last += 1;
                break;
            }
        }
        self.now_ms - began_ms
    }

    fn is_ejected(&self) -> bool {
        self.image.broker(BrokerId(3)).unwrap().ejected_for.is_some()
    }
}

#[test]
fn the_quiet_period_doubles_up_to_its_limit_and_is_forgotten() {
    let mut controller = Controller::new();
    let cycle = |controller: &mut Controller| {
        assert_eq!(controller.run(500, 10_000), 600);
        assert!(controller.is_ejected());
        controller.run(1, 1_000_000) / 1_000
    };
    let quiet_s: Vec<_> = (0..7).map(|_| cycle(&mut controller)).collect();
    assert_eq!(quiet_s, [5, 10, 20, 40, 80, 160, 160]);
    controller.run(1, 400_000);
    assert_eq!(cycle(&mut controller), 5);
}

#[test]
fn a_short_fault_ejects_nobody() {
    let mut controller = Controller::new();
    controller.run(500, 400);
    assert_eq!(controller.run(1, 5_000), 5_000);
    assert_eq!(controller.leased_ms, controller.now_ms);
}

#[test]
fn a_broker_that_does_not_apply_its_ejection_gets_no_lease_and_does_not_return() {
    let mut controller = Controller::new();
    controller.keeps_up = false;
    controller.run(500, 10_000);
    // A new controller knows only the metadata.
    controller.ejections = Ejections::default();
    assert_eq!((controller.run(1, 60_000), controller.leased_ms), (60_000, 100));
    controller.keeps_up = true;
    assert_eq!(controller.run(1, 60_000), 5_000);
    assert_eq!(controller.leased_ms, controller.now_ms);
}

/// Regression: while uploads changed the metadata all the time, a distant broker never returned.
#[test]
fn a_broker_that_is_often_behind_for_a_moment_returns() {
    let mut controller = Controller::new();
    controller.run(500, 10_000);
    for _ in 0..11 {
        controller.last += 1;
        controller.keeps_up = false;
        controller.run(1, 300);
        controller.keeps_up = true;
        controller.run(1, 200);
    }
    assert!(!controller.is_ejected());
}

#[test]
fn an_ejected_broker_leaves_once_the_minimum_no_longer_needs_it() {
    let mut controller = Controller::new();
    fence(&mut controller.image, 2);
    controller.run(500, 10_000);
    check(&controller.image, 0, "1@1 3,1/");
    assert_eq!(controller.run(500, 5_000), 5_000);
    unfence(&mut controller.image, 2);
    alter(&mut controller.image, 0, &[3, 1, 2]).unwrap();
    assert!(controller.run(500, 10_000) <= 1_500);
    check(&controller.image, 0, "1@1 1,2/");
}

#[test]
fn turning_ejections_off_ends_them() {
    let mut controller = Controller::new();
    controller.run(500, 10_000);
    let name = EJECTION_ENABLE.to_owned();
    let value = Some("false".to_owned());
    apply(
        &mut controller.image,
        &[ConfigRecord { target: ConfigTarget::Cluster, name, value }.into()],
    );
    assert_eq!(controller.run(500, 10_000), 100);
    assert_eq!((controller.run(500, 10_000), controller.is_ejected()), (10_000, false));
}

#[test]
fn the_last_in_sync_replica_leaves_only_if_it_hangs_and_another_is_eligible() {
    for (fault, replicas, expected) in [
        (BrokerFault::HungDisk, &[1, 2, 3][..], "-@1 /2,3,1"),
        (BrokerFault::SlowDisk, &[1, 2, 3][..], "1@0 1/2,3"),
        (BrokerFault::HungDisk, &[1, 2][..], "1@0 1/"),
    ] {
        let mut image = world(&[replicas], &[]);
        alter(&mut image, 0, &[1]).unwrap();
        let record =
            EjectionRecord { id: BrokerId(1), epoch: epoch(&image, 1), fault: Some(fault) };
        let records = plan_ejection(&image, &fixed(), record);
        apply(&mut image, &records);
        check(&image, 0, expected);
    }
}
