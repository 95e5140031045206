//! Offsets that a producer's transaction commits, instead of the consumer (KIP-447).

use super::committer::due_offsets;
use super::state::Committable;
use super::{Consumer, ConsumerInner};
use crate::clock;
use crate::config::CommitPolicy;
use crate::error::TransactionError;
use std::collections::BTreeMap;
use std::sync::Arc;
use varve_protocol::messages::{
    TxnOffsetCommitRequest,
    txn_offset_commit::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic},
};

/// The offsets of one consumer that a transaction commits.
#[derive(Debug)]
pub(crate) struct TransactionOffsets {
    shared: Arc<ConsumerInner>,
    group: String,
    /// With the token of each partition.
    offsets: Vec<(Committable, u64)>,
}

impl Consumer {
    /// Returns to the first record of each partition whose offset is not committed, so that [`recv`](Self::recv)
    /// returns the records since then again. For use after an aborted transaction.
    pub fn rewind(&mut self) {
        self.shared.state.lock().rewind(clock::now());
        self.shared.bump();
    }

    /// Whether a transaction has offsets to commit although no records were returned. Positions
    /// also move past aborted records and transaction markers. With `must_renew`, offsets that
    /// would expire count, too.
    pub(crate) fn has_due_offsets(&self, must_renew: bool) -> bool {
        let state = self.shared.state.lock();
        let offsets = if must_renew {
            due_offsets(&self.shared, &state, true)
        } else {
            state.committable(CommitPolicy::Manual, true, None)
        };
        !offsets.is_empty()
    }

    /// The offsets of all records that the consumer has returned so far.
    pub(crate) fn transaction_offsets(&self) -> Result<TransactionOffsets, TransactionError> {
        let group = self.shared.group.clone().ok_or(TransactionError::NoGroup)?;
        if self.shared.config.commit != CommitPolicy::Manual {
            return Err(TransactionError::ConsumerCommits);
        }
        self.shared.check_topic_ids();
        let state = self.shared.state.lock();
        if let Some(partition) = state.first_lost() {
            let reason = format!(
                "{partition} was revoked before the commit, and its next owner receives the records \
                 again"
            );
            return Err(TransactionError::Failed { code: None, reason });
        }
        let offsets = due_offsets(&self.shared, &state, true);
        let tokens = state.assignments(&offsets).unwrap_or_default();
        let offsets = offsets.into_iter().zip(tokens).collect();
        drop(state);
        Ok(TransactionOffsets { shared: Arc::clone(&self.shared), group, offsets })
    }
}

impl TransactionOffsets {
    pub(crate) fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    pub(crate) fn group(&self) -> &str {
        &self.group
    }

    /// The request of a producer with this ID and epoch. The coordinator rejects it if the consumer is not a member of
    /// the current generation.
    pub(crate) fn request(
        &self,
        transactional_id: &str,
        producer_id: i64,
        producer_epoch: i16,
    ) -> TxnOffsetCommitRequest {
        let membership = self.shared.state.lock().membership.clone();
        let instance_id = self.shared.config.group_instance_id.clone();
        let mut topics: BTreeMap<&str, Vec<TxnOffsetCommitRequestPartition>> = BTreeMap::new();
        for (one, _) in &self.offsets {
            topics.entry(&one.at.topic).or_default().push(TxnOffsetCommitRequestPartition {
                partition_index: one.at.partition,
                committed_offset: one.offset,
                committed_leader_epoch: one.leader_epoch,
                committed_metadata: Some(String::new()),
                ..Default::default()
            });
        }
        TxnOffsetCommitRequest {
            transactional_id: transactional_id.to_owned(),
            group_id: self.group.clone(),
            producer_id,
            producer_epoch,
            generation_id: membership.generation,
            member_id: membership.member_id,
            group_instance_id: instance_id.filter(|_| self.shared.is_subscribed()),
            topics: topics
                .into_iter()
                .map(|(name, partitions)| TxnOffsetCommitRequestTopic {
                    name: name.to_owned(),
                    partitions,
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        }
    }

    /// The transaction is committed.
    pub(crate) fn on_committed(&self) {
        let mut state = self.shared.state.lock();
        for (one, token) in &self.offsets {
            state.on_committed(&one.at, one.offset);
            // After a seek, the records below the committed offset may have to be processed again.
            if state.current(&one.at, *token).is_some() {
                state.on_processed(&one.at, one.offset);
            }
        }
        drop(state);
        // A revocation may wait for these offsets.
        self.shared.bump();
    }
}
