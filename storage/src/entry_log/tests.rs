use varve_protocol::vocabulary::{SetAsideReason, TimestampMs};

use super::*;
use crate::disk::SimDisk;
use crate::set_aside::{SetAside, list_set_aside};

fn entry(index: u64, term: u64, size: usize) -> Entry {
    let byte = u8::try_from(index % 250).unwrap() + 1;
    Entry { index, term, data: vec![byte; size].into() }
}

fn reopen(disk: &SimDisk) -> (EntryLog<SimDisk>, RecoveredEntries) {
    EntryLog::open(disk.clone(), "metadata").unwrap()
}

#[test]
fn keeps_entries_truncations_hard_state_and_snapshots() {
    let disk = SimDisk::new(1);
    let (mut log, recovered) = reopen(&disk);
    assert_eq!(recovered, RecoveredEntries::default());
    log.append(&(1..=5).map(|index| entry(index, 1, 100)).collect::<Vec<_>>()).unwrap();
    log.truncate_from(4).unwrap();
    log.append(&[entry(4, 2, 3000)]).unwrap();
    log.set_hard_state(&Bytes::from_static(b"term 2")).unwrap();
    log.sync().unwrap();
    let (mut log, recovered) = reopen(&disk.after_power_cut(7));
    let expected = vec![entry(1, 1, 100), entry(2, 1, 100), entry(3, 1, 100), entry(4, 2, 3000)];
    assert_eq!(recovered.entries, expected);
    assert_eq!(recovered.hard_state.as_deref(), Some(&b"term 2"[..]));
    assert!(matches!(
        log.append(&[entry(9, 2, 1)]),
        Err(EntryLogError::Index { expected: 5, found: 9 })
    ));
    log.install_snapshot(3, 1, &Bytes::from_static(b"state")).unwrap();
    assert_eq!((log.first_index(), log.last_index()), (4, 4));
    let disk = log.disk.after_power_cut(8);
    let (mut log, recovered) = reopen(&disk);
    assert_eq!(recovered.entries, vec![entry(4, 2, 3000)]);
    assert_eq!(recovered.hard_state.as_deref(), Some(&b"term 2"[..]));
    let snapshot = recovered.snapshot.unwrap();
    assert_eq!((snapshot.index, snapshot.term, &snapshot.data[..]), (3, 1, &b"state"[..]));
    // A snapshot past the end of the log removes all entries.
    log.install_snapshot(90, 5, &Bytes::from_static(b"newer")).unwrap();
    let (log, recovered) = reopen(&log.disk.after_power_cut(9));
    assert_eq!(recovered.entries, vec![]);
    assert_eq!((log.last_index(), log.term(90)), (90, Some(5)));
}

/// Returns the entries that were synced, and those that were not yet, when the power failed at one
/// sync.
fn run_until_cut(disk: &SimDisk) -> (Vec<Entry>, Vec<Entry>) {
    let mut durable: Vec<Entry> = Vec::new();
    let mut pending: Vec<Entry> = Vec::new();
    let Ok((mut log, _)) = EntryLog::open(disk.clone(), "metadata") else {
        return (durable, pending);
    };
    for round in 0..12_u64 {
        let first = log.last_index() + 1;
        let size = usize::try_from(round * 97 % 1300).unwrap() + 1;
        let batch: Vec<Entry> = (first..first + 3).map(|i| entry(i, round, size)).collect();
        if log.append(&batch).is_err() {
            break;
        }
        pending.extend(batch);
        if log.sync().is_err() {
            break;
        }
        durable.append(&mut pending);
        let last = log.last_index();
        if round % 5 == 4 && log.install_snapshot(last - 1, round, &vec![7; 600].into()).is_err() {
            break;
        }
    }
    (durable, pending)
}

#[test]
fn survives_a_power_cut_at_every_sync() {
    let mut cuts = 0;
    for nth in 0.. {
        let disk = SimDisk::new(nth);
        disk.power_cut_at_sync(nth);
        let (durable, pending) = run_until_cut(&disk);
        for seed in 0..40 {
            let image = disk.after_power_cut(seed * 1000 + nth);
            let (log, recovered) = EntryLog::open(image, "metadata").unwrap();
            let mut all = durable.clone();
            all.extend(pending.clone());
            let last_durable = durable.last().map_or(0, |entry| entry.index);
            assert!(log.last_index() >= last_durable, "cut {nth}, seed {seed}");
            for found in &recovered.entries {
                let index = usize::try_from(found.index - 1).unwrap();
                assert_eq!(found, &all[index], "cut {nth}, seed {seed}");
            }
            cuts += 1;
        }
        if !disk.is_off() {
            break;
        }
    }
    assert!(cuts > 500, "{cuts}");
}

