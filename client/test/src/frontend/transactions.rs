//! Requests of producers: producer IDs, and transactions (`transaction.version` 2).
//!
//! Produce adds its partitions to the transaction, and TxnOffsetCommit adds the group. So clients
//! never send AddPartitionsToTxn and AddOffsetsToTxn, which are not served.

use varve_broker::controller::AllocateProducerIds;
use varve_broker::coordinator::groups::{Commit, TransactionalCommit};
use varve_broker::coordinator::transactions::ProducerIdentity;
use varve_broker::simulation::{SimulatedBroker, TransactionRequest, TransactionResponse};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use varve_protocol::messages::{
    EndTxnRequest, EndTxnResponse, InitProducerIdRequest, InitProducerIdResponse,
    TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId, TopicId};
use varve_protocol::wire::ApiKey;

use super::{Kind, LostMessage, topics};
use crate::world::World;

impl World {
    pub(super) fn init_producer_id(&mut self, number: u64, request: InitProducerIdRequest) {
        let Some((index, _)) = self.frontend.requests.get(&number).map(|it| it.machine) else {
            return;
        };
        // Each producer gets a block of IDs, of which it uses the first.
        let change = AllocateProducerIds(self.machines[index].id);
        self.wait_for(number, Kind::ProducerId(request));
        self.change(number, change);
    }

    /// The controller has allocated a producer ID.
    pub(super) fn on_producer_id(
        &mut self,
        number: u64,
        request: InitProducerIdRequest,
        allocated: Result<ProducerId, ErrorCode>,
    ) {
        let expected = (ProducerId(request.producer_id), ProducerEpoch(request.producer_epoch));
        match (allocated, request.transactional_id) {
            (Ok(fresh), Some(transactional_id)) => {
                let init = TransactionRequest::Init {
                    transactional_id,
                    timeout_ms: request.transaction_timeout_ms,
                    expected: Some(expected).filter(|(id, _)| id.0 >= 0),
                    fresh,
                };
                self.transact(number, Kind::Transaction, init);
            }
            (allocated, _) => {
                self.answer_producer(number, allocated.map(|id| (id, ProducerEpoch(0))));
            }
        }
    }

    pub(super) fn end_transaction(&mut self, number: u64, request: EndTxnRequest) {
        if self.frontend.lost_end_txn == Some(LostMessage::Request) {
            return self.close_link_of(number);
        }
        let EndTxnRequest { transactional_id, producer_id, producer_epoch, committed } = request;
        let end = TransactionRequest::End {
            transactional_id,
            producer: (ProducerId(producer_id), ProducerEpoch(producer_epoch)),
            is_commit: committed,
            bumps_epoch: true,
        };
        self.transact(number, Kind::Transaction, end);
    }

    pub(super) fn commit_in_transaction(&mut self, number: u64, request: TxnOffsetCommitRequest) {
        let Some(broker) = self.broker(number) else { return };
        let image = broker.metadata().image;
        let mut response = TxnOffsetCommitResponse::default();
        let mut offsets = Vec::new();
        for topic in request.topics {
            let known = topics::topic(&image, &topic.name, TopicId::ZERO);
            let partitions = topic.partitions.into_iter().map(|requested| {
                let partition_index = requested.partition_index;
                let at = (requested.committed_offset, requested.committed_leader_epoch);
                let metadata = requested.committed_metadata;
                let offset = topics::offset_to_commit(known, partition_index, at, metadata);
                let error_code = offset.as_ref().err().copied().unwrap_or(ErrorCode::None).code();
                offsets.extend(offset);
                TxnOffsetCommitResponsePartition { partition_index, error_code }
            });
            let partitions = partitions.collect();
            response.topics.push(TxnOffsetCommitResponseTopic { name: topic.name, partitions });
        }
        if offsets.is_empty() {
            return self.answer(number, &response);
        }
        let commit = Commit {
            group_id: request.group_id,
            member_id: request.member_id,
            instance_id: request.group_instance_id,
            generation: request.generation_id,
            offsets,
            retention_ms: None,
            knows_group_id_not_found: false,
        };
        let commit = TransactionRequest::CommitOffsets {
            transactional_id: request.transactional_id,
            commit: TransactionalCommit {
                commit,
                producer_id: ProducerId(request.producer_id),
                producer_epoch: ProducerEpoch(request.producer_epoch),
            },
            adds_partition: true,
        };
        self.transact(number, Kind::TransactionalCommit(response), commit);
    }

    /// Passes a request to the broker that received it.
    fn transact(&mut self, number: u64, kind: Kind, call: TransactionRequest) {
        let is_serving = self.broker(number).is_some_and(SimulatedBroker::is_serving);
        let Some(request) = self.frontend.requests.get_mut(&number) else { return };
        let (link, (index, run)) = (request.link, request.machine);
        if !is_serving {
            // A real broker accepts no clients while it starts.
            return self.close_link(link);
        }
        request.kind = kind;
        // The controller may have allocated a producer ID. Its failure does not matter any more.
        request.decides = None;
        let part = self.frontend.part(number, 0);
        self.step(index, run, "transact", |broker| broker.transact(part, call));
    }

    pub(crate) fn on_transacted(&mut self, part: u64, response: TransactionResponse) {
        match response {
            TransactionResponse::Produced(result) => {
                self.on_appended(part, result.map_err(|code| (code, code.to_string())));
            }
            TransactionResponse::Producer(result) => {
                if let Some((number, _)) = self.take_part(part) {
                    self.answer_producer(number, result);
                }
            }
            TransactionResponse::Done(result) => {
                if let Some((number, _)) = self.take_part(part) {
                    self.answer_commit(number, result.err().unwrap_or(ErrorCode::None));
                }
            }
        }
    }

    /// Answers InitProducerId and EndTxn.
    fn answer_producer(&mut self, number: u64, result: Result<ProducerIdentity, ErrorCode>) {
        let Some(request) = self.frontend.requests.get(&number) else { return };
        let is_end = request.api == ApiKey::EndTxn;
        if is_end && self.frontend.lost_end_txn == Some(LostMessage::Response) {
            return self.close_link_of(number);
        }
        let error_code = result.err().unwrap_or(ErrorCode::None).code();
        let producer = result.unwrap_or((ProducerId(-1), ProducerEpoch(-1)));
        let (ProducerId(producer_id), ProducerEpoch(producer_epoch)) = producer;
        if is_end {
            let response =
                EndTxnResponse { error_code, producer_id, producer_epoch, ..Default::default() };
            self.answer(number, &response);
        } else {
            let response = InitProducerIdResponse {
                error_code,
                producer_id,
                producer_epoch,
                ..Default::default()
            };
            self.answer(number, &response);
        }
    }

    /// Closes the connection of a request, which gets no response.
    fn close_link_of(&mut self, number: u64) {
        if let Some(link) = self.frontend.requests.get(&number).map(|request| request.link) {
            self.close_link(link);
        }
    }

    fn answer_commit(&mut self, number: u64, error: ErrorCode) {
        let Some(request) = self.frontend.requests.get_mut(&number) else { return };
        let Kind::TransactionalCommit(response) = &mut request.kind else { return };
        let mut response = std::mem::take(response);
        for partition in response.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            // All offsets that were not refused share one result.
            if partition.error_code == ErrorCode::None.code() {
                partition.error_code = error.code();
            }
        }
        self.answer(number, &response);
    }
}
