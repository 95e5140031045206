//! Flips bits in durable batches. Reads of these batches fail, and all other batches can still be
//! read.

use std::collections::BTreeMap;

use bytes::Bytes;
use varve_protocol::records::Batches;
use varve_protocol::vocabulary::{Offset, TimestampMs};
use varve_storage::config::ShardId;
use varve_storage::{
    Corruption, Disk, DiskFile, LogReader, LogShard, OffsetsChecksum, OpenMode, ReadError, SimDisk,
};

use crate::fixture::files::{content, segments};
use crate::fixture::{Destroy, Fixture, partition, read_all, tiny_options};
use crate::repair::repair;

/// The position of the first batch in a segment (FORMAT.md).
const RECORDS_AT: u64 = 4_096;

fn open(disk: &SimDisk) -> LogShard<SimDisk> {
    LogShard::open(disk.clone(), ShardId(0), tiny_options(), TimestampMs(20_000)).unwrap().0
}

/// The files of all segments, and the positions of their batches.
pub(crate) fn batches_of(disk: &SimDisk) -> Vec<(String, Vec<u64>)> {
    let mut found = Vec::new();
    for path in segments(disk) {
        let file = disk.open(&path, OpenMode::Read).unwrap();
        let len = usize::try_from(file.len().unwrap() - RECORDS_AT).unwrap();
        let mut position = RECORDS_AT;
        let mut starts = Vec::new();
        for batch in Batches::new(file.map(RECORDS_AT, len).unwrap()) {
            let Ok(batch) = batch else { break };
            starts.push(position);
            position += batch.bytes().len() as u64;
        }
        if !starts.is_empty() {
            found.push((path, starts));
        }
    }
    found
}

/// Reads from every batch's offset. Returns the batches, and the corruption that failed reads have
/// reported.
fn read_around(reader: &LogReader<SimDisk>) -> (BTreeMap<i64, Bytes>, Vec<Corruption>) {
    let mut given = BTreeMap::new();
    let mut rejected = Vec::new();
    let mut from = reader.log_start();
    while from < reader.log_end() {
        match reader.read(from, 3_000, reader.log_end(), true) {
            Ok(read) => {
                for slice in &read.slices {
                    for batch in Batches::new(slice.bytes().unwrap()) {
                        let batch = batch.unwrap();
                        given.insert(batch.header().base_offset.0, batch.bytes().clone());
                    }
                }
                assert!(read.next_offset > from, "{read:?}");
                from = read.next_offset;
            }
            Err(ReadError::Corrupt(corruption)) => {
                assert!(corruption.offset <= from, "{corruption} where {from} was asked for");
                rejected.push(*corruption);
                from = from + 10;
            }
            Err(error) => panic!("{error}"),
        }
    }
    (given, rejected)
}

#[test]
fn every_flipped_bit_of_a_batch_is_detected() {
    let fixture = Fixture::filled();
    let reader = fixture.reader(0);
    let (whole, rejected) = read_around(&reader);
    assert_eq!(rejected, []);
    let segments = batches_of(&fixture.disk);
    assert!(segments.len() >= 3, "{segments:?}");
    // Flips one bit, reads everything that can be read, and compares the result.
    let check_flip = |path: &str, position: u64, bit: u8| {
        fixture.disk.flip_bit(path, position, bit);
        let (given, rejected) = read_around(&reader);
        fixture.disk.flip_bit(path, position, bit);
        let context = format!("{path}, byte {position}, bit {bit}");
        assert!(!rejected.is_empty(), "{context}: corruption not found");
        for (base, bytes) in &given {
            assert_eq!(whole.get(base), Some(bytes), "{context}: not what was written");
        }
        // If a header is corrupt, reading can continue only at the next indexed batch.
        let lost = whole.len() - given.len();
        assert!((1..=10).contains(&lost), "{context}: {lost} batches cannot be read");
    };
    for (path, starts) in &segments {
        for (number, start) in starts.iter().enumerate() {
            // Every byte of the header, and some bytes of the records.
            for byte in (0..61).chain([61, 99, 300, 650]) {
                let bit = u8::try_from((number + usize::try_from(byte).unwrap()) % 8).unwrap();
                check_flip(path, start + byte, bit);
            }
        }
    }
    assert_eq!(read_around(&reader), (whole, rejected));
}

