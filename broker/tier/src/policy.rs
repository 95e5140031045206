//! Decides when a leader uploads a partition, and whether it continues or replaces what the bucket has.
//!
//! It gets the local log as [`LogFacts`], and does no I/O.

use varve_protocol::messages::commit_remote_logs::{CompletedUpload, RemoteLog};
use varve_protocol::vocabulary::{LeaderEpoch, MonotonicMs, Offset, TimestampMs};
use varve_sabotage::{self as sabotage, Sabotage};

use crate::merge::MergeLimits;
use crate::store::RemotePartition;
use crate::upload::{Retention, RetentionPlan};

/// A record that compaction has removed leaves the copy after this time.
const COPY_AGE_MS_MAX: i64 = 24 * 3_600_000;
/// Records are given up only after they have been unreadable for this long, because an error of a disk can pass.
const UNREADABLE_MS_MIN: i64 = 60_000;

/// What the settings of a topic demand now.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub now: TimestampMs,
    /// `None` if nothing is uploaded.
    pub wait_ms_max: Option<i64>,
    /// `None` while cleanup is paused.
    pub retention: Option<Retention>,
    /// `retention.ms` and `retention.bytes`.
    pub limits: [Option<u64>; 2],
    pub merge: MergeLimits,
    pub purpose: Purpose,
    pub is_compacted: bool,
    /// Whether the topic itself has that setting, and not just by a default.
    pub may_skip_corrupt: bool,
}

/// Why a topic is uploaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The bucket serves the older records, and retention applies to it.
    Tier,
    /// The topic is tiered and compacted. Its replicas apply retention, and the copy follows their start.
    Copy,
    /// Like a copy, for a topic that is not tiered. It also follows a leader that has lost records.
    Backup,
}

/// A leader's log at one moment, beside its pointer.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogFacts {
    pub pointer: RemoteLog,
    pub log_start: Offset,
    /// The outcome of every transaction below it is known, and committed.
    pub stable_end: Offset,
    pub high_watermark: Offset,
    pub log_end: Offset,
    /// Until then, the stable end can be below the uploaded or the compacted records.
    pub is_high_watermark_current: bool,
    /// Compaction may have removed records below this offset.
    pub compacted_end: Offset,
    /// It may have removed tombstones below this one.
    pub cleaned_end: Offset,
    /// The epoch of the local record before the end of the pointer. Only needed for a backup.
    pub epoch_at_pointer: Option<LeaderEpoch>,
    /// Only needed for a compacted topic.
    pub size_bytes: u64,
    /// The whole segments from the end of the pointer on. An estimate could delete too much.
    pub bytes_after_pointer: u64,
    pub is_mirror: bool,
}

/// One change of a pointer: an upload, retention, or both.
#[derive(Clone, Copy, Debug)]
pub struct Task {
    pub at: RemotePartition,
    pub rules: Rules,
    pub uploads: bool,
}

/// What a broker knows about the uploads of one of its replicas. Each task starts from the pointer, so
/// nothing here must survive a restart.
#[derive(Debug, Default)]
pub struct UploadState {
    /// Since when records have waited, if the remote log still ends at this offset. Followers know it
    /// too, so that changes of the leader do not delay an upload.
    waiting_since: Option<(Offset, MonotonicMs)>,
    due_since: Option<MonotonicMs>,
    /// Since when the records after this end of the remote log have been unreadable.
    unreadable_since: Option<(Offset, MonotonicMs)>,
    requested: Option<Request>,
    /// The last request whose completion a controller has received.
    reported: u64,
    /// The result of the last task. It stays valid until the pointer moves.
    planned: Option<RetentionPlan>,
}

/// The last request for uploads that this broker has seen as the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Request {
    number: u64,
    epoch: LeaderEpoch,
    /// The log end at that time. All records that were acknowledged before the request are below it.
    end: Offset,
}

impl Rules {
    #[must_use]
    pub fn is_copied(&self) -> bool {
        self.purpose != Purpose::Tier
    }
}

