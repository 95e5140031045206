//! Power failures and kills during compaction.

use varve_protocol::vocabulary::TimestampMs;
use varve_storage::SimDisk;
use varve_storage::config::LogConfig;

use super::model::{Run, config, few_keys, tp};
use crate::fixture::Random;

#[test]
fn survives_a_power_cut_at_every_sync() {
    let mut cuts = 0;
    for seed in 0..3 {
        let disk = SimDisk::new(seed);
        let mut run = Run::new(disk.clone()).unwrap();
        run.workload(seed, 60).unwrap();
        for nth in 0..disk.counts().syncs {
            let disk = SimDisk::new(seed);
            disk.power_cut_at_sync(nth);
            let Some(mut run) = Run::new(disk.clone()) else { continue };
            assert!(run.workload(seed, 60).is_none());
            for image in 0..3 {
                run.restart(disk.after_power_cut(image * 7919 + nth));
                if run.shard().log(&tp()).is_none() {
                    assert_eq!(run.durable, 0);
                    continue;
                }
                run.check(&format!("seed {seed}, sync {nth}, image {image}"));
                cuts += 1;
            }
        }
    }
    assert!(cuts > 300, "{cuts}");
}

/// A process is killed before the name of a compacted segment is durable. The next one removed the
/// replaced files first, and a power failure during its start then lost their records.
#[test]
fn survives_a_power_cut_during_the_start_after_a_kill() {
    let mut run = Run::with(SimDisk::new(0), few_keys(), config()).unwrap();
    for step in 0..40 {
        for key in 0..10 {
            run.append(vec![(format!("key-{key}"), Some(format!("{step:60}")))], false).unwrap();
        }
        run.flush().unwrap();
        run.now += 1_500;
        let now = TimestampMs(run.now);
        for job in run.shard().maintain(now) {
            run.shard().finish_maintenance(job.run()).unwrap();
        }
        let shard = run.shard.take();
        let disk = run.disk.clone();
        for (nth, image) in (0..8).flat_map(|nth| (0..4).map(move |image| (nth, image))) {
            run.disk = disk.after_kill();
            run.disk.power_cut_at_sync(nth);
            run.open();
            run.restart(run.disk.after_power_cut(image));
            run.check(&format!("step {step}, sync {nth}, image {image}"));
        }
        run.shard = shard;
        run.disk = disk;
    }
}

/// Kills and power failures interrupt rounds at any point while tombstones expire. No key gets an
/// older value back.
#[test]
fn interrupted_compaction_restores_no_older_value() {
    for seed in 0..60 {
        let config = LogConfig { delete_retention_ms: 2_000, ..config() };
        let mut run = Run::with(SimDisk::new(seed), few_keys(), config).unwrap();
        let mut random = Random(seed);
        run.append(vec![("first".to_owned(), None)], false).unwrap();
        run.flush().unwrap();
        for step in 0..120 {
            for _ in 0..random.below(12) {
                let key = format!("key-{}", random.below(150));
                let value = (random.below(3) > 0).then(|| format!("{step}{}", ".".repeat(60)));
                run.append(vec![(key, value)], false).unwrap();
            }
            run.flush().unwrap();
            if random.below(4) > 0 {
                run.maintain(1_500).unwrap();
                continue;
            }
            // Some of the jobs run. The process ends before the shard has received all results.
            run.now += 1_500;
            let now = TimestampMs(run.now);
            for job in run.shard().maintain(now) {
                let done = job.run();
                if random.below(2) == 0 {
                    run.shard().finish_maintenance(done).unwrap();
                }
            }
            let has_power = random.below(2) == 0;
            run.restart(if has_power {
                run.disk.after_kill()
            } else {
                run.disk.after_power_cut(seed)
            });
            run.check(&format!("seed {seed}, step {step}"));
        }
    }
}