/// After a restart, corruption is detected without an index in memory.
#[test]
fn corruption_is_detected_after_a_restart() {
    let fixture = Fixture::filled();
    let segments = batches_of(&fixture.disk);
    let whole = read_all(&fixture.reader(0));
    for (path, starts) in &segments {
        for byte in [3, 7, 10, 14, 18, 25, 60, 200] {
            let disk = fixture.disk.after_kill();
            disk.flip_bit(path, starts[starts.len() / 2] + byte, 4);
            let shard = open(&disk);
            let reader = shard.log(&partition(0)).unwrap().reader();
            let (given, rejected) = read_around(&reader);
            assert!(!rejected.is_empty(), "{path}, byte {byte}");
            assert!(given.values().all(|batch| whole.contains(batch)), "{path}, byte {byte}");
        }
    }
}

/// Reads the whole log to detect corruption.
pub(crate) fn scrub(reader: &LogReader<SimDisk>) -> Result<Offset, ReadError> {
    let mut from = reader.log_start();
    while let Some((next, len)) = reader.scrub(from, 3_000)? {
        assert!(next > from && len > 0);
        from = next;
    }
    Ok(from)
}

/// A scrub reads the whole log, and stops at corruption.
#[test]
fn a_scrub_finds_corruption_in_unread_records() {
    let fixture = Fixture::filled();
    let reader = fixture.reader(0);
    assert_eq!(scrub(&reader).unwrap(), reader.log_end());
    for (path, starts) in batches_of(&fixture.disk) {
        fixture.disk.flip_bit(&path, starts[0] + 90, 2);
        let found = scrub(&reader);
        assert!(matches!(found, Err(ReadError::Corrupt(_))), "{path}: {found:?}");
        fixture.disk.flip_bit(&path, starts[0] + 90, 2);
    }
}

/// Changes bytes of a segment, and repairs it as a follower does. Everything must be readable
/// afterwards, also after a restart.
#[track_caller]
fn check_replaced(fixture: &Fixture, path: &str, change: impl Fn(&SimDisk)) {
    let disk = fixture.disk.after_kill();
    let mut shard = open(&disk);
    scrub(&shard.log(&partition(0)).unwrap().reader()).unwrap();
    change(&disk);
    assert!(check_repair(fixture, &disk, &mut shard, path) > 0, "{path}");
}

/// Repairs a copy of the fixture's log. Returns the number of fetches.
#[track_caller]
fn check_repair(
    fixture: &Fixture,
    disk: &SimDisk,
    shard: &mut LogShard<SimDisk>,
    path: &str,
) -> usize {
    let whole = read_all(&fixture.reader(0));
    let fetches = repair(shard, &whole).unwrap();
    assert!(read_all(&shard.log(&partition(0)).unwrap().reader()) == whole, "{path}");
    let shard = open(&disk.after_power_cut(1));
    assert!(read_all(&shard.log(&partition(0)).unwrap().reader()) == whole, "{path}");
    fetches
}

/// Changes a file while the log is closed. The start must keep the whole log.
#[track_caller]
fn repairs_after_start(fixture: &Fixture, path: &str, change: impl Fn(&mut Vec<u8>)) -> usize {
    let disk = fixture.disk.after_kill();
    let mut bytes = content(&disk, path);
    change(&mut bytes);
    disk.remove(path).unwrap();
    disk.open(path, OpenMode::CreateNew).unwrap().write_at(0, &[&bytes]).unwrap();
    disk.open(path, OpenMode::Write).unwrap().sync().unwrap();
    disk.sync_dir(path.rsplit_once('/').unwrap().0).unwrap();
    check_repair(fixture, &disk, &mut open(&disk), path)
}

