//! Sends the changes of mirrors to the controller.

use std::time::Duration;

use varve_controller::AlterMirrors;
use varve_mirror::Failure;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::alter_mirrors::MirrorEdit;
use varve_protocol::messages::{AlterMirrorsRequest, AlterMirrorsResponse};
use varve_protocol::vocabulary::BrokerId;

use crate::broker::Broker;
use crate::metadata_log::MetadataHandle;

/// In one entry of the metadata log.
const EDITS_MAX: usize = 2_000;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// On the controller.
pub(crate) async fn decide_edits(
    metadata: &MetadataHandle,
    broker: BrokerId,
    AlterMirrorsRequest { actor, edits }: AlterMirrorsRequest,
) -> AlterMirrorsResponse {
    let decided = match metadata.is_controller() {
        true => {
            let submitted = metadata.acting_for(actor).submit(AlterMirrors { broker, edits }).await;
            submitted.map_err(|error| error.code())
        }
        false => Err(ErrorCode::NotController),
    };
    match decided {
        Ok(results) => AlterMirrorsResponse {
            error_code: 0,
            applied_index: metadata.applied_index(),
            rejections: results
                .iter()
                .map(|result| result.as_ref().err().map(ToString::to_string))
                .collect(),
        },
        Err(code) => AlterMirrorsResponse { error_code: code.code(), ..Default::default() },
    }
}

/// Commits the edits of this broker itself.
///
/// # Errors
/// The first rejection, or the failure of the request.
pub(super) async fn commit_edits(broker: &Broker, edits: Vec<MirrorEdit>) -> Result<(), Failure> {
    let mut rejection = None;
    for part in edits.chunks(EDITS_MAX) {
        let request = AlterMirrorsRequest { edits: part.to_vec(), ..Default::default() };
        let sent = send_edits(broker, request, COMMIT_TIMEOUT).await;
        let rejections =
            sent.map_err(|code| Failure::Request(format!("the controller responds with {code}")))?;
        rejection = rejection.or(rejections.into_iter().flatten().next());
    }
    rejection.map_or(Ok(()), |text| Err(Failure::Request(text)))
}

/// Returns why each edit is rejected, once this broker has applied the others.
///
/// # Errors
/// The code for the whole request. The edits may still take effect.
pub(crate) async fn send_edits(
    broker: &Broker,
    request: AlterMirrorsRequest,
    timeout: Duration,
) -> Result<Vec<Option<String>>, ErrorCode> {
    let metadata = &broker.metadata;
    let count = request.edits.len();
    let sending = async {
        let response = match broker.forwarder.as_ref().filter(|_| !metadata.is_controller()) {
            Some(forwarder) => {
                let is_done = |response: &AlterMirrorsResponse| {
                    response.error_code != ErrorCode::NotController.code()
                };
                forwarder
                    .send_until_done(&request, is_done)
                    .await
                    .map_err(|_| ErrorCode::NotController)?
            }
            None => decide_edits(metadata, metadata.broker_id(), request).await,
        };
        if response.error_code != 0 {
            return Err(ErrorCode::from_code(response.error_code));
        }
        assert_eq!(response.rejections.len(), count, "each edit has a result");
        metadata.wait_applied(response.applied_index).await;
        Ok(response.rejections)
    };
    tokio::time::timeout(timeout, sending).await.unwrap_or(Err(ErrorCode::RequestTimedOut))
}
