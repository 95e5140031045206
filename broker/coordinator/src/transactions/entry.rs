//! One transactional ID in the memory of its coordinator.

use std::collections::VecDeque;

use varve_budget::{Charge, Owner};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::OperationId;
use varve_protocol::vocabulary::{MonotonicMs, TimestampMs};
use varve_sabotage::{self as sabotage, Sabotage};

use super::budgets::{TransactionBudgets, id_bytes, transaction_bytes};
use super::request::{ConnectionOrder, Request, Response};
use super::state::TransactionState;
use super::transaction::Transaction;
use crate::state_machine::Token;

/// Requests of one transactional ID that wait for its running append.
const WAITING_REQUESTS_MAX: usize = 256;

#[derive(Debug)]
pub(super) struct Entry {
    /// Invariant: `bytes` and `count` have the same owner.
    bytes: Charge,
    count: Charge,
    /// The durable state. `None` while the first one is being appended.
    pub(super) transaction: Option<Transaction>,
    /// The running append. There is at most one.
    pub(super) pending: Option<Pending>,
    /// Requests that arrived during the append, with the clients that wait for the response.
    waiting: VecDeque<(Request, Vec<Token>)>,
    /// When the coordinator has to abort the transaction, or to repeat its own failed append.
    pub(super) deadline: Option<MonotonicMs>,
    /// The only timer of this entry. Each transaction sets a deadline, but most do not need a
    /// new timer.
    pub(super) timer: Option<MonotonicMs>,
    pub(super) are_markers_written: bool,
    /// The newest connection of the producer. A client that repeats a request has given up the older ones.
    pub(super) connection: Option<ConnectionOrder>,
    /// The newest connection on which it has added partitions. A client may keep another one for EndTxn.
    pub(super) adding_connection: Option<ConnectionOrder>,
    /// Set while the producer has the epoch that this coordinator has loaded. The producer may have given up any
    /// connection from before this time.
    pub(super) loaded_at: Option<MonotonicMs>,
    /// The first operation in the history after the start of the transaction. 0 if it has begun with
    /// another coordinator.
    pub(super) next_operation: OperationId,
}

/// A change that is not durable yet.
#[derive(Debug)]
pub(super) struct Pending {
    /// The next state. `None` removes the transactional ID.
    pub(super) next: Option<Transaction>,
    /// The clients that wait for it. None if the coordinator itself has decided.
    pub(super) tokens: Vec<Token>,
    /// Their response when the change is durable.
    pub(super) response: Response,
}

impl Pending {
    /// Whether the change removes the entry.
    pub(super) fn is_removal(&self) -> bool {
        self.next.as_ref().is_none_or(|next| next.state == TransactionState::Dead)
    }
}

impl Entry {
    /// An entry without a state. It holds nothing until [`Self::recharge`].
    pub(super) fn new(budgets: &TransactionBudgets, owner: &Owner) -> Self {
        Self {
            bytes: budgets.bytes.hold(owner, 0),
            count: budgets.id_count.hold(owner, 0),
            transaction: None,
            pending: None,
            waiting: VecDeque::new(),
            deadline: None,
            timer: None,
            are_markers_written: false,
            connection: None,
            adding_connection: None,
            loaded_at: None,
            next_operation: OperationId(0),
        }
    }

    pub(super) fn owner(&self) -> &Owner {
        self.bytes.owner()
    }

    pub(super) fn transfer(&mut self, owner: &Owner) {
        self.bytes.transfer(owner);
        self.count.transfer(owner);
    }

    /// Charges the larger one of the durable and the pending state. An entry that is being removed
    /// holds nothing, so that another one can take its place at once.
    pub(super) fn recharge(&mut self, id: &str) {
        let is_kept = self.state() != TransactionState::Dead;
        let next = self.pending.as_ref().and_then(|pending| pending.next.as_ref());
        let largest = self.transaction.iter().chain(next).map(transaction_bytes).max();
        let bytes = id_bytes(id, self.owner()) + largest.unwrap_or(0);
        self.bytes.set(if is_kept { bytes } else { 0 });
        self.count.set(u64::from(is_kept));
    }

