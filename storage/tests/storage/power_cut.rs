//! Simulates power failures at every sync of random workloads. All acknowledged records survive.
//! The remaining records are in order, without gaps, and exactly as they were written. The log
//! accepts new records afterwards.

use varve_storage::{SimDisk, check};

use crate::world::{Random, World, partition, run, tiny_options};

fn workload(disk: &SimDisk, seed: u64, steps: u64) -> (Option<World>, bool) {
    let mut options = tiny_options();
    if seed % 2 == 1 {
        options.page_cache_bytes_max = 4 << 10;
    }
    let Ok(mut world) = World::open(disk.clone(), options) else { return (None, true) };
    let mut random = Random(seed);
    let cut = run(&mut world, &mut random, steps).is_err();
    (Some(world), cut)
}

fn survive(seed: u64, steps: u64) -> u64 {
    let disk = SimDisk::new(seed);
    let (world, cut) = workload(&disk, seed, steps);
    assert!(!cut);
    world.unwrap().check("without a cut");
    let syncs = disk.counts().syncs;
    let mut cuts = 0;
    for nth in 0..syncs {
        let context = format!("seed {seed}, sync {nth}");
        let disk = SimDisk::new(seed);
        disk.power_cut_at_sync(nth);
        let (world, cut) = workload(&disk, seed, steps);
        // The workload may end before it receives the result of its last job.
        assert!(cut || disk.is_off(), "{context} of {syncs}");
        let Some(mut world) = world else { continue };
        world.disk = disk.after_power_cut(nth);
        // The check must not report the result of a power failure as corruption either.
        let report = check(&world.disk, world.options.shard_count, |_| {}).unwrap();
        assert!(report.is_intact(), "{context}: {:#?}", report.problems);
        world.reopen().unwrap();
        world.check(&context);
        world.adopt();
        if std::env::var("VARVE_TRACE").is_ok() {
            eprintln!("{context}: {:?}", world.logs.keys());
        }
        world.check_duplicates(&context);
        world.check(&context);
        // The log continues, and survives a second power failure during that.
        let mut random = Random(seed ^ nth);
        let second = random.below(12);
        world.disk.power_cut_at_sync(second);
        let _ = run(&mut world, &mut random, 25);
        world.disk = world.disk.after_power_cut(random.next());
        world.reopen().unwrap();
        world.check(&format!("{context}, second cut at {second}"));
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
        let mut world = World::open(SimDisk::new(seed), tiny_options()).unwrap();
        world.create(0).unwrap();
        for segments in 2..4 {
            while world.shard().log(&partition(0)).unwrap().reader().segment_count() < segments {
                world.append(0, 2, 1_000, Some(7)).unwrap();
            }
            // The appends are too large for the journal, so the names of the segments are synced
            // before the checkpoint.
            world.flush().unwrap();
            world.maintain(5_000).unwrap();
            if segments == 2 {
                world.advance_start(0, 1).unwrap();
            }
        }
        world.disk = world.disk.after_power_cut(seed);
        world.reopen().unwrap();
        world.adopt();
        let last_segment = world.logs[&0].end - 2;
        world.advance_start(0, last_segment).unwrap();
        for _ in 0..3 {
            world.maintain(10_000).unwrap();
        }
        world.truncate(0, last_segment).unwrap();
        world.append(0, 1, 10, Some(7)).unwrap();
    }
}
