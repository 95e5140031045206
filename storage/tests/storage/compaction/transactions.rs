//! Compaction of the records of transactions.

use std::collections::BTreeSet;

use varve_protocol::records::BatchHeader;
use varve_protocol::records::EndTransactionMarker;
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs};
use varve_storage::config::LogConfig;
use varve_storage::{AbortedTransaction, AppendOrigin, Disk, SimDisk};

use super::model::{DELETE_RETENTION_MS, Run, config, tp};
use crate::fixture::files::first_dir;
use crate::fixture::{Destroy, marker, read_all, tiny_options, transactional_batch, verified_from};

const PRODUCER: i64 = 20;

/// Appends a transaction with one record, and returns the record's offset.
fn append(run: &mut Run, sequence: i32, is_commit: bool) -> i64 {
    let epoch = LeaderEpoch(0);
    let now = TimestampMs(run.now);
    let check = verified_from(run.reader().log_end());
    let batch = transactional_batch(PRODUCER, 0, sequence, now);
    let origin = AppendOrigin::Client;
    let appended = run.shard().append(&tp(), &batch, epoch, origin, Some(check), now).unwrap();
    let end = marker(
        PRODUCER,
        0,
        EndTransactionMarker { is_commit, coordinator_epoch: 0, number: None },
        now,
    );
    let origin = AppendOrigin::Coordinator;
    let _ = run.shard().append(&tp(), &end, epoch, origin, None, now).unwrap();
    run.flush().unwrap();
    appended.base_offset.0
}

/// The offsets of batches that still have records.
fn remaining(run: &Run) -> BTreeSet<i64> {
    let batches = read_all(&run.reader());
    let headers = batches.iter().map(|batch| BatchHeader::parse(batch).unwrap());
    let data = headers.filter(|head| !head.attributes.is_control() && head.record_count > 0);
    data.map(|header| header.base_offset.0).collect()
}

/// The number of transaction markers.
fn markers(run: &Run) -> usize {
    let batches = read_all(&run.reader());
    let headers = batches.iter().map(|batch| BatchHeader::parse(batch).unwrap());
    headers.filter(|header| header.attributes.is_control()).count()
}

/// The number of producer snapshots.
fn snapshots(run: &Run) -> usize {
    let dir = first_dir(&run.disk);
    let entries = run.disk.list(&dir).unwrap();
    entries.iter().filter(|entry| entry.name.ends_with(".snapshot")).count()
}

fn aborted(run: &Run) -> Vec<AbortedTransaction> {
    let reader = run.reader();
    reader.aborted_transactions(reader.log_start(), reader.log_end()).unwrap()
}

#[test]
fn only_the_newest_committed_record_remains() {
    let mut run = Run::new(SimDisk::new(3)).unwrap();
    let mut offsets = [BTreeSet::new(), BTreeSet::new()];
    for sequence in 0..200 {
        // The last transactions are aborted.
        let is_commit = sequence % 3 != 0 && sequence < 190;
        let offset = append(&mut run, sequence, is_commit);
        offsets[usize::from(is_commit)].insert(offset);
    }
    let mut known = aborted(&run);
    assert_eq!(known.len(), offsets[0].len());
    run.compact();
    let left = remaining(&run);
    assert!(left.contains(offsets[1].last().unwrap()));
    for written in &offsets {
        let count = left.intersection(written).count();
        assert!(count * 2 < written.len(), "{count} of {}", written.len());
    }
    assert_eq!(markers(&run), 200, "they stay for delete.retention.ms");
    // Readers need only the aborted transactions that may still have records.
    let compacted_end = run.reader().compacted_end();
    known.retain(|aborted| aborted.last_offset >= compacted_end);
    assert!(!known.is_empty());
    assert_eq!(aborted(&run), known);
    let segments = run.reader().segment_count();
    assert!(snapshots(&run) <= segments + 1, "{} for {segments} segments", snapshots(&run));
    let disk = run.disk.after_power_cut(4);
    run.restart(disk);
    assert_eq!(aborted(&run), known);
}

