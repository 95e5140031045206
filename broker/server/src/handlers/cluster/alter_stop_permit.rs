//! AlterStopPermit (varve's own API): grants the permit to stop a broker if that is safe, or takes
//! it back. The controller decides one request after the other, so many brokers may ask at once.

use std::sync::Arc;

use varve_controller::overview::ClusterOverview;
use varve_controller::{ChangeError, SetStopPermit};
use varve_jobs::balancing::with_situation;
use varve_metadata::StopPermit;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{AlterStopPermitRequest, AlterStopPermitResponse};
use varve_protocol::vocabulary::BrokerId;
use varve_runtime::clock;

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for AlterStopPermitRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let id = self.broker_id;
        let (code, error_message, reasons) =
            match context.remotely(decide(broker, context, self)).await {
                Ok(Some(reasons)) => (ErrorCode::None, None, reasons),
                Ok(None) => {
                    let words = format!("broker {id} is not registered");
                    (ErrorCode::BrokerIdNotRegistered, Some(words), Vec::new())
                }
                Err(error) => (error.code(), Some(error.to_string()), Vec::new()),
            };
        context.note_error_or_none(code);
        AlterStopPermitResponse {
            error_code: code.code(),
            error_message,
            reasons,
            ..Default::default()
        }
    }
}

/// Returns the reasons against the permit. `None` if the broker is not registered.
async fn decide(
    broker: &Broker,
    context: &RequestContext,
    request: AlterStopPermitRequest,
) -> Result<Option<Vec<String>>, ChangeError> {
    let metadata = &context.metadata(broker);
    let _planning = broker.jobs.planning.lock().await;
    if !metadata.is_controller() {
        return Err(ChangeError::NotController);
    }
    let permit = request.is_wanted.then(|| StopPermit { granted_at: clock::wall() });
    let decided = with_situation(metadata, move |situation| {
        let id = BrokerId(request.broker_id);
        let change = SetStopPermit::new(situation.image, id, permit, "requested by a client")?;
        let voters = situation.voters.iter().map(|voter| voter.0).collect();
        let overview = ClusterOverview::of(
            situation.image,
            situation.fixed,
            Some(situation.controller.0),
            voters,
        );
        let reasons =
            if permit.is_some() { overview.safe_to_stop(id.0)?.reasons } else { Vec::new() };
        Some((change, reasons))
    });
    let Some((change, reasons)) = decided.await else { return Ok(None) };
    if reasons.is_empty() {
        metadata.submit(change).await?;
    }
    Ok(Some(reasons))
}
