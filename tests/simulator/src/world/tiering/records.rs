//! The clients of tiered topics, and their invariants.
//!
//! - Each acknowledged record stays readable at its offset, from any replica, until a user deletes it.
//! - `read_committed` hides exactly the aborted records.
//! - Searches by time and by epoch respond as they would without tiering.
//! - A replica that has skipped the uploaded records knows their producers.
//! - No leader uses the offset of an uploaded record again.
//! - Retention keeps `retention.bytes`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use varve_client::{
    Admin, IsolationLevel, OffsetSpec, ProducerRecord, PurgeTarget, RecordMetadata, TopicPartition,
};
use varve_metadata::{MetadataImage, TopicImage};
use varve_protocol::ErrorCode;
use varve_protocol::condition::Condition;
use varve_protocol::messages::fetch::{FetchPartition, FetchTopic, PartitionData};
use varve_protocol::messages::offset_for_leader_epoch::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use varve_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use varve_protocol::messages::{
    FetchRequest, InitProducerIdRequest, OffsetForLeaderEpochRequest, ProduceRequest,
};
use varve_protocol::records::{
    BatchBuilder, Batches, Compression, DecompressLimits, EndTransactionMarker, NewRecord,
};
use varve_protocol::vocabulary::{PartitionIndex, ProducerEpoch, ProducerId, TimestampMs};
use varve_test::simulation::Random;

use super::FRAGILE_TOPICS;
use super::topics::{BOUNDED, GONE, KEPT, RETENTION_BYTES, SINGLE, UNCLEAN};
use crate::world::link::{Link, Run, SECOND};

/// The values of records that are never committed begin with it.
pub(super) const ABORTED: u8 = b'a';
/// For a request after the faults.
const ATTEMPTS_MAX: u32 = 4;
const PARTITIONS: [(&str, i32); 5] =
    [(KEPT, 0), (KEPT, 1), (BOUNDED, 0), (SINGLE, 0), (UNCLEAN, 0)];

/// What the clients have seen. Held for one response.
#[derive(Clone, Default)]
pub(super) struct Ledger(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Those that still write, or change settings.
    clients: usize,
    /// The acknowledged or committed values of [`KEPT`], by partition and offset.
    written: BTreeMap<(i32, i64), Bytes>,
    /// The highest offset in any DeleteRecords request, and in a confirmed one.
    deleted_max: i64,
    deleted_min: i64,
    bounded_bytes: u64,
}

/// A record, or a marker.
struct Seen {
    offset: i64,
    epoch: i32,
    timestamp: i64,
    /// `None` for a marker, and for a record that the response calls aborted.
    value: Option<Bytes>,
}

/// Which records a fetch asks for, and who may respond.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FetchMode {
    /// `read_committed`, from the leader.
    Committed,
    /// `read_committed`, from any replica.
    AnyReplica,
    /// `read_uncommitted`, from the leader.
    Uncommitted,
}

impl Ledger {
    pub(super) async fn start(run: &Run, random: &mut Random) -> Self {
        let ledger = Self::default();
        ledger.0.lock().clients = 4;
        let link = Link::new(run, random);
        run.spawn(async move { Repeater::start(link).await.run().await });
        run.spawn(produce(Link::new(run, random), ledger.clone()));
        run.spawn(produce_transactions(Link::new(run, random), ledger.clone()));
        run.spawn(produce_to_fragile(Link::new(run, random), ledger.clone()));
        for _ in 0..2 {
            run.spawn(read_anywhere(Link::new(run, random), ledger.clone()));
        }
        ledger
    }

    pub(super) fn on_client_ended(&self) {
        self.0.lock().clients -= 1;
    }

    pub(super) fn has_clients(&self) -> bool {
        self.0.lock().clients > 0
    }

    /// The offset after the last acknowledged record in a partition of [`KEPT`].
    pub(super) fn end(&self, partition: i32) -> i64 {
        let state = self.0.lock();
        state
            .written
            .range((partition, 0)..(partition + 1, 0))
            .next_back()
            .map_or(0, |((_, offset), _)| offset + 1)
    }

