//! The last stable offset of a leader never goes back. Otherwise, a `read_committed` consumer could
//! have read records of a transaction that is still open (KIP-98).

use std::collections::BTreeMap;

use varve_partition::shard::ReplicaRole;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, TopicIdPartition};

use super::{CheckResult, Seen, violated};
use crate::process::ReplicaView;

/// The run of the process and the log, and the leader epoch.
type Term = (u64, u64, LeaderEpoch);

#[derive(Debug, Default)]
pub(super) struct LastStable {
    known: BTreeMap<(TopicIdPartition, BrokerId), (Term, i64)>,
}

impl LastStable {
    pub(super) fn check(
        &mut self,
        seen: &Seen,
        tp: TopicIdPartition,
        view: &ReplicaView,
    ) -> CheckResult {
        if view.role.name != ReplicaRole::Leader {
            return Ok(());
        }
        let term = (seen.run, view.created_version, view.role.leader_epoch);
        let now = view.positions.last_stable.0;
        let known = self.known.insert((tp, seen.id), (term, now));
        if let Some((_, before)) = known.filter(|(known, _)| *known == term)
            && now < before
        {
            let what = format!("{tp} on {}: from {before} to {now}", seen.id);
            return violated("the last stable offset of a leader never decreases", what);
        }
        Ok(())
    }
}
