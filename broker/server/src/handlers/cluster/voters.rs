//! AddRaftVoter and RemoveRaftVoter (APIs 80 and 81; KIP-853): change the voters of the metadata
//! quorum.

use std::sync::Arc;

use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::VoterChange;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{
    AddRaftVoterRequest, AddRaftVoterResponse, RemoveRaftVoterRequest, RemoveRaftVoterResponse,
};
use varve_protocol::vocabulary::BrokerId;

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for AddRaftVoterRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let voter_change = VoterChange {
            broker: BrokerId(self.voter_id),
            directory: self.voter_directory_id,
            votes: true,
            allow_even: self.allow_even,
            is_automatic: false,
        };
        let metadata = context.metadata(broker);
        let changed = change(&metadata, self.cluster_id, voter_change);
        let (code, error_message) = context.remotely(changed).await;
        context.note_codes(std::iter::once(code.code()));
        let error_code = code.code();
        AddRaftVoterResponse { error_code, error_message, ..AddRaftVoterResponse::default() }
    }
}

impl Handler for RemoveRaftVoterRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let voter_change = VoterChange {
            broker: BrokerId(self.voter_id),
            directory: self.voter_directory_id,
            votes: false,
            allow_even: self.allow_even,
            is_automatic: false,
        };
        let metadata = context.metadata(broker);
        let changed = change(&metadata, self.cluster_id, voter_change);
        let (code, error_message) = context.remotely(changed).await;
        context.note_codes(std::iter::once(code.code()));
        let error_code = code.code();
        RemoveRaftVoterResponse { error_code, error_message, ..RemoveRaftVoterResponse::default() }
    }
}

async fn change(
    metadata: &MetadataHandle,
    cluster_id: Option<String>,
    voter_change: VoterChange,
) -> (ErrorCode, Option<String>) {
    let ours = metadata.load().cluster_id().to_owned();
    if let Some(theirs) = cluster_id.filter(|theirs| !theirs.is_empty() && *theirs != ours) {
        let words = format!("wrong cluster id {theirs}: this is cluster {ours}");
        return (ErrorCode::InconsistentClusterId, Some(words));
    }
    match metadata.change_voter(voter_change, None).await {
        Ok(Ok(())) => (ErrorCode::None, None),
        Ok(Err(rejected)) => (rejected.code(), Some(rejected.to_string())),
        Err(error) => (error.code(), Some(error.to_string())),
    }
}
