//! DeleteRecords (API 21): advances the log start offset of partitions on all in-sync replicas.
//!
//! As in Kafka, this also deletes records of open transactions.

use std::sync::Arc;
use std::time::Duration;

use varve_partition::leadership::leader_partition;
use varve_partition::shard::PartitionHandle;
use varve_partition::shard::StartedDeletion;
use varve_partition::shard::error_codes::delete_records_error;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsPartitionResult, DeleteRecordsRequest,
    DeleteRecordsResponse, DeleteRecordsTopicResult,
};
use varve_protocol::vocabulary::{Offset, PartitionIndex, TopicIdPartition};

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};
use crate::tiering::commit_start;

/// Stands for the high watermark.
const HIGH_WATERMARK: i64 = -1;
/// The controller gets this long for a tiered partition, whatever the request says.
const COMMIT_TIMEOUT_MIN: Duration = Duration::from_secs(1);

impl Handler for DeleteRecordsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        // Start all deletions before waiting for the first one, so that the followers process them in
        // parallel.
        let timeout = Duration::from_millis(u64::try_from(self.timeout_ms).unwrap_or(0));
        let mut begun = Vec::with_capacity(self.topics.len());
        for topic in self.topics {
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for partition in topic.partitions {
                let started = begin(broker, &topic.name, &partition, timeout).await;
                partitions.push((partition.partition_index, started));
            }
            begun.push((topic.name, partitions));
        }
        let mut topics = Vec::with_capacity(begun.len());
        for (name, begun) in begun {
            let mut partitions = Vec::with_capacity(begun.len());
            for (partition_index, started) in begun {
                let result = match started {
                    Ok(deletion) => finish(broker, &name, deletion, timeout).await,
                    Err(code) => Err(code),
                };
                if let Err(code) = result {
                    context.note_error(code);
                }
                partitions.push(DeleteRecordsPartitionResult {
                    partition_index,
                    low_watermark: result.map_or(-1, |low_watermark| low_watermark.0),
                    error_code: result.err().unwrap_or(ErrorCode::None).code(),
                });
            }
            topics.push(DeleteRecordsTopicResult { name, partitions });
        }
        DeleteRecordsResponse { topics, ..DeleteRecordsResponse::default() }
    }
}

struct Deletion {
    handle: PartitionHandle,
    /// `None` for the high watermark.
    before: Option<Offset>,
    started: StartedDeletion,
}

/// Returns the new first offset.
async fn finish(
    broker: &Broker,
    topic: &str,
    Deletion { handle, before, started }: Deletion,
    timeout: Duration,
) -> Result<Offset, ErrorCode> {
    let commit = async |before| {
        let committing = commit_start(broker, &handle, before);
        tokio::time::timeout(timeout.max(COMMIT_TIMEOUT_MIN), committing)
            .await
            .unwrap_or(Err(ErrorCode::RequestTimedOut))
    };
    // The followers of a tiered log take its start from the metadata.
    if let Some(before) =
        before.filter(|offset| handle.tiering().is_tiered() && *offset <= handle.high_watermark())
    {
        commit(before).await?;
    }
    let local_start = started.wait().await.map_err(|error| {
        tracing::info!(topic, partition = handle.partition().partition.0, %error, "failed to delete records");
        delete_records_error(&error)
    })?;
    commit(before.unwrap_or(local_start)).await?;
    Ok(handle.remote().log.first_offset(local_start))
}

async fn begin(
    broker: &Broker,
    topic: &str,
    wanted: &DeleteRecordsPartition,
    timeout: Duration,
) -> Result<Deletion, ErrorCode> {
    let unknown = ErrorCode::UnknownTopicOrPartition;
    let handle = {
        let image = broker.metadata.load();
        let topic = image.topic(topic).ok_or(unknown)?;
        if topic.is_internal {
            return Err(ErrorCode::InvalidTopicException);
        }
        if topic.is_protected() {
            return Err(ErrorCode::PolicyViolation);
        }
        let partition = PartitionIndex(wanted.partition_index);
        let name = TopicIdPartition { topic_id: topic.id, partition };
        leader_partition(&image, &broker.partitions, &name, -1)?
    };
    let config = handle.config().ok_or(ErrorCode::NotLeaderOrFollower)?;
    if config.cleanup.compact && !config.cleanup.delete {
        // Same as in Kafka: a topic that is only compacted deletes records by key.
        return Err(ErrorCode::PolicyViolation);
    }
    let before = match wanted.offset {
        HIGH_WATERMARK => handle.tiering().is_tiered().then(|| handle.high_watermark()),
        offset if offset < 0 => return Err(ErrorCode::OffsetOutOfRange),
        offset => Some(Offset(offset)),
    };
    let started = handle.start_deletion(before, timeout).await;
    Ok(Deletion { handle, before, started: started.map_err(|error| delete_records_error(&error))? })
}
