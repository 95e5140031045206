//! A record of a share group, and its acknowledgement.

use super::ledger::Ticket;
use super::shared::Shared;
use crate::error::AcknowledgeError;
use crate::record::ConsumerRecord;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::oneshot;
use varve_protocol::messages::share_fetch::AcknowledgeType;

/// A record that this member holds. The consumer renews its lock until it is accepted, released or
/// rejected. Dropping it releases it.
#[derive(Debug)]
pub struct ShareRecord {
    record: ConsumerRecord,
    /// `None` after the decision.
    ticket: Option<Ticket>,
    delivery_count: i16,
    shared: Arc<Shared>,
}

/// Resolves when the broker has stored and replicated a decision. The decision is sent also if this is
/// dropped.
#[derive(Debug)]
pub struct Acknowledgement(oneshot::Receiver<Result<(), AcknowledgeError>>);

impl ShareRecord {
    pub(super) fn new(record: ConsumerRecord, ticket: Ticket, shared: Arc<Shared>) -> Self {
        Self { record, ticket: Some(ticket), delivery_count: ticket.delivery_count, shared }
    }

    /// 1 for the first delivery. A delivery during which the leader has failed may not be counted.
    pub fn delivery_count(&self) -> i16 {
        self.delivery_count
    }

    /// The record is done. Once that is confirmed, it is never delivered again.
    pub fn accept(self) -> Acknowledgement {
        self.acknowledge(AcknowledgeType::Accept)
    }

    /// The record is delivered again after the group's backoff, unless it has reached the delivery
    /// limit. Then it is treated as if it were rejected.
    pub fn release(self) -> Acknowledgement {
        self.acknowledge(AcknowledgeType::Release)
    }

    /// The record cannot be processed. It goes to the group's dead-letter topic, if there is one.
    pub fn reject(self) -> Acknowledgement {
        self.acknowledge(AcknowledgeType::Reject)
    }

    fn acknowledge(mut self, kind: AcknowledgeType) -> Acknowledgement {
        let (sender, receiver) = oneshot::channel();
        self.decide(kind, Some(sender));
        Acknowledgement(receiver)
    }

    fn decide(&mut self, kind: AcknowledgeType, confirmation: Option<super::ledger::Confirmation>) {
        if let Some(ticket) = self.ticket.take() {
            self.shared.state.lock().ledger.decide(ticket, kind, confirmation);
            self.shared.work.notify_waiters();
        }
    }
}

impl Deref for ShareRecord {
    type Target = ConsumerRecord;

    fn deref(&self) -> &ConsumerRecord {
        &self.record
    }
}

impl Drop for ShareRecord {
    fn drop(&mut self) {
        self.decide(AcknowledgeType::Release, None);
    }
}

impl Future for Acknowledgement {
    type Output = Result<(), AcknowledgeError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0)
            .poll(context)
            .map(|sent| sent.unwrap_or(Err(AcknowledgeError::LockLost)))
    }
}
