//! Sends the ISR proposals of the partitions that this broker leads to the controller (KIP-497), and
//! the logs that its replicas report for elections.
//!
//! Pending proposals of one kind are sent together, and only one request runs at a time. A proposal
//! is pending until the controller decides it, or until the metadata on this broker shows that the
//! partition has changed. A newer proposal for a partition replaces an older one.
//!
//! A response that calls a proposal outdated does not end it. The response may come from a
//! controller that has older metadata than the leader. Then no metadata update would follow that
//! ends the proposal, and a leader with a pending proposal makes no other.
//!
//! After a rejection, a leader commits without the replicas that it has proposed. No earlier copy of
//! the proposal may add them later. So a request says whether it is repeated, and the controller
//! then begins a new epoch with its rejection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use varve_protocol::backoff::{Backoff, Jitter};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::alter_partition::{
    AlterPartitionData, AlterPartitionTopic, BrokerState,
};
use varve_protocol::messages::report_logs::DescribedLog;
use varve_protocol::messages::step_down::PartitionVersion;
use varve_protocol::messages::{
    AlterPartitionRequest, AlterPartitionResponse, ReportLogsRequest, StepDownRequest,
    StepDownResponse,
};
use varve_protocol::vocabulary::{
    BrokerEpoch, BrokerId, LeaderEpoch, PartitionIndex, TopicId, TopicIdPartition,
};
use varve_replication::{Decision, LogEnd, LogReport, LogState, Proposal, ProposalKind};

use crate::shard::Partitions;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
/// The states of logs, by their number in a request.
const LOG_STATES: [LogState; 5] = [
    LogState::KeptRunning,
    LogState::Intact,
    LogState::TornEnd,
    LogState::Damaged,
    LogState::UnreadableEnd,
];

type Proposals = BTreeMap<TopicIdPartition, Proposal>;

/// What has not been sent yet: at most one proposal and one report for each replica.
#[derive(Debug, Default)]
pub struct PendingProposals {
    /// Each is locked only to add or take entries.
    proposals: Mutex<Proposals>,
    reports: Mutex<BTreeMap<TopicIdPartition, DescribedLog>>,
    notify: Notify,
}

impl PendingProposals {
    pub(super) fn add(&self, tp: TopicIdPartition, proposal: Proposal) {
        self.proposals.lock().insert(tp, proposal);
        self.notify.notify_one();
    }

    pub(super) fn add_report(
        &self,
        tp: TopicIdPartition,
        leader_epoch: LeaderEpoch,
        report: &LogReport,
    ) {
        let state = (0..).zip(LOG_STATES).find(|(_, state)| *state == report.state);
        let log = DescribedLog {
            topic_id: tp.topic_id,
            partition: tp.partition,
            leader_epoch,
            end_epoch: report.end.epoch,
            end_offset: report.end.offset,
            state: state.expect("every state has a number").0,
            newest_epoch: report.newest_epoch,
            waited_ms: report.waited_ms,
        };
        self.reports.lock().insert(tp, log);
        self.notify.notify_one();
    }
}

/// Sends requests to the active controller, and knows the metadata of this broker. A response is
/// `None` if no controller has accepted the request. A proposal is sent only once, unless its request
/// is marked as repeated.
pub trait IsrController: Send + Sync + 'static {
    fn alter_partition(
        &self,
        request: AlterPartitionRequest,
    ) -> impl Future<Output = Option<AlterPartitionResponse>> + Send;

    fn step_down(
        &self,
        request: &StepDownRequest,
    ) -> impl Future<Output = Option<StepDownResponse>> + Send;

    fn report_logs(&self, request: ReportLogsRequest) -> impl Future<Output = ()> + Send;

    fn registration(&self) -> (BrokerId, Option<BrokerEpoch>);

    /// Whether the metadata on this broker shows that the partition has changed since the proposal.
    /// Shards get their roles before the metadata is published, so a proposal can be newer than the
    /// metadata.
    fn is_superseded(&self, tp: &TopicIdPartition, proposal: &Proposal) -> bool;
}

