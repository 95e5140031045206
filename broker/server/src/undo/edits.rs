//! Sends a broker's changes of the history to the controller.

use std::time::Duration;

use varve_controller::AlterHistory;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::alter_history::HistoryEdit;
use varve_protocol::messages::{AlterHistoryRequest, AlterHistoryResponse};
use varve_protocol::vocabulary::BrokerId;

use crate::forward::Forwarder;
use crate::metadata_log::MetadataHandle;

/// How long an edit waits until this broker has applied it.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// On the controller.
pub(crate) async fn decide_edit(
    metadata: &MetadataHandle,
    broker: BrokerId,
    edit: HistoryEdit,
) -> AlterHistoryResponse {
    let decided = match metadata.is_controller() {
        true => metadata.submit(AlterHistory { broker, edit }).await.map_err(|error| error.code()),
        false => Err(ErrorCode::NotController),
    };
    AlterHistoryResponse {
        error_code: decided.flatten().err().map_or(0, ErrorCode::code),
        applied_index: metadata.applied_index(),
    }
}

/// Returns once the edit is committed, and this broker has applied it.
///
/// # Errors
/// The controller's rejection. After REQUEST_TIMED_OUT, the edit may still take effect.
pub(crate) async fn send_edit(
    metadata: &MetadataHandle,
    forwarder: Option<&Forwarder>,
    edit: HistoryEdit,
) -> Result<(), ErrorCode> {
    let not_controller = ErrorCode::NotController.code();
    let response = match forwarder.filter(|_| !metadata.is_controller()) {
        Some(forwarder) => {
            let request = AlterHistoryRequest { edit };
            let is_done = |response: &AlterHistoryResponse| response.error_code != not_controller;
            forwarder.send_until_done(&request, is_done).await.ok()
        }
        None => Some(decide_edit(metadata, metadata.broker_id(), edit).await),
    };
    let response = response.filter(|response| response.error_code != not_controller);
    let response = response.ok_or(ErrorCode::RequestTimedOut)?;
    if response.error_code != 0 {
        return Err(ErrorCode::from_code(response.error_code));
    }
    let applied = metadata.wait_applied(response.applied_index);
    tokio::time::timeout(APPLY_TIMEOUT, applied).await.map_err(|_| ErrorCode::RequestTimedOut)
}