#[test]
fn a_start_keeps_the_log_if_a_segment_has_lost_its_header_or_its_end() {
    let fixture = Fixture::filled();
    for (path, starts) in batches_of(&fixture.disk) {
        let last = usize::try_from(starts[starts.len() - 1]).unwrap();
        assert_eq!(repairs_after_start(&fixture, &path, |bytes| bytes[40] ^= 1), 0);
        assert_eq!(repairs_after_start(&fixture, &path, |bytes| bytes[..4_096].fill(0)), 0);
        assert!(repairs_after_start(&fixture, &path, |bytes| bytes[..4_608].fill(0)) > 0);
        assert!(repairs_after_start(&fixture, &path, |bytes| bytes.truncate(last + 9)) > 0);
        assert!(repairs_after_start(&fixture, &path, Vec::clear) > 0);
    }
}

/// A truncation has made the file obsolete, but a power failure undid its removal.
#[test]
fn a_start_does_not_rebuild_an_obsolete_segment() {
    let mut fixture = Fixture::filled();
    let (path, _) = &batches_of(&fixture.disk)[2];
    let mut bytes = content(&fixture.disk, path);
    bytes[40] ^= 1;
    fixture.truncate(0, 30).unwrap();
    for _ in 0..40 {
        fixture.write(0, 7, 100, None);
    }
    fixture.maintain(10_000).unwrap();
    let disk = fixture.disk.after_kill();
    disk.open(path, OpenMode::CreateNew).unwrap().write_at(0, &[&bytes]).unwrap();
    assert_eq!(check_repair(&fixture, &disk, &mut open(&disk), path), 0);
    assert!(disk.open(path, OpenMode::Read).is_err(), "it is removed");
}

#[test]
fn corrupt_batches_are_replaced_with_copies() {
    let fixture = Fixture::filled();
    for (path, starts) in batches_of(&fixture.disk) {
        for start in [starts[0], starts[starts.len() / 2], starts[starts.len() - 1]] {
            for byte in [3, 7, 10, 14, 16, 18, 25, 60, 200] {
                check_replaced(&fixture, &path, |disk| disk.flip_bit(&path, start + byte, 4));
            }
        }
        // A range of zeros that covers several batches.
        if let [first, _, third, ..] = starts[..] {
            let zeros = vec![0; usize::try_from(third - first).unwrap()];
            check_replaced(&fixture, &path, |disk| {
                let file = disk.open(&path, OpenMode::Write).unwrap();
                file.write_at(first + 100, &[&zeros]).unwrap();
            });
        }
    }
}

/// A truncation must not depend on the header after its new end.
#[test]
fn a_truncation_at_a_corrupt_header_keeps_the_earlier_records() {
    let disk = Fixture::filled().disk.after_kill();
    let (path, starts) = &batches_of(&disk)[1];
    let mut shard = open(&disk);
    let log = shard.log_mut(&partition(0)).unwrap();
    scrub(&log.reader()).unwrap();
    let file = disk.open(path, OpenMode::Write).unwrap();
    file.write_at(starts[starts.len() - 1], &[&[0; 61]]).unwrap();
    let Err(ReadError::Corrupt(corruption)) = scrub(&log.reader()) else { panic!("intact") };
    assert!(corruption.position > starts[0], "{corruption}");
    assert_eq!(log.destroy_from(corruption.offset, TimestampMs(30_000)), Ok(corruption.offset));
    assert!(!log.has_unreadable_range());
    assert_eq!(scrub(&log.reader()).unwrap(), corruption.offset);
}

#[test]
fn reads_end_before_corruption() {
    let fixture = Fixture::filled();
    let disk = fixture.disk.after_kill();
    let segments = batches_of(&disk);
    let (path, starts) = &segments[1];
    let shard = open(&disk);
    let reader = shard.log(&partition(0)).unwrap().reader();
    disk.flip_bit(path, starts[1] + 100, 0);
    let read = reader.read(Offset(0), 1 << 20, reader.log_end(), true).unwrap();
    let rejected = reader.read(read.next_offset, 1 << 20, reader.log_end(), true);
    let Err(ReadError::Corrupt(corruption)) = rejected else { panic!("{rejected:?}") };
    assert_eq!(
        (&corruption.file, corruption.position, corruption.offset),
        (path, starts[1], read.next_offset)
    );
    assert_eq!(corruption.next_offset, Some(corruption.offset + 10));
}

