//! Tests of a follower's appends and truncations. Its log must be a byte-for-byte copy of the
//! leader's.

use bytes::Bytes;
use varve_protocol::records::{BatchError, BatchHeader};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs};
use varve_storage::config::ShardId;
use varve_storage::{AppendBatchesError, AppendOrigin, LogShard};

use crate::fixture::files::first_dir;
use crate::fixture::{Destroy, Fixture, batch, partition, read_all, tiny_options};

const NOW: TimestampMs = TimestampMs(10_000);

/// A batch at `base_offset`, as a leader of `epoch` has stored it.
fn fetched(base_offset: i64, count: i32, epoch: i32, producer: Option<(i64, i16, i32)>) -> Bytes {
    let stamp = u64::try_from(base_offset).unwrap();
    let batch = batch(stamp, count, 40, producer);
    let head = batch.stamped_header(Offset(base_offset), LeaderEpoch(epoch), None);
    [&head[..], &batch.records_bytes()[..]].concat().into()
}

fn append(fixture: &mut Fixture, batches: &[Bytes]) -> Result<i64, AppendBatchesError> {
    let records = Bytes::from(batches.concat());
    let appended = fixture.shard().append_batches(&partition(0), &records, NOW)?;
    assert_eq!(appended.batch_count, batches.len());
    Ok(appended.log_end.0)
}

fn ends(fixture: &mut Fixture) -> (i64, i64) {
    let log = fixture.shard().log(&partition(0)).unwrap();
    (log.durable_end().0, log.log_end().0)
}

fn flush(fixture: &mut Fixture) -> Vec<i64> {
    let Some(job) = fixture.shard().take_flush() else { return Vec::new() };
    let durable = fixture.shard().finish_flush(job.run()).unwrap();
    durable.into_iter().map(|(_, end)| end.0).collect()
}

#[test]
fn batches_stay_as_they_are_across_segments_and_gaps() {
    let mut fixture = Fixture::with_log(9);
    let mut batches = Vec::new();
    let mut base_offset = 0;
    for number in 0..200 {
        batches.push(fetched(base_offset, 5, number / 20, Some((7, 0, number * 5))));
        base_offset += if number % 9 == 0 { 40 } else { 5 };
    }
    let end = base_offset;
    for some in batches.chunks(37) {
        append(&mut fixture, some).unwrap();
    }
    assert_eq!(ends(&mut fixture), (0, end));
    assert_eq!(flush(&mut fixture), [end]);
    let check = |fixture: &mut Fixture| {
        let log = fixture.shard().log(&partition(0)).unwrap();
        assert!(log.reader().segment_count() > 2);
        assert_eq!(read_all(&log.reader()), batches);
        let epochs: Vec<i32> = log.reader().epochs().iter().map(|e| e.epoch.0).collect();
        assert_eq!(epochs, (0..10).collect::<Vec<_>>());
        let producers = log.producers();
        assert_eq!((producers.len(), producers[0].last_sequence), (1, 999));
    };
    check(&mut fixture);
    fixture.restart_after_power_cut(3);
    check(&mut fixture);
    // The follower has the producer's state, which it needs if it becomes the leader.
    let next = batch(1, 1, 10, Some((7, 0, 1000)));
    let epoch = LeaderEpoch(10);
    let appended =
        fixture.shard().append(&partition(0), &next, epoch, AppendOrigin::Client, None, NOW);
    assert_eq!(appended.unwrap().base_offset.0, end);
}

/// Regression: the first epoch began at its batch. As leader, this replica let a returning one keep
/// uncommitted records in the gap.
#[test]
fn the_first_epoch_covers_a_gap_at_the_log_start() {
    let mut fixture = Fixture::with_log(9);
    append(&mut fixture, &[fetched(7, 1, 3, None)]).unwrap();
    let end_of_older_epoch = |fixture: &mut Fixture| {
        fixture.shard().log(&partition(0)).unwrap().reader().end_offset_for_epoch(LeaderEpoch(2))
    };
    assert_eq!(end_of_older_epoch(&mut fixture), Some((LeaderEpoch(2), Offset(0))));
    assert_eq!(flush(&mut fixture), [8]);
    fixture.restart_after_power_cut(3);
    assert_eq!(end_of_older_epoch(&mut fixture), Some((LeaderEpoch(2), Offset(0))));
}

#[test]
fn the_first_epoch_covers_that_gap_after_the_loss_of_the_state_file() {
    let mut fixture = Fixture::with_log(9);
    for number in 0..200 {
        append(&mut fixture, &[fetched(7 + number * 5, 5, 3, None)]).unwrap();
    }
    flush(&mut fixture);
    fixture.advance_start(0, 1).unwrap();
    fixture.shard().close().unwrap();
    let disk = fixture.disk.after_kill();
    disk.flip_bit(&format!("{}/partition.state", first_dir(&disk)), 20, 1);
    let (shard, _) = LogShard::open(disk, ShardId(0), tiny_options(), NOW).unwrap();
    let reader = shard.log(&partition(0)).unwrap().reader();
    assert_eq!(reader.epoch_at(Offset(1)), Some(LeaderEpoch(3)));
}

