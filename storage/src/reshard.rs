//! Changes the number of shards of a data directory, before they open.
//!
//! The files of a log do not depend on its shard. So only the checkpoints change:
//!
//! 1. Each old shard is recovered and closed. Its checkpoint then covers its journal.
//! 2. One file gets the logs of all checkpoints. From then on, the old shards do not count.
//! 3. All shard directories are replaced by new ones from that file, which is then removed.
//!
//! A start that finds the file repeats the third step.

use std::io;

use varve_protocol::vocabulary::TimestampMs;
use varve_sabotage::{self as sabotage, Sabotage};

use crate::config::{ShardId, ShardOptions};
use crate::data_dir::set_shard_count;
use crate::disk::{Disk, is_full, is_unreadable, read_file, replace_file};
use crate::format::doubt::DoubtMarker;
use crate::format::layout::{RESHARD_FILE, parse_shard_dir, shard_dir, shard_of};
use crate::journal::checkpoint::{
    Checkpoint, CheckpointEncoder, FILE_BYTES_MAX, Lineage, LogRecord,
};
use crate::journal::{Journal, JournalContent};
use crate::recovery::{OpenError, RecoveryReport};
use crate::set_aside::renew_dir;
use crate::shard::LogShard;

/// Gives a directory with `shard_count` shards the number in `options`. Returns the number that it
/// has then, which is the old one if the disk is too full. Durable on return. `on_recovered` gets
/// the reports of the old shards.
///
/// # Errors
/// [`OpenError`]. The next start continues.
pub fn reshard<D: Disk>(
    disk: &D,
    shard_count: u32,
    options: &ShardOptions,
    now: TimestampMs,
    mut on_recovered: impl FnMut(ShardId, &RecoveryReport),
) -> Result<u32, OpenError> {
    let explain = |source| OpenError::of_disk(disk, RESHARD_FILE.to_owned(), source);
    let all = match read_file(disk, RESHARD_FILE, FILE_BYTES_MAX) {
        Ok(file) => Checkpoint::decode(&file).ok(),
        Err(error) if is_unreadable(&error) => None,
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(explain(error)),
        Err(_) if shard_count == options.shard_count || !has_room(disk, shard_count, options) => {
            return Ok(shard_count);
        }
        Err(_) => {
            let old =
                ShardOptions { shard_count, recovered_logs: <_>::default(), ..options.clone() };
            for id in (0..shard_count).map(ShardId).filter(|_| !is_sabotaged()) {
                let (mut shard, report) = LogShard::open(disk.clone(), id, old.clone(), now)?;
                on_recovered(id, &report);
                shard.close()?;
            }
            match merge(disk, shard_count) {
                Ok(None) => return Ok(shard_count),
                Err(error) if is_full(&error) => return Ok(shard_count),
                merged => merged.map_err(explain)?,
            }
        }
    };
    split(disk, all, options, now).map_err(explain)?;
    Ok(options.shard_count)
}

/// Whether the further journals fit, twice over.
fn has_room(disk: &impl Disk, shard_count: u32, options: &ShardOptions) -> bool {
    let added = u64::from(options.shard_count.saturating_sub(shard_count));
    let needed = 4 * (added + 1) * options.journal_file_bytes;
    disk.space().is_ok_and(|space| space.free_bytes >= needed)
}

/// Stores the logs of all shards in one file. `None` if a checkpoint does not cover its journal.
fn merge(disk: &impl Disk, shard_count: u32) -> io::Result<Option<Checkpoint>> {
    let mut all: Option<Checkpoint> = None;
    for id in (0..shard_count).map(ShardId) {
        let Some(one) = Checkpoint::load(disk, id)?.newest else { return Ok(None) };
        if !JournalContent::read(disk, id, Some(one.sequence))?.entries.is_empty()
            && !is_sabotaged()
        {
            return Ok(None);
        }
        // The checkpoint contains their doubt.
        for path in DoubtMarker::load(disk, id)?.iter().flat_map(|marker| marker.paths(id)) {
            disk.remove(&path)?;
        }
        disk.sync_dir(&shard_dir(id))?;
        let Some(all) = &mut all else {
            all = Some(one);
            continue;
        };
        // The highest numbers, so that no file of an old shard can pass for a newer one.
        all.sequence = all.sequence.max(one.sequence);
        all.next_generation = all.next_generation.max(one.next_generation);
        all.lineage.number = all.lineage.number.max(one.lineage.number);
        all.lineage.broker_epoch = all.lineage.broker_epoch.min(one.lineage.broker_epoch);
        all.doubt = all.doubt.max(one.doubt);
        all.logs.extend(one.logs);
    }
    let all = all.expect("a directory has a shard");
    replace_file(disk, RESHARD_FILE, &[&encode(&all, all.logs.iter())])?;
    Ok(Some(all))
}

/// Replaces all shards. Without `all`, the new ones have no checkpoints, and so are in doubt.
fn split<D: Disk>(
    disk: &D,
    mut all: Option<Checkpoint>,
    options: &ShardOptions,
    now: TimestampMs,
) -> io::Result<()> {
    let old: Vec<_> =
        disk.list("")?.iter().filter_map(|entry| parse_shard_dir(&entry.name)).collect();
    for id in &old {
        renew_dir(disk, &shard_dir(*id), now)?;
        // An operator has marked the directory as restored in the meantime.
        let marked = DoubtMarker::load(disk, *id)?.iter().map(|marker| marker.doubt).max();
        if let Some(all) = all.as_mut().filter(|_| marked.is_some()) {
            all.doubt = all.doubt.max(marked);
            all.logs.iter_mut().for_each(|log| log.doubt = log.doubt.max(marked));
            replace_file(disk, RESHARD_FILE, &[&encode(all, all.logs.iter())])?;
        }
    }
    old.into_iter().try_for_each(|id| disk.remove(&shard_dir(id)))?;
    disk.sync_dir("")?;
    let shard_count = options.shard_count;
    for (shard, all) in (0..shard_count).map(ShardId).zip(all.iter().cycle()) {
        disk.create_dir(&shard_dir(shard))?;
        let empty = JournalContent::read(disk, shard, None)?;
        Journal::open(disk, shard, options.journal_file_bytes, &empty.end)?;
        let lineage = Lineage { shard, number: all.lineage.number + 1, ..all.lineage };
        let head = Checkpoint { shard_count, lineage, logs: Vec::new(), ..*all };
        let logs = all.logs.iter().filter(|log| shard_of(&log.tp, shard_count) == shard);
        Checkpoint::store(disk, shard, &encode(&head, logs))?;
    }
    set_shard_count(disk, shard_count)?;
    disk.remove(RESHARD_FILE)?;
    disk.sync_dir("")
}

fn encode<'a>(head: &Checkpoint, logs: impl Iterator<Item = &'a LogRecord>) -> Vec<u8> {
    let mut encoder = CheckpointEncoder::new(head);
    let mut logs: Vec<_> = logs.collect();
    logs.sort_unstable_by_key(|log| log.tp);
    logs.into_iter().for_each(|log| encoder.push(log));
    encoder.finish()
}

fn is_sabotaged() -> bool {
    sabotage::is_on(Sabotage::ReshardWithoutJournals)
}
