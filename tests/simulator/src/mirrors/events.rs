//! The topics, and what happens to them while west follows.

use std::error::Error;

use varve_client::manage_mirrors::MirrorAction;
use varve_client::{
    AdminError, CommittedOffset, ElectionType, ErrorCode, NewPartitions, NewTopic, TopicPartition,
};
use varve_metadata::MetadataImage;
use varve_test::BrokerId;

use super::model::{
    ADDED, COMPACTED, Damage, FRAGILE, History, INPUT, OUTPUT, SiteId, TRIMMED, Write,
};
use super::operator::{order, request};
use super::site::Site;
use super::{Run, retry, until};

/// A topic of west that is no mirror.
pub(super) const LOCAL: &str = "local";
/// A group that commits at east, and then [`EARLY_OFFSET`] at west, before the promotion.
pub(super) const EARLY_GROUP: &str = "early";
pub(super) const EARLY_OFFSET: i64 = 1;

impl Run {
    pub(super) async fn create_topics(&self) {
        let compacted = NewTopic::new(COMPACTED.0)
            .config("cleanup.policy", "compact")
            .config("delete.retention.ms", self.pick(&["0", "2000", "86400000"]))
            .config("min.cleanable.dirty.ratio", "0")
            .config("segment.ms", "1000");
        let plain = [NewTopic::new(INPUT.0).partitions(2), NewTopic::new(OUTPUT.0).partitions(1)];
        for topic in plain.into_iter().chain([compacted.partitions(1), self.fragile_topic()]) {
            create(&self.east, topic).await;
        }
        create(&self.west, NewTopic::new(LOCAL).partitions(1)).await;
        self.write_some(Write::new(SiteId::East, INPUT)).await;
        self.write_some(Write::new(SiteId::East, FRAGILE)).await;
        commit_early(&self.east, EARLY_OFFSET - 1).await;
    }

    /// They overlap, and all have ended on return.
    pub(super) async fn cause_events(&self) {
        tokio::join!(
            biased;
            self.move_early_group(),
            self.sometimes(3, async { self.model.borrow_mut().has_consumer_moved = true }),
            self.sometimes(2, self.trim()),
            self.sometimes(3, self.delete_key_during_pause()),
            self.sometimes(6, self.pause_mirror(TRIMMED.0, async {})),
            self.sometimes(8, self.pause_mirror(OUTPUT.0, async {})),
            self.sometimes(4, self.add_partition()),
            self.sometimes(3, self.damage()),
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

    async fn sometimes(&self, count: u64, event: impl Future<Output = ()>) {
        self.pause(0..=5_000).await;
        if self.one_in(count) {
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
        self.pause(0..=500).await;
        self.pause_mirror(COMPACTED.0, self.write_some(Write { is_tombstone: true, ..write }))
            .await;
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
        use Damage::*;
        let damage = match self.pick(&[LostRecords, LostRecords, Recreated, Recreated, Deleted]) {
            LostRecords if self.east.cluster.brokers().len() == 1 => Recreated,
            damage => damage,
        };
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
            let cluster = &self.east.cluster;
            cluster.settled().await.expect("a cluster recovers");
            let id = |image: &MetadataImage| image.topic_id(FRAGILE.0);
            let newest = || cluster.newest_image().and_then(|image| id(&image));
            until(|| {
                let newest = newest();
                cluster.has_applied(|image| id(image) == newest)
            })
            .await;
        }
        if damage != Deleted {
            self.write_some(Write {
                history: History::AfterLoss,
                ..Write::new(SiteId::East, FRAGILE)
            })
            .await;
        }
    }

    /// A second election can choose the complete replica before it has truncated. Then nothing is lost.
    pub(super) fn note_returned_records(&self) {
        let mut model = self.model.borrow_mut();
        if model.damage != Some(Damage::LostRecords) || self.east.mirror(FRAGILE).is_some() {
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
        let _exclusive = self.east.machines.lock().await;
        let cluster = &self.east.cluster;
        let [complete, behind] = [BrokerId(1), BrokerId(2)];
        cluster.settled().await.expect("a cluster recovers");
        cluster.crash(behind);
        self.write_some(Write { history: History::Lost, ..Write::new(SiteId::East, FRAGILE) })
            .await;
        self.pause(0..=1_000).await;
        cluster.crash(complete);
        cluster.restart(behind);
        let partitions = [TopicPartition::new(FRAGILE.0, FRAGILE.1)];
        let elect = async || {
            let admin = self.east.admin();
            let elected = admin.elect_leaders(ElectionType::Unclean, Some(&partitions)).await;
            let has_won = cluster.leader_of(FRAGILE.0, FRAGILE.1) == Some(behind);
            has_won.then_some(()).ok_or(elected)
        };
        retry("elect", elect).await;
        cluster.restart(complete);
    }

    fn fragile_topic(&self) -> NewTopic {
        let replicas = self.east.cluster.brokers().into_iter().take(2).map(|id| id.0).collect();
        NewTopic::new(FRAGILE.0).assignment(0, replicas).config("min.insync.replicas", "1")
    }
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
