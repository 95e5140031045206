//! What a replica reports for elections without an in-sync replica (`varve_replication::evidence`).

use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, MonotonicMs, Offset};
use varve_replication::{LogEnd, LogReport, LogState, Recovery};
use varve_storage::{Doubt, EpochStart};

use crate::shard::PartitionRole;

/// The part of a partition's metadata and history that elections depend on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidacy {
    broker: BrokerId,
    /// Whether this replica has been in the ISR since the broker started.
    was_in_sync: bool,
    is_in_sync: bool,
    is_eligible: bool,
    /// The highest leader epoch that the log had when it was opened.
    newest_epoch: LeaderEpoch,
    /// The metadata has a lower epoch, so it is an old copy. The log accepts no records of that epoch.
    is_ahead: bool,
    recovery: Option<Recovery>,
    /// Since when the partition has had no leader while this replica is not in the ISR.
    leaderless_since: Option<MonotonicMs>,
}

/// The state of a log on the disk.
#[derive(Clone, Debug)]
pub(crate) struct StoredLog {
    pub(crate) epochs: Vec<EpochStart>,
    pub(crate) confirmed_epoch: Option<LeaderEpoch>,
    pub(crate) start: Offset,
    /// The end of the records that this replica could send to followers.
    pub(crate) end: Offset,
    /// Whether the log has further records, which it may be unable to read.
    pub(crate) is_end_unreadable: bool,
    pub(crate) doubt: Option<Doubt>,
}

impl Candidacy {
    pub(super) fn new(broker: BrokerId, newest_epoch: LeaderEpoch) -> Self {
        Self {
            broker,
            was_in_sync: false,
            is_in_sync: false,
            is_eligible: false,
            newest_epoch,
            is_ahead: false,
            recovery: None,
            leaderless_since: None,
        }
    }

    /// The state after new metadata.
    pub(super) fn with_role(self, role: &PartitionRole, now: MonotonicMs) -> Self {
        let is_in_sync = role.isr.contains(&self.broker);
        let is_leaderless = role.leader.is_none() && !is_in_sync;
        Self {
            broker: self.broker,
            newest_epoch: self.newest_epoch,
            is_ahead: self.newest_epoch > role.leader_epoch,
            was_in_sync: self.was_in_sync || is_in_sync,
            is_in_sync,
            is_eligible: role.elr.contains(&self.broker),
            recovery: role.recovery,
            leaderless_since: is_leaderless.then(|| self.leaderless_since.unwrap_or(now)),
        }
    }

    /// The last election of a leader that may lack committed records.
    pub(crate) fn recovery(&self) -> Option<Recovery> {
        self.recovery
    }

    /// The epoch that a log confirms when it reaches the start of `leader_epoch`. While the election
    /// is undecided, the log only equals the elected one. The decision starts another leader epoch.
    pub(crate) fn epoch_to_confirm(&self, leader_epoch: LeaderEpoch) -> Option<LeaderEpoch> {
        let elected = self.recovery.and_then(|recovery| recovery.log_end);
        elected.map_or(Some(leader_epoch), |elected| elected.epoch)
    }

    /// Whether the partition has no leader, one that this replica could still replace, or an epoch
    /// that is too low.
    pub(crate) fn is_election_due(&self) -> bool {
        self.is_ahead
            || self.leaderless_since.is_some()
            || (!self.is_in_sync && self.undecided().is_some())
    }

    /// Whether the metadata counts on this replica for all committed records, although its disk may
    /// have changed since it was in sync.
    pub(crate) fn is_unverified(&self) -> bool {
        self.is_eligible && !self.was_in_sync
    }

    /// How far a log with this doubt can be trusted.
    pub(crate) fn state(&self, doubt: Option<Doubt>) -> LogState {
        match doubt {
            Some(Doubt::Damaged) => LogState::Damaged,
            Some(Doubt::TornEnd) => LogState::TornEnd,
            None if self.was_in_sync => LogState::KeptRunning,
            None => LogState::Intact,
        }
    }

    /// The report for the controller: if the partition has no leader, or if this replica missed the
    /// election and has a better log.
    pub(crate) fn report(&self, log: &StoredLog, now: MonotonicMs) -> Option<LogReport> {
        let waited_ms = self.leaderless_since.map_or(0, |since| now - since);
        let report = LogReport {
            end: self.end_of(log),
            state: if log.is_end_unreadable {
                LogState::UnreadableEnd
            } else {
                self.state(log.doubt)
            },
            newest_epoch: self.newest_epoch,
            waited_ms,
        };
        let elected = self.recovery.and_then(|recovery| recovery.log_end);
        let is_better = !self.is_in_sync && elected.is_some_and(|end| report.end.is_after(end));
        (self.leaderless_since.is_some() || is_better || self.is_ahead).then_some(report)
    }

    /// The end by which an election ranks the log. Nothing was committed since an undecided
    /// election, so later epochs do not count. They would only make its winner look better.
    fn end_of(&self, log: &StoredLog) -> LogEnd {
        let is_later = |epoch| self.undecided().is_some_and(|recovery| epoch >= recovery.epoch);
        let later = log.epochs.iter().find(|entry| is_later(entry.epoch));
        let offset = later.map_or(log.end, |entry| entry.start_offset.min(log.end));
        let last = log.epochs.iter().rfind(|entry| entry.start_offset.max(log.start) < offset);
        // If all records are deleted, the epoch of the last one is still known.
        let is_deleted =
            |entry: &&EpochStart| entry.start_offset <= log.start && !is_later(entry.epoch);
        let last = last.or_else(|| log.epochs.iter().rfind(is_deleted));
        // A damaged log may have lost the records that it had when it confirmed the epoch.
        let confirmed = log.confirmed_epoch.filter(|_| log.doubt != Some(Doubt::Damaged));
        LogEnd { epoch: last.and_then(|last| confirmed.max(Some(last.epoch))), offset }
    }

    /// The last election, if the partition could not commit records since.
    pub(crate) fn undecided(&self) -> Option<Recovery> {
        self.recovery.filter(|recovery| recovery.log_end.is_some())
    }
}
