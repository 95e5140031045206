//! The disk of a host: an ext4 file system in an image on a loop device. The image is in memory
//! (tmpfs). This spares the real disk, and the bed can take space from the device without the file
//! system noticing.
//!
//! For a power cut, the bed calls the ioctl `EXT4_IOC_SHUTDOWN` without a flush of the journal.
//! After that, the file system writes nothing. The next mount shows only what was on the device,
//! without any page that was not synced.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use crate::bed::tool::{must, run};

/// The size of the image.
const IMAGE_BYTES: u64 = 384 << 20;
/// The size of the tmpfs: the image and the metadata of the file system.
const TMPFS_SIZE: &str = "512m";
/// How often the bed tries to shrink the tmpfs to its current use. The image may grow before each
/// attempt.
const RESIZE_ATTEMPTS: usize = 50;
/// `ioctl(EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH)`. Not every distribution has a program
/// for it.
const SHUTDOWN: &str = "open(my $f, '<', $ARGV[0]) or die $!; my $how = pack('L', 2); \
     ioctl($f, 0x8004587d, $how) or die $!";

/// A disk. The kernel removes it when the sandbox ends.
#[derive(Debug)]
pub struct Disk {
    /// The tmpfs that holds the image.
    holder: PathBuf,
    mount_point: PathBuf,
}

impl Disk {
    /// Creates and mounts a disk below `folder`.
    ///
    /// # Panics
    /// If a system call or command fails.
    pub fn make(folder: &Path) -> Self {
        let disk = Self { holder: folder.join("device"), mount_point: folder.join("disk") };
        for path in [&disk.holder, &disk.mount_point] {
            fs::create_dir_all(path).expect("the bed's folder can be written to");
        }
        must(
            "mount",
            &["-t", "tmpfs", "-o", &format!("size={TMPFS_SIZE}"), "bed", text(&disk.holder)],
        );
        let image = File::create(disk.image()).expect("the image can be made");
        image.set_len(IMAGE_BYTES).expect("the image can be made");
        must("mkfs.ext4", &["-q", "-F", text(&disk.image())]);
        disk.mount();
        disk
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.mount_point
    }

    /// Unmounts the disk. No process may use it.
    ///
    /// # Panics
    /// If it is in use.
    pub fn unmount(&self) {
        must("umount", &[text(&self.mount_point)]);
    }

    /// Mounts the disk again.
    ///
    /// # Panics
    /// If a system call or command fails.
    pub fn mount(&self) {
        must("mount", &["-o", "loop", text(&self.image()), text(&self.mount_point)]);
    }

    /// Cuts the power of the disk: from now on, nothing is written. [`Self::unmount`] and
    /// [`Self::mount`] bring the disk back.
    ///
    /// # Errors
    /// The error of the failed command.
    pub fn cut_power(&self) -> Result<(), String> {
        run("perl", &["-e", SHUTDOWN, text(&self.mount_point)]).map(|_| ())
    }

    /// Removes all free space from the device, although the file system still counts on it. Writes
    /// then fail during writeback, long after the program issued them.
    ///
    /// # Errors
    /// The error of the failed command.
    pub fn exhaust_device_space(&self) -> Result<(), String> {
        let resize = |size: &str| {
            run("mount", &["-o", &format!("remount,size={size}"), text(&self.holder)]).map(drop)
        };
        // A tmpfs cannot be smaller than its content, which may grow until the remount.
        let mut resized = resize("4k");
        for _ in 0..RESIZE_ATTEMPTS {
            if resized.is_ok() {
                break;
            }
            let used = run("sh", &["-c", &format!("du -sk {} | cut -f1", text(&self.holder))])?;
            resized = resize(&format!("{}k", used.trim()));
        }
        resized
    }

    /// Undoes [`Self::exhaust_device_space`].
    ///
    /// # Panics
    /// If a system call or command fails.
    pub fn restore_device_space(&self) {
        must("mount", &["-o", &format!("remount,size={TMPFS_SIZE}"), text(&self.holder)]);
    }

    /// Repairs the file system, which must not be mounted.
    pub fn check(&self) {
        // `e2fsck` has an exit code other than 0 when it has repaired something.
        let _ = run("e2fsck", &["-f", "-y", text(&self.image())]);
    }

    /// Fills the disk completely.
    ///
    /// # Errors
    /// The error of the failed command.
    pub fn fill(&self) -> Result<(), String> {
        let filler_file = self.filler_file();
        let mut file = File::create(&filler_file).map_err(|error| error.to_string())?;
        let mut size = 64 << 20;
        let mut length = 0;
        // Allocates large pieces as long as they fit, then smaller ones.
        while size >= 4096 {
            let fits = run(
                "fallocate",
                &["-o", &length.to_string(), "-l", &size.to_string(), text(&filler_file)],
            );
            match fits {
                Ok(_) => length += size,
                Err(_) => size /= 4,
            }
        }
        file.flush().map_err(|error| error.to_string())
    }

    /// Undoes [`Self::fill`].
    pub fn empty(&self) {
        // The file may not exist.
        let _ = fs::remove_file(self.filler_file());
        // The sync keeps a following power cut from bringing the file back.
        let _ = File::open(&self.mount_point).and_then(|folder| folder.sync_all());
    }

    /// Formats the disk, so that it is empty like a new one.
    ///
    /// # Panics
    /// If a system call or command fails.
    pub fn replace(&self) {
        self.unmount();
        must("mkfs.ext4", &["-q", "-F", text(&self.image())]);
        self.mount();
    }

    /// The device number of the loop device, for example `7:3`.
    ///
    /// # Errors
    /// If the number cannot be determined.
    pub fn device(&self) -> Result<String, String> {
        run("mountpoint", &["-d", text(&self.mount_point)]).map(|number| number.trim().to_owned())
    }

    fn image(&self) -> PathBuf {
        self.holder.join("image")
    }

    fn filler_file(&self) -> PathBuf {
        self.mount_point.join("filler_file")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // The kernel does the same when the sandbox ends, but this frees the memory earlier.
        let _ = run("umount", &["-l", text(&self.mount_point)]);
        let _ = run("umount", &["-l", text(&self.holder)]);
    }
}

fn text(path: &Path) -> &str {
    path.to_str().expect("the bed's paths are text")
}
