//! Damage to the files of a shard never prevents its start. The logs keep every intact record, and
//! are in doubt wherever a confirmed record may be missing.

use varve_protocol::vocabulary::{BrokerEpoch, LeaderEpoch, Offset, TimestampMs};
use varve_storage::config::{LogConfig, ShardId, ShardOptions};
use varve_storage::{
    AppendOrigin, Disk, DiskFault, DiskFile, Doubt, LogShard, OpenMode, SetAsideReason, SimDisk,
    check, dump_records, list_set_aside, mark_restored,
};

use crate::fixture::files::{content, first_dir, segments};
use crate::fixture::shard::maintain;
use crate::fixture::{
    Destroy, Fixture, Random, batch, partition, read_all, run, tiny_config, tiny_options,
};

const NOW: TimestampMs = TimestampMs(90_000);
const CHECKPOINTS: [&str; 2] = ["shard-0/checkpoint", "shard-0/checkpoint-copy"];
const DAMAGED: Option<Doubt> = Some(Doubt::Damaged);
const JUMPS_AT: u64 = 1024;

fn open(disk: &SimDisk) -> LogShard<SimDisk> {
    LogShard::open(disk.clone(), ShardId(0), tiny_options(), NOW).unwrap().0
}

/// The number of batches of a log, and its doubt.
fn state(shard: &LogShard<SimDisk>, number: i32) -> (usize, Option<Doubt>) {
    let log = shard.log(&partition(number)).unwrap();
    (read_all(&log.reader()).len(), log.doubt())
}

fn clear(shard: &mut LogShard<SimDisk>) {
    let tps: Vec<_> = shard.logs().map(|log| log.partition()).collect();
    tps.iter().for_each(|tp| shard.clear_doubt(tp));
    shard.clear_shard_doubt();
    maintain(shard, NOW.0);
}

fn replace(disk: &SimDisk, path: &str, content: &[u8]) {
    let file = disk.open(path, OpenMode::Replace).unwrap();
    file.write_at(0, &[content]).unwrap();
    file.sync().unwrap();
}

/// A disk after a power failure. Log 0 has one batch and log 1 has three, all only in the journal.
/// Also returns the journal file, and the end of its last batch.
fn journalled() -> (SimDisk, &'static str, u64) {
    let mut fixture = Fixture::with_log(3);
    fixture.create(1).unwrap();
    fixture.shard().close().unwrap();
    let before = fixture.disk.after_kill();
    for number in [0, 1, 1, 1] {
        fixture.write(number, 2, 150, None);
    }
    let path = "shard-0/journal-1";
    let journal = content(&fixture.disk, path);
    replace(&before, path, &journal);
    let end = journal.windows(8).rposition(|bytes| bytes == b"........").unwrap() + 8;
    (before, path, end as u64)
}

#[test]
fn damage_to_any_byte_of_the_journal_loses_no_record_without_doubt() {
    let (intact, path, end) = journalled();
    let shard = open(&intact.after_kill());
    assert_eq!((state(&shard, 0), state(&shard, 1)), ((1, None), (3, None)));
    let check = |disk: &SimDisk, context: &str| {
        let shard = open(disk);
        for (number, log_end) in [(0, 2), (1, 6)] {
            let log = shard.log(&partition(number)).unwrap();
            assert!(log.doubt().is_some() || log.log_end() == Offset(log_end), "{context}");
        }
    };
    let bytes = content(&intact, path);
    for position in 4096..end {
        let disk = intact.after_kill();
        disk.flip_bit(path, position, 2);
        check(&disk, &format!("bit at {position}"));
    }
    for position in (0..usize::try_from(end).unwrap()).step_by(512) {
        let short = intact.after_kill();
        let zeroed = intact.after_kill();
        replace(&short, path, &bytes[..position]);
        check(&short, &format!("shortened to {position}"));
        replace(&zeroed, path, &[&bytes[..position], &vec![0; bytes.len() - position]].concat());
        check(&zeroed, &format!("zeros from {position}"));
    }
    intact.remove(path).unwrap();
    assert_eq!(state(&open(&intact), 1), (0, DAMAGED));
}

#[test]
fn a_corrupt_entry_does_not_cost_the_records_of_other_logs() {
    let (disk, path, _) = journalled();
    disk.flip_bit(path, 4096 + 200, 1);
    let mut shard = open(&disk);
    assert_eq!((state(&shard, 0), state(&shard, 1)), ((0, DAMAGED), (3, DAMAGED)));
    clear(&mut shard);
    assert_eq!(state(&open(&disk.after_power_cut(1)), 1), (3, None));
}

/// The start destroys the evidence, so it must store the doubt first.
#[test]
fn doubt_survives_a_power_failure_at_every_sync_of_the_start() {
    let (torn_journal, path, end) = journalled();
    let lost_journal = torn_journal.after_kill();
    let torn_segment = torn_journal.after_kill();
    torn_journal.flip_bit(path, end - 1, 0);
    lost_journal.lose_file(path);
    let segment = format!("{}/{:020}.log", first_dir(&torn_segment), 0);
    replace(&torn_segment, &segment, &[content(&torn_segment, &segment), vec![7; 900]].concat());
    let torn = Some(Doubt::TornEnd);
    for (damaged, doubts) in
        [(torn_journal, [torn; 2]), (lost_journal, [DAMAGED; 2]), (torn_segment, [torn, None])]
    {
        for nth in 0.. {
            let disk = damaged.after_kill();
            disk.power_cut_at_sync(nth);
            let is_over = LogShard::open(disk.clone(), ShardId(0), tiny_options(), NOW).is_ok();
            for seed in 0..4 {
                let disk = disk.after_power_cut(seed);
                let mut shard = open(&disk);
                assert_eq!([state(&shard, 0).1, state(&shard, 1).1], doubts, "sync {nth}");
                clear(&mut shard);
                assert_eq!(state(&open(&disk.after_power_cut(seed)), 0).1, None, "sync {nth}");
            }
            if is_over {
                break;
            }
        }
    }
}

