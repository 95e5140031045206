//! The logs that replicas have reported for partitions without a leader.
//!
//! The reports are only in the controller's memory. Replicas repeat them until there is a leader.

use std::collections::BTreeMap;

use varve_metadata::MetadataImage;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, LeaderEpoch, TopicIdPartition};
use varve_replication::LogReport;

/// At most one report for each replica.
#[derive(Debug, Default)]
pub struct LogReports(BTreeMap<TopicIdPartition, BTreeMap<BrokerId, ReportedLog>>);

/// A replica's report. It is valid for one process of the broker and one leader epoch, in which
/// the log does not change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportedLog {
    pub partition: TopicIdPartition,
    /// The broker that has the replica.
    pub broker: BrokerId,
    /// The epoch of the broker's registration.
    pub broker_epoch: Option<BrokerEpoch>,
    /// The leader epoch that the replica knows.
    pub leader_epoch: LeaderEpoch,
    pub log: LogReport,
}

impl ReportedLog {
    /// Whether the sender is a replica, and both epochs are current.
    pub(super) fn is_current(&self, image: &MetadataImage) -> bool {
        let partition = image.partition(&self.partition);
        partition.is_some_and(|partition| {
            partition.leader_epoch == self.leader_epoch && partition.replicas.contains(&self.broker)
        }) && image
            .broker(self.broker)
            .is_some_and(|broker| Some(broker.epoch) == self.broker_epoch)
    }
}

impl LogReports {
    /// Stores a report, unless it is outdated.
    pub fn insert(&mut self, report: ReportedLog, image: &MetadataImage) {
        if report.is_current(image) {
            self.0.entry(report.partition).or_default().insert(report.broker, report);
        }
    }

    /// The current report of a replica.
    pub(super) fn get(
        &self,
        partition: &TopicIdPartition,
        broker: BrokerId,
        image: &MetadataImage,
    ) -> Option<&LogReport> {
        let report = self.0.get(partition)?.get(&broker)?;
        report.is_current(image).then_some(&report.log)
    }

    /// The partitions that have reports.
    pub(super) fn partitions(&self) -> Vec<TopicIdPartition> {
        self.0.keys().copied().collect()
    }

    /// Removes the outdated reports of a partition.
    pub(super) fn remove_outdated(&mut self, partition: &TopicIdPartition, image: &MetadataImage) {
        let Some(reports) = self.0.get_mut(partition) else { return };
        reports.retain(|_, report| report.is_current(image));
        if reports.is_empty() {
            self.0.remove(partition);
        }
    }
}
