//! ListOffsets (API 2): returns offsets by timestamp, and the first and last offsets of partitions.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use varve_partition::leadership::leader_partition;
use varve_partition::reader::PartitionReader;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse,
};
use varve_protocol::vocabulary::{
    IsolationLevel, LeaderEpoch, Offset, PartitionIndex, TimestampMs, TopicIdPartition,
};
use varve_runtime::clock;
use varve_storage::TimestampOffset;

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// The end of the records that a consumer with this isolation level can read.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
/// The record with the latest timestamp (KIP-734).
const MAX_TIMESTAMP: i64 = -3;
/// The first offset on the leader's disk (KIP-405).
const EARLIEST_LOCAL: i64 = -4;
/// The last offset in remote storage (KIP-1005).
const LATEST_TIERED: i64 = -5;
/// The first offset that is not in remote storage yet (KIP-1023).
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// The replica ID of a tool that asks for the log end, which includes uncommitted records.
const DEBUGGING_REPLICA: i32 = -2;
/// The first version whose clients support OFFSET_NOT_AVAILABLE.
const OFFSET_NOT_AVAILABLE_VERSION_MIN: i16 = 5;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(30);

impl Handler for ListOffsetsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        // Followers use a separate listener, so a replica ID on this listener is not trusted. As in
        // Kafka, an invalid isolation level fails all partitions.
        let isolation = if self.replica_id >= 0 {
            Err(ErrorCode::ClusterAuthorizationFailed)
        } else {
            IsolationLevel::from_wire(self.isolation_level).ok_or(ErrorCode::UnknownServerError)
        };
        let mut counts: HashMap<(&str, i32), usize> = HashMap::new();
        for topic in &self.topics {
            for partition in &topic.partitions {
                *counts.entry((&topic.name, partition.partition_index)).or_default() += 1;
            }
        }
        let mut asked = self.topics.iter().flat_map(|topic| &topic.partitions);
        if asked.any(|partition| partition.timestamp == LATEST) {
            context.remotely(broker.until_up_to_date()).await;
        }
        // Older versions have no timeout (KIP-1075).
        let timeout = u64::try_from(self.timeout_ms).ok().filter(|ms| *ms > 0);
        let deadline = clock::now() + timeout.map_or(SEARCH_TIMEOUT, Duration::from_millis);
        let mut topics = Vec::with_capacity(self.topics.len());
        for topic in &self.topics {
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for partition in &topic.partitions {
                let found = match counts.get_mut(&(topic.name.as_str(), partition.partition_index))
                {
                    // The response already contains an error for this partition.
                    Some(0) => continue,
                    // A partition that occurs several times gets a single error.
                    Some(count) if *count > 1 => {
                        *count = 0;
                        Err(ErrorCode::InvalidRequest)
                    }
                    _ => match isolation {
                        Ok(isolation) => {
                            let isolation =
                                (self.replica_id != DEBUGGING_REPLICA).then_some(isolation);
                            find(broker, context, &topic.name, partition, isolation, deadline).await
                        }
                        Err(code) => Err(code),
                    },
                };
                partitions.push(respond(context, partition.partition_index, found));
            }
            if !partitions.is_empty() || topic.partitions.is_empty() {
                topics.push(ListOffsetsTopicResponse { name: topic.name.clone(), partitions });
            }
        }
        ListOffsetsResponse { topics, ..ListOffsetsResponse::default() }
    }
}

fn respond(
    context: &RequestContext,
    partition_index: i32,
    found: Result<TimestampOffset, ErrorCode>,
) -> ListOffsetsPartitionResponse {
    match found {
        Ok(found) => ListOffsetsPartitionResponse {
            partition_index,
            timestamp: found.timestamp.0,
            offset: found.offset.0,
            leader_epoch: found.leader_epoch.0,
            ..ListOffsetsPartitionResponse::default()
        },
        Err(code) => {
            context.note_error(code);
            ListOffsetsPartitionResponse {
                partition_index,
                error_code: code.code(),
                ..ListOffsetsPartitionResponse::default()
            }
        }
    }
}

