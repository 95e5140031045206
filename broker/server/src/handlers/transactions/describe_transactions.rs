//! DescribeTransactions (API 65): returns the state of transactional IDs that this broker
//! coordinates (KIP-664).

use std::sync::Arc;

use varve_coordinator::transactions::TransactionDescription;
use varve_groups::coordinator::transactions::marker_writer::group_by_topic;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::describe_transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, TopicData, TransactionState,
};

use crate::broker::Broker;
use crate::handlers::repeats::retain_first;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for DescribeTransactionsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(mut self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        retain_first(&mut self.transactional_ids, Clone::clone);
        let mut transaction_states = Vec::with_capacity(self.transactional_ids.len());
        for transactional_id in self.transactional_ids {
            let described = match transactional_id.as_str() {
                "" => Err(ErrorCode::InvalidRequest),
                id => context.remotely(broker.transactions.describe(id)).await,
            };
            transaction_states.push(described.map_or_else(
                |error| {
                    context.note_error(error);
                    let error_code = error.code();
                    TransactionState { error_code, transactional_id, ..TransactionState::default() }
                },
                |transaction| state(&transaction),
            ));
        }
        DescribeTransactionsResponse {
            transaction_states,
            ..DescribeTransactionsResponse::default()
        }
    }
}

fn state(transaction: &TransactionDescription) -> TransactionState {
    let (producer_id, producer_epoch) = transaction.producer;
    TransactionState {
        error_code: ErrorCode::None.code(),
        transactional_id: transaction.transactional_id.to_string(),
        transaction_state: transaction.state.name().to_owned(),
        transaction_timeout_ms: transaction.timeout_ms,
        transaction_start_time_ms: transaction.started_at.map_or(-1, |at| at.0),
        producer_id: producer_id.0,
        producer_epoch: producer_epoch.0,
        topics: group_by_topic(&transaction.partitions)
            .into_iter()
            .map(|(topic, partitions)| TopicData { topic: topic.to_owned(), partitions })
            .collect(),
    }
}