/// Recently appended batches are returned to a follower unchecked, in the same ranges. After a
/// restart they are checked for followers too.
#[test]
fn followers_receive_unchecked_only_batches_of_this_process() {
    let fixture = Fixture::filled();
    let reader = fixture.reader(0);
    let end = reader.log_end();
    let mut from = reader.log_start();
    let mut ranges = 0;
    while from < end {
        for max_bytes in [1, 700, 1 << 20] {
            let checked = reader.read(from, max_bytes, end, true).unwrap();
            let trusted = reader.read_for_replication(from, max_bytes, end, true).unwrap();
            assert_eq!((trusted.len, trusted.next_offset), (checked.len, checked.next_offset));
            let sent = checked.slices.iter().flat_map(|slice| slice.bytes().unwrap());
            let received = OffsetsChecksum::of(&sent.collect::<Vec<_>>());
            assert_eq!([trusted.offsets_checksum, checked.offsets_checksum], [received; 2]);
            ranges += 1;
        }
        from = Offset(from.0 + 10);
    }
    assert!(ranges > 30, "{ranges}");
    let (path, starts) = batches_of(&fixture.disk).pop().unwrap();
    fixture.disk.flip_bit(&path, starts.last().unwrap() + 100, 3);
    let from = Offset(end.0 - 10);
    assert!(matches!(reader.read(from, 1, end, true), Err(ReadError::Corrupt(_))));
    let given = reader.read_for_replication(from, 1 << 20, end, true).unwrap();
    let mut batches = Batches::new(given.slices[0].bytes().unwrap());
    assert!(batches.next().unwrap().unwrap().check_crc().is_err());
    // This process has not appended the batches.
    let shard = open(&fixture.disk.after_power_cut(1));
    let reader = shard.log(&partition(0)).unwrap().reader();
    let read = reader.read_for_replication(from, 1, reader.log_end(), true);
    assert!(matches!(read, Err(ReadError::Corrupt(_))), "{read:?}");
}

/// A follower accepts gaps, so it stored the last batch of a read at a corrupt base offset.
#[test]
fn followers_never_receive_a_last_batch_with_a_corrupt_offset() {
    let world = Fixture::filled();
    let reader = world.reader(0);
    let read_all = || {
        (0..reader.log_end().0).step_by(10).flat_map(|from| {
            [1, 700, 1 << 20].map(|max_bytes| {
                let read = reader
                    .read_for_replication(Offset(from), max_bytes, reader.log_end(), true)
                    .ok()?;
                let last = Batches::new(read.slices.last()?.bytes().unwrap()).last()?;
                Some(last.unwrap().header().base_offset.0)
            })
        })
    };
    assert!(read_all().all(|last| last.is_some()));
    for (path, starts) in batches_of(&world.disk) {
        for start in starts {
            // Every batch has ten records, so the lowest bit makes its offset odd.
            world.disk.flip_bit(&path, start + 7, 0);
            assert!(read_all().flatten().all(|last| last % 10 == 0), "{path} at {start}");
            world.disk.flip_bit(&path, start + 7, 0);
        }
    }
}