    /// `rows` has the key and the value at each offset of a `read_committed` read.
    pub(super) fn compare(
        &self,
        run: &Run,
        partition: i32,
        offsets: std::ops::Range<i64>,
        rows: &BTreeMap<i64, (Bytes, Option<Bytes>)>,
    ) {
        let seen = rows.iter().map(|(offset, (_, value))| Seen {
            offset: *offset,
            epoch: 0,
            timestamp: 0,
            value: value.clone(),
        });
        self.0.lock().compare(run, partition, offsets, &Vec::from_iter(seen));
    }

    /// An offset of the second partition, which may be inside a batch or beyond the uploaded records.
    pub(super) fn choose_deletion(&self, random: &mut Random, is_sent: bool) -> i64 {
        let state = &mut *self.0.lock();
        let last = state.written.range((1, 0)..).next_back().map_or(0, |((_, offset), _)| *offset);
        let before = if random.one_in(3) { last } else { random.below(last as u64 + 1) as i64 };
        state.deleted_max = state.deleted_max.max(if is_sent { before } else { 0 });
        before
    }

    pub(super) fn on_deleted(&self, before: i64) {
        let state = &mut *self.0.lock();
        state.deleted_min = state.deleted_min.max(before);
    }

    pub(super) async fn why_not_converged(&self, run: &Run, admin: &Admin) -> Option<String> {
        if self.has_clients() {
            return Some("the clients have not ended".to_owned());
        }
        let image = run.cluster.newest_image()?;
        for (topic, partition) in PARTITIONS {
            let found = image.topic(topic).and_then(|it| it.partition(PartitionIndex(partition)));
            let Some(found) = found else { continue };
            let is_in_sync = found.isr.len() >= found.replicas.len();
            if is_in_sync && !image.topic(topic).is_some_and(|it| it.is_tiered()) {
                continue;
            }
            let end = offset(admin, topic, partition, OffsetSpec::Latest).await;
            let local_start = offset(admin, topic, partition, OffsetSpec::EarliestLocal).await;

            if end.is_none() || end != local_start || found.is_reassigning() || !is_in_sync {
                return Some(format!(
                    "{topic}/{partition} has {local_start:?}..{end:?} locally, and {found:?}"
                ));
            }
        }
        None
    }

    /// Reads everything, and compares searches with that.
    pub(super) async fn check_outcomes(&self, mut link: Link) {
        let (run, admin) = (link.run.clone(), link.run.client().await.admin());
        for (topic, partition) in PARTITIONS {
            let start = offset(&admin, topic, partition, OffsetSpec::Earliest)
                .await
                .expect("the faults have ended");
            let end = offset(&admin, topic, partition, OffsetSpec::Latest)
                .await
                .expect("the faults have ended");
            let (mut all, mut bytes, mut failures) = (Vec::<Seen>::new(), 0, 0);
            link.open = None;
            while let from = all.last().map_or(start, |it| it.offset + 1)
                && from < end
            {
                let data = fetch(&mut link, (topic, partition), from, FetchMode::Committed)
                    .await
                    .unwrap_or_default();
                let seen = decode(&run, &data, from);
                (bytes, failures) =
                    (bytes + data.records.len() as u64, failures + u32::from(seen.is_empty()));
                if failures >= ATTEMPTS_MAX {
                    return run.check(false, "all records are readable", || {
                        format!("{topic}/{partition} at {from}: error {}", data.error_code)
                    });
                }
                if seen.is_empty() {
                    look_up_leader(&mut link).await;
                }
                all.extend(seen);
            }
            check_searches(&mut link, &admin, (topic, partition), &all).await;
            let state = self.0.lock();
            if topic == KEPT {
                let starts =
                    if partition == 1 { state.deleted_min..=state.deleted_max } else { 0..=0 };
                run.check(starts.contains(&start), "only users delete records", || {
                    format!("{partition} starts at {start}, not in {starts:?}")
                });
                state.compare(&run, partition, start..i64::MAX, &all);
                let mut values = BTreeSet::new();
                let twice = all
                    .iter()
                    .find(|it| it.value.as_ref().is_some_and(|value| !values.insert(value)));
                run.check(twice.is_none(), "each record exists once", || {
                    format!("{:?}", twice.map(|it| it.offset))
                });
            } else if topic == BOUNDED {
                let kept = RETENTION_BYTES.min(state.bounded_bytes)..2 * RETENTION_BYTES;
                run.check(kept.contains(&bytes), "retention keeps retention.bytes", || {
                    format!("{bytes} bytes from {start}")
                });
            }
        }
    }
}

