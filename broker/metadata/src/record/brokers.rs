//! Records about brokers.

use std::sync::Arc;

use varve_protocol::codec::{NEVER, message};
use varve_protocol::condition::BrokerFault;
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId};

use super::kind::RecordKind;
use crate::broker_image::{BrokerImage, StopPermit};
use crate::broker_intent::BrokerIntent;
use crate::delta::Delta;
use crate::image::{ApplyError, MetadataImage};

impl RecordKind for BrokerImage {
    const KIND: i16 = 2;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let Self { id, epoch, .. } = self;
        image.broker_epoch_last = image.broker_epoch_last.max(*epoch);
        let before = image.brokers.insert(*id, Arc::new(self.clone()));
        delta.brokers.insert(*id);
        if before.is_some_and(|before| !before.is_same_for_leaders(self)) {
            delta.brokers_changed_for_leaders.insert(*id);
        }
        Ok(())
    }
}

message! {
    /// The state of a registered broker has changed. Fields that are `None` stay the same.
    #[derive(Copy, Eq)]
    pub struct BrokerChangeRecord, versions 0..=0, flexible NEVER {
        id: BrokerId = BrokerId(-1), 0..;
        /// The epoch of its current registration.
        epoch: BrokerEpoch = BrokerEpoch(0), 0..;
        is_fenced: Option<bool> = None, 0..;
        /// Whether it is shutting down.
        in_controlled_shutdown: Option<bool> = None, 0..;
        /// Whether it is in maintenance.
        in_maintenance: Option<bool> = None, 0..;
        /// Whether a failed disk causes the shutdown. Only the event has it, not the image.
        has_failed_disk: bool = false, 0..;
    }
}

impl RecordKind for BrokerChangeRecord {
    const KIND: i16 = 10;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let Self { id, epoch, is_fenced, in_controlled_shutdown, in_maintenance, .. } = *self;
        let broker = image.broker_mut(id, epoch)?;
        broker.is_fenced = is_fenced.unwrap_or(broker.is_fenced);
        if is_fenced == Some(false) {
            broker.unfenced_epoch = Some(epoch);
        }
        broker.in_maintenance = in_maintenance.unwrap_or(broker.in_maintenance);
        broker.in_controlled_shutdown =
            in_controlled_shutdown.unwrap_or(broker.in_controlled_shutdown);
        delta.brokers.insert(id);
        Ok(())
    }
}

message! {
    /// A broker was ejected, or has returned.
    #[derive(Copy, Eq)]
    pub struct EjectionRecord, versions 0..=0, flexible NEVER {
        id: BrokerId = BrokerId(-1), 0..;
        /// The epoch of its current registration.
        epoch: BrokerEpoch = BrokerEpoch(0), 0..;
        /// `None` if it has returned.
        fault: Option<BrokerFault> = None, 0..;
    }
}

impl RecordKind for EjectionRecord {
    const KIND: i16 = 13;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        image.broker_mut(self.id, self.epoch)?.ejected_for = self.fault;
        delta.brokers.insert(self.id);
        delta.brokers_changed_for_leaders.insert(self.id);
        Ok(())
    }
}

message! {
    /// An operator has drained or decommissioned a broker, or has taken that back.
    #[derive(Copy, Eq)]
    pub struct BrokerIntentRecord, versions 0..=0, flexible NEVER {
        id: BrokerId = BrokerId(-1), 0..;
        intent: BrokerIntent = BrokerIntent::Serve, 0..;
    }
}

impl RecordKind for BrokerIntentRecord {
    const KIND: i16 = 17;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let broker = image.brokers.get_mut(&self.id).ok_or(ApplyError::UnknownBroker(self.id))?;
        Arc::make_mut(broker).intent = self.intent;
        delta.brokers.insert(self.id);
        Ok(())
    }
}

message! {
    /// A broker was given a permit to stop, or has lost it.
    #[derive(Copy, Eq)]
    pub struct StopPermitRecord, versions 0..=0, flexible NEVER {
        id: BrokerId = BrokerId(-1), 0..;
        /// The epoch of its current registration.
        epoch: BrokerEpoch = BrokerEpoch(0), 0..;
        permit: Option<StopPermit> = None, 0..;
    }
}

impl RecordKind for StopPermitRecord {
    const KIND: i16 = 18;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        image.broker_mut(self.id, self.epoch)?.stop_permit = self.permit;
        delta.brokers.insert(self.id);
        Ok(())
    }
}

message! {
    /// The quorum has gained or lost a voter. The quorum stores its members itself, so this record
    /// changes nothing. It exists for the list of events.
    #[derive(Copy, Eq)]
    pub struct VoterRecord, versions 0..=0, flexible NEVER {
        id: BrokerId = BrokerId(-1), 0..;
        is_voter: bool = false, 0..;
    }
}

impl RecordKind for VoterRecord {
    const KIND: i16 = 19;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, _: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        Ok(())
    }
}

message! {
    /// A broker was removed from the cluster.
    #[derive(Copy, Eq)]
    pub struct RemoveBrokerRecord, versions 0..=0, flexible NEVER {
        id: BrokerId = BrokerId(-1), 0..;
    }
}

impl RecordKind for RemoveBrokerRecord {
    const KIND: i16 = 11;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let Self { id } = *self;
        image.brokers.remove(&id).ok_or(ApplyError::UnknownBroker(id))?;
        delta.brokers.insert(id);
        Ok(())
    }
}
