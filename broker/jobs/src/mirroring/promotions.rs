//! Finishes the promotion of the partitions that this broker leads.
//!
//! The leader aborts the transactions that the source has left open. It commits the cut once its whole log is
//! committed, so no later leader ends below it. Its replica takes no records until then.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use varve_coordinator::TransactionMarker;
use varve_partition::shard::{PartitionHandle, ReplicaRole};
use varve_protocol::backoff::Backoff;
use varve_protocol::messages::alter_mirrors::MirrorEdit;
use varve_protocol::mirror::MirrorReport;
use varve_protocol::vocabulary::{Acks, LeaderEpoch, Offset, TopicIdPartition};
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::{AppendOrigin, ProducerSummary};

use super::edits::commit_edits;
use super::leader_partition::edit;
use super::scope::Following;
use super::scope::Mirroring;
use crate::failures::Failure;
use crate::runner::{EachBroker, Job, Progress};

/// The other partitions wait this long for the markers of one.
const ABORT_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct FinishPromotions {
    following: Arc<Following>,
    /// The entry of the metadata that the last step has seen.
    seen: Option<u64>,
}

impl Job for FinishPromotions {
    type Scope = Following;
    type Place = EachBroker;
    const ACTIVITY: &'static str = "finish the promotion of a mirror";
    const INTERVAL: Duration = Duration::from_millis(20);
    /// Writes are stopped meanwhile.
    const BACKOFF: Backoff = Backoff::new(Self::INTERVAL, Duration::from_millis(100));

    fn start(following: Arc<Following>, _: EachBroker) -> Self {
        Self { following, seen: None }
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        let mirroring = &self.following.mirroring;
        self.seen = Some(mirroring.metadata.applied_index());
        let unfinished = find_unfinished(&self.following);
        let Some(&first) = unfinished.first() else { return Ok(Progress::Idle) };
        let handles: Vec<_> =
            unfinished.iter().filter_map(|name| mirroring.partitions.get(name)).collect();
        let steps = handles.iter().map(|handle| advance(mirroring, handle));
        let edits = join_all(steps).await.into_iter().flatten().collect();
        let image = mirroring.metadata.image();
        commit_edits(mirroring, edits)
            .await
            .map_err(|error| Failure::of_stored(&image, first, error))?;
        match find_unfinished(&self.following).first() {
            Some(name) => {
                Err(Failure::of_stored(&image, *name, "its replicas lack records").into_stall())
            }
            None => Ok(Progress::Idle),
        }
    }

    async fn until_due(&mut self) {
        if let Some(index) = self.seen {
            self.following.mirroring.metadata.wait_applied_change(index).await;
            tokio::time::sleep(Self::INTERVAL).await;
        }
    }
}

fn find_unfinished(following: &Following) -> Vec<TopicIdPartition> {
    let mirroring = &following.mirroring;
    let image = mirroring.metadata.image();
    let own = Some(mirroring.metadata.broker_id());
    let is_finished = |handle: &PartitionHandle| {
        let cut = handle.mirror().and_then(|mirror| mirror.cut_offset());
        handle.is_leader() && cut.is_some_and(|cut| handle.last_stable_offset() >= cut)
    };
    let promoted = image.mirrors_of(&following.name).filter(|(topic, _)| !topic.is_mirror());
    let led = promoted
        .flat_map(|(topic, _)| topic.topic_id_partitions().zip(&topic.partitions))
        .filter(|(_, partition)| partition.leader == own && partition.mirror.is_some());
    let names = led.map(|(name, _)| name);
    names.filter(|name| !mirroring.partitions.get(name).as_ref().is_some_and(is_finished)).collect()
}

/// Returns the report of the cut, once it is due.
async fn advance(mirroring: &Mirroring, handle: &PartitionHandle) -> Option<MirrorEdit> {
    let (epoch, cut, is_committed) = {
        let role = handle.role();
        let known = role.mirror?.cut.filter(|_| role.name == ReplicaRole::Leader)?;
        (role.leader_epoch, role.own_cut, known.offset.is_some())
    };
    if handle.last_stable_offset() < cut && !sabotage::is_on(Sabotage::KeepSourceTransactions) {
        tokio::time::timeout(ABORT_TIMEOUT, abort_open(mirroring, handle, epoch, cut))
            .await
            .ok()?;
        (handle.last_stable_offset() >= cut).then_some(())?;
    }
    let log_end = handle.log_end();
    let report = MirrorReport::Cut { offset: cut, aborted_count: log_end - cut };
    (!is_committed && handle.high_watermark() >= log_end).then(|| edit(handle, epoch, report))
}

/// Aborts the transactions that began below the cut. The last stable offset shows the result.
async fn abort_open(
    mirroring: &Mirroring,
    handle: &PartitionHandle,
    epoch: LeaderEpoch,
    cut: Offset,
) {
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
        Some((marker.to_batch(mirroring.metadata.now().wall).ok()?, None))
    };
    let markers: Vec<_> =
        handle.producers().await.into_iter().flatten().filter_map(abort).collect();
    if !markers.is_empty() {
        handle.append_all(markers, epoch, AppendOrigin::Coordinator, Acks::All).await;
    }
}
