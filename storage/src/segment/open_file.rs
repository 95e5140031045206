//! The open file of a segment.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Segment;
use crate::disk::{Disk, OpenMode, is_exhausted};
use crate::segment::open_files::{FileOwner, HeldFile};

impl<D: Disk> Segment<D> {
    /// Sets the open file.
    pub(crate) fn adopt_file(self: &Arc<Self>, file: D::File) -> Arc<D::File> {
        let file = Arc::new(file);
        *self.slot.lock() = Some(Arc::clone(&file));
        self.is_touched.store(true, Ordering::Relaxed);
        self.register_open_file();
        file
    }

    /// Returns the file. Opens it if necessary, and waits for a file descriptor.
    ///
    /// # Errors
    /// `NotFound` if the segment is missing or retired, or an error of the disk.
    pub(crate) fn file(self: &Arc<Self>) -> io::Result<Arc<D::File>> {
        loop {
            match self.try_file() {
                Err(error) if is_exhausted(&error) => {}
                result => return result,
            }
            // Waits without the lock of the file, which readers need. The path may belong to another
            // segment by then, so the next attempt opens the file again.
            match self.files.disk.open(&self.path, OpenMode::Read) {
                Err(error) if is_exhausted(&error) => return Err(error),
                _ => {}
            }
        }
    }

    /// Like [`Self::file`], but does not wait. If there is no descriptor, it closes other files.
    ///
    /// # Errors
    /// As for [`Self::file`], and the error of the operating system if that was not enough.
    pub(crate) fn try_file(self: &Arc<Self>) -> io::Result<Arc<D::File>> {
        match self.open_file() {
            Err(error) if is_exhausted(&error) => {
                self.files.close_older_half();
                self.open_file()
            }
            result => result,
        }
    }

    /// Keeps this file of the segment open, unless the shard holds too many.
    pub(crate) fn hold_file(&self, file: Arc<D::File>) -> Option<HeldFile<D::File>> {
        self.files.hold(file)
    }

    fn open_file(self: &Arc<Self>) -> io::Result<Arc<D::File>> {
        self.is_touched.store(true, Ordering::Relaxed);
        let file = {
            let mut slot = self.slot.lock();
            if let Some(file) = slot.as_ref() {
                return Ok(Arc::clone(file));
            }
            if self.is_missing || self.is_retired.load(Ordering::Acquire) {
                return Err(io::Error::from(io::ErrorKind::NotFound));
            }
            let file = Arc::new(self.files.disk.try_open(&self.path, OpenMode::Write)?);
            *slot = Some(Arc::clone(&file));
            file
        };
        self.register_open_file();
        Ok(file)
    }

    /// Keeps the file open until the segment is retired: another file is about to take its name,
    /// and jobs and readers of this segment must not use that file.
    pub(crate) fn pin_file(self: &Arc<Self>) -> io::Result<()> {
        {
            // `close_file` reads this under the same lock.
            let _slot = self.slot.lock();
            self.is_pinned.store(true, Ordering::Release);
        }
        self.file().map(|_| ())
    }

    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::Release);
        *self.slot.lock() = None;
    }

    fn register_open_file(self: &Arc<Self>) {
        let segment = Arc::downgrade(self);
        self.files.opened(segment);
    }
}

impl<D: Disk> FileOwner for Segment<D> {
    fn take_touched(&self) -> bool {
        self.is_touched.swap(false, Ordering::Relaxed)
    }

    /// Also frees the memory of the index, if the segment is closed to appends.
    fn close_file(&self) {
        let mut slot = self.slot.lock();
        if self.is_pinned.load(Ordering::Acquire) {
            return;
        }
        *slot = None;
        drop(slot);
        self.release_index();
    }
}

#[cfg(test)]
mod tests {
    use varve_protocol::vocabulary::TopicIdPartition;

    use super::*;
    use crate::disk::{DiskFile, SimDisk};
    use crate::segment::SegmentStart;
    use crate::segment::open_files::OpenFiles;

    /// Regression: a truncation replaced a segment, and the old segment was sealed afterwards. The
    /// seal was written to the new file of the same name.
    #[test]
    fn what_is_written_to_a_replaced_segment_does_not_reach_its_successor() {
        let disk = SimDisk::new(1);
        let files = OpenFiles::new(disk.clone(), 8, 8);
        let tp = TopicIdPartition::default();
        let old = Segment::active(&files, "0.log".to_owned(), SegmentStart::empty(tp, 0, 1));
        old.adopt_file(disk.open("0.log", OpenMode::CreateNew).unwrap());
        old.pin_file().unwrap();
        let successor = disk.open("0.log.new", OpenMode::CreateNew).unwrap();
        disk.rename("0.log.new", "0.log").unwrap();
        // This happens if many other segments are in use.
        old.close_file();
        old.file().unwrap().write_at(0, &[b"seal"]).unwrap();
        assert_eq!(successor.len().unwrap(), 0);
        old.retire();
        assert!(old.file().is_err());
    }
}
