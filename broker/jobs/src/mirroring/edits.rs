//! Sends the changes of mirrors to the controller.

use std::time::Duration;

use varve_mirror::Failure;
use varve_protocol::messages::AlterMirrorsRequest;
use varve_protocol::messages::alter_mirrors::MirrorEdit;

use super::scope::Mirroring;

/// In one entry of the metadata log.
const EDITS_MAX: usize = 2_000;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Commits the edits of this broker itself.
///
/// # Errors
/// The first rejection, or the failure of the request.
pub(super) async fn commit_edits(
    mirroring: &Mirroring,
    edits: Vec<MirrorEdit>,
) -> Result<(), Failure> {
    let mut rejection = None;
    for part in edits.chunks(EDITS_MAX) {
        let request = AlterMirrorsRequest { edits: part.to_vec(), ..Default::default() };
        let sent = mirroring.controller.edit_mirrors(request, COMMIT_TIMEOUT).await;
        let rejections =
            sent.map_err(|code| Failure::Request(format!("the controller responds with {code}")))?;
        rejection = rejection.or(rejections.into_iter().flatten().next());
    }
    rejection.map_or(Ok(()), |text| Err(Failure::Request(text)))
}
