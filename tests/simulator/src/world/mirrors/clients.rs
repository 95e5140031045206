//! The applications. Each starts again after any error, and runs until it is dropped.

use std::convert::Infallible;
use std::error::Error;
use std::sync::Arc;

use tokio::time::sleep;
use varve_client::{
    CommitPolicy, Compression, ConnectError, ErrorCode, IsolationLevel, OffsetReset, Producer,
    TopicPartition, Transaction,
};
use varve_metadata::TopicImage;
use varve_metadata::topic_config::READ_ONLY;
use varve_mirror::{Failure, FetchLimits, Position};
use varve_protocol::records::{Batches, DecompressLimits};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, PartitionIndex};
use varve_test::invariants::{CheckResult, violated};

use super::invariants::NO_SKIP;
use super::log::number_in;
use super::model::{COMPACTED, End, INPUT, OUTPUT, TRIMMED, Write};
use super::{MirrorRun, SECOND, beside, retry, until};
use crate::profile::SiteId;
use crate::world::link::TRANSACTION_TIMEOUT;

/// The group that copies [`INPUT`] to [`OUTPUT`].
pub(super) const COPIER: &str = "copier";

const FETCH: FetchLimits = FetchLimits {
    wait: SECOND,
    bytes_max: 1 << 20,
    partition_bytes_max: 1 << 20,
    is_read_committed: false,
};

type AnyError = Box<dyn Error>;

/// What a consumer takes with it to another cluster.
#[derive(Default)]
struct ConsumerPosition {
    offset: Offset,
    /// Of the last batch that it has received.
    epoch: Option<LeaderEpoch>,
}

impl MirrorRun {
    /// The producers of west wait for the promotion, and those of east continue after it.
    pub(super) async fn write_records(&self) {
        let on_site = async |site| {
            let plain = retry("write", async || self.write_plain(site).await);
            beside(plain, retry("write", async || self.write_transactions(site).await)).await
        };
        let east =
            beside(on_site(SiteId::East), until(|| self.model.borrow().has_east_stopped_writing));
        let west = async {
            self.pause(0..=15_000).await;
            on_site(SiteId::West).await
        };
        beside(east, west).await;
    }

    pub(super) async fn copy_input(&self, site: SiteId) {
        let is_transactional = self.one_in(2);
        retry("copy", async || self.copy(site, is_transactional).await).await;
    }

    /// A consumer of [`INPUT`] that is never restarted. It validates its position as Java's does (KIP-320).
    pub(super) async fn consume(&self) -> CheckResult {
        let mut position = ConsumerPosition::default();
        loop {
            let site = self.consumer_site();
            let fetched = tokio::select! {
                biased;
                () = until(|| self.consumer_site() != site) => continue,
                fetched = self.fetch_input(site, &mut position) => fetched,
            };
            if fetched == Err(Failure::Rejected(ErrorCode::OffsetOutOfRange)) {
                let offset = position.offset;
                return violated(NO_SKIP, format!("{site:?} resets a consumer at {offset}"));
            }
            sleep(SECOND / 4).await;
        }
    }

    /// It has a new client, like a restarted application.
    pub(super) async fn producer(
        &self,
        site: SiteId,
        transactional_id: Option<&str>,
    ) -> Result<Producer, ConnectError> {
        let compression = self.pick(&[Compression::None, Compression::Lz4]);
        let builder = self.site(site).new_client().await?.producer().compression(compression);
        match transactional_id {
            Some(id) => {
                builder.transactional_id(id).transaction_timeout(TRANSACTION_TIMEOUT).build().await
            }
            None => builder.build().await,
        }
    }

    /// Adds a write to the model, and sends it. Returns its number.
    pub(super) async fn send(&self, producer: &Producer, write: Write) -> Result<usize, AnyError> {
        let number = self.model.borrow().writes.len();
        self.model.borrow_mut().writes.push(write);
        let offset = producer.send(write.to_record(number)).await?.offset;
        tracing::debug!(number, offset, ?write, "RUN acknowledged");
        self.model.borrow_mut().writes[number].offset = Some(offset);
        Ok(number)
    }

    fn draw_write(&self, site: SiteId) -> Write {
        let partition = self.pick(&[INPUT, TRIMMED, COMPACTED, COMPACTED]);
        // Keys 2 to 5 are rare, so a missed tombstone is not hidden by a later record.
        let key = self.pick(&[0, 0, 0, 1, 1, 1, 2, 3, 4, 5]);
        let is_tombstone = partition == COMPACTED && self.one_in(3);
        Write { key, is_tombstone, ..Write::new(site, partition) }
    }