/// Sends proposals and reports until the broker shuts down.
pub async fn propose(
    pending: Arc<PendingProposals>,
    partitions: Partitions,
    controller: impl IsrController,
) {
    let mut backoff = BACKOFF;
    let mut waiting = Proposals::new();
    loop {
        if waiting.is_empty() {
            backoff.reset();
            pending.notify.notified().await;
        }
        let (broker, broker_epoch) = controller.registration();
        let logs: Vec<_> = std::mem::take(&mut *pending.reports.lock()).into_values().collect();
        if !logs.is_empty() {
            controller.report_logs(ReportLogsRequest { broker_epoch, logs }).await;
        }
        let is_open = |tp: &TopicIdPartition, proposal: &mut Proposal| {
            !controller.is_superseded(tp, proposal) && partitions.get(tp).is_some()
        };
        // An accepted handover also waits here, and a rejected one stays invalid.
        let is_repeated = waiting
            .iter_mut()
            .any(|(tp, proposal)| proposal.kind != ProposalKind::Handover && is_open(tp, proposal));
        waiting.append(&mut pending.proposals.lock());
        waiting.retain(is_open);
        let (mut alter, mut step_down) = requests(broker, broker_epoch, &waiting);
        alter.is_repeated = is_repeated;
        step_down.is_repeated = is_repeated;
        let mut decisions = Vec::new();
        if !step_down.withdrawals.is_empty() || !step_down.handovers.is_empty() {
            let codes = controller.step_down(&step_down).await.unwrap_or_default().results;
            let results = step_down.withdrawals.iter().chain(&step_down.handovers).zip(codes);
            decisions
                .extend(results.filter_map(|(asked, code)| Some((asked.name(), rejection(code)?))));
        }
        if !alter.topics.is_empty() {
            decisions
                .extend(decisions_in(controller.alter_partition(alter).await.unwrap_or_default()));
        }
        let decided = decisions
            .into_iter()
            .filter_map(|(tp, decision)| Some((tp, waiting.remove(&tp)?, decision)));
        partitions.complete_proposals(decided.collect()).await;
        if !waiting.is_empty() {
            tokio::time::sleep(backoff.next(Jitter::NONE)).await;
        }
    }
}

/// The report in a request. An unknown state counts as damage.
#[must_use]
pub fn decode_report(log: &DescribedLog) -> LogReport {
    let state = usize::try_from(log.state).ok().and_then(|number| LOG_STATES.get(number));
    LogReport {
        end: LogEnd { epoch: log.end_epoch, offset: log.end_offset },
        state: state.copied().unwrap_or(LogState::Damaged),
        newest_epoch: log.newest_epoch,
        waited_ms: log.waited_ms,
    }
}

fn requests(
    broker: BrokerId,
    broker_epoch: Option<BrokerEpoch>,
    waiting: &Proposals,
) -> (AlterPartitionRequest, StepDownRequest) {
    let member = |(id, epoch): (&BrokerId, &Option<BrokerEpoch>)| BrokerState {
        broker_id: id.0,
        broker_epoch: if *id == broker { broker_epoch } else { *epoch },
    };
    let mut topics: BTreeMap<TopicId, Vec<AlterPartitionData>> = BTreeMap::new();
    let mut step_down = StepDownRequest { broker_epoch, ..StepDownRequest::default() };
    for (&TopicIdPartition { topic_id, partition }, proposal) in waiting {
        let Proposal { leader_epoch, partition_epoch, .. } = *proposal;
        let version = PartitionVersion { topic_id, partition, leader_epoch, partition_epoch };
        match &proposal.kind {
            ProposalKind::Isr(isr) => {
                topics.entry(topic_id).or_default().push(AlterPartitionData {
                    partition_index: partition.0,
                    leader_epoch: leader_epoch.0,
                    partition_epoch,
                    new_isr_with_epochs: isr.iter().map(member).collect(),
                    ..AlterPartitionData::default()
                })
            }
            ProposalKind::Withdrawal => step_down.withdrawals.push(version),
            ProposalKind::Handover => step_down.handovers.push(version),
        }
    }
    let topics = topics
        .into_iter()
        .map(|(topic_id, partitions)| AlterPartitionTopic { topic_id, partitions });
    (
        AlterPartitionRequest {
            broker_id: broker.0,
            broker_epoch,
            topics: topics.collect(),
            is_repeated: false,
        },
        step_down,
    )
}

