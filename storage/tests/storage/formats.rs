//! The bytes that are written at a released cluster version never change. Otherwise a broker could
//! not go back to its previous release.

use bytes::Bytes;
use varve_storage::{Disk, Entry, EntryLog, SimDisk};

use crate::fixture::Fixture;
use crate::fixture::files::content;

/// The path, the length and the CRC of each file.
fn listing(disk: &SimDisk, dir: &str) -> String {
    let describe = |entry: varve_storage::DirEntry| {
        let path = [dir, &entry.name].join("/").trim_start_matches('/').to_owned();
        if entry.is_dir {
            return listing(disk, &path);
        }
        let bytes = content(disk, &path);
        // The CRC of a file that ends with its own CRC is a constant, so the order is reversed.
        let reversed: Vec<u8> = bytes.iter().rev().copied().collect();
        format!("{path} {} {:08x}\n", bytes.len(), crc32c::crc32c(&reversed))
    };
    disk.list(dir).unwrap().into_iter().map(describe).collect()
}

#[test]
fn the_files_of_version_9_stay_the_same() {
    let mut fixture = Fixture::with_log(1);
    for round in 0..12 {
        fixture.write(0, 10, 100, Some(7));
        fixture.append_in_transaction(0, 8).unwrap();
        fixture.end_transaction(0, 8, round % 2 == 0).unwrap();
        fixture.flush().unwrap();
    }
    fixture.advance_start(0, 12).unwrap();
    fixture.maintain(10_000).unwrap();
    fixture.write(0, 1, 10, None);

    let (mut entries, _) = EntryLog::open(fixture.disk.clone(), "metadata").unwrap();
    let entry = |index| Entry { index, term: 2, data: Bytes::from_static(b"entry") };
    entries.append(&[entry(1), entry(2), entry(3)]).unwrap();
    entries.sync().unwrap();
    entries.install_snapshot(1, 2, &Bytes::from("snapshot")).unwrap();
    entries.truncate_from(3).unwrap();
    entries.set_hard_state(&Bytes::from("vote")).unwrap();
    entries.sync().unwrap();

    let found = listing(&fixture.disk, "");
    assert!(found == include_str!("formats/version-9.txt"), "the files are now:\n{found}");
}
