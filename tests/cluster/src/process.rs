//! What the simulator observes of a running broker.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use varve_cluster::metadata_log::store::QuorumLog;
use varve_cluster::metadata_log::{MetadataHandle, MetadataObserver};
use varve_metadata::MetadataImage;
use varve_partition::shard::{Replicas, RoleView, ShardObserver};
use varve_protocol::vocabulary::{
    BrokerId, IncarnationId, LeaderEpoch, MonotonicMs, Now, Offset, TimestampMs, TopicIdPartition,
};
use varve_replication::quorum::{QuorumStatus, RecoveredQuorum};
use varve_replication::{InSyncReplicas, Positions};
use varve_server::broker::Broker;
use varve_storage::{AnyDisk, Doubt, LogReader, RecoveryReport};

use crate::durable_log::{DurableLogState, RecordingLog};

/// One run of a broker.
#[derive(Debug)]
pub struct Process {
    pub(crate) probe: Arc<Probe>,
    /// Set once the broker serves.
    pub broker: Option<Arc<Broker>>,
}

/// The state of a member of the metadata quorum.
#[derive(Clone, Debug)]
pub struct MetadataView {
    /// The term, the leader and the log positions.
    pub status: Arc<QuorumStatus>,
    /// The committed metadata, up to the entry `status.applied`.
    pub image: Arc<MetadataImage>,
    /// The last entry whose effects on the logs are complete.
    pub published: u64,
}

/// The state of a replica.
#[derive(Clone, Debug)]
pub struct ReplicaView {
    /// The published role.
    pub role: RoleView,
    /// The log positions of the replica.
    pub positions: Positions,
    /// The in-sync replicas, if this replica is the leader.
    pub isr: Option<InSyncReplicas>,
    /// The durable offset that each follower has reported in this epoch, if this replica is the
    /// leader.
    pub reported: Vec<(BrokerId, Option<Offset>)>,
    /// Whether the log of a follower is consistent with its leader's log.
    pub is_reconciled: bool,
    /// Distinguishes logs of the same partition that were created one after the other in one run.
    pub created_version: u64,
    /// Changes whenever the rest does.
    pub version: u64,
    /// The start offset, the durable end and the end of the log.
    pub log: (Offset, Offset, Offset),
    /// The size of all batches in the log.
    pub size_bytes: u64,
    /// The leader epochs in the log, with their start offsets.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// Why the log may lack records that the replica has confirmed.
    pub doubt: Option<Doubt>,
}

/// The state of an active group coordinator.
#[derive(Clone, Debug)]
pub struct CoordinatorView {
    /// The partition of the offsets topic that stores its records.
    pub partition: TopicIdPartition,
    /// The leader epoch in which it was elected.
    pub epoch: LeaderEpoch,
    /// The committed offsets, by group and partition.
    pub offsets: BTreeMap<(String, i32), i64>,
}

/// Receives the reports of a broker.
#[derive(Debug, Default)]
pub(crate) struct Probe {
    observed: Mutex<Observed>,
    durable_log: Arc<Mutex<DurableLogState>>,
}

#[derive(Debug, Default)]
struct Observed {
    metadata: Option<MetadataHandle>,
    incarnation: IncarnationId,
    /// The last two images that requests have used.
    images: Vec<Arc<MetadataImage>>,
    /// By shard; `None` before its first step.
    shards: Vec<Option<BTreeMap<TopicIdPartition, Replica>>>,
    /// Counts the steps of all shards.
    version: u64,
    role_views: Vec<(TopicIdPartition, ReplicaView)>,
    corruption: Option<String>,
}

#[derive(Debug)]
struct Replica {
    view: ReplicaView,
    reader: LogReader<AnyDisk>,
}

impl Process {
    /// Whether the broker has opened its metadata. It does that in its first step.
    pub fn has_metadata(&self) -> bool {
        self.probe.observed.lock().metadata.is_some()
    }

    pub fn is_serving(&self) -> bool {
        self.broker.is_some()
    }

    pub fn metadata(&self) -> MetadataView {
        let observed = self.probe.observed.lock();
        let metadata = observed.metadata.as_ref().expect("a broker without metadata has exited");
        let (status, image) = (metadata.quorum_status(), metadata.committed());
        MetadataView { status, image, published: metadata.applied_index() }
    }

    /// Whether a majority has agreed on a time since the start, and this broker has received it.
    pub fn has_cluster_time(&self) -> bool {
        let any = Now { monotonic: MonotonicMs(0), wall: TimestampMs(0) };
        self.probe
            .observed
            .lock()
            .metadata
            .as_ref()
            .is_some_and(|metadata| metadata.clock().skew_ms(any).is_some())
    }