fn decisions_in(response: AlterPartitionResponse) -> Vec<(TopicIdPartition, Decision)> {
    let mut decisions = Vec::new();
    for topic in response.topics {
        for result in topic.partitions {
            let tp = TopicIdPartition {
                topic_id: topic.topic_id,
                partition: PartitionIndex(result.partition_index),
            };
            let decision = match result.error_code {
                0 => Some(Decision::Committed {
                    isr: result.isr.into_iter().map(BrokerId).collect(),
                    partition_epoch: result.partition_epoch,
                }),
                code => rejection(code),
            };
            decisions.extend(decision.map(|decision| (tp, decision)));
        }
    }
    decisions
}

/// After other codes, the proposal is sent again until the metadata shows a change.
fn rejection(code: i16) -> Option<Decision> {
    let is_final = matches!(
        ErrorCode::from_code(code),
        ErrorCode::IneligibleReplica | ErrorCode::InvalidRequest | ErrorCode::OperationNotAttempted
    );
    is_final.then_some(Decision::Rejected)
}

#[cfg(test)]
mod tests {
    use tokio::sync::{mpsc, oneshot};
    use varve_protocol::messages::alter_partition::{
        AlterPartitionResult, AlterPartitionTopicResponse,
    };

    use super::*;
    use crate::shard::test_log::{TP, lead, open};

    fn tp(partition: i32) -> TopicIdPartition {
        TopicIdPartition { topic_id: TopicId(1), partition: PartitionIndex(partition) }
    }

    #[test]
    fn proposals_of_one_kind_are_sent_together() {
        let isr =
            ProposalKind::Isr([(BrokerId(1), None), (BrokerId(2), Some(BrokerEpoch(7)))].into());
        let kinds = [isr.clone(), ProposalKind::Handover, isr, ProposalKind::Withdrawal];
        let proposals =
            kinds.map(|kind| Proposal { leader_epoch: LeaderEpoch(3), partition_epoch: 4, kind });
        let (alter, step_down) =
            requests(BrokerId(1), Some(BrokerEpoch(9)), &(0..).map(tp).zip(proposals).collect());
        let members = alter.topics[0].partitions[1].new_isr_with_epochs.iter();
        let members: Vec<_> = members.map(|one| (one.broker_id, one.broker_epoch)).collect();
        assert_eq!(members, [(1, Some(BrokerEpoch(9))), (2, Some(BrokerEpoch(7)))]);
        assert_eq!(
            [step_down.handovers[0].name(), step_down.withdrawals[0].name()],
            [tp(1), tp(3)]
        );
    }

    #[test]
    fn a_controller_that_may_have_older_metadata_decides_nothing() {
        let codes = [
            ErrorCode::None,
            ErrorCode::IneligibleReplica,
            ErrorCode::InvalidUpdateVersion,
            ErrorCode::NotController,
        ];
        let result = |(partition_index, code): (i32, ErrorCode)| AlterPartitionResult {
            partition_index,
            error_code: code.code(),
            isr: vec![1],
            partition_epoch: 5,
            ..AlterPartitionResult::default()
        };
        let topics = vec![AlterPartitionTopicResponse {
            topic_id: TopicId(1),
            partitions: (0..).zip(codes).map(result).collect(),
        }];
        let committed = Decision::Committed { isr: vec![BrokerId(1)], partition_epoch: 5 };
        assert_eq!(
            decisions_in(AlterPartitionResponse { topics, ..AlterPartitionResponse::default() }),
            [(tp(0), committed), (tp(1), Decision::Rejected)]
        );
    }

    /// Passes `is_repeated` of each request to the test, which returns the result.
    struct FakeController(mpsc::Sender<(bool, oneshot::Sender<Option<ErrorCode>>)>);

