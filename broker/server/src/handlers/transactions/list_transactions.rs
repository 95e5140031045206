//! ListTransactions (API 66): lists the transactional IDs that this broker coordinates (KIP-664).

use std::sync::Arc;

use varve_coordinator::transactions::TransactionListing;
use varve_groups::coordinator::transactions;
use varve_protocol::acl::{Operation, Resource, ResourceType};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::list_transactions::{
    ListTransactionsRequest, ListTransactionsResponse, TransactionState,
};
use varve_protocol::vocabulary::TimestampMs;

use crate::broker::Broker;
use crate::handlers::pattern::PatternTurn;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// A state of Kafka that varve does not use. Clients can filter by it.
const PREPARE_EPOCH_FENCE: &str = "PrepareEpochFence";

impl Handler for ListTransactionsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let listed = list(broker, context, self).await;
        listed.unwrap_or_else(|error| {
            context.note_error(error);
            ListTransactionsResponse {
                error_code: error.code(),
                ..ListTransactionsResponse::default()
            }
        })
    }
}

async fn list(
    broker: &Broker,
    context: &RequestContext,
    mut request: ListTransactionsRequest,
) -> Result<ListTransactionsResponse, ErrorCode> {
    let unknown_state_filters = unknown_states(request.state_filters.clone());
    request.state_filters.sort_unstable();
    request.producer_id_filters.sort_unstable();
    let pattern = match request.transactional_id_pattern.take().filter(|text| !text.is_empty()) {
        Some(text) => Some((text, PatternTurn::wait(broker, context).await)),
        None => None,
    };
    let mut listed = broker.transactions.list()?;
    let now = broker.metadata.now().wall;
    listed.retain(|listing| {
        let id = Resource { kind: ResourceType::TransactionalId, name: &listing.transactional_id };
        is_wanted(listing, &request, now) && context.gate.allows(Operation::Describe, id)
    });
    if let Some((text, turn)) = pattern {
        let selected = turn.select(text, listed, |listing| &listing.transactional_id).await;
        listed = selected.ok_or(ErrorCode::InvalidRegularExpression)?;
    }
    let transaction_states = listed.into_iter().map(|listing| TransactionState {
        transactional_id: listing.transactional_id.to_string(),
        producer_id: listing.producer_id.0,
        transaction_state: listing.state.name().to_owned(),
    });
    Ok(ListTransactionsResponse {
        error_code: ErrorCode::None.code(),
        transaction_states: transaction_states.collect(),
        unknown_state_filters,
        ..ListTransactionsResponse::default()
    })
}

/// Whether a transaction passes the other filters, which are sorted. An empty filter accepts all.
fn is_wanted(
    listing: &TransactionListing,
    request: &ListTransactionsRequest,
    now: TimestampMs,
) -> bool {
    let states = &request.state_filters;
    let producers = &request.producer_id_filters;
    let duration_ms =
        listing.started_at.map_or(i64::MAX, |started_at| now.0.saturating_sub(started_at.0));
    (states.is_empty()
        || states.binary_search_by(|state| state.as_str().cmp(listing.state.name())).is_ok())
        && (producers.is_empty() || producers.binary_search(&listing.producer_id.0).is_ok())
        && (request.duration_filter < 0 || duration_ms > request.duration_filter)
}

fn unknown_states(mut states: Vec<String>) -> Vec<String> {
    let is_known = |name: &str| {
        let mut known = transactions::TransactionState::ALL.into_iter();
        name == PREPARE_EPOCH_FENCE || known.any(|state| state.name() == name)
    };
    states.retain(|name| !is_known(name));
    states
}

#[cfg(test)]
mod tests {
    use varve_protocol::vocabulary::ProducerId;

    use super::*;

    #[test]
    fn transactions_are_filtered() {
        let listing = TransactionListing {
            transactional_id: "billing-1".into(),
            state: transactions::TransactionState::Ongoing,
            producer_id: ProducerId(7),
            started_at: Some(TimestampMs(1_000)),
        };
        let check = |states: &[&str], producers: &[i64], duration_filter, expected| {
            let request = ListTransactionsRequest {
                state_filters: states.iter().map(|name| (*name).to_owned()).collect(),
                producer_id_filters: producers.to_vec(),
                duration_filter,
                ..ListTransactionsRequest::default()
            };
            assert_eq!(is_wanted(&listing, &request, TimestampMs(3_000)), expected);
        };
        check(&[], &[], -1, true);
        check(&["Empty", "Ongoing"], &[7], 1_999, true);
        check(&["ongoing"], &[], -1, false);
        check(&[], &[8], -1, false);
        check(&[], &[], 2_000, false);
    }

    #[test]
    fn unknown_states_are_reported() {
        let states = ["Ongoing", "ongoing", "PrepareEpochFence", "Odd"].map(str::to_owned);
        assert_eq!(unknown_states(states.to_vec()), ["ongoing", "Odd"]);
    }
}
