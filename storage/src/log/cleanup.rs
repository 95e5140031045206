//! What retention and compaction may do to one log, and when.

use varve_protocol::vocabulary::{Offset, Retention};

/// The limits of retention and compaction. Times are on the shard's clock.
#[derive(Debug)]
pub(crate) struct Cleanup {
    /// See [`Log::set_cleanup`](super::Log::set_cleanup).
    limit: Option<Offset>,
    retention: Retention,
    /// The next retention check may remove the expired segments below this offset.
    allowed_end: Option<Offset>,
    retention_due_ms: i64,
    compaction_due_ms: i64,
}

impl Cleanup {
    pub(super) fn new() -> Self {
        Self {
            limit: None,
            retention: Retention::Delete,
            allowed_end: None,
            retention_due_ms: 0,
            compaction_due_ms: 0,
        }
    }

    pub(super) fn limit(&self, durable_end: Offset) -> Offset {
        self.limit.map_or(durable_end, |limit| limit.min(durable_end))
    }

    pub(crate) fn retention(&self) -> Retention {
        self.retention
    }

    pub(super) fn set(&mut self, limit: Offset, retention: Retention) {
        self.limit = Some(limit);
        if std::mem::replace(&mut self.retention, retention) != retention {
            self.request_retention();
        }
    }

    pub(super) fn allow_retention(&mut self, before: Offset) {
        self.allowed_end = Some(before);
        self.request_retention();
    }

    pub(crate) fn take_allowed_end(&mut self) -> Option<Offset> {
        self.allowed_end.take()
    }

    /// The time of the next retention check.
    pub(crate) fn retention_due_ms(&self) -> i64 {
        self.retention_due_ms
    }

    pub(crate) fn delay_retention(&mut self, due_ms: i64) {
        self.retention_due_ms = due_ms;
    }

    /// Makes the next retention check due at once.
    pub(super) fn request_retention(&mut self) {
        self.retention_due_ms = 0;
    }

    /// After a failed round of compaction, the next one starts no earlier than this.
    pub(crate) fn compaction_due_ms(&self) -> i64 {
        self.compaction_due_ms
    }

    pub(crate) fn delay_compaction(&mut self, due_ms: i64) {
        self.compaction_due_ms = due_ms;
    }
}
