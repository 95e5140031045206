//! Sends the ISR proposals of the partitions that this broker leads to the controller (KIP-497), and
//! the logs that its replicas report for elections.
//!
//! All pending proposals are sent in one request, and only one request runs at a time. A proposal
//! is pending until the controller decides it, or until the metadata on this broker shows that the
//! partition has changed. A newer proposal for a partition replaces an older one.
//!
//! A response that calls a proposal outdated does not end it. The response may come from a
//! controller that has older metadata than the leader. Then no metadata update would follow that
//! ends the proposal, and a leader with a pending proposal makes no other.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use varve_protocol::backoff::{Backoff, Jitter};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::alter_partition::{
    AlterPartitionData, AlterPartitionResult, AlterPartitionTopic, BrokerState, ReplicaLog,
};
use varve_protocol::messages::{AlterPartitionRequest, AlterPartitionResponse};
use varve_protocol::vocabulary::{
    BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicIdPartition,
};
use varve_replication::{LogEnd, LogReport, LogState};

use crate::shard::{IsrResponse, IsrResult, Partitions, ProposalKind, ProposedIsr};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
/// The states of logs, by their number in a request.
const LOG_STATES: [LogState; 5] = [
    LogState::KeptRunning,
    LogState::Intact,
    LogState::TornEnd,
    LogState::Damaged,
    LogState::UnreadableEnd,
];

/// Proposals that have not been sent yet: at most one for each partition that this broker leads.
#[derive(Debug, Default)]
pub struct PendingProposals {
    /// Locked only to add or remove proposals.
    pending_proposals: Mutex<BTreeMap<TopicIdPartition, ProposedIsr>>,
    notify: Notify,
}

impl PendingProposals {
    pub(super) fn add(&self, proposals: Vec<ProposedIsr>) {
        let named = proposals.into_iter().map(|proposal| (proposal.partition, proposal));
        self.pending_proposals.lock().extend(named);
        self.notify.notify_one();
    }

    fn take(&self) -> BTreeMap<TopicIdPartition, ProposedIsr> {
        std::mem::take(&mut *self.pending_proposals.lock())
    }
}

/// Sends requests to the active controller, and knows the metadata of this broker.
pub trait IsrController: Send + Sync + 'static {
    /// Returns the controller's response. `None` if there was none.
    fn alter_partition(
        &self,
        request: AlterPartitionRequest,
    ) -> Pin<Box<dyn Future<Output = Option<AlterPartitionResponse>> + Send + '_>>;

    fn registration(&self) -> (BrokerId, Option<BrokerEpoch>);

    /// Whether the metadata on this broker shows that the partition has changed since the proposal.
    /// Shards get their roles before the metadata is published, so a proposal can be newer than the
    /// metadata.
    fn is_superseded(&self, proposal: &ProposedIsr) -> bool;
}

/// Sends proposals until the broker shuts down.
pub async fn propose(
    pending_proposals: Arc<PendingProposals>,
    partitions: Partitions,
    controller: impl IsrController,
) {
    let mut backoff = BACKOFF;
    let mut waiting = BTreeMap::new();
    loop {
        if waiting.is_empty() {
            backoff.reset();
            pending_proposals.notify.notified().await;
        }
        waiting.extend(pending_proposals.take());
        let mut responses = Vec::new();
        waiting.retain(|tp, proposal: &mut ProposedIsr| {
            let is_over = controller.is_superseded(proposal) || partitions.get(tp).is_none();
            if is_over {
                responses.push(stale(*tp, proposal));
            }
            !is_over
        });
        if !waiting.is_empty() {
            let (broker, epoch) = controller.registration();
            let asked = controller.alter_partition(request(broker, epoch, &waiting)).await;
            responses.extend(
                asked.into_iter().flat_map(|response| apply_response(response, &mut waiting)),
            );
        }
        if !responses.is_empty() {
            partitions.complete_isr_proposals(responses).await;
        }
        if !waiting.is_empty() {
            tokio::time::sleep(backoff.next(Jitter::NONE)).await;
        }
    }
}

pub(crate) fn request(
    broker: BrokerId,
    broker_epoch: Option<BrokerEpoch>,
    waiting: &BTreeMap<TopicIdPartition, ProposedIsr>,
) -> AlterPartitionRequest {
    let mut topics: BTreeMap<TopicId, Vec<AlterPartitionData>> = BTreeMap::new();
    for (tp, proposal) in waiting {
        let member = |(id, epoch): (&BrokerId, &Option<BrokerEpoch>)| BrokerState {
            broker_id: id.0,
            broker_epoch: if *id == broker { broker_epoch } else { *epoch },
        };
        let mut data = AlterPartitionData {
            partition_index: tp.partition.0,
            leader_epoch: proposal.leader_epoch.0,
            partition_epoch: proposal.partition_epoch,
            ..AlterPartitionData::default()
        };
        match &proposal.kind {
            ProposalKind::Isr(isr) => data.new_isr_with_epochs = isr.iter().map(member).collect(),
            ProposalKind::Report(report) => data.log = encode_report(report),
            ProposalKind::Handover => data.hands_over = true,
        }
        topics.entry(tp.topic_id).or_default().push(data);
    }
    let topics = topics
        .into_iter()
        .map(|(topic_id, partitions)| AlterPartitionTopic { topic_id, partitions });
    AlterPartitionRequest { broker_id: broker.0, broker_epoch, topics: topics.collect() }
}

fn encode_report(report: &LogReport) -> ReplicaLog {
    let state = (0..).zip(LOG_STATES).find(|(_, state)| *state == report.state);
    ReplicaLog {
        epoch: report.end.epoch.map_or(-1, |epoch| epoch.0),
        end_offset: report.end.offset.0,
        state: state.expect("every state has a number").0,
        newest_epoch: report.newest_epoch.0,
        waited_ms: report.waited_ms,
    }
}

