//! Requests of other brokers to the quorum and to the controller.

use varve_cluster::controller_client::Edit;
use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::AllocateProducerIds;
use varve_net::listener::Handled;
use varve_net::peers::{PeerHost, PeerIdentity};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{
    AllocateProducerIdsRequest, AllocateProducerIdsResponse, AlterPartitionRequest,
    BrokerHeartbeatRequest, BrokerRegistrationRequest, CommitRemoteLogsRequest,
    QuorumMessagesRequest, ReportLogsRequest, StepDownRequest, StepDownResponse,
};

use super::decide;
use super::incoming::{
    IncomingRequest, StartedParts, check_epoch, check_sender, later, respond, started,
};

const NO_QUORUM: &str = "this broker has no metadata quorum";

pub(super) fn on_quorum(
    host: &dyn PeerHost,
    peer: PeerIdentity,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let request: QuorumMessagesRequest = incoming.decode()?;
    check_sender(peer, request.from)?;
    host.on_quorum_messages(peer.broker, request.messages);
    Ok(Handled::NoResponse)
}

pub(super) fn on_allocate(
    host: &dyn PeerHost,
    parts: &StartedParts,
    peer: PeerIdentity,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let header = incoming.header;
    let request: AllocateProducerIdsRequest = incoming.decode()?;
    check_sender(peer, request.broker_id)?;
    let code = check_epoch(host, peer.broker, request.broker_epoch);
    let broker = parts.broker.clone();
    Ok(later(async move {
        let broker = started(broker).await?;
        let mut response = AllocateProducerIdsResponse::default();
        let allocated = match code {
            ErrorCode::None if !broker.metadata.is_controller() => Err(ErrorCode::NotController),
            ErrorCode::None => broker
                .metadata
                .submit(AllocateProducerIds(peer.broker))
                .await
                .map_err(|error| error.code()),
            code => Err(code),
        };
        match allocated {
            Ok(block) => {
                let count = block.end.0 - block.start.0;
                response.producer_id_start = block.start.0;
                response.producer_id_len = i32::try_from(count).unwrap_or(0);
            }
            Err(code) => response.error_code = code.code(),
        }
        respond::<AllocateProducerIdsRequest>(header, &response)
    }))
}

pub(super) fn on_registration(
    metadata: Option<&MetadataHandle>,
    peer: PeerIdentity,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let header = incoming.header;
    let request: BrokerRegistrationRequest = incoming.decode()?;
    check_sender(peer, request.broker_id)?;
    let metadata = metadata.cloned().ok_or(NO_QUORUM)?;
    Ok(later(async move {
        let response = decide::register(&metadata, request).await;
        respond::<BrokerRegistrationRequest>(header, &response)
    }))
}

pub(super) fn on_heartbeat(
    metadata: Option<&MetadataHandle>,
    peer: PeerIdentity,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let header = incoming.header;
    let request: BrokerHeartbeatRequest = incoming.decode()?;
    check_sender(peer, request.broker_id)?;
    let metadata = metadata.cloned().ok_or(NO_QUORUM)?;
    Ok(later(async move {
        let response =
            decide::heartbeat(&metadata, &request, varve_runtime::clock::monotonic()).await;
        respond::<BrokerHeartbeatRequest>(header, &response)
    }))
}

pub(super) fn on_alter_partition(
    metadata: Option<&MetadataHandle>,
    peer: PeerIdentity,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let header = incoming.header;
    let request: AlterPartitionRequest = incoming.decode()?;
    check_sender(peer, request.broker_id)?;
    let metadata = metadata.cloned().ok_or(NO_QUORUM)?;
    Ok(later(async move {
        let response = decide::alter_partition(&metadata, request).await;
        respond::<AlterPartitionRequest>(header, &response)
    }))
}

pub(super) fn on_report_logs(
    metadata: Option<&MetadataHandle>,
    peer: PeerIdentity,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let header = incoming.header;
    let request: ReportLogsRequest = incoming.decode()?;
    let metadata = metadata.cloned().ok_or(NO_QUORUM)?;
    Ok(later(async move {
        respond::<ReportLogsRequest>(
            header,
            &decide::report_logs(&metadata, peer.broker, &request).await,
        )
    }))
}

pub(super) fn on_step_down(
    host: &dyn PeerHost,
    metadata: Option<&MetadataHandle>,
    peer: PeerIdentity,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let header = incoming.header;
    let request: StepDownRequest = incoming.decode()?;
    let code = check_epoch(host, peer.broker, request.broker_epoch);
    let metadata = metadata.cloned().ok_or(NO_QUORUM)?;
    Ok(later(async move {
        let response = match code {
            ErrorCode::None => decide::step_down(&metadata, peer.broker, &request).await,
            code => StepDownResponse { error_code: code.code(), results: Vec::new() },
        };
        respond::<StepDownRequest>(header, &response)
    }))
}

/// `inspect` sees the request before the controller decides it.
pub(super) fn on_edit<R: Edit + 'static>(
    metadata: Option<&MetadataHandle>,
    peer: PeerIdentity,
    incoming: IncomingRequest,
    inspect: impl FnOnce(&R),
) -> Result<Handled, String> {
    let header = incoming.header;
    let request: R = incoming.decode()?;
    let metadata = metadata.cloned().ok_or(NO_QUORUM)?;
    inspect(&request);
    Ok(later(async move { respond::<R>(header, &request.decide(&metadata, peer.broker).await) }))
}

pub(super) fn on_commit_remote_logs(
    parts: &StartedParts,
    metadata: Option<&MetadataHandle>,
    peer: PeerIdentity,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    on_edit(metadata, peer, incoming, |request: &CommitRemoteLogsRequest| {
        if let Some(broker) = &*parts.broker.borrow() {
            broker.jobs.tiering.on_uploads_completed(&request.completed);
        }
    })
}
