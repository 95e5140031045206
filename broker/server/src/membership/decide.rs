//! How the controller handles requests from brokers: registrations, heartbeats and ISR changes.

use std::collections::BTreeMap;

use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::{
    AlterPartitions, AlteredPartition, BrokerRegistration, ChangeError, HandOver, Handover,
    Heartbeat, IsrChange, RegisterMember, ReportLogs, ReportedLog, SessionTimeout, Withdraw,
};
use varve_metadata::Endpoint;
use varve_partition::cluster_clock::time_in_message;
use varve_partition::replica_fetch::isr_proposer::decode_report;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::alter_partition::{
    AlterPartitionResult, AlterPartitionTopicResponse,
};
use varve_protocol::messages::step_down::PartitionVersion;
use varve_protocol::messages::{
    AlterPartitionRequest, AlterPartitionResponse, BrokerHeartbeatRequest, BrokerHeartbeatResponse,
    BrokerRegistrationRequest, BrokerRegistrationResponse, ReportLogsRequest, ReportLogsResponse,
    StepDownRequest, StepDownResponse,
};
use varve_protocol::release::{ClusterVersion, Release};
use varve_protocol::vocabulary::{
    BrokerId, DirectoryId, LeaderEpoch, MonotonicMs, PartitionIndex, TopicId, TopicIdPartition,
};

/// How often a rejected broker tries again within one session timeout. Its attempts must outlast the
/// session of its previous process, and it may not know the timeout.
const ATTEMPTS_PER_SESSION: i64 = 20;

/// Registers a broker (KIP-631).
pub(crate) async fn register(
    metadata: &MetadataHandle,
    request: BrokerRegistrationRequest,
) -> BrokerRegistrationResponse {
    let mut response = BrokerRegistrationResponse::default();
    let ours = metadata.load().cluster_id().to_owned();
    if !ours.is_empty() && request.cluster_id != ours {
        response.error_code = ErrorCode::InconsistentClusterId.code();
        response.error_message = Some(format!(
            "broker {} tried to join cluster {}, but this is cluster {ours}",
            request.broker_id, request.cluster_id
        ));
        return response;
    }
    let endpoint = |listener: &varve_protocol::messages::broker_registration::Listener| Endpoint {
        listener: listener.name.clone(),
        host: listener.host.clone(),
        port: listener.port,
    };
    let feature = request.features.iter().find(|feature| feature.name == ClusterVersion::FEATURE);
    let newest_version = ClusterVersion(feature.map_or(0, |feature| feature.max_supported_version));
    let registration = BrokerRegistration {
        id: BrokerId(request.broker_id),
        incarnation: request.incarnation_id,
        rack: request.rack.filter(|rack| !rack.is_empty()),
        endpoints: request.listeners.iter().map(endpoint).collect(),
        directory: request.log_dirs.first().copied().unwrap_or(DirectoryId::ZERO),
        release: Release { name: request.release, newest_version },
    };
    match metadata.submit(RegisterMember(registration)).await {
        Ok(Ok(epoch)) => response.broker_epoch = Some(epoch),
        Ok(Err(rejected)) => {
            response.error_code = rejected.code().code();
            response.error_message = Some(rejected.to_string());
            let timeout = SessionTimeout::of(&metadata.load(), metadata.fixed());
            let backoff_ms = timeout.silence_ms_max() / ATTEMPTS_PER_SESSION;
            response.throttle_time_ms = i32::try_from(backoff_ms).unwrap_or(i32::MAX);
        }
        Err(error) => response.error_code = error.code().code(),
    }
    response
}

/// Handles a heartbeat that has arrived at `now`.
pub(crate) async fn heartbeat(
    metadata: &MetadataHandle,
    request: &BrokerHeartbeatRequest,
    now: MonotonicMs,
) -> BrokerHeartbeatResponse {
    let heartbeat = Heartbeat {
        broker: BrokerId(request.broker_id),
        epoch: request.broker_epoch,
        applied: u64::try_from(request.current_metadata_offset).unwrap_or(0),
        wants_shutdown: request.want_shut_down,
        health: request.health.clone(),
    };
    let outcome = metadata.heartbeat(heartbeat).await;
    if outcome.as_ref().is_ok_and(|outcome| outcome.code == ErrorCode::None) {
        let broker = BrokerId(request.broker_id);
        metadata.loads().lock().on_heartbeat(broker, &request.health, &request.logs, now);
    }
    match outcome {
        Ok(response) => BrokerHeartbeatResponse {
            error_code: response.code.code(),
            is_caught_up: response.is_caught_up,
            is_fenced: response.is_fenced,
            should_shut_down: response.may_end,
            withholds_lease: response.withholds_lease,
            lease_ms: response.lease_ms,
            commit_index: metadata.quorum_status().commit,
            cluster_time_ms: cluster_time_ms(metadata, request, now),
            ..BrokerHeartbeatResponse::default()
        },
        Err(error) => BrokerHeartbeatResponse {
            error_code: error.code().code(),
            ..BrokerHeartbeatResponse::default()
        },
    }
}