    /// The images whose settings the logs may have now: the published one, the one before it, and later
    /// ones. A change reaches the logs while it is published.
    pub fn images_in_effect(&self) -> Vec<Arc<MetadataImage>> {
        let Observed { metadata, images, .. } = &mut *self.probe.observed.lock();
        let Some(metadata) = metadata else { return Vec::new() };
        let mut position_of = |image: Arc<MetadataImage>| {
            images.iter().position(|known| Arc::ptr_eq(known, &image)).unwrap_or_else(|| {
                images.push(image);
                images.len() - 1
            })
        };
        let published = position_of(metadata.image());
        position_of(metadata.committed());
        let is_complete = metadata.applied_index() >= metadata.quorum_status().applied;
        images.drain(..published.saturating_sub(usize::from(!is_complete)));
        images.clone()
    }

    /// Whether this run is registered and fenced, according to its own metadata. `None` if it is not
    /// registered.
    pub fn is_fenced(&self, id: BrokerId) -> Option<bool> {
        let (image, incarnation) = (self.metadata().image, self.probe.observed.lock().incarnation);
        image.broker(id).filter(|own| own.incarnation == incarnation).map(|own| own.is_fenced)
    }

    /// The entries that the metadata log must hold durably.
    pub fn durable_log(&self) -> DurableLogState {
        self.probe.durable_log.lock().clone()
    }

    pub fn durable_log_version(&self) -> u64 {
        self.probe.durable_log.lock().version
    }

    /// Grows whenever a replica may have changed. 0 until all shards run.
    pub fn shard_version(&self) -> u64 {
        let observed = self.probe.observed.lock();
        let all_run = !observed.shards.is_empty() && observed.shards.iter().all(Option::is_some);
        if all_run { observed.version } else { 0 }
    }

    /// The first corruption that the recovery of the logs has found.
    pub fn take_corruption(&self) -> Option<String> {
        self.probe.observed.lock().corruption.take()
    }

    /// The partitions that have a log, with the versions of their views.
    pub fn partitions(&self) -> Vec<(TopicIdPartition, u64)> {
        let observed = self.probe.observed.lock();
        let replicas = observed.shards.iter().flatten().flatten();
        replicas.map(|(tp, replica)| (*tp, replica.view.version)).collect()
    }

    pub fn replica(&self, tp: &TopicIdPartition) -> Option<ReplicaView> {
        self.probe.observed.lock().replica(tp).map(|replica| replica.view.clone())
    }

    /// The state of replicas right after each role change since the last call.
    pub fn take_role_views(&self) -> Vec<(TopicIdPartition, ReplicaView)> {
        std::mem::take(&mut self.probe.observed.lock().role_views)
    }

    pub fn coordinators(&self) -> Vec<CoordinatorView> {
        let mut views = Vec::new();
        let Some(broker) = &self.broker else { return views };
        broker.groups.each_active(|partition, epoch, coordinator| {
            let mut offsets = BTreeMap::new();
            for group in coordinator.groups() {
                for (_, partition, committed) in group.offsets().iter() {
                    offsets.insert((group.id().to_owned(), partition), committed.offset.0);
                }
            }
            views.push(CoordinatorView { partition, epoch, offsets });
        });
        views
    }

    /// Returns all records of a replica from an offset on, including uncommitted ones. `None` if
    /// they cannot be read to the end.
    pub fn records(&self, tp: &TopicIdPartition, from: Offset) -> Option<Bytes> {
        let (records, is_complete) = self.readable_records(tp, from);
        is_complete.then_some(records)
    }

    /// Returns the records of a replica from an offset up to the first one that cannot be read, and
    /// whether they reach the end of the log.
    pub fn readable_records(&self, tp: &TopicIdPartition, from: Offset) -> (Bytes, bool) {
        let mut records = BytesMut::new();
        let reached_end = self.probe.observed.lock().replica(tp).and_then(|replica| {
            let (mut next, end) = (from, replica.reader.log_end());
            loop {
                // One read may end after some segments, or before corruption. A read that starts at
                // corruption fails.
                let read = replica.reader.read(next, usize::MAX, end, true).ok()?;
                for slice in read.slices {
                    records.extend_from_slice(&slice.bytes().ok()?);
                }
                if read.next_offset >= end {
                    return Some(());
                }
                next = Some(read.next_offset).filter(|offset| *offset > next)?;
            }
        });
        (records.freeze(), reached_end.is_some())
    }
}

