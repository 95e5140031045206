//! The records that a member holds, and their acknowledgements until they are sent. A value.

use crate::clock::Instant;
use crate::error::AcknowledgeError;
use crate::record::ConsumerRecord;
use std::collections::{BTreeMap, VecDeque};
use tokio::sync::oneshot;
use varve_protocol::messages::share_fetch::{AcknowledgeType, AcknowledgementBatch};
use varve_protocol::vocabulary::TopicIdPartition;

pub(super) type Confirmation = oneshot::Sender<Result<(), AcknowledgeError>>;

/// One delivery of one record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket {
    pub(super) broker: i32,
    pub(super) partition: TopicIdPartition,
    pub(super) offset: i64,
    /// Differs from those of other deliveries of the record.
    pub(super) number: u64,
    pub(super) delivery_count: i16,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// Not yet returned to the application.
    ready: VecDeque<(ConsumerRecord, Ticket)>,
    /// By broker, partition and offset. Invariant: no inner map is empty.
    locks: BTreeMap<(i32, TopicIdPartition), BTreeMap<i64, Lock>>,
    deliveries: u64,
}

#[derive(Debug)]
struct Lock {
    number: u64,
    /// It is renewed from the first time on, and gone at the second.
    renew_at: Instant,
    expires_at: Instant,
    /// The application has received the record.
    is_used: bool,
    decision: Option<(AcknowledgeType, Option<Confirmation>)>,
}

/// When a lock that was requested just now must be renewed, and when it ends.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    pub(super) renew_at: Instant,
    pub(super) expires_at: Instant,
}

/// The acknowledgements of one partition in one request.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    pub(super) batches: Vec<AcknowledgementBatch>,
    pub(super) confirmations: Vec<Confirmation>,
}

impl Outgoing {
    fn push(&mut self, offset: i64, kind: AcknowledgeType) {
        let continues = |batch: &&mut AcknowledgementBatch| {
            batch.last_offset + 1 == offset && batch.acknowledge_types == [kind as i8]
        };
        match self.batches.last_mut().filter(continues) {
            Some(batch) => batch.last_offset = offset,
            None => self.batches.push(AcknowledgementBatch {
                first_offset: offset,
                last_offset: offset,
                acknowledge_types: vec![kind as i8],
            }),
        }
    }

    pub(super) fn renews(&self) -> bool {
        self.batches.iter().any(|batch| batch.acknowledge_types == [AcknowledgeType::Renew as i8])
    }

    pub(super) fn confirm(self, result: &Result<(), AcknowledgeError>) {
        // The application need not wait for a confirmation.
        self.confirmations
            .into_iter()
            .for_each(|confirmation| drop(confirmation.send(result.clone())));
    }
}

impl Ledger {
    /// Adds an acquired offset. `ticket.number` is set here. Without a record, `decision` is sent.
    pub(super) fn on_acquired(
        &mut self,
        ticket: Ticket,
        lease: Lease,
        record: Result<ConsumerRecord, AcknowledgeType>,
    ) {
        self.deliveries += 1;
        let ticket = Ticket { number: self.deliveries, ..ticket };
        let Lease { renew_at, expires_at } = lease;
        let decision = record
            .map(|record| self.ready.push_back((record, ticket)))
            .err()
            .map(|kind| (kind, None));
        let lock = Lock { number: ticket.number, renew_at, expires_at, is_used: false, decision };
        self.locks
            .entry((ticket.broker, ticket.partition))
            .or_default()
            .insert(ticket.offset, lock);
    }

    /// The next record that this member still holds.
    pub(super) fn next(&mut self, now: Instant) -> Option<(ConsumerRecord, Ticket)> {
        loop {
            let (record, ticket) = self.ready.pop_front()?;
            if let Some(lock) = self.lock_of(ticket).filter(|lock| now < lock.expires_at) {
                lock.is_used = true;
                return Some((record, ticket));
            }
        }
    }

    pub(super) fn ready_count(&self) -> usize {
        self.ready.len()
    }

    /// If the lock is gone, the confirmation is dropped.
    pub(super) fn decide(
        &mut self,
        ticket: Ticket,
        kind: AcknowledgeType,
        confirmation: Option<Confirmation>,
    ) {
        if let Some(lock) = self.lock_of(ticket) {
            lock.decision = Some((kind, confirmation));
        }
    }

    /// Releases the records that the application has received and not decided.
    pub(super) fn release_used(&mut self, broker: i32) {
        let locks = self.locks.iter_mut().filter(|((leader, _), _)| *leader == broker);
        for lock in locks.flat_map(|(_, locks)| locks.values_mut()).filter(|lock| lock.is_used) {
            lock.decision.get_or_insert((AcknowledgeType::Release, None));
        }
    }

    fn lock_of(&mut self, ticket: Ticket) -> Option<&mut Lock> {
        let lock =
            self.locks.get_mut(&(ticket.broker, ticket.partition))?.get_mut(&ticket.offset)?;
        (lock.number == ticket.number).then_some(lock)
    }

    fn locks_at(&self, broker: i32) -> impl Iterator<Item = &Lock> {
        self.locks
            .iter()
            .filter(move |((leader, _), _)| *leader == broker)
            .flat_map(|(_, locks)| locks.values())
    }

    pub(super) fn has_decisions(&self, broker: i32) -> bool {
        self.locks_at(broker).any(|lock| lock.decision.is_some())
    }

    /// `None` if this member holds no records at this broker.
    pub(super) fn next_renewal(&self, broker: i32) -> Option<Instant> {
        self.locks_at(broker).map(|lock| lock.renew_at).min()
    }

    /// Takes the decisions for a broker. With `renewal`, it also renews all other locks there.
    ///
    /// Expired locks are left out, because one of them would fail all others of its partition.
    pub(super) fn take_outgoing(
        &mut self,
        broker: i32,
        now: Instant,
        renewal: Option<Lease>,
    ) -> BTreeMap<TopicIdPartition, Outgoing> {
        let mut all: BTreeMap<_, Outgoing> = BTreeMap::new();
        self.locks.retain(|(at, partition), locks| {
            if *at == broker {
                locks.retain(|offset, lock| match (lock.decision.take(), renewal) {
                    _ if lock.expires_at <= now => false,
                    (Some((kind, confirmation)), _) => {
                        let outgoing = all.entry(*partition).or_default();
                        outgoing.push(*offset, kind);
                        outgoing.confirmations.extend(confirmation);
                        false
                    }
                    (None, Some(lease)) => {
                        all.entry(*partition).or_default().push(*offset, AcknowledgeType::Renew);
                        lock.renew_at = lease.renew_at;
                        lock.expires_at = lease.expires_at;
                        true
                    }
                    (None, None) => true,
                });
            }
            !locks.is_empty()
        });
        all
    }

    /// Forgets the locks at a broker. Their records are delivered again.
    pub(super) fn on_lost(&mut self, broker: i32) {
        self.locks.retain(|(at, _), _| *at != broker);
        self.ready.retain(|(_, ticket)| ticket.broker != broker);
    }
}
