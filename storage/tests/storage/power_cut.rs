//! Simulates power failures at every sync of random workloads. All acknowledged records survive.
//! The remaining records are in order, without gaps, and exactly as they were written. The log
//! accepts new records afterwards.

use varve_storage::{SimDisk, check};

use crate::fixture::{Fixture, Random, run, tiny_options};

fn workload(disk: &SimDisk, seed: u64, steps: u64) -> (Option<Fixture>, bool) {
    let mut options = tiny_options();
    if seed % 2 == 1 {
        options.page_cache_bytes_max = 4 << 10;
    }
    let Ok(mut fixture) = Fixture::open(disk.clone(), options) else { return (None, true) };
    let mut random = Random(seed);
    let cut = run(&mut fixture, &mut random, steps).is_err();
    (Some(fixture), cut)
}

fn survive(seed: u64, steps: u64) -> u64 {
    let disk = SimDisk::new(seed);
    let (fixture, cut) = workload(&disk, seed, steps);
    assert!(!cut);
    fixture.unwrap().check("without a cut");
    let syncs = disk.counts().syncs;
    let mut cuts = 0;
    for nth in 0..syncs {
        let context = format!("seed {seed}, sync {nth}");
        let disk = SimDisk::new(seed);
        disk.power_cut_at_sync(nth);
        let (fixture, cut) = workload(&disk, seed, steps);
        // The workload may end before it receives the result of its last job.
        assert!(cut || disk.is_off(), "{context} of {syncs}");
        let Some(mut fixture) = fixture else { continue };
        fixture.disk = disk.after_power_cut(nth);
        // The check must not report the result of a power failure as corruption either.
        let report = check(&fixture.disk, fixture.options.shard_count, |_| {}).unwrap();
        assert!(report.is_intact(), "{context}: {:#?}", report.problems);
        fixture.reopen().unwrap();
        fixture.check(&context);
        fixture.adopt();
        if std::env::var("VARVE_TRACE").is_ok() {
            eprintln!("{context}: {:?}", fixture.logs.keys());
        }
        fixture.check_duplicates(&context);
        fixture.check(&context);
        // The log continues, and survives a second power failure during that.
        let mut random = Random(seed ^ nth);
        let second = random.below(12);
        fixture.disk.power_cut_at_sync(second);
        let _ = run(&mut fixture, &mut random, 25);
        fixture.restart_after_power_cut(random.next());
        fixture.check(&format!("{context}, second cut at {second}"));
        cuts += 2;
    }
    cuts
}

#[test]
fn at_every_sync_of_many_workloads() {
    let seeds: u64 =
        std::env::var("VARVE_POWER_CUT_SEEDS").ok().and_then(|s| s.parse().ok()).unwrap_or(8);
    let first: u64 =
        std::env::var("VARVE_POWER_CUT_FIRST").ok().and_then(|s| s.parse().ok()).unwrap_or(0);
    let mut cuts = 0;
    for seed in first..first + seeds {
        cuts += survive(seed, 160);
        println!("seed {seed} done");
    }
    println!("{cuts} power cuts survived");
    assert!(cuts >= seeds * 100, "{cuts}");
}

/// Regression: after retention has removed a segment, the snapshot at its end is the only copy of
/// its producers' state. A power failure could remove the snapshot's name, although a later
/// checkpoint was complete.
#[test]
fn producers_outlive_their_batches() {
    for seed in 0..20 {
        let mut fixture = Fixture::with_log(seed);
        for segments in 2..4 {
            while fixture.reader(0).segment_count() < segments {
                fixture.append(0, 2, 1_000, Some(7)).unwrap();
            }
            // The appends are too large for the journal, so the names of the segments are synced
            // before the checkpoint.
            fixture.flush().unwrap();
            fixture.maintain(5_000).unwrap();
            if segments == 2 {
                fixture.advance_start(0, 1).unwrap();
            }
        }
        fixture.restart_after_power_cut(seed);
        fixture.adopt();
        let last_segment = fixture.logs[&0].end - 2;
        fixture.advance_start(0, last_segment).unwrap();
        for _ in 0..3 {
            fixture.maintain(10_000).unwrap();
        }
        fixture.truncate(0, last_segment).unwrap();
        fixture.append(0, 1, 10, Some(7)).unwrap();
    }
}
