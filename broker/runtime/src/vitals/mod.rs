//! The state of a broker's disk and threads, on which the broker decides.
//!
//! Metrics export some of it, but nothing is read back from them. No method uses the disk.

mod syncs;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use varve_protocol::vocabulary::{MonotonicMs, TopicIdPartition};
use varve_storage::config::RecoveredLogs;
use varve_storage::{DiskSpace, Inodes};

pub use syncs::{FinishedSyncs, Syncs};

/// All threads of a broker share one.
#[derive(Debug, Default)]
pub struct Vitals {
    /// Group commits, and probes of the disk.
    pub syncs: Syncs,
    pub recovery: RecoveryProgress,
    appended_bytes: AtomicU64,
    /// Held for a copy or an assignment.
    disk: Mutex<DiskState>,
    /// Held for a copy or an update, and taken before `disk`.
    unreadable_logs: Mutex<BTreeSet<TopicIdPartition>>,
    /// Held for a copy or an assignment.
    runtime_heartbeat: Mutex<Option<MonotonicMs>>,
}

/// The data directory, as last measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskState {
    pub free_bytes: u64,
    pub total_bytes: u64,
    pub inodes: Option<Inodes>,
    pub space: SpaceLevel,
    /// Writes fail although the file system reports free space. `free_bytes` is 0 then.
    pub is_exhausted: bool,
    /// The number of logs with an unreadable range.
    pub unreadable_logs: u64,
    /// The number of logs whose last round of compaction has failed.
    pub failed_compactions: u64,
    pub set_aside: SetAsideSize,
    /// About the size of the records that are stored only for an undo.
    pub kept_bytes: u64,
}

impl DiskState {
    #[must_use]
    pub fn figures(&self) -> DiskSpace {
        let Self { free_bytes, total_bytes, inodes, .. } = *self;
        DiskSpace { free_bytes, total_bytes, inodes }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SetAsideSize {
    pub items: u64,
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SpaceLevel {
    #[default]
    Enough,
    Low,
    /// The broker rejects records.
    Full,
}

/// The progress of log recovery at the start.
#[derive(Debug, Default)]
pub struct RecoveryProgress {
    pub logs: RecoveredLogs,
    is_finished: AtomicBool,
}

impl Vitals {
    #[must_use]
    pub fn disk(&self) -> DiskState {
        *self.disk.lock()
    }

    /// Whether tiered records must leave the disk early.
    #[must_use]
    pub fn is_space_low(&self) -> bool {
        self.disk().space != SpaceLevel::Enough
    }

    pub fn on_space_measured(&self, space: DiskSpace, level: SpaceLevel, is_exhausted: bool) {
        let mut disk = self.disk.lock();
        disk.free_bytes = space.free_bytes;
        disk.total_bytes = space.total_bytes;
        disk.inodes = space.inodes;
        disk.space = level;
        disk.is_exhausted = is_exhausted;
    }

    pub fn on_kept_measured(&self, bytes: u64) {
        self.disk.lock().kept_bytes = bytes;
    }

    pub fn on_set_aside_measured(&self, size: SetAsideSize) {
        self.disk.lock().set_aside = size;
    }

    /// Replaces the logs that one shard has `reported` with `logs`.
    pub fn on_unreadable_logs(
        &self,
        reported: &mut Vec<TopicIdPartition>,
        logs: Vec<TopicIdPartition>,
    ) {
        let mut all = self.unreadable_logs.lock();
        for log in std::mem::replace(reported, logs) {
            all.remove(&log);
        }
        all.extend(reported.iter());
        self.disk.lock().unreadable_logs = all.len() as u64;
    }

    /// The logs with an unreadable range.
    #[must_use]
    pub fn unreadable_logs(&self) -> BTreeSet<TopicIdPartition> {
        self.unreadable_logs.lock().clone()
    }

    /// Replaces the number that one shard has `reported` with `count`.
    pub fn on_failed_compactions(&self, reported: &mut u64, count: u64) {
        let total = &mut self.disk.lock().failed_compactions;
        *total = *total + count - std::mem::replace(reported, count);
    }

    pub fn on_appended(&self, bytes: u64) {
        self.appended_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// The size of all batches that clients and leaders have sent to the shards.
    #[must_use]
    pub fn appended_bytes(&self) -> u64 {
        self.appended_bytes.load(Ordering::Relaxed)
    }

    /// The runtime that handles requests calls this at each [`Syncs::HEARTBEAT_INTERVAL`].
    pub fn on_runtime_heartbeat(&self, now: MonotonicMs) {
        self.syncs.on_heartbeat();
        *self.runtime_heartbeat.lock() = Some(now);
    }

    /// The time of the last such call. `None` while the broker starts.
    #[must_use]
    pub fn runtime_heartbeat(&self) -> Option<MonotonicMs> {
        *self.runtime_heartbeat.lock()
    }
}

impl RecoveryProgress {
    pub fn finish(&self) {
        self.is_finished.store(true, Ordering::Release);
    }

    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.is_finished.load(Ordering::Acquire)
    }
}

/// Space is low while less than 5 % of the disk, or less than twice the minimum, is free.
#[must_use]
pub fn low_space_bytes(space: DiskSpace, free_bytes_min: u64) -> u64 {
    (space.total_bytes / 20).max(free_bytes_min.saturating_mul(2))
}

/// Space is also low while less than 5 % of the inodes are free.
#[must_use]
pub fn low_inodes(inodes: Inodes) -> u64 {
    inodes.total / 20
}
