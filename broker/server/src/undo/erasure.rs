//! Erases purged records from this broker's disk, and confirms that to the controller.
//!
//! `varve_metadata::Erasure` explains the rounds. Within one, the order is: the logs, the running
//! uploads, all other files, and the journals. No step can copy records to an earlier one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::sleep;
use varve_controller::CompleteErasures;
use varve_metadata::{ErasedPrefix, Erasure, MetadataImage};
use varve_protocol::messages::alter_history::{HistoryEdit, PartitionTrim};
use varve_protocol::vocabulary::{Offset, TopicIdPartition};
use varve_runtime::spawn;
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::{ErasedRecords, erase_files};

use super::TICK;
use crate::broker::Broker;

/// How often the shards are asked whether they have erased their journals.
const JOURNAL_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn run(broker: &Broker) {
    let metadata = &broker.metadata;
    let mut has_failed = false;
    // For each round: the uploads that had begun when the logs were erased. Only they can have the records.
    let mut begun_uploads = BTreeMap::<u64, u64>::new();
    loop {
        sleep(TICK).await;
        let image = metadata.image();
        if image.history().erasures().next().is_none() || !broker.may_clean_up(&image) {
            continue;
        }
        if metadata.is_controller() && CompleteErasures::is_due(&image, metadata.fixed()) {
            // After an error, the next tick tries again.
            let _ = metadata.submit(CompleteErasures).await;
        }
        let mut due = Vec::new();
        let before = std::mem::take(&mut begun_uploads);
        let turns = &broker.remote.upload_turns;
        let hosted: BTreeSet<_> =
            broker.partitions.list().iter().map(|name| name.topic_id).collect();
        for erasure in image.history().erasures() {
            let is_erased = match erasure.is_whole(&image) {
                true => !hosted.contains(&erasure.topic_id),
                false => erase_logs(broker, &image, erasure).await,
            };
            if is_erased && erasure.brokers.contains(&metadata.broker_id()) {
                let count =
                    before.get(&erasure.round).copied().unwrap_or_else(|| turns.taken_count());
                begun_uploads.insert(erasure.round, count);
                due.extend(turns.have_ended(erasure.topic_id, count).then_some(erasure));
            }
        }
        if due.is_empty() {
            continue;
        }
        let erased = erase_other_copies(broker, &image, &due).await;
        if let Some(error) = erased.as_ref().err().filter(|_| !has_failed) {
            tracing::warn!(%error, "failed to erase purged records, retrying");
        }
        has_failed = erased.is_err();
        if erased.is_ok_and(|is_erased| is_erased) {
            let edit =
                HistoryEdit::Erased { rounds: due.iter().map(|erasure| erasure.round).collect() };
            // After an error, the next tick tries again.
            let _ = broker.controller.edit_history(edit).await;
        }
    }
}

/// Continues the erasure of the open logs, and reports those that this broker leads. Returns whether
/// the broker can continue with the round.
///
/// It also runs after the confirmation, so that a repair after a restart copies no erased record.
async fn erase_logs(broker: &Broker, image: &MetadataImage, erasure: &Erasure) -> bool {
    let own = broker.metadata.broker_id();
    let mut ends = Vec::new();
    let mut led = Vec::new();
    let mut is_round_outdated = false;
    for (name, partition, prefix) in erasure.partitions(image) {
        let mut end = prefix.end;
        let waits = prefix.waits_for_leader(partition);
        is_round_outdated |= waits && partition.leader.is_some();
        let handle = broker.partitions.get(&name).filter(|handle| {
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
    let unerased: BTreeSet<_> = broker.partitions.erase_logs(ends).await.into_iter().collect();
    let topic_id = erasure.topic_id;
    led.retain(|trim| {
        !unerased.contains(&TopicIdPartition { topic_id, partition: trim.partition })
    });
    if !led.is_empty() {
        let edit = HistoryEdit::LeaderErased { topic_id, partitions: led };
        // After an error, the next tick tries again.
        let _ = broker.controller.edit_history(edit).await;
    }
    unerased.is_empty() && !is_round_outdated
}

/// Returns whether the disk has no record of these erasures any more.
async fn erase_other_copies(
    broker: &Broker,
    image: &MetadataImage,
    erasures: &[&Erasure],
) -> std::io::Result<bool> {
    let whole = erasures.iter().filter(|erasure| erasure.is_whole(image));
    let partitions = erasures.iter().flat_map(|erasure| erasure.partitions(image));
    let prefixes: BTreeMap<_, _> = partitions.map(|(name, _, prefix)| (name, prefix.end)).collect();
    let erased =
        ErasedRecords { topics: whole.map(|erasure| erasure.topic_id).collect(), prefixes };
    let disk = broker.disk.clone();
    if !spawn::blocking(move || erase_files(&disk, &erased)).await? {
        return Ok(false);
    }
    let mut begins = !sabotage::is_on(Sabotage::PurgeWithoutJournals);
    while !broker.partitions.erase_journals(std::mem::take(&mut begins)).await {
        sleep(JOURNAL_POLL_INTERVAL).await;
    }
    Ok(true)
}
