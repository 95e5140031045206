//! The batches of a Produce request on their way to the logs.
//!
//! A transactional batch is appended only if its partition belongs to the producer's transaction
//! (KIP-890). If this broker does not know that yet, all batches of the request wait for the
//! transaction coordinator.

use thiserror::Error;
use varve_budget::Owner;
use varve_groups::coordinator::transactions::marker_writer::coordinator_epoch;
use varve_groups::coordinator::transactions::verified_partitions::{Verified, VerifiedPartitions};
use varve_partition::shard::error_codes::produce_error;
use varve_partition::shard::{
    AppendOptions, AppendResponse, PartitionHandle, ProduceError, StartedAppend, start_append,
};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::records::ValidatedBatch;
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId, TopicIdPartition};
use varve_runtime::clock;
use varve_storage::{AppendError, TransactionCheck};

use super::partition_check::{CheckRetries, PartitionCheck, TransactionalProducer, is_not_ready};
use crate::broker::Broker;
use crate::handlers::RequestContext;

/// librdkafka uses versions of Produce up to this one. It continues its sequences in a topic that was
/// deleted and created again. It then stops for ever after OUT_OF_ORDER_SEQUENCE_NUMBER, but starts
/// a new epoch after UNKNOWN_PRODUCER_ID.
const UNKNOWN_PRODUCER_VERSION_MAX: i16 = 10;
/// The first version of Produce with TRANSACTION_ABORTABLE.
const ABORTABLE_VERSION_MIN: i16 = 11;
/// From this version of Produce, the coordinator adds partitions that a producer writes to.
const ADDING_VERSION_MIN: i16 = 12;

type Batch = (PartitionHandle, ValidatedBatch, Option<TransactionCheck>);

/// The valid batches of a request.
#[derive(Debug)]
pub(crate) struct ProducedBatches {
    owner: Owner,
    check: PartitionCheck,
    batches: Vec<Batch>,
    /// The producer of the transactional batches.
    producer: Option<(ProducerId, ProducerEpoch)>,
    /// The request has transactional batches of several producers, so none is appended.
    has_several_producers: bool,
    /// A partition must be verified first.
    has_unverified: bool,
}

/// Batches that were sent to their shards, or that wait for the transaction coordinator.
#[derive(Debug)]
pub(crate) enum StartedBatches {
    Sent {
        appends: StartedAppend,
        /// The producer, if the batches are transactional.
        producer_id: Option<ProducerId>,
    },
    Unverified(Box<UnverifiedBatches>),
    /// The request has transactional batches of several producers, so none is appended. Contains
    /// the number of all its valid batches.
    SeveralProducers(usize),
}

#[derive(Debug)]
pub(crate) struct UnverifiedBatches {
    owner: Owner,
    producer: TransactionalProducer,
    check: PartitionCheck,
    batches: Vec<Batch>,
    options: AppendOptions,
}

/// Why a batch was not appended.
#[derive(Debug, Error)]
pub(crate) enum NotAppended {
    #[error(transparent)]
    Failed(ProduceError),
    /// The coordinator did not confirm that the partition belongs to the transaction.
    #[error("failed to verify that the partition belongs to the transaction: {0}")]
    Unverified(ErrorCode),
    /// The producer's last marker is newer than the verification. It ended this transaction, or the
    /// one before. The next attempt is verified again.
    #[error("the verification of the partition is outdated, send the batch again")]
    Outdated(ProducerId),
    /// The request has transactional batches of several producers.
    #[error("the request has transactional records of several producers; only one is allowed")]
    SeveralProducers,
}

impl ProducedBatches {
    /// No batches, for a request with this version of Produce.
    pub(crate) fn new(version: i16, owner: Owner) -> Self {
        let is_adding = version >= ADDING_VERSION_MIN;
        Self {
            owner,
            check: if is_adding { PartitionCheck::Add } else { PartitionCheck::Verify },
            batches: Vec::new(),
            producer: None,
            has_several_producers: false,
            has_unverified: false,
        }
    }

    pub(crate) fn push(
        &mut self,
        verified: &VerifiedPartitions,
        handle: PartitionHandle,
        batch: ValidatedBatch,
    ) {
        let mut check = None;
        if batch.header.attributes.is_transactional() {
            let producer = (batch.header.producer_id, batch.header.producer_epoch);
            self.note_producer(producer);
            let found = verified.find(&handle.partition(), producer, handle.leader_epoch());
            check = found.map(|found| found.check(self.check == PartitionCheck::Add));
            self.has_unverified |= check.is_none();
        }
        self.batches.push((handle, batch, check));
    }

    fn note_producer(&mut self, producer: (ProducerId, ProducerEpoch)) {
        self.has_several_producers |= *self.producer.get_or_insert(producer) != producer;
    }

