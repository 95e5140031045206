//! The file in a log's directory that says what the log is. Only a recovery without metadata needs
//! it. Its content has no meaning here.

use std::io;

use bytes::Bytes;
use varve_protocol::vocabulary::TopicIdPartition;

use crate::disk::{AppendOrigin, Disk, DiskFile, OpenMode};
use crate::format::fields::{open_envelope, seal_envelope};
use crate::format::layout::{LABEL_FILE, PARTITIONS_DIR, partition_dir};

const MAGIC: [u8; 8] = *b"VRVLABEL";
const VERSION: u32 = 1;
const FILE_BYTES_MAX: u64 = 1 << 20;

/// `None` if the file is missing or damaged.
pub fn read_label(disk: &impl Disk, tp: &TopicIdPartition) -> Option<Bytes> {
    let file = disk.try_open(&path_of(tp), OpenMode::Read).ok()?;
    let len = file.len().ok().filter(|len| *len <= FILE_BYTES_MAX)?;
    let mut content = vec![0; usize::try_from(len).ok()?];
    file.read_at(0, &mut content).ok()?;
    open_envelope(MAGIC, VERSION, &content).ok().map(Bytes::copy_from_slice)
}

/// Replaces the label of an existing log. Durable on return, because one power failure can also
/// destroy the metadata.
///
/// # Errors
/// An error of the disk, or `StorageFull` while it rejects records.
pub fn write_label(disk: &impl Disk, tp: &TopicIdPartition, label: &[u8]) -> io::Result<()> {
    if disk.space_guard().refuses(AppendOrigin::Client) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let path = path_of(tp);
    let scratch = format!("{}.new", path_of(tp));
    let file = disk.try_open(&scratch, OpenMode::Replace)?;
    file.write_at(0, &[&seal_envelope(MAGIC, VERSION, label)])?;
    file.sync()?;
    // A sync of a directory may have to wait for this descriptor.
    drop(file);
    disk.rename(&scratch, &path)?;
    disk.sync_dir(&partition_dir(tp))?;
    // The directory of a new log is not durable yet.
    disk.sync_dir(PARTITIONS_DIR)
}

fn path_of(tp: &TopicIdPartition) -> String {
    format!("{}/{LABEL_FILE}", partition_dir(tp))
}

#[cfg(test)]
mod tests {
    use varve_protocol::vocabulary::{PartitionIndex, TopicId};

    use super::*;
    use crate::disk::SimDisk;

    /// A power failure destroyed all labels of a topic, so a recovery set its records aside.
    #[test]
    fn a_label_survives_a_power_failure() {
        let tp = TopicIdPartition { topic_id: TopicId(5), partition: PartitionIndex(2) };
        for seed in 0..32 {
            let mut disk = SimDisk::new(seed);
            disk.create_dir(PARTITIONS_DIR).unwrap();
            disk.sync_dir("").unwrap();
            disk.create_dir(&partition_dir(&tp)).unwrap();
            for label in ["first", "second"] {
                write_label(&disk, &tp, label.as_bytes()).unwrap();
                disk = disk.after_power_cut(seed);
                assert_eq!(read_label(&disk, &tp), Some(Bytes::from(label)), "seed {seed}");
            }
        }
    }
}
