//! An ejection never takes an in-sync set below `min.insync.replicas`, and the broker has no lease
//! for the leaderships that it loses.

use std::collections::BTreeMap;

use varve_metadata::{BrokerFault, MetadataImage};
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};

use super::settings::values;
use super::{CheckResult, violated};
use crate::coverage::{Branch, Coverage};

/// The leader that an ejection has deposed, until it leads the partition again.
#[derive(Debug, Default)]
pub(super) struct Ejections(BTreeMap<TopicIdPartition, BrokerId>);

impl Ejections {
    pub(super) fn has_deposed(&self, tp: TopicIdPartition, id: BrokerId) -> bool {
        self.0.get(&tp) == Some(&id)
    }

    /// Only if the images are one entry apart can their difference be blamed on an ejection.
    pub(super) fn on_image(
        &mut self,
        old: &MetadataImage,
        new: &MetadataImage,
        entry_count: u64,
        coverage: &mut Coverage,
    ) -> CheckResult {
        if entry_count > 1 {
            self.0.clear();
            return Ok(());
        }
        self.0.retain(|tp, id| new.partition(tp).is_some_and(|it| it.leader != Some(*id)));
        for broker in new.brokers() {
            let was_ejected = old.broker(broker.id).is_none_or(|it| it.ejected_for.is_some());
            coverage.hit(match broker.ejected_for.filter(|_| !was_ejected) {
                None => continue,
                Some(BrokerFault::HungDisk) => Branch::EjectedForHungDisk,
                Some(BrokerFault::SlowDisk) => Branch::EjectedForSlowDisk,
                Some(BrokerFault::SlowLink) => Branch::EjectedForSlowLink,
                Some(_) => Branch::EjectedForUnusableDisk,
            });
            self.on_ejected(broker.id, old, new)?;
        }
        Ok(())
    }

    fn on_ejected(
        &mut self,
        id: BrokerId,
        old: &MetadataImage,
        new: &MetadataImage,
    ) -> CheckResult {
        let is_hung = new.broker(id).and_then(|it| it.ejected_for) == Some(BrokerFault::HungDisk);
        for topic in new.stored_topics() {
            let min = values(new, topic).min_in_sync();
            for (tp, now) in topic.topic_id_partitions().zip(&topic.partitions) {
                let before = old.partition(&tp).expect("an ejection creates no partition");
                let least = min.replicas(now.replication_factor());
                // Such a partition acknowledges nothing, and gets a leader only by an election.
                let is_stuck = is_hung && before.isr == [id] && least > 1 && !before.elr.is_empty();
                if now.isr.len() < before.isr.len().min(least) && !is_stuck {
                    let what = format!("{tp}: {before:?}, {now:?}");
                    return violated("an ejection keeps the minimum of in-sync replicas", what);
                }
                if before.leader == Some(id) && now.leader != Some(id) {
                    self.0.insert(tp, id);
                }
            }
        }
        Ok(())
    }
}
