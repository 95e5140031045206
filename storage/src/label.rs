//! The file in a log's directory that says what the log is. Only a recovery without metadata needs
//! it, so it is never synced, and its content has no meaning here.

use std::io;

use bytes::Bytes;
use varve_protocol::vocabulary::TopicIdPartition;

use crate::disk::{AppendOrigin, Disk, DiskFile, OpenMode};
use crate::format::fields::{open_envelope, seal_envelope};
use crate::format::layout::{LABEL_FILE, partition_dir};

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

/// Replaces the label of an existing log.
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
    disk.rename(&scratch, &path)
}

fn path_of(tp: &TopicIdPartition) -> String {
    format!("{}/{LABEL_FILE}", partition_dir(tp))
}
