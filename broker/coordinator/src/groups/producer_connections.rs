//! The connections on which producers commit offsets.
//!
//! If a producer keeps its epoch, its TxnOffsetCommit does not name its transaction. But it repeats a
//! request only on a new connection, so a request on an older one may be from an earlier transaction.

use std::collections::BTreeMap;

use varve_protocol::vocabulary::{MonotonicMs, ProducerEpoch, ProducerId};

use crate::transactions::{ConnectionOrder, ProducerIdentity};

/// At this number, a partition forgets the half of its producers that has been idle for longer. Kafka remembers none.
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
        now: MonotonicMs,
    ) -> bool {
        match self.newest.get(&id) {
            // The log rejects an older epoch.
            Some(known) if (epoch, connection) < (known.epoch, known.connection) => {
                epoch < known.epoch
            }
            None if Some(connection) < self.forgotten => false,
            _ => {
                self.newest.insert(id, Newest { epoch, connection, used_at: now });
                if self.newest.len() >= PRODUCERS_MAX {
                    self.forget_idle();
                }
                true
            }
        }
    }

    fn forget_idle(&mut self) {
        let mut by_age: Vec<_> =
            self.newest.iter().map(|(id, newest)| (newest.used_at, *id)).collect();
        by_age.sort_unstable();
        for (_, id) in &by_age[..by_age.len() / 2] {
            self.forgotten =
                self.forgotten.max(self.newest.remove(id).map(|newest| newest.connection));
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
                MonotonicMs(id),
            )
        };
        assert!((0..).take(PRODUCERS_MAX + 1).all(|id| commit(id, 0, 2)));
        assert_eq!([0, 9_000].map(|id| commit(id, 0, 1)), [false, false]);
        assert!(commit(0, 0, 2));
        assert!(commit(9_000, 1, 1), "a new epoch names its transaction");
        assert!(connections.newest.len() < PRODUCERS_MAX);
    }
}