/// The journal files contain leftovers of earlier laps and runs.
#[test]
fn a_kill_raises_no_doubt() {
    for seed in 0..6 {
        let mut fixture = Fixture::open(SimDisk::new(seed), tiny_options()).unwrap();
        for round in 0..8 {
            run(&mut fixture, &mut Random(seed * 8 + round), 60).unwrap();
            fixture.disk = fixture.disk.after_kill();
            fixture.reopen().unwrap();
            fixture.check(&format!("seed {seed}, round {round}"));
            fixture.adopt();
            assert_eq!(fixture.shard().shard_doubt(), None, "seed {seed}");
            assert!(fixture.shard().logs().all(|log| log.doubt().is_none()), "seed {seed}");
        }
    }
}

#[test]
fn one_copy_of_the_checkpoint_is_enough_and_restores_the_other() {
    let mut fixture = Fixture::filled();
    let old = content(&fixture.disk, CHECKPOINTS[0]);
    for _ in 0..40 {
        fixture.write(0, 10, 60, Some(7));
        fixture.maintain(1_000).unwrap();
    }
    for fault in ["flipped", "missing", "old"] {
        let disk = fixture.disk.after_kill();
        for path in CHECKPOINTS {
            match fault {
                "flipped" => disk.flip_bit(path, 60, 1),
                "missing" => disk.remove(path).unwrap(),
                _ => replace(&disk, path, &old),
            }
            assert_eq!(state(&open(&disk), 0), (80, None), "{path} is {fault}");
        }
    }
}

/// The journal still has entries of segments that were removed long ago.
#[test]
fn a_start_without_a_checkpoint_recovers_from_the_segments() {
    for seed in 0..24 {
        let mut fixture = Fixture::open(SimDisk::new(seed), tiny_options()).unwrap();
        fixture.has_retention = seed % 2 == 0;
        for round in 0..3 {
            fixture.reopen().unwrap();
            fixture.adopt();
            run(&mut fixture, &mut Random(seed * 3 + round), 70).unwrap();
            fixture.flush().unwrap();
        }
        let disk = fixture.disk.after_power_cut(seed);
        let intact = open(&disk.after_kill());
        disk.flip_bit(CHECKPOINTS[0], 40, 0);
        disk.remove(CHECKPOINTS[1]).unwrap();
        let shard = open(&disk);
        for expected in intact.logs().filter(|log| log.log_end() > log.log_start()) {
            let log = shard.log(&expected.partition()).unwrap();
            assert_eq!((log.log_end(), log.doubt()), (expected.log_end(), DAMAGED), "seed {seed}");
            assert!(
                read_all(&log.reader()).ends_with(&read_all(&expected.reader())),
                "seed {seed}"
            );
        }
    }
}

/// Regression: everything after the flipped bit counted as a torn end, and was deleted.
#[test]
fn a_start_without_a_checkpoint_sets_aside_what_follows_a_corrupt_batch() {
    let disk = Fixture::filled().disk.after_kill();
    disk.flip_bit(&format!("{}/{:020}.log", first_dir(&disk), 0), 5_000, 0);
    disk.lose_file("shard-0");
    assert_eq!(state(&open(&disk), 0), (1, DAMAGED));
    let mut records = 0;
    for path in list_set_aside(&disk).unwrap().remove(0).files {
        let dumped = dump_records(&disk, &path, |_, _| {
            records += 1;
            true
        });
        dumped.unwrap();
    }
    assert_eq!(records, 380);
}

#[test]
fn an_unreadable_sector_in_any_file_of_the_shard_does_not_prevent_its_start() {
    let (intact, journal, _) = journalled();
    for (path, sector, expected) in [
        (CHECKPOINTS[0], 0, (3, None)),
        (CHECKPOINTS[1], 0, (3, None)),
        (journal, 0, (3, DAMAGED)),
        (journal, 30, (3, DAMAGED)),
    ] {
        let disk = intact.after_kill();
        disk.inject_fault(path, DiskFault::Unreadable { sector }, true);
        let mut shard = open(&disk);
        assert_eq!(state(&shard, 1), expected, "{path}, sector {sector}");
        clear(&mut shard);
        assert!(check(&disk, 1, |_| {}).unwrap().problems.is_empty(), "{path}, sector {sector}");
    }
}

#[test]
fn a_lost_shard_puts_later_logs_in_doubt_until_the_broker_clears_it() {
    let (disk, ..) = journalled();
    disk.remove("shard-0").unwrap();
    disk.remove("p").unwrap();
    let _ = open(&disk).create_log(partition(0), tiny_config()).unwrap();
    let disk = disk.after_kill();
    let mut shard = open(&disk);
    let _ = shard.create_log(partition(1), tiny_config()).unwrap();
    shard.clear_shard_doubt();
    let _ = shard.create_log(partition(2), tiny_config()).unwrap();
    shard.close().unwrap();
    let shard = open(&disk.after_power_cut(1));
    assert_eq!([0, 1, 2].map(|number| state(&shard, number).1), [DAMAGED, DAMAGED, None]);
}

