//! Erases purged records from this broker's disk, and confirms that to the controller.
//!
//! `varve_metadata::Erasure` explains the rounds. Within one, the order is: the logs, the running
//! uploads, all other files, and the journals. No step can copy records to an earlier one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use varve_metadata::{ErasedPrefix, Erasure, MetadataImage};
use varve_protocol::backoff::Backoff;
use varve_protocol::messages::alter_history::{HistoryEdit, PartitionTrim};
use varve_protocol::vocabulary::{Offset, TopicIdPartition};
use varve_runtime::spawn;
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::{ErasedRecords, erase_files};

use super::scope::Undo;
use crate::failures::Failure;
use crate::runner::{EachBroker, Job, Progress};

/// How often the shards are asked whether they have erased their journals.
const JOURNAL_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct EraseLocally {
    undo: Arc<Undo>,
    /// For each round: the uploads that had begun when the logs were erased. Only they can have the records.
    begun_uploads: BTreeMap<u64, u64>,
    /// The rounds that the last step has waited for, each with the number of its unerased logs.
    awaited: BTreeSet<(u64, usize)>,
}

impl Job for EraseLocally {
    type Scope = Undo;
    type Place = EachBroker;
    const ACTIVITY: &'static str = "erase purged records from its disk";
    const INTERVAL: Duration = Duration::from_millis(500);
    const BACKOFF: Backoff = Backoff::new(Self::INTERVAL, Self::INTERVAL);
    const STEP_TIME_MAX: Duration = Duration::from_mins(10);

    fn start(undo: Arc<Undo>, _: EachBroker) -> Self {
        Self { undo, begun_uploads: BTreeMap::new(), awaited: BTreeSet::new() }
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        let undo = &*self.undo;
        let image = undo.metadata.image();
        if image.history().erasures().next().is_none() {
            return Ok(Progress::Idle);
        }
        if !undo.cleanup.is_allowed(&image) {
            return Ok(Progress::Paused);
        }
        let mut due = Vec::new();
        let mut result = Ok(Progress::Idle);
        let rounds: BTreeSet<_> = image.history().erasures().map(|erasure| erasure.round).collect();
        self.begun_uploads.retain(|round, _| rounds.contains(round));
        let awaited_before = std::mem::take(&mut self.awaited);
        let turns = &undo.upload_turns;
        let mut hosted = BTreeMap::<_, usize>::new();
        for name in undo.partitions.list() {
            *hosted.entry(name.topic_id).or_default() += 1;
        }
        for erasure in image.history().erasures() {
            let left_count = match erasure.is_whole(&image) {
                true => hosted.get(&erasure.topic_id).copied().unwrap_or(0),
                // One purge must not delay the others.
                false => erase_logs(undo, &image, erasure).await.unwrap_or_else(|failure| {
                    result = Err(failure);
                    usize::MAX
                }),
            };
            if !erasure.brokers.contains(&undo.metadata.broker_id()) {
                continue;
            }
            if left_count > 0 {
                self.begun_uploads.remove(&erasure.round);
                self.awaited.insert((erasure.round, left_count));
                continue;
            }
            let count =
                *self.begun_uploads.entry(erasure.round).or_insert_with(|| turns.taken_count());
            match turns.have_ended(erasure.topic_id, count) {
                true => due.push(erasure),
                // The upload reports its own failures, and a rate limit can hold it back for long.
                false => result = result.and(Ok(Progress::Paused)),
            }
        }
        if result.is_ok() && !self.awaited.is_disjoint(&awaited_before) {
            result = Err(Failure::of_cluster("some logs still have them").into_stall());
        }
        if due.is_empty() {
            return result;
        }
        if !erase_other_copies(undo, &image, &due).await.map_err(Failure::of_cluster)? {
            return Err(Failure::of_cluster("some files still have them").into_stall());
        }
        let rounds = due.iter().map(|erasure| erasure.round).collect();
        undo.edit_history(HistoryEdit::Erased { rounds }).await.and(result)
    }
}

/// Continues the erasure of the open logs, and reports those that this broker leads. Returns the number
/// of partitions that the round waits for.
///
/// It also runs after the confirmation, so that a repair after a restart copies no erased record.
async fn erase_logs(
    undo: &Undo,
    image: &MetadataImage,
    erasure: &Erasure,
) -> Result<usize, Failure> {
    let own = undo.metadata.broker_id();
    let mut ends = Vec::new();
    let mut led = Vec::new();
    let mut unreported_count = 0;
    for (name, partition, prefix) in erasure.partitions(image) {
        let mut end = prefix.end;
        let waits = prefix.waits_for_leader(partition);
        unreported_count += usize::from(waits && partition.leader.is_some());
        let handle = undo.partitions.get(&name).filter(|handle| {
            partition.leader == Some(own)
                && handle.is_leader()
                && handle.leader_epoch() == partition.leader_epoch
        });
        if let Some(handle) = handle.filter(|_| waits) {
            if prefix.leader_epoch == ErasedPrefix::NO_LEADER {
                // Read in this order: a newer pointer can have allowed a local deletion.
                let local_start = handle.log_start();
                end = end.max(handle.remote().log.first_offset(local_start));
            }
            let leader_epoch = partition.leader_epoch;
            led.push(PartitionTrim {
                partition: name.partition,
                leader_epoch,
                start: end,
                end,
                bytes: 0,
            });
        }
        ends.extend((end > Offset(0)).then_some((name, end)));
    }
    let unerased: BTreeSet<_> = undo.partitions.erase_logs(ends).await.into_iter().collect();
    let topic_id = erasure.topic_id;
    led.retain(|trim| {
        !unerased.contains(&TopicIdPartition { topic_id, partition: trim.partition })
    });
    if !led.is_empty() {
        let edit = HistoryEdit::LeaderErased { topic_id, partitions: led };
        undo.edit_history(edit).await?;
    }
    Ok(unerased.len() + unreported_count)
}

/// Returns whether the disk has no record of these erasures any more.
async fn erase_other_copies(
    undo: &Undo,
    image: &MetadataImage,
    erasures: &[&Erasure],
) -> std::io::Result<bool> {
    let whole = erasures.iter().filter(|erasure| erasure.is_whole(image));
    let partitions = erasures.iter().flat_map(|erasure| erasure.partitions(image));
    let prefixes: BTreeMap<_, _> = partitions.map(|(name, _, prefix)| (name, prefix.end)).collect();
    let erased =
        ErasedRecords { topics: whole.map(|erasure| erasure.topic_id).collect(), prefixes };
    let disk = undo.disk.clone();
    if !spawn::blocking(move || erase_files(&disk, &erased)).await? {
        return Ok(false);
    }
    let mut begins = !sabotage::is_on(Sabotage::PurgeWithoutJournals);
    while !undo.partitions.erase_journals(std::mem::take(&mut begins)).await {
        sleep(JOURNAL_POLL_INTERVAL).await;
    }
    Ok(true)
}
