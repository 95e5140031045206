//! The real decisions of the controller, for three brokers and one partition.

use std::hash::{Hash, Hasher};

use varve_controller::plan::{
    plan_alter_partition, plan_fence, plan_register_broker, plan_register_member,
    plan_reported_election, plan_unfence, plan_withdrawal,
};
use varve_controller::{
    AlterHistory, AlterMirrors, BrokerRegistration, Change, IdSource, IsrChange, LogReports,
    Planning, ReportedLog, UndoOperation,
};
use varve_metadata::MetadataImage;
use varve_metadata::record::{
    MetadataRecord, MirrorSourceRecord, MirrorStateRecord, PartitionRecord, RemoteLogRecord,
    TopicRecord,
};
use varve_metadata::topic_config::StaticConfig;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::{Actor, DropReason, OperationId};
use varve_protocol::messages::alter_history::{HistoryEdit, PartitionTrim};
use varve_protocol::messages::alter_mirrors::MirrorEdit;
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::messages::step_down::PartitionVersion;
use varve_protocol::mirror::{MirrorReport, MirrorSource, MirrorState, Promotion};
use varve_protocol::release::Release;
use varve_protocol::vocabulary::{
    BrokerEpoch, BrokerId, DirectoryId, IncarnationId, LeaderEpoch, Offset, PartitionIndex,
    TimestampMs, TopicId, TopicIdPartition,
};
use varve_replication::quorum::{Quorum, QuorumOptions};
use varve_replication::{Assignment, Decision, LogReport, Proposal, ProposalKind};

use crate::Topic;

pub(crate) const BROKERS: [BrokerId; 3] = [BrokerId(0), BrokerId(1), BrokerId(2)];
const NAME: TopicIdPartition =
    TopicIdPartition { topic_id: TopicId(1), partition: PartitionIndex(0) };

/// The quorum has a search of its own, so here the metadata is never lost. All settings have their defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Controller {
    topic: Topic,
    image: MetadataImage,
    /// Follows from the image.
    pub(crate) assignment: Assignment,
    /// Sorted by broker.
    reports: Vec<ReportedLog>,
}

impl Controller {
    pub(crate) fn new(topic: Topic) -> Self {
        let mut image = MetadataImage::default();
        for id in BROKERS {
            image
                .apply_all(&plan_register_broker(&image, &registration(&image, id)))
                .expect("a plan fits its image");
        }
        let mut controller =
            Self { topic, image, assignment: Assignment::default(), reports: Vec::new() };
        controller.apply(&[
            MetadataRecord::Topic(TopicRecord {
                id: NAME.topic_id,
                name: "t".to_owned(),
                is_internal: false,
            }),
            MetadataRecord::Partition(PartitionRecord {
                topic_id: NAME.topic_id,
                replicas: BROKERS.to_vec(),
                isr: BROKERS.to_vec(),
                leader: Some(BROKERS[0]),
                ..PartitionRecord::default()
            }),
        ]);
        if topic == Topic::Mirror {
            let TopicIdPartition { topic_id, partition } = NAME;
            controller.apply(&[
                MirrorSourceRecord { topic_id, source: Some(MirrorSource::default()) }.into(),
                MirrorStateRecord { topic_id, partition, state: MirrorState::default() }.into(),
            ]);
        }
        controller
    }

    pub(crate) fn epoch_of(&self, id: BrokerId) -> BrokerEpoch {
        self.image.broker(id).expect("all brokers are registered").epoch
    }

    pub(crate) fn fence(&mut self, id: BrokerId) {
        self.apply(&plan_fence(&self.image, &StaticConfig::default(), &[(id, self.epoch_of(id))]));
    }

    pub(crate) fn register(&mut self, id: BrokerId) {
        self.apply(&plan_register_member(
            &self.image,
            &StaticConfig::default(),
            &registration(&self.image, id),
        ));
        self.reports.retain(|report| report.broker != id);
    }

    pub(crate) fn unfence(&mut self, id: BrokerId) {
        self.apply(&plan_unfence(&self.image, &StaticConfig::default(), id, self.epoch_of(id)));
    }

    pub(crate) fn on_report(
        &mut self,
        broker: BrokerId,
        leader_epoch: LeaderEpoch,
        log: LogReport,
    ) {
        self.reports.retain(|report| report.broker != broker);
        self.reports.push(ReportedLog {
            partition: NAME,
            broker,
            broker_epoch: Some(self.epoch_of(broker)),
            leader_epoch,
            log,
        });
        self.reports.sort_by_key(|report| report.broker);
        let mut reports = LogReports::default();
        for report in &self.reports {
            reports.insert(report.clone(), &self.image);
        }
        self.apply(
            plan_reported_election(&self.image, &StaticConfig::default(), &reports, NAME)
                .as_slice(),
        );
    }

    /// The first response to an accepted proposal is lost, so that the leader can receive it at any later time.
    pub(crate) fn on_proposal(
        &mut self,
        sender: BrokerId,
        proposal: &Proposal,
    ) -> Option<Decision> {
        let Proposal { leader_epoch, partition_epoch, .. } = *proposal;
        let TopicIdPartition { topic_id, partition } = NAME;
        let fixed = StaticConfig::default();
        let planned = match &proposal.kind {
            ProposalKind::Isr(isr) => {
                let change = IsrChange {
                    partition: NAME,
                    leader_epoch,
                    partition_epoch,
                    isr: isr.clone().into_iter().collect(),
                };
                plan_alter_partition(&self.image, &fixed, sender, &change)
                    .map(|(records, _)| records)
            }
            ProposalKind::Withdrawal => plan_withdrawal(
                &self.image,
                &fixed,
                sender,
                PartitionVersion { topic_id, partition, leader_epoch, partition_epoch },
            ),
            ProposalKind::Handover => unreachable!("this controller asks for no handover"),
        };
        match planned {
            Ok(records) => {
                self.apply(&records);
                let Assignment { isr, elr, partition_epoch, .. } = self.assignment.clone();
                (records.is_empty() && elr.is_empty())
                    .then_some(Decision::Committed { isr, partition_epoch })
            }
            Err(code) => (code == ErrorCode::IneligibleReplica).then_some(Decision::Rejected),
        }
    }