#[test]
fn invalid_fetched_batches_are_rejected_together() {
    let mut fixture = Fixture::with_log(9);
    append(&mut fixture, &[fetched(0, 5, 3, None)]).unwrap();
    let good = fetched(5, 5, 3, None);
    let gap = |expected, found| {
        Err(AppendBatchesError::OffsetGap { expected: Offset(expected), found: Offset(found) })
    };
    assert_eq!(append(&mut fixture, &[fetched(4, 5, 3, None)]), gap(5, 4));
    assert_eq!(append(&mut fixture, &[good.clone(), fetched(9, 1, 3, None)]), gap(10, 9));
    let far = 5 + i64::from(i32::MAX);
    assert_eq!(append(&mut fixture, &[fetched(far, 1, 3, None)]), gap(5, far));
    let stale = append(&mut fixture, &[good.clone(), fetched(10, 1, 2, None)]);
    let latest = LeaderEpoch(3);
    let found = LeaderEpoch(2);
    assert_eq!(stale, Err(AppendBatchesError::StaleLeaderEpoch { latest, found }));
    let mut bent = good.to_vec();
    *bent.last_mut().unwrap() ^= 1;
    let rejected = append(&mut fixture, &[good.clone(), fetched(10, 1, 3, None), bent.into()]);
    let position = good.len() + fetched(10, 1, 3, None).len();
    assert!(
        matches!(rejected, Err(AppendBatchesError::Batch { position: at, source: BatchError::Crc { .. } }) if at == position),
        "{rejected:?}"
    );
    for len in 1..good.len() {
        let rejected = append(&mut fixture, &[good.slice(..len)]);
        let is_truncated = matches!(
            rejected,
            Err(AppendBatchesError::Batch { source: BatchError::Incomplete { .. }, .. })
        );
        assert!(is_truncated, "{len}: {rejected:?}");
    }
    assert_eq!(ends(&mut fixture).1, 5);
    assert_eq!(append(&mut fixture, &[good]), Ok(10));
}

#[test]
fn a_full_disk_keeps_what_lies_in_earlier_segments() {
    let mut fixture = Fixture::with_log(9);
    let batches: Vec<Bytes> = (0..400).map(|number| fetched(number * 5, 5, 0, None)).collect();
    fixture.disk.set_capacity(Some(fixture.disk.bytes_used() + (30 << 10)));
    assert_eq!(append(&mut fixture, &batches), Err(AppendBatchesError::DiskFull));
    let (_, end) = ends(&mut fixture);
    assert!(end > 0 && end < 2000, "{end}");
    assert_eq!(flush(&mut fixture), [end]);
    fixture.disk.set_capacity(None);
    assert_eq!(append(&mut fixture, &batches[usize::try_from(end / 5).unwrap()..]), Ok(2000));
    flush(&mut fixture);
    fixture.restart_after_power_cut(1);
    let reader = fixture.reader(0);
    assert_eq!(read_all(&reader), batches);
}

/// A flush that was taken before a truncation must not advance the durable end past the new log
/// end. Otherwise the leader would count records that the follower does not have.
#[test]
fn a_flush_in_flight_never_reports_past_a_truncation() {
    for is_reset in [false, true] {
        for runs_before in [false, true] {
            let mut fixture = Fixture::with_log(9);
            append(&mut fixture, &[fetched(0, 5, 0, None), fetched(5, 5, 0, None)]).unwrap();
            assert_eq!(flush(&mut fixture), [10]);
            append(&mut fixture, &[fetched(10, 5, 0, None), fetched(15, 5, 0, None)]).unwrap();
            let job = fixture.shard().take_flush().unwrap();
            let mut job = Some(job);
            let mut done = runs_before.then(|| job.take().unwrap().run());
            let log = fixture.shard().log_mut(&partition(0)).unwrap();
            let end = if is_reset {
                log.destroy_all(Offset(70), NOW).unwrap();
                70
            } else {
                assert_eq!(log.destroy_from(Offset(12), NOW), Ok(Offset(10)));
                10
            };
            assert_eq!(ends(&mut fixture), (end, end));
            append(&mut fixture, &[fetched(end, 3, 1, None)]).unwrap();
            let done = done.take().unwrap_or_else(|| job.take().unwrap().run());
            assert_eq!(fixture.shard().finish_flush(done).unwrap(), []);
            assert_eq!(ends(&mut fixture), (end, end + 3));
            for seed in 0..20 {
                let mut after =
                    Fixture::open(fixture.disk.after_power_cut(seed), tiny_options()).unwrap();
                let reader = after.shard().log(&partition(0)).unwrap().reader();
                assert!((end..=end + 3).contains(&reader.log_end().0));
                assert_eq!(reader.log_start().0, if is_reset { 70 } else { 0 });
                let kept = read_all(&reader);
                let last = kept.last().map(|batch| BatchHeader::parse(batch).unwrap());
                assert_eq!(last.map_or(end, |last| last.next_offset().0), reader.log_end().0);
            }
            assert_eq!(flush(&mut fixture), [end + 3]);
        }
    }
}

