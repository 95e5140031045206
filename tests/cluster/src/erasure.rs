//! Once a purge reports that it is complete, no file and no object has its records. Source:
//! docs/tasks/operations/erase-records.md.

use varve_protocol::vocabulary::BrokerId;
use varve_storage::{Disk, DiskFile, OpenMode, SimDisk};

use crate::bucket::SimBucket;

/// The name of the invariant.
pub const NAME: &str = "a complete purge leaves no copy of its records";

/// The power failures that are tried on each disk. Each brings other unsynced changes back.
const POWER_CUTS: u64 = 3;

/// The files and objects that contain `marker`, now or after a power failure. It must be part of
/// uncompressed records.
pub fn find_copies(
    disks: impl IntoIterator<Item = (BrokerId, SimDisk)>,
    bucket: &SimBucket,
    marker: &[u8],
) -> Vec<String> {
    let contains = |bytes: &[u8]| {
        let mut starts = bytes.iter().enumerate().filter(|(_, byte)| Some(*byte) == marker.first());
        starts.any(|(start, _)| bytes[start..].starts_with(marker))
    };
    let mut found = Vec::new();
    for (id, disk) in disks {
        let states = (0..POWER_CUTS).map(|seed| disk.after_power_cut(seed));
        for state in states.chain([disk.after_kill()]) {
            let mut paths = state.files();
            paths.retain(|path| contains(&content(&state, path)));
            found.extend(paths.iter().map(|path| format!("broker {id}: {path}")));
        }
    }
    let objects = bucket
        .objects()
        .into_iter()
        .filter(|(path, bytes)| contains(bytes) && !bucket.has_arrived_late(path));
    found.extend(objects.map(|(path, _)| format!("bucket: {path}")));
    found.sort();
    found.dedup();
    found
}

/// A damaged file cannot be read, but its synced sectors count.
fn content(disk: &SimDisk, path: &str) -> Vec<u8> {
    let read = disk.open(path, OpenMode::Read).and_then(|file| {
        let mut bytes = vec![0; usize::try_from(file.len()?).expect("the disk is in memory")];
        file.read_at(0, &mut bytes).map(|()| bytes)
    });
    read.unwrap_or_else(|_| disk.synced_bytes(path))
}
