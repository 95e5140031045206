//! Restarts with changed settings, interrupted by a power failure at any sync. No acknowledged
//! record is lost, whatever the settings of the next start are.

use varve_protocol::vocabulary::{BrokerEpoch, TimestampMs};
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::config::{ShardId, ShardOptions};
use varve_storage::{LogShard, SimDisk};

use crate::fixture::files::first_dir;
use crate::fixture::{Fixture, Random, partition, run, tiny_options};

/// All options that may change between two starts.
fn changed_options() -> Vec<(&'static str, ShardOptions)> {
    let usual = tiny_options();
    let of_journal = |journal_file_bytes| ShardOptions { journal_file_bytes, ..tiny_options() };
    vec![
        ("a larger journal", of_journal(usual.journal_file_bytes * 2)),
        ("a smaller journal", of_journal(usual.journal_file_bytes / 2)),
        ("a journal without room for a flush", of_journal(4_096 + 100)),
        ("no journal", ShardOptions { journal_append_bytes_max: 0, ..usual.clone() }),
        ("small flushes", ShardOptions { small_flush_bytes_max: 0, ..usual.clone() }),
        ("other steps", ShardOptions { allocation_step_bytes_max: 4_096, ..usual.clone() }),
        ("more open files", ShardOptions { open_files_max: 1_000, ..usual.clone() }),
        ("another broker epoch", ShardOptions { broker_epoch: Some(BrokerEpoch(7)), ..usual }),
    ]
}

fn open(disk: &SimDisk, options: &ShardOptions) -> bool {
    let opened = LogShard::open(disk.clone(), ShardId(0), options.clone(), TimestampMs(50_000));
    assert!(opened.is_ok() || disk.is_off(), "{:?}", opened.err());
    opened.is_ok()
}

/// Regression: a start with another journal size replaced the journal files before their entries
/// were written to the segments.
#[test]
fn changed_settings_lose_nothing_when_the_start_is_interrupted() {
    let mut cuts = 0;
    for seed in 0..6 {
        let mut fixture = Fixture::open(SimDisk::new(seed), tiny_options()).unwrap();
        run(&mut fixture, &mut Random(seed), 60 + 20 * seed).unwrap();
        fixture.flush().unwrap();
        let crashed = fixture.disk.after_power_cut(seed);
        let models = fixture.logs.clone();
        let deleted = fixture.deleted.clone();
        for (what, options) in changed_options() {
            for nth in 0.. {
                let context = format!("seed {seed}, {what}, sync {nth}");
                let disk = crashed.after_kill();
                disk.power_cut_at_sync(nth);
                let is_over = open(&disk, &options) && !disk.is_off();
                fixture.logs = models.clone();
                fixture.deleted = deleted.clone();
                fixture.disk = disk.after_power_cut(nth);
                // Some restarts use the previous settings again.
                let is_back = nth % 2 == 1;
                fixture.options = if is_back { tiny_options() } else { options.clone() };
                fixture.reopen().unwrap();
                fixture.check(&context);
                cuts += 1;
                if is_over {
                    break;
                }
            }
        }
    }
    assert!(cuts > 200, "only {cuts} starts were interrupted");
}

/// A log with many producers writes a snapshot at every checkpoint. Regression: the snapshots of
/// earlier checkpoints stayed until retention removed their segment.
#[test]
fn a_checkpoint_replaces_the_snapshot_of_the_previous_one() {
    use varve_storage::Disk;
    let mut fixture = Fixture::with_log(1);
    for producer in 0..40 {
        fixture.write(0, 1, 10, Some(producer));
        fixture.maintain(5_000).unwrap();
    }
    assert_eq!(fixture.reader(0).segment_count(), 1);
    let dir = first_dir(&fixture.disk);
    let files = fixture.disk.list(&dir).unwrap();
    let snapshots = files.iter().filter(|file| file.name.ends_with(".snapshot"));
    assert_eq!(snapshots.count(), 1);
    fixture.reopen().unwrap();
    assert_eq!(fixture.shard().log(&partition(0)).unwrap().producers().len(), 40);
}

/// Regression: each checkpoint wrote all producers of a log again, however few had written.
#[test]
fn a_checkpoint_writes_only_the_changed_producers_of_a_large_log() {
    use varve_storage::Disk;
    let mut fixture = Fixture::open(SimDisk::new(1), tiny_options()).unwrap();
    fixture.config.segment_bytes = 1 << 20;
    fixture.create(0).unwrap();
    for producer in 0..900 {
        fixture.append(0, 1, 10, Some(producer)).unwrap();
    }
    fixture.flush().unwrap();
    fixture.maintain(5_000).unwrap();
    for producer in [3, 900, 3] {
        fixture.write(0, 1, 10, Some(producer));
        fixture.maintain(5_000).unwrap();
    }
    let dir = first_dir(&fixture.disk);
    let files = fixture.disk.list(&dir).unwrap();
    let names = files.iter().map(|file| file.name.as_str());
    let snapshots = Vec::from_iter(names.filter(|name| name.ends_with(".snapshot")));
    assert_eq!(snapshots, ["00000000000000000900.snapshot"]);

    let producers = |fixture: &mut Fixture| fixture.shard().log(&partition(0)).unwrap().producers();
    let mut expected = producers(&mut fixture);
    fixture.reopen().unwrap();
    assert_eq!(producers(&mut fixture), expected);

    // A replay restores everything but the times of the last writes.
    fixture.disk.remove(&format!("{dir}/producers.changes")).unwrap();
    fixture.reopen().unwrap();
    let mut replayed = producers(&mut fixture);
    replayed.iter_mut().chain(&mut expected).for_each(|producer| producer.last_write_ms = 0);
    assert_eq!(replayed, expected);
}

#[test]
fn a_snapshot_and_its_changes_restore_the_producers_after_a_power_failure() {
    let producers = |fixture: &mut Fixture| fixture.shard().log(&partition(0)).unwrap().producers();
    for seed in 0..6 {
        let mut random = Random(seed);
        let mut write_some = |fixture: &mut Fixture| {
            for _ in 0..=random.below(5) {
                fixture.write(0, 1, 10, Some(i64::try_from(random.below(1_200)).unwrap()));
            }
        };
        let mut fixture = Fixture::open(SimDisk::new(seed), tiny_options()).unwrap();
        fixture.config.segment_bytes = 1 << 20;
        fixture.create(0).unwrap();
        for producer in 0..900 {
            fixture.append(0, 1, 10, Some(producer)).unwrap();
        }
        fixture.flush().unwrap();
        fixture.maintain(5_000).unwrap();
        for _ in 0..=seed {
            write_some(&mut fixture);
            fixture.maintain(5_000).unwrap();
        }
        let has_later_batches = seed % 2 == 1;
        if has_later_batches {
            write_some(&mut fixture);
        }

        let mut expected = producers(&mut fixture);
        fixture.restart_after_power_cut(seed);
        let mut recovered = producers(&mut fixture);
        if has_later_batches {
            // Recovery replays them, which restores no times of writes.
            let all = recovered.iter_mut().chain(&mut expected);
            all.for_each(|producer| producer.last_write_ms = 0);
        }
        let difference = recovered.iter().zip(&expected).find(|(found, known)| found != known);
        assert!(recovered == expected, "producers survive a crash: seed {seed}, {difference:?}");
    }
}

#[test]
fn ignored_producer_changes_are_found() {
    sabotage::assert_found(
        Sabotage::IgnoreProducerChanges,
        a_snapshot_and_its_changes_restore_the_producers_after_a_power_failure,
        "producers survive a crash",
    );
}
