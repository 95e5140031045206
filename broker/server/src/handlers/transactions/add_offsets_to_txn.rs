//! AddOffsetsToTxn (API 25): adds the committed offsets of a group to the ongoing transaction.

use std::sync::Arc;

use varve_coordinator::groups::partition_of;
use varve_coordinator::transactions::AddPartitions;
use varve_metadata::CONSUMER_OFFSETS;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId};

use super::{FENCED_VERSION_MIN, close_if_late, fencing_error};
use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// The first version with TRANSACTION_ABORTABLE.
const ABORTABLE_VERSION_MIN: i16 = 4;

impl Handler for AddOffsetsToTxnRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let added = context.remotely(add(broker, context, &self)).await;
        let error = added.err().unwrap_or(ErrorCode::None);
        close_if_late(context, &self.transactional_id, error);
        let error = broker.redirect_without_lease(&self.transactional_id, error);
        let error = client_error(error, context.api_version);
        context.note_error_or_none(error);
        AddOffsetsToTxnResponse { error_code: error.code(), ..AddOffsetsToTxnResponse::default() }
    }
}

async fn add(
    broker: &Broker,
    context: &RequestContext,
    request: &AddOffsetsToTxnRequest,
) -> Result<(), ErrorCode> {
    let partition = partition_of(&request.group_id, broker.groups.ensure().await?);
    let producer = (ProducerId(request.producer_id), ProducerEpoch(request.producer_epoch));
    let partitions = vec![(CONSUMER_OFFSETS.to_owned(), partition)];
    let connection = context.connection_order();
    let owner = context.gate.caller.owner();
    let add = AddPartitions { producer, partitions, connection, owner };
    broker.transactions.add_partitions(&request.transactional_id, add).await
}

/// Translates errors that older clients do not know. No error makes all of these clients abort the
/// transaction, so INVALID_TXN_STATE stops the producer.
fn client_error(error: ErrorCode, version: i16) -> ErrorCode {
    match error {
        ErrorCode::TransactionAbortable if version < ABORTABLE_VERSION_MIN => {
            ErrorCode::InvalidTxnState
        }
        error => fencing_error(error, version, FENCED_VERSION_MIN),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_clients_get_codes_that_they_know() {
        use ErrorCode::*;
        assert_eq!(client_error(TransactionAbortable, 3), InvalidTxnState);
        assert_eq!(client_error(TransactionAbortable, 4), TransactionAbortable);
        assert_eq!(client_error(ProducerFenced, 1), InvalidProducerEpoch);
    }
}
