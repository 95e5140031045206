//! Repairs of unreadable ranges: which copies are accepted, power failures, and transactions.

use bytes::Bytes;
use varve_protocol::records::{BatchHeader, ValidationLimits, validate_batch};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, Retention, TimestampMs};
use varve_storage::config::ShardId;
use varve_storage::{AppendOrigin, DirectoryFailed, Disk, Log, LogShard, ReadError, SimDisk};

use crate::corruption::{batches_of, scrub};
use crate::fixture::{Destroy, Fixture, partition, read_all, tiny_config, tiny_options};

const NOW: TimestampMs = TimestampMs(20_000);

fn open(disk: &SimDisk) -> LogShard<SimDisk> {
    let (mut shard, _) = LogShard::open(disk.clone(), ShardId(0), tiny_options(), NOW).unwrap();
    log(&mut shard).set_config(tiny_config());
    shard
}

fn log(shard: &mut LogShard<SimDisk>) -> &mut Log<SimDisk> {
    shard.log_mut(&partition(0)).unwrap()
}

/// Scrubs the log, and runs a turn of maintenance.
fn maintain(shard: &mut LogShard<SimDisk>) -> Result<(), DirectoryFailed> {
    if let Err(ReadError::Corrupt(corruption)) = scrub(&log(shard).reader()) {
        log(shard).confirm_corruption(corruption.offset);
    }
    for job in shard.maintain(TimestampMs(30_000)) {
        shard.finish_maintenance(job.run())?;
    }
    shard.failure().map_or(Ok(()), Err)
}

/// Repairs log 0 from a replica that has these batches, and returns two at a time. Returns the
/// number of fetches.
#[track_caller]
pub(crate) fn repair(
    shard: &mut LogShard<SimDisk>,
    source: &[Bytes],
) -> Result<usize, DirectoryFailed> {
    if log(shard).config().is_none() {
        log(shard).set_config(tiny_config());
    }
    let mut fetches = 0;
    for _ in 0..100 {
        maintain(shard)?;
        let log = log(shard);
        if !log.has_unreadable_range() && scrub(&log.reader()).is_ok() {
            return Ok(fetches);
        }
        if let Some(offset) = log.wanted_copies().first().copied() {
            let is_needed =
                |batch: &&Bytes| BatchHeader::parse(batch).unwrap().next_offset() > offset;
            let records = source.iter().filter(is_needed).take(2).flatten().copied().collect();
            assert!(log.add_copies(offset, &records), "{offset}");
            fetches += 1;
        }
    }
    panic!("not repaired: {:?}", scrub(&log(shard).reader()));
}

/// A log whose batch at offset 20 is corrupt, and its batches before that happened.
fn damaged() -> (SimDisk, Vec<Bytes>) {
    let mut fixture = Fixture::filled();
    let whole = read_all(&log(fixture.shard()).reader());
    let disk = fixture.disk.after_power_cut(1);
    let (path, starts) = &batches_of(&disk)[0];
    disk.flip_bit(path, starts[2] + 100, 0);
    (disk, whole)
}

#[test]
fn only_intact_copies_of_the_same_epoch_are_accepted() {
    let (disk, whole) = damaged();
    let mut shard = open(&disk);
    maintain(&mut shard).unwrap();
    assert_eq!(log(&mut shard).wanted_copies(), [Offset(20)]);
    // The epoch, and the records.
    for byte in [15, 100] {
        let mut copy = whole[2].to_vec();
        copy[byte] ^= 2;
        assert!(!log(&mut shard).add_copies(Offset(20), &copy.into()), "{byte}");
    }
    assert!(!log(&mut shard).add_copies(Offset(20), &whole[1]));
    assert!(!log(&mut shard).add_copies(Offset(30), &whole[3]));
    assert!(log(&mut shard).add_copies(Offset(20), &whole[2]));
}

/// Compaction has removed the batch, or everything up to a later segment, on the other replica.
#[test]
fn a_compacted_replica_repairs_the_range() {
    let (disk, whole) = damaged();
    let in_first = batches_of(&disk)[0].1.len();
    let mut shard = open(&disk.after_kill());
    assert_eq!(repair(&mut shard, &[&whole[..2], &whole[3..]].concat()), Ok(1));
    assert!(read_all(&log(&mut shard).reader()) == [&whole[..2], &whole[3..]].concat());
    let mut shard = open(&disk);
    assert_eq!(repair(&mut shard, &whole[in_first + 2..]), Ok(1));
    let left = read_all(&log(&mut open(&disk.after_power_cut(1))).reader());
    assert!(left == [&whole[..2], &whole[in_first..]].concat());
}

