//! The limits of the process's container: how much memory it may use, and how often it is throttled.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use crate::environment::Throttling;

/// Version 1 of cgroups reports a number near `i64::MAX` if there is no limit.
const LIMIT_BYTES_MAX: u64 = 1 << 60;
/// A broker without a limit takes half of a small machine, up to this amount.
const SMALL_MACHINE_SHARE_BYTES_MAX: u64 = 2 << 30;

/// The default of `memory.bytes_max`. `None` if the system does not report its memory.
#[must_use]
pub fn available_memory() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let machine = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    choose_memory(memory_limit(Path::new("/sys/fs/cgroup"), &groups), machine_bytes(&machine))
}

/// Without a limit, the broker shares the machine with other programs, maybe with other brokers.
/// Most of a large machine stays free for them and for the page cache.
fn choose_memory(limit: Option<u64>, machine: Option<u64>) -> Option<u64> {
    let share = machine.map(|bytes| (bytes / 2).min(SMALL_MACHINE_SHARE_BYTES_MAX).max(bytes / 6));
    let limit = limit.filter(|limit| *limit <= machine.unwrap_or(LIMIT_BYTES_MAX));
    limit.or(share.map(|bytes| bytes >> 20 << 20))
}

/// Reads the content of `/proc/meminfo`.
fn machine_bytes(text: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    kib.checked_mul(1_024)
}

/// The lowest memory limit of this process's cgroups.
fn memory_limit(mount: &Path, groups: &str) -> Option<u64> {
    let files = directories(mount, groups, "memory")
        .flat_map(|group| ["memory.max", "memory.limit_in_bytes"].map(|file| group.join(file)));
    files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok()).min()
}

/// The counters of the innermost cgroup that has a limit. The kernel answers from its memory.
pub(crate) fn throttling() -> Option<Throttling> {
    static FILES: LazyLock<Vec<PathBuf>> = LazyLock::new(|| {
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let directories = directories(Path::new("/sys/fs/cgroup"), &groups, "cpu");
        directories.map(|group| group.join("cpu.stat")).filter(|file| file.exists()).collect()
    });
    FILES.iter().find_map(|file| read_throttling(file))
}

/// `None` for a cgroup that has never had a limit.
fn read_throttling(file: &Path) -> Option<Throttling> {
    let text = fs::read_to_string(file).ok()?;
    let counter = |name| text.lines().find_map(|line| line.strip_prefix(name))?.parse().ok();
    Some(Throttling {
        periods: counter("nr_periods ").filter(|periods| *periods > 0)?,
        throttled_periods: counter("nr_throttled ")?,
    })
}

/// The directories of this process's cgroups for a controller, each before its parents. `groups` is the
/// content of `/proc/self/cgroup`, with lines such as `4:memory:/PATH` (version 1) and `0::/PATH` (version 2).
fn directories(mount: &Path, groups: &str, controller: &str) -> impl Iterator<Item = PathBuf> {
    let mut found = Vec::new();
    for (controllers, group) in
        groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'))
    {
        let root = match controllers {
            "" => mount.to_path_buf(),
            _ if controllers.split(',').any(|name| name == controller) => mount.join(controller),
            _ => continue,
        };
        // A group is also subject to the limits of its parents. In a container, the group may not
        // be visible, and the root has its limit.
        let group = root.join(group.trim_start_matches('/'));
        let parents = group.ancestors().take_while(|parent| parent.starts_with(&root));
        found.extend(parents.map(Path::to_path_buf));
    }
    found.into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_without_a_limit_takes_a_share_of_the_machine() {
        let machine = machine_bytes("MemTotal:       25165824 kB\nMemFree:  1 kB\n");
        let unlimited = Some(9_223_372_036_854_771_712);
        assert_eq!(choose_memory(Some(20 << 30), machine), Some(20 << 30));
        assert_eq!(choose_memory(unlimited, machine), Some(4 << 30));
        assert_eq!(choose_memory(None, Some(6 << 30)), Some(2 << 30));
        assert_eq!(choose_memory(None, Some(1 << 30)), Some(512 << 20));
        assert_eq!(choose_memory(unlimited, None), None);
    }

    #[test]
    fn only_a_cgroup_with_a_processor_limit_counts_periods() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "usage_usec 9\n").unwrap();
        assert_eq!(read_throttling(file.path()), None);
        fs::write(&file, "usage_usec 9\nnr_periods 0\nnr_throttled 0\n").unwrap();
        assert_eq!(read_throttling(file.path()), None);
        fs::write(&file, "usage_usec 9\nnr_periods 70\nnr_throttled 3\nthrottled_usec 5\n")
            .unwrap();
        assert_eq!(
            read_throttling(file.path()),
            Some(Throttling { periods: 70, throttled_periods: 3 })
        );
    }

    #[test]
    fn the_lowest_limit_of_a_cgroup_and_its_parents_counts() {
        let mount = tempfile::tempdir().unwrap();
        let write = |file: &str, content: &str| {
            let path = mount.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        };
        write("a/memory.max", "5000\n");
        write("a/b/memory.max", "max\n");
        write("memory/c/memory.limit_in_bytes", "7000\n");
        let limit = |groups: &str| memory_limit(mount.path(), groups);
        assert_eq!(limit("0::/a/b\n"), Some(5_000));
        assert_eq!(limit("0::/\n"), None);
        assert_eq!(limit("5:cpu:/c\n4:memory:/c\n0::/\n"), Some(7_000));
        assert_eq!(limit("4:memory:/c\n0::/a\n"), Some(5_000));
        assert_eq!(limit(""), None);
        write("memory.max", "3000\n");
        assert_eq!(limit("0::/not/visible\n"), Some(3_000));
    }
}
