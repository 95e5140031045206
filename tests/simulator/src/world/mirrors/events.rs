//! The topics, and what happens to them while west follows.

use std::error::Error;

use tokio::time::timeout;
use varve_client::manage_mirrors::MirrorAction;
use varve_client::{
    AdminError, CommittedOffset, ElectionType, ErrorCode, NewPartitions, NewTopic, TopicPartition,
};
use varve_metadata::MetadataImage;
use varve_test::BrokerId;

use super::log::{Entry, Log};
use super::model::{ADDED, COMPACTED, FRAGILE, History, INPUT, OUTPUT, Partition, TRIMMED, Write};
use super::operator::{order, request};
use super::site::Site;
use super::{MirrorRun, SECOND, retry, until};
use crate::profile::{SiteId, TopicDamage};
use crate::world::link::for_any_clock;

/// A topic of west that is no mirror.
pub(super) const LOCAL: &str = "mirrored-none";
/// A group that commits at east, and then [`EARLY_OFFSET`] at west, before the promotion.
pub(super) const EARLY_GROUP: &str = "early";
pub(super) const EARLY_OFFSET: i64 = 1;

impl MirrorRun {
    pub(super) async fn create_topics(&self) {
        let keeps_tombstones = !self.plan.deletes_key_in_pause && self.one_in(2);
        let tombstone_ms = if keeps_tombstones { "86400000" } else { self.pick(&["0", "2000"]) };
        let compacted = new_topic(&self.east, COMPACTED.0, 1)
            .config("cleanup.policy", "compact")
            .config("delete.retention.ms", tombstone_ms)
            .config("min.cleanable.dirty.ratio", "0")
            .config("segment.ms", "1000");
        let plain = [new_topic(&self.east, INPUT.0, 2), new_topic(&self.east, OUTPUT.0, 1)];
        for topic in plain.into_iter().chain([compacted, self.fragile_topic()]) {
            create(&self.east, topic).await;
        }
        create(&self.west, new_topic(&self.west, LOCAL, 1)).await;
        self.write_some(Write::new(SiteId::East, INPUT)).await;
        self.write_some(Write::new(SiteId::East, FRAGILE)).await;
        commit_early(&self.east, EARLY_OFFSET - 1).await;
    }

    /// They overlap, and all have ended on return.
    pub(super) async fn cause_events(&self) {
        tokio::join!(
            biased;
            self.move_early_group(),
            self.soon(self.one_in(3), async { self.model.borrow_mut().has_consumer_moved = true }),
            self.soon(self.plan.trims, self.trim()),
            self.soon(self.plan.deletes_key_in_pause, self.delete_key_during_pause()),
            self.soon(self.one_in(6), self.pause_mirror(TRIMMED.0, async {})),
            self.soon(self.one_in(8), self.pause_mirror(OUTPUT.0, async {})),
            self.soon(self.one_in(4), self.add_partition()),
            self.damage(),
        );
    }

    /// A new producer writes a few records.
    pub(super) async fn write_some(&self, write: Write) {
        let attempt = async || {
            let producer = self.producer(write.site, None).await?;
            for _ in 0..self.pick(&[1, 2, 4]) {
                self.send(&producer, write).await?;
            }
            Ok::<_, Box<dyn Error>>(())
        };
        retry("write some records", attempt).await;
    }

    async fn soon(&self, occurs: bool, event: impl Future<Output = ()>) {
        self.pause(0..=5_000).await;
        if occurs {
            Box::pin(event).await;
        }
    }

    async fn move_early_group(&self) {
        until(|| self.west.log(INPUT).is_some_and(|log| log.end >= EARLY_OFFSET)).await;
        commit_early(&self.west, EARLY_OFFSET).await;
    }

