//! Which records compaction keeps, and which it removes.

use varve_protocol::records::{
    BatchBuilder, Compression, NewRecord, ValidationLimits, validate_batch,
};
use varve_protocol::vocabulary::{Offset, TimestampMs};
use varve_storage::{AppendError, Disk, DiskFile, OpenMode, SimDisk};

use super::model::{DELETE_RETENTION_MS, Run, keyed};
use crate::fixture::files::first_dir;

#[test]
fn keeps_the_newest_of_each_key_and_frees_the_rest() {
    let mut run = Run::new(SimDisk::new(1)).unwrap();
    run.workload(1, 150).unwrap();
    run.compact();
    run.check("compacted");
    let compacted = run.records().len();
    assert!(compacted * 3 < run.written.len(), "{compacted} of {}", run.written.len());
    // A read can start at every offset, even if its record was removed.
    let reader = run.reader();
    for offset in 0..reader.log_end().0 {
        let read = reader.read(Offset(offset), 100, reader.log_end(), true).unwrap();
        assert!(read.next_offset.0 > offset);
    }
    // The last batch of a producer is detected as a duplicate, even if its records were removed.
    let (records, sequence, base) = run.last.clone().unwrap();
    let appended = run.try_append(&keyed(&records, Some(sequence), 7)).unwrap();
    assert!(appended.duplicate);
    assert_eq!(appended.base_offset.0, base);
    run.shard().close().unwrap();
    run.restart(run.disk.after_power_cut(4));
    run.check("after a restart");
}

#[test]
fn tombstones_go_after_their_horizon() {
    let mut run = Run::new(SimDisk::new(2)).unwrap();
    let fill = |run: &mut Run, from: u64| {
        for number in from..from + 30 {
            run.put(&format!("fill-{}", number % 3), format!("{number}{}", ".".repeat(300)));
        }
        for _ in 0..4 {
            run.maintain(5_000).unwrap();
        }
    };
    let gone = || "gone".to_owned();
    run.append(vec![(gone(), Some("value".to_owned()))], false).unwrap();
    run.append(vec![(gone(), None)], false).unwrap();
    fill(&mut run, 0);
    let has_value = |run: &Run| -> Vec<bool> {
        let found = run.records();
        found.values().filter(|(key, _)| key == "gone").map(|(_, value)| value.is_some()).collect()
    };
    assert_eq!(has_value(&run), [false], "only the tombstone is left");
    run.maintain(DELETE_RETENTION_MS).unwrap();
    fill(&mut run, 100);
    assert_eq!(has_value(&run), [false; 0], "the horizon has passed");
    run.check("after the horizon");
}

#[test]
fn keyless_records_are_rejected() {
    let mut run = Run::new(SimDisk::new(3)).unwrap();
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(NewRecord { value: Some(b"no key"), ..NewRecord::default() }).unwrap();
    let batch = validate_batch(builder.build().unwrap(), &ValidationLimits::default()).unwrap();
    assert_eq!(run.try_append(&batch), Err(AppendError::KeylessRecord));
}

/// Misplaced writes can leave complete valid batches in the wrong place. These look
/// like the result of an earlier compaction. The batches that they have overwritten must not be
/// treated as removed.
#[test]
fn misplaced_batches_are_not_compacted() {
    let mut run = Run::new(SimDisk::new(3)).unwrap();
    let record = |number: u64| (format!("key-{number:04}"), Some(".".repeat(80)));
    for number in 0..60 {
        run.append(vec![record(number)], false).unwrap();
    }
    run.flush().unwrap();
    let dir = first_dir(&run.disk);
    let entries = run.disk.list(&dir).unwrap();
    let names = entries.iter().filter_map(|entry| entry.name.strip_suffix(".log"));
    let mut bases: Vec<u64> = names.map(|name| name.parse().unwrap()).collect();
    bases.sort_unstable();
    assert!(bases.len() > 2, "{bases:?}");
    let open =
        |base: u64| run.disk.open(&format!("{dir}/{base:020}.log"), OpenMode::Write).unwrap();
    let first = open(bases[0]);
    let second = open(bases[1]);
    // The last two batches of the first segment, with one record each.
    let one = keyed(&[record(0)], None, 0).bytes.len() as u64;
    let at = 4_096 + (bases[1] - 2) * one;
    let len = usize::try_from(2 * one).unwrap();
    let before = first.map(at, len).unwrap();
    first.write_at(at, &[&second.map(4_096 + one, len).unwrap()]).unwrap();
    run.compact();
    first.write_at(at, &[&before]).unwrap();
    run.check("the segment is what it was");
}

/// Regression: `compression.type` can compress a batch by a factor of more than 512. Compaction and
/// searches by timestamp rejected such a batch, so the log was never compacted again. Every stored
/// batch must be readable.
#[test]
fn what_the_broker_compressed_itself_is_compacted() {
    let mut run = Run::new(SimDisk::new(5)).unwrap();
    let limits = ValidationLimits::default();
    for _ in 0..2 {
        let record = ("a".to_owned(), Some(".".repeat(6 << 20)));
        let plain = keyed(std::slice::from_ref(&record), None, run.now);
        assert_eq!(plain.compression(), Compression::None);
        let packed = plain.recompressed(Compression::Zstd, None, &limits.decompress).unwrap();
        assert!(packed.bytes.len() * 512 < plain.bytes.len());
        run.append_batch(&packed, vec![record], None).unwrap();
        run.flush().unwrap();
    }
    run.overwrite("fill", 80);
    run.compact();
    run.check("compacted");
    let found = run.records();
    assert!(!found.contains_key(&0) && found.contains_key(&1), "the older of two is gone");
    let reader = run.reader();
    let first =
        reader.offset_for_timestamp(TimestampMs(0), Offset(0)..reader.log_end()).unwrap().unwrap();
    assert_eq!(first.offset, Offset(1));
}
