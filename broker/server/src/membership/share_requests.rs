//! Requests of other brokers about share groups.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::sync::watch;
use varve_net::listener::Handled;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::store_windows::WindowResult;
use varve_protocol::messages::{
    AppendDeadLettersRequest, AppendDeadLettersResponse, ResumeDeadLettersRequest,
    ResumeDeadLettersResponse, StoreWindowsRequest, StoreWindowsResponse,
};

use super::incoming::{IncomingRequest, later, respond, started};
use crate::broker::Broker;

/// A leader opens or writes windows of groups that this broker coordinates.
pub(super) fn on_store_windows(
    broker: watch::Receiver<Option<Arc<Broker>>>,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let header = incoming.header;
    let request: StoreWindowsRequest = incoming.decode()?;
    Ok(later(async move {
        let broker = started(broker).await?;
        let results = request.updates.into_iter().map(async |update| {
            let group_id = update.group_id.clone();
            match broker.groups.update_window(update).await {
                Ok(window) => WindowResult { error_code: 0, window },
                // A replaced coordinator would fence the present owner, which then drops its locks.
                Err(_) if !broker.has_latest_of_group(&group_id) => WindowResult {
                    error_code: ErrorCode::NotCoordinator.code(),
                    ..WindowResult::default()
                },
                Err(error) => WindowResult { error_code: error.code(), ..WindowResult::default() },
            }
        });
        respond::<StoreWindowsRequest>(
            header,
            &StoreWindowsResponse { results: join_all(results).await },
        )
    }))
}

/// A leader writes to a partition of a dead-letter topic that this broker leads.
pub(super) fn on_dead_letters(
    broker: watch::Receiver<Option<Arc<Broker>>>,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let header = incoming.header;
    let request: AppendDeadLettersRequest = incoming.decode()?;
    Ok(later(async move {
        let appended = started(broker).await?.shares.context().append_here(request).await;
        let error_code = appended.err().map_or(0, |error| error.code());
        respond::<AppendDeadLettersRequest>(header, &AppendDeadLettersResponse { error_code })
    }))
}

/// A coordinator has windows with failed records in partitions that this broker leads.
pub(super) fn on_resume_dead_letters(
    broker: watch::Receiver<Option<Arc<Broker>>>,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let header = incoming.header;
    let request: ResumeDeadLettersRequest = incoming.decode()?;
    Ok(later(async move {
        started(broker).await?.shares.open_windows(request.windows);
        respond::<ResumeDeadLettersRequest>(header, &ResumeDeadLettersResponse::default())
    }))
}
