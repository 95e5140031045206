//! The requests of transactional producers, and their form in Kafka's protocol.

use varve_metadata::CONSUMER_OFFSETS;
use varve_protocol::messages::add_offsets_to_txn::AddOffsetsToTxnRequest;
use varve_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic,
};
use varve_protocol::messages::end_txn::EndTxnRequest;
use varve_protocol::messages::fetch::PartitionData;
use varve_protocol::messages::init_producer_id::InitProducerIdRequest;
use varve_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use varve_protocol::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use varve_protocol::records::{Batches, DecompressLimits, EndTransactionMarker};
use varve_protocol::vocabulary::{Acks, ProducerEpoch, ProducerId, TopicIdPartition};
use varve_protocol::wire::Request;
use varve_test::invariants::Sent;

use super::{
    Step, TRANSACTION_TOPIC, TransactionEvent, TransactionRequest, TransactionResponse, id_name,
};
use crate::world::World;
use crate::world::connections::{Route, produced, result};

impl World {
    /// The request with this number arrives at a broker.
    pub(super) fn on_step_arrived(&mut self, number: u64) {
        let request = self.transactions.request(number);
        let route @ Route { machine, .. } = request.route;
        if !self.connections.is_open(route) {
            return self
                .transaction_event(0, TransactionEvent::Response { number, response: None });
        }
        let TransactionRequest { step, identity, transaction, batch } = request.body.clone();
        let producer = &self.transactions.producers[request.producer];
        let (transactional_id, is_version_2) = (id_name(producer.id), producer.is_version_2());
        let (ProducerId(producer_id), ProducerEpoch(producer_epoch)) = identity;
        let group_id = transactional_id.clone();
        // The first version with `transaction.version` 2, or the one before it.
        let by_version = |first: i16| route.version(first - i16::from(!is_version_2));
        let done = move |code| result(code).map(|()| identity);
        match step {
            Step::Init { continues } => {
                let request = InitProducerIdRequest {
                    transactional_id: Some(transactional_id),
                    transaction_timeout_ms: self.transactions.timeout_ms,
                    producer_id: if continues { producer_id } else { -1 },
                    producer_epoch: if continues { producer_epoch } else { -1 },
                    ..Default::default()
                };
                self.transact(route, number, &request, |it| {
                    result(it.error_code)?;
                    Ok((ProducerId(it.producer_id), ProducerEpoch(it.producer_epoch)))
                });
            }
            Step::Add { topic: CONSUMER_OFFSETS, .. } => {
                let request = AddOffsetsToTxnRequest {
                    transactional_id,
                    producer_id,
                    producer_epoch,
                    group_id,
                };
                self.transact(route, number, &request, move |it| done(it.error_code));
            }
            Step::Add { topic, partition } => {
                let topic =
                    AddPartitionsToTxnTopic { name: topic.to_owned(), partitions: vec![partition] };
                let request = AddPartitionsToTxnRequest {
                    transactions: Vec::new(),
                    v3_and_below_transactional_id: transactional_id,
                    v3_and_below_producer_id: producer_id,
                    v3_and_below_producer_epoch: producer_epoch,
                    v3_and_below_topics: vec![topic],
                };
                self.transact(route.version(3), number, &request, move |it| {
                    done(
                        it.results_by_topic_v3_and_below[0].results_by_partition[0]
                            .partition_error_code,
                    )
                });
            }
            Step::Write { .. } => {
                let (tp, batch) = batch.expect("a write has a batch");
                let sent =
                    Sent::of(tp, &batch.header, self.now_us).attempted(&self.invariants.replicas);
                let mut request = self.produce_request(tp, batch.bytes, Acks::All);
                request.transactional_id = Some(transactional_id);
                self.request(by_version(12), &request, move |world, response| {
                    let result = response.as_ref().map(produced);
                    result.map_or(Ok(()), |result| world.check_produced(machine, sent, result))?;
                    world.on_transacted(machine, number, result.map(|it| it.map(|_| identity)))
                });
            }
            // The offset is the number of the transaction.
            Step::CommitOffset { partition } => {
                let partitions = vec![TxnOffsetCommitRequestPartition {
                    partition_index: partition,
                    committed_offset: transaction.cast_signed(),
                    ..Default::default()
                }];
                let topics = vec![TxnOffsetCommitRequestTopic {
                    name: TRANSACTION_TOPIC.to_owned(),
                    partitions,
                    ..Default::default()
                }];
                let request = TxnOffsetCommitRequest {
                    transactional_id,
                    group_id,
                    producer_id,
                    producer_epoch,
                    topics,
                    ..Default::default()
                };
                self.transact(by_version(5), number, &request, move |it| {
                    done(it.topics[0].partitions[0].error_code)
                });
            }
            Step::End { is_commit: committed } => {
                let request =
                    EndTxnRequest { transactional_id, producer_id, producer_epoch, committed };
                self.transact(by_version(5), number, &request, move |it| {
                    let next = (ProducerId(it.producer_id), ProducerEpoch(it.producer_epoch));
                    result(it.error_code).map(|()| if is_version_2 { next } else { identity })
                });
            }
        }
    }

    /// Lets the markers in a response arrive again later, like attempts that their coordinator has given up.
    pub(super) fn repeat_markers(&mut self, tp: TopicIdPartition, data: &PartitionData) {
        let batches = Batches::new(data.records.to_bytes().expect("they are in memory")).flatten();
        for batch in batches.filter(|batch| batch.header().attributes.is_control()) {
            let record = batch
                .records(&DecompressLimits::STORED)
                .ok()
                .and_then(|mut records| records.next()?.ok());
            let marker = record.and_then(|record| EndTransactionMarker::parse(&record).ok());
            // The port for clients lacks the version of WriteTxnMarkers that the other markers need.
            let Some(marker) = marker.filter(|marker| marker.number.is_some()) else { continue };
            // A repeated marker is read too, so their number must not grow.
            if self.random.one_in(2) {
                continue;
            }
            let topic = WritableTxnMarkerTopic {
                name: TRANSACTION_TOPIC.to_owned(),
                partition_indexes: vec![tp.partition.0],
            };
            let markers = vec![WritableTxnMarker {
                producer_id: batch.header().producer_id.0,
                producer_epoch: batch.header().producer_epoch.0,
                transaction_result: marker.is_commit,
                topics: vec![topic],
                coordinator_epoch: marker.coordinator_epoch,

                transaction_number: marker.number.map_or(0, u64::from),
                ..WritableTxnMarker::default()
            }];
            let delay_us = self.random.below(2_000_000);
            self.transaction_event(
                delay_us,
                TransactionEvent::RepeatMarker(tp, WriteTxnMarkersRequest { markers }),
            );
        }
    }

    fn transact<R: Request>(
        &mut self,
        route: Route,
        number: u64,
        request: &R,
        convert: impl FnOnce(R::Response) -> TransactionResponse + 'static,
    ) {
        self.request(route, request, move |world, response| {
            world.on_transacted(route.machine, number, response.map(convert))
        });
    }
}
