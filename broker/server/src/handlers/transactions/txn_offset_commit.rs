//! TxnOffsetCommit (API 28): stores offsets of a group as part of a transaction. They become visible
//! when the transaction commits (KIP-98, KIP-447).

use std::sync::Arc;

use varve_coordinator::groups::mirror_epoch;
use varve_coordinator::groups::{Commit, CommitOffset, TransactionalCommit, partition_of};
use varve_groups::coordinator::transactions::marker_writer::coordinator_epoch;
use varve_metadata::{CONSUMER_OFFSETS, TopicImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use varve_protocol::vocabulary::{
    Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicIdPartition,
};
use varve_storage::TransactionCheck;

use super::close_if_late;
use super::partition_check::{CheckRetries, PartitionCheck, TransactionalProducer, is_not_ready};
use crate::broker::Broker;
use crate::handlers::groups::offset_commit::find_topic;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// The first version whose clients retry after COORDINATOR_LOAD_IN_PROGRESS. Some older ones fail.
const LOADING_VERSION_MIN: i16 = 2;
/// The first version with TRANSACTION_ABORTABLE.
const ABORTABLE_VERSION_MIN: i16 = 4;
/// From this version, the offsets are added to the transaction implicitly.
const ADDING_VERSION_MIN: i16 = 5;
/// The first version with STALE_MEMBER_EPOCH and GROUP_ID_NOT_FOUND (KIP-1319).
const MEMBER_EPOCH_VERSION_MIN: i16 = 6;

impl Handler for TxnOffsetCommitRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(mut self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let image = broker.metadata.committed();
        let metadata_bytes_max = broker.groups.offset_metadata_bytes_max();
        let mut offsets = Vec::new();
        let mut topics = Vec::with_capacity(self.topics.len());
        for topic in std::mem::take(&mut self.topics) {
            let known = find_topic(&image, &topic.name, topic.topic_id);
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for partition in topic.partitions {
                let partition_index = partition.partition_index;
                let accepted = accept(known, partition, metadata_bytes_max);
                let error = accepted.map(|offset| offsets.push(offset)).err();
                let error_code = error.unwrap_or(ErrorCode::None).code();
                partitions.push(TxnOffsetCommitResponsePartition { partition_index, error_code });
            }
            if !partitions.is_empty() {
                topics.push(TxnOffsetCommitResponseTopic {
                    name: topic.name,
                    topic_id: topic.topic_id,
                    partitions,
                });
            }
        }
        let committed = if offsets.is_empty() {
            ErrorCode::None
        } else {
            let transactional_id = self.transactional_id.clone();
            let committed = context.remotely(commit(broker, context, self, offsets));
            let code = committed.await.err().unwrap_or(ErrorCode::None);
            close_if_late(context, &transactional_id, code);
            client_error(
                broker.redirect_without_lease(&transactional_id, code),
                context.api_version,
            )
        };
        // All offsets that were accepted share the result of the commit.
        let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        for partition in partitions.filter(|partition| partition.error_code == 0) {
            partition.error_code = committed.code();
        }
        let partitions = topics.iter().flat_map(|topic| &topic.partitions);
        context.note_codes(partitions.map(|partition| partition.error_code));
        TxnOffsetCommitResponse { topics, ..TxnOffsetCommitResponse::default() }
    }
}

fn accept(
    topic: Result<&TopicImage, ErrorCode>,
    partition: TxnOffsetCommitRequestPartition,
    metadata_bytes_max: usize,
) -> Result<CommitOffset, ErrorCode> {
    let topic = topic?;
    let index = PartitionIndex(partition.partition_index);
    topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let metadata = partition.committed_metadata.unwrap_or_default();
    if metadata.len() > metadata_bytes_max {
        return Err(ErrorCode::OffsetMetadataTooLarge);
    }
    Ok(CommitOffset {
        topic: topic.name.to_string(),
        topic_id: topic.id,
        partition: partition.partition_index,
        offset: Offset(partition.committed_offset),
        leader_epoch: partition.committed_leader_epoch,
        metadata,
        mirror_epoch: mirror_epoch(topic, partition.partition_index),
    })
}

