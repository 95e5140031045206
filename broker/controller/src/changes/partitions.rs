//! Requests that concern the replicas and leaders of partitions.

use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::step_down::PartitionVersion;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, TopicIdPartition};

use crate::change::{Change, ChangeError};
use crate::plan::{
    AlteredPartition, Election, ElectionError, Handover, IsrChange, Reassignment,
    ReassignmentError, plan_alter_partition, plan_election, plan_handover, plan_next_epoch,
    plan_reassignment, plan_withdrawal,
};
use crate::planning::Planning;
use crate::reports::ReportedLog;

/// A leader's proposals for in-sync sets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlterPartitions {
    pub leader: BrokerId,
    /// Of its registration.
    pub epoch: Option<BrokerEpoch>,
    pub changes: Vec<IsrChange>,
    /// An earlier copy of these proposals may still arrive.
    pub is_repeated: bool,
}

impl Change for AlterPartitions {
    type Outcome = Vec<Result<AlteredPartition, ErrorCode>>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        let Self { leader, epoch, changes, is_repeated } = self;
        let is_joining = |change: &IsrChange| {
            let known = planning.image.partition(&change.partition);
            known.is_some_and(|known| change.isr.len() > known.isr.len())
        };
        planning.reason = match changes.iter().filter(|change| is_joining(change)).count() {
            0 => "a replica lags",
            count if count == changes.len() => "a replica has caught up",
            _ => "replicas have caught up or lag",
        }
        .to_owned();

        let is_same_run =
            planning.image.broker(leader).is_some_and(|broker| Some(broker.epoch) == epoch);
        let mut alter = |change: &IsrChange| {
            if !is_same_run {
                return Err(ErrorCode::StaleBrokerEpoch);
            }
            let result = plan_alter_partition(planning.image, planning.fixed(), leader, change);
            if is_repeated && matches!(result, Err(ErrorCode::IneligibleReplica)) {
                // The replica can become eligible before the earlier copy arrives.
                planning.apply(plan_next_epoch(planning.image, change.partition));
            }
            let (planned, altered) = result?;
            planning.apply(planned);

            let leads_on = altered.leader == Some(leader);
            // With eligible replicas, the leader must not commit. It may not know the minimum that
            // says so yet, so it learns this ISR only from the metadata.
            let has_elr = planning
                .image
                .partition(&change.partition)
                .is_some_and(|partition| !partition.elr.is_empty());
            match (leads_on, has_elr) {
                (false, _) => Err(ErrorCode::NewLeaderElected),
                (true, true) => Err(ErrorCode::InvalidUpdateVersion),
                (true, false) => Ok(altered),
            }
        };
        Ok(changes.iter().map(&mut alter).collect())
    }
}

/// Replicas report their logs for elections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportLogs(pub Vec<ReportedLog>);

impl Change for ReportLogs {
    type Outcome = ();

    fn plan(self, planning: &mut Planning<'_>) -> Result<(), ChangeError> {
        planning.reason = "the replicas have reported their logs".to_owned();
        let reported: Vec<_> = self.0.iter().map(|report| report.partition).collect();
        for report in self.0 {
            planning.reports.insert(report, planning.image);
        }
        planning.elect_from_reports(&reported);
        Ok(())
    }
}

/// Damaged replicas of a broker leave their in-sync sets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Withdraw {
    pub broker: BrokerId,
    pub partitions: Vec<PartitionVersion>,
    /// An earlier copy of these requests may still arrive.
    pub is_repeated: bool,
}

impl Change for Withdraw {
    type Outcome = Vec<Result<(), ErrorCode>>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        planning.reason = "a replica is damaged".to_owned();
        let plan = |request: PartitionVersion| {
            let result = plan_withdrawal(planning.image, planning.fixed(), self.broker, request);
            if self.is_repeated && matches!(result, Err(ErrorCode::IneligibleReplica)) {
                planning.apply(plan_next_epoch(planning.image, request.name()));
            }
            result.map(|records| planning.apply(records))
        };
        Ok(self.partitions.into_iter().map(plan).collect())
    }
}

/// A broker is ready to give up partitions. It learns their leaders from the metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandOver {
    pub leader: BrokerId,
    pub handovers: Vec<Handover>,
}

impl Change for HandOver {
    type Outcome = Vec<Result<(), ErrorCode>>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        let Self { leader, handovers } = self;
        let why = match planning.image.broker(leader) {
            Some(broker) if broker.in_controlled_shutdown => "is shutting down",
            Some(broker) if broker.in_maintenance => "is in maintenance",
            _ => "has handed over to the preferred leader",
        };
        planning.reason = format!("broker {leader} {why}");
        let plan = |handover| {
            plan_handover(planning.image, planning.fixed(), leader, handover)
                .map(|planned| planning.apply(planned))
        };
        Ok(handovers.into_iter().map(plan).collect())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ElectLeaders {
    pub election: Election,
    pub partitions: Vec<TopicIdPartition>,
}

impl Change for ElectLeaders {
    type Outcome = Vec<Result<(), ElectionError>>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        let mut elect = |name: &TopicIdPartition| {
            let planned = plan_election(
                planning.image,
                planning.fixed(),
                planning.reports,
                self.election,
                *name,
            )?;
            if self.election == Election::Unclean {
                tracing::warn!(
                    partition = %name,
                    "unclean leader elected, acknowledged records may be lost"
                );
            }
            planning.apply(planned);
            Ok(())
        };
        Ok(self.partitions.iter().map(&mut elect).collect())
    }
}

/// Moves replicas, or stops moving them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reassign(pub Vec<Reassignment>);

impl Change for Reassign {
    type Outcome = Vec<Result<(), ReassignmentError>>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        let mut reassign = |request: &Reassignment| {
            let planned = plan_reassignment(planning.image, planning.fixed(), request)?;
            planning.apply(planned);
            Ok(())
        };
        Ok(self.0.iter().map(&mut reassign).collect())
    }
}