    pub(super) fn state(&self) -> TransactionState {
        if self.pending.as_ref().is_some_and(Pending::is_removal) {
            return TransactionState::Dead;
        }
        self.transaction.as_ref().map_or(TransactionState::Empty, |transaction| transaction.state)
    }

    /// # Errors
    /// NETWORK_EXCEPTION if the request adds partitions on a connection that the producer has given up. It could
    /// begin a transaction that the producer never ends, and whose timeout fences it.
    pub(super) fn note_connection(&mut self, request: &Request) -> Result<(), ErrorCode> {
        let (producer, connection) = match request {
            Request::Init(_) => return Ok(()),
            Request::AddPartitions(add) => (add.producer, add.connection),
            Request::End(end) => (end.producer, end.connection),
        };
        if self.transaction.as_ref().is_none_or(|transaction| transaction.producer != producer) {
            return Ok(());
        }
        self.connection = self.connection.max(connection);
        if matches!(request, Request::AddPartitions(_)) && connection.is_some() {
            if connection < self.adding_connection {
                return Err(ErrorCode::NetworkException);
            }
            self.adding_connection = connection;
        }
        Ok(())
    }

    /// Whether a request would end the ongoing transaction, but may have been sent for an earlier one. Without a
    /// new epoch for each transaction, only its connection shows that (KAFKA-17754).
    pub(super) fn may_be_late(&self, request: &Request) -> bool {
        let (Request::End(end), Some(transaction)) = (request, &self.transaction) else {
            return false;
        };
        // Unlike the other case, this one is common without any fault, so the client must be able to continue.
        let is_from_before = end.is_repeatable
            && end.connection != self.adding_connection
            && end.connection.map(|connection| connection.opened_at) < self.loaded_at;
        transaction.state == TransactionState::Ongoing
            && transaction.producer == end.producer
            && !end.bumps_epoch
            && (end.connection < self.connection || is_from_before)
            && !sabotage::is_on(Sabotage::EndOnAnyConnection)
    }

    /// When the transactional ID was used last. `None` while it is in use, or being removed.
    pub(super) fn unused_since(&self) -> Option<TimestampMs> {
        let transaction = self.transaction.as_ref().filter(|_| self.pending.is_none())?;
        transaction.has_ended().then_some(transaction.updated_at)
    }

    /// Adds a request that is handled after the running append. Consecutive requests that add
    /// partitions to the same transaction become one, because a producer sends them to several
    /// brokers at the same time.
    ///
    /// # Errors
    /// CONCURRENT_TRANSACTIONS if too many requests wait. `tokens` is unchanged then.
    pub(super) fn wait(
        &mut self,
        request: Request,
        tokens: &mut Vec<Token>,
    ) -> Result<(), ErrorCode> {
        if self.waiting.iter().map(|(_, tokens)| tokens.len()).sum::<usize>()
            >= WAITING_REQUESTS_MAX
        {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        if let Request::AddPartitions(add) = &request
            && let Some((Request::AddPartitions(last), last_tokens)) = self.waiting.back_mut()
            && last.producer == add.producer
        {
            last.partitions.extend_from_slice(&add.partitions);
            last_tokens.append(tokens);
            return Ok(());
        }
        self.waiting.push_back((request, std::mem::take(tokens)));
        Ok(())
    }

    pub(super) fn take_waiting(&mut self) -> VecDeque<(Request, Vec<Token>)> {
        std::mem::take(&mut self.waiting)
    }

    /// Returns all clients that wait for a response.
    pub(super) fn into_tokens(self) -> impl Iterator<Item = Token> {
        let pending = self.pending.into_iter().flat_map(|pending| pending.tokens);
        pending.chain(self.waiting.into_iter().flat_map(|(_, tokens)| tokens))
    }
}