/// A crash before the first maintenance made the logs of a new disk count as damaged. An eligible
/// replica then gave up its intact log. The doubt of a new shard ends before it creates logs.
#[test]
fn a_crash_does_not_bring_back_the_doubt_of_a_new_shard() {
    let disk = SimDisk::new(1);
    let mut shard = open(&disk);
    assert_eq!(shard.shard_doubt(), DAMAGED);
    shard.on_complete().unwrap();
    for seed in 0..20 {
        assert!(open(&disk.after_power_cut(seed)).shard_doubt() < DAMAGED, "seed {seed}");
    }
    let _ = shard.create_log(partition(0), tiny_config()).unwrap();
    assert_eq!(state(&open(&disk.after_kill()), 0), (0, None));
}

/// A log in doubt, a running checkpoint or a full disk delayed the end of the shard's doubt. After
/// a crash, later logs counted as damaged. They are created only when that end is durable.
#[test]
fn a_log_that_is_created_without_doubt_is_not_damaged_after_a_crash() {
    let obstacles: [fn(&mut LogShard<SimDisk>, &SimDisk); 4] = [
        |shard, _| {
            let _ = shard.create_log(partition(0), tiny_config()).unwrap();
            shard.on_complete().unwrap();
            assert!(shard.create_log(partition(1), tiny_config()).is_err());
            assert!(shard.is_creation_delayed() && shard.is_maintenance_due());
            maintain(shard, NOW.0);
        },
        |shard, _| {
            shard.on_complete().unwrap();
            // The marker of a missing log raises the doubt of the shard.
            shard.raise_doubt(&[partition(2)], Doubt::Damaged).unwrap();
            shard.on_complete().unwrap();
        },
        |shard, _| {
            shard.raise_shard_doubt(Doubt::Damaged).unwrap();
            let jobs = shard.maintain(NOW);
            shard.on_complete().unwrap();
            assert!(shard.is_creation_delayed());
            assert!(shard.create_log(partition(1), tiny_config()).is_err());
            for job in jobs {
                shard.finish_maintenance(job.run()).unwrap();
            }
            // That checkpoint still has the doubt.
            assert!(shard.is_creation_delayed() && shard.is_maintenance_due());
            maintain(shard, NOW.0);
        },
        |shard, disk| {
            shard.raise_shard_doubt(Doubt::Damaged).unwrap();
            disk.set_capacity(Some(disk.bytes_used()));
            shard.on_complete().unwrap();
            disk.set_capacity(None);
            assert!(shard.create_log(partition(1), tiny_config()).is_err());
            maintain(shard, NOW.0 + 1_000);
        },
    ];
    for (index, complete) in obstacles.into_iter().enumerate() {
        let disk = SimDisk::new(1);
        let mut shard = open(&disk);
        complete(&mut shard, &disk);
        assert!(!shard.is_creation_delayed(), "{index}");
        let _ = shard.create_log(partition(1), tiny_config()).unwrap();
        for seed in 0..20 {
            let found = open(&disk.after_power_cut(seed));
            assert!(found.shard_doubt() < DAMAGED, "{index}, seed {seed}");
        }
        assert_eq!(state(&open(&disk.after_kill()), 1), (0, None), "{index}");
    }
}

#[test]
fn raised_doubt_is_durable_on_return() {
    let (disk, ..) = journalled();
    let mut shard = open(&disk);
    shard.raise_doubt(&[partition(1)], Doubt::Damaged).unwrap();
    let found = open(&disk.after_power_cut(1));
    assert_eq!(
        (state(&found, 0).1, state(&found, 1).1, found.shard_doubt()),
        (None, DAMAGED, None)
    );
    shard.raise_shard_doubt(Doubt::TornEnd).unwrap();
    let found = open(&disk.after_power_cut(1));
    assert_eq!((state(&found, 0).1, state(&found, 1).1), (Some(Doubt::TornEnd), DAMAGED));
}

#[test]
fn an_old_or_restored_copy_is_in_doubt() {
    let start = |disk: &SimDisk, epoch, epoch_min| {
        let [broker_epoch, broker_epoch_min] = [epoch, epoch_min].map(BrokerEpoch::from_wire);
        let options = ShardOptions { broker_epoch, broker_epoch_min, ..tiny_options() };
        state(&LogShard::open(disk.clone(), ShardId(0), options, NOW).unwrap().0, 1)
    };
    let (disk, ..) = journalled();
    assert_eq!(start(&disk, 5, -1), (3, None));
    let old = disk.after_power_cut(1);
    let restored = disk.after_power_cut(1);
    assert_eq!(start(&disk, 8, 5), (3, None));
    assert_eq!(start(&disk.after_power_cut(1), 9, 8), (3, None));
    assert_eq!(start(&old, 9, 8), (3, DAMAGED));
    assert_eq!(start(&old.after_power_cut(1), 10, 9), (3, DAMAGED));
    mark_restored(&restored, 1, "metadata").unwrap();
    assert_eq!(start(&restored.after_power_cut(1), 9, 5), (3, DAMAGED));
    for lost in ["shard-0/doubt-damaged", "shard-0/doubt-damaged.copy"] {
        let disk = restored.after_power_cut(1);
        disk.lose_file(lost);
        assert_eq!(start(&disk, 9, 5), (3, DAMAGED), "{lost}");
    }
}

