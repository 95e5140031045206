//! The metrics of the metadata quorum.

use varve_runtime::metrics::{Exposition, Kind};

use super::handle::MetadataHandle;

impl MetadataHandle {
    /// Writes the series of the quorum.
    #[expect(clippy::disallowed_methods, reason = "exports metrics")]
    pub fn write_quorum(&self, out: &mut Exposition) {
        let status = self.quorum_status();
        let metrics = &self.shared.metrics;
        let name = "varve_controller_active";
        out.family(name, Kind::Gauge, "1 if this broker is the active controller.");
        out.count(name, &[], self.is_controller().into());
        let gauges = [
            ("varve_raft_term", "Current term of the metadata quorum.", status.role.term),
            ("varve_raft_commit_index", "Index of the last committed entry.", status.commit),
            ("varve_raft_applied_index", "Index of the last applied entry.", self.applied_index()),
            ("varve_raft_last_log_index", "Index of the last entry in the log.", status.last),
            (
                "varve_history_operations",
                "Operations in the history. At its limit, some can no longer be undone.",
                self.image().history().count() as u64,
            ),
        ];
        for (name, help, value) in gauges {
            out.family(name, Kind::Gauge, help);
            out.count(name, &[], value);
        }
        let name = "varve_raft_leader_changes_total";
        out.family(name, Kind::Counter, "Leader changes of the metadata quorum.");
        out.count(name, &[], metrics.leader_changes.value());
        let name = "varve_raft_append_duration_seconds";
        out.family(name, Kind::Histogram, "Time to write and sync entries of the metadata log.");
        metrics.append_duration.write(out, name, &[]);
        if status.role.is_leader {
            let name = "varve_raft_peer_lag_entries";
            out.family(
                name,
                Kind::Gauge,
                "Entries that a member is behind the leader of the metadata quorum.",
            );
            for (peer, matched) in &status.matched {
                let lag = status.last.saturating_sub(*matched);
                out.count(name, &[("peer", &peer.to_string())], lag);
            }
        }
    }
}
