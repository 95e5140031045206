//! Records about brokers.

use std::sync::Arc;

use varve_protocol::vocabulary::BrokerId;

use super::fields::{
    MalformedField, Reader, put_count, put_i32, put_i64, put_optional_text, put_text, put_u128,
};
use super::kind::RecordKind;
use crate::broker_image::{BrokerImage, Endpoint};
use crate::delta::Delta;
use crate::image::{ApplyError, MetadataImage};

/// A broker has started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterBrokerRecord {
    /// Which broker.
    pub id: BrokerId,
    /// Of this run of the process.
    pub incarnation: u128,
    /// Grows with every registration in the cluster.
    pub epoch: i64,
    /// The last epoch in which the broker was unfenced, or −1.
    pub unfenced_epoch: i64,
    /// Its failure domain.
    pub rack: Option<String>,
    /// Where it listens, by listener name.
    pub endpoints: Vec<Endpoint>,
    /// The id of its data directory; 0 in records of version 0.
    pub directory: u128,
    /// Whether it is fenced until it sends heartbeats.
    pub is_fenced: bool,
    /// Whether it is shutting down; only in snapshots.
    pub in_controlled_shutdown: bool,
    /// Whether it is in maintenance.
    pub is_draining: bool,
}

impl RecordKind for RegisterBrokerRecord {
    const KIND: u16 = 2;
    const VERSION: u8 = 2;

    fn encode(&self, into: &mut Vec<u8>) {
        put_i32(into, self.id.0);
        put_u128(into, self.incarnation);
        put_i64(into, self.epoch);
        put_optional_text(into, self.rack.as_deref());
        put_count(into, self.endpoints.len());
        for endpoint in &self.endpoints {
            put_text(into, &endpoint.listener);
            put_text(into, &endpoint.host);
            into.extend_from_slice(&endpoint.port.to_be_bytes());
        }
        put_u128(into, self.directory);
        into.push(state_bits([self.is_fenced, self.in_controlled_shutdown, self.is_draining]));
        put_i64(into, self.unfenced_epoch);
    }

    fn decode(reader: &mut Reader<'_>, version: u8) -> Result<Self, MalformedField> {
        let mut broker = Self {
            id: BrokerId(reader.i32("broker id")?),
            incarnation: reader.u128("incarnation")?,
            epoch: reader.i64("broker epoch")?,
            unfenced_epoch: -1,
            rack: reader.optional_text("rack")?,
            endpoints: reader.list("endpoints", |reader| {
                Ok(Endpoint {
                    listener: reader.text("listener name")?,
                    host: reader.text("host")?,
                    port: reader.u16("port")?,
                })
            })?,
            directory: 0,
            is_fenced: false,
            in_controlled_shutdown: false,
            is_draining: false,
        };
        if version >= 1 {
            broker.directory = reader.u128("directory")?;
            let state = read_state_bits(reader, "broker state")?;
            [broker.is_fenced, broker.in_controlled_shutdown, broker.is_draining] = state;
        }
        if version >= 2 {
            broker.unfenced_epoch = reader.i64("unfenced epoch")?;
        }
        Ok(broker)
    }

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

/// The state of a registered broker has changed. Fields that are `None` stay the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BrokerChangeRecord {
    /// Which broker.
    pub id: BrokerId,
    /// The epoch of its current registration.
    pub epoch: i64,
    /// Whether it is fenced.
    pub is_fenced: Option<bool>,
    /// Whether it is shutting down.
    pub in_controlled_shutdown: Option<bool>,
    /// Whether it is in maintenance.
    pub is_draining: Option<bool>,
}

impl RecordKind for BrokerChangeRecord {
    const KIND: u16 = 10;
    const VERSION: u8 = 0;

    fn encode(&self, into: &mut Vec<u8>) {
        let Self { id, epoch, is_fenced, in_controlled_shutdown, is_draining } = *self;
        put_i32(into, id.0);
        put_i64(into, epoch);
        let states = [is_fenced, in_controlled_shutdown, is_draining];
        into.push(state_bits(states.map(|state| state.is_some())));
        into.push(state_bits(states.map(|state| state == Some(true))));
    }

    fn decode(reader: &mut Reader<'_>, _: u8) -> Result<Self, MalformedField> {
        let id = BrokerId(reader.i32("broker id")?);
        let epoch = reader.i64("broker epoch")?;
        let present = read_state_bits(reader, "presence bits")?;
        let values = read_state_bits(reader, "broker state")?;
        if present.iter().zip(values).any(|(is_present, value)| value && !is_present) {
            return Err(reader.malformed("broker state"));
        }
        let state = |index: usize| present[index].then_some(values[index]);
        Ok(Self {
            id,
            epoch,
            is_fenced: state(0),
            in_controlled_shutdown: state(1),
            is_draining: state(2),
        })
    }

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let Self { id, epoch, is_fenced, in_controlled_shutdown, is_draining } = *self;
        let broker = image.brokers.get_mut(&id).filter(|broker| broker.epoch == epoch);
        let broker = Arc::make_mut(broker.ok_or(ApplyError::UnknownBroker(id))?);
        broker.is_fenced = is_fenced.unwrap_or(broker.is_fenced);
        if is_fenced == Some(false) {
            broker.unfenced_epoch = epoch;
        }
        broker.is_draining = is_draining.unwrap_or(broker.is_draining);
        broker.in_controlled_shutdown =
            in_controlled_shutdown.unwrap_or(broker.in_controlled_shutdown);
        delta.brokers.insert(id);
        Ok(())
    }
}

/// A broker was removed from the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemoveBrokerRecord(pub BrokerId);

impl RecordKind for RemoveBrokerRecord {
    const KIND: u16 = 11;
    const VERSION: u8 = 0;

    fn encode(&self, into: &mut Vec<u8>) {
        put_i32(into, self.0.0);
    }

    fn decode(reader: &mut Reader<'_>, _: u8) -> Result<Self, MalformedField> {
        reader.i32("broker id").map(|id| Self(BrokerId(id)))
    }

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let Self(id) = *self;
        image.brokers.remove(&id).ok_or(ApplyError::UnknownBroker(id))?;
        delta.brokers.insert(id);
        Ok(())
    }
}

/// The states fenced, in controlled shutdown, and draining as bits.
fn state_bits(states: [bool; 3]) -> u8 {
    (0..).zip(states).fold(0, |bits, (place, is_set)| bits | (u8::from(is_set) << place))
}

fn read_state_bits(
    reader: &mut Reader<'_>,
    field: &'static str,
) -> Result<[bool; 3], MalformedField> {
    match reader.u8(field)? {
        bits @ 0..8 => Ok([bits & 1 != 0, bits & 2 != 0, bits & 4 != 0]),
        _ => Err(reader.malformed(field)),
    }
}
