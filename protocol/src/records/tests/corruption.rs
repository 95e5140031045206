//! Flipped bits, truncated batches, and invalid headers and records.

use bytes::Bytes;

use super::super::*;
use super::{sample, validate};
use crate::vocabulary::{Offset, ProducerEpoch, ProducerId, TimestampMs};

/// Applies `change` to `bytes` and corrects the CRC, so that the checks after the CRC run.
fn altered(bytes: &Bytes, change: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut bytes = bytes.to_vec();
    change(&mut bytes);
    let crc = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    Bytes::from(bytes)
}

/// An uncompressed batch whose records are these bytes, including the record length.
fn with_records(record_count: i32, records: &[u8]) -> Bytes {
    let base = sample(Compression::None, 1);
    altered(&base, |bytes| {
        bytes.truncate(HEADER_BYTES);
        bytes.extend_from_slice(records);
        let length = (bytes.len() - LOG_OVERHEAD_BYTES) as i32;
        bytes[8..12].copy_from_slice(&length.to_be_bytes());
        bytes[23..27].copy_from_slice(&(record_count - 1).to_be_bytes());
        bytes[57..61].copy_from_slice(&record_count.to_be_bytes());
    })
}

#[track_caller]
fn check(bytes: &Bytes, expected: &str) {
    let found = match validate(bytes) {
        Ok(_) => "valid".to_owned(),
        Err(error) => error.to_string(),
    };
    assert_eq!(found, expected);
}

#[test]
fn every_flipped_bit_under_the_crc_is_detected() {
    for compression in Compression::ALL {
        let bytes = sample(compression, 3);
        // Starts at the CRC, because the CRC does not cover the bytes before it.
        for position in 17..bytes.len() {
            for bit in 0..8 {
                let mut flipped = bytes.to_vec();
                flipped[position] ^= 1 << bit;
                let result = validate(&Bytes::from(flipped));
                assert!(matches!(result, Err(BatchError::Crc { .. })), "{position}.{bit}");
            }
        }
    }
}

#[test]
fn every_truncation_is_detected() {
    for compression in Compression::ALL {
        let bytes = sample(compression, 3);
        for length in 0..bytes.len() {
            let result = validate(&bytes.slice(..length));
            assert!(matches!(result, Err(BatchError::Incomplete { .. })), "cut at {length}");
        }
    }
}

/// For every changed byte with a correct CRC, validation fails or the records are readable.
#[test]
fn every_changed_byte_is_rejected_or_readable() {
    for compression in Compression::ALL {
        let bytes = sample(compression, 3);
        for position in 21..bytes.len() {
            for value in [0, 1, 2, 0x7f, 0x80, 0xff] {
                let bytes = altered(&bytes, |bytes| bytes[position] = value);
                if let Ok(valid) = validate(&bytes) {
                    let records = valid.batch().records(&DecompressLimits::default()).unwrap();
                    assert_eq!(
                        records.map(Result::unwrap).count(),
                        valid.header.record_count as usize
                    );
                }
            }
        }
    }
}

/// The header is correct, but the compressed stream is truncated. No codec may accept it.
#[test]
fn every_cut_of_a_compressed_stream_is_rejected() {
    for compression in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd]
    {
        let bytes = sample(compression, 20);
        for length in HEADER_BYTES..bytes.len() {
            let cut = altered(&bytes, |bytes| {
                bytes.truncate(length);
                let batch_length = (length - LOG_OVERHEAD_BYTES) as i32;
                bytes[8..12].copy_from_slice(&batch_length.to_be_bytes());
            });
            assert!(validate(&cut).is_err(), "{compression} cut at {length} of {}", bytes.len());
        }
    }
}