async fn find(
    broker: &Arc<Broker>,
    context: &RequestContext,
    topic: &str,
    wanted: &ListOffsetsPartition,
    isolation: Option<IsolationLevel>,
    deadline: Instant,
) -> Result<TimestampOffset, ErrorCode> {
    let unknown = ErrorCode::UnknownTopicOrPartition;
    let handle = {
        let image = broker.metadata.load();
        let topic_id = image.topic_id(topic).ok_or(unknown)?;
        let partition = PartitionIndex(wanted.partition_index);
        let name = TopicIdPartition { topic_id, partition };
        leader_partition(&image, &broker.partitions, &name, wanted.current_leader_epoch)?
    };
    check_version(context.api_version, wanted.timestamp)?;
    // A new leader may not know the latest high watermark yet. It returns an error until it does,
    // so that the end offset never moves backwards (KIP-207).
    let not_available = match context.api_version {
        OFFSET_NOT_AVAILABLE_VERSION_MIN.. => ErrorCode::OffsetNotAvailable,
        _ => ErrorCode::LeaderNotAvailable,
    };
    let is_current = handle.is_high_watermark_current();
    let upper = match isolation {
        Some(IsolationLevel::ReadCommitted) => handle.last_stable_offset(),
        None if wanted.timestamp == LATEST => handle.log_end(),
        Some(IsolationLevel::ReadUncommitted) | None => handle.high_watermark(),
    };
    let epoch = handle.leader_epoch();
    let nothing = TimestampOffset {
        timestamp: TimestampMs(-1),
        offset: Offset(-1),
        leader_epoch: LeaderEpoch(-1),
    };
    let remote = handle.pointer().log;
    let first_offset = handle.first_offset();
    // The epochs of the bucket are left out, so that these offsets are available without it.
    let at = |offset| {
        let otherwise = if offset < handle.log_start() { nothing.leader_epoch } else { epoch };
        TimestampOffset {
            offset,
            leader_epoch: handle.reader().epoch_at(offset).unwrap_or(otherwise),
            ..nothing
        }
    };
    match wanted.timestamp {
        LATEST if !is_current => Err(not_available),
        // A partitioned leader does not know what its successor has appended.
        LATEST if !broker.has_latest(&handle) => Err(ErrorCode::NotLeaderOrFollower),
        LATEST => Ok(TimestampOffset { offset: upper, leader_epoch: epoch, ..nothing }),
        EARLIEST => Ok(at(first_offset)),
        EARLIEST_LOCAL => Ok(at(first_offset.max(handle.log_start()))),
        EARLIEST_PENDING_UPLOAD if handle.tiering().is_tiered() => {
            Ok(at(first_offset.max(remote.end)))
        }
        LATEST_TIERED if remote.has_records() => Ok(TimestampOffset {
            offset: Offset(remote.end.0 - 1),
            leader_epoch: remote.end_epoch.unwrap_or(nothing.leader_epoch),
            ..nothing
        }),
        LATEST_TIERED | EARLIEST_PENDING_UPLOAD => Ok(nothing),
        timestamp => {
            let wanted = (timestamp != MAX_TIMESTAMP).then_some(TimestampMs(timestamp));
            let reader = PartitionReader::new(&handle, &*broker.remote);
            let owner = context.gate.caller.owner();
            let searching = reader.search(wanted, upper, &owner);
            let found = context.remotely(tokio::time::timeout_at(deadline.into(), searching)).await;
            let found = found
                .map_err(|_| ErrorCode::RequestTimedOut)?
                .map_err(|failure| reader.error_code(&failure, broker.has_latest(&handle)))?;
            match found {
                Some(found) if is_current || timestamp != MAX_TIMESTAMP => Ok(found),
                None if is_current => Ok(nothing),
                _ => Err(not_available),
            }
        }
    }
}

/// Checks that the version supports the special timestamp. Each one was added in a certain version,
/// and lower values are reserved for later versions.
fn check_version(version: i16, timestamp: i64) -> Result<(), ErrorCode> {
    let version_min = match timestamp {
        ..EARLIEST_PENDING_UPLOAD => return Err(ErrorCode::UnsupportedVersion),
        MAX_TIMESTAMP => 7,
        EARLIEST_LOCAL => 8,
        LATEST_TIERED => 9,
        EARLIEST_PENDING_UPLOAD => 11,
        _ => return Ok(()),
    };
    if version < version_min { Err(ErrorCode::UnsupportedVersion) } else { Ok(()) }
}
