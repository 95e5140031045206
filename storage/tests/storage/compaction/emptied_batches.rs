//! Batches that have lost all their records to compaction.

use varve_protocol::records::{BatchHeader, Compression};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs};
use varve_storage::{AppendOrigin, LogReader, SimDisk};

use super::model::{Run, keyed, tp};
use crate::world::read_all;

fn headers_of(reader: &LogReader<SimDisk>) -> Vec<BatchHeader> {
    read_all(reader).iter().map(|batch| BatchHeader::parse(batch).unwrap()).collect()
}

/// Regression: compaction removed all records of a batch, but kept its codec and lost its
/// timestamp. librdkafka failed to decompress the empty payload, and fetched the same batch for
/// ever.
#[test]
fn emptied_batches_name_no_codec_and_keep_their_time() {
    let mut run = Run::new(SimDisk::new(1)).unwrap();
    run.workload(1, 150).unwrap();
    run.compact();
    let headers = headers_of(&run.reader());
    let emptied: Vec<_> = headers.iter().filter(|header| header.record_count == 0).collect();
    assert!(!emptied.is_empty());
    for header in emptied {
        assert_eq!(header.compression(), Some(Compression::None), "{header:?}");
        assert!(header.max_timestamp.0 >= 1_000_000, "{header:?}");
    }
}

/// Regression: a replica that copied a compacted log lacked epochs, or had later starts for them. As
/// leader, it told a returning replica to cut committed records.
#[test]
fn the_first_batch_of_each_leader_epoch_stays() {
    let mut run = Run::new(SimDisk::new(1)).unwrap();
    let (record, now) = ([("key".to_owned(), Some("value".repeat(20)))], TimestampMs(run.now));
    for number in 0..300 {
        let (batch, epoch) = (keyed(&record, None, now.0), LeaderEpoch((number / 5).min(3)));
        run.shard().append(&tp(), &batch, epoch, AppendOrigin::Leader, None, now).unwrap();
    }
    run.commit().unwrap();
    run.compact();
    let headers = headers_of(&run.reader());
    let first = headers.iter().take(3).map(|it| (it.base_offset.0, it.record_count));
    assert_eq!(first.collect::<Vec<_>>(), [(5, 0), (10, 0), (15, 0)]);
}

/// Existing logs contain batches that an earlier version of compaction has emptied without removing
/// their codec. Consumers receive them without the codec, between unchanged batches from the file.
#[test]
fn batches_emptied_with_a_codec_are_served_without_it() {
    let mut run = Run::new(SimDisk::new(1)).unwrap();
    let records = |number: u64| vec![(format!("key-{number}"), Some("value".to_owned())); 2];
    let mut fetched = Vec::new();
    for number in 0..3 {
        let batch = keyed(&records(number), None, run.now);
        let base_offset = Offset(i64::try_from(number).unwrap() * 2);
        let mut bytes = batch.stamped_header(base_offset, LeaderEpoch(0), None).to_vec();
        bytes.extend_from_slice(&batch.records_bytes());
        if number == 1 {
            let header = BatchHeader::parse(&bytes).unwrap();
            assert_eq!(header.compression(), Some(Compression::Lz4));
            let emptied = BatchHeader { batch_length: 49, record_count: 0, ..header };
            bytes = emptied.encode().to_vec();
            let crc = crc32c::crc32c(&bytes[21..]);
            bytes[17..21].copy_from_slice(&crc.to_be_bytes());
        }
        fetched.extend_from_slice(&bytes);
    }
    let now = TimestampMs(run.now);
    let _ = run.shard().append_batches(&tp(), &fetched.clone().into(), now).unwrap();
    let reader = run.reader();
    let read = reader.read(Offset(0), 100_000, reader.log_end(), true).unwrap();
    assert_eq!((read.slices.len(), read.len), (3, fetched.len()));
    let headers = headers_of(&reader);
    let codecs: Vec<_> = headers.iter().map(|header| header.compression().unwrap()).collect();
    assert_eq!(codecs, [Compression::Lz4, Compression::None, Compression::Lz4]);
    assert_eq!(headers[1].last_offset(), Offset(3));
    // A follower appends the batches as they are stored, and serves them without the codec too.
    let read = reader.read_for_follower(Offset(0), 100_000, reader.log_end(), true).unwrap();
    let copied: Vec<u8> = read.slices.iter().flat_map(|slice| slice.bytes().unwrap()).collect();
    assert_eq!(copied, fetched);
}
