//! The connections on which producers commit offsets.
//!
//! If a producer keeps its epoch, its TxnOffsetCommit does not name its transaction. But it repeats a
//! request only on a new connection, so a request on an older one may be from an earlier transaction.

use std::collections::BTreeMap;

use varve_protocol::vocabulary::{MonotonicMs, ProducerEpoch, ProducerId};

use crate::transactions::{ConnectionOrder, ProducerIdentity};

/// Above this number, a partition forgets producers without pending offsets. Kafka remembers none.
const PRODUCERS_MAX: usize = 1_000;

/// The newest connection of each producer.
#[derive(Debug, Default)]
pub(super) struct ProducerConnections {
    newest: BTreeMap<ProducerId, Newest>,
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

    /// Returns `false` if the producer has used a newer connection in this epoch.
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
            _ => {
                self.newest.insert(id, Newest { epoch, connection, used_at: now });
                true
            }
        }
    }

    /// Makes room for a producer: forgets the one that has been idle for the longest time.
    pub(super) fn make_room(&mut self, id: ProducerId, has_pending: impl Fn(ProducerId) -> bool) {
        if self.newest.len() < PRODUCERS_MAX || self.newest.contains_key(&id) {
            return;
        }
        let idle = self.newest.iter().filter(|(id, _)| !has_pending(**id));
        if let Some((&oldest, _)) = idle.min_by_key(|(_, newest)| newest.used_at) {
            self.newest.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_idle_producers_and_old_epochs_are_forgotten() {
        let mut connections = ProducerConnections::default();
        let mut commit = |id, epoch, number| {
            let connection = ConnectionOrder { opened_at: MonotonicMs(0), number };
            connections.make_room(ProducerId(id), |id| id == ProducerId(0));
            connections.on_commit(
                (ProducerId(id), ProducerEpoch(epoch)),
                connection,
                MonotonicMs(id),
            )
        };
        assert!((0..).take(PRODUCERS_MAX + 1).all(|id| commit(id, 0, 2)));
        assert_eq!([0, 2, 1].map(|id| commit(id, 0, 1)), [false, false, true]);
        assert!(commit(0, 1, 1));
    }
}