/// Regression: a start rebuilt such a log from the journal, and trusted it without its last batch.
#[test]
fn a_new_log_that_has_lost_its_directory_is_in_doubt() {
    let mut fixture = Fixture::with_log(3);
    fixture.shard().close().unwrap();
    fixture.create(1).unwrap();
    fixture.write(1, 2, 150, None);
    fixture.write(1, 2, tiny_options().journal_append_bytes_max, None);
    let intact = fixture.disk.after_kill();
    let damaged = fixture.disk.after_kill();
    damaged.lose_file(&format!("p/{:032x}-{}", partition(1).topic_id.0, partition(1).partition));
    assert_eq!(state(&open(&intact), 1), (2, None));
    assert_eq!(state(&open(&damaged), 1), (1, Some(Doubt::TornEnd)));
}

#[test]
fn a_lost_state_file_is_replaced_by_the_epochs_of_the_batches() {
    let mut fixture = Fixture::with_log(5);
    let path = format!("{}/partition.state", first_dir(&fixture.disk));
    let mut old = Vec::new();
    for round in 0..40 {
        fixture.logs.get_mut(&0).unwrap().epoch = round / 4;
        fixture.write(0, 10, 60, None);
        if round % 10 == 9 {
            fixture.advance_start(0, i64::from(round / 10) + 1).unwrap();
        }
        if round == 9 {
            old = content(&fixture.disk, &path);
        }
    }
    fixture.shard().close().unwrap();
    for fault in ["flipped", "missing", "old"] {
        let disk = fixture.disk.after_kill();
        match fault {
            "flipped" => disk.flip_bit(&path, 20, 1),
            "missing" => disk.remove(&path).unwrap(),
            _ => replace(&disk, &path, &old),
        }
        for doubt in [DAMAGED, None] {
            let mut shard = open(&disk);
            assert_eq!(state(&shard, 0), (40, doubt), "{fault}");
            let reader = shard.log(&partition(0)).unwrap().reader();
            assert_eq!(reader.log_start(), Offset(4));
            for offset in (5..400).step_by(10) {
                assert_eq!(reader.epoch_at(Offset(offset.into())), Some(LeaderEpoch(offset / 40)));
            }
            clear(&mut shard);
        }
    }
}

/// Regression: the log adopted a raised epoch, won an election, and made the intact replicas set records aside.
#[test]
fn a_flipped_epoch_does_not_replace_a_lost_state_file() {
    let mut fixture = Fixture::with_log(5);
    for round in 0..40 {
        fixture.logs.get_mut(&0).unwrap().epoch = round / 16;
        fixture.write(0, 10, 60, None);
    }
    fixture.advance_start(0, 1).unwrap();
    fixture.shard().close().unwrap();
    for path in segments(&fixture.disk) {
        for bit in [0, 1, 7] {
            let disk = fixture.disk.after_kill();
            disk.flip_bit(&format!("{}/partition.state", first_dir(&disk)), 20, 1);
            disk.flip_bit(&path, 4096 + 15, bit);
            let shard = open(&disk);
            let log = shard.log(&partition(0)).unwrap();
            for offset in 1..i32::try_from(log.log_end().0).unwrap() {
                let epoch = log.reader().epoch_at(Offset(offset.into()));
                assert_eq!(epoch, Some(LeaderEpoch(offset / 160)), "{path}, bit {bit}");
            }
        }
    }
}

#[test]
fn batches_that_nothing_confirms_are_set_aside() {
    let (disk, path, _) = synced_directly();
    disk.flip_bit(&path, JUMPS_AT, 0);
    CHECKPOINTS.iter().for_each(|path| disk.remove(path).unwrap());
    assert_eq!(state(&open(&disk), 0), (0, DAMAGED));
    assert_eq!(list_set_aside(&disk).unwrap().len(), 1);
    assert_eq!(list_set_aside(&disk).unwrap()[0].reason, SetAsideReason::Corrupt);
}

/// Regression: the start set a hard link aside, and then erased the file.
#[test]
fn batches_after_a_corrupt_first_batch_are_set_aside() {
    let (disk, path, positions) = synced_directly();
    disk.flip_bit(&path, positions[0] + 100, 0);
    disk.lose_file("shard-0");
    let range = 4096..usize::try_from(positions[4]).unwrap();
    let before = content(&disk, &path);
    assert_eq!(state(&open(&disk), 0), (0, DAMAGED));
    let kept = content(&disk, &list_set_aside(&disk).unwrap()[0].files[0]);
    assert_eq!(kept[range.clone()], before[range]);
}

/// The offsets of the records that are set aside.
fn offsets_set_aside(disk: &SimDisk) -> Vec<i64> {
    let mut offsets = Vec::new();
    for path in list_set_aside(disk).unwrap().into_iter().flat_map(|item| item.files) {
        let dumped = dump_records(disk, &path, |batch, record| {
            offsets.push(batch.offset_of(record).0);
            true
        });
        dumped.unwrap();
    }
    offsets
}

