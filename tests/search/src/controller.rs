//! The real decisions of the controller, for three brokers and one partition.

use std::hash::{Hash, Hasher};

use varve_controller::plan::{
    plan_alter_partition, plan_fence, plan_register_broker, plan_register_member,
    plan_reported_election, plan_unfence, plan_withdrawal,
};
use varve_controller::{BrokerRegistration, IsrChange, LogReports, ReportedLog};
use varve_metadata::MetadataImage;
use varve_metadata::record::{MetadataRecord, PartitionRecord, RemoteLogRecord, TopicRecord};
use varve_metadata::topic_config::StaticConfig;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::messages::step_down::PartitionVersion;
use varve_protocol::release::Release;
use varve_protocol::vocabulary::{
    BrokerEpoch, BrokerId, DirectoryId, IncarnationId, LeaderEpoch, PartitionIndex, TopicId,
    TopicIdPartition,
};
use varve_replication::{Assignment, Decision, LogReport, Proposal, ProposalKind};

pub(crate) const BROKERS: [BrokerId; 3] = [BrokerId(0), BrokerId(1), BrokerId(2)];
const NAME: TopicIdPartition =
    TopicIdPartition { topic_id: TopicId(1), partition: PartitionIndex(0) };

/// The quorum has a search of its own, so here the metadata is never lost. All settings have their defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Controller {
    image: MetadataImage,
    /// Follows from the image.
    pub(crate) assignment: Assignment,
    /// Sorted by broker.
    reports: Vec<ReportedLog>,
}

impl Controller {
    pub(crate) fn new() -> Self {
        let mut image = MetadataImage::default();
        for id in BROKERS {
            image
                .apply_all(&plan_register_broker(&image, &registration(&image, id)))
                .expect("a plan fits its image");
        }
        let mut controller = Self { image, assignment: Assignment::default(), reports: Vec::new() };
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

    pub(crate) fn set_pointer(&mut self, log: RemoteLog) {
        self.apply(&[
            RemoteLogRecord { topic_id: NAME.topic_id, partition: NAME.partition, log }.into()
        ]);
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
