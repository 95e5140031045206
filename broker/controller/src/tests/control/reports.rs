//! Elections from the logs that replicas report.

use varve_metadata::MetadataImage;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset};
use varve_replication::{LogReport, LogState};

use super::{
    alter, apply, check, epoch, fence, fixed, name, partition, restart, submit, unfence, world,
};
use crate::plan::{plan_election, plan_fence, plan_reported_election, plan_shutdown};
use crate::{Election, LogReports, ReportLogs, ReportedLog};

/// A controller with one partition on three brokers.
struct Controller {
    image: MetadataImage,
    reports: LogReports,
}

impl Controller {
    /// All brokers have lost power, and these have started again.
    fn after_power_failure(configs: &[(&str, &str)], started: &[i32]) -> Self {
        let mut image = world(&[&[1, 2, 3]], configs);
        let all = [1, 2, 3].map(|id| (BrokerId(id), epoch(&image, id)));
        let records = plan_fence(&image, &fixed(), &all);
        apply(&mut image, &records);
        check(&image, 0, "-@1 /1,2,3");
        let mut controller = Self { image, reports: LogReports::default() };
        started.iter().for_each(|id| controller.start(*id));
        controller
    }

    fn start(&mut self, id: i32) {
        restart(&mut self.image, id);
        unfence(&mut self.image, id);
    }

    /// A broker reports a log with `end` records of epoch 0.
    #[track_caller]
    fn report(&mut self, id: i32, state: LogState, end: i64, expected: &str) {
        self.report_after(0, id, state, end);
        check(&self.image, 0, expected);
    }

    fn report_after(&mut self, waited_ms: i64, id: i32, state: LogState, end: i64) {
        let epoch_of_log = (end > 0).then_some(LeaderEpoch(0));
        let end = varve_replication::LogEnd { epoch: epoch_of_log, offset: Offset(end) };
        let report = ReportedLog {
            partition: name(0),
            broker: BrokerId(id),
            broker_epoch: Some(epoch(&self.image, id)),
            leader_epoch: partition(&self.image, 0).leader_epoch,
            log: LogReport { end, state, newest_epoch: LeaderEpoch(0), waited_ms },
        };
        self.reports.insert(report, &self.image);
        let record = plan_reported_election(&self.image, &fixed(), &self.reports, name(0));
        apply(&mut self.image, record.as_slice());
    }

    /// The epoch of the last recovery, and the end of the elected log while it can be replaced.
    fn recovery(&self) -> Option<(i32, Option<i64>)> {
        let recovery = partition(&self.image, 0).recovery?;
        Some((recovery.epoch.0, recovery.log_end.map(|end| end.offset.0)))
    }
}

/// The last in-sync replica used to lead whatever its disk held, and the others then truncated.
#[test]
fn an_empty_disk_that_starts_first_does_not_lead() {
    let mut controller = Controller::after_power_failure(&[], &[1]);
    controller.report_after(60_000, 1, LogState::Damaged, 0);
    check(&controller.image, 0, "-@1 /1,2,3");
    controller.start(3);
    controller.report(3, LogState::Intact, 100, "3@2 3/1,2");
    assert_eq!(controller.recovery(), Some((2, Some(100))));
    alter(&mut controller.image, 0, &[1, 3]).unwrap();
    check(&controller.image, 0, "3@3 1,3/");
    assert_eq!(controller.recovery(), Some((2, None)));
}

#[test]
fn a_better_log_takes_over_until_the_partition_can_commit() {
    let mut controller = Controller::after_power_failure(&[], &[1]);
    controller.report(1, LogState::Intact, 10, "-@1 /1,2,3");
    controller.report_after(10_000, 1, LogState::Intact, 10);
    check(&controller.image, 0, "1@2 1/2,3");
    controller.start(2);
    controller.report(2, LogState::Intact, 10, "1@2 1/2,3");
    controller.report(2, LogState::Intact, 100, "2@3 2/3,1");
    assert_eq!(controller.recovery(), Some((2, Some(100))));
    alter(&mut controller.image, 0, &[1, 2]).unwrap();
    controller.start(3);
    controller.report(3, LogState::Intact, 200, "2@4 1,2/");
}

/// Regression: an old copy led, and a running replica that was not eligible set its records aside.
#[test]
fn a_better_log_than_that_of_a_single_candidate_leads_although_it_is_not_eligible() {
    for is_late in [false, true] {
        let mut image = world(&[&[1, 2, 3]], &[]);
        for id in [3, 2, 1] {
            fence(&mut image, id);
        }
        let mut controller = Controller { image, reports: LogReports::default() };
        [1, 3].into_iter().for_each(|id| controller.start(id));
        if !is_late {
            controller.report_after(0, 3, LogState::Intact, 25);
        }
        controller.report_after(10_000, 1, LogState::Intact, 5);
        if is_late {
            controller.report_after(0, 3, LogState::Intact, 25);
        }
        let partition = partition(&controller.image, 0);
        assert_eq!((partition.leader, partition.elr.len()), (Some(BrokerId(3)), 2));
        assert_eq!(controller.recovery(), Some((2, Some(25))));
    }
}