impl LogFacts {
    /// Whether the next upload replaces lost objects, or an outdated copy.
    #[must_use]
    pub fn must_replace(&self, rules: &Rules) -> bool {
        let log = &self.pointer;
        if !rules.is_copied() {
            return log.is_copy() || (!log.lost().is_empty() && self.log_start <= log.lost().start);
        }
        let is_old = rules.now.0.saturating_sub(log.replaced_at.0) >= COPY_AGE_MS_MAX;
        let has_removed_records =
            log.size_bytes > self.size_bytes && (log.size_bytes / 2 > self.size_bytes || is_old);
        !self.can_continue_copy()
            // Its epochs and open transactions may be those of another log.
            || (log.is_backup() && !log.has_records())
            || (rules.is_compacted && has_removed_records)
    }

    /// Whether the log lacks the last record of its backup, or has another one there.
    #[must_use]
    pub fn has_diverged(&self) -> bool {
        let log = &self.pointer;
        log.is_backup()
            && log.has_records()
            && self.log_start < log.end
            && (self.log_end < log.end
                || log.is_abandoned()
                || self.epoch_at_pointer != log.end_epoch)
    }

    /// Whether tiering has been turned on, and can continue the backup without another upload.
    #[must_use]
    pub fn becomes_tier(&self, rules: &Rules) -> bool {
        let log = &self.pointer;
        rules.purpose == Purpose::Tier
            && log.can_become_tier()
            && !log.is_abandoned()
            && !self.has_diverged()
            && self.compacted_end <= log.log_start
            && self.high_watermark >= log.committed_end()
    }

    /// Whether the in-sync replicas have the records of a restored backup, so that no later leader has to load it.
    #[must_use]
    pub fn is_loaded(&self, rules: &Rules) -> bool {
        let log = &self.pointer;
        rules.purpose == Purpose::Backup
            && log.is_copy()
            && !log.is_backup()
            && self.high_watermark >= log.committed_end()
    }

    /// Whether a copy stays correct if the later records are added to it.
    #[must_use]
    pub fn can_continue_copy(&self) -> bool {
        let log = &self.pointer;
        log.lost().is_empty()
            && log.is_copy()
            && !log.is_abandoned()
            && !self.has_diverged()
            && (self.cleaned_end <= log.end || sabotage::is_on(Sabotage::CopyWithoutTombstones))
    }
}

impl Task {
    /// # Panics
    /// Unless `next` can follow the pointer that the task has started from.
    pub fn check_result(&self, next: &RemoteLog) {
        let old = &self.at.log;
        assert!(next.log_start >= old.log_start, "deleted records stay deleted");
        assert!(next.log_start <= next.end, "a remote log does not end before its start");
        if next.manifest == old.manifest {
            assert_eq!(next.end, old.end.max(next.log_start), "new records need a new manifest");
            return;
        }
        assert!(self.uploads, "retention alone writes no manifest");
        // The rule for garbage depends on this.
        assert_eq!(next.manifest.version, old.manifest.version + 1, "versions are consecutive");
        if next.replaced_at == old.replaced_at {
            assert!(next.end > old.end, "an upload adds or replaces records");
        }
    }
}

impl UploadState {
    /// On each replica: whether it has stable records after `uploaded_end`.
    pub fn on_visit(&mut self, uploaded_end: Offset, has_waiting: bool, now: MonotonicMs) {
        if !has_waiting {
            self.waiting_since = None;
        } else if self.waiting_since.is_none_or(|(end, _)| end != uploaded_end) {
            self.waiting_since = Some((uploaded_end, now));
        }
    }

    /// The replica does not lead, or its last task has succeeded.
    pub fn on_nothing_due(&mut self) {
        self.due_since = None;
    }

    /// Since when an upload has been due without success.
    #[must_use]
    pub fn due_since(&self) -> Option<MonotonicMs> {
        self.due_since
    }