/// Regression: with an intact checkpoint, the start erased synced batches without a copy.
#[test]
fn a_torn_end_is_set_aside_if_it_has_an_intact_batch() {
    // The length, the magic byte and a record.
    for byte in [9, 16, 100] {
        for (index, kept) in [(0, 2..10), (2, 6..10), (4, 10..10)] {
            let (disk, path, positions) = synced_directly();
            disk.flip_bit(&path, positions[index] + byte, 0);
            assert_eq!(state(&open(&disk), 0), (index, Some(Doubt::TornEnd)));
            let items = list_set_aside(&disk).unwrap();
            assert_eq!(items.len(), usize::from(index < 4));
            assert!(items.iter().all(|item| item.reason == SetAsideReason::Torn));
            assert_eq!(offsets_set_aside(&disk.after_power_cut(0)), kept.collect::<Vec<i64>>());
        }
    }
}

#[test]
fn batches_after_a_long_run_of_zeros_are_set_aside() {
    let (disk, path, _) = synced_directly();
    let bytes = content(&disk, &path);
    let zeros = vec![0; (1 << 20) - 10];
    let moved = [&bytes[..4096], &zeros[..], &bytes[4096..]].concat();
    replace(&disk, &path, &moved);
    assert_eq!(state(&open(&disk), 0), (0, Some(Doubt::TornEnd)));
    let mut kept = content(&disk, &list_set_aside(&disk).unwrap()[0].files[0]);
    kept.resize(moved.len(), 0);
    assert_eq!(kept, moved);
}

#[test]
fn a_foreign_first_batch_is_set_aside_with_the_rest_and_the_jumps() {
    let mut other = Fixture::with_log(4);
    other.logs.get_mut(&0).unwrap().epoch = 1;
    other.write(0, 2, 20, None);
    let foreign = content(&other.disk, &segments(&other.disk)[0]);
    let (disk, path, _) = synced_directly();
    let mut bytes = content(&disk, &path);
    bytes[4096..4608].copy_from_slice(&foreign[4096..4608]);
    replace(&disk, &path, &bytes);
    assert_eq!(state(&open(&disk), 0), (0, Some(Doubt::TornEnd)));
    assert_eq!(content(&disk, &list_set_aside(&disk).unwrap()[0].files[0]), bytes);
}

/// Adds a later segment without a header, which has the batches of the segment at `path`.
fn add_headerless_segment(disk: &SimDisk, path: &str) {
    let mut bytes = content(disk, path);
    bytes[..512].fill(0);
    replace(disk, &format!("{}/{:020}.log", first_dir(disk), 10), &bytes);
}

#[test]
fn a_last_segment_without_a_header_is_set_aside() {
    let (disk, path, _) = synced_directly();
    add_headerless_segment(&disk, &path);
    assert_eq!(state(&open(&disk), 0), (5, Some(Doubt::TornEnd)));
    assert_eq!(offsets_set_aside(&disk).len(), 10);
}

#[test]
fn a_start_on_a_full_disk_sets_only_whole_segments_aside() {
    for has_later_segment in [false, true] {
        let (disk, path, positions) = synced_directly();
        if has_later_segment {
            add_headerless_segment(&disk, &path);
        }
        disk.flip_bit(&path, positions[0] + 100, 0);
        // The header page of the copy fits, and its batches do not.
        disk.set_capacity(Some(disk.bytes_used() + 6_000));
        assert_eq!(state(&open(&disk), 0), (0, Some(Doubt::TornEnd)));
        let files = list_set_aside(&disk).unwrap().into_iter().flat_map(|item| item.files);
        assert_eq!(files.count(), usize::from(has_later_segment));
        assert_eq!(offsets_set_aside(&disk).len(), 10 * usize::from(has_later_segment));
    }
}

/// Regression: each start calculated the seal again, so it confirmed any later damage.
#[test]
fn a_calculated_seal_is_stored() {
    let (disk, path, _) = synced_directly();
    let mut shard = open(&disk);
    let log = shard.log_mut(&partition(0)).unwrap();
    log.set_config(tiny_config());
    log.destroy_from(Offset(8), NOW).unwrap();
    let disk = disk.after_kill();
    let has_seal = || content(&disk, &path)[512..].starts_with(b"VRVSEAL");
    assert!(!has_seal());
    assert_eq!(state(&open(&disk), 0), (4, None));
    assert!(has_seal());
}

/// Regression: the calculated seal confirmed the batch of another log, and consumers received it.
#[test]
fn a_misplaced_batch_in_a_shortened_segment_is_not_served() {
    // They end before the log does, with it, and after it.
    for record_counts in [[1, 1], [5, 5], [8, 3]] {
        check_misplaced_batches(record_counts);
    }
}

fn check_misplaced_batches(record_counts: [u8; 2]) {
    let mut other = Fixture::with_log(4);
    other.logs.get_mut(&0).unwrap().epoch = 1;
    for count in record_counts {
        other.write(0, count.into(), 20, None);
    }
    let foreign = content(&other.disk, &segments(&other.disk)[0]);
    let size = usize::try_from(other.shard().log(&partition(0)).unwrap().size_bytes()).unwrap();
    let (disk, path, positions) = synced_directly();
    open(&disk).close().unwrap();
    let mut bytes = content(&disk, &path);
    bytes[4096..4096 + size].copy_from_slice(&foreign[4096..4096 + size]);
    replace(&disk, &path, &bytes[..usize::try_from(positions[4]).unwrap()]);
    disk.remove(&path.replace(".log", ".index")).unwrap();
    let shard = open(&disk);
    let reader = shard.log(&partition(0)).unwrap().reader();
    let read = reader.read(Offset(0), 1, Offset(10), true);
    assert!(!read.is_ok_and(|read| read.len > 0), "{record_counts:?}");
}

