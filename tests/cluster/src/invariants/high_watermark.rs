//! A leader's high watermark advances only to an offset that every member of committed ∪
//! pending ISR has reported as durable in this epoch, and really has. It never goes back while the
//! process runs and is in sync. A replica that is not in sync may start again, with the batch that
//! contains the start of the leader's log.

use std::collections::BTreeMap;

use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, TopicIdPartition};

use super::membership::Newest;
use super::replica_log::Replicas;
use super::seen::SeenReplica;
use super::{CheckResult, violated};

const NAME: &str = "the high watermark is durable on all in-sync replicas";

/// The run of the process and the log, the leader epoch, and the high watermark.
type Known = ((u64, u64), LeaderEpoch, i64);

#[derive(Debug, Default)]
pub(super) struct HighWatermarks {
    known: BTreeMap<(TopicIdPartition, BrokerId), Known>,
}

impl HighWatermarks {
    /// Removes the replicas of a broker, except those in `keep`.
    pub(super) fn retain(&mut self, id: BrokerId, keep: &[TopicIdPartition]) {
        self.known.retain(|(tp, owner), _| *owner != id || keep.contains(tp));
    }

    pub(super) fn check(
        &mut self,
        SeenReplica { seen, tp, view }: SeenReplica<'_>,
        replicas: &Replicas,
        newest: &Newest,
    ) -> CheckResult {
        let positions = view.positions;
        let high_watermark = positions.high_watermark.0;
        let now = ((seen.run, view.created_version), view.role.leader_epoch, high_watermark);
        let before = self.known.insert((tp, seen.id), now);
        let in_run = before.filter(|(run, ..)| *run == (seen.run, view.created_version));
        if let Some((.., before)) = in_run
            && high_watermark < before
            && newest.holds(tp, seen.id)
        {
            let what = format!("{tp} on {}: from {before} to {high_watermark}", seen.id);
            return violated("the high watermark never decreases", what);
        }
        let (_, durable, end) = view.log;
        if positions.durable_end > durable
            || positions.log_end != end
            || positions.durable_end > end
        {
            let what = format!("{tp} on {}: {positions:?}, the log: {:?}", seen.id, view.log);
            return violated("the positions of a replica match its log", what);
        }
        let Some(isr) = &view.isr else { return Ok(()) };
        let has_risen = in_run.is_some_and(|(_, epoch, before)| {
            epoch == view.role.leader_epoch && before < high_watermark
        });
        if !has_risen {
            return Ok(());
        }
        for member in isr.maximal().filter(|member| *member != seen.id) {
            let reported = view
                .reported
                .iter()
                .find(|(id, _)| *id == member)
                .and_then(|(_, reported)| *reported);
            let known = replicas.get(tp, member).filter(|log| !log.has_unknown_end);
            let holds = known.map_or(0, |log| log.durable);
            // A replica that has left the ISR may be gone, even if this leader does not know it
            // yet.
            let counts = known.is_some() && newest.holds(tp, member);
            if reported.is_none_or(|reported| reported.0 < high_watermark)
                || (counts && holds < high_watermark)
            {
                let what = format!(
                    "{tp} on {}: high watermark {high_watermark}, but {member} reported \
                     {reported:?} and has {holds}",
                    seen.id
                );
                return violated(NAME, what);
            }
        }
        Ok(())
    }
}