#[test]
fn rejects_corruption_anywhere() {
    let disk = SimDisk::new(3);
    let (mut log, _) = reopen(&disk);
    log.append(&[entry(1, 1, 40)]).unwrap();
    log.set_hard_state(&Bytes::from_static(b"vote for 3")).unwrap();
    log.sync().unwrap();
    log.install_snapshot(1, 1, &Bytes::from_static(b"state")).unwrap();
    log.append(&[entry(2, 1, 900), entry(3, 1, 40)]).unwrap();
    log.sync().unwrap();
    let path = log_path("metadata", 2);
    let end = log.position;
    let mut rejected = 0;
    for position in (0..52).chain(LOG_START..end) {
        let corrupt = disk.after_kill();
        corrupt.flip_bit(&path, position, 3);
        match EntryLog::open(corrupt, "metadata") {
            Err(EntryLogError::Corrupt { .. }) => rejected += 1,
            Err(error) => panic!("{error}"),
            // The padding between records has no meaning.
            Ok((_, recovered)) => assert_eq!(recovered.entries.len(), 2, "byte {position}"),
        }
    }
    assert!(rejected > 1000, "{rejected}");
    for position in 0..40 {
        let corrupt = disk.after_kill();
        corrupt.flip_bit(&snapshot_path("metadata", 2), position, 1);
        assert!(matches!(EntryLog::open(corrupt, "metadata"), Err(EntryLogError::Corrupt { .. })));
    }
}

#[test]
fn continues_after_a_full_disk_and_stops_after_a_failed_sync() {
    let disk = SimDisk::new(4);
    let (mut log, _) = reopen(&disk);
    disk.set_capacity(Some(disk.bytes_used() + 4096));
    assert!(matches!(log.append(&[entry(1, 1, 9000)]), Err(EntryLogError::DiskFull)));
    disk.set_capacity(None);
    log.append(&[entry(1, 1, 9000)]).unwrap();
    disk.fail_sync_at(0);
    assert!(matches!(log.sync(), Err(EntryLogError::DirectoryFailed(_))));
    assert!(matches!(log.sync(), Err(EntryLogError::DirectoryFailed(_))));
    assert!(matches!(log.append(&[entry(2, 1, 1)]), Err(EntryLogError::DirectoryFailed(_))));
}

/// A power failure may remove the padding after the last record, together with a part of the file's
/// length.
#[test]
fn opens_a_file_that_ends_before_its_padding() {
    let disk = SimDisk::new(1);
    let (mut log, _) = reopen(&disk);
    log.append(&[entry(1, 1, 5)]).unwrap();
    log.sync().unwrap();
    drop(log);
    let path = format!("metadata/{}", disk.list("metadata").unwrap()[0].name);
    let file = disk.open(&path, OpenMode::Read).unwrap();
    let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
    file.read_at(0, &mut bytes).unwrap();
    bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1);
    disk.open(&path, OpenMode::Replace).unwrap().write_at(0, &[&bytes]).unwrap();
    let (mut log, recovered) = reopen(&disk);
    assert_eq!(recovered.entries, [entry(1, 1, 5)]);
    log.append(&[entry(2, 1, 5)]).unwrap();
    log.sync().unwrap();
    assert_eq!(reopen(&disk).1.entries, [entry(1, 1, 5), entry(2, 1, 5)]);
}

fn overwrite(disk: &SimDisk, path: &str, position: u64, bytes: &[u8]) {
    let file = disk.open(path, OpenMode::Write).unwrap();
    file.write_at(position, &[bytes]).unwrap();
    file.sync().unwrap();
}

/// A log with a snapshot of entry 1, and the entries 2 and 3. The last sync has written entry 3 and
/// a second vote, from the returned position on.
fn synced_twice() -> (SimDisk, u64) {
    let disk = SimDisk::new(5);
    let (mut log, _) = reopen(&disk);
    log.set_hard_state(&Bytes::from_static(b"first vote")).unwrap();
    log.append(&[entry(1, 1, 40), entry(2, 1, 700)]).unwrap();
    log.install_snapshot(1, 1, &Bytes::from_static(b"state")).unwrap();
    let position = log.position;
    log.append(&[entry(3, 2, 40)]).unwrap();
    log.set_hard_state(&Bytes::from_static(b"second vote")).unwrap();
    log.sync().unwrap();
    (disk.after_kill(), position)
}

