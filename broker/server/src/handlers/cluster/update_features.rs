//! UpdateFeatures (API 57; KIP-584). The levels of all features are fixed, so every update fails.

use std::sync::Arc;

use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};
use crate::security::{Access, Operation, Resource};

impl Handler for UpdateFeaturesRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    fn accesses(&self) -> impl Iterator<Item = Access<'_>> {
        Operation::Alter.on([Resource::Cluster])
    }

    async fn handle(self, _broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let Some(update) = self.feature_updates.first() else {
            return UpdateFeaturesResponse::default();
        };
        context.note_error(ErrorCode::InvalidUpdateVersion);
        let message = format!(
            "failed to set feature {} to version {}: varve does not support this feature; no feature \
             was changed",
            update.feature, update.max_version_level
        );
        UpdateFeaturesResponse {
            error_code: ErrorCode::InvalidUpdateVersion.code(),
            error_message: Some(message),
            ..UpdateFeaturesResponse::default()
        }
    }
}