    impl FakeController {
        async fn ask(&self, is_repeated: bool) -> Option<i16> {
            let (respond, response) = oneshot::channel();
            self.0.send((is_repeated, respond)).await.ok()?;
            Some(response.await.ok()??.code())
        }
    }

    impl IsrController for FakeController {
        async fn alter_partition(
            &self,
            request: AlterPartitionRequest,
        ) -> Option<AlterPartitionResponse> {
            let error_code = self.ask(request.is_repeated).await?;
            let partitions =
                vec![AlterPartitionResult { partition_index: 0, error_code, ..Default::default() }];
            let topics = vec![AlterPartitionTopicResponse { topic_id: TP.topic_id, partitions }];
            Some(AlterPartitionResponse { topics, ..Default::default() })
        }

        async fn step_down(&self, request: &StepDownRequest) -> Option<StepDownResponse> {
            let results = vec![self.ask(request.is_repeated).await?];
            Some(StepDownResponse { error_code: 0, results })
        }

        async fn report_logs(&self, _: ReportLogsRequest) {}

        fn registration(&self) -> (BrokerId, Option<BrokerEpoch>) {
            (BrokerId(1), None)
        }

        fn is_superseded(&self, _: &TopicIdPartition, _: &Proposal) -> bool {
            false
        }
    }

    #[tokio::test]
    async fn a_request_is_marked_as_repeated_while_an_earlier_copy_may_take_effect() {
        let logs = open(varve_storage::SimDisk::new(1));
        let isr = || ProposalKind::Isr([(BrokerId(1), None)].into());
        for (kind, result, is_decided, expected) in [
            (isr(), None, false, true),
            (isr(), Some(ErrorCode::FencedLeaderEpoch), false, true),
            (isr(), Some(ErrorCode::None), true, false),
            (isr(), Some(ErrorCode::InvalidRequest), true, false),
            (ProposalKind::Withdrawal, None, false, true),
            (ProposalKind::Withdrawal, Some(ErrorCode::None), false, true),
            (ProposalKind::Withdrawal, Some(ErrorCode::OperationNotAttempted), true, false),
            (ProposalKind::Handover, Some(ErrorCode::None), false, false),
        ] {
            let proposal = Proposal { leader_epoch: LeaderEpoch(3), partition_epoch: 4, kind };
            let pending = Arc::new(PendingProposals::default());
            let (sender, mut received) = mpsc::channel(1);
            let proposer = propose(Arc::clone(&pending), lead(&logs), FakeController(sender));
            let script = async {
                pending.add(TP, proposal.clone());
                let (is_repeated, respond) = received.recv().await.unwrap();
                respond.send(result).unwrap();
                if is_decided {
                    pending.add(TP, proposal.clone());
                }
                [is_repeated, received.recv().await.unwrap().0]
            };
            tokio::select! {
                biased;
                flags = script => assert_eq!(flags, [false, expected], "{proposal:?} {result:?}"),
                _ = tokio::time::timeout(Duration::from_secs(60), proposer) => panic!("no request"),
            }
        }
    }

    #[test]
    fn a_report_keeps_its_state_and_an_unknown_state_is_damage() {
        use LogState::{Damaged, Intact, KeptRunning, TornEnd, UnreadableEnd};
        let offset = varve_protocol::vocabulary::Offset(7);
        let end = LogEnd { epoch: Some(LeaderEpoch(1)), offset };
        for (number, state) in (0..).zip([KeptRunning, Intact, TornEnd, Damaged, UnreadableEnd]) {
            let report = LogReport { end, state, newest_epoch: LeaderEpoch(2), waited_ms: 9 };
            let pending = PendingProposals::default();
            pending.add_report(TP, LeaderEpoch(3), &report);
            let log = pending.reports.lock().remove(&TP).unwrap();
            assert_eq!((log.state, decode_report(&log)), (number, report));
            assert_eq!(decode_report(&DescribedLog { state: 5, ..log }).state, Damaged);
        }
    }
}
