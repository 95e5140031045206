//! Requests that concern brokers.

use varve_metadata::BrokerIntent;
use varve_metadata::PartitionImage;
use varve_metadata::record::PartitionChangeRecord;
use varve_metadata::record::{EjectionRecord, MetadataRecord, SessionTimeoutRecord};
use varve_protocol::history::DropReason;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId};
use varve_sabotage::{self as sabotage, Sabotage};

use crate::change::{Change, ChangeError};
use crate::plan::{
    BrokerRegistration, RegistrationError, RemovalError, check_registration, plan_ejection,
    plan_fence, plan_preferred_leaders, plan_register_broker, plan_register_member,
    plan_remove_broker, plan_shutdown, plan_unfence,
};
use crate::planning::Planning;
use crate::session_timeout::SessionTimeout;

/// The events of brokers that are fenced together name the reasons of this many.
const REASONS_MAX: usize = 10;

/// A broker that forms a cluster by itself has started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterBroker(pub BrokerRegistration);

impl Change for RegisterBroker {
    type Outcome = ();

    fn plan(self, planning: &mut Planning<'_>) -> Result<(), ChangeError> {
        planning.ensure_cluster_settings();
        planning.reason = format!("broker {} started", self.0.id);
        let planned = plan_register_broker(planning.image, &self.0);
        planning.apply(with_new_epoch(planned, planning.quorum.last()));
        Ok(())
    }
}

/// Makes the epoch of a registration higher than every earlier one. The image knows only the epochs of brokers
/// that are still registered, so the epoch is at least the index of the log entry, as in Kafka (KIP-631).
fn with_new_epoch(mut records: Vec<MetadataRecord>, last_index: u64) -> Vec<MetadataRecord> {
    let index = i64::try_from(last_index + 1).expect("a log has fewer entries");
    for record in &mut records {
        if let MetadataRecord::RegisterBroker(broker) = record {
            broker.epoch = broker.epoch.max(BrokerEpoch(index));
        }
    }
    records
}

/// One broker of several has started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterMember(pub BrokerRegistration);

impl Change for RegisterMember {
    type Outcome = Result<BrokerEpoch, RegistrationError>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        let Self(registration) = self;
        if let Err(rejected) = check_registration(planning.image, &registration) {
            return Ok(Err(rejected));
        }
        // The former process is fenced first, together with all others that ended with it.
        let former = planning.image.broker(registration.id);
        let former = former
            .filter(|broker| !broker.is_fenced && broker.incarnation != registration.incarnation);
        if let Some(former) = former.filter(|_| !sabotage::is_on(Sabotage::StayInSyncOnRestart)) {
            planning.restarted.insert(former.id, former.epoch);
            return Err(ChangeError::Busy);
        }
        planning.ensure_cluster_settings();
        planning.reason = format!("broker {} started", registration.id);
        let planned = plan_register_member(planning.image, planning.fixed(), &registration);
        planning.apply(with_new_epoch(planned, planning.quorum.last()));
        let registered = planning.image.broker(registration.id);
        Ok(Ok(registered.expect("it is registered by now").epoch))
    }
}

/// Removes a broker for good.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemoveBroker(pub BrokerId);

impl Change for RemoveBroker {
    type Outcome = Result<(), RemovalError>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        let voters = planning.quorum.membership().voters;
        if planning
            .image
            .broker(self.0)
            .is_some_and(|broker| broker.intent == BrokerIntent::Decommission)
        {
            planning.reason = format!("broker {} is decommissioned", self.0);
        }
        let planned = plan_remove_broker(planning.image, &voters, self.0);
        Ok(planned.map(|planned| {
            leave_deleted_topics(planning, self.0);
            planning.apply(planned);
        }))
    }
}

/// A removal does not wait for deleted topics, so the broker can have replicas of some. Other brokers
/// take them over. If it has the last copy of committed records, the topic is dropped.
fn leave_deleted_topics(planning: &mut Planning<'_>, id: BrokerId) {
    let image = planning.image.clone();
    for topic in image.stored_topics() {
        let Some(deletion) = topic.deleted_by else { continue };
        let mut held: Vec<_> = topic.topic_id_partitions().zip(&topic.partitions).collect();
        held.retain(|(_, partition)| partition.replicas.contains(&id));
        let is_last = |partition: &PartitionImage| {
            let mut complete = partition.isr.iter().chain(&partition.elr).peekable();
            partition.leader == Some(id)
                || (complete.peek().is_some() && complete.all(|other| *other == id))
                || partition.replicas == [id]
        };
        if held.iter().any(|(_, partition)| is_last(partition)) {
            planning.drop_operation(deletion, &DropReason::BrokerRemoved { broker: id });
            continue;
        }
        for (name, partition) in held {
            let without = |list: &[BrokerId]| {
                Vec::from_iter(list.iter().copied().filter(|other| *other != id))
            };
            let others = image.brokers().filter(|other| {
                other.intent == BrokerIntent::default()
                    && other.is_active()
                    && !partition.replicas.contains(&other.id)
            });
            let others: Vec<_> = others.map(|other| other.id).collect();
            let turn = usize::try_from(name.partition.0).unwrap_or(0) % others.len().max(1);
            let is_leaving = partition.removing.contains(&id);
            let mut replicas = without(&partition.replicas);
            replicas.extend(others.get(turn).filter(|_| !is_leaving));
            let record = PartitionChangeRecord {
                replicas: Some(replicas),
                isr: Some(without(&partition.isr)),
                elr: Some(without(&partition.elr)),
                adding: Some(without(&partition.adding)),
                removing: Some(without(&partition.removing)),
                ..PartitionChangeRecord::new(name.topic_id, name.partition)
            };
            planning.apply(vec![record.into()]);
        }
    }
}

