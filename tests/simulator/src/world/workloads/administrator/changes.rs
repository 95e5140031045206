//! The changes that the administrator requests.

use varve_metadata::TRANSACTION_STATE;
use varve_metadata::topic_config::UNDO_RETENTION;
use varve_protocol::messages::create_topics::CreatableTopic;
use varve_protocol::vocabulary::TopicIdPartition;

use super::requests::new_topic;
use super::{BROKER_RESOURCE, KEYED_TOPIC, TOPIC};
use crate::world::workloads::clients::ClientEvent;
use crate::world::workloads::operations::CACHED_TOPIC;
use crate::world::workloads::transactions::{PARTITIONS, TRANSACTION_TOPIC};
use crate::world::{Event, World};

const GROUP_TOPIC: &str = "__consumer_offsets";
const COMPACTED: &[(&str, &str)] = &[
    ("cleanup.policy", "compact"),
    ("min.cleanable.dirty.ratio", "0.1"),
    ("segment.ms", "1000"),
    ("delete.retention.ms", "2000"),
];
const TIERED: &[(&str, &str)] = &[("remote.storage.enable", "true"), ("local.retention.ms", "0")];
const NOT_BACKED_UP: &[(&str, &str)] = &[("backup.enable", "false")];
/// Nothing is moved or deleted before this time, so that the first records are written.
const QUIET_US: u64 = 2_000_000;

impl World {
    pub(crate) fn administer(&mut self) {
        self.after(self.profile.administer_every_us, Event::Client(ClientEvent::Administer));
        // After a loss of metadata, nothing shows which copies a change would remove.
        if !self.features.admit_anonymous() || self.damages.has_lost_metadata() {
            return;
        }
        self.learn_topics();
        self.set_undo_retention();
        if self.profile.deletes && !self.is_healed && self.random.one_in(4) {
            self.delete_records();
        }
        // This does not wait for the topics, whose creation takes most of some runs.
        if self.profile.changes_voters && self.is_busy() && self.random.one_in(3) {
            self.change_voters();
        }
        if !self.full_disks.is_under_way() {
            self.next_change();
        }
    }

    fn is_busy(&self) -> bool {
        self.now_us > QUIET_US.max(self.profile.calm_us) && !self.is_healed
    }

    /// An arbitrary request can reset the settings of the cluster.
    fn set_undo_retention(&mut self) {
        let current = self.invariants.newest.image.cluster_configs().get(UNDO_RETENTION);
        let wanted = self.profile.undo_setting().filter(|wanted| current != Some(wanted));
        if let Some(wanted) = wanted.filter(|_| !self.is_healed) {
            self.set_config(BROKER_RESOURCE, "", UNDO_RETENTION, &wanted);
        }
    }

    fn learn_topics(&mut self) {
        let image = &self.invariants.newest.image;
        if self.clients.tps().is_empty()
            && let Some(topic) = image.topic(TOPIC)
        {
            self.clients.learn_partitions(topic.topic_id_partitions().collect());
        }
        if self.clients.administrator.group_partitions.is_empty()
            && let Some(topic) = image.topic(GROUP_TOPIC)
        {
            self.clients.administrator.group_partitions = topic.topic_id_partitions().collect();
        }
        let administrator = &mut self.clients.administrator;
        let of_transactions = [
            (TRANSACTION_TOPIC, &mut administrator.transaction_partitions),
            (TRANSACTION_STATE, &mut administrator.coordinator_partitions),
        ];
        for (name, tps) in of_transactions {
            if let Some(topic) = image.topic(name).filter(|_| tps.is_empty()) {
                tps.extend(topic.topic_id_partitions());
            }
        }
        if self.clients.keyed().is_none()
            && let Some(tp) =
                image.topic(KEYED_TOPIC).and_then(|topic| topic.topic_id_partitions().next())
        {
            self.clients.learn_keyed(tp);
        }
    }

