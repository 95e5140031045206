//! A side that is read through the Kafka protocol.

use std::time::Duration;

use futures_util::future::BoxFuture;
use varve_client::{IsolationLevel, OffsetSpec, TopicPartition};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{Offset, PartitionIndex};

use super::{Bounds, Page, Side};
use crate::partition::Leader;
use crate::settings::is_compacted;
use crate::source::{Failure, FetchLimits, Link, Position, Source, checked};

const PAGE: FetchLimits = FetchLimits {
    wait: Duration::from_millis(100),
    bytes_max: 1 << 20,
    partition_bytes_max: 1 << 20,
    is_read_committed: true,
};
/// Together, the attempts outlast an election.
const ATTEMPTS_MAX: u32 = 20;
const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// One partition of any cluster.
#[derive(Debug)]
pub struct RemoteSide {
    cluster: Source,
    topic: String,
    partition: PartitionIndex,
    leader: Option<(Leader, Link)>,
}

impl RemoteSide {
    #[must_use]
    pub fn new(cluster: Source, topic: &str, partition: i32) -> Self {
        Self {
            cluster,
            topic: topic.to_owned(),
            partition: PartitionIndex(partition),
            leader: None,
        }
    }

    /// # Errors
    /// The settings of the topic cannot be read.
    pub async fn is_compacted(&self) -> Result<bool, Failure> {
        Ok(is_compacted(&self.cluster.settings(&self.topic).await?))
    }

    async fn offset(&self, spec: OffsetSpec, isolation: IsolationLevel) -> Result<Offset, Failure> {
        let wanted = [(TopicPartition::new(&*self.topic, self.partition.0), spec)];
        let listed = self.cluster.client().admin().list_offsets(&wanted, isolation).await?.pop();
        Ok(Offset(listed.ok_or(Failure::Incomplete)?.1?.offset))
    }

    async fn read_once(&mut self, offset: Offset) -> Result<Page, Failure> {
        let (leader, link) = match self.leader.take() {
            Some(known) => known,
            None => {
                let located = self.cluster.locate(&[&self.topic]).await?;
                let leaders = &located.topic(&self.topic)?.leaders;
                let leader = usize::try_from(self.partition.0).ok().and_then(|at| leaders.get(at));
                let leader =
                    *leader.ok_or(Failure::Rejected(ErrorCode::UnknownTopicOrPartition))?;
                (leader, self.cluster.link(leader.broker).await?)
            }
        };
        let position = Position { topic: &self.topic, partition: self.partition, leader, offset };
        let data = link.fetch(&[position], PAGE).await?.remove(0)?;
        let batches = checked(data.error_code, data.records)?.to_bytes();
        self.leader = Some((leader, link));
        Ok(Page {
            batches: batches.expect("a received record set is in memory"),
            aborted: data.aborted_transactions.unwrap_or_default(),
        })
    }
}

impl Side for RemoteSide {
    fn bounds(&mut self) -> BoxFuture<'_, Result<Bounds, Failure>> {
        Box::pin(async move {
            Ok(Bounds {
                start: self.offset(OffsetSpec::Earliest, IsolationLevel::ReadUncommitted).await?,
                last_stable: self.offset(OffsetSpec::Latest, IsolationLevel::ReadCommitted).await?,
                high_watermark: self
                    .offset(OffsetSpec::Latest, IsolationLevel::ReadUncommitted)
                    .await?,
            })
        })
    }

    fn read(&mut self, offset: Offset) -> BoxFuture<'_, Result<Page, Failure>> {
        Box::pin(async move {
            for _ in 1..ATTEMPTS_MAX {
                match self.read_once(offset).await {
                    Err(Failure::Request(_)) => {}
                    Err(Failure::Rejected(code)) if code.is_retriable() => {}
                    result => return result,
                }
                tokio::time::sleep(RETRY_BACKOFF).await;
            }
            self.read_once(offset).await
        })
    }
}