impl State {
    /// `seen` is a `read_committed` read of these offsets.
    fn compare(&self, run: &Run, partition: i32, offsets: std::ops::Range<i64>, seen: &[Seen]) {
        let values: BTreeMap<_, _> =
            seen.iter().filter_map(|it| Some((it.offset, it.value.as_ref()?))).collect();
        let aborted = values.iter().find(|(_, value)| value.first() == Some(&ABORTED));
        run.check(aborted.is_none(), "aborted records are hidden", || {
            format!("{partition}: {aborted:?}")
        });
        let mut written = self.written.range((partition, offsets.start)..(partition, offsets.end));
        let lost = written.find(|((_, offset), value)| values.get(offset) != Some(value));
        run.check(lost.is_none(), "acknowledged records stay at their offsets", || {
            format!("{lost:?}")
        });
    }
}

/// Deletes all records of a topic if the only copy of one is corrupt, so that uploads and replication continue.
/// The topics with two replicas have only one copy after their follower has lost cached records.
pub(super) async fn give_up_corrupt_records(link: &mut Link, admin: &Admin) {
    let image = link.run.cluster.newest_image().unwrap_or_default();
    give_up_deleted_topic(&image, admin).await;
    for topic in FRAGILE_TOPICS {
        let partition = image.topic(topic).and_then(|it| it.partitions.first());
        let Some(partition) = partition.filter(|it| it.isr.len() <= 1) else { continue };
        let mut from = match image.topic(topic).is_some_and(|it| it.is_tiered()) {
            true => partition.remote.end.0,
            false => offset(admin, topic, 0, OffsetSpec::Earliest).await.unwrap_or(0),
        };
        link.open = None;
        // The last stable offset can wait before corrupt records, which may hide a transaction.
        while let Some(data) = fetch(link, (topic, 0), from, FetchMode::Uncommitted).await {
            // The pointer can end before the log starts, for example if tiering was turned off.
            if from < data.log_start_offset {
                from = data.log_start_offset;
                continue;
            }
            if data.error_code == ErrorCode::CorruptMessage.code() {
                drop(admin.delete_records(&[(TopicPartition::new(topic, 0), -1)]).await);
            }
            let Some(last) = decode(&link.run, &data, from).pop() else { break };
            from = last.offset + 1;
        }
    }
}

/// A deleted topic cannot be trimmed. If its only copy holds the backups back, health advises a purge.
async fn give_up_deleted_topic(image: &MetadataImage, admin: &Admin) {
    let is_fragile = |topic: &TopicImage| {
        let has_one_copy = topic.partitions.iter().any(|partition| partition.isr.len() <= 1);
        &*topic.name == GONE && topic.deleted_by.is_some() && has_one_copy
    };
    if !image.stored_topics().any(|topic| is_fragile(topic)) {
        return;
    }
    for broker in image.brokers() {
        let Ok(described) = admin.describe_broker_conditions(broker.id.0).await else { continue };
        for condition in described.1 {
            if let Condition::BackupHeldBack { topic, deleted_by, .. } = condition
                && topic == GONE
            {
                drop(admin.purge(&PurgeTarget::Operation(deleted_by)).await);
            }
        }
    }
}

async fn offset(admin: &Admin, topic: &str, partition: i32, wanted: OffsetSpec) -> Option<i64> {
    let wanted = [(TopicPartition::new(topic, partition), wanted)];
    let listed = admin.list_offsets(&wanted, IsolationLevel::ReadUncommitted).await.ok()?;
    Some(listed.into_iter().next()?.1.ok()?.offset)
}