/// The log that a request reports, if any. An unknown state counts as damage.
pub fn decode_report(log: &ReplicaLog) -> Option<LogReport> {
    let epoch = (log.epoch >= 0).then_some(LeaderEpoch(log.epoch));
    let state = usize::try_from(log.state).ok().and_then(|number| LOG_STATES.get(number));
    (log.end_offset >= 0).then(|| LogReport {
        end: LogEnd { epoch, offset: Offset(log.end_offset) },
        state: state.copied().unwrap_or(LogState::Damaged),
        newest_epoch: LeaderEpoch(log.newest_epoch),
        waited_ms: log.waited_ms,
    })
}

/// Returns the decisions for the shards. Proposals that must be sent again, or that only the
/// metadata can end, stay in `waiting`.
pub(crate) fn apply_response(
    response: AlterPartitionResponse,
    waiting: &mut BTreeMap<TopicIdPartition, ProposedIsr>,
) -> Vec<IsrResponse> {
    let mut responses = Vec::new();
    if response.error_code != 0 {
        // There is no active controller, or this broker is not registered. The same proposals may
        // succeed later.
        return responses;
    }
    for topic in response.topics {
        for result in topic.partitions {
            let partition = PartitionIndex(result.partition_index);
            let tp = TopicIdPartition { topic_id: topic.topic_id, partition };
            let Some(verdict) = verdict(result) else { continue };
            if let Some(proposal) = waiting.remove(&tp) {
                responses.push(respond(tp, &proposal, verdict));
            }
        }
    }
    responses
}

fn verdict(result: AlterPartitionResult) -> Option<IsrResult> {
    match ErrorCode::from_code(result.error_code) {
        ErrorCode::None => Some(IsrResult::Committed {
            isr: result.isr.into_iter().map(BrokerId).collect(),
            partition_epoch: result.partition_epoch,
        }),
        ErrorCode::IneligibleReplica
        | ErrorCode::InvalidRequest
        | ErrorCode::OperationNotAttempted => Some(IsrResult::Rejected),
        // If the partition has changed, the metadata will show it. After other errors the proposal
        // is sent again.
        _ => None,
    }
}

pub(crate) fn stale(tp: TopicIdPartition, proposal: &ProposedIsr) -> IsrResponse {
    respond(tp, proposal, IsrResult::Stale)
}

fn respond(tp: TopicIdPartition, proposal: &ProposedIsr, verdict: IsrResult) -> IsrResponse {
    let ProposedIsr { leader_epoch, partition_epoch, .. } = *proposal;
    IsrResponse { partition: tp, leader_epoch, partition_epoch, verdict }
}

#[cfg(test)]
mod tests {
    use varve_protocol::messages::alter_partition::AlterPartitionTopicResponse;

    use super::*;

    fn proposal(partition: i32) -> (TopicIdPartition, ProposedIsr) {
        let partition = PartitionIndex(partition);
        let partition = TopicIdPartition { topic_id: TopicId(1), partition };
        let isr = BTreeMap::from([(BrokerId(1), None), (BrokerId(2), Some(BrokerEpoch(7)))]);
        let leader_epoch = LeaderEpoch(3);
        (
            partition,
            ProposedIsr {
                partition,
                leader_epoch,
                partition_epoch: 4,
                kind: ProposalKind::Isr(isr),
            },
        )
    }

    #[test]
    fn all_proposals_are_sent_in_one_request() {
        let mut waiting = BTreeMap::from([proposal(0), proposal(1), proposal(2), proposal(3)]);
        let request = request(BrokerId(1), Some(BrokerEpoch(9)), &waiting);
        assert_eq!((request.broker_epoch, request.topics.len()), (Some(BrokerEpoch(9)), 1));
        let members = &request.topics[0].partitions[3].new_isr_with_epochs;
        let members: Vec<_> = members.iter().map(|one| (one.broker_id, one.broker_epoch)).collect();
        assert_eq!(members, [(1, Some(BrokerEpoch(9))), (2, Some(BrokerEpoch(7)))]);
        let result = |partition_index, code: ErrorCode| AlterPartitionResult {
            partition_index,
            error_code: code.code(),
            isr: vec![1, 2],
            partition_epoch: 5,
            ..AlterPartitionResult::default()
        };
        let partitions = vec![
            result(0, ErrorCode::None),
            result(1, ErrorCode::IneligibleReplica),
            result(2, ErrorCode::InvalidUpdateVersion),
            result(3, ErrorCode::NotController),
        ];
        let topics = vec![AlterPartitionTopicResponse { topic_id: TopicId(1), partitions }];
        let response = AlterPartitionResponse { topics, ..AlterPartitionResponse::default() };
        let verdicts: Vec<_> = apply_response(response, &mut waiting)
            .into_iter()
            .map(|response| response.verdict)
            .collect();
        let isr = vec![BrokerId(1), BrokerId(2)];
        let committed = IsrResult::Committed { isr, partition_epoch: 5 };
        assert_eq!(verdicts, [committed, IsrResult::Rejected]);
        // A response from a controller that has older metadata than the leader ends no proposal.
        assert_eq!(waiting.keys().map(|tp| tp.partition.0).collect::<Vec<_>>(), [2, 3]);
    }

    #[test]
    fn a_rejected_request_is_retried_as_a_whole() {
        let mut waiting = BTreeMap::from([proposal(0)]);
        let error_code = ErrorCode::StaleBrokerEpoch.code();
        let response = AlterPartitionResponse { error_code, ..AlterPartitionResponse::default() };
        assert_eq!(apply_response(response, &mut waiting), []);
        assert_eq!(waiting.len(), 1);
    }
}
