//! Batches as text, for tests.
//!
//! `5:a,_,k=v,k=` is a batch at offset 5. It has a value, a removed record, a key with a value, and a
//! tombstone. `5@3:a` has the leader epoch 3 instead of 1.

use bytes::Bytes;
use varve_protocol::records::{BatchBuilder, Batches, Compression, DecompressLimits, NewRecord};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs};

pub(crate) fn batches(text: &str) -> Bytes {
    text.split_whitespace().flat_map(batch).collect()
}

pub(crate) fn batch(text: &str) -> Bytes {
    builder(text).build().unwrap()
}

pub(crate) fn builder(text: &str) -> BatchBuilder {
    let (position, records) = text.split_once(':').unwrap();
    let (offset, epoch) = position.split_once('@').unwrap_or((position, "1"));
    let mut builder = BatchBuilder::new(Compression::Lz4);
    builder.set_base_offset(Offset(offset.parse().unwrap()));
    builder.set_leader_epoch(LeaderEpoch(epoch.parse().unwrap()));
    for (delta, record) in (0..).zip(records.split(',')) {
        builder.set_last_offset_delta(delta);
        let (key, value) = match record.split_once('=') {
            _ if record == "_" => continue,
            Some((key, value)) => (Some(key.as_bytes()), value),
            None => (None, record),
        };
        let value = Some(value.as_bytes()).filter(|value| !value.is_empty());
        builder
            .push_at(delta, NewRecord { timestamp: TimestampMs(7), key, value, headers: &[] })
            .unwrap();
    }
    builder
}

/// Prints only offsets and values.
pub(crate) fn print(bytes: Bytes) -> String {
    let mut printed = Vec::new();
    for batch in Batches::new(bytes) {
        let batch = batch.unwrap();
        let mut values = vec!["_".to_owned(); batch.header().last_offset_delta as usize + 1];
        for record in batch.records(&DecompressLimits::default()).unwrap() {
            let record = record.unwrap();
            values[record.offset_delta as usize] =
                String::from_utf8(record.value.unwrap().into()).unwrap();
        }
        printed.push(format!("{}:{}", batch.header().base_offset, values.join(",")));
    }
    printed.join(" ")
}