async fn check_searches(
    link: &mut Link,
    admin: &Admin,
    (topic, partition): (&str, i32),
    all: &[Seen],
) {
    const SAME: &str = "searches respond as without tiering";
    if all.is_empty() {
        return;
    }
    let latest = all.iter().map(|it| it.timestamp).max().unwrap_or(0);
    let some = [0; 3].map(|_| all[link.random.index(all.len())].timestamp);
    let searches =
        some.into_iter().chain([0, latest + 1]).map(|it| (OffsetSpec::Timestamp(it), it));
    for (wanted, timestamp) in searches.chain([(OffsetSpec::MaxTimestamp, latest)]) {
        let expected = all.iter().find(|it| it.timestamp >= timestamp).map_or(-1, |it| it.offset);
        let found = offset(admin, topic, partition, wanted).await;
        // Once tiering is turned off, a new leader can start later, because it has deleted more uploaded records.
        if topic == UNCLEAN
            && found != Some(expected)
            && offset(admin, topic, partition, OffsetSpec::Earliest).await > Some(all[0].offset)
        {
            return;
        }
        link.run.check(found == Some(expected), SAME, || {
            format!("{topic}/{partition} {wanted:?}: {found:?}, not {expected}")
        });
    }
    for [last, next] in all.array_windows().filter(|[last, next]| last.epoch != next.epoch) {
        let partitions = vec![OffsetForLeaderPartition {
            partition,
            leader_epoch: last.epoch,
            ..Default::default()
        }];
        let topics = vec![OffsetForLeaderTopic { topic: topic.to_owned(), partitions }];
        let request = OffsetForLeaderEpochRequest { replica_id: -1, topics };
        let mut found = None;
        for _ in 0..ATTEMPTS_MAX {
            let response =
                link.call(link.run.cluster.leader_of(topic, partition), 3, &request).await;
            let ended = response.and_then(|mut it| it.topics.pop()?.partitions.pop());
            found =
                ended.filter(|it| it.error_code == 0).map(|it| (it.leader_epoch, it.end_offset));
            if found.is_some() {
                break;
            }
            look_up_leader(link).await;
        }
        link.run.check(found == Some((last.epoch, next.offset)), SAME, || {
            format!("{topic}/{partition}, epoch {}: {found:?}, not {}", last.epoch, next.offset)
        });
    }
}

/// The balancer also moves leaders after the faults.
async fn look_up_leader(link: &mut Link) {
    link.open = None;
    tokio::time::sleep(SECOND).await;
}

async fn fetch(
    link: &mut Link,
    (topic, partition): (&str, i32),
    from: i64,
    mode: FetchMode,
) -> Option<PartitionData> {
    let partition_max_bytes = [1, 700, 10_000][link.random.index(3)];
    let partitions = vec![FetchPartition {
        partition,
        fetch_offset: from,
        partition_max_bytes,
        ..Default::default()
    }];
    let request = FetchRequest {
        max_wait_ms: 1_000,
        min_bytes: 1,
        isolation_level: i8::from(mode != FetchMode::Uncommitted),
        rack_id: if mode == FetchMode::AnyReplica { "elsewhere".to_owned() } else { String::new() },
        topics: vec![FetchTopic { topic: topic.to_owned(), partitions, ..Default::default() }],
        ..Default::default()
    };
    let response = link.call(link.run.cluster.leader_of(topic, partition), 11, &request).await?;
    response.responses.into_iter().next()?.partitions.pop()
}

/// The offsets of the next committed records in the first partition of [`KEPT`], and the offset after them.
pub(super) async fn read_input(link: &mut Link, from: i64) -> (Vec<i64>, i64) {
    link.open = None;
    let data = fetch(link, (KEPT, 0), from, FetchMode::Committed).await.unwrap_or_default();
    let seen = decode(&link.run, &data, from);
    let end = seen.last().map_or(from, |record| record.offset + 1);
    (seen.iter().filter(|record| record.value.is_some()).map(|record| record.offset).collect(), end)
}

/// The offsets and values that a `read_committed` consumer gets from a response.
pub(in crate::world) fn read_committed(
    run: &Run,
    data: &PartitionData,
    from: i64,
) -> Vec<(i64, Bytes)> {
    let all = decode_with_gaps(run, data, from).into_iter();
    all.filter_map(|seen| Some((seen.offset, seen.value?))).collect()
}

/// Also checks that the offsets continue at `from`.
fn decode(run: &Run, data: &PartitionData, from: i64) -> Vec<Seen> {
    let seen = decode_with_gaps(run, data, from);
    let gap = seen.iter().zip(from..).find(|(it, expected)| it.offset != *expected);
    run.check(gap.is_none(), "a fetch skips no record", || {
        format!("{:?}", gap.map(|(it, expected)| (it.offset, expected)))
    });
    seen
}