#[test]
fn ends_of_epochs_follow_kip_279() {
    let mut fixture = Fixture::with_log(9);
    for (base_offset, epoch) in [(10, 2), (20, 2), (30, 5)] {
        append(&mut fixture, &[fetched(base_offset, 5, epoch, None)]).unwrap();
    }
    let reader = fixture.reader(0);
    let end = |epoch| {
        let found = reader.end_offset_for_epoch(LeaderEpoch(epoch));
        found.map(|(epoch, offset)| (epoch.0, offset.0))
    };
    assert_eq!(end(5), Some((5, 35)));
    assert_eq!(end(4), Some((2, 30)));
    assert_eq!(end(2), Some((2, 30)));
    assert_eq!(end(1), Some((1, 0)));
    assert_eq!(end(6), None);
    assert_eq!(end(-1), None);
    let log = fixture.shard().log_mut(&partition(0)).unwrap();
    // The log ends with its last batch.
    assert_eq!(log.destroy_from(Offset(30), NOW), Ok(Offset(25)));
    let found = reader.end_offset_for_epoch(LeaderEpoch(2));
    assert_eq!(found, Some((LeaderEpoch(2), Offset(25))));
    assert_eq!(reader.end_offset_for_epoch(LeaderEpoch(5)), None);
}

#[test]
fn the_high_watermark_is_kept_lazily() {
    let mut fixture = Fixture::with_log(9);
    append(&mut fixture, &[fetched(0, 5, 0, None), fetched(5, 5, 0, None)]).unwrap();
    flush(&mut fixture);
    let log = fixture.shard().log_mut(&partition(0)).unwrap();
    assert_eq!(log.recovered_high_watermark(), Offset(0));
    log.note_high_watermark(Offset(7));
    fixture.maintain(20_000).unwrap();
    let log = fixture.shard().log_mut(&partition(0)).unwrap();
    log.note_high_watermark(Offset(9));
    for (disk, expected) in [(fixture.disk.after_power_cut(1), 7), (fixture.disk.after_kill(), 7)] {
        let mut after = Fixture::open(disk, tiny_options()).unwrap();
        let log = after.shard().log_mut(&partition(0)).unwrap();
        assert_eq!(log.recovered_high_watermark(), Offset(expected));
        log.destroy_from(Offset(5), NOW).unwrap();
        after.shard().close().unwrap();
        after.reopen().unwrap();
        let log = after.shard().log(&partition(0)).unwrap();
        assert_eq!(log.recovered_high_watermark(), Offset(5));
    }
    fixture.shard().close().unwrap();
    fixture.reopen().unwrap();
    let log = fixture.shard().log(&partition(0)).unwrap();
    assert_eq!(log.recovered_high_watermark(), Offset(9));
}

/// A leader that has lost its leadership before it wrote anything may follow a new leader, whose
/// log has batches of earlier epochs at these offsets (KAFKA-10706).
#[test]
fn epochs_without_records_are_cut_at_the_end() {
    for (count, is_empty) in [(5, false), (5, true)] {
        let mut fixture = Fixture::with_log(9);
        if !is_empty {
            append(&mut fixture, &[fetched(0, count, 0, None)]).unwrap();
        }
        let end = if is_empty { 0 } else { i64::from(count) };
        flush(&mut fixture);
        let log = fixture.shard().log_mut(&partition(0)).unwrap();
        log.assign_epoch(LeaderEpoch(2));
        let rejected = append(&mut fixture, &[fetched(end, 3, 0, None)]);
        assert!(matches!(rejected, Err(AppendBatchesError::StaleLeaderEpoch { .. })));
        let log = fixture.shard().log_mut(&partition(0)).unwrap();
        assert_eq!(log.destroy_from(Offset(end), NOW), Ok(Offset(end)));
        // There is nothing left to truncate, so nothing changes.
        assert_eq!(log.destroy_from(Offset(end + 9), NOW), Ok(Offset(end)));
        append(&mut fixture, &[fetched(end, 3, 0, None), fetched(end + 3, 1, 3, None)]).unwrap();
        assert_eq!(flush(&mut fixture), [end + 4]);
        for seed in 0..8 {
            let mut after =
                Fixture::open(fixture.disk.after_power_cut(seed), tiny_options()).unwrap();
            let reader = after.shard().log(&partition(0)).unwrap().reader();
            assert_eq!((reader.log_start().0, reader.log_end().0), (0, end + 4));
        }
    }
}