async fn commit(
    broker: &Broker,
    context: &RequestContext,
    request: TxnOffsetCommitRequest,
    offsets: Vec<CommitOffset>,
) -> Result<(), ErrorCode> {
    // Checked before the transaction coordinator adds the offsets to the transaction.
    validate_group_id(&request.group_id)?;
    let partition = partition_of(&request.group_id, broker.groups.ensure().await?);
    let names = [(CONSUMER_OFFSETS.to_owned(), partition)];
    let is_adding = context.api_version >= ADDING_VERSION_MIN;
    let check = if is_adding { PartitionCheck::Add } else { PartitionCheck::Verify };
    let producer_id = ProducerId(request.producer_id);
    let producer_epoch = ProducerEpoch(request.producer_epoch);
    let producer = TransactionalProducer {
        transactional_id: request.transactional_id,
        producer: (producer_id, producer_epoch),
    };
    let commit = Commit {
        owner: context.gate.caller.owner(),
        group_id: request.group_id,
        member_id: request.member_id,
        instance_id: request.group_instance_id,
        generation: request.generation_id,
        offsets,
        retention_ms: None,
        knows_member_epochs: context.api_version >= MEMBER_EPOCH_VERSION_MIN,
    };
    let connection = context.connection_order().filter(|_| !is_adding);
    let commit = TransactionalCommit { commit, producer_id, producer_epoch, connection };
    let mut retries = CheckRetries::start();
    loop {
        let verified_from = high_watermark(broker, partition).ok_or(ErrorCode::NotCoordinator)?;
        let coordinator_epoch =
            coordinator_epoch(&broker.metadata.load(), &producer.transactional_id);
        let verified = TransactionCheck { verified_from, coordinator_epoch, starts_at_zero: false };
        let mut codes = producer.check(broker, check, &names, &[]).await;
        if codes == [ErrorCode::None] {
            match broker.groups.commit_in_transaction(commit.clone(), verified).await {
                // A marker has ended this transaction, or the one before. The next check shows which.
                Err(ErrorCode::InvalidTxnState) => codes = vec![ErrorCode::ConcurrentTransactions],
                committed => return committed,
            }
        }
        if !retries.next(&codes).await {
            return Err(codes.first().map_or(ErrorCode::UnknownServerError, |code| {
                let is_not_ready = is_not_ready(*code);
                // Clients repeat the request after this code, without looking for another group
                // coordinator.
                if is_not_ready { ErrorCode::CoordinatorLoadInProgress } else { *code }
            }));
        }
    }
}

/// The high watermark of this broker's replica of a partition of the offsets topic.
fn high_watermark(broker: &Broker, partition: i32) -> Option<Offset> {
    let topic_id = broker.metadata.load().topic_id(CONSUMER_OFFSETS)?;
    let partition = TopicIdPartition { topic_id, partition: PartitionIndex(partition) };
    Some(broker.partitions.get(&partition)?.high_watermark())
}

fn validate_group_id(group_id: &str) -> Result<(), ErrorCode> {
    if group_id.is_empty() { Err(ErrorCode::InvalidGroupId) } else { Ok(()) }
}

fn client_error(error: ErrorCode, version: i16) -> ErrorCode {
    match error {
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        ErrorCode::TransactionAbortable if version < ABORTABLE_VERSION_MIN => {
            ErrorCode::InvalidTxnState
        }
        ErrorCode::CoordinatorLoadInProgress if version < LOADING_VERSION_MIN => {
            ErrorCode::CoordinatorNotAvailable
        }
        error => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_need_a_group() {
        assert_eq!(validate_group_id(""), Err(ErrorCode::InvalidGroupId));
        assert_eq!(validate_group_id("g"), Ok(()));
    }

    #[test]
    fn older_clients_get_codes_that_they_know() {
        use ErrorCode::*;
        assert_eq!(client_error(CoordinatorLoadInProgress, 1), CoordinatorNotAvailable);
        assert_eq!(client_error(CoordinatorLoadInProgress, 2), CoordinatorLoadInProgress);
        assert_eq!(client_error(TransactionAbortable, 3), InvalidTxnState);
        assert_eq!(client_error(ProducerFenced, 5), InvalidProducerEpoch);
    }
}
