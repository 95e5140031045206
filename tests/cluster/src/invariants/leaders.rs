//! Each leader epoch has only one leader. The leader is in its own ISR.

use std::collections::BTreeMap;

use varve_partition::shard::ReplicaRole;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, TopicIdPartition};

use super::{CheckResult, Seen, violated};
use crate::process::ReplicaView;

#[derive(Debug, Default)]
pub(super) struct Leaders {
    leaders: BTreeMap<(TopicIdPartition, LeaderEpoch), (BrokerId, u64)>,
}

impl Leaders {
    pub(super) fn check(
        &mut self,
        seen: &Seen,
        tp: TopicIdPartition,
        view: &ReplicaView,
    ) -> CheckResult {
        if view.role.name != ReplicaRole::Leader {
            return Ok(());
        }
        let epoch = view.role.leader_epoch;
        let own = (seen.id, seen.run);
        let known = *self.leaders.entry((tp, epoch)).or_insert(own);
        // A process that restarts must not continue in its old epoch either, because records that
        // it wrote but did not sync are lost (KIP-320).
        if known != own {
            let what = format!("{tp}, epoch {epoch}: {known:?} and {own:?}");
            return violated("there is one leader per epoch", what);
        }
        if !view.isr.as_ref().is_some_and(|isr| isr.members().contains(&seen.id)) {
            let what = format!("{tp}: {} leads with {:?}", seen.id, view.isr);
            return violated("the leader is in sync", what);
        }
        Ok(())
    }
}
