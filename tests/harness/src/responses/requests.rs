//! The requests of the scripts. They are the same in all versions: the codec leaves out what a
//! version does not have.

use bytes::Bytes;
use varve_protocol::messages::add_partitions_to_txn::AddPartitionsToTxnTopic;
use varve_protocol::messages::delete_records::{DeleteRecordsPartition, DeleteRecordsTopic};
use varve_protocol::messages::describe_producers::TopicRequest;
use varve_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use varve_protocol::messages::offset_fetch::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use varve_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use varve_protocol::messages::write_txn_markers::{WritableTxnMarker, WritableTxnMarkerTopic};
use varve_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, DeleteRecordsRequest,
    DescribeProducersRequest, DescribeTransactionsRequest, EndTxnRequest, FetchRequest,
    InitProducerIdRequest, ListOffsetsRequest, OffsetCommitRequest, OffsetFetchRequest,
    ProduceRequest, TxnOffsetCommitRequest,
};
use varve_protocol::records::{BatchBuilder, Compression, NewRecord};
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId, TimestampMs, TopicId};

use crate::clock::wall_ms;
use crate::connection::{commit_request, fetch_request, produce_request};

/// The names of topics with their partitions.
pub(super) type Partitions<'a> = &'a [(&'a str, &'a [i32])];

/// The isolation levels of consumers.
pub(super) const READ_UNCOMMITTED: i8 = 0;
pub(super) const READ_COMMITTED: i8 = 1;
/// The timestamp of the end offset in a ListOffsets request.
pub(super) const LATEST: i64 = -1;

const TIMEOUT_MS: i32 = 10_000;
/// A producer id that no broker has assigned.
const UNKNOWN_PRODUCER_ID: i64 = 1 << 40;

/// A producer with a transactional id.
#[derive(Clone, Debug)]
pub(super) struct Producer {
    pub(super) transactional_id: String,
    pub(super) id: i64,
    pub(super) epoch: i16,
}

impl Producer {
    /// The producer with another epoch.
    pub(super) fn with_epoch(&self, epoch: i16) -> Self {
        Self { epoch, ..self.clone() }
    }

    pub(super) fn with_id(&self, id: i64) -> Self {
        Self { id, ..self.clone() }
    }

    /// The producer with an id that does not belong to its transactional id.
    pub(super) fn with_unknown_id(&self) -> Self {
        self.with_id(UNKNOWN_PRODUCER_ID)
    }

    /// Producers that brokers must reject instead of this one, and what is wrong with them.
    pub(super) fn invalid(&self) -> [(&'static str, Self); 5] {
        [
            ("unknown transactional id", self.with_transactional_id("unknown")),
            ("empty transactional id", self.with_transactional_id("")),
            ("another producer id", self.with_unknown_id()),
            ("stale epoch", self.with_epoch(self.epoch - 1)),
            ("future epoch", self.with_epoch(self.epoch + 1)),
        ]
    }

    pub(super) fn with_transactional_id(&self, transactional_id: &str) -> Self {
        Self { transactional_id: transactional_id.to_owned(), ..self.clone() }
    }

    /// Requests the next epoch, as a producer does after an error (KIP-360).
    pub(super) fn recover(&self) -> InitProducerIdRequest {
        InitProducerIdRequest {
            producer_id: self.id,
            producer_epoch: self.epoch,
            ..init_producer_id(Some(&self.transactional_id))
        }
    }

    pub(super) fn add_partitions(&self, topics: Partitions<'_>) -> AddPartitionsToTxnRequest {
        let topics = topics.iter().map(|(name, partitions)| AddPartitionsToTxnTopic {
            name: (*name).to_owned(),
            partitions: partitions.to_vec(),
        });
        AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.transactional_id.clone(),
            v3_and_below_producer_id: self.id,
            v3_and_below_producer_epoch: self.epoch,
            v3_and_below_topics: topics.collect(),
            ..AddPartitionsToTxnRequest::default()
        }
    }

