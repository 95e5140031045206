//! Requests the producer ID and epoch of an idempotent producer.

use super::batch::ProducerIdAndEpoch;
use crate::clock::{self, Instant};
use crate::error::ConnectError;
use crate::net::Cluster;
use std::sync::Arc;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::InitProducerIdRequest;

/// Requests a new producer ID from any broker.
pub(super) async fn init_producer_id(
    cluster: &Cluster,
    deadline: Instant,
) -> Result<ProducerIdAndEpoch, ConnectError> {
    const WHAT: &str = "getting a producer id";
    let config = cluster.config();
    let mut backoff = config.backoff();
    loop {
        let build = |_version| InitProducerIdRequest {
            transactional_id: None,
            transaction_timeout_ms: i32::MAX,
            ..Default::default()
        };
        let error = match cluster.ask(crate::net::Target::Any, build, deadline).await {
            Ok((response, connection, _)) => match ErrorCode::from_code(response.error_code) {
                ErrorCode::None => {
                    return Ok(ProducerIdAndEpoch {
                        id: response.producer_id,
                        epoch: response.producer_epoch,
                    });
                }
                code => {
                    // This broker may not reach the controller.
                    connection.broker().into_iter().for_each(|broker| cluster.suspect(broker));
                    let message = (code == ErrorCode::ClusterAuthorizationFailed)
                        .then(|| "the user needs Write on a topic".to_owned());
                    ConnectError::Rejected { what: WHAT, code, message }
                }
            },
            Err(error) => ConnectError::Setup { what: WHAT, source: Arc::new(error) },
        };
        let wait = backoff.next(cluster.jitter());
        if !error.is_retriable() || clock::now() + wait >= deadline {
            return Err(error);
        }
        tokio::time::sleep(wait).await;
    }
}