impl Observed {
    fn replica(&self, tp: &TopicIdPartition) -> Option<&Replica> {
        self.shards.iter().flatten().find_map(|shard| shard.get(tp))
    }
}

impl MetadataObserver for Probe {
    fn on_opened(&self, log: Box<dyn QuorumLog>, content: &RecoveredQuorum) -> Box<dyn QuorumLog> {
        *self.durable_log.lock() = DurableLogState::recovered(content);
        Box::new(RecordingLog { log, durable_log: Arc::clone(&self.durable_log) })
    }

    fn on_started(&self, metadata: &MetadataHandle, incarnation: IncarnationId) {
        let mut observed = self.observed.lock();
        (observed.metadata, observed.incarnation) = (Some(metadata.clone()), incarnation);
    }
}

impl ShardObserver for Probe {
    fn on_recovered(&self, report: &RecoveryReport) {
        let mut observed = self.observed.lock();
        observed.shards.push(None);
        if let Some(corrupt) = report.corrupt.first() {
            observed.corruption = Some(format!("{corrupt:?}"));
        }
    }

    fn on_step(&self, shard: usize, replicas: Replicas<'_>) {
        let Observed { shards, version, .. } = &mut *self.observed.lock();
        *version += 1;
        let known = shards[shard].get_or_insert_default();
        let mut count = 0;
        for tp in replicas.partitions() {
            count += 1;
            let before = known.get(&tp).map(|replica| &replica.view);
            if !before.is_some_and(|view| view.is_current(replicas, &tp)) {
                let created_version = before.map_or(*version, |view| view.created_version);
                known.extend(
                    Replica::of(replicas, &tp, created_version, *version).map(|it| (tp, it)),
                );
            }
        }
        if known.len() > count {
            known.retain(|tp, _| replicas.get(tp).is_some());
        }
    }

    fn on_roles(&self, _: usize, replicas: Replicas<'_>, partitions: &[TopicIdPartition]) {
        let mut observed = self.observed.lock();
        for tp in partitions {
            let Some(known) = observed.replica(tp) else { continue };
            let replica = Replica::of(replicas, tp, known.view.created_version, 0);
            observed.role_views.extend(replica.map(|replica| (*tp, replica.view)));
        }
    }
}

impl Replica {
    fn of(
        replicas: Replicas<'_>,
        tp: &TopicIdPartition,
        created_version: u64,
        version: u64,
    ) -> Option<Self> {
        let (partition, reader) = replicas.get(tp)?;
        let followers = partition.leader().into_iter().flat_map(|leader| leader.followers());
        let view = ReplicaView {
            role: partition.view(),
            positions: *partition.positions(),
            isr: partition.leader().map(|leader| leader.isr().clone()),
            reported: followers.map(|(id, progress)| (id, progress.durable_end())).collect(),
            is_reconciled: partition.follower().is_some_and(|one| one.is_confirmed()),
            created_version,
            version,
            log: (reader.log_start(), reader.durable_end(), reader.log_end()),
            size_bytes: reader.size_bytes(),
            epochs: reader.epochs().iter().map(|at| (at.epoch, at.start_offset)).collect(),
            doubt: replicas.doubt(tp),
        };
        Some(Self { view, reader })
    }
}

impl ReplicaView {
    /// The first offset that clients can read.
    #[must_use]
    pub fn first_offset(&self) -> i64 {
        self.first_stored().max(self.role.hidden_end.0)
    }

    /// The first offset in any tier, even if it is hidden.
    #[must_use]
    pub fn first_stored(&self) -> i64 {
        let remote = self.role.pointer.served();
        remote.first_offset(self.log.0).0
    }

    /// Most steps change few replicas, and this is faster than a new view.
    fn is_current(&self, replicas: Replicas<'_>, tp: &TopicIdPartition) -> bool {
        let Some((partition, reader)) = replicas.get(tp) else { return false };
        let followers = partition.leader().into_iter().flat_map(|leader| leader.followers());
        let reported = followers.map(|(id, progress)| (id, progress.durable_end()));
        self.positions == *partition.positions()
            && self.log == (reader.log_start(), reader.durable_end(), reader.log_end())
            && self.doubt == replicas.doubt(tp)
            && self.size_bytes == reader.size_bytes()
            && self.isr.as_ref() == partition.leader().map(|leader| leader.isr())
            && reported.eq(self.reported.iter().copied())
            && self.is_reconciled == partition.follower().is_some_and(|one| one.is_confirmed())
            && self.role == partition.view()
            && reader.epochs().iter().map(|at| (at.epoch, at.start_offset)).eq(self.epochs.clone())
    }
}
