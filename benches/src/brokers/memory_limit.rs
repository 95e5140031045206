//! Limits the memory of broker processes with cgroups, version 1 or 2.

use std::fs;
use std::path::{Path, PathBuf};

use crate::Failure;

const MOUNT: &str = "/sys/fs/cgroup";

/// A memory limit for processes. Each process gets a cgroup of its own.
///
/// The limit includes the page cache for the files that the process reads and writes.
pub struct MemoryLimit {
    /// The cgroup in which the others are created.
    parent: PathBuf,
    /// The file that contains the limit.
    file: &'static str,
    bytes: u64,
    groups: Vec<PathBuf>,
}

impl MemoryLimit {
    /// Finds a cgroup in which this process may create others.
    ///
    /// # Errors
    /// No cgroup is suitable. The message states why.
    pub fn new(bytes: u64) -> Result<MemoryLimit, Failure> {
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let Hierarchy { mount, own, file } =
            hierarchy(&groups).ok_or("/proc/self/cgroup has no memory controller")?;
        let mut parents = own.ancestors().take_while(|group| group.starts_with(&mount));
        let parent = parents
            .find(|group| can_limit_memory(group, file))
            .ok_or("no parent cgroup is writable and has the memory controller")?;
        Ok(MemoryLimit { parent: parent.to_owned(), file, bytes, groups: Vec::new() })
    }

    /// The limit in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Limits the memory of a process that has just started. Memory that it already uses does not
    /// count.
    pub(super) fn apply(&mut self, id: u32) -> Result<(), Failure> {
        let group = self.parent.join(format!("varve-compare-{id}"));
        fs::create_dir(&group)?;
        self.groups.push(group.clone());
        fs::write(group.join(self.file), self.bytes.to_string())?;
        fs::write(group.join("cgroup.procs"), id.to_string())?;
        Ok(())
    }
}

/// Removes the cgroups. Their processes must have ended.
impl Drop for MemoryLimit {
    fn drop(&mut self) {
        for group in &self.groups {
            if let Err(error) = fs::remove_dir(group) {
                eprintln!("failed to remove {}: {error}", group.display());
            }
        }
    }
}

/// The cgroups that can limit memory.
#[derive(Debug, PartialEq)]
struct Hierarchy {
    mount: PathBuf,
    /// The cgroup of this process.
    own: PathBuf,
    /// The file with the limit, in each cgroup.
    file: &'static str,
}

/// Finds the memory controller in `groups`, the content of `/proc/self/cgroup`. It has lines such as
/// `4:memory:/PATH` (version 1) and `0::/PATH` (version 2). The controller belongs to one version.
fn hierarchy(groups: &str) -> Option<Hierarchy> {
    let at =
        |mount: PathBuf, path: &str, file| Some(Hierarchy { own: mount.join(path), mount, file });
    let version_1 = groups.lines().find_map(|line| line.split_once(":memory:/"));
    if let Some((_, path)) = version_1 {
        return at(Path::new(MOUNT).join("memory"), path, "memory.limit_in_bytes");
    }
    let version_2 = groups.lines().find_map(|line| line.strip_prefix("0::/"));
    at(MOUNT.into(), version_2?, "memory.max")
}

/// Whether this process may create cgroups with a memory limit in `group`, and move processes there.
fn can_limit_memory(group: &Path, file: &str) -> bool {
    let probe = group.join(format!("varve-compare-probe-{}", std::process::id()));
    // Moving a process into a new cgroup needs this permission.
    if fs::OpenOptions::new().write(true).open(group.join("cgroup.procs")).is_err()
        || fs::create_dir(&probe).is_err()
    {
        return false;
    }
    let has_controller = probe.join(file).exists();
    fs::remove_dir(&probe).is_ok() && has_controller
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(groups: &str, own: &str, file: &str) {
        let found = hierarchy(groups).expect("a memory controller");
        assert_eq!((found.own.to_str(), found.file), (Some(own), file));
    }

    #[test]
    fn the_memory_controller_belongs_to_one_version() {
        check("0::/user.slice/a.scope\n", "/sys/fs/cgroup/user.slice/a.scope", "memory.max");
        check("0::/\n", "/sys/fs/cgroup/", "memory.max");
        let both = "4:memory:/jobs\n0::/\n";
        check(both, "/sys/fs/cgroup/memory/jobs", "memory.limit_in_bytes");
        assert_eq!(hierarchy("3:cpu:/jobs\n"), None);
    }
}
