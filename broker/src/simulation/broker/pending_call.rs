//! A pending request: a future of the production code, and where its response goes.

use std::future::Future;
use std::pin::Pin;

use super::super::changes::ChangeOutcome;
use super::super::cluster_requests::ClusterResponse;
use super::super::transactions::TransactionResponse;
use super::super::wire::{ConnectionId, Packet};
use crate::controller::ChangeError;

/// A request that this broker is processing.
pub(super) struct Call {
    pub(super) to: CallFor,
    pub(super) answer: Pin<Box<dyn Future<Output = Answered> + Send>>,
}

#[derive(Clone, Copy)]
pub(super) enum CallFor {
    Connection(ConnectionId),
    Itself,
}

pub(super) enum Answered {
    Packet(Packet),
    Cluster(u64, ClusterResponse),
    Change(u64, Result<ChangeOutcome, ChangeError>),
    Transaction(u64, TransactionResponse),
    /// A task has ended that has no response.
    Nothing,
}
