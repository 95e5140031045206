//! Doubt: a log may lack records that it once confirmed.
//!
//! The checkpoint stores the doubt of each log. Between the moment at which doubt is raised and the
//! next checkpoint, two empty files in the shard's directory stand for it. So doubt is durable
//! before a start destroys its evidence, and without waiting for a checkpoint.

use std::fmt;
use std::io;

use varve_protocol::vocabulary::TopicIdPartition;

use crate::config::ShardId;
use crate::disk::{Disk, OpenMode, with_reserve};
use crate::format::fields::{FieldError, FieldReader};
use crate::format::layout::{
    REPLACED_FILE, RESTORED_FILE, parse_partition_dir, partition_name, shard_dir,
};

/// Why a log may lack records. The variants are ordered by severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Doubt {
    /// A start removed an incomplete write that may have belonged to this log. A power failure
    /// leaves such a write, and so does damage to the last confirmed one.
    TornEnd,
    /// The log may lack any records that it once confirmed.
    Damaged,
}

impl Doubt {
    fn name(self) -> &'static str {
        match self {
            Self::TornEnd => "torn",
            Self::Damaged => "damaged",
        }
    }

    pub(crate) fn encode(doubt: Option<Self>) -> u8 {
        match doubt {
            None => 0,
            Some(Self::TornEnd) => 1,
            Some(Self::Damaged) => 2,
        }
    }

    pub(crate) fn decode(reader: &mut FieldReader<'_>) -> Result<Option<Self>, FieldError> {
        match reader.u8()? {
            0 => Ok(None),
            1 => Ok(Some(Self::TornEnd)),
            2 => Ok(Some(Self::Damaged)),
            _ => Err(reader.error()),
        }
    }
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The end of the name of a marker's second file. No other broker knows of the doubt, so the loss
/// of one file must not end it.
const COPY_SUFFIX: &str = ".copy";

/// Two empty files that stand for doubt until a checkpoint contains it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DoubtMarker {
    /// `None` for the whole shard.
    pub(crate) log: Option<TopicIdPartition>,
    pub(crate) doubt: Doubt,
}

impl DoubtMarker {
    /// Creates the files. Durable on return.
    pub(crate) fn store<D: Disk>(disk: &D, shard: ShardId, markers: &[Self]) -> io::Result<()> {
        for path in markers.iter().flat_map(|marker| marker.paths(shard)) {
            with_reserve(disk, || disk.open(&path, OpenMode::Replace))?;
        }
        disk.sync_dir(&shard_dir(shard))
    }

    pub(crate) fn load<D: Disk>(disk: &D, shard: ShardId) -> io::Result<Vec<Self>> {
        let entries = disk.list(&shard_dir(shard))?;
        Ok(entries.iter().filter_map(|entry| Self::parse(&entry.name)).collect())
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let name = name.strip_suffix(COPY_SUFFIX).unwrap_or(name).strip_prefix("doubt-")?;
        let (kind, log) = match name.split_once('-') {
            Some((kind, log)) => (kind, Some(parse_partition_dir(log)?)),
            None => (name, None),
        };
        let doubt =
            [Doubt::TornEnd, Doubt::Damaged].into_iter().find(|doubt| doubt.name() == kind)?;
        Some(Self { log, doubt })
    }

    pub(crate) fn paths(&self, shard: ShardId) -> [String; 2] {
        let log = self.log.map(|tp| format!("-{}", partition_name(&tp))).unwrap_or_default();
        ["", COPY_SUFFIX].map(|end| format!("{}/doubt-{}{log}{end}", shard_dir(shard), self.doubt))
    }
}

/// Marks the data directory of a stopped broker as an old copy. At the next start, all logs of its
/// shards are [`Doubt::Damaged`], and the entry log in `entries_dir` finds [`RESTORED_FILE`].
/// Durable on return.
///
/// # Errors
/// An error of the disk.
pub fn mark_restored<D: Disk>(disk: &D, shard_count: u32, entries_dir: &str) -> io::Result<()> {
    let marker = DoubtMarker { log: None, doubt: Doubt::Damaged };
    for shard in (0..shard_count).map(ShardId) {
        disk.create_dir(&shard_dir(shard))?;
        DoubtMarker::store(disk, shard, &[marker])?;
    }
    disk.create_dir(entries_dir)?;
    disk.open(&format!("{entries_dir}/{RESTORED_FILE}"), OpenMode::Replace)?;
    disk.sync_dir(entries_dir)?;
    match disk.remove(REPLACED_FILE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        removed => removed?,
    }
    disk.sync_dir("")
}
