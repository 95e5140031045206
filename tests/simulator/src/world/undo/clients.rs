//! Raw producers and consumers. They name topics by their IDs, so the model knows where each record is.

use std::collections::BTreeMap;

use bytes::Bytes;
use varve_protocol::ErrorCode;
use varve_protocol::messages::fetch::{FetchPartition, FetchTopic, PartitionData};
use varve_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use varve_protocol::messages::{
    EndTxnRequest, FetchRequest, InitProducerIdRequest, ProduceRequest,
};
use varve_protocol::records::{BatchBuilder, Batches, Compression, NewRecord};
use varve_protocol::vocabulary::{
    BrokerId, ProducerEpoch, ProducerId, TimestampMs, TopicIdPartition,
};
use varve_test::simulation::Random;

use super::model::Model;
use super::topics::own_topics;
use crate::world::link::{Link, Run, TRANSACTION_TIMEOUT};
use crate::world::tiering::read_committed;

/// The first version of Produce and Fetch that names a topic by its ID.
const VERSION: i16 = 13;
/// The first version of EndTxn that returns the next epoch.
const END_VERSION: i16 = 5;
/// A read ends after this many fetches without progress.
const FAILURES_MAX: u32 = 3;

/// The bounds of a partition in the last response of a complete read.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) start: i64,
    pub(super) last_stable: i64,
    pub(super) high_watermark: i64,
}

#[derive(Clone, Copy)]
struct Transaction {
    id: &'static str,
    producer: ProducerId,
    epoch: ProducerEpoch,
}

pub(super) fn start(run: &Run, model: &Model, random: &mut Random) {
    model.on_writer_started();
    run.spawn(write(Link::new(run, random), model.clone()));
    for id in ["undo-left", "undo-right"] {
        model.on_writer_started();
        run.spawn(write_transactions(Link::new(run, random), model.clone(), id));
    }
    run.spawn(read_anywhere(Link::new(run, random), model.clone()));
}

async fn write(mut link: Link, model: Model) {
    while !link.run.is_healed() {
        link.pause(100).await;
        let Some(tp) = choose_partition(&mut link) else { continue };
        let value = new_value(&mut link);
        // Compaction removes the records that share a key, so the model ignores them.
        if link.random.one_in(4) {
            append(&mut link, tp, b"shared", &value, None).await;
        } else if let Some(offset) = append(&mut link, tp, &value, &value, None).await {
            model.on_written(tp, offset, value);
        }
    }
    model.on_writer_ended();
}

/// Transactions stay open long enough for the deletion of their topics.
async fn write_transactions(mut link: Link, model: Model, id: &'static str) {
    let mut next = None;
    while !link.run.is_healed() {
        link.pause(200).await;
        let Some(transaction) = next.take() else {
            next = init_producer(&mut link, id).await;
            continue;
        };
        let mut partitions = Vec::from_iter((0..3).filter_map(|_| choose_partition(&mut link)));
        partitions.sort_unstable();
        partitions.dedup();
        let mut written = Vec::new();
        for tp in &partitions {
            let value = new_value(&mut link);
            model.on_sent_in_transaction(value.clone());
            let offset = append(&mut link, *tp, &value, &value, Some(transaction)).await;
            written.extend(offset.map(|offset| (*tp, offset, value)));
        }
        link.pause(1_000).await;
        if link.random.one_in(8) {
            // The next InitProducerId or the timeout aborts it.
            continue;
        }
        let commits = written.len() == partitions.len() && !link.random.one_in(3);
        if commits {
            written.iter().for_each(|(.., value)| model.on_commit_requested(value));
        }
        next = end_transaction(&mut link, transaction, commits).await;
        if commits && next.is_some() {
            written.into_iter().for_each(|(tp, offset, value)| model.on_written(tp, offset, value));
        }
    }
    model.on_writer_ended();
}

async fn read_anywhere(mut link: Link, model: Model) {
    while !link.run.is_healed() {
        link.pause(600).await;
        if let Some(tp) = choose_partition(&mut link) {
            read_all(&mut link, &model, tp).await;
        }
    }
}

/// Compares all stable records of a partition with the model. `None` if they cannot be read now.
pub(super) async fn read_all(link: &mut Link, model: &Model, tp: TopicIdPartition) -> Option<Read> {
    let mut from = 0;
    let mut failures = 0;
    link.open = None;
    while failures < FAILURES_MAX {
        let data = fetch(link, tp, from).await?;
        if data.error_code == ErrorCode::OffsetOutOfRange.code() && data.log_start_offset > from {
            from = data.log_start_offset;
            continue;
        }
        if data.error_code != 0 {
            return None;
        }
        let batches = Batches::new(data.records.to_bytes().expect("they are in memory")).flatten();
        let end = batches.last().map_or(from, |batch| batch.header().next_offset().0);
        let records = read_committed(&link.run, &data, from);
        model.compare(&link.run, tp, from..end, &BTreeMap::from_iter(records));
        if end >= data.last_stable_offset {
            return Some(Read {
                start: data.log_start_offset,
                last_stable: data.last_stable_offset,
                high_watermark: data.high_watermark,
            });
        }
        failures += u32::from(end == from);
        from = end;
    }
    None
}