/// The time on which a majority of the brokers agrees; -1 if there is none.
fn cluster_time_ms(
    metadata: &MetadataHandle,
    request: &BrokerHeartbeatRequest,
    now: MonotonicMs,
) -> i64 {
    // The voters count even while they are down. Otherwise the first broker that starts would be a
    // majority.
    let alive = metadata.load().brokers().filter(|broker| !broker.is_fenced).count();
    let broker_count = alive.max(metadata.quorum_status().membership.voters.len());
    let broker = BrokerId(request.broker_id);
    let wall = time_in_message(request.wall_ms);
    metadata.clock().on_heartbeat(broker, wall, broker_count, now).map_or(-1, |time| time.0)
}

/// Decides a leader's proposals for in-sync replicas (KIP-497).
pub(crate) async fn alter_partition(
    metadata: &MetadataHandle,
    request: AlterPartitionRequest,
) -> AlterPartitionResponse {
    let leader = BrokerId(request.broker_id);
    let mut changes = Vec::new();

    for topic in request.topics {
        for proposal in topic.partitions {
            let partition = PartitionIndex(proposal.partition_index);
            let partition = TopicIdPartition { topic_id: topic.topic_id, partition };
            let leader_epoch = LeaderEpoch(proposal.leader_epoch);
            let members = proposal.new_isr_with_epochs.iter();
            let member = |member: &varve_protocol::messages::alter_partition::BrokerState| {
                (BrokerId(member.broker_id), member.broker_epoch)
            };
            changes.push(IsrChange {
                partition,
                leader_epoch,
                partition_epoch: proposal.partition_epoch,
                isr: members.map(member).collect(),
            });
        }
    }
    let names: Vec<TopicIdPartition> = changes.iter().map(|change| change.partition).collect();
    let change = AlterPartitions {
        leader,
        epoch: request.broker_epoch,
        changes,
        is_repeated: request.is_repeated,
    };
    let mut response = AlterPartitionResponse::default();
    match metadata.submit(change).await {
        Ok(results) => {
            let mut topics: BTreeMap<TopicId, Vec<AlterPartitionResult>> = BTreeMap::new();
            for (name, result) in names.into_iter().zip(results) {
                topics
                    .entry(name.topic_id)
                    .or_default()
                    .push(partition_result(name.partition, result));
            }
            let topic =
                |(topic_id, partitions)| AlterPartitionTopicResponse { topic_id, partitions };
            response.topics = topics.into_iter().map(topic).collect();
        }
        Err(error) => response.error_code = error.code().code(),
    }
    response
}

/// Takes the logs that the replicas of a broker report for elections.
pub(crate) async fn report_logs(
    metadata: &MetadataHandle,
    broker: BrokerId,
    request: &ReportLogsRequest,
) -> ReportLogsResponse {
    let reports = request.logs.iter().map(|log| ReportedLog {
        partition: TopicIdPartition { topic_id: log.topic_id, partition: log.partition },
        broker,
        broker_epoch: request.broker_epoch,
        leader_epoch: log.leader_epoch,
        log: decode_report(log),
    });
    let result = metadata.submit(ReportLogs(reports.collect())).await;
    ReportLogsResponse { error_code: result.err().map_or(0, |error| error.code().code()) }
}

/// Decides the withdrawals and handovers of a broker. A restart of that broker changes the epochs of
/// its partitions, so the requests of an earlier process change nothing.
pub(crate) async fn step_down(
    metadata: &MetadataHandle,
    broker: BrokerId,
    request: &StepDownRequest,
) -> StepDownResponse {
    let handover = |asked: &PartitionVersion| Handover {
        partition: asked.name(),
        partition_epoch: asked.partition_epoch,
    };
    let decided = async {
        let mut results = Vec::new();
        if !request.withdrawals.is_empty() {
            results = metadata
                .submit(Withdraw {
                    broker,
                    partitions: request.withdrawals.clone(),
                    is_repeated: request.is_repeated,
                })
                .await?;
        }
        if !request.handovers.is_empty() {
            let handovers = request.handovers.iter().map(handover).collect();
            results.extend(metadata.submit(HandOver { leader: broker, handovers }).await?);
        }
        Ok::<_, ChangeError>(results)
    };
    match decided.await {
        Ok(results) => StepDownResponse {
            error_code: 0,
            results: results
                .into_iter()
                .map(|result| result.err().map_or(0, ErrorCode::code))
                .collect(),
        },
        Err(error) => StepDownResponse { error_code: error.code().code(), results: Vec::new() },
    }
}

fn partition_result(
    partition: PartitionIndex,
    result: Result<AlteredPartition, ErrorCode>,
) -> AlterPartitionResult {
    let partition_index = partition.0;
    match result {
        Ok(altered) => AlterPartitionResult {
            partition_index,
            leader_id: altered.leader.map_or(-1, |leader| leader.0),
            leader_epoch: altered.leader_epoch.0,
            isr: altered.isr.iter().map(|id| id.0).collect(),
            partition_epoch: altered.partition_epoch,
            ..AlterPartitionResult::default()
        },
        Err(code) => AlterPartitionResult {
            partition_index,
            error_code: code.code(),
            ..AlterPartitionResult::default()
        },
    }
}
