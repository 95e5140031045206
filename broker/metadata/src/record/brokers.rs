//! Records about brokers.

use std::sync::Arc;

use varve_protocol::codec::{NEVER, message};
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, DirectoryId, IncarnationId};

use super::kind::RecordKind;
use crate::broker_image::{BrokerImage, Endpoint};
use crate::delta::Delta;
use crate::image::{ApplyError, MetadataImage};

message! {
    /// A broker has started.
    #[derive(Eq)]
    pub struct RegisterBrokerRecord, versions 0..=0, flexible NEVER {
        id: BrokerId = BrokerId(-1), 0..;
        /// Of this run of the process.
        incarnation: IncarnationId = IncarnationId::ZERO, 0..;
        /// Grows with every registration in the cluster.
        epoch: BrokerEpoch = BrokerEpoch(0), 0..;
        /// The last epoch in which the broker was unfenced.
        unfenced_epoch: Option<BrokerEpoch> = None, 0..;
        /// Its failure domain.
        rack: Option<String> = None, 0..;
        /// Where it listens, by listener name.
        endpoints: Vec<Endpoint> = Vec::new(), 0..;
        /// The id of its data directory.
        directory: DirectoryId = DirectoryId::ZERO, 0..;
        replaced_directories: Vec<DirectoryId> = Vec::new(), 0..;
        /// Whether it is fenced until it sends heartbeats.
        is_fenced: bool = false, 0..;
        /// Whether it is shutting down; only in snapshots.
        in_controlled_shutdown: bool = false, 0..;
        /// Whether it is in maintenance.
        is_draining: bool = false, 0..;
    }
}

impl RecordKind for RegisterBrokerRecord {
    const KIND: i16 = 2;

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let Self { id, epoch, rack, .. } = self;
        let registered = BrokerImage {
            id: *id,
            incarnation: self.incarnation,
            epoch: *epoch,
            unfenced_epoch: self.unfenced_epoch,
            rack: rack.clone(),
            endpoints: self.endpoints.clone(),
            directory: self.directory,
            replaced_directories: self.replaced_directories.clone(),
            is_fenced: self.is_fenced,
            in_controlled_shutdown: self.in_controlled_shutdown,
            is_draining: self.is_draining,
        };
        image.broker_epoch_last = image.broker_epoch_last.max(*epoch);
        let before = image.brokers.insert(*id, Arc::new(registered));
        delta.brokers.insert(*id);
        if before.is_some_and(|before| before.rack != *rack) {
            delta.racks_changed.insert(*id);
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
        is_draining: Option<bool> = None, 0..;
    }
}

impl RecordKind for BrokerChangeRecord {
    const KIND: i16 = 10;

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let Self { id, epoch, is_fenced, in_controlled_shutdown, is_draining } = *self;
        let broker = image.brokers.get_mut(&id).filter(|broker| broker.epoch == epoch);
        let broker = Arc::make_mut(broker.ok_or(ApplyError::UnknownBroker(id))?);
        broker.is_fenced = is_fenced.unwrap_or(broker.is_fenced);
        if is_fenced == Some(false) {
            broker.unfenced_epoch = Some(epoch);
        }
        broker.is_draining = is_draining.unwrap_or(broker.is_draining);
        broker.in_controlled_shutdown =
            in_controlled_shutdown.unwrap_or(broker.in_controlled_shutdown);
        delta.brokers.insert(id);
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

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let Self { id } = *self;
        image.brokers.remove(&id).ok_or(ApplyError::UnknownBroker(id))?;
        delta.brokers.insert(id);
        Ok(())
    }
}