#[test]
fn the_wait_for_a_second_candidate_can_be_unlimited() {
    let mut controller =
        Controller::after_power_failure(&[("leader.election.wait.ms", "-1")], &[1]);
    controller.report_after(i64::MAX, 1, LogState::Intact, 10);
    check(&controller.image, 0, "-@1 /1,2,3");
}

#[test]
fn the_report_of_a_fenced_or_former_process_does_not_count() {
    let mut controller = Controller::after_power_failure(&[], &[1, 2]);
    controller.report(1, LogState::Intact, 10, "-@1 /1,2,3");
    fence(&mut controller.image, 1);
    controller.report(2, LogState::Intact, 10, "-@1 /1,2,3");
    controller.start(1);
    controller.report(2, LogState::Intact, 10, "-@1 /1,2,3");
    controller.report(1, LogState::Damaged, 0, "2@2 2/1,3");
}

#[test]
fn a_replica_that_kept_running_leads_without_a_recovery() {
    let mut controller = Controller::after_power_failure(&[], &[]);
    unfence(&mut controller.image, 3);
    controller.report(3, LogState::KeptRunning, 10, "3@2 3/1,2");
    assert_eq!(controller.recovery(), None);
}

#[test]
fn with_write_caching_all_restarted_replicas_must_report() {
    let mut controller = Controller::after_power_failure(&[("write.caching", "true")], &[1, 2, 3]);
    controller.report(1, LogState::Intact, 10, "-@1 /");
    controller.report(2, LogState::Intact, 12, "-@1 /");
    controller.report(3, LogState::Intact, 11, "2@2 2/");
    assert_eq!(controller.recovery(), Some((2, None)));
}

#[test]
fn a_topic_may_accept_a_leader_in_doubt() {
    let configs = [("unclean.leader.election.enable", "true")];
    let mut controller = Controller::after_power_failure(&configs, &[2]);
    controller.report(2, LogState::TornEnd, 10, "2@2 2/1,3");
}

#[test]
fn an_operator_elects_the_best_reported_log() {
    let mut controller = Controller::after_power_failure(&[], &[1, 2]);
    controller.report(1, LogState::Damaged, 0, "-@1 /1,2,3");
    controller.report(2, LogState::Damaged, 10, "-@1 /1,2,3");
    let Controller { mut image, reports } = controller;
    let records = plan_election(&image, &fixed(), &reports, Election::Unclean, name(0)).unwrap();
    apply(&mut image, &records);
    check(&image, 0, "2@2 2/1,3");
}

/// Regression: it had to stay, so no follower caught up, and the partition never committed again.
#[test]
fn a_leader_with_unreadable_records_hands_over_although_no_replica_is_eligible() {
    let mut controller = Controller::after_power_failure(&[("write.caching", "true")], &[1, 2, 3]);
    controller.report(2, LogState::Intact, 5, "-@1 /");
    controller.report(3, LogState::Intact, 5, "-@1 /");
    controller.report(1, LogState::Intact, 9, "1@2 1/");
    assert_eq!(alter(&mut controller.image, 0, &[]), Ok(()));
    controller.report(1, LogState::Damaged, 4, "-@3 /1");
    controller.report(2, LogState::Intact, 5, "-@3 /1");
    controller.report(3, LogState::Intact, 5, "2@4 2/");
}

#[test]
fn after_an_unfinished_shutdown_the_longest_log_that_is_reported_in_time_leads() {
    for (waited_ms, id, end, expected) in [(0, 3, 9, "3@2 3/2"), (1_000, 2, 5, "2@2 2/3")] {
        let mut image = world(&[&[1, 2, 3]], &[]);
        let records = plan_shutdown(&image, &fixed(), BrokerId(1), epoch(&image, 1), false);
        apply(&mut image, &records);
        fence(&mut image, 1);
        let mut controller = Controller { image, reports: LogReports::default() };
        controller.report(2, LogState::KeptRunning, 5, "-@1 /2,3");
        controller.report_after(waited_ms, id, LogState::KeptRunning, end);
        check(&controller.image, 0, expected);
    }
}

#[test]
fn a_current_report_skips_the_epochs_that_the_metadata_has_lost() {
    for (known, newest, expected) in
        [(0, 0, 0), (0, 1, 2), (0, 64, 65), (0, 65, 64), (-1, 5, 0), (1, 5, 0)]
    {
        let mut image = world(&[&[1, 2, 3]], &[]);
        let end = varve_replication::LogEnd { epoch: None, offset: Offset(0) };
        let newest_epoch = LeaderEpoch(newest);
        let report = ReportedLog {
            partition: name(0),
            broker: BrokerId(2),
            broker_epoch: Some(epoch(&image, 2)),
            leader_epoch: LeaderEpoch(known),
            log: LogReport { end, state: LogState::Intact, newest_epoch, waited_ms: 0 },
        };
        submit(&mut image, ReportLogs(vec![report]));
        check(&image, 0, &format!("1@{expected} 1,2,3/"));
    }
}
