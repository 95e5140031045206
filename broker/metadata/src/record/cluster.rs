//! Records about the cluster as a whole.

use std::sync::Arc;

use varve_protocol::vocabulary::BrokerId;

use super::fields::{MalformedField, Reader, put_count, put_i32, put_i64, put_text};
use super::kind::RecordKind;
use crate::delta::Delta;
use crate::image::{ApplyError, MetadataImage, ProducerIdsImage};
use crate::topic_config::ConfigMap;

/// The cluster's id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterIdRecord(pub String);

impl RecordKind for ClusterIdRecord {
    const KIND: u16 = 1;
    const VERSION: u8 = 0;

    fn encode(&self, into: &mut Vec<u8>) {
        put_text(into, &self.0);
    }

    fn decode(reader: &mut Reader<'_>, _: u8) -> Result<Self, MalformedField> {
        reader.text("cluster id").map(Self)
    }

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        let Self(id) = self;
        if !image.cluster_id.is_empty() && &*image.cluster_id != id {
            let expected = image.cluster_id.to_string();
            return Err(ApplyError::OtherCluster { found: id.clone(), expected });
        }
        image.cluster_id = Arc::from(id.as_str());
        Ok(())
    }
}

/// The first values of the settings that apply to the whole cluster. They replace these settings of
/// every broker's file. A cluster has one such record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSettingsRecord(pub ConfigMap);

impl RecordKind for ClusterSettingsRecord {
    const KIND: u16 = 12;
    const VERSION: u8 = 0;

    fn encode(&self, into: &mut Vec<u8>) {
        put_count(into, self.0.len());
        for (name, value) in &self.0 {
            put_text(into, name);
            put_text(into, value);
        }
    }

    fn decode(reader: &mut Reader<'_>, _: u8) -> Result<Self, MalformedField> {
        let values = reader.list("cluster settings", |reader| {
            Ok((reader.text("config name")?, reader.text("config value")?))
        })?;
        Ok(Self(values.into_iter().collect()))
    }

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        image.cluster_settings = Some(Arc::new(self.0.clone()));
        delta.broker_configs_changed = true;
        Ok(())
    }
}

/// A block of producer ids was allocated to a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerIdBlockRecord {
    /// The broker that may use them.
    pub broker: BrokerId,
    /// Its epoch when it asked.
    pub broker_epoch: i64,
    /// The first id that is not allocated.
    pub next: i64,
}

impl RecordKind for ProducerIdBlockRecord {
    const KIND: u16 = 8;
    const VERSION: u8 = 0;

    fn encode(&self, into: &mut Vec<u8>) {
        put_i32(into, self.broker.0);
        put_i64(into, self.broker_epoch);
        put_i64(into, self.next);
    }

    fn decode(reader: &mut Reader<'_>, _: u8) -> Result<Self, MalformedField> {
        Ok(Self {
            broker: BrokerId(reader.i32("broker")?),
            broker_epoch: reader.i64("broker epoch")?,
            next: reader.i64("next producer id")?,
        })
    }

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        let Self { broker, broker_epoch, next } = *self;
        let known = image.next_producer_id();
        if next < known {
            return Err(ApplyError::ProducerIdsGoBack { found: next, next: known });
        }
        image.producer_ids = Some(ProducerIdsImage { broker, broker_epoch, next });
        Ok(())
    }
}