/// Regression: the segment ended where the other one did, and no read found corruption.
#[test]
fn the_seal_of_another_segment_hides_no_records() {
    let fixture = Fixture::filled();
    let whole = read_all(&fixture.reader(0));
    let segments = batches_of(&fixture.disk);
    for (from, to) in [(0, 1), (1, 0)] {
        let disk = fixture.disk.after_power_cut(1);
        disk.misdirect_write((&segments[from].0, 1), (&segments[to].0, 1), true);
        assert!(read_all(&log(&mut open(&disk)).reader()) == whole, "{from} to {to}");
    }
}

/// Regression: the batch passed its checksum, so it was not repaired, and reads of it failed forever.
#[test]
fn a_batch_that_has_lost_only_its_last_zero_is_repaired() {
    let fixture = Fixture::filled();
    let whole = read_all(&fixture.reader(0));
    assert_eq!(whole[1].last(), Some(&0));
    let disk = fixture.disk.after_power_cut(1);
    let (path, starts) = &batches_of(&disk)[0];
    let mut shard = open(&disk);
    disk.shorten(path, starts[2] as usize - 1);
    maintain(&mut shard).unwrap();
    assert_eq!(log(&mut shard).wanted_copies(), [Offset(10)]);
    repair(&mut shard, &whole).unwrap();
    assert!(read_all(&log(&mut shard).reader()) == whole);
}

/// Regression: a read error was returned to clients forever.
#[test]
fn an_unreadable_sector_is_repaired_like_a_corrupt_one() {
    let fixture = Fixture::filled();
    let whole = read_all(&fixture.reader(0));
    for (path, starts) in batches_of(&fixture.disk) {
        // The header, the seal, and the first and the last batch.
        for sector in [0, 1, 8, starts[starts.len() - 1] / 512 + 1] {
            for is_running in [false, true] {
                let disk = fixture.disk.after_power_cut(1);
                let running = is_running.then(|| open(&disk));
                if disk.synced_sectors(&path).contains(&sector) {
                    disk.inject_fault(&path, varve_storage::DiskFault::Unreadable { sector }, true);
                }
                let mut shard = running.unwrap_or_else(|| open(&disk));
                let fetches = repair(&mut shard, &whole).unwrap();
                assert!(fetches > 0 || sector < 8, "{path}, {sector}");
                assert!(read_all(&log(&mut shard).reader()) == whole, "{path}, {sector}");
            }
        }
    }
}

/// The active segment is among them. The checkpoint cannot write its seal.
#[test]
fn files_that_vanish_from_an_open_log_do_not_fail_the_directory() {
    let fixture = Fixture::filled();
    let whole = read_all(&fixture.reader(0));
    let disk = fixture.disk.after_power_cut(1);
    let mut shard = open(&disk);
    batches_of(&disk).iter().for_each(|(path, _)| disk.remove(path).unwrap());
    assert!(repair(&mut shard, &whole).unwrap() > 0);
    assert!(read_all(&log(&mut open(&disk.after_power_cut(1))).reader()) == whole);
}

/// Regression: each small segment took a fetch of its own, and the rest of the response was dropped.
#[test]
fn one_response_repairs_several_missing_segments() {
    let fixture = Fixture::filled();
    let whole = read_all(&fixture.reader(0));
    let disk = fixture.disk.after_power_cut(1);
    batches_of(&disk)[..2].iter().for_each(|(path, _)| disk.remove(path).unwrap());
    let mut shard = open(&disk);
    (0..2).for_each(|_| maintain(&mut shard).unwrap());
    assert!(log(&mut shard).add_copies(Offset(0), &whole.concat().into()));
    assert_eq!(repair(&mut shard, &whole), Ok(0));
    assert!(read_all(&log(&mut shard).reader()) == whole);
}