/// Regression: the jump confirmed the batch of another log, which had the same offset and epoch.
#[test]
fn a_misplaced_first_batch_after_the_checkpoint_is_not_adopted() {
    let mut other = Fixture::with_log(4);
    other.logs.get_mut(&0).unwrap().epoch = 1;
    other.write(0, 2, 20, None);
    let foreign = content(&other.disk, &segments(&other.disk)[0]);
    let size = usize::try_from(other.shard().log(&partition(0)).unwrap().size_bytes()).unwrap();
    let (disk, path, _) = synced_directly();
    let mut bytes = content(&disk, &path);
    bytes[4096..4096 + size].copy_from_slice(&foreign[4096..4096 + size]);
    replace(&disk, &path, &bytes);
    let (batches, doubt) = state(&open(&disk.after_kill()), 0);
    assert_eq!(batches, 0);
    assert!(doubt.is_some());
    disk.lose_file("shard-0");
    assert_eq!(state(&open(&disk), 0), (0, DAMAGED));
}

/// Regression: the calculated seal confirmed a raised offset. After the repair, the log lacked a record.
#[test]
fn a_flipped_offset_in_a_shortened_segment_is_no_gap() {
    let (intact, path, positions) = synced_directly();
    open(&intact).close().unwrap();
    for (index, bit) in [(1, 0), (1, 2), (2, 0), (2, 1), (3, 0)] {
        let disk = intact.after_kill();
        disk.flip_bit(&path, positions[index] + 7, bit);
        replace(&disk, &path, &content(&disk, &path)[..usize::try_from(positions[4]).unwrap()]);
        disk.remove(&path.replace(".log", ".index")).unwrap();
        let shard = open(&disk);
        let reader = shard.log(&partition(0)).unwrap().reader();
        let offset = Offset(2 * i64::try_from(index).unwrap());
        assert!(reader.read(offset, 1, Offset(10), true).is_err(), "batch {index}, bit {bit}");
        assert!(reader.read(Offset(0), 1, Offset(10), true).is_ok(), "batch {index}, bit {bit}");
    }
}

/// The checkpoint shows an empty log, but later records may have gone directly to its segment.
#[test]
fn a_log_without_its_directory_is_in_doubt() {
    let (disk, ..) = journalled();
    disk.remove(&first_dir(&disk)).unwrap();
    let shard = open(&disk);
    assert_eq!((state(&shard, 0), state(&shard, 1)), ((1, DAMAGED), (3, None)));
}

/// Log 0 after a power failure: large batches of the epochs 1, 1, 3, 3 and 3 after the checkpoint,
/// without a copy or a mark in the journal. Also returns the segment and the positions of the batches.
fn synced_directly() -> (SimDisk, String, Vec<u64>) {
    let mut fixture = Fixture::with_log(3);
    fixture.shard().close().unwrap();
    for epoch in [1, 1, 3, 3, 3] {
        fixture.logs.get_mut(&0).unwrap().epoch = epoch;
        fixture.append(0, 2, 800, None).unwrap();
    }
    fixture.flush().unwrap();
    let path = format!("{}/{:020}.log", first_dir(&fixture.disk), 0);
    let size = fixture.shard().log(&partition(0)).unwrap().size_bytes() / 5;
    (fixture.disk.after_kill(), path, (0..5).map(|index| 4096 + index * size).collect())
}

/// The CRC covers neither field. A start took a raised offset for a gap, and a raised epoch for a
/// new one. Such a log won elections against the intact replicas.
#[test]
fn a_flipped_offset_or_epoch_after_the_checkpoint_never_makes_a_log_better() {
    let (intact, path, positions) = synced_directly();
    assert_eq!(state(&open(&intact.after_kill()), 0), (5, None));
    let bytes = positions.iter().flat_map(|start| (0..8).chain(12..16).map(move |at| start + at));
    for (position, bit) in bytes.flat_map(|position| [0, 2, 6].map(|bit| (position, bit))) {
        let disk = intact.after_kill();
        disk.flip_bit(&path, position, bit);
        if bit == 6 {
            CHECKPOINTS.iter().for_each(|path| disk.remove(path).unwrap());
        }
        let shard = open(&disk);
        let log = shard.log(&partition(0)).unwrap();
        let context = format!("{position}, bit {bit}");
        let (count, doubt) = state(&shard, 0);
        assert_eq!(log.log_end().0, 2 * i64::try_from(count).unwrap(), "{context}");
        assert!(
            log.latest_epoch().is_none_or(|latest| latest.epoch <= LeaderEpoch(3)),
            "{context}"
        );
        assert!(count == 5 || doubt.is_some(), "{context}");
    }
}

/// Regression: the epoch was accepted, because it was not above that of the last jump.
#[test]
fn a_flipped_epoch_before_the_last_jump_is_found() {
    let (disk, path, positions) = synced_directly();
    disk.flip_bit(&path, positions[1] + 15, 1);
    let shard = open(&disk);
    assert_eq!(state(&shard, 0), (1, Some(Doubt::TornEnd)));
    let epoch = shard.log(&partition(0)).unwrap().reader().epoch_at(Offset(2));
    assert_ne!(epoch, Some(LeaderEpoch(3)));
}

