//! When a round of compaction starts, pauses and ends.

use varve_protocol::vocabulary::{Offset, TimestampMs};
use varve_storage::config::{LogConfig, ShardId, ShardOptions};
use varve_storage::{
    Disk, DiskFile, LogShard, MaintenanceJob, OpenMode, SimDisk, check, list_set_aside,
};

use super::model::{Run, config, few_keys, tp};
use crate::fixture::files::{content, first_dir};
use crate::fixture::{Random, tiny_options};

/// Runs maintenance until a round of compaction is due. The returned jobs include that round.
fn until_compaction(run: &mut Run) -> Vec<MaintenanceJob<SimDisk>> {
    loop {
        run.now += 5_000;
        let now = TimestampMs(run.now);
        let jobs = run.shard().maintain(now);
        if jobs.iter().any(MaintenanceJob::is_heavy) {
            return jobs;
        }
        run.finish(jobs).unwrap();
    }
}

/// `log.cleaner.backoff.ms`: a shard that has found nothing to compact pauses for this time.
#[test]
fn compaction_rests_when_there_is_nothing_to_do() {
    let mut run = Run::new(SimDisk::new(6)).unwrap();
    let resting = LogConfig { compaction_backoff_ms: 60_000, ..config() };
    run.shard().log_mut(&tp()).unwrap().set_config(resting);
    run.maintain(1_000).unwrap();
    run.overwrite("key", 100);
    for _ in 0..5 {
        run.maintain(10_000).unwrap();
    }
    assert_eq!(run.records().len(), 100, "no compaction during the backoff");
    for _ in 0..5 {
        run.maintain(10_000).unwrap();
    }
    assert!(run.records().len() < 50, "it has compacted again");
}

/// Regression: all keys of a segment had to fit into memory, without a limit. A round must end
/// where the memory is full, and the next one must continue there, also after a restart.
#[test]
fn more_keys_than_fit_take_several_rounds() {
    const KEYS: u64 = 250;
    for restarts in [false, true] {
        let mut run = Run::with(SimDisk::new(1), few_keys(), config()).unwrap();
        let mut random = Random(7);
        for number in 0..4 * KEYS {
            let key = if number < KEYS { number } else { random.below(KEYS) };
            let value = format!("{number}{}", ".".repeat(40));
            run.append(vec![(format!("key-{key}"), Some(value))], false).unwrap();
            if number % 50 == 0 {
                run.flush().unwrap();
            }
        }
        run.flush().unwrap();
        for turn in 0..200 {
            run.maintain(5_000).unwrap();
            run.check(&format!("turn {turn}"));
            if restarts && turn % 7 == 0 {
                run.restart(run.disk.after_kill());
            }
        }
        // Only the active segment still has obsolete records, or makes other records obsolete.
        let found = run.records().len() as u64;
        assert!((KEYS..KEYS + 80).contains(&found), "{found} records of {KEYS} keys");
    }
}

/// Regression: a shutdown waited until the current segment was rewritten, which takes long for a
/// large one.
#[test]
fn a_round_ends_when_the_shard_is_about_to_close() {
    let mut run = Run::new(SimDisk::new(1)).unwrap();
    run.overwrite("key", 100);
    let jobs = until_compaction(&mut run);
    let before = run.records().len();
    run.shard().stop_compaction();
    run.finish(jobs).unwrap();
    for _ in 0..4 {
        run.maintain(60_000).unwrap();
    }
    assert_eq!(run.records().len(), before);
    run.shard().close().unwrap();
}

/// Regression: a round filled the queue of the disk, and delayed acknowledgements.
#[test]
fn a_round_takes_turns_with_other_readers_while_records_are_committed() {
    const RECORD_BYTES: usize = 16 << 10;
    const SEGMENT_RECORDS: usize = 32;
    let config = LogConfig {
        segment_bytes: u32::try_from(SEGMENT_RECORDS * (RECORD_BYTES + 200)).unwrap(),
        ..config()
    };
    let options = ShardOptions {
        journal_file_bytes: 1 << 20,
        compaction_slice_bytes_max: 32 << 20,
        ..tiny_options()
    };
    let mut run = Run::with(SimDisk::new(1), options, config).unwrap();
    for _ in 0..=SEGMENT_RECORDS {
        run.put("key", ".".repeat(RECORD_BYTES));
    }
    let jobs = until_compaction(&mut run);
    run.put("key", String::new());
    run.flush().unwrap();
    let before = run.disk.counts().bytes_loaded;
    run.finish(jobs).unwrap();
    // The segment is read twice: for its keys, and to rewrite it.
    let loaded = run.disk.counts().bytes_loaded - before;
    assert_eq!(loaded as usize / (SEGMENT_RECORDS * RECORD_BYTES), 2);
}