    /// Like Kafka Streams, it first writes the output of the last record that it deletes.
    pub(super) async fn trim(&self) {
        let Some(log) = self.east.log(TRIMMED) else { return };
        let offset = self.pick(&[log.end / 2, log.end]);
        if let Some(last) = log.entries.iter().rfind(|entry| entry.offset < offset) {
            let output = Write { copy_of: Some(last.number), ..Write::new(SiteId::East, OUTPUT) };
            self.write_some(output).await;
            self.model.borrow_mut().trimmed_inputs.push(*last);
        }
        tracing::info!(offset, "RUN trims");
        let highest = self.model.borrow().trim.max(offset);
        self.model.borrow_mut().trim = highest;
        let trims = [(TopicPartition::new(TRIMMED.0, TRIMMED.1), offset)];
        retry("trim", async || self.east.admin().delete_records(&trims).await?.remove(0).1).await;
    }

    /// No other write has this key, so a missed tombstone leaves its value for good.
    async fn delete_key_during_pause(&self) {
        let write = Write { key: u8::MAX, ..Write::new(SiteId::East, COMPACTED) };
        self.write_some(write).await;
        self.mostly_wait(|| self.has_caught_up(COMPACTED)).await;
        let delete = async {
            self.write_some(Write { is_tombstone: true, ..write }).await;
            let has_key = |entry: &Entry| self.model.borrow().writes[entry.number].key == write.key;
            let is_removed = |log: Log| !log.entries.iter().any(has_key);
            self.mostly_wait(|| self.east.log(COMPACTED).is_some_and(is_removed)).await;
        };
        self.pause_mirror(COMPACTED.0, delete).await;
    }

    /// Faults would seldom leave the time for the state that makes an event dangerous.
    async fn mostly_wait(&self, is_so: impl Fn() -> bool) {
        if !self.one_in(4) {
            _ = timeout(8 * SECOND, until(is_so)).await;
        }
    }

    fn has_caught_up(&self, partition: Partition) -> bool {
        let logs = self.west.log(partition).zip(self.east.log(partition));
        logs.is_some_and(|(own, theirs)| own.end >= theirs.end)
    }

    async fn pause_mirror(&self, topic: &str, meanwhile: impl Future<Output = ()>) {
        order(&self.west, &request(MirrorAction::Pause, &[topic])).await;
        meanwhile.await;
        self.pause(1_000..=8_000).await;
        order(&self.west, &request(MirrorAction::Resume, &[topic])).await;
    }

    async fn add_partition(&self) {
        tracing::info!("RUN adds a partition");
        let more = [NewPartitions::up_to(ADDED.0, ADDED.1 + 1)];
        let add = async || self.east.admin().create_partitions(&more, false).await?.remove(0).1;
        retry("add a partition", async || allow(add().await, ErrorCode::InvalidPartitions)).await;
        self.write_some(Write::new(SiteId::East, ADDED)).await;
    }

    async fn damage(&self) {
        use TopicDamage::*;
        let Some(damage) = self.plan.damage else { return };
        self.pause(0..=5_000).await;
        let cluster = &self.east.cluster;
        let read_id = async || {
            cluster
                .newest_image()
                .and_then(|image| image.topic_id(FRAGILE.0))
                .ok_or("no broker has it")
        };
        let old_id = retry("find the topic", read_id).await;
        tracing::info!(?damage, "RUN");
        self.model.borrow_mut().damage = Some(damage);
        if damage == LostRecords {
            self.lose_records().await;
        } else {
            let delete = async || self.east.admin().delete_topic(FRAGILE.0).await;
            let gone = ErrorCode::UnknownTopicOrPartition;
            retry("delete", async || allow(delete().await, gone)).await;
            self.model.borrow_mut().lose(FRAGILE, 0);
        }
        if damage == Recreated {
            create(&self.east, self.fragile_topic()).await;
            // Until then, a broker with old metadata can add a record to the old topic.
            let is_new =
                |image: &MetadataImage| image.topic_id(FRAGILE.0).is_some_and(|id| id != old_id);
            until(|| cluster.has_applied(is_new)).await;
        }
        if damage != Deleted {
            let write = Write { history: History::AfterLoss, ..Write::new(SiteId::East, FRAGILE) };
            // The new history is often longer than the mirror.
            for _ in 0..self.pick(&[1, 3, 3]) {
                self.write_some(write).await;
            }
            let has_halted = || self.west.mirror(FRAGILE).is_some_and(|state| state.halt.is_some());
            self.mostly_wait(has_halted).await;
        }
    }

