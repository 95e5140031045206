//! The record of a configuration value.

use std::sync::Arc;

use varve_protocol::codec::{DecodeError, EncodeError, Field, NEVER, Reader, Writer, message};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{BrokerId, TopicId};

use super::kind::RecordKind;
use crate::delta::Delta;
use crate::image::{ApplyError, MetadataImage, setting_size};
use crate::topic_config::ConfigMap;

/// What a configuration value belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConfigTarget {
    /// One topic, by id, so that a topic recreated under the same name starts afresh.
    Topic(TopicId),
    Broker(BrokerId),
    Cluster,
}

/// A target is a byte for its variant, followed by the id.
impl Field for ConfigTarget {
    fn decode(reader: &mut Reader, version: i16, flexible: bool) -> Result<Self, DecodeError> {
        let position = reader.position();
        match i8::decode(reader, version, flexible)? {
            0 => Field::decode(reader, version, flexible).map(Self::Topic),
            1 => Field::decode(reader, version, flexible).map(Self::Broker),
            2 => Ok(Self::Cluster),
            found => Err(DecodeError::UnknownVariant { position, found }),
        }
    }

    fn encode(&self, writer: &mut Writer, version: i16, flexible: bool) -> Result<(), EncodeError> {
        match self {
            Self::Topic(id) => {
                writer.put(&[0]);
                id.encode(writer, version, flexible)
            }
            Self::Broker(id) => {
                writer.put(&[1]);
                id.encode(writer, version, flexible)
            }
            Self::Cluster => 2_i8.encode(writer, version, flexible),
        }
    }
}

message! {
    /// One configuration value.
    #[derive(Eq)]
    pub struct ConfigRecord, versions 0..=0, flexible NEVER {
        target: ConfigTarget = ConfigTarget::Cluster, 0..;
        name: String = String::new(), 0..;
        /// The value; none removes it.
        value: Option<String> = None, 0..;
    }

    /// One setting of a group.
    #[derive(Eq)]
    pub struct GroupConfigRecord, versions 0..=0, flexible NEVER {
        group: String = String::new(), 0..;
        name: String = String::new(), 0..;
        /// The value; none removes it.
        value: Option<String> = None, 0..;
        /// The user or address that all settings of the group are now charged to. Empty if unknown.
        owner: String = String::new(), 0..;
    }
}

impl RecordKind for ConfigRecord {
    const KIND: i16 = 7;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        match self.target {
            ConfigTarget::Topic(id) => {
                let old = self.set_in(&mut image.topic_mut(id, "config")?.configs);
                image.setting_bytes += setting_size(&self.name, self.value.as_ref());
                image.setting_bytes -= setting_size(&self.name, old.as_ref());
                if image.topic_by_id(id).is_none() {
                    image.deleted_setting_bytes += setting_size(&self.name, self.value.as_ref());
                    image.deleted_setting_bytes -= setting_size(&self.name, old.as_ref());
                }
                if !delta.topics_created.contains(&id) {
                    delta.topic_configs_changed.insert(id);
                }
            }
            ConfigTarget::Broker(id) => {
                let configs = image.broker_configs.entry(id).or_default();
                self.set_in(Arc::make_mut(configs));
                if configs.is_empty() {
                    image.broker_configs.remove(&id);
                }
                delta.broker_configs_changed = true;
            }
            ConfigTarget::Cluster => {
                self.set_in(Arc::make_mut(&mut image.cluster_configs));
                delta.broker_configs_changed = true;
            }
        }
        Ok(())
    }
}

impl RecordKind for GroupConfigRecord {
    const KIND: i16 = 25;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        image.group_settings.apply(self);
        Ok(())
    }
}

impl ConfigRecord {
    /// Returns the former value.
    fn set_in(&self, configs: &mut ConfigMap) -> Option<String> {
        match &self.value {
            Some(value) => configs.insert(self.name.clone(), value.clone()),
            None => configs.remove(&self.name),
        }
    }
}