    /// The leader has uploaded the record at the end of the pointer.
    pub(crate) fn on_uploaded(&mut self, end_epoch: LeaderEpoch) {
        let old = self.assignment.remote;
        let log = RemoteLog { end: old.end + 1, end_epoch: Some(end_epoch), ..old };
        let log = match self.topic {
            Topic::Tiered | Topic::Mirror => log.into_tier(),
            Topic::BackedUp => log.into_backup(),
        };
        self.apply(&[
            RemoteLogRecord { topic_id: NAME.topic_id, partition: NAME.partition, log }.into()
        ]);
    }

    /// Hides the records below `end`.
    pub(crate) fn trim(&mut self, leader: BrokerId, leader_epoch: LeaderEpoch, end: Offset) {
        let trim = PartitionTrim { leader_epoch, end, ..PartitionTrim::default() };
        let edit = HistoryEdit::Trim {
            actor: Actor::default(),
            topic_id: NAME.topic_id,
            partitions: vec![trim],
            drop_reason: None,
        };
        self.submit(AlterHistory { broker: leader, edit });
    }

    /// Undoes the newest trim.
    pub(crate) fn undo(&mut self) {
        let Some(id) = self.trims().next_back() else { return };
        self.submit(UndoOperation {
            id,
            topic_name: None,
            replaces_topic: false,
            validate_only: false,
        });
    }

    /// Destroys the records of the oldest trim.
    pub(crate) fn drop_trim(&mut self) {
        let operations = Vec::from_iter(self.trims().next());
        let edit = HistoryEdit::Drop { operations, reason: DropReason::Expired };
        self.submit(AlterHistory { broker: BROKERS[0], edit });
    }

    pub(crate) fn promote(&mut self) {
        let edit =
            MirrorEdit::Promote { topic_ids: vec![NAME.topic_id], promotion: Promotion::Failover };
        self.submit(AlterMirrors { broker: BROKERS[0], edits: vec![edit] });
    }

    pub(crate) fn on_mirror_report(
        &mut self,
        leader: BrokerId,
        leader_epoch: LeaderEpoch,
        report: MirrorReport,
    ) {
        let TopicIdPartition { topic_id, partition } = NAME;
        let edit = MirrorEdit::Report { topic_id, partition, leader_epoch, report };
        self.submit(AlterMirrors { broker: leader, edits: vec![edit] });
    }

    /// The operations that hide records, oldest first.
    fn trims(&self) -> impl DoubleEndedIterator<Item = OperationId> + use<> {
        let partition = self.image.partition(&NAME).expect("it has a partition");
        partition.trims.clone().into_iter().map(|trim| trim.operation)
    }

    /// A rejected change has no records, so its outcome is not needed.
    fn submit(&mut self, change: impl Change) {
        let broker = BROKERS[0];
        let options = QuorumOptions {
            id: broker,
            voters: BROKERS.to_vec(),
            configured_voters: Vec::new(),
            election_ticks: 10,
            heartbeat_ticks: 2,
            seed: 0,
        };
        let mut ids: IdSource = Box::new(|| unreachable!("no change creates a topic"));
        let mut planning = Planning {
            image: &mut self.image.clone(),
            records: Vec::new(),
            reason: String::new(),
            actor: Actor::default(),
            undone: None,
            now: TimestampMs(0),
            membership: None,
            settings: &Default::default(),
            quorum: &Quorum::new(&options, Default::default()),
            broker,
            cluster_id: None,
            ids: &mut ids,
            reports: &mut LogReports::default(),
            restarted: &mut Default::default(),
        };
        change.plan(&mut planning).expect("the request is within its limits");
        self.apply(&planning.records);
    }

    fn apply(&mut self, records: &[MetadataRecord]) {
        if !records.is_empty() {
            self.image.apply_all(records).expect("a plan fits its image");
            let topic = self.image.topic_by_id(NAME.topic_id).expect("the topic is never deleted");
            let rule = self
                .image
                .config_layers(None, &StaticConfig::default())
                .topic_values(&topic.configs)
                .min_in_sync();
            self.assignment = self
                .image
                .assignment(self.image.partition(&NAME).expect("it has a partition"), rule);
        }
        self.reports.retain(|report| report.leader_epoch == self.assignment.leader_epoch);
    }
}

impl Hash for Controller {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.assignment.hash(hasher);
        self.image.brokers().for_each(|broker| (broker.epoch, broker.is_fenced).hash(hasher));
        self.reports
            .iter()
            .for_each(|report| (report.broker, report.log.end, report.log.state).hash(hasher));
    }
}

fn registration(image: &MetadataImage, id: BrokerId) -> BrokerRegistration {
    BrokerRegistration {
        id,
        incarnation: IncarnationId(image.broker(id).map_or(1, |known| known.incarnation.0 + 1)),
        rack: None,
        endpoints: Vec::new(),
        directory: DirectoryId::ZERO,
        release: Release::default(),
    }
}
