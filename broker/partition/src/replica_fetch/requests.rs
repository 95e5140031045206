//! The requests that a follower sends to a leader.

use varve_protocol::messages::replica_progress::PartitionProgress;
use varve_protocol::messages::{ReplicaFetchRequest, ReplicaProgressRequest};
use varve_protocol::vocabulary::BrokerEpoch;

use super::plan::FetchPlan;
use crate::shard::FollowerProgress;

/// How long a leader without new records may wait before it responds.
const WAIT_MS: i32 = 500;
/// The maximum bytes of records in one response.
const RESPONSE_BYTES_MAX: i32 = 2 << 20;

/// Reports the collected progress. `None` if there is none.
pub(crate) fn progress_request(
    broker_epoch: Option<BrokerEpoch>,
    progress: &mut Vec<FollowerProgress>,
) -> Option<ReplicaProgressRequest> {
    if progress.is_empty() {
        return None;
    }
    let partitions = progress.drain(..).map(|progress| PartitionProgress {
        topic_id: progress.partition.topic_id,
        partition: progress.partition.partition.0,
        leader_epoch: progress.report.leader_epoch.0,
        log_end: progress.report.log_end.0,
        durable_end: progress.report.durable_end.0,
        log_start: progress.report.log_start.0,
        compacted_end: progress.report.compacted_end.0,
    });
    Some(ReplicaProgressRequest { broker_epoch, partitions: partitions.collect() })
}

/// Fetch `number` of a session.
pub(crate) fn fetch_request(
    broker_epoch: Option<BrokerEpoch>,
    plan: &mut FetchPlan,
    number: u64,
) -> ReplicaFetchRequest {
    let (partitions, forgotten) = plan.take_request(number);
    ReplicaFetchRequest {
        broker_epoch,
        max_wait_ms: WAIT_MS,
        max_bytes: RESPONSE_BYTES_MAX,
        partitions,
        forgotten,
    }
}
