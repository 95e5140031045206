//! Watches the free space of the simulated disk, like the task in `broker::space`.

use varve_protocol::vocabulary::TimestampMs;
use varve_storage::{AppendOrigin, Disk, SimDisk, expire_set_aside};

/// The interval of the measurements.
const MEASURE_MS: i64 = 500;
/// The interval of attempts to create logs that failed because the disk was full.
const RETRY_MS: i64 = 5_000;

/// Measures the free space, and decides when to retry the creation of logs.
#[derive(Debug)]
pub(super) struct DiskSpaceMonitor {
    is_low: bool,
    measured_ms: i64,
    retried_ms: i64,
}

impl DiskSpaceMonitor {
    pub(super) fn new(now_ms: i64) -> Self {
        Self { is_low: false, measured_ms: now_ms, retried_ms: now_ms }
    }

    /// Measures the free space if it is time. Returns whether to retry the creation of logs.
    pub(super) fn measure(&mut self, disk: &SimDisk, now_ms: i64, wall: TimestampMs) -> bool {
        if now_ms - self.measured_ms < MEASURE_MS {
            return false;
        }
        self.measured_ms = now_ms;
        let guard = disk.space_guard();
        // Ignore errors: the simulator detects a failed disk itself. Data that is set aside does not
        // expire within a run, but a full disk removes it.
        let _ = expire_set_aside(disk, i64::MAX, wall);
        let _ = guard.measure(disk);
        let is_low = guard.refuses(AppendOrigin::Leader);
        let has_room_again = std::mem::replace(&mut self.is_low, is_low) && !is_low;
        let is_retry_due = has_room_again || now_ms - self.retried_ms >= RETRY_MS;
        if is_retry_due {
            self.retried_ms = now_ms;
        }
        is_retry_due
    }
}