/// Damages a log, and checks the last entry that is left, and whether that is known to be all.
#[track_caller]
fn check_salvage(damage: impl Fn(&SimDisk, u64), last: u64, is_complete: bool) -> SalvagedEntries {
    let (disk, position) = synced_twice();
    damage(&disk, position);
    let opened = EntryLog::open(disk.clone(), "metadata");
    assert!(matches!(opened, Err(EntryLogError::Corrupt { .. })), "{opened:?}");
    let left = EntryLog::salvage(&disk, "metadata").unwrap();
    assert_eq!(left.is_complete, is_complete);
    let item = SetAside::create(&disk, SetAsideReason::Corrupt, "metadata", TimestampMs(1));
    EntryLog::replace(&disk, "metadata", left.recovered.clone(), item.unwrap()).unwrap();
    let disk = disk.after_power_cut(1);
    let (log, recovered) = reopen(&disk);
    assert_eq!((log.last_index(), &recovered), (last, &left.recovered));
    assert!(!list_set_aside(&disk).unwrap()[0].files.is_empty());
    left
}

/// Regression: zeros in place of the last synced records counted as a torn write.
#[test]
fn detects_a_lost_end_and_keeps_the_vote() {
    let path = log_path("metadata", 2);
    let left = check_salvage(|disk, at| overwrite(disk, &path, at, &[0; 512]), 2, false);
    assert_eq!(left.recovered.hard_state.as_deref(), Some(&b"first vote"[..]));
    assert_eq!(left.synced_hard_state.as_deref(), Some(&b"second vote"[..]));
}

#[test]
fn salvages_what_a_damaged_file_leaves() {
    let entries = log_path("metadata", 2);
    let snapshot = snapshot_path("metadata", 2);
    check_salvage(|disk, _| disk.remove(&entries).unwrap(), 1, false);
    check_salvage(|disk, _| drop(disk.open(&entries, OpenMode::Replace)), 1, false);
    check_salvage(|disk, _| disk.flip_bit(&entries, LOG_START + 300, 0), 1, false);
    check_salvage(|disk, _| disk.flip_bit(&entries, 22, 0), 3, true);
    check_salvage(|disk, at| disk.flip_bit(&entries, at + 170, 0), 3, true);
    check_salvage(|disk, _| disk.remove(&snapshot).unwrap(), 0, false);
    check_salvage(|disk, _| disk.flip_bit(&snapshot, 20, 0), 0, false);
    check_salvage(|disk, _| disk.remove("metadata.synced").unwrap(), 3, true);
    check_salvage(|disk, _| overwrite(disk, "metadata.synced", 0, &[7; 8192]), 3, true);
}

#[test]
fn one_copy_of_the_synced_end_is_enough_and_repairs_the_other() {
    let (disk, _) = synced_twice();
    for position in [20, 4096 + 20, 30] {
        disk.flip_bit("metadata.synced", position, 0);
        assert_eq!(reopen(&disk).0.last_index(), 3);
    }
}

#[test]
fn a_log_of_the_first_version_gets_a_synced_end() {
    let (disk, _) = synced_twice();
    let path = log_path("metadata", 2);
    disk.remove("metadata.synced").unwrap();
    overwrite(&disk, &path, 0, &file_header(LOG_VERSION_FIRST, 2, (1, 1)));
    assert_eq!(reopen(&disk).0.last_index(), 3);
    disk.remove("metadata.synced").unwrap();
    assert!(matches!(EntryLog::open(disk.clone(), "metadata"), Err(EntryLogError::Corrupt { .. })));
    overwrite(&disk, &path, 0, &file_header(LOG_VERSION + 1, 2, (1, 1)));
    assert!(matches!(EntryLog::open(disk, "metadata"), Err(EntryLogError::Version { .. })));
}

/// The synced end was in the log's directory, so an old copy of that directory looked intact.
#[test]
fn an_old_copy_of_only_the_directory_is_detected() {
    let disk = SimDisk::new(1);
    let (mut log, _) = EntryLog::open(disk.clone(), "metadata").unwrap();
    let path = log_path("metadata", 1);
    let mut copies = Vec::new();
    for vote in [&b"first"[..], b"second"] {
        log.set_hard_state(&Bytes::from_static(vote)).unwrap();
        log.sync().unwrap();
        copies.push(disk.synced_bytes(&path));
    }
    drop(log);
    disk.open(&path, OpenMode::Replace).unwrap().write_at(0, &[&copies[0]]).unwrap();
    let is_corrupt =
        || matches!(EntryLog::open(disk.clone(), "metadata"), Err(EntryLogError::Corrupt { .. }));
    assert!(is_corrupt());
    disk.remove("metadata").unwrap();
    assert!(is_corrupt());
}