    /// Returns the next topic to create, if one is missing.
    fn missing_topic(&self) -> Option<CreatableTopic> {
        let tiered = match self.profile.tiers_all {
            true => TIERED,
            // Uploads of tiny segments could not keep up with large records.
            false if self.profile.has_bucket() && self.profile.value_bytes_max > 200 => {
                NOT_BACKED_UP
            }
            false => &[],
        };
        let internal =
            if self.profile.compacts || self.profile.has_groups || self.profile.has_bucket() {
                COMPACTED
            } else {
                &[]
            };
        if self.clients.tps().is_empty() {
            return Some(self.topic(TOPIC, self.profile.partitions, tiered));
        }
        let has_transactions = self.profile.transactions
            || self.profile.has_arbitrary_requests()
            || self.profile.has_feature_clients();
        let has_groups = self.profile.groups > 0 || has_transactions;
        if has_groups && self.clients.administrator.group_partitions.is_empty() {
            return Some(self.topic(GROUP_TOPIC, 2, internal));
        }
        if has_transactions && self.clients.administrator.coordinator_partitions.is_empty() {
            return Some(self.topic(TRANSACTION_STATE, 1, internal));
        }
        if self.profile.transactions && self.clients.administrator.transaction_partitions.is_empty()
        {
            return Some(self.topic(TRANSACTION_TOPIC, PARTITIONS, tiered));
        }
        if self.profile.compacts && self.clients.keyed().is_none() {
            return Some(self.topic(KEYED_TOPIC, 1, COMPACTED));
        }
        let has_cached = self.invariants.newest.image.topic(CACHED_TOPIC).is_some();
        (self.profile.caches && !has_cached)
            .then(|| self.topic(CACHED_TOPIC, 1, &[("write.caching", "true")]))
    }

    fn next_change(&mut self) {
        if let Some(topic) = self.missing_topic() {
            // Replicas cannot be placed before enough brokers exist.
            let active = self.invariants.newest.image.brokers().filter(|it| it.is_active());
            if active.count() >= topic.replication_factor.unsigned_abs().into() {
                self.create_topics(vec![topic]);
            }
            return;
        }
        if self.profile.upgrades && self.now_us >= self.profile.calm_us {
            self.continue_upgrade();
        }
        if self.profile.balances && self.place_replicas() {
            return;
        }
        let is_busy = self.is_busy();
        let tps = self.clients.all_partitions();
        let tp = tps[self.random.index(tps.len())];
        if is_busy && let Some((tp, replicas)) = self.clients.administrator.undo.take() {
            self.move_replicas(tp, Some(replicas));
        } else if is_busy && self.profile.reassigns && self.random.one_in(3) {
            self.reassign(tp);
        } else if is_busy && self.random.one_in(6) {
            self.elect_preferred(tp);
        } else if !(is_busy && self.operate() || self.is_healed && self.delete_flood()) {
            self.request_producer_id();
        }
    }

    fn topic(&self, name: &str, partitions: i32, more: &[(&str, &str)]) -> CreatableTopic {
        let min_insync = self.profile.min_insync.to_string();
        let election_wait_ms = self.profile.election_wait_ms.to_string();
        let mut configs = vec![
            ("min.insync.replicas", &*min_insync),
            ("leader.election.wait.ms", &election_wait_ms),
            ("internal.segment.bytes", "16384"),
            // Wall clocks jump, so any timestamp is allowed.
            ("message.timestamp.after.max.ms", "9223372036854775807"),
            ("retention.ms", "-1"),
        ];
        // Compacted topics have their own value.
        if self.profile.rolls_often
            && self.profile.has_damage()
            && !self.profile.compacts
            && more != COMPACTED
        {
            configs.push(("segment.ms", "500"));
        }
        configs.extend(more);
        new_topic(name, partitions, &configs)
    }

    /// Moves the replicas of a partition, or cancels such a move.
    fn reassign(&mut self, tp: TopicIdPartition) {
        let mut brokers: Vec<i32> = (1..=self.profile.brokers).collect();
        // With two replicas, the default of `min.insync.replicas` is 1.
        let may_shrink = !self.clients.administrator.feature_partitions.contains(&tp);
        let count = if may_shrink && self.random.one_in(4) { 2 + self.random.index(2) } else { 3 };
        let mut replicas = Vec::new();
        while replicas.len() < count {
            replicas.push(brokers.swap_remove(self.random.index(brokers.len())));
        }
        if self.random.one_in(2)
            && let Some(partition) = self.invariants.newest.image.partition(&tp)
        {
            // Undoing the move deletes and creates replicas while maintenance of the old ones is
            // still running.
            let before = partition.replicas.iter().map(|id| id.0).collect();
            self.clients.administrator.undo = Some((tp, before));
        }
        let is_cancelled = self.random.one_in(8);
        self.move_replicas(tp, (!is_cancelled).then_some(replicas));
    }

    fn delete_records(&mut self) {
        let tps = self.clients.tps();
        if tps.is_empty() || self.now_us < QUIET_US {
            return;
        }
        let tp = tps[self.random.index(tps.len())];
        let before = self.random.below(self.invariants.committed.end(tp).unsigned_abs() + 1);
        self.request_deletion(tp, before.cast_signed());
    }
}
