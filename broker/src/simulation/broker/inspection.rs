//! Read access to the state of a stepped broker, for the simulator.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs, TopicIdPartition};
use varve_storage::{SimDisk, TimestampOffset};

use super::super::durable_log::DurableLogState;
use super::super::membership::Phase;
use super::super::shard::SteppedShard;
use super::super::view::{CoordinatorView, MetadataView, ReplicaView};
use super::SimulatedBroker;
use crate::coordinator::transactions::TransactionListing;

impl SimulatedBroker {
    /// The broker's disk.
    #[must_use]
    pub fn disk(&self) -> &SimDisk {
        &self.disk
    }

    /// The entries that its metadata log must hold durably.
    #[must_use]
    pub fn durable_log(&self) -> DurableLogState {
        self.durable_log.lock().clone()
    }

    /// The version of [`Self::durable_log`]. It changes with every update.
    #[must_use]
    pub fn durable_log_version(&self) -> u64 {
        self.durable_log.lock().version
    }

    /// Whether the broker serves clients.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.phase == Phase::Serving
    }

    /// The broker epoch of this run, according to the broker's own metadata. −1 before it is
    /// registered.
    #[must_use]
    pub fn epoch(&self) -> i64 {
        let own = self.image.broker(self.options.id);
        own.filter(|own| own.incarnation == self.options.incarnation).map_or(-1, |own| own.epoch)
    }

    /// The state of its member of the metadata quorum.
    #[must_use]
    pub fn metadata(&self) -> MetadataView {
        MetadataView {
            status: self.metadata.quorum_status(),
            image: Arc::clone(&self.image),
            shown: self.followed,
            controller: self.metadata.controller(),
        }
    }

    /// The version of the metadata that requests use. It grows with every change.
    #[must_use]
    pub fn metadata_version(&self) -> u64 {
        self.followed
    }

    /// The active group coordinators.
    #[must_use]
    pub fn coordinators(&self) -> Vec<CoordinatorView> {
        self.coordinators.view()
    }

    /// The transactional IDs that this broker coordinates. `None` while it loads some of them.
    #[must_use]
    pub fn transactions(&self) -> Option<Vec<TransactionListing>> {
        self.transactions.list()
    }

    /// The version of the shard. It grows whenever a replica may have changed.
    #[must_use]
    pub fn shard_version(&self) -> u64 {
        self.shard.as_ref().map_or(0, SteppedShard::version)
    }

    /// The partitions that have a log on this broker.
    #[must_use]
    pub fn partitions(&self) -> Vec<TopicIdPartition> {
        let Some(shard) = &self.shard else { return Vec::new() };
        shard.with(|core| core.partitions().collect())
    }

    /// The state of a replica.
    #[must_use]
    pub fn replica(&self, tp: &TopicIdPartition) -> Option<ReplicaView> {
        self.shard.as_ref()?.replica(tp)
    }

    /// The state of a replica, or `None` if it is the same as `known`.
    #[must_use]
    pub fn changed_replica(
        &self,
        tp: &TopicIdPartition,
        known: Option<&ReplicaView>,
    ) -> Option<ReplicaView> {
        self.shard.as_ref()?.changed_replica(tp, known)
    }

    /// The state of replicas after each role change in the last step, in order. One step can
    /// contain several role changes, and a later one can hide the effect of an earlier one.
    #[must_use]
    pub fn take_role_views(&self) -> Vec<(TopicIdPartition, ReplicaView)> {
        self.shard.as_ref().map_or_else(Vec::new, SteppedShard::take_role_views)
    }

    /// Returns the first committed record with this timestamp or a later one. Without a timestamp,
    /// returns the committed record with the latest timestamp.
    #[must_use]
    pub fn record_at(
        &self,
        tp: &TopicIdPartition,
        timestamp: Option<TimestampMs>,
    ) -> Option<TimestampOffset> {
        self.shard.as_ref()?.with(|core| {
            let (reader, end) = (core.reader(tp)?, core.high_watermark(tp)?);
            let found = match timestamp {
                Some(timestamp) => reader.offset_for_timestamp(timestamp, end),
                None => reader.max_timestamp(end),
            };
            found.ok().flatten()
        })
    }

    /// Returns the last epoch in a replica's log that is not after `epoch`, and its end offset.
    #[must_use]
    pub fn epoch_end(
        &self,
        tp: &TopicIdPartition,
        epoch: LeaderEpoch,
    ) -> Option<(LeaderEpoch, Offset)> {
        self.shard.as_ref()?.with(|core| core.reader(tp)?.end_offset_for_epoch(epoch))
    }

    /// Returns all records of a replica from an offset on, including uncommitted ones. `None` if
    /// they cannot be read to the end.
    #[must_use]
    pub fn records(&self, tp: &TopicIdPartition, from: Offset) -> Option<Bytes> {
        let (records, is_complete) = self.readable_records(tp, from);
        is_complete.then_some(records)
    }

    /// Returns the records of a replica from an offset up to the first one that cannot be read, and
    /// whether they reach the end of the log.
    #[must_use]
    pub fn readable_records(&self, tp: &TopicIdPartition, from: Offset) -> (Bytes, bool) {
        let mut records = BytesMut::new();
        let reached_end = self.shard.as_ref().and_then(|shard| {
            let reader = shard.with(|core| core.reader(tp))?;
            let (mut next, end) = (from, reader.log_end());
            loop {
                // One read may end after some segments, or before corruption. A read that starts at
                // corruption fails.
                let read = reader.read(next, usize::MAX, end, true).ok()?;
                for slice in read.slices {
                    records.extend_from_slice(&slice.bytes().ok()?);
                }
                if read.next_offset >= end {
                    return Some(());
                }
                if read.next_offset <= next {
                    return None;
                }
                next = read.next_offset;
            }
        });
        (records.freeze(), reached_end.is_some())
    }
}
