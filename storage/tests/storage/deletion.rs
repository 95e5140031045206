//! Deletes logs while jobs for them are in progress.

use varve_protocol::vocabulary::TimestampMs;
use varve_storage::config::{CleanupPolicy, LogConfig, ShardId};
use varve_storage::{Disk, LogShard, RealDisk, SimDisk};

use crate::fixture::shard::{append_batch, maintain};
use crate::fixture::{DESTROY, Fixture, Random, batch, partition, tiny_config, tiny_options};

const LOGS: i32 = 8;

/// At any point, a job may find that files and directories are missing. That must not cause an
/// error.
fn deletes_beside_jobs<D: Disk>(disk: D, seed: u64) {
    let mut random = Random(seed);
    let mut now = TimestampMs(1_000_000);
    let options = tiny_options();
    let (mut shard, _) = LogShard::open(disk.clone(), ShardId(0), options.clone(), now).unwrap();
    for turn in 0..120 {
        let number = i32::try_from(random.below(LOGS as u64)).unwrap();
        let tp = partition(number);
        if shard.log(&tp).is_none() {
            let compact = number % 3 == 0;
            let config = LogConfig {
                cleanup: CleanupPolicy { delete: !compact, compact },
                retention_ms: if number % 2 == 0 { 2_000 } else { -1 },
                ..tiny_config()
            };
            let _ = shard.create_log(tp, config).unwrap();
        }
        for _ in 0..random.below(6) {
            let bytes = usize::try_from(random.below(4_000)).unwrap();
            let batch = batch(random.next(), 2, bytes, None);
            let _ = append_batch(&mut shard, number, &batch, now).unwrap();
        }
        now.0 += i64::try_from(random.below(3_000)).unwrap();
        let flush = if turn % 3 == 0 { None } else { shard.take_flush() };
        let jobs = if turn % 2 == 0 { shard.maintain(now) } else { Vec::new() };
        let gone: Vec<_> = (0..LOGS)
            .filter(|_| random.below(3) == 0)
            .map(|number| (partition(number), DESTROY))
            .collect();
        // The deletion happens before, between or after the jobs.
        let at = usize::try_from(random.below(jobs.len() as u64 + 2)).unwrap();
        let mut done = Vec::new();
        for (position, job) in jobs.into_iter().enumerate() {
            if position == at {
                let _ = shard.remove_logs(&gone, TimestampMs(0));
            }
            done.push(job.run());
        }
        if at >= done.len() {
            let _ = shard.remove_logs(&gone, TimestampMs(0));
        }
        if let Some(flush) = flush {
            let _ = shard.finish_flush(flush.run()).unwrap();
        }
        for done in done {
            shard.finish_maintenance(done).unwrap();
        }
        assert_eq!(shard.failure(), None);
    }
    drop(shard);
    let (shard, report) = LogShard::open(disk, ShardId(0), options, now).unwrap();
    assert!(report.corrupt.is_empty(), "seed {seed}: {:?}", report.corrupt);
    assert_eq!(shard.failure(), None);
}

#[test]
fn logs_can_be_deleted_while_jobs_run() {
    for seed in 0..12 {
        deletes_beside_jobs(SimDisk::new(seed), seed);
        let dir = tempfile::tempdir().unwrap();
        deletes_beside_jobs(RealDisk::open(dir.path()).unwrap(), seed);
    }
}

/// Regression: jobs for a deleted log changed the partition's next log. That log got the start
/// offset, the producers and the prepared segment file of the deleted one.
#[test]
fn jobs_for_a_deleted_log_do_not_reach_the_next_one() {
    for seed in 0..60 {
        let mut random = Random(seed);
        let mut fixture = Fixture::with_log(seed);
        let mut fill = |fixture: &mut Fixture, batches| {
            for _ in 0..batches {
                fixture.write(0, 4, 100 + usize::try_from(random.below(300)).unwrap(), Some(7));
            }
        };
        fill(&mut fixture, 60 + seed);
        fixture.maintain(5_000).unwrap();
        fill(&mut fixture, 20);
        // Retention, a checkpoint with seals and snapshots, and space for the next segment.
        let config = LogConfig { retention_bytes: 10 << 10, ..tiny_config() };
        fixture.shard().log_mut(&partition(0)).unwrap().set_config(config);
        fixture.take_maintenance(5_000);
        assert!(fixture.maintenance.len() >= 2, "seed {seed}: {:?}", fixture.maintenance);
        fixture.delete(0).unwrap();
        fixture.create(0).unwrap();
        fill(&mut fixture, 30 + seed);
        let now_ms = fixture.now;
        maintain(fixture.shard(), now_ms);
        fixture.advance_start(0, 20).unwrap();
        fixture.run_maintenance().unwrap();
        fill(&mut fixture, 40);
        fixture.check("after the late jobs");
        fixture.truncate(0, fixture.logs[&0].end - 30).unwrap();
        fill(&mut fixture, 10);
        fixture.restart_after_power_cut(seed);
        fixture.check(&format!("seed {seed}, after a power cut"));
        let start = fixture.shard().log(&partition(0)).unwrap().log_start();
        assert_eq!(start.0, 20, "seed {seed}");
        fixture.adopt();
        fixture.check_duplicates("after a power cut");
    }
}

/// Regression: a reader that outlived its log kept all files of a deleted topic on the disk.
#[test]
fn a_reader_does_not_keep_the_files_of_a_deleted_log() {
    let mut fixture = Fixture::filled();
    let reader = fixture.reader(0);
    fixture.delete(0).unwrap();
    (0..3).for_each(|_| fixture.maintain(60_000).unwrap());
    assert_eq!(fixture.disk.list("p").unwrap().len(), 0);
    assert!(reader.read(reader.log_start(), 1 << 20, reader.log_end(), true).is_err());
}
