//! Elects a leader from the logs that replicas report, when no in-sync replica is left.
//!
//! The candidates are the eligible leader replicas (KIP-966). Each had all committed records when
//! it left the ISR, but its disk may have changed since. At most one disk is assumed to be damaged,
//! so the better of two candidates has all committed records. Compare KIP-966's unclean recovery.
//!
//! The epoch of the last record does not rank logs correctly. A leader also commits the records of
//! earlier epochs, and an old copy can end with uncommitted records of an epoch in between (Raft
//! §5.4.2, figure 8). Raft solves this with an empty entry at the start of each term. Kafka's logs
//! have no such entry, so a replica stores a **confirmed epoch** instead, once its log reaches the
//! start of the leader's epoch. Before that, it confirms nothing in this epoch.

use varve_protocol::codec::{NEVER, message};
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset};
use varve_sabotage::{self as sabotage, Sabotage};

/// What a replica reports about its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogReport {
    pub end: LogEnd,
    /// How far the log can be trusted.
    pub state: LogState,
    /// The highest leader epoch that the log knows. It is above that of the metadata only if the
    /// metadata is an old copy.
    pub newest_epoch: LeaderEpoch,
    /// How long the replica has been without a leader, in milliseconds.
    pub waited_ms: i64,
}

/// How far a log can be trusted. The most trusted state comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LogState {
    /// The replica was in sync after its broker's last start, so its disk is still the same.
    KeptRunning,
    /// The broker has restarted and found nothing wrong. The disk can still be an old copy.
    Intact,
    /// The start removed an incomplete write, which can also have been a corrupt one.
    TornEnd,
    /// The log may lack records that the replica has confirmed, or cannot read some of them.
    Damaged,
    /// The log is damaged, and cannot read the records at its reported end. As a leader, it commits
    /// nothing until another replica has supplied them.
    UnreadableEnd,
}

message! {
    #[derive(Copy, Eq, Hash)]
    pub struct LogEnd, versions 0..=0, flexible NEVER {
        /// The confirmed epoch, or that of the last record if it is higher. `None` without epochs.
        epoch: Option<LeaderEpoch> = None, 0..;
        /// The log end offset.
        offset: Offset = Offset(0), 0..;
    }
}

message! {
    /// The last election of a leader that may lack committed records: an unclean election, or an
    /// election of a restarted replica.
    #[derive(Copy, Eq, Hash)]
    pub struct Recovery, versions 0..=0, flexible NEVER {
        /// The leader epoch that the election started. Further elections keep it until the partition
        /// can commit records again.
        epoch: LeaderEpoch = LeaderEpoch(0), 0..;
        /// The end of the elected log before `epoch`. `None` once the partition can commit records.
        /// Until then, a replica with a better log can still take over.
        log_end: Option<LogEnd> = None, 0..;
    }
}

/// The settings of a topic for elections from reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ElectionRule {
    /// How long a single intact candidate waits for a second one, in milliseconds. `None`: for ever.
    pub wait_ms: Option<i64>,
    /// Whether the topic or an operator accepts the loss of records.
    pub is_unclean: bool,
}

/// What a follower does with records that its leader does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Divergence {
    /// Delete them. They were never committed.
    Truncate,
    /// Set them aside, and follow the leader.
    SetAside,
    /// Keep them. They are committed, and no election allowed the leader to lack them.
    Keep,
}

impl LogEnd {
    /// Compares epochs first, then offsets (Raft §5.4.1). Without an epoch, only offsets count.
    #[must_use]
    pub fn is_after(self, other: Self) -> bool {
        match (self.epoch, other.epoch) {
            (Some(epoch), Some(other_epoch)) if epoch != other_epoch => epoch > other_epoch,
            _ => self.offset > other.offset,
        }
    }
}

