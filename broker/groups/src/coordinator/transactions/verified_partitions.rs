//! Which partitions are known to belong to the ongoing transaction of a producer (KIP-890).
//!
//! An entry only saves a request to the transaction coordinator. The log rejects a batch whose entry
//! is outdated, because the marker of the transaction lies above [`Verified::from`].

use std::collections::HashMap;

use parking_lot::Mutex;
use varve_budget::{Evictable, Owner, choose_evicted};
use varve_coordinator::transactions::ProducerIdentity;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{
    LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicIdPartition,
};
use varve_storage::TransactionCheck;

/// At this number, half of the entries are removed: those that the largest owners have used least
/// recently.
const ENTRIES_MAX: usize = 50_000;

/// A partition that belongs to the transaction of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verified {
    pub producer_epoch: ProducerEpoch,
    /// The leader epoch of the partition at the verification. While another broker led the
    /// partition, the transaction may have ended.
    pub leader_epoch: LeaderEpoch,
    /// The log end offset before the verification.
    pub from: Offset,
    /// The epoch of the coordinator in the metadata before the verification.
    pub coordinator_epoch: i32,
}

impl Verified {
    /// The log's condition for batches of this partition. `is_added` is true if the coordinator
    /// adds partitions by itself (`transaction.version` 2).
    pub fn check(self, is_added: bool) -> TransactionCheck {
        let Self { from: verified_from, coordinator_epoch, .. } = self;
        TransactionCheck { verified_from, coordinator_epoch, starts_at_zero: is_added }
    }
}

pub type Key = (TopicIdPartition, ProducerId);

/// The verified partitions of this broker.
#[derive(Debug, Default)]
pub struct VerifiedPartitions {
    /// Guarded for a lookup, and while entries are evicted.
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    entries: HashMap<Key, Entry>,
    /// Counts the uses of all entries.
    use_count: i64,
}

#[derive(Debug)]
struct Entry {
    verified: Verified,
    owner: Owner,
    /// [`Table::use_count`] at its last use.
    used_at: i64,
}

impl VerifiedPartitions {
    /// Returns the verification, if the partition was verified in these epochs.
    pub fn find(
        &self,
        partition: &TopicIdPartition,
        producer: ProducerIdentity,
        leader_epoch: LeaderEpoch,
    ) -> Option<Verified> {
        let (producer_id, producer_epoch) = producer;
        let found = self.table.lock().find((*partition, producer_id))?;
        let is_current =
            (found.producer_epoch, found.leader_epoch) == (producer_epoch, leader_epoch);
        is_current.then_some(found)
    }

    /// Handles the confirmation of the transaction coordinator. `leader_epoch` is the present one.
    ///
    /// # Errors
    /// NOT_LEADER_OR_FOLLOWER if the leader epoch has changed since the verification started.
    pub fn confirm(
        &self,
        key: Key,
        verified: Verified,
        leader_epoch: LeaderEpoch,
        owner: &Owner,
    ) -> Result<Verified, ErrorCode> {
        if verified.leader_epoch != leader_epoch {
            // While another broker led the partition, the transaction may have ended.
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        self.table.lock().insert(key, verified, owner);
        Ok(verified)
    }

    /// Removes an entry. The next batch of the producer is verified again.
    pub fn remove(&self, partition: &TopicIdPartition, producer_id: ProducerId) {
        self.table.lock().entries.remove(&(*partition, producer_id));
    }
}

impl Table {
    fn find(&mut self, key: Key) -> Option<Verified> {
        let entry = self.entries.get_mut(&key)?;
        self.use_count += 1;
        entry.used_at = self.use_count;
        Some(entry.verified)
    }

    fn insert(&mut self, key: Key, verified: Verified, owner: &Owner) {
        if self.entries.len() >= ENTRIES_MAX {
            let all = self.entries.iter().map(|(key, entry)| Evictable {
                key: *key,
                owner: &entry.owner,
                amount: 1,
                used_at: entry.used_at,
            });
            let evicted = choose_evicted(all.collect(), ENTRIES_MAX as u64 / 2);
            for key in evicted {
                self.entries.remove(&key);
            }
        }
        self.use_count += 1;
        self.entries.insert(key, Entry { verified, owner: owner.clone(), used_at: self.use_count });
    }
}

#[cfg(test)]
mod tests {
    use varve_protocol::vocabulary::{PartitionIndex, TopicId};

    use super::*;

    const PRODUCER: (ProducerId, ProducerEpoch) = (ProducerId(1), ProducerEpoch(2));
    const LEADER_EPOCH: LeaderEpoch = LeaderEpoch(3);

    fn partition(index: i32) -> TopicIdPartition {
        TopicIdPartition { topic_id: TopicId(9), partition: PartitionIndex(index) }
    }

    fn verified(from: i64) -> Verified {
        Verified {
            producer_epoch: PRODUCER.1,
            leader_epoch: LEADER_EPOCH,
            from: Offset(from),
            coordinator_epoch: 0,
        }
    }

    #[test]
    fn an_entry_counts_in_its_epochs_until_it_is_removed() {
        let partitions = VerifiedPartitions::default();
        let find = |producer_epoch, leader_epoch| {
            partitions.find(&partition(0), (PRODUCER.0, producer_epoch), leader_epoch)
        };
        partitions.table.lock().insert((partition(0), PRODUCER.0), verified(5), &Owner::Unknown);
        assert_eq!(find(PRODUCER.1, LEADER_EPOCH), Some(verified(5)));
        assert_eq!(find(ProducerEpoch(3), LEADER_EPOCH), None);
        assert_eq!(find(PRODUCER.1, LeaderEpoch(4)), None);
        partitions.remove(&partition(0), PRODUCER.0);
        assert_eq!(find(PRODUCER.1, LEADER_EPOCH), None);
    }

    #[test]
    fn unused_entries_of_the_largest_owner_are_removed_first() {
        let partitions = VerifiedPartitions::default();
        let count = i32::try_from(ENTRIES_MAX).unwrap();
        let is_known = |index| partitions.find(&partition(index), PRODUCER, LEADER_EPOCH).is_some();
        let insert = |index: i32, owner: &Owner| {
            partitions.table.lock().insert((partition(index), PRODUCER.0), verified(0), owner);
        };
        insert(-1, &Owner::parse("User:ann"));
        for index in 0..count * 2 {
            insert(index, &Owner::Unknown);
            assert!(is_known(0), "the first partition is used all the time");
        }
        assert!(!is_known(1));
        assert!(is_known(-1), "it belongs to another user");
        assert!(partitions.table.lock().entries.len() <= ENTRIES_MAX);
    }
}