    pub(super) fn add_offsets(&self, group: &str) -> AddOffsetsToTxnRequest {
        AddOffsetsToTxnRequest {
            transactional_id: self.transactional_id.clone(),
            producer_id: self.id,
            producer_epoch: self.epoch,
            group_id: group.to_owned(),
        }
    }

    /// Commits these pairs of partition and offset, without a member of the group.
    pub(super) fn commit_offsets(
        &self,
        group: &str,
        topic: &Topic,
        offsets: &[(i32, i64)],
    ) -> TxnOffsetCommitRequest {
        let partitions = offsets.iter().map(|&(partition_index, committed_offset)| {
            TxnOffsetCommitRequestPartition {
                partition_index,
                committed_offset,
                ..TxnOffsetCommitRequestPartition::default()
            }
        });
        TxnOffsetCommitRequest {
            transactional_id: self.transactional_id.clone(),
            group_id: group.to_owned(),
            producer_id: self.id,
            producer_epoch: self.epoch,
            topics: vec![TxnOffsetCommitRequestTopic {
                name: topic.name.clone(),
                topic_id: topic.id,
                partitions: partitions.collect(),
            }],
            ..TxnOffsetCommitRequest::default()
        }
    }

    pub(super) fn end(&self, committed: bool) -> EndTxnRequest {
        EndTxnRequest {
            transactional_id: self.transactional_id.clone(),
            producer_id: self.id,
            producer_epoch: self.epoch,
            committed,
        }
    }

    /// A marker that ends the transaction in these partitions.
    pub(super) fn marker(
        &self,
        committed: bool,
        topic: &str,
        partitions: &[i32],
    ) -> WritableTxnMarker {
        WritableTxnMarker {
            producer_id: self.id,
            producer_epoch: self.epoch,
            transaction_result: committed,
            topics: vec![WritableTxnMarkerTopic {
                name: topic.to_owned(),
                partition_indexes: partitions.to_vec(),
            }],
            ..WritableTxnMarker::default()
        }
    }

    /// A transactional batch with one record.
    pub(super) fn batch(&self, sequence: i32) -> Bytes {
        self.new_batch(sequence).transactional().build()
    }

    pub(super) fn new_batch(&self, sequence: i32) -> NewBatch {
        let mut batch = NewBatch::default();
        let (id, epoch) = (ProducerId(self.id), ProducerEpoch(self.epoch));
        batch.builder.set_producer(id, epoch, sequence);
        batch
    }
}

/// A batch with one record, unless another number is set.
#[derive(Debug)]
pub(super) struct NewBatch {
    builder: BatchBuilder,
    records: usize,
    timestamp: i64,
}

impl Default for NewBatch {
    fn default() -> Self {
        Self { builder: BatchBuilder::new(Compression::None), records: 1, timestamp: wall_ms() }
    }
}

impl NewBatch {
    pub(super) fn transactional(mut self) -> Self {
        self.builder.set_transactional(true);
        self
    }

    pub(super) fn control(mut self) -> Self {
        self.builder.set_control(true);
        self
    }

    pub(super) fn records(self, records: usize) -> Self {
        Self { records, ..self }
    }

    pub(super) fn timestamp(self, timestamp: i64) -> Self {
        Self { timestamp, ..self }
    }

    pub(super) fn build(mut self) -> Bytes {
        let timestamp = TimestampMs(self.timestamp);
        for _ in 0..self.records {
            let record = NewRecord { timestamp, value: Some(b"value"), ..NewRecord::default() };
            self.builder.push(record).expect("the batch is small");
        }
        self.builder.build().expect("the batch has records")
    }
}

/// A batch without a producer id.
pub(super) fn plain_batch() -> Bytes {
    NewBatch::default().build()
}

pub(super) fn init_producer_id(transactional_id: Option<&str>) -> InitProducerIdRequest {
    InitProducerIdRequest {
        transactional_id: transactional_id.map(str::to_owned),
        transaction_timeout_ms: 60_000,
        ..InitProducerIdRequest::default()
    }
}

pub(super) fn describe_transactions(transactional_ids: &[&str]) -> DescribeTransactionsRequest {
    let transactional_ids = transactional_ids.iter().map(|id| (*id).to_owned()).collect();
    DescribeTransactionsRequest { transactional_ids }
}

