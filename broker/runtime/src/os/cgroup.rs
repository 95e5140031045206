//! The memory limit of the process's container.

use std::fs;
use std::path::Path;

pub(super) fn memory_bytes_max() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    memory_limit(Path::new("/sys/fs/cgroup"), &groups)
}

/// The lowest memory limit of this process's cgroups. `groups` is the content of
/// `/proc/self/cgroup`, with lines such as `4:memory:/PATH` (version 1) and `0::/PATH` (version 2).
fn memory_limit(mount: &Path, groups: &str) -> Option<u64> {
    let limits = groups.lines().filter_map(|line| {
        let (_, line) = line.split_once(':')?;
        let (controllers, group) = line.split_once(':')?;
        let (root, file) = if controllers.is_empty() {
            (mount.to_path_buf(), "memory.max")
        } else if controllers.split(',').any(|controller| controller == "memory") {
            (mount.join("memory"), "memory.limit_in_bytes")
        } else {
            return None;
        };
        // A group is also subject to the limits of its parents. In a container, the group may not
        // be visible, and the root has its limit.
        let group = root.join(group.trim_start_matches('/'));
        let parents = group.ancestors().take_while(|parent| parent.starts_with(&root));
        let texts = parents.filter_map(|parent| fs::read_to_string(parent.join(file)).ok());
        texts.filter_map(|text| text.trim().parse::<u64>().ok()).min()
    });
    limits.min()
}

#[cfg(test)]
mod tests {
    use super::*;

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
