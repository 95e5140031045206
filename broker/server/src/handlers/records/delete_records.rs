//! DeleteRecords (API 21): advances the log start offset of partitions.
//!
//! The controller hides the records, so that the request can be undone. If they cannot be kept, all
//! in-sync replicas delete them instead. As in Kafka, this also applies to records of open transactions.
//!
//! An internal topic cannot be trimmed. But its coordinator cannot load a corrupt log, so an
//! administrator may empty such a log if no other replica can repair it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use varve_jobs::tiering::commit_start;
use varve_jobs::undo::partition_trim;
use varve_metadata::MetadataImage;
use varve_metadata::topic_config::UNDO_RETENTION;
use varve_partition::leadership::leader_partition;
use varve_partition::shard::PartitionHandle;
use varve_partition::shard::StartedDeletion;
use varve_partition::shard::error_codes::delete_records_error;
use varve_protocol::acl::{Operation, Resource};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::DropReason;
use varve_protocol::messages::alter_history::{HistoryEdit, PartitionTrim};
use varve_protocol::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsPartitionResult, DeleteRecordsRequest,
    DeleteRecordsResponse, DeleteRecordsTopic, DeleteRecordsTopicResult,
};
use varve_protocol::messages::describe_events::{AdminEvent, Subject};
use varve_protocol::messages::{FetchCopiesRequest, FetchCopiesResponse};
use varve_protocol::vocabulary::{BrokerId, Offset, PartitionIndex, TopicIdPartition};
use varve_runtime::spawn;
use varve_runtime::vitals::SpaceLevel;
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::ReadError;

use crate::broker::Broker;
use crate::handlers::admin_events::audit_event;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// Stands for the high watermark.
const HIGH_WATERMARK: i64 = -1;
/// The topics of one request that wait for the controller at the same time.
const TOPICS_AT_ONCE_MAX: usize = 8;
/// The controller gets this long, whatever the request says.
const COMMIT_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// A replica that does not respond within this time may have the corrupt records.
const COPIES_TIMEOUT: Duration = Duration::from_secs(3);
const SEARCH_STEP_BYTES: usize = 1 << 20;