/// A misplaced write replaces two batches by two others. Their CRCs are valid, and the offset of
/// the second one follows the first. A reader must not treat the missing offsets before them as a
/// gap. It would skip all batches that were overwritten.
#[test]
fn misplaced_batches_do_not_count_as_a_gap() {
    let fixture = Fixture::filled();
    let reader = fixture.reader(0);
    let whole = read_all(&reader);
    let mut corrupted = 0;
    for (path, starts) in batches_of(&fixture.disk) {
        let file = fixture.disk.open(&path, OpenMode::Write).unwrap();
        for (to, from) in
            (0..starts.len()).flat_map(|to| (to + 2..starts.len()).map(move |f| (to, f)))
        {
            let (Some(to_end), Some(from_end)) = (starts.get(to + 2), starts.get(from + 2)) else {
                continue;
            };
            let at = starts[to];
            let len = usize::try_from(to_end - starts[to]).unwrap();
            if from_end - starts[from] != len as u64 {
                continue;
            }
            let before = file.map(at, len).unwrap();
            file.write_at(at, &[&file.map(starts[from], len).unwrap()]).unwrap();
            let context = format!("{path}, {at}: the bytes of {}", starts[from]);
            let (given, rejected) = read_around(&reader);
            assert!(!rejected.is_empty(), "{context}: corruption not found");
            assert!(given.values().all(|batch| whole.contains(batch)), "{context}");
            let lost = whole.len() - given.len();
            assert!((2..=10).contains(&lost), "{context}: {lost} batches cannot be read");
            let found = scrub(&reader);
            assert!(matches!(found, Err(ReadError::Corrupt(_))), "{context}: {found:?}");
            file.write_at(at, &[&before]).unwrap();
            corrupted += 1;
        }
    }
    assert!(corrupted > 50, "{corrupted}");
}

/// A misplaced write starts within a header, at the same position in the header of another batch of
/// the same length. The batch keeps its own base offset, but everything that its CRC covers belongs
/// to the other batch.
#[test]
fn a_batch_overwritten_behind_its_header_is_detected() {
    let fixture = Fixture::filled();
    let whole = read_all(&fixture.reader(0));
    let mut corrupted = 0;
    for (path, starts) in batches_of(&fixture.disk) {
        let pairs = starts.windows(3).map(|three| (three[0], three[1], three[2]));
        for (number, (to, from, from_end)) in pairs.enumerate() {
            // The first overwritten byte belongs to the length, the epoch, the magic, or the CRC.
            let skip = [8, 12, 16, 17][number % 4];
            let len = usize::try_from(from_end - from - skip).unwrap();
            if from - to != from_end - from {
                continue;
            }
            for is_restarted in [false, true] {
                let disk = fixture.disk.after_kill();
                let mut shard = open(&disk);
                if !is_restarted {
                    // The index is in memory.
                    scrub(&shard.log(&partition(0)).unwrap().reader()).unwrap();
                }
                let file = disk.open(&path, OpenMode::Write).unwrap();
                file.write_at(to + skip, &[&file.map(from + skip, len).unwrap()]).unwrap();
                if is_restarted {
                    shard = open(&disk);
                }
                let context =
                    format!("{path}, {to}: from {skip} on that of {from}, {is_restarted}");
                let log = shard.log_mut(&partition(0)).unwrap();
                let reader = log.reader();
                let (given, rejected) = read_around(&reader);
                assert!(given.values().all(|batch| whole.contains(batch)), "{context}");
                assert!(!rejected.is_empty(), "{context}: corruption not found");
                assert!(scrub(&reader).is_err(), "{context}");
                // A truncation must not include the corrupt data in the new seal.
                let behind = rejected.last().unwrap().offset + 30;
                let cut = log.destroy_from(behind.min(reader.log_end()), TimestampMs(30_000));
                assert!(cut.is_ok() && scrub(&reader).is_err(), "{context}: {cut:?}");
                repair(&mut shard, &whole).unwrap();
                let left = read_all(&reader);
                assert_eq!(left, whole[..left.len()], "{context}");
                corrupted += 1;
            }
        }
    }
    assert!(corrupted > 20, "{corrupted}");
}

/// Regression: an upload copied batches after their check, and stored a changed offset or epoch with
/// a new checksum.
#[test]
fn a_copy_fails_if_an_offset_or_an_epoch_has_changed_since_its_read() {
    for position in [7, 15] {
        let fixture = Fixture::filled();
        let read = fixture.reader(0).read(Offset(0), 1 << 20, Offset(400), true).unwrap();
        let mut buffer = vec![0; read.len];
        read.copy_into(&mut buffer).unwrap();
        let (path, starts) = batches_of(&fixture.disk).pop().unwrap();
        fixture.disk.flip_bit(&path, starts.last().unwrap() + position, 0);
        assert!(read.copy_into(&mut buffer).is_err());
    }
}