/// Hides aborted records as a client does.
fn decode_with_gaps(run: &Run, data: &PartitionData, from: i64) -> Vec<Seen> {
    let mut waiting = data.aborted_transactions.clone().unwrap_or_default();
    let (mut aborting, mut seen) = (BTreeSet::new(), Vec::new());
    for batch in Batches::new(data.records.to_bytes().expect("it is in memory")) {
        let Some(batch) = batch.ok().filter(|it| it.check_crc().is_ok()) else {
            run.check(false, "corrupt records never reach a consumer", || format!("from {from}"));
            break;
        };
        let header = batch.header();
        aborting.extend(
            waiting
                .extract_if(.., |it| it.first_offset <= header.last_offset().0)
                .map(|it| it.producer_id),
        );
        let is_aborted =
            header.attributes.is_transactional() && aborting.contains(&header.producer_id.0);
        for record in batch.records(&DecompressLimits::STORED).expect("it is intact").flatten() {
            let is_marker = header.attributes.is_control();
            if is_marker && EndTransactionMarker::parse(&record).is_ok_and(|it| !it.is_commit) {
                aborting.remove(&header.producer_id.0);
            }
            let (offset, timestamp) = (batch.offset_of(&record).0, batch.timestamp_of(&record).0);
            let value = record.value.filter(|_| !is_marker && !is_aborted);
            seen.extend((offset >= from).then_some(Seen {
                offset,
                epoch: header.partition_leader_epoch.0,
                timestamp,
                value,
            }));
        }
    }
    seen
}

async fn read_anywhere(mut link: Link, ledger: Ledger) {
    while !link.run.is_healed() {
        link.pause(300).await;
        let partition = link.random.below(2) as i32;
        let last =
            ledger.0.lock().written.range(..(partition + 1, 0)).next_back().map(|(it, _)| *it);
        let mut from =
            link.random.below(last.filter(|it| it.0 == partition).map_or(0, |it| it.1) as u64 + 1)
                as i64;
        link.open = None;
        for _ in 0..link.random.between(1, 6) {
            let Some(data) = fetch(&mut link, (KEPT, partition), from, FetchMode::AnyReplica).await
            else {
                break;
            };
            let (state, seen) = (ledger.0.lock(), decode(&link.run, &data, from));
            let is_out_of_range = data.error_code == ErrorCode::OffsetOutOfRange.code();
            let may_be_deleted = partition == 1 && from < state.deleted_max;
            link.run.check(
                !is_out_of_range || may_be_deleted,
                "an offset of the log is never out of range",
                || format!("{partition} at {from}"),
            );
            let end = seen.last().map_or(from, |it| it.offset + 1);
            state.compare(&link.run, partition, from..end, &seen);
            from = end;
        }
    }
}