impl Handler for DeleteRecordsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        // Start all deletions before waiting for the first one, so that the controller and the followers
        // process them together.
        let timeout = Duration::from_millis(u64::try_from(self.timeout_ms).unwrap_or(0));
        let topics = self.topics.into_iter().map(async |topic| {
            let begun = begin_topic(broker, context, &topic, timeout).await;
            let indexes = topic.partitions.iter().map(|partition| partition.partition_index);
            let partitions: Vec<_> = indexes.zip(begun).collect();
            (topic.name, partitions)
        });
        let begun: Vec<_> =
            context.remotely(stream::iter(topics).buffered(TOPICS_AT_ONCE_MAX).collect()).await;
        let mut topics = Vec::with_capacity(begun.len());
        for (name, begun) in begun {
            let mut partitions = Vec::with_capacity(begun.len());
            for (partition_index, started) in begun {
                let result = match started {
                    // The replica may have moved away before it has learned of the trim.
                    Ok(Begun::Hidden { handle, end }) => Ok(handle.first_offset().max(end)),
                    Ok(Begun::Deleting(deletion)) => finish(broker, &name, deletion, timeout).await,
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

enum Begun {
    Hidden { handle: PartitionHandle, end: Offset },
    Deleting(Deletion),
}

struct Deletion {
    handle: PartitionHandle,
    before: Offset,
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
        let committing = commit_start(&broker.metadata, &broker.controller, &handle, before);
        tokio::time::timeout(timeout.max(COMMIT_TIMEOUT_MIN), committing)
            .await
            .unwrap_or(Err(ErrorCode::RequestTimedOut))
    };
    // The followers of a tiered log take its start from the metadata.
    if handle.tiering().is_tiered() {
        commit(before).await?;
    }
    started.wait().await.map_err(|error| {
        tracing::info!(topic, partition = handle.partition().partition.0, %error, "failed to delete records");
        delete_records_error(&error)
    })?;
    commit(before).await?;
    Ok(handle.first_offset())
}

/// Returns one result for each partition.
async fn begin_topic(
    broker: &Broker,
    context: &RequestContext,
    topic: &DeleteRecordsTopic,
    timeout: Duration,
) -> Vec<Result<Begun, ErrorCode>> {
    let image = broker.metadata.image();
    let mut checked = Vec::with_capacity(topic.partitions.len());
    // The furthest trim of each partition, by the reason for which its records are not kept.
    let mut trims: BTreeMap<_, BTreeMap<PartitionIndex, PartitionTrim>> = BTreeMap::new();
    for wanted in &topic.partitions {
        let found = match check(broker, context, &topic.name, wanted).await {
            Ok((handle, end)) => {
                // With the leader epoch in which these records are committed.
                let trim = partition_trim(&handle, end);
                let reason = drop_reason(broker, &image, &handle, end).await;
                let same = trims.entry((handle.partition().topic_id, reason.clone())).or_default();
                let known = same.entry(trim.partition).or_insert(trim);
                *known = if trim.end > known.end { trim } else { *known };
                Ok((reason, handle, end))
            }
            Err(code) => Err(code),
        };
        checked.push(found);
    }
    let mut results = BTreeMap::new();
    for ((topic_id, reason), partitions) in trims {
        let limit =
            if reason.is_some() { COMMIT_TIMEOUT_MIN } else { timeout.max(COMMIT_TIMEOUT_MIN) };
        let partitions = partitions.into_values().collect();
        let actor = context.actor();
        let edit = HistoryEdit::Trim { actor, topic_id, partitions, drop_reason: reason.clone() };
        let sent = broker.controller.edit_history(edit);
        let result =
            tokio::time::timeout(limit, sent).await.unwrap_or(Err(ErrorCode::RequestTimedOut));
        results.insert((topic_id, reason), result);
    }
    let mut begun = Vec::with_capacity(checked.len());
    for found in checked {
        begun.push(match found {
            Ok((reason, handle, end)) => {
                let committed = results[&(handle.partition().topic_id, reason.clone())];
                // A full disk cannot wait for a controller. Otherwise no hidden record goes without one.
                let needs_commit = match reason {
                    None => true,
                    Some(DropReason::DiskSpace { .. }) => false,
                    Some(_) => handle.hidden_end() > handle.log_start(),
                };
                match committed {
                    Err(code) if needs_commit => Err(code),
                    _ if reason.is_none() && !sabotage::is_on(Sabotage::DestroyTrimmedRecords) => {
                        Ok(Begun::Hidden { handle, end })
                    }
                    _ => {
                        if committed.is_err() {
                            let index = handle.partition().partition.0;
                            let subject = Subject::Partition { topic: topic.name.clone(), index };
                            let change = format!("trimmed to offset {end} without a controller");
                            audit_event(broker, context, &AdminEvent::new(subject, change));
                        }
                        begin_deletion(handle, end, timeout).await.map(Begun::Deleting)
                    }
                }
            }
            Err(code) => Err(code),
        });
    }
    begun
}

/// Why the records below `end` cannot be kept for an undo.
async fn drop_reason(
    broker: &Broker,
    image: &MetadataImage,
    handle: &PartitionHandle,
    end: Offset,
) -> Option<DropReason> {
    let layers = broker.metadata.layers(image);
    let topic = image.stored_topic(handle.partition().topic_id)?;
    // Another in-sync replica would repair the log, and a stopped one may do so later.
    let is_running = |id: &BrokerId| image.broker(*id).is_some_and(|known| !known.is_fenced);
    let is_alone = handle.role().isr.len() == 1
        && image
            .partition(&handle.partition())
            .is_some_and(|at| at.replicas.iter().all(is_running));
    let lost = handle.remote().log.lost();
    if topic.is_internal {
        Some(DropReason::Damaged)
    } else if layers.topic_values(&topic.configs).integer(UNDO_RETENTION) == 0 {
        Some(DropReason::Expired)
    } else if broker.vitals.disk().space == SpaceLevel::Full {
        Some(DropReason::DiskSpace { broker: broker.metadata.broker_id() })
    } else if (!lost.is_empty() && lost.start < end)
        || (is_alone && handle.first_unreadable().await.is_some_and(|first| first < end))
    {
        // A trim is the remedy for damage, which would otherwise stay.
        Some(DropReason::Damaged)
    } else {
        None
    }
}

async fn begin_deletion(
    handle: PartitionHandle,
    before: Offset,
    timeout: Duration,
) -> Result<Deletion, ErrorCode> {
    let started = handle.start_deletion(Some(before), timeout).await;
    Ok(Deletion { handle, before, started: started.map_err(|error| delete_records_error(&error))? })
}

/// Returns the partition, and the end of the committed records to delete.
async fn check(
    broker: &Broker,
    context: &RequestContext,
    topic: &str,
    wanted: &DeleteRecordsPartition,
) -> Result<(PartitionHandle, Offset), ErrorCode> {
    let image = broker.metadata.image();
    let topic = image.topic(topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    if topic.is_protected() || topic.is_mirror() {
        return Err(ErrorCode::PolicyViolation);
    }
    let partition = PartitionIndex(wanted.partition_index);
    let name = TopicIdPartition { topic_id: topic.id, partition };
    let handle = leader_partition(&image, &broker.partitions, &name, -1);
    if topic.is_internal {
        if wanted.offset != HIGH_WATERMARK || topic.is_tiered() {
            return Err(ErrorCode::InvalidTopicException);
        }
        let handle = handle?;
        let end = handle.high_watermark();
        let suspect = handle.first_unreadable().await.ok_or(ErrorCode::InvalidTopicException)?;
        context.gate.check(Operation::Alter, Resource::CLUSTER).map_err(|denial| denial.code)?;
        let corrupt = find_corrupt(&handle, suspect..end).await;
        let corrupt = corrupt.ok_or(ErrorCode::InvalidTopicException)?;
        if !is_only_copy(broker, &image, name, corrupt).await {
            return Err(ErrorCode::InvalidTopicException);
        }
        return Ok((handle, end));
    }
    let handle = handle?;
    let config = handle.config().ok_or(ErrorCode::NotLeaderOrFollower)?;
    if config.cleanup.compact && !config.cleanup.delete {
        // Same as in Kafka: a topic that is only compacted deletes records by key.
        return Err(ErrorCode::PolicyViolation);
    }
    let high_watermark = handle.high_watermark();
    match wanted.offset {
        HIGH_WATERMARK => Ok((handle, high_watermark)),
        offset if (0..=high_watermark.0).contains(&offset) => Ok((handle, Offset(offset))),
        _ => Err(ErrorCode::OffsetOutOfRange),
    }
}

/// The first offset at which a read fails. The log may only know the segment, whose earlier records
/// other replicas can copy.
async fn find_corrupt(handle: &PartitionHandle, mut offsets: Range<Offset>) -> Option<Offset> {
    let reader = handle.reader().clone();
    spawn::blocking(move || {
        loop {
            match reader.read(offsets.start, SEARCH_STEP_BYTES, offsets.end, true) {
                Ok(read) if read.len > 0 => offsets.start = read.next_offset,
                Err(ReadError::Corrupt(_)) if !offsets.is_empty() => return Some(offsets.start),
                _ => return None,
            }
        }
    })
    .await
}

/// Whether no other replica can repair the leader's log at `corrupt`. The controller adds replicas to
/// an internal partition at once, so they are allowed if they confirm that they lack that record.
async fn is_only_copy(
    broker: &Broker,
    image: &MetadataImage,
    name: TopicIdPartition,
    corrupt: Offset,
) -> bool {
    let Some(partition) = image.partition(&name) else { return false };
    for id in partition.replicas.iter().filter(|id| Some(**id) != partition.leader) {
        let is_added = partition.adding.contains(id) && !partition.isr.contains(id);
        if !is_added || has_record(broker, *id, name, corrupt).await != Some(false) {
            return false;
        }
    }
    true
}

/// `None` if the replica does not respond, or cannot tell.
async fn has_record(
    broker: &Broker,
    replica: BrokerId,
    TopicIdPartition { topic_id, partition }: TopicIdPartition,
    offset: Offset,
) -> Option<bool> {
    let peers = broker.forwarder.as_ref()?.peers();
    let request = FetchCopiesRequest { broker_epoch: peers.epoch(), topic_id, partition, offset };
    let response = peers.private_link(replica)?.request(&request, COPIES_TIMEOUT).await.ok()?;
    let is_known = response.offsets_checksum != FetchCopiesResponse::UNKNOWN;
    is_known.then(|| !response.records.is_empty())
}
