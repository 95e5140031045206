//! Finishes the promotion of the partitions that this broker leads.
//!
//! The leader aborts the transactions that the source has left open. It commits the cut once its whole log is
//! committed, so no later leader ends below it. Its replica takes no records until then.

use std::time::Duration;

use futures_util::future::join_all;
use varve_coordinator::TransactionMarker;
use varve_partition::shard::{PartitionHandle, ReplicaRole};
use varve_protocol::messages::alter_mirrors::MirrorEdit;
use varve_protocol::mirror::MirrorReport;
use varve_protocol::vocabulary::{Acks, LeaderEpoch, Offset};
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::{AppendOrigin, ProducerSummary};

use super::edits::commit_edits;
use super::follow::Following;
use super::led::edit;
use crate::broker::Broker;

/// Writes are stopped meanwhile.
const RETRY_BACKOFF_MIN: Duration = Duration::from_millis(20);
const RETRY_BACKOFF_MAX: Duration = Duration::from_millis(500);
/// The other partitions wait this long for the markers of one.
const ABORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until it is dropped.
pub(super) async fn finish_promotions(following: &Following) {
    let broker = &following.broker;
    let mut backoff = RETRY_BACKOFF_MIN;
    loop {
        let index = broker.metadata.applied_index();
        let unfinished = find_unfinished(following);
        if unfinished.is_empty() {
            backoff = RETRY_BACKOFF_MIN;
            broker.metadata.wait_applied_change(index).await;
        } else {
            let steps = unfinished.iter().flatten().map(|handle| step(broker, handle));
            let edits = join_all(steps).await.into_iter().flatten().collect();
            // The next attempt finds what is missing.
            let _ = commit_edits(broker, edits).await;
            backoff = RETRY_BACKOFF_MAX.min(backoff + RETRY_BACKOFF_MIN);
        }
        tokio::time::sleep(backoff).await;
    }
}

/// `None` for a partition whose log is not open yet.
fn find_unfinished(following: &Following) -> Vec<Option<PartitionHandle>> {
    let broker = &following.broker;
    let image = broker.metadata.image();
    let own = Some(broker.metadata.broker_id());
    let is_finished = |handle: &PartitionHandle| {
        let cut = handle.mirror().and_then(|mirror| mirror.cut_offset());
        handle.is_leader() && cut.is_some_and(|cut| handle.last_stable_offset() >= cut)
    };
    let promoted = image.mirrors_of(&following.name).filter(|(topic, _)| !topic.is_mirror());
    let led = promoted
        .flat_map(|(topic, _)| topic.topic_id_partitions().zip(&topic.partitions))
        .filter(|(_, partition)| partition.leader == own && partition.mirror.is_some());
    let handles = led.map(|(name, _)| broker.partitions.get(&name));
    handles.filter(|handle| !handle.as_ref().is_some_and(is_finished)).collect()
}

/// Returns the report of the cut, once it is due.
async fn step(broker: &Broker, handle: &PartitionHandle) -> Option<MirrorEdit> {
    let (epoch, cut, is_committed) = {
        let role = handle.role();
        let known = role.mirror?.cut.filter(|_| role.name == ReplicaRole::Leader)?;
        (role.leader_epoch, role.own_cut, known.offset.is_some())
    };
    if handle.last_stable_offset() < cut && !sabotage::is_on(Sabotage::KeepSourceTransactions) {
        tokio::time::timeout(ABORT_TIMEOUT, abort_open(broker, handle, epoch, cut)).await.ok()?;
        (handle.last_stable_offset() >= cut).then_some(())?;
    }
    let log_end = handle.log_end();
    let report = MirrorReport::Cut { offset: cut, aborted_count: log_end - cut };
    (!is_committed && handle.high_watermark() >= log_end).then(|| edit(handle, epoch, report))
}

/// Aborts the transactions that began below the cut. The last stable offset shows the result.
async fn abort_open(broker: &Broker, handle: &PartitionHandle, epoch: LeaderEpoch, cut: Offset) {
    let abort = |producer: ProducerSummary| {
        producer.open_transaction.filter(|start| *start < cut)?;
        let marker = TransactionMarker {
            producer_id: producer.producer_id,
            producer_epoch: producer.epoch,
            coordinator_epoch: producer.coordinator_epoch.unwrap_or(0),
            is_commit: false,
            transaction_version: 0,
            number: None,
        };
        Some((marker.to_batch(broker.metadata.now().wall).ok()?, None))
    };
    let markers: Vec<_> =
        handle.producers().await.into_iter().flatten().filter_map(abort).collect();
    if !markers.is_empty() {
        handle.append_all(markers, epoch, AppendOrigin::Coordinator, Acks::All).await;
    }
}
