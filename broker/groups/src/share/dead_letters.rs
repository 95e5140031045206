//! Builds the dead letters of records that a share group has given up on (KIP-1191).

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use varve_coordinator::window::{FailedRecords, Failure};
use varve_partition::reader::Records;
use varve_protocol::records::{
    BatchBuilder, Batches, Compression, DecompressLimits, Header, NewRecord, RawRecord, Record,
};
use varve_protocol::vocabulary::{TimestampMs, TopicIdPartition};
use varve_storage::ReadError;

/// Only a single letter makes a larger batch.
const BATCH_BYTES: usize = 256 << 10;
const HEADER_PREFIX: &str = "__dlq.errors.";
/// A record with more headers loses the later ones.
const HEADERS_MAX: usize = 10_000;

/// Where failed records come from.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) group: String,
    pub(super) topic: String,
    pub(super) partition: TopicIdPartition,
    /// The batch of the first failed record that is not deleted, if the letters copy their records.
    pub(super) originals: Option<Records>,
    /// Of the dead-letter topic.
    pub(super) batch_bytes_max: usize,
}

/// A batch for the first of these records, and the offsets that it covers. Waits for the disk.
///
/// A record gets a letter without a copy if retention or compaction has removed it, or if the copy
/// is too large for the dead-letter topic.
pub(super) fn build(
    source: &Source,
    failed: &[FailedRecords],
    now: TimestampMs,
) -> Result<(Bytes, Vec<Range<i64>>), ReadError> {
    let (originals, read_end) = match &source.originals {
        Some(read) => (find_originals(read, source.partition, failed)?, read.next_offset.0),
        None => (BTreeMap::new(), i64::MAX),
    };
    let (batch, covered) = build_batch(source, failed, originals, read_end, now);
    if batch.len() <= source.batch_bytes_max {
        return Ok((batch, covered));
    }
    Ok(build_batch(source, failed, BTreeMap::new(), i64::MIN, now))
}

/// Covers the first record, and those before `read_end` that fit.
fn build_batch(
    source: &Source,
    failed: &[FailedRecords],
    mut originals: BTreeMap<i64, RawRecord>,
    read_end: i64,
    now: TimestampMs,
) -> (Bytes, Vec<Range<i64>>) {
    let mut builder = BatchBuilder::new(Compression::None);
    let mut bytes = 0;
    let mut covered = Vec::new();
    let bytes_max = BATCH_BYTES.min(source.batch_bytes_max / 2);
    let all = failed
        .iter()
        .flat_map(|records| records.offsets.clone().map(move |offset| (offset, records)));
    for (offset, records) in all {
        if !covered.is_empty() && offset >= read_end {
            break;
        }
        let original = originals.remove(&offset).map(|record| record.decode(HEADERS_MAX));
        let Record { key, value, mut headers, .. } = original.unwrap_or_default();
        // A letter of a letter does not grow.
        headers.retain(|header| !header.key.starts_with(HEADER_PREFIX.as_bytes()));
        let message = match records.failure {
            Failure::Rejected => "Offset rejected by client.",
            Failure::DeliveryLimit => "Offset delivery count exceeded the threshold.",
        };
        let added = [
            ("topic", source.topic.clone()),
            ("partition", source.partition.partition.to_string()),
            ("offset", offset.to_string()),
            ("group", source.group.clone()),
            ("delivery.count", records.delivery_count.to_string()),
            ("message", message.to_owned()),
        ];
        headers.extend(
            added.map(|(name, value)| Header::new(format!("{HEADER_PREFIX}{name}"), value)),
        );
        let key = key.as_deref();
        let value = value.as_deref();
        bytes += varve_protocol::records::record_size_max(key, value, &headers);
        if bytes > bytes_max && !covered.is_empty() {
            break;
        } else if bytes > bytes_max {
            // Its record may have fitted into its topic only because it was compressed.
            builder = BatchBuilder::new(Compression::Lz4);
        }
        builder
            .push(NewRecord { timestamp: now, key, value, headers: &headers })
            .expect("the record fitted into a batch");
        covered.push(offset..offset + 1);
    }
    (builder.build().expect("it has a record, and LZ4 is built in"), covered)
}

/// The failed records among some batches.
fn find_originals(
    read: &Records,
    partition: TopicIdPartition,
    failed: &[FailedRecords],
) -> Result<BTreeMap<i64, RawRecord>, ReadError> {
    let mut originals = BTreeMap::new();
    read.visit(partition, |bytes| {
        for batch in Batches::new(bytes) {
            let batch = batch?;
            for record in batch.records(&DecompressLimits::STORED)?.raw() {
                let record = record?;
                let offset = batch.offset_of(record.without_headers()).0;
                let run = failed.get(failed.partition_point(|run| run.offsets.end <= offset));
                originals.extend(
                    run.is_some_and(|run| run.offsets.contains(&offset))
                        .then_some((offset, record)),
                );
            }
        }
        Ok(())
    })?;
    Ok(originals)
}