pub(super) fn leader_of(run: &Run, tp: TopicIdPartition) -> Option<BrokerId> {
    run.cluster.newest_image()?.partition(&tp)?.leader
}

fn choose_partition(link: &mut Link) -> Option<TopicIdPartition> {
    let image = link.run.cluster.newest_image()?;
    let all: Vec<_> =
        own_topics(&image).into_iter().flat_map(|topic| topic.topic_id_partitions()).collect();
    all.get(link.random.index(all.len().max(1))).copied()
}

fn new_value(link: &mut Link) -> Bytes {
    Bytes::from(format!("{:<60}", link.random.draw()))
}

/// Returns the offset of an acknowledged record. It is the first one of its transaction in this partition.
async fn append(
    link: &mut Link,
    tp: TopicIdPartition,
    key: &[u8],
    value: &[u8],
    transaction: Option<Transaction>,
) -> Option<i64> {
    let mut batch = BatchBuilder::new(Compression::None);
    if let Some(Transaction { producer, epoch, .. }) = transaction {
        batch.set_producer(producer, epoch, 0);
        batch.set_transactional(true);
    }
    let timestamp = TimestampMs(link.run.cluster.wall_ms());
    let record = NewRecord { timestamp, key: Some(key), value: Some(value), headers: &[] };
    batch.push(record).expect("it is small");
    let data = PartitionProduceData { index: tp.partition.0, records: batch.build().ok() };
    let topic = TopicProduceData {
        topic_id: tp.topic_id,
        partition_data: vec![data],
        ..Default::default()
    };
    let request = ProduceRequest {
        transactional_id: transaction.map(|transaction| transaction.id.to_owned()),
        acks: -1,
        timeout_ms: 1_000,
        topic_data: vec![topic],
    };
    link.open = None;
    let response = link.call(leader_of(&link.run, tp), VERSION, &request).await?;
    let result = response.responses.first()?.partition_responses.first()?;
    (result.error_code == 0).then_some(result.base_offset)
}

async fn fetch(link: &mut Link, tp: TopicIdPartition, from: i64) -> Option<PartitionData> {
    let partitions = vec![FetchPartition {
        partition: tp.partition.0,
        fetch_offset: from,
        partition_max_bytes: 10_000,
        ..Default::default()
    }];
    let request = FetchRequest {
        max_wait_ms: 500,
        min_bytes: 1,
        isolation_level: 1,
        topics: vec![FetchTopic { topic_id: tp.topic_id, partitions, ..Default::default() }],
        ..Default::default()
    };
    let response = link.call(leader_of(&link.run, tp), VERSION, &request).await?;
    response.responses.into_iter().next()?.partitions.pop()
}

async fn init_producer(link: &mut Link, id: &'static str) -> Option<Transaction> {
    let request = InitProducerIdRequest {
        transactional_id: Some(id.to_owned()),
        transaction_timeout_ms: i32::try_from(TRANSACTION_TIMEOUT.as_millis())
            .expect("it is short"),
        ..Default::default()
    };
    link.open = None;
    let response = link.call(link.run.cluster.transaction_coordinator_of(id), 4, &request).await?;
    let producer = ProducerId(response.producer_id);
    let epoch = ProducerEpoch(response.producer_epoch);
    (response.error_code == 0).then_some(Transaction { id, producer, epoch })
}

/// Returns the next transaction, if the coordinator has confirmed the end of this one.
async fn end_transaction(
    link: &mut Link,
    Transaction { id, producer, epoch }: Transaction,
    committed: bool,
) -> Option<Transaction> {
    let request = EndTxnRequest {
        transactional_id: id.to_owned(),
        producer_id: producer.0,
        producer_epoch: epoch.0,
        committed,
    };
    for _ in 0..FAILURES_MAX {
        link.open = None;
        let coordinator = link.run.cluster.transaction_coordinator_of(id);
        let response = link.call(coordinator, END_VERSION, &request).await;
        if let Some(response) = response.filter(|response| response.error_code == 0) {
            let producer = ProducerId(response.producer_id);
            return Some(Transaction {
                id,
                producer,
                epoch: ProducerEpoch(response.producer_epoch),
            });
        }
    }
    None
}
