//! What the jobs of the history share.

use std::sync::Arc;

use varve_cluster::controller_client::ControllerClient;
use varve_cluster::metadata_log::MetadataHandle;
use varve_config::BrokerConfig;
use varve_groups::budgets::StateBudgets;
use varve_groups::coordinator::groups::GroupCoordinator;
use varve_partition::shard::Partitions;
use varve_protocol::ErrorCode;
use varve_protocol::messages::alter_history::HistoryEdit;
use varve_runtime::vitals::Vitals;
use varve_storage::AnyDisk;

use crate::cleanup::Cleanup;
use crate::failures::Failure;
use crate::remote::RemoteStorage;
use crate::runner::Scope;
use crate::tiering::UploadTurns;

#[derive(Debug)]
pub(crate) struct Undo {
    pub(crate) config: Arc<BrokerConfig>,
    pub(crate) metadata: MetadataHandle,
    pub(crate) controller: ControllerClient,
    pub(crate) partitions: Partitions,
    pub(crate) disk: AnyDisk,
    pub(crate) vitals: Arc<Vitals>,
    pub(crate) cleanup: Cleanup,
    pub(crate) groups: GroupCoordinator,
    pub(crate) budgets: StateBudgets,
    pub(crate) remote: Arc<RemoteStorage>,
    pub(crate) upload_turns: UploadTurns,
}

impl Scope for Undo {}

impl Undo {
    pub(super) async fn edit_history(&self, edit: HistoryEdit) -> Result<(), Failure> {
        self.controller.edit_history(edit).await.map_err(|code| {
            Failure::of_cluster(format_args!(
                "the controller has not confirmed it: {}",
                code.message()
            ))
            // A tenant has changed its topic in the meantime.
            .warning_if(matches!(
                code,
                ErrorCode::InvalidUpdateVersion | ErrorCode::UnknownTopicOrPartition
            ))
        })
    }
}