#[test]
fn headers_with_wrong_counts() {
    let base = sample(Compression::None, 2);
    let with = |at: usize, value: &[u8]| {
        altered(&base, |bytes| bytes[at..at + value.len()].copy_from_slice(value))
    };
    check(&with(8, &(-5_i32).to_be_bytes()), "the batch length -5 is too small for a batch header");
    check(&with(8, &10_i32.to_be_bytes()), "the batch length 10 is too small for a batch header");
    check(&with(8, &48_i32.to_be_bytes()), "the batch length 48 is too small for a batch header");
    check(
        &with(8, &i32::MAX.to_be_bytes()),
        &format!("the batch is truncated: 2147483659 bytes needed, {} found", base.len()),
    );
    check(&with(16, &[0]), "unsupported record format: magic 0, expected 2");
    check(&with(16, &[1]), "unsupported record format: magic 1, expected 2");
    check(&with(16, &[3]), "unknown record format: magic 3, expected 2");
    check(&with(16, &[0xff]), "unknown record format: magic -1, expected 2");
    check(
        &with(0, &1000_i64.to_be_bytes()),
        "the base offset of a produced batch must be 0, found 1000",
    );
    check(&with(21, &[0, 0x20]), "clients cannot write control records");
    check(&with(21, &[0, 5]), "unknown compression type 5");
    check(&with(21, &[0, 7]), "unknown compression type 7");
    // Unused bits are accepted, as in Kafka.
    check(&with(21, &[0x7f, 0x80]), "valid");
    let count = |count: i32, last: i32| {
        altered(&base, |bytes| {
            bytes[57..61].copy_from_slice(&count.to_be_bytes());
            bytes[23..27].copy_from_slice(&last.to_be_bytes());
        })
    };
    let counts = |count, last| {
        format!("the record count {count} does not match the last offset delta {last}")
    };
    for (n, last) in
        [(0, -1), (0, 0), (-1, -2), (2, 5), (3, 1), (1, 1), (i32::MAX, i32::MAX), (2, i32::MIN)]
    {
        check(&count(n, last), &counts(n, last));
    }
    check(&count(3, 2), "the batch header says 3 records, found 2");
    check(&count(i32::MAX, i32::MAX - 1), "the batch header says 2147483647 records, found 2");
    assert!(matches!(validate(&count(1, 0)), Err(BatchError::TrailingBytes { .. })));
}

#[test]
fn a_producer_needs_a_sequence() {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.set_producer(ProducerId(5), ProducerEpoch(0), -1);
    builder.push(NewRecord::default()).unwrap();
    check(&builder.build().unwrap(), "invalid base sequence -1 for a batch with a producer id");
}

#[test]
fn what_may_follow_a_batch() {
    let base = sample(Compression::Zstd, 2);
    let followed = |tail: &[u8]| Bytes::from([base.as_ref(), tail].concat());
    check(&followed(&[1, 2, 3]), "valid");
    check(&followed(&base[..base.len() - 1]), "valid");
    check(&followed(&base), "only one batch is allowed, found a second one");
    let mut negative = base.to_vec();
    negative[8..12].copy_from_slice(&(-1_i32).to_be_bytes());
    check(&followed(&negative), "the batch length -1 is too small for a batch header");
    assert_eq!(validate(&followed(&[1, 2, 3])).unwrap().bytes, base);
}

