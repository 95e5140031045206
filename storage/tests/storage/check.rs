//! Tests of the data directory check. It finds corruption in every kind of file, reports the
//! remedy, and changes nothing.

use varve_storage::{Disk, Entry, EntryLog, OpenMode, Remedy, Severity, SimDisk, check, dump};

use crate::fixture::files::content;
use crate::fixture::{Fixture, tiny_options};

const SHARDS: u32 = 1;

/// A disk with closed segments, their indexes and a snapshot, a checkpoint, a journal with later
/// entries, a partition state, and an entry log with a snapshot.
fn filled() -> SimDisk {
    let mut fixture = Fixture::open(SimDisk::new(5), tiny_options()).unwrap();
    assert_eq!(fixture.options.shard_count, SHARDS);
    fixture.create(0).unwrap();
    for round in 0..40 {
        fixture.write(0, 10, 60, Some(7));
        fixture.maintain(100).unwrap();
        if round == 20 {
            fixture.advance_start(0, 15).unwrap();
        }
    }
    fixture.maintain(10_000).unwrap();
    fixture.write(0, 3, 20, Some(7));
    let disk = fixture.disk.after_kill();
    let (mut entries, _) = EntryLog::open(disk.clone(), "metadata").unwrap();
    let entry = |index| Entry { index, term: 1, data: format!("entry {index}").into() };
    entries.append(&(1..=8).map(entry).collect::<Vec<_>>()).unwrap();
    entries.sync().unwrap();
    disk.after_kill()
}

fn find(disk: &SimDisk, end: &str) -> String {
    let found = disk.files().into_iter().find(|path| path.ends_with(end));
    found.unwrap_or_else(|| panic!("no {end} in {:#?}", disk.files()))
}

#[test]
fn an_intact_directory_has_no_problems() {
    let disk = filled();
    let before: Vec<_> = disk.files().iter().map(|path| content(&disk, path)).collect();
    let mut last = None;
    let report = check(&disk, SHARDS, |progress| last = Some(progress)).unwrap();
    assert_eq!(report.problems, []);
    assert!(report.is_intact());
    assert_eq!((report.logs, report.entries), (1, 8));
    assert!(report.segments >= 3 && report.records > 300, "{report:?}");
    let last = last.unwrap();
    assert_eq!((last.segments_done, last.segments), (report.segments, report.segments));
    let after: Vec<_> = disk.files().iter().map(|path| content(&disk, path)).collect();
    assert!(before == after, "a check changes nothing");
}

/// Flips one bit at any position of each relevant file. The check reports it, and changes nothing.
#[test]
fn every_relevant_flipped_bit_is_reported() {
    let disk = filled();
    for path in disk.files() {
        let bytes = content(&disk, &path);
        // After their last data byte, these files contain only allocated space. A journal also
        // contains obsolete entries after the end of its chain.
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let is_reported = ["index", "snapshot", "state", "checkpoint", "copy"]
            .iter()
            .any(|end| path.ends_with(end));
        let is_segment = path.ends_with(".log");
        let stride = (used / 150).max(1);
        for position in (0..used).step_by(stride) {
            let corrupt = disk.after_kill();
            corrupt.flip_bit(&path, position as u64, 3);
            let report = check(&corrupt, SHARDS, |_| {}).unwrap();
            let _ = dump(&corrupt, &path, |_| {});
            let in_header = (88..512).contains(&position)
                || (568..1024).contains(&position)
                || (1052..1536).contains(&position);
            if is_reported || is_segment && !in_header {
                assert!(!report.problems.is_empty(), "{path} at {position}");
            }
            for problem in &report.problems {
                assert!(!problem.what.is_empty() && !problem.remedy.to_string().is_empty());
            }
        }
    }
}

#[track_caller]
fn corrupt(path: &str, position: u64, remedy: Remedy, words: &str) {
    let disk = filled();
    let path = find(&disk, path);
    disk.flip_bit(&path, position, 1);
    let report = check(&disk, SHARDS, |_| {}).unwrap();
    let problem = report.problems.iter().find(|p| p.path == path && p.what.contains(words));
    let problem = problem.unwrap_or_else(|| panic!("{:#?}", report.problems));
    assert_eq!(problem.remedy, remedy, "{problem:?}");
    assert_eq!(report.is_intact(), problem.severity() < Severity::Corruption);
}

#[test]
fn corruption_is_reported_with_its_consequence() {
    corrupt(".log", 20, Remedy::RestoreLog, "header");
    corrupt(".log", 530, Remedy::NextStart, "seal");
    corrupt(".log", 2_000, Remedy::None, "header page");
    corrupt(".log", 4_300, Remedy::RestoreLog, "no valid batch");
    // The leader epoch is covered by the seal's checksum, but not by the batch's CRC.
    corrupt(".log", 4_096 + 15, Remedy::RestoreLog, "sealed");
    corrupt(".index", 40, Remedy::NextStart, "");
    corrupt("partition.state", 20, Remedy::RestoreLog, "");
    corrupt("checkpoint", 20, Remedy::NextStart, "");
    corrupt("journal-0", 10, Remedy::RestoreShard, "corrupt header");
    corrupt("metadata/entries-00000000000000000001", 4_110, Remedy::RestoreEntries, "synced");
    corrupt("metadata/entries-00000000000000000001", 10, Remedy::RestoreEntries, "header");
}

#[test]
fn unknown_files_are_reported_and_harmless() {
    let disk = filled();
    let dir = find(&disk, ".log");
    let dir = dir.rsplit_once('/').unwrap().0;
    for name in [&format!("{dir}/x.log.new"), &format!("{dir}/notes.txt"), "shard-0/core"] {
        disk.open(name, OpenMode::CreateNew).unwrap();
    }
    disk.create_dir(&format!("{dir}.deleted-3")).unwrap();
    let report = check(&disk, SHARDS, |_| {}).unwrap();
    assert!(report.is_intact());
    for severity in [Severity::Repaired, Severity::Note] {
        let problems = report.problems.iter().filter(|problem| problem.severity() == severity);
        assert_eq!(problems.count(), 2, "{report:#?}");
    }
}

#[test]
fn every_file_can_be_dumped() {
    let disk = filled();
    for path in disk.files() {
        let mut lines = 0;
        dump(&disk, &path, |_| lines += 1).unwrap_or_else(|error| panic!("{path}: {error}"));
        // The unused journal file has no entries.
        assert!(lines > 0 || path.contains("journal-"), "{path}");
    }
}
