//! The connections on which producers commit offsets.
//!
//! If a producer keeps its epoch, its TxnOffsetCommit does not name its transaction. But it repeats a
//! request only on a new connection, so a request on an older one may be from an earlier transaction.

use std::collections::BTreeMap;

use varve_budget::{Evictable, Owner, choose_evicted};
use varve_protocol::vocabulary::{MonotonicMs, ProducerEpoch, ProducerId};

use crate::transactions::{ConnectionOrder, ProducerIdentity};

/// At this number, a partition forgets half of its producers: the largest owners lose their idlest ones.
/// Kafka remembers none.
const PRODUCERS_MAX: usize = 10_000;

/// The newest connection of each producer.
#[derive(Debug, Default)]
pub(super) struct ProducerConnections {
    newest: BTreeMap<ProducerId, Newest>,
    /// Invariant: no forgotten producer has used a newer connection.
    forgotten: Option<ConnectionOrder>,
    loaded_at: MonotonicMs,
}

#[derive(Debug)]
struct Newest {
    owner: Owner,
    epoch: ProducerEpoch,
    connection: ConnectionOrder,
    used_at: MonotonicMs,
}

impl ProducerConnections {
    pub(super) fn on_loaded(&mut self, now: MonotonicMs) {
        self.loaded_at = now;
    }

    /// Whether the producer may have given up a connection while another broker was the coordinator.
    pub(super) fn is_from_before(&self, id: ProducerId, connection: ConnectionOrder) -> bool {
        connection.opened_at < self.loaded_at
            && self.newest.get(&id).is_none_or(|known| known.used_at < self.loaded_at)
    }

    /// Returns `false` if the producer may have used a newer connection in this epoch.
    pub(super) fn on_commit(
        &mut self,
        (id, epoch): ProducerIdentity,
        connection: ConnectionOrder,
        owner: &Owner,
        now: MonotonicMs,
    ) -> bool {
        match self.newest.get(&id) {
            // The log rejects an older epoch.
            Some(known) if (epoch, connection) < (known.epoch, known.connection) => {
                epoch < known.epoch
            }
            None if Some(connection) < self.forgotten => false,
            _ => {
                self.newest
                    .insert(id, Newest { owner: owner.clone(), epoch, connection, used_at: now });
                if self.newest.len() >= PRODUCERS_MAX {
                    self.forget_idle();
                }
                true
            }
        }
    }

    fn forget_idle(&mut self) {
        let entries = self.newest.iter().map(|(id, newest)| Evictable {
            key: *id,
            owner: &newest.owner,
            amount: 1,
            used_at: newest.used_at.0,
        });
        let evicted = choose_evicted(entries.collect(), PRODUCERS_MAX as u64 / 2);
        for id in evicted {
            self.forgotten =
                self.forgotten.max(self.newest.remove(&id).map(|newest| newest.connection));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_producer_cannot_use_an_older_connection() {
        let mut connections = ProducerConnections::default();
        let mut commit = |id, epoch, number| {
            let connection = ConnectionOrder { opened_at: MonotonicMs(0), number };

            connections.on_commit(
                (ProducerId(id), ProducerEpoch(epoch)),
                connection,
                &Owner::Unknown,
                MonotonicMs(id),
            )
        };
        assert!((0..).take(PRODUCERS_MAX + 1).all(|id| commit(id, 0, 2)));
        assert_eq!([0, 9_000].map(|id| commit(id, 0, 1)), [false, false]);
        assert!(commit(0, 0, 2));
        assert!(commit(9_000, 1, 1), "a new epoch names its transaction");
        assert!(connections.newest.len() < PRODUCERS_MAX);
    }

    /// Regression: the producers of one user made those of all others reconnect.
    #[test]
    fn the_largest_owner_loses_its_producers() {
        let mut connections = ProducerConnections::default();
        let mut commit = |user, id, number| {
            let connection = ConnectionOrder { opened_at: MonotonicMs(0), number };
            let producer = (ProducerId(id), ProducerEpoch(0));
            connections.on_commit(producer, connection, &Owner::parse(user), MonotonicMs(id))
        };
        assert!(commit("User:small", 0, 1));
        assert!((1..).take(PRODUCERS_MAX).all(|id| commit("User:large", id, 2)));
        assert!(commit("User:small", 0, 1));
    }
}
