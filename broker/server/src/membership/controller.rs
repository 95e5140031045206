//! Sends the ISR proposals of partition leaders to the controller, on whichever broker it is.

use std::sync::Arc;

use varve_cluster::forward::Forwarder;
use varve_cluster::metadata_log::MetadataHandle;
use varve_net::peers::Peers;
use varve_partition::replica_fetch::IsrController;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{
    AlterPartitionRequest, AlterPartitionResponse, ReportLogsRequest, StepDownRequest,
    StepDownResponse,
};
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, TopicIdPartition};
use varve_replication::Proposal;

use super::decide;

/// The controller, on whichever broker it is.
pub(super) struct Controller {
    pub(super) metadata: MetadataHandle,
    pub(super) peers: Peers,
    pub(super) forwarder: Arc<Forwarder>,
}

impl IsrController for Controller {
    async fn alter_partition(
        &self,
        request: AlterPartitionRequest,
    ) -> Option<AlterPartitionResponse> {
        if self.metadata.is_controller() {
            return Some(decide::alter_partition(&self.metadata, request).await);
        }
        if !request.is_repeated {
            return self.forwarder.send_once(&request).await;
        }
        self.forwarder.send_until_done(&request, |response| response.error_code == 0).await.ok()
    }

    async fn step_down(&self, request: &StepDownRequest) -> Option<StepDownResponse> {
        if self.metadata.is_controller() {
            return Some(
                decide::step_down(&self.metadata, self.metadata.broker_id(), request).await,
            );
        }
        if !request.is_repeated && !request.withdrawals.is_empty() {
            return self.forwarder.send_once(request).await;
        }
        // After a new registration, the caller builds the request again.
        let stale = ErrorCode::StaleBrokerEpoch.code();
        self.forwarder
            .send_until_done(request, |response| [0, stale].contains(&response.error_code))
            .await
            .ok()
    }

    /// After a failure, the replicas repeat their reports.
    async fn report_logs(&self, request: ReportLogsRequest) {
        if self.metadata.is_controller() {
            decide::report_logs(&self.metadata, self.metadata.broker_id(), &request).await;
        } else {
            let _ =
                self.forwarder.send_until_done(&request, |response| response.error_code == 0).await;
        }
    }

    fn registration(&self) -> (BrokerId, Option<BrokerEpoch>) {
        (self.metadata.broker_id(), self.peers.epoch())
    }

    fn is_superseded(&self, tp: &TopicIdPartition, proposal: &Proposal) -> bool {
        let image = self.metadata.load();
        let partition = image.partition(tp);
        partition.is_some_and(|partition| {
            (proposal.leader_epoch, proposal.partition_epoch)
                < (partition.leader_epoch, partition.partition_epoch)
        })
    }
}