#[test]
fn records_with_wrong_lengths() {
    let check_one = |record: &[u8], expected| check(&with_records(1, record), expected);
    // Length, attributes, timestamp delta, offset delta, key, value, header count.
    check_one(&[12, 0, 0, 0, 1, 1, 0], "valid");
    check(&with_records(2, &[12, 0, 0, 0, 1, 1, 0, 12, 0, 0, 2, 1, 1, 0]), "valid");
    check(
        &with_records(2, &[12, 0, 0, 0, 1, 1, 0, 12, 0, 0, 0, 1, 1, 0]),
        "record 1 has the offset delta 0, expected 1",
    );
    check_one(&[12, 0, 0, 2, 1, 1, 0], "record 0 has the offset delta 1, expected 0");
    check_one(&[1], "record 0: invalid record length -1");
    check_one(
        &[14, 0, 0, 0, 1, 1, 0],
        "record 0: the record is truncated: the batch has no more bytes",
    );
    check_one(&[10, 0, 0, 0, 1, 1], "record 0: the header count extends past the record's length");
    check_one(&[14, 0, 0, 0, 1, 1, 0, 0], "record 0: 1 bytes remain after the record's last field");
    check_one(&[12, 0, 0, 0, 3, 1, 0], "record 0: the key has the invalid length -2");
    check_one(&[12, 0, 0, 0, 1, 3, 0], "record 0: the value has the invalid length -2");
    check_one(&[12, 0, 0, 0, 1, 8, 0], "record 0: the value extends past the record's length");
    check_one(&[12, 0, 0, 0, 1, 1, 1], "record 0: invalid header count -1");
    check_one(&[12, 0, 0, 0, 1, 1, 100], "record 0: invalid header count 50");
    // One header with a null key; with a null value.
    check_one(&[16, 0, 0, 0, 1, 1, 2, 1, 1], "record 0: a header's key has the invalid length -1");
    check_one(&[16, 0, 0, 0, 1, 1, 2, 0, 1], "valid");
    // Varints may be longer than necessary, but not longer than five or ten bytes.
    check_one(
        &[0x80, 0x80, 0x80, 0x80, 0x80, 0],
        "record 0: the length extends past the record's length",
    );
    check_one(&[0x8c, 0x80, 0x80, 0x80, 0, 0, 0, 0, 1, 1, 0], "valid");
    // Regression: librdkafka read this offset as 2³², and its group skipped records.
    let excess = [20, 0, 0, 0x80, 0x80, 0x80, 0x80, 0x20, 1, 1, 0];
    check_one(&excess, "record 0: the offset extends past the record's length");
    let long = [32, 0, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0, 0, 1, 1, 0];
    check_one(&long, "record 0: the timestamp extends past the record's length");
}

#[test]
fn timestamps_at_the_edges_do_not_overflow() {
    for (base, other) in [(i64::MIN, i64::MAX), (i64::MAX, i64::MIN), (-1, i64::MAX)] {
        let mut builder = BatchBuilder::new(Compression::None);
        for timestamp in [base, other] {
            builder
                .push(NewRecord { timestamp: TimestampMs(timestamp), ..NewRecord::default() })
                .unwrap();
        }
        let valid = validate(&builder.build().unwrap()).unwrap();
        assert_eq!(valid.max_timestamp, TimestampMs(base.max(other)));
        assert_eq!(valid.min_timestamp, TimestampMs(base.min(other)));
        let expected = Offset(i64::from(other > base));
        assert_eq!(valid.offset_of_max_timestamp, expected);
    }
}

#[test]
fn which_records_are_at_fault() {
    let mut builder = BatchBuilder::new(Compression::Gzip);
    for (timestamp, key) in [(5, Some(b"k".as_slice())), (500, None), (-1, None), (7, Some(b"k"))] {
        let timestamp = TimestampMs(timestamp);
        builder.push(NewRecord { timestamp, key, ..NewRecord::default() }).unwrap();
    }
    let valid = validate(&builder.build().unwrap()).unwrap();
    let limits = DecompressLimits::default();
    assert_eq!(valid.keyless_indexes(&limits), [1, 2]);
    assert_eq!(valid.indexes_outside(&limits, TimestampMs(6), TimestampMs(100)), [0, 1]);
}

/// Regression: the list had an entry for each of millions of records.
#[test]
fn only_the_first_records_at_fault_are_listed() {
    let mut builder = BatchBuilder::new(Compression::None);
    for _ in 0..1_500 {
        builder.push(NewRecord::default()).unwrap();
    }
    let valid = validate(&builder.build().unwrap()).unwrap();
    assert_eq!(valid.keyless_indexes(&DecompressLimits::default()), Vec::from_iter(0..1_000));
}