    /// A second election can choose the complete replica before it has truncated. Then nothing is lost.
    pub(super) fn note_returned_records(&self) {
        let mut model = self.model.borrow_mut();
        if model.damage != Some(TopicDamage::LostRecords) || self.east.mirror(FRAGILE).is_some() {
            return;
        }
        let Some(log) = self.east.log(FRAGILE) else { return };
        let numbers = || log.entries.iter().map(|entry| entry.number);
        if numbers().any(|number| model.writes[number].history == History::AfterLoss) {
            for number in numbers() {
                let history = &mut model.writes[number].history;
                if *history == History::Lost {
                    *history = History::Common;
                }
            }
        }
    }

    /// An unclean election makes a replica without the last records the leader.
    async fn lose_records(&self) {
        let east = &self.east;
        let cluster = &east.cluster;
        let [complete, behind] = [BrokerId(1), BrokerId(2)];
        east.end_faults().await;
        until(|| cluster.is_settled()).await;
        // docs/explanation/guarantees.md: "You give up the promise with `acks=1`,
        // `min.insync.replicas=1`, `write.caching=true` or an unclean election."
        east.act(|world| {
            let image = world.invariants.newest.image.clone();
            let topic = image.topic(FRAGILE.0).expect("nothing deletes it");
            topic.topic_id_partitions().for_each(|tp| world.invariants.end_history(tp));
        })
        .await;
        east.stop(behind).await;
        self.write_some(Write { history: History::Lost, ..Write::new(SiteId::East, FRAGILE) })
            .await;
        self.mostly_wait(|| self.has_caught_up(FRAGILE)).await;
        east.stop(complete).await;
        east.restart(behind).await;
        let partitions = [TopicPartition::new(FRAGILE.0, FRAGILE.1)];
        let elect = async || {
            let admin = self.east.admin();
            let elected = admin.elect_leaders(ElectionType::Unclean, Some(&partitions)).await;
            let has_won = cluster.leader_of(FRAGILE.0, FRAGILE.1) == Some(behind);
            has_won.then_some(()).ok_or(elected)
        };
        retry("elect", elect).await;
        east.restart(complete).await;
    }

    fn fragile_topic(&self) -> NewTopic {
        if self.plan.damage != Some(TopicDamage::LostRecords) {
            return new_topic(&self.east, FRAGILE.0, 1);
        }
        NewTopic::new(FRAGILE.0)
            .assignment(0, vec![1, 2])
            .config("min.insync.replicas", "1")
            .config("message.timestamp.after.max.ms", i64::MAX.to_string())
            .config("retention.ms", "-1")
    }
}

/// The operator who makes mistakes can shorten the default retention.
fn new_topic(site: &Site, name: &str, partitions: i32) -> NewTopic {
    let replicas = if site.cluster.brokers().len() == 1 { 1 } else { 3 };
    for_any_clock(name, partitions).replication_factor(replicas).config("retention.ms", "-1")
}

async fn create(site: &Site, topic: NewTopic) {
    let create = async || site.admin().create_topic(topic.clone()).await.map(drop);
    retry("create a topic", async || allow(create().await, ErrorCode::TopicAlreadyExists)).await;
}

async fn commit_early(site: &Site, offset: i64) {
    let offsets = [(TopicPartition::new(INPUT.0, INPUT.1), CommittedOffset::new(offset))];
    let commit =
        async || site.admin().alter_group_offsets(EARLY_GROUP, &offsets).await?.remove(0).1;
    retry("commit", commit).await;
}

/// An earlier attempt can have succeeded.
fn allow(result: Result<(), AdminError>, code: ErrorCode) -> Result<(), AdminError> {
    result.or_else(|error| if error.code() == Some(code) { Ok(()) } else { Err(error) })
}
