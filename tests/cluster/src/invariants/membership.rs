//! The partitions in the newest metadata: the leader is in the ISR, epochs increase,
//! each change has its own partition epoch (KIP-497), and a broker that restarts leaves every
//! ISR unless it has the only replica (KIP-903).

use std::collections::BTreeSet;
use std::sync::Arc;

use varve_metadata::{MetadataImage, PartitionImage};
use varve_partition::shard::ReplicaRole;
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};

use super::ejection::Ejections;
use super::moves::{check_moves, is_displaced, replaceable_replicas};
use super::settings::values;
use super::{CheckResult, Seen, Violation, violated};
use crate::coverage::{Branch, Coverage};
use crate::process::ReplicaView;

/// The newest metadata of any broker.
#[derive(Debug, Default)]
pub struct Newest {
    /// The index of the last entry that it contains.
    pub index: u64,
    pub image: Arc<MetadataImage>,
    /// How often the replicas of a partition, or their order, have changed.
    pub move_count: u64,
    /// The pinned replicas that the controller has had a reason to move, since their last return
    /// and since [`Self::on_balanced`].
    pub replaceable: BTreeSet<(TopicIdPartition, BrokerId)>,
    ejections: Ejections,
}

impl Newest {
    /// Whether a broker is in the ISR of a partition.
    #[must_use]
    pub fn holds(&self, tp: TopicIdPartition, id: BrokerId) -> bool {
        self.image.partition(&tp).is_some_and(|partition| partition.isr.contains(&id))
    }

    /// The `min.insync.replicas` of a partition, unless it is deleted.
    #[must_use]
    pub fn min_in_sync(&self, tp: TopicIdPartition) -> Option<usize> {
        let topic = self.image.stored_topic(tp.topic_id)?;
        let factor = topic.partition(tp.partition)?.replication_factor();
        Some(values(&self.image, topic).min_in_sync().replicas(factor).min(factor))
    }

    /// Whether a broker is registered and fenced.
    #[must_use]
    pub fn is_fenced(&self, id: BrokerId) -> bool {
        self.image.broker(id).is_some_and(|broker| broker.is_fenced)
    }

    /// Whether a broker has lost its lease for a partition: it is fenced, or an ejection has deposed it.
    #[must_use]
    pub fn has_lost_lease(&self, tp: TopicIdPartition, id: BrokerId) -> bool {
        self.is_fenced(id) || self.ejections.has_deposed(tp, id)
    }

    #[must_use]
    pub fn is_leader(&self, tp: TopicIdPartition, id: BrokerId) -> bool {
        self.image.partition(&tp).and_then(|partition| partition.leader) == Some(id)
    }

    /// Whether a replica is the leader in the newest epoch, according to its broker.
    #[must_use]
    pub fn is_led_by(&self, tp: TopicIdPartition, view: &ReplicaView) -> bool {
        let epoch = self.image.partition(&tp).map(|partition| partition.leader_epoch);
        view.role.name == ReplicaRole::Leader && epoch == Some(view.role.leader_epoch)
    }

    /// Whether a replica is not in sync and follows a deposed leader.
    #[must_use]
    pub fn follows_deposed_leader(
        &self,
        tp: TopicIdPartition,
        id: BrokerId,
        view: &ReplicaView,
    ) -> bool {
        let epoch = self.image.partition(&tp).map(|partition| partition.leader_epoch);
        !self.holds(tp, id) && epoch > Some(view.role.leader_epoch)
    }

    /// The controller has nothing left to move. A later move needs a reason that still exists.
    pub fn on_balanced(&mut self) {
        self.replaceable.retain(|(tp, id)| is_displaced(&self.image, *tp, *id));
        self.replaceable.extend(replaceable_replicas(&self.image));
    }