    async fn write_plain(&self, site: SiteId) -> Result<Infallible, AnyError> {
        let producer = self.producer(site, None).await?;
        loop {
            // Two records can share a batch.
            let send = || self.send(&producer, self.draw_write(site));
            tokio::try_join!(biased; send(), send())?;
            self.pause(0..=1_200).await;
        }
    }

    async fn write_transactions(&self, site: SiteId) -> Result<Infallible, AnyError> {
        let producer = self.producer(site, Some("mirrored-writer")).await?;
        loop {
            let transaction = producer.begin().await?;
            let mut numbers = Vec::new();
            for _ in 0..2 {
                let write = Write { end: End::Aborted, ..self.draw_write(site) };
                numbers.push(self.send(&producer, write).await?);
                self.pause(0..=800).await;
            }
            match self.one_in(3) {
                true => transaction.abort().await?,
                false => self.commit(transaction, &numbers).await?,
            }
            self.pause(0..=800).await;
        }
    }

    async fn commit(&self, transaction: Transaction, numbers: &[usize]) -> Result<(), AnyError> {
        let set_end = |end| {
            numbers.iter().for_each(|number| self.model.borrow_mut().writes[*number].end = end);
        };
        set_end(End::Unknown);
        transaction.commit().await?;
        set_end(End::Committed);
        Ok(())
    }

    async fn copy(&self, site: SiteId, is_transactional: bool) -> Result<Infallible, AnyError> {
        let producer = self.producer(site, is_transactional.then_some(COPIER)).await?;
        let client = self.site(site).new_client().await?;
        let mut consumer = client
            .consumer(COPIER)
            .assign([TopicPartition::new(INPUT.0, INPUT.1)])
            .isolation_level(IsolationLevel::ReadCommitted)
            .auto_offset_reset(OffsetReset::Earliest)
            .commit(CommitPolicy::Manual)
            .build()
            .await?;
        loop {
            let input = consumer.recv().await?.ok_or("the consumer has stopped")?;
            let copy_of = Some(number_in(&input.headers));
            let output = Write { copy_of, ..Write::new(site, OUTPUT) };
            if is_transactional {
                let mut transaction = producer.begin().await?;
                let number = self.send(&producer, Write { end: End::Aborted, ..output }).await?;
                transaction.commit_offsets(&consumer).await?;
                self.commit(transaction, &[number]).await?;
            } else {
                self.send(&producer, output).await?;
                consumer.mark(&input);
                consumer.commit().await?;
            }
            if self.takes_input(site) {
                self.model.borrow_mut().committed.insert(site, input.offset + 1);
            }
        }
    }

    /// Whether no promotion has stopped the writes to a site. A promotion may miss later commits.
    fn takes_input(&self, site: SiteId) -> bool {
        let image = self.site(site).cluster.newest_image().unwrap_or_default();
        let is_writable =
            |topic: &Arc<TopicImage>| !topic.is_mirror() && !topic.configs.contains_key(READ_ONLY);
        let has_stopped = site == SiteId::East && self.model.borrow().has_east_stopped_writing;
        image.topic(INPUT.0).is_some_and(is_writable) && !has_stopped
    }

    fn consumer_site(&self) -> SiteId {
        if self.model.borrow().has_consumer_moved { SiteId::West } else { SiteId::East }
    }

    /// Reads from one leader.
    async fn fetch_input(
        &self,
        site: SiteId,
        position: &mut ConsumerPosition,
    ) -> Result<Infallible, Failure> {
        let (topic, index) = INPUT;
        let cluster = self.site(site).as_source();
        let leader = cluster.locate(&[topic]).await?.topic(topic)?.leaders[0];
        let link = cluster.link(leader.broker).await?;
        let at = |offset| Position { topic, partition: PartitionIndex(index), leader, offset };
        if let Some(epoch) = position.epoch {
            let (_, end) = link.epoch_ends(&[(at(position.offset), epoch)]).await?.remove(0)?;
            position.offset = if end.0 < 0 { position.offset } else { position.offset.min(end) };
        }
        loop {
            let data = link.fetch(&[at(position.offset)], FETCH).await?.remove(0)?;
            if data.error_code != 0 {
                return Err(Failure::Rejected(ErrorCode::from_code(data.error_code)));
            }
            for batch in Batches::new(data.records.to_bytes().expect("they are in memory")) {
                let batch = batch.expect("a small response has whole batches");
                let header = batch.header();
                let records = batch.records(&DecompressLimits::STORED).expect("it is valid");
                let records = records.flatten().filter(|_| !header.attributes.is_control());
                let numbers = records.map(|record| number_in(&record.headers));
                self.model.borrow_mut().consumed.extend(numbers);
                position.offset = header.next_offset();
                position.epoch = Some(header.partition_leader_epoch);
            }
        }
    }
}
