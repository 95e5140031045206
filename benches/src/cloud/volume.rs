//! An emulated volume as a block device, with a real file system.

use std::fs;
use std::ops::Sub;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use varve_harness::clock::retry;

use super::disk::{FILE_NAME, Limits};
use super::run_program;
use crate::Failure;
use crate::brokers::child_command;

const SECTOR_BYTES: f64 = 512.0;
/// A cloud volume splits larger operations, and has no cache that a sync must flush.
const QUEUE_SETTINGS: [(&str, &str); 2] =
    [("max_sectors_kb", "256"), ("write_cache", "write through")];

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(super) enum FileSystem {
    Ext4,
    Xfs,
}

pub(super) struct Volume {
    /// A process of its own, because one that waits for its own file system cannot be killed.
    emulator: Child,
    /// For example `loop0`.
    device: String,
    /// The settings of the device before this run. They outlast it.
    earlier_settings: Vec<(PathBuf, String)>,
}

/// A file system on a [`Volume`]. Dropping it unmounts it.
pub(super) struct Mount(PathBuf);

/// What a volume has done.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    pub(super) operations: f64,
    pub(super) read_bytes: f64,
    pub(super) written_bytes: f64,
}

impl Volume {
    /// Creates `folder` for the emulator.
    pub(super) fn start(folder: &Path, limits: Limits) -> Result<Self, Failure> {
        fs::create_dir_all(folder)?;
        let emulator = child_command(std::env::current_exe()?)
            .arg("cloud-disk")
            .arg(folder)
            .arg(format!("--latency-us={}", limits.latency_us))
            .arg(format!("--iops={}", limits.iops))
            .arg(format!("--megabytes-per-second={}", limits.megabytes_per_second))
            .spawn()?;
        let file = folder.join(FILE_NAME);
        let attach = format!("losetup --find --show --direct-io=on {}", file.display());
        let missing = |error| format!("the emulated disk did not start: {error}");
        retry(Duration::from_secs(120), || file.metadata().map_err(missing))?;
        let device = run_program(&attach)?.trim().trim_start_matches("/dev/").to_owned();
        let mut volume = Self { emulator, device, earlier_settings: Vec::new() };
        for (name, value) in QUEUE_SETTINGS {
            let path = PathBuf::from(format!("/sys/block/{}/queue/{name}", volume.device));
            volume.earlier_settings.push((path.clone(), fs::read_to_string(&path)?));
            fs::write(path, value)?;
        }
        Ok(volume)
    }

    /// Creates an empty file system, and mounts it on the new `folder`.
    pub(super) fn mount(&self, kind: FileSystem, folder: &Path) -> Result<Mount, Failure> {
        let create = match kind {
            FileSystem::Ext4 => {
                "mkfs.ext4 -qF -m 0 -E nodiscard,lazy_itable_init=0,lazy_journal_init=0"
            }
            FileSystem::Xfs => "mkfs.xfs -qfK",
        };
        fs::create_dir_all(folder)?;
        run_program(&format!("{create} /dev/{}", self.device))?;
        run_program(&format!("mount /dev/{} {}", self.device, folder.display()))?;
        Ok(Mount(folder.to_owned()))
    }

    /// The totals since the device was created. Source: Linux, `Documentation/block/stat.rst`.
    pub(super) fn traffic(&self) -> Result<Traffic, Failure> {
        let text = fs::read_to_string(format!("/sys/block/{}/stat", self.device))?;
        let fields = text.split_whitespace().map(str::parse).collect::<Result<Vec<f64>, _>>()?;
        let [reads, _, read_sectors, _, writes, _, written_sectors, ..] = fields[..] else {
            return Err("the statistics of a device are too short".into());
        };
        Ok(Traffic {
            operations: reads + writes,
            read_bytes: read_sectors * SECTOR_BYTES,
            written_bytes: written_sectors * SECTOR_BYTES,
        })
    }
}

impl Drop for Volume {
    /// Nothing can be done about a failure here.
    fn drop(&mut self) {
        for (path, value) in &self.earlier_settings {
            let _ = fs::write(path, value);
        }
        let _ = run_program(&format!("losetup --detach /dev/{}", self.device));
        let _ = self.emulator.kill().and_then(|()| self.emulator.wait());
    }
}

impl Mount {
    /// Writes the page cache to the volume.
    pub(super) fn sync(&self) -> std::io::Result<()> {
        Ok(rustix::fs::syncfs(fs::File::open(&self.0)?)?)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // The end of the namespace unmounts it otherwise.
        let _ = run_program(&format!("umount {}", self.0.display()));
    }
}

impl Sub for Traffic {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self {
            operations: self.operations - earlier.operations,
            read_bytes: self.read_bytes - earlier.read_bytes,
            written_bytes: self.written_bytes - earlier.written_bytes,
        }
    }
}
