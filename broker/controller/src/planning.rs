//! The state in which the controller plans one change, and the log entries that result.

use std::collections::{BTreeMap, HashSet};

use varve_metadata::record::MetadataRecord;
use varve_metadata::topic_config::StaticConfig;
use varve_metadata::{Delta, MetadataImage};
use varve_protocol::history::{Actor, OperationId};
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, TimestampMs, TopicId, TopicIdPartition};
use varve_replication::LogState;
use varve_replication::quorum::{MembershipChange, Quorum};

use super::plan::{
    PlanSettings, plan_cluster_settings, plan_reported_election, plan_skipped_epochs,
};
use super::reports::LogReports;

/// The source of new ids: random in a broker, seeded in a simulation.
pub type IdSource = Box<dyn FnMut() -> u128 + Send>;

/// One change while it is planned.
pub struct Planning<'a> {
    /// The image with all earlier changes and with what this change has planned so far.
    pub image: &'a mut MetadataImage,
    /// The planned records, which become one log entry.
    pub records: Vec<MetadataRecord>,
    /// Why the records are planned, for operators. A change that no client has requested sets it.
    pub reason: String,
    /// The client that has requested the change.
    pub actor: Actor,
    /// The operation that the change takes back.
    pub undone: Option<OperationId>,
    /// By the clock of the cluster.
    pub now: TimestampMs,
    /// A planned change of the quorum's members, which becomes a log entry of its own.
    pub membership: Option<MembershipChange>,
    pub settings: &'a PlanSettings,
    pub quorum: &'a Quorum,
    /// The id of the controller.
    pub broker: BrokerId,
    /// The id that a new cluster gets; random if none is configured.
    pub cluster_id: Option<&'a str>,
    pub ids: &'a mut IdSource,
    pub reports: &'a mut LogReports,
    /// The epochs of unfenced brokers for which a new process has tried to register.
    pub restarted: &'a mut BTreeMap<BrokerId, BrokerEpoch>,
}

impl<'a> Planning<'a> {
    /// The settings of the controller's configuration file.
    pub(super) fn fixed(&self) -> &'a StaticConfig {
        &self.settings.fixed
    }

    /// Adds records to the entry, and applies them to the image.
    pub(super) fn apply(&mut self, planned: Vec<MetadataRecord>) {
        let applied = planned.iter().try_for_each(|record| {
            // The brokers compute what has changed when the entry is committed.
            self.image.apply(record, &mut Delta::default())
        });
        applied.expect("records planned on an image fit that image");
        self.records.extend(planned);
    }

    /// Elects leaders for these partitions, where the reports allow it.
    pub(super) fn elect_from_reports(&mut self, partitions: &[TopicIdPartition]) {
        for name in partitions {
            self.apply(plan_skipped_epochs(self.image, self.reports, *name));
            let planned = plan_reported_election(self.image, self.fixed(), self.reports, *name);
            if let Some(record) = planned {
                self.log_election(name, &record);
                self.apply(vec![record]);
            }
            self.reports.remove_outdated(name, self.image);
        }
    }

    fn log_election(&self, name: &TopicIdPartition, record: &MetadataRecord) {
        let MetadataRecord::PartitionChange(change) = record else { return };
        let (Some(Some(leader)), Some(old)) = (change.leader, self.image.partition(name)) else {
            return;
        };
        let log_of = |id: &BrokerId| self.reports.get(name, *id, self.image);
        let describe = |id: &BrokerId| {
            let log = log_of(id)?;
            let epoch = log.end.epoch.map_or(-1, |epoch| epoch.0);
            let end = log.end.offset;
            let state = if log.state < LogState::Damaged { "intact" } else { "damaged" };
            Some(format!("broker {id}: {state}, epoch {epoch}, end {end}"))
        };
        let logs = old.replicas.iter().filter_map(describe).collect::<Vec<_>>().join("; ");
        let is_trusted =
            |id: &BrokerId| log_of(id).is_some_and(|log| log.state < LogState::Damaged);
        // Only a better log than that of a trusted replica replaces a leader.
        if old.leader.is_some() || old.elr.iter().any(is_trusted) {
            tracing::debug!(partition = %name, %leader, logs, "leader elected from reported logs");
        } else {
            tracing::warn!(
                partition = %name, %leader, logs,
                "leader elected without an intact eligible replica, acknowledged records may be lost"
            );
        }
    }

    /// Stores the settings of the cluster if it has none. Every registration does this first, so no
    /// broker opens a log or serves a client with the values of its own file.
    pub(super) fn ensure_cluster_settings(&mut self) {
        let planned = plan_cluster_settings(self.image, self.fixed());
        self.apply(planned);
    }

    /// An id that is not zero and that no topic has; among 2^128 a second try is never needed.
    pub(super) fn fresh_id(&mut self) -> TopicId {
        let mut tried = HashSet::new();
        loop {
            let id = TopicId((self.ids)());
            if id != TopicId::ZERO && self.image.stored_topic(id).is_none() {
                return id;
            }
            assert!(tried.insert(id), "the source of ids repeats itself");
        }
    }
}
