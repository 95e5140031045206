//! What retention and compaction may do to one log, and when.

use varve_protocol::vocabulary::Offset;

/// The limits of retention and compaction. Times are on the shard's clock.
#[derive(Debug)]
pub(crate) struct Cleanup {
    /// See [`Log::set_cleanup_limit`](super::Log::set_cleanup_limit).
    limit: Option<Offset>,
    /// See [`Log::set_leader`](super::Log::set_leader).
    is_leader: bool,
    /// The next retention check may remove the expired segments below this offset.
    allowed_end: Option<Offset>,
    retention_due_ms: i64,
    compaction_due_ms: i64,
}

impl Cleanup {
    pub(super) fn new() -> Self {
        Self {
            limit: None,
            is_leader: true,
            allowed_end: None,
            retention_due_ms: 0,
            compaction_due_ms: 0,
        }
    }

    pub(super) fn limit(&self, durable_end: Offset) -> Offset {
        self.limit.map_or(durable_end, |limit| limit.min(durable_end))
    }

    pub(super) fn set_limit(&mut self, limit: Offset) {
        self.limit = Some(limit);
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.is_leader
    }

    pub(super) fn set_leader(&mut self, is_leader: bool) {
        if std::mem::replace(&mut self.is_leader, is_leader) != is_leader {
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
