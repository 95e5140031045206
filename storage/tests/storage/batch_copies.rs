//! Readers get the newest batch from a copy in memory.

use varve_protocol::vocabulary::{Offset, TimestampMs};
use varve_sabotage::{Sabotage, assert_found};
use varve_storage::config::{LogConfig, ShardId, ShardOptions};
use varve_storage::{LogShard, ReadError, SimDisk};

use crate::fixture::files::segments;
use crate::fixture::shard::{append_batch, flush, maintain};
use crate::fixture::{batch, partition};

const NOW: TimestampMs = TimestampMs(1_000_000);
/// In the records of the first batch of a segment.
const RECORDS_POSITION: u64 = 4_096 + 200;

fn open(disk: &SimDisk) -> LogShard<SimDisk> {
    let options = ShardOptions {
        journal_file_bytes: 1 << 20,
        batch_copy_bytes_max: 5_000,
        ..ShardOptions::default()
    };
    let (mut shard, _) = LogShard::open(disk.clone(), ShardId(0), options, NOW).unwrap();
    let _ = shard.create_log(partition(0), LogConfig::default()).unwrap();
    append(&mut shard, 0, 1_000);
    shard
}

fn append(shard: &mut LogShard<SimDisk>, number: i32, bytes: usize) {
    let _ = append_batch(shard, number, &batch(1, 1, bytes, None), NOW).unwrap();
    flush(shard);
}

/// The offset after a read of the first log.
fn read(shard: &LogShard<SimDisk>, upper: i64) -> Result<i64, ReadError> {
    let reader = shard.log(&partition(0)).unwrap().reader();
    Ok(reader.read(Offset(0), 1 << 20, Offset(upper), true)?.next_offset.0)
}

#[test]
fn a_copy_lasts_until_the_next_maintenance_or_until_others_displace_it() {
    let displace = |shard: &mut LogShard<SimDisk>| {
        let _ = shard.create_log(partition(1), LogConfig::default()).unwrap();
        append(shard, 1, 4_000);
    };
    let ends: [fn(&mut LogShard<SimDisk>); 2] = [|shard| maintain(shard, NOW.0), displace];
    for end in ends {
        let disk = SimDisk::new(1);
        let mut shard = open(&disk);
        disk.flip_bit(&segments(&disk)[0], RECORDS_POSITION, 0);
        assert_eq!(read(&shard, 1).unwrap(), 1);
        assert_eq!(read(&shard, 0).unwrap(), 0, "it is not committed");
        let reader = shard.log(&partition(0)).unwrap().reader();
        assert!(matches!(reader.scrub(Offset(0), 1), Err(ReadError::Corrupt(_))));
        end(&mut shard);
        assert!(matches!(read(&shard, 1), Err(ReadError::Corrupt(_))));
    }
}

#[test]
fn a_slice_outlives_its_copy() {
    let mut shard = open(&SimDisk::new(1));
    let reader = shard.log(&partition(0)).unwrap().reader();
    let read = reader.read(Offset(0), 1 << 20, Offset(1), true).unwrap();
    let part = read.slices[0].part(7, 900);
    let copied = part.bytes().unwrap();
    maintain(&mut shard, NOW.0);
    assert_eq!(part.bytes().unwrap(), copied);
}

/// Regression: after its copy was dropped, a slice returned bytes of the file that no read had checked.
#[test]
fn a_slice_without_its_copy_returns_no_corrupt_bytes() {
    let disk = SimDisk::new(1);
    let mut shard = open(&disk);
    disk.flip_bit(&segments(&disk)[0], RECORDS_POSITION, 0);
    let reader = shard.log(&partition(0)).unwrap().reader();
    let read = reader.read(Offset(0), 1 << 20, Offset(1), true).unwrap();
    maintain(&mut shard, NOW.0);
    assert_eq!(read.slices[0].bytes().unwrap_err().kind(), std::io::ErrorKind::InvalidData);
}

#[test]
fn a_copy_hides_no_later_batch() {
    let mut shard = open(&SimDisk::new(1));
    append(&mut shard, 0, 100_000);
    assert_eq!(read(&shard, 2).unwrap(), 2, "an outdated copy");
}

#[test]
fn an_outdated_copy_is_found() {
    assert_found(Sabotage::ServeOutdatedCopy, a_copy_hides_no_later_batch, "an outdated copy");
}
