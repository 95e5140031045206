//! Small files that are always read and replaced as a whole.

use std::io;

use crate::disk::file::{Disk, DiskFile, OpenMode, SECTOR_BYTES, is_full, is_unreadable};
use crate::disk::parent;
use crate::disk::reserve::with_reserve;
use crate::disk::write_back::write_paced;

/// Replaces a small file. After a power failure it has either the old or the new content. Durable
/// on return. On a full disk it uses the reserve.
///
/// # Errors
/// An error of the disk. `StorageFull` leaves the old content and no other files.
pub(crate) fn replace_file<D: Disk>(disk: &D, path: &str, content: &[&[u8]]) -> io::Result<()> {
    replace_unsynced(disk, path, content)?;
    disk.sync_dir(parent(path))
}

/// Like [`replace_file`], but the new content is durable only after a sync of the directory.
pub(crate) fn replace_unsynced<D: Disk>(disk: &D, path: &str, content: &[&[u8]]) -> io::Result<()> {
    let scratch = format!("{path}.new");
    let replaced = with_reserve(disk, || {
        let file = disk.open(&scratch, OpenMode::Replace)?;
        write_paced(&file, 0, content)?;
        file.sync()?;
        disk.rename(&scratch, path)
    });
    if replaced.as_ref().is_err_and(is_full) {
        let _ = disk.remove(&scratch);
    }
    replaced
}

/// Reads a small file from the disk, not from the page cache.
///
/// # Errors
/// `InvalidData` if the file is larger than `bytes_max`. Otherwise an error of the disk.
pub(crate) fn read_file<D: Disk>(disk: &D, path: &str, bytes_max: u64) -> io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let len = file.len()?;
    if len > bytes_max {
        let text = format!("{path} has {len} bytes, more than the maximum of {bytes_max}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    file.uncache(0, len)?;
    let len = usize::try_from(len).expect("bounded by bytes_max");
    let mut content = vec![0; len];
    file.read_at(0, &mut content)?;
    Ok(content)
}

/// Fills the buffer with the bytes from `position` on. Unreadable sectors become zeros. Returns
/// whether all bytes could be read.
///
/// # Errors
/// An error of the disk that does not show damage.
pub(crate) fn read_lossy(
    file: &impl DiskFile,
    position: u64,
    buffer: &mut [u8],
) -> io::Result<bool> {
    match file.read_at(position, buffer) {
        Err(error) if is_unreadable(&error) => {}
        read => return read.map(|()| true),
    }
    let end = position + buffer.len() as u64;
    let middle = (position.midpoint(end) + 1).next_multiple_of(SECTOR_BYTES) - SECTOR_BYTES;
    let middle = middle.max((position + 1).next_multiple_of(SECTOR_BYTES));
    if middle >= end {
        buffer.fill(0);
        return Ok(false);
    }
    let (head, tail) = buffer.split_at_mut(usize::try_from(middle - position).expect("within it"));
    Ok(read_lossy(file, position, head)? & read_lossy(file, middle, tail)?)
}
