//! Which partitions are known to belong to the ongoing transaction of a producer (KIP-890).
//!
//! An entry only saves a request to the transaction coordinator. The log rejects a batch whose entry
//! is outdated, because the marker of the transaction lies above [`Verified::from`].

use std::collections::HashMap;

use parking_lot::Mutex;
use varve_coordinator::transactions::ProducerIdentity;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{
    LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicIdPartition,
};
use varve_storage::TransactionCheck;

/// The entries of one generation. There are two, so this is half of the maximum.
const GENERATION_MAX: usize = 32_768;

/// A partition that belongs to the transaction of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Verified {
    pub(crate) producer_epoch: ProducerEpoch,
    /// The leader epoch of the partition at the verification. While another broker led the
    /// partition, the transaction may have ended.
    pub(crate) leader_epoch: LeaderEpoch,
    /// The log end offset before the verification.
    pub(crate) from: Offset,
    /// The epoch of the coordinator in the metadata before the verification.
    pub(crate) coordinator_epoch: i32,
}

impl Verified {
    /// The log's condition for batches of this partition. `is_added` is true if the coordinator
    /// adds partitions by itself (`transaction.version` 2).
    pub(crate) fn check(self, is_added: bool) -> TransactionCheck {
        let Self { from: verified_from, coordinator_epoch, .. } = self;
        TransactionCheck { verified_from, coordinator_epoch, starts_at_zero: is_added }
    }
}

type Entries = HashMap<(TopicIdPartition, ProducerId), Verified>;

/// The verified partitions of this broker.
#[derive(Debug, Default)]
pub(crate) struct VerifiedPartitions {
    /// Guarded for a lookup.
    generations: Mutex<Generations>,
}

/// When `new` is full, it replaces `old`. So entries that are not used disappear first.
#[derive(Debug, Default)]
struct Generations {
    new: Entries,
    old: Entries,
}

impl VerifiedPartitions {
    /// Returns the verification, if the partition was verified in these epochs.
    pub(crate) fn find(
        &self,
        partition: &TopicIdPartition,
        producer: ProducerIdentity,
        leader_epoch: LeaderEpoch,
    ) -> Option<Verified> {
        let (producer_id, producer_epoch) = producer;
        let found = self.generations.lock().find((*partition, producer_id))?;
        let is_current =
            (found.producer_epoch, found.leader_epoch) == (producer_epoch, leader_epoch);
        is_current.then_some(found)
    }

    /// Handles the confirmation of the transaction coordinator. `leader_epoch` is the present one.
    ///
    /// # Errors
    /// NOT_LEADER_OR_FOLLOWER if the leader epoch has changed since the verification started.
    pub(crate) fn confirm(
        &self,
        partition: TopicIdPartition,
        producer_id: ProducerId,
        verified: Verified,
        leader_epoch: LeaderEpoch,
    ) -> Result<Verified, ErrorCode> {
        if verified.leader_epoch != leader_epoch {
            // While another broker led the partition, the transaction may have ended.
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        self.insert(partition, producer_id, verified);
        Ok(verified)
    }

    fn insert(&self, partition: TopicIdPartition, producer_id: ProducerId, verified: Verified) {
        self.generations.lock().insert((partition, producer_id), verified);
    }

    /// Removes an entry. The next batch of the producer is verified again.
    pub(crate) fn remove(&self, partition: &TopicIdPartition, producer_id: ProducerId) {
        let mut generations = self.generations.lock();
        generations.new.remove(&(*partition, producer_id));
        generations.old.remove(&(*partition, producer_id));
    }
}

impl Generations {
    fn find(&mut self, key: (TopicIdPartition, ProducerId)) -> Option<Verified> {
        if let Some(found) = self.new.get(&key) {
            return Some(*found);
        }
        let found = self.old.remove(&key)?;
        self.insert(key, found);
        Some(found)
    }

    fn insert(&mut self, key: (TopicIdPartition, ProducerId), verified: Verified) {
        if self.new.len() >= GENERATION_MAX {
            self.old = std::mem::take(&mut self.new);
        }
        self.old.remove(&key);
        self.new.insert(key, verified);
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
        partitions.insert(partition(0), PRODUCER.0, verified(5));
        assert_eq!(find(PRODUCER.1, LEADER_EPOCH), Some(verified(5)));
        assert_eq!(find(ProducerEpoch(3), LEADER_EPOCH), None);
        assert_eq!(find(PRODUCER.1, LeaderEpoch(4)), None);
        partitions.remove(&partition(0), PRODUCER.0);
        assert_eq!(find(PRODUCER.1, LEADER_EPOCH), None);
    }

    #[test]
    fn unused_entries_are_removed_first() {
        let partitions = VerifiedPartitions::default();
        let count = i32::try_from(GENERATION_MAX).unwrap();
        let is_known = |index| partitions.find(&partition(index), PRODUCER, LEADER_EPOCH).is_some();
        for index in 0..count * 3 {
            partitions.insert(partition(index), PRODUCER.0, verified(0));
            assert!(is_known(0), "the first partition is used all the time");
        }
        assert!(!is_known(1));
        let generations = partitions.generations.lock();
        assert!(generations.new.len() + generations.old.len() <= 2 * GENERATION_MAX);
    }
}