#[test]
fn a_repair_does_not_write_to_the_file_that_readers_have() {
    let (disk, whole) = damaged();
    let (path, starts) = &batches_of(&disk)[0];
    let old = disk.open(path, varve_storage::OpenMode::Read).unwrap();
    let read = || varve_storage::DiskFile::map(&old, starts[2], whole[2].len()).unwrap();
    let before = read();
    repair(&mut open(&disk), &whole).unwrap();
    assert!(read() == before && before != whole[2]);
}

#[test]
fn a_power_failure_during_a_repair_loses_nothing() {
    let fixture = Fixture::filled();
    let whole = read_all(&fixture.reader(0));
    for (path, starts) in batches_of(&fixture.disk) {
        for nth in 0.. {
            let disk = fixture.disk.after_power_cut(1);
            disk.flip_bit(&path, starts[0] + 100, 0);
            let mut shard = open(&disk);
            disk.power_cut_at_sync(nth);
            let is_complete = repair(&mut shard, &whole).is_ok();
            let mut shard = open(&disk.after_power_cut(nth));
            let fetches = repair(&mut shard, &whole).unwrap();
            assert!(read_all(&log(&mut shard).reader()) == whole, "{path}, {nth}");
            assert!(fetches <= usize::from(!is_complete), "{path}, {nth}");
            if is_complete {
                break;
            }
        }
    }
}

/// Regression: a start skipped a corrupt abort marker. The transaction stayed open after the repair,
/// and the producer's next commit made its records visible.
#[test]
fn transactions_are_unknown_until_their_marker_is_repaired() {
    let mut fixture = Fixture::with_log(5);
    // With so many producers, the checkpoint refers to a snapshot.
    for producer in 100..120 {
        fixture.append(0, 1, 10, Some(producer)).unwrap();
    }
    fixture.append_in_transaction(0, 7).unwrap();
    fixture.end_transaction(0, 7, false).unwrap();
    fixture.write(0, 1, 10, None);
    fixture.shard().close().unwrap();
    let reader = log(fixture.shard()).reader();
    let whole = read_all(&reader);
    let aborted = reader.aborted_transactions(Offset(0), Offset(23));
    let (path, starts) = &batches_of(&fixture.disk)[0];
    // The flag of control batches, and the marker's record.
    for (byte, bit) in [(22, 5), (70, 0)] {
        let disk = fixture.disk.after_power_cut(1);
        let dir = path.rsplit_once('/').unwrap().0;
        disk.flip_bit(&format!("{dir}/{:020}.snapshot", 23), 100, 0);
        disk.flip_bit(path, starts[21] + byte, bit);
        // No start and no checkpoint stores the incomplete states.
        for _ in 0..2 {
            let mut shard = open(&disk);
            maintain(&mut shard).unwrap();
            let log = log(&mut shard);
            assert!(log.transactions_unknown_from().is_some_and(|from| from <= Offset(20)));
            let rejected = log.reader().aborted_transactions(Offset(20), Offset(21));
            assert!(matches!(rejected, Err(ReadError::Corrupt(_))), "{rejected:?}");
            shard.close().unwrap();
        }
        let mut shard = open(&disk);
        repair(&mut shard, &whole).unwrap();
        for mut shard in [open(&disk.after_power_cut(1)), shard] {
            let log = log(&mut shard);
            assert_eq!((log.first_unstable_offset(Offset(23)), log.producers().len()), (None, 21));
            let found = log.reader().aborted_transactions(Offset(0), Offset(23)).unwrap();
            assert_eq!((found.len(), &found), (1, aborted.as_ref().unwrap()));
        }
    }
}

/// Regression: new records followed a corrupt header below the log start. They were readable until
/// the next start, which could not find them.
#[test]
fn corruption_below_the_log_start_hides_no_new_records() {
    for is_deleted_first in [true, false] {
        let mut fixture = Fixture::with_log(5);
        fixture.write(0, 3, 10, None);
        fixture.shard().close().unwrap();
        let batch = read_all(&log(fixture.shard()).reader()).remove(0);
        let disk = fixture.disk.after_power_cut(1);
        let (path, starts) = &batches_of(&disk)[0];
        disk.flip_bit(path, starts[0] + 16, 0);
        let mut shard = open(&disk);
        if !is_deleted_first {
            scrub(&log(&mut shard).reader()).unwrap_err();
        }
        log(&mut shard).destroy_before(Offset(3)).unwrap();
        let batch = validate_batch(batch, &ValidationLimits::default()).unwrap();
        shard
            .append(&partition(0), &batch, LeaderEpoch(9), AppendOrigin::Client, None, NOW)
            .unwrap();
        shard.close().unwrap();
        assert_eq!(read_all(&log(&mut open(&disk.after_power_cut(1))).reader()).len(), 1);
    }
}

