//! Sends the ISR proposals of partition leaders to the controller, on whichever broker it is.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use varve_net::peers::Peers;
use varve_partition::replica_fetch::IsrController;
use varve_partition::shard::ProposedIsr;
use varve_protocol::messages::{AlterPartitionRequest, AlterPartitionResponse};
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId};

use super::decide;
use crate::forward::Forwarder;
use crate::metadata_log::MetadataHandle;

/// The controller, on whichever broker it is.
pub(super) struct Controller {
    pub(super) metadata: MetadataHandle,
    pub(super) peers: Peers,
    pub(super) forwarder: Arc<Forwarder>,
}

impl IsrController for Controller {
    fn alter_partition(
        &self,
        request: AlterPartitionRequest,
    ) -> Pin<Box<dyn Future<Output = Option<AlterPartitionResponse>> + Send + '_>> {
        Box::pin(async move {
            if self.metadata.is_controller() {
                return Some(decide::alter_partition(&self.metadata, request).await);
            }
            self.forwarder.send_until_done(&request, |response| response.error_code == 0).await.ok()
        })
    }

    fn registration(&self) -> (BrokerId, Option<BrokerEpoch>) {
        (self.metadata.broker_id(), self.peers.epoch())
    }

    fn is_superseded(&self, proposal: &ProposedIsr) -> bool {
        let image = self.metadata.load();
        let partition = image.partition(&proposal.partition);
        partition.is_some_and(|partition| {
            proposal.is_before(partition.leader_epoch, partition.partition_epoch)
        })
    }
}