    /// Sends the batches to their shards, unless a partition must be verified first.
    pub(crate) fn start(
        self,
        transactional_id: Option<String>,
        options: AppendOptions,
    ) -> StartedBatches {
        let ProducedBatches {
            owner,
            check,
            batches,
            producer,
            has_several_producers,
            has_unverified,
        } = self;
        if has_several_producers {
            return StartedBatches::SeveralProducers(batches.len());
        }
        if let (Some(producer), Some(transactional_id), true) =
            (producer, transactional_id, has_unverified)
        {
            let producer = TransactionalProducer { transactional_id, producer };
            let unverified = UnverifiedBatches { owner, producer, check, batches, options };
            return StartedBatches::Unverified(Box::new(unverified));
        }
        let appends = start_append(batches, &owner, options);
        StartedBatches::Sent { appends, producer_id: producer.map(|producer| producer.0) }
    }
}

impl StartedBatches {
    /// Whether later requests of the connection must wait, because they could overtake this one.
    pub(crate) fn is_blocked(&self) -> bool {
        match self {
            Self::Sent { appends, .. } => appends.is_blocked(),
            Self::Unverified(_) => true,
            Self::SeveralProducers(_) => false,
        }
    }

    /// Waits for the acknowledgements. Returns one result for each batch, in their order.
    pub(crate) async fn wait(
        self,
        broker: &Broker,
        context: &RequestContext,
    ) -> Vec<Result<AppendResponse, NotAppended>> {
        let (appends, rejections, producer_id) = match self {
            Self::Sent { appends, producer_id } => (appends, None, producer_id),
            Self::Unverified(unverified) => {
                let producer_id = unverified.producer.producer.0;
                let owner = context.gate.caller.owner();
                let (appends, rejections) =
                    context.remotely(unverified.verify(broker, &owner)).await;
                (appends, Some(rejections), Some(producer_id))
            }
            Self::SeveralProducers(count) => {
                return (0..count).map(|_| Err(NotAppended::SeveralProducers)).collect();
            }
        };
        let stamps = appends.stamps();
        let count = appends.batch_count();
        let mut suspended = broker.is_suspended.subscribe();
        let results = tokio::select! {
            biased;
            results = appends.wait() => results,
            // The shards hang, so they cannot report that other brokers have taken over.
            Ok(_) = suspended.wait_for(|is_suspended| *is_suspended) => {
                (0..count).map(|_| Err(ProduceError::Abandoned)).collect()
            }
        };
        let mut appended = results.into_iter().map(|result| {
            result.map_err(|error| match (error, producer_id) {
                (ProduceError::Append(AppendError::TransactionNotVerified), Some(producer_id)) => {
                    NotAppended::Outdated(producer_id)
                }
                (error, _) => NotAppended::Failed(error),
            })
        });
        context.note_queued(stamps.queued());
        context.note_remote(stamps.appended_before(clock::now()));
        let Some(rejections) = rejections else { return appended.collect() };
        let result = |rejection: Option<ErrorCode>| match rejection {
            Some(code) => Err(NotAppended::Unverified(code)),
            None => appended.next().expect("every verified batch has a result"),
        };
        rejections.into_iter().map(result).collect()
    }
}

