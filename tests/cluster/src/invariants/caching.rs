//! With `write.caching`, a power cut may lose the latest records. After it is disabled, everything
//! that a replica reports as durable must survive a crash, with all records before it.
//!
//! Committed records of such a topic may be lost, so the other invariants ignore the topic.

use std::collections::{BTreeMap, BTreeSet};

use varve_metadata::MetadataImage;
use varve_protocol::vocabulary::{BrokerId, TopicId, TopicIdPartition};

use super::replica_log::Records;
use super::seen::SeenReplica;
use super::settings::values;
use super::{CheckResult, violated};
use crate::coverage::{Branch, Coverage};

const SETTING: &str = "write.caching";

/// What must survive on replicas whose topics use `write.caching` at times.
#[derive(Debug, Default)]
pub(super) struct Caching {
    topics: BTreeSet<TopicId>,
    /// The brokers whose disk has ever been damaged.
    pub(super) damaged: BTreeSet<BrokerId>,
    replicas: BTreeMap<(TopicIdPartition, BrokerId), ReplicaState>,
}

#[derive(Clone, Copy, Debug, Default)]
struct ReplicaState {
    run: u64,
    created_version: u64,
    durable_end: i64,
    /// The log must survive up to this offset.
    kept: i64,
}

impl Caching {
    pub(super) fn is_cached(&self, tp: TopicIdPartition) -> bool {
        self.topics.contains(&tp.topic_id)
    }

    /// The newest metadata shows which topics have the setting.
    pub(super) fn on_image(&mut self, image: &MetadataImage) {
        let has_setting =
            image.stored_topics().filter(|topic| values(image, topic).boolean(SETTING));
        self.topics.extend(has_setting.map(|topic| topic.id));
        // A replica that is added again starts with an empty log.
        self.replicas
            .retain(|(tp, id), _| image.partition(tp).is_some_and(|it| it.replicas.contains(id)));
    }

    /// A power cut or a disk fault interrupted a step, which may have been truncating a log.
    pub(super) fn on_interrupted(&mut self, id: BrokerId) {
        let own = self.replicas.iter_mut().filter(|((_, owner), _)| *owner == id);
        own.for_each(|(_, replica)| replica.kept = 0);
    }

    pub(super) fn check(
        &mut self,
        SeenReplica { seen, tp, view }: SeenReplica<'_>,
        records: Records<'_>,
        coverage: &mut Coverage,
    ) -> CheckResult {
        let syncs = seen.in_effect.iter().all(|image| {
            let setting = image.stored_topic(tp.topic_id).and_then(|it| it.configs.get(SETTING));
            setting.is_some_and(|on| on == "false")
        });
        let (start, durable_end, end) = (view.log.0, view.log.1.0, view.log.2.0);
        let replica = self.replicas.entry((tp, seen.id)).or_default();
        if replica.run == seen.run && replica.created_version != view.created_version {
            *replica = ReplicaState::default();
        }
        if replica.run != seen.run {
            let is_whole = start.0 == end || records(&tp, start).1;
            // The simulator does not wait for the repair of these logs, which may have no copy.
            if (end < replica.kept || !is_whole) && !self.damaged.contains(&seen.id) {
                let what = format!("{tp} on {}: {replica:?}, now {:?}", seen.id, view.log);
                return violated(
                    "records that are durable without write.caching survive a crash",
                    what,
                );
            }
            if replica.kept > 0 {
                coverage.hit(Branch::DurableAfterCaching);
            }
            *replica = ReplicaState { kept: replica.kept, durable_end, ..ReplicaState::default() };
        }
        (replica.run, replica.created_version) = (seen.run, view.created_version);
        if syncs && durable_end > replica.durable_end {
            replica.kept = replica.kept.max(durable_end);
        }
        replica.durable_end = durable_end;
        // A follower may truncate what its leader does not have.
        replica.kept = replica.kept.min(end);
        Ok(())
    }
}
