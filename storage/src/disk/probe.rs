//! A small write and sync that shows whether a disk works while no log uses it.

use std::io;

use super::file::{Disk, DiskFile, OpenMode};

/// The file has no meaningful content.
pub(crate) const PROBE_FILE: &str = "probe";

/// Overwrites and syncs one byte of a file of its own.
#[derive(Debug)]
pub struct DiskProbe<D: Disk> {
    disk: D,
    file: Option<D::File>,
}

impl<D: Disk> DiskProbe<D> {
    /// The first [`Self::run`] creates the file.
    pub fn new(disk: D) -> Self {
        Self { disk, file: None }
    }

    /// Blocks for as long as the disk needs.
    ///
    /// # Errors
    /// As for [`DiskFile::write_at`] and [`DiskFile::sync`]: a failure of the disk closes its latch.
    pub fn run(&mut self) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => {
                // A damaged file of an earlier process must not fail the directory.
                self.disk.remove(PROBE_FILE)?;
                self.file.insert(self.disk.open(PROBE_FILE, OpenMode::CreateNew)?)
            }
        };
        file.write_at(0, &[b"\n"])?;
        file.sync()
    }
}
