//! Small inputs that decompress to large outputs, or claim to.

use std::io::Write;

use bytes::Bytes;

use super::super::header::computed_crc;
use super::super::*;
use crate::vocabulary::TimestampMs;

const COMPRESSED: [Compression; 4] =
    [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

fn limits(output_max: usize) -> DecompressLimits {
    DecompressLimits { output_max, ..DecompressLimits::default() }
}

#[test]
fn output_is_stopped_at_the_absolute_limit() {
    let zeros = vec![0; 1 << 20];
    for codec in COMPRESSED {
        let packed = Bytes::from(compress(codec, None, &zeros));
        let most = limits(zeros.len());
        assert_eq!(decompress(codec, &packed, &most).unwrap().len(), zeros.len(), "{codec}");
        let less = limits(zeros.len() - 1);
        let error = decompress(codec, &packed, &less).unwrap_err();
        assert_eq!(error, DecompressError::TooLarge { output_max: zeros.len() - 1 }, "{codec}");
    }
}

/// Regression: a record of 10 MB was rejected because it compressed too well.
#[test]
fn the_ratio_is_not_limited() {
    let value = vec![b'x'; 10_000_000];
    let mut builder = BatchBuilder::new(Compression::Zstd);
    builder.push(NewRecord { value: Some(&value), ..NewRecord::default() }).unwrap();
    let expanded_bytes = builder.size() - HEADER_BYTES;
    let batch = validate_batch(builder.build().unwrap(), &ValidationLimits::default()).unwrap();
    assert_eq!(batch.expanded_bytes, expanded_bytes);
}

/// 1 GiB of zeros in every codec that can compress it well. It is rejected soon after the limit,
/// with little more memory than that (well under a second in a debug build).
#[test]
fn a_gigabyte_in_a_megabyte_is_rejected_early() {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    for _ in 0..64 {
        gzip.write_all(&[0; 1 << 20]).unwrap();
    }
    let bombs = [
        (Compression::Gzip, gzip.finish().unwrap()),
        (Compression::Zstd, zstd_zeros(1 << 30)),
        (Compression::Lz4, lz4_zeros(256)),
    ];
    for (codec, bomb) in bombs {
        assert!(bomb.len() < 5 << 20, "{codec} bomb of {}", bomb.len());
        let limits = limits(8 << 20);
        let error = decompress(codec, &Bytes::from(bomb), &limits).unwrap_err();
        assert!(!matches!(error, DecompressError::Malformed { .. }), "{codec}: {error}");
    }
}

/// Handwritten RLE blocks of 128 KiB each, with 4 bytes for each block.
fn zstd_zeros(size: usize) -> Vec<u8> {
    let mut frame = vec![0x28, 0xb5, 0x2f, 0xfd];
    frame.push(0); // no content size, no checksum, window descriptor follows
    frame.push(13 << 3); // window of 2^23
    let count = size >> 17;
    for index in 0..count {
        let is_last = u32::from(index + 1 == count);
        let header = is_last | 1 << 1 | (1 << 17) << 3;
        frame.extend_from_slice(&header.to_le_bytes()[..3]);
        frame.push(0);
    }
    frame
}

/// Blocks of 4 MiB that consist of one match each.
fn lz4_zeros(blocks: usize) -> Vec<u8> {
    let block = lz4_flex::block::compress(&vec![0; 4 << 20]);
    let mut frame = vec![0x04, 0x22, 0x4d, 0x18, 0x60, 0x70, 0x73];
    for _ in 0..blocks {
        frame.extend_from_slice(&(block.len() as u32).to_le_bytes());
        frame.extend_from_slice(&block);
    }
    frame.extend_from_slice(&[0; 4]);
    frame
}

#[test]
fn the_hand_made_frames_are_right() {
    let all = limits(usize::MAX);
    let zeros = decompress(Compression::Zstd, &Bytes::from(zstd_zeros(1 << 20)), &all).unwrap();
    assert_eq!(zeros.len(), 1 << 20);
    let zeros = decompress(Compression::Lz4, &Bytes::from(lz4_zeros(2)), &all).unwrap();
    assert_eq!(zeros.len(), 8 << 20);
}

#[track_caller]
fn check_malformed(codec: Compression, input: &[u8], expected: &str) {
    let error = decompress(codec, &Bytes::copy_from_slice(input), &DecompressLimits::default());
    assert_eq!(error.unwrap_err().to_string(), format!("invalid {codec} data: {expected}"));
}

#[test]
fn wrong_lengths() {
    let check_snappy = |data: &[u8], reason| check_malformed(Compression::Snappy, data, reason);
    let check_lz4 = |data: &[u8], reason| check_malformed(Compression::Lz4, data, reason);
    // A raw Snappy block that claims 4 GiB.
    let claim = [0xff, 0xff, 0xff, 0xff, 0x0f, 0, 0];
    check_snappy(&claim, "a block's stated size is larger than its data can hold");
    // The same claim in Xerial's framing, and invalid framing.
    let framed = |blocks: &[u8]| [b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".as_slice(), blocks].concat();
    let block = [&[0, 0, 0, 7], claim.as_slice()].concat();
    check_snappy(&framed(&block), "a block's stated size is larger than its data can hold");
    check_snappy(&framed(&[0x7f, 0xff, 0xff, 0xff]), "a block extends past the end of the data");
    check_snappy(&framed(&[0xff; 4]), "a block length is negative");
    check_snappy(&framed(&[0; 3]), "a block length is truncated");
    // LZ4: a block larger than the header allows, one longer than the input, dependent blocks.
    let header = [0x04, 0x22, 0x4d, 0x18, 0x60, 0x40, 0x82];
    let lz4 = |blocks: &[u8]| [header.as_slice(), blocks].concat();
    check_lz4(&lz4(&[0, 0, 2, 0]), "a block is larger than the frame header allows");
    check_lz4(&lz4(&[16, 0, 0, 0, 1]), "a block extends past the end of the data");
    check_lz4(&header, "the frame is truncated");
    let dependent = [0x04, 0x22, 0x4d, 0x18, 0x40, 0x40, 0xc0];
    check_lz4(&dependent, "dependent blocks, which Kafka's clients cannot read");
    check_lz4(b"hello", "no LZ4 frame magic");
    check_malformed(Compression::Gzip, b"hello, not gzip", "invalid gzip header");
    check_malformed(Compression::Zstd, b"hello", "Unknown frame descriptor");
    // A zstd frame with a window of 2^30, and one that is not finished.
    let mut window = zstd_zeros(1 << 17);
    window[5] = 20 << 3;
    check_malformed(Compression::Zstd, &window, "Frame requires too much memory for decoding");
    check_malformed(Compression::Zstd, &zstd_zeros(1 << 18)[..10], "the frame is truncated");
}

#[test]
fn raw_snappy_is_read_as_kafka_does() {
    let text = b"some text, some text, some text".repeat(2000);
    let raw = snap::raw::Encoder::new().compress_vec(&text).unwrap();
    let all = DecompressLimits::default();
    assert_eq!(decompress(Compression::Snappy, &Bytes::from(raw), &all).unwrap(), text);
    // Concatenated streams in Xerial's framing work too.
    let one = compress(Compression::Snappy, None, &text);
    let both = Bytes::from([one.as_slice(), one.as_slice()].concat());
    assert_eq!(decompress(Compression::Snappy, &both, &all).unwrap().len(), 2 * text.len());
}

/// Validation uses the same limits, and does not keep the decompressed data.
#[test]
fn a_decompression_bomb_is_rejected() {
    let value = vec![0; 3 << 20];
    for codec in COMPRESSED {
        let mut builder = BatchBuilder::new(codec);
        for _ in 0..4 {
            builder
                .push(NewRecord {
                    timestamp: TimestampMs(1),
                    value: Some(&value),
                    ..NewRecord::default()
                })
                .unwrap();
        }
        let bytes = builder.build().unwrap();
        let all = ValidationLimits::default();
        let most = ValidationLimits { decompress: limits(13 << 20), ..all };
        assert!(validate_batch(bytes.clone(), &most).is_ok(), "{codec}");
        let less = ValidationLimits { decompress: limits(12 << 20), ..all };
        let error = validate_batch(bytes, &less).unwrap_err();
        let expected = BatchError::Decompress(DecompressError::TooLarge { output_max: 12 << 20 });
        assert_eq!(error, expected, "{codec}");
    }
}

/// Regression: some producers add padding after the compressed records. Java ignores it, so Kafka
/// stores such batches. varve responded with CORRUPT_MESSAGE.
#[test]
fn padding_behind_gzip_is_ignored() {
    let text = b"some text, some text, some text".repeat(5000);
    let one = compress(Compression::Gzip, None, &text);
    let read = |tail: &[u8]| {
        let input = Bytes::from([one.as_slice(), tail].concat());
        decompress(Compression::Gzip, &input, &DecompressLimits::default()).map(|out| out.len())
    };
    for padding in [&[0_u8; 1][..], &[0; 8], &[0; 100], &[0x1f, 0x8b], &[b'x'; 40], &one[..17]] {
        assert_eq!(read(padding), Ok(text.len()), "{padding:?}");
    }
    assert_eq!(read(&one), Ok(2 * text.len()), "a second member is no padding");
    let second_is_padded = [one.as_slice(), &[0; 30]].concat();
    assert_eq!(read(&second_is_padded), Ok(2 * text.len()));
    // A member that has started must be complete.
    assert!(read(&one[..one.len() - 1]).is_err());
    assert!(read(&one[..30]).is_err());
}

#[test]
fn a_batch_with_padded_gzip_is_valid() {
    let mut builder = BatchBuilder::new(Compression::Gzip);
    builder.push(NewRecord { value: Some(b"value"), ..NewRecord::default() }).unwrap();
    let mut bytes = [&builder.build().unwrap()[..], &[0; 12]].concat();
    let length = i32::try_from(bytes.len() - LOG_OVERHEAD_BYTES).unwrap();
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    let crc = computed_crc(&bytes);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    let batch = validate_batch(bytes.into(), &ValidationLimits::default()).unwrap();
    let records = batch.batch().records(&DecompressLimits::STORED).unwrap();
    assert_eq!(records.map(|record| record.unwrap().value.unwrap()).collect::<Vec<_>>(), ["value"]);
}