pub(super) fn describe_producers(topics: Partitions<'_>) -> DescribeProducersRequest {
    let topics = topics.iter().map(|(name, partitions)| TopicRequest {
        name: (*name).to_owned(),
        partition_indexes: partitions.to_vec(),
    });
    DescribeProducersRequest { topics: topics.collect() }
}

/// A topic of a script.
#[derive(Clone, Debug)]
pub(super) struct Topic {
    pub(super) name: String,
    pub(super) id: TopicId,
    pub(super) partitions: i32,
}

impl Topic {
    pub(super) fn produce(
        &self,
        transactional_id: Option<&str>,
        partition: i32,
        batch: Bytes,
    ) -> ProduceRequest {
        let mut request = produce_request(&self.name, partition, batch);
        request.transactional_id = transactional_id.map(str::to_owned);
        request.topic_data[0].topic_id = self.id;
        request
    }

    /// Commits these pairs of partition and offset, without a member of the group.
    pub(super) fn commit(&self, group: &str, offsets: &[(i32, i64)]) -> OffsetCommitRequest {
        let mut request = commit_request(group, &self.name, offsets);
        request.topics[0].topic_id = self.id;
        request
    }

    /// Fetches from partition 0.
    pub(super) fn fetch(&self, fetch_offset: i64, isolation_level: i8) -> FetchRequest {
        self.fetch_from(0, fetch_offset, isolation_level)
    }

    pub(super) fn fetch_from(
        &self,
        partition: i32,
        fetch_offset: i64,
        isolation_level: i8,
    ) -> FetchRequest {
        let mut request = fetch_request(&self.name, &[(partition, fetch_offset)], 0);
        request.isolation_level = isolation_level;
        request.topics[0].topic_id = self.id;
        request
    }

    /// The end offsets of all partitions.
    pub(super) fn ends(&self) -> ListOffsetsRequest {
        let partitions: Vec<i32> = (0..self.partitions).collect();
        self.list_offsets(&partitions, LATEST, READ_UNCOMMITTED)
    }

    /// The offsets for a timestamp in these partitions.
    pub(super) fn list_offsets(
        &self,
        partitions: &[i32],
        timestamp: i64,
        isolation_level: i8,
    ) -> ListOffsetsRequest {
        let partitions = partitions.iter().map(|&partition_index| ListOffsetsPartition {
            partition_index,
            timestamp,
            ..ListOffsetsPartition::default()
        });
        ListOffsetsRequest {
            replica_id: -1,
            isolation_level,
            topics: vec![ListOffsetsTopic {
                name: self.name.clone(),
                partitions: partitions.collect(),
            }],
            timeout_ms: TIMEOUT_MS,
        }
    }

    /// Deletes the records of partition 0 before an offset.
    pub(super) fn delete_records(&self, offset: i64) -> DeleteRecordsRequest {
        let partition = DeleteRecordsPartition { partition_index: 0, offset };
        let topic = DeleteRecordsTopic { name: self.name.clone(), partitions: vec![partition] };
        DeleteRecordsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS }
    }
}

/// The committed offsets of a group; without partitions, those of all topics.
pub(super) fn offset_fetch(
    group: &str,
    partitions: Option<(&Topic, &[i32])>,
    require_stable: bool,
) -> OffsetFetchRequest {
    let topics = partitions.map(|(topic, partitions)| {
        let partition_indexes = partitions.to_vec();
        vec![OffsetFetchRequestTopic { name: topic.name.clone(), partition_indexes }]
    });
    let topics_of_group = partitions.map(|(topic, partitions)| {
        vec![OffsetFetchRequestTopics {
            name: topic.name.clone(),
            topic_id: topic.id,
            partition_indexes: partitions.to_vec(),
        }]
    });
    OffsetFetchRequest {
        group_id: group.to_owned(),
        topics,
        groups: vec![OffsetFetchRequestGroup {
            group_id: group.to_owned(),
            topics: topics_of_group,
            ..OffsetFetchRequestGroup::default()
        }],
        require_stable,
    }
}