    /// Notes the newest request, as the leader. Returns it if it is complete but not reported.
    pub fn on_request(
        &mut self,
        number: u64,
        at: &RemotePartition,
        facts: &LogFacts,
        rules: &Rules,
    ) -> Option<CompletedUpload> {
        // A later epoch needs no further upload for a request that is complete.
        let is_valid = |known: &Request| {
            known.number == number && (known.epoch == at.leader_epoch || self.reported == number)
        };
        let request = self.requested.filter(is_valid).unwrap_or(Request {
            number,
            epoch: at.leader_epoch,
            // A transaction of another cluster may never end here, and must not delay the backups.
            end: if facts.is_mirror { facts.stable_end } else { facts.log_end },
        });
        self.requested = (number > 0).then_some(request);
        let log = &at.log;
        let is_outdated =
            facts.has_diverged() || (!log.lost().is_empty() && facts.must_replace(rules));
        let is_complete =
            facts.log_start >= request.end || (log.end >= request.end && !is_outdated);
        (self.reported < number && is_complete).then_some(CompletedUpload {
            topic_id: at.name.topic_id,
            partition: at.name.partition,
            request: number,
        })
    }

    /// A controller has received the completion of this request.
    pub fn on_reported(&mut self, request: u64) {
        self.reported = request;
    }

    pub fn on_planned(&mut self, plan: RetentionPlan) {
        self.planned = Some(plan);
    }

    /// A task has failed to read the records after `uploaded_end`.
    pub fn on_unreadable(&mut self, uploaded_end: Offset, now: MonotonicMs) {
        if self.unreadable_since.is_none_or(|(end, _)| end != uploaded_end) {
            self.unreadable_since = Some((uploaded_end, now));
        }
    }

    /// The task that a leader needs now. `is_full` says whether a full segment is waiting.
    pub fn choose_task(
        &mut self,
        at: RemotePartition,
        facts: &LogFacts,
        rules: Rules,
        is_full: bool,
        now: MonotonicMs,
    ) -> Option<Task> {
        let log = &at.log;
        let is_due = |wait_ms| {
            self.waiting_since.is_some_and(|(_, since)| is_full || now - since >= wait_ms)
                || self.requested.is_some_and(|request| log.end < request.end.min(facts.stable_end))
                || (log.has_records() && facts.must_replace(&rules))
        };
        let uploads = rules.wait_ms_max.is_some_and(is_due) && facts.is_high_watermark_current;
        if !uploads {
            self.due_since = None;
        } else if self.due_since.is_none() {
            self.due_since = Some(now);
        }
        let retention = rules.retention.map(|retention| match log.is_copy() {
            // Tiering has just been turned on. The copy may have other records than the log.
            true => Retention::default(),
            false => Retention {
                remote_bytes_max: retention
                    .remote_bytes_max
                    .map(|all| all.saturating_sub(facts.bytes_after_pointer)),
                ..retention
            },
        });
        let moves_start = match retention.filter(|_| log.has_records()) {
            None => false,
            Some(_) if rules.is_copied() || log.is_copy() => facts.log_start > log.log_start,
            Some(retention) => facts.log_start > log.end || self.may_remove(log, retention),
        };
        let is_lasting = |(end, since)| end == log.end && now - since >= UNREADABLE_MS_MIN;
        let may_skip_corrupt =
            rules.may_skip_corrupt && self.unreadable_since.is_some_and(is_lasting);
        let rules = Rules { retention, may_skip_corrupt, ..rules };
        (uploads || moves_start || facts.is_loaded(&rules)).then_some(Task { at, rules, uploads })
    }

    /// Whether retention may move the start. Only a task can tell, unless the last one has seen this pointer.
    fn may_remove(&self, log: &RemoteLog, retention: Retention) -> bool {
        let first = self.planned.filter(|plan| plan.log == *log).and_then(|plan| plan.first);
        first.is_none_or(|first| retention.removes(&first, log.size_bytes))
    }
}

#[cfg(test)]
mod tests;
