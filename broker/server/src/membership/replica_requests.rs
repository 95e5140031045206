//! Requests of other brokers about the replicas of this broker.

use std::sync::Arc;

use varve_net::listener::{Handled, Response};
use varve_net::peers::{PeerHost, PeerIdentity};
use varve_partition::replica_fetch::{FetchLimits, ReplicationThrottle, read_copies};
use varve_partition::shard::FollowerProgress;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{
    FetchCopiesRequest, FetchCopiesResponse, ReplicaFetchRequest, ReplicaFetchResponse,
    ReplicaProgressRequest,
};
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicIdPartition};
use varve_replication::ProgressReport;

use super::incoming::{IncomingRequest, StartedParts, check_epoch, later, respond, started};
use super::session::PeerSession;

pub(super) fn on_fetch(
    host: &dyn PeerHost,
    parts: &StartedParts,
    own: BrokerId,
    throttle: &Arc<ReplicationThrottle>,
    peer: PeerIdentity,
    session: &PeerSession,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let header = incoming.header;
    let request: ReplicaFetchRequest = incoming.decode()?;
    let fetches = Arc::clone(&session.fetches);
    fetches.on_next_request();
    let code = check_epoch(host, peer.broker, request.broker_epoch);
    let partitions = parts.partitions.clone();
    let image = host.image();
    let limits = FetchLimits::of(throttle, image, own, peer.broker);
    Ok(Handled::Later(Box::pin(async move {
        let response = match code {
            ErrorCode::None => fetches.fetch(&started(partitions).await?, request, limits).await,
            code => {
                fetches.on_rejected();
                ReplicaFetchResponse { error_code: code.code(), partitions: Vec::new() }
            }
        };
        respond::<ReplicaFetchRequest>(header, &response).map(Response::from)
    })))
}

pub(super) fn on_progress(
    host: &dyn PeerHost,
    parts: &StartedParts,
    peer: PeerIdentity,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let request: ReplicaProgressRequest = incoming.decode()?;
    let partitions = parts.partitions.borrow().clone();
    // Progress of a broker that is not registered, or was registered again, does not count. Nor
    // does any before this broker leads partitions.
    if let Some((partitions, broker_epoch)) = partitions.zip(request.broker_epoch)
        && check_epoch(host, peer.broker, request.broker_epoch) == ErrorCode::None
    {
        let progress = request.partitions.into_iter().map(|reported| {
            let topic_id = reported.topic_id;
            let partition = PartitionIndex(reported.partition);
            FollowerProgress {
                partition: TopicIdPartition { topic_id, partition },
                report: ProgressReport {
                    leader_epoch: LeaderEpoch(reported.leader_epoch),
                    log_end: Offset(reported.log_end),
                    durable_end: Offset(reported.durable_end),
                    log_start: Offset(reported.log_start),
                    compacted_end: Offset(reported.compacted_end),
                },
            }
        });
        if !partitions.follower_progress(peer.broker, broker_epoch, progress.collect()) {
            return Err("the queue of a shard is full".to_owned());
        }
    }
    Ok(Handled::NoResponse)
}

pub(super) fn on_fetch_copies(
    host: &dyn PeerHost,
    parts: &StartedParts,
    peer: PeerIdentity,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let header = incoming.header;
    let request: FetchCopiesRequest = incoming.decode()?;
    let code = check_epoch(host, peer.broker, request.broker_epoch);
    let partitions = parts.partitions.borrow().clone().filter(|_| code == ErrorCode::None);
    Ok(later(async move {
        let response = match partitions {
            Some(partitions) => read_copies(&partitions, &request).await,
            None => FetchCopiesResponse::default(),
        };
        respond::<FetchCopiesRequest>(header, &response)
    }))
}