/// Waits for `delete.retention.ms`, and writes and compacts other records.
fn compact_later(run: &mut Run) {
    run.maintain(DELETE_RETENTION_MS).unwrap();
    run.overwrite("fill", 60);
    run.compact();
}

/// Regression: the markers of aborted transactions and the last marker of each producer stayed
/// forever.
#[test]
fn markers_go_when_no_replica_and_no_producer_needs_them() {
    let mut run = Run::new(SimDisk::new(3)).unwrap();
    run.has_absent_replica = true;
    let offsets: Vec<i64> = (0..50).map(|number| append(&mut run, number, number == 48)).collect();
    compact_later(&mut run);
    compact_later(&mut run);
    assert_eq!(markers(&run), 50);
    run.has_absent_replica = false;
    compact_later(&mut run);
    assert_eq!(markers(&run), 1, "the last one has the epoch of the producer");
    let expiring = LogConfig { producer_expiration_ms: 1_000, ..config() };
    run.shard().log_mut(&tp()).unwrap().set_config(expiring);
    compact_later(&mut run);
    assert_eq!(markers(&run), 0);
    // The committed record stays. Neither a consumer nor a replica waits for its marker.
    assert!(remaining(&run).contains(&offsets[48]) && !remaining(&run).contains(&offsets[49]));
    for batch in read_all(&run.reader()) {
        assert!(!BatchHeader::parse(&batch).unwrap().attributes.is_transactional());
    }
    assert_eq!(aborted(&run), []);
    run.restart(run.disk.after_power_cut(4));
    assert_eq!(aborted(&run), []);
}

/// A producer snapshot can be older than the removal of a marker.
#[test]
fn an_old_snapshot_opens_no_compacted_transaction() {
    let small = LogConfig { producer_expiration_ms: 1_000, ..config() };
    let mut run = Run::with(SimDisk::new(3), tiny_options(), small).unwrap();
    let epoch = LeaderEpoch(0);
    let now = TimestampMs(run.now);
    let check = verified_from(Offset(0));
    let batch = transactional_batch(PRODUCER, 0, 0, now);
    let _ =
        run.shard().append(&tp(), &batch, epoch, AppendOrigin::Client, Some(check), now).unwrap();
    // Different keys, so that the segments are not merged. Each has two records, and the marker
    // comes between two, because the last batch of a segment stays.
    for number in 0..9 {
        run.put(&format!("key-{number}"), ".".repeat(1_500));
    }
    let commit = EndTransactionMarker { is_commit: true, coordinator_epoch: 0, number: None };
    let end = marker(PRODUCER, 0, commit, now);
    let inside = run.reader().log_end();
    let _ = run.shard().append(&tp(), &end, epoch, AppendOrigin::Coordinator, None, now).unwrap();
    for key in ["a", "b", "c", "d", "e"] {
        run.put(key, ".".repeat(1_500));
    }
    compact_later(&mut run);
    compact_later(&mut run);
    assert_eq!(markers(&run), 0);
    let dir = first_dir(&run.disk);
    for entry in run.disk.list(&dir).unwrap() {
        let offset = entry.name.strip_suffix(".snapshot").map(|name| name.parse::<i64>().unwrap());
        if offset > Some(inside.0) {
            run.disk.remove(&format!("{dir}/{}", entry.name)).unwrap();
        }
    }
    assert!(snapshots(&run) > 0);
    // A truncation rebuilds the producers from the newest snapshot.
    let end = Offset(run.reader().log_end().0 - 1);
    let now = TimestampMs(run.now);
    let log = run.shard().log_mut(&tp()).unwrap();
    assert_eq!(log.destroy_from(end, now), Ok(end));
    assert_eq!(log.first_unstable_offset(end), None);
}