impl UnverifiedBatches {
    /// Verifies all partitions, then starts to append the batches of those that belong to the
    /// transaction. For each of the others, an error is returned at its index.
    async fn verify(
        mut self,
        broker: &Broker,
        owner: &Owner,
    ) -> (StartedAppend, Vec<Option<ErrorCode>>) {
        let mut rejections = vec![None; self.batches.len()];
        let mut indexes = Vec::new();
        let mut names = Vec::new();
        let mut topic_ids = Vec::new();
        let image = broker.metadata.image();
        for (index, (handle, batch, _)) in self.batches.iter().enumerate() {
            if !batch.header.attributes.is_transactional() {
                continue;
            }
            let TopicIdPartition { topic_id, partition } = handle.partition();
            match image.topic_by_id(topic_id) {
                Some(topic) => {
                    indexes.push(index);
                    topic_ids.push(topic_id);
                    names.push((topic.name.to_string(), partition.0));
                }
                None => rejections[index] = Some(ErrorCode::UnknownTopicOrPartition),
            }
        }
        drop(image);
        topic_ids.dedup();
        let (producer_id, producer_epoch) = self.producer.producer;
        let mut retries = CheckRetries::start();
        let (verified, codes) = loop {
            // Read before the check: a marker above this offset may end the verified transaction.
            let id = &self.producer.transactional_id;
            let coordinator_epoch = coordinator_epoch(&broker.metadata.load(), id);
            let verified: Vec<Verified> = indexes
                .iter()
                .map(|index| &self.batches[*index].0)
                .map(|handle| Verified {
                    producer_epoch,
                    leader_epoch: handle.leader_epoch(),
                    from: handle.log_end(),
                    coordinator_epoch,
                })
                .collect();
            let codes = self.producer.check(broker, self.check, &names, &topic_ids).await;
            if !retries.next(&codes).await {
                break (verified, codes);
            }
        };
        for ((index, verified), code) in indexes.into_iter().zip(verified).zip(codes) {
            if code != ErrorCode::None {
                rejections[index] = Some(code);
                continue;
            }
            let (handle, _, check) = &mut self.batches[index];
            let partition = handle.partition();
            let leader_epoch = handle.leader_epoch();
            let known = &broker.verified_partitions;
            match known.confirm((partition, producer_id), verified, leader_epoch, owner) {
                Ok(verified) => *check = Some(verified.check(self.check == PartitionCheck::Add)),
                Err(error) => rejections[index] = Some(error),
            }
        }
        for ((handle, batch, _), rejection) in self.batches.iter().zip(&rejections) {
            match rejection.map(|code| verification_error(code, ABORTABLE_VERSION_MIN)) {
                Some(ErrorCode::NotLeaderOrFollower) => {
                    handle.note_rejection(batch.header, owner.clone(), ProduceError::NotLeader);
                }
                Some(code) if code.is_retriable() => {
                    handle.note_rejection(
                        batch.header,
                        owner.clone(),
                        ProduceError::NotEnoughReplicas,
                    );
                }
                _ => {}
            }
        }
        let batches = self.batches.into_iter().zip(&rejections);
        let batches = batches.filter(|(_, rejection)| rejection.is_none()).map(|(batch, _)| batch);
        (start_append(batches.collect(), &self.owner, self.options), rejections)
    }
}

impl NotAppended {
    /// The error code for a version of Produce.
    pub(crate) fn code(&self, version: i16) -> ErrorCode {
        match self {
            Self::Failed(ProduceError::Append(AppendError::UnknownProducer { .. }))
                if version <= UNKNOWN_PRODUCER_VERSION_MAX =>
            {
                ErrorCode::UnknownProducerId
            }
            Self::Failed(error) => produce_error(error),
            Self::Unverified(code) => verification_error(*code, version),
            Self::Outdated(_) => ErrorCode::NotEnoughReplicas,
            Self::SeveralProducers => ErrorCode::InvalidProducerIdMapping,
        }
    }
}

/// Translates an error of the transaction coordinator into one that producers expect in the response
/// to Produce.
fn verification_error(code: ErrorCode, version: i16) -> ErrorCode {
    match code {
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        ErrorCode::TransactionAbortable if version < ABORTABLE_VERSION_MIN => {
            ErrorCode::InvalidTxnState
        }
        // All producers send the batch again after this code, without looking for another leader.
        code if is_not_ready(code) => ErrorCode::NotEnoughReplicas,
        code => code,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPTIONS: AppendOptions = AppendOptions {
        origin: varve_storage::AppendOrigin::Client,
        epoch: None,
        acks: varve_protocol::vocabulary::Acks::All,
        timeout: std::time::Duration::ZERO,
        is_relayable: false,
    };

    #[test]
    fn transactional_batches_of_several_producers_are_rejected() {
        let start = |producers: &[(i64, i16)]| {
            let mut batches = ProducedBatches::new(12, Owner::Unknown);
            for (id, epoch) in producers {
                batches.note_producer((ProducerId(*id), ProducerEpoch(*epoch)));
            }
            batches.start(None, OPTIONS)
        };
        assert!(matches!(start(&[(1, 0), (1, 0)]), StartedBatches::Sent { .. }));
        assert!(matches!(start(&[(1, 0), (2, 0)]), StartedBatches::SeveralProducers(0)));
        assert!(matches!(start(&[(1, 0), (1, 1)]), StartedBatches::SeveralProducers(0)));
        let code = NotAppended::SeveralProducers.code(12);
        assert_eq!(code, ErrorCode::InvalidProducerIdMapping);
    }

    #[test]
    fn producers_get_the_codes_of_their_version() {
        use ErrorCode::*;
        let check = |code, version, expected| {
            assert_eq!(verification_error(code, version), expected, "{code:?} v{version}");
        };
        check(ProducerFenced, 12, InvalidProducerEpoch);
        check(TransactionAbortable, 10, InvalidTxnState);
        check(TransactionAbortable, 11, TransactionAbortable);
        check(ConcurrentTransactions, 12, NotEnoughReplicas);
        check(NotCoordinator, 3, NotEnoughReplicas);
        check(InvalidTxnState, 12, InvalidTxnState);
        let unknown = NotAppended::Failed(AppendError::UnknownProducer { found: 3 }.into());
        assert_eq!(unknown.code(10), UnknownProducerId);
        assert_eq!(unknown.code(11), OutOfOrderSequenceNumber);
    }
}
