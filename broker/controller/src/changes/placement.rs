//! Changes that were planned outside of the metadata thread, on an image that may be outdated by
//! now. Each checks that its assumptions still hold.

use varve_metadata::record::{
    BrokerIntentRecord, MetadataRecord, PartitionChangeRecord, StopPermitRecord,
};
use varve_metadata::{BrokerIntent, MetadataImage, StopPermit};
use varve_protocol::vocabulary::{BrokerId, PartitionIndex};
use varve_sabotage::{self as sabotage, Sabotage};

use crate::balancer::{Move, PlacementError};
use crate::change::{Change, ChangeError};
use crate::plan::{apply_topic_rules, plan_move};
use crate::planning::Planning;

/// Starts moves that have the same reason. It starts none if one of them is outdated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartMoves(pub Vec<Move>);

impl Change for StartMoves {
    type Outcome = ();

    fn plan(self, planning: &mut Planning<'_>) -> Result<(), ChangeError> {
        if !self.0.iter().all(|planned| is_current(planning.image, planned)) {
            return Err(ChangeError::Outdated);
        }
        let Some(first) = self.0.first() else { return Ok(()) };
        planning.reason = first.reason.to_string();
        let targets = self.0.iter().map(|planned| (planned.partition, planned.to.as_slice()));
        planning.apply(plan_move(planning.image, planning.fixed(), targets));
        Ok(())
    }
}

fn is_current(image: &MetadataImage, planned: &Move) -> bool {
    let accepts = |id| image.broker(id).is_some_and(|broker| broker.intent == BrokerIntent::Serve);
    image.partition(&planned.partition).is_some_and(|partition| {
        let is_pinned = partition.is_pinned && !sabotage::is_on(Sabotage::MovePinned);
        partition.target_replicas().eq(planned.from.iter().copied())
            && !(is_pinned && planned.reason.is_optional())
    }) && planned.added().all(accepts)
}

impl Change for BrokerIntentRecord {
    type Outcome = ();

    fn plan(self, planning: &mut Planning<'_>) -> Result<(), ChangeError> {
        if planning.image.broker(self.id).ok_or(ChangeError::Outdated)?.intent != self.intent {
            planning.apply(vec![self.into()]);
        }
        Ok(())
    }
}

/// Lets the balancer move partitions that a user has placed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleasePartitions {
    pub topic: String,
    /// Empty for all partitions.
    pub partitions: Vec<PartitionIndex>,
}

impl Change for ReleasePartitions {
    type Outcome = Result<(), PlacementError>;

    fn plan(mut self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        let Some(topic) = planning.image.topic(&self.topic) else {
            return Ok(Err(PlacementError::UnknownTopic(self.topic)));
        };
        if let Some(unknown) =
            self.partitions.iter().find(|partition| topic.partition(**partition).is_none())
        {
            return Ok(Err(PlacementError::UnknownPartition(self.topic, *unknown)));
        }
        self.partitions.sort_unstable();
        let is_named =
            |index| self.partitions.is_empty() || self.partitions.binary_search(&index).is_ok();
        let pinned = topic.topic_id_partitions().zip(&topic.partitions);
        let pinned =
            pinned.filter(|(name, partition)| partition.is_pinned && is_named(name.partition));
        let records = pinned.map(|(name, _)| {
            let unchanged = PartitionChangeRecord::new(name.topic_id, name.partition);
            MetadataRecord::from(PartitionChangeRecord {
                is_pinned: Some(false),
                chosen_replicas: Some(Vec::new()),
                ..unchanged
            })
        });
        planning.apply(records.collect());
        Ok(Ok(()))
    }
}

/// Grants a permit to stop, or ends it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetStopPermit {
    pub record: StopPermitRecord,
    /// All permits when the decision was made.
    pub known: Vec<(BrokerId, StopPermit)>,
    pub reason: &'static str,
}

impl SetStopPermit {
    /// `None` if the broker is not registered.
    #[must_use]
    pub fn new(
        image: &MetadataImage,
        id: BrokerId,
        permit: Option<StopPermit>,
        reason: &'static str,
    ) -> Option<Self> {
        let record = StopPermitRecord { id, epoch: image.broker(id)?.epoch, permit };
        Some(Self { record, known: permits(image), reason })
    }
}

fn permits(image: &MetadataImage) -> Vec<(BrokerId, StopPermit)> {
    image.brokers().filter_map(|broker| Some((broker.id, broker.stop_permit?))).collect()
}

impl Change for SetStopPermit {
    type Outcome = ();

    fn plan(self, planning: &mut Planning<'_>) -> Result<(), ChangeError> {
        let StopPermitRecord { id, epoch, permit } = self.record;
        let broker = planning.image.broker(id).filter(|broker| broker.epoch == epoch);
        let broker = broker.filter(|_| permits(planning.image) == self.known);
        if broker.ok_or(ChangeError::Outdated)?.stop_permit != permit {
            self.reason.clone_into(&mut planning.reason);
            planning.apply(vec![self.record.into()]);
            planning.apply(apply_topic_rules(planning.image, planning.fixed()));
        }
        Ok(())
    }
}