    /// Updates the newest metadata. Returns whether it was newer.
    pub(super) fn on_image(
        &mut self,
        seen: &Seen,
        coverage: &mut Coverage,
    ) -> Result<bool, Violation> {
        if seen.metadata.status.applied <= self.index {
            return Ok(false);
        }
        let new = Arc::clone(&seen.metadata.image);
        let old = std::mem::replace(&mut self.image, Arc::clone(&new));
        let steps = seen.metadata.status.applied - self.index;
        self.index = seen.metadata.status.applied;
        self.ejections.on_image(&old, &new, steps, coverage)?;
        check_moves(&old, &new, steps, coverage, &mut self.move_count)?;
        // A return ends the excuse. The end of its reason does not: a move may be planned already.
        self.replaceable
            .retain(|(tp, id)| !is_displaced(&old, *tp, *id) || is_displaced(&new, *tp, *id));
        self.replaceable.extend(replaceable_replicas(&new));
        for broker in new.brokers() {
            let before = old.broker(broker.id);
            if before.is_none() && !seen.metadata.status.membership.voters.contains(&broker.id) {
                coverage.hit(Branch::Learner);
            }
            let was_fenced = before.is_none_or(|before| before.is_fenced);
            match (was_fenced, broker.is_fenced) {
                (false, true) => coverage.hit(Branch::Fenced),
                (true, false) => coverage.hit(Branch::Unfenced),
                _ => {}
            }
        }
        for topic in new.stored_topics() {
            for (tp, partition) in topic.topic_id_partitions().zip(&topic.partitions) {
                check(tp, old.partition(&tp), partition, coverage)?;
                if steps == 1 {
                    check_restarts(&old, &new, tp, partition)?;
                }
            }
        }
        Ok(true)
    }
}

fn check(
    tp: TopicIdPartition,
    before: Option<&PartitionImage>,
    now: &PartitionImage,
    coverage: &mut Coverage,
) -> CheckResult {
    if now.isr.iter().any(|id| !now.replicas.contains(id)) {
        return violated("the ISR is a subset of the replicas", format!("{tp}: {now:?}"));
    }
    if now.leader.is_some_and(|leader| !now.isr.contains(&leader)) {
        return violated("the leader is in sync", format!("{tp}: {now:?}"));
    }
    let Some(before) = before else { return Ok(()) };
    match (before.is_reassigning(), now.is_reassigning()) {
        (false, true) => coverage.hit(Branch::Reassigning),
        (true, false) => coverage.hit(Branch::Reassigned),
        _ => {}
    }
    // The pointer to the bucket has its own version, and trims and the state of a mirror do not concern replication.
    let rest = || PartitionImage {
        remote: before.remote,
        trims: before.trims.clone(),
        mirror: before.mirror,
        ..now.clone()
    };
    let has_changed = before != now && *before != rest();
    if before.leader_epoch > now.leader_epoch
        || before.partition_epoch > now.partition_epoch
        || (has_changed && before.partition_epoch == now.partition_epoch)
    {
        return violated("each change increases the epoch", format!("{tp}: {before:?}, {now:?}"));
    }
    if before.leader != now.leader {
        if before.leader_epoch == now.leader_epoch {
            let what = format!("{tp}: {before:?}, {now:?}");
            return violated("there is one leader per epoch", what);
        }
        coverage.hit(match now.leader {
            Some(_) => Branch::LeaderMoved,
            None => Branch::Leaderless,
        });
    }
    let is_new = |id: &BrokerId| !before.isr.contains(id);
    if now.isr.iter().any(is_new) {
        coverage.hit(Branch::IsrGrown);
    }
    if now.isr.len() < before.isr.len() {
        coverage.hit(if now.isr.len() == 1 { Branch::IsrAlone } else { Branch::IsrShrunk });
    }
    Ok(())
}

fn check_restarts(
    old: &MetadataImage,
    new: &MetadataImage,
    tp: TopicIdPartition,
    partition: &PartitionImage,
) -> CheckResult {
    for id in partition.isr.iter().filter(|_| partition.replicas.len() > 1) {
        let (Some(before), Some(now)) = (old.broker(*id), new.broker(*id)) else { continue };
        if before.incarnation != now.incarnation {
            let what = format!("{tp}: broker {id} has just registered again; {partition:?}");
            return violated("a restarted broker is not in sync", what);
        }
    }
    Ok(())
}
