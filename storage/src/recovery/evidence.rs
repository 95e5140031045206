//! What a data directory contains about one log.

use std::collections::BTreeMap;

use varve_protocol::vocabulary::{LeaderEpoch, TopicIdPartition};

use crate::format::doubt::Doubt;
use crate::journal::checkpoint::LogRecord;
use crate::journal::{DurableMark, EntryKind, ReplayEntry, decode_durable_marks};

/// Everything that checkpoint, journal and directories contain about one log.
#[derive(Debug, Default)]
pub(crate) struct LogEvidence {
    pub(crate) record: Option<LogRecord>,
    pub(crate) entries: Vec<ReplayEntry>,
    /// Durable end offsets.
    pub(crate) marks: Vec<DurableMark>,
    /// Confirmed epochs.
    pub(crate) epochs: Vec<DurableMark>,
    /// Generations up to this one belong to a deleted log.
    pub(crate) deleted_generation: Option<u32>,
    pub(crate) has_dir: bool,
    /// This start has cut the log here.
    pub(crate) damaged_end: Option<DamagedEnd>,
    /// The shard has no checkpoint, so it is unknown which records were confirmed, and which
    /// journal entries are obsolete.
    pub(crate) is_checkpoint_lost: bool,
    /// The doubt that is durable already.
    pub(crate) doubt: Option<Doubt>,
}

impl LogEvidence {
    /// Adds a journal entry to the evidence of the logs that it refers to.
    pub(crate) fn add_entry(logs: &mut BTreeMap<TopicIdPartition, Self>, entry: ReplayEntry) {
        let kind = entry.target.kind;
        if kind == EntryKind::Append {
            return logs.entry(entry.target.tp).or_default().entries.push(entry);
        }
        for mark in decode_durable_marks(&entry.payload) {
            let log = logs.entry(mark.tp).or_default();
            if kind == EntryKind::Marks { log.marks.push(mark) } else { log.epochs.push(mark) }
        }
    }

    /// The highest confirmed epoch in checkpoint and journal.
    pub(crate) fn confirmed_epoch(&self) -> Option<LeaderEpoch> {
        let marked = self.epochs.iter().filter_map(|mark| i32::try_from(mark.value).ok());
        marked.map(LeaderEpoch).max().max(self.record.as_ref().and_then(|it| it.confirmed_epoch))
    }

    /// Whether there is, or was, a log. If its directory is missing, it was lost: a deletion
    /// renames the directory, and the new name stays until no checkpoint or journal entry refers to
    /// the log.
    pub(crate) fn mentions_log(&self) -> bool {
        self.record.is_some() || !self.entries.is_empty() || !self.marks.is_empty()
    }

    /// Removes what belongs to a log that was deleted before this one was created.
    pub(crate) fn drop_deleted(&mut self) {
        let Some(deleted) = self.deleted_generation else { return };
        self.record = self.record.take().filter(|record| record.generation > deleted);
        self.entries.retain(|entry| entry.target.generation > deleted);
        self.marks.retain(|mark| mark.generation > deleted);
        self.epochs.retain(|mark| mark.generation > deleted);
    }
}

/// Where a log cannot be continued.
#[derive(Debug)]
pub(crate) struct DamagedEnd {
    /// The new log end.
    pub(crate) offset: i64,
    /// The position of that offset, if it is within a segment that has more bytes.
    pub(crate) position: Option<u64>,
    /// The end of what was known to be durable.
    pub(crate) durable_end: i64,
    pub(crate) reason: String,
}