/// A change that the controller makes by itself, because brokers sent heartbeats or did not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LivenessChange {
    /// Fence brokers together.
    Fence(Vec<Fencing>),
    /// Unfence a broker that is alive again.
    Unfence {
        id: BrokerId,
        /// Of its registration.
        epoch: BrokerEpoch,
    },
    /// A broker is about to shut down.
    ShutDown {
        id: BrokerId,
        /// Of its registration.
        epoch: BrokerEpoch,
        /// The process keeps running then, and the event must say why it is not used.
        has_failed_disk: bool,
    },
    /// Elect the preferred replica of every partition where possible.
    PreferLeaders,
    /// Leases may rest on this session timeout, and none rests on a longer one.
    StoreTimeout { timeout_ms: i64 },
}

/// A broker to fence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fencing {
    pub id: BrokerId,
    /// The epoch of its registration.
    pub epoch: BrokerEpoch,
    pub why: &'static str,
    /// Time since its last heartbeat.
    pub silent_ms: i64,
}

impl Change for LivenessChange {
    type Outcome = ();

    fn plan(self, planning: &mut Planning<'_>) -> Result<(), ChangeError> {
        let image = &*planning.image;
        let fixed = planning.fixed();
        let is_unfence = matches!(self, Self::Unfence { .. });
        let (planned, reason) = match self {
            Self::Fence(fencings) => {
                let mut brokers = Vec::new();
                let mut reasons = Vec::new();
                for Fencing { id, epoch, why, silent_ms } in fencings {
                    let broker = image
                        .broker(id)
                        .filter(|broker| !broker.is_fenced && broker.epoch == epoch);
                    let Some(broker) = broker else { continue };
                    if !broker.in_controlled_shutdown {
                        tracing::warn!(
                            broker = %id, broker_epoch = epoch.0, reason = why, silent_ms,
                            "broker fenced"
                        );
                    }
                    let why = if broker.in_controlled_shutdown { "stopped" } else { why };
                    reasons.push(format!("broker {id}: {why}"));
                    brokers.push((id, epoch));
                }
                reasons.truncate(REASONS_MAX);
                (plan_fence(image, fixed, &brokers), reasons.join("; "))
            }
            Self::Unfence { id, epoch } => {
                (plan_unfence(image, fixed, id, epoch), format!("broker {id} sends heartbeats"))
            }
            Self::ShutDown { id, epoch, has_failed_disk } => {
                let why = if has_failed_disk { "has a failed disk" } else { "is shutting down" };
                (
                    plan_shutdown(image, fixed, id, epoch, has_failed_disk),
                    format!("broker {id} {why}"),
                )
            }
            Self::StoreTimeout { timeout_ms } => {
                let is_current = SessionTimeout::of(image, fixed).setting_ms == timeout_ms;
                let record = is_current.then(|| SessionTimeoutRecord { timeout_ms }.into());
                (Vec::from_iter(record), "broker.session.timeout.ms has changed".to_owned())
            }
            Self::PreferLeaders => {
                (plan_preferred_leaders(image), "the preferred leader is back".to_owned())
            }
        };
        planning.reason = reason;
        planning.apply(planned);
        if is_unfence {
            // The broker has reported its logs while it was fenced.
            planning.elect_from_reports(&planning.reports.partitions());
        }
        Ok(())
    }
}

impl Change for EjectionRecord {
    type Outcome = ();

    fn plan(self, planning: &mut Planning<'_>) -> Result<(), ChangeError> {
        let known = planning.image.broker(self.id).and_then(|broker| broker.ejected_for);
        if let (None, Some(fault)) = (known, self.fault) {
            tracing::warn!(
                broker = %self.id, reason = %fault,
                "broker ejected, other brokers take over its partitions where they can"
            );
        }
        planning.reason = match self.fault {
            Some(fault) => format!("broker {}: {fault}", self.id),
            None => format!("broker {} has no fault", self.id),
        };
        planning.apply(plan_ejection(planning.image, planning.fixed(), self));
        Ok(())
    }
}