/// Regression: only the last jump was known, so any offset and epoch up to it were accepted.
#[test]
fn a_flipped_offset_or_epoch_is_found_although_a_power_failure_removed_later_jumps() {
    // In the second case, the jump sector has no room for the early jumps.
    for last_epoch in [7, 40] {
        let mut fixture = Fixture::with_log(3);
        fixture.configure(LogConfig { segment_bytes: 1 << 20, ..tiny_config() });
        fixture.shard().close().unwrap();
        let mut positions = Vec::new();
        for epoch in [1, 1, 3, 3].into_iter().chain(7..=last_epoch) {
            positions.push(4096 + fixture.shard().log(&partition(0)).unwrap().size_bytes());
            fixture.logs.get_mut(&0).unwrap().epoch = epoch;
            fixture.append(0, 2, 800, None).unwrap();
        }
        let path = format!("{}/{:020}.log", first_dir(&fixture.disk), 0);
        // The batches that remain, the byte of the last one, and the bit.
        for (count, byte, bit) in [(2, 7, 0), (2, 15, 1), (3, 7, 0), (3, 15, 0), (3, 15, 2)] {
            let disk = fixture.disk.after_kill();
            let file = disk.open(&path, OpenMode::Write).unwrap();
            file.erase(positions[count], file.len().unwrap(), false).unwrap();
            if last_epoch == 7 {
                assert_eq!(state(&open(&disk.after_kill()), 0), (count, None));
            }
            disk.flip_bit(&path, positions[count - 1] + byte, bit);
            let (kept, doubt) = state(&open(&disk), 0);
            assert!(kept < count && doubt.is_some(), "{last_epoch}, {count}, {byte}, {bit}");
        }
    }
}

/// Regression: the epochs begin at the log start, so nothing checked a batch that begins below it.
#[test]
fn a_flipped_epoch_at_or_below_the_log_start_is_not_adopted() {
    let (intact, path, positions) = synced_directly();
    let mut shard = open(&intact);
    let log = shard.log_mut(&partition(0)).unwrap();
    log.set_config(tiny_config());
    log.destroy_before(Offset(3)).unwrap();
    shard.close().unwrap();
    for (position, is_checkpoint_lost) in [(0, true), (1, true), (1, false)] {
        let disk = intact.after_kill();
        disk.flip_bit(&path, positions[position] + 14, 4);
        if is_checkpoint_lost {
            CHECKPOINTS.iter().for_each(|path| disk.remove(path).unwrap());
        }
        let shard = open(&disk);
        let log = shard.log(&partition(0)).unwrap();
        assert!(
            log.latest_epoch().is_none_or(|latest| latest.epoch <= LeaderEpoch(3)),
            "{position}"
        );
        let read = log.reader().read(Offset(3), 1, Offset(4), true);
        assert!(position == 0 || !read.is_ok_and(|read| read.len > 0));
    }
}

/// Regression: the second start rebuilt the seal with the corrupt batch, so the segment ended before
/// its start. Its repair never finished.
#[test]
fn a_lowered_offset_behind_a_truncation_does_not_shorten_the_segment() {
    let (disk, path, positions) = synced_directly();
    open(&disk).close().unwrap();
    let mut shard = open(&disk);
    let log = shard.log_mut(&partition(0)).unwrap();
    log.set_config(tiny_config());
    log.destroy_from(Offset(8), NOW).unwrap();
    shard.close().unwrap();
    let disk = disk.after_kill();
    disk.flip_bit(&path, positions[4] + 7, 3);
    disk.flip_bit(&path, 512, 0);
    let shard = open(&disk);
    assert_eq!(state(&shard, 0).0, 4);
}

/// Regression: the torn batch contradicted the start of the epoch, which was cut with it.
#[test]
fn a_torn_offset_costs_no_earlier_batch() {
    let with_two_batches = |value_bytes| {
        let mut fixture = Fixture::with_log(3);
        fixture.shard().close().unwrap();
        fixture.logs.get_mut(&0).unwrap().epoch = 3;
        fixture.append(0, 1, value_bytes, None).unwrap();
        let second = 4096 + fixture.shard().log(&partition(0)).unwrap().size_bytes();
        fixture.write(0, 2, 800, None);
        (second % 512 == 504).then(|| (fixture.disk.after_kill(), second))
    };
    let (disk, second) = (1_600..).find_map(with_two_batches).unwrap();
    disk.flip_bit(&format!("{}/{:020}.log", first_dir(&disk), 0), second + 7, 0);
    assert_eq!(state(&open(&disk), 0), (1, Some(Doubt::TornEnd)));
}

/// The check found no problem where a start cut the log.
#[test]
fn the_check_reports_a_flipped_offset_epoch_or_jump_after_the_checkpoint() {
    let (intact, path, positions) = synced_directly();
    assert!(check(&intact, 1, |_| {}).unwrap().problems.is_empty());
    let flips = [(1024, 0), (positions[4] + 6, 0), (positions[4] + 14, 0), (positions[1] + 15, 1)];
    for (position, bit) in flips {
        let disk = intact.after_kill();
        disk.flip_bit(&path, position, bit);
        let problems = check(&disk, 1, |_| {}).unwrap().problems;
        assert!(problems.iter().any(|problem| problem.position >= Some(4096)), "{problems:?}");
    }
    // After a restart, only the checksum in the jump sector covers the earlier headers.
    let mut shard = open(&intact);
    shard.log_mut(&partition(0)).unwrap().set_config(tiny_config());
    let small = batch(1, 1, 10, None);
    shard.append(&partition(0), &small, LeaderEpoch(3), AppendOrigin::Client, None, NOW).unwrap();
    shard.close().unwrap();
    intact.flip_bit(&path, positions[1] + 15, 1);
    let problems = check(&intact, 1, |_| {}).unwrap().problems;
    assert!(format!("{problems:?}").contains("jump sector"), "{problems:?}");
}

