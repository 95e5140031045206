//! The transaction coordinators of a stepped broker, and the requests of transactional producers.

use std::sync::Arc;

use tokio::sync::oneshot;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::records::ValidatedBatch;
use varve_protocol::vocabulary::{BrokerId, Offset, PartitionIndex, ProducerId, TopicIdPartition};

use super::coordinator_set::CoordinatorSet;
use super::shard::{SteppedShard, Token};
use crate::config::BrokerConfig;
use crate::coordinator::groups::TransactionalCommit;
use crate::coordinator::transactions::{
    MarkerWork, ProducerIdentity, Request, Response, TransactionEvent, TransactionListing,
    TransactionMachine, TransactionSettings,
};
use crate::coordinator::{AppendId, Now, Output, Phase, StateMachine};
use crate::metadata::{MetadataImage, TRANSACTION_STATE};
use crate::shard::{AppendResponse, ProduceError};

/// A request of a transactional producer.
#[derive(Clone, Debug)]
pub enum TransactionRequest {
    /// InitProducerId.
    Init {
        /// The transactional ID.
        transactional_id: String,
        /// The coordinator aborts transactions that take longer.
        timeout_ms: i32,
        /// The present identity of a producer that wants to continue after an error (KIP-360).
        expected: Option<ProducerIdentity>,
        /// A new producer ID. In a real cluster, the broker gets it from the controller.
        fresh: ProducerId,
    },
    /// AddPartitionsToTxn, and AddOffsetsToTxn with a partition of `__consumer_offsets`.
    AddPartitions {
        /// The transactional ID.
        transactional_id: String,
        /// The producer.
        producer: ProducerIdentity,
        /// The topics and the indexes of the partitions.
        partitions: Vec<(String, i32)>,
    },
    /// Produce with one batch.
    Produce {
        /// The transactional ID.
        transactional_id: String,
        /// The partition.
        partition: TopicIdPartition,
        /// The batch.
        batch: ValidatedBatch,
        /// Whether the coordinator adds the partition (`transaction.version` 2).
        adds_partition: bool,
        /// How long the broker waits for the replicas.
        timeout_ms: i64,
    },
    /// TxnOffsetCommit.
    CommitOffsets {
        /// The transactional ID.
        transactional_id: String,
        /// The group, the offsets and the producer.
        commit: TransactionalCommit,
        /// Whether the coordinator adds the partition of the group (`transaction.version` 2).
        adds_partition: bool,
    },
    /// EndTxn.
    End {
        /// The transactional ID.
        transactional_id: String,
        /// The producer.
        producer: ProducerIdentity,
        /// Whether to commit the transaction.
        is_commit: bool,
        /// Whether the producer gets a new epoch (`transaction.version` 2).
        bumps_epoch: bool,
    },
}

/// The response to a [`TransactionRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionResponse {
    /// To InitProducerId and EndTxn: the identity that the producer has to use next.
    Producer(Result<ProducerIdentity, ErrorCode>),
    /// To Produce.
    Produced(Result<Offset, ErrorCode>),
    /// To AddPartitionsToTxn and TxnOffsetCommit.
    Done(Result<(), ErrorCode>),
}

/// The transaction coordinators of one broker.
#[derive(Debug)]
pub(super) struct TransactionCoordinators {
    coordinators: CoordinatorSet<TransactionMachine, oneshot::Sender<Response>>,
    settings: Arc<TransactionSettings>,
}

impl Default for TransactionCoordinators {
    fn default() -> Self {
        let settings = TransactionSettings::from(&BrokerConfig::default());
        Self { coordinators: CoordinatorSet::default(), settings: Arc::new(settings) }
    }
}

impl TransactionCoordinators {
    /// Elects and resigns coordinators according to the metadata. Idempotent.
    pub(super) fn follow(&mut self, own: BrokerId, image: &MetadataImage) {
        let settings = &self.settings;
        let new_machine = || TransactionMachine::new(Arc::clone(settings));
        self.coordinators.follow(TRANSACTION_STATE, (own, image), new_machine);
    }

    /// Handles a request. The answer follows later.
    pub(super) fn ask(
        &mut self,
        id: &str,
        request: Request,
        now: Now,
    ) -> Result<oneshot::Receiver<Response>, ErrorCode> {
        let (answer, answered) = oneshot::channel();
        let coordinator = self.coordinators.coordinator(id)?;
        coordinator.core.ask(answer, |machine, token| machine.on_request(now, id, request, token));
        Ok(answered)
    }

    /// The state machine of a transactional ID.
    pub(super) fn machine(&mut self, id: &str) -> Result<&mut TransactionMachine, ErrorCode> {
        Ok(self.coordinators.coordinator(id)?.core.machine_mut())
    }

    /// The next deadline of any coordinator, by the monotonic clock.
    pub(super) fn next_due_ms(&self) -> Option<i64> {
        self.coordinators.next_due_ms()
    }

    /// Handles the result of an append.
    pub(super) fn on_appended(
        &mut self,
        partition: PartitionIndex,
        ids: &[AppendId],
        results: &[Result<AppendResponse, ProduceError>],
        now: Now,
    ) {
        self.coordinators.on_appended(partition, ids, results, now);
    }

    /// Advances the time, loads logs and starts appends. Returns the transactions that need
    /// markers, and whether anything was appended to the shard.
    pub(super) fn pump(
        &mut self,
        shard: &SteppedShard,
        image: &MetadataImage,
        now: Now,
    ) -> (Vec<MarkerWork>, bool) {
        let (mut ended, mut has_appended) = (Vec::new(), false);
        for coordinator in self.coordinators.iter_mut() {
            coordinator.advance(shard, image, now);
            while let Some(output) = coordinator.core.poll_output() {
                match output {
                    Output::Response(request, answer) => {
                        // The task that sent the request may have ended.
                        let _ = request.send(answer);
                    }
                    Output::Event(TransactionEvent::WriteMarkers(work)) => ended.push(work),
                    Output::Event(_) => {}
                }
            }
            if let Some(command) = coordinator.start_append(now, Token::Transactions) {
                shard.command(command);
                has_appended = true;
            }
        }
        (ended, has_appended)
    }

    /// The transactional IDs of all coordinators. `None` while one of them loads its log.
    pub(super) fn list(&self) -> Option<Vec<TransactionListing>> {
        let machines = self.coordinators.iter().map(|coordinator| coordinator.core.machine());
        let mut all = Vec::new();
        for machine in machines {
            match machine.phase() {
                Phase::Active => all.extend(machine.list()),
                Phase::Loading => return None,
                Phase::Resigned => {}
            }
        }
        Some(all)
    }
}