/// Regression: a power failure lost the index, and the corrupt header prevented a new one.
#[test]
fn corruption_below_the_log_start_hides_no_records_of_a_closed_segment() {
    let mut fixture = Fixture::with_log(5);
    // The last batch has an index entry of its own.
    for value_bytes in [4_200, 4_200, 10] {
        fixture.append(0, 1, value_bytes, None).unwrap();
    }
    fixture.flush().unwrap();
    let batch = read_all(&log(fixture.shard()).reader()).remove(0);
    log(fixture.shard()).destroy_before(Offset(2)).unwrap();
    fixture.shard().close().unwrap();
    let disk = fixture.disk.after_kill();
    let (path, starts) = &batches_of(&disk)[0];
    let mut shard = open(&disk);
    assert_eq!(read_all(&log(&mut shard).reader()).len(), 1);
    disk.flip_bit(path, starts[0] + 16, 0);
    let batch = validate_batch(batch, &ValidationLimits::default()).unwrap();
    // The segment is old by then, so this closes it.
    let later = TimestampMs(1 << 40);
    shard.append(&partition(0), &batch, LeaderEpoch(9), AppendOrigin::Client, None, later).unwrap();
    shard.close().unwrap();
    assert!(disk.files().iter().any(|path| path.ends_with(".index")));
    for seed in 0..20 {
        assert_eq!(read_all(&log(&mut open(&disk.after_power_cut(seed))).reader()).len(), 2);
    }
}

#[test]
fn retention_ends_a_range_that_nobody_has() {
    let disk = Fixture::filled().disk.after_kill();
    disk.remove(&batches_of(&disk)[1].0).unwrap();
    let mut shard = open(&disk);
    maintain(&mut shard).unwrap();
    assert!(log(&mut shard).has_unreadable_range());
    log(&mut shard).set_config(varve_storage::LogConfig { retention_bytes: 1, ..tiny_config() });
    (0..3).for_each(|_| maintain(&mut shard).unwrap());
    assert!(!log(&mut shard).has_unreadable_range());
    assert!(!log(&mut open(&disk.after_power_cut(1))).has_unreadable_range());
}

/// Lost records can have timestamps that the topic no longer accepts, and other replicas can still
/// have them. The log counts as damaged while retention waits.
#[test]
fn a_missing_segment_expires_only_after_its_repair() {
    let source = read_all(&log(&mut open(&Fixture::filled().disk.after_kill())).reader());
    for ahead_ms_max in [0, i64::MAX] {
        let disk = Fixture::filled().disk.after_kill();
        disk.remove(&batches_of(&disk)[1].0).unwrap();
        let mut shard = open(&disk);
        maintain(&mut shard).unwrap();
        log(&mut shard).set_config(varve_storage::LogConfig {
            retention_ms: 0,
            message_timestamp_after_max_ms: ahead_ms_max,
            ..tiny_config()
        });
        (0..3).for_each(|_| maintain(&mut shard).unwrap());
        assert_eq!(shard.damaged_logs().count(), 1, "{ahead_ms_max}");
        let start = log(&mut shard).log_start();
        repair(&mut shard, &source).unwrap();
        crate::fixture::shard::maintain(&mut shard, 1_000_000);
        assert!(log(&mut shard).log_start() > start, "{ahead_ms_max}");
    }
}

#[test]
fn a_missing_segment_expires_if_the_replica_allows_it() {
    let disk = Fixture::filled().disk.after_kill();
    disk.remove(&batches_of(&disk)[1].0).unwrap();
    let mut shard = open(&disk);
    maintain(&mut shard).unwrap();
    log(&mut shard).set_config(varve_storage::LogConfig { retention_ms: 0, ..tiny_config() });
    for (retention, is_kept) in [(Retention::Delete, true), (Retention::DeleteWithMissing, false)] {
        log(&mut shard).set_cleanup(Offset(i64::MAX), retention);
        (0..3).for_each(|_| maintain(&mut shard).unwrap());
        assert_eq!(log(&mut shard).has_unreadable_range(), is_kept, "{retention:?}");
    }
}
