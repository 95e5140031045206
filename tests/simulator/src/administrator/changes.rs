//! The changes that the administrator requests, and their results.

use varve_broker::controller::{
    AllocateProducerIds, ChangeError, CreateTopics, ElectLeaders, Election, NewTopic, Reassign,
    Reassignment,
};
use varve_broker::metadata::{BrokerImage, TRANSACTION_STATE};
use varve_broker::shard::DeleteRecordsError;
use varve_broker::simulation::{ChangeOutcome, ClusterChange};
use varve_protocol::vocabulary::{BrokerId, Offset, TopicIdPartition};

use super::{KEYED_TOPIC, TOPIC};
use crate::clients::ClientEvent;
use crate::coverage::Branch;
use crate::invariants::{CheckResult, Violation};
use crate::operations::CACHED_TOPIC;
use crate::transactions::{PARTITIONS, TRANSACTION_TOPIC};
use crate::world::{Event, World};

const GROUP_TOPIC: &str = "__consumer_offsets";
const REPLICAS: i16 = 3;
/// Nothing is moved or deleted before this time, so that the first records are written.
const QUIET_US: u64 = 2_000_000;

impl World {
    pub(crate) fn administer(&mut self) -> CheckResult {
        self.after(self.profile.administer_every_us, Event::Client(ClientEvent::Administer));
        self.learn_topics();
        if self.profile.deletes && !self.is_healed && self.random.one_in(4) {
            self.delete_records()?;
        }
        if self.full_disks.is_under_way() {
            return Ok(());
        }
        let Some(change) = self.next_change() else { return Ok(()) };
        self.submit(change)
    }

    /// Sends a change to the controller, if a broker knows that it is the controller.
    pub(crate) fn submit(&mut self, change: impl Into<ClusterChange>) -> CheckResult {
        let change = change.into();
        if let ClusterChange::Reassign(_) = &change {
            self.damages.last_copies.on_expiry();
        }
        let controller = (0..self.machines.len()).find(|index| {
            let machine = &self.machines[*index];
            let broker = machine.responding_broker(self.now_us);
            broker.is_some_and(|broker| broker.metadata().controller == Some(machine.id))
        });
        let Some(controller) = controller else { return Ok(()) };
        self.clients.administrator.next_change += 1;
        let number = self.clients.administrator.next_change;
        let run = self.machines[controller].run;
        self.trace.line(self.now_us, format_args!("administrator: {change:?}"));
        self.step(controller, run, "change", |broker| broker.change(number, change))
    }

