//! What the device under a data directory has done, for all programs together.

use std::ops::Sub;
use std::path::Path;

const SECTOR_BYTES: u64 = 512;

/// The finished operations of a device. Source: Linux, `Documentation/block/stat.rst`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VolumeTraffic {
    pub operations: u64,
    /// Read and written.
    pub bytes: u64,
    /// The sum of the durations of all operations, with their time in the queue.
    pub duration_ms: u64,
}

impl VolumeTraffic {
    /// Reads the totals of a device. `None` if the system has none, as for tmpfs, ZFS, btrfs and NFS.
    pub(super) fn read(statistics: &Path) -> Option<Self> {
        Self::parse(&std::fs::read_to_string(statistics).ok()?)
    }

    fn parse(text: &str) -> Option<Self> {
        let fields: Vec<u64> =
            text.split_whitespace().map_while(|field| field.parse().ok()).collect();
        let [reads, _, read_sectors, read_ms, writes, _, written_sectors, write_ms, ..] =
            fields[..]
        else {
            return None;
        };
        Some(Self {
            operations: reads + writes,
            bytes: (read_sectors + written_sectors) * SECTOR_BYTES,
            duration_ms: read_ms + write_ms,
        })
    }
}

impl Sub for VolumeTraffic {
    type Output = Self;

    /// A counter that has wrapped around gives 0.
    fn sub(self, earlier: Self) -> Self {
        Self {
            operations: self.operations.saturating_sub(earlier.operations),
            bytes: self.bytes.saturating_sub(earlier.bytes),
            duration_ms: self.duration_ms.saturating_sub(earlier.duration_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_and_writes_count_together() {
        let line = "      10        1      100        7       20        2      300       50        0 60 57\n";
        let expected = VolumeTraffic { operations: 30, bytes: 400 * 512, duration_ms: 57 };
        assert_eq!(VolumeTraffic::parse(line), Some(expected));
        assert_eq!(VolumeTraffic::parse("10 1 100"), None);
    }
}
