//! Requests of other brokers about transactions.

use std::sync::Arc;

use tokio::sync::watch;
use varve_net::listener::Handled;
use varve_protocol::messages::{AddPartitionsToTxnRequest, WriteTxnMarkersRequest};

use super::incoming::{IncomingRequest, later, respond, started};
use crate::broker::Broker;
use crate::handlers::transactions::{add_partitions_to_txn, write_txn_markers};

/// A leader asks this coordinator whether partitions belong to transactions, or adds them.
pub(super) fn on_add_partitions(
    broker: watch::Receiver<Option<Arc<Broker>>>,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let header = incoming.header;
    let request: AddPartitionsToTxnRequest = incoming.decode()?;
    Ok(later(async move {
        let broker = started(broker).await?;
        let response = add_partitions_to_txn::handle_broker(&broker, request).await;
        respond::<AddPartitionsToTxnRequest>(header, &response)
    }))
}

/// A transaction coordinator ends transactions in partitions that this broker leads.
pub(super) fn on_write_markers(
    broker: watch::Receiver<Option<Arc<Broker>>>,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let header = incoming.header;
    let request: WriteTxnMarkersRequest = incoming.decode()?;
    Ok(later(async move {
        let broker = started(broker).await?;
        let response = write_txn_markers::write(&broker.marker_writer, request).await;
        respond::<WriteTxnMarkersRequest>(header, &response)
    }))
}
