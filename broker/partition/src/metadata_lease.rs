//! Limits how long a broker may remove data by the settings that it has.
//!
//! A broker that is cut off, or slow to apply metadata, may have a retention that an operator has lifted. The
//! controller therefore responds to each heartbeat with its commit index, once a majority has confirmed that it
//! still leads. A broker that has applied this index has every setting from before that heartbeat.

use std::collections::VecDeque;

use parking_lot::Mutex;
use varve_protocol::vocabulary::MonotonicMs;
use varve_sabotage::{self as sabotage, Sabotage};

/// No broker begins to remove data by a setting that was replaced this long ago. Kafka has no such limit.
pub const DURATION_MS: i64 = 1_000;

/// Until when the metadata of this broker counts as current. The default is for a broker without a cluster, and
/// never ends.
#[derive(Debug, Default)]
pub struct MetadataLease {
    /// `None` without other brokers. Held for a comparison or a renewal.
    grants: Mutex<Option<Grants>>,
}

#[derive(Debug, Default)]
struct Grants {
    until: Option<MonotonicMs>,
    /// Commit indexes that are not applied yet, oldest first, each with the end of its lease.
    pending: VecDeque<(u64, MonotonicMs)>,
}

impl MetadataLease {
    /// This broker is part of a cluster. It has no lease until the controller grants one.
    pub fn require_controller(&self) {
        *self.grants.lock() = Some(Grants::default());
    }

    /// The confirmed controller has responded with `commit_index` to a heartbeat from `sent_at`.
    pub fn on_granted(&self, commit_index: u64, sent_at: MonotonicMs) {
        let Some(grants) = &mut *self.grants.lock() else { return };
        grants.pending.retain(|(_, until)| *until > sent_at);
        grants.pending.push_back((commit_index, sent_at.after(DURATION_MS)));
    }

    /// The logs have the settings of all metadata up to this index.
    pub fn on_applied(&self, applied_index: u64) {
        let Some(grants) = &mut *self.grants.lock() else { return };
        while let Some((_, until)) =
            grants.pending.pop_front_if(|(index, _)| *index <= applied_index)
        {
            grants.until = Some(until);
        }
    }

    /// Whether retention, compaction and expiry may begin to remove data now.
    pub fn holds(&self, now: MonotonicMs) -> bool {
        self.grants.lock().as_ref().is_none_or(|grants| Some(now) < grants.until)
            || sabotage::is_on(Sabotage::CleanUpWithoutLease)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_begins_when_its_metadata_is_applied_and_counts_from_its_heartbeat() {
        let lease = MetadataLease::default();
        assert!(lease.holds(MonotonicMs(0)));
        lease.require_controller();
        lease.on_granted(7, MonotonicMs(100));
        lease.on_granted(9, MonotonicMs(300));
        lease.on_applied(6);
        assert!(!lease.holds(MonotonicMs(400)));
        lease.on_applied(8);
        assert!(lease.holds(MonotonicMs(1_099)));
        assert!(!lease.holds(MonotonicMs(1_100)));
        lease.on_applied(9);
        assert!(lease.holds(MonotonicMs(1_100)));
    }

    #[test]
    fn each_grant_waits_for_its_metadata_and_the_newest_applied_one_counts() {
        let lease = MetadataLease::default();
        lease.require_controller();
        assert!(!lease.holds(MonotonicMs(0)));
        lease.on_granted(7, MonotonicMs(100));
        lease.on_granted(7, MonotonicMs(300));
        lease.on_applied(7);
        lease.on_granted(8, MonotonicMs(500));
        assert!(lease.holds(MonotonicMs(1_299)));
        assert!(!lease.holds(MonotonicMs(1_300)));
    }
}