/// Its timestamp is up to a second old, so timestamps are not in the order of the offsets.
fn new_record(
    link: &mut Link,
    (topic, partition): (&'static str, i32),
    kind: u8,
) -> (ProducerRecord, Bytes) {
    let (id, width) = (link.random.draw(), link.random.index(200));
    let value = Bytes::from(format!("{}{id:<width$}", char::from(kind)));
    let timestamp = link.run.cluster.wall_ms() - link.random.below(1_000) as i64;
    (ProducerRecord::new(topic, value.clone()).partition(partition).timestamp_ms(timestamp), value)
}

fn position(it: RecordMetadata) -> (i32, i64) {
    (it.partition, it.offset)
}

async fn produce(mut link: Link, ledger: Ledger) {
    let producer = link.run.producer(None).await;
    while !link.run.is_healed() {
        link.pause(200).await;
        let at = PARTITIONS[link.random.index(3)];
        let records = (0..link.random.between(1, 4)).map(|_| new_record(&mut link, at, b'p'));
        let sent: Vec<_> = records
            .filter_map(|(record, value)| Some((producer.try_enqueue(record).ok()?, value)))
            .collect();
        for (delivery, value) in sent {
            let Ok(written) = delivery.await else { continue };
            let state = &mut *ledger.0.lock();
            match at.0 {
                KEPT => drop(state.written.insert(position(written), value)),
                _ => state.bounded_bytes += value.len() as u64,
            }
        }
    }
    ledger.on_client_ended();
}

async fn produce_transactions(mut link: Link, ledger: Ledger) {
    let producer = link.run.producer(Some("archiver")).await;
    while !link.run.is_healed() {
        link.pause(1_000).await;
        let Ok(transaction) = producer.begin().await else { break };
        let (aborts, mut written) = (link.random.one_in(2), Vec::new());
        for _ in 0..link.random.between(1, 3) {
            let at = PARTITIONS[link.random.index(2)];
            let (record, value) = new_record(&mut link, at, if aborts { ABORTED } else { b'c' });
            written.extend(transaction.send(record).await.map(|it| (position(it), value)));
            link.pause(500).await;
        }
        if aborts {
            drop(transaction.abort().await);
        } else if transaction.commit().await.is_ok() {
            ledger.0.lock().written.extend(written);
        }
    }
    ledger.on_client_ended();
}

/// Writes to the topics that may lose records.
async fn produce_to_fragile(mut link: Link, ledger: Ledger) {
    while !link.run.is_healed() {
        link.pause(200).await;
        let topic = [SINGLE, SINGLE, UNCLEAN, UNCLEAN, GONE][link.random.index(5)];
        let image = link.run.cluster.newest_image().unwrap_or_default();
        let Some(uploaded_end) =
            image.topic(topic).and_then(|it| Some(it.partitions.first()?.remote.end.0))
        else {
            continue;
        };
        let batch = new_batch(&mut link, |_| ());
        if let Some(offset) = append(&mut link, topic, batch).await.filter(|_| topic == SINGLE) {
            link.run.check(
                offset >= uploaded_end,
                "the offsets of uploaded records are not used again",
                || format!("{offset} below {uploaded_end}"),
            );
        }
    }
    ledger.on_client_ended();
}

fn new_batch(link: &mut Link, prepare: impl FnOnce(&mut BatchBuilder)) -> Bytes {
    let (mut builder, timestamp) =
        (BatchBuilder::new(Compression::None), TimestampMs(link.run.cluster.wall_ms()));
    prepare(&mut builder);
    let value = format!("r{:<99}", link.random.draw());
    builder
        .push(NewRecord { timestamp, key: None, value: Some(value.as_bytes()), headers: &[] })
        .expect("it is small");
    builder.build().expect("it has a record")
}

/// Returns the offset of an acknowledged batch.
async fn append(link: &mut Link, topic: &str, batch: Bytes) -> Option<i64> {
    let partition_data = vec![PartitionProduceData { index: 0, records: Some(batch) }];
    let topic_data =
        vec![TopicProduceData { name: topic.to_owned(), partition_data, ..Default::default() }];
    let request = ProduceRequest { acks: -1, timeout_ms: 1_000, topic_data, ..Default::default() };
    link.open = None;
    let response = link.call(link.run.cluster.leader_of(topic, 0), 9, &request).await?;
    let result = response.responses.first()?.partition_responses.first()?;
    (result.error_code == 0).then_some(result.base_offset)
}

/// Idempotent producers that repeat their only batch, long after that is uploaded.
struct Repeater {
    link: Link,
    /// Each batch, and its first acknowledged offset.
    batches: Vec<(Bytes, Option<i64>)>,
}

impl Repeater {
    /// More than a checkpoint contains, so only the snapshots have them.
    const MANY: usize = 17;

    async fn start(mut link: Link) -> Self {
        let (count, mut batches) = (if link.random.one_in(3) { Self::MANY } else { 1 }, Vec::new());
        while batches.len() < count {
            let request = InitProducerIdRequest { transactional_id: None, ..Default::default() };
            let response = link.call(None, 1, &request).await.filter(|it| it.error_code == 0);
            let Some(id) = response.map(|it| ProducerId(it.producer_id)) else {
                link.open = None;
                link.pause(100).await;
                continue;
            };
            let batch =
                new_batch(&mut link, |builder| _ = builder.set_producer(id, ProducerEpoch(0), 0));
            batches.push((batch, None));
        }
        Self { link, batches }
    }

    async fn run(mut self) {
        for turn in (0..self.batches.len()).cycle() {
            let (batch, first) = &mut self.batches[turn];
            if let Some(offset) = append(&mut self.link, KEPT, batch.clone()).await {
                let Some(first) = first.replace(offset) else { continue };
                self.link.run.check(
                    offset == first,
                    "every replica knows the producers of uploaded records",
                    || format!("{first}, then {offset}"),
                );
            }

            self.link.pause(1_000).await;
        }
    }
}