    fn learn_topics(&mut self) {
        let image = &self.invariants.newest.image;
        if self.clients.tps().is_empty()
            && let Some(topic) = image.topic(TOPIC)
        {
            self.clients.learn_tips(topic.topic_id_partitions().collect());
        }
        if self.clients.administrator.group_tips.is_empty()
            && let Some(topic) = image.topic(GROUP_TOPIC)
        {
            self.clients.administrator.group_tips = topic.topic_id_partitions().collect();
        }
        let administrator = &mut self.clients.administrator;
        let of_transactions = [
            (TRANSACTION_TOPIC, &mut administrator.transaction_tips),
            (TRANSACTION_STATE, &mut administrator.coordinator_tips),
        ];
        for (name, tips) in of_transactions {
            if let Some(topic) = image.topic(name).filter(|_| tips.is_empty()) {
                tips.extend(topic.topic_id_partitions());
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
    fn missing_topic(&self) -> Option<NewTopic> {
        if self.clients.tps().is_empty() {
            return Some(self.topic());
        }
        let has_groups = self.profile.groups > 0 || self.profile.transactions;
        if has_groups && self.clients.administrator.group_tips.is_empty() {
            return Some(self.group_topic());
        }
        if self.profile.transactions && self.clients.administrator.coordinator_tips.is_empty() {
            let name = TRANSACTION_STATE.to_owned();
            return Some(NewTopic { name, partition_count: Some(1), ..self.group_topic() });
        }
        if self.profile.transactions && self.clients.administrator.transaction_tips.is_empty() {
            let name = TRANSACTION_TOPIC.to_owned();
            return Some(NewTopic { name, partition_count: Some(PARTITIONS), ..self.topic() });
        }
        if self.profile.compacts && self.clients.keyed().is_none() {
            return Some(self.keyed_topic());
        }
        let has_cached = self.invariants.newest.image.topic(CACHED_TOPIC).is_some();
        (self.profile.caches && !has_cached).then(|| self.cached_topic())
    }

    fn next_change(&mut self) -> Option<ClusterChange> {
        if let Some(topic) = self.missing_topic() {
            // Replicas cannot be placed before enough brokers exist.
            let active = self.active_brokers().len();
            if active < usize::try_from(REPLICAS).expect("it is small") {
                return None;
            }
            let topics = vec![topic];
            return Some(CreateTopics { topics, validate_only: false }.into());
        }
        let is_busy = self.now_us > QUIET_US && !self.is_healed;
        if is_busy && let Some(undo) = self.clients.administrator.undo.take() {
            return Some(Reassign(vec![undo]).into());
        }
        if is_busy && self.profile.reassigns && self.random.one_in(3) {
            return Some(self.reassign());
        }
        if is_busy && self.random.one_in(6) {
            let tps = self.clients.all_tips();
            let partitions = vec![tps[self.random.index(tps.len())]];
            return Some(ElectLeaders { election: Election::Preferred, partitions }.into());
        }
        if is_busy && let Some(operation) = self.next_operation() {
            return Some(operation);
        }
        if self.is_healed
            && let Some(deletion) = self.delete_flood()
        {
            return Some(deletion);
        }
        Some(AllocateProducerIds(BrokerId(1)).into())
    }

    fn topic(&self) -> NewTopic {
        let config = |name: &str, value: String| (name.to_owned(), Some(value));
        let mut topic = NewTopic {
            partition_count: Some(self.profile.partitions),
            replication_factor: Some(REPLICAS),
            configs: vec![
                config("min.insync.replicas", self.profile.min_insync.to_string()),
                config("leader.election.wait.ms", self.profile.election_wait_ms.to_string()),
                config("internal.segment.bytes", "16384".to_owned()),
                // Wall clocks jump, so any timestamp is allowed.
                config("message.timestamp.after.max.ms", i64::MAX.to_string()),
                config("retention.ms", "-1".to_owned()),
            ],
            ..NewTopic::named(TOPIC)
        };
        // Compacted topics have their own value.
        if self.profile.rolls_often && self.profile.has_damage() && !self.profile.compacts {
            topic.configs.push(config("segment.ms", "500".to_owned()));
        }
        topic
    }

    fn group_topic(&self) -> NewTopic {
        let mut topic = NewTopic { name: GROUP_TOPIC.to_owned(), ..self.topic() };
        topic.partition_count = Some(2);
        if self.profile.compacts {
            topic.configs.extend(compacted());
        }
        topic
    }

    fn keyed_topic(&self) -> NewTopic {
        let mut topic = NewTopic { name: KEYED_TOPIC.to_owned(), ..self.topic() };
        topic.partition_count = Some(1);
        topic.configs.extend(compacted());
        topic
    }

    fn cached_topic(&self) -> NewTopic {
        let mut topic = NewTopic { name: CACHED_TOPIC.to_owned(), ..self.topic() };
        topic.partition_count = Some(1);
        topic.configs.push(("write.caching".to_owned(), Some("true".to_owned())));
        topic
    }

    fn active_brokers(&self) -> Vec<BrokerId> {
        let image = &self.invariants.newest.image;
        let is_active = |broker: &&std::sync::Arc<BrokerImage>| broker.is_active();
        image.brokers().filter(is_active).map(|broker| broker.id).collect()
    }

    /// Moves the replicas of a partition, or cancels such a move.
    fn reassign(&mut self) -> ClusterChange {
        let tps = self.clients.all_tips();
        let tp = tps[self.random.index(tps.len())];
        let topic = self.invariants.newest.image.topic_by_id(tp.topic_id);
        let topic = topic.map_or_else(|| TOPIC.to_owned(), |topic| topic.name.to_string());
        let mut brokers: Vec<i32> = (1..=self.profile.brokers).collect();
        let count = if self.random.one_in(4) { 2 + self.random.index(2) } else { 3 };
        let mut replicas = Vec::new();
        while replicas.len() < count {
            replicas.push(brokers.swap_remove(self.random.index(brokers.len())));
        }
        let replicas = (!self.random.one_in(8)).then_some(replicas);
        if self.random.one_in(2)
            && let Some(partition) = self.invariants.newest.image.partition(&tp)
        {
            // Undoing the move deletes and creates replicas while maintenance of the old ones is
            // still running.
            self.clients.administrator.undo = Some(Reassignment {
                topic: topic.clone(),
                partition: tp.partition.0,
                replicas: Some(partition.replicas.iter().map(|id| id.0).collect()),
                may_change_factor: true,
            });
        }
        let reassignment =
            Reassignment { topic, partition: tp.partition.0, replicas, may_change_factor: true };
        Reassign(vec![reassignment]).into()
    }

    fn delete_records(&mut self) -> CheckResult {
        let tps = self.clients.tps();
        if tps.is_empty() || self.now_us < QUIET_US {
            return Ok(());
        }
        let tp = tps[self.random.index(tps.len())];
        let end = self.invariants.committed.end(tp);
        let before = i64::try_from(self.random.below(u64::try_from(end).unwrap_or(0) + 1));
        let before = before.expect("runs are short");
        self.request_deletion(tp, before)
    }

    /// Asks the leader of a partition to delete the records before an offset.
    pub(crate) fn request_deletion(&mut self, tp: TopicIdPartition, before: i64) -> CheckResult {
        let index = self.look_up(tp);
        if self.machines[index].paused_until_us > self.now_us {
            return Ok(());
        }
        self.clients.administrator.next_change += 1;
        let number = self.clients.administrator.next_change;
        self.clients.administrator.deletions.insert(number, (tp, before));
        let run = self.machines[index].run;
        self.invariants.deletion_rules.on_requested(tp, before);
        self.step(index, run, "delete-records", |broker| {
            broker.delete_records(number, tp, Offset(before))
        })
    }

    /// Handles the result of a deletion.
    pub(crate) fn on_deleted(
        &mut self,
        index: usize,
        number: u64,
        result: Result<Offset, DeleteRecordsError>,
    ) -> CheckResult {
        let Some((tp, before)) = self.clients.administrator.deletions.remove(&number) else {
            return Ok(());
        };
        let Ok(log_start) = result else { return Ok(()) };
        self.coverage.hit(Branch::RecordsDeleted);
        if log_start.0 < before {
            let id = self.machines[index].id;
            let what = format!("{tp} on {id}: starts at {log_start}, but {before} was requested");
            return Err(Violation { invariant: "A18: DeleteRecords moves the log start", what });
        }
        let broker = self.machines[index].broker.as_ref();
        if let Some(view) = broker.and_then(|broker| broker.replica(&tp)) {
            self.invariants.on_deleted(tp, before, view.role.leader_epoch);
        }
        Ok(())
    }

    /// C1: no producer id is assigned twice.
    pub(crate) fn on_changed(
        &mut self,
        _: u64,
        result: Result<ChangeOutcome, ChangeError>,
    ) -> CheckResult {
        match result {
            Ok(ChangeOutcome::AllocateProducerIds(block)) => {
                let (start, end) = (block.start.0, block.end.0);
                let blocks = &mut self.clients.administrator.blocks;
                let before = blocks.range(..end).next_back();
                if before.is_some_and(|(_, other_end)| *other_end > start) {
                    let what = format!("{start}..{end} after {before:?}");
                    return Err(Violation {
                        invariant: "C1: each producer ID is assigned once",
                        what,
                    });
                }
                blocks.insert(start, end);
            }
            Ok(ChangeOutcome::AlterConfigs(results)) if results.iter().all(Result::is_ok) => {
                self.coverage.hit(Branch::SettingsChanged);
            }
            Ok(ChangeOutcome::ElectLeaders(results)) if results.iter().all(Result::is_ok) => {
                self.coverage.hit(Branch::Elected);
            }
            _ => {}
        }
        Ok(())
    }
}

fn compacted() -> Vec<(String, Option<String>)> {
    let config = |(name, value): (&str, &str)| (name.to_owned(), Some(value.to_owned()));
    let configs = [
        ("cleanup.policy", "compact"),
        ("min.cleanable.dirty.ratio", "0.1"),
        ("segment.ms", "1000"),
        ("delete.retention.ms", "2000"),
    ];
    configs.map(config).to_vec()
}
