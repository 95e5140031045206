//! Describes the machine of the measurement.

use std::fs;
use std::path::Path;

use crate::Failure;

/// Names and values, for example the kernel and its version. `folder` contains the data of the
/// brokers.
pub(crate) fn describe(folder: &Path) -> Result<Vec<(&'static str, String)>, Failure> {
    let memory = fs::read_to_string("/proc/meminfo")?;
    let [total, free, cached] = ["MemTotal:", "MemFree:", "Cached:"].map(|key| gib(&memory, key));
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    let file_system = file_system(&mounts, &folder.canonicalize()?).ok_or("no file system")?;
    Ok(vec![
        ("Kernel", setting("kernel/osrelease")?),
        ("Cores", std::thread::available_parallelism()?.to_string()),
        ("Memory", format!("{total:.1} GiB, {free:.1} GiB free, {cached:.1} GiB page cache")),
        ("File system", file_system.to_owned()),
        ("TCP congestion control", setting("net/ipv4/tcp_congestion_control")?),
    ])
}

/// A value of /proc/sys.
fn setting(path: &str) -> Result<String, Failure> {
    Ok(fs::read_to_string(Path::new("/proc/sys").join(path))?.trim_end().to_owned())
}

/// A value of /proc/meminfo in GiB, or 0 if it is missing.
fn gib(memory: &str, key: &str) -> f64 {
    let line = memory.lines().find_map(|line| line.strip_prefix(key));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<f64>().ok());
    kib.unwrap_or_default() / f64::from(1 << 20)
}

/// The type of the file system that contains `folder`. `mounts` is /proc/self/mountinfo.
fn file_system<'a>(mounts: &'a str, folder: &Path) -> Option<&'a str> {
    let mounts = mounts.lines().filter_map(|line| {
        let (mount, file_system) = line.split_once(" - ")?;
        Some((Path::new(mount.split(' ').nth(4)?), file_system.split(' ').next()?))
    });
    // Of two file systems with the same mount point, the later one hides the other.
    mounts
        .filter(|(point, _)| folder.starts_with(point))
        .max_by_key(|(point, _)| point.components().count())
        .map(|(_, file_system)| file_system)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_mount_point_has_the_folder() {
        let mounts = "21 1 254:0 / / rw,relatime - ext4 /dev/vda rw\n\
                      30 21 0:25 / /mnt/fast rw shared:5 - tmpfs tmpfs rw,size=1g\n\
                      31 21 0:26 / /mnt/fast rw - xfs /dev/vdb rw\n";
        assert_eq!(file_system(mounts, Path::new("/mnt/fast/compare")), Some("xfs"));
        assert_eq!(file_system(mounts, Path::new("/mnt/faster")), Some("ext4"));
    }

    #[test]
    fn memory_is_in_gib() {
        let memory = "MemTotal:       25165824 kB\nSwapCached:            0 kB\n";
        assert_eq!((gib(memory, "MemTotal:"), gib(memory, "MemFree:")), (24.0, 0.0));
    }
}
