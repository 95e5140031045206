//! Record batches for raw requests. Their records have the current time, because retention would
//! delete older ones.

use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use varve_protocol::records::{BatchBuilder, Compression, NewRecord};
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId, TimestampMs};

use crate::clock::wall_ms;

/// A batch of one record.
pub fn batch_of(value: impl AsRef<[u8]>) -> Bytes {
    batch_of_all([value])
}

/// A batch of incompressible records.
pub fn random_batch(random: &mut StdRng, records: usize, value_bytes: usize) -> Bytes {
    batch_of_all(
        (0..records).map(|_| (0..value_bytes).map(|_| random.random()).collect::<Vec<u8>>()),
    )
}

/// A batch with one record for each value.
///
/// # Panics
/// If there are no values.
pub fn batch_of_all(values: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    for value in values {
        let (timestamp, value) = (TimestampMs(wall_ms()), Some(value.as_ref()));
        builder.push(NewRecord { timestamp, value, ..NewRecord::default() }).expect("it fits");
    }
    builder.build().expect("the batch has records")
}

/// A batch of one record of the idempotent producer 7.
pub fn idempotent_batch(sequence: i32, timestamp_ms: i64) -> Bytes {
    batch_of_producer(ProducerId(7), sequence, timestamp_ms, "v")
}

/// A batch of one record of a new idempotent producer. A broker stores it once, however often it is sent.
pub fn repeatable_batch(value: &str) -> Bytes {
    /// Above the IDs that a cluster assigns in a test.
    static NEXT_ID: AtomicI64 = AtomicI64::new(1 << 30);
    batch_of_producer(ProducerId(NEXT_ID.fetch_add(1, Ordering::Relaxed)), 0, wall_ms(), value)
}

fn batch_of_producer(id: ProducerId, sequence: i32, timestamp_ms: i64, value: &str) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.set_producer(id, ProducerEpoch(0), sequence);
    let (timestamp, value) = (TimestampMs(timestamp_ms), Some(value.as_bytes()));
    builder.push(NewRecord { timestamp, value, ..NewRecord::default() }).expect("it fits");
    builder.build().expect("the batch has a record")
}
