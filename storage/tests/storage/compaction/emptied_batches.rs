//! Batches that have lost all their records to compaction.

use varve_protocol::records::{BatchHeader, Compression};
use varve_protocol::vocabulary::{LeaderEpoch, TimestampMs};
use varve_storage::{AppendOrigin, LogReader, SimDisk};

use super::model::{Run, keyed, tp};
use crate::fixture::read_all;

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
/// leader, it told a returning replica to cut committed records, or let it keep uncommitted ones.
#[test]
fn the_first_and_the_last_batch_of_each_leader_epoch_stay() {
    let mut run = Run::new(SimDisk::new(1)).unwrap();
    let record = [("key".to_owned(), Some("value".repeat(20)))];
    let now = TimestampMs(run.now);
    for number in 0..300 {
        let batch = keyed(&record, None, now.0);
        let epoch = LeaderEpoch((number / 5).min(3));
        run.shard().append(&tp(), &batch, epoch, AppendOrigin::Client, None, now).unwrap();
    }
    run.flush().unwrap();
    run.compact();
    let headers = headers_of(&run.reader());
    let first = headers.iter().take(7).map(|header| (header.base_offset.0, header.record_count));
    assert_eq!(first.collect::<Vec<_>>(), [0, 4, 5, 9, 10, 14, 15].map(|offset| (offset, 0)));
}
