//! Removes the files with purged records that belong to no open log: discarded segments, deleted
//! logs, and data that is set aside.

use std::collections::BTreeMap;
use std::io;

use varve_protocol::vocabulary::{Offset, TopicId, TopicIdPartition};

use crate::disk::{Disk, parent};
use crate::format::layout::{
    DISCARDED_SUFFIX, PARTITIONS_DIR, SET_ASIDE_DIR, is_journal_name, parse_deleted_dir,
    parse_partition_dir, parse_segment_copy,
};
use crate::set_aside::{SetAsideItem, list_set_aside};

/// The records that must leave a data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ErasedRecords {
    /// Topics that are gone. All their files are removed.
    pub topics: Vec<TopicId>,
    /// For other partitions, the records below an offset.
    pub prefixes: BTreeMap<TopicIdPartition, Offset>,
}

impl ErasedRecords {
    fn is_whole(&self, tp: &TopicIdPartition) -> bool {
        self.topics.contains(&tp.topic_id)
    }

    /// Whether a file of a partition may have such records.
    fn may_be_in(&self, tp: &TopicIdPartition, file_name: &str) -> bool {
        let offsets = parse_segment_copy(file_name).zip(self.prefixes.get(tp));
        self.is_whole(tp) || offsets.is_some_and(|(base, end)| base < *end)
    }
}

/// Call it after [`LogShard::erase_log`](crate::LogShard::erase_log) has succeeded for all prefixes.
/// Returns `false` while one of the whole topics still has a log. Durable on return, including what
/// others have removed before.
///
/// A segment that is set aside goes as a whole. So does every journal that is set aside.
///
/// # Errors
/// An error of the disk. The call can be repeated.
pub fn erase_files<D: Disk>(disk: &D, erased: &ErasedRecords) -> io::Result<bool> {
    let dirs = disk.list(PARTITIONS_DIR)?;
    // A log must be deleted durably before it loses files.
    disk.sync_dir(PARTITIONS_DIR)?;
    for entry in dirs {
        let Some(tp) = partition_of(&entry.name) else { continue };
        let is_deleted = parse_deleted_dir(&entry.name).is_some();
        if erased.is_whole(&tp) && !is_deleted {
            return Ok(false);
        }
        if erased.is_whole(&tp) || erased.prefixes.contains_key(&tp) {
            let dir = format!("{PARTITIONS_DIR}/{}", entry.name);
            let is_unused = |name: &str| is_deleted || name.ends_with(DISCARDED_SUFFIX);
            // The directory is renamed or removed if its replica leaves now.
            match remove_from(disk, &dir, is_unused) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
                removed => removed?,
            }
        }
    }
    for item in list_set_aside(disk)? {
        ignore_missing(erase_item(disk, &item, erased))?;
    }
    ignore_missing(disk.sync_dir(SET_ASIDE_DIR))?;
    Ok(true)
}

fn remove_from<D: Disk>(disk: &D, dir: &str, is_unused: impl Fn(&str) -> bool) -> io::Result<()> {
    for entry in disk.list(dir)?.iter().filter(|entry| is_unused(&entry.name)) {
        disk.remove(&format!("{dir}/{}", entry.name))?;
    }
    disk.sync_dir(dir)
}

fn erase_item<D: Disk>(disk: &D, item: &SetAsideItem, erased: &ErasedRecords) -> io::Result<()> {
    let is_erased = |path: &&String| {
        let mut names = path.rsplit('/');
        let name = names.next().unwrap_or_default();
        let tp = item.partition().or_else(|| names.find_map(partition_of));
        is_journal_name(name) || tp.is_some_and(|tp| erased.may_be_in(&tp, name))
    };
    let paths: Vec<_> = item.files.iter().filter(is_erased).collect();
    let is_emptied = !paths.is_empty() && paths.len() == item.files.len();
    if is_emptied || item.partition().is_some_and(|tp| erased.is_whole(&tp)) {
        return item.remove(disk);
    }
    for path in paths {
        disk.remove(path)?;
        disk.sync_dir(parent(path))?;
    }
    Ok(())
}

/// The partition of a log's directory, also of a deleted one.
fn partition_of(name: &str) -> Option<TopicIdPartition> {
    parse_partition_dir(name).or_else(|| Some(parse_deleted_dir(name)?.0))
}

/// An item may expire in the meantime.
fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