/// Regression: a panic in a round ended the process, and nothing reported a failed round.
#[test]
fn a_round_that_panics_is_reported_and_repeated_later() {
    let options = ShardOptions {
        journal_file_bytes: 1 << 20,
        compaction_slice_bytes_max: 32 << 20,
        ..tiny_options()
    };
    let config = LogConfig { segment_bytes: 128 << 10, ..config() };
    let mut run = Run::with(SimDisk::new(1), options, config).unwrap();
    for _ in 0..10 {
        run.put("key", ".".repeat(16 << 10));
    }
    let mut failures = Vec::new();
    run.disk.panic_at_next_cold_read();
    for job in until_compaction(&mut run) {
        let done = job.run();
        failures.extend(done.compaction_failure());
        run.shard().finish_maintenance(done).unwrap();
    }
    assert_eq!(failures, [(tp(), "the job panicked, which is a bug: simulated bug".to_owned())]);
    run.maintain(30_000).unwrap();
    assert_eq!(run.shard().failed_compaction_count(), 1);
    assert_eq!(run.records().len(), 10, "no round during the backoff");
    for _ in 0..10 {
        run.maintain(10_000).unwrap();
    }
    assert_eq!(run.shard().failed_compaction_count(), 0);
    assert!(run.records().len() < 10);
}

/// Regression: `max.compaction.lag.ms` passed once until the segment was closed, and once more from
/// its newest record. It counts from the oldest record, also across a restart.
#[test]
fn the_compaction_lag_is_a_deadline() {
    for restarts in [false, true] {
        let config = LogConfig {
            segment_bytes: 1 << 20,
            segment_ms: 30_000,
            min_cleanable_dirty_ratio: 2.0,
            max_compaction_lag_ms: 60_000,
            ..config()
        };
        let mut run = Run::with(SimDisk::new(1), tiny_options(), config).unwrap();
        run.overwrite("key", 2);
        let mut seconds = 0;
        while run.records().contains_key(&0) && seconds < 200 {
            run.put(&format!("other-{seconds}"), String::new());
            run.maintain(1_000).unwrap();
            seconds += 1;
            if restarts && seconds == 50 {
                run.restart(run.disk.after_kill());
            }
        }
        assert!((60..=63).contains(&seconds), "{seconds} s");
    }
}

#[test]
fn no_round_starts_while_the_clock_is_not_trusted() {
    let mut run = Run::new(SimDisk::new(1)).unwrap();
    run.overwrite("key", 100);
    for (is_trusted, is_compacted) in [(false, false), (true, true)] {
        let now = TimestampMs(run.now);
        run.shard().set_clock_trusted(is_trusted, now);
        run.compact();
        assert_eq!(run.records().len() < 100, is_compacted);
    }
}

/// Regression: compaction skipped batches that were larger than its memory, but removed the
/// tombstones of their keys.
#[test]
fn a_batch_that_is_larger_than_the_memory_is_compacted() {
    let mut run = Run::with(SimDisk::new(2), few_keys(), config()).unwrap();
    let large = |key: &str| (key.to_owned(), Some(".".repeat(100_000)));
    run.append(vec![large("deleted"), large("kept")], false).unwrap();
    run.append(vec![("deleted".to_owned(), None)], false).unwrap();
    run.overwrite("other", 60);
    run.compact();
    let values = run.records().into_values().filter(|(_, value)| value.is_some());
    let keys: Vec<_> = values.map(|(key, _)| key).filter(|key| key != "other").collect();
    assert_eq!(keys, ["kept"]);
}

/// Regression: a segment from a backup brought back keys whose tombstones were gone, and aborted
/// records whose markers were gone.
#[test]
fn a_segment_from_before_a_compaction_is_set_aside() {
    let mut run = Run::new(SimDisk::new(2)).unwrap();
    run.overwrite("key", 60);
    let path = format!("{}/{:020}.log", first_dir(&run.disk), 0);
    let old = content(&run.disk, &path);
    run.compact();
    let disk = run.disk.after_kill();
    disk.open(&path, OpenMode::Replace).unwrap().write_at(0, &[&old]).unwrap();
    let problems = check(&disk, 1, |_| {}).unwrap().problems;
    assert!(problems.iter().any(|problem| problem.what.contains("old copy")), "{problems:?}");
    let now = TimestampMs(run.now);
    let (shard, _) = LogShard::open(disk.clone(), ShardId(0), tiny_options(), now).unwrap();
    assert_eq!(shard.log(&tp()).unwrap().first_unreadable(Offset(0)), Some(Offset(0)));
    assert_eq!(list_set_aside(&disk).unwrap().len(), 1);
}