/// The leader of a partition without in-sync replicas, or `None` while more reports are needed.
///
/// `replicas` has every replica with its report, if it is alive and has sent one. Among equal logs,
/// the first one wins. `recovery` is the last election of this kind.
#[must_use]
pub fn choose_reported_leader(
    replicas: &[(BrokerId, Option<&LogReport>)],
    elr: &[BrokerId],
    recovery: Option<Recovery>,
    rule: ElectionRule,
) -> Option<BrokerId> {
    let reported = || replicas.iter().filter_map(|(id, report)| Some((*id, (*report)?)));
    let candidates = || reported().filter(|(id, _)| elr.contains(id));
    let with_state = |state| candidates().filter(move |(_, report)| report.state <= state);
    let have_all_reported = reported().count() == replicas.len();
    let has_waited = |report: &LogReport| rule.wait_ms.is_some_and(|ms| report.waited_ms >= ms);
    if sabotage::is_on(Sabotage::ElectFirstReport) {
        return candidates().next().map(|(id, _)| id);
    }
    if let Some((id, _)) = best(with_state(LogState::KeptRunning)) {
        return Some(id);
    }
    if let Some((_, report)) = best(with_state(LogState::TornEnd)) {
        // The records that only the last elected log has may be committed.
        let elected = recovery.and_then(|recovery| recovery.log_end);
        let is_behind =
            elected.is_some_and(|end| reported().all(|(_, report)| end.is_after(report.end)));
        let may_lead_alone = report.state == LogState::Intact && has_waited(report) && !is_behind;
        let is_enough =
            candidates().count() >= 2 || have_all_reported || may_lead_alone || rule.is_unclean;
        // A single candidate may be an old copy. A better log has all its committed records.
        let (id, report) = best(candidates()).filter(|_| is_enough)?;
        let is_single = candidates().count() == 1;
        let better = reported().filter(|(_, other)| is_single && other.end.is_after(report.end));
        return Some(best(better).map_or(id, |(id, _)| id));
    }
    // No candidate is known to have all committed records.
    let (id, report) = best(reported())?;
    let may_lose = rule.is_unclean && (report.state < LogState::Damaged || has_waited(report));
    (have_all_reported || may_lose).then_some(id)
}

/// The log that ends last; among those, the first with the most trusted state.
fn best<'a>(
    reports: impl Iterator<Item = (BrokerId, &'a LogReport)>,
) -> Option<(BrokerId, &'a LogReport)> {
    reports.reduce(|best, next| {
        let best_end = best.1.end;
        let next_end = next.1.end;
        let is_better = next_end.is_after(best_end)
            || (!best_end.is_after(next_end) && next.1.state < best.1.state);
        if is_better { next } else { best }
    })
}