/// The old segment still has the truncated records. Only a mark shows that they are void.
#[test]
fn a_log_that_has_lost_the_segment_of_a_truncation_is_damaged() {
    let (disk, ..) = synced_directly();
    let mut shard = open(&disk);
    let log = shard.log_mut(&partition(0)).unwrap();
    log.set_config(tiny_config());
    log.destroy_from(Offset(4), NOW).unwrap();
    let large = batch(1, 2, 800, None);
    shard.append(&partition(0), &large, LeaderEpoch(4), AppendOrigin::Client, None, NOW).unwrap();
    for _ in 0..2 {
        let done = shard.take_flush().unwrap().run();
        shard.finish_flush(done).unwrap();
        // This makes the mark due. The jobs never run.
        drop(shard.maintain(NOW));
    }
    let disk = disk.after_kill();
    disk.remove(&format!("{}/{:020}.log", first_dir(&disk), 4)).unwrap();
    assert_eq!(state(&open(&disk), 0).1, DAMAGED);
}

/// Copies are verified by their epochs, so such a range could never be repaired.
#[test]
fn a_log_ends_before_a_range_whose_epochs_are_lost() {
    let mut fixture = Fixture::with_log(3);
    for epoch in 1..=40 {
        fixture.logs.get_mut(&0).unwrap().epoch = epoch;
        fixture.write(0, 2, 800, None);
        fixture.maintain(1_000).unwrap();
    }
    fixture.shard().close().unwrap();
    let disk = fixture.disk.after_kill();
    let segments = segments(&disk);
    disk.remove(&segments[1]).unwrap();
    disk.remove(&format!("{}/partition.state", first_dir(&disk))).unwrap();
    let shard = open(&disk);
    let log = shard.log(&partition(0)).unwrap();
    assert_eq!((log.doubt(), log.has_unreadable_range()), (DAMAGED, false));
    assert!(segments[1].ends_with(&format!("{:020}.log", log.log_end().0)));
}

/// The search for an offset within the batch found nothing, and the read skipped to the next segment.
#[test]
fn a_lowered_last_offset_at_the_end_of_a_segment_skips_no_record() {
    let fixture = Fixture::filled();
    let disk = fixture.disk.clone();
    let segments = segments(&disk);
    let next: i64 = segments[1].rsplit('/').next().unwrap()[..20].parse().unwrap();
    let base = (next - 10).to_be_bytes();
    let bytes = content(&disk, &segments[0]);
    let last =
        bytes.windows(10).rposition(|window| window[..8] == base && window[8..] == [0, 0]).unwrap();
    // The last offset delta is 9.
    disk.flip_bit(&segments[0], last as u64 + 26, 3);
    let reader = fixture.reader(0);
    assert!(reader.read(Offset(next - 3), 1 << 20, reader.log_end(), true).is_err());
}

/// Both files named no partition. The log start of another log deleted records on all replicas, and
/// its producers showed aborted records.
#[test]
fn the_state_and_the_snapshots_of_another_log_count_as_corrupt() {
    let mut fixture = Fixture::filled();
    fixture.create(1).unwrap();
    for _ in 0..40 {
        fixture.write(1, 10, 60, Some(8));
    }
    fixture.advance_start(1, 15).unwrap();
    fixture.maintain(10_000).unwrap();
    fixture.shard().close().unwrap();
    let disk = fixture.disk.after_kill();
    let own = first_dir(&disk);
    let other = format!("p/{}", disk.list("p").unwrap()[1].name);
    let mut copied = Vec::new();
    for name in disk.list(&other).unwrap().into_iter().map(|entry| entry.name) {
        if name.ends_with(".snapshot") || name == "partition.state" {
            copied.push(format!("{own}/{name}"));
            replace(&disk, &format!("{own}/{name}"), &content(&disk, &format!("{other}/{name}")));
        }
    }
    let problems = check(&disk, 1, |_| {}).unwrap().problems;
    assert!(copied.len() >= 2);
    assert!(
        copied.iter().all(|path| problems.iter().any(|problem| problem.path == *path)),
        "{problems:?}"
    );
    assert_eq!(state(&open(&disk), 0), (40, DAMAGED));
}

/// The replay of the journal replaced the header, and the log served the other log's large batch.
#[test]
fn the_open_segment_of_another_log_is_not_adopted() {
    let mut fixture = Fixture::with_log(3);
    fixture.create(1).unwrap();
    fixture.shard().close().unwrap();
    for (number, value_bytes) in [(0, 50), (1, 50), (0, 800), (1, 800)] {
        fixture.write(number, 2, value_bytes, None);
    }
    let disk = fixture.disk.after_kill();
    let segments = segments(&disk);
    replace(&disk, &segments[0], &content(&disk, &segments[1]));
    let shard = open(&disk);
    assert_eq!((state(&shard, 0), state(&shard, 1)), ((1, DAMAGED), (2, None)));
}
