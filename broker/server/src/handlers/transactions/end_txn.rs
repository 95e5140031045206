//! EndTxn (API 26): commits or aborts the ongoing transaction. The decision is durable before the
//! response is sent. The markers in the partitions follow.

use std::sync::Arc;

use varve_coordinator::transactions::End;
use varve_metadata::MetadataImage;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{EndTxnRequest, EndTxnResponse};
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId};

use super::{FENCED_VERSION_MIN, close_if_late, fencing_error};
use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// From this version, each transaction has its own producer epoch (`transaction.version` 2).
const EPOCH_VERSION_MIN: i16 = 5;

/// The producer IDs of a cluster are adjacent, apart from 2^32 for each restore or recovery.
const OWN_IDS_MAX: i64 = 1 << 40;

impl Handler for EndTxnRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let EndTxnRequest { transactional_id, producer_id, producer_epoch, committed } = self;
        let producer = (ProducerId(producer_id), ProducerEpoch(producer_epoch));
        let bumps_epoch = context.api_version >= EPOCH_VERSION_MIN;
        let connection = context.connection_order();
        // KafkaJS never repeats EndTxn, and cannot continue after a failed one. Only its age identifies it.
        let is_repeatable = context.api_version >= FENCED_VERSION_MIN
            || context.connection.as_ref().is_some_and(|connection| connection.has_software());
        let end = End {
            producer,
            is_commit: committed,
            bumps_epoch,
            fresh: None,
            connection,
            is_repeatable,
        };
        let ended = broker.transactions.end(&transactional_id, end);
        match context.remotely(ended).await {
            Ok((producer_id, producer_epoch)) => EndTxnResponse {
                producer_id: producer_id.0,
                producer_epoch: producer_epoch.0,
                ..EndTxnResponse::default()
            },
            Err(error) => {
                close_if_late(context, &transactional_id, error);
                let error = match error {
                    ErrorCode::InvalidProducerIdMapping
                        if is_from_source(&broker.metadata.load(), producer_id) =>
                    {
                        ErrorCode::InvalidTxnState
                    }
                    error => error,
                };
                let error = broker.redirect_without_lease(&transactional_id, error);
                let error = fencing_error(error, context.api_version, FENCED_VERSION_MIN);
                context.note_error(error);
                EndTxnResponse { error_code: error.code(), ..EndTxnResponse::default() }
            }
        }
    }
}

/// Whether the transaction belongs to the source of a promoted topic. Flink repeats the commits in its savepoint.
/// It continues after INVALID_TXN_STATE, which claims no outcome, but fails for good after Kafka's code.
fn is_from_source(image: &MetadataImage, producer_id: i64) -> bool {
    let is_own = (1..=OWN_IDS_MAX).contains(&image.next_producer_id().saturating_sub(producer_id));
    !is_own && image.topics().any(|topic| topic.source.is_some() && !topic.is_mirror())
}