/// Decides about the records of a follower from the first one that its leader does not have.
///
/// `epoch` is the leader epoch of that record. `is_committed` says whether it is below the
/// follower's high watermark, which can be late.
#[must_use]
pub fn choose_divergence(
    epoch: Option<LeaderEpoch>,
    is_committed: bool,
    state: LogState,
    recovery: Option<Recovery>,
) -> Divergence {
    if recovery.is_some_and(|recovery| epoch < Some(recovery.epoch)) {
        Divergence::SetAside
    } else if is_committed {
        Divergence::Keep
    } else if state >= LogState::TornEnd {
        Divergence::SetAside
    } else {
        Divergence::Truncate
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT: ElectionRule = ElectionRule { wait_ms: Some(10_000), is_unclean: false };

    /// Parses `STATE EPOCH END`, as in `intact 2 9`. An empty log has no epoch. `-` is no report.
    fn report(text: &str, waited_ms: i64) -> Option<LogReport> {
        let words: Vec<_> = text.split(' ').collect();
        let [state, epoch @ .., end] = words.as_slice() else { return None };
        let state = match *state {
            "running" => LogState::KeptRunning,
            "intact" => LogState::Intact,
            "torn" => LogState::TornEnd,
            "unreadable" => LogState::UnreadableEnd,
            _ => LogState::Damaged,
        };
        let epoch = epoch.first().map(|epoch| LeaderEpoch(epoch.parse().unwrap()));
        let end = LogEnd { epoch, offset: Offset(end.parse().unwrap()) };
        Some(LogReport { end, state, newest_epoch: LeaderEpoch(0), waited_ms })
    }

    /// Brokers 1 and 2 are the candidates. `expected` is the leader at once and after ten seconds;
    /// 0 is none.
    #[track_caller]
    fn check(rule: ElectionRule, logs: [&str; 3], expected: [i32; 2]) {
        check_after(None, rule, logs, expected);
    }

    #[track_caller]
    fn check_after(
        recovery: Option<Recovery>,
        rule: ElectionRule,
        logs: [&str; 3],
        expected: [i32; 2],
    ) {
        let leaders = [0, 10_000].map(|waited_ms| {
            let reports = logs.map(|log| report(log, waited_ms));
            let replicas: Vec<_> =
                (1..).map(BrokerId).zip(reports.iter().map(Option::as_ref)).collect();
            choose_reported_leader(&replicas, &[BrokerId(1), BrokerId(2)], recovery, rule)
                .map_or(0, |id| id.0)
        });
        assert_eq!(leaders, expected);
    }

    #[test]
    fn a_candidate_that_kept_running_leads_at_once() {
        check(DEFAULT, ["-", "running 1 9", "-"], [2, 2]);
        check(DEFAULT, ["-", "-", "running 1 9"], [0, 0]);
    }

    #[test]
    fn the_better_of_two_candidates_leads_at_once() {
        check(DEFAULT, ["intact 1 9", "intact 1 9", "-"], [1, 1]);
        check(DEFAULT, ["intact 1 5", "intact 1 9", "-"], [2, 2]);
        check(DEFAULT, ["intact 1 9", "intact 2 6", "-"], [2, 2]);
        check(DEFAULT, ["torn 1 8", "torn 1 9", "-"], [2, 2]);
        check(DEFAULT, ["damaged 0", "torn 1 9", "-"], [2, 2]);
        check(DEFAULT, ["damaged 1 9", "intact 1 9", "-"], [2, 2]);
        check(DEFAULT, ["intact 1 5", "damaged 2 9", "-"], [2, 2]);
        // Retention has emptied the second log.
        check(DEFAULT, ["intact 1 5", "intact 9", "-"], [2, 2]);
    }

    #[test]
    fn a_single_candidate_leads_after_the_wait_unless_it_is_in_doubt() {
        check(DEFAULT, ["intact 1 9", "-", "intact 1 5"], [0, 1]);
        check(DEFAULT, ["torn 1 9", "-", "intact 1 5"], [0, 0]);
        check(DEFAULT, ["damaged 0", "-", "intact 1 5"], [0, 0]);
        check(ElectionRule { wait_ms: None, ..DEFAULT }, ["intact 1 9", "-", "-"], [0, 0]);
    }

    /// Regression: an old copy lost an election, and led alone after the winner had crashed.
    #[test]
    fn a_single_candidate_waits_if_a_better_log_was_elected() {
        let log_end = Some(LogEnd { epoch: Some(LeaderEpoch(1)), offset: Offset(9) });
        let recovery = Some(Recovery { epoch: LeaderEpoch(2), log_end });
        check_after(recovery, DEFAULT, ["intact 1 5", "-", "intact 1 3"], [0, 0]);
        check_after(recovery, DEFAULT, ["intact 1 9", "-", "intact 1 3"], [0, 1]);
        check_after(recovery, DEFAULT, ["intact 1 5", "-", "intact 1 9"], [0, 3]);
        check_after(recovery, DEFAULT, ["intact 1 5", "damaged 0", "-"], [1, 1]);
    }

    /// An old copy led, and a running replica with all records set them aside.
    #[test]
    fn a_single_candidate_gives_way_to_any_better_log() {
        check(DEFAULT, ["intact 1 5", "-", "intact 1 25"], [0, 3]);
        check(DEFAULT, ["intact 0", "-", "running 1 25"], [0, 3]);
        check(DEFAULT, ["intact 1 5", "-", "intact 1 5"], [0, 1]);
        check(DEFAULT, ["intact 2 5", "-", "intact 1 25"], [0, 1]);
    }

    #[test]
    fn if_all_candidates_are_damaged_the_best_of_all_replicas_leads() {
        check(DEFAULT, ["damaged 0", "damaged 1 3", "-"], [0, 0]);
        check(DEFAULT, ["damaged 0", "damaged 1 3", "intact 1 5"], [3, 3]);
        check(DEFAULT, ["damaged 0", "damaged 1 9", "intact 1 5"], [2, 2]);
    }

    /// Regression: the winner of a tie waited for ever for records that only it had written.
    #[test]
    fn among_equal_logs_one_with_an_unreadable_end_comes_last() {
        check(DEFAULT, ["unreadable 1 9", "damaged 1 9", "intact 1 5"], [2, 2]);
        check(DEFAULT, ["unreadable 1 9", "damaged 1 8", "intact 1 5"], [1, 1]);
    }

    #[test]
    fn an_unclean_election_waits_only_if_the_best_log_is_damaged() {
        let unclean = ElectionRule { is_unclean: true, ..DEFAULT };
        check(unclean, ["-", "-", "intact 1 5"], [3, 3]);
        check(unclean, ["torn 1 9", "-", "-"], [1, 1]);
        check(unclean, ["damaged 0", "-", "-"], [0, 1]);
    }

    #[test]
    fn only_records_that_are_known_to_be_uncommitted_are_deleted() {
        use Divergence::{Keep, SetAside, Truncate};
        let choose = |epoch, is_committed, state| {
            let recovery = Recovery { epoch: LeaderEpoch(5), log_end: None };
            choose_divergence(Some(LeaderEpoch(epoch)), is_committed, state, Some(recovery))
        };
        assert_eq!(choose(5, false, LogState::Intact), Truncate);
        assert_eq!(choose(5, false, LogState::Damaged), SetAside);
        assert_eq!(choose(5, true, LogState::Intact), Keep);
        assert_eq!(choose(4, false, LogState::Intact), SetAside);
        assert_eq!(choose(4, true, LogState::Intact), SetAside);
    }
}
